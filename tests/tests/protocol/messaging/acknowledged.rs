//! Acknowledged messages: blocked by a partition, sent in long bursts, or sent across incarnations.

use std::sync::Arc;

use clap::ValueEnum;
use partisan_proto::config::{ManagerConfig, PluggableConfig, ScampConfig, StrategyConfig};
use partisan_proto::types::{LabelId, LabelName, Ticket};
use partisan_proto::{
    Answer, ChannelName, ChannelOptions, Channels, Command, Config, Duration, SendReliable,
};
use partisan_sim::run::fault::FaultClass;
use partisan_sim::run::workload::Load;
use partisan_sim::{Scenario, World, WorldOptions};

const SECOND: Duration = Duration::from_secs(1);

fn label() -> LabelName {
    LabelName::new("room").unwrap()
}

/// Two connected nodes with four lanes, and a message from the first to the second.
fn pair(seed: u64) -> (World, SendReliable) {
    let wide = (ChannelName::new("default").unwrap(), ChannelOptions::lanes(4));
    let mut config = Config { channels: Channels::new([wide]).unwrap(), ..Config::default() };
    config.delivery.labels = vec![label()];
    let mut world =
        World::new(WorldOptions { seed, config: Arc::new(config), ..WorldOptions::default() });
    world.add_nodes(2);
    world.join(1, 0);
    world.run_for(5 * SECOND);
    let message = SendReliable::new(world.hosts()[1].name().id(), "hello");
    (world, message)
}

fn send(world: &mut World, message: &SendReliable) -> Ticket {
    world.command(0, Command::SendReliable(Box::new(message.clone())))
}

#[test]
fn a_pending_message_is_sent_as_soon_as_an_injected_partition_is_resolved() {
    for seed in 0..10 {
        let (mut world, message) = pair(seed);
        world.command(0, Command::InjectPartition { ttl: 0 });
        let ticket = send(&mut world, &message);
        world.run_for(5 * SECOND);
        assert_eq!(world.reply(0, ticket), None, "seed {seed}");

        let partition = world.partitions(0).first().copied().unwrap();
        world.command(0, Command::ResolvePartition(partition));
        world.run_for(SECOND);
        assert_eq!(world.reply(0, ticket), Some(&Ok(Answer::Acknowledged)), "seed {seed}");
    }
}

#[test]
#[ignore = "long tier"]
fn no_message_of_a_long_burst_on_several_lanes_is_sent_twice() {
    // Unordered, ordered and causal messages.
    let orders = [(false, None), (true, None), (false, Some(LabelId::of(&label())))];
    for (seed, (ordered, label)) in (0..6).zip(orders.into_iter().cycle()) {
        let (mut world, message) = pair(seed);
        let message = SendReliable { ordered, label, ..message };

        (0..10_000).for_each(|_| _ = send(&mut world, &message));
        world.run_for(2 * SECOND);

        let sent = world.hosts()[0].node().unwrap().counters().delivery;
        assert_eq!((sent.acknowledged, sent.retransmitted), (10_000, 0), "seed {seed}");
    }
}

/// With this seed, node 3 restarts without its state and with its clock set back. It learns that it
/// must raise its incarnation while its causal messages are queued for a lane.
#[test]
#[ignore = "long tier"]
fn causal_messages_keep_their_order_when_their_sender_takes_a_later_incarnation() {
    let strategy = StrategyConfig::ScampV1(ScampConfig::default());
    let manager =
        ManagerConfig::Pluggable(PluggableConfig { strategy, ..PluggableConfig::default() });
    let load = Load::Processes;
    let faults = FaultClass::value_variants().to_vec();
    let run = Scenario {
        seed: 210,
        nodes: 4,
        manager,
        load,
        faults,
        bootstrap: None,
        ..Scenario::default()
    };
    assert_eq!(run.run().violations, []);
}

/// With this seed, node 0 raises its incarnation while a partition delays the messages that it has
/// sent on a monotonic channel.
#[test]
#[ignore = "long tier"]
fn monotonic_values_do_not_regress_when_their_sender_raises_its_incarnation() {
    let load = Load::Processes;
    let faults = FaultClass::value_variants().to_vec();
    let run =
        Scenario { seed: 640, nodes: 4, load, faults, bootstrap: None, ..Scenario::default() };
    assert_eq!(run.run().violations, []);
}
