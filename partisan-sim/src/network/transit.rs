//! Frames in flight: how they are sent, delivered, held up and released; and how connections close.

use partisan_proto::wire::Frame;
use partisan_proto::{CloseReason, ConnectionId, Duration, Event, Instant};

use super::Network;
use super::link::{EndState, Held, LinkRef, Side, Signal};
use crate::draw::{Label, draw, scale};
use crate::network::rules::{InFlight, Verdict};
use crate::world::Happening;
use crate::world::queue::Queue;

/// The longest delay of a frame on a slow line. Without this limit a line that is fast again would
/// still be late.
const SLOWEST: Duration = Duration::from_secs(5);

/// How often a node is told that a long frame is arriving.
const PART_EVERY: Duration = Duration::from_millis(500);

impl Network {
    /// The node sends a frame of `size` bytes. Returns `false` if the connection is not open at the
    /// node.
    pub fn send(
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
        let found = &self.links[link.place as usize];
        if found.end(side).state != EndState::Open {
            return false;
        }
        let to = found.end(side.other()).node;
        let view = InFlight { at: now, from: node, to: to as usize, connection: id, frame: &frame };
        match self.rules.judge(&view) {
            Verdict::Pass => self.forward(now, link, side, frame, size, None, queue),
            Verdict::Drop => {}
            Verdict::Delay(span) => {
                self.forward(now, link, side, frame, size, Some(span), queue);
            }
            Verdict::Duplicate => {
                self.forward(now, link, side, frame.clone(), size, None, queue);
                self.forward(now, link, side, frame, size, None, queue);
            }
            Verdict::Rewrite(other) => {
                self.forward(now, link, side, *other, size, None, queue);
            }
        }
        true
    }

    /// Schedules the arrival of a frame.
    fn forward(
        &mut self,
        now: Instant,
        link: LinkRef,
        side: Side,
        frame: Frame,
        size: u32,
        delay: Option<Duration>,
        queue: &mut Queue<Happening>,
    ) {
        let found = &self.links[link.place as usize];
        let from = found.end(side).node;
        let to = found.end(side.other()).node;
        let span = self.travel_time(link, from, to);
        let speed = self.obstacles.speed(from, to);
        let capacity = self.options.capacity;
        let found = &mut self.links[link.place as usize];
        let mut ready = now;
        if let Some(speed) = speed {
            let line = Duration::from_nanos(u64::from(size) * 1_000_000_000 / speed);
            let line_free = found.line_free_mut(side);
            *line_free = ((*line_free).max(now) + line).min(now + SLOWEST);
            ready = *line_free;
        }
        if self.obstacles.is_narrow(from, to) {
            let line_free = found.line_free_mut(side);
            let times = (now, *line_free);
            let left = self.obstacles.leave_narrow((from, to), link.place, size, times);
            *line_free = left.unwrap_or(times.1);
            ready = ready.max(*line_free);
            let first = times.1.max(now) + PART_EVERY;
            let until = ready + span;
            if first < until {
                queue.push(first, Happening::Net(Signal::Part { link, from: side, until }));
            }
        }
        let way = found.way_mut(side);
        let at = match delay {
            Some(delay) => ready + span + delay,
            None => {
                way.last_arrival = way.last_arrival.max(ready + span);
                way.last_arrival
            }
        };
        let number = way.sent;
        way.sent += 1;
        way.in_flight = way.in_flight.saturating_add(size);
        let in_flight = way.in_flight;
        let congested = way.congested;
        if in_flight > capacity && !congested {
            way.congested = true;
            queue.push(now, Happening::Net(Signal::Congested(link, side)));
        }
        let control = !frame.has_payload();
        let frame = self.parcels.put(frame);
        queue.push(at, Happening::Net(Signal::Arrive { link, from: side, number, size, frame }));
        if control && in_flight > capacity.saturating_mul(4) {
            // A driver without space for control frames closes the connection and reports the
            // reason.
            self.abort(now, link, side, queue);
            let reason = CloseReason::Stalled;
            queue.push(now, Happening::Net(Signal::Notice { link, from: side.other(), reason }));
        }
    }

    /// A frame reaches the other end, or a fault in front of it.
    pub(super) fn arrive(
        &mut self,
        now: Instant,
        link: LinkRef,
        from: Side,
        number: u32,
        size: u32,
        frame: Frame,
        queue: &mut Queue<Happening>,
    ) -> Option<(usize, Event)> {
        let found = self.link(link)?;
        let sender = found.end(from).node;
        let receiver = found.end(from.other()).node;
        let cut = found.way_mut(from).cut;
        let is_held = found.is_held(from);
        if number >= cut {
            self.start_give_up_timer(now, link, from, queue);
            return None;
        }
        let blocked = self.obstacles.blocks(sender, receiver);
        if blocked || is_held || self.obstacles.stalls(sender, receiver) {
            let found = &mut self.links[link.place as usize];
            found.hold(from, Held::Frame { number, size, frame });
            if blocked {
                self.start_give_up_timer(now, link, from, queue);
            }
            return None;
        }
        self.take_in(now, link, from, size, frame, queue)
    }

    /// A part of a long frame reaches the other end, or a fault in front of it.
    pub(super) fn arrive_in_part(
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
        let found = self.link(link)?;
        let sender = found.end(from).node;
        let receiver = found.end(from.other()).node;
        let is_stuck = found.is_held(from) || found.way_mut(from).cut != u32::MAX;
        queue.push(now + PART_EVERY, Happening::Net(Signal::Part { link, from, until }));
        if is_stuck || self.obstacles.hold_up(sender, receiver) {
            return None;
        }
        let (node, connection) = self.open_end(link, from.other())?;
        Some((node, Event::Heard { connection }))
    }

    /// The end opposite to `from` reads a frame.
    fn take_in(
        &mut self,
        now: Instant,
        link: LinkRef,
        from: Side,
        size: u32,
        frame: Frame,
        queue: &mut Queue<Happening>,
    ) -> Option<(usize, Event)> {
        let half = self.options.capacity / 2;
        let found = self.link(link)?;
        let way = found.way_mut(from);
        way.arrived += 1;
        way.in_flight = way.in_flight.saturating_sub(size);
        if way.congested && way.in_flight <= half {
            way.congested = false;
            queue.push(now, Happening::Net(Signal::Drained(link, from)));
        }
        let end = found.end(from.other());
        let node = end.node as usize;
        let connection = end.id;
        match end.state {
            EndState::Open => Some((node, Event::Received { connection, frame })),
            EndState::Dialling => None,
            EndState::Closed => {
                self.answer_for_closed_end(now, link, from, queue);
                None
            }
        }
    }

    /// A frame reached a closed end. A live machine answers that it has no such connection. A dead
    /// machine does not answer.
    fn answer_for_closed_end(
        &mut self,
        now: Instant,
        link: LinkRef,
        from: Side,
        queue: &mut Queue<Happening>,
    ) {
        let end = self.links[link.place as usize].end(from.other());
        let dead = end.node;
        let sender = self.links[link.place as usize].end(from).node;
        if dead != u32::MAX && self.stations[dead as usize].alive {
            let span = self.travel_time(link, dead, sender);
            // The other end was not told when the connection ended. This answer is a new packet, so
            // it is not void. It still arrives after everything that was sent before the end.
            let way = self.links[link.place as usize].way_mut(from.other());
            way.void = false;
            let at = way.last_arrival.max(now + span);
            let reason = CloseReason::Broken;
            let notice = Signal::Notice { link, from: from.other(), reason };
            queue.push(at, Happening::Net(notice));
        } else {
            self.start_give_up_timer(now, link, from, queue);
        }
    }

    /// Starts the sender's time-out for stuck frames, unless it is already running.
    fn start_give_up_timer(
        &mut self,
        now: Instant,
        link: LinkRef,
        side: Side,
        queue: &mut Queue<Happening>,
    ) {
        let after = self.options.give_up_after;
        let way = self.links[link.place as usize].way_mut(side);
        if !way.giving_up {
            way.giving_up = true;
            queue.push(now + after, Happening::Net(Signal::GiveUp(link, side)));
        }
    }

    /// The time-out for stuck frames has expired.
    pub(super) fn give_up(
        &mut self,
        now: Instant,
        link: LinkRef,
        side: Side,
        queue: &mut Queue<Happening>,
    ) -> Option<(usize, Event)> {
        let found = self.link(link)?;
        let other = found.end(side.other()).state;
        let end = found.end(side);
        let sender = end.node;
        let receiver = found.end(side.other()).node;
        let node = end.node as usize;
        let connection = end.id;
        let state = end.state;
        let held = found.is_held(side);
        let way = found.way_mut(side);
        way.giving_up = false;
        let lost = way.cut <= way.sent && way.cut != u32::MAX;
        let stuck =
            lost || other == EndState::Closed || (held && self.obstacles.blocks(sender, receiver));
        if !stuck || state != EndState::Open {
            return None;
        }
        self.abort(now, link, side, queue);
        self.end(link, side);
        Some((node, Event::Closed { connection, reason: CloseReason::Broken }))
    }

    /// Delivers the next held-up frame or notice, and schedules the one after it.
    pub(super) fn release(
        &mut self,
        now: Instant,
        link: LinkRef,
        from: Side,
        queue: &mut Queue<Happening>,
    ) -> Option<(usize, Event)> {
        let found = self.link(link)?;
        let sender = found.end(from).node;
        let receiver = found.end(from.other()).node;
        found.way_mut(from).releasing = false;
        if self.obstacles.hold_up(sender, receiver) {
            return None;
        }
        let found = &mut self.links[link.place as usize];
        let next = found.next_held(from)?;
        let more = found.is_held(from);
        let way = found.way_mut(from);
        way.releasing = more;
        let cut = way.cut;
        if more {
            queue.push(now, Happening::Net(Signal::Release(link, from)));
        }
        match next {
            Held::Frame { number, .. } if number >= cut => None,
            Held::Frame { size, frame, .. } => self.take_in(now, link, from, size, frame, queue),
            Held::Notice(reason) => self.learn(link, from.other(), reason),
        }
    }

    /// The node closes its end.
    pub fn close(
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
            self.announce(now, link, side, reason, queue);
        } else {
            self.abort(now, link, side, queue);
        }
        self.end(link, side);
        true
    }

    /// Ends a connection abruptly: a part of the frames in flight is lost, then the other end is
    /// told.
    pub(super) fn abort(
        &mut self,
        now: Instant,
        link: LinkRef,
        side: Side,
        queue: &mut Queue<Happening>,
    ) {
        self.lose(link, side);
        self.announce(now, link, side, CloseReason::ClosedByPeer, queue);
    }

    /// Loses all, some or none of the frames in flight from `side`. The first ones survive.
    pub(super) fn lose(&mut self, link: LinkRef, side: Side) {
        let seed = self.seed;
        let found = &mut self.links[link.place as usize];
        let key = found.key;
        let way = found.way_mut(side);
        let number = draw(seed, Label::PrefixLoss, key, side as u64);
        let under_way = u64::from(way.sent.saturating_sub(way.arrived));
        let kept = match number % 3 {
            0 => under_way,
            1 => 0,
            _ => scale(number, under_way + 1),
        };
        way.cut = way.cut.min(way.arrived + kept as u32);
    }

    /// Tells the other end that the connection is over. The notice arrives after all frames.
    pub(super) fn announce(
        &mut self,
        now: Instant,
        link: LinkRef,
        side: Side,
        reason: CloseReason,
        queue: &mut Queue<Happening>,
    ) {
        let found = &self.links[link.place as usize];
        let from = found.end(side).node;
        let to = found.end(side.other()).node;
        if found.end(side.other()).state == EndState::Closed || to == u32::MAX {
            return;
        }
        let span = self.travel_time(link, from, to);
        let way = self.links[link.place as usize].way_mut(side);
        way.last_arrival = way.last_arrival.max(now + span);
        let at = way.last_arrival;
        queue.push(at, Happening::Net(Signal::Notice { link, from: side, reason }));
    }

    /// A notice that the connection is over reaches the other end, or a fault in front of it.
    pub(super) fn notice(
        &mut self,
        _now: Instant,
        link: LinkRef,
        from: Side,
        reason: CloseReason,
        _queue: &mut Queue<Happening>,
    ) -> Option<(usize, Event)> {
        let found = self.link(link)?;
        let sender = found.end(from).node;
        let receiver = found.end(from.other()).node;
        // An end learns of a stalled connection from its own system, without the network.
        let local = reason == CloseReason::Stalled;
        if found.way_mut(from).void && !local {
            return None;
        }
        let held = found.is_held(from);
        let obstacle = held || self.obstacles.hold_up(sender, receiver);
        if obstacle && !local {
            self.links[link.place as usize].hold(from, Held::Notice(reason));
            return None;
        }
        self.learn(link, from.other(), reason)
    }

    pub(super) fn learn(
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
            EndState::Dialling => {
                let error = partisan_proto::OpenError::Refused;
                Some((node, Event::OpenFailed { connection, error }))
            }
            EndState::Closed => None,
        }
    }
}
