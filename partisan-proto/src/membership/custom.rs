//! The messages and the stored state of a custom manager or strategy.
//!
//! Both are values of the application's own types, which implement [`Custom`]:
//!
//! | to | a manager calls | a strategy calls |
//! |---|---|---|
//! | send | [`Context::send_custom`] | the same |
//! | receive | [`ControlMessage::into_custom`] | the same |
//! | store | [`Context::store_custom`] | [`Saved::put_custom`] |
//! | restore | [`Snapshot::custom`] | [`Saved::take_custom`] |
//!
//! The state is stored within the entries of a [`Snapshot`]. So every driver stores it as it stores
//! any membership, and the file keeps format 1. An entry without a removal and without a presence
//! says nothing about a node, so its identifier can hold eight bytes:
//!
//! ```text
//! entries = ...  MARK  length  words[(length + 7) / 8]  ...      big-endian
//! words   = name_length:u8  name  postcard(value)  zeros
//! ```
//!
//! The price: eight bytes of state take up to twelve in the file, and an [`Entry`] in memory while
//! they are stored or restored.

#[doc(no_inline)]
pub use crate::wire::{Custom, CustomError};

use alloc::string::String;
use alloc::vec::Vec;
use core::ops::Range;

use super::pluggable::strategy::Saved;
use crate::interface::{Action, Context, Snapshot};
use crate::types::{Incarnation, NodeId, SnapshotError, read_whole};
use crate::wire::{ControlMessage, Entry, FEATURE_CUSTOM, write_custom};

/// The longest stored state of a custom manager or strategy, in bytes.
pub const MAX_CUSTOM_STATE: usize = 1 << 20;

/// The word with which the state begins.
const MARK: u64 = u64::from_be_bytes(*b"#custom#");

impl Context<'_> {
    /// Sends a value to the manager of a connected peer. Values arrive in order, unless the session
    /// ends.
    ///
    /// # Errors
    /// [`CustomError`]. Nothing is sent then.
    pub fn send_custom<T: Custom>(&mut self, peer: NodeId, value: &T) -> Result<(), CustomError> {
        if self.routes.membership_connection(peer).is_none() {
            return Err(CustomError::NotConnected(peer));
        }
        if !self.routes.has_feature(peer, FEATURE_CUSTOM) {
            return Err(CustomError::Unsupported(peer));
        }
        self.send(peer, ControlMessage::custom(value)?);
        Ok(())
    }

    /// Replaces the stored state of the node. The next start finds it in
    /// [`NodeOptions::snapshot`](crate::NodeOptions::snapshot).
    ///
    /// The node's incarnation is stored with it. So call this at the start, and whenever the
    /// incarnation changes. A strategy must not call it: the pluggable manager stores its [`Saved`].
    ///
    /// # Errors
    /// [`CustomError`] `TooLarge` beyond [`MAX_CUSTOM_STATE`], or `Encode`. The former state stays.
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
    /// [`SnapshotError`] `OtherManager` if the state has another name, `Content` if it is no `T`.
    pub fn custom<T: Custom>(&self) -> Result<Option<T>, SnapshotError> {
        place(&self.entries).map(|place| unpack(&self.entries[place])).transpose()
    }
}

impl Saved {
    /// Adds the strategy's own state to the entries, in place of any that they hold.
    ///
    /// # Errors
    /// [`CustomError`] `TooLarge` beyond [`MAX_CUSTOM_STATE`], or `Encode`. Nothing has changed then.
    pub fn put_custom<T: Custom>(&mut self, state: &T) -> Result<(), CustomError> {
        let place = place(&self.entries).unwrap_or(0..0);
        self.entries.splice(place, pack(state)?);
        Ok(())
    }

    /// Takes the state of [`Saved::put_custom`] out of the entries. Only entries of nodes remain.
    ///
    /// # Errors
    /// As [`Snapshot::custom`].
    pub fn take_custom<T: Custom>(&mut self) -> Result<Option<T>, SnapshotError> {
        let place = place(&self.entries);
        place.map(|place| unpack(self.entries.drain(place).as_slice())).transpose()
    }
}

const fn word(word: u64) -> Entry {
    Entry { node: NodeId::from_u64(word), removed: Incarnation::NONE, presence: None }
}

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

/// The entries that hold the state, from the mark on.
fn place(entries: &[Entry]) -> Option<Range<usize>> {
    let start = entries.iter().position(|entry| *entry == word(MARK))?;
    let words = entries.get(start + 1).map_or(0, |length| length.node.as_u64().div_ceil(8));
    Some(start..(start as u64 + 2 + words).min(entries.len() as u64) as usize)
}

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
    read_whole(content).map_err(|_| SnapshotError::Content)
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
    fn state_of_any_length_is_restored_beside_the_entries_of_nodes() {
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
        let words = [0x2363_7573_746f_6d23, 9, 0x046c_6973_7403_0102, 0x0300_0000_0000_0000];
        assert_eq!(pack(&List(vec![1, 2, 3])), Ok(words.map(word).to_vec()));
    }

    #[test]
    fn foreign_and_damaged_state_is_refused() {
        let entries = pack(&List(vec![1, 2, 3])).unwrap();
        let other = SnapshotError::OtherManager { found: "list".into() };
        assert_eq!(snapshot(entries.clone()).custom::<Other>(), Err(other));
        let cut = (1..entries.len()).map(|length| entries[..length].to_vec());
        for damaged in cut.chain([vec![word(MARK), word(u64::MAX), word(0)]]) {
            assert_eq!(snapshot(damaged).custom::<List>(), Err(SnapshotError::Content));
        }
    }

    #[test]
    fn state_beyond_the_bound_is_refused() {
        let mut saved = Saved::default();
        let max = MAX_CUSTOM_STATE;
        let result = saved.put_custom(&List(vec![0; max]));
        assert_eq!(result, Err(CustomError::TooLarge { len: max + 3, max }));
        assert_eq!(saved, Saved::default());
    }
}
