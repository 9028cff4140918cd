//! The lines in which effects wait: one for each destination.

use alloc::collections::VecDeque;

use bytes::Bytes;

use crate::interface::{ProcessAct, Server};
use crate::processes::Effect;
use crate::types::ordered::OrderedMap;
use crate::types::{ExitReason, Failure, Instant, NodeId, Serial, Target};
use crate::wire::{Destination, ReceiverId};

/// A shorter payload is copied when it begins to wait. It may be a slice that keeps a whole read buffer.
const COPIED_BELOW: usize = 64 << 10;

/// The place of an effect that waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[cfg_attr(not(api_check), doc(hidden))]
pub struct Place {
    pub(super) line: Line,
    /// Grows with each effect of the actor, whatever its line.
    pub(super) position: u64,
}

/// A node, and a destination there.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Line(pub(super) NodeId, pub(super) Receiver);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Receiver {
    Inbox,
    Functions,
    Broadcasts,
    Process(Serial),
    Name(ReceiverId),
    /// All destinations of a peer, behind its other lines. Only the peer knows whether a name and
    /// an identifier are the same process, so they must keep their order.
    All,
}

/// A number of effects or messages, and the bytes of their payloads.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Load {
    pub(super) count: usize,
    pub(super) bytes: usize,
}

/// The effects that wait.
#[derive(Debug, Default)]
pub(super) struct Lines {
    effects: OrderedMap<Place, Effect>,
    loads: OrderedMap<Line, Load>,
    pub(super) total: Load,
    /// The calls and monitors among the effects, by their numbers, and when each call times out.
    numbered: OrderedMap<u64, (Place, Option<Instant>)>,
    deadlines: OrderedMap<(Instant, u64), Place>,
    /// The effects that have become the first of their line, and that the driver does not know yet.
    pub(super) heads: VecDeque<Place>,
    pub(super) last_position: u64,
    /// The last copy of a payload. Equal messages for many destinations share it.
    last_copy: Bytes,
}

impl Line {
    /// The line of an effect of a process on the node `here`. `None` if the effect never waits.
    pub(super) fn of(
        effect: &Effect,
        here: NodeId,
        whereis: impl Fn(&str) -> Option<Serial>,
    ) -> Option<Self> {
        let to = |node: NodeId, destination: &Destination| {
            let named = || whereis(destination.as_name().filter(|_| node == here)?);
            let receiver = match destination {
                Destination::Inbox => Receiver::Inbox,
                Destination::Process(at) => Receiver::Process(at.serial),
                Destination::Name(_) => named()
                    .map_or_else(|| Receiver::Name(ReceiverId::of(destination)), Receiver::Process),
            };
            Self(node, receiver)
        };
        let of = |target: &Target| to(target.node(), &Destination::of(target));
        Some(match effect {
            Effect::Send(send) => to(send.to, &send.destination),
            Effect::Broadcast(_) => Self(here, Receiver::Broadcasts),
            Effect::Act(act) => match act {
                // A killed process reads no message, whichever came first.
                ProcessAct::Exit { target, reason: ExitReason::Kill } if target.node() == here => {
                    return None;
                }
                // A monitor with an alias goes at once, since later messages may name the alias.
                ProcessAct::Monitor { target, alias: None, .. }
                | ProcessAct::Exit { target, .. }
                | ProcessAct::Call { server: Server::Process(target), .. } => of(target),
                ProcessAct::Call { server, .. } => Self(server.node(), Receiver::Functions),
                ProcessAct::Link(other) | ProcessAct::Unlink(other) => {
                    Self(other.node, Receiver::Process(other.serial))
                }
                ProcessAct::Reply { reply_to, .. } => {
                    Self(reply_to.node, Receiver::Process(reply_to.request.owner))
                }
                _ => return None,
            },
            _ => return None,
        })
    }

    /// The process at the end of the line.
    pub(super) const fn process(self) -> Option<Serial> {
        match self.1 {
            Receiver::Process(process) => Some(process),
            _ => None,
        }
    }
}

impl Load {
    pub(super) const fn add(&mut self, bytes: usize) {
        self.count += 1;
        self.bytes = self.bytes.saturating_add(bytes);
    }

    pub(super) const fn remove(&mut self, bytes: usize) {
        self.count = self.count.saturating_sub(1);
        self.bytes = self.bytes.saturating_sub(bytes);
    }
}

impl Lines {
    /// The line in which an effect for this destination must wait, if earlier ones are in its way.
    pub(super) fn ahead_of(&self, line: Line, effect: &Effect, here: NodeId) -> Option<Line> {
        let Line(node, receiver) = line;
        let processes = Receiver::Process(Serial(0));
        let names = Receiver::Name(ReceiverId(0));
        let has = |from, to| self.loads.range(Line(node, from)..Line(node, to)).next().is_some();
        let is_ambiguous = match receiver {
            _ if node == here || matches!(effect, Effect::Act(ProcessAct::Reply { .. })) => false,
            Receiver::Process(_) => has(names, Receiver::All),
            Receiver::Name(_) => has(processes, names),
            _ => false,
        };
        let all = Line(node, Receiver::All);
        if is_ambiguous || self.loads.contains_key(&all) {
            return Some(all);
        }
        self.loads.contains_key(&line).then_some(line)
    }

    pub(super) fn load(&self, line: Line) -> Load {
        self.loads.get(&line).copied().unwrap_or_default()
    }

    pub(super) fn push(&mut self, now: Instant, line: Line, mut effect: Effect) {
        if let Some(payload) = payload_of(&mut effect).filter(|it| it.len() < COPIED_BELOW) {
            if self.last_copy != *payload {
                self.last_copy = Bytes::copy_from_slice(payload);
            }
            payload.clone_from(&self.last_copy);
        }
        self.last_position += 1;
        let place = Place { line, position: self.last_position };
        if let Some(number) = number_of(&effect) {
            let deadline = match &effect {
                Effect::Act(ProcessAct::Call { timeout, .. }) => timeout.map(|span| now + span),
                _ => None,
            };
            self.numbered.insert(number, (place, deadline));
            if let Some(deadline) = deadline {
                self.deadlines.insert((deadline, number), place);
            }
        }
        let load = self.loads.entry(line).or_default();
        let bytes = bytes_of(&effect);
        load.add(bytes);
        self.total.add(bytes);
        if load.count == 1 && line.1 != Receiver::All {
            self.heads.push_back(place);
        }
        self.effects.insert(place, effect);
    }

    pub(super) fn get(&self, place: Place) -> Option<&Effect> {
        self.effects.get(&place)
    }

    /// Removes an effect. The timeout of a call is what is left of it.
    pub(super) fn remove(&mut self, now: Instant, place: Place) -> Option<Effect> {
        let line = place.line;
        let was_head = self.head(line) == Some(place);
        let mut effect = self.effects.remove(&place)?;
        if let Some(number) = number_of(&effect)
            && let Some((_, Some(deadline))) = self.numbered.remove(&number)
            && let Effect::Act(ProcessAct::Call { timeout, .. }) = &mut effect
        {
            self.deadlines.remove(&(deadline, number));
            *timeout = Some(deadline.since(now));
        }
        self.total.remove(bytes_of(&effect));
        let load = self.loads.entry(line).or_default();
        load.remove(bytes_of(&effect));
        let next = match load.count {
            0 => self.loads.remove(&line).map(|_| Line(line.0, Receiver::All)),
            _ => was_head.then_some(line),
        };
        let head = next.and_then(|line| self.head(line));
        self.heads.extend(head);
        Some(effect)
    }

    /// The first effect of a line, unless it waits for other lines.
    fn head(&self, line: Line) -> Option<Place> {
        let others = Line(line.0, Receiver::Inbox)..line;
        if line.1 == Receiver::All && self.loads.range(others).next().is_some() {
            return None;
        }
        let (first, _) = self.effects.range(Place { line, position: 0 }..).next()?;
        (first.line == line).then_some(*first)
    }

    pub(super) fn place_of(&self, number: u64) -> Option<Place> {
        self.numbered.get(&number).map(|(place, _)| *place)
    }

    /// The call that times out first: the time, its number and its place.
    pub(super) fn first_deadline(&self) -> Option<(Instant, u64, Place)> {
        self.deadlines.iter().next().map(|((at, number), place)| (*at, *number, *place))
    }
}

const fn number_of(effect: &Effect) -> Option<u64> {
    match effect {
        Effect::Act(ProcessAct::Call { number, .. } | ProcessAct::Monitor { number, .. }) => {
            Some(*number)
        }
        _ => None,
    }
}

const fn payload_of(effect: &mut Effect) -> Option<&mut Bytes> {
    match effect {
        Effect::Send(send) => Some(&mut send.payload),
        Effect::Broadcast(broadcast) => Some(&mut broadcast.payload),
        Effect::Act(
            ProcessAct::Call { payload, .. } | ProcessAct::Reply { result: Ok(payload), .. },
        ) => Some(payload),
        _ => None,
    }
}

fn bytes_of(effect: &Effect) -> usize {
    match effect {
        Effect::Send(send) => send.payload.len(),
        Effect::Broadcast(broadcast) => broadcast.key.len() + broadcast.payload.len(),
        Effect::Act(
            ProcessAct::Call { payload, .. } | ProcessAct::Reply { result: Ok(payload), .. },
        ) => payload.len(),
        Effect::Act(
            ProcessAct::Exit { reason, .. }
            | ProcessAct::Reply { result: Err(Failure::Exited(reason)), .. },
        ) => reason.payload_len(),
        Effect::Act(ProcessAct::Reply { result: Err(Failure::Thrown(thrown)), .. }) => {
            thrown.as_bytes().len()
        }
        _ => 0,
    }
}
