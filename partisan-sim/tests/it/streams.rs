//! The speed of a stream on a long link, in virtual time.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use partisan_proto::interface::Lane;
use partisan_proto::processes::streams::{
    Arrival, IncomingStream, MAX_PIECE, OutgoingStream, Piece, Progress, StreamWindow,
};
use partisan_proto::processes::{Actor, ActorContext, Input};
use partisan_proto::{Duration, ProcessId};
use partisan_sim::network::latency::Latency;
use partisan_sim::network::{Bandwidth, NetworkOptions};
use partisan_sim::{World, WorldOptions};

const ROUND_TRIP: Duration = Duration::from_millis(50);
/// 1 Gbit/s.
const LINK: Bandwidth = Bandwidth { bytes_per_second: 125_000_000, shared: true };

/// Sends full pieces without an end.
#[derive(Debug)]
struct Source(ProcessId, Option<OutgoingStream>);

impl Actor for Source {
    fn start(&mut self, cx: &mut ActorContext<'_>) {
        self.1 = Some(OutgoingStream::open(cx, self.0, b"", Lane::default(), None));
    }

    fn handle(&mut self, cx: &mut ActorContext<'_>, input: Input) {
        let (Some(stream), Input::Signal(signal)) = (&mut self.1, input) else { return };
        assert_eq!(stream.handle(cx, &signal), Some(Progress::Continues));
        while stream.room() > 0 {
            let mut piece = Piece::default();
            piece.add(&[7; MAX_PIECE]);
            stream.send(cx, piece).unwrap();
        }
    }
}

/// Takes each piece at once, and counts its bytes.
#[derive(Debug)]
struct Sink {
    window: StreamWindow,
    stream: Option<IncomingStream>,
    received: Arc<AtomicUsize>,
}

impl Actor for Sink {
    fn handle(&mut self, cx: &mut ActorContext<'_>, input: Input) {
        if let Some(stream) = &mut self.stream {
            let Some(Arrival::Piece(bytes, receipt)) = stream.handle(cx, &input) else {
                panic!("a piece is refused, or the stream is over")
            };
            self.received.fetch_add(bytes.len(), Ordering::Relaxed);
            receipt.give(cx);
        } else if let Input::Request { reply_to, .. } = input {
            self.stream = Some(IncomingStream::accept_with(cx, reply_to, self.window));
        }
    }
}

/// The part of the link's bandwidth that a stream uses after its start.
fn use_of_link(window: StreamWindow) -> f64 {
    // The capacity stands for the window of TCP, which must fit the link, too.
    let (latency, capacity) = (Latency::fixed(ROUND_TRIP / 2), 8 << 20);
    let network = NetworkOptions { latency, capacity, ..NetworkOptions::default() };
    let mut world = World::new(WorldOptions { network, record: false, ..WorldOptions::default() });
    world.add_nodes(2);
    world.join(1, 0);
    world.run_for(Duration::from_secs(5));
    world.network_mut().narrow(0, 1, Some(LINK));

    let received = Arc::new(AtomicUsize::new(0));
    let sink = world.spawn(1, Sink { window, stream: None, received: Arc::clone(&received) });
    world.spawn(0, Source(sink.unwrap(), None));
    world.run_for(ROUND_TRIP * 2);
    received.store(0, Ordering::Relaxed);
    let span = ROUND_TRIP * 5;
    world.run_for(span);
    assert_eq!(world.violations(), []);
    received.load(Ordering::Relaxed) as f64 / span.as_secs_f64() / LINK.bytes_per_second as f64
}

#[test]
fn a_wide_window_fills_a_link_with_a_round_trip_of_50_ms() {
    let [default, wide] = [1 << 20, 8 << 20].map(|it| use_of_link(StreamWindow::new(it).unwrap()));
    println!("use of 1 Gbit/s: {default:.3} with a window of 1 MiB, {wide:.3} with 8 MiB");
    assert!((0.16..0.17).contains(&default), "{default}");
    assert!((0.99..1.01).contains(&wide), "{wide}");
}
