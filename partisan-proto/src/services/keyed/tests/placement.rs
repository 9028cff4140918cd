//! Tests of the assignment of shards to hosts, and of the router of a host.

use super::*;
use crate::services::keyed::placement::AGREEMENT_TIMEOUT;
use crate::services::keyed::router::MAX_DRAINS;
use crate::services::keyed::shares::{Shares, score};
use crate::services::leases::{LEASE_SERVER, LeaseReply};
use crate::types::{Channels, Instance, NodeName, NodeSpec};

fn owners(hosts: impl Iterator<Item = Presence>) -> Vec<ProcessId> {
    let mut shares = Shares::default();
    shares.update(hosts);
    (0..=ShardId::MAX).filter_map(|shard| shares.owner(shard)).collect()
}

/// Replies to the router's pending health check of its lease server.
fn answer_check(solo: &mut Solo<KeyRouter>, reply: &LeaseReply) {
    let is_check = |to: &Target| matches!(to, Target::Name(_, it) if it.as_str() == LEASE_SERVER);
    let (number, ..) = calls(solo).into_iter().find(|(_, to, _)| is_check(to)).expect("a check");
    solo.signal(Signal::Answer { number, result: Ok(write_whole(reply).unwrap()) });
    solo.run();
}

/// The router of a host that is connected to these peers.
fn hosting(peers: impl IntoIterator<Item = Presence>) -> Solo<KeyRouter> {
    let mut solo = Solo::start(KeyRouter::new(options(), |it| ServerProcess::new(Echo(it))));
    answer_check(&mut solo, &LeaseReply::Free);
    for peer in peers {
        let spec = NodeSpec::new(NodeName::new("b").unwrap(), vec![], &Channels::default(), vec![]);
        let instance = Instance { node: peer.router.node, incarnation: Incarnation(1) };
        solo.signal(Signal::NodeUp { instance, spec: spec.unwrap().into() });
        solo.request(Question::Tell(peer).write());
    }
    solo.run();
    solo
}

fn find(solo: &mut Solo<KeyRouter>, shard: ShardId) -> Found {
    let request = solo.request(Question::Find(shard).write());
    reply(solo, request).unwrap()
}

#[test]
fn shares_are_even_and_the_mean_join_moves_less_than_twice_its_share() {
    let mut before = owners((1..=3).map(|it| host(mix(it))));
    let mut ratios = 0.0;
    for hosts in 4..=100 {
        let after = owners((1..=hosts as u64).map(|it| host(mix(it))));
        let share = |owner| after.iter().filter(|other| *other == owner).count();
        assert_eq!(after.len(), SHARDS);
        assert!(after.iter().map(share).max() <= Some(SHARDS.div_ceil(hosts) + 1), "{hosts}");
        let moved = before.iter().zip(&after).filter(|(old, new)| old != new).count();
        ratios += (moved * hosts) as f64 / SHARDS as f64;
        before = after;
    }

    // The mean over the 97 joins of the shards moved, relative to the new host's fair share.
    assert!(ratios / 97.0 < 2.0, "{}", ratios / 97.0);
}

/// All nodes must compute the same owners, so a checksum pins the assignment across releases.
#[test]
fn the_owners_follow_from_the_hosts_alone() {
    let found = owners((1..=30).map(host));
    assert_eq!(found, owners((1..=30).rev().map(host)));
    assert_eq!(
        found.iter().fold(0, |sum, owner| mix(sum ^ owner.node.as_u64())),
        14_937_519_790_334_850_984
    );

    // Routers in other roles own no shard.
    let others =
        [Role::CutOff, Role::Client, Role::Leaving].map(|role| Presence { role, ..host(31) });
    assert_eq!(owners((1..=30).map(host).chain(others)), found);
    assert_eq!(owners(others.into_iter()), []);
}

/// A caller that knows other hosts may ask one that does not own the shard.
#[test]
fn a_lookup_is_forwarded_only_to_a_lower_score_and_a_persistent_one_gets_the_shard() {
    let compare_owner_score = |owners: &[ProcessId], shard: ShardId| {
        score(owners[usize::from(shard)], shard).cmp(&score(process(1, 1), shard))
    };
    // Find a cluster size at which some shard's owner has a lower score than this host (node 1).
    let mut cases = (3..40).map(|last| (last, owners((1..=last).map(host))));
    let (last, owners, forwarded) = cases
        .find_map(|(last, owners)| {
            let shard = (0..=ShardId::MAX).find(|it| compare_owner_score(&owners, *it).is_lt())?;
            Some((last, owners, shard))
        })
        .unwrap();
    let mut solo = hosting((2..=last).map(host));
    assert_eq!(find(&mut solo, forwarded), Ok(owners[usize::from(forwarded)]));

    // A lookup for an owner with a higher score is refused, until lookups have kept arriving for
    // `AGREEMENT_TIMEOUT`. The first, longer delay restarts that time.
    let refused = (0..=ShardId::MAX).find(|it| compare_owner_score(&owners, *it).is_gt()).unwrap();
    for delay in [AGREEMENT_TIMEOUT + SECOND, AGREEMENT_TIMEOUT / 2, AGREEMENT_TIMEOUT / 2] {
        assert_eq!(find(&mut solo, refused), Err(KeyedError::NotRunning));
        solo.advance(delay);
    }
    assert_eq!(find(&mut solo, refused).map(|shard| shard.node), Ok(NodeId::from_u64(1)));
}

#[test]
fn a_host_whose_lease_server_begins_to_refuse_stops_within_a_second_and_says_why() {
    let voter = NodeId::from_u64(9);

    // The last column is how many checks must fail. They come after 800 ms and 200 ms more.
    for (refusal, cause, checks) in [
        (LeaseReply::OtherOptions(voter), KeyedError::OtherOptions(voter), 1),
        (LeaseReply::Unavailable, KeyedError::NoMajority, 2),
    ] {
        let mut solo = hosting([]);
        for delay in [SECOND * 4 / 5, SECOND / 5].into_iter().take(checks) {
            let probe = solo.request(Bytes::new());
            assert_eq!(reply(&mut solo, probe).map(|it: Presence| it.role), Some(Role::Host));
            solo.advance(delay);
            answer_check(&mut solo, &refusal);
        }

        assert_eq!(find(&mut solo, 0), Err(cause.clone()));
        let request = solo.request(KeyedProtocol::<Echo>::write_call("a", SECOND, &9).unwrap());
        solo.advance(SECOND);
        assert_eq!(reply(&mut solo, request), Some(Result::<u8, _>::Err(cause)));
    }
}

#[test]
fn a_drain_replies_when_no_shard_is_left_or_when_it_is_canceled() {
    assert_eq!(
        [HostRequest::Drain, HostRequest::Undrain].map(HostRequest::write),
        [&[3, 0][..], &[3, 1]]
    );

    let mut solo = hosting([]);
    let shard = find(&mut solo, 0).unwrap();
    // One drain more than the limit evicts the oldest.
    let drains: Vec<_> =
        (0..=MAX_DRAINS).map(|_| solo.request(HostRequest::Drain.write())).collect();
    assert_eq!(reply::<_, bool>(&mut solo, drains[1]), None);
    assert_eq!(solo.take_reply(drains[0]), Some(Err(Failure::Overloaded)));
    assert_eq!(find(&mut solo, 1), Err(KeyedError::NotRunning));

    solo.request(HostRequest::Undrain.write());
    assert_eq!(reply(&mut solo, drains[1]), Some(false));

    // A drain succeeds when the last shard exits.
    let drain = solo.request(HostRequest::Drain.write());
    down(&mut solo, u64::MAX, shard, ExitReason::Normal);
    assert_eq!(reply(&mut solo, drain), Some(true));
}

fn announced_role(solo: &mut Solo<KeyRouter>) -> Role {
    let probe = solo.request(Bytes::new());
    reply::<_, Presence>(solo, probe).unwrap().role
}

#[test]
fn a_check_from_before_a_lost_lease_is_no_recovery() {
    let mut solo = hosting([]);
    let shard = find(&mut solo, 0).unwrap();
    // A check begins, and its answer arrives after the loss.
    solo.advance(SECOND * 4 / 5);
    down(&mut solo, u64::MAX, shard, ExitReason::Killed);
    answer_check(&mut solo, &LeaseReply::Free);
    assert_eq!(announced_role(&mut solo), Role::CutOff);

    solo.advance(SECOND / 5);
    answer_check(&mut solo, &LeaseReply::Free);
    assert_eq!(announced_role(&mut solo), Role::Host);
}

#[test]
fn an_old_outage_does_not_hide_a_new_one() {
    let mut solo = hosting([]);
    let [first, second, third] = [0, 1, 2].map(|shard| find(&mut solo, shard).unwrap());
    down(&mut solo, u64::MAX, first, ExitReason::Killed);
    solo.advance(SECOND / 5);
    answer_check(&mut solo, &LeaseReply::Free);
    down(&mut solo, u64::MAX, second, ExitReason::Killed);
    assert_eq!(announced_role(&mut solo), Role::Host, "it is the same outage");

    // The quorum becomes stable, which ends that outage.
    solo.advance(SECOND * 30);
    down(&mut solo, u64::MAX, third, ExitReason::Killed);
    assert_eq!(announced_role(&mut solo), Role::CutOff);
}
