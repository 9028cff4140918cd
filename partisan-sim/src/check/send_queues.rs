//! Checks that nodes respect the backpressure of their connections.

use partisan_proto::internals::types::ordered::{OrderedMap, OrderedSet};
use partisan_proto::types::ConnectionId;
use partisan_proto::wire::Frame;
use partisan_proto::{Action, Config, Instant, NodeId};

use super::overdrafts::Overdrafts;
use super::{Checker, Violation, ViolationKind};
use crate::world::{Happened, Step, World};

/// The bytes that a cached broadcast counts in addition to its payload.
const MESSAGE_OVERHEAD: u64 = 256;

/// A node sends no application messages on a connection whose send queue is full.
#[derive(Debug, Default)]
pub(crate) struct SendQueues {
    /// The connections with a full send queue, by node.
    congested: OrderedSet<(usize, ConnectionId)>,
    /// By node, for those that have had a process or a congested connection.
    overdrafts: OrderedMap<usize, Overdrafts>,
}

impl SendQueues {
    /// Returns a congested connection on which the node `me` has sent, if any. These frames are exempt:
    ///
    /// - Process signals, because they must never be dropped.
    /// - The broadcasts that a node hands over as it closes the connection, because it cannot wait for
    ///   the queue to drain, up to [`max_handover_bytes`].
    /// - The messages of timers and of crashed actors, within the bounds of [`Overdrafts`].
    fn congested_send(
        &mut self,
        step: &Step<'_>,
        me: NodeId,
        config: &Config,
    ) -> Option<ConnectionId> {
        match step.happened {
            Happened::Congested(connection) => _ = self.congested.insert((step.node, connection)),
            Happened::Drained(connection) | Happened::Closed(connection) => {
                self.congested.remove(&(step.node, connection));
            }
            _ => {}
        }
        let overdrafts = match step.happened {
            Happened::Process(_) | Happened::Congested(_) => {
                self.overdrafts.entry(step.node).or_default()
            }
            _ => self.overdrafts.get_mut(&step.node)?,
        };
        let mut flooded = overdrafts.take_flooded(step.now);
        overdrafts.on_step(step, me);

        let is_closed = |id: &ConnectionId| {
            let closes = |action: &Action| matches!(action, Action::Close { connection, flush: true, .. } if connection == id);
            step.actions.iter().any(closes)
        };
        let mut handed_over = 0;
        for action in step.actions {
            let congested = match action {
                Action::Send { connection, frame } if frame.has_payload() => {
                    Some(*connection).filter(|id| self.congested.contains(&(step.node, *id)))
                }
                _ => None,
            };
            let is_exempt = match action {
                Action::Send { frame: Frame::Signal(_), .. } => true,
                Action::Send { connection, frame: Frame::Broadcast(message) }
                    if is_closed(connection) && handed_over < max_handover_bytes(config) =>
                {
                    handed_over += MESSAGE_OVERHEAD + message.payload.len() as u64;
                    true
                }
                _ => overdrafts.on_action(step, action, congested.is_some()),
            };
            if !is_exempt {
                flooded = flooded.or(congested);
            }
        }
        overdrafts.after_step(step);
        flooded
    }
}

impl Checker for SendQueues {
    fn on_step(&mut self, step: &Step<'_>, world: &World, found: &mut Vec<Violation>) {
        let host = &world.hosts()[step.node];
        let Some(node) = &host.node else { return };
        let flooded = self.congested_send(step, node.spec().id(), &host.env.config);
        found.extend(flooded.map(|connection| violation(step.now, step.node, connection)));
    }

    fn on_crash(&mut self, _: &World, node: usize) {
        self.congested.retain(|(of, _)| *of != node);
        self.overdrafts.remove(&node);
    }

    fn at_end(&mut self, world: &World, found: &mut Vec<Violation>) {
        for (node, overdrafts) in self.overdrafts.iter_mut() {
            let flooded = overdrafts.take_flooded(Instant::FAR_FUTURE);
            found.extend(flooded.map(|connection| violation(world.now(), *node, connection)));
        }
    }
}

fn violation(now: Instant, node: usize, connection: ConnectionId) -> Violation {
    let text = format!("sends a message on {connection:?}, whose send queue is full");
    Violation::new(ViolationKind::Flooded, now, Some(node), text)
}

/// The most that a node hands over in one step: four backlogs of its own messages for its children,
/// and one each for other neighbors, forwarded messages and history. A backlog is a full cache, a
/// window of 1 MiB, and a last message of that size.
const fn max_handover_bytes(config: &Config) -> u64 {
    let cache = &config.broadcast.cache;
    7 * (cache.bytes as u64 + cache.messages as u64 * MESSAGE_OVERHEAD + (2 << 20))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;
    use partisan_proto::driver::process_host::HOST_TICKET;
    use partisan_proto::interface::{ProcessAct, Timer};
    use partisan_proto::types::{
        CloseReason, HandlerId, Instance, MessageId, Serial, Target, Ticket,
    };
    use partisan_proto::wire::{BroadcastMessage, Destination};
    use partisan_proto::{ChannelId, Command, Duration, Event, ExitReason, Incarnation, Send};

    use super::*;

    const ME: NodeId = NodeId::from_u64(1);
    const PEER: NodeId = NodeId::from_u64(2);
    const LANE: ConnectionId = ConnectionId::dialled(0);
    const MIB: Bytes = Bytes::from_static(&[0; 1 << 20]);

    /// A node with a congested lane. Each step returns whether the checker has found a flood.
    struct Congested {
        checker: SendQueues,
        now: Instant,
        wake_at: Option<(Instant, Timer)>,
    }

    impl Congested {
        fn new() -> Self {
            let mut node = Self {
                checker: SendQueues::default(),
                now: Instant::ZERO,
                wake_at: Some((Instant::ZERO, Timer::Gossip)),
            };
            node.step(Happened::Congested(LANE), None, &[]);
            node
        }

        fn step(&mut self, happened: Happened, told: Option<&Event>, actions: &[Action]) -> bool {
            let step =
                Step { now: self.now, node: 0, happened, told, actions, wake_at: self.wake_at };
            self.checker.congested_send(&step, ME, &Config::default()).is_some()
        }

        fn act(&mut self, act: ProcessAct) -> bool {
            let event = Event::Process { process: Serial(1), act: act.into() };
            self.step(Happened::Process(Serial(1)), Some(&event), &[])
        }

        fn set_timer(&mut self, number: u64, name: &str) {
            let after = Duration::ZERO;
            self.act(ProcessAct::SendAfter { number, after, target: target(name), payload: MIB });
        }

        fn wake_and_send(&mut self, name: &str) -> bool {
            self.step(Happened::Wake, None, &[message(name)])
        }

        fn send_by_command(&mut self, ticket: Ticket) -> bool {
            let send = Send {
                to: PEER,
                channel: ChannelId::DEFAULT,
                key: None,
                destination: Destination::of(&target("a")),
                relay: false,
                payload: MIB,
            };
            let event = Event::Command { ticket, command: Command::Send(send) };
            self.step(Happened::Command(ticket), Some(&event), &[message("a")])
        }

        fn advance(&mut self) -> bool {
            self.now += Duration::from_millis(1);
            self.step(Happened::Wake, None, &[])
        }
    }

    fn target(name: &str) -> Target {
        Target::Name(PEER, name.parse().unwrap())
    }

    fn message(name: &str) -> Action {
        let frame = Frame::App { destination: Destination::of(&target(name)), payload: MIB };
        Action::Send { connection: LANE, frame }
    }

    #[test]
    fn a_pending_timer_excuses_only_its_own_message_and_only_once() {
        let mut node = Congested::new();
        node.set_timer(1, "a");
        assert!(node.wake_and_send("b"));
        assert!(node.send_by_command(Ticket(1)));
        assert!(!node.wake_and_send("a"));
        assert!(node.wake_and_send("a"));

        for end in [ProcessAct::CancelTimer { number: 2 }, ProcessAct::Ended(ExitReason::Normal)] {
            node.set_timer(2, "a");
            node.act(end);
            assert!(node.wake_and_send("a"));
        }
    }

    #[test]
    fn a_timer_excuses_nothing_before_it_is_due_or_after_it_has_fired() {
        let mut node = Congested::new();
        let at = Instant::ZERO + Duration::from_millis(1);
        node.act(ProcessAct::SendAt { number: 1, at, target: target("a"), payload: MIB });
        assert!(node.wake_and_send("a"));

        node.wake_at = None;
        node.advance();
        assert!(node.wake_and_send("a"));
    }

    #[test]
    fn timers_may_overfill_a_queue_by_32_mib_for_one_receiver_and_256_mib_for_all() {
        let floods = |node: &mut Congested, name: &str| {
            node.set_timer(1, name);
            node.wake_and_send(name)
        };
        let mut node = Congested::new();
        assert_eq!((0..33).position(|_| floods(&mut node, "a")), Some(32));

        node.step(Happened::Drained(LANE), None, &[]);
        node.step(Happened::Congested(LANE), None, &[]);
        assert_eq!((0..257).position(|it| floods(&mut node, &format!("a{}", it % 9))), Some(256));
    }

    #[test]
    fn an_actor_may_overfill_a_queue_only_as_it_crashes() {
        let crash = ExitReason::panicked("oops");
        for (exit, is_flood) in
            [(Some(crash), false), (Some(ExitReason::Normal), true), (None, true)]
        {
            let mut node = Congested::new();
            assert!(!node.send_by_command(HOST_TICKET));
            if let Some(reason) = exit {
                node.act(ProcessAct::Ended(reason));
            }
            assert_eq!(node.advance(), is_flood);
        }
    }

    fn broadcast() -> Arc<BroadcastMessage> {
        let origin = Instance { node: NodeId::from_u64(1), incarnation: Incarnation(1) };
        Arc::new(BroadcastMessage {
            id: MessageId { origin, sequence: 1 },
            hops: 1,
            own: false,
            stored: false,
            handler: HandlerId::of(&"default".parse().unwrap()),
            key: Bytes::new(),
            payload: Bytes::from_static(&[0; 1 << 20]),
        })
    }

    #[test]
    fn only_a_closing_connection_may_get_a_bounded_handover_beyond_its_queue() {
        let connection = ConnectionId::dialled(0);
        let send = || Action::Send { connection, frame: Frame::Broadcast(broadcast()) };
        let close = || Action::Close { connection, reason: CloseReason::Left, flush: true };
        let congested_send = |actions: &[Action]| {
            let happened = Happened::Congested(connection);
            let now = Instant::ZERO;
            let step = Step { now, node: 0, happened, told: None, actions, wake_at: None };
            SendQueues::default().congested_send(&step, ME, &Config::default())
        };
        assert_eq!(congested_send(&[send()]), Some(connection));
        let handover = |mib| Vec::from_iter((0..mib).map(|_| send()).chain([close()]));
        assert_eq!(congested_send(&handover(140)), None);
        assert_eq!(congested_send(&handover(141)), Some(connection));

        let frame = Frame::App { destination: Default::default(), payload: Bytes::new() };
        assert_eq!(
            congested_send(&[Action::Send { connection, frame }, close()]),
            Some(connection)
        );
    }
}
