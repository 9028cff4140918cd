//! Messages and persistent state for a custom manager or strategy.
//!
//! Both are values of the application's own types, which implement [`Custom`]:
//!
//! | Operation | In a manager | In a strategy |
//! |---|---|---|
//! | send | [`Context::send_custom`] | [`Context::send_custom`] |
//! | receive | [`ControlMessage::into_custom`] | [`ControlMessage::into_custom`] |
//! | store | [`Context::store_custom`] | [`Saved::put_custom`] |
//! | restore | [`Snapshot::custom`] | [`Saved::take_custom`] |
//!
//! The state is embedded in the entries of a [`Snapshot`], so drivers persist it like any other
//! membership state, and the file stays at format version 1. An entry with neither a removal nor a
//! presence has no meaning for membership, so its node ID is free to carry eight bytes of state:
//!
//! ```text
//! entries = ...  MARK  length  words[(length + 7) / 8]  ...      big-endian
//! words   = name_length:u8  name  postcard(value)  zeros
//! ```
//!
//! The overhead is that every eight bytes of state take up to twelve bytes in the file, and one
//! [`Entry`] in memory while they are being stored or restored.

#[doc(no_inline)]
pub use crate::wire::{Custom, CustomError};

use alloc::string::String;
use alloc::vec::Vec;
use core::ops::Range;

use super::pluggable::strategy::Saved;
use crate::interface::{Action, Context, Snapshot};
use crate::types::{Incarnation, NodeId, SnapshotError, read_exact};
use crate::wire::{ControlMessage, Entry, is_reserved_name, write_custom};

/// The maximum size of a custom manager's or strategy's persistent state, in bytes.
pub const MAX_CUSTOM_STATE: usize = 1 << 20;

/// The magic number that marks the start of the custom state.
const MARK: u64 = u64::from_be_bytes(*b"#custom#");

impl Context<'_> {
    /// Sends a value to the manager of a connected peer. Values arrive in FIFO order, but may be
    /// lost if the session closes.
    ///
    /// # Errors
    /// Returns a [`CustomError`] if the value cannot be sent, in which case nothing is sent.
    pub fn send_custom<T: Custom>(&mut self, peer: NodeId, value: &T) -> Result<(), CustomError> {
        const {
            let is_reserved = is_reserved_name(T::NAME.as_bytes());
            assert!(!is_reserved, "choose a `Custom::NAME` that does not begin with `partisan.`");
        }
        if self.routes.membership_connection(peer).is_none() {
            return Err(CustomError::NotConnected(peer));
        }
        self.send(peer, ControlMessage::custom(value)?);
        Ok(())
    }

    /// Replaces the node's persistent state. After a restart, the state is available in
    /// [`NodeOptions::snapshot`](crate::NodeOptions::snapshot).
    ///
    /// The node's incarnation is stored along with it, so call this at startup and whenever the
    /// incarnation changes. A strategy must not call it, because the pluggable manager already
    /// stores the strategy's [`Saved`].
    ///
    /// # Errors
    /// [`CustomError`] `TooLarge` above [`MAX_CUSTOM_STATE`], or `Encode`. The old state is kept.
    pub fn store_custom<T: Custom>(&mut self, state: &T) -> Result<(), CustomError> {
        let name = self.me.spec.name().clone();
        let incarnation = self.me.instance.incarnation;
        let snapshot = Snapshot { name, incarnation, joined: incarnation, entries: pack(state)? };
        self.act(Action::Persist(snapshot.encode()));
        Ok(())
    }
}

impl Snapshot {
    /// The state that [`Context::store_custom`] stored. `None` if a built-in manager wrote the
    /// snapshot.
    ///
    /// # Errors
    /// [`SnapshotError`] `OtherManager` if the state was stored under another [`Custom::NAME`], or
    /// `Content` if it does not decode as a `T`.
    pub fn custom<T: Custom>(&self) -> Result<Option<T>, SnapshotError> {
        state_range(&self.entries).map(|state_range| unpack(&self.entries[state_range])).transpose()
    }
}

impl Saved {
    /// Adds the strategy's custom state to the entries, replacing any previous custom state.
    ///
    /// # Errors
    /// [`CustomError`] `TooLarge` above [`MAX_CUSTOM_STATE`], or `Encode`. `self` is unchanged.
    pub fn put_custom<T: Custom>(&mut self, state: &T) -> Result<(), CustomError> {
        let state_range = state_range(&self.entries).unwrap_or(0..0);
        self.entries.splice(state_range, pack(state)?);
        Ok(())
    }

    /// Removes and returns the state added by [`Saved::put_custom`], leaving only node entries.
    ///
    /// # Errors
    /// As [`Snapshot::custom`].
    pub fn take_custom<T: Custom>(&mut self) -> Result<Option<T>, SnapshotError> {
        let state_range = state_range(&self.entries);
        state_range
            .map(|state_range| unpack(self.entries.drain(state_range).as_slice()))
            .transpose()
    }
}

const fn word(word: u64) -> Entry {
    Entry { node: NodeId::from_u64(word), removed: Incarnation::NONE, presence: None }
}

/// Encodes the state as 64-bit words, one to an entry: `MARK`, the length in bytes, and then the
/// length-prefixed name and the content, padded with zeros.
fn pack<T: Custom>(state: &T) -> Result<Vec<Entry>, CustomError> {
    let name = T::NAME.as_bytes();
    let content = write_custom(state, MAX_CUSTOM_STATE)?;
    let bytes = [&[name.len() as u8][..], name, &content[..]].concat();

    let words = bytes.chunks(8).map(|chunk| {
        let mut padded = [0; 8];
        padded[..chunk.len()].copy_from_slice(chunk);
        u64::from_be_bytes(padded)
    });
    Ok([MARK, bytes.len() as u64].into_iter().chain(words).map(word).collect())
}

/// Finds the range of entries that hold the custom state, starting with [`MARK`].
fn state_range(entries: &[Entry]) -> Option<Range<usize>> {
    let start = entries.iter().position(|entry| *entry == word(MARK))?;
    let words = entries.get(start + 1).map_or(0, |length| length.node.as_u64().div_ceil(8));
    Some(start..(start as u64 + 2 + words).min(entries.len() as u64) as usize)
}

/// Decodes what `pack` has written. `entries` begins with the mark.
fn unpack<T: Custom>(entries: &[Entry]) -> Result<T, SnapshotError> {
    let mut words = entries.iter().skip(1).map(|entry| entry.node.as_u64());
    let length = words.next().and_then(|length| usize::try_from(length).ok());
    let bytes: Vec<u8> = words.flat_map(u64::to_be_bytes).collect();

    let parts = length.and_then(|length| {
        let (name_length, rest) = bytes.get(..length)?.split_first()?;
        rest.split_at_checked(usize::from(*name_length))
    });
    let (name, content) = parts.ok_or(SnapshotError::Content)?;

    if name != T::NAME.as_bytes() {
        return Err(SnapshotError::OtherManager { found: String::from_utf8_lossy(name).into() });
    }
    read_exact(content).map_err(|_| SnapshotError::Content)
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use serde::{Deserialize, Serialize};

    use super::*;
    use crate::types::NodeName;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct List(Vec<u8>);

    impl Custom for List {
        const NAME: &str = "list";
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Other(Vec<u8>);

    impl Custom for Other {
        const NAME: &str = "other";
    }

    fn snapshot(entries: Vec<Entry>) -> Snapshot {
        let name = NodeName::new("a@h").unwrap();
        let incarnation = Incarnation(1);
        let written = Snapshot { name, incarnation, joined: incarnation, entries };
        Snapshot::decode(&written.encode()).unwrap()
    }

    #[test]
    fn state_of_any_length_round_trips_alongside_node_entries() {
        let nodes = vec![word(1), Entry { removed: Incarnation(3), ..word(2) }];
        for length in 0..20 {
            let mut saved = Saved { entries: nodes.clone(), ..Saved::default() };
            saved.put_custom(&Other(vec![1; 9])).unwrap();
            saved.put_custom(&List(vec![0xff; length])).unwrap();

            saved.entries = snapshot(saved.entries).entries;
            assert_eq!(saved.take_custom(), Ok(Some(List(vec![0xff; length]))));
            assert_eq!(saved.entries, nodes);
            assert_eq!(saved.take_custom::<List>(), Ok(None));
        }
    }

    #[test]
    fn the_format_does_not_change() {
        // The mark, the length in bytes, and then the name and the list, each after its length.
        let words = [0x2363_7573_746f_6d23, 9, 0x046c_6973_7403_0102, 0x0300_0000_0000_0000];
        assert_eq!(pack(&List(vec![1, 2, 3])), Ok(words.map(word).to_vec()));
    }

    #[test]
    fn state_of_another_type_and_corrupt_state_are_rejected() {
        let entries = pack(&List(vec![1, 2, 3])).unwrap();
        let other = SnapshotError::OtherManager { found: "list".into() };
        assert_eq!(snapshot(entries.clone()).custom::<Other>(), Err(other));

        let cut = (1..entries.len()).map(|length| entries[..length].to_vec());
        for damaged in cut.chain([vec![word(MARK), word(u64::MAX), word(0)]]) {
            assert_eq!(snapshot(damaged).custom::<List>(), Err(SnapshotError::Content));
        }
    }

    #[test]
    fn state_above_the_size_limit_is_rejected() {
        let mut saved = Saved::default();
        let max = MAX_CUSTOM_STATE;
        let result = saved.put_custom(&List(vec![0; max]));
        // The list's length prefix takes 3 bytes.
        assert_eq!(result, Err(CustomError::TooLarge { len: max + 3, max }));
        assert_eq!(saved, Saved::default());
    }
}
