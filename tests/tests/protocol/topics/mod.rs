//! Topics and presence, in a full mesh and under HyParView. Subscribers are notified of every
//! publication that they miss, and all nodes converge on the same presence values.

mod on_demand;
mod patterns;
mod relays;
mod restarts;

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::{Arc, Mutex, MutexGuard};

use partisan_proto::config::{HyParViewConfig, ManagerConfig};
use partisan_proto::processes::behaviour::{Pending, ServerProcess};
use partisan_proto::processes::groups::{
    GroupServer, MemberChange, MemberProtocol, MemberReply, MemberRequest, Value,
};
use partisan_proto::processes::topics::{
    TOPIC_SERVER, TopicCall, TopicEvent, TopicName, TopicReply, TopicServer, WhenFull,
};
use partisan_proto::processes::{Actor, ActorContext, Input};
use partisan_proto::wire::Frame;
use partisan_proto::{ChannelId, Duration, ExitReason, Instant, ProcessId, ProcessName, Signal};
use partisan_sim::internals::check::broadcast;
use partisan_sim::run::fault::FaultClass;
use partisan_sim::run::workload::Load;
use partisan_sim::showcase::applications::{Application, ask_all, broken, groups, process};
use partisan_sim::{InFlight, Restart, Scenario, Verdict, World, WorldOptions};

use crate::setup::drop_frames;

const SECOND: Duration = Duration::from_secs(1);
const RESTART: Restart = Restart { keep_state: true, new_address: false };

/// A publisher, and the number of one of its publications.
type Publication = (ProcessId, u64);

/// A record of what the [`User`] processes did and observed.
#[derive(Debug, Default)]
struct Ledger {
    /// Whether the users that the sweep spawns are those of [`patterns`].
    has_patterns: bool,
    /// When each publication was requested, and its topic.
    published: BTreeMap<Publication, (Instant, TopicName)>,
    subscribers: BTreeMap<ProcessId, Subscription>,
    /// The last value of each member.
    values: BTreeMap<ProcessId, Value>,
    /// The group as each follower sees it.
    followed: BTreeMap<ProcessId, BTreeMap<ProcessId, Option<Value>>>,
}

#[derive(Debug)]
struct Subscription {
    topic: TopicName,
    /// When the server confirmed the subscription.
    since: Option<Instant>,
    events: Vec<(Instant, TopicEvent<Publication>)>,
}

/// The topic named `topic N`.
#[derive(Clone, Copy)]
struct Topic(u64);

/// The application under test: it spawns users, and checks what they observed.
#[derive(Clone, Debug, Default)]
struct Trial(Arc<Mutex<Ledger>>);

/// A process that subscribes to a topic, follows the group and joins it. Then it publishes and
/// changes its value in a few rounds.
#[derive(Debug)]
struct User {
    trial: Trial,
    subscribed_topic: TopicName,
    /// It publishes to these in turn.
    published_topics: Vec<TopicName>,
    rounds: u64,
    exits: bool,
    subscribing: Option<Pending<TopicReply>>,
    publishing: Vec<(Pending<TopicReply>, u64, Instant)>,
    joining: Option<(Pending<MemberReply>, Value)>,
}

/// What a user subscribes to, and the topics to which it publishes.
type Topics = (TopicName, Vec<TopicName>);

fn named(numbers: [u64; 2]) -> Topics {
    let [subscribed, published] = numbers.map(|it| TopicName::new(&format!("topic {it}")).unwrap());
    (subscribed, vec![published])
}

fn room() -> ProcessName {
    ProcessName::new("room").unwrap()
}

fn topic_server() -> ProcessName {
    ProcessName::new(TOPIC_SERVER).unwrap()
}

impl Actor for User {
    fn start(&mut self, cx: &mut ActorContext<'_>) {
        let me = cx.me();
        let topic = self.subscribed_topic.clone();
        let subscribe = TopicCall::Subscribe(topic.clone(), me, WhenFull::Miss);
        self.subscribing = TopicServer::on(me.node).call(cx, &subscribe, None).ok();
        let subscription = Subscription { topic, since: None, events: Vec::new() };
        self.trial.ledger().subscribers.insert(me, subscription);
        let follow = MemberRequest::Follow(room(), me).into();
        GroupServer::members_on(me.node).call(cx, &follow, None).unwrap();
        cx.send_after(SECOND / 10, me, Vec::new().into());
    }

    fn handle(&mut self, cx: &mut ActorContext<'_>, input: Input) {
        let me = cx.me();
        let trial = self.trial.clone();
        let mut ledger = trial.ledger();
        match input {
            Input::Message { payload, .. } => {
                if let Some((name, event)) = TopicEvent::read(&payload) {
                    let is_message = matches!(event, TopicEvent::Message(_));
                    assert!(
                        !is_message || patterns::covers(&self.subscribed_topic, name),
                        "{name}"
                    );
                    ledger.subscribers.get_mut(&me).unwrap().events.push((cx.now(), event));
                }
                let Some((_, change)) = MemberChange::read(&payload) else { return };
                let group = ledger.followed.entry(me).or_default();
                match change {
                    MemberChange::Joined(it, value) => assert!(group.insert(it, value).is_none()),
                    MemberChange::Changed(it, value) => *group.get_mut(&it).unwrap() = Some(value),
                    MemberChange::Left(it) => assert!(group.remove(&it).is_some()),
                }
            }
            Input::Signal(Signal::Timer { .. }) => self.next_round(cx),
            Input::Signal(signal) => {
                let done = |call: &Pending<_>| call.answer(&signal) == Some(Ok(TopicReply::Done));
                if self.subscribing.as_ref().is_some_and(done) {
                    ledger.subscribers.get_mut(&me).unwrap().since = Some(cx.now());
                }
                for (_, number, at) in self.publishing.iter().filter(|(call, ..)| done(call)) {
                    ledger.published.insert((me, *number), (*at, self.topic_of(*number).clone()));
                }
                if let Some((call, value)) = &self.joining
                    && call.answer(&signal) == Some(Ok(MemberReply::Done))
                {
                    ledger.values.insert(me, value.clone());
                }
            }
            Input::Request { .. } => {}
        }
    }
}

impl User {
    fn topic_of(&self, number: u64) -> &TopicName {
        &self.published_topics[number as usize % self.published_topics.len()]
    }

    fn next_round(&mut self, cx: &mut ActorContext<'_>) {
        let me = cx.me();
        if self.rounds == 0 {
            if self.exits {
                cx.end(ExitReason::Normal);
            }
            return;
        }
        self.rounds -= 1;
        let number = self.publishing.len() as u64;
        let publish =
            TopicCall::publish(self.topic_of(number), ChannelId::DEFAULT, &(me, number)).unwrap();
        let call = TopicServer::on(me.node).call(cx, &publish, None).unwrap();
        self.publishing.push((call, number, cx.now()));
        let value = Value::new(&number).unwrap();
        let join = MemberRequest::Join(room(), me, value.clone()).into();
        let call = GroupServer::members_on(me.node).call(cx, &join, None).unwrap();
        self.joining = Some((call, value));
        cx.send_after(SECOND * 2 / 3, me, Vec::new().into());
    }
}

impl Application for Trial {
    fn install(self: Rc<Self>, world: &mut World, _: usize) {
        world.set_program(Rc::new(|_, _| {
            vec![
                process(groups::server_name(), ServerProcess::new(GroupServer::default())),
                process(topic_server(), ServerProcess::new(TopicServer::default())),
            ]
        }));
    }

    fn act(self: Rc<Self>, world: &mut World, node: usize, dice: u64) {
        if dice.is_multiple_of(3) {
            let dice = dice / 3;
            let topics = [dice % 3, dice / 3 % 3];
            let rounds = dice / 9 % 12;
            let exits = !(dice / 108).is_multiple_of(3);
            let has_patterns = self.ledger().has_patterns;
            let topics = if has_patterns { patterns::draw(dice) } else { named(topics) };
            self.spawn_user(world, node, topics, rounds, exits);
        }
    }

    /// Topics and presence add no traffic to that of groups when the cluster is idle.
    fn frames_at_rest(&self, nodes: u64, seconds: u64) -> u64 {
        groups::Trial::default().frames_at_rest(nodes, seconds)
    }

    fn settle(self: Rc<Self>, world: &mut World) {
        world.run_for(10 * SECOND);
        // Unreachable nodes are declared dead after at most 180 s.
        let end = world.now() + 200 * SECOND;
        while let Some((node, text)) = self.problem(world) {
            if world.now() >= end {
                return broken(world, node, text);
            }
            world.run_for(5 * SECOND);
        }
    }
}

impl Trial {
    fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.0.lock().unwrap()
    }

    /// Spawns a user that subscribes to `topic` and publishes nothing.
    fn spawn_subscriber(&self, world: &mut World, node: usize, Topic(topic): Topic) {
        let rounds = 0;
        let exits = false;
        self.spawn(world, node, [topic, topic], rounds, exits);
    }

    /// Spawns a user that publishes `count` messages to `topic`. It subscribes to topic 1.
    fn spawn_publisher(&self, world: &mut World, node: usize, Topic(topic): Topic, count: u64) {
        let exits = false;
        self.spawn(world, node, [1, topic], count, exits);
    }

    /// Spawns a user that subscribes to the first of `topics`, and publishes to the second.
    fn spawn(&self, world: &mut World, node: usize, topics: [u64; 2], rounds: u64, exits: bool) {
        self.spawn_user(world, node, named(topics), rounds, exits);
    }

    fn spawn_user(&self, world: &mut World, node: usize, topics: Topics, rounds: u64, exits: bool) {
        let (subscribed_topic, published_topics) = topics;
        let trial = self.clone();
        let subscribing = None;
        let publishing = Vec::new();
        let joining = None;
        let user = User {
            trial,
            subscribed_topic,
            published_topics,
            rounds,
            exits,
            subscribing,
            publishing,
            joining,
        };
        world.spawn(node, user);
    }

    /// The first violation of the guarantees, with the node on which it was found.
    fn problem(&self, world: &mut World) -> Option<(usize, String)> {
        let values = MemberRequest::Values(room()).into();
        let known = ask_all::<MemberProtocol>(world, &groups::server_name(), &values, 5 * SECOND);
        let counts = ask_all::<TopicServer>(world, &topic_server(), &TopicCall::Counts, 5 * SECOND);
        let ledger = self.ledger();
        for part in broadcast::components(world) {
            let alive: BTreeSet<_> = part.iter().flat_map(|node| world.processes(*node)).collect();
            let values = ledger.values.clone().into_iter().filter(|(it, _)| alive.contains(it));
            let values: Vec<_> = values.collect();
            let followed: BTreeMap<_, _> =
                values.iter().cloned().map(|(it, value)| (it, Some(value))).collect();
            for node in part.iter().copied() {
                let knows_all_nodes = |it: &TopicReply| matches!(it, TopicReply::Counts(it) if it.nodes + 1 == part.len());
                if !counts.get(&node).is_some_and(knows_all_nodes) {
                    return Some((node, format!("{:?} in {part:?}", counts.get(&node))));
                }
                if known.get(&node) != Some(&MemberReply::Values(values.clone())) {
                    return Some((node, format!("{:?} instead of {values:?}", known.get(&node))));
                }
                for user in world.processes(node) {
                    if let Some(view) = ledger.followed.get(&user).filter(|it| **it != followed) {
                        return Some((node, format!("told {view:?} instead of {values:?}")));
                    }
                    if let Some(text) = ledger.unreported_losses(user, &alive) {
                        return Some((node, text));
                    }
                }
            }
        }
        None
    }
}

impl Ledger {
    /// Describes publications that a subscriber missed without notice, or received out of order.
    fn unreported_losses(&self, user: ProcessId, alive: &BTreeSet<ProcessId>) -> Option<String> {
        let Subscription { topic, since, events } = self.subscribers.get(&user)?;
        let Some(since) = *since else { return Some("a subscription has no answer".into()) };
        let mut got = BTreeSet::new();
        let mut last = BTreeMap::new();
        let mut missed = 0;
        let mut gap = None;
        for (at, event) in events {
            match event {
                TopicEvent::Message(it) if last.insert(it.0, it.1) < Some(it.1) => {
                    _ = got.insert(*it)
                }
                TopicEvent::Missed(count) => missed += count,
                TopicEvent::Gap => gap = Some(*at),
                other => return Some(format!("{other:?} in {events:?}")),
            }
        }
        let incarnations: BTreeMap<_, _> = alive.iter().map(|it| (it.node, it.birth)).collect();
        let of_topic =
            self.published.iter().filter(|(_, (_, it))| patterns::covers(topic, it.as_str()));
        let lost = of_topic.filter(|(it, (at, _))| {
            // A later `Gap` reports the loss. If the publisher's incarnation is gone, any `Gap`
            // counts, and none is needed if the subscriber never heard from that publisher.
            let is_reported = match incarnations.get(&it.0.node) {
                Some(run) if *run == it.0.birth || last.contains_key(&it.0) => gap >= Some(*at),
                _ => gap.is_some() || !last.contains_key(&it.0),
            };
            *at > since && !got.contains(*it) && !is_reported
        });
        let lost: Vec<_> = lost.collect();
        (lost.len() as u64 > missed).then(|| format!("{user:?} lacks {lost:?} after {events:?}"))
    }
}

fn sweep(manager: &ManagerConfig, nodes: usize, seeds: u64) {
    sweep_with::<false>(manager, nodes, seeds);
}

fn sweep_with<const HAS_PATTERNS: bool>(manager: &ManagerConfig, nodes: usize, seeds: u64) {
    for seed in 0..partisan_sim::tier::pick(1, seeds) {
        let prepare: fn(&mut World) = |world| {
            let trial = Rc::<Trial>::default();
            trial.ledger().has_patterns = HAS_PATTERNS;
            world.run_application(trial, 0);
            // These nodes have already started, with only a group server.
            for node in world.live().collect::<Vec<_>>() {
                let (actor, options) =
                    process(topic_server(), ServerProcess::new(TopicServer::default()));
                world.spawn_with(node, actor, options);
            }
        };
        let manager = manager.clone();
        let faults = FaultClass::ALL.to_vec();
        let prepare = Some(prepare);
        let load = Load::Groups;
        let scenario =
            Scenario { seed, nodes, manager, faults, load, prepare, ..Scenario::default() };
        assert_eq!(scenario.run().violations, [], "seed {seed}");
    }
}

#[test]
#[ignore = "long tier"]
fn guarantees_hold_in_a_full_mesh_under_all_faults() {
    sweep(&ManagerConfig::default(), 4, 20);
}

#[test]
#[ignore = "long tier"]
fn guarantees_hold_under_hyparview_and_all_faults() {
    sweep(&HyParViewConfig::default().into(), 9, 5);
}

#[test]
#[ignore = "long tier"]
fn guarantees_hold_under_all_faults_when_most_nodes_are_not_neighbors() {
    sweep(&HyParViewConfig { active_size: 3, ..HyParViewConfig::default() }.into(), 12, 3);
}

/// Three nodes, of which the second has two subscribers of topic 0.
fn subscribed() -> (World, Rc<Trial>) {
    let mut world = World::new(WorldOptions::default());
    let trial = Rc::<Trial>::default();
    world.run_application(trial.clone(), 3);
    world.add_nodes(3);
    (1..3).for_each(|node| _ = world.join(node, 0));
    world.run_for(10 * SECOND);
    [1, 1].into_iter().for_each(|node| trial.spawn_subscriber(&mut world, node, Topic(0)));
    world.run_for(SECOND);
    (world, trial)
}

fn is_publication(sent: &InFlight<'_>) -> bool {
    matches!(sent.frame, Frame::App { payload, .. } if payload.windows(7).any(|it| it == b"topic 0") && payload[0] == 0x70)
}

#[test]
fn a_publication_goes_once_to_each_node_with_a_subscriber_and_to_no_other() {
    let (mut world, trial) = subscribed();
    let copies = Rc::new(Cell::new([0; 3]));
    let counted = copies.clone();
    world.rule(move |sent: &InFlight<'_>| {
        let mut copies = counted.get();
        copies[sent.to] += u32::from(is_publication(sent));
        counted.set(copies);
        Verdict::Pass
    });

    trial.spawn_publisher(&mut world, 0, Topic(0), 5);
    world.run_for(10 * SECOND);

    assert_eq!((copies.get(), trial.problem(&mut world)), ([0, 5, 0], None));
    let ledger = trial.ledger();
    let events = ledger.subscribers.values().flat_map(|it| &it.events);
    // Each of the two subscribers gets all five publications.
    assert_eq!(events.filter(|(_, it)| matches!(it, TopicEvent::Message(_))).count(), 10);
}

/// The last two of three publications are dropped, so no later one reveals the loss.
#[test]
fn trailing_losses_are_reported_as_missed_and_the_checker_fails_until_then() {
    let (mut world, trial) = subscribed();

    trial.spawn_publisher(&mut world, 0, Topic(0), 3);
    world.run_for(SECOND / 2);
    drop_frames(&mut world, is_publication);
    world.run_for(SECOND / 2);
    assert!(trial.problem(&mut world).is_some_and(|(_, text)| text.contains("lacks")));

    world.run_for(5 * SECOND);
    assert_eq!(trial.problem(&mut world), None);
    let ledger = trial.ledger();
    let last = ledger.subscribers.values().filter_map(|it| Some(it.events.last()?.1.clone()));
    assert_eq!(last.collect::<Vec<_>>(), [TopicEvent::Missed(2), TopicEvent::Missed(2)]);
}

/// Node 0 publishes behind a partition, and crashes before the partition heals.
#[test]
fn publications_lost_in_a_partition_cause_a_gap_even_if_the_publisher_restarts() {
    for subscriber_restarts in [false, true] {
        let (mut world, trial) = subscribed();

        world.partition(&[&[0], &[1, 2]]);
        world.run_for(200 * SECOND);
        if subscriber_restarts {
            world.crash(1);
            world.restart(1, RESTART);
            trial.spawn_subscriber(&mut world, 1, Topic(0));
        }
        world.run_for(10 * SECOND);

        trial.spawn_publisher(&mut world, 0, Topic(0), 1);
        world.run_for(SECOND);
        world.crash(0);
        let crashed = world.now();
        world.restart(0, RESTART);
        world.heal();
        world.run_for(60 * SECOND);

        let ledger = trial.ledger();
        let here = world.processes(1).into_iter().filter_map(|it| ledger.subscribers.get(&it));
        let last: Vec<_> = here.map(|it| it.events.last().cloned()).collect();
        let is_reported =
            |it: &Option<_>| matches!(it, Some((at, TopicEvent::Gap)) if *at > crashed);
        assert!(
            !last.is_empty() && last.iter().all(is_reported),
            "{subscriber_restarts}: {last:?}"
        );
    }
}
