//! One step: a node handles an event, and the world performs the actions that the node requests.

use bytes::BytesMut;
use partisan_proto::connections::ConnectionInfo;
use partisan_proto::driver::process_host::HOST_TICKET;
use partisan_proto::interface::{QuestionId, Timer};
use partisan_proto::types::{Compression, ConnectionId, Serial, Ticket};
use partisan_proto::wire::{self, COMPRESS_FROM, Decoded, Frame};
use partisan_proto::{
    Action, ChannelOptions, Event, Instant, NodeId, Notification, Outbox, Signal,
};

use super::{Happening, Violation, ViolationKind, Wire, World};
use crate::draw::mix;
use crate::network::estimated_size;

/// The kind of event that a node handled, without its payload.
#[doc(alias = "event kind")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "each variant is the event with the same name")]
pub enum Happened {
    Start,
    Accepted(ConnectionId),
    Opened(ConnectionId),
    OpenFailed(ConnectionId),
    Received(ConnectionId),
    Secured(ConnectionId),
    Closed(ConnectionId),
    Congested(ConnectionId),
    Drained(ConnectionId),
    Command(Ticket),
    Answered(QuestionId),
    Process(Serial),
    /// Flow control: whether a receiver is full (`true`) or ready again, and the peer to notify.
    Flow(bool, NodeId),
    Reseeded,
    Wake,
}

impl Happened {
    fn of(event: &Event) -> Self {
        match event {
            Event::Accepted { connection } | Event::AcceptedFrom { connection, .. } => {
                Self::Accepted(*connection)
            }
            Event::Opened { connection } => Self::Opened(*connection),
            Event::OpenFailed { connection, .. } => Self::OpenFailed(*connection),
            Event::Received { connection, .. } | Event::Heard { connection } => {
                Self::Received(*connection)
            }
            Event::Secured { connection, .. } => Self::Secured(*connection),
            Event::Closed { connection, .. } => Self::Closed(*connection),
            Event::Congested { connection } => Self::Congested(*connection),
            Event::Drained { connection } | Event::Room { connection, .. } => {
                Self::Drained(*connection)
            }
            Event::Command { ticket, .. }
            | Event::SendFrom { ticket, .. }
            | Event::JoinSeed { ticket, .. }
            | Event::CancelJoin { ticket, .. } => Self::Command(*ticket),
            Event::Answered { id, .. } => Self::Answered(*id),
            Event::Process { process, .. } => Self::Process(*process),
            Event::ReceiverFull { node, .. } => Self::Flow(true, *node),
            Event::ReceiverReady { node, .. } => Self::Flow(false, *node),
            Event::Reseeded { .. } => Self::Reseeded,
            // A checker that must tell the other events from a timer reads `Step::told`.
            _ => Self::Wake,
        }
    }

    /// The event's contribution to the hash of a run: a tag in the low 4 bits, and its ID above.
    fn code(self) -> u64 {
        match self {
            Self::Start => 0,
            Self::Accepted(id) => 1 | id.as_u64() << 4,
            Self::Opened(id) => 2 | id.as_u64() << 4,
            Self::OpenFailed(id) => 3 | id.as_u64() << 4,
            Self::Received(id) => 4 | id.as_u64() << 4,
            Self::Closed(id) => 5 | id.as_u64() << 4,
            Self::Congested(id) => 6 | id.as_u64() << 4,
            Self::Drained(id) => 7 | id.as_u64() << 4,
            Self::Command(ticket) => 8 | ticket.0 << 4,
            Self::Wake => 9,
            Self::Answered(id) => 10 | id.0 << 4,
            Self::Process(serial) => 11 | serial.0 << 4,
            Self::Flow(full, node) => 12 | u64::from(full) << 4 | node.as_u64() << 5,
            Self::Reseeded => 13,
            Self::Secured(id) => 14 | id.as_u64() << 4,
        }
    }
}

/// What a checker sees: a node has handled an event, and its actions are not performed yet.
#[derive(Debug)]
pub struct Step<'a> {
    /// The time of the step.
    pub now: Instant,
    /// The number of the node.
    pub node: usize,
    /// The event that the node handled.
    pub happened: Happened,
    /// The full event, if it came from the application or a process.
    #[doc(alias = "event")]
    pub told: Option<&'a Event>,
    /// The actions that the node requests.
    pub actions: &'a [Action],
    /// The node's next wake-up time, and the timer that it is for.
    pub wake_at: Option<(Instant, Timer)>,
}

/// An action's contribution to the hash of a run.
fn code(action: &Action) -> u64 {
    // The low 4 bits identify the kind of action, and the higher bits hold its details.
    match action {
        Action::Open { connection, .. } => 1 | connection.as_u64() << 4,
        Action::Send { connection, .. } => 2 | connection.as_u64() << 4,
        Action::Close { connection, flush, .. } => {
            3 | u64::from(*flush) << 63 | connection.as_u64() << 4
        }
        Action::Deliver(delivery) => 4 | (delivery.payload.len() as u64) << 4,
        Action::Reply { ticket, result } => 5 | u64::from(result.is_ok()) << 63 | ticket.0 << 4,
        Action::Ask { id, .. } => 8 | id.0 << 4,
        Action::Persist(bytes) => 6 | (bytes.len() as u64) << 4,
        Action::Notify(_) => 7,
        Action::DeliverBroadcast(message) => 9 | message.id.sequence << 4,
        Action::Signal { process, signal } => 10 | process.0 << 4 | kind(signal) << 56,
        Action::Serve(request) => 11 | request.reply_to.request.number << 4,
        Action::End { process, .. } => 12 | process.0 << 4,
    }
}

const fn kind(signal: &Signal) -> u64 {
    match signal {
        Signal::Down { .. } => 1,
        Signal::NodeLost { .. } => 2,
        Signal::Exit { .. } => 3,
        Signal::NodeUp { .. } => 4,
        Signal::NodeDown { .. } => 5,
        Signal::Answer { .. } => 6,
        Signal::Timer { .. } => 7,
        Signal::Members { .. } => 8,
        _ => 0,
    }
}

/// Whether checkers get the whole event ([`Step::told`]).
const fn is_shown_to_checkers(event: &Event) -> bool {
    matches!(
        event,
        Event::Command { .. }
            | Event::Process { .. }
            | Event::Answered { .. }
            | Event::SendFrom { .. }
            | Event::JoinSeed { .. }
            | Event::CancelJoin { .. }
            | Event::DiscoveryStarted
            | Event::ContactsExpected { .. }
    )
}

impl World {
    /// Delivers an event to a node, through its interposers.
    pub(super) fn deliver(&mut self, number: usize, event: Event) {
        self.upgrade_dialed(number, &event);
        if !self.interposing {
            return self.handle_event(number, event);
        }
        if let Some(event) = self.intercept_received(number, event) {
            self.handle_event(number, event);
        }
    }

    /// Lets a node handle an event, bypassing its interposers. A paused node queues the event.
    pub(super) fn handle_event(&mut self, number: usize, event: Event) {
        let now = if self.driver_faults.is_none() { self.now } else { self.time_at(number) };
        let dialed_address = match event {
            Event::Opened { connection } => self.dialed_address(number, connection),
            _ => None,
        };
        let host = &mut self.hosts[number];
        if host.paused {
            host.env.backlog.push_back(event);
            return;
        }
        let Some(node) = host.node.as_mut() else {
            return;
        };

        let happened = Happened::of(&event);
        if let Some(trace) = &mut self.trace {
            trace.event(self.now, number, &event);
        }
        let visible_event =
            (!self.checkers.is_empty() && is_shown_to_checkers(&event)).then(|| event.clone());

        let mut out = self.out.take().unwrap_or_default();
        // The inline flag saves a cache miss on `env` for a node without processes.
        let processes = if host.has_processes { host.env.processes.as_mut() } else { None };
        match processes {
            Some(processes) => processes.host.handle(node, now, event, &mut out),
            None => node.handle(now, event, &mut out),
        }
        // This is part of the same step, because it causes no action.
        if let Some(event) = dialed_address {
            node.handle(now, event, &mut out);
        }
        self.finish_step(number, (happened, visible_event.as_ref()), &mut out);
        self.out = Some(out);

        if self.hosts[number].has_processes {
            self.poll_host(number);
        }
    }

    /// Hashes, traces, checks and performs what a node requested in a step.
    pub(super) fn finish_step(
        &mut self,
        number: usize,
        (happened, visible_event): (Happened, Option<&Event>),
        out: &mut Outbox,
    ) {
        let crash_downtime =
            if self.driver_faults.is_none() { None } else { self.apply_driver_faults(number, out) };

        self.events += 1;
        let mut hash = mix(self.hash ^ self.now.as_nanos());
        hash = mix(hash ^ (number as u64) << 40 ^ happened.code());
        for action in &out.actions {
            hash = mix(hash ^ code(action));
        }
        self.hash = hash;

        if let Some(trace) = &mut self.trace {
            for action in &out.actions {
                trace.action(self.now, number, action);
            }
        }
        if !self.checkers.is_empty() {
            self.check_step(number, (happened, visible_event), out);
        }

        for action in out.actions.drain(..) {
            self.perform(number, action);
        }
        match crash_downtime {
            None => self.reschedule(number, out.wake_at),
            Some(downtime) => self.crash_mid_step(number, downtime),
        }
    }

    fn check_step(
        &mut self,
        node: usize,
        (happened, visible_event): (Happened, Option<&Event>),
        out: &Outbox,
    ) {
        let now = self.now;
        let actions = &out.actions[..];
        let wake_at = out.wake_at;
        let step = Step { now, node, happened, told: visible_event, actions, wake_at };

        // The checkers are moved out, because each of them borrows the world.
        let mut checkers = std::mem::take(&mut self.checkers);
        let mut found = Vec::new();
        for checker in &mut checkers {
            checker.on_step(&step, self, &mut found);
        }
        self.checkers = checkers;
        self.violations.append(&mut found);
    }

    fn perform(&mut self, number: usize, action: Action) {
        let now = self.now;

        match action {
            Action::Open { connection, addresses, timeout } => {
                self.network.dial(now, number, connection, addresses, timeout, &mut self.queue);
            }
            Action::Send { connection, frame } => {
                self.upgrade_accepted(number, connection, &frame);
                self.send_out(number, connection, frame);
            }
            Action::Close { connection, flush, .. } => {
                self.network.close(now, number, connection, flush, &mut self.queue);
            }
            Action::Deliver(delivery) => self.on_delivery(number, delivery),
            Action::DeliverBroadcast(ref message) => {
                if self.options.record {
                    self.hosts[number].env.observed().broadcasts.push((now, message.clone()));
                }
                if self.hosts[number].has_processes {
                    self.give_to_host(number, action);
                }
            }
            Action::Reply { ticket: HOST_TICKET, .. }
            | Action::Signal { .. }
            | Action::Serve(_)
            | Action::End { .. } => self.give_to_host(number, action),
            Action::Reply { ticket, result } => {
                self.hosts[number].env.pending_leaves.retain(|leave| *leave != ticket);
                if self.options.record {
                    self.hosts[number].env.observed().replies.insert(ticket, result);
                }
            }
            Action::Ask { id, question } => self.on_question(number, id, &question),
            Action::Persist(bytes) => self.hosts[number].env.disk = Some(bytes),
            Action::Notify(notification) => {
                if self.hosts[number].has_processes
                    && let Notification::SubscribersMissed { .. } | Notification::BroadcastsWritable =
                        notification
                {
                    self.give_to_host(number, Action::Notify(notification.clone()));
                }

                self.hosts[number].env.knew_members |=
                    matches!(notification, Notification::MemberJoined { .. });
                if self.options.record {
                    self.hosts[number].env.observed().notifications.push((now, notification));
                }
            }
        }
    }

    pub(super) fn transmit(&mut self, number: usize, connection: ConnectionId, frame: Frame) {
        self.frames += 1;
        let (frame, size) = match self.options.wire {
            Wire::Typed => {
                let size = estimated_size(&frame);
                (frame, size)
            }
            Wire::Encoded => match self.codec_round_trip(number, connection, frame) {
                Ok(passed) => passed,
                Err(text) => {
                    let kind = ViolationKind::Codec;
                    return self.report(Violation::new(kind, self.now, Some(number), text));
                }
            },
        };
        let sent = self.network.send(self.now, number, connection, frame, size, &mut self.queue);
        // A node that was paused may send before it has handled the connection's `Closed` event.
        let is_pending_close = |event: &Event| matches!(event, Event::Closed { connection: ended, .. } if *ended == connection);
        if !sent && !self.hosts[number].env.backlog.iter().any(is_pending_close) {
            let text = format!("sends on {connection:?}, which is not open");
            self.report(Violation::new(ViolationKind::SendOnClosed, self.now, Some(number), text));
        }
    }

    /// Checks that a frame survives encoding and decoding. Returns it with its size on the wire.
    fn codec_round_trip(
        &mut self,
        number: usize,
        connection: ConnectionId,
        frame: Frame,
    ) -> Result<(Frame, u32), String> {
        self.buffer.clear();
        wire::encode(&frame, &mut self.buffer);
        let mut bytes = BytesMut::from(&self.buffer[..]);

        if frame.payload_frame_len() >= COMPRESS_FROM && self.compresses(number, connection) {
            let mut compressed = Vec::new();
            if wire::compress_frame(&self.buffer, &mut compressed) {
                bytes = BytesMut::from(&compressed[..]);
            }
        }

        let size = bytes.len() as u32;
        match wire::decode(&mut bytes, u32::MAX) {
            Ok(Decoded::Frame(decoded)) if bytes.is_empty() && decoded == frame => {
                Ok((decoded, size))
            }
            other => Err(format!("{frame:?} came back from the codec as {other:?}")),
        }
    }

    /// Whether a node compresses what it sends on a connection.
    fn compresses(&self, number: usize, connection: ConnectionId) -> bool {
        let host = &self.hosts[number];
        let channels = &host.env.config.channels;
        let is_uncompressed = |options: ChannelOptions| options.compression == Compression::None;
        let Some(node) = host.node.as_ref() else {
            return false;
        };
        // Avoid the search for the connection if no channel uses compression.
        if channels.iter().all(|(_, _, options)| is_uncompressed(options)) {
            return false;
        }
        let lanes = node.connections();
        let lane = lanes.iter().find(|one| one.connection == connection);
        let is_negotiated = |one: &ConnectionInfo| {
            let peer = node.routes().session(one.peer);
            peer.is_some_and(|peer| peer.compresses(channels, one.channel))
        };
        lane.is_some_and(is_negotiated)
    }

    /// Queues a wake-up for the node if it is earlier than the pending one, which it supersedes.
    fn reschedule(&mut self, number: usize, wake_at: Option<(Instant, Timer)>) {
        let host = &mut self.hosts[number];
        if let Some((at, _)) = wake_at
            && at < host.wake
        {
            host.wake = at;
            host.wake_generation = host.wake_generation.wrapping_add(1);
            let node = number as u32;
            let generation = host.wake_generation;
            self.queue.push(at, Happening::Wake { node, generation });
        }
    }
}
