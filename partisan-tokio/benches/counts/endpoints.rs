//! The operations of an [`Endpoint`](partisan_proto::Endpoint), whose bytes travel in memory.

use std::cell::RefCell;
use std::iter::from_fn;
use std::time::Duration;

use bytes::Bytes;
use partisan_proto::endpoint::Network;
use partisan_proto::interface::SpawnOptions;
use partisan_proto::processes::Input;
use partisan_proto::processes::behaviour::{ServerProcess, ServerRef};
use partisan_proto::wire::Destination;
use partisan_proto::{ChannelId, Contact, Send, Signal};

use crate::harness::TIMEOUT;
use crate::operations::{CALLERS, MESSAGE, NUMBER, REPETITIONS, Round, on_arrivals};
use crate::servers::Echo;

pub(crate) fn message() -> Round {
    let network = network(2);
    let message = Send {
        to: network[1].id(),
        channel: ChannelId::DEFAULT,
        key: None,
        destination: Destination::Inbox,
        relay: false,
        payload: Bytes::from_static(MESSAGE.as_bytes()),
    };
    in_turns(network, move |network| {
        let now = network.now();
        for _ in 0..CALLERS {
            network[0].send(now, message.clone()).expect("connected");
        }
        while network.step() {}
        from_fn(|| network[1].recv(&Destination::Inbox)).count()
    })
}

pub(crate) fn call() -> Round {
    let mut network = network(1);
    let now = network.now();
    let server = network[0].spawn(now, ServerProcess::new(Echo), SpawnOptions::default());
    let server = ServerRef::<Echo>::new(server.expect("the node runs"));
    let caller = network[0].attach(now, SpawnOptions::default()).expect("the node runs");
    in_turns(network, move |network| {
        for _ in 0..CALLERS {
            let call = network[0].act(now, caller, |cx| server.call(cx, &NUMBER, Some(TIMEOUT)));
            call.expect("the caller runs").expect("a number serializes");
        }
        while network.step() {}
        from_fn(|| network[0].receive(caller)).filter(is_reply).count()
    })
}

fn is_reply(input: &Input) -> bool {
    let Input::Signal(Signal::Answer { result: Ok(reply), .. }) = input else { return false };
    ServerRef::<Echo>::read_reply(reply).is_ok()
}

/// Each call of `turn` begins [`CALLERS`] operations, and returns how many have completed.
fn in_turns(network: Network, turn: impl Fn(&mut Network) -> usize + 'static) -> Round {
    let network = RefCell::new(network);
    Round::new(1, move || {
        let turns = (0..REPETITIONS / CALLERS).map(|_| turn(&mut network.borrow_mut()));
        let completed = turns.sum();
        async move { on_arrivals(completed) }
    })
}

fn network(size: usize) -> Network {
    let mut network = Network::default();
    for index in 0..size {
        network.start(|_| {}).expect("valid options");
        if index > 0 {
            let now = network.now();
            network[index].join(now, Contact::at(Network::address(0))).expect("an address");
        }
    }
    network.run_for(Duration::from_secs(2));
    network
}
