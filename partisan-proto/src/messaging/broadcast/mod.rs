//! Plumtree broadcast (Leitão, Pereira and Rodrigues, "Epidemic Broadcast Trees", 2007) over the
//! overlay of any membership manager, with anti-entropy.
//!
//! # Algorithm
//!
//! Each link to a neighbor is either *eager* or *lazy*, and the eager links form a spanning tree.
//! A node that receives a new message sends the payload on its eager links (eager push), and an
//! IHAVE announcement on its lazy links (lazy push). If an announced message does not arrive in
//! time, the node sends GRAFT, which requests the message and makes the link eager. PRUNE makes a
//! link lazy. Neighbors also compare their caches periodically (anti-entropy), which recovers the
//! messages that one side of a network partition has missed.
//!
//! In a full mesh, each node broadcasts over only about 8 to 16 of its links
//! (`broadcast.max_links`). The trees prefer paths with fewer hops, unless that costs more than 10
//! ms per hop.
//!
//! # The machines
//!
//! | Machine | Owns | Uses |
//! |---|---|---|
//! | `trees/` | Eager and lazy links, heartbeats, parents. `trees/plumtree.rs` has the paper's rules. | |
//! | `log/` | The numbers that were seen, and the cache of payloads | |
//! | `ages.rs` | How old the messages from other caches are | The log |
//! | `consumers/` | Full subscribers, and the queries to stores | |
//! | `flow/` | Windows, credit, and what waits for each link | The log |
//! | `repair/` | Offers, requests, losses, anti-entropy | The log and the trees |
//!
//! `engine/` connects them. It is allocated on first use, because one process may simulate a hundred
//! thousand nodes.
//!
//! # Differences from the paper
//!
//! - Heartbeats build the trees (`trees/heartbeat.rs`). In the paper the first payloads do, so later
//!   senders use a tree that was optimized for another node. Here a payload costs one copy per
//!   node, with any number of senders. `broadcast.heartbeats = false` restores the paper's rule.
//! - Flow control paces each origin by the slowest node (`flow/`), so a healthy cluster loses
//!   nothing at any rate. A clearly slow node is skipped instead (`flow/slow_links.rs`). It may lose
//!   messages, and reports how many (`repair/losses.rs`).
//! - Each sender gives its messages sequence numbers, so a node detects duplicates even of messages
//!   that have left its cache.
//! - Consecutive messages of one sender form a *run*, which is processed, cached and announced as a
//!   unit, and may travel as one frame (`run.rs`).
//! - Delivery to an application's store has backpressure and retries (`consumers/stores.rs`).
//! - The library's own servers broadcast rarely, so they use cheaper rules (`control.rs`).
//!
//! Erlang's Partisan repeats each IHAVE until it is acknowledged, and grafts at once. Here an IHAVE
//! is sent once because sessions are reliable, and a GRAFT waits for a timeout, as in the paper. It
//! does not wait if the node has no parent, or if its parent has only announced the next message of a quiet sender.
//!
//! # Bursts
//!
//! A node that starts a large burst after being idle waits about one round trip for a tree of its
//! own. A burst travels as one batch between tokio nodes, while subscribers, interposers and all
//! other nodes still see single messages.
//!
//! # Regions
//!
//! A rare sender uses the shared tree, which can lead through another region. With `broadcast.own_trees = "always"`,
//! its broadcasts reach its own region directly from the third one on. With 80 ms between regions, near nodes then wait
//! 1 ms instead of 160 ms. The tree lasts for `idle_timeout` after a broadcast.
//!
//! Under HyParView with X-BOT, nodes swap distant neighbors for near ones within minutes, so fewer copies cross between
//! regions.
//!
//! # Slow receivers
//!
//! A node keeps each broadcast until all its neighbors have acknowledged it, and accepts only as
//! many as it has room for. So backpressure travels from the slowest node to the senders. Only
//! senders wait: a node that forwards never blocks.
//!
//! A full subscriber or store paces only the nodes that fill it. Each other node may be 1 MiB ahead
//! of it, or more if that was already in flight, and then gets an equal share of what it takes.
//! Healthy subscribers then receive those senders' messages at about its speed. While it works off
//! a large burst, they get half of that or less. They can pause for as long as the slow subscriber
//! needs for a few dozen messages, or for a whole window if the overlay moves them behind it. Its
//! backlog is kept by the nodes that were its neighbors when it built up, so it loses that backlog,
//! and is told so, if all of them crash. A link that HyParView drops lasts until other neighbors
//! cover its backlog. A node keeps at most eight such links.
//!
//! A sender's own backlog can delay its other handlers. They overtake it only until their messages
//! add up to a sixteenth of it, and then they wait too. That is about 1 MiB, where each message
//! counts 256 bytes extra. If a node sends both bulk data and urgent messages, publish the urgent
//! ones to a topic, or subscribe to the bulk data with `Overflow::DropOldest`.
//!
//! Senders wait again for a skipped neighbor once it has caught up or its link is fast, and for a skipped subscriber or
//! store once it takes a message.
//!
//! A skipped receiver still gets what it can take, and all that its neighbors' caches hold when it
//! catches up. The nodes behind a skipped neighbor lose nothing if another path reaches them. If
//! all links of a node are slow, its own uplink may be the cause, so they need only reach the
//! minimum rate together. The core's `Overlay` hears from a neighbor only after the payloads that
//! it has queued, so with a minimum rate of 0 it waits up to a minute for a neighbor that hangs.
//!
//! # Repairs
//!
//! A node fetches each sender's backlog from one neighbor at a time (`repair/fetch.rs`), which sends it within
//! a congestion window (`flow/fetch_window.rs`). On a fast link, the window needs five round trips for 5 MB.
//!
//! The window starts at 16 KiB, and grows only while the round trip does not, so other traffic on the link is not held
//! up. If the replies stop, or stay slower than `min_link_rate` for a second, the node cancels its request and asks the
//! next neighbor, which it gives twice as long. A change costs at most one window of duplicates, so a slow link carries
//! a backlog about once for each node behind it.
//!
//! A dead neighbor costs one timeout. If it has said that a large message is in transit, the node waits until
//! the connection closes, for at most a quarter of `cache.age`.
//!
//! A requested backlog outlasts `cache.age` until the node has made no progress for that long, or has fallen
//! another 1 MiB behind (`flow/holds.rs`). A sender also lets more than 1 MiB of its own backlog expire while
//! it is waiting for a slow receiver. Newer broadcasts that fill the cache evict a backlog in any case.
//!
//! # Losses
//!
//! A node whose `connections.max_frame` is too small for a broadcast never gets it, and neither do
//! nodes that only it can reach.
//!
//! A loss is reported within 10 s of the node being connected and reading again. If no later
//! message reveals it, the report takes one `graft_timeout` (0.5 s) longer for each further hop. On
//! a slow link, the report follows the messages that were already in flight. A node that is left
//! without neighbors reports nothing, because the messages may still turn up.
//!
//! The reported count is an upper bound, because a node cannot see the handler of a message that it
//! never got. It tells the subscribers of each handler that the sender has used since the gap
//! began. A message that was reported is still delivered if it turns up, for example when a network
//! partition heals.
//!
//! Nothing is reported from before the node got its first neighbor, unless that neighbor was still
//! missing it. When two clusters merge, each reports what the other has sent. A node that
//! reconnects learns of the 2,048 most recent senders at once, and of others with their next
//! broadcast.
//!
//! Under client-server, restart the servers one at a time: a client does not know the senders that
//! stopped before it joined, so their lost messages may otherwise go unreported.
//!
//! # Graceful shutdown
//!
//! `shutdown` and `retire` hand broadcasts over to the neighbors that keep running: the node's own,
//! what it holds of busy senders, and those of which it may hold the last copy. They wait for
//! acknowledgments until none has come for `driver.flush_deadline`, and then flush the rest. What is
//! flushed to a node that stops at the same moment is lost, and a node that stops soon after has
//! only its own grace period to pass it on. `leave` and the core's `Overlay` only flush, so do not
//! use them to stop many senders at once.
//!
//! # Memory
//!
//! A node holds its cache, plus a *window* of unacknowledged messages for each sender. A full cache
//! takes `cache.bytes` + 256 bytes × `cache.messages`, which is 18 MiB by default.
//!
//! | Part | Memory |
//! |---|---|
//! | The cache | 18 MiB, or twice that while a neighbor fetches it |
//! | The window of each of n busy senders | 18 MiB / n, but at least 16 KiB, plus one message. A sender that starts has 1 MiB for the first round trip. When more senders start, the earlier windows shrink gradually. A node that joins far ahead of a slow subscriber can gradually hold up to 38 MiB of a sender. |
//! | The node's own unacknowledged broadcasts | 19 MiB, plus one message |
//! | A full `Overflow::Wait` subscriber or store | Its own limit (for a subscriber, `driver.mailbox_bytes`), plus the windows of its senders, up to 1 MiB for each quiet one, and what neighbors flush at their shutdown. Keep `driver.overflow_bytes` above that, because connections otherwise stop reading. |
//!
//! With 1,000 busy senders of 1 kB messages, each has a window of 19 kB, so a node that forwards
//! for them holds 18 + 19 MiB. If all start a large burst in the same instant, it can briefly hold
//! 1 MiB for each. A sender moves at most about half a window per round trip of its slowest hop, so
//! raise `cache.bytes` for many fast senders on long links.
//!
//! # Application stores
//!
//! A store gets the broadcasts of all other nodes. If it misses any, the node reports `Notification::BroadcastsMissed`
//! and starts anti-entropy. The node retries a merge that fails or times out, for about `cache.age` (120 s).
//! Invalid broadcasts normally do not spread, because a node forwards only what its store has checked.
//!
//! For a store that is skipped, the node keeps the newest broadcasts that fit into a cache, and
//! reports the others.
//!
//! A node forwards a broadcast only after its store has checked it. It omits that check after
//! `question_timeout`, when more than `max_questions` broadcasts or a quarter of a cache wait,
//! while the store is skipped, and when the node stops with what may be the last copy.
//!
//! # How a loss is reported
//!
//! | Receiver | Report |
//! |---|---|
//! | A subscriber | `Broadcast::Missed(count)` from `recv`. |
//! | A process that has called `Process::subscribe` | `Signal::BroadcastsMissed` |
//! | The node's events and log | `Notification::BroadcastsMissed`, with the sender |

mod ages;
pub(crate) mod burst;
mod consumers;
mod control;
mod engine;
mod env;
mod flow;
mod gauge;
mod handlers;
mod info;
mod links;
mod log;
mod repair;
mod run;
#[cfg(test)]
pub(crate) mod tests;
mod trees;

pub use info::{BroadcastCounters, BroadcastFlow, BroadcastTree};

pub(crate) use burst::{Burst, Pace};

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};

use self::engine::Engine;
use self::env::{Env, Resources};
use self::flow::Lanes;
use self::handlers::Handlers;
use crate::config::{Config, StoreConfig};
use crate::interface::{
    Broadcast, BroadcastTimer, Change, Context, ExchangeInfo, ExchangeSelector, QuestionId,
    Response, Room, Routes, SubscriberState, Timer,
};
use crate::types::{
    ChannelId, CommandError, ConnectionId, HandlerId, Instance, Instant, MessageId, NodeId, Random,
    Seed,
};
use crate::wire::{
    AgeMessage, BroadcastMessage, ControlMessage, FetchMessage, FlowStatus, PlumtreeMessage,
};

/// A node's broadcast component. Until the [`Engine`] is allocated on first use, it holds little
/// more than a random number generator.
#[derive(Debug)]
pub(crate) struct Broadcasts {
    random: Random,
    active: Option<Box<Active>>,
    /// The engine takes these over when it is created.
    lanes: Lanes,
    /// When the node got its first neighbor. The engine takes this over too.
    joined_at: Instant,
    can_senders_wait: bool,
    /// Whether a graceful shutdown has begun. A process may send the first broadcast as it exits.
    is_shutting_down: bool,
    stopped: bool,
}

#[derive(Debug)]
struct Active {
    engine: Engine,
    resources: Resources,
}

impl Broadcasts {
    pub(crate) fn new(seed: &Seed) -> Self {
        let random = Random::fork(seed, "broadcast");
        Self {
            random,
            active: None,
            lanes: Lanes::default(),
            joined_at: Instant::FAR_FUTURE,
            can_senders_wait: false,
            is_shutting_down: false,
            stopped: false,
        }
    }

    /// Called when the node starts. Handlers that store their messages need exchanges even without
    /// broadcasts, so the engine is created for them.
    pub(crate) fn start(&mut self, cx: &mut Context<'_>) {
        let mut handlers = cx.config.broadcast.handlers.values();
        if handlers.any(|options| options.store == StoreConfig::Application) {
            self.activate(cx, None);
        }
    }

    /// Creates the engine on first use. `by` is the neighbor whose message is being handled, if any.
    fn activate(&mut self, cx: &mut Context<'_>, by: Option<NodeId>) {
        if self.active.is_some() || self.stopped {
            return;
        }
        let mut resources = Resources::new(cx, self.random.clone());
        let cx = &mut resources.env(cx.reborrow());
        let lanes = core::mem::take(&mut self.lanes);
        let mut engine = Engine::new(cx, lanes, self.joined_at, self.can_senders_wait);
        if self.is_shutting_down {
            engine.shutdown.begin(&mut engine.flow, &engine.log);
        }
        engine.activate(cx, by);
        self.active = Some(Box::new(Active { engine, resources }));
    }

    /// See [`can_broadcasts_wait`](crate::driver::DriverOptions::can_broadcasts_wait).
    pub(crate) const fn let_senders_wait(&mut self) {
        self.can_senders_wait = true;
        // A node with a store has an engine from its start.
        if let Some(active) = &mut self.active {
            active.engine.admission.let_senders_wait();
        }
    }

    fn engine(&self) -> Option<&Engine> {
        self.active.as_ref().map(|active| &active.engine)
    }

    /// Lets the engine handle an event, unless it has never been needed or the node has stopped.
    fn step<T>(
        &mut self,
        cx: &mut Context<'_>,
        handle: impl FnOnce(&mut Engine, &mut Env<'_>) -> T,
    ) -> Option<T> {
        let Active { engine, resources } = self.active.as_deref_mut().filter(|_| !self.stopped)?;
        let cx = &mut resources.env(cx.reborrow());
        let result = handle(engine, cx);
        engine.finish(cx);
        Some(result)
    }

    /// Broadcasts a message of the application.
    ///
    /// # Errors
    /// [`CommandError`] `UnknownHandler`, `KeyTooLong`, `BroadcastTooLarge`, `PayloadTooLarge` or
    /// `QueueFull` under backpressure.
    pub(crate) fn send(
        &mut self,
        cx: &mut Context<'_>,
        broadcast: Broadcast,
    ) -> Result<MessageId, CommandError> {
        self.activate(cx, None);
        self.step(cx, |engine, cx| engine.send(cx, broadcast))
            .unwrap_or(Err(CommandError::Stopping))
    }

    /// Tells refused senders to retry, if the cause outside this component has ended.
    pub(crate) fn wake_senders(&mut self, cx: &mut Context<'_>) {
        self.step(cx, |_, _| {});
    }

    /// Returns whether the next broadcasts should be sent singly, in a burst, or after a wait.
    pub(crate) fn pace(
        &self,
        now: Instant,
        me: Instance,
        config: &Config,
        routes: &Routes,
    ) -> Pace {
        let Some(active) = self.active.as_ref().filter(|_| !self.stopped) else {
            return Pace::Single;
        };
        active.engine.pace(now, me, config, routes, &active.resources.handlers)
    }

    /// Broadcasts the messages of a burst.
    pub(crate) fn send_burst(&mut self, cx: &mut Context<'_>, burst: Burst) {
        self.step(cx, |engine, cx| engine.send_burst(cx, burst));
    }

    /// Cancels exchanges for the application. Returns how many.
    pub(crate) fn cancel_exchanges(
        &mut self,
        cx: &mut Context<'_>,
        which: ExchangeSelector,
    ) -> usize {
        let Some(Active { engine, resources }) = self.active.as_deref_mut() else { return 0 };
        engine.exchanges.cancel(&mut resources.env(cx.reborrow()), which)
    }

    /// Handles a state change that another component of the node has published.
    pub(crate) fn on_change(&mut self, cx: &mut Context<'_>, change: &Change) {
        match change {
            Change::Stopping => {
                self.stopped = true;
                self.cancel_exchanges(cx, ExchangeSelector::All);
                for timer in BroadcastTimer::ALL {
                    cx.timers.cancel(Timer::Broadcast(timer));
                }
            }
            _ if self.active.is_some() => {
                _ = self.step(cx, |engine, cx| engine.on_change(cx, change))
            }

            // Without an engine, track only what it will take over.
            Change::NeighborUp { .. } => self.joined_at = self.joined_at.min(cx.now),
            Change::Reborn { .. } if cx.neighbors.is_empty() => {
                self.joined_at = Instant::FAR_FUTURE
            }
            Change::PeerDown { .. } => self.lanes.remove_closed(cx.routes),
            _ => {}
        }
    }

    /// Handles a Plumtree message from a peer with a session.
    pub(crate) fn receive(
        &mut self,
        cx: &mut Context<'_>,
        from: Instance,
        message: PlumtreeMessage,
    ) {
        let from = from.node;
        self.activate(cx, Some(from));
        self.step(cx, |engine, cx| engine.on_plumtree(cx, from, message));
    }

    /// Whether a peer's custom message is a status of flow control, or about ages or fetches.
    pub(crate) fn is_status(message: &ControlMessage) -> bool {
        message.is::<FlowStatus>() || message.is::<AgeMessage>() || message.is::<FetchMessage>()
    }

    /// Handles a message for which [`Broadcasts::is_status`] holds.
    pub(crate) fn receive_status(
        &mut self,
        cx: &mut Context<'_>,
        from: NodeId,
        message: ControlMessage,
    ) {
        self.activate(cx, Some(from));
        self.step(cx, |engine, cx| {
            let outcome = (message.into_custom().map(|status| engine.on_status(cx, from, &status)))
                .or_else(|other| other.into_custom().map(|fetch| engine.on_fetch(cx, from, fetch)))
                .or_else(|other| other.into_custom().map(|ages| engine.on_ages(cx, from, ages)));
            cx.counters.forged += u64::from(outcome.is_err());
        });
    }

    /// Handles broadcast messages from a peer with a session.
    pub(crate) fn receive_messages(
        &mut self,
        cx: &mut Context<'_>,
        from: Instance,
        messages: &[Arc<BroadcastMessage>],
    ) {
        self.activate(cx, Some(from.node));
        self.step(cx, |engine, cx| engine.receive(cx, from.node, messages));
    }

    /// Records which traffic classes of a connection's send queue are at capacity.
    pub(crate) fn set_room(&mut self, connection: ConnectionId, room: Room) {
        let lanes = self.active.as_mut().map_or(&mut self.lanes, |it| it.engine.flow.lanes_mut());
        lanes.set_room(connection, room);
    }

    /// Continues sending to a neighbor, because one of its lanes or handlers may have capacity again.
    pub(crate) fn on_drained(&mut self, cx: &mut Context<'_>, node: NodeId) {
        self.step(cx, |engine, cx| engine.flow.on_drained(cx, &mut engine.log, node));
    }

    /// Records whether the subscribers of a handler hold its senders back, and the messages and bytes that
    /// the slowest has not read, if the driver reports them.
    pub(crate) fn set_subscriber_state(
        &mut self,
        cx: &mut Context<'_>,
        handler: HandlerId,
        state: SubscriberState,
        unread: Option<(usize, usize)>,
    ) {
        self.step(cx, |engine, cx| {
            if cx.handlers.delivers(handler) {
                let backlog =
                    unread.map(|(messages, bytes)| consumers::queue_size(messages, bytes));
                engine.set_consumer_state(cx, handler, state, backlog);
            }
        });
    }

    /// Begins a graceful shutdown, by asking the neighbors to acknowledge what this node hands over.
    pub(crate) fn begin_shutdown(&mut self, cx: &mut Context<'_>) {
        self.is_shutting_down = true;
        self.step(cx, Engine::begin_shutdown);
    }

    /// How many messages the neighbors still need before a graceful shutdown, counted for each neighbor.
    pub(crate) fn unsent(&self, me: Instance, routes: &Routes) -> usize {
        let unsent =
            self.engine().filter(|_| !self.stopped).map_or(0, |engine| engine.unsent(me, routes));
        usize::try_from(unsent).unwrap_or(usize::MAX)
    }

    /// Passes all unsent messages to the driver, because the sessions are about to close.
    pub(crate) fn send_all_unsent(&mut self, cx: &mut Context<'_>) {
        self.step(cx, Engine::send_all_unsent);
    }

    /// Handles the application's response to a query from this component.
    pub(crate) fn on_response(&mut self, cx: &mut Context<'_>, id: QuestionId, response: Response) {
        self.step(cx, |engine, cx| engine.on_response(cx, id, response));
    }

    /// Handles an expired broadcast timer.
    pub(crate) fn on_timer(&mut self, cx: &mut Context<'_>, timer: BroadcastTimer) {
        self.step(cx, |engine, cx| engine.on_timer(cx, timer));
    }

    /// The current state of flow control.
    pub(crate) fn flow(&self, me: NodeId) -> BroadcastFlow {
        self.engine().map(|engine| engine.flow_info(me)).unwrap_or_default()
    }

    /// The counters since the start.
    pub(crate) fn counters(&self) -> BroadcastCounters {
        self.active.as_ref().map(|active| active.resources.counters).unwrap_or_default()
    }

    /// The tree for messages of the newest known incarnation of `root`.
    pub(crate) fn tree(&self, root: NodeId) -> BroadcastTree {
        self.engine().map(|engine| engine.trees.info(root)).unwrap_or_default()
    }

    /// Whether this node delivers the messages of a handler. It does not if the application stores
    /// them.
    pub(crate) fn delivers(config: &Config, handler: HandlerId) -> bool {
        Handlers::new(config).delivers(handler)
    }

    /// The channel for the messages of a handler.
    pub(crate) fn channel(&self, handler: HandlerId) -> ChannelId {
        self.active.as_ref().map_or(ChannelId::DEFAULT, |it| it.resources.handlers.channel(handler))
    }

    pub(crate) fn is_of_library(&self, handler: HandlerId) -> bool {
        self.active.as_ref().is_some_and(|it| it.resources.handlers.is_library(handler))
    }

    /// The running exchanges.
    pub(crate) fn exchanges(&self) -> Vec<ExchangeInfo> {
        self.engine().map(|engine| engine.exchanges.running()).unwrap_or_default()
    }
}

impl Hash for Broadcasts {
    fn hash<H: Hasher>(&self, state: &mut H) {
        if let Some(active) = &self.active {
            (&active.engine, &active.resources.counters).hash(state);
        }
    }
}
