//! Channels with several connections.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use partisan_proto::types::ConnectionId;
use partisan_proto::wire::Frame;
use partisan_proto::{Answer, ChannelId};
use partisan_sim::Verdict;
use partisan_tests::{Cluster, Simulated, simulated, with_channels};

on_both! {
    two_connections: 8;
    four_connections: 8;
    sixteen_connections: 4;
}

fn two_connections(cluster: &mut impl Cluster) {
    connections(cluster, 2);
}

fn four_connections(cluster: &mut impl Cluster) {
    connections(cluster, 4);
}

fn sixteen_connections(cluster: &mut impl Cluster) {
    connections(cluster, 16);
}

/// Checks that every pair of three nodes has `lanes` connections on `default`, and can send.
fn connections(cluster: &mut impl Cluster, lanes: u8) {
    cluster.form(3, &with_channels(&[("default", lanes)]));
    for (node, other) in [(0, 1), (1, 0), (1, 2), (2, 1), (2, 0), (0, 2)] {
        let found = cluster.lanes(node, other, ChannelId::DEFAULT);
        assert_eq!(found, usize::from(lanes));
    }

    for _ in 0..3 {
        cluster.exchange(&[0, 1, 2], (ChannelId::DEFAULT, None));
    }
}

/// The connections that carried the messages of each ordering key, named by a message's first word.
type ConnectionsByKey = BTreeMap<String, BTreeSet<ConnectionId>>;

/// Records the connection of each message to the inbox.
pub(crate) fn record(cluster: &mut Simulated) -> Rc<RefCell<ConnectionsByKey>> {
    let by_key: Rc<RefCell<ConnectionsByKey>> = Rc::default();
    let record = Rc::clone(&by_key);
    cluster.world.rule(move |frame| {
        if let Frame::App { payload, .. } = frame.frame {
            let text = String::from_utf8_lossy(payload);
            let key = text.split(' ').next().unwrap_or_default().to_owned();
            let mut record = record.borrow_mut();
            record.entry(key).or_default().insert(frame.connection);
        }
        Verdict::Pass
    });
    by_key
}

/// Each ordering key uses one connection. All keys together use all connections, and so do messages
/// without a key.
#[test]
fn partition_key_affinity() {
    simulated(0..8, |cluster: &mut Simulated| {
        cluster.form(2, &with_channels(&[("default", 4)]));
        let by_key = record(cluster);

        for _ in 0..10 {
            let asked = cluster.send(0, 1, (ChannelId::DEFAULT, None), "any");
            assert_eq!(cluster.wait_for_answer(asked), Ok(Answer::Done));
        }
        for number in 0..10 {
            for key in 0..64 {
                let text = format!("key{key} {number}");
                let asked = cluster.send(0, 1, (ChannelId::DEFAULT, Some(key)), &text);
                assert_eq!(cluster.wait_for_answer(asked), Ok(Answer::Done));
            }
        }

        // 10 messages without an ordering key, and 10 for each of the 64 keys.
        cluster.wait("all messages", |cluster| cluster.deliveries(1).len() == 650);
        let mut by_key = by_key.borrow().clone();
        assert_eq!(by_key.remove("any").unwrap().len(), 4);
        assert_eq!(by_key.len(), 64);
        assert!(by_key.values().all(|connections| connections.len() == 1));
        let used = BTreeSet::from_iter(by_key.into_values().flatten());
        assert_eq!(used.len(), 4);
    });
}
