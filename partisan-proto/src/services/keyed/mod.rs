//! Keyed servers (virtual actors): one server per key, somewhere in the cluster.
//!
//! A call names a key, such as a room or a user. The server of that key starts on demand, and stops when it
//! is idle. Each node runs a [`LeaseServer`](super::leases::LeaseServer), and one [`KeyRouter`] for each kind
//! of server. Actors call the router of their own node like any other server:
//!
//! ```
//! use partisan_proto::processes::behaviour::{CallResult, Caller, GenServer, Never, Next, Protocol};
//! use partisan_proto::processes::keyed::{KeyRouter, KeyedCall, KeyedOptions};
//! use partisan_proto::processes::ActorContext;
//! use partisan_proto::{Duration, interface::SpawnOptions};
//!
//! #[derive(Debug)]
//! struct Counter(u64);
//!
//! impl Protocol for Counter {
//!     type Call = u64;
//!     type Reply = u64;
//!     type Cast = Never;
//! }
//!
//! impl GenServer for Counter {
//!     type Continue = ();
//!
//!     fn handle_call(&mut self, more: u64, _: Caller<u64>, _: &mut ActorContext<'_>) -> CallResult<Self> {
//!         self.0 += more;
//!         CallResult::reply(self.0)
//!     }
//!
//!     fn handle_cast(&mut self, cast: Never, _: &mut ActorContext<'_>) -> Next<Self> {
//!         match cast {}
//!     }
//! }
//!
//! fn begin(cx: &mut ActorContext<'_>) -> Result<(), Box<dyn std::error::Error>> {
//!     let options = KeyedOptions::new("counters")?;
//!     let router = KeyRouter::new(options.clone(), |_| Counter(0));
//!     let name = Some(options.router_name().clone());
//!     cx.spawn_with(Box::new(router), SpawnOptions { name, ..SpawnOptions::default() });
//!
//!     let call = KeyedCall { key: "visits".into(), timeout: Duration::from_secs(5), call: 1 };
//!     let pending = options.router::<Counter>(cx.me().node).call(cx, &call, None)?;
//!     # _ = pending;
//!     Ok(())
//! }
//! ```
//!
//! **Guarantees**, under any node or network failure, provided that those of leases hold:
//! 1. At most one server of a key handles inputs at a time. This relies on [leases](super::leases):
//!    a server checks its lease before each step. After its machine was suspended, it waits for a
//!    renewal, and is killed if the lease may have expired ([`KeyedOptions::clocks`]).
//! 2. Each [`Activation`] of a key has a greater fencing token than all before it.
//! 3. A request runs at most once, and an error says whether it may have run
//!    ([`KeyedError::may_have_run`]).
//! 4. A node that shuts down gracefully hands its shards over before it disconnects, and no request
//!    fails because of that. Within its [grace period](KeyedOptions::grace), each server answers
//!    the requests that it has begun and runs its `terminate`. All other requests go to the next
//!    server, which starts after that.
//! 5. Rebalancing after a join never kills work whose caller still waits.
//!
//! **Limits.**
//! - The state and the timers of a server do not move with its shard, but see
//!   [`KeyedOptions::restart_for_timers`].
//! - A step that has begun may finish after the lease has expired. Guard the database with the
//!   fencing token.
//! - A server that crashes or loses its lease gets no time for a final write.
//! - A shard that stops or moves still serves calls made directly by the handlers of keyed servers.
//!   A call made through another process or a task waits for the next host. If the
//!   move is itself waiting for the calling handler, that handler is killed after the grace period.
//! - Callers, hosts and voters must be connected to each other, or reach each other
//!   [on demand](crate::config::OnDemandConfig). If the link between a caller and a host is dead or
//!   stalled, calls and restarts take a detour through one other node that runs a router of this kind.
//!   Votes take none.
//!
//! **How it works.** A hash puts each key into one of [`SHARDS`] shards. The number is fixed,
//! because nodes that disagreed about it would run a key twice. Rendezvous hashing with bounded
//! loads *proposes* a host for each shard, and that host owns the shard once it holds the shard's
//! lease. So there is no coordinator, and nodes that see different hosts only cause a delay. A host
//! acquires a shard when a request needs it, and releases it when the shard has no servers or
//! another host is proposed.
//!
//! ```text
//! router of the caller       router of the owner       process of the shard       server
//! | Find(shard) -----------> | spawns ---------------> | gets lease and token
//! | Find(shard) --------------------------------------> |
//! | Locate(key) --------------------------------------> | spawns ---------------> |
//! | the call --------------------------------------------------------------------> |
//! ```
//!
//! The router caches the server in its `Locations`, so later calls take only the last step. A
//! driver may share that cache, and call the server without the router.
//!
//! The cache has 256 tables of 1,024 keys. A full table is emptied, and the next call to each of
//! its keys takes one more round trip.
//!
//! **Placement.** A host is assigned at most one shard more than its fair share, rounded up. When a
//! host joins, the number of shards that move is on average less than twice its share.
//!
//! **Rebalancing.** A shard moves only at a moment when none of its servers is busy. If it was just
//! looked up, it first waits up to twelve round trips for the call that follows.
//! - With short requests, the shard pauses new ones for up to 0.5 s, and moves when the running
//!   ones are answered.
//! - With one long request, it waits for that request, and does not pause its other keys.
//! - With long requests that always overlap, its pauses grow to 1/32 of the time that it has waited
//!   to move, until the running requests fit into one pause. With 2 s handlers, it moves after
//!   about a minute, and new calls wait for 2 s. Few shards pause at a time.
//! - Work that no caller waits for may continue for the grace period, and is then killed.
//!
//! **Final writes.** During rebalancing, and when many servers go idle together, a host runs
//! between 2 and 256 final writes at once: as many as its slowest store takes without queueing. A
//! server keeps serving until its turn.
//!
//! A host sees only its own writes. If keys with a slow store follow keys with a fast one, it may
//! begin 40 writes of one kind at once, or 256 if the fast store takes over 0.1 s. If the slow
//! store needs longer than the grace period for that burst, a write of another host can be killed
//! behind it. A [stated limit](KeyedOptions::max_concurrency) prevents that.
//!
//! **Late renewals.** If the news of a lease renewal is stuck in the run queue of a busy runtime,
//! servers pause until it arrives, and keep their state. A server that was starting or stopping
//! then gets a new grace period, unless the node is shutting down.
//!
//! **Admission control.** The servers of a kind often share a database. Each host paces their stops, and
//! keeps their starts and handlers to a [stated limit](KeyedOptions::max_concurrency), if there is one.
//!
//! **There are no casts.** A location may be out of date, and only the answer to a call tells the
//! caller so. A cast to a server that has stopped would be lost silently. So every request costs a
//! reply.
//!
//! # Hosts that are not ready
//!
//! The shards of a crashed host are unavailable until their leases expire. So a host that may be
//! about to fail takes no shards, and appears as a client in `partisan ctl shards`:
//!
//! - **A host is still starting** until `Service::run` or `run_with` begins, and you have dropped
//!   any guard from `Node::delay_ready`.
//! - **A host is in a crash loop** if it has crashed within 30 s of its start twice in a row. It
//!   gets shards again after it has run for 30 s.
//! - **A host's network is unreliable** if it loses a newly acquired lease, or a check of its
//!   quorum fails, within 30 s after it has recovered from an outage. A lost lease counts as an
//!   outage too. The host gets shards again once it has kept its quorum and its new leases for 30
//!   s. A single outage, such as a restart of all voters, does not count. A rolling restart that
//!   does not wait for each voter to be ready can count as several.
//!
//! In the last two cases the host is on *probation*, which `partisan ctl overview` shows on every
//! node while the host is kept without shards.
//!
//! If no host is ready, as in a cold start, all hosts take shards. Your startup code can therefore
//! call keyed servers. Hosts with an unreliable network also take shards if they outnumber the
//! ready ones.
//!
//! # Detours
//!
//! If the link between a caller and a host is dead, calls take a *detour* through one other node
//! that runs this kind and reaches both. The caller's node finds such a node as soon as it detects
//! the failure, or two seconds after it has started, and `partisan ctl overview` names it.
//! Timeouts, cancellation and traces work as usual. If the node in between fails, the calls in
//! flight fail, and `may_have_run` is true.
//!
//! A call takes at most one detour, and only if it has not been sent yet. Once the link works
//! again, a later call can overtake one that is still on its detour. Only keyed calls and the
//! restarts of `restart_for_timers` take detours: plain calls, monitors and the votes for leases do
//! not. Nodes that only call need no link with each other.
//!
//! A lane can also stall while its session lives, for example in a long backoff of TCP. If a
//! connected host leaves a lookup unanswered for five seconds, and then a probe for five more,
//! calls take the detour until it answers directly again. Only a call that times out causes that
//! lookup, so the host's keys are away for the call's timeout plus about 12 s. A call that you drop
//! earlier detects nothing, so pass your deadline to `call_with`.
//!
//! A congested lane looks the same, and its load must not spread to other links. So detours to
//! neighbors that are still connected carry only about 32 KiB of requests and replies at a time, or
//! one larger call. Each reply counts as much as the largest recent one. Further calls wait if they
//! have more than five seconds left. Otherwise they fail with `Unreachable`, and have not run.
//!
//! # Log reports
//!
//! These events have the `tracing` target `partisan::reports`. For totals, use `Keyed::counts` or
//! the metrics.
//!
//! | Report | Level | Meaning |
//! |---|---|---|
//! | `shard_moved` | info | The node has handed a shard over to another host. |
//! | `shard_waits` | warning | A shard gets no votes or no fencing token. It is not logged in a kind's first 20 s. |
//! | `key_hangs` | warning | A handler has run for 5 s without a caller. |
//! | `key_blocks_thread` | warning | A handler has blocked its thread for 5 s. Its shard notices that within half a lease, if the runtime has another thread. |
//! | `keys_at_limit` | warning | A kind sheds load at its stated limit. |
//! | `keys_overloaded` | warning | An automatic limit sheds load. |
//! | `keys_need_limit` | warning | Calls to a kind without a stated limit keep timing out in its handlers or starts. |
//! | `limit_bypassed` | warning | Calls from keyed servers exceed the stated limit of a kind. |
//! | `timers_dropped` | warning | The node stopped before another host took the keys that had a timer set. |
//! | `key_crashed` | error | A server crashed, failed to start or was killed. |
//! | `keys_killed` | error | A shutdown, drain or move has ended, and killed this many servers after their grace period. |
//!
//! `shard_waits`, `keys_at_limit` and `keys_overloaded` appear at most once in 10 s for each kind,
//! and `keys_need_limit` and `limit_bypassed` once a minute.
//!
//! # Idle servers
//!
//! A first call that is still on a slow link keeps an idle server running. A later call that misses
//! the server is sent again.
//!
//! # Stopping servers
//!
//! A stopping server first finishes the requests whose callers still wait. That includes requests that it has stored to
//! reply later, or has passed to another process. [`Activation::stop_cause`] tells its `terminate` why it is stopping.
//! A process that the server has linked ends with it. If a server is killed, the next one does not wait for its writes.
//!
//! A drained node still makes calls and votes. In a shutdown, the node's other processes run for as long as its keyed
//! servers keep serving or exiting, but by default at most 12 s.
//!
//! # Crash loops
//!
//! If the servers of a key keep crashing before their first request, for example in a timer, then from the second such
//! crash in a row the next start waits for [`START_PAUSE`]. Requests keep waiting, and one that times out gets
//! [`KeyedError::Start`] with the panic. A handled request or a minute without such a crash clears the count.

mod activation;
mod activity;
mod admission;
mod agenda;
mod detours;
mod direct;
mod error;
mod host_list;
pub(crate) mod lanes;
pub(crate) mod local;
pub(crate) mod locations;
mod messages;
mod moving;
mod nested;
mod peers;
mod placement;
mod requests;
mod restarts;
mod router;
mod shard;
mod shared;
mod shares;
mod slot;
mod standby;
mod standing;
#[cfg(test)]
mod tests;
mod work;

pub use admission::SharedLimits;
pub(crate) use direct::{Attempt, DirectCalls, Verdict};
pub use error::KeyedError;
pub use messages::{HostRequest, KeyedCall, KeyedProtocol};
pub use router::KeyRouter;
pub use shared::KeyedCounts;

pub(crate) use {
    local::nested_request,
    locations::{Locations, SharedLocations},
};

use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;
use core::panic::RefUnwindSafe;

use self::activity::{Activity, Tenure};
use self::lanes::CallLanes;
pub use crate::interface::declaration::services::keyed::KEYED_PREFIX;
use crate::processes::behaviour::{Behaviour, Protocol, ServerRef};
use crate::processes::host::HandoverLimits;
use crate::types::{ChannelId, Duration, Instant, NameError, NodeId, ProcessName};

/// Added to a call's timeout, so that the router's more specific error arrives first.
pub(super) const ROUTER_MARGIN: Duration = Duration::from_secs(1);

/// The number of shards of each kind of server.
pub const SHARDS: usize = 1 << u8::BITS;
/// The longest key, in bytes.
pub const MAX_KEY: usize = 255;
/// The maximum number of unanswered requests in one router. As many again are accepted for shards that
/// make progress, so that a dead host fails only its own keys. A shard whose host is silent counts as
/// stalled after two seconds, so the requests of that time can still fill this reserve. It takes no
/// request for a key that is known to be starting or stopping.
pub const MAX_WAITING: usize = 1 << 14;
/// The maximum total size of a router's unanswered requests. A lone request may exceed it.
/// As with [`MAX_WAITING`], shards that make progress get as much again.
pub const MAX_WAITING_BYTES: usize = 16 << 20;
/// A server is killed if it has not started this long after admission control let it begin.
pub const START_TIMEOUT: Duration = Duration::from_secs(30);
/// The default of [`KeyedOptions::grace`].
pub const STOP_TIMEOUT: Duration = crate::processes::host::HANDOVER_GRACE;
/// Without a grace period of the application, a final write outside a shutdown is killed after this long.
const WRITE_LIMIT: Duration = Duration::from_secs(30);
/// After a start that failed, the callers of the key get the same error for this long. If the servers
/// of a key keep crashing before their first request, the next start waits for this long.
pub const START_PAUSE: Duration = Duration::from_secs(1);
/// A handler that has run for this long without a waiting caller, or has blocked its thread, is reported.
const HANG_WARNING: Duration = Duration::from_secs(5);

/// The number of a shard.
type ShardId = u8;

/// Describes one kind of keyed servers. Give all nodes the same options.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyedOptions {
    router: ProcessName,
    idle: Duration,
    max_servers: usize,
    /// The always-on keys: see [`KeyedOptions::keep`].
    kept: Vec<String>,
    grace: Duration,
    /// Whether the application has set `grace`, which is then a limit.
    has_explicit_grace: bool,
    hang_limit: Option<Duration>,
    restarts_for_timers: bool,
    max_concurrency: Option<usize>,
    /// The name under which kinds share `max_concurrency`.
    pool: Option<String>,
    /// `None` by default, which turns on only the throttle for blocked threads.
    automatic_limits: Option<bool>,
    lanes: CallLanes,
    clocks: ReadClocks,
}

/// Reads the clocks of a machine that can be suspended. Ignored when options are compared.
#[derive(Clone, Default)]
struct ReadClocks {
    read: Option<Arc<dyn Fn() -> (Duration, Duration) + Send + Sync + RefUnwindSafe>>,
    /// See [`KeyedOptions::align_clocks`].
    alignment: Option<(Instant, Duration)>,
}

/// A function that makes the server of a key from its [`Activation`]. It returns an `AsyncServer`, a
/// [`GenServer`](crate::processes::behaviour::GenServer), or any [`Behaviour`] with the engine `E`.
pub trait CreateServer<E>:
    Fn(Activation) -> <Self as CreateServer<E>>::Server + Send + Sync + 'static
{
    /// What the function returns.
    type Server: Into<Behaviour<E>>;
}

impl<E, S, F> CreateServer<E> for F
where
    S: Into<Behaviour<E>>,
    F: Fn(Activation) -> S + Send + Sync + 'static,
{
    type Server = S;
}

/// One run of the server of a key.
#[derive(Clone)]
#[non_exhaustive]
pub struct Activation {
    /// The key.
    pub key: String,
    /// The fencing token. It is greater than the tokens of all earlier activations of this key, and
    /// less than 2⁶³. Pass it with each write, and let the database reject a lower token than it
    /// has seen for this key.
    ///
    /// Compare it as a 64-bit integer, or as zero-padded text. It exceeds 2⁵³, so a store that reads numbers as
    /// doubles, such as a script in Redis, sees successive tokens as equal.
    pub fence: u64,
    activity: Arc<Activity>,
}

/// Why a keyed server is asked to end: see [`Activation::stop_cause`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum StopCause {
    /// It has had nothing to do for its [idle time](KeyedOptions::idle).
    Idle,
    /// Its shard moves to another host.
    Move,
    /// Its node stops or leaves the cluster.
    Shutdown,
}

impl Activation {
    /// Makes an activation for a unit test. It belongs to no node and holds no lease.
    #[must_use]
    pub fn new(key: &str, fence: u64) -> Self {
        let activity = Activity::new(Arc::new(Tenure::new(Instant::ZERO)), Instant::ZERO);
        Self { key: key.into(), fence, activity: Arc::new(activity) }
    }

    /// Makes an activation for a unit test of `terminate`, with the same key and fence and this
    /// [`stop_cause`](Activation::stop_cause). It stops no server.
    #[must_use]
    pub fn with_stop_cause(self, cause: StopCause) -> Self {
        let activation = Self::new(&self.key, self.fence);
        activation.activity.stop(cause);
        activation
    }

    /// Returns why the server was asked to stop, or `None` if it was not. Its `terminate` then gets
    /// the reason [`Shutdown`](crate::ExitReason::Shutdown).
    #[must_use]
    pub fn stop_cause(&self) -> Option<StopCause> {
        self.activity.stop_cause()
    }
}

impl KeyedOptions {
    /// Names a kind of servers, such as `rooms`. Servers stop after two idle minutes, and a node runs at most
    /// 131,072 of them.
    ///
    /// # Errors
    /// If the name is not a valid [`ProcessName`], or leaves no room for [`KEYED_PREFIX`] and four
    /// more bytes.
    pub fn new(kind: &str) -> Result<Self, NameError> {
        ProcessName::new(kind)?;
        let router = ProcessName::new(&format!("{KEYED_PREFIX}{kind}"))?;
        let options = Self {
            router,
            idle: Duration::from_secs(120),
            max_servers: 1 << 17,
            kept: Vec::new(),
            grace: STOP_TIMEOUT,
            has_explicit_grace: false,
            hang_limit: None,
            restarts_for_timers: true,
            max_concurrency: None,
            pool: None,
            automatic_limits: None,
            lanes: CallLanes::default(),
            clocks: ReadClocks::default(),
        };
        options.lease_name(ShardId::MAX)?;
        Ok(options)
    }

    /// Stops a server that has had no request, no message and no timer of `AsyncContext::set_timer` for this
    /// long, at least 10 ms. A handler that still runs then may finish, but no background timer begins another.
    /// A server also waits for each caller that has just located it, for up to five seconds. If the call of the
    /// first remote one is then still on a slow link, the server waits until it arrives.
    #[doc(alias = "passivation")]
    #[must_use]
    pub fn idle(mut self, idle: Duration) -> Self {
        self.idle = idle.max(Duration::from_millis(10));
        self
    }

    /// Sets the grace period, at least 10 ms: how long a stopping server has to finish its running
    /// requests and its `terminate` before it is killed.
    ///
    /// By default, a server has [`STOP_TIMEOUT`] to begin its `terminate`, which may then take 30 s. Its shard serves
    /// its other keys again while it waits for such a late write. All servers share 17 s of a shutdown, but one that
    /// has been busy for 6 s is killed once its shard has kept callers waiting for 3 s.
    ///
    /// When the node stops or leaves, all servers share one grace period, counted from the start of
    /// the shutdown. So it must cover the final writes of all of them. In other cases servers stop
    /// a few at a time, and each has its own grace period. It begins at the server's turn to stop,
    /// or when the last caller of a running request stops waiting. It is extended while the server's
    /// final write may be queueing behind those of others, at most to a hundred times its length.
    ///
    /// Outside a shutdown, no final write is therefore killed if a single write takes less than a
    /// tenth of the grace period. A handler that still runs without a caller uses up the same grace
    /// period.
    ///
    /// # During a shutdown
    ///
    /// Each shard keeps serving until its turn to stop, and for up to 5 s until no server has work in progress. After
    /// 9 s, or 3 s before the end of a grace period that you have set, all remaining shards stop serving, and new calls wait for the next host. A handler or
    /// `terminate` can still call keys in shards that are stopping, with five exceptions:
    /// - A call made through a spawned task or another process waits for the shard's next host. If
    ///   the handover is waiting for the calling handler, both block until the grace period ends.
    /// - Two servers that call each other from `terminate` block in the same way.
    /// - In the last second of the grace period (or its last third, if that is shorter), a call
    ///   from another node waits for the next host, because it could be killed at the deadline.
    /// - Once the node has begun to stop its other processes, it starts no server. A call to a key without one then
    ///   waits for the next host.
    /// - If no other host is left, a call to a shard that has already stopped fails with
    ///   [`KeyedError::NoHost`].
    ///
    /// # Writes that hang
    ///
    /// A final write that hangs is killed, and does not block a drain.
    ///
    /// # Counting killed servers
    ///
    /// The log entry `keys_killed`, `KeyedCounts::killed` and the counter `servers_killed` tell you
    /// how many servers outlasted the grace period. `Node::drain` fails if it has killed any.
    #[must_use]
    pub fn grace(mut self, grace: Duration) -> Self {
        self.grace = grace.max(Duration::from_millis(10));
        self.has_explicit_grace = true;
        self
    }

    /// Restarts a key on its next host if it had a timer set when its shard moved, so that
    /// `before_start` can set the timer again. This covers joins, drains and graceful shutdowns,
    /// but not crashes. Background timers do not count.
    ///
    /// This is the default, which [`KeyedOptions::drop_timers`] turns off.
    #[doc(alias("reminder", "remember_entities"))]
    #[must_use]
    pub const fn restart_for_timers(mut self) -> Self {
        self.restarts_for_timers = true;
        self
    }

    /// Lets a key whose shard has moved start again only at its next call, even if it had a timer set.
    #[must_use]
    pub const fn drop_timers(mut self) -> Self {
        self.restarts_for_timers = false;
        self
    }

    /// Kills a server whose handler goes on for this long after its caller has gone. A message or
    /// timer has no caller, so the limit counts from the start of its handler. The next call starts
    /// another server.
    ///
    /// By default there is no limit, and such a handler is only [reported](crate::processes::behaviour::Report::KeyHangs).
    ///
    /// The limit cannot end a handler that blocks its thread instead of awaiting.
    #[must_use]
    pub const fn hang_limit(mut self, limit: Duration) -> Self {
        self.hang_limit = Some(limit);
        self
    }

    /// Sends the calls of this kind and their replies on this channel instead of `default`. Use it for
    /// a kind with large messages, so that they do not delay other kinds. Lookups and leases stay on
    /// their channels.
    ///
    /// ```
    /// use partisan_proto::processes::keyed::KeyedOptions;
    /// use partisan_proto::types::{ChannelOptions, Channels};
    ///
    /// let channels = Channels::new([("bulk".parse()?, ChannelOptions::lanes(4))])?;
    /// // On tokio: `node.channel("bulk")`.
    /// let bulk = channels.id("bulk").ok_or("the channel is not configured")?;
    /// let files = KeyedOptions::new("files")?.channel(bulk);
    /// # Ok::<_, Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// The calling node's options select the channel, so the hosts need only have it in their
    /// configuration. A host that lacks it is called on `default`, or with `channel_fallback` off the
    /// call fails with [`KeyedError::NotSent`].
    ///
    /// Different keys spread over the lanes of the channel. All calls to one key take the same lane,
    /// which keeps them in order. If only that lane is down or stalled, they wait for it, and take no
    /// [detour](self#detours).
    ///
    /// A host's graceful shutdown fails no call on this channel.
    #[must_use]
    pub const fn channel(mut self, channel: ChannelId) -> Self {
        self.lanes = CallLanes(Some(channel));
        self
    }

    /// Limits how many starts and handlers of this kind run at once on each host, at least one. If
    /// they use a connection pool, give its size.
    ///
    /// The excess of each method waits in the order of arrival, so a burst that drains in time loses nothing. Once
    /// a call has timed out in the queue, the newest requests go first, and the others fail with
    /// [`Overloaded`](crate::types::Failure::Overloaded) after 1/32 of their timeout. A request
    /// keeps waiting if its timeout is over twice the wait of any call that has timed out. A call
    /// whose server waits to start fails with [`KeyedError::Starting`] at its timeout.
    ///
    /// Callers that hang up, and handlers that end after their caller has gone, have that effect only
    /// when they outnumber the calls that succeed. As many earlier successes count as the limit has places.
    ///
    /// Methods share the limit evenly. At three times the capacity of one pool, about 0.9 of that
    /// capacity goes to calls that succeed, from the start of the load spike. Calls succeed again
    /// one timeout after the spike.
    ///
    /// A handler counts until it ends, even after its caller has gone. So give queries a timeout.
    ///
    /// Three kinds of work do not count:
    /// - A call that a handler or `before_start` makes to another key, and the start that it causes.
    ///   These run in the place of their caller, so they cannot deadlock. Limit the calling kind too:
    ///   the log warns when such calls alone exceed this limit.
    /// - Methods that have never awaited anything, such as reads from memory.
    /// - `terminate`. Stops are paced separately. They keep to the part of the limit that is spare
    ///   (at least one place), unless a shard or a shutdown is waiting for them, or hung writes
    ///   would block a move.
    ///
    /// A call from a spawned task does count, so all running handlers may be waiting for calls that
    /// are queued. If no start or handler has begun or ended for half a second, a method that has none
    /// running therefore gets one beyond the limit. That does not help a method that calls itself
    /// through tasks: use `join_all` for that.
    ///
    /// ```
    /// use partisan_proto::processes::keyed::KeyedOptions;
    ///
    /// let accounts = KeyedOptions::new("accounts")?.max_concurrency(10);
    /// # Ok::<_, partisan_proto::types::NameError>(())
    /// ```
    ///
    /// # Timers and long polls
    ///
    /// Timers and plain messages count toward the limit, run before calls, and are never shed. So
    /// their load alone must stay below the capacity of the database, or their backlog grows and
    /// all calls fail.
    ///
    /// Long polls and handlers that hang are not canceled. Serve polls from a separate kind, give
    /// your pool and queries a timeout, and do not let keys with different stores share a limit.
    #[doc(alias("bulkhead", "concurrency_limit"))]
    #[must_use]
    pub fn max_concurrency(mut self, limit: usize) -> Self {
        self.max_concurrency = Some(limit.max(1));
        self.pool = None;
        self
    }

    /// As [`KeyedOptions::max_concurrency`], but all kinds that name the same `pool` share the limit
    /// on each host. If they state different limits, the lowest applies.
    ///
    /// Without the tokio driver, also call [`KeyRouter::sharing_limits`]. Otherwise kinds share
    /// neither the limit nor the progress of their final writes.
    ///
    /// ```
    /// use partisan_proto::processes::keyed::KeyedOptions;
    ///
    /// let accounts = KeyedOptions::new("accounts")?.shared_concurrency("postgres", 10);
    /// let orders = KeyedOptions::new("orders")?.shared_concurrency("postgres", 10);
    /// # Ok::<_, partisan_proto::types::NameError>(())
    /// ```
    #[must_use]
    pub fn shared_concurrency(self, pool: &str, limit: usize) -> Self {
        Self { pool: Some(pool.into()), ..self.max_concurrency(limit) }
    }

    /// Turns the automatic limits on or off. Prefer a [stated limit](KeyedOptions::max_concurrency),
    /// because the automatic one has to guess, and can fail calls that would have succeeded.
    ///
    /// | Setting | Limit on starts and handlers | Throttle for blocked threads |
    /// |---|---|---|
    /// | none | off | on |
    /// | `true` | on | on |
    /// | `false` | off | off |
    ///
    /// With `true`, a host limits a method, or the starts of a kind, once their callers time out and
    /// none of them succeeds any more. A stated limit always applies, and stops are always paced.
    ///
    /// # When a method is limited
    ///
    /// Either of two conditions sets the limit:
    /// - At least eight calls on one host are late, and none has succeeded for a quarter of their
    ///   shortest timeout. That time is 0.25 s if callers cancel early, or wait for busy keys.
    ///   Calls that outlast their timeout count only after two minutes if they often finish out of
    ///   order, or if they all hang equally long and successes have not risen gradually from quick
    ///   to almost late.
    /// - Latency has risen gradually to more than half the timeout, and for a whole timeout a third
    ///   of the calls that run are late because they waited for their key.
    ///
    /// Otherwise a slow service, or one store that is down, costs no healthy call as long as its
    /// successes are less than a quarter of a timeout apart.
    ///
    /// Under the limit, the newest requests go first. The others are shed after half their timeout,
    /// or after 1/32 of it once the limit has proved to help. The limit opens with the first quick
    /// successes, and is lifted once it has not been needed for two timeouts.
    ///
    /// At three times the capacity of one pool, about 0.7 of that capacity goes to calls that
    /// succeed, or 0.5 through chains of keys. That holds from six timeouts after the start of the
    /// load spike. Until then the database works off the calls that began before the limit. Calls
    /// succeed again one timeout after the spike, or after that backlog if it lasts longer.
    ///
    /// # Overloads that the limit misses
    ///
    /// [State a limit](KeyedOptions::max_concurrency) in these cases:
    /// - The method still answers some calls, for example from a cache or a second store, or at
    ///   idle keys while the others are busy and callers differ in their timeouts.
    /// - A single call takes more than a third of its timeout.
    /// - The pool's own timeout equals the callers' or is a little longer, and either a host
    ///   completes fewer than about ten calls a second, or some queries take more than a sixteenth
    ///   of the timeout. The limit can then take two minutes to begin.
    ///
    /// # False alarms
    ///
    /// An outage in which all starts or all calls of a method fail sets the limit in any of these
    /// cases:
    /// - It lasts two minutes.
    /// - The calls end roughly in order after varying times, which is likely by chance at one call
    ///   a second.
    /// - Successes had risen gradually from quick to almost late before it.
    /// - Callers cancel early.
    ///
    /// The limit opens soon after the first success. If that success takes a large part of the
    /// timeout, calls that would have succeeded can fail meanwhile.
    ///
    /// Healthy work can set the limit too: if starts take longer than the callers' timeout and the
    /// callers retry, or if most callers hang up. Most calls then fail.
    ///
    /// A service that gradually gets slower for its own reasons looks like a queue once every call
    /// takes more than half its timeout and a third of them are late at busy keys. Most calls then
    /// fail for two to five timeouts, once, until the host sees that the limit does not help.
    ///
    /// # Handlers that block their thread
    ///
    /// When no thread has been free for 30 ms, new handlers wait up to 30 ms for the runtime to
    /// service its timers and sockets, at some cost in peak throughput. Without the tokio driver,
    /// the host detects blocked threads only if you set [`KeyedOptions::clocks`].
    ///
    /// The counter `runtime_lags` counts runtime delays of 20 ms or more, and the node logs a
    /// warning for a delay of 1 s or more.
    #[must_use]
    pub const fn automatic_limits(mut self, are_on: bool) -> Self {
        self.automatic_limits = Some(are_on);
        self
    }

    /// Lets a driver supply the clocks with which servers detect that their machine was suspended.
    /// `read` returns a reading for [`Clocks`](super::leases::Clocks). After a suspend, a server
    /// takes no step until the lease of its shard is renewed. The servers also time their steps
    /// with these clocks, so that handlers that block their thread leave time for the node.
    #[must_use]
    pub fn clocks(
        mut self,
        read: impl Fn() -> (Duration, Duration) + Send + Sync + RefUnwindSafe + 'static,
    ) -> Self {
        self.clocks = ReadClocks { read: Some(Arc::new(read)), alignment: None };
        self
    }

    /// Tells servers that the steady clock of [`KeyedOptions::clocks`] showed `steady` at the node's time
    /// `now`, and that the wall clock is the actors' time of day. A lease check then reads only the latter.
    #[doc(hidden)]
    #[must_use]
    pub const fn align_clocks(mut self, now: Instant, steady: Duration) -> Self {
        self.clocks.alignment = Some((now, steady));
        self
    }

    /// Sets how many servers of this kind one node runs at most. Each counts as a process in the
    /// node's [limits](crate::config::ProcessConfig), but does not count toward the limits on
    /// monitors and timers.
    #[must_use]
    pub const fn max_servers(mut self, servers: usize) -> Self {
        self.max_servers = servers;
        self
    }

    /// Keeps the server of this key running, even without calls, which makes it a cluster
    /// singleton.
    ///
    /// # Errors
    /// [`KeyedError::KeyTooLong`].
    pub fn keep(mut self, key: &str) -> Result<Self, KeyedError> {
        check_key(key)?;
        self.kept.push(key.into());
        Ok(self)
    }

    /// Returns the name under which each node must spawn its [`KeyRouter`].
    #[must_use]
    pub const fn router_name(&self) -> &ProcessName {
        &self.router
    }

    /// Returns the router of a node, for servers with the protocol `P`.
    #[must_use]
    pub fn router<P: Protocol>(&self, node: NodeId) -> ServerRef<KeyedProtocol<P>> {
        ServerRef::named(node, self.router.clone())
    }

    /// Returns the lanes of this kind's calls; for drivers.
    #[doc(hidden)]
    #[must_use]
    pub const fn lanes(&self) -> CallLanes {
        self.lanes
    }

    fn kind(&self) -> &str {
        &self.router.as_str()[KEYED_PREFIX.len()..]
    }

    /// How long into a shutdown a shard may keep serving while it waits for its turn to stop.
    /// During the final [`STOP_TIMEOUT`] of the grace period, callers wait for the next host. That
    /// wait is shorter than the default call timeout.
    const fn serving_time(&self) -> Duration {
        self.handover_limits(HandoverLimits::DEFAULT).wait.saturating_sub(STOP_TIMEOUT)
    }

    /// The times that all servers share when their node stops or leaves. `of_node` is what the node can spare.
    const fn handover_limits(&self, of_node: HandoverLimits) -> HandoverLimits {
        if self.has_explicit_grace {
            HandoverLimits { wait: self.grace, kill: self.grace }
        } else {
            of_node
        }
    }

    /// How long a final write may take outside a shutdown.
    const fn write_limit(&self) -> Duration {
        if self.has_explicit_grace { self.grace } else { WRITE_LIMIT }
    }

    fn lease_name(&self, shard: ShardId) -> Result<ProcessName, NameError> {
        ProcessName::new(&format!("{}-{shard:03}", self.router.as_str()))
    }
}

impl ReadClocks {
    /// Returns the steady clock and the wall clock, or `None` if the driver supplies no clocks.
    #[inline]
    fn read(&self) -> Option<(Duration, Duration)> {
        self.read.as_ref().map(|read| read())
    }
}

/// Each node has its own clocks, so they must not make the options of two nodes differ.
impl PartialEq for ReadClocks {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for ReadClocks {}

impl fmt::Debug for ReadClocks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.read.is_some().fmt(f)
    }
}

impl PartialEq for Activation {
    fn eq(&self, other: &Self) -> bool {
        (&self.key, self.fence) == (&other.key, other.fence)
    }
}

impl Eq for Activation {}

impl fmt::Debug for Activation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Activation").field("key", &self.key).field("fence", &self.fence).finish()
    }
}

const fn check_key(key: &str) -> Result<(), KeyedError> {
    if key.len() <= MAX_KEY { Ok(()) } else { Err(KeyedError::KeyTooLong) }
}

/// Returns the shard of a key. All nodes of all versions must agree on it.
#[must_use]
pub fn shard_of(key: &str) -> u8 {
    // FNV-1a.
    let step = |hash: u64, byte| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01B3);
    mix(key.bytes().fold(0xCBF2_9CE4_8422_2325, step)).to_be_bytes()[0]
}

/// The finalizer of `SplitMix64`.
const fn mix(mut bits: u64) -> u64 {
    bits = (bits ^ (bits >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    bits = (bits ^ (bits >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    bits ^ (bits >> 31)
}
