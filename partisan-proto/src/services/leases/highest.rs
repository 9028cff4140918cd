//! The highest fencing number of one voter, and how it outlasts a restart.

use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::peers::Peers;
use super::quorum::is_majority;
use crate::interface::{Server, Signal};
use crate::processes::ActorContext;
use crate::types::{Duration, Instant, NodeId, ProcessId, write_whole};

/// A voter stores a number this far above its highest, so that few questions wait for its disk.
const RESERVE: u64 = 256;
/// The pause after a store that failed.
const STORE_PAUSE: Duration = Duration::from_secs(1);
/// The greatest incarnation that counts as a time of day. It leaves half of all numbers.
const FIRST_MAX: u64 = super::MAX_FENCE / 2;
/// How far ahead of its clock a voter without a store holds tokens back. Tokens grow one by one, so a token
/// beyond that comes from a voter whose clock is ahead, and waiting for it could take hours.
const MAX_LEAD: u64 = 16;

/// A number that is at least as high as all that this voter has ever confirmed.
#[derive(Debug, Default)]
pub(super) struct Highest {
    /// `None` until the voter has its number back.
    number: Option<u64>,
    /// The lease servers with which this one began to count anew.
    founders: Vec<ProcessId>,
    store: Option<Store>,
    /// When the lease server started.
    started: Instant,
}

#[derive(Debug)]
struct Store {
    server: Server,
    stored: u64,
    /// The call that is open, and the number that it stores.
    call: Option<(u64, u64)>,
    /// Why the last call has failed, and when the next one may begin.
    failure: Option<(String, Instant)>,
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
        let store = Store { server, stored: last, call: None, failure: None };
        Self { number: stored, founders: Vec::new(), store: Some(store), started: Instant::ZERO }
    }

    pub(super) const fn get(&self) -> Option<u64> {
        self.number
    }

    /// Goes on above the time of day at which the node started. The stored number may be out of date: its
    /// directory was restored, or other voters have served the same database meanwhile.
    pub(super) fn start(&mut self, now: Instant, me: ProcessId) {
        self.started = now;
        self.number = self.number.map(|stored| stored.max(time_of(me)));
    }

    /// Why the number cannot be stored at present.
    pub(super) fn store_error(&self) -> Option<&str> {
        Some(&self.store.as_ref()?.failure.as_ref()?.0)
    }

    /// When to call [`Highest::raise`], so that a store that has failed is tried again.
    pub(super) fn retry_at(&self) -> Option<Instant> {
        Some(self.store.as_ref().filter(|store| store.call.is_none())?.failure.as_ref()?.1)
    }

    /// What the lease server `me` says to `asking`.
    pub(super) fn memory(&self, me: ProcessId, asking: ProcessId) -> Memory {
        match self.number {
            None => Memory::Lost(me),
            Some(number) if self.founders.contains(&asking) => Memory::Founded(number),
            Some(number) => Memory::Kept(number),
        }
    }

    /// Takes the number back from what other voters said in one round, if they are enough. During a change,
    /// both sets of voters must be enough.
    pub(super) fn recall(&mut self, me: ProcessId, peers: &Peers, memories: &[(NodeId, Memory)]) {
        let (mut highest, mut is_founder) = (time_of(me), false);
        let (mut lost, mut kept) = (alloc::vec![me], Vec::new());
        for &(voter, memory) in memories {
            match memory {
                Memory::Lost(server) => lost.push(server),
                Memory::Kept(number) | Memory::Founded(number) => {
                    highest = highest.max(number);
                    is_founder |= memory == Memory::Founded(number);
                    kept.push(voter);
                }
            }
        }
        // Each majority that has confirmed a number includes one of the voters that have kept theirs.
        let is_covered = |voters| is_founder || !is_majority(voters, |it| !kept.contains(&it));
        let is_lost = |voter| lost.iter().any(|it| it.node == voter) || peers.is_guest_voter(voter);
        let sets = || peers.options.terms().map(|terms| &terms.voters[..]);
        if sets().all(is_covered) {
            self.number = Some(highest);
        } else if sets().all(|voters| is_covered(voters) || is_majority(voters, is_lost)) {
            self.number = Some(lost.iter().copied().map(time_of).fold(highest, u64::max));
            self.founders = lost;
        }
    }

    /// Raises the number. Returns whether the voter may confirm `number`: a restart cannot make it
    /// forget that one unnoticed.
    pub(super) fn raise(&mut self, cx: &mut ActorContext<'_>, number: u64) -> bool {
        let Some(highest) = &mut self.number else { return false };
        if self.store.is_none() && number > *highest && is_ahead_of_clock(cx, self.started, number)
        {
            return false;
        }
        *highest = number.max(*highest);
        let Some(store) = &mut self.store else { return true };
        let is_due = store.stored < highest.saturating_add(RESERVE / 2);
        let is_paused = store.failure.as_ref().is_some_and(|(_, until)| cx.now() < *until);
        if is_due && store.call.is_none() && !is_paused {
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
                Ok(_) => (store.stored, store.failure) = (stored, None),
                Err(error) => store.failure = Some((error.to_string(), now + STORE_PAUSE)),
            }
        }
    }
}

/// Whether a token must wait for the clock. Voters without a store restart from the time of day in
/// milliseconds, so they would hand out a higher token a second time.
fn is_ahead_of_clock(cx: &ActorContext<'_>, started: Instant, token: u64) -> bool {
    // The time of day may have been set back, or the driver may have none.
    let counted = Duration::from_millis(time_of(cx.me())).saturating_add(cx.now().since(started));
    let clock = u64::try_from(cx.time_of_day().max(counted).as_millis()).unwrap_or(u64::MAX);
    (1..=MAX_LEAD).contains(&token.saturating_sub(clock))
}

/// The time of day at which the node of a lease server started, as a fencing number.
fn time_of(server: ProcessId) -> u64 {
    server.birth.0.min(FIRST_MAX)
}
