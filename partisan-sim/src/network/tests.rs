//! Tests of the network alone. The test plays the two ends of a connection.

use partisan_proto::wire::Destination;
use proptest::prelude::*;

use super::*;

struct Lab {
    network: Network,
    queue: Queue<Happening>,
    now: Instant,
    /// The events of each node.
    seen: Vec<(usize, Event)>,
}

const DIALLED: ConnectionId = ConnectionId::dialled(0);
const ACCEPTED: ConnectionId = ConnectionId::accepted(0);

impl Lab {
    fn new(seed: u64) -> Self {
        let mut network = Network::new(seed, NetworkOptions::default());
        for _ in 0..2 {
            let node = network.add_station();
            network.start(node, false);
        }
        Self { network, queue: Queue::default(), now: Instant::ZERO, seen: Vec::new() }
    }

    fn open(seed: u64) -> Self {
        let mut lab = Self::new(seed);
        lab.dial();
        lab.run(Duration::from_millis(10));
        assert_eq!(
            lab.take(),
            [
                (1, Event::Accepted { connection: ACCEPTED }),
                (0, Event::Opened { connection: DIALLED })
            ]
        );
        lab
    }

    fn dial(&mut self) {
        let addresses = [self.network.address(1)].into();
        let timeout = Duration::from_secs(1);
        self.network.dial(self.now, 0, DIALLED, addresses, timeout, &mut self.queue);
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
        let id = if node == 0 { DIALLED } else { ACCEPTED };
        let size = payload.len() as u32;
        let frame = Frame::App { destination: Destination::Inbox, payload: payload.into() };
        self.network.send(self.now, node, id, frame, size, &mut self.queue)
    }

    fn take(&mut self) -> Vec<(usize, Event)> {
        std::mem::take(&mut self.seen)
    }

    /// The numbers that arrived at node 1, and the reason if its end was closed.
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
    let mut lab = Lab::new(1);
    lab.network.stop(lab.now, 1, Death::Process, &mut lab.queue);
    lab.dial();
    lab.run(Duration::from_millis(10));
    let refused = Event::OpenFailed { connection: DIALLED, error: OpenError::Refused };
    assert_eq!(lab.take(), [(0, refused)]);

    let mut lab = Lab::new(1);
    lab.network.black_hole(1, true);
    lab.dial();
    lab.run(Duration::from_millis(999));
    assert_eq!(lab.take(), []);
    lab.run(Duration::from_millis(2));
    let lost = Event::OpenFailed { connection: DIALLED, error: OpenError::TimedOut };
    assert_eq!(lab.take(), [(0, lost)]);
}

#[test]
fn the_next_address_is_tried_after_one_that_fails() {
    let mut lab = Lab::new(1);
    let mut elsewhere = lab.network.address(1);
    elsewhere.port += 1;
    let addresses = [elsewhere, lab.network.address(1)].into();
    let timeout = Duration::from_secs(1);
    lab.network.dial(lab.now, 0, DIALLED, addresses, timeout, &mut lab.queue);
    lab.run(Duration::from_millis(10));
    assert!(lab.take().contains(&(0, Event::Opened { connection: DIALLED })));
}

#[test]
fn the_cluster_name_resolves_to_any_node_including_the_dialing_one() {
    let mut lab = Lab::new(1);
    let mut reached = [0, 0];
    for number in 0..40 {
        let addresses = [cluster_address()].into();
        let id = ConnectionId::dialled(number);
        let timeout = Duration::from_secs(1);
        lab.network.dial(lab.now, 0, id, addresses, timeout, &mut lab.queue);
        lab.run(Duration::from_millis(10));
        for (node, event) in lab.take() {
            reached[node] += u32::from(matches!(event, Event::Accepted { .. }));
        }
    }
    assert_eq!(reached.iter().sum::<u32>(), 40);
    assert!(reached.iter().all(|count| *count > 9), "{reached:?}");
}

#[test]
fn nodes_that_swap_addresses_are_reached_at_the_other_address() {
    let mut lab = Lab::new(1);
    let before = [0, 1].map(|node| lab.network.address(node));
    for node in 0..2 {
        lab.network.stop(lab.now, node, Death::Process, &mut lab.queue);
    }
    lab.network.swap_addresses(0, 1);
    (0..2).for_each(|node| lab.network.start(node, false));
    assert_eq!([1, 0].map(|node| lab.network.address(node)), before);
    let addresses = [before[0].clone()].into();
    lab.network.dial(lab.now, 0, DIALLED, addresses, Duration::from_secs(1), &mut lab.queue);
    lab.run(Duration::from_millis(10));
    assert!(lab.take().contains(&(1, Event::Accepted { connection: ACCEPTED })));
}

fn is_part((_, event): &(usize, Event)) -> bool {
    matches!(event, Event::Heard { .. })
}

#[test]
fn a_long_frame_on_a_narrow_link_delays_later_frames_of_its_connection() {
    let mut lab = Lab::open(1);
    let bandwidth = Bandwidth { bytes_per_second: 10_000, shared: false };
    lab.network.narrow(0, 1, Some(bandwidth));
    lab.send_bytes(0, vec![0; 300_000]);
    lab.send(0, 7);
    lab.run(Duration::from_secs(29));
    let heard = lab.take();
    assert_eq!(heard.len(), 58, "twice a second the receiver is told that bytes arrive");
    assert!(heard.iter().all(is_part));
    lab.run(Duration::from_secs(2));
    assert_eq!(lab.take().iter().filter(|event| !is_part(event)).count(), 2);
}

#[test]
fn connections_share_the_bandwidth_of_a_shared_narrow_link() {
    let arrives_after = |shared: bool| {
        let mut lab = Lab::open(1);
        let second = ConnectionId::dialled(1);
        let addresses = [lab.network.address(1)].into();
        lab.network.dial(lab.now, 0, second, addresses, Duration::from_secs(1), &mut lab.queue);
        lab.run(Duration::from_millis(10));
        lab.take();
        let bandwidth = Bandwidth { bytes_per_second: 10_000, shared };
        lab.network.narrow(0, 1, Some(bandwidth));
        lab.send_bytes(0, vec![0; 100_000]);
        let payload = vec![0; 50_000].into();
        let frame = Frame::App { destination: Destination::Inbox, payload };
        lab.network.send(lab.now, 0, second, frame, 50_000, &mut lab.queue);
        (1..).find(|_| {
            lab.run(Duration::from_secs(1));
            !lab.take().iter().all(is_part)
        })
    };
    assert_eq!([false, true].map(arrives_after), [Some(6), Some(11)]);
}

#[test]
fn a_flushing_close_arrives_after_all_frames() {
    let mut lab = Lab::open(1);
    for number in 0..10 {
        assert!(lab.send(0, number));
    }
    lab.network.close(lab.now, 0, DIALLED, true, &mut lab.queue);
    assert!(!lab.send(0, 10), "a closed end cannot send");
    lab.run(Duration::from_secs(1));
    assert_eq!(lab.arrived(), ((0..10).collect(), Some(CloseReason::ClosedByPeer)));
    assert!(lab.network.links(0).chain(lab.network.links(1)).next().is_none());
}

#[test]
fn a_partition_holds_frames_and_healing_delivers_them_in_order() {
    let mut lab = Lab::open(1);
    lab.network.partition(&[vec![0], vec![1]], true);
    lab.send(0, 0);
    lab.run(Duration::from_secs(5));
    lab.send(0, 1);
    lab.run(Duration::from_secs(5));
    assert_eq!(lab.take(), []);
    lab.network.heal(lab.now, &mut lab.queue);
    lab.send(0, 2);
    lab.run(Duration::from_secs(1));
    assert_eq!(lab.arrived(), (vec![0, 1, 2], None));
}

#[test]
fn a_long_partition_breaks_only_the_end_that_sends() {
    let mut lab = Lab::open(1);
    lab.network.block(0, 1);
    lab.send(0, 0);
    lab.run(Duration::from_secs(70));
    let broken = Event::Closed { connection: DIALLED, reason: CloseReason::Broken };
    assert_eq!(lab.take(), [(0, broken)]);
    assert!(lab.network.is_open(1, ACCEPTED), "the other end stays open");
}

#[test]
fn a_one_way_partition_lets_the_other_way_pass() {
    let mut lab = Lab::open(1);
    lab.network.partition(&[vec![1], vec![0]], false);
    lab.send(0, 7);
    lab.send(1, 8);
    lab.run(Duration::from_secs(1));
    assert_eq!(lab.arrived(), (vec![7], None));
}

#[test]
fn a_silent_death_is_noticed_only_by_sending() {
    let mut lab = Lab::open(1);
    lab.network.stop(lab.now, 1, Death::Machine, &mut lab.queue);
    lab.run(Duration::from_secs(500));
    assert!(lab.network.is_open(0, DIALLED));
    lab.network.start(1, false);
    lab.send(0, 1);
    lab.run(Duration::from_secs(1));
    let broken = Event::Closed { connection: DIALLED, reason: CloseReason::Broken };
    assert_eq!(lab.take(), [(0, broken)], "the restarted machine rejects the frame");
}

#[test]
fn a_full_connection_reports_congestion_and_then_drained() {
    let mut lab = Lab::open(1);
    lab.network.clog(lab.now, 0, 1, true, &mut lab.queue);
    for _ in 0..20 {
        lab.send_bytes(0, vec![0; 100_000]);
    }
    lab.run(Duration::from_secs(1));
    assert_eq!(lab.take(), [(0, Event::Congested { connection: DIALLED })]);
    lab.network.clog(lab.now, 0, 1, false, &mut lab.queue);
    lab.run(Duration::from_secs(1));
    assert!(lab.take().contains(&(0, Event::Drained { connection: DIALLED })));
}

proptest! {
    /// Whatever happens to a connection, the frames that arrive are a prefix of those sent, in
    /// order.
    #[test]
    fn received_frames_are_a_prefix_of_sent_frames(
        seed in 0..1_000u64,
        steps in proptest::collection::vec((0..8u8, 0..100u64), 1..60),
    ) {
        let mut lab = Lab::open(seed);
        let mut sent = 0;
        for (step, millis) in steps {
            match step {
                0..4 => sent += u32::from(lab.send(0, sent)),
                4 => lab.network.clog(lab.now, 0, 1, millis % 2 == 0, &mut lab.queue),
                5 => lab.network.block(0, 1),
                6 => lab.network.clear(lab.now, &mut lab.queue),
                _ if millis < 5 => {
                    let how = [Cut::Reset, Cut::Silent, Cut::OneSide][(millis % 3) as usize];
                    lab.network.cut(lab.now, 0, 1, how, &mut lab.queue);
                }
                _ => lab.network.slow(0, 1, (millis > 50).then_some(1_000)),
            }
            let pause = Duration::from_micros(millis * 10);
            lab.run(pause);
        }
        lab.network.clear(lab.now, &mut lab.queue);
        lab.run(Duration::from_secs(100));
        let (arrived, _) = lab.arrived();
        let expected: Vec<u32> = (0..arrived.len() as u32).collect();
        prop_assert!(arrived.len() <= sent as usize);
        prop_assert_eq!(arrived, expected);
    }
}
