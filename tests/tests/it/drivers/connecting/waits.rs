//! How long the core waits for a lane or a member, and in which order it sends what has waited.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use partisan_proto::config::{ClientServerConfig, ManagerConfig};
use partisan_proto::interface::{Lane, Send, SpawnOptions};
use partisan_proto::processes::topics::TOPIC_SERVER;
use partisan_proto::processes::{ActorContext, Input};
use partisan_proto::types::{Serial, Target};
use partisan_proto::wire::{Destination, Frame};
use partisan_proto::{
    ChannelId, ChannelOptions, Channels, Command, CommandError, Config, Duration, ExitReason,
    Incarnation, NodeId, ProcessId,
};
use partisan_sim::world::node_name;
use partisan_sim::{Cut, Latency, NetworkOptions, Restart, Verdict, World, WorldOptions, check};

use super::super::named;
use super::super::scripted::{Log, Scripted, describe, name};
use super::idioms::{Upload, Way};
use super::{
    BULK, SECOND, STOP, TIMEOUT, call, cast, cast_of, client, config, ms, server, without_nodes,
};

const MINUTE: Duration = Duration::from_secs(60);
/// Enough for a round trip and two steps of actors, which the simulator delays by up to 200 ms each.
const MOMENT: Duration = ms(500);
/// The node that dials the lanes of a [`pair`], and the one that accepts them.
const DIALER: usize = 1;
const ACCEPTOR: usize = 0;
const SIDES: [(usize, usize); 2] = [(DIALER, ACCEPTOR), (ACCEPTOR, DIALER)];

fn world(config: Config) -> World {
    let network = NetworkOptions { latency: Latency::fixed(ms(10)), ..NetworkOptions::default() };
    let options = WorldOptions { config: Arc::new(config), network, ..WorldOptions::default() };
    let mut world = World::new(options);
    check::watch(&mut world);
    world
}

/// Two connected nodes.
fn pair(config: Config) -> World {
    let mut world = world(config);
    world.add_nodes(2);
    world.join(DIALER, ACCEPTOR);
    world.run_for(TIMEOUT);
    world
}

fn mesh() -> Config {
    config(Default::default())
}

fn id(world: &World, node: usize) -> NodeId {
    world.hosts()[node].name().id()
}

fn has_session(world: &World, node: usize, peer: usize) -> bool {
    world.hosts()[node].node().unwrap().routes().peer(id(world, peer)).is_some()
}

fn is_open(world: &World, (from, to): (usize, usize), channel: ChannelId) -> bool {
    let routes = world.hosts()[from].node().unwrap().routes();
    routes.lane(id(world, to), channel, None, 0, |_| 0).is_ok()
}

fn reset_lane(world: &mut World, channel: ChannelId, number: u8) {
    let lanes = world.hosts()[DIALER].node().unwrap().connections();
    let lane = lanes.iter().find(|it| (it.channel, it.lane) == (channel, number)).unwrap();
    let pick = world.network().links(DIALER).position(|link| link.id == lane.connection).unwrap();
    world.cut_one((DIALER, ACCEPTOR), pick, Cut::Reset);
}

/// Resets the lane of a channel in a [`pair`], and returns when both nodes have noticed.
fn reset(world: &mut World, channel: ChannelId) {
    reset_lane(world, channel, 0);
    let is_closed = |world: &World| SIDES.iter().all(|side| !is_open(world, *side, channel));
    assert!(world.run_until(is_closed, SECOND));
}

/// Drops the hellos of a channel while the returned flag is set, so that its dials time out.
fn block(world: &mut World, channel: &'static str) -> Rc<Cell<bool>> {
    let is_blocked = Rc::new(Cell::new(true));
    let flag = is_blocked.clone();
    world.rule(move |sent| match sent.frame {
        Frame::Hello(hello) if flag.get() && hello.channel.as_str() == channel => Verdict::Drop,
        _ => Verdict::Pass,
    });
    is_blocked
}

/// Calls a process, and returns the outcome and how long it took in whole [`MOMENT`]s.
fn timed_call(
    world: &mut World,
    from: usize,
    to: ProcessId,
    lane: Lane,
    timeout: Duration,
) -> (String, Duration) {
    let log = Log::default();
    let began = world.now();
    world.spawn(from, client(&log, move |cx| call(cx, to, lane, timeout))).unwrap();
    while log.len() == 0 {
        assert!(world.advance(began + 2 * MINUTE), "the call has no outcome");
    }
    let moments = world.now().since(began).div_duration_f64(MOMENT) as u32;
    (without_nodes(&log).remove(0), moments * MOMENT)
}

/// Node 2 has just learned of node 1, which it cannot reach. Also returns a process of each member.
fn with_silent_member(mut config: Config) -> (World, [ProcessId; 2]) {
    config.connections.dial_timeout = 2 * TIMEOUT;
    let mut world = pair(config);
    let servers = [0, 1].map(|node| world.spawn(node, server(&Log::default())).unwrap());
    world.add_node();
    world.partition(&[&[1], &[2]]);
    world.join(2, 0);
    assert!(world.run_until(|world| world.members(2).contains(&1), SECOND));
    (world, servers)
}

#[test]
fn signals_do_not_overtake_a_call_that_waits_for_a_reset_lane() {
    for (from, to) in SIDES {
        let mut world = pair(mesh());
        let [served, inputs] = [Log::default(), Log::default()];
        let options = SpawnOptions { trap_exit: true, ..named("server") };
        let target = world.spawn_with(to, Box::new(server(&served)), options).unwrap();
        reset(&mut world, ChannelId::DEFAULT);

        let talk = client(&inputs, move |cx| {
            call(cx, target, Lane::default(), TIMEOUT);
            cx.exit(target, ExitReason::Shutdown);
            cast(cx, target, 1);
        });
        world.spawn(from, talk).unwrap();
        world.run_for(TIMEOUT);

        assert_eq!(served.lines(), ["request", "exit shutdown", "cast 1"]);
        assert_eq!(inputs.lines(), ["answer nothing"]);
        assert_eq!(world.violations(), []);
    }
}

#[test]
fn a_down_does_not_overtake_the_casts_that_wait_for_a_lane() {
    let mut world = pair(mesh());
    let inputs = Log::default();
    let log = inputs.clone();
    let sender = Target::Name(node_name(2).id(), name("sender"));
    let watcher = Scripted::on_input(move |cx, input| match input {
        Input::Message { payload, .. } if payload == "watch" => _ = cx.monitor(sender.clone()),
        input => log.push(describe(&input)),
    });
    let watcher = world.spawn(1, watcher).unwrap();
    world.add_node();
    world.rule(|sent| match sent.frame {
        Frame::Hello(hello) if hello.channel.as_str() == "default" => Verdict::Delay(2 * SECOND),
        _ => Verdict::Pass,
    });
    world.join(2, 0);
    assert!(world.run_until(|world| world.members(2).contains(&1), SECOND));
    assert!(!has_session(&world, 2, 1));

    // The sender exits when the session is up, and its lane is not. The monitor takes a detour.
    let sender = Scripted::new(move |cx, input| match input {
        None => cast(cx, watcher, 1),
        Some(_) => cx.end(ExitReason::Shutdown),
    });
    let sender = world.spawn_with(2, Box::new(sender), named("sender")).unwrap();
    assert!(world.run_until(|world| has_session(world, 1, 2) && has_session(world, 2, 1), TIMEOUT));
    let watch = client(&Log::default(), move |cx| cx.send(&watcher.into(), "watch".into()));
    world.spawn(1, watch).unwrap();
    world.run_for(MOMENT);
    world.spawn(2, client(&Log::default(), move |cx| cast(cx, sender, STOP))).unwrap();
    world.run_for(MOMENT);
    assert!(!world.processes(2).contains(&sender) && !is_open(&world, (2, 1), ChannelId::DEFAULT));
    world.run_for(TIMEOUT);

    assert_eq!(inputs.lines(), ["message a value", "down shutdown"]);
}

#[test]
fn a_lane_that_stays_missing_delays_only_its_own_calls_and_only_once() {
    for (from, to) in SIDES {
        let mut world = pair(mesh());
        let target = world.spawn(to, server(&Log::default())).unwrap();
        let is_blocked = block(&mut world, "bulk");
        reset(&mut world, BULK.channel);
        let unsent = || "NotSent LaneDown".to_owned();
        let answer = || "answer nothing".to_owned();

        let log = Log::default();
        world.spawn(from, client(&log, move |cx| call(cx, target, BULK, MINUTE))).unwrap();
        assert_eq!(timed_call(&mut world, from, target, BULK, SECOND), (unsent(), SECOND));
        let outcome = timed_call(&mut world, from, target, Lane::default(), MINUTE);
        assert_eq!(outcome, (answer(), Duration::ZERO));

        world.run_for(TIMEOUT - SECOND + MOMENT);
        assert_eq!(without_nodes(&log), [unsent()]);
        assert_eq!(timed_call(&mut world, from, target, BULK, MINUTE), (unsent(), Duration::ZERO));

        // Another lane is still awaited, and so is this one after it has been open again.
        reset(&mut world, ChannelId::DEFAULT);
        assert_eq!(timed_call(&mut world, from, target, Lane::default(), MINUTE).0, answer());
        is_blocked.set(false);
        assert!(
            world.run_until(|it| SIDES.iter().all(|side| is_open(it, *side, BULK.channel)), MINUTE)
        );
        reset(&mut world, BULK.channel);
        assert_eq!(timed_call(&mut world, from, target, BULK, MINUTE).0, answer());
        assert_eq!(world.hosts()[from].node().unwrap().counters().calls.timeouts, 0);
    }
}

#[test]
fn a_call_takes_the_first_lane_that_opens_even_if_that_is_no_longer_awaited() {
    for (from, to) in SIDES {
        let bulk = ("bulk".parse().unwrap(), ChannelOptions::lanes(2));
        let mut world = pair(Config { channels: Channels::new([bulk]).unwrap(), ..mesh() });
        let target = world.spawn(to, server(&Log::default())).unwrap();
        let blocked_lane = Rc::new(Cell::new(0));
        let blocked = blocked_lane.clone();
        world.rule(move |sent| match sent.frame {
            Frame::Hello(hello) if hello.lane == blocked.get() => Verdict::Drop,
            _ => Verdict::Pass,
        });

        // The first redial of lane 0 times out and its second succeeds, while lane 1 is awaited.
        reset_lane(&mut world, BULK.channel, 0);
        world.run_for(TIMEOUT - SECOND);
        blocked_lane.set(1);
        reset_lane(&mut world, BULK.channel, 1);
        world.run_for(MOMENT);
        assert!(!is_open(&world, (from, to), BULK.channel));

        assert_eq!(timed_call(&mut world, from, target, BULK, 3 * SECOND).0, "answer nothing");
    }
}

#[test]
fn a_signal_takes_its_detour_at_once_if_nothing_waits_for_its_lane() {
    let mut world = pair(mesh());
    let target = world.spawn(ACCEPTOR, server(&Log::default())).unwrap();
    block(&mut world, "default");
    reset(&mut world, ChannelId::DEFAULT);

    let inputs = Log::default();
    let talk = client(&inputs, move |cx| {
        cx.monitor(target);
        cx.exit(target, ExitReason::Kill);
    });
    world.spawn(DIALER, talk).unwrap();
    world.run_for(MOMENT);
    assert_eq!(inputs.lines(), ["down killed"]);
}

#[test]
fn a_failed_dial_ends_the_wait_before_its_deadline() {
    let mut config = mesh();
    config.connections.handshake_timeout = MINUTE;
    let (mut world, [_, silent]) = with_silent_member(config);

    let (outcome, delay) = timed_call(&mut world, 2, silent, Lane::default(), MINUTE);
    assert_eq!(outcome, "NotSent NotYetConnected");
    assert!((TIMEOUT..MINUTE / 2).contains(&delay), "{delay:?}");
}

#[test]
fn a_silent_member_delays_only_the_calls_and_signals_to_it_and_only_once() {
    let (mut world, [contact, silent]) = with_silent_member(mesh());
    let talk = move |log: &Log| {
        client(log, move |cx| {
            cx.monitor(silent);
            cx.monitor_node(silent.node);
            cx.link(silent);
            cast(cx, silent, 1);
            call(cx, silent, Lane::default(), MINUTE);
        })
    };
    let [first, second] = [Log::default(), Log::default()];
    let failures =
        ["down no connection", "node lost", "exit no connection", "NotSent NotYetConnected"];

    world.spawn(2, talk(&first)).unwrap();
    assert_eq!(timed_call(&mut world, 2, contact, Lane::default(), MINUTE).0, "answer nothing");
    let timed_out = timed_call(&mut world, 2, silent, Lane::default(), SECOND);
    assert_eq!(timed_out, ("NotSent NotYetConnected".into(), SECOND));
    assert_eq!((first.len(), world.process_traffic(2).casts_lost), (0, 0));

    world.run_for(TIMEOUT);
    assert_eq!(without_nodes(&first), failures);
    world.spawn(2, talk(&second)).unwrap();
    world.run_for(MOMENT);
    assert_eq!(without_nodes(&second), failures);
    assert_eq!(world.process_traffic(2).casts_lost, 2);
    assert_eq!(world.hosts()[2].node().unwrap().counters().on_demand, Default::default());
    assert_eq!(world.violations(), []);
}

#[test]
fn calls_to_a_node_that_is_unknown_or_down_fail_at_once() {
    let mut world = pair(mesh());
    let target = world.spawn(1, server(&Log::default())).unwrap();
    let stranger =
        ProcessId { node: NodeId::from_u64(7), birth: Incarnation(1), serial: Serial(1) };
    world.crash(1);
    assert!(world.run_until(|world| !has_session(world, 0, 1), MINUTE));

    for (process, error) in [(target, "NotSent Disconnected"), (stranger, "NotSent UnknownNode")] {
        let outcome = timed_call(&mut world, 0, process, Lane::default(), MINUTE);
        assert_eq!(outcome, (error.into(), Duration::ZERO));
    }
}

#[test]
fn a_member_that_is_known_to_have_restarted_is_awaited_again() {
    let mut world = pair(mesh());
    world.add_node();
    world.join(2, 0);
    world.run_for(TIMEOUT);
    world.crash(2);
    world.run_for(MINUTE);
    world.restart(2, Restart { keep_state: false, new_address: false });
    let target = world.spawn(2, server(&Log::default())).unwrap();
    world.join(2, 0);

    let incarnation =
        |world: &World| world.hosts()[1].node().unwrap().member(target.node).unwrap().incarnation;
    assert!(world.run_until(|world| incarnation(world) == target.birth, TIMEOUT));
    assert!(!has_session(&world, 1, 2));
    assert_eq!(timed_call(&mut world, 1, target, Lane::default(), TIMEOUT).0, "answer nothing");
}

#[test]
fn a_server_does_not_wait_for_a_client_that_has_not_dialed_it() {
    let manager = ClientServerConfig { servers: 1, ..ClientServerConfig::default() };
    let tags = [&manager.server_tag, &manager.server_tag, &manager.client_tag].map(Clone::clone);
    let config = config(ManagerConfig::ClientServer(manager));
    let mut world = world(config.clone());
    tags.into_iter().for_each(|tag| _ = world.add_tagged(Arc::new(config.clone()), vec![tag]));
    let target = world.spawn(2, server(&Log::default())).unwrap();
    world.join(1, 0);
    world.run_for(TIMEOUT);
    world.join(2, 0);

    assert!(world.run_until(|world| world.members(1).contains(&2), TIMEOUT));
    let outcome = timed_call(&mut world, 1, target, Lane::default(), MINUTE);
    assert_eq!(outcome, ("NotSent UnknownNode".into(), Duration::ZERO));
}

#[test]
fn plain_sends_and_the_library_do_not_wait_for_a_member() {
    let (mut world, [_, silent]) = with_silent_member(mesh());

    // Only the cast of a process waits, and not a command with the same payload.
    let to = silent.node;
    let destination = Destination::of(&silent.into());
    let channel = ChannelId::DEFAULT;
    let send = Send { to, channel, key: None, destination, relay: false, payload: cast_of(1) };
    let ticket = world.command(2, Command::Send(send));
    assert_eq!(world.reply(2, ticket), Some(&Err(CommandError::NotYetConnected(to))));

    let inputs = Log::default();
    let service = client(&inputs, move |cx| {
        cx.send(&silent.into(), Bytes::from_static(b"plain"));
        cx.monitor(silent);
        cx.monitor_node(silent.node);
        call(cx, silent, Lane::default(), MINUTE);
    });
    world.spawn_with(2, Box::new(service.of_library()), named(TOPIC_SERVER)).unwrap();
    world.run_for(MOMENT);
    assert_eq!(
        without_nodes(&inputs),
        ["down no connection", "node lost", "NotSent NotYetConnected"]
    );
    assert_eq!(world.process_traffic(2).casts_lost, 1);
}

#[test]
fn casts_beyond_the_bound_wait_for_the_dial_and_are_counted_if_it_fails() {
    const CASTS: u64 = 5_000;
    let (mut world, [contact, silent]) = with_silent_member(mesh());
    let inputs = Log::default();
    let flood = client(&inputs, move |cx| {
        cx.monitor(silent);
        (0..CASTS).for_each(|_| cast(cx, silent, 1));
        call(cx, contact, Lane::default(), MINUTE);
    });
    world.spawn(2, flood).unwrap();
    world.run_for(MOMENT);
    assert_eq!(inputs.lines(), ["answer nothing"]);
    assert_eq!(world.process_traffic(2).casts_lost, 0);

    world.run_for(TIMEOUT);
    assert_eq!(inputs.lines(), ["answer nothing", "down no connection"]);
    assert_eq!(world.process_traffic(2).casts_lost, CASTS);
}

#[test]
fn signals_beyond_the_bound_end_the_wait() {
    let (mut world, [_, silent]) = with_silent_member(mesh());
    let inputs = Log::default();
    let flood = client(&inputs, move |cx| {
        cx.monitor(silent);
        (0..1 << 16).for_each(|_| cx.exit(silent, ExitReason::Shutdown));
    });
    world.spawn(2, flood).unwrap();
    world.run_for(MOMENT);
    assert_eq!(inputs.lines(), ["down no connection"]);
}

#[test]
fn waiting_calls_leave_half_of_the_limit_to_other_nodes() {
    let mut config = mesh();
    config.calls.max_asked = 4;
    let (mut world, [contact, silent]) = with_silent_member(config);
    let inputs = Log::default();
    let flood = move |cx: &mut ActorContext<'_>| {
        (0..5).for_each(|_| call(cx, silent, Lane::default(), MINUTE))
    };
    world.spawn(2, client(&inputs, flood)).unwrap();
    world.run_for(MOMENT);

    assert_eq!(without_nodes(&inputs), ["NotSent NotYetConnected"; 3]);
    assert_eq!(timed_call(&mut world, 2, contact, Lane::default(), MINUTE).0, "answer nothing");
}

#[test]
fn queued_signals_leave_the_bound_of_casts_to_casts() {
    let (mut world, [_, silent]) = with_silent_member(mesh());
    let flood = client(&Log::default(), move |cx| {
        (0..5_000).for_each(|_| cx.exit(silent, ExitReason::Shutdown));
        cast(cx, silent, 1);
        cx.end(ExitReason::Normal);
    });
    let flood = world.spawn(2, flood).unwrap();
    world.run_for(MOMENT);
    assert!(!world.processes(2).contains(&flood));
    assert_eq!(world.process_traffic(2).casts_lost, 0);
}

#[test]
fn no_loss_is_silent_if_the_session_opens_and_its_lane_does_not() {
    for is_on_demand in [false, true] {
        for upload in Upload::all(&Way::OF_ACTORS) {
            let mut config = mesh();
            config.on_demand.enabled = is_on_demand;
            let mut world = pair(config);
            let store = world.spawn(1, upload.store()).unwrap();
            world.add_node();
            block(&mut world, "default");
            world.join(2, 0);
            assert!(world.run_until(|world| world.members(2).contains(&1), SECOND));

            world.spawn(2, upload.actor(store)).unwrap();
            world.run_for(3 * TIMEOUT);
            assert!(has_session(&world, 2, 1) && upload.has_ended(), "{upload:?}");
            assert!(world.processes(1).contains(&store));
            assert_eq!(world.violations(), []);
        }
    }
}
