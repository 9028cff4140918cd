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
//! The `Engine` holds the trees, the sequence numbers that were received, a cache of payloads for
//! answering GRAFTs, and the messages that were announced but are still missing. It is allocated on
//! first use, because one process may simulate a hundred thousand nodes.
//!
//! Invariants: every link is either eager or lazy in each tree, the link to the parent is eager,
//! and a PRUNE never removes a node's last eager link.
//!
//! # Differences from the paper
//!
//! - Heartbeats build the trees (`heartbeat.rs`). In the paper the first payloads do, so later
//!   senders use a tree that was optimized for another node. Here a payload costs one copy per
//!   node, with any number of senders. `broadcast.heartbeats = false` restores the paper's rule.
//! - Flow control paces each origin by the slowest node (`flow.rs`), so a healthy cluster loses
//!   nothing at any rate. A clearly slow node is skipped instead (`slow_links.rs`). It may lose
//!   messages, and reports how many (`losses.rs`).
//! - Each sender gives its messages sequence numbers, so a node detects duplicates even of messages
//!   that have left its cache.
//! - Consecutive messages of one sender form a *run*, which is processed, cached and announced as a
//!   unit, and may travel as one frame (`run.rs`).
//! - Delivery to an application's store has backpressure and retries (`merging.rs`).
//! - The library's own servers broadcast rarely, so they use cheaper rules (`control.rs`).
//!
//! Erlang's Partisan repeats each IHAVE until it is acknowledged, and grafts at once. Here an IHAVE
//! is sent once because sessions are reliable, and a GRAFT waits for a timeout, as in the paper.

mod announcements;
mod backlog;
mod backpressure;
mod cache;
mod control;
mod delay;
mod engine;
mod exchange;
mod flow;
mod gossip;
mod handlers;
mod heartbeat;
mod info;
mod lazy;
mod links;
mod losses;
mod merging;
mod missing;
mod parents;
mod pushing;
mod questions;
mod range_requests;
mod requests;
mod reused_numbers;
mod run;
mod seen;
mod sending;
mod shutdown;
mod slow_links;
mod status;
#[cfg(test)]
pub(crate) mod tests;
mod tree;

pub use info::{BroadcastCounters, BroadcastFlow, BroadcastTree};

#[deprecated(note = "moved to `driver`")]
#[doc(hidden)]
pub use sending::{Burst, Pace};

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};

use self::engine::{Engine, remove_closed};
use self::handlers::Handlers;
use crate::config::{Config, StoreConfig};
use crate::interface::{
    Broadcast, BroadcastTimer, Change, Context, ExchangeInfo, ExchangeSelector, QuestionId,
    Response, Room, Routes, SubscriberState,
};
use crate::types::{
    ChannelId, CommandError, ConnectionId, HandlerId, Instance, Instant, MessageId, NodeId, Random,
    Seed,
};
use crate::wire::{
    BroadcastMessage, ControlMessage, Custom, FEATURE_BROADCAST_FLOW, FlowStatus, PlumtreeMessage,
    TreeId,
};

/// A node's broadcast component. Until the [`Engine`] is allocated on first use, it holds little
/// more than a random number generator.
#[derive(Debug)]
pub(crate) struct Broadcasts {
    random: Random,
    engine: Option<Box<Engine>>,
    /// The congested connections. The engine takes over this list when it is created.
    congested: Vec<(ConnectionId, Room)>,
    /// When the node got its first neighbor. The engine takes this over too.
    joined_at: Instant,
    pub(crate) can_senders_wait: bool,
    /// Whether a graceful shutdown has begun. A process may send the first broadcast as it exits.
    is_shutting_down: bool,
    stopped: bool,
}

impl Broadcasts {
    pub(crate) fn new(seed: &Seed) -> Self {
        let random = Random::fork(seed, "broadcast");
        Self {
            random,
            engine: None,
            congested: Vec::new(),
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
        if self.engine.is_none() && !self.stopped {
            let congested = core::mem::take(&mut self.congested);
            let mut engine =
                Box::new(Engine::new(cx, self.random.clone(), congested, self.joined_at));
            engine.can_senders_wait = self.can_senders_wait;
            engine.is_shutting_down = self.is_shutting_down;
            engine.activate(cx, by);
            self.engine = Some(engine);
        }
    }

    /// Lets the engine handle an event, unless it has never been needed or the node has stopped.
    fn step<T>(
        &mut self,
        cx: &mut Context<'_>,
        handle: impl FnOnce(&mut Engine, &mut Context<'_>) -> T,
    ) -> Option<T> {
        let engine = self.engine.as_deref_mut().filter(|_| !self.stopped)?;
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

    /// Returns whether the next broadcasts should be sent singly, in a burst, or after a wait.
    pub(crate) fn pace(
        &self,
        now: Instant,
        me: Instance,
        config: &Config,
        routes: &Routes,
    ) -> Pace {
        let engine = self.engine.as_ref().filter(|_| !self.stopped);
        engine.map_or(Pace::Single, |engine| engine.pace(now, me, config, routes))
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
        self.engine.as_mut().map_or(0, |engine| engine.cancel_exchanges(cx, which))
    }

    /// Handles a state change that another component of the node has published.
    pub(crate) fn on_change(&mut self, cx: &mut Context<'_>, change: &Change) {
        // Without a running engine, track only the join, shutdown and the congested connections.
        let Some(engine) = self.engine.as_mut().filter(|_| !self.stopped) else {
            match change {
                Change::Stopping => self.stopped = true,
                Change::NeighborUp { .. } => self.joined_at = self.joined_at.min(cx.now),
                Change::Reborn { .. } if cx.neighbors.is_empty() => {
                    self.joined_at = Instant::FAR_FUTURE
                }
                Change::PeerDown { .. } => remove_closed(cx, &mut self.congested),
                _ => {}
            }
            return;
        };
        if let Change::Stopping = change {
            self.stopped = true;
            engine.stop(cx);
        } else {
            engine.on_change(cx, change);
            engine.finish(cx);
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
        self.step(cx, |engine, cx| match message {
            PlumtreeMessage::Heartbeats(list) => engine.on_heartbeats(cx, from, list),
            PlumtreeMessage::Prune(tree) => engine.on_prune(cx, from, tree),
            PlumtreeMessage::IHave(list) => engine.on_ihave(cx, from, list),
            PlumtreeMessage::Graft(graft) => engine.on_graft(cx, from, *graft),
            PlumtreeMessage::NotFound(list) => engine.on_not_found(cx, from, list),
            PlumtreeMessage::Holdings(holdings) => engine.on_holdings(cx, from, holdings),
            // `Awake` only activates the engine, which has happened above.
            PlumtreeMessage::Awake => {}
        });
    }

    /// Whether a custom message is a status of flow control. An older node's custom manager might use
    /// the same name. A session that is closing has no route any more, but still receives.
    pub(crate) fn is_status(routes: &Routes, from: NodeId, message: &ControlMessage) -> bool {
        matches!(message, ControlMessage::Custom(custom) if *custom.name == *FlowStatus::NAME.as_bytes())
            && (routes.has_feature(from, FEATURE_BROADCAST_FLOW) || routes.peer(from).is_none())
    }

    /// Handles a message for which [`Broadcasts::is_status`] holds.
    pub(crate) fn receive_status(
        &mut self,
        cx: &mut Context<'_>,
        from: NodeId,
        message: ControlMessage,
    ) {
        self.activate(cx, Some(from));
        self.step(cx, |engine, cx| match message.into_custom() {
            Ok(status) => engine.on_status(cx, from, &status),
            Err(_) => engine.counters.forged += 1,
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
        let mut engine = self.engine.as_mut();
        // A dose far above a fair share of the send queue would crowd out other traffic.
        if let Some(engine) = engine.as_mut().filter(|_| room.share_kib > 0) {
            engine.dose = (2 * (u64::from(room.share_kib) << 10)).min(pushing::DOSE);
        }
        let congested = engine.map_or(&mut self.congested, |engine| &mut engine.congested);
        congested.retain(|(other, _)| *other != connection);
        if room.full != 0 {
            congested.push((connection, room));
        }
    }

    /// Continues sending to a neighbor, because one of its lanes or handlers may have capacity again.
    pub(crate) fn on_drained(&mut self, cx: &mut Context<'_>, node: NodeId) {
        self.step(cx, |engine, cx| {
            // The driver has reported the lane, so the next dose need not wait for that.
            engine.links.get_mut(node).into_iter().for_each(|link| link.next_dose_at = None);
            engine.send_unsent(cx, node);
        });
    }

    /// Records whether the subscribers of a handler hold its senders back.
    pub(crate) fn set_subscriber_state(
        &mut self,
        cx: &mut Context<'_>,
        handler: HandlerId,
        state: SubscriberState,
    ) {
        self.step(cx, |engine, cx| {
            if engine.handlers.get(handler).is_some_and(|handler| !handler.has_store()) {
                engine.set_consumer_state(cx, handler, state);
            }
        });
    }

    /// Begins a graceful shutdown, by asking the neighbors to acknowledge what this node hands over.
    pub(crate) fn begin_shutdown(&mut self, cx: &mut Context<'_>) {
        self.is_shutting_down = true;
        self.step(cx, Engine::begin_shutdown);
    }

    /// Whether a graceful shutdown should wait for the neighbors.
    pub(crate) fn has_unsent(&self, me: Instance, routes: &Routes) -> bool {
        self.engine.as_ref().is_some_and(|engine| !self.stopped && engine.has_unsent(me, routes))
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
        self.step(cx, |engine, cx| match timer {
            BroadcastTimer::Announce => engine.flush_ihaves(cx),
            BroadcastTimer::Graft => engine.on_due(cx),
            BroadcastTimer::Heartbeat => engine.on_heartbeat_timer(cx),
            BroadcastTimer::OwnTree => engine.renew_own_tree(cx),
            BroadcastTimer::Exchange => engine.on_exchange_timer(cx),
            BroadcastTimer::Questions => engine.on_query_timer(cx),
            BroadcastTimer::Tidy => engine.on_cleanup_timer(cx),
        });
    }

    /// The current state of flow control.
    pub(crate) fn flow(&self, me: NodeId) -> BroadcastFlow {
        self.engine.as_ref().map(|engine| engine.flow_info(me)).unwrap_or_default()
    }

    /// The counters since the start.
    pub(crate) fn counters(&self) -> BroadcastCounters {
        self.engine.as_ref().map(|engine| engine.counters).unwrap_or_default()
    }

    /// The tree for messages of the newest known incarnation of `root`.
    pub(crate) fn tree(&self, root: NodeId) -> BroadcastTree {
        let Some(engine) = &self.engine else {
            return BroadcastTree::default();
        };
        let own = engine.own.keys().filter(|known| known.node == root).max();
        let tree = own.and_then(|root| engine.tree(TreeId::Own(*root)));
        let own = tree.is_some();
        let tree = tree.unwrap_or(&engine.shared);
        BroadcastTree {
            own,
            root: tree.root.map(|root| root.node),
            parent: tree.parent,
            hops: tree.hops,
            eager: tree.eager_peers().collect(),
            lazy: tree.lazy_peers().collect(),
        }
    }

    /// Whether this node delivers the messages of a handler. It does not if the application stores
    /// them.
    pub(crate) fn delivers(config: &Config, handler: HandlerId) -> bool {
        Handlers::new(config).get(handler).is_some_and(|handler| !handler.has_store())
    }

    /// The channel for the messages of a handler.
    pub(crate) fn channel(&self, handler: HandlerId) -> ChannelId {
        let engine = self.engine.as_ref();
        engine.map_or(ChannelId::DEFAULT, |engine| engine.handlers.channel(handler))
    }

    /// The running exchanges.
    pub(crate) fn exchanges(&self) -> Vec<ExchangeInfo> {
        self.engine.as_ref().map(|engine| engine.running_exchanges()).unwrap_or_default()
    }
}

impl Hash for Broadcasts {
    fn hash<H: Hasher>(&self, state: &mut H) {
        if let Some(engine) = &self.engine {
            engine.hash(state);
        }
    }
}
