//! Tests of the broadcast checkers. They must report each deliberately injected bug, and nothing
//! in the same run without it.

use std::sync::Arc;

use bytes::Bytes;
use partisan_proto::config::{BroadcastConfig, HandlerOptions, OwnTrees};
use partisan_proto::internals::wire::{Heartbeat, PlumtreeMessage};
use partisan_proto::types::{HandlerId, HandlerName, MessageId};
use partisan_proto::wire::{BroadcastMessage, ControlMessage, Destination, Frame};
use partisan_proto::{Action, Config, Duration};
use partisan_sim::check::{Checker, ViolationKind};
use partisan_sim::internals::check;
use partisan_sim::internals::check::broadcast;
use partisan_sim::internals::check::broadcast::{Ledger, Watch, crooked, leak, problem};
use partisan_sim::internals::workload::Notice;
use partisan_sim::run::workload::Work;
use partisan_sim::world::{Happened, Step, store};
use partisan_sim::{InFlight, Verdict, World, WorldOptions};

use crate::setup::form_mesh;

/// The number of nodes, which are all connected.
const NODES: usize = 5;

fn configured(change: impl FnOnce(&mut BroadcastConfig)) -> Config {
    let mut config = Config::default();
    config.broadcast.handlers.insert(store::handler_name(), store::options());
    config.broadcast.own_trees = OwnTrees::Never;
    // The messages must still be in the caches when the checker runs.
    config.broadcast.cache.age = Duration::from_secs(300);
    change(&mut config.broadcast);
    config
}

/// A cluster of connected nodes with all checkers, in which each node has broadcast.
fn cluster(config: Config) -> (World, Ledger) {
    let mut world =
        World::new(WorldOptions { seed: 3, config: Arc::new(config), ..WorldOptions::default() });
    let ledger = Ledger::default();
    check::watch_with(&mut world, &ledger);
    world.calm_applications();
    world.add_nodes(NODES);
    assert!(form_mesh(&mut world));
    broadcast_round(&mut world);
    assert_eq!(world.violations(), []);
    (world, ledger)
}

/// Makes every node broadcast and write to the replicated store, then runs for 40 s.
fn broadcast_round(world: &mut World) {
    for node in 0..NODES {
        Work::Broadcast { node, count: 3 }.perform(world);
        Work::Write { node, key: node as u8 }.perform(world);
        world.run_for(Duration::from_millis(100));
    }
    world.run_for(Duration::from_secs(40));
}

/// Runs a round of broadcasts while `rule` tampers with frames. Returns the violation kinds.
fn violations(rule: impl FnMut(&InFlight<'_>) -> Verdict + 'static) -> Vec<ViolationKind> {
    let (mut world, ledger) = cluster(configured(|_| {}));
    world.rule(rule);
    broadcast_round(&mut world);
    let safety = world.violations().iter().map(|violation| violation.kind);
    let liveness = problem(&world, &ledger).map(|violation| violation.kind);
    let mut kinds: Vec<_> = safety.chain(liveness).collect();
    kinds.sort_unstable();
    kinds.dedup();
    kinds
}

fn is_plumtree(frame: &Frame, which: fn(&PlumtreeMessage) -> bool) -> bool {
    matches!(frame, Frame::Control(ControlMessage::Plumtree(message)) if which(message))
}

/// Whether the frame is a broadcast to node 4. `stored` selects those of the store, or the others.
fn is_broadcast_to_node_4(sent: &InFlight<'_>, stored: bool) -> bool {
    sent.to == 4 && matches!(sent.frame, Frame::Broadcast(message) if message.stored == stored)
}

/// Changes a broadcast on its way to node 2.
fn rewrite(sent: &InFlight<'_>, change: impl Fn(&mut BroadcastMessage)) -> Verdict {
    match sent.frame {
        Frame::Broadcast(message) if sent.to == 2 && !message.stored => {
            let mut message = BroadcastMessage::clone(message);
            change(&mut message);
            Verdict::Rewrite(Box::new(Frame::Broadcast(Arc::new(message))))
        }
        _ => Verdict::Pass,
    }
}

#[test]
fn lost_and_duplicated_broadcasts_are_repaired() {
    assert_eq!(violations(|_| Verdict::Pass), []);

    let double = |sent: &InFlight<'_>| match sent.frame {
        Frame::Broadcast(_) => Verdict::Duplicate,
        _ => Verdict::Pass,
    };
    assert_eq!(violations(double), []);

    // Node 4 loses the first 20 broadcast frames that do not belong to the store.
    let mut left = 20;
    let lose = move |sent: &InFlight<'_>| match is_broadcast_to_node_4(sent, false) && left > 0 {
        true => {
            left -= 1;
            Verdict::Drop
        }
        false => Verdict::Pass,
    };
    assert_eq!(violations(lose), []);
}

#[test]
fn changed_payloads_are_reported() {
    let change = |message: &mut BroadcastMessage| {
        let mut payload = message.payload.to_vec();
        let last = payload.len() - 1;
        payload[last] ^= 1;
        message.payload = payload.into();
    };
    assert!(violations(move |sent| rewrite(sent, change)).contains(&ViolationKind::Altered));
}

#[test]
fn messages_to_a_wrong_handler_are_reported() {
    let change = |message: &mut BroadcastMessage| message.handler = store::handler();
    assert!(violations(move |sent| rewrite(sent, change)).contains(&ViolationKind::Altered));
}

#[test]
#[ignore = "long tier"]
fn a_message_with_two_identifiers_is_reported() {
    // Setting a bit changes each identifier only once. A message that got a new identifier at every
    // hop would circulate forever.
    let change = |message: &mut BroadcastMessage| message.id.sequence |= 1 << 10;
    assert!(violations(move |sent| rewrite(sent, change)).contains(&ViolationKind::Altered));
}

#[test]
fn unanswered_grafts_are_reported() {
    let rule = |sent: &InFlight<'_>| {
        let graft = is_plumtree(sent.frame, |m| matches!(m, PlumtreeMessage::Graft(_)));
        match graft || is_broadcast_to_node_4(sent, false) {
            true => Verdict::Drop,
            false => Verdict::Pass,
        }
    };
    assert_eq!(violations(rule), [ViolationKind::Undelivered]);
}

#[test]
fn divergent_stores_are_reported() {
    let rule = |sent: &InFlight<'_>| {
        let is_anti_entropy =
            matches!(sent.frame, Frame::App { destination: Destination::Inbox, .. });
        match is_anti_entropy || is_broadcast_to_node_4(sent, true) {
            true => Verdict::Drop,
            false => Verdict::Pass,
        }
    };
    assert_eq!(violations(rule), [ViolationKind::Undelivered]);
}

/// Clears the `parent` flag in node 2's heartbeats, so no neighbor learns that it is the parent.
fn hide_parent(sent: &InFlight<'_>) -> Verdict {
    let Frame::Control(ControlMessage::Plumtree(PlumtreeMessage::Heartbeats(list))) = sent.frame
    else {
        return Verdict::Pass;
    };
    let list = list.iter().map(|heartbeat| Heartbeat { parent: false, ..*heartbeat });
    let list = partisan_proto::types::Bounded::from_first(list);
    let message = ControlMessage::Plumtree(PlumtreeMessage::Heartbeats(list));
    match sent.from == 2 {
        true => Verdict::Rewrite(Box::new(Frame::Control(message))),
        false => Verdict::Pass,
    }
}

#[test]
fn a_link_that_is_eager_at_only_one_end_is_reported() {
    let (mut world, _) = cluster(configured(|_| {}));
    assert_eq!(crooked(&world, 0), None);

    world.rule(hide_parent);
    broadcast_round(&mut world);
    assert_eq!(crooked(&world, 0).map(|violation| violation.kind), Some(ViolationKind::Tree));
}

#[test]
#[ignore = "long tier"]
fn broadcast_state_that_never_expires_is_reported_as_a_leak() {
    let left = |idle: Duration| {
        let usual = configured(|_| {});
        let (mut world, _) = cluster(configured(|broadcast| broadcast.idle_timeout = idle));
        world.run_for(broadcast::forgotten_after(&usual.broadcast));
        leak(&world).map(|violation| violation.kind)
    };
    assert_eq!(left(BroadcastConfig::default().idle_timeout), None);
    assert_eq!(left(Duration::from_secs(10_000)), Some(ViolationKind::Leak));
}

#[test]
fn a_second_delivery_is_reported() {
    let (world, _) = cluster(configured(|_| {}));
    let origin_instance = world.hosts()[1].node().expect("the node is live").instance();
    let name = HandlerName::new(BroadcastConfig::DEFAULT_HANDLER).expect("a valid name");
    let message = Arc::new(BroadcastMessage {
        id: MessageId { origin: origin_instance, sequence: 77 },
        hops: 1,
        own: false,
        stored: false,
        handler: HandlerId::of(&name),
        key: Bytes::new(),
        payload: Notice { from: 1, number: 1_000_000 }.write(),
    });

    let mut watch = Watch::default();
    let mut deliver = |node, times| {
        let actions = vec![Action::DeliverBroadcast(message.clone()); times];
        let now = world.now();
        let happened = Happened::Wake;
        let wake_at = None;
        let step = Step { now, node, happened, told: None, actions: &actions, wake_at };
        let mut violations = Vec::new();
        watch.on_step(&step, &world, &mut violations);
        violations.iter().map(|violation| violation.kind).collect::<Vec<_>>()
    };

    // `deliver(node, times)`: a duplicate counts both across steps and within one.
    assert_eq!(deliver(2, 1), []);
    assert_eq!(deliver(2, 1), [ViolationKind::Duplicate]);
    assert_eq!(deliver(3, 2), [ViolationKind::Duplicate]);
}

#[test]
fn broadcasts_for_unknown_handlers_do_no_harm() {
    let other = HandlerName::new("other").expect("a valid name");
    let config = configured(|broadcast| {
        broadcast.handlers.insert(other.clone(), HandlerOptions::default());
    });
    let (mut world, ledger) = cluster(configured(|_| {}));

    // Only this node has the handler `other`.
    let node = world.add_node_with(Arc::new(config), None);
    world.join(node, 0);
    world.run_for(Duration::from_secs(30));

    world.broadcast_to(node, HandlerId::of(&other), Bytes::new(), "unknown elsewhere");
    broadcast_round(&mut world);

    assert_eq!((problem(&world, &ledger), world.violations()), (None, &[][..]));
    let unhandled = |node: usize| {
        let node = world.hosts()[node].node().expect("the node is live");
        node.counters().broadcast.unhandled
    };
    assert!((0..NODES).all(|node| unhandled(node) == 1));
}
