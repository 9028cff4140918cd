//! The scenes in which nodes fetch backlogs of broadcasts. The other scenes have too few bytes, and their faults
//! are too short to end a session.

use std::time::Duration;

use super::{Dice, MILLISECOND, SETTLED};
use crate::common::{Overlay, SECOND};
use crate::scene::{Fault, FaultKind, Load, Scene, Sites, Traffic};

/// By then the two sides of a partition have closed their sessions.
const DETECTED: Duration = Duration::from_secs(20);
/// The time in which a backlog is sent.
const SENDING: Duration = Duration::from_secs(8);

impl Dice {
    /// One node or half of them miss a backlog. A light load goes on after the partition has healed.
    pub(super) fn healed_partition(&mut self) -> Scene {
        let nodes = 4 + self.below(7);
        let overlay = self.pick(&[Overlay::Mesh, Overlay::Mesh, Overlay::HyParView]);
        let mut scene = plain(overlay, nodes);
        let first_far = self.pick(&[nodes - 1, nodes / 2]);
        let (bytes, size) = if self.chance(50) {
            scene.uplink = Some(12_500_000);
            (self.pick(&[2_000_000, 12_000_000]), self.pick(&[10_000, 50_000, 1_000_000]))
        } else {
            let bytes_per_second = self.pick(&[125_000, 400_000, 1_250_000]);
            scene.sites = Some(Sites { first_far, bytes_per_second });
            scene.latency = self.between(10 * MILLISECOND, 75 * MILLISECOND);
            (2 * bytes_per_second as usize, self.pick(&[1_000, 8_000, 50_000]))
        };

        let senders = self.pick(&[1, 2, first_far]);
        let count = (bytes / size / senders).clamp(1, 500) as u32;
        let begins = SETTLED + DETECTED;
        scene.loads.push(Load {
            senders: Vec::from_iter(0..senders),
            size,
            ..steady(&scene, Traffic::Broadcasts, begins, SENDING, count)
        });

        // `shift` changes the span by a tenth.
        let span = (DETECTED + SENDING) * 5 / 4;
        scene.faults.push(Fault { at: SETTLED, machine: first_far, kind: FaultKind::Split, span });

        // It begins when the sessions are back, or also runs during the repair, which then hides its delay.
        let traffic =
            self.pick(&[Traffic::Broadcasts, Traffic::Broadcasts, Traffic::FunctionCalls]);
        let begins = SETTLED + span + self.pick(&[0, 8, 12]) * SECOND;
        scene.loads.push(steady(&scene, traffic, begins, 20 * SECOND, 200));
        scene
    }

    /// The clients of a star restart in turn, for several times as long as a backlog is cached.
    pub(super) fn steady_joins(&mut self) -> Scene {
        const CLIENTS: usize = 4;

        let mut scene = plain(Overlay::Star, 2 + CLIENTS);
        let cache_age = self.pick(&[8, 12]) * SECOND;
        scene.cache_age = Some(cache_age);
        let count = self.pick(&[20, 100]);
        scene.loads.push(Load {
            receivers: vec![0, 1],
            size: self.pick(&[4_000, 16_000]),
            ..steady(&scene, Traffic::Broadcasts, SETTLED, 2 * SECOND, count)
        });

        let restart = |turn: usize| Fault {
            at: SETTLED + SECOND * turn as u32,
            machine: scene.contacts + turn % CLIENTS,
            kind: FaultKind::Restart,
            span: SECOND / 2,
        };
        scene.faults = Vec::from_iter((0..5 * cache_age.as_secs() as usize).map(restart));
        scene
    }
}

/// A cluster on a LAN, without loads and faults.
fn plain(overlay: Overlay, nodes: usize) -> Scene {
    Scene {
        overlay,
        is_ring: false,
        contacts: 2,
        has_sessions_on_demand: overlay != Overlay::Mesh,
        starts: Vec::from_iter((0..nodes as u32).map(|it| 20 * MILLISECOND * it)),
        latency: MILLISECOND,
        limit: None,
        sites: None,
        uplink: None,
        cache_age: None,
        loads: Vec::new(),
        faults: Vec::new(),
    }
}

/// The first machine sends small items to all, evenly within a span.
fn steady(scene: &Scene, traffic: Traffic, begins: Duration, span: Duration, count: u32) -> Load {
    Load {
        traffic,
        senders: vec![0],
        receivers: Vec::from_iter(0..scene.nodes()),
        begins: Some(begins),
        burst: 0,
        steady: count,
        size: 200,
        interval: span / count,
        concurrency: 1_000,
    }
}
