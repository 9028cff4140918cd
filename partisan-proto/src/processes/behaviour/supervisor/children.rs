//! The children of a supervisor.

use alloc::string::String;
use alloc::vec::Vec;

use super::{Child, ChildCount, ChildError, ChildInfo, ChildKind, ChildSpec};
use crate::types::ordered::OrderedMap;
use crate::types::{Instant, ProcessId};

/// Identifies a child. Keys ascend in the order of the first start, and are never used twice.
pub(super) type Key = u64;

/// The owner of a hosted child, with the number that it gave the child.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Owner {
    pub(super) process: ProcessId,
    pub(super) number: u64,
}

/// A child: its specification and its current state.
#[derive(Debug)]
pub(super) struct ChildEntry {
    pub(super) spec: ChildSpec,
    /// The arguments of each start.
    pub(super) args: Vec<u8>,
    /// The process, while it runs.
    pub(super) process: Option<ProcessId>,
    /// When its last process that had started ended.
    pub(super) ended_at: Option<Instant>,
    pub(super) restarting: bool,
    /// The owner, if the child is hosted.
    pub(super) owner: Option<Owner>,
}

/// All children, in the order of their first start.
#[derive(Debug, Default)]
pub(super) struct Children {
    known: OrderedMap<Key, ChildEntry>,
    running: OrderedMap<ProcessId, Key>,
    hosted: OrderedMap<Owner, Key>,
    last: Key,
}

impl Children {
    pub(super) fn add(&mut self, spec: ChildSpec, args: Vec<u8>, owner: Option<Owner>) -> Key {
        self.last += 1;
        let known =
            ChildEntry { spec, args, process: None, ended_at: None, restarting: false, owner };
        self.known.insert(self.last, known);
        if let Some(owner) = owner {
            self.hosted.insert(owner, self.last);
        }
        self.last
    }

    /// Returns the child that an owner has under a number.
    pub(super) fn hosted(&self, owner: Owner) -> Option<Key> {
        self.hosted.get(&owner).copied()
    }

    /// Returns all children of an owner.
    pub(super) fn hosted_for(&self, process: ProcessId) -> impl Iterator<Item = Key> {
        let all = Owner { process, number: 0 }..=Owner { process, number: u64::MAX };
        self.hosted.range(all).map(|(_, key)| *key)
    }

    pub(super) fn get(&self, key: Key) -> Option<&ChildEntry> {
        self.known.get(&key)
    }

    /// Notes that a child runs as this process.
    pub(super) fn runs(&mut self, key: Key, process: ProcessId) {
        if let Some(known) = self.known.get_mut(&key) {
            (known.process, known.restarting) = (Some(process), false);
            self.running.insert(process, key);
        }
    }

    pub(super) fn set_restarting(&mut self, key: Key) {
        if let Some(known) = self.known.get_mut(&key) {
            known.restarting = true;
        }
    }

    /// Notes that a child is not about to be restarted.
    pub(super) fn clear_restarting(&mut self, key: Key) {
        if let Some(known) = self.known.get_mut(&key) {
            known.restarting = false;
        }
    }

    /// Notes that a process ended. Returns the child that it was.
    pub(super) fn ended(&mut self, process: ProcessId, now: Instant) -> Option<Key> {
        let key = self.running.remove(&process)?;
        let known = self.known.get_mut(&key)?;
        known.process = None;
        known.ended_at = Some(now);
        Some(key)
    }

    pub(super) fn forget(&mut self, key: Key) {
        let Some(ChildEntry { process, owner, .. }) = self.known.remove(&key) else {
            return;
        };
        if let Some(process) = process {
            self.running.remove(&process);
        }
        if let Some(owner) = owner
            && self.hosted.get(&owner) == Some(&key)
        {
            self.hosted.remove(&owner);
        }
    }

    /// Returns all children from this key on.
    pub(super) fn from(&self, first: Key) -> impl DoubleEndedIterator<Item = (Key, &ChildEntry)> {
        self.known.range(first..).map(|(key, known)| (*key, known))
    }

    /// Returns the child with this name. Hosted children have no name here; only their owners know
    /// them.
    pub(super) fn named(&self, id: &str) -> Option<(Key, &ChildEntry)> {
        self.from(0).find(|(_, known)| known.spec.id == id && known.owner.is_none())
    }

    pub(super) fn find(&self, child: &Child, nameless: bool) -> Result<Key, ChildError> {
        let found = match child {
            Child::Id(_) if nameless => return Err(ChildError::Nameless),
            Child::Id(id) => self.named(id).map(|(key, _)| key),
            Child::Process(process) => self.running.get(process).copied(),
        };
        found.ok_or(ChildError::NotFound)
    }

    /// Whether a significant child runs or is about to be restarted.
    pub(super) fn has_significant(&self) -> bool {
        let is_active = |known: &ChildEntry| known.process.is_some() || known.restarting;
        self.known.values().any(|known| known.spec.significant && is_active(known))
    }

    pub(super) fn infos(&self) -> Vec<ChildInfo> {
        let info = |known: &ChildEntry| ChildInfo {
            id: String::from(&*known.spec.id),
            process: known.process,
            restarting: known.restarting,
            kind: known.spec.kind,
            restart: known.spec.restart,
            shutdown: known.spec.shutdown,
            significant: known.spec.significant,
        };
        self.known.values().map(info).collect()
    }

    pub(super) fn count(&self) -> ChildCount {
        let supervisors =
            self.known.values().filter(|known| known.spec.kind == ChildKind::Supervisor).count();
        ChildCount {
            specs: self.known.len(),
            active: self.running.len(),
            supervisors,
            workers: self.known.len() - supervisors,
        }
    }
}
