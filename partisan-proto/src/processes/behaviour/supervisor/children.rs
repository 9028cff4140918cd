//! The children of a supervisor.

use alloc::string::String;
use alloc::vec::Vec;

use super::intensity::Restarts;
use super::{Backoff, Child, ChildCount, ChildError, ChildInfo, ChildKind, ChildSpec};
use crate::types::ordered::OrderedMap;
use crate::types::{Duration, Instant, ProcessId};

/// Identifies a child. Keys ascend in the order of the first start, and are never used twice.
pub(super) type Key = u64;

/// The remote supervisor that owns a hosted child, and its number for that child.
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
    /// Its last process, until the next one runs.
    last_process: Option<ProcessId>,
    /// When its last successfully started process exited.
    pub(super) ended_at: Option<Instant>,
    /// When its last process started.
    started_at: Instant,
    /// Its longest run since the last delay of the backoff, whatever has ended that run.
    longest_run: Option<Duration>,
    /// The last delay of the backoff, without jitter.
    backoff: Duration,
    /// Its restarts, if they are counted for each child.
    restarts: Restarts,
    /// The earlier sibling whose failed restart has kept this child from starting.
    blocked_by: Option<Key>,
    /// The timer of a pending restart.
    restart_timer: Option<u64>,
    /// The owner, if the child is hosted.
    pub(super) owner: Option<Owner>,
}

impl ChildEntry {
    pub(super) const fn is_restarting(&self) -> bool {
        self.restart_timer.is_some()
    }
}

/// All children, in the order of their first start.
#[derive(Debug, Default)]
pub(super) struct Children {
    known: OrderedMap<Key, ChildEntry>,
    running: OrderedMap<ProcessId, Key>,
    /// The children that do not run, by their last processes.
    exited: OrderedMap<ProcessId, Key>,
    hosted: OrderedMap<Owner, Key>,
    last: Key,
}

impl Children {
    pub(super) fn add(&mut self, spec: ChildSpec, args: Vec<u8>, owner: Option<Owner>) -> Key {
        self.last += 1;
        let entry = ChildEntry {
            spec,
            args,
            process: None,
            last_process: None,
            ended_at: None,
            started_at: Instant::ZERO,
            longest_run: None,
            backoff: Duration::ZERO,
            restarts: Restarts::default(),
            blocked_by: None,
            restart_timer: None,
            owner,
        };
        self.known.insert(self.last, entry);
        if let Some(owner) = owner {
            self.hosted.insert(owner, self.last);
        }
        self.last
    }

    /// Looks up a hosted child by its owner and number.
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

    /// Records that a child is running as this process.
    pub(super) fn set_running(&mut self, key: Key, process: ProcessId, now: Instant) {
        if let Some(entry) = self.known.get_mut(&key) {
            entry.process = Some(process);
            entry.started_at = now;
            entry.restart_timer = None;
            entry.blocked_by = None;
            if let Some(last) = entry.last_process.take() {
                self.exited.remove(&last);
            }
            self.running.insert(process, key);
        }
    }

    pub(super) fn set_restarting(&mut self, key: Key, timer: u64) {
        if let Some(entry) = self.known.get_mut(&key) {
            entry.restart_timer = Some(timer);
        }
    }

    /// Clears a child's pending restart.
    pub(super) fn clear_restarting(&mut self, key: Key) {
        if let Some(entry) = self.known.get_mut(&key) {
            entry.restart_timer = None;
            entry.blocked_by = None;
        }
    }

    pub(super) fn set_blocked(&mut self, key: Key, by: Key) {
        if let Some(entry) = self.known.get_mut(&key) {
            entry.blocked_by = Some(by);
        }
    }

    /// The later children that start only with the next attempt to restart this one.
    pub(super) fn blocked_by(&self, key: Key) -> Vec<Key> {
        self.from(key).filter(|(_, it)| it.blocked_by == Some(key)).map(|(key, _)| key).collect()
    }

    pub(super) fn restarts_mut(&mut self, key: Key) -> Option<&mut Restarts> {
        self.known.get_mut(&key).map(|entry| &mut entry.restarts)
    }

    /// Lets all children continue from this delay. Their runs so far do not reset it.
    pub(super) fn share_backoff(&mut self, delay: Duration, now: Instant) {
        for entry in self.known.values_mut() {
            entry.backoff = delay;
            entry.started_at = now;
            entry.longest_run = None;
        }
    }

    /// Clears a child's pending restart if it waits for this timer. Returns whether it did.
    pub(super) fn end_wait(&mut self, key: Key, timer: u64) -> bool {
        let entry = self.known.get_mut(&key);
        entry.and_then(|entry| entry.restart_timer.take_if(|it| *it == timer)).is_some()
    }

    /// Advances a child's backoff, and returns the delay of its next restart.
    pub(super) fn next_backoff(&mut self, key: Key, backoff: &Backoff) -> Duration {
        let Some(entry) = self.known.get_mut(&key) else { return Duration::ZERO };
        entry.backoff = backoff.next(entry.backoff, entry.longest_run.take());
        entry.backoff
    }

    /// Records the exit of a process. Returns the key of its child, if it was one.
    pub(super) fn ended(&mut self, process: ProcessId, now: Instant) -> Option<Key> {
        let key = self.running.remove(&process)?;
        let entry = self.known.get_mut(&key)?;
        entry.last_process = entry.process.take();
        self.exited.insert(process, key);
        entry.ended_at = Some(now);
        entry.longest_run = entry.longest_run.max(Some(now.since(entry.started_at)));
        Some(key)
    }

    pub(super) fn remove(&mut self, key: Key) {
        let Some(ChildEntry { process, last_process, owner, .. }) = self.known.remove(&key) else {
            return;
        };
        if let Some(process) = process {
            self.running.remove(&process);
        }
        if let Some(process) = last_process {
            self.exited.remove(&process);
        }
        if let Some(owner) = owner
            && self.hosted.get(&owner) == Some(&key)
        {
            self.hosted.remove(&owner);
        }
    }

    /// Iterates over the children in start order, beginning at `first`.
    pub(super) fn from(&self, first: Key) -> impl DoubleEndedIterator<Item = (Key, &ChildEntry)> {
        self.known.range(first..).map(|(key, entry)| (*key, entry))
    }

    /// Returns the child with this name. Hosted children are skipped, because only their owners
    /// address them.
    pub(super) fn named(&self, id: &str) -> Option<(Key, &ChildEntry)> {
        self.from(0).find(|(_, entry)| entry.spec.id == id && entry.owner.is_none())
    }

    pub(super) fn find(&self, child: &Child, nameless: bool) -> Result<Key, ChildError> {
        let found = match child {
            Child::Id(_) if nameless => return Err(ChildError::Nameless),
            Child::Id(id) => self.named(id).map(|(key, _)| key),
            Child::Process(process) => {
                // A nameless child is removed unless it restarts.
                let waits =
                    |key: &&Key| nameless || self.get(**key).is_some_and(ChildEntry::is_restarting);
                self.running
                    .get(process)
                    .or_else(|| self.exited.get(process).filter(waits))
                    .copied()
            }
        };
        found.ok_or(ChildError::NotFound)
    }

    /// Whether a significant child runs or is about to be restarted.
    pub(super) fn has_significant(&self) -> bool {
        let is_active = |entry: &ChildEntry| entry.process.is_some() || entry.is_restarting();
        self.known.values().any(|entry| entry.spec.significant && is_active(entry))
    }

    pub(super) fn infos(&self) -> Vec<ChildInfo> {
        let info = |entry: &ChildEntry| ChildInfo {
            id: String::from(&*entry.spec.id),
            process: entry.process,
            restarting: entry.is_restarting(),
            kind: entry.spec.kind,
            restart: entry.spec.restart,
            shutdown: entry.spec.shutdown,
            significant: entry.spec.significant,
        };
        self.known.values().map(info).collect()
    }

    pub(super) fn count(&self) -> ChildCount {
        let supervisors =
            self.known.values().filter(|entry| entry.spec.kind == ChildKind::Supervisor).count();
        ChildCount {
            specs: self.known.len(),
            active: self.running.len(),
            supervisors,
            workers: self.known.len() - supervisors,
        }
    }
}
