//! The throughput of a stream on a high-latency link, in virtual time.
//!
//! Two endpoints carry the stream. Their network has no latency, so the test delays each chunk and
//! each acknowledgement as the link would. The protocol simulator cannot measure this, because its
//! processes take milliseconds for each input.

use std::collections::VecDeque;

use partisan_proto::endpoint::Network;
use partisan_proto::interface::{Lane, SpawnOptions};
use partisan_proto::processes::streams::{
    Arrival, IncomingStream, MAX_PIECE, OutgoingStream, Piece, Progress, StreamWindow,
};
use partisan_proto::processes::{ActorContext, Input};
use partisan_proto::{Contact, Duration, Instant, ProcessId};

/// Half of a round trip of 50 ms.
const DELAY: Duration = Duration::from_millis(25);
/// The transmission time of one chunk at 1 Gbit/s.
const CHUNK_TIME: Duration = Duration::from_nanos(8 * MAX_PIECE as u64);

/// Two connected endpoints, and a process on each.
fn pair() -> (Network, [ProcessId; 2]) {
    let mut net = Network::default();
    for _ in 0..2 {
        net.start(|_| {}).unwrap();
    }
    net[1].join(Instant::ZERO, Contact::at(Network::address(0))).unwrap();
    net.run_for(Duration::from_secs(1));

    let now = net.now();
    let processes = [0, 1].map(|index| net[index].attach(now, SpawnOptions::default()).unwrap());
    (net, processes)
}

/// Pops the next input from one direction of the link, if it is due.
fn arrived(link: &mut VecDeque<(Instant, Input)>, now: Instant) -> Option<Input> {
    link.front().filter(|(at, _)| *at <= now)?;
    link.pop_front().map(|(_, input)| input)
}

/// The fraction of the link's bandwidth that a stream uses in its first three round trips.
fn link_utilization(window: StreamWindow) -> f64 {
    let (mut net, [writer, reader]) = pair();
    let start = net.now();
    let open =
        |cx: &mut ActorContext<'_>| OutgoingStream::open(cx, reader, b"", Lane::default(), None);
    let mut outgoing = net[0].act(start, writer, open).unwrap();
    net.run_for(Duration::ZERO);
    let Some(Input::Request { reply_to, .. }) = net[1].receive(reader) else {
        panic!("no opening")
    };
    let accept = |cx: &mut ActorContext<'_>| IncomingStream::accept_with(cx, reply_to, window);
    let mut incoming = net[1].act(start, reader, accept).unwrap();

    // The first chunk arrives after one round trip.
    let from = start + DELAY * 2;
    let span = DELAY * 6;
    let mut forward = VecDeque::new();
    let mut back = VecDeque::new();
    let mut free_at = start;
    let mut pieces = 0;
    while net.now() < from + span {
        net.run_for(Duration::from_micros(250));
        let now = net.now();
        while let Some(input) = net[1].receive(reader) {
            free_at = free_at.max(now) + CHUNK_TIME;
            forward.push_back((free_at + DELAY, input));
        }
        while let Some(input) = net[0].receive(writer) {
            back.push_back((now + DELAY, input));
        }
        while let Some(input) = arrived(&mut forward, now) {
            let take = |cx: &mut ActorContext<'_>| match incoming.handle(cx, &input) {
                Some(Arrival::Piece(_, receipt)) => receipt.give(cx),
                other => panic!("{other:?}"),
            };
            net[1].act(now, reader, take).unwrap();
            pieces += 1;
        }
        while let Some(Input::Signal(signal)) = arrived(&mut back, now) {
            let progress = net[0].act(now, writer, |cx| outgoing.handle(cx, &signal)).unwrap();
            assert_eq!(progress, Some(Progress::Continues));
        }
        while outgoing.room() > 0 {
            let mut piece = Piece::default();
            piece.add(&[7; MAX_PIECE]);
            net[0].act(now, writer, |cx| outgoing.send(cx, piece)).unwrap().unwrap();
        }
    }
    (CHUNK_TIME * pieces).as_secs_f64() / span.as_secs_f64()
}

#[test]
fn a_wide_window_fills_a_link_with_a_round_trip_of_50_ms() {
    let [default, wide] =
        [1 << 20, 8 << 20].map(|it| link_utilization(StreamWindow::new(it).unwrap()));
    println!("use of 1 Gbit/s: {default:.3} with a window of 1 MiB, {wide:.3} with 8 MiB");
    // 1 MiB per round trip is 168 Mbit/s, or 16.8% of the link.
    assert!((0.16..0.17).contains(&default), "{default}");
    assert!((0.99..1.01).contains(&wide), "{wide}");
}
