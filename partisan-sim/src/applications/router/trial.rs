//! The workload for the router: simulated users, and checks of its guarantees.

use std::cell::RefCell;
use std::rc::Rc;

use partisan_proto::processes::behaviour::{AnswerError, ServerProcess};
use partisan_proto::types::ordered::{OrderedMap, OrderedSet};
use partisan_proto::{Action, Config, Duration, NodeId, Notification};

use super::listener::{Heard, Listener};
use super::server::{Event, Router, RouterCall, RouterReply, Session, Topic};
use super::{channel, server_name};
use crate::applications::{Application, broken, process, server_of};
use crate::check::{Checker, Violation, ViolationKind};
use crate::world::{Step, World};

/// The number of topics. There are few, so that users often use the same one.
const TOPICS: u64 = 4;
/// The number of listeners on each node, and also of sessions.
const PER_NODE: u64 = 2;
/// How long a user waits for a reply.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// How long it may take until all routers know a subscription after all faults are healed. Routers
/// compare the versions of their topics every 5 s.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(20);
/// The number of events that each session publishes in the final check.
const BURST: u64 = 20;

/// The router under test.
#[derive(Debug, Default)]
pub struct Trial(RefCell<Ledger>, Losses);

/// Identifies a listener: its node, the node's start count, and its index on the node.
type ListenerId = (usize, u32, u64);

/// An operation of a user.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Operation {
    Publish { slot: u64, topic: u64 },
    Subscribe { slot: u64, topic: u64, on: bool },
    Listen { slot: u64 },
}

impl Operation {
    const fn of(random: u64) -> Self {
        let slot = random % PER_NODE;
        let topic = random / PER_NODE % TOPICS;
        match random / PER_NODE / TOPICS % 8 {
            0 => Self::Subscribe { slot, topic, on: true },
            1 => Self::Subscribe { slot, topic, on: false },
            2 => Self::Listen { slot },
            _ => Self::Publish { slot, topic },
        }
    }
}

/// A record of the publications, the subscriptions and the events that arrived.
#[derive(Debug, Default)]
struct Ledger {
    /// The publications. The payload of an event is its index here.
    published: Vec<(Session, Topic)>,
    /// The open sessions, keyed by node and start count.
    sessions: OrderedMap<(usize, u32), Vec<Session>>,
    /// All topics that each listener ever subscribed to.
    wanted: OrderedMap<ListenerId, OrderedSet<Topic>>,
    /// For each listener and session: the last sequence number, and its index in `published`.
    heard: OrderedMap<(ListenerId, Session), (u64, u64)>,
    /// The acknowledged publications of the final check, each with its node; and the publications
    /// that each listener received.
    acknowledged: OrderedMap<u64, usize>,
    last: OrderedMap<ListenerId, OrderedSet<u64>>,
}

impl Ledger {
    /// Records an event that a listener received. Returns any violation.
    fn on_event(&mut self, listener_id: ListenerId, event: &Event) -> Option<String> {
        let Ok(bytes) = event.payload.as_slice().try_into() else {
            return Some("it was never published".into());
        };
        let publication = u64::from_be_bytes(bytes);
        let known = self.published.get(publication as usize);
        if known != Some(&(event.session, event.topic.clone())) {
            return Some(format!("but {known:?} was published"));
        }
        if !self.wanted.get(&listener_id).is_some_and(|topics| topics.contains(&event.topic)) {
            return Some("the listener never subscribed to the topic".into());
        }
        self.last.entry(listener_id).or_default().insert(publication);
        let now = (event.number, publication);
        let before = self.heard.insert((listener_id, event.session), now);
        if let Some(before) = before
            && (now.0 <= before.0 || now.1 <= before.1)
        {
            return Some(format!("it came after number {} of its session", before.0));
        }
        None
    }

    fn want(&mut self, listener_id: ListenerId, topic: &Topic) {
        self.wanted.entry(listener_id).or_default().insert(topic.clone());
    }
}

fn topic(number: u64) -> Topic {
    format!("topic {number}")
}

/// The topics that the listener with index `slot` subscribes to when it starts.
fn first_topics(slot: u64) -> Vec<Topic> {
    vec![topic(slot), topic(slot + 1)]
}

/// Records each `NodeDown` notification, as the notified node and the lost peer.
#[derive(Clone, Debug, Default)]
struct Losses(Rc<RefCell<OrderedSet<(usize, NodeId)>>>);

impl Losses {
    /// Whether one of two nodes lost the other.
    fn lost(&self, world: &World, one: usize, other: usize) -> bool {
        let id = |node: usize| world.hosts()[node].name().id();
        let losses = self.0.borrow();
        losses.contains(&(one, id(other))) || losses.contains(&(other, id(one)))
    }
}

impl Checker for Losses {
    fn on_step(&mut self, step: &Step<'_>, _: &World, _: &mut Vec<Violation>) {
        for action in step.actions {
            if let Action::Notify(Notification::NodeDown { instance, .. }) = action {
                self.0.borrow_mut().insert((step.node, instance.node));
            }
        }
    }
}

/// The pairs of nodes that both consider themselves connected. With partial views these pairs
/// change even without faults.
fn connected_pairs(world: &World) -> OrderedSet<(usize, usize)> {
    let all = world.live().flat_map(|from| world.live().map(move |to| (from, to)));
    let both = |a: usize, b: usize| world.is_connected(a, b) && world.is_connected(b, a);
    all.filter(|(from, to)| from != to && both(*from, *to)).collect()
}

impl Application for Trial {
    fn configure(&self, config: &mut Config) {
        super::configure(config);
    }

    fn install(self: Rc<Self>, world: &mut World, _: usize) {
        world.check(self.1.clone());
        let channel = channel(world.config());
        world.set_program(Rc::new(move |node, starts| {
            let mut program =
                vec![process(server_name(), ServerProcess::new(Router::new(channel)))];
            for slot in 0..PER_NODE {
                for topic in first_topics(slot) {
                    self.0.borrow_mut().want((node, starts, slot), &topic);
                }
                let listener = ServerProcess::new(Listener::new(first_topics(slot)));
                program.push(process(Listener::name(slot as usize), listener));
            }
            program
        }));
    }

    fn act(self: Rc<Self>, world: &mut World, node: usize, random: u64) {
        let starts = world.hosts()[node].starts();
        match Operation::of(random) {
            Operation::Publish { slot, topic: number } => {
                self.publish(world, (node, starts), slot, topic(number));
            }
            Operation::Subscribe { slot, topic: number, on } => {
                self.subscribe(world, (node, starts, slot), topic(number), on);
            }
            Operation::Listen { slot } => self.listen(world, (node, starts, slot)),
        }
    }

    /// Each router sends the version of its topic set to every other router every 5 s.
    fn frames_at_rest(&self, nodes: u64, seconds: u64) -> u64 {
        nodes * nodes * (seconds / 5 + 1)
    }

    fn settle(self: Rc<Self>, world: &mut World) {
        let listeners: Vec<ListenerId> = self.listeners(world);
        for listener_id in &listeners {
            for number in 0..TOPICS {
                self.clone().subscribe(world, *listener_id, topic(number), true);
            }
        }
        let mut stable_pairs = connected_pairs(world);
        self.1.0.borrow_mut().clear();
        world.run_for(PROPAGATION_TIMEOUT);
        for listener_id in &listeners {
            self.clone().listen(world, *listener_id);
        }
        world.run_for(CALL_TIMEOUT);
        self.0.borrow_mut().acknowledged.clear();
        for _ in 0..BURST {
            for (node, starts, slot) in &listeners {
                self.clone().publish(world, (*node, *starts), *slot, topic(*slot));
            }
            world.run_for(Duration::from_millis(50));
        }
        world.run_for(CALL_TIMEOUT);
        stable_pairs.retain(|(one, other)| !self.1.lost(world, *one, *other));
        for listener_id in &listeners {
            self.clone().listen(world, *listener_id);
        }
        world.run_for(CALL_TIMEOUT);
        self.check_final_state(world, &stable_pairs);
    }
}

impl Trial {
    fn listeners(&self, world: &World) -> Vec<ListenerId> {
        let incarnation = |node: usize| (node, world.hosts()[node].starts());
        let listeners = |(node, starts)| (0..PER_NODE).map(move |slot| (node, starts, slot));
        world.live().map(incarnation).flat_map(listeners).collect()
    }

    /// Publishes in a session of the node. If the session does not exist, it is opened instead.
    fn publish(
        self: Rc<Self>,
        world: &mut World,
        incarnation: (usize, u32),
        slot: u64,
        topic: Topic,
    ) {
        let server = server_of::<Router>(world, incarnation.0, &server_name());
        let session = {
            let ledger = self.0.borrow();
            let sessions = ledger.sessions.get(&incarnation);
            sessions.and_then(|sessions| sessions.get(slot as usize)).copied()
        };
        let Some(session) = session else {
            let open = RouterCall::Open;
            return world.ask(
                incarnation.0,
                &server,
                &open,
                Some(CALL_TIMEOUT),
                move |world, reply| match reply {
                    Ok(RouterReply::Opened(session)) => {
                        self.0.borrow_mut().sessions.entry(incarnation).or_default().push(session);
                    }
                    Err(AnswerError::Call(_)) => {}
                    other => broken(
                        world,
                        incarnation.0,
                        format!("opening a session got the reply {other:?}"),
                    ),
                },
            );
        };
        let publication = {
            let mut ledger = self.0.borrow_mut();
            ledger.published.push((session, topic.clone()));
            ledger.published.len() as u64 - 1
        };
        let call = RouterCall::Publish(session, topic, publication.to_be_bytes().to_vec());
        world.ask(
            incarnation.0,
            &server,
            &call,
            Some(CALL_TIMEOUT),
            move |world, reply| match reply {
                Ok(RouterReply::Published { .. }) => {
                    self.0.borrow_mut().acknowledged.insert(publication, incarnation.0);
                }
                Err(AnswerError::Call(_)) => {}
                other => {
                    broken(world, incarnation.0, format!("publishing got the reply {other:?}"))
                }
            },
        );
    }

    fn subscribe(
        self: Rc<Self>,
        world: &mut World,
        listener_id: ListenerId,
        topic: Topic,
        on: bool,
    ) {
        let name = Listener::name(listener_id.2 as usize);
        let node = world.hosts()[listener_id.0].node();
        let Some(listener) = node.and_then(|node| node.whereis(&name)) else {
            return;
        };
        let call = if on {
            self.0.borrow_mut().want(listener_id, &topic);
            RouterCall::Subscribe(topic, listener)
        } else {
            RouterCall::Unsubscribe(topic, listener)
        };
        let server = server_of::<Router>(world, listener_id.0, &server_name());
        world.ask(listener_id.0, &server, &call, Some(CALL_TIMEOUT), move |world, reply| {
            if !matches!(reply, Ok(RouterReply::Done) | Err(AnswerError::Call(_))) {
                broken(world, listener_id.0, format!("a subscription got the reply {reply:?}"));
            }
        });
    }

    /// Fetches a listener's events and checks them.
    fn listen(self: Rc<Self>, world: &mut World, listener_id: ListenerId) {
        let server =
            server_of::<Listener>(world, listener_id.0, &Listener::name(listener_id.2 as usize));
        world.ask(listener_id.0, &server, &(), Some(CALL_TIMEOUT), move |world, reply| {
            let Ok(Heard { events, .. }) = reply else {
                return;
            };
            for event in events {
                let problem = self.0.borrow_mut().on_event(listener_id, &event);
                if let Some(problem) = problem {
                    let text = format!("listener {} heard {event:?}: {problem}", listener_id.2);
                    return broken(world, listener_id.0, text);
                }
            }
        });
    }

    /// Checks that each listener got all events of the final check from nodes that were connected
    /// to its own node during the whole check.
    fn check_final_state(&self, world: &mut World, stable_pairs: &OrderedSet<(usize, usize)>) {
        for listener_id in self.listeners(world) {
            let ledger = self.0.borrow();
            let reaches = |node: &usize| {
                *node == listener_id.0 || stable_pairs.contains(&(*node, listener_id.0))
            };
            let acknowledged = ledger.acknowledged.iter().filter(|(_, node)| reaches(node));
            let heard = ledger.last.get(&listener_id);
            let heard = |publication: &u64| heard.is_some_and(|heard| heard.contains(publication));
            let missing = acknowledged.map(|(publication, _)| *publication);
            let missing: Vec<u64> = missing.filter(|publication| !heard(publication)).collect();
            drop(ledger);
            if let Some(first) = missing.first() {
                let slot = listener_id.2;
                let count = missing.len();
                let text =
                    format!("listener {slot} lacks {count} publications, the first is {first}");
                let kind = ViolationKind::Undelivered;
                world.report(Violation::new(kind, world.now(), Some(listener_id.0), text));
            }
        }
    }
}
