//! Tests of the simulator's checkers. The right checker must report each deliberately injected bug,
//! and nothing may be reported in the same run without it.

use bytes::Bytes;
use clap::ValueEnum;
use partisan_proto::config::{HyParViewConfig, ManagerConfig, StaticConfig};
use partisan_proto::interface::{Change, Context, Timer};
use partisan_proto::internals::wire::{
    DisconnectReason, HyParViewMessage, NeighborAccept, RelayMessage,
};
use partisan_proto::membership::{Manager, Views};
use partisan_proto::types::{Instance, Ticket};
use partisan_proto::wire::{ControlMessage, Frame, Gossip, PartitionId, RelayFailure, RelayHeader};
use partisan_proto::{
    Action, Address, ChannelId, Command, Config, Contact, Duration, Incarnation, Member, NodeId,
    NodeName, NodeSpec, Notification,
};
use partisan_sim::check::{self, Violation, ViolationKind, mesh};
use partisan_sim::internals::check::{Partitions, hyparview};
use partisan_sim::run::fault::FaultClass;
use partisan_sim::run::workload::{Load, Work};
use partisan_sim::world::{Happened, Step};
use partisan_sim::{InFlight, Scenario, Verdict, World, WorldOptions};

/// Three connected nodes with all checkers.
fn cluster() -> World {
    let mut world = World::new(WorldOptions { seed: 1, ..WorldOptions::default() });
    check::watch(&mut world);
    world.add_nodes(3);
    world.join(1, 0);
    world.join(2, 0);
    let groups = [vec![0, 1, 2]];
    let formed = |world: &World| mesh::problem(world, &groups).is_none();
    assert!(world.run_until(formed, Duration::from_secs(30)));
    world
}

fn kinds(world: &World) -> Vec<ViolationKind> {
    let mut kinds: Vec<_> = world.violations().iter().map(|violation| violation.kind).collect();
    kinds.dedup();
    kinds
}

fn send_numbered_messages(world: &mut World) {
    let channel = ChannelId::DEFAULT;
    let key = Some(1);
    Work::Send { from: 0, to: 1, channel, key, relay: false, count: 20 }.perform(world);
    world.run_for(Duration::from_secs(2));
    world.check_end();
}

fn is_app(frame: &Frame) -> bool {
    matches!(frame, Frame::App { .. })
}

#[test]
fn a_run_without_an_injected_bug_has_no_violations() {
    let mut world = cluster();
    send_numbered_messages(&mut world);
    assert_eq!(world.deliveries(1).len(), 20);
    assert_eq!(world.violations(), []);
}

/// The violations of `partisan-sim replay --faults all` in a full mesh.
fn replay(seed: u64, nodes: usize, load: Load) -> Vec<Violation> {
    let faults = FaultClass::value_variants().to_vec();
    Scenario { seed, nodes, load, faults, bootstrap: None, ..Scenario::default() }.run().violations
}

#[test]
fn a_timer_that_overfills_a_send_queue_is_no_flood() {
    assert_eq!(replay(7_000_073, 3, Load::Processes), []);
}

#[test]
#[ignore = "long tier"]
fn a_fetch_from_a_removed_peer_is_not_taken_for_a_message_of_another_manager() {
    assert_eq!(replay(9_000_082, 14, Load::Churn), []);
}

#[test]
#[ignore = "long tier"]
fn a_node_that_is_still_leaving_when_the_workload_ends_is_joined_again() {
    assert_eq!(replay(190, 14, Load::Leases), []);
}

#[test]
fn reordered_frames_are_reported() {
    let mut world = cluster();
    // Delay the fifth message, so that later ones overtake it.
    let mut count = 0;
    world.rule(move |frame| {
        count += u32::from(is_app(frame.frame));
        match is_app(frame.frame) && count == 5 {
            true => Verdict::Delay(Duration::from_millis(50)),
            false => Verdict::Pass,
        }
    });

    send_numbered_messages(&mut world);
    assert_eq!(kinds(&world), [ViolationKind::Order]);
}

#[test]
fn duplicated_frames_are_reported() {
    let mut world = cluster();
    world.rule(|frame| if is_app(frame.frame) { Verdict::Duplicate } else { Verdict::Pass });
    send_numbered_messages(&mut world);
    assert_eq!(kinds(&world), [ViolationKind::Duplicate]);
}

#[test]
fn a_removal_that_does_not_spread_is_reported() {
    let stale = |silenced: bool| -> Option<Violation> {
        let mut world = cluster();
        if silenced {
            world.rule(|frame| match frame.frame {
                Frame::Control(ControlMessage::Gossip(Gossip::Delta(_))) => Verdict::Drop,
                _ => Verdict::Pass,
            });
        }

        world.crash(2);
        world.remove(0, 2);
        world.run_for(Duration::from_secs(60));
        mesh::members(&world, &[vec![0, 1]])
    };

    assert_eq!(stale(false), None);
    assert_eq!(stale(true).map(|violation| violation.kind), Some(ViolationKind::Membership));
}

/// Relays a message across a static ring of four nodes, so that a copy travels each way around.
/// Returns the violations that are reported while `rule` tampers with frames.
fn relay_around_ring(rule: impl FnMut(&InFlight<'_>) -> Verdict + 'static) -> Vec<ViolationKind> {
    let manager = ManagerConfig::Static(StaticConfig::default());
    let config = std::sync::Arc::new(Config { manager, ..Config::default() });
    let mut world = World::new(WorldOptions { config, ..WorldOptions::default() });
    check::watch(&mut world);
    world.add_nodes(4);
    for node in 0..4 {
        world.join(node, (node + 1) % 4);
        world.join((node + 1) % 4, node);
    }
    world.run_for(Duration::from_secs(10));

    world.rule(rule);
    let channel = ChannelId::DEFAULT;
    let key = Some(1);
    Work::Send { from: 0, to: 2, channel, key, relay: true, count: 1 }.perform(&mut world);
    world.run_for(Duration::from_secs(2));
    kinds(&world)
}

/// A rule that applies `change` to relayed messages that a node in `from` sends to node `to`.
fn rewrite_relayed(
    (from, to): (std::ops::Range<usize>, usize),
    change: impl Fn(&mut RelayHeader, &mut Bytes),
) -> impl FnMut(&InFlight<'_>) -> Verdict {
    move |frame| match frame.frame {
        Frame::Relayed { header, payload } if from.contains(&frame.from) && frame.to == to => {
            let mut header = header.clone();
            let mut payload = payload.clone();
            change(&mut header, &mut payload);
            Verdict::Rewrite(Box::new(Frame::Relayed { header, payload }))
        }
        _ => Verdict::Pass,
    }
}

#[test]
fn broken_relayed_messages_are_reported() {
    assert_eq!(relay_around_ring(|_| Verdict::Pass), []);

    let renumbered = rewrite_relayed((3..4, 2), |header, _| header.id.sequence += 1);
    assert_eq!(
        relay_around_ring(renumbered),
        [ViolationKind::Duplicate],
        "each copy has another number"
    );

    let corrupted =
        rewrite_relayed((1..4, 2), |_, payload| *payload = [&[0], &payload[1..]].concat().into());
    assert_eq!(relay_around_ring(corrupted), [ViolationKind::Misdelivered]);

    let third = "n3@sim".parse::<NodeName>().expect("a valid name").id();
    let wrong_origin = rewrite_relayed((1..4, 2), move |header, _| header.id.origin = third);
    assert_eq!(
        relay_around_ring(wrong_origin),
        [ViolationKind::Misdelivered],
        "the message claims to be from node 3"
    );

    let first = "n1@sim".parse::<NodeName>().expect("a valid name").id();
    let diverted = rewrite_relayed((0..1, 1), move |header, _| header.target = first);
    assert_eq!(
        relay_around_ring(diverted),
        [ViolationKind::Misdelivered],
        "the message is delivered at node 1"
    );

    let raised_ttl = rewrite_relayed((0..1, 1), |header, _| header.ttl += 1);
    assert_eq!(
        relay_around_ring(raised_ttl),
        [ViolationKind::Loop],
        "the message may take one hop too many"
    );

    let failed = relay_around_ring(|frame| match frame.frame {
        Frame::Control(ControlMessage::Relay(RelayMessage::Found(notice))) => {
            let notice = notice.clone();
            let reason = RelayFailure::NoWay;
            let message = ControlMessage::Relay(RelayMessage::Failed { notice, reason });
            Verdict::Rewrite(Box::new(Frame::Control(message)))
        }
        _ => Verdict::Pass,
    });
    assert_eq!(failed, [ViolationKind::FalseFailure], "the message has arrived");
}

#[test]
fn a_message_that_crosses_a_partition_is_reported() {
    let mut world = cluster();
    let instance = world.hosts()[0].node().expect("the node is live").instance();
    let origin = instance.node;
    let incarnation = instance.incarnation;
    let id = PartitionId { origin, incarnation, number: 1 };
    let ticket = world.command(0, Command::InjectPartition { ttl: 0 });
    assert_eq!(world.reply(0, ticket), Some(&Ok(partisan_proto::Answer::Partition(id))));

    // The node sends nothing across the partition, so the checker gets fabricated actions.
    let link = world.network().links(0).next().expect("a connection");
    let frame = Frame::App { destination: Default::default(), payload: Bytes::new() };
    let begins = Action::Notify(Notification::PartitionInjected { id });
    let crosses = Action::Send { connection: link.id, frame };
    let found = |actions: &[Action]| {
        let mut checker = Partitions::default();
        let mut found = Vec::new();
        let now = world.now();
        let node = 0;
        let happened = Happened::Wake;
        let step = Step { now, node, happened, told: None, actions, wake_at: None };
        check::Checker::on_step(&mut checker, &step, &world, &mut found);
        found.iter().map(|violation| violation.kind).collect::<Vec<_>>()
    };

    assert_eq!(found(std::slice::from_ref(&begins)), []);
    assert_eq!(found(std::slice::from_ref(&crosses)), [], "it is allowed before the partition");
    assert_eq!(found(&[begins, crosses]), [ViolationKind::Partition]);
}

/// The bug that a [`Broken`] manager exhibits.
#[derive(Clone, Copy, Debug)]
enum Bug {
    Nothing,
    Resurrects,
    DownTwice,
    ForgetsItself,
    NeverAnswers,
    AnswersTwice,
    ReinjectsPartition,
    ReportsFalseFailure,
}

/// A stub manager that runs no protocol and has one bug.
#[derive(Debug)]
struct Broken(Bug, Option<Member>);

impl Manager for Broken {
    fn start(&mut self, cx: &mut Context<'_>) {
        let incarnation = cx.me.instance.incarnation;
        let spec = cx.me.spec.clone();
        self.1 = Some(Member { incarnation, spec });
        cx.set_timer(Timer::Custom(0), Duration::from_secs(1));
    }

    fn command(&mut self, cx: &mut Context<'_>, ticket: Ticket, _: Command) {
        let times = match self.0 {
            Bug::NeverAnswers => 0,
            Bug::AnswersTwice => 2,
            _ => 1,
        };
        for _ in 0..times {
            cx.reply(ticket, Ok(partisan_proto::Answer::Done));
        }
    }

    fn change(&mut self, _: &mut Context<'_>, _: &Change) {}

    fn receive(
        &mut self,
        _: &mut Context<'_>,
        _: Instance,
        message: ControlMessage,
    ) -> Result<(), Box<ControlMessage>> {
        Err(Box::new(message))
    }

    fn fire(&mut self, cx: &mut Context<'_>, _: Timer) {
        let name: NodeName = "ghost@sim".parse().expect("a valid name");
        let node = name.id();
        let incarnation = Incarnation(1);
        let address: Address = "10.9.9.9:9".parse().expect("a valid address");
        let spec = NodeSpec::new(name, vec![address], &cx.config.channels, vec![]);
        let spec = std::sync::Arc::new(spec.expect("a valid spec"));
        let joined = Notification::MemberJoined { spec: spec.clone(), incarnation };
        let left = Notification::MemberLeft { node };
        let instance = Instance { node, incarnation };
        let epoch = partisan_proto::types::Epoch(1);
        let reason = partisan_proto::types::CloseReason::Broken;
        let up = Notification::NodeUp { instance, spec, epoch };
        let down = Notification::NodeDown { instance, epoch, reason };
        let id = PartitionId { origin: node, incarnation, number: 1 };
        let injected = Notification::PartitionInjected { id };
        let resolved = Notification::PartitionResolved { id };
        let reason = RelayFailure::NoWay;
        let failed = Notification::RelayFailed { to: node, sequence: 1, reason };
        let told = match self.0 {
            Bug::Resurrects => vec![joined.clone(), left, joined],
            Bug::DownTwice => vec![up, down.clone(), down],
            Bug::ReinjectsPartition => vec![injected.clone(), resolved, injected],
            Bug::ReportsFalseFailure => vec![failed],
            _ => vec![joined, left, up, down],
        };
        told.into_iter().for_each(|notification| cx.notify(notification));
        if matches!(self.0, Bug::ForgetsItself) {
            self.1 = None;
        }
    }

    fn members(&self) -> Vec<Member> {
        self.1.iter().cloned().collect()
    }

    fn member(&self, node: NodeId) -> Option<Member> {
        self.1.clone().filter(|member| member.spec.id() == node)
    }

    fn fingerprint(&self) -> u64 {
        0
    }
}

#[test]
fn the_right_checker_reports_each_broken_manager() {
    let found = |broken: Bug| {
        let mut world = World::new(WorldOptions::default());
        check::watch(&mut world);
        let config = std::sync::Arc::new(Config::default());
        world.add_node_with(config, Some(std::rc::Rc::new(move || Box::new(Broken(broken, None)))));
        let contact: Address = "10.9.9.9:9".parse().expect("a valid address");
        world.command(0, Command::Join(Contact::at(contact)));
        world.run_for(Duration::from_secs(2));
        world.check_end();
        kinds(&world)
    };

    assert_eq!(found(Bug::Nothing), []);
    assert_eq!(found(Bug::Resurrects), [ViolationKind::Resurrection]);
    assert_eq!(found(Bug::DownTwice), [ViolationKind::Alternation]);
    assert_eq!(found(Bug::ForgetsItself), [ViolationKind::NotSelf]);
    assert_eq!(found(Bug::NeverAnswers), [ViolationKind::Unanswered]);
    assert_eq!(found(Bug::AnswersTwice), [ViolationKind::AnsweredTwice]);
    assert_eq!(found(Bug::ReinjectsPartition), [ViolationKind::Partition]);
    assert_eq!(found(Bug::ReportsFalseFailure), [ViolationKind::FalseFailure]);
}

fn hyparview_config() -> Config {
    let manager = HyParViewConfig { active_size: 3, ..HyParViewConfig::default() };
    Config { manager: ManagerConfig::from(manager), ..Config::default() }
}

/// Forms an overlay of eight nodes and lets node 7 leave, while the messages that match `lost` are
/// dropped. Returns the violation that the HyParView checker finds.
fn overlay_without(lost: fn(&HyParViewMessage) -> bool) -> Option<Violation> {
    seeded_overlay_without(1, lost)
}

fn seeded_overlay_without(seed: u64, lost: fn(&HyParViewMessage) -> bool) -> Option<Violation> {
    let config = std::sync::Arc::new(hyparview_config());
    let mut world = World::new(WorldOptions { seed, config, ..WorldOptions::default() });
    check::watch(&mut world);
    world.check(hyparview::SoundViews::default());
    world.rule(move |frame| match frame.frame {
        Frame::Control(ControlMessage::HyParView(message)) if lost(message) => Verdict::Drop,
        _ => Verdict::Pass,
    });

    world.add_nodes(8);
    for node in 1..8 {
        world.join(node, 0);
        world.run_for(Duration::from_millis(200));
    }
    world.leave(7);
    world.run_for(Duration::from_secs(120));
    assert_eq!(world.violations(), [], "each step was correct");
    hyparview::problem(&world, &[7])
}

#[test]
fn hyparview_without_lost_messages_has_no_violation() {
    assert_eq!(overlay_without(|_| false), None);
}

#[test]
fn a_leave_that_is_not_announced_is_reported() {
    let leaves = |message: &HyParViewMessage| match message {
        HyParViewMessage::Removal { .. } => true,
        HyParViewMessage::Disconnect(end) => end.why == DisconnectReason::Leaving,
        _ => false,
    };

    let found = overlay_without(leaves).expect("the problem is reported");
    assert_eq!(found.kind, ViolationKind::Membership);
    assert!(found.to_string().contains("remembers node 7"), "{found}");
}

#[test]
#[ignore = "long tier"]
fn missing_replies_to_neighbor_requests_are_reported() {
    let is_accept = |message: &HyParViewMessage| matches!(message, HyParViewMessage::Accept(_));
    // Depending on timing, the checker finds either a join that never completes, or a link that is
    // asymmetric until a timeout. Two nodes that send each other a neighbor request at the same
    // time need no reply, so with some seeds all nodes find neighbors.
    let found = (1..=8).find_map(|seed| seeded_overlay_without(seed, is_accept));
    let found = found.expect("the problem is reported");
    assert!(matches!(found.kind, ViolationKind::Membership | ViolationKind::Leak), "{found}");
}

/// The bug that a [`FakeHyParView`] manager exhibits.
#[derive(Clone, Copy, Debug, PartialEq)]
enum ViewBug {
    Nothing,
    OwnView,
    BothViews,
    TooMany,
    NeighborsDifferFromView,
    NoSession,
    NoDeadline,
    Asymmetric,
}

/// A stub manager that reports HyParView views but runs no protocol.
#[derive(Debug)]
struct FakeHyParView(ViewBug, Option<Member>, Views);

impl FakeHyParView {
    fn unknown_node(number: u64) -> NodeId {
        let name: NodeName = format!("stranger{number}@sim").parse().expect("a valid name");
        name.id()
    }
}

impl Manager for FakeHyParView {
    fn start(&mut self, cx: &mut Context<'_>) {
        let incarnation = cx.me.instance.incarnation;
        let spec = cx.me.spec.clone();
        let me = spec.id();
        self.1 = Some(Member { incarnation, spec });
        let unknown_node = Self::unknown_node(0);
        let (active, passive) = match self.0 {
            ViewBug::OwnView => (vec![], vec![me]),
            ViewBug::BothViews => (vec![unknown_node], vec![unknown_node]),
            ViewBug::TooMany => (vec![], (0..31).map(Self::unknown_node).collect()),
            ViewBug::NeighborsDifferFromView | ViewBug::NoSession => (vec![unknown_node], vec![]),
            _ => (vec![], vec![unknown_node]),
        };
        self.2 = Views { active, passive };
        if self.0 == ViewBug::NoSession {
            cx.neighbor_up(Instance { node: unknown_node, incarnation });
        }
    }

    fn command(&mut self, cx: &mut Context<'_>, ticket: Ticket, _: Command) {
        cx.reply(ticket, Ok(partisan_proto::Answer::Done));
    }

    fn change(&mut self, cx: &mut Context<'_>, change: &Change) {
        match *change {
            Change::Knock { connection, .. } => cx.change(Change::Admit { connection }),
            Change::PeerUp { instance, .. } if self.0 != ViewBug::NoDeadline => {
                cx.set_timer(Timer::Peer(instance.node), Duration::from_secs(3_600));
            }
            _ => {}
        }
    }

    fn receive(
        &mut self,
        cx: &mut Context<'_>,
        from: Instance,
        message: ControlMessage,
    ) -> Result<(), Box<ControlMessage>> {
        let asks = matches!(&message, ControlMessage::HyParView(HyParViewMessage::Neighbor(_)));
        if asks && self.0 == ViewBug::Asymmetric {
            let accept = NeighborAccept { seen: 0, exchange: Default::default() };
            let message = HyParViewMessage::Accept(accept.into());
            cx.send(from.node, ControlMessage::HyParView(message));
        }
        Ok(())
    }

    fn fire(&mut self, _: &mut Context<'_>, _: Timer) {}

    fn members(&self) -> Vec<Member> {
        self.1.iter().cloned().collect()
    }

    fn member(&self, node: NodeId) -> Option<Member> {
        self.1.clone().filter(|member| member.spec.id() == node)
    }

    fn views(&self) -> Views {
        self.2.clone()
    }

    fn fingerprint(&self) -> u64 {
        0
    }
}

/// Node 0 runs the real HyParView and joins node 1, which runs the fake with this bug.
fn world_with_fake(bug: ViewBug) -> World {
    let mut world = World::new(WorldOptions::default());
    world.check(hyparview::SoundViews::default());
    let config = std::sync::Arc::new(hyparview_config());
    let manager = move || Box::new(FakeHyParView(bug, None, Views::default())) as Box<dyn Manager>;
    world.add_node_with(config.clone(), None);
    world.add_node_with(config, Some(std::rc::Rc::new(manager)));
    world.join(0, 1);
    world.run_for(Duration::from_secs(2));
    world
}

#[test]
fn each_invalid_view_is_reported_at_once() {
    let found = |bug| {
        let world = world_with_fake(bug);
        world.violations().first().map(|violation| (violation.kind, violation.to_string()))
    };
    assert_eq!(found(ViewBug::Nothing), None);

    for (bug, text) in [
        (ViewBug::OwnView, "is in one of its own views"),
        (ViewBug::BothViews, "in both views"),
        (ViewBug::TooMany, "has views of (0, 31)"),
        (ViewBug::NeighborsDifferFromView, "has the neighbors [] but the active view"),
        (ViewBug::NoSession, "in its active view but no session with it"),
        (ViewBug::NoDeadline, "which is not a neighbor, without a deadline"),
    ] {
        let (kind, found) = found(bug).unwrap_or_else(|| panic!("{bug:?} is not reported"));
        assert_eq!(kind, ViolationKind::Views, "{bug:?}");
        assert!(found.contains(text), "{bug:?}: {found}");
    }
}

#[test]
fn an_asymmetric_link_is_reported() {
    let world = world_with_fake(ViewBug::Asymmetric);
    assert_eq!(world.violations(), [], "each node is correct by itself");
    let found = hyparview::problem(&world, &[]).expect("the problem is reported");
    assert_eq!(found.kind, ViolationKind::Membership);
    assert!(found.to_string().contains("but not vice versa"), "{found}");
}
