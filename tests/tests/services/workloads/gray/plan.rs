//! The named plans: one for each kind of lasting fault on a link and on a host.

use partisan_sim::services::LastingFault::{
    self, Cut, CutOneWay, Flapping, Jitter, Resets, Trickle,
};

use super::Fault::{self, Host, Link, PowerLoss};
use crate::plans::Named;
use crate::plans::Tier::{Long, Nightly, Quick};
use crate::support::ms;

const JITTER: LastingFault = Jitter(ms(3_000));
const TRICKLE: LastingFault = Trickle(2_000);
const RESETS: LastingFault = Resets(ms(200));
const FLAPPING: LastingFault = Flapping { down: ms(9_000), up: ms(5_000) };

pub(super) const PLANS: &[Named<Fault>] = &[
    Named::new("power loss", Quick, &[0], |_| PowerLoss),
    Named::new("link, cut", Long, &[1], |_| Link(Cut)),
    Named::new("link, cut one way", Long, &[2], |_| Link(CutOneWay)),
    Named::new("link, jitter", Long, &[3], |_| Link(JITTER)),
    Named::new("link, trickle", Nightly, &[4], |_| Link(TRICKLE)),
    Named::new("link, resets", Nightly, &[5], |_| Link(RESETS)),
    Named::new("link, flapping", Nightly, &[6], |_| Link(FLAPPING)),
    Named::new("host, cut", Nightly, &[7], |_| Host(Cut)),
    Named::new("host, cut one way", Long, &[8], |_| Host(CutOneWay)),
    Named::new("host, jitter", Nightly, &[9], |_| Host(JITTER)),
    Named::new("host, trickle", Nightly, &[10], |_| Host(TRICKLE)),
    Named::new("host, resets", Nightly, &[11], |_| Host(RESETS)),
    Named::new("host, flapping", Long, &[12], |_| Host(FLAPPING)),
];

/// Consecutive seeds take the plans in turn.
pub(super) fn draw(seed: u64) -> Fault {
    (PLANS[seed as usize % PLANS.len()].plan)(seed)
}

#[test]
fn each_typical_fault_has_a_plan_for_a_link_and_for_a_host() {
    let planned = Vec::from_iter((0..PLANS.len() as u64).map(draw));
    for fault in LastingFault::TYPICAL.iter().flat_map(|it| [Link(*it), Host(*it)]) {
        assert!(planned.contains(&fault), "{fault:?}");
    }
}
