//! When a node refuses its own application's broadcasts, and when it accepts them again.
//!
//! It accepts up to one cache of messages that its neighbors have not acknowledged, and as many for a
//! full subscriber of its own. The library's broadcasts are always accepted.

use alloc::vec::Vec;

use super::engine::Engine;
use super::flow::INITIAL_WINDOW;
use super::links::Link;
use super::tree::Tree;
use crate::config::Config;
use crate::interface::{Context, Notification, Routes};
use crate::types::{CommandError, Duration, HandlerId, Instance, Instant, MessageId, NodeId};

/// Backpressure is reported when it has lasted this long, and at most once per [`REPORT_INTERVAL`].
const REPORT_DELAY: Duration = Duration::from_secs(1);
const REPORT_INTERVAL: Duration = Duration::from_secs(60);

/// The broadcasts that this node has refused.
#[derive(Debug, Default, Hash)]
pub(super) struct Refusals {
    /// The handlers whose senders must be told when they can retry.
    waiting: Vec<HandlerId>,
    /// The cause of the last refusal, if there was one since the last tick.
    cause: Option<NodeId>,
    /// The cause at the last tick, and for how long each tick has had one.
    streak: Option<(NodeId, Duration)>,
    next_report_at: Instant,
}

impl Refusals {
    pub(super) fn held_back_by(&self) -> Option<NodeId> {
        self.cause.or_else(|| self.streak.map(|(node, _)| node))
    }
}

impl Engine {
    /// The node for which a broadcast would have to wait, if any.
    pub(super) fn bottleneck(
        &self,
        me: Instance,
        config: &Config,
        routes: &Routes,
        handler: HandlerId,
    ) -> Option<NodeId> {
        let capacity = config.broadcast.cache.memory();
        if self.flows.full_consumer(handler).is_some_and(|it| it.own_weight >= capacity) {
            return Some(me.node);
        }
        let pins = &self.flows.all.get(&me)?.pins;
        if self.handlers.is_library(handler) || pins.is_light(handler) {
            return None;
        }
        // Messages that were delivered long ago may be unacknowledged, and must not count.
        if pins.weight >= capacity + INITIAL_WINDOW {
            return self.slowest_link(routes, me).map(|link| link.bottleneck(me));
        }
        let backlogged = self.can_senders_wait.then(|| self.backlogged_link(me))??;
        // A lane that is closed, or cut by an injected partition, may stay so until the sender goes on.
        let channel = self.handlers.channel(handler);
        let lane = routes.lane(backlogged.node, channel, Some(me.node.as_u64()), 0, |_| 0);
        lane.is_ok().then(|| backlogged.bottleneck(me))
    }

    /// A link with unsent messages of this node, if no eager link has taken them all. A sender that can
    /// wait should do so now, because a shutdown may not have the time to send a whole cache.
    fn backlogged_link(&self, me: Instance) -> Option<&Link> {
        let are_all_skipped = self.links.iter().all(|link| link.meter.is_skipped);
        let mut links = self.links.iter().filter(|link| are_all_skipped || !link.meter.is_skipped);
        let backlogged = links.clone().find(|link| link.has_unsent(me))?;
        let tree = self.sending_tree(me)?;
        (!links.any(|link| link.is_child(me, tree) && !link.has_unsent(me))).then_some(backlogged)
    }

    /// This node's own tree if it has one, and otherwise the shared tree.
    pub(super) fn sending_tree(&self, me: Instance) -> Option<&Tree> {
        let prefers_own_tree = true;
        self.tree(self.known_tree(prefers_own_tree, MessageId { origin: me, sequence: 0 }))
    }

    /// Refuses a broadcast that would have to wait, and remembers to say when it can be retried.
    pub(super) fn admit(
        &mut self,
        cx: &Context<'_>,
        handler: HandlerId,
    ) -> Result<(), CommandError> {
        let Some(node) = self.bottleneck(cx.me.instance, cx.config, cx.routes, handler) else {
            return Ok(());
        };
        self.counters.refused += 1;
        self.refusals.cause = Some(node);
        if !self.refusals.waiting.contains(&handler) {
            self.refusals.waiting.push(handler);
        }
        self.start_ticking(cx);
        Err(CommandError::QueueFull(node))
    }

    /// Notifies the senders that were refused, if one of them can retry.
    pub(super) fn wake_senders(&mut self, cx: &mut Context<'_>) {
        let me = cx.me.instance;
        let can_retry = |it: &HandlerId| self.bottleneck(me, cx.config, cx.routes, *it).is_none();
        if self.refusals.waiting.iter().any(can_retry) {
            self.refusals.waiting.clear();
            cx.notify(Notification::BroadcastsWritable);
        }
    }

    /// Reports backpressure that lasts. Returns whether there has been any since the last tick.
    pub(super) fn check_refusals(&mut self, cx: &mut Context<'_>, elapsed: Duration) -> bool {
        let waiting = self.refusals.waiting.first();
        let current =
            waiting.and_then(|it| self.bottleneck(cx.me.instance, cx.config, cx.routes, *it));
        let Refusals { cause, streak, next_report_at, .. } = &mut self.refusals;
        let lasted = streak.map_or(Duration::ZERO, |(_, lasted)| lasted) + elapsed;
        let last = cause.take();
        *streak = current.or(last).map(|node| (node, lasted));
        if let Some((node, _)) =
            streak.filter(|_| lasted >= REPORT_DELAY && cx.now >= *next_report_at)
        {
            *next_report_at = cx.now + REPORT_INTERVAL;
            cx.notify(Notification::BroadcastsHeldBack { node });
        }
        streak.is_some()
    }
}
