//! When a node refuses its own application's broadcasts, and when it accepts them again.
//!
//! It accepts up to one cache of messages that its neighbors have not acknowledged, and as many for a
//! full subscriber of its own. The library's broadcasts are always accepted.

use alloc::vec::Vec;

use super::FlowControl;
use super::link::{Cursor, Link};
use super::windows::INITIAL_WINDOW;
use crate::config::Config;
use crate::interface::{Notification, Routes};
use crate::messaging::broadcast::env::Env;
use crate::messaging::broadcast::handlers::Handler;
use crate::types::{CommandError, Duration, HandlerId, Instance, Instant, NodeId};

/// Backpressure is reported when it has lasted this long, and at most once per [`REPORT_INTERVAL`].
const REPORT_DELAY: Duration = Duration::from_secs(1);
const REPORT_INTERVAL: Duration = Duration::from_secs(60);
/// The unacknowledged weight from which a busy sender is in a burst.
const MIN_BURST: u64 = 128 << 10;

/// The broadcasts that this node has refused.
#[derive(Debug, Default, Hash)]
pub(crate) struct Admission {
    /// Whether the driver lets senders wait, so that they can be refused before a cache is full.
    can_senders_wait: bool,
    /// The handlers whose senders must be told when they can retry.
    waiting: Vec<HandlerId>,
    /// The cause of the last refusal, if there was one since the last tick.
    cause: Option<NodeId>,
    /// The cause at the last tick, and for how long each tick has had one.
    streak: Option<(NodeId, Duration)>,
    next_report_at: Instant,
}

impl Admission {
    pub(crate) fn new(can_senders_wait: bool) -> Self {
        Self { can_senders_wait, ..Self::default() }
    }

    pub(crate) const fn let_senders_wait(&mut self) {
        self.can_senders_wait = true;
    }

    pub(crate) fn waiting(&self) -> &[HandlerId] {
        &self.waiting
    }

    pub(crate) fn held_back_by(&self) -> Option<NodeId> {
        self.cause.or_else(|| self.streak.map(|(node, _)| node))
    }

    /// Whether this node has begun a burst, and its senders can wait.
    pub(crate) fn is_bursting(&self, flow: &FlowControl, me: Instance) -> bool {
        let own = flow.windows.all.get(&me);
        self.can_senders_wait
            && own.is_some_and(|it| it.busy_at.is_some() && it.pins.weight() >= MIN_BURST)
    }

    /// The other node for which a broadcast would have to wait, if any.
    pub(crate) fn bottleneck(
        &self,
        flow: &FlowControl,
        me: Instance,
        config: &Config,
        routes: &Routes,
        handler: &Handler,
        is_eager: impl Fn(NodeId) -> bool,
    ) -> Option<NodeId> {
        let own = flow.windows.all.get(&me)?;
        let pins = &own.pins;
        if handler.is_library || pins.is_light(handler.id) {
            return None;
        }
        if pins.weight() >= own.gauge.limit(capacity(config)) {
            return flow.slowest_link(routes, me).map(|link| link.bottleneck(me));
        }

        let backlogged = self.can_senders_wait.then(|| backlogged_link(flow, me, is_eager))??;
        // A paced link may need minutes for its queue. The sender refills a part of what drains meanwhile.
        if backlogged.is_held_back(me) && own.gauge.refill() > 0 {
            return None;
        }

        // A lane that is closed, or cut by an injected partition, may stay so until the sender goes on. But it
        // may also be about to open, so a large burst waits until the link is skipped.
        let lane = routes.lane(backlogged.node, handler.channel, Some(me.node.as_u64()), 0, |_| 0);
        let may_open =
            matches!(lane, Err(CommandError::LaneDown(_))) && !backlogged.meter.is_skipped;
        (lane.is_ok() || (may_open && pins.weight() >= INITIAL_WINDOW))
            .then(|| backlogged.bottleneck(me))
    }

    /// How much weight this node can broadcast before it may have to wait for acknowledgments.
    pub(crate) fn credit(flow: &FlowControl, me: Instance, config: &Config) -> u64 {
        const UNLIMITED: u64 = u64::MAX;

        let Some(own) = flow.windows.all.get(&me) else { return UNLIMITED };
        let left = |cursor: &Cursor| {
            let refill = if cursor.waits_for.is_some() { own.gauge.refill() } else { 0 };
            cursor.offset.saturating_add(cursor.credit).saturating_sub(own.pins.end()).max(refill)
        };
        // The best link counts, because a sender goes on as long as one link takes all of its messages.
        // The gauge limits how far the others can fall behind.
        let of_links =
            flow.links.values().map(|link| link.cursors.get(&me).map_or(UNLIMITED, left)).max();
        own.gauge.credit(capacity(config)).min(of_links.unwrap_or(UNLIMITED))
    }

    /// Refuses a broadcast, and remembers to say when it can be retried.
    pub(crate) fn refuse(
        &mut self,
        cx: &mut Env<'_>,
        handler: HandlerId,
        bottleneck: NodeId,
    ) -> CommandError {
        cx.counters.refused += 1;
        self.cause = Some(bottleneck);
        if !self.waiting.contains(&handler) {
            self.waiting.push(handler);
        }
        CommandError::QueueFull(bottleneck)
    }

    /// Tells the refused senders to retry.
    pub(crate) fn wake(&mut self, cx: &mut Env<'_>) {
        self.waiting.clear();
        cx.notify(Notification::BroadcastsWritable);
    }

    /// Reports backpressure that lasts. Returns whether there has been any since the last tick.
    pub(crate) fn on_tick(
        &mut self,
        cx: &mut Env<'_>,
        elapsed: Duration,
        bottleneck: Option<NodeId>,
    ) -> bool {
        let lasted = self.streak.map_or(Duration::ZERO, |(_, lasted)| lasted) + elapsed;
        let last = self.cause.take();
        self.streak = bottleneck.or(last).map(|node| (node, lasted));

        let Some((node, _)) = self.streak else { return false };
        if lasted >= REPORT_DELAY && cx.now >= self.next_report_at {
            self.next_report_at = cx.now + REPORT_INTERVAL;
            cx.notify(Notification::BroadcastsHeldBack { node });
        }
        true
    }
}

/// The most that this node pins of its own messages. It exceeds the cache, because messages that were
/// delivered long ago may be unacknowledged, and must not count.
fn capacity(config: &Config) -> u64 {
    config.broadcast.cache.memory() + INITIAL_WINDOW
}

/// A link that lacks messages of this node, if no link has taken them all. A sender that can
/// wait should do so now, because a shutdown may not have the time to send a whole cache.
fn backlogged_link(
    flow: &FlowControl,
    me: Instance,
    is_eager: impl Fn(NodeId) -> bool,
) -> Option<&Link> {
    let are_all_skipped = flow.links.values().all(|link| link.meter.is_skipped);
    let mut links = flow.links.values().filter(|link| are_all_skipped || !link.meter.is_skipped);
    let own = flow.windows.all.get(&me)?;
    let end = own.pins.end();
    let unacknowledged =
        |link: &Link| link.cursors.get(&me).map(|it| end.saturating_sub(it.offset));
    let has_taken_all = |link: &Link| {
        !link.has_queue(me, own.pins.weight())
            && (link.is_child(me, &is_eager) || unacknowledged(link) == Some(0))
    };
    if links.clone().any(has_taken_all) {
        return None;
    }

    // While all neighbors have chosen other suppliers, the messages are not even queued.
    let are_all_behind = links
        .clone()
        .all(|link| link.is_held_back(me) || unacknowledged(link) > Some(INITIAL_WINDOW));
    links.find(|link| are_all_behind || link.has_queue(me, own.pins.weight()))
}
