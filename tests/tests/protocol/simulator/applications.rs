//! Tests of the example applications. Each runs a few seeds under all faults without a violation.
//! When a test breaks an application on purpose, the application's checker must report it.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;

use partisan_proto::processes::behaviour::{ServerProcess, ServerRef};
use partisan_proto::wire::{BroadcastMessage, Frame};
use partisan_proto::{Config, Duration};
use partisan_sim::check::ViolationKind;
use partisan_sim::draw::Label;
use partisan_sim::internals::draw::draw;
use partisan_sim::run::fault::FaultClass;
use partisan_sim::run::workload::{Bootstrap, Load, Work};
use partisan_sim::showcase::applications::actors::SiloOptions;
use partisan_sim::showcase::applications::{
    Application, actors, cache, chat, groups, kv, leases, process, router, server_of, streams,
};
use partisan_sim::world::node_name;
use partisan_sim::{InFlight, Scenario, Verdict, World, WorldOptions};

use crate::setup::form_mesh;

/// Runs a few seeds with all faults. Each runs twice, to check that the run is deterministic.
fn sweep(load: Load) {
    for seed in partisan_sim::tier::seeds(0..6) {
        let scenario = Scenario {
            seed,
            nodes: 3 + seed as usize % 3,
            faults: FaultClass::ALL.to_vec(),
            bootstrap: Some(Bootstrap::ALL[seed as usize % 4]),
            load,
            ..Scenario::default()
        };
        let report = scenario.run();
        assert_eq!(report.violations, [], "{}", scenario.command(""));
        assert_eq!(report.hash, scenario.run().hash, "two runs of seed {seed} differ");
    }
}

/// Runs an application's workload on three nodes for a minute, while `rule` tampers with frames.
/// Returns the kinds of the reported violations.
fn violations_with<A: Application + 'static>(
    application: A,
    rule: impl FnMut(&InFlight<'_>) -> Verdict + 'static,
) -> Vec<ViolationKind> {
    let mut config = Config::default();
    application.configure(&mut config);
    let config = Arc::new(config);
    let mut world = World::new(WorldOptions { seed: 1, config, ..WorldOptions::default() });
    world.run_application(Rc::new(application), 3);
    world.add_nodes(3);
    assert!(form_mesh(&mut world));

    world.rule(rule);
    run_workload(&mut world);
    if world.violations().is_empty() {
        world.settle_application();
    }

    let mut kinds: Vec<_> = world.violations().iter().map(|violation| violation.kind).collect();
    kinds.dedup();
    kinds
}

/// Performs random operations of the application on three nodes for a minute.
fn run_workload(world: &mut World) {
    for number in 0..300 {
        let dice = draw(1, Label::Work, number, 0);
        Work::Use { node: number as usize % 3, dice }.perform(world);
        world.run_for(Duration::from_millis(200));
    }
}

fn pass_all(_: &InFlight<'_>) -> Verdict {
    Verdict::Pass
}

/// The same broadcast with another payload.
fn rewritten(message: &BroadcastMessage, payload: Vec<u8>) -> Verdict {
    let message = BroadcastMessage { payload: payload.into(), ..message.clone() };
    Verdict::Rewrite(Box::new(Frame::Broadcast(Arc::new(message))))
}

mod the_store {
    use super::*;

    #[test]
    fn keeps_its_guarantees_under_all_faults() {
        sweep(Load::Kv);
    }

    #[test]
    #[ignore = "long tier"]
    fn a_lost_value_is_reported() {
        assert_eq!(violations_with(kv::Trial::default(), pass_all), []);
        // Node 2 gets each write as a deletion.
        let lossy_rule = |sent: &InFlight<'_>| match sent.frame {
            Frame::Broadcast(message) if sent.to == 2 => {
                let mut update: kv::Update = postcard::from_bytes(&message.payload).unwrap();
                let subject: kv::Subject = postcard::from_bytes(&message.key).unwrap();
                let known = update.object.context().clone();
                update.object.write(subject.dot.writer, &known, None);
                rewritten(message, postcard::to_allocvec(&update).unwrap())
            }
            _ => Verdict::Pass,
        };
        assert_eq!(violations_with(kv::Trial::default(), lossy_rule), [ViolationKind::Promise]);
    }

    #[test]
    #[ignore = "long tier"]
    fn divergent_replicas_are_reported() {
        let drop_rule = |sent: &InFlight<'_>| match sent.frame {
            Frame::Broadcast(_) | Frame::Request { .. } => Verdict::Drop,
            _ => Verdict::Pass,
        };
        assert_eq!(violations_with(kv::Trial::default(), drop_rule), [ViolationKind::Undelivered]);
    }
}

mod the_router {
    use super::*;

    fn is_event(sent: &InFlight<'_>) -> bool {
        matches!(sent.frame, Frame::App { payload, .. } if payload.windows(5).any(|w| w == b"topic"))
    }

    #[test]
    fn keeps_its_guarantees_under_all_faults() {
        sweep(Load::Router);
    }

    #[test]
    fn duplicated_events_are_reported() {
        assert_eq!(violations_with(router::Trial::default(), pass_all), []);
        let duplicate_events = |sent: &InFlight<'_>| match is_event(sent) {
            true => Verdict::Duplicate,
            false => Verdict::Pass,
        };
        assert_eq!(
            violations_with(router::Trial::default(), duplicate_events),
            [ViolationKind::Promise]
        );
    }

    #[test]
    fn missing_events_are_reported() {
        let drop_rule = |sent: &InFlight<'_>| match sent.to == 2 && is_event(sent) {
            true => Verdict::Drop,
            false => Verdict::Pass,
        };
        assert_eq!(
            violations_with(router::Trial::default(), drop_rule),
            [ViolationKind::Undelivered]
        );
    }
}

mod the_directory {
    use super::*;

    /// Replaces the payload of a reply if it equals `from`.
    fn forged(sent: &InFlight<'_>, from: &[u8], to: &[u8]) -> Verdict {
        let Frame::Reply { header, payload } = sent.frame else {
            return Verdict::Pass;
        };
        if payload != from {
            return Verdict::Pass;
        }
        let header = header.clone();
        let payload = to.to_vec().into();
        Verdict::Rewrite(Box::new(Frame::Reply { header, payload }))
    }

    fn reply(reply: &actors::SiloReply) -> Vec<u8> {
        partisan_proto::types::write_checked(reply).unwrap().into()
    }

    #[test]
    fn keeps_its_guarantees_under_all_faults() {
        sweep(Load::Actors);
    }

    #[test]
    fn two_activations_of_an_actor_are_reported() {
        assert_eq!(violations_with(actors::Trial::default(), pass_all), []);

        let mut world = World::new(WorldOptions { seed: 1, ..WorldOptions::default() });
        world.run_application(Rc::<actors::Trial>::default(), 3);
        // Each node is its only voter.
        world.set_program(Rc::new(|node, _| {
            let voters = vec![node_name(node).id()];
            let lease = Duration::from_secs(1);
            let idle = Duration::from_secs(60);
            let silo = actors::Silo::<actors::Counter>::new(SiloOptions { voters, lease, idle });
            vec![process(actors::server_name(), ServerProcess::new(silo))]
        }));
        world.add_nodes(3);
        world.run_for(Duration::from_secs(2));

        run_workload(&mut world);
        assert_eq!(world.violations()[0].kind, ViolationKind::Promise);
    }

    /// Calls a virtual actor from each node twice per second. Returns the number of replies.
    fn call_from_all_nodes(world: &mut World, seconds: u64) -> usize {
        let count = Rc::new(Cell::new(0));
        let call = actors::SiloCall::Ask("actor".into(), vec![]);
        for _ in 0..seconds * 2 {
            for node in 0..4 {
                let server = server_of(world, node, &actors::server_name());
                let (silo, count): (ServerRef<actors::Silo<actors::Counter>>, _) =
                    (server, count.clone());
                world.ask(node, &silo, &call, Some(Duration::from_secs(2)), move |_, reply| {
                    if let Ok(actors::SiloReply::Answer { .. }) = reply {
                        count.set(count.get() + 1);
                    }
                });
            }
            world.run_for(Duration::from_millis(500));
        }
        count.get()
    }

    /// Four voters are split into halves, so neither has a quorum. Soon after the partition heals,
    /// all calls must succeed.
    #[test]
    fn an_actor_is_served_soon_after_a_tied_vote() {
        let mut world = World::new(WorldOptions { seed: 1, ..WorldOptions::default() });
        world.run_application(Rc::<actors::Trial>::default(), 4);
        world.add_nodes(4);
        (1..4).for_each(|node| _ = world.join(node, 0));
        world.run_for(Duration::from_secs(20));

        world.partition(&[&[0, 1], &[2, 3]]);
        world.run_for(Duration::from_secs(120));
        // Each half has its own candidate, which gets only half of the votes.
        assert_eq!(call_from_all_nodes(&mut world, 20), 0);

        world.heal();
        let connected = |world: &World| (1..4).all(|node| world.is_connected(0, node));
        let all =
            |world: &World| connected(world) && (2..4).all(|node| world.is_connected(1, node));
        while !all(&world) {
            call_from_all_nodes(&mut world, 1);
        }
        call_from_all_nodes(&mut world, 5);

        // Four nodes call twice a second for ten seconds.
        assert_eq!(call_from_all_nodes(&mut world, 10), 80);
        assert_eq!(world.violations(), []);
    }

    #[test]
    fn actors_that_are_never_served_are_reported() {
        let yes = actors::SiloReply::Granted;
        let no = actors::SiloReply::Denied(None);
        let deny_all = move |sent: &InFlight<'_>| forged(sent, &reply(&yes), &reply(&no));
        assert_eq!(
            violations_with(actors::Trial::default(), deny_all),
            [ViolationKind::Undelivered]
        );
    }
}

mod the_room {
    use super::*;

    #[test]
    fn keeps_its_guarantees_under_all_faults() {
        sweep(Load::Chat);
    }

    #[test]
    #[ignore = "long tier"]
    fn an_answer_shown_before_its_question_is_reported() {
        assert_eq!(violations_with(chat::Trial::default(), pass_all), []);
        // Strip the causal dependencies from each chat line, and drop node 0's broadcasts to
        // node 2.
        let strip_dependencies = |sent: &InFlight<'_>| match sent.frame {
            Frame::Broadcast(message) => {
                if sent.to == 2 && message.id.origin.node == node_name(0).id() {
                    return Verdict::Drop;
                }
                let mut line: chat::Line = postcard::from_bytes(&message.payload).unwrap();
                line.after = kv::Context::default();
                rewritten(message, postcard::to_allocvec(&line).unwrap())
            }
            _ => Verdict::Pass,
        };
        assert_eq!(
            violations_with(chat::Trial::default(), strip_dependencies),
            [ViolationKind::Promise]
        );
    }

    #[test]
    #[ignore = "long tier"]
    fn missing_lines_are_reported() {
        let drop_rule = |sent: &InFlight<'_>| match sent.frame {
            Frame::Broadcast(_) | Frame::Request { .. } => Verdict::Drop,
            _ => Verdict::Pass,
        };
        assert_eq!(
            violations_with(chat::Trial::default(), drop_rule),
            [ViolationKind::Undelivered]
        );
    }
}

mod process_groups {
    use super::*;

    #[test]
    #[ignore = "long tier"]
    fn are_known_everywhere_under_all_faults() {
        sweep(Load::Groups);
    }

    #[test]
    #[ignore = "long tier"]
    fn changes_that_never_arrive_are_reported() {
        assert_eq!(violations_with(groups::Trial::default(), pass_all), []);
        let drop_rule = |sent: &InFlight<'_>| match sent.frame {
            Frame::Broadcast(_) | Frame::App { .. } => Verdict::Drop,
            _ => Verdict::Pass,
        };
        assert_eq!(
            violations_with(groups::Trial::default(), drop_rule),
            [ViolationKind::Undelivered]
        );
    }
}

mod caches {
    use super::*;

    #[test]
    #[ignore = "long tier"]
    fn keep_their_guarantees_under_all_faults() {
        sweep(Load::Cache);
    }

    #[test]
    #[ignore = "long tier"]
    fn stale_values_are_reported() {
        assert_eq!(violations_with(cache::Trial::default(), pass_all), []);
        let drop_rule = |sent: &InFlight<'_>| match sent.frame {
            Frame::Broadcast(_) => Verdict::Drop,
            _ => Verdict::Pass,
        };
        assert_eq!(
            violations_with(cache::Trial::default(), drop_rule),
            [ViolationKind::Undelivered]
        );
    }
}

mod byte_streams {
    use super::*;

    #[test]
    #[ignore = "long tier"]
    fn end_for_both_sides_under_all_faults() {
        sweep(Load::Streams);
    }

    #[test]
    #[ignore = "long tier"]
    fn lost_pieces_are_reported() {
        assert_eq!(violations_with(streams::Trial::default(), pass_all), []);
        let lossy_rule = |sent: &InFlight<'_>| match sent.frame {
            Frame::Request { payload, .. } if payload.len() > 1_000 => Verdict::Drop,
            _ => Verdict::Pass,
        };
        assert_eq!(
            violations_with(streams::Trial::default(), lossy_rule),
            [ViolationKind::Undelivered]
        );
    }
}

mod the_leases {
    use partisan_proto::internals::wire::LeaseMessage;
    use partisan_proto::wire::{Bounded, ControlMessage};

    use super::*;

    #[test]
    #[ignore = "long tier"]
    fn never_have_two_holders_under_all_faults() {
        sweep(Load::Leases);
    }

    /// With this seed, one voter leaves and another restarts without its stored fencing token.
    #[test]
    fn a_voter_that_cannot_recover_its_fencing_token_causes_no_violation() {
        let faults = <FaultClass as clap::ValueEnum>::value_variants().to_vec();
        let seed = 45;
        let nodes = 3;
        let load = Load::Leases;
        let bootstrap = None;
        let run = Scenario { seed, nodes, load, faults, bootstrap, ..Scenario::default() };
        assert_eq!(run.run().violations, []);
    }

    #[test]
    #[ignore = "long tier"]
    fn votes_that_are_given_twice_are_reported() {
        assert_eq!(violations_with(leases::Trial::default(), pass_all), []);
        // Rewrite every reply to a vote request into a grant.
        let grant_all = move |sent: &InFlight<'_>| match sent.frame {
            Frame::Control(ControlMessage::Lease(answer)) if answer.is_answer => {
                let yes = LeaseMessage { content: Bounded::from_first([3, 0, 0, 0]), ..**answer };
                let frame = Frame::Control(ControlMessage::Lease(Box::new(yes)));
                Verdict::Rewrite(Box::new(frame))
            }
            _ => Verdict::Pass,
        };
        assert_eq!(violations_with(leases::Trial::default(), grant_all), [ViolationKind::Promise]);
    }
}
