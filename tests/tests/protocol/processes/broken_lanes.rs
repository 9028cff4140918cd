//! A lane that may have lost a message fires the sender's monitors and links on its channel.

use std::sync::Arc;

use bytes::Bytes;
use partisan_proto::interface::{Lane, Server};
use partisan_proto::processes::{Actor, ActorContext, Input};
use partisan_proto::types::Target;
use partisan_proto::{
    ChannelId, ChannelOptions, Channels, Command, Config, Duration, ExitReason, ProcessId, Signal,
};
use partisan_sim::internals::check::processes::{Exits, Monitors, Truth, links};
use partisan_sim::{Cut, World, WorldOptions, tier};

use super::signals;
use crate::actors::{Log, Probe};
use crate::setup::form_mesh;

const MESSAGES: usize = 100;
const INTERVAL: Duration = Duration::from_millis(5);
const SECOND: Duration = Duration::from_secs(1);
/// Long enough to detect a silent lane, and to replace it.
const SETTLE_TIME: Duration = Duration::from_secs(120);
const DEFAULT: Lane = Lane { channel: ChannelId::DEFAULT, key: None };
const BULK: Lane = Lane { channel: ChannelId(2), key: Some(7) };
/// The membership connection, the default lane, and the lanes of `bulk`.
const CONNECTIONS: u64 = 4;
const CUTS: [Cut; 3] = [Cut::Reset, Cut::OneSide, Cut::Silent];

/// Monitors a process and links to it, sends it messages at an interval, and then calls it.
#[derive(Debug)]
struct Sender {
    to: ProcessId,
    lane: Lane,
    left: usize,
    log: Log,
}

impl Actor for Sender {
    fn start(&mut self, cx: &mut ActorContext<'_>) {
        cx.trap_exit(true);
        cx.monitor_on(self.to, self.lane);
        cx.link(self.to);
        cx.send_after(INTERVAL, cx.me(), Bytes::new());
    }

    fn handle(&mut self, cx: &mut ActorContext<'_>, input: Input) {
        match input {
            Input::Signal(Signal::Timer { .. }) if self.left == 0 => {
                cx.call_on(Server::Process(self.to.into()), Bytes::new(), None, self.lane);
            }
            Input::Signal(Signal::Timer { .. }) => {
                self.left -= 1;
                cx.send_on(&Target::Process(self.to), self.lane, "x".into());
                cx.send_after(INTERVAL, cx.me(), Bytes::new());
            }
            input => self.log.lock().unwrap().push(input),
        }
    }
}

/// A [`Sender`] on one node, and its receiver on the other.
struct Scene {
    world: World,
    from: usize,
    sent: Log,
    received: Log,
    receiver: ProcessId,
}

impl Scene {
    fn new(seed: u64, from: usize, lane: Lane) -> Self {
        let channels =
            Channels::new([("bulk".parse().unwrap(), ChannelOptions::lanes(2))]).unwrap();
        let config = Arc::new(Config { channels, ..Config::default() });
        let mut world = World::new(WorldOptions { seed, config, ..WorldOptions::default() });
        let truth = Truth::default();
        world.check(truth.clone());
        world.check(Monitors::new(truth.clone()));
        world.check(Exits::new(truth));
        world.add_nodes(2);
        assert!(form_mesh(&mut world));
        let (receiver, received) = Probe::spawn(&mut world, 1 - from, |cx| cx.trap_exit(true));
        world.run_for(SECOND);

        let sent = Log::default();
        world
            .spawn(from, Sender { to: receiver, lane, left: MESSAGES, log: sent.clone() })
            .unwrap();
        Self { world, from, sent, received, receiver }
    }

    /// Cuts each lane of a channel.
    fn cut(&mut self, channel: ChannelId, how: Cut) {
        let lanes = self.world.hosts()[self.from].node().unwrap().connections();
        for lane in lanes.iter().filter(|lane| lane.channel == channel) {
            let mut links = self.world.network().links(self.from);
            let pick = links.position(|link| link.id == lane.connection).unwrap();
            drop(links);
            self.world.cut_one((self.from, 1 - self.from), pick, how);
        }
    }

    fn arrived(&self) -> usize {
        self.received
            .lock()
            .unwrap()
            .iter()
            .filter(|it| matches!(it, Input::Message { .. }))
            .count()
    }

    /// Lets the nodes settle. Returns the sender's `Down` signals, and the exit signals of each end.
    fn fired(&mut self) -> [usize; 3] {
        self.world.run_for(SETTLE_TIME);
        assert_eq!(self.world.violations(), []);
        assert_eq!(links::one_sided(&self.world), None);

        let count =
            |log, which: fn(&Signal) -> bool| signals(log).into_iter().filter(which).count();
        let is_exit = |it: &_| matches!(it, Signal::Exit { reason: ExitReason::NoConnection, .. });
        [count(&self.sent, is_down), count(&self.sent, is_exit), count(&self.received, is_exit)]
    }
}

const fn is_down(signal: &Signal) -> bool {
    matches!(signal, Signal::Down { reason: ExitReason::NoConnection, .. })
}

#[test]
fn with_any_connection_cut_all_messages_arrive_or_the_monitor_fires_before_the_reply() {
    let mut losses = 0;
    for seed in 0..tier::pick(48, 2_000) {
        let lane = [DEFAULT, BULK][(seed / 4 % 2) as usize];
        let mut scene = Scene::new(seed, (seed / 8 % 2) as usize, lane);
        scene.world.run_for(Duration::from_millis(seed * 37 % 520));
        scene.world.cut_one((0, 1), (seed % CONNECTIONS) as usize, CUTS[(seed / 16 % 3) as usize]);

        let [downs, exits_here, exits_there] = scene.fired();
        assert!(downs <= 1 && exits_here <= 1, "seed {seed}");
        // A link that was still in flight when its session was lost has no other end.
        assert!(exits_here == exits_there || seed % CONNECTIONS == 0, "seed {seed}");
        let watchers =
            scene.world.hosts()[1 - scene.from].node().unwrap().process_counts().watchers;
        assert_eq!(watchers, 1 - downs, "seed {seed}");

        if scene.arrived() < MESSAGES {
            losses += 1;
            let is_success = |it: &Signal| matches!(it, Signal::Answer { result: Ok(_), .. });
            let first = signals(&scene.sent).into_iter().find(|it| is_down(it) || is_success(it));
            assert!(first.as_ref().is_some_and(is_down), "seed {seed}: {first:?}");
            assert!(lane != DEFAULT || exits_here == 1, "seed {seed}");
        }
    }
    assert!(losses >= 6, "only {losses} runs have lost a message");
}

#[test]
fn the_reset_of_an_idle_lane_fires_nothing_at_its_dialer_or_its_acceptor() {
    for (from, how) in [0, 1].into_iter().flat_map(|from| CUTS.map(|how| (from, how))) {
        let mut scene = Scene::new(1, from, DEFAULT);
        scene.world.run_for(37 * SECOND);
        scene.cut(ChannelId::DEFAULT, how);
        assert_eq!(scene.fired(), [0; 3], "{how:?} at node {from}");
    }
}

#[test]
fn a_lane_fires_only_the_monitors_and_links_of_its_channel() {
    for (lane, broken, expected) in [
        (DEFAULT, DEFAULT, [1, 1, 1]),
        (DEFAULT, BULK, [0, 0, 0]),
        (BULK, DEFAULT, [0, 0, 0]),
        (BULK, BULK, [1, 0, 0]),
    ] {
        let mut scene = Scene::new(1, 0, lane);
        let receiver = scene.receiver;
        let (_, bystander) = Probe::spawn(&mut scene.world, 0, move |cx| {
            cx.monitor_on(receiver, if lane == BULK { DEFAULT } else { BULK });
            cx.monitor_node(receiver.node);
        });
        scene.world.run_for(SECOND);
        scene.cut(broken.channel, Cut::Reset);
        assert_eq!((scene.fired(), signals(&bystander)), (expected, vec![]));
    }
}

#[test]
fn a_timer_that_finds_its_lane_down_fires_the_monitors_and_links_of_its_destination() {
    let mut scene = Scene::new(1, 0, BULK);
    scene.world.run_for(SECOND);
    scene.cut(ChannelId::DEFAULT, Cut::Reset);

    let receiver = scene.receiver;
    let (_, inputs) = Probe::spawn(&mut scene.world, 0, move |cx| {
        cx.monitor(receiver);
        (1..400).for_each(|delay| {
            _ = cx.send_after(Duration::from_millis(delay), receiver, "x".into())
        });
    });
    assert_eq!(scene.fired(), [0, 1, 1]);
    assert!(matches!(&signals(&inputs)[..], [down] if is_down(down)));
}

/// The close of the lane with the messages may overtake the goodbye, and the `Down` signals on another lane.
#[test]
fn a_graceful_shutdown_reports_the_real_exit_reason() {
    for seed in 0..tier::pick(12, 200) {
        let mut scene = Scene::new(seed, (seed % 2) as usize, BULK);
        let receiver = scene.receiver;
        let there = 1 - scene.from;
        let watch = move |cx: &mut ActorContext<'_>| {
            (0..8).for_each(|key| _ = cx.monitor_on(receiver, Lane { key: Some(key), ..BULK }));
        };
        let (_, inputs) = Probe::spawn(&mut scene.world, scene.from, watch);
        scene.world.run_for(SECOND);

        Probe::spawn(&mut scene.world, there, move |cx| cx.exit(receiver, ExitReason::Kill));
        assert!(scene.world.run_until(|world| !world.processes(there).contains(&receiver), SECOND));
        scene.world.command(there, Command::Stop);
        scene.world.run_for(SETTLE_TIME);

        let is_killed =
            |it: &&Signal| matches!(it, Signal::Down { reason: ExitReason::Killed, .. });
        assert_eq!(signals(&inputs).iter().filter(is_killed).count(), 8, "seed {seed}");
    }
}
