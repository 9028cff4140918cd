//! Pids, ports, references, functions and native records of the runtime system.

use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;

use super::decode::{RECORD, atoms};
use super::{Atom, tags};

/// The type of an [`Opaque`] term, in Erlang's order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum OpaqueKind {
    /// A reference, as `make_ref/0` returns it.
    Reference = 2,
    /// A function, or a native record: [`Opaque::is_record`] tells them apart.
    Function = 3,
    /// A port.
    Port = 4,
    /// The identifier of a process.
    Pid = 5,
}

/// A term that only the runtime system of its node understands. It can be kept, compared and sent
/// back.
///
/// Partisan usually writes the identifiers of its processes in another way:
/// see [`RemoteRef`](crate::erlang::RemoteRef). Two opaque terms of one kind are ordered by their
/// bytes.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Opaque {
    kind: OpaqueKind,
    /// The encoded term, with its tag.
    bytes: Vec<u8>,
}

impl Opaque {
    pub(super) const fn new(kind: OpaqueKind, bytes: Vec<u8>) -> Self {
        Self { kind, bytes }
    }

    /// The type of the term.
    #[must_use]
    pub const fn kind(&self) -> OpaqueKind {
        self.kind
    }

    /// The term in the External Term Format, without the version byte.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Whether the term is a native record, which OTP 29 has.
    #[must_use]
    pub fn is_record(&self) -> bool {
        self.bytes.first() == Some(&RECORD)
    }

    /// If this is a pid, returns its node and its node-local string form.
    pub(in crate::erlang) fn as_pid(&self) -> Option<(Atom, String)> {
        let body = self.bytes.get(1..).filter(|_| self.kind == OpaqueKind::Pid)?;
        Some((atoms(body).next()?, self.to_string()))
    }

    /// Reads the last `N` big-endian 32-bit words, ignoring `skip` trailing bytes.
    fn numbers<const N: usize>(&self, skip: usize) -> [u32; N] {
        let mut numbers = [0; N];
        let words = self.bytes[..self.bytes.len().saturating_sub(skip)].rchunks_exact(4).take(N);
        for (number, word) in numbers.iter_mut().rev().zip(words) {
            *number = word.iter().fold(0, |number, byte| number << 8 | u32::from(*byte));
        }
        numbers
    }
}

impl fmt::Display for Opaque {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.kind {
            OpaqueKind::Pid => {
                // The creation comes last, with one byte in the old form.
                let [id, serial] =
                    self.numbers(if self.bytes.first() == Some(&tags::PID_EXT) { 1 } else { 4 });
                write!(f, "<0.{id}.{serial}>")
            }
            OpaqueKind::Reference => {
                let [a, b, c] = self.numbers(0);
                write!(f, "#Ref<0.{c}.{b}.{a}>")
            }
            OpaqueKind::Port => {
                let [id, _] = self.numbers(0);
                write!(f, "#Port<0.{id}>")
            }
            OpaqueKind::Function if self.is_record() => {
                let names = atoms(self.bytes.get(6..).unwrap_or_default()).take(2);
                let names: Vec<String> = names.map(|name| name.to_string()).collect();
                write!(f, "#{}{{...}}", names.join(":"))
            }
            OpaqueKind::Function => f.write_str("#Fun<...>"),
        }
    }
}

impl fmt::Debug for Opaque {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
