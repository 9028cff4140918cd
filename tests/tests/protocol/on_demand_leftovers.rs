//! A stray message about a session on demand leaves no link of the overlay one-sided.

use std::cell::Cell;
use std::rc::Rc;

use partisan_proto::wire::{ControlMessage, Frame, OnDemandMessage};
use partisan_proto::{Duration, Refusal};
use partisan_sim::{Verdict, World};

use crate::on_demand::{config, id, row};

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
fn neighbors_are_neighbors_again_after_any_stray_message() {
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
        forge(&mut world, message.clone());
        world.run_for(Duration::from_secs(120));
        assert!(world.is_connected(0, 1) && world.is_connected(1, 0), "after {message:?}");
    }
}
