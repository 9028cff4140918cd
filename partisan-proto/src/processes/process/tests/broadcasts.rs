//! Processes that subscribe to broadcasts.

use bytes::Bytes;

use super::*;
use crate::interface::Broadcast;
use crate::types::{HandlerId, HandlerName};
use crate::wire::Destination;

fn handler(name: &str) -> HandlerId {
    HandlerId::of(&HandlerName::new(name).unwrap())
}

/// Broadcasts a text. Returns the serial numbers of the processes that got it.
fn received(net: &mut Net, text: &'static str) -> Vec<u64> {
    let key = Bytes::new();
    let payload = Bytes::from(text);
    net.command(0, Command::Broadcast(Broadcast { handler: handler("default"), key, payload }));
    let sender = net.id(0);
    let received = net.deliveries.drain(..).map(|(_, delivery)| {
        assert_eq!((delivery.from, &delivery.payload[..]), (sender, text.as_bytes()));
        match delivery.destination {
            Destination::Process(at) => at.serial.0,
            other => panic!("{other:?}"),
        }
    });
    received.collect()
}

#[test]
fn broadcasts_reach_the_processes_that_subscribed_while_they_live() {
    let mut net = cluster(1);
    assert_eq!(received(&mut net, "early"), []);

    for process in [1, 2, 2] {
        act(&mut net, 0, process, ProcessAct::Subscribe(handler("default")));
    }
    assert_eq!(received(&mut net, "one"), [1, 2]);

    act(&mut net, 0, 1, ProcessAct::Unsubscribe(handler("default")));
    assert_eq!(received(&mut net, "two"), [2]);

    end(&mut net, 0, 2, ExitReason::Normal);
    assert_eq!(received(&mut net, "late"), []);
    assert_clean(&net);
}

#[test]
fn a_subscription_to_an_unknown_handler_ends_the_process_and_says_why() {
    let mut net = cluster(1);
    act(&mut net, 0, 1, ProcessAct::Subscribe(handler("orders")));
    let (_, process, reason) = net.ended.pop().unwrap();
    assert_eq!(process, Serial(1));
    assert!(format!("{reason:?}").contains("no broadcasts of handler"), "{reason:?}");
    assert_clean(&net);
}
