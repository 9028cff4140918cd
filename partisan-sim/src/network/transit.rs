//! Frames in flight: sending, delivery, stalls and their release, and the closing of connections.

use partisan_proto::types::{CloseReason, ConnectionId};
use partisan_proto::wire::Frame;
use partisan_proto::{Duration, Event, Instant};

use super::link::{EndState, Held, LinkRef, Side, Signal};
use super::{NO_NODE, Network};
use crate::draw::{Label, draw, scale};
use crate::network::rules::{InFlight, Verdict};
use crate::world::Happening;
use crate::world::queue::Queue;

/// The maximum queueing delay on a slow link. Without this cap, the backlog would keep delaying
/// frames long after the link has recovered.
const MAX_QUEUEING_DELAY: Duration = Duration::from_secs(5);

/// How often a receiver gets `Event::Heard` while a large frame is arriving.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);

impl Network {
    /// Sends a frame of `size` bytes. Returns `false` if the connection is not open at `node`.
    pub(crate) fn send(
        &mut self,
        now: Instant,
        node: usize,
        id: ConnectionId,
        frame: Frame,
        size: u32,
        queue: &mut Queue<Happening>,
    ) -> bool {
        let Some((link, side)) = self.find(node, id) else {
            return false;
        };
        let entry = &self.links[link.slot as usize];
        if entry.end(side).state != EndState::Open {
            return false;
        }

        let to = entry.end(side.other()).node;
        let view = InFlight { at: now, from: node, to: to as usize, connection: id, frame: &frame };
        let verdict = self.rules.judge(&view);
        let extra_delay = if let Verdict::Delay(delay) = verdict { Some(delay) } else { None };
        let mut forward = |frame| self.forward(now, link, side, frame, size, extra_delay, queue);
        match verdict {
            Verdict::Pass | Verdict::Delay(_) => forward(frame),
            Verdict::Drop => {}
            Verdict::Duplicate => {
                forward(frame.clone());
                forward(frame);
            }
            Verdict::Rewrite(rewritten) => forward(*rewritten),
        }
        true
    }

    /// Schedules the arrival of a frame. Frames arrive in FIFO order, except that later frames may
    /// overtake one with an `extra_delay`.
    fn forward(
        &mut self,
        now: Instant,
        link: LinkRef,
        side: Side,
        frame: Frame,
        size: u32,
        extra_delay: Option<Duration>,
        queue: &mut Queue<Happening>,
    ) {
        let entry = &self.links[link.slot as usize];
        let from = entry.end(side).node;
        let to = entry.end(side.other()).node;
        let latency = self.sample_latency(link, from, to);
        let speed = self.faults.speed(from, to);
        let capacity = self.options.capacity;
        let entry = &mut self.links[link.slot as usize];

        // A slow link queues the frame behind earlier ones, for at most `MAX_QUEUEING_DELAY`.
        let mut transmitted_at = now;
        if let Some(speed) = speed {
            let transmit_time = Duration::from_nanos(u64::from(size) * 1_000_000_000 / speed);
            let busy_until = entry.busy_until_mut(side);
            *busy_until = ((*busy_until).max(now) + transmit_time).min(now + MAX_QUEUEING_DELAY);
            transmitted_at = *busy_until;
        }

        // A bandwidth limit has no such cap, and reports progress while a long frame arrives.
        if self.faults.is_narrow(from, to) {
            let busy_until = entry.busy_until_mut(side);
            let idle_at = *busy_until;
            let end = self.faults.transmit_limited((from, to), link.slot, size, (now, idle_at));
            *busy_until = end.unwrap_or(idle_at);
            transmitted_at = transmitted_at.max(*busy_until);
            let first_progress = idle_at.max(now) + PROGRESS_INTERVAL;
            let until = transmitted_at + latency;
            if first_progress < until {
                let progress = Signal::Part { link, from: side, until };
                queue.push(first_progress, Happening::Net(progress));
            }
        }

        let direction = entry.direction_mut(side);
        let at = match extra_delay {
            Some(delay) => transmitted_at + latency + delay,
            None => {
                direction.last_arrival = direction.last_arrival.max(transmitted_at + latency);
                direction.last_arrival
            }
        };
        let number = direction.sent;
        direction.sent += 1;

        direction.in_flight = direction.in_flight.saturating_add(size);
        let in_flight = direction.in_flight;
        if in_flight > capacity && !direction.congested {
            direction.congested = true;
            queue.push(now, Happening::Net(Signal::Congested(link, side)));
        }

        let is_control = !frame.has_payload();
        let frame = self.frames.put(frame);
        queue.push(at, Happening::Net(Signal::Arrive { link, from: side, number, size, frame }));

        if is_control && in_flight > capacity.saturating_mul(4) {
            // Like a real driver, close the connection as stalled when even control frames no
            // longer fit in the send queue.
            self.abort(now, link, side, queue);
            let reason = CloseReason::Stalled;
            queue.push(now, Happening::Net(Signal::Notice { link, from: side.other(), reason }));
        }
    }

    /// Handles a frame's arrival. A fault may still drop it or hold it back.
    pub(super) fn on_frame_arrival(
        &mut self,
        now: Instant,
        link: LinkRef,
        from: Side,
        number: u32,
        size: u32,
        frame: Frame,
        queue: &mut Queue<Happening>,
    ) -> Option<(usize, Event)> {
        let entry = self.link(link)?;
        let sender = entry.end(from).node;
        let receiver = entry.end(from.other()).node;
        let cut = entry.direction_mut(from).cut;
        let is_held = entry.is_held(from);

        // The frame was sent past the point at which the connection was cut, so it is lost.
        if number >= cut {
            self.start_retransmission_timer(now, link, from, queue);
            return None;
        }

        let is_blocked = self.faults.blocks(sender, receiver);
        // A frame also waits behind frames that are already held, to keep FIFO order.
        if is_blocked || is_held || self.faults.stalls(sender, receiver) {
            let entry = &mut self.links[link.slot as usize];
            entry.hold(from, Held::Frame { number, size, frame });
            // A stall loses no packets, so only a partition can cause a retransmission timeout.
            if is_blocked {
                self.start_retransmission_timer(now, link, from, queue);
            }
            return None;
        }

        self.deliver_frame(now, link, from, size, frame, queue)
    }

    /// Reports progress on a large frame to its receiver, unless a fault is holding it back.
    pub(super) fn on_partial_arrival(
        &mut self,
        now: Instant,
        link: LinkRef,
        from: Side,
        until: Instant,
        queue: &mut Queue<Happening>,
    ) -> Option<(usize, Event)> {
        if now >= until {
            return None;
        }
        let entry = self.link(link)?;
        let sender = entry.end(from).node;
        let receiver = entry.end(from.other()).node;
        // `cut` is `u32::MAX` unless the connection has been cut.
        let is_stuck = entry.is_held(from) || entry.direction_mut(from).cut != u32::MAX;
        queue.push(now + PROGRESS_INTERVAL, Happening::Net(Signal::Part { link, from, until }));
        if is_stuck || self.faults.is_obstructed(sender, receiver) {
            return None;
        }
        let (node, connection) = self.open_end(link, from.other())?;
        Some((node, Event::Heard { connection }))
    }

    /// Delivers a frame to the end opposite to `from`.
    fn deliver_frame(
        &mut self,
        now: Instant,
        link: LinkRef,
        from: Side,
        size: u32,
        frame: Frame,
        queue: &mut Queue<Happening>,
    ) -> Option<(usize, Event)> {
        let low_watermark = self.options.capacity / 2;
        let entry = self.link(link)?;
        let direction = entry.direction_mut(from);
        direction.arrived += 1;
        direction.in_flight = direction.in_flight.saturating_sub(size);
        if direction.congested && direction.in_flight <= low_watermark {
            direction.congested = false;
            queue.push(now, Happening::Net(Signal::Drained(link, from)));
        }

        let end = entry.end(from.other());
        let node = end.node as usize;
        let connection = end.id;
        match end.state {
            EndState::Open => Some((node, Event::Received { connection, frame })),
            EndState::Dialing => None,
            EndState::Closed => {
                self.reset_from_closed_end(now, link, from, queue);
                None
            }
        }
    }

    /// Handles a frame that reached a closed end. A live machine replies with a reset, as in TCP. A
    /// dead one stays silent, so the sender times out.
    fn reset_from_closed_end(
        &mut self,
        now: Instant,
        link: LinkRef,
        from: Side,
        queue: &mut Queue<Happening>,
    ) {
        let end = self.links[link.slot as usize].end(from.other());
        let receiver = end.node;
        let sender = self.links[link.slot as usize].end(from).node;
        if receiver != NO_NODE && self.nodes[receiver as usize].alive {
            let span = self.sample_latency(link, receiver, sender);
            // The original close notification may have been lost, but this reset is a new packet.
            // It still arrives after everything that was sent before the close.
            let direction = self.links[link.slot as usize].direction_mut(from.other());
            direction.close_lost = false;
            let at = direction.last_arrival.max(now + span);
            let reason = CloseReason::Broken;
            let notice = Signal::Notice { link, from: from.other(), reason };
            queue.push(at, Happening::Net(notice));
        } else {
            self.start_retransmission_timer(now, link, from, queue);
        }
    }

    /// Starts the retransmission timer of the sender at `side`, unless it is already running.
    ///
    /// Called when a frame cannot be delivered. TCP would retransmit it, and close the connection
    /// after a timeout. The simulator models only that timeout: see
    /// [`Self::on_retransmission_timeout`].
    fn start_retransmission_timer(
        &mut self,
        now: Instant,
        link: LinkRef,
        side: Side,
        queue: &mut Queue<Happening>,
    ) {
        let timeout = self.options.give_up_after;
        let direction = self.links[link.slot as usize].direction_mut(side);
        if !direction.timeout_armed {
            direction.timeout_armed = true;
            queue.push(now + timeout, Happening::Net(Signal::GiveUp(link, side)));
        }
    }

    /// Breaks the connection if its frames are still stuck when the retransmission timeout expires.
    pub(super) fn on_retransmission_timeout(
        &mut self,
        now: Instant,
        link: LinkRef,
        side: Side,
        queue: &mut Queue<Happening>,
    ) -> Option<(usize, Event)> {
        let entry = self.link(link)?;
        let is_receiver_closed = entry.end(side.other()).state == EndState::Closed;
        let end = entry.end(side);
        let sender = end.node;
        let receiver = entry.end(side.other()).node;
        let node = end.node as usize;
        let connection = end.id;
        let state = end.state;
        let is_held = entry.is_held(side);
        let direction = entry.direction_mut(side);
        direction.timeout_armed = false;

        // `cut` is `u32::MAX` unless the connection has been cut.
        let is_cut = direction.cut <= direction.sent && direction.cut != u32::MAX;
        let is_stuck =
            is_cut || is_receiver_closed || (is_held && self.faults.blocks(sender, receiver));
        if !is_stuck || state != EndState::Open {
            return None;
        }

        self.abort(now, link, side, queue);
        self.end(link, side);
        Some((node, Event::Closed { connection, reason: CloseReason::Broken }))
    }

    /// Delivers the next held frame or close notification, and schedules the one after it.
    pub(super) fn release(
        &mut self,
        now: Instant,
        link: LinkRef,
        from: Side,
        queue: &mut Queue<Happening>,
    ) -> Option<(usize, Event)> {
        let entry = self.link(link)?;
        let sender = entry.end(from).node;
        let receiver = entry.end(from.other()).node;
        entry.direction_mut(from).releasing = false;
        if self.faults.is_obstructed(sender, receiver) {
            return None;
        }

        let entry = &mut self.links[link.slot as usize];
        let next = entry.next_held(from)?;
        let has_more = entry.is_held(from);
        let direction = entry.direction_mut(from);
        direction.releasing = has_more;
        let cut = direction.cut;
        if has_more {
            queue.push(now, Happening::Net(Signal::Release(link, from)));
        }

        match next {
            Held::Frame { number, .. } if number >= cut => None,
            Held::Frame { size, frame, .. } => {
                self.deliver_frame(now, link, from, size, frame, queue)
            }
            Held::Notice(reason) => self.close_end_and_notify(link, from.other(), reason),
        }
    }

    /// Closes a node's end, gracefully if `flush` is set. Returns `false` for an unknown `id`.
    pub(crate) fn close(
        &mut self,
        now: Instant,
        node: usize,
        id: ConnectionId,
        flush: bool,
        queue: &mut Queue<Happening>,
    ) -> bool {
        let Some((link, side)) = self.find(node, id) else {
            return false;
        };
        if flush {
            let reason = CloseReason::ClosedByPeer;
            self.send_close(now, link, side, reason, queue);
        } else {
            self.abort(now, link, side, queue);
        }
        self.end(link, side);
        true
    }

    /// Aborts a connection: some frames in flight may be lost, and then the other end is notified.
    pub(super) fn abort(
        &mut self,
        now: Instant,
        link: LinkRef,
        side: Side,
        queue: &mut Queue<Happening>,
    ) {
        self.drop_in_flight(link, side);
        self.send_close(now, link, side, CloseReason::ClosedByPeer, queue);
    }

    /// Drops a random suffix of the frames in flight from `side`: all, some or none of them.
    pub(super) fn drop_in_flight(&mut self, link: LinkRef, side: Side) {
        let seed = self.seed;
        let entry = &mut self.links[link.slot as usize];
        let key = entry.key;
        let direction = entry.direction_mut(side);
        let number = draw(seed, Label::PrefixLoss, key, side as u64);
        let in_flight = u64::from(direction.sent.saturating_sub(direction.arrived));
        // With equal probability, all frames in flight arrive, none does, or a random prefix does.
        let delivered = match number % 3 {
            0 => in_flight,
            1 => 0,
            _ => scale(number, in_flight + 1),
        };
        direction.cut = direction.cut.min(direction.arrived + delivered as u32);
    }

    /// Sends a close notification to the other end. It arrives after all frames.
    pub(super) fn send_close(
        &mut self,
        now: Instant,
        link: LinkRef,
        side: Side,
        reason: CloseReason,
        queue: &mut Queue<Happening>,
    ) {
        let entry = &self.links[link.slot as usize];
        let from = entry.end(side).node;
        let to = entry.end(side.other()).node;
        // There is no one to notify if the other end is closed, or no node accepted the dial.
        if entry.end(side.other()).state == EndState::Closed || to == NO_NODE {
            return;
        }
        let span = self.sample_latency(link, from, to);
        let direction = self.links[link.slot as usize].direction_mut(side);
        direction.last_arrival = direction.last_arrival.max(now + span);
        let at = direction.last_arrival;
        queue.push(at, Happening::Net(Signal::Notice { link, from: side, reason }));
    }

    /// Handles a close notification's arrival. A fault may still drop it or hold it back.
    pub(super) fn on_close_arrival(
        &mut self,
        _now: Instant,
        link: LinkRef,
        from: Side,
        reason: CloseReason,
        _queue: &mut Queue<Happening>,
    ) -> Option<(usize, Event)> {
        let entry = self.link(link)?;
        let sender = entry.end(from).node;
        let receiver = entry.end(from.other()).node;
        // `Stalled` comes from the node's own driver, so network faults do not affect it.
        let is_local = reason == CloseReason::Stalled;
        if entry.direction_mut(from).close_lost && !is_local {
            return None;
        }
        let must_wait = entry.is_held(from) || self.faults.is_obstructed(sender, receiver);
        if must_wait && !is_local {
            self.links[link.slot as usize].hold(from, Held::Notice(reason));
            return None;
        }
        self.close_end_and_notify(link, from.other(), reason)
    }

    /// Closes one end, and returns the event that reports this to its node.
    pub(super) fn close_end_and_notify(
        &mut self,
        link: LinkRef,
        side: Side,
        reason: CloseReason,
    ) -> Option<(usize, Event)> {
        let end = self.link(link)?.end(side);
        let node = end.node as usize;
        let connection = end.id;
        let state = end.state;
        self.end(link, side);
        match state {
            EndState::Open => Some((node, Event::Closed { connection, reason })),
            EndState::Dialing => {
                let error = partisan_proto::types::OpenError::Refused;
                Some((node, Event::OpenFailed { connection, error }))
            }
            EndState::Closed => None,
        }
    }
}
