//! A trace of a run: one readable line for each event and action.

use std::collections::VecDeque;
use std::fmt::Write;

use partisan_proto::wire::{ControlMessage, Frame};
use partisan_proto::{Action, Event, Instant, Notification};

use super::filter::{Filter, Kind, Row};
use super::naming::NodeNames;

/// Formats a message of a custom manager. Returns `None` for any other message.
pub(crate) type ShowMessage = fn(&ControlMessage) -> Option<String>;

/// The prefix, after the `**` marker, of lines that record an operator intervention.
pub(crate) const INTERVENTION_PREFIX: &str = "the operator ";

/// The number of lines that are retained for a report to select from.
const MAX_REPORTED: usize = 1 << 18;

/// A ring buffer with the last trace lines of a run.
#[derive(Debug)]
pub struct Trace {
    lines: VecDeque<(Kind, String)>,
    max_lines: usize,
    /// Records only this node, if set.
    node: Option<usize>,
    /// `None` records every line.
    filter: Option<Filter>,
    /// The number of lines dropped because the buffer was full.
    dropped: usize,
    has_ended: bool,
    pub(crate) show_message: Option<ShowMessage>,
}

impl Trace {
    /// Keeps the last `max_lines` lines, of one node or of all.
    #[must_use]
    pub const fn new(max_lines: usize, node: Option<usize>) -> Self {
        Self {
            lines: VecDeque::new(),
            max_lines,
            node,
            filter: None,
            dropped: 0,
            has_ended: false,
            show_message: None,
        }
    }

    /// Keeps the lines from which [`Trace::report`] chooses `count`.
    pub(crate) fn for_report(count: usize, node: Option<usize>, filter: Filter) -> Self {
        Self { filter: Some(filter), ..Self::new(count.max(MAX_REPORTED), node) }
    }

    /// Ends the trace of a report, because its last lines must show what led to the violation.
    pub(crate) const fn on_violation(&mut self) {
        self.has_ended = self.filter.is_some();
    }

    /// The recorded lines, oldest first.
    pub fn lines(&self) -> impl Iterator<Item = &str> {
        self.lines.iter().map(|(_, line)| line.as_str())
    }

    /// The lines that the filter selects, with the names of nodes in place of their identifiers.
    pub(crate) fn report(
        &self,
        count: usize,
        has_excerpts: bool,
        names: &NodeNames,
    ) -> Vec<String> {
        let filter = self.filter.clone().unwrap_or_default();
        let matching = self.lines.iter().filter(|(_, line)| filter.has_text(|| names.apply(line)));
        let (kinds, lines): (Vec<_>, Vec<_>) = matching.map(|(kind, line)| (*kind, line)).unzip();
        let show = |row| match row {
            Row::Event(at) => names.apply(lines[at]),
            Row::Gap(count) => Row::gap(count),
        };
        let when = if filter.shows_first() { "later" } else { "earlier" };
        let notice = (self.dropped > 0)
            .then(|| format!("{} {when} events are not searched; narrow the filter", self.dropped));
        notice
            .into_iter()
            .chain(filter.select(&kinds, count, has_excerpts).into_iter().map(show))
            .collect()
    }

    fn add(
        &mut self,
        now: Instant,
        node: Option<usize>,
        kind: Kind,
        text: impl FnOnce(&Self) -> String,
    ) {
        let passes = |filter: &Filter| {
            filter.has_time_and_kind(now.since(Instant::ZERO), kind) && filter.has_node(node)
        };
        let is_of_other = self.node.is_some() && node.is_some() && self.node != node;
        if self.has_ended || is_of_other || !self.filter.as_ref().is_none_or(passes) {
            return;
        }

        if self.lines.len() >= self.max_lines {
            self.dropped += 1;
            // Keep the oldest lines if the report shows the first events, and else the newest.
            if self.filter.as_ref().is_some_and(Filter::shows_first) {
                return;
            }
            self.lines.pop_front();
        }

        let mut line = format!("{now} ");
        match node {
            // Writing to a string cannot fail.
            Some(node) => _ = write!(line, "node {node:<3} "),
            None => line.push_str("         "),
        }
        // Truncate long `Debug` output.
        line.extend(text(self).chars().take(243));
        self.lines.push_back((kind, line));
    }

    /// Records that a node handles an event.
    pub fn event(&mut self, now: Instant, node: usize, event: &Event) {
        let kind = match event {
            Event::Received { frame, .. } => kind_of(frame),
            Event::Wake | Event::Heard { .. } => Kind::Timer,
            Event::Command { .. }
            | Event::Process { .. }
            | Event::SendFrom { .. }
            | Event::JoinSeed { .. }
            | Event::CancelJoin { .. } => Kind::Call,
            _ => Kind::Library,
        };
        self.add(now, Some(node), kind, |trace| match event {
            Event::Received { connection, frame } => {
                format!("<- {connection:?} {}", trace.show(frame))
            }
            other => format!("<- {other:?}"),
        });
    }

    /// Records that a node requests an action.
    pub fn action(&mut self, now: Instant, node: usize, action: &Action) {
        use Notification::{ChannelDown, ChannelUp, FullyConnected};
        let kind = match action {
            Action::Send { frame, .. } => kind_of(frame),
            // These are not `Change` events, because they only echo a session's start or end.
            Action::Notify(ChannelUp { .. } | ChannelDown { .. } | FullyConnected { .. }) => {
                Kind::Library
            }
            Action::Notify(_) | Action::End { .. } => Kind::Change,
            Action::Deliver(_) | Action::DeliverBroadcast(_) | Action::Signal { .. } => {
                Kind::Message
            }
            Action::Serve(_) => Kind::Call,
            Action::Reply { .. } => Kind::Reply,
            _ => Kind::Library,
        };

        self.add(now, Some(node), kind, |trace| match action {
            Action::Send { connection, frame } => {
                format!("-> send {connection:?} {}", trace.show(frame))
            }
            Action::Ask { id, question } => format!("-> ask {} {question:?}", id.0),
            Action::Persist(bytes) => format!("-> persist {} bytes", bytes.len()),
            other => format!("-> {other:?}"),
        });
    }

    /// Records anything else, for example a crash.
    pub fn note(&mut self, now: Instant, node: Option<usize>, text: &str) {
        self.add(now, node, Kind::Note, |_| format!("** {text}"));
    }

    /// Records that a scheduled fault is injected or healed.
    pub(crate) fn fault(&mut self, now: Instant, text: &str) {
        self.add(now, None, Kind::Fault, |_| format!("** {text}"));
    }

    fn show(&self, frame: &Frame) -> String {
        let Frame::Control(message @ ControlMessage::Custom(custom)) = frame else {
            return show(frame);
        };
        let name = String::from_utf8_lossy(&custom.name);
        match self.show_message.and_then(|show| show(message)) {
            Some(text) => format!("{name}: {text}"),
            None => format!("{name}: {:02x?}", &custom.content[..]),
        }
    }
}

fn kind_of(frame: &Frame) -> Kind {
    match frame {
        Frame::Control(ControlMessage::Ping { .. } | ControlMessage::Pong { .. }) => Kind::Ping,
        Frame::Request { .. } => Kind::Call,
        Frame::Reply { .. } => Kind::Reply,
        _ if frame.has_payload() => Kind::Message,
        _ => Kind::Library,
    }
}

fn show(frame: &Frame) -> String {
    match frame {
        Frame::App { payload, .. } => format!("App({} bytes)", payload.len()),
        Frame::Relayed { header, payload } => format!(
            "Relayed({:?} #{} to {:?}, ttl {}, {} bytes)",
            header.id.origin,
            header.id.sequence,
            header.target,
            header.ttl,
            payload.len()
        ),
        Frame::Control(message) => format!("{message:?}"),
        Frame::Signal(message) => format!("Signal({message:?})"),
        Frame::Reliable { header, payload } => {
            format!("Reliable({header:?}, {} bytes)", payload.len())
        }
        Frame::Newest { header, payload } => {
            format!("Newest({header:?}, {} bytes)", payload.len())
        }
        Frame::Request { header, payload } => {
            let mut header = header.clone();
            // The timeout is encoded in the request ID. Strip it, to show the original ID.
            header.take_timeout();
            format!("Request({header:?}, {} bytes)", payload.len())
        }
        Frame::Reply { header, payload } => format!("Reply({header:?}, {} bytes)", payload.len()),
        Frame::Hello(hello) => format!(
            "Hello({} incarnation {} for {:?} channel {} lane {} epoch {})",
            hello.name, hello.incarnation, hello.expected, hello.channel, hello.lane, hello.epoch.0
        ),
        Frame::Refuse(refuse) => format!("{refuse:?}"),
        Frame::Broadcast(message) => format!(
            "Broadcast({} {}{} hops {} own {} {} bytes)",
            message.id,
            message.handler,
            if message.key.is_empty() { String::new() } else { format!(" key {:?}", message.key) },
            message.hops,
            message.own,
            message.payload.len()
        ),
    }
}
