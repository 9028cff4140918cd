//! The highest fencing token of one voter, and how it survives a restart.

use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::peers::Peers;
use super::quorum::is_majority;
use crate::interface::{Server, Signal};
use crate::processes::ActorContext;
use crate::types::{
    CallError, Duration, Failure, Instant, NodeId, ProcessId, read_whole, write_whole,
};

/// A voter persists a token this far above its highest, so that few requests have to wait for the disk.
const RESERVE: u64 = 256;
/// The delay before a failed write is retried.
const STORE_RETRY_DELAY: Duration = Duration::from_secs(1);
/// Caps the token that is derived from the clock, so that half of the token range always remains.
const MAX_INITIAL_TOKEN: u64 = super::MAX_FENCE / 2;
/// A voter without a store delays a token that is up to this many milliseconds ahead of its clock. Tokens grow
/// one by one, so a larger lead comes from a voter whose clock is ahead, and waiting for it could take hours.
const MAX_LEAD: u64 = 16;

/// A token that is at least as high as all that this voter has ever confirmed.
#[derive(Debug, Default)]
pub(super) struct HighestToken {
    /// `None` until the voter has recovered it.
    token: Option<u64>,
    /// The lease servers with which this one bootstrapped the tokens.
    founders: Vec<ProcessId>,
    store: Option<Store>,
    /// When the lease server started.
    started: Instant,
}

/// The server that persists the token, and the state of the writes to it.
#[derive(Debug)]
struct Store {
    server: Server,
    /// The highest token that is known to be durable.
    stored: u64,
    /// The write in flight: its call number, and the token that it stores.
    call: Option<(u64, u64)>,
    /// Why the last call has failed, and when the next one may begin.
    failure: Option<(String, Instant)>,
}

/// What another voter says to one that lacks its token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(super) enum TokenReport {
    /// This lease server lacks its token too.
    Lost(ProcessId),
    /// The highest token of the voter.
    Kept(u64),
    /// As `Kept`. The voter bootstrapped together with the asking one, which therefore has nothing else to recover.
    Founded(u64),
}

impl HighestToken {
    pub(super) const fn with_store(server: Server, stored: Option<u64>) -> Self {
        let last = if let Some(stored) = stored { stored } else { 0 };
        let store = Store { server, stored: last, call: None, failure: None };
        Self { token: stored, founders: Vec::new(), store: Some(store), started: Instant::ZERO }
    }

    pub(super) const fn get(&self) -> Option<u64> {
        self.token
    }

    /// Raises a stored token to the node's start time. The stored token may be stale, because it was restored
    /// from a backup, or because other voters have issued tokens for the same database meanwhile.
    pub(super) fn start(&mut self, now: Instant, me: ProcessId) {
        self.started = now;
        self.token = self.token.map(|stored| stored.max(initial_token(me)));
    }

    /// Why the token cannot be stored at present.
    pub(super) fn store_error(&self) -> Option<&str> {
        let (error, _) = self.store.as_ref()?.failure.as_ref()?;
        Some(error)
    }

    /// When to call [`HighestToken::raise`], so that a store that has failed is tried again.
    pub(super) fn retry_at(&self) -> Option<Instant> {
        let store = self.store.as_ref()?;
        let (_, retry_at) = store.failure.as_ref()?;
        store.call.is_none().then_some(*retry_at)
    }

    /// Answers the recovery request of the lease server `asking`.
    pub(super) fn report(&self, me: ProcessId, asking: ProcessId) -> TokenReport {
        match self.token {
            None => TokenReport::Lost(me),
            Some(token) if self.founders.contains(&asking) => TokenReport::Founded(token),
            Some(token) => TokenReport::Kept(token),
        }
    }

    /// Recovers the token from the other voters' reports, if enough of them have answered. During a
    /// reconfiguration, that must hold for both voter sets.
    pub(super) fn recover(
        &mut self,
        me: ProcessId,
        peers: &Peers,
        reports: &[(NodeId, TokenReport)],
    ) {
        let mut highest = initial_token(me);
        let mut is_founder = false;
        let mut lost = alloc::vec![me];
        let mut with_token = Vec::new();
        for &(voter, report) in reports {
            match report {
                TokenReport::Lost(server) => lost.push(server),
                TokenReport::Kept(token) | TokenReport::Founded(token) => {
                    highest = highest.max(token);
                    is_founder |= report == TokenReport::Founded(token);
                    with_token.push(voter);
                }
            }
        }

        // If the voters that reported no token are not a majority, every past quorum overlaps
        // `with_token`. Then `highest` covers every token that was ever confirmed.
        let is_covered =
            |voters| is_founder || !is_majority(voters, |voter| !with_token.contains(&voter));
        let is_lost = |voter| {
            lost.iter().any(|server| server.node == voter) || peers.is_tokenless_voter(voter)
        };
        let sets = || peers.options.voter_sets().map(|set| &set.voters[..]);

        if sets().all(is_covered) {
            self.token = Some(highest);
        } else if sets().all(|voters| is_covered(voters) || is_majority(voters, is_lost)) {
            // A majority has lost its tokens, so waiting would not help. Bootstrap from the clocks.
            self.token = Some(lost.iter().copied().map(initial_token).fold(highest, u64::max));
            self.founders = lost;
        }
    }

    /// Raises the highest token to `token`, and refills the persisted reserve if it runs low. Returns whether
    /// the voter may confirm `token`: with a store once it is durable, and otherwise once the clock has reached it.
    pub(super) fn raise(&mut self, cx: &mut ActorContext<'_>, token: u64) -> bool {
        let Some(highest) = &mut self.token else { return false };
        if self.store.is_none() && token > *highest && is_ahead_of_clock(cx, self.started, token) {
            return false;
        }
        *highest = token.max(*highest);

        let Some(store) = &mut self.store else { return true };
        let is_reserve_low = store.stored < highest.saturating_add(RESERVE / 2);
        let is_backing_off = store.failure.as_ref().is_some_and(|(_, until)| cx.now() < *until);
        if is_reserve_low && store.call.is_none() && !is_backing_off {
            let next = highest.saturating_add(RESERVE);
            let payload = write_whole(&next).unwrap_or_default();
            store.call = Some((cx.call(store.server.clone(), payload, None), next));
        }
        token <= store.stored
    }

    /// Handles the answer of the store. Ignores other signals.
    pub(super) fn on_signal(&mut self, now: Instant, signal: &Signal) {
        if let (Some(store), Signal::Answer { number, result }) = (&mut self.store, signal)
            && let Some((_, stored)) = store.call.take_if(|(call, _)| call == number)
        {
            match result {
                Ok(_) => {
                    store.stored = stored;
                    store.failure = None;
                }
                Err(error) => store.failure = Some((describe(error), now + STORE_RETRY_DELAY)),
            }
        }
    }
}

/// Whether a token must wait for the clock. Voters without a store restart from the time of day in
/// milliseconds, so they would hand out a higher token a second time.
fn is_ahead_of_clock(cx: &ActorContext<'_>, started: Instant, token: u64) -> bool {
    // The time of day may have been set back, or the driver may have none.
    let start_plus_uptime =
        Duration::from_millis(initial_token(cx.me())).saturating_add(cx.now().since(started));
    let clock =
        u64::try_from(cx.time_of_day().max(start_plus_uptime).as_millis()).unwrap_or(u64::MAX);
    (1..=MAX_LEAD).contains(&token.saturating_sub(clock))
}

/// The time of day at which the node of a lease server started, as a fencing token.
fn initial_token(server: ProcessId) -> u64 {
    server.birth.0.min(MAX_INITIAL_TOKEN)
}

/// The text that the store has thrown, or else that of the failed call.
fn describe(error: &CallError) -> String {
    let thrown = match error {
        CallError::Failed(Failure::Thrown(bytes)) => read_whole(bytes.as_bytes()).ok(),
        _ => None,
    };
    thrown.unwrap_or_else(|| error.to_string())
}
