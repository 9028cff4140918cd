//! A node that is restored to an earlier state, as a virtual machine is from a snapshot.

use core::time::Duration;

use super::net::{Net, handler, ms};
use crate::interface::Notification;

/// Three nodes, of which the first has sent some broadcasts. This is the state of the snapshot.
fn cluster_at_snapshot() -> Net {
    let mut net = Net::new(3);
    net.connect_all(&[(0, 1), (1, 2), (0, 2)]);
    (0..3).for_each(|_| _ = net.broadcast(0));
    net.advance(Duration::from_secs(1));
    net
}

fn reached(net: &Net, text: &[u8]) -> [bool; 2] {
    let has = |node: usize| {
        net.peers[node].delivered.iter().any(|(_, message)| message.payload[..] == *text)
    };
    [has(1), has(2)]
}

#[test]
fn broadcasts_reach_all_nodes_after_their_sender_was_restored() {
    for rolled_back in [0, 1, 30] {
        // After a second, the other nodes still cache the messages that the restore has rolled
        // back. After an hour, they remember only the sequence numbers.
        for later in [Duration::from_secs(1), Duration::from_secs(3_600)] {
            for settled in [ms(0), ms(500)] {
                let mut net = cluster_at_snapshot();
                for _ in 0..rolled_back {
                    net.broadcast(0);
                    net.advance(ms(100));
                }
                net.advance(later);

                // Node 0 is replaced by its twin from a replay of the same events.
                let mut snapshot = cluster_at_snapshot();
                net.nodes[0] = snapshot.nodes.swap_remove(0);
                net.peers[0] = snapshot.peers.swap_remove(0);
                net.disconnect(0, 1);
                net.disconnect(0, 2);
                net.advance(ms(100));
                net.connect(0, 1);
                net.connect(0, 2);
                net.advance(settled);

                for text in [b"one", b"two"] {
                    net.try_broadcast(0, handler("default"), text).unwrap();
                }
                net.advance(Duration::from_secs(600));

                let case = (rolled_back, later, settled);
                assert_eq!(
                    [reached(&net, b"one"), reached(&net, b"two")],
                    [[true; 2]; 2],
                    "{case:?}"
                );
                let missed =
                    |note: &&Notification| matches!(note, Notification::BroadcastsMissed { .. });
                for peer in &net.peers {
                    assert_eq!(peer.notifications.iter().find(missed), None, "{case:?}");
                }
            }
        }
    }
}

/// A peer that reports a huge sequence number must not exhaust this node's counter.
#[test]
fn impossible_sequence_numbers_are_ignored() {
    use crate::types::Bounded;
    use crate::wire::{Holdings, PlumtreeMessage, Range};
    let mut net = cluster_at_snapshot();
    let origin = net.instance(0);
    let from = net.instance(1);

    for last in [u64::MAX, u64::MAX - 1] {
        let ranges = Bounded::from_first([Range { origin, first: 1, last }]);
        let holdings = PlumtreeMessage::Holdings(Holdings { answer: false, ranges });
        net.run(0, |broadcasts, cx| broadcasts.receive(cx, from, holdings));
    }

    // The setup has used the numbers 1 to 3.
    assert_eq!(net.broadcast(0).sequence, 4);
}
