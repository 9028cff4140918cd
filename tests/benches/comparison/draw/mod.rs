//! Draws a scene from its number. Nothing here depends on the release, so both sides get the same.
//!
//! A change to this module renumbers the scenes, and so outdates `accepted.txt`.

mod backlogs;

use std::time::Duration;

use rand_core::{Rng, SeedableRng};
use rand_pcg::Pcg64;

use crate::common::{Overlay, SECOND};
use crate::scene::{Fault, FaultKind, Limit, Load, Scene, Traffic};

const MILLISECOND: Duration = Duration::from_millis(1);
/// By then a cluster has formed, and its voters grant leases.
const SETTLED: Duration = Duration::from_secs(20);
/// These bound the CPU time of one load. They count each receiver's copy.
const MAX_DELIVERIES: usize = 8_000;
const MAX_BYTES: usize = 48 << 20;
/// A load needs about this many seconds at most for a limited link, and for its round trips.
const MAX_SECONDS: usize = 10;

struct Dice(Pcg64);

/// Each `run` after the first shifts the scene's times a little. Another seed of the simulator
/// barely moves timers, so it would repeat a coincidence of their phases.
pub(crate) fn scene(number: u64, run: u64) -> Scene {
    let mut dice = Dice(Pcg64::seed_from_u64(number));
    let mut scene = match number % 40 {
        9 | 19 | 29 => dice.healed_partition(),
        39 => dice.steady_joins(),
        _ => dice.scene(),
    };
    if run > 0 {
        Dice(Pcg64::seed_from_u64(!number ^ (run << 48))).shift(&mut scene);
    }
    scene
}

impl Dice {
    fn scene(&mut self) -> Scene {
        use Overlay::{HyParView, Mesh, Scamp, Star, Static};
        let overlay =
            self.pick(&[Mesh, Mesh, HyParView, Scamp, Star, Star, Static, Static, Static]);
        // Topics change their rules above 12 nodes. A longer chain is beyond the manual's limit.
        let nodes = match overlay {
            Static => 3 + self.below(9),
            _ if self.chance(8) => 14 + self.below(10),
            _ => 3 + self.below(10).min(self.below(14)),
        };
        let start_interval = MILLISECOND * self.pick(&[0, 20, 20, 100, 250]);
        let mut scene = Scene {
            overlay,
            is_ring: self.chance(40),
            contacts: 1 + self.below(2),
            has_sessions_on_demand: false,
            starts: Vec::from_iter((0..nodes as u32).map(|it| start_interval * it)),
            latency: self.latency(),
            limit: self.chance(20).then(|| self.limit(nodes)),
            sites: None,
            uplink: None,
            cache_age: None,
            loads: Vec::new(),
            faults: Vec::new(),
        };

        for _ in 0..self.pick(&[1, 2, 2]) {
            let traffic = self.traffic(&scene);
            scene.loads.push(self.load(&scene, traffic));
        }
        let needs_sessions = scene.loads.iter().any(|load| !load.traffic.is_relayed());
        scene.has_sessions_on_demand = overlay != Mesh && (needs_sessions || self.chance(25));

        if self.chance(35) {
            let (at, _) = self.aim(&scene);
            let late = scene.contacts + self.below(nodes - scene.contacts);
            scene.starts[late] = scene.starts[late].max(at);
        }
        let faults = self.pick(&[0, 1, 1, 1, 2]);
        scene.faults = Vec::from_iter((0..faults).map(|_| self.fault(&scene)));

        // The roster shows what the other loads and the faults do to the directory.
        if !scene.has(Traffic::Roster) && self.chance(30) {
            scene.loads.push(self.load(&scene, Traffic::Roster));
        }
        scene
    }

    /// Most rules depend on the round trip, so long ones come up more often.
    fn latency(&mut self) -> Duration {
        let min = MILLISECOND * self.pick(&[1, 20]);
        self.between(min, 150 * MILLISECOND)
    }

    fn limit(&mut self, nodes: usize) -> Limit {
        let bytes_per_second = self.pick(&[16_000, 125_000, 125_000, 1_250_000]);
        Limit { machine: self.below(nodes), bytes_per_second }
    }

    fn load(&mut self, scene: &Scene, traffic: Traffic) -> Load {
        let all = Vec::from_iter(0..scene.nodes());
        let senders = self.pick(&[1, 1, 2, 3]);
        let senders = self.machines(all.clone(), senders);
        let others = Vec::from_iter(all.iter().copied().filter(|it| *it != senders[0]));
        let receivers = match traffic.is_for_all() || self.chance(30) {
            true => all,
            false => self.machines(others, 1),
        };

        let size = match traffic {
            Traffic::Subscriptions | Traffic::ClusterNames => self.pick(&[16, 48, 120]),
            Traffic::Presences => self.pick(&[16, 48, 170, 500]),
            Traffic::Monitors | Traffic::Leases => 0,
            _ => self.pick(&[16, 16, 200, 1_000, 4_000, 16_000, 64_000, 250_000]),
        };
        let begins_at_start = self.chance(if traffic.is_state() { 60 } else { 25 });
        let mut load = Load {
            traffic,
            senders,
            receivers,
            begins: (!begins_at_start).then(|| SETTLED + self.up_to(3 * SECOND)),
            burst: 0,
            steady: 0,
            size,
            interval: self.between(5 * MILLISECOND, 250 * MILLISECOND),
            concurrency: self.pick(&[1, 16, 1_000, 1_000]),
        };
        if traffic == Traffic::Roster {
            return Load { begins: None, ..load };
        }

        let max_count = max_count(scene, &load);
        let (has_burst, is_steady) = self.pick(&[(true, false), (false, true), (true, true)]);
        if has_burst {
            let share = if is_steady { max_count.div_ceil(2) } else { max_count };
            load.burst = self.pick(&[5, 40, 100, 100, 300, 1_000]).min(share);
        }
        if is_steady {
            let count = self.between(2 * SECOND, 12 * SECOND).div_duration_f64(load.interval);
            load.steady = (count as u32).min(max_count - load.burst);
        }
        load
    }

    /// The services come up more often than the plain ways to send, because they have more rules.
    fn traffic(&mut self, scene: &Scene) -> Traffic {
        use Traffic::*;
        // Two loads of one service share its state and its queues.
        if let Some(first) = scene.loads.first().filter(|it| it.traffic != Roster)
            && self.chance(30)
        {
            return first.traffic;
        }
        let ordered = self.chance(50);
        let weighted = [
            (1, Messages { relay: false }),
            (1, Messages { relay: true }),
            (1, Acknowledged { relay: false, ordered }),
            (4, Acknowledged { relay: true, ordered }),
            (1, CausalMessages),
            (1, LatestValues),
            (1, Casts),
            (1, Calls),
            (1, FunctionCalls),
            (1, Streams),
            (1, Monitors),
            (2, PoolCalls),
            (3, KeyedCalls),
            (1, Leases),
            (3, Broadcasts),
            (7, Publications),
            (1, GroupMessages),
            (8, Subscriptions),
            (1, ClusterNames),
            (9, Presences),
            (1, Roster),
        ];
        let choices = weighted.into_iter().flat_map(|(weight, it)| std::iter::repeat_n(it, weight));
        self.pick(&Vec::from_iter(choices))
    }

    fn fault(&mut self, scene: &Scene) -> Fault {
        use FaultKind::{Cut, Kill, Pause, PowerLoss, Reset, Restart, Unsubscribe};
        let (at, machine) = self.aim(scene);
        let other = (machine + 1 + self.below(scene.nodes() - 1)) % scene.nodes();
        let other = self.chance(30).then_some(other);
        let kinds = [Pause, Reset(other), Reset(other), Cut(other)];
        let kind = match self.chance(65) {
            true => self.pick(&kinds),
            false => self.pick(&[PowerLoss, Kill, Restart, Restart, Unsubscribe]),
        };
        let span = self.between(200 * MILLISECOND, if kind == PowerLoss { 20 } else { 4 } * SECOND);
        Fault { at: at.max(scene.starts[machine] + MILLISECOND), machine, kind, span }
    }

    /// Returns a moment at which an item of a load is in flight, and a machine that may be on its way.
    fn aim(&mut self, scene: &Scene) -> (Duration, usize) {
        let load = &scene.loads[self.below(scene.loads.len())];
        let sender = self.pick(&load.senders);
        // A node that starts needs a few round trips to connect.
        let after_start = scene.starts[sender] + self.up_to(10 * scene.latency);
        let in_burst = load.burst > 0 && self.chance(60);
        let offset = if in_burst { Duration::ZERO } else { self.up_to(load.span()) };
        let sent = load.begins.unwrap_or(after_start) + offset;
        let receiver = self.pick(&load.receivers);
        let contact = self.below(scene.contacts);
        let any = self.below(scene.nodes());
        (
            sent + self.up_to(scene.latency * 3 / 2),
            self.pick(&[sender, sender, receiver, contact, any]),
        )
    }

    /// Keeps each fault about as far from the beginning of its load as it was.
    fn shift(&mut self, scene: &mut Scene) {
        scene.latency = scene.latency * 9 / 10 + self.up_to(scene.latency / 5);
        let delay = self.up_to(SECOND);
        let jitter = scene.latency / 4;
        let begins = scene.loads.iter_mut().filter_map(|load| load.begins.as_mut());
        let faults = scene.faults.iter_mut().map(|fault| &mut fault.at);
        for time in scene.starts.iter_mut().chain(begins).chain(faults) {
            *time += self.up_to(jitter) + if *time >= SETTLED { delay } else { Duration::ZERO };
        }
        for fault in &mut scene.faults {
            fault.span = fault.span * 9 / 10 + self.up_to(fault.span / 5);
        }
    }

    fn machines(&mut self, mut from: Vec<usize>, count: usize) -> Vec<usize> {
        (0..count).map(|_| from.swap_remove(self.below(from.len()))).collect()
    }

    /// Each doubling within the range is equally likely.
    fn between(&mut self, min: Duration, max: Duration) -> Duration {
        loop {
            let floor = min * (1 << self.below(8));
            let time = floor + self.up_to(floor);
            if time <= max {
                return time;
            }
        }
    }

    fn up_to(&mut self, max: Duration) -> Duration {
        max * self.below(1_001) as u32 / 1_000
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())]
    }

    fn chance(&mut self, percent: usize) -> bool {
        self.below(100) < percent
    }

    fn below(&mut self, bound: usize) -> usize {
        (self.0.next_u64() % bound as u64) as usize
    }
}

/// How many items each sender of a load may send.
fn max_count(scene: &Scene, load: &Load) -> u32 {
    let senders = load.senders.len();
    let copies = senders * if load.traffic.is_for_all() { load.receivers.len() } else { 1 };
    let on_limit = |it: Limit| it.bytes_per_second as usize * MAX_SECONDS / senders;
    let max_bytes = scene.limit.map_or(usize::MAX, on_limit).min(MAX_BYTES / copies);
    let mut count = (MAX_DELIVERIES / copies).min(max_bytes / (load.size + 50));
    if load.traffic.awaits_reply() {
        let turns = (MAX_SECONDS as u32 * SECOND).div_duration_f64(4 * scene.latency);
        count = count.min(turns as usize * load.concurrency as usize);
    }
    count.max(1) as u32
}
