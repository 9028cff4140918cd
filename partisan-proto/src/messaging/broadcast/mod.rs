//! Broadcasts: Plumtree trees over the overlay of any membership manager, and anti-entropy
//! exchanges.
//!
//! Heartbeats shape the trees, not payloads. In the paper the first messages cut the tree, so other
//! senders use a tree that is not theirs. Here a payload costs one copy for each node, with any
//! number of senders. `broadcast.heartbeats = false` is the paper.
//!
//! A broadcast waits for no slow node. A full lane gets announcements instead of messages, and the
//! nodes behind it ask for them where there is room. Memory is bounded, so a node that takes in
//! less than is sent loses messages. It is told how many
//! ([`Notification::BroadcastsMissed`](crate::Notification::BroadcastsMissed)).
//!
//! A store of the application gets backpressure and retries: see `merging.rs`.
//!
//! Each sender numbers its messages, so a node recognizes a duplicate without a cache. Neighbors
//! compare now and then what they hold, which finds what a partition kept from one side.
//!
//! Consecutive messages of one sender are handled, kept and announced together, as a *run*. A sender
//! of more than 100,000 messages a second goes only as fast as its neighbors confirm them ([`Pace`]).
//!
//! The broadcasts of the library's own servers are rare, and take cheaper ways: see `news.rs`.
//!
//! The state is allocated on first use, since one process may simulate a hundred thousand nodes.

mod announcements;
mod backlog;
mod cache;
mod engine;
mod exchange;
mod gossip;
mod handlers;
mod heartbeat;
mod info;
mod lag;
mod lazy;
mod links;
mod merging;
mod missing;
mod news;
mod parents;
mod questions;
mod reused_numbers;
mod run;
mod seen;
mod sending;
#[cfg(test)]
pub(crate) mod tests;
mod tree;

pub use info::{BroadcastCounters, BroadcastTree};

#[deprecated(note = "it is in `driver`")]
#[doc(hidden)]
pub use sending::{Burst, Pace};

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};

use self::announcements::Age;
use self::engine::{Engine, forget_closed};
use self::handlers::Handlers;
use crate::config::{Config, StoreConfig};
use crate::interface::{
    Broadcast, BroadcastTimer, Change, Context, ExchangeInfo, ExchangeSelector, QuestionId,
    Response, Room, Routes,
};
use crate::types::{
    ChannelId, CommandError, ConnectionId, HandlerId, Instance, Instant, MessageId, NodeId, Random,
    Seed,
};
use crate::wire::{BroadcastMessage, PlumtreeMessage, TreeId};

/// The broadcasts of a node. The [`Engine`] is allocated on first use; until then this holds little
/// more than a random number generator.
#[derive(Debug)]
pub(crate) struct Broadcasts {
    random: Random,
    engine: Option<Box<Engine>>,
    /// Connections whose queues are full, until there is an engine that holds this list.
    congested: Vec<(ConnectionId, Room)>,
    stopped: bool,
}

impl Broadcasts {
    pub(crate) fn new(seed: &Seed) -> Self {
        let random = Random::fork(seed, "broadcast");
        Self { random, engine: None, congested: Vec::new(), stopped: false }
    }

    /// Called when the node starts. Handlers that store their messages need exchanges even without
    /// broadcasts, so the engine is created for them.
    pub(crate) fn start(&mut self, cx: &mut Context<'_>) {
        let mut handlers = cx.config.broadcast.handlers.values();
        if handlers.any(|options| options.store == StoreConfig::Application) {
            self.engine(cx, None);
        }
    }

    /// The engine, created on first use. `by` is the neighbor whose message caused this.
    fn engine(&mut self, cx: &mut Context<'_>, by: Option<NodeId>) -> Option<&mut Engine> {
        if self.stopped {
            return None;
        }
        if self.engine.is_none() {
            let congested = core::mem::take(&mut self.congested);
            let mut engine = Box::new(Engine::new(cx, self.random.clone(), congested));
            engine.wake(cx, by);
            self.engine = Some(engine);
        }
        self.engine.as_deref_mut()
    }

    /// Broadcasts a message of the application.
    ///
    /// # Errors
    /// [`CommandError`] `UnknownHandler`, `KeyTooLong`, `BroadcastTooLarge`, `PayloadTooLarge` or
    /// `QueueFull` if no neighbor can take it.
    pub(crate) fn send(
        &mut self,
        cx: &mut Context<'_>,
        broadcast: Broadcast,
    ) -> Result<MessageId, CommandError> {
        self.engine(cx, None).ok_or(CommandError::Stopping)?.send(cx, broadcast)
    }

    /// How the next messages of the application should be sent.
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
        if let Some(engine) = self.engine(cx, None) {
            engine.send_burst(cx, burst);
        }
    }

    /// Cancels exchanges for the application. Returns how many.
    pub(crate) fn cancel_exchanges(
        &mut self,
        cx: &mut Context<'_>,
        which: ExchangeSelector,
    ) -> usize {
        self.engine.as_mut().map_or(0, |engine| engine.cancel_exchanges(cx, which))
    }

    /// Handles a change in another part of the node.
    pub(crate) fn change(&mut self, cx: &mut Context<'_>, change: &Change) {
        let Some(engine) = self.engine.as_mut().filter(|_| !self.stopped) else {
            match change {
                Change::Stopping => self.stopped = true,
                Change::PeerDown { .. } => forget_closed(cx, &mut self.congested),
                _ => {}
            }
            return;
        };
        if let Change::Stopping = change {
            self.stopped = true;
            engine.stop(cx);
        } else {
            engine.change(cx, change);
        }
    }

    /// Handles a Plumtree message from a peer with a session.
    pub(crate) fn receive(
        &mut self,
        cx: &mut Context<'_>,
        from: Instance,
        message: PlumtreeMessage,
    ) {
        let Some(engine) = self.engine(cx, Some(from.node)) else {
            return;
        };
        let from = from.node;
        match message {
            PlumtreeMessage::Heartbeats(list) => engine.heartbeats(cx, from, list),
            PlumtreeMessage::Prune(tree) => engine.pruned(cx, from, tree),
            PlumtreeMessage::IHave(list) => engine.announced(cx, from, list),
            PlumtreeMessage::Graft(graft) => engine.grafted(cx, from, *graft),
            PlumtreeMessage::NotFound(list) => engine.not_found(cx, from, list),
            PlumtreeMessage::Holdings(holdings) => engine.holdings(cx, from, holdings),
            PlumtreeMessage::Awake => {}
        }
    }

    /// Handles broadcast messages from a peer with a session.
    pub(crate) fn receive_messages(
        &mut self,
        cx: &mut Context<'_>,
        from: Instance,
        messages: &[Arc<BroadcastMessage>],
    ) {
        if let Some(engine) = self.engine(cx, Some(from.node)) {
            engine.receive(cx, from.node, messages);
        }
    }

    /// Notes which shares of a connection are full.
    pub(crate) fn set_room(&mut self, connection: ConnectionId, room: Room) {
        let engine = self.engine.as_mut();
        let congested = engine.map_or(&mut self.congested, |engine| &mut engine.congested);
        congested.retain(|(other, _)| *other != connection);
        if room.full != 0 {
            congested.push((connection, room));
        }
    }

    /// Handles the answer to a question of this part.
    pub(crate) fn answered(&mut self, cx: &mut Context<'_>, id: QuestionId, response: Response) {
        if let Some(engine) = self.engine.as_mut().filter(|_| !self.stopped) {
            engine.answered(cx, id, response);
        }
    }

    /// Handles a timer of this part.
    pub(crate) fn fire(&mut self, cx: &mut Context<'_>, timer: BroadcastTimer) {
        let Some(engine) = self.engine.as_mut() else {
            return;
        };
        match timer {
            BroadcastTimer::Announce => engine.announce(cx, Age::Any),
            BroadcastTimer::Graft => {
                engine.release_due(cx);
                engine.graft(cx);
            }
            BroadcastTimer::Heartbeat => engine.on_heartbeat_timer(cx),
            BroadcastTimer::OwnTree => engine.renew_own_tree(cx),
            BroadcastTimer::Exchange => engine.exchange(cx),
            BroadcastTimer::Questions => engine.end_questions(cx),
            BroadcastTimer::Tidy => engine.tidy(cx),
        }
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
            eager: tree.nodes(true).collect(),
            lazy: tree.nodes(false).collect(),
        }
    }

    /// Whether this node delivers the messages of a handler. It does not if the application stores
    /// them.
    pub(crate) fn delivers(config: &Config, handler: HandlerId) -> bool {
        Handlers::new(config).get(handler).is_some_and(|handler| !handler.keeps())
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
