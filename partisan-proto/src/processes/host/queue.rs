//! The FIFO queues of an actor's blocked effects, one for each destination.

use alloc::collections::VecDeque;

use bytes::Bytes;

use crate::interface::declaration::{is_library_handler, is_unreported_message};
use crate::interface::{ProcessAct, Server};
use crate::processes::Effect;
use crate::types::ordered::OrderedMap;
use crate::types::{ExitReason, Failure, Instant, NodeId, Serial, Target};
use crate::wire::{Destination, ReceiverId};

/// A payload below this size is copied when it is queued, because it may be a slice that keeps a
/// whole read buffer alive.
const COPY_THRESHOLD: usize = 64 << 10;

/// The queue position of a blocked effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[doc(hidden)]
#[doc(alias = "queue position")]
pub struct Place {
    pub(super) queue: QueueId,
    /// Increases with each queued effect of the actor, across all its queues.
    pub(super) position: u64,
}

/// Identifies a queue: a node, and a destination on that node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct QueueId(pub(super) NodeId, pub(super) Receiver);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Receiver {
    Inbox,
    Functions,
    Broadcasts,
    Process(Serial),
    Name(ReceiverId),
    /// A shared queue for all destinations on a peer, which drains after that peer's other queues.
    /// It keeps effects for a name and for a process ID in order, because only the peer knows
    /// whether they are the same process.
    All,
}

/// A number of effects or messages, and the bytes of their payloads.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Load {
    pub(super) count: usize,
    pub(super) bytes: usize,
}

/// The blocked effects of one actor.
#[derive(Debug, Default)]
pub(super) struct EffectQueues {
    effects: OrderedMap<Place, Effect>,
    loads: OrderedMap<QueueId, Load>,
    pub(super) total: Load,
    /// The calls and monitors among the effects, by their numbers, and when each call times out.
    numbered: OrderedMap<u64, (Place, Option<Instant>)>,
    deadlines: OrderedMap<(Instant, u64), Place>,
    /// The effects that have reached the head of their queue, but were not yet reported to the
    /// driver.
    pub(super) heads: VecDeque<Place>,
    pub(super) last_position: u64,
    /// The last copy of a payload. Equal messages for many destinations share it.
    last_copy: Bytes,
}

impl QueueId {
    /// The queue for an effect of a process on the node `local_node`. `None` if the effect is never
    /// queued.
    pub(super) fn of(
        effect: &Effect,
        local_node: NodeId,
        whereis: impl Fn(&str) -> Option<Serial>,
    ) -> Option<Self> {
        let for_destination = |node: NodeId, destination: &Destination| {
            let receiver = match destination {
                Destination::Inbox => Receiver::Inbox,
                Destination::Process(at) => Receiver::Process(at.serial),
                // A local process has one queue, whether it is addressed by name or by identifier.
                Destination::Name(_) => {
                    let local_name = destination.as_name().filter(|_| node == local_node);
                    match local_name.and_then(&whereis) {
                        Some(serial) => Receiver::Process(serial),
                        None => Receiver::Name(ReceiverId::of(destination)),
                    }
                }
            };
            Self(node, receiver)
        };
        let for_target = |target: &Target| for_destination(target.node(), &Destination::of(target));

        Some(match effect {
            Effect::Send(send) => for_destination(send.to, &send.destination),
            Effect::Broadcast(_) => Self(local_node, Receiver::Broadcasts),
            Effect::Act(act) => match act {
                // A local kill need not wait for earlier messages, because the process would never
                // read them.
                ProcessAct::Exit { target, reason: ExitReason::Kill }
                    if target.node() == local_node =>
                {
                    return None;
                }
                // A monitor with an alias is not queued, because later messages may refer to the
                // alias.
                ProcessAct::Monitor { target, alias: None, .. }
                | ProcessAct::Exit { target, .. }
                | ProcessAct::Call { server: Server::Process(target), .. } => for_target(target),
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

    /// The destination of the queue, if that is a process.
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

impl EffectQueues {
    /// Returns the queue that a new effect must join so that it does not overtake earlier ones.
    /// `None` if it can be attempted now.
    pub(super) fn queue_to_join(
        &self,
        queue: QueueId,
        effect: &Effect,
        local_node: NodeId,
    ) -> Option<QueueId> {
        let QueueId(node, receiver) = queue;
        // The lowest receiver of each kind, as bounds for range queries.
        let first_process = Receiver::Process(Serial(0));
        let first_name = Receiver::Name(ReceiverId(0));
        let has_queue_in =
            |from, to| self.loads.range(QueueId(node, from)..QueueId(node, to)).next().is_some();

        // A remote name and a remote process ID may denote the same process. If the other kind
        // has a queue, the effect joins the `All` queue, which waits for the node's other queues.
        let is_ambiguous = match receiver {
            _ if node == local_node || matches!(effect, Effect::Act(ProcessAct::Reply { .. })) => {
                false
            }
            Receiver::Process(_) => has_queue_in(first_name, Receiver::All),
            Receiver::Name(_) => has_queue_in(first_process, first_name),
            _ => false,
        };

        let all = QueueId(node, Receiver::All);
        if is_ambiguous || self.loads.contains_key(&all) {
            return Some(all);
        }
        self.loads.contains_key(&queue).then_some(queue)
    }

    /// How many of the effects are messages of the application.
    pub(super) fn messages(&self) -> u64 {
        self.effects.values().filter(|effect| is_message(effect)).count() as u64
    }

    pub(super) fn load(&self, queue: QueueId) -> Load {
        self.loads.get(&queue).copied().unwrap_or_default()
    }

    /// Appends a blocked effect to its queue.
    pub(super) fn push(&mut self, now: Instant, queue: QueueId, mut effect: Effect) {
        // Copy a small payload, so that it does not keep a larger shared buffer alive.
        if let Some(payload) = payload_of(&mut effect)
            && payload.len() < COPY_THRESHOLD
        {
            if self.last_copy != *payload {
                self.last_copy = Bytes::copy_from_slice(payload);
            }
            payload.clone_from(&self.last_copy);
        }

        self.last_position += 1;
        let place = Place { queue, position: self.last_position };
        // Calls and monitors are indexed, because they can be canceled while they wait.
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

        let load = self.loads.entry(queue).or_default();
        let bytes = bytes_of(&effect);
        load.add(bytes);
        self.total.add(bytes);
        // An `All` queue has no head until the node's other queues are empty.
        let QueueId(_, receiver) = queue;
        if load.count == 1 && receiver != Receiver::All {
            self.heads.push_back(place);
        }
        self.effects.insert(place, effect);
    }

    pub(super) fn get(&self, place: Place) -> Option<&Effect> {
        self.effects.get(&place)
    }

    /// Removes an effect. For a call, this reduces the timeout by the time spent in the queue.
    pub(super) fn remove(&mut self, now: Instant, place: Place) -> Option<Effect> {
        let queue = place.queue;
        let was_head = self.head(queue) == Some(place);
        let mut effect = self.effects.remove(&place)?;
        if let Some(number) = number_of(&effect)
            && let Some((_, Some(deadline))) = self.numbered.remove(&number)
            && let Effect::Act(ProcessAct::Call { timeout, .. }) = &mut effect
        {
            self.deadlines.remove(&(deadline, number));
            *timeout = Some(deadline.since(now));
        }

        self.total.remove(bytes_of(&effect));
        let load = self.loads.entry(queue).or_default();
        load.remove(bytes_of(&effect));

        // Find the queue that may have a new head. An emptied queue may unblock the `All` queue.
        let next = match load.count {
            0 => self.loads.remove(&queue).map(|_| QueueId(queue.0, Receiver::All)),
            _ => was_head.then_some(queue),
        };
        let head = next.and_then(|queue| self.head(queue));
        self.heads.extend(head);
        Some(effect)
    }

    /// The head of a queue. `None` for a [`Receiver::All`] queue while the node's other queues are
    /// not empty.
    pub(super) fn head(&self, queue: QueueId) -> Option<Place> {
        let QueueId(node, receiver) = queue;
        let others = QueueId(node, Receiver::Inbox)..queue;
        if receiver == Receiver::All && self.loads.range(others).next().is_some() {
            return None;
        }
        let (first, _) = self.effects.range(Place { queue, position: 0 }..).next()?;
        (first.queue == queue).then_some(*first)
    }

    /// Reports the head of each queue to the driver again.
    pub(super) fn renew_heads(&mut self) {
        self.heads = self.loads.keys().filter_map(|queue| self.head(*queue)).collect();
    }

    /// The queued calls and monitors.
    pub(super) fn calls(&self) -> impl Iterator<Item = &Effect> {
        self.numbered.values().filter_map(|(place, _)| self.get(*place))
    }

    pub(super) fn place_of(&self, number: u64) -> Option<Place> {
        self.numbered.get(&number).map(|(place, _)| *place)
    }

    /// The call that times out first: the time, its number and its queue position.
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

/// Whether an effect is a broadcast, or a message of the application. A call that is dropped fails instead.
pub(super) fn is_message(effect: &Effect) -> bool {
    let may_relay = true;
    match effect {
        Effect::Send(send) => is_unreported_message(&send.destination, &send.payload, may_relay),
        Effect::Broadcast(broadcast) => !is_library_handler(broadcast.handler),
        _ => false,
    }
}
