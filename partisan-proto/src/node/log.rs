//! Logs each event, timer and action of a node. Only kinds, sizes and identifiers appear, because
//! the contents may be payloads, proofs or seeds.

use core::fmt::Debug;

use super::parts::Parts;
use crate::interface::{Action, Context, Event, Notification, Signal, Timer};
use crate::types::log::{Variant, debug, trace};
use crate::types::{ConnectionId, NodeId, Serial};
use crate::wire::{ControlMessage, Frame};

const NODE: &str = "partisan_proto::node";
const PROCESSES: &str = "partisan_proto::processes";

/// What the log shows of an event, timer or action, besides its kind.
#[derive(Default)]
struct Summary<'a> {
    peer: Option<NodeId>,
    connection: Option<ConnectionId>,
    process: Option<Serial>,
    /// An enum, of which the variant is shown.
    detail: Option<&'a dyn Debug>,
    /// The length of the payload.
    bytes: Option<usize>,
}

/// Emits a summary. A macro, because the message of an event must be a literal.
macro_rules! trace_summary {
    ($parts:expr, $cx:expr, $message:literal, $kind:expr, $summary:expr) => {{
        let Summary { peer, connection, process, detail, bytes } = $summary;
        trace!(target: NODE, $cx, $message,
            kind = Variant($kind),
            detail = detail.map(Variant),
            peer = peer.or_else(|| $parts.transport.connections.peer_of(connection?)),
            connection = connection,
            process = process.map(|serial| serial.0),
            bytes = bytes,
        );
    }};
}

impl Parts<'_> {
    #[cold]
    #[inline(never)]
    pub(super) fn log_event(&self, cx: &Context<'_>, event: &Event) {
        self.refresh_names(cx);
        trace_summary!(self, cx, "event", event, Summary::of_event(event));
    }

    #[cold]
    #[inline(never)]
    pub(super) fn log_timer(&self, cx: &Context<'_>, timer: Timer) {
        self.refresh_names(cx);
        trace_summary!(self, cx, "timer", &timer, Summary::of_timer(&timer));
    }

    /// Logs the actions of a step, which begin at the index `first`.
    #[cold]
    #[inline(never)]
    pub(super) fn log_actions(&self, cx: &Context<'_>, first: usize) {
        for action in cx.actions.iter().skip(first) {
            log_process_decision(cx, action);
            trace_summary!(self, cx, "action", action, Summary::of_action(action));
        }
    }

    fn refresh_names(&self, cx: &Context<'_>) {
        if !cx.names.begin_refresh(cx.now) {
            return;
        }
        for member in self.transport.manager.members() {
            cx.names.insert(member.spec.name());
        }
        for session in cx.routes.sessions() {
            if let Some(peer) = self.transport.connections.peer(session.instance.node) {
                cx.names.insert(peer.spec.name());
            }
        }
    }
}

fn log_process_decision(cx: &Context<'_>, action: &Action) {
    match action {
        Action::Signal { process, signal: Signal::Down { number, target, reason, .. } } => {
            debug!(target: PROCESSES, cx, "monitor fired",
                process = process.0, monitor = *number, peer = target.node(), reason = *reason);
        }
        Action::Signal { process, signal: Signal::NodeLost { number, node, reason } } => {
            debug!(target: PROCESSES, cx, "node monitor fired",
                process = process.0, monitor = *number, peer = *node, reason = *reason);
        }
        Action::Signal { process, signal: Signal::Exit { from, reason } } => {
            debug!(target: PROCESSES, cx, "exit signal trapped",
                process = process.0, peer = from.node, reason = *reason);
        }
        Action::End { process, reason } => {
            debug!(target: PROCESSES, cx, "process terminated", process = process.0, reason = *reason);
        }
        _ => {}
    }
}

impl<'a> Summary<'a> {
    fn of_event(event: &'a Event) -> Self {
        match event {
            Event::Received { connection, frame } => Self::of_frame(*connection, frame),
            Event::OpenFailed { connection, error } => Self::of_connection(*connection).with(error),
            Event::Closed { connection, reason } => Self::of_connection(*connection).with(reason),
            Event::Accepted { connection }
            | Event::AcceptedFrom { connection, .. }
            | Event::Opened { connection }
            | Event::DialedAddress { connection, .. }
            | Event::Secured { connection, .. }
            | Event::Heard { connection }
            | Event::Congested { connection }
            | Event::Drained { connection }
            | Event::Room { connection, .. } => Self::of_connection(*connection),

            Event::ReceiverFull { node, .. }
            | Event::ReceiverReady { node, .. }
            | Event::SessionWanted { node }
            | Event::SessionPreferred { node } => Self::of_peer(*node),
            Event::Process { process, act } => Self::of_process(*process).with(act),
            Event::Command { command, .. } => Self::default().with(command),
            Event::Answered { response, .. } => Self::default().with(response),
            Event::JoinSeed { command, .. } => Self::default().with(command),
            Event::SendFrom { sender, send, .. } => {
                Self::of_peer(send.to).with(sender).sized(&send.payload)
            }
            Event::SendAbandoned { process, to, .. } => {
                Self { peer: Some(*to), ..Self::of_process(*process) }
            }
            Event::SubscriberState { state, .. } => Self::default().with(state),

            Event::Reseeded { .. }
            | Event::Wake
            | Event::MailboxOpened { .. }
            | Event::Subscribed { .. }
            | Event::FunctionRegistered { .. }
            | Event::StartupFinished
            | Event::ProcessesStopping
            | Event::ServingStopped
            | Event::CancelJoin { .. }
            | Event::DiscoveryStarted
            | Event::ContactsExpected { .. } => Self::default(),
        }
    }

    fn of_timer(timer: &'a Timer) -> Self {
        match timer {
            Timer::EndHandshake(id) | Timer::KeepAlive(id) | Timer::Flush(id) => {
                Self::of_connection(*id)
            }
            Timer::Dial(node, ..)
            | Timer::EndGoodbye(node)
            | Timer::Peer(node)
            | Timer::Retransmit(node)
            | Timer::Acknowledge(node)
            | Timer::Ordered(node)
            | Timer::OnDemand(node) => Self::of_peer(*node),
            Timer::Process(timer) => Self::of_process(timer.owner),
            Timer::Broadcast(timer) => Self::default().with(timer),
            _ => Self::default(),
        }
    }

    fn of_action(action: &'a Action) -> Self {
        match action {
            Action::Open { connection, .. } => Self::of_connection(*connection),
            Action::Send { connection, frame } => Self::of_frame(*connection, frame),
            Action::Close { connection, reason, .. } => {
                Self::of_connection(*connection).with(reason)
            }

            Action::Deliver(message) => Self::of_peer(message.from).sized(&message.payload),
            Action::DeliverBroadcast(message) => {
                Self::of_peer(message.id.origin.node).sized(&message.payload)
            }
            Action::Serve(request) => Self::default().sized(&request.payload),
            Action::Signal { process, signal } => Self::of_process(*process).with(signal),
            Action::End { process, .. } => Self::of_process(*process),

            Action::Reply { result: Ok(answer), .. } => Self::default().with(answer),
            Action::Reply { result: Err(error), .. } => Self::default().with(error),
            Action::Persist(snapshot) => Self::default().sized(snapshot),
            Action::Ask { question, .. } => Self::default().with(question),
            Action::Notify(notification) => {
                Self { peer: subject(notification), ..Self::default() }.with(notification)
            }
        }
    }

    fn of_frame(connection: ConnectionId, frame: &'a Frame) -> Self {
        let summary = Self::of_connection(connection).with(frame);
        match frame {
            Frame::Control(message) => summary.with(innermost(message)),
            Frame::Signal(message) => summary.with(message),
            Frame::Broadcast(message) => summary.sized(&message.payload),
            Frame::App { payload, .. }
            | Frame::Relayed { payload, .. }
            | Frame::Reliable { payload, .. }
            | Frame::Newest { payload, .. }
            | Frame::Request { payload, .. }
            | Frame::Reply { payload, .. } => summary.sized(payload),
            Frame::Hello(_) | Frame::Refuse(_) => summary,
        }
    }

    fn of_connection(connection: ConnectionId) -> Self {
        Self { connection: Some(connection), ..Self::default() }
    }

    fn of_peer(peer: NodeId) -> Self {
        Self { peer: Some(peer), ..Self::default() }
    }

    fn of_process(process: Serial) -> Self {
        Self { process: Some(process), ..Self::default() }
    }

    fn with(self, detail: &'a dyn Debug) -> Self {
        Self { detail: Some(detail), ..self }
    }

    fn sized(self, payload: &[u8]) -> Self {
        Self { bytes: Some(payload.len()), ..self }
    }
}

/// The peer that a notification is about.
fn subject(notification: &Notification) -> Option<NodeId> {
    match notification {
        Notification::MemberJoined { spec, .. } => Some(spec.id()),
        Notification::NodeUp { instance, .. }
        | Notification::NodeDown { instance, .. }
        | Notification::NeighborUp { instance }
        | Notification::PeerSuspected { instance, .. }
        | Notification::PeerTrusted { instance } => Some(instance.node),
        Notification::MemberLeft { node }
        | Notification::MemberForgotten { node }
        | Notification::NeighborDown { node }
        | Notification::ChannelUp { node, .. }
        | Notification::ChannelDown { node, .. }
        | Notification::FullyConnected { node }
        | Notification::PeerDiscovery { node, .. }
        | Notification::Unreachable { node, .. } => Some(*node),
        Notification::DialFailed { node, .. }
        | Notification::PeerRefused { node, .. }
        | Notification::PeerMisbehaved { node, .. } => *node,
        _ => None,
    }
}

/// The enum whose variant says most about a message: `Shuffle` instead of `HyParView`.
fn innermost(message: &ControlMessage) -> &dyn Debug {
    match message {
        ControlMessage::HyParView(inner) => inner,
        ControlMessage::Scamp(inner) => inner,
        ControlMessage::Star(inner) => inner,
        ControlMessage::Plumtree(inner) => inner,
        ControlMessage::Process(inner) => inner,
        ControlMessage::Flow(inner) => inner,
        ControlMessage::OnDemand(inner) => inner,
        _ => message,
    }
}
