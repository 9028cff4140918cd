//! Sending payloads to a neighbor: at once if its credit and its lane allow it, and otherwise later,
//! from the cache.

use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::FlowControl;
use super::fetch_window::FetchWindow;
use super::lanes::is_temporary;
use super::link::Cursor;
use super::serving::send_not_found;

use crate::interface::oversize::drop_trailer;
use crate::messaging::broadcast::control::{is_ephemeral, replayed};
use crate::messaging::broadcast::env::Env;
use crate::messaging::broadcast::log::Log;
use crate::messaging::broadcast::run::{Run, last_id, message_count};
use crate::types::ranges::Ranges;
use crate::types::{CommandError, Duration, Instance, MessageId, NodeId};
use crate::wire::{
    BroadcastMessage, FEATURE_BROADCAST_BATCHES, Frame, MAX_BATCH_BYTES, MAX_BROADCAST_HEADER,
};

/// The delay before the next dose, which lets the driver report the lane first.
const DOSE_INTERVAL: Duration = Duration::from_micros(1);

impl FlowControl {
    /// Pushes the payloads of a run to a neighbor, regardless of its credit. Returns their bytes.
    pub(super) fn push(
        &mut self,
        cx: &mut Env<'_>,
        node: NodeId,
        run: &Run,
    ) -> Result<u64, CommandError> {
        let BroadcastMessage { id, hops, .. } = *run[0];
        let handler = run[0].target_handler();
        let lengths = run.iter().map(|message| message.frame_len());
        let max_frame_len = lengths.clone().max().unwrap_or_default();
        let lane = match self.lanes.select(cx, node, (id, handler), hops, max_frame_len) {
            Err(error @ CommandError::PayloadTooLarge { most, .. }) => {
                return self.push(cx, node, &fit_by_dropping_trailers(run, most).ok_or(error)?);
            }
            lane => lane?,
        };

        cx.counters.payloads += message_count(run) as u64;
        run.iter().for_each(|message| cx.send_on(lane, Frame::Broadcast(message.clone())));
        let bytes = lengths.sum::<usize>() as u64;
        if !cx.handlers.is_library(handler)
            && let Some(link) = self.links.get_mut(&node)
        {
            link.meter.on_pushed(bytes, cx.now);
        }
        Ok(bytes)
    }

    /// Pushes a run of the library, which never waits. Returns `false` if the neighbor needs an IHAVE instead.
    pub(crate) fn push_now(&mut self, cx: &mut Env<'_>, node: NodeId, run: &Run) -> bool {
        let is_pushed = self.push(cx, node, run).is_ok();
        match is_pushed {
            true => self.on_sent_unwatched(cx, node, run),
            false => cx.counters.held_back += message_count(run) as u64,
        }
        is_pushed
    }

    /// Pushes a run that was just cached at `offset`, or queues it. Returns `false` if the neighbor
    /// needs an IHAVE: it cannot take the run at all, or its store may have the waiting message already.
    pub(crate) fn push_or_queue(
        &mut self,
        cx: &mut Env<'_>,
        log: &Log,
        node: NodeId,
        run: &Run,
        offset: u64,
    ) -> bool {
        let MessageId { origin, sequence: first } = run[0].id;
        let last = last_id(run).sequence;

        let Some(flow) = self.windows.all.get(&origin) else { return false };
        let Some(link) = self.links.get_mut(&node) else { return false };

        let cursor = link.cursor(origin, flow);
        let allowance = cursor.allowance((first, offset), self.windows.share(cx.config));
        // Any credit allows one message, but a longer run is split to fit it.
        let has_credit = allowance >= if first == last { 1 } else { flow.pins.end() - offset };
        let is_needed = last > cursor.received;
        // A quiet origin's messages take too little of the link to starve a requested backlog.
        let overtaken = if flow.busy_at.is_none() { cursor.requested } else { 0 };
        let first_live = cursor.received.max(overtaken).saturating_add(1);
        let is_next = cursor.unsent.first_from(first_live).is_none_or(|unsent| first < unsent);

        if (has_credit && is_next) || flow.pins.is_light(run[0].target_handler()) {
            match self.push(cx, node, run) {
                Ok(_) => {
                    // Only a busy origin pushes so much that it may be requested in flight.
                    match self.windows.is_busy(origin) {
                        true => self.on_sent(cx, node, origin, (first, last)),
                        false => self.on_sent_unwatched(cx, node, run),
                    }
                    return true;
                }
                Err(error) if is_temporary(&error) => {}
                Err(_) => return false,
            }
        }

        cx.counters.held_back += message_count(run) as u64;
        if is_needed {
            self.queue_unsent(cx, log, node, origin, (first, last));
            // Sends the part that fits.
            while is_next && !has_credit && self.send_next_unsent(cx, log, node, origin).is_some() {
            }
        }
        !run[0].stored
    }

    /// The cursor of a link for an origin that has a flow. It is created if necessary.
    pub(super) fn cursor(&mut self, node: NodeId, origin: Instance) -> Option<&mut Cursor> {
        let flow = self.windows.all.get(&origin)?;
        Some(self.links.get_mut(&node)?.cursor(origin, flow))
    }

    /// Queues cached messages for a neighbor.
    pub(crate) fn queue_unsent(
        &mut self,
        cx: &Env<'_>,
        log: &Log,
        node: NodeId,
        origin: Instance,
        (first, last): (u64, u64),
    ) {
        self.windows.get_or_insert(log.cache(), origin, cx.now);
        self.start_ticking(cx);
        if let Some(cursor) = self.cursor(node, origin) {
            cursor.unsent.insert_range(first, last);
        }
    }

    /// Records messages as in flight.
    pub(super) fn on_sent(
        &mut self,
        cx: &Env<'_>,
        node: NodeId,
        origin: Instance,
        (first, last): (u64, u64),
    ) {
        let is_busy = self.windows.is_busy(origin);
        if let Some(cursor) = self.cursor(node, origin) {
            cursor.is_served |= is_busy;
            cursor.sent.insert_range(first, last);
            // A skipped neighbor's acknowledgment may stand still for long.
            if cursor.sent.len() > cx.config.broadcast.max_missing {
                cursor.sent.pop_first();
            }
        }
    }

    /// Records a pushed run in [`Cursor::sent_unwatched`], or in `sent` if the neighbor is skipped. Does
    /// nothing if the origin has no flow.
    fn on_sent_unwatched(&mut self, cx: &Env<'_>, node: NodeId, run: &Run) {
        let MessageId { origin, sequence: first } = run[0].id;
        let last = last_id(run).sequence;
        let Some(flow) = self.windows.all.get(&origin) else { return };
        let Some(link) = self.links.get_mut(&node) else { return };
        if link.meter.is_skipped {
            return self.on_sent(cx, node, origin, (first, last));
        }

        let sent = &mut link.cursor(origin, flow).sent_unwatched;
        sent.insert_range(first, last);
        if sent.len() > cx.config.broadcast.max_missing {
            sent.pop_first();
        }
        link.park(origin, flow);
    }

    /// Sends a neighbor the next dose of its unsent messages. Their origins take turns.
    pub(crate) fn send_unsent(&mut self, cx: &mut Env<'_>, log: &mut Log, node: NodeId) {
        let Some(link) = self.links.get_mut(&node) else { return };
        if link.next_dose_at.is_some_and(|at| cx.now < at) {
            return;
        }
        link.fetch_window.write_off_if_stuck(cx.now, &cx.config.broadcast);

        let waiting = link.cursors.iter().filter(|(_, cursor)| !cursor.unsent.is_empty());
        let mut origins: VecDeque<Instance> = waiting.map(|(origin, _)| *origin).collect();

        origins.rotate_left(origins.partition_point(|it| Some(*it) <= link.last_served));

        let mut last_served = link.last_served;
        let mut bytes = 0;
        while bytes < self.lanes.dose()
            && let Some(origin) = origins.pop_front()
        {
            if let Some(sent) = self.send_next_unsent(cx, log, node, origin) {
                bytes += sent;
                origins.push_back(origin);
                last_served = Some(origin);
            }
        }

        if let Some(link) = self.links.get_mut(&node) {
            link.last_served = last_served;
            link.next_dose_at = (bytes >= self.lanes.dose()).then_some(cx.now + DOSE_INTERVAL);
            self.next_dose_at = self.next_dose_at.or(link.next_dose_at);
        }
    }

    /// Continues sending to a neighbor, because one of its lanes or handlers may have capacity again.
    pub(crate) fn on_drained(&mut self, cx: &mut Env<'_>, log: &mut Log, node: NodeId) {
        // The driver has reported the lane, so the next dose need not wait for that.
        if let Some(link) = self.links.get_mut(&node) {
            link.next_dose_at = None;
        }
        self.send_unsent(cx, log, node);
    }

    /// Continues on the links that have got a whole dose.
    pub(crate) fn send_next_doses(&mut self, cx: &mut Env<'_>, log: &mut Log) {
        if self.next_dose_at.is_none_or(|at| cx.now < at) {
            return;
        }
        let waiting = self.links.values().filter(|link| link.next_dose_at.is_some());
        let nodes: Vec<_> = waiting.map(|link| link.node).collect();
        nodes.into_iter().for_each(|node| self.send_unsent(cx, log, node));
        self.next_dose_at = self.links.values().filter_map(|link| link.next_dose_at).min();
    }

    /// Takes the next run of an origin from a link's queue. Returns the bytes that were sent, or `None`
    /// if the queue is empty or must wait.
    pub(super) fn send_next_unsent(
        &mut self,
        cx: &mut Env<'_>,
        log: &Log,
        node: NodeId,
        origin: Instance,
    ) -> Option<u64> {
        let share = self.windows.share(cx.config);
        let link = self.links.get_mut(&node)?;
        let capacity = link.fetch_capacity(cx.routes);
        let cursor = link.cursors.get_mut(&origin)?;
        // A shutdown has no time for the window to grow, so only history stays within it.
        if link.knows_of_shutdown {
            cursor.requested = cursor.requested.min(cursor.received);
        }
        let (first, last) = cursor.next_unsent(capacity > 0, |sequence| {
            let position = log.cache().first_from(MessageId { origin, sequence });
            position.is_some_and(|position| cursor.allowance(position, share) > 0)
        })?;
        let id = MessageId { origin, sequence: first };
        let cached = log.cache().first_from(id);
        let Some(position) = cached.filter(|(sequence, _)| *sequence == first) else {
            // These were evicted while the neighbor was skipped. It may be waiting for them.
            cursor.unsent.remove_range(first, cached.map_or(u64::MAX, |(next, _)| next - 1));
            let ends_request = first <= cursor.requested && cursor.first_requested().is_none();
            if !self.links.get(&node)?.meter.is_silent() {
                self.send_hole(cx, log, node, id);
            }
            // The neighbor may turn to another source now, and could not cancel what followed at once.
            return (!ends_request).then_some(0);
        };

        let allowance =
            Some(cursor.allowance(position, share)).filter(|allowance| *allowance > 0)?;
        let is_requested = first <= cursor.requested;
        let allowance = if is_requested { allowance.min(capacity) } else { allowance };
        // A neighbor with a small frame limit gets one message at a time, since it may refuse some.
        let max_frame = cx.routes.peer(node)?.max_frame as usize;
        let max_weight =
            if max_frame > MAX_BATCH_BYTES + MAX_BROADCAST_HEADER { allowance } else { 0 };
        let may_batch = cx.routes.has_broadcast_batches
            && cx.routes.has_feature(node, FEATURE_BROADCAST_BATCHES);
        let mut run = log.cache().read(id, last, max_weight, may_batch);
        // A message of the library that has been queued is usually late.
        for message in run.iter_mut().filter(|message| is_ephemeral(message)) {
            *message = Arc::new(replayed(BroadcastMessage::clone(message)));
        }

        let last = last_id(&run).sequence;
        let bytes = match self.push(cx, node, &run) {
            Ok(bytes) => {
                self.on_sent(cx, node, origin, (first, last));
                if is_requested {
                    self.on_reply_sent(cx, node, &run);
                }
                bytes
            }
            Err(error) if is_temporary(&error) => {
                self.links.get_mut(&node)?.meter.is_lane_down |=
                    error == CommandError::LaneDown(node);
                return None;
            }
            Err(_) => {
                // The neighbor cannot get these here, for example because of its frame limit.
                let ids = (first..=last).map(|sequence| MessageId { origin, sequence });
                send_not_found(cx, node, ids.collect());
                0
            }
        };
        let cursor = self.cursor(node, origin)?;
        cursor.unsent.remove_range(first, last);
        cursor.has_sent_history = last <= cursor.received;
        Some(bytes)
    }

    /// Queues again what was in flight on a lane that has closed. The neighbor requests the unwatched
    /// messages if it lacks any.
    pub(crate) fn requeue_in_flight(&mut self, cx: &Env<'_>, node: NodeId) {
        let Some(link) = self.links.get_mut(&node) else { return };
        link.meter.forget_in_flight();
        link.fetch_window = FetchWindow::default();
        link.parked.values_mut().for_each(|parked| parked.count_sent = 0);
        for cursor in link.cursors.values_mut() {
            cursor.sent_unwatched = Ranges::EMPTY;
            let sent = core::mem::take(&mut cursor.sent);
            sent.iter().for_each(|(first, last)| cursor.unsent.insert_range(first, last));
        }
        if !link.cursors.is_empty() {
            self.start_ticking(cx);
        }
    }
}

/// Drops the trailers of the messages whose frames exceed `max_frame`. `None` if one of them is still too large.
#[cold]
fn fit_by_dropping_trailers(run: &Run, max_frame: usize) -> Option<Vec<Arc<BroadcastMessage>>> {
    let fit = |message: &Arc<BroadcastMessage>| {
        if message.frame_len() <= max_frame {
            return Some(message.clone());
        }
        let payload = drop_trailer(&message.payload)?;
        let shorter = BroadcastMessage { payload, ..BroadcastMessage::clone(message) };
        (shorter.frame_len() <= max_frame).then(|| Arc::new(shorter))
    };
    run.iter().map(fit).collect()
}
