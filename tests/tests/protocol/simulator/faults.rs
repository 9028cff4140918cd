//! Tests of the simulator's fault injection: each fault has its documented effect.

use std::collections::BTreeSet;

use partisan_proto::wire::{self, Decoded, Destination, Frame};
use partisan_proto::{ChannelId, CommandError, Duration, Incarnation, Instant};
use partisan_sim::check::{self, ViolationKind};
use partisan_sim::internals::check::Arrivals;
use partisan_sim::internals::run::draw_faults;
use partisan_sim::network::Bandwidth;
use partisan_sim::run::fault::{Fault, FaultClass};
use partisan_sim::{Death, Restart, Verdict, World, WorldOptions};

fn cluster(nodes: usize) -> World {
    let mut world = World::new(WorldOptions::default());
    check::watch(&mut world);
    world.check(Arrivals::default());
    world.add_nodes(nodes);
    (1..nodes).for_each(|node| _ = world.join(node, 0));
    world.run_for(Duration::from_secs(10));
    world
}

fn incarnation(world: &World, node: usize) -> Option<Incarnation> {
    world.hosts()[node].node().map(|node| node.instance().incarnation)
}

#[test]
fn each_fault_class_generates_only_its_own_faults() {
    let fault_names = |class| {
        let seeds = 0..40;
        let plans = seeds.flat_map(|seed| draw_faults(seed, 5, Duration::from_secs(60), &[class]));
        plans.map(|(_, fault)| fault.name()).collect::<BTreeSet<_>>()
    };
    assert_eq!(fault_names(FaultClass::LongMessage), ["long message"].into());
    assert_eq!(fault_names(FaultClass::Receiver), ["paused receiver"].into());
    assert_eq!(fault_names(FaultClass::SharedName), ["return"].into());
    assert_eq!(fault_names(FaultClass::LostState), ["return"].into());
    assert_eq!(fault_names(FaultClass::Absence), ["return"].into());
    assert_eq!(fault_names(FaultClass::Clock), ["clock jump"].into());
    assert_eq!(fault_names(FaultClass::HalfStep), ["half a step"].into());
    assert_eq!(fault_names(FaultClass::TurnedClock), ["turned clock"].into());
    assert_eq!(fault_names(FaultClass::Addresses), ["new addresses", "swapped addresses"].into());
}

#[test]
fn a_clock_set_back_gives_a_smaller_incarnation() {
    let mut world = cluster(3);
    let before = incarnation(&world, 1);
    let how = Restart { keep_state: false, new_address: false };
    // `false` turns the clock back, not ahead.
    let clock = Some((false, Duration::from_secs(3_600)));
    let away = Duration::from_secs(1);

    Fault::Return { node: 1, death: Death::Process, away, how, clock, joins: false }
        .strike(&mut world);
    assert!(world.run_until(|world| incarnation(world, 1).is_some(), away * 2));
    assert!(incarnation(&world, 1) < before);
}

#[test]
fn swapped_and_renumbered_nodes_restart_at_other_addresses() {
    let mut world = cluster(3);
    let addresses = |world: &World| [0, 1, 2].map(|node| world.network().address(node));
    let [first, second, third] = addresses(&world);
    let away = Duration::from_secs(1);
    Fault::SwapAddresses { nodes: vec![0, 1], away }.strike(&mut world);
    world.run_for(away * 2);
    assert_eq!(addresses(&world), [second, first, third]);

    let before = addresses(&world);
    Fault::Renumber { away }.strike(&mut world);
    world.run_for(away * 2);
    assert!(addresses(&world).iter().all(|position| !before.contains(position)));
    assert_eq!(world.live().count(), 3);
}

#[test]
fn a_long_message_arrives_late_and_a_lost_one_is_reported() {
    let run = |lossy: bool| {
        let mut world = cluster(2);
        if lossy {
            world.rule(|frame| match frame.frame.payload_frame_len() > 100_000 {
                true => Verdict::Drop,
                false => Verdict::Pass,
            });
        }

        // The transfer takes ten seconds.
        let bandwidth = Bandwidth { bytes_per_second: 100_000, shared: true };
        let length = 1_000_000;
        let span = Duration::from_secs(20);
        Fault::LongMessage { from: 0, to: 1, length, bandwidth, span }.strike(&mut world);
        world.run_for(Duration::from_secs(9));
        assert_eq!(world.deliveries(1), []);
        world.run_for(Duration::from_secs(21));
        world.check_end();
        let kinds: Vec<_> = world.violations().iter().map(|violation| violation.kind).collect();
        (world.deliveries(1).len(), kinds)
    };

    assert_eq!(run(false), (1, vec![]));
    assert_eq!(run(true), (0, vec![ViolationKind::Undelivered]));
}

/// The transfer takes two minutes, which is longer than the timeout for a silent lane.
#[test]
fn a_message_that_takes_longer_than_every_timeout_arrives() {
    for shared in [false, true] {
        let mut world = cluster(2);
        let bandwidth = Bandwidth { bytes_per_second: 120_000, shared };
        let length = 15_000_000;
        let span = Duration::from_secs(200);

        Fault::LongMessage { from: 0, to: 1, length, bandwidth, span }.strike(&mut world);
        world.run_for(Duration::from_secs(120));
        assert_eq!(world.deliveries(1), []);

        world.run_for(Duration::from_secs(20));
        assert_eq!(world.deliveries(1).len(), 1, "shared: {shared}");
        world.check_end();
        assert_eq!(world.violations(), []);
    }
}

/// Renames the channel `default` in a frame. Returns `None` if the frame does not name it.
fn without_default(frame: &Frame) -> Option<Frame> {
    let mut bytes = Vec::new();
    wire::encode(frame, &mut bytes);
    let position = bytes.windows(7).position(|text| text == b"default")?;
    bytes[position..position + 7].copy_from_slice(b"defence");
    match wire::decode(&mut bytes[..].into(), u32::MAX) {
        Ok(Decoded::Frame(frame)) => Some(frame),
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_peer_may_lack_the_default_channel() {
    let mut world = World::new(WorldOptions::default());
    check::watch(&mut world);
    world.add_nodes(2);
    world.rule(|sent| match without_default(sent.frame) {
        Some(frame) if sent.from == 0 => Verdict::Rewrite(frame.into()),
        _ => Verdict::Pass,
    });

    world.join(1, 0);
    world.run_for(Duration::from_secs(5));
    assert!(world.is_connected(1, 0));

    for key in [None, Some(7)] {
        let sent = world.send(1, 0, ChannelId::DEFAULT, key, "hello");
        let to = world.hosts()[0].name().id();
        assert_eq!(world.reply(1, sent), Some(&Err(CommandError::NoSuchChannel(to))), "{key:?}");
    }
    assert_eq!(world.violations(), []);
}

#[test]
fn a_paused_inbox_applies_backpressure_and_loses_nothing() {
    let mut world = cluster(2);
    world.pause_receiver(1, &Destination::Inbox);

    for number in 0..200_u32 {
        world.send(0, 1, ChannelId::DEFAULT, Some(0), number.to_be_bytes().to_vec());
        world.run_for(Duration::from_millis(1));
    }
    assert!(world.waiting_sends(0) > 100);
    assert_eq!(world.deliveries(1), []);

    world.run_for(Duration::from_secs(600));
    world.resume_receiver(1, &Destination::Inbox);
    world.run_for(Duration::from_secs(1));
    let arrived = world.deliveries(1).iter().map(|(_, delivery)| delivery.payload.to_vec());
    assert!(arrived.eq((0..200_u32).map(|number| number.to_be_bytes().to_vec())));
    assert_eq!(world.violations(), []);
    assert!(world.now() > Instant::from_secs(600));
}
