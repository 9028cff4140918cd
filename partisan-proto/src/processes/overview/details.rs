//! The details of an overview, and their encoding.
//!
//! The binary encoding of an [`Overview`] is frozen and lacks these fields. So they are appended to it
//! in the reply to [`FULL_OVERVIEW`]. A reader
//! ignores trailing bytes that it does not know, so later versions can append more. Human-readable
//! formats, such as JSON, include all fields.

use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{Detour, KeyedCalls, Overview};
use crate::types::{Failure, NodeId, write_whole};

/// Like [`OVERVIEW`](crate::driver::built_in::OVERVIEW), with problems, warnings and the details of keyed servers.
pub const FULL_OVERVIEW: &str = "partisan.full_overview";

/// Statistics of the shards and servers of one kind on one node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct KeyedDetails {
    /// Whether the node is drained. If so, its role is that of a client.
    pub is_drained: bool,
    /// The shards that wait to move to another node.
    pub moving: usize,
    /// The shards that the node has handed over since its start.
    pub moves: usize,
    /// The attempts to acquire a shard that got no quorum or no fencing token.
    pub vote_waits: usize,
    /// The servers that crashed, failed to start or were killed.
    pub crashes: usize,
    /// What admission control has shed. `None` in the overview of another node.
    #[serde(skip)]
    pub shed: Option<ShedCounts>,
}

/// How many requests and starts each limit of admission control has shed on one node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ShedCounts {
    /// By a [configured limit](crate::processes::keyed::KeyedOptions::max_concurrency).
    pub stated: usize,
    /// By the automatic limit of a method.
    pub automatic: usize,
    /// Because handlers blocked all threads.
    pub threads: usize,
}

/// What the full overview appends: the problems and the warnings of the node, and for each kind of keyed
/// servers its details, its calls, and its probations and detours.
type Appendix = (
    Vec<String>,
    Vec<Option<KeyedDetails>>,
    Vec<String>,
    Vec<Option<KeyedCalls>>,
    Vec<(Vec<NodeId>, Vec<Detour>)>,
);

impl Overview {
    /// Encodes the reply of the function with this name: [`OVERVIEW`](crate::driver::built_in::OVERVIEW) or
    /// [`FULL_OVERVIEW`]; for drivers.
    ///
    /// # Errors
    /// The failure that the driver replies with.
    pub fn write(&self, function: &str) -> Result<Bytes, Failure> {
        let keyed: Vec<_> = self.keyed.iter().map(|keyed| keyed.details).collect();
        let calls: Vec<_> = self.keyed.iter().map(|keyed| &keyed.calls).collect();
        let faults: Vec<_> = self.keyed.iter().map(|it| (&it.on_probation, &it.detours)).collect();
        let written = match function {
            FULL_OVERVIEW => {
                write_whole(&(self, &self.problems, keyed, &self.warnings, calls, faults))
            }
            _ => write_whole(self),
        };
        written.map_err(|_| Failure::AnswerTooLarge)
    }

    /// Decodes the reply of either function.
    ///
    /// # Errors
    /// If the bytes are not a valid overview.
    pub fn read(answer: &[u8]) -> Result<Self, postcard::Error> {
        let (mut overview, rest) = postcard::take_from_bytes::<Self>(answer)?;
        if rest.is_empty() {
            return Ok(overview);
        }

        let (problems, details, warnings, calls, faults) = postcard::from_bytes::<Appendix>(rest)?;
        overview.problems = problems;
        overview.warnings = warnings;
        let kinds = details.into_iter().zip(calls).zip(faults);
        for (keyed, ((details, calls), faults)) in overview.keyed.iter_mut().zip(kinds) {
            keyed.details = details;
            keyed.calls = calls;
            (keyed.on_probation, keyed.detours) = faults;
        }
        Ok(overview)
    }
}

/// Writes a field only in human-readable formats, so that the binary encoding does not contain it.
pub(super) fn serialize<S: Serializer>(field: &impl Serialize, to: S) -> Result<S::Ok, S::Error> {
    if to.is_human_readable() { field.serialize(to) } else { to.serialize_unit() }
}

/// Reads a field from a human-readable format. In a binary format, it gets its default value.
pub(super) fn deserialize<'a, T, D>(from: D) -> Result<T, D::Error>
where
    T: Deserialize<'a> + Default,
    D: Deserializer<'a>,
{
    match from.is_human_readable() {
        true => T::deserialize(from),
        false => <()>::deserialize(from).map(|()| T::default()),
    }
}
