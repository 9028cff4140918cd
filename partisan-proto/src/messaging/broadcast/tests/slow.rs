//! Slow and saturated paths: other nodes do not wait for a slow node, and do not add to its load.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::config;
use super::net::{Net, Peer, handler, ms};
use crate::config::Config;
use crate::interface::Notification;
use crate::types::{Bounded, Duration};
use crate::wire::{ControlMessage, FlowStatus, Frame, Graft, PlumtreeMessage, StatusKind, TreeId};

/// The two links on which node 3 can get the messages of node 0.
const LAST_HOPS: [(usize, usize); 2] = [(1, 3), (2, 3)];

/// Four nodes. The last one has two paths to the first, and the tree uses one of them.
pub(super) fn diamond(config: Config) -> Net {
    let mut net = Net::with(4, config);
    net.connect_all(&[(0, 1), (0, 2)]);
    net.connect_all(&LAST_HOPS);
    net.broadcast(0);
    net.advance(Duration::from_secs(3));
    net
}

/// On a slow path, replies to GRAFTs take longer than the measured round trip. A node that retries
/// with the next neighbor too soon gets duplicates, which slow the path further.
#[test]
fn the_graft_timeout_adapts_to_slow_replies() {
    let mut net = diamond(Config::default());
    LAST_HOPS.iter().for_each(|(from, to)| net.slow_down(*from, *to, ms(800)));
    let duplicates = |net: &Net| net.peers[3].broadcasts.counters().duplicates;

    // The total of node 3's duplicates after each round.
    let mut after = Vec::new();
    for _ in 0..20 {
        LAST_HOPS.iter().for_each(|(from, to)| net.congest(*from, *to, true));
        let id = net.broadcast(0);
        net.advance(ms(100));
        LAST_HOPS.iter().for_each(|(from, to)| net.congest(*from, *to, false));
        net.advance(Duration::from_secs(20));
        assert_eq!(net.receivers(id), net.all());
        after.push(duplicates(&net));
    }

    assert!(after[2] > 0, "the first waits are too short: {after:?}");
    assert_eq!(after[19], after[4], "later waits are long enough: {after:?}");
}

/// Keeping both paths would deliver every message twice, and a heartbeat must not bring the congested
/// one back.
#[test]
fn an_uncongested_path_replaces_a_congested_one() {
    let mut net = diamond(Config::default());
    let parent = net.number(net.peers[3].engine().trees.shared().parent().unwrap());
    let send = |net: &mut Net| net.try_broadcast(0, handler("default"), &[7; 5_000]).unwrap();
    let duplicates = net.peers[3].broadcasts.counters().duplicates;

    let mut ids = Vec::new();
    // 15 s in ticks of 50 ms. Only the first second of congestion may delay messages.
    for tick in 0..15 * 20 {
        if tick == 10 {
            net.congest(parent, 3, true);
        }
        ids.push(send(&mut net));
        net.advance(ms(50));
        let has_arrived = net.peers[3].has(ids[tick]);
        assert!(has_arrived || (10..30).contains(&tick), "{tick} arrives without a request");
    }

    net.congest(parent, 3, false);
    net.advance(Duration::from_secs(20));

    assert!(ids.iter().all(|id| net.receivers(*id) == net.all()));
    let counters = net.peers[3].broadcasts.counters();
    assert_eq!(
        (counters.duplicates - duplicates, net.peers[parent].broadcasts.counters().skipped),
        (0, 0)
    );
}

/// Nothing is queued for the slow node, and it answers polls. Only the pinned messages show its backlog.
#[test]
fn a_node_that_lacks_the_whole_window_of_a_quiet_origin_is_skipped() {
    let mut net = diamond(Config::default());
    net.filter = Box::new(|from, to, frame| match frame {
        Frame::Broadcast(_) => to != 3,
        Frame::Control(ControlMessage::Plumtree(PlumtreeMessage::Graft(_))) => from != 3,
        Frame::Control(message) => {
            let status = message.clone().into_custom::<FlowStatus>();
            !status.is_ok_and(|it| matches!(it.kind, StatusKind::Request(_)))
        }
        _ => true,
    });

    let mut ids = Vec::new();
    for second in 0..150 {
        ids.push(net.try_broadcast(0, handler("default"), &[7; 10_000]).unwrap());
        net.advance(Duration::from_secs(1));
        let due = ids[..ids.len().saturating_sub(5)].last();
        assert!(due.is_none_or(|id| net.peers[1].has(*id) && net.peers[2].has(*id)), "{second}");
    }

    let skips = |node: usize| net.peers[node].broadcasts.counters().skipped;
    assert_eq!([0, 1, 2].map(skips), [0, 1, 1]);
}

/// The supplier's first reply takes many round trips. Asking the parent meanwhile would queue the
/// messages behind its congestion.
#[test]
fn a_supplier_is_chosen_before_the_first_message_and_gets_time_to_reply() {
    let mut net = diamond(Config::default());
    let parent = net.number(net.peers[3].engine().trees.shared().parent().unwrap());
    // The neighbors of node 3 are the nodes 1 and 2.
    let other = 3 - parent;
    net.congest(parent, 3, true);
    net.congest(other, 3, true);

    let send = |_| net.try_broadcast(0, handler("default"), &[7; 20_000]).unwrap();
    let ids = Vec::from_iter((0..30).map(send));
    let supplier =
        |net: &Net| net.peers[3].engine().flow.windows().supplier(ids[0].origin).map(|it| it.node);
    for _ in 0..100 {
        if supplier(&net).is_none() {
            net.advance(ms(10));
        }
    }
    net.advance(ms(300));
    assert_eq!(supplier(&net), Some(net.id(other)));

    net.congest(other, 3, false);
    // The fetch window needs four flights.
    net.advance(7 * net.delay);
    assert!(ids.iter().all(|id| net.peers[3].has(*id)));
}

/// If a graft and a prune cross, one end is eager and the other lazy. The next duplicate must
/// correct this, because the next heartbeat may be far away.
#[test]
fn a_graft_that_crossed_a_prune_is_pruned_after_a_duplicate() {
    let mut net = diamond(Config::default());
    // Whichever of the nodes 1 and 2 is not the parent of node 3.
    let other = 3 - net.number(net.peers[3].engine().trees.shared().parent().unwrap());
    let graft = Graft { tree: Some(TreeId::Shared), wanted: Bounded::new() };
    net.forge(3, other, PlumtreeMessage::Graft(graft.into()));
    let is_eager = |net: &Net| net.peers[other].engine().trees.shared().is_eager(net.id(3));
    assert!(is_eager(&net));

    let before = net.counters().duplicates;
    for _ in 0..3 {
        net.broadcast(0);
        net.advance(ms(200));
        assert!(!is_eager(&net));
    }
    assert_eq!(net.counters().duplicates, before + 1);
}

#[test]
fn more_messages_than_max_missing_are_requested_in_turns() {
    let tight = config(|broadcast| {
        broadcast.graft_timeout = Duration::from_secs(2);
        broadcast.max_missing = 16;
        broadcast.exchange.enabled = false;
    });
    let mut net = diamond(tight);
    let parent = net.number(net.peers[3].engine().trees.shared().parent().unwrap());
    net.slow_down(parent, 3, Duration::from_secs(20));

    let mut ids = Vec::new();
    for _ in 0..60 {
        ids.push(net.broadcast(0));
        net.advance(ms(20));
    }
    net.advance(Duration::from_secs(3));

    let lost: Vec<_> = ids.iter().filter(|id| net.receivers(**id) != net.all()).collect();
    assert!(lost.is_empty(), "{lost:?}");
}

#[test]
fn a_node_that_receives_too_slowly_is_notified_of_its_losses() {
    let mut net = diamond(config(|broadcast| broadcast.cache.messages = 4));
    LAST_HOPS.iter().for_each(|(from, to)| net.congest(*from, *to, true));

    let ids: Vec<_> = (0..10).map(|_| net.broadcast(0)).collect();
    // A neighbor skips it once a request has stayed there for two seconds, which takes several turns.
    net.advance(Duration::from_secs(60));

    LAST_HOPS.iter().for_each(|(from, to)| net.congest(*from, *to, false));
    net.advance(Duration::from_secs(300));

    // The caches hold only the last four messages.
    let (lost, kept) = ids.split_at(6);
    assert!(lost.iter().all(|id| net.receivers(*id) == [0, 1, 2]));
    assert!(kept.iter().all(|id| net.receivers(*id) == net.all()));

    let missed = |peer: &Peer| {
        let missed = peer.notifications.iter().map(|notification| match notification {
            Notification::BroadcastsMissed { origin, count } if *origin == ids[0].origin => *count,
            _ => 0,
        });
        missed.sum::<u64>()
    };
    assert_eq!(net.peers.iter().map(missed).collect::<Vec<_>>(), [0, 0, 0, 6]);
    assert_eq!(net.missed(3), 6);
}

/// Node 3 requests a large message, and the frame with it does not arrive.
#[test]
fn a_large_message_in_transit_is_requested_again_only_after_a_lost_lane_or_a_long_wait() {
    for (loses_lane, within) in [(true, 6), (false, 21)] {
        let mut net = diamond(Config::default());
        LAST_HOPS.iter().for_each(|(from, to)| net.congest(*from, *to, true));
        let id = net.try_broadcast(0, handler("default"), &[7; 100_000]).unwrap();
        net.advance(ms(30));
        LAST_HOPS.iter().for_each(|(from, to)| net.congest(*from, *to, false));

        for _ in 0..2_000 {
            net.advance(ms(5));
            net.in_flight.retain(|sent| !matches!(sent.frame, Frame::Broadcast(_)));
        }
        assert_eq!(net.peers[3].broadcasts.counters().grafts, 1);

        if loses_lane {
            LAST_HOPS.iter().for_each(|(from, to)| net.lose_lane(*from, *to));
        }
        net.advance(Duration::from_secs(within));
        assert_eq!(net.receivers(id), net.all());
    }
}
