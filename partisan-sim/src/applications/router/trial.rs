//! The workload for the router: simulated users, and checks of its guarantees.

use std::cell::RefCell;
use std::rc::Rc;

use partisan_proto::internals::types::ordered::{OrderedMap, OrderedSet};
use partisan_proto::processes::behaviour::{AnswerError, ServerProcess};
use partisan_proto::{Action, Config, Duration, NodeId, Notification, ProcessId};

use super::listener::{Heard, Listener};
use super::server::{Event, Router, RouterCall, RouterReply, Session, Topic};
use super::{channel, server_name};
use crate::check::{Checker, Violation, ViolationKind};
use crate::showcase::applications::{Application, broken, process, server_of};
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
/// How long the routers may take for the final burst. Each handles the events of all nodes, and may be slow.
const BURST_TIMEOUT: Duration = Duration::from_secs(60);
/// The number of events that each session publishes in the final check.
const BURST: u64 = 20;

/// The router under test.
#[derive(Debug, Default)]
pub struct Trial {
    ledger: RefCell<Ledger>,
    disconnects: Disconnects,
}

/// Identifies a listener.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct ListenerId {
    node: usize,
    /// The node's start count, which distinguishes its incarnations.
    starts: u32,
    /// The listener's index on the node.
    slot: u64,
}

/// An operation of a user. `slot` is the index of a session or listener on the user's node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Operation {
    Publish { slot: u64, topic: u64 },
    Subscribe { slot: u64, topic: u64 },
    Unsubscribe { slot: u64, topic: u64 },
    FetchEvents { slot: u64 },
}

impl Operation {
    const fn of(random: u64) -> Self {
        let slot = random % PER_NODE;
        let topic = random / PER_NODE % TOPICS;
        match random / PER_NODE / TOPICS % 8 {
            0 => Self::Subscribe { slot, topic },
            1 => Self::Unsubscribe { slot, topic },
            2 => Self::FetchEvents { slot },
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
    subscriptions: OrderedMap<ListenerId, OrderedSet<Topic>>,
    /// For each listener and session, the last event: its sequence number and its index in
    /// `published`.
    last_event: OrderedMap<(ListenerId, Session), (u64, u64)>,
    /// The acknowledged publications of the final check, each with its publisher's node.
    acknowledged: OrderedMap<u64, usize>,
    /// The publications that each listener received.
    received: OrderedMap<ListenerId, OrderedSet<u64>>,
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

        let topics = self.subscriptions.get(&listener_id);
        if !topics.is_some_and(|topics| topics.contains(&event.topic)) {
            return Some("the listener never subscribed to the topic".into());
        }

        self.received.entry(listener_id).or_default().insert(publication);
        let previous =
            self.last_event.insert((listener_id, event.session), (event.number, publication));
        if let Some((previous_number, previous_publication)) = previous
            && (event.number <= previous_number || publication <= previous_publication)
        {
            return Some(format!("it came after number {previous_number} of its session"));
        }
        None
    }

    fn on_subscribe(&mut self, listener_id: ListenerId, topic: &Topic) {
        self.subscriptions.entry(listener_id).or_default().insert(topic.clone());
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
struct Disconnects(Rc<RefCell<OrderedSet<(usize, NodeId)>>>);

impl Disconnects {
    /// Whether either node was notified that the other is down.
    fn contains(&self, world: &World, one: usize, other: usize) -> bool {
        let id = |node: usize| world.hosts()[node].name().id();
        let recorded = self.0.borrow();
        recorded.contains(&(one, id(other))) || recorded.contains(&(other, id(one)))
    }

    fn clear(&self) {
        self.0.borrow_mut().clear();
    }
}

impl Checker for Disconnects {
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
        world.check(self.disconnects.clone());
        let channel = channel(world.config());
        world.set_program(Rc::new(move |node, starts| {
            let mut program =
                vec![process(server_name(), ServerProcess::new(Router::new(channel)))];
            for slot in 0..PER_NODE {
                for topic in first_topics(slot) {
                    self.ledger
                        .borrow_mut()
                        .on_subscribe(ListenerId { node, starts, slot }, &topic);
                }
                let listener = ServerProcess::new(Listener::new(first_topics(slot)));
                program.push(process(Listener::name(slot as usize), listener));
            }
            program
        }));
    }

    fn act(self: Rc<Self>, world: &mut World, node: usize, random: u64) {
        let starts = world.hosts()[node].starts();
        let listener_id = |slot| ListenerId { node, starts, slot };
        match Operation::of(random) {
            Operation::Publish { slot, topic: number } => {
                self.publish(world, (node, starts), slot, topic(number));
            }
            Operation::Subscribe { slot, topic: number } => {
                self.subscribe(world, listener_id(slot), topic(number));
            }
            Operation::Unsubscribe { slot, topic: number } => {
                unsubscribe(world, listener_id(slot), topic(number));
            }
            Operation::FetchEvents { slot } => self.fetch_events(world, listener_id(slot)),
        }
    }

    /// Each router sends the version of its topic set to every other router every 5 s.
    fn frames_at_rest(&self, nodes: u64, seconds: u64) -> u64 {
        nodes * nodes * (seconds / 5 + 1)
    }

    /// The final check: every listener subscribes to every topic, each session publishes a burst,
    /// and all events must arrive between the nodes that stayed connected.
    fn settle(self: Rc<Self>, world: &mut World) {
        let listeners: Vec<ListenerId> = self.listeners(world);
        for listener_id in &listeners {
            for number in 0..TOPICS {
                self.subscribe(world, *listener_id, topic(number));
            }
        }
        let mut stable_pairs = connected_pairs(world);
        self.disconnects.clear();
        world.run_for(PROPAGATION_TIMEOUT);

        // Check the earlier events before the burst.
        for listener_id in &listeners {
            self.clone().fetch_events(world, *listener_id);
        }
        world.run_for(CALL_TIMEOUT);

        self.ledger.borrow_mut().acknowledged.clear();
        for _ in 0..BURST {
            for ListenerId { node, starts, slot } in &listeners {
                self.clone().publish(world, (*node, *starts), *slot, topic(*slot));
            }
            world.run_for(Duration::from_millis(50));
        }
        world.run_for(CALL_TIMEOUT);

        stable_pairs.retain(|(one, other)| !self.disconnects.contains(world, *one, *other));
        let deadline = world.now() + BURST_TIMEOUT;
        loop {
            for listener_id in &listeners {
                self.clone().fetch_events(world, *listener_id);
            }
            world.run_for(CALL_TIMEOUT);
            let undelivered = self.undelivered(world, &stable_pairs);
            if undelivered.is_empty() || world.now() >= deadline {
                return undelivered.into_iter().for_each(|violation| world.report(violation));
            }
        }
    }
}

impl Trial {
    fn listeners(&self, world: &World) -> Vec<ListenerId> {
        let incarnation = |node: usize| (node, world.hosts()[node].starts());
        let listeners =
            |(node, starts)| (0..PER_NODE).map(move |slot| ListenerId { node, starts, slot });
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
        let (node, _) = incarnation;
        let server = server_of::<Router>(world, node, &server_name());
        let session = {
            let ledger = self.ledger.borrow();
            let sessions = ledger.sessions.get(&incarnation);
            sessions.and_then(|sessions| sessions.get(slot as usize)).copied()
        };

        let Some(session) = session else {
            let open = RouterCall::Open;
            return world.ask(node, &server, &open, Some(CALL_TIMEOUT), move |world, reply| {
                match reply {
                    Ok(RouterReply::Opened(session)) => {
                        let mut ledger = self.ledger.borrow_mut();
                        ledger.sessions.entry(incarnation).or_default().push(session);
                    }
                    Err(AnswerError::Call(_)) => {}
                    other => {
                        broken(world, node, format!("opening a session got the reply {other:?}"))
                    }
                }
            });
        };

        // The payload is the publication's index in the ledger.
        let publication = {
            let mut ledger = self.ledger.borrow_mut();
            ledger.published.push((session, topic.clone()));
            ledger.published.len() as u64 - 1
        };
        let call = RouterCall::Publish(session, topic, publication.to_be_bytes().to_vec());
        world.ask(node, &server, &call, Some(CALL_TIMEOUT), move |world, reply| match reply {
            Ok(RouterReply::Published { .. }) => {
                self.ledger.borrow_mut().acknowledged.insert(publication, node);
            }
            Err(AnswerError::Call(_)) => {}
            other => broken(world, node, format!("publishing got the reply {other:?}")),
        });
    }

    fn subscribe(&self, world: &mut World, listener_id: ListenerId, topic: Topic) {
        if let Some(listener) = find_listener(world, listener_id) {
            self.ledger.borrow_mut().on_subscribe(listener_id, &topic);
            change_subscription(world, listener_id.node, &RouterCall::Subscribe(topic, listener));
        }
    }

    /// Fetches the events that a listener has buffered, and reports the first one that was never
    /// published, belongs to another topic, or is out of order.
    fn fetch_events(self: Rc<Self>, world: &mut World, listener_id: ListenerId) {
        let ListenerId { node, slot, .. } = listener_id;
        let server = server_of::<Listener>(world, node, &Listener::name(slot as usize));
        world.ask(node, &server, &(), Some(CALL_TIMEOUT), move |world, reply| {
            let Ok(Heard { events, .. }) = reply else {
                return;
            };
            for event in events {
                let problem = self.ledger.borrow_mut().on_event(listener_id, &event);
                if let Some(problem) = problem {
                    let text = format!("listener {slot} heard {event:?}: {problem}");
                    return broken(world, node, text);
                }
            }
        });
    }

    /// A violation for each listener that lacks an event of the final check, from a node that was connected
    /// to its own during the whole check.
    fn undelivered(
        &self,
        world: &World,
        stable_pairs: &OrderedSet<(usize, usize)>,
    ) -> Vec<Violation> {
        let mut violations = Vec::new();
        for listener_id in self.listeners(world) {
            let ListenerId { node, slot, .. } = listener_id;
            let ledger = self.ledger.borrow();
            let is_reachable =
                |publisher: usize| publisher == node || stable_pairs.contains(&(publisher, node));
            let expected =
                ledger.acknowledged.iter().filter(|(_, publisher)| is_reachable(**publisher));
            let expected = expected.map(|(publication, _)| *publication);

            let received = ledger.received.get(&listener_id);
            let has_arrived =
                |publication: &u64| received.is_some_and(|received| received.contains(publication));
            let missing: Vec<u64> =
                expected.filter(|publication| !has_arrived(publication)).collect();

            if let Some(first) = missing.first() {
                let count = missing.len();
                let text =
                    format!("listener {slot} lacks {count} publications, the first is {first}");
                let kind = ViolationKind::Undelivered;
                violations.push(Violation::new(kind, world.now(), Some(node), text));
            }
        }
        violations
    }
}

/// The process of a listener, if it is running.
fn find_listener(world: &World, listener_id: ListenerId) -> Option<ProcessId> {
    world.hosts()[listener_id.node].node()?.whereis(&Listener::name(listener_id.slot as usize))
}

fn unsubscribe(world: &mut World, listener_id: ListenerId, topic: Topic) {
    if let Some(listener) = find_listener(world, listener_id) {
        change_subscription(world, listener_id.node, &RouterCall::Unsubscribe(topic, listener));
    }
}

/// Sends a `Subscribe` or `Unsubscribe` call to a node's router. The call may fail under faults,
/// but the router must not refuse it.
fn change_subscription(world: &mut World, node: usize, call: &RouterCall) {
    let server = server_of::<Router>(world, node, &server_name());
    world.ask(node, &server, call, Some(CALL_TIMEOUT), move |world, reply| {
        if !matches!(reply, Ok(RouterReply::Done) | Err(AnswerError::Call(_))) {
            broken(world, node, format!("a subscription got the reply {reply:?}"));
        }
    });
}
