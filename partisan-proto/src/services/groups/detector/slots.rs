//! Time slots. Servers that suspect the same node act in different slots, so that usually only the
//! first has to broadcast.

use super::Context;
use crate::services::groups::exchange::rank;
use crate::types::{Duration, NodeId};

/// The length of a time slot.
pub(super) const SLOT: Duration = Duration::from_millis(50);
/// The number of the last time slot.
const MAX_SLOT: u32 = 32;

/// How long this server lets others act first, if up to `servers` suspect the same node.
pub(super) fn stagger(cx: &Context<'_>, node: NodeId, servers: usize) -> Duration {
    // A slot lasts at least one hop, which is a quarter of the timeout of an exchange.
    let slot = cx.rtt.exchange(4 * SLOT) / 4;
    slot * time_slot(rank(cx.me, node), servers)
}

/// Maps a server's pseudorandom rank to its time slot. The number of servers per slot doubles every
/// four slots, so the earliest server is usually alone in its slot, whatever the size of the
/// cluster.
fn time_slot(rank: u64, peers: usize) -> u32 {
    let quarters = 4 + (rank >> 32) % (4 * peers.clamp(8, 1 << 12) as u64);
    // `log2(x^4)` grows by four when `x` doubles. Subtracting `log2(4^4)` makes the first slot 0.
    (quarters.pow(4).ilog2() - 8).min(MAX_SLOT)
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::*;

    #[test]
    fn few_servers_get_the_earliest_time_slot_however_many_detect_a_failure() {
        for peers in [5, 30, 1_000] {
            let node = |number: u64| NodeId::from_u64(number.wrapping_mul(0x9e37_79b9_7f4a_7c15));
            let firsts = (0..20).map(|dead| {
                let time_slot = |me| time_slot(rank(node(100 + me), node(dead)), peers);
                let turns: Vec<_> = (0..peers as u64).map(time_slot).collect();
                turns.iter().filter(|time_slot| Some(*time_slot) == turns.iter().min()).count()
            });
            // Over 20 failures, on average at most 1.5 servers share the earliest slot.
            assert!(firsts.sum::<usize>() <= 30, "{peers}");
        }
    }
}
