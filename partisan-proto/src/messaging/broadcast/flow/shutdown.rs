//! A graceful shutdown: the node waits a while for its neighbors, and then sends them the rest at once.
//!
//! Many nodes may stop together. So a node hands over not only its own messages, but also those of which
//! it may hold the last copy. Those include what it holds of a busy origin when the shutdown begins, because
//! the nodes before it evict what it has acknowledged. It does not wait for later messages, which its neighbors
//! get on their other links. In a large full mesh, they add one if too few are left.

use alloc::vec::Vec;

use super::FlowControl;
use super::link::Link;
use super::windows::INITIAL_WINDOW;
use crate::interface::Routes;
use crate::messaging::broadcast::env::Env;
use crate::messaging::broadcast::links::Links;
use crate::messaging::broadcast::log::Log;
use crate::types::ranges::Ranges;
use crate::types::{Duration, Instance, NodeId};
use crate::wire::StatusKind;

/// How often a node polls for the last acknowledgments.
const SHUTDOWN_TICK: Duration = Duration::from_millis(10);
/// After this long, a message that no backpressure holds up has reached all nodes of a full mesh, even if
/// its tree needed repairs.
const SPREAD_TIME: Duration = Duration::from_secs(10);

/// The last flush sends a whole backlog to at most this many children. That bounds the memory of the
/// driver's copies, whatever the number of neighbors.
const MAX_FLUSHED_BACKLOGS: u64 = 4;

/// The messages of an origin that a neighbor has not acknowledged, and that are neither queued nor
/// counted as in flight.
struct Lacking {
    node: NodeId,
    origin: Instance,
    numbers: Ranges,
}

/// Whether this node is shutting down.
#[derive(Debug, Default)]
pub(crate) struct Shutdown {
    has_begun: bool,
    /// This node's sequence number when it last lost a link. That neighbor may not have forwarded the
    /// messages up to this number.
    sent_before_lost_link: u64,
}

/// Computes what a stopping node still owes its neighbors.
struct Handover<'a> {
    flow: &'a FlowControl,
    log: &'a Log,
    links: &'a Links,
    routes: &'a Routes,
    me: Instance,
}

impl Shutdown {
    pub(crate) const fn has_begun(&self) -> bool {
        self.has_begun
    }

    pub(crate) fn begin(&mut self, flow: &mut FlowControl, log: &Log) {
        self.has_begun = true;
        flow.tick_interval = SHUTDOWN_TICK;
        for (origin, flow) in flow.windows.all.iter_mut().filter(|(_, it)| it.busy_at.is_some()) {
            flow.last_before_shutdown = log.cache().last_of(*origin);
        }
    }

    pub(crate) const fn on_link_lost(&mut self, sequence: u64) {
        self.sent_before_lost_link = sequence;
    }

    /// Tells a link once if this node is shutting down, unless no application has broadcast recently.
    pub(crate) fn announce(
        &self,
        cx: &mut Env<'_>,
        flow: &mut FlowControl,
        log: &Log,
        node: NodeId,
    ) {
        if self.has_begun
            && flow.application_origins().next().is_some()
            && let Some(link) = flow.links.get_mut(&node)
            && !core::mem::replace(&mut link.knows_of_shutdown, true)
        {
            flow.send_status(cx, log, node, StatusKind::Shutdown, &[cx.me.instance]);
        }
    }

    /// Whether most links shut down together with this node, while messages are still spreading. In a large
    /// full mesh, the few nodes that stay may then be among the other neighbors.
    pub(crate) fn needs_all_neighbors(
        cx: &Env<'_>,
        flow: &FlowControl,
        log: &Log,
        links: &Links,
    ) -> bool {
        let handover = Handover { flow, log, links, routes: cx.routes, me: cx.me.instance };
        links.len() < cx.neighbors.len()
            && 2 * links.count_staying() < links.len()
            && (log.quiet_for(cx.now) < SPREAD_TIME || flow.windows.busy > 0)
            && flow.application_origins().any(|origin| handover.may_hold_last_copy(origin))
    }

    /// The origins for whose acknowledgments the shutdown waits, each with how many are missing.
    pub(crate) fn pending<'a>(
        &self,
        flow: &'a FlowControl,
        log: &'a Log,
        links: &'a Links,
        me: Instance,
        routes: &'a Routes,
    ) -> impl Iterator<Item = (Instance, u64)> {
        let handover = Handover { flow, log, links, routes, me };
        let origins = flow.application_origins().take_while(|_| self.has_begun);
        origins
            .map(move |origin| (origin, handover.pending(origin)))
            .filter(|(_, count)| *count > 0)
    }

    /// Hands the unsent messages to the driver before the sessions close, regardless of credit and
    /// congestion. This node's own messages go first, because nobody else may have them, and first
    /// to the neighbors that stay and are not skipped. The driver copies them for each lane, so the
    /// total is limited.
    pub(crate) fn flush(
        &self,
        cx: &mut Env<'_>,
        flow: &mut FlowControl,
        log: &Log,
        links: &Links,
        is_eager: impl Fn(NodeId) -> bool,
    ) {
        let me = cx.me.instance;
        let handover = Handover { flow, log, links, routes: cx.routes, me };
        // Nobody has been asked to acknowledge the library's messages, so all of them would seem to be lacking.
        let has_broadcast = flow.application_origins().any(|origin| origin == me);
        let lacking = if has_broadcast { handover.lacking(me) } else { Vec::new() };
        let needs_bypass = handover.needs_bypass(&lacking, self.sent_before_lost_link);

        // A new child may not have requested the messages from before the change yet.
        // An eager link in this node's own tree is not enough, because a first burst takes the shared
        // tree. The neighbor must also have been served, or have asked for the messages.
        let is_child = |link: &Link| {
            link.is_child(me, &is_eager)
                && link.cursors.get(&me).is_some_and(|it| it.is_served || it.push.is_some())
        };
        let (children, others): (Vec<_>, _) =
            lacking.into_iter().partition(|it| flow.links.get(&it.node).is_some_and(is_child));
        let bypass = if needs_bypass { others } else { Vec::new() };
        let origins = flow.application_origins().filter(|origin| *origin != me);
        let forwarded = origins.flat_map(|origin| handover.lacking(origin)).collect();
        let history = flow.take_history();

        let backlog = cx.config.broadcast.cache.memory() + INITIAL_WINDOW;
        let mut budget = MAX_FLUSHED_BACKLOGS * backlog;
        let mut send = |lacking, excluded| {
            flow.flush(cx, log, links, lacking, excluded, &mut budget);
            // The later passes may not be needed, so they get only what is left, but enough for one neighbor.
            budget = budget.max(backlog);
        };
        send(children, None);
        send(bypass, None);
        // This node's own messages have had their share.
        send(forwarded, Some(me));
        // History goes last, because the driver may not have the time to write everything.
        send(history, None);
    }
}

impl FlowControl {
    /// The origins with a flow, except those of which only messages of the library were queued.
    fn application_origins(&self) -> impl Iterator<Item = Instance> {
        self.windows.all.iter().filter(|(_, flow)| flow.has_application).map(|(origin, _)| *origin)
    }

    /// How many messages wait to be sent to the neighbors that are not skipped.
    pub(crate) fn unsent(&self) -> u64 {
        let links = self.links.values().filter(|link| !link.meter.is_skipped);
        let cursors = links.flat_map(|link| link.cursors.values());
        cursors.map(|cursor| cursor.unsent.count()).fold(0, u64::saturating_add)
    }

    /// Removes the requested history from all queues.
    fn take_history(&mut self) -> Vec<Lacking> {
        let mut history = Vec::new();
        for link in self.links.values_mut() {
            for (origin, cursor) in link.cursors.iter_mut() {
                let mut numbers = cursor.unsent.clone();
                cursor.unsent.remove_range(0, cursor.received);
                numbers.remove_all(&cursor.unsent);
                history.push(Lacking { node: link.node, origin: *origin, numbers });
            }
        }
        history
    }

    /// Queues the messages that some neighbors lack, and sends all queues within a budget, except those
    /// of the `excluded` origin.
    fn flush(
        &mut self,
        cx: &mut Env<'_>,
        log: &Log,
        links: &Links,
        lacking: Vec<Lacking>,
        excluded: Option<Instance>,
        budget: &mut u64,
    ) {
        for Lacking { node, origin, numbers } in lacking {
            numbers.iter().for_each(|range| self.queue_unsent(cx, log, node, origin, range));
        }

        let mut queues = Vec::new();
        for link in self.links.values_mut() {
            for (origin, cursor) in link.cursors.iter_mut().filter(|(_, it)| !it.unsent.is_empty())
            {
                cursor.received = u64::MAX;
                cursor.requested = 0;
                let rank = (
                    *origin != cx.me.instance,
                    link.meter.is_skipped,
                    !links.is_staying(link.node),
                );
                queues.push((rank, link.node, *origin));
            }
        }
        queues.retain(|(.., origin)| Some(*origin) != excluded);
        queues.sort_unstable();

        // The lanes count as empty meanwhile.
        let lanes = core::mem::take(&mut self.lanes);
        for (_, node, origin) in queues {
            while *budget > 0
                && let Some(bytes) = self.send_next_unsent(cx, log, node, origin)
            {
                *budget = budget.saturating_sub(bytes);
            }
        }
        self.lanes = lanes;
    }
}

impl Handover<'_> {
    fn staying(&self) -> impl Iterator<Item = &Link> {
        self.flow.links.values().filter(|link| self.links.is_staying(link.node))
    }

    /// For how many acknowledgments of an origin's messages this node waits.
    fn pending(&self, origin: Instance) -> u64 {
        let last = self.last_to_hand_over(origin).min(self.log.received(origin));
        let has_pins = origin == self.me
            && self.flow.windows.all.get(&self.me).is_some_and(|flow| flow.pins.weight() > 0);
        // A new link may lack messages that were released before it was added.
        let links = self.flow.links.values().filter(|link| !link.meter.is_skipped);
        let missing = links.map(|link| last.saturating_sub(link.acknowledged(self.routes, origin)));
        missing.fold(has_pins.into(), u64::saturating_add)
    }

    /// The number up to which this node must hand an origin's messages over.
    fn last_to_hand_over(&self, origin: Instance) -> u64 {
        if origin == self.me || self.may_hold_last_copy(origin) {
            return u64::MAX;
        }
        self.flow.windows.all.get(&origin).map_or(0, |flow| flow.last_before_shutdown)
    }

    /// Whether the cache has a message of an origin that no staying neighbor has sent or acknowledged.
    fn may_hold_last_copy(&self, origin: Instance) -> bool {
        let acknowledging = self.staying().filter(|link| self.routes.has_session(link.node));
        let acknowledged = acknowledging.map(|link| link.acknowledged(self.routes, origin)).max();
        let runs = self.log.cache().runs_newest_first(origin);
        runs.take_while(|(last, _)| Some(*last) > acknowledged)
            .any(|(_, via)| via.is_none_or(|via| !self.links.is_staying(via)))
    }

    /// What each neighbor that stays lacks of the messages of an origin that this node must hand over.
    fn lacking(&self, origin: Instance) -> Vec<Lacking> {
        let Some(flow) = self.flow.windows.all.get(&origin) else { return Vec::new() };
        let last_cached = self.log.cache().last_of(origin);
        let last_due = self.last_to_hand_over(origin).min(last_cached);

        let lacking = |link: &Link| {
            // A neighbor with a queue relies on this node for the later messages too.
            let last = if link.has_unsent(origin) { last_cached } else { last_due };
            let cursor = link.cursors.get(&origin);
            let mut acknowledged = link.acknowledged(self.routes, origin);
            // Released messages go only to a link that is known to lack them, and is fast enough.
            if (cursor.is_none() && !link.parked.contains_key(&origin)) || link.meter.is_skipped {
                acknowledged = acknowledged.max(flow.pins.released());
            }

            let mut numbers = Ranges::EMPTY;
            if acknowledged < last {
                numbers.insert_range(acknowledged + 1, last);
            }
            for (first, last) in cursor.iter().flat_map(|it| it.sent.iter().chain(it.unsent.iter()))
            {
                numbers.remove_range(first, last);
            }
            Lacking { node: link.node, origin, numbers }
        };
        self.staying().filter(|link| self.routes.has_session(link.node)).map(lacking).collect()
    }

    /// Whether the tree may be broken for this node's last messages: a neighbor is about to stop, has
    /// gone or is overloaded, or none of those that stay gets all.
    fn needs_bypass(&self, lacking: &[Lacking], sent_before_lost_link: u64) -> bool {
        // Such a neighbor may stop before it has caught up, and then hands over its own messages first.
        let is_overloaded = |link: &Link| {
            let is_sender = |it: &Instance| it.node == link.node && self.flow.windows.is_busy(*it);
            link.cursors.get(&self.me).is_some_and(|it| it.is_served && it.waits_for.is_some())
                && self.flow.windows.all.keys().any(is_sender)
        };
        self.flow
            .windows
            .all
            .get(&self.me)
            .is_some_and(|flow| flow.pins.released() < sent_before_lost_link)
            || self
                .flow
                .links
                .values()
                .any(|link| !self.links.is_staying(link.node) || is_overloaded(link))
            || lacking.iter().all(|it| !it.numbers.is_empty())
    }
}
