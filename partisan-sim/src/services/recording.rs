//! What the nodes of a run said to each other: as text and as a picture.

use std::collections::{BTreeMap, VecDeque};
use std::fmt::Write;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::BytesMut;
use partisan_proto::Instant;
use partisan_proto::wire::{self, Decoded, Destination, Frame, ServerAt};
use partisan_tokio::{NetworkEvent, NodeId, NodeName, SimulatedNetwork};

use crate::picture::{Message, Picture, Seen, frame_name};

/// How many messages are kept: the last ones.
const MESSAGES: usize = 60;
/// The longest frame that is read.
const LONGEST: u32 = 1 << 30;
/// How many bytes of a payload are shown.
const SHOWN: usize = 12;

/// Records the last messages of applications, and the starts and ends of nodes.
#[derive(Debug, Default)]
pub(super) struct Recording {
    nodes: Vec<NodeName>,
    /// Starts (`false`) and ends (`true`) of nodes.
    lives: Vec<(NodeId, Duration, bool)>,
    messages: VecDeque<Said>,
    /// How many older messages were dropped.
    dropped: usize,
    directions: BTreeMap<u64, Direction>,
    /// Every frame, those of the protocol too. `None` unless runs are compared.
    frames: Option<Vec<SentFrame>>,
}

/// A frame, with enough of it to tell it from any other.
#[derive(Debug, PartialEq)]
struct SentFrame {
    from: NodeId,
    to: NodeId,
    sent: Duration,
    text: String,
    hash: u64,
}

#[derive(Debug)]
struct Said {
    from: NodeId,
    to: NodeId,
    sent: Duration,
    arrived: Option<Duration>,
    text: String,
}

/// One direction of a connection.
#[derive(Debug, Default)]
struct Direction {
    unread: BytesMut,
    sent: usize,
    received: usize,
    /// Where each message that is under way ends, and its number.
    under_way: VecDeque<(usize, usize)>,
    /// What follows cannot be decoded.
    is_broken: bool,
}

impl Recording {
    /// Begins to record. With `compares`, it keeps every frame for [`Recording::first_difference`].
    pub(super) fn of(network: &SimulatedNetwork, compares: bool) -> Arc<Mutex<Self>> {
        let frames = compares.then(Vec::new);
        let recording = Arc::new(Mutex::new(Self { frames, ..Self::default() }));
        let record = Arc::clone(&recording);
        network.observe(move |at, event| {
            record.lock().unwrap_or_else(|lock| lock.into_inner()).note(at, event);
        });
        recording
    }

    fn note(&mut self, at: Duration, event: NetworkEvent<'_>) {
        match event {
            NetworkEvent::Started(name) => {
                if !self.nodes.contains(name) {
                    self.nodes.push(name.clone());
                }
                self.lives.push((name.id(), at, false));
            }
            NetworkEvent::Stopped(name) => self.lives.push((name.id(), at, true)),
            NetworkEvent::Sent { direction, from, to, data } => {
                self.note_sent(at, direction, (from, to), data);
            }
            NetworkEvent::Received { direction, length } => {
                let direction = self.directions.entry(direction).or_default();
                direction.received += length;
                while let Some((end, number)) = direction.under_way.front().copied()
                    && end <= direction.received
                {
                    direction.under_way.pop_front();
                    let place = number.checked_sub(self.dropped);
                    if let Some(said) = place.and_then(|place| self.messages.get_mut(place)) {
                        said.arrived = Some(at);
                    }
                }
            }
            _ => {}
        }
    }

    fn note_sent(&mut self, at: Duration, number: u64, ends: (NodeId, NodeId), data: &[u8]) {
        let direction = self.directions.entry(number).or_default();
        direction.sent += data.len();
        if direction.is_broken {
            return;
        }
        direction.unread.extend_from_slice(data);
        loop {
            let frame = match wire::decode(&mut direction.unread, LONGEST) {
                Ok(Decoded::Frame(frame)) => frame,
                Ok(Decoded::Skipped) => continue,
                Ok(Decoded::Incomplete(_)) => return,
                Err(_) => {
                    direction.is_broken = true;
                    return;
                }
            };
            let (from, to) = ends;
            if let Some(frames) = &mut self.frames {
                let text = describe(&frame).unwrap_or_else(|| frame_name(&frame));
                let hash =
                    BuildHasherDefault::<DefaultHasher>::default().hash_one(format!("{frame:?}"));
                frames.push(SentFrame { from, to, sent: at, text, hash });
            }
            let Some(text) = describe(&frame) else { continue };
            let end = direction.sent - direction.unread.len();
            direction.under_way.push_back((end, self.dropped + self.messages.len()));
            self.messages.push_back(Said { from, to, sent: at, arrived: None, text });
            if self.messages.len() > MESSAGES {
                self.messages.pop_front();
                self.dropped += 1;
            }
        }
    }

    /// The names of the nodes, as short as they are different.
    fn labels(&self) -> Vec<String> {
        let part = |name: &NodeName| name.as_str().split('@').next().unwrap_or_default().to_owned();
        let mut short: Vec<String> = self.nodes.iter().map(part).collect();
        let labels = short.clone();
        short.sort_unstable();
        short.dedup();
        let are_different = short.len() == labels.len();
        if are_different { labels } else { self.nodes.iter().map(NodeName::to_string).collect() }
    }

    fn number(&self, node: NodeId) -> usize {
        self.nodes.iter().position(|name| name.id() == node).unwrap_or(self.nodes.len())
    }

    /// One line for each message.
    pub(super) fn conversation(&self) -> String {
        let (labels, mut text) = (self.labels(), String::new());
        let label = |node| labels.get(self.number(node)).map_or("?", |label| label);
        for Said { from, to, sent, arrived, text: what } in &self.messages {
            let (from, to, sent) = (label(*from), label(*to), sent.as_secs_f64());
            let end = arrived.map_or_else(
                || "never arrives".into(),
                |at| format!("arrives at {:.3}", at.as_secs_f64()),
            );
            // Writing to a string does not fail.
            let _ = writeln!(text, "{sent:>9.3}  {from} -> {to}: {what} ({end})");
        }
        text
    }

    /// When this run and another one first send different frames, and these frames in two lines.
    pub(super) fn first_difference(&self, other: &Self) -> Option<(Duration, String)> {
        let (own, others) = (self.frames.as_ref()?, other.frames.as_ref()?);
        let same = own.iter().zip(others).take_while(|(own, other)| own == other).count();
        let frames = [own.get(same), others.get(same)];
        let at = frames.iter().flatten().map(|frame| frame.sent).min()?;
        let [one, other] = [(self, frames[0]), (other, frames[1])].map(|(run, frame)| {
            let Some(SentFrame { from, to, sent, text, .. }) = frame else {
                return "nothing".into();
            };
            let labels = run.labels();
            let label = |node| labels.get(run.number(node)).map_or("?", |label| label);
            format!("{:.3}  {} -> {}: {text}", sent.as_secs_f64(), label(*from), label(*to))
        });
        let content = if one == other { ", with other content" } else { "" };
        Some((at, format!("  one run sends:   {one}\n  the other sends: {other}{content}")))
    }

    /// A space-time diagram.
    pub(super) fn picture(&self) -> Picture {
        let instant = |at: Duration| Instant::ZERO + at;
        let messages = self.messages.iter().map(|said| Message {
            from: self.number(said.from),
            sent: instant(said.sent),
            arrived: said.arrived.map(|at| (self.number(said.to), instant(at))),
            name: said.text.clone(),
        });
        let begin = self.messages.front().map_or(Duration::ZERO, |said| said.sent);
        let lives = self.lives.iter().filter(|(_, at, _)| *at >= begin);
        let lives = lives.map(|(node, at, ends)| (self.number(*node), instant(*at), *ends));
        let seen = Seen { messages: messages.collect(), lives: lives.collect() };
        seen.picture_of(&self.labels())
    }
}

/// A message of an application in some words. `None` for what the nodes say among themselves.
fn describe(frame: &Frame) -> Option<String> {
    let (to, payload) = match frame {
        Frame::App { destination, payload } => (destination_name(destination), payload),
        Frame::Relayed { payload, .. } => (String::new(), payload),
        Frame::Reliable { header, payload } => (destination_name(&header.destination), payload),
        Frame::Newest { header, payload } => (destination_name(&header.destination), payload),
        Frame::Reply { payload, .. } => (String::new(), payload),
        Frame::Request { header, payload } => match &header.to {
            ServerAt::Name(name) | ServerAt::Function(name) => (format!(" {name}"), payload),
            ServerAt::Process(_) => (String::new(), payload),
        },
        Frame::Broadcast(_) | Frame::Signal(_) => return Some(frame_name(frame)),
        _ => return None,
    };
    Some(format!("{}{to}{}", frame_name(frame), content(payload)))
}

fn destination_name(destination: &Destination) -> String {
    destination.as_name().map_or_else(String::new, |name| format!(" {name}"))
}

/// The beginning of a payload: as text if it is one, otherwise in hexadecimal.
fn content(payload: &[u8]) -> String {
    let shown = &payload[..payload.len().min(SHOWN)];
    let more = if payload.len() > SHOWN { "..." } else { "" };
    let is_text = |byte: &u8| byte.is_ascii_graphic() || *byte == b' ';
    match shown {
        [] => String::new(),
        [length, text @ ..] if !text.is_empty() && *length < 32 && text.iter().all(is_text) => {
            format!(" \"{}{more}\"", String::from_utf8_lossy(text))
        }
        bytes => {
            let bytes: Vec<_> = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
            format!(" [{}{more}]", bytes.join(" "))
        }
    }
}
