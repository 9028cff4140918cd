//! Sessions on demand: how they open and close, and how they become overlay links and back.

mod cleanup;

use std::sync::Arc;

use partisan_proto::config::{
    HyParViewConfig, ManagerConfig, OnDemandConfig, PluggableConfig, ScampConfig, StaticConfig,
    StrategyConfig,
};
use partisan_proto::connections::OnDemandCounters;
use partisan_proto::interface::{SendReliable, Server, SpawnOptions};
use partisan_proto::internals::wire::OnDemandMessage;
use partisan_proto::processes::behaviour::ServerProcess;
use partisan_proto::processes::keyed::{KeyRouter, KeyedOptions};
use partisan_proto::processes::leases::{LEASE_SERVER, LeaseOptions, LeaseServer};
use partisan_proto::processes::{ActorContext, Input};
use partisan_proto::types::{CallError, ChannelOptions, Channels, ReachError};
use partisan_proto::wire::{ControlMessage, Frame};
use partisan_proto::{
    Answer, ChannelId, Command, CommandError, Config, Duration, ExitReason, NodeId, Notification,
    ProcessId, Signal,
};
use partisan_sim::{Cut, Death, InFlight, Restart, Verdict, World, tier};

use crate::actors::{Log, Probe};
use crate::setup::watched;

const IDLE: Duration = Duration::from_millis(200);
const SOON: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(5);

fn config() -> Config {
    let channels = Channels::new([("bulk".parse().unwrap(), ChannelOptions::lanes(2))]).unwrap();
    let on_demand = OnDemandConfig { idle: IDLE, ..OnDemandConfig::enabled() };
    let manager = ManagerConfig::Static(StaticConfig::default());
    Config { channels, manager, on_demand, ..Config::default() }
}

/// A line topology: each node is a neighbor of the next.
fn row(seed: u64, configs: impl IntoIterator<Item = Config>) -> World {
    let mut world = watched(seed, Config::default());
    for config in configs {
        let node = world.add_node_with(Arc::new(config), None);
        if node > 0 {
            world.join(node, node - 1);
            world.join(node - 1, node);
        }
    }
    world.run_for(TIMEOUT);
    world
}

fn id(world: &World, node: usize) -> NodeId {
    world.hosts()[node].name().id()
}

fn counters(world: &World, node: usize) -> OnDemandCounters {
    world.hosts()[node].node().unwrap().counters().on_demand
}

/// The number of sessions on demand that a node has open.
fn sessions(world: &World, node: usize) -> usize {
    world.hosts()[node].node().unwrap().routes().on_demand().count()
}

fn send(world: &mut World, from: usize, to: usize, number: u8) -> Result<Answer, CommandError> {
    let ticket = world.send(from, to, ChannelId::DEFAULT, None, vec![number]);
    world.reply(from, ticket).unwrap().clone()
}

/// The numbers that node `at` has received from node `from`, in order.
fn received(world: &World, from: usize, at: usize) -> Vec<u8> {
    let all = world.deliveries(at).iter().filter(|(_, it)| it.from == id(world, from));
    all.map(|(_, it)| it.payload[0]).collect()
}

/// Spawns a probe that traps exits.
fn probe(
    world: &mut World,
    node: usize,
    begin: impl FnOnce(&mut ActorContext<'_>) + Send + 'static,
) -> (ProcessId, Log) {
    Probe::spawn(world, node, move |cx| {
        cx.trap_exit(true);
        begin(cx);
    })
}

#[test]
fn simultaneous_dials_open_one_session_that_is_invisible_to_the_overlay() {
    for seed in tier::seeds(0..100) {
        let mut world = row(seed, vec![config(); 4]);
        let before = [0, 3].map(|node| world.notifications(node).len());

        // The two ends of the line send to each other at once.
        for number in 0..20 {
            send(&mut world, 0, 3, number).unwrap();
            send(&mut world, 3, 0, number).unwrap();
        }
        world.run_for(2 * SOON);

        for (from, to, before) in [(3, 0, before[0]), (0, 3, before[1])] {
            assert_eq!(received(&world, from, to), Vec::from_iter(0..20), "seed {seed}");
            let notifications = world.notifications(to)[before..].iter().map(|(_, it)| it);
            let notifications: Vec<_> = notifications
                .filter(|it| !matches!(it, Notification::PeerRefused { .. }))
                .collect();
            assert!(notifications.is_empty(), "{notifications:?}");
            let OnDemandCounters { opened, idle, lost, .. } = counters(&world, to);
            assert_eq!((opened, idle, lost, sessions(&world, to)), (1, 1, 0, 0), "seed {seed}");
        }
        assert_eq!(world.violations(), []);
    }
}

/// The gap between sends grows by 1 ms each time, so sends race with every phase of an idle close.
#[test]
fn messages_that_race_with_an_idle_close_arrive_in_order_and_no_monitors_fire() {
    for seed in tier::seeds(0..20) {
        let mut world = row(seed, vec![config(); 3]);
        let (server, served) = probe(&mut world, 2, |_| {});
        // Let the server start, so that it traps the exit signals below.
        world.run_for(SOON);

        let mut logs = Vec::new();
        for number in 0..150u8 {
            match (u64::from(number) + seed) % 3 {
                0 => _ = send(&mut world, 2, 0, number).unwrap(),
                _ => logs.push(probe(&mut world, 0, move |cx| {
                    let monitor = cx.monitor(server);
                    cx.call(Server::Process(server.into()), vec![number].into(), None);
                    cx.send(&server.into(), vec![number].into());
                    cx.exit(server, ExitReason::Shutdown);
                    cx.demonitor(monitor);
                })),
            }
            world.run_for(IDLE + Duration::from_millis(u64::from(number)));
        }
        world.run_for(SOON);

        let sent = (0..150).filter(|number| (u64::from(*number) + seed) % 3 == 0);
        assert_eq!(received(&world, 2, 0), Vec::from_iter(sent));
        for (_, log) in &logs {
            let log = log.lock().unwrap();
            assert!(
                matches!(log[..], [Input::Signal(Signal::Answer { result: Ok(_), .. })]),
                "{log:?}"
            );
        }

        let served = served.lock().unwrap();
        // Each probe sent a call, a message and an exit signal.
        assert_eq!(served.len(), 3 * logs.len());
        for inputs in served.chunks(3) {
            assert!(
                matches!(inputs, [Input::Request { .. }, Input::Message { .. }, Input::Signal(_)]),
                "{inputs:?}"
            );
        }

        let counters = counters(&world, 0);
        assert!(counters.idle > 30 && counters.lost + counters.failed == 0, "{counters:?}");
        assert_eq!(world.violations(), []);
    }
}

/// A monitor opens a session on demand. A join turns it into an overlay link, and a removal turns
/// it back, all without reconnecting.
#[test]
fn monitors_survive_their_session_joining_and_leaving_the_overlay_and_fire_on_a_reset() {
    let mut world = row(0, vec![config(); 3]);
    let (target, _) = probe(&mut world, 2, |_| {});
    let (_, log) = probe(&mut world, 0, move |cx| _ = cx.monitor(target));
    world.run_for(TIMEOUT);
    assert_eq!((sessions(&world, 0), world.is_connected(0, 2)), (1, false));

    world.join(0, 2);
    world.join(2, 0);
    world.run_for(TIMEOUT);
    assert_eq!((sessions(&world, 0), world.is_connected(0, 2)), (0, true));
    assert!(world.members(0).contains(&2) && world.members(2).contains(&0));

    world.remove(0, 2);
    world.remove(2, 0);
    world.run_for(TIMEOUT);
    assert_eq!((sessions(&world, 0), world.is_connected(0, 2)), (1, false));
    assert_eq!((log.lock().unwrap().len(), counters(&world, 0).opened), (0, 1));

    world.cut(0, 2, Cut::Reset);
    world.run_for(SOON);
    let log = log.lock().unwrap();
    assert!(matches!(
        log[..],
        [Input::Signal(Signal::Down { reason: ExitReason::NoConnection, .. })]
    ));
    assert_eq!((counters(&world, 0).lost, world.violations()), (1, &[][..]));
}

#[test]
#[ignore = "long tier"]
fn hyparview_forms_its_views_while_all_nodes_send_to_all() {
    const NODES: usize = 16;
    for seed in tier::seeds(0..20) {
        let config = Config { manager: HyParViewConfig::default().into(), ..config() };
        let mut world = watched(seed, config);
        world.add_nodes(NODES);

        let mut logs = Vec::new();
        for node in 1..NODES {
            world.join(node, node / 2);
            world.run_for(IDLE);
            for other in 0..node {
                let (target, _) = probe(&mut world, other, |_| {});
                logs.extend(
                    (other % 3 == 0).then(|| probe(&mut world, node, move |cx| cx.link(target))),
                );
                (0..other).for_each(|from| _ = send(&mut world, from, other, node as u8).unwrap());
            }
        }
        world.run_for(4 * TIMEOUT);

        for (from, to) in (0..NODES).flat_map(|to| (0..to).map(move |from| (from, to))) {
            assert_eq!(
                received(&world, from, to),
                Vec::from_iter(to as u8 + 1..NODES as u8),
                "seed {seed}"
            );
            assert_eq!(world.members(from).contains(&to), world.members(to).contains(&from));
        }
        assert!(logs.iter().all(|(_, log)| log.lock().unwrap().is_empty()), "seed {seed}");

        let sum = |of: fn(OnDemandCounters) -> u64| {
            (0..NODES).map(|it| of(counters(&world, it))).sum::<u64>()
        };
        assert_eq!(sum(|it| it.lost + it.failed), 0, "seed {seed}");
        assert!(sum(|it| it.released) > 0 && sum(|it| it.broadcasts) <= 4 * NODES as u64);
        assert_eq!(world.violations(), []);
    }
}

#[test]
fn a_new_incarnation_is_found_at_its_new_address() {
    let mut world = row(0, vec![config(); 3]);
    send(&mut world, 0, 2, 1).unwrap();
    world.run_for(SOON);

    world.crash(2);
    world.restart(2, Restart { keep_state: true, new_address: true });
    world.join(2, 1);
    world.run_for(TIMEOUT);

    send(&mut world, 0, 2, 2).unwrap();
    world.run_for(TIMEOUT);
    assert_eq!(received(&world, 0, 2).last(), Some(&2));
    assert_eq!(counters(&world, 0).failed, 0);
}

/// Node 2 restarts without state and with a lower incarnation. Only node 0, which is not its
/// neighbor, remembers the higher one. At the latest its second message must be acknowledged.
#[test]
fn a_node_whose_clock_went_back_is_corrected_by_the_only_node_that_remembers_it() {
    let mut world = row(0, vec![config(); 3]);
    let is_acknowledged = |world: &mut World, span| {
        let message = SendReliable::new(id(world, 0), vec![0]);
        let ticket = world.command(2, Command::SendReliable(message.into()));
        world.run_for(span);
        matches!(world.reply(2, ticket), Some(Ok(_)))
    };

    // The long first wait lets all nodes expire their state about node 2's broadcasts.
    assert!(is_acknowledged(&mut world, 40 * TIMEOUT) && is_acknowledged(&mut world, SOON));

    [1, 2].into_iter().for_each(|node| world.crash(node));
    let ahead = false;
    world.turn_clock(2, ahead, 1_000 * TIMEOUT);
    for node in [1, 2] {
        world.restart(node, Restart { keep_state: false, new_address: false });
    }
    [(1, 0), (1, 2), (2, 1)].into_iter().for_each(|(node, contact)| _ = world.join(node, contact));
    world.run_for(TIMEOUT);

    is_acknowledged(&mut world, TIMEOUT);
    assert!(is_acknowledged(&mut world, TIMEOUT));
}

/// A forged `Outdated` message makes node 0 raise its incarnation. Node 1 must end up with a
/// session to the new one.
#[test]
fn under_hyparview_raising_the_incarnation_closes_the_sessions_of_the_old_one() {
    let mut world =
        row(0, vec![Config { manager: HyParViewConfig::default().into(), ..config() }; 2]);
    let incarnation = world.hosts()[0].node().unwrap().instance().incarnation.next();
    let outdated =
        Frame::Control(ControlMessage::OnDemand(OnDemandMessage::Outdated(incarnation).into()));
    let mut outdated = Some(Box::new(outdated));
    world.rule(move |sent: &InFlight<'_>| {
        let is_ping = matches!(sent.frame, Frame::Control(ControlMessage::Ping { .. }));
        outdated.take_if(|_| is_ping && sent.to == 0).map_or(Verdict::Pass, Verdict::Rewrite)
    });

    let node = id(&world, 0);
    probe(&mut world, 1, move |cx| _ = cx.monitor_node(node));
    world.run_for(6 * TIMEOUT);

    let session = world.hosts()[1].node().unwrap().routes().session(node).unwrap();
    assert!(session.instance.incarnation > incarnation);
}

#[test]
fn a_graceful_shutdown_first_flushes_messages_that_wait_for_a_session() {
    let mut world = row(0, vec![config(); 3]);
    send(&mut world, 0, 2, 1).unwrap();
    world.shut_down(0, TIMEOUT);
    world.run_for(TIMEOUT);
    assert_eq!(received(&world, 0, 2), [1]);
}

#[test]
fn a_node_without_an_address_dials_back_the_node_that_looks_it_up() {
    let mut world = row(0, vec![config(); 2]);
    world.tell_addresses(2, None);
    world.add_node_with(config().into(), None);
    world.join(1, 2);
    world.join(2, 1);

    for number in 0..2 {
        world.run_for(TIMEOUT);
        send(&mut world, 0, 2, number).unwrap();
    }
    world.run_for(SOON);

    assert_eq!(received(&world, 0, 2), [0, 1]);
}

/// Node 0 calls a dead node ten times per second for a minute. Each call fails, but the
/// notifications, address lookups and dials stay bounded.
#[test]
fn an_unreachable_node_is_reported_once_and_retries_do_not_flood_the_overlay() {
    for was_known in [false, true] {
        let mut world = row(0, vec![config(); 3]);
        let (target, _) = probe(&mut world, 2, |_| {});
        if was_known {
            send(&mut world, 0, 2, 0).unwrap();
            world.run_for(SOON);
        }

        world.crash_as(2, Death::Machine);
        let ask = move |cx: &mut ActorContext<'_>| _ = cx.call(target.into(), vec![].into(), None);
        let reliable = Command::SendReliable(SendReliable::new(target.node, vec![0]).into());
        let ticket = world.command(0, reliable);
        let mut logs = Vec::new();
        send(&mut world, 0, 2, 1).unwrap();
        for _ in 0..600 {
            logs.push(probe(&mut world, 0, ask).1);
            world.run_for(Duration::from_millis(100));
        }
        world.run_for(TIMEOUT);

        for log in logs {
            let log = log.lock().unwrap();
            let [Input::Signal(Signal::Answer { result, .. })] = &log[..] else {
                panic!("{log:?}")
            };
            let Err(CallError::NotSent(CommandError::Unreachable { reason, .. })) = result else {
                panic!("{result:?}")
            };
            assert_eq!(*reason == ReachError::NotFound, !was_known);
        }
        assert!(matches!(world.reply(0, ticket), Some(Err(CommandError::Unreachable { .. }))));

        let is_report = |(_, note): &&(_, _)| {
            matches!(note, Notification::Unreachable { .. } | Notification::MessagesDropped { .. })
        };
        assert_eq!(world.notifications(0).iter().filter(is_report).count(), 2);
        assert_eq!(world.violations(), []);
        let counters = world.hosts()[0].node().unwrap().counters();
        assert!(
            counters.on_demand.broadcasts <= 11
                && counters.dialled <= 40
                && counters.on_demand.dropped == 1,
            "{counters:?}"
        );
    }
}

/// Node 0 allows two sessions on demand. A third evicts the oldest. Once monitors pin both
/// sessions, further ones fail in either direction.
#[test]
fn max_sessions_evicts_the_longest_idle_session_but_none_in_use() {
    let mut bounded = Config { on_demand: OnDemandConfig::enabled(), ..config() };
    let others = vec![bounded.clone(); 5];
    bounded.on_demand.max_sessions = 2;
    let mut world = row(0, [bounded].into_iter().chain(others));

    for to in 2..5 {
        send(&mut world, 0, to, 0).unwrap();
        world.run_for(SOON);
    }
    assert_eq!([2, 3, 4].map(|node| sessions(&world, node)), [0, 1, 1]);

    for node in [2, 3] {
        let node = id(&world, node);
        probe(&mut world, 0, move |cx| _ = cx.monitor_node(node));
        world.run_for(SOON);
    }

    for (from, to, reason) in [(0, 5, ReachError::TooManySessions), (5, 0, ReachError::PeerIsFull)]
    {
        send(&mut world, from, to, 0).unwrap();
        assert!(!world.run_until(|world| sessions(world, 0) != 2, TIMEOUT + SOON / 2));
        let node = id(&world, to);
        assert_eq!(send(&mut world, from, to, 0), Err(CommandError::Unreachable { node, reason }));
    }
    assert_eq!(counters(&world, 0).lost, 0);
}

/// With sessions on demand disabled, a node uses the same wire messages as a released version.
#[test]
fn a_node_with_on_demand_disabled_forwards_address_lookups_but_accepts_no_session() {
    let off = Config { on_demand: OnDemandConfig::default(), ..config() };
    // Nodes 1 and 3 have sessions on demand disabled.
    let mut world = row(0, [config(), off.clone(), config(), off]);
    world.join(0, 3);
    world.run_for(SOON);
    world.remove(0, 3);
    world.run_for(TIMEOUT);

    send(&mut world, 0, 2, 7).unwrap();
    send(&mut world, 0, 3, 7).unwrap();
    world.run_for(SOON / 2);

    assert_eq!(received(&world, 0, 2), [7]);
    let node = id(&world, 3);
    let reason = ReachError::NotEnabled;
    assert_eq!(send(&mut world, 0, 3, 7), Err(CommandError::Unreachable { node, reason }));
    assert_eq!(send(&mut world, 1, 3, 7), Err(CommandError::UnknownNode(node)));
    assert_eq!(world.hosts()[3].node().unwrap().counters().misbehaved, 0);
    assert_eq!(world.violations(), []);
}

#[test]
fn a_causal_message_waits_for_the_session_of_an_earlier_one() {
    let mut config = config();
    let label = "orders".parse().unwrap();
    let id_of_label = partisan_proto::types::LabelId::of(&label);
    config.delivery.labels.push(label);
    let mut world = row(0, vec![config; 3]);

    // Node 0 sends to node 2, which needs a session on demand, and then to its neighbor.
    let tickets = [2, 1].map(|to| {
        let send =
            SendReliable { label: Some(id_of_label), ..SendReliable::new(id(&world, to), vec![0]) };
        world.command(0, Command::SendReliable(send.into()))
    });

    assert!(world.run_until(|world| !world.deliveries(1).is_empty(), SOON));
    assert_eq!(sessions(&world, 0), 1, "the second message waits for the first one's session");
    world.run_for(SOON);
    assert!(tickets.iter().all(|it| world.reply(0, *it) == Some(&Ok(Answer::Acknowledged))));
}

#[test]
fn the_queue_for_an_opening_session_is_bounded_and_calls_time_out_in_it() {
    let mut config = config();
    config.calls.max_waiting_bytes = 64 << 10;
    let mut world = row(0, vec![config; 3]);
    let (target, _) = probe(&mut world, 2, |_| {});
    world.crash_as(2, Death::Machine);

    let results = [(); 3].map(|()| {
        let ticket = world.send(0, 2, ChannelId::DEFAULT, None, vec![0; 200 << 10]);
        world.reply(0, ticket).unwrap().clone()
    });
    assert_eq!(
        results,
        [Ok(Answer::Done), Ok(Answer::Done), Err(CommandError::QueueFull(target.node))]
    );

    // One call exceeds `max_waiting_bytes`, so the second is refused before the first times out.
    let (_, log) = probe(&mut world, 0, move |cx| {
        (0..2).for_each(|_| _ = cx.call(target.into(), vec![0; 100 << 10].into(), Some(IDLE)));
    });
    world.run_for(SOON);

    let error = |input: &Input| match input {
        Input::Signal(Signal::Answer { result, .. }) => result.clone().err(),
        _ => None,
    };
    let errors: Vec<_> = log.lock().unwrap().iter().filter_map(error).collect();
    assert_eq!(
        errors,
        [CallError::Failed(partisan_proto::types::Failure::Overloaded), CallError::Timeout]
    );
}

/// Each live node sends `round` to another node and calls a process there. Returns the logs of the
/// callers.
fn exchange_messages(world: &mut World, round: u8, seed: u64) -> Vec<Log> {
    let live: Vec<usize> = world.live().collect();
    let exchange_messages = |(place, from): (usize, &usize)| {
        let to = live[(place + 1 + (seed as usize + usize::from(round / 2)) % (live.len() - 1))
            % live.len()];
        let (server, _) = probe(world, to, |_| {});
        _ = send(world, *from, to, round);
        let ask = move |cx: &mut ActorContext<'_>| {
            _ = cx.call(server.into(), vec![].into(), Some(4 * TIMEOUT))
        };
        probe(world, *from, ask).1
    };
    live.iter().enumerate().map(exchange_messages).collect()
}

#[test]
#[ignore = "long tier"]
fn faults_reorder_no_messages_and_leak_no_sessions_or_calls() {
    const NODES: usize = 10;
    let strategy = StrategyConfig::ScampV2(ScampConfig::default());
    let scamp = ManagerConfig::Pluggable(PluggableConfig { strategy, ..Default::default() });
    let hyparview = HyParViewConfig { active_size: 3, ..HyParViewConfig::default() }.into();
    let managers = [hyparview, scamp, ManagerConfig::default()];

    for seed in tier::pick(0..3, 0..12) {
        let config = Config { manager: managers[seed as usize % 3].clone(), ..config() };
        let mut world = watched(seed, config);
        world.add_nodes(NODES);
        let mut logs = Vec::new();
        (1..NODES).for_each(|node| _ = world.join(node, node / 2));

        for round in 0..60u8 {
            logs.extend(exchange_messages(&mut world, round, seed));

            let dice = (seed + u64::from(round) + 1).wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 20;
            let one = 1 + dice as usize % (NODES - 1);
            let other = (dice >> 8) as usize % NODES;
            world.run_for(Duration::from_micros((dice >> 12) % 8_000));
            match (dice >> 32) % 12 {
                _ if one == other => {}
                0..3 => world.cut(
                    one,
                    other,
                    [Cut::Reset, Cut::Silent, Cut::OneSide][round as usize % 3],
                ),
                3..6 => world.cut_one((one, other), round.into(), Cut::Reset),
                6 => _ = world.join(one, other),
                7 => _ = [world.leave(one), world.join(one, 0)],
                8 => {
                    world.crash(one);
                    world.restart(one, Restart { keep_state: true, new_address: round % 2 == 0 });
                    world.join(one, 0);
                }
                _ => {}
            }
            world.run_for(IDLE + Duration::from_millis((dice >> 24) % 300));
        }

        // After the faults, every call succeeds again.
        world.run_for(30 * TIMEOUT);
        assert!(logs.iter().all(|log| log.lock().unwrap().len() <= 1));
        let last = exchange_messages(&mut world, 60, seed);
        world.run_for(4 * TIMEOUT);
        for log in last {
            let log = log.lock().unwrap();
            assert!(
                matches!(log[..], [Input::Signal(Signal::Answer { result: Ok(_), .. })]),
                "seed {seed}: {log:?}"
            );
        }

        for node in 0..NODES {
            assert!(
                (0..NODES).all(|from| received(&world, from, node).is_sorted_by(|a, b| a < b)),
                "seed {seed}"
            );
            let core = world.hosts()[node].node().unwrap();
            assert_eq!((sessions(&world, node), core.calls()), (0, (0, 0)), "seed {seed}");
        }
        assert_eq!(world.violations(), [], "seed {seed}");
    }
}

/// The handshakes of the lanes are delayed beyond the idle timeout. No message may be lost.
#[test]
fn a_refused_idle_close_releases_no_sender_while_the_lanes_are_still_opening() {
    let mut world = row(1, vec![config(); 3]);
    world.rule(|flying: &InFlight<'_>| match flying.frame {
        Frame::Control(ControlMessage::Confirm(it)) if it.spec.is_none() => {
            Verdict::Delay(2 * SOON)
        }
        _ => Verdict::Pass,
    });

    send(&mut world, 0, 2, 0).unwrap();
    for number in 0..2 {
        world.run_for(SOON);
        send(&mut world, 2, 0, number).unwrap();
    }
    world.run_for(TIMEOUT);

    assert_eq!((received(&world, 0, 2), received(&world, 2, 0)), (vec![0], vec![0, 1]));
}

/// Three nodes in a line, with sessions on demand disabled.
fn line_without_on_demand(manager: ManagerConfig) -> World {
    row(1, vec![Config { manager, ..Config::default() }; 3])
}

fn named(name: &str) -> SpawnOptions {
    SpawnOptions { name: Some(name.parse().unwrap()), ..SpawnOptions::default() }
}

fn warnings(world: &World, node: usize) -> usize {
    world.notifications(node).iter().filter(|(_, it)| *it == Notification::NeedsOnDemand).count()
}

#[test]
fn with_on_demand_disabled_a_node_warns_of_an_unreachable_voter() {
    let partial = HyParViewConfig::default().into();
    // `expected` is the number of warnings on each node. Node 0 is the only voter.
    for (manager, expected) in
        [(config().manager, [0, 0, 1]), (partial, [0, 1, 1]), (ManagerConfig::default(), [0; 3])]
    {
        let mut world = line_without_on_demand(manager);
        let options = LeaseOptions::new(&[world.hosts()[0].name().clone()]);
        for node in 0..3 {
            let server = ServerProcess::new(LeaseServer::new(options.clone()));
            world.spawn_with(node, Box::new(server), named(LEASE_SERVER));
        }

        world.run_for(20 * TIMEOUT);
        assert_eq!([0, 1, 2].map(|node| warnings(&world, node)), expected);
    }
}

#[test]
fn with_on_demand_disabled_a_keyed_client_warns_in_a_partial_view() {
    for (manager, expected) in
        [(HyParViewConfig::default().into(), 1), (ManagerConfig::default(), 0)]
    {
        let mut world = line_without_on_demand(manager);
        let router = KeyRouter::client(KeyedOptions::new("rooms").unwrap());
        world.spawn_with(0, Box::new(router), named("partisan-keyed-rooms"));
        world.run_for(TIMEOUT);
        assert_eq!(warnings(&world, 0), expected);
    }
}

#[test]
fn with_on_demand_disabled_a_cast_to_a_non_neighbor_is_counted_as_lost() {
    let mut world = line_without_on_demand(config().manager);
    // Node 1 is a neighbor of node 0, and node 2 is not.
    let receivers = [1, 2].map(|node| probe(&mut world, node, |_| {}).0);

    probe(&mut world, 0, move |cx| {
        receivers.into_iter().for_each(|to| cx.send(&to.into(), vec![1].into()));
    });
    world.run_for(SOON);

    assert_eq!(world.process_traffic(0).casts_lost, 1);
}
