//! The highest fencing number of one voter, and how it outlasts a restart.

use alloc::vec::Vec;

use crate::interface::{Server, Signal};
use crate::processes::ActorContext;
use crate::types::{Duration, Instant, ProcessId, write_whole};

/// A voter stores a number this far above its highest, so that few questions wait for its disk.
const RESERVE: u64 = 256;
/// The pause after a store that failed.
const STORE_PAUSE: Duration = Duration::from_secs(1);
/// The greatest incarnation that counts as a time of day. It leaves half of all numbers.
const FIRST_MAX: u64 = super::MAX_FENCE / 2;

/// A number that is at least as high as all that this voter has ever confirmed.
#[derive(Debug, Default)]
pub(super) struct Highest {
    /// `None` until the voter has its number back.
    number: Option<u64>,
    /// The lease servers with which this one began to count anew.
    founders: Vec<ProcessId>,
    store: Option<Store>,
}

#[derive(Debug)]
struct Store {
    server: Server,
    stored: u64,
    /// The call that is open, and the number that it stores.
    call: Option<(u64, u64)>,
    paused_until: Instant,
}

/// What another voter says to one that lacks its number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(super) enum Memory {
    /// This lease server lacks its number too.
    Lost(ProcessId),
    /// The highest number of the voter.
    Kept(u64),
    /// As `Kept`. The voter began to count anew together with the asking one.
    Founded(u64),
}

impl Highest {
    pub(super) const fn with_store(server: Server, stored: Option<u64>) -> Self {
        let last = if let Some(stored) = stored { stored } else { 0 };
        let store = Store { server, stored: last, call: None, paused_until: Instant::ZERO };
        Self { number: stored, founders: Vec::new(), store: Some(store) }
    }

    pub(super) const fn get(&self) -> Option<u64> {
        self.number
    }

    /// What the lease server `me` says to `asking`.
    pub(super) fn memory(&self, me: ProcessId, asking: ProcessId) -> Memory {
        match self.number {
            None => Memory::Lost(me),
            Some(number) if self.founders.contains(&asking) => Memory::Founded(number),
            Some(number) => Memory::Kept(number),
        }
    }

    /// Takes the number back from what other voters said in one round, if they are enough.
    pub(super) fn recall(&mut self, me: ProcessId, voters: usize, memories: &[Memory]) {
        let (mut highest, mut lost, mut is_founder) = (0, alloc::vec![me], false);
        for memory in memories {
            match *memory {
                Memory::Lost(server) => lost.push(server),
                Memory::Kept(number) => highest = highest.max(number),
                Memory::Founded(number) => (highest, is_founder) = (highest.max(number), true),
            }
        }
        let (majority, kept) = (voters / 2 + 1, memories.len() + 1 - lost.len());
        if is_founder || kept + majority > voters {
            // Each majority that has confirmed a number includes one of these voters.
            self.number = Some(highest);
        } else if lost.len() >= majority {
            let times = lost.iter().map(|server| server.birth.0.min(FIRST_MAX));
            self.number = Some(times.fold(highest, u64::max));
            self.founders = lost;
        }
    }

    /// Raises the number. Returns whether the voter may confirm `number`: a restart cannot make it
    /// forget that one unnoticed.
    pub(super) fn raise(&mut self, cx: &mut ActorContext<'_>, number: u64) -> bool {
        let Some(highest) = &mut self.number else { return false };
        *highest = number.max(*highest);
        let Some(store) = &mut self.store else { return true };
        let is_due = store.stored < highest.saturating_add(RESERVE / 2);
        if is_due && store.call.is_none() && cx.now() >= store.paused_until {
            let next = highest.saturating_add(RESERVE);
            let payload = write_whole(&next).unwrap_or_default();
            store.call = Some((cx.call(store.server.clone(), payload, None), next));
        }
        number <= store.stored
    }

    /// Handles the answer of the store. Ignores other signals.
    pub(super) fn on_signal(&mut self, now: Instant, signal: &Signal) {
        if let (Some(store), Signal::Answer { number, result }) = (&mut self.store, signal)
            && let Some((_, stored)) = store.call.take_if(|(call, _)| call == number)
        {
            match result {
                Ok(_) => store.stored = stored,
                Err(_) => store.paused_until = now + STORE_PAUSE,
            }
        }
    }
}
