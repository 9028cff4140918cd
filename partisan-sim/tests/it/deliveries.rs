//! Acknowledged messages that have to wait.

use partisan_proto::{Answer, Command, Duration, SendReliable};
use partisan_sim::{World, WorldOptions};

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn a_message_goes_as_soon_as_an_injected_partition_ends() {
    for seed in 0..10 {
        let mut world = World::new(WorldOptions { seed, ..WorldOptions::default() });
        world.add_nodes(2);
        world.join(1, 0);
        world.run_for(5 * SECOND);
        world.command(0, Command::InjectPartition { ttl: 0 });
        let message = SendReliable::new(world.hosts()[1].name().id(), "waits");
        let ticket = world.command(0, Command::SendReliable(Box::new(message)));
        world.run_for(5 * SECOND);
        assert_eq!(world.reply(0, ticket), None, "seed {seed}");

        let partition = world.partitions(0).first().copied().unwrap();
        world.command(0, Command::ResolvePartition(partition));
        world.run_for(SECOND);
        assert_eq!(world.reply(0, ticket), Some(&Ok(Answer::Acknowledged)), "seed {seed}");
    }
}
