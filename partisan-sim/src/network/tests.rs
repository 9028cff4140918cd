//! Tests of the network without nodes. Each test drives both ends of a connection.

use partisan_proto::wire::Destination;
use proptest::prelude::*;

use super::*;

struct Harness {
    network: Network,
    queue: Queue<Happening>,
    now: Instant,
    /// The events that the network produced, each with its node.
    seen: Vec<(usize, Event)>,
}

const DIALED: ConnectionId = ConnectionId::dialled(0);
const ACCEPTED: ConnectionId = ConnectionId::accepted(0);

impl Harness {
    fn new(seed: u64) -> Self {
        let mut network = Network::new(seed, NetworkOptions::default());
        for _ in 0..2 {
            let node = network.add_station();
            network.start(node, false);
        }
        Self { network, queue: Queue::default(), now: Instant::ZERO, seen: Vec::new() }
    }

    fn open(seed: u64) -> Self {
        let mut harness = Self::new(seed);
        harness.dial();
        harness.run(Duration::from_millis(10));
        assert_eq!(
            harness.take(),
            [
                (1, Event::Accepted { connection: ACCEPTED }),
                (0, Event::Opened { connection: DIALED })
            ]
        );
        harness
    }

    fn dial(&mut self) {
        let addresses = [self.network.address(1)].into();
        let timeout = Duration::from_secs(1);
        self.network.dial(self.now, 0, DIALED, addresses, timeout, &mut self.queue);
    }

    fn run(&mut self, span: Duration) {
        let until = self.now + span;
        while let Some((at, happening)) = self.queue.pop_until(until) {
            self.now = at;
            if let Happening::Net(signal) = happening
                && let Some(event) = self.network.signal(at, signal, &mut self.queue)
            {
                self.seen.push(event);
            }
        }
        self.now = until;
    }

    fn send(&mut self, node: usize, number: u32) -> bool {
        self.send_bytes(node, number.to_be_bytes().to_vec())
    }

    fn send_bytes(&mut self, node: usize, payload: Vec<u8>) -> bool {
        let id = if node == 0 { DIALED } else { ACCEPTED };
        let size = payload.len() as u32;
        let frame = Frame::App { destination: Destination::Inbox, payload: payload.into() };
        self.network.send(self.now, node, id, frame, size, &mut self.queue)
    }

    fn take(&mut self) -> Vec<(usize, Event)> {
        std::mem::take(&mut self.seen)
    }

    /// The numbers that node 1 received, and the close reason if its end was closed.
    fn arrived(&mut self) -> (Vec<u32>, Option<CloseReason>) {
        let mut numbers = Vec::new();
        let mut end = None;
        for (node, event) in self.take() {
            match event {
                Event::Received { frame: Frame::App { payload, .. }, .. } if node == 1 => {
                    assert_eq!(end, None, "nothing arrives after the end");
                    numbers.push(u32::from_be_bytes(payload[..].try_into().unwrap()));
                }
                Event::Closed { reason, .. } if node == 1 => end = Some(reason),
                _ => {}
            }
        }
        (numbers, end)
    }
}

#[test]
fn a_dead_process_refuses_dials_and_a_black_hole_times_out() {
    let mut harness = Harness::new(1);
    harness.network.stop(harness.now, 1, Death::Process, &mut harness.queue);
    harness.dial();
    harness.run(Duration::from_millis(10));
    let refused = Event::OpenFailed { connection: DIALED, error: OpenError::Refused };
    assert_eq!(harness.take(), [(0, refused)]);

    let mut harness = Harness::new(1);
    harness.network.black_hole(1, true);
    harness.dial();
    // The dial timeout is one second.
    harness.run(Duration::from_millis(999));
    assert_eq!(harness.take(), []);
    harness.run(Duration::from_millis(2));
    let lost = Event::OpenFailed { connection: DIALED, error: OpenError::TimedOut };
    assert_eq!(harness.take(), [(0, lost)]);
}

#[test]
fn the_next_address_is_tried_after_one_that_fails() {
    let mut harness = Harness::new(1);
    let mut elsewhere = harness.network.address(1);
    elsewhere.port += 1;
    let addresses = [elsewhere, harness.network.address(1)].into();
    let timeout = Duration::from_secs(1);

    harness.network.dial(harness.now, 0, DIALED, addresses, timeout, &mut harness.queue);
    harness.run(Duration::from_millis(10));
    assert!(harness.take().contains(&(0, Event::Opened { connection: DIALED })));
}

#[test]
fn the_cluster_name_resolves_to_any_node_including_the_dialing_one() {
    let mut harness = Harness::new(1);
    let mut reached = [0, 0];
    for number in 0..40 {
        let addresses = [cluster_address()].into();
        let id = ConnectionId::dialled(number);
        let timeout = Duration::from_secs(1);
        harness.network.dial(harness.now, 0, id, addresses, timeout, &mut harness.queue);
        harness.run(Duration::from_millis(10));
        for (node, event) in harness.take() {
            reached[node] += u32::from(matches!(event, Event::Accepted { .. }));
        }
    }

    assert_eq!(reached.iter().sum::<u32>(), 40);
    assert!(reached.iter().all(|count| *count > 9), "{reached:?}");
}

#[test]
fn nodes_that_swap_addresses_are_reached_at_the_other_address() {
    let mut harness = Harness::new(1);
    let before = [0, 1].map(|node| harness.network.address(node));
    for node in 0..2 {
        harness.network.stop(harness.now, node, Death::Process, &mut harness.queue);
    }

    harness.network.swap_addresses(0, 1);
    (0..2).for_each(|node| harness.network.start(node, false));
    assert_eq!([1, 0].map(|node| harness.network.address(node)), before);

    let addresses = [before[0].clone()].into();
    harness.network.dial(
        harness.now,
        0,
        DIALED,
        addresses,
        Duration::from_secs(1),
        &mut harness.queue,
    );
    harness.run(Duration::from_millis(10));
    assert!(harness.take().contains(&(1, Event::Accepted { connection: ACCEPTED })));
}

fn is_progress_event((_, event): &(usize, Event)) -> bool {
    matches!(event, Event::Heard { .. })
}

#[test]
fn a_large_frame_on_a_limited_link_causes_head_of_line_blocking() {
    let mut harness = Harness::open(1);
    let bandwidth = Bandwidth { bytes_per_second: 10_000, shared: false };
    harness.network.narrow(0, 1, Some(bandwidth));

    // The large frame takes 30 s to transmit, and the small one waits behind it.
    harness.send_bytes(0, vec![0; 300_000]);
    harness.send(0, 7);
    harness.run(Duration::from_secs(29));
    let heard = harness.take();
    assert_eq!(heard.len(), 58, "the receiver gets a progress event twice a second");
    assert!(heard.iter().all(is_progress_event));

    harness.run(Duration::from_secs(2));
    assert_eq!(harness.take().iter().filter(|event| !is_progress_event(event)).count(), 2);
}

#[test]
fn connections_share_a_shared_bandwidth_limit() {
    let arrives_after = |shared: bool| {
        let mut harness = Harness::open(1);
        let second = ConnectionId::dialled(1);
        let addresses = [harness.network.address(1)].into();
        harness.network.dial(
            harness.now,
            0,
            second,
            addresses,
            Duration::from_secs(1),
            &mut harness.queue,
        );
        harness.run(Duration::from_millis(10));
        harness.take();

        let bandwidth = Bandwidth { bytes_per_second: 10_000, shared };
        harness.network.narrow(0, 1, Some(bandwidth));
        harness.send_bytes(0, vec![0; 100_000]);
        let payload = vec![0; 50_000].into();
        let frame = Frame::App { destination: Destination::Inbox, payload };
        harness.network.send(harness.now, 0, second, frame, 50_000, &mut harness.queue);

        (1..).find(|_| {
            harness.run(Duration::from_secs(1));
            !harness.take().iter().all(is_progress_event)
        })
    };

    // The second frame takes 5 s with the full bandwidth and 10 s with half, plus the latency.
    assert_eq!([false, true].map(arrives_after), [Some(6), Some(11)]);
}

#[test]
fn a_flushing_close_arrives_after_all_frames() {
    let mut harness = Harness::open(1);
    for number in 0..10 {
        assert!(harness.send(0, number));
    }

    harness.network.close(harness.now, 0, DIALED, true, &mut harness.queue);
    assert!(!harness.send(0, 10), "a closed end cannot send");

    harness.run(Duration::from_secs(1));
    assert_eq!(harness.arrived(), ((0..10).collect(), Some(CloseReason::ClosedByPeer)));
    assert!(harness.network.links(0).chain(harness.network.links(1)).next().is_none());
}

#[test]
fn a_partition_holds_frames_and_healing_delivers_them_in_order() {
    let mut harness = Harness::open(1);
    harness.network.partition(&[vec![0], vec![1]], true);
    harness.send(0, 0);
    harness.run(Duration::from_secs(5));
    harness.send(0, 1);
    harness.run(Duration::from_secs(5));
    assert_eq!(harness.take(), []);

    harness.network.heal(harness.now, &mut harness.queue);
    harness.send(0, 2);
    harness.run(Duration::from_secs(1));
    assert_eq!(harness.arrived(), (vec![0, 1, 2], None));
}

#[test]
fn a_long_partition_breaks_only_the_end_that_sends() {
    let mut harness = Harness::open(1);
    harness.network.block(0, 1);
    harness.send(0, 0);
    // Run past the retransmission timeout of 60 s.
    harness.run(Duration::from_secs(70));
    let broken = Event::Closed { connection: DIALED, reason: CloseReason::Broken };
    assert_eq!(harness.take(), [(0, broken)]);
    assert!(harness.network.is_open(1, ACCEPTED), "the other end stays open");
}

#[test]
fn an_asymmetric_partition_passes_the_reverse_direction() {
    let mut harness = Harness::open(1);
    // Only frames from node 1 to node 0 are blocked.
    harness.network.partition(&[vec![1], vec![0]], false);

    harness.send(0, 7);
    harness.send(1, 8);
    harness.run(Duration::from_secs(1));
    assert_eq!(harness.arrived(), (vec![7], None));
}

#[test]
fn a_machine_crash_is_detected_only_by_sending() {
    let mut harness = Harness::open(1);
    harness.network.stop(harness.now, 1, Death::Machine, &mut harness.queue);
    harness.run(Duration::from_secs(500));
    assert!(harness.network.is_open(0, DIALED));

    harness.network.start(1, false);
    harness.send(0, 1);
    harness.run(Duration::from_secs(1));
    let broken = Event::Closed { connection: DIALED, reason: CloseReason::Broken };
    assert_eq!(harness.take(), [(0, broken)], "the restarted machine rejects the frame");
}

#[test]
fn a_full_connection_reports_congestion_and_then_drained() {
    let mut harness = Harness::open(1);
    harness.network.clog(harness.now, 0, 1, true, &mut harness.queue);
    // 2 MB exceed the connection's capacity of 1 MiB.
    for _ in 0..20 {
        harness.send_bytes(0, vec![0; 100_000]);
    }
    harness.run(Duration::from_secs(1));
    assert_eq!(harness.take(), [(0, Event::Congested { connection: DIALED })]);

    harness.network.clog(harness.now, 0, 1, false, &mut harness.queue);
    harness.run(Duration::from_secs(1));
    assert!(harness.take().contains(&(0, Event::Drained { connection: DIALED })));
}

proptest! {
    /// Whatever happens to a connection, the frames that arrive are a prefix of those sent, in
    /// order.
    #[test]
    fn received_frames_are_a_prefix_of_sent_frames(
        seed in 0..1_000u64,
        steps in proptest::collection::vec((0..8u8, 0..100u64), 1..60),
    ) {
        let mut harness = Harness::open(seed);
        let mut sent = 0;
        for (step, millis) in steps {
            match step {
                0..4 => sent += u32::from(harness.send(0, sent)),
                4 => harness.network.clog(harness.now, 0, 1, millis % 2 == 0, &mut harness.queue),
                5 => harness.network.block(0, 1),
                6 => harness.network.clear(harness.now, &mut harness.queue),
                _ if millis < 5 => {
                    let how = [Cut::Reset, Cut::Silent, Cut::OneSide][(millis % 3) as usize];
                    harness.network.cut(harness.now, 0, 1, how, &mut harness.queue);
                }
                _ => harness.network.slow(0, 1, (millis > 50).then_some(1_000)),
            }
            let pause = Duration::from_micros(millis * 10);
            harness.run(pause);
        }
        harness.network.clear(harness.now, &mut harness.queue);
        harness.run(Duration::from_secs(100));
        let (arrived, _) = harness.arrived();
        let expected: Vec<u32> = (0..arrived.len() as u32).collect();
        prop_assert!(arrived.len() <= sent as usize);
        prop_assert_eq!(arrived, expected);
    }
}
