//! Peers that do not belong to the cluster. Each attempt ends in a typed error, is counted, and
//! does not affect other nodes.

use partisan_proto::config::Secret;
use partisan_proto::types::{ClusterName, JoinError, Refusal};
use partisan_proto::{ChannelId, CommandError, Config, Notification};
use partisan_tests::{Cluster, LONG_TIMEOUT, Tcp, over_tcp};

on_both! {
    another_cluster_name_is_refused: 8;
    a_wrong_secret_is_refused: 8;
    a_missing_secret_is_refused: 8;
    an_unexpected_secret_is_refused: 8;
    the_same_secret_is_accepted: 8;
}

fn with_secret(secret: Option<&str>) -> Config {
    Config { secret: secret.map(|text| Secret(text.into())), ..Config::default() }
}

const SECRET: Option<&str> = Some("the secret of the cluster");

fn another_cluster_name_is_refused(cluster: &mut impl Cluster) {
    let outsider = Config { cluster: ClusterName::new("elsewhere").unwrap(), ..Config::default() };
    assert_refused(cluster, &Config::default(), outsider, Refusal::Cluster);
}

fn a_wrong_secret_is_refused(cluster: &mut impl Cluster) {
    let outsider = with_secret(Some("the secret of the clusteR"));
    assert_refused(cluster, &with_secret(SECRET), outsider, Refusal::Secret);
}

/// A node without a secret cannot encrypt, which its hello shows before any proof.
const fn refusal_without_a_secret<C: Cluster>() -> Refusal {
    if C::ENCRYPTS { Refusal::Unencrypted } else { Refusal::Secret }
}

fn a_missing_secret_is_refused<C: Cluster>(cluster: &mut C) {
    assert_refused(
        cluster,
        &with_secret(SECRET),
        with_secret(None),
        refusal_without_a_secret::<C>(),
    );
}

fn an_unexpected_secret_is_refused<C: Cluster>(cluster: &mut C) {
    assert_refused(
        cluster,
        &with_secret(None),
        with_secret(SECRET),
        refusal_without_a_secret::<C>(),
    );
}

fn the_same_secret_is_accepted(cluster: &mut impl Cluster) {
    cluster.form(3, &with_secret(SECRET));
    cluster.exchange(&[0, 1, 2], (ChannelId::DEFAULT, None));
}

/// Checks that an outsider with the configuration `theirs` and a member cannot join each other, and
/// that the attempts do not affect the cluster.
fn assert_refused(cluster: &mut impl Cluster, ours: &Config, theirs: Config, refusal: Refusal) {
    cluster.form(2, ours);
    let outsider = cluster.add(theirs);
    let before = (cluster.counters(0).sessions, cluster.counters(1).sessions);
    let joins = [(outsider, 0), (1, outsider)];
    let pending = joins.map(|(node, other)| cluster.sync_join(node, other, LONG_TIMEOUT));
    for (node, _) in joins {
        cluster.wait_for_failed_dial(node);
    }

    cluster.skip(LONG_TIMEOUT);
    for asked in pending {
        let last = Some(JoinError::Refused(refusal));
        let answer = cluster.wait_for_answer(asked);
        assert_eq!(answer, Err(CommandError::JoinTimeout { last }));
    }

    let refusals = |node| {
        let counters = cluster.counters(node);
        counters.refused + counters.refused_by_peer
    };
    assert!(refusals(0) > 0 && refusals(1) > 0 && refusals(outsider) > 1);
    assert_eq!((cluster.counters(0).sessions, cluster.counters(1).sessions), before);
    assert!(cluster.is_mesh(&[0, 1]) && cluster.is_mesh(&[outsider]));
    cluster.exchange(&[0, 1], (ChannelId::DEFAULT, None));
}

/// Another node starts with the name of a member and joins the cluster. The older one is notified
/// of the duplicate and yields. The cluster knows one node of this name, and other nodes are not
/// affected.
#[test]
fn a_duplicate_name_alive_elsewhere() {
    over_tcp(|cluster: &mut Tcp| {
        cluster.form(3, &Config::default());
        let duplicate = cluster.add_named("n2@127.0.0.1", Config::default());
        cluster.join(duplicate, 0);

        let is_duplicate_name =
            |note: &Notification| matches!(note, Notification::DuplicateName { .. });
        cluster.wait("the notification of the duplicate", |cluster| {
            [2, duplicate]
                .iter()
                .any(|node| cluster.notifications(*node).iter().any(is_duplicate_name))
        });

        cluster.exchange(&[0, 1], (ChannelId::DEFAULT, None));
        for node in [0, 1] {
            assert_eq!(cluster.members(node).len(), 3, "one node with the name, on node {node}");
        }
    });
}
