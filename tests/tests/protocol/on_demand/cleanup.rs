//! Sessions on demand leak no state: an unexpected message leaves no asymmetric link, and values
//! queued for a dead node expire.

use std::cell::Cell;
use std::rc::Rc;

use partisan_proto::internals::wire::OnDemandMessage;
use partisan_proto::types::Refusal;
use partisan_proto::wire::{ControlMessage, Frame};
use partisan_proto::{ChannelId, ChannelOptions, Channels, Config, Duration};
use partisan_sim::{Verdict, World};

use super::{config, id, row};

/// Turns the next ping or pong on the membership connection from node 0 to node 1 into `message`.
fn forge(world: &mut World, message: OnDemandMessage) {
    let connection =
        world.hosts()[0].node().unwrap().routes().membership_connection(id(world, 1)).unwrap();
    let forged = Frame::Control(ControlMessage::OnDemand(Box::new(message)));
    let is_forged = Rc::new(Cell::new(false));
    let flag = Rc::clone(&is_forged);
    world.rule(move |it| {
        let is_ping = matches!(
            it.frame,
            Frame::Control(ControlMessage::Ping { .. } | ControlMessage::Pong { .. })
        );
        match is_ping && (it.from, it.connection) == (0, connection) && !flag.replace(true) {
            true => Verdict::Rewrite(Box::new(forged.clone())),
            false => Verdict::Pass,
        }
    });
    assert!(world.run_until(|_| is_forged.get(), Duration::from_secs(60)));
}

#[test]
fn neighbors_recover_from_any_unexpected_on_demand_message() {
    let messages = [
        OnDemandMessage::Released,
        OnDemandMessage::Admitted,
        OnDemandMessage::Knock { known: None },
        OnDemandMessage::Refused(Refusal::SimultaneousDial),
        OnDemandMessage::Lanes,
        OnDemandMessage::Ending { round: 0, lanes: 1, is_urgent: true },
        OnDemandMessage::Ending { round: 7, lanes: 1, is_urgent: false },
        OnDemandMessage::Drained { round: 0 },
        OnDemandMessage::Busy { round: 0 },
    ];
    for message in messages {
        let mut world = row(0, vec![config(); 2]);
        forge(&mut world, message);
        world.run_for(Duration::from_secs(120));
        assert!(world.is_connected(0, 1) && world.is_connected(1, 0), "after {message:?}");
    }
}

#[test]
fn a_monotonic_value_queued_for_a_dead_node_expires() {
    let monotonic = ChannelOptions { monotonic: true, ..ChannelOptions::default() };
    let channels = Channels::new([("default".parse().unwrap(), monotonic)]).unwrap();
    let config = Config { channels, ..config() };
    let expire_after = config.delivery.expire_after;
    let mut world = row(0, vec![config; 3]);
    world.crash(2);
    let waiting = |world: &World| world.hosts()[0].node().unwrap().deliveries().0;
    let is_accepted = |world: &mut World| {
        world.run_for(expire_after / 6_000);
        let ticket = world.send(0, 2, ChannelId::DEFAULT, None, "value");
        world.reply(0, ticket).unwrap().is_ok()
    };

    assert!(is_accepted(&mut world));
    world.run_for(expire_after / 2);
    // After a failure, a value is accepted only during the next attempt to open a session.
    // With 2,900 tries, this takes less than half of `expire_after`.
    assert!((0..2_900).any(|_| is_accepted(&mut world)));

    world.run_for(expire_after * 3 / 4);
    assert_eq!(waiting(&world), 1, "the time counts from the last value");
    world.run_for(expire_after / 2);
    assert_eq!(waiting(&world), 0);
}
