//! Channels on a link that limits the rate of each connection.

use alloc::vec;
use alloc::vec::Vec;
use core::iter::from_fn;

use bytes::Bytes;

use crate::endpoint::{EndpointEvent, Network};
use crate::interface::{Contact, Lane, Notification, Send, SendReliable, Server};
use crate::processes::Input;
use crate::types::{ChannelId, ChannelOptions, Channels, CommandError, Duration, Instant};
use crate::wire::Destination;

const SECOND: Duration = Duration::from_secs(1);
const CHANNEL: ChannelId = ChannelId(2);
/// A lane carries about four of these per second.
static PAYLOAD: Bytes = Bytes::from_static(&[7; 128 << 10]);

/// A mesh in which each endpoint has one more channel, with its name in `names`.
fn mesh(names: &[&str], channel: ChannelOptions) -> Network {
    let mut net = Network::default();
    for name in names {
        let channels = Channels::new([(name.parse().unwrap(), channel)]).unwrap();
        let started = net.start(|options| {
            options.config.channels = channels;
            options.config.delivery.max_places = 20;
        });
        started.unwrap();
    }
    for index in 1..names.len() {
        net[index].join(Instant::ZERO, Contact::at(Network::address(0))).unwrap();
    }
    net.run_for(SECOND);
    net
}

fn monotonic() -> ChannelOptions {
    ChannelOptions { monotonic: true, ..ChannelOptions::lanes(1) }
}

/// Lets a second pass, in which each connection moves eight socket buffers. Returns the first byte
/// of each message for the inbox of endpoint 1.
fn pass_second(net: &mut Network) -> Vec<u8> {
    (0..8).for_each(|_| net.run_at_most(SECOND / 8, 1));
    from_fn(|| net[1].recv(&Destination::Inbox)).map(|it| it.payload[0]).collect()
}

fn send_value(net: &mut Network, to: usize, key: u8, bytes: usize) -> Result<(), CommandError> {
    let send = Send {
        to: net[to].id(),
        channel: CHANNEL,
        key: Some(key.into()),
        destination: Destination::Inbox,
        relay: false,
        payload: vec![key; bytes].into(),
    };
    let now = net.now();
    net[0].send(now, send).map(drop)
}

#[test]
fn unordered_calls_download_on_all_lanes() {
    let mut net = mesh(&["wide"; 2], ChannelOptions::lanes(4));
    let now = net.now();
    let [client, server] = [0, 1].map(|it| net[it].attach(now, Default::default()).unwrap());
    for _ in 0..12 {
        let server = Server::Process(server.into());
        net[0]
            .act(now, client, |cx| cx.call_on(server, Bytes::new(), None, Lane::unordered(CHANNEL)))
            .unwrap();
    }
    net.run_for(Duration::ZERO);
    while let Some(Input::Request { reply_to, .. }) = net[1].receive(server) {
        net[1].act(now, server, |cx| cx.reply(reply_to, Ok(PAYLOAD.clone()))).unwrap();
    }

    pass_second(&mut net);
    assert_eq!(from_fn(|| net[0].receive(client)).count(), 12);
}

#[test]
fn a_backlog_of_acknowledged_messages_travels_once() {
    let mut net = mesh(&["wide"; 2], ChannelOptions::lanes(1));
    let message = SendReliable::new(net[1].id(), PAYLOAD.clone());
    let now = net.now();
    (0..20).for_each(|_| _ = net[0].send_reliable(now, message.clone()).unwrap());

    let arrivals = Vec::from_iter((0..7).map(|_| pass_second(&mut net).len()));
    assert!(arrivals[4] > 0, "{arrivals:?}");
    let counters = net[0].node().counters().delivery;
    assert_eq!((counters.acknowledged, counters.retransmitted), (20, 0));
}

#[test]
fn monotonic_keys_take_turns() {
    let mut net = mesh(&["values"; 2], monotonic());
    let mut counts = [0; 20];
    for _ in 0..16 {
        (0..20).for_each(|key| send_value(&mut net, 1, key, PAYLOAD.len()).unwrap());
        pass_second(&mut net).into_iter().for_each(|key| counts[usize::from(key)] += 1);
    }
    assert!(counts.iter().all(|count| (2..=4).contains(count)), "{counts:?}");
}

#[test]
fn a_value_that_is_too_large_fails_and_a_dead_member_blocks_no_other() {
    let mut net = mesh(&["values"; 3], monotonic());
    let result = send_value(&mut net, 1, 0, 16 << 20);
    assert!(matches!(result, Err(CommandError::PayloadTooLarge { .. })));

    net.restart(2, |options| options.config.cluster = "other".parse().unwrap()).unwrap();
    net.run_for(SECOND);
    for to in [2, 1] {
        (0..=20).for_each(|key| assert_eq!(send_value(&mut net, to, key, 1).is_ok(), key < 20));
    }
}

#[test]
fn a_channel_that_peers_lack_is_reported_once() {
    let mut net = mesh(&["wdie", "wide", "wide"], ChannelOptions::lanes(1));
    let reported = net.events(0).into_iter().filter_map(|event| match event {
        EndpointEvent::Notification(Notification::ChannelFallback { channel, .. }) => Some(channel),
        _ => None,
    });
    assert_eq!(Vec::from_iter(reported), ["wdie".parse().unwrap()]);
}
