//! Tests of the rules for options that differ. Tests on whole nodes are in the service simulator.

use alloc::vec::Vec;

use super::{LENGTH, at, candidate, options, process};
use crate::processes::testing::hex;
use crate::services::leases::conflicts::Conflicts;
use crate::services::leases::peers::{Introduction, Peers, Server};
use crate::services::leases::tally::{Outcome, Tally};
use crate::services::leases::votes::Verdict;
use crate::services::leases::*;
use crate::types::{Bounded, Incarnation, NodeName, read_whole, write_whole};

fn single(node: u64) -> LeaseOptions {
    LeaseOptions { is_single_node: true, ..options(&[node]) }
}

/// The view of node `me`, given groups of peers and their options. Smaller nodes are older.
fn peers(me: u64, own: &LeaseOptions, others: &[(&[u64], &LeaseOptions)]) -> Peers {
    let mut peers = Peers::new(own.clone());
    peers.me = NodeId::from_u64(me);
    peers.incarnation = Incarnation(me);
    for (numbers, options) in others {
        for &number in *numbers {
            let options = (*options).clone();
            let incarnation = Incarnation(number);
            peers.set(NodeId::from_u64(number), Some(Server { options, name: None, incarnation }));
        }
    }
    peers
}

fn is_quorum(peers: &Peers, voters: &[u64]) -> bool {
    peers.quorum.is_met(|node| voters.contains(&node.as_u64()))
}

fn is_contradicted(mut peers: Peers) -> bool {
    Conflicts::default().update(at(0), &mut peers)
}

#[test]
fn options_keep_their_encoding_and_lose_nothing() {
    let both = options(&[2]).previous(options(&[3, 4]).length(LENGTH / 4));
    for (options, bytes) in
        [(options(&[2]), "01020800"), (single(2), "0202000800"), (both, "05020080a8d6b90703040800")]
    {
        let written = write_whole(&options).unwrap();
        assert_eq!((hex(&written).as_str(), read_whole(&written)), (bytes, Ok(options)));
    }

    let name = NodeName::new("a@h").unwrap();
    let introduction = Introduction {
        options: options(&[2]),
        name: name.clone(),
        incarnation: Incarnation(7),
        voter_names: Bounded::from_first([name]),
        counts_receiver: true,
    };
    assert_eq!(hex(&write_whole(&introduction).unwrap()), "010208000361406807010361406801");
}

#[test]
fn during_a_change_holders_use_the_shorter_lease_length_and_voters_the_longer() {
    let long = options(&[1]);
    let short = options(&[1]).length(LENGTH / 2);
    for both in [long.clone().previous(short.clone()), short.clone().previous(long)] {
        assert_eq!((both.working_time(), both.start_wait()), (short.working_time(), LENGTH));
    }
}

#[test]
fn the_previous_voters_count_until_a_majority_of_the_new_ones_has_dropped_them() {
    let old = options(&[1, 2, 3]);
    let new = options(&[4, 5, 6]);
    let both = new.clone().previous(old.clone());
    for own in [&both, &new] {
        // Of the new voters, only 6 has dropped the previous ones.
        let early = peers(7, own, &[(&[4, 5], &both), (&[6], &new)]);
        assert!(!is_quorum(&early, &[1, 4, 5, 6]) && !is_quorum(&early, &[1, 2, 3, 6]));
        assert!(is_quorum(&early, &[1, 2, 4, 6]));

        // Now 5 has dropped them too.
        let late = peers(7, own, &[(&[4], &both), (&[5, 6], &new)]);
        assert!(is_quorum(&late, &[5, 6]) && !is_quorum(&late, &[4, 5]));
    }

    assert!(is_quorum(&peers(7, &old, &[(&[1, 2, 3], &both)]), &[1, 2]));
}

/// An exhaustive check for split brain. There are three configurations, whose only voter is node 1,
/// 2 or 3. Each of five nodes has any of them as its current and as its previous options. Nodes 4
/// and 5 are the candidates.
#[test]
fn no_mix_of_options_lets_two_connected_nodes_win_with_different_voters() {
    let of = |(current, previous): (u64, u64)| match current == previous {
        true => options(&[current]),
        false => options(&[current]).previous(options(&[previous])),
    };
    let all: Vec<_> = (0..9).map(|it| of((1 + it / 3, 1 + it % 3))).collect();

    // `mix` has one base-9 digit per node. By symmetry, node 5 needs only the first two options.
    for mix in 0..2 * 9_usize.pow(4) {
        let nodes = [0, 1, 2, 3, 4].map(|place| &all[mix / 9_usize.pow(place) % 9]);
        let own = |node: u64| nodes[node as usize - 1];
        let view = |me: u64| {
            let mut view = peers(me, own(me), &[]);
            for node in (1..=5).filter(|node| *node != me) {
                let options = own(node).clone();
                let incarnation = Incarnation(node);
                view.set(NodeId::from_u64(node), Some(Server { options, name: None, incarnation }));
            }
            view
        };

        let votes_for = |voter: u64, candidate| {
            let mut view = view(voter);
            let mut conflicts = Conflicts::default();
            !conflicts.update(at(0), &mut view) && conflicts.allows(&view, own(candidate))
        };
        let candidates = [4, 5].map(|node| (node, view(node)));

        // Bit n of `split` says for which candidate voter n + 1 votes. Each gets at least one vote.
        for split in 1..7 {
            let voters_of =
                |candidate| (1..=3).filter(move |it| (split >> (it - 1)) & 1 == candidate - 4);
            let is_met =
                |(node, view): &(u64, Peers)| is_quorum(view, &Vec::from_iter(voters_of(*node)));
            let is_allowed = |(node, _): &(u64, Peers)| {
                voters_of(*node).all(|voter| votes_for(voter, *node))
                    && !is_contradicted(view(*node))
            };
            assert!(
                !(candidates.iter().all(is_met) && candidates.iter().all(is_allowed)),
                "{nodes:?}"
            );
        }
    }
}

#[test]
fn the_previous_voters_alone_elect_only_a_node_that_has_not_begun_the_change() {
    let old = options(&[1, 2]);
    let new = options(&[3]);
    let both = new.clone().previous(old.clone());
    let rival = candidate(9, 1);
    let taken = Verdict::Taken(candidate(9, 1));
    let has_won = Outcome::Taken(process(9));
    let is_split = Outcome::Split(rival);

    // The previous voters 1 and 2 vote for node 9, whose options vary. Voter 3 votes for node 7.
    for (theirs, expected) in [(&old, has_won), (&both, is_split), (&new, is_split)] {
        let mut tally = Tally::default();
        let verdicts = (1..).map(NodeId::from_u64).zip([taken, taken, Verdict::Yes]);
        verdicts.for_each(|(voter, verdict)| tally.count(voter, verdict));
        assert_eq!(tally.outcome(&peers(7, &both, &[(&[9], theirs)]), &[]), Some(expected));
    }
}

#[test]
fn only_a_cluster_with_a_majority_of_its_own_voters_contradicts() {
    let ours = options(&[1, 2, 3]);
    let theirs = options(&[4, 5, 6]);
    let lone = options(&[4]);
    let both = theirs.clone().previous(ours.clone());

    // Each row has some peers, their options, and whether they contradict this node.
    let cases: [(&[u64], _, _); 5] = [
        (&[4, 5], &theirs, true),
        (&[4, 7, 8], &theirs, false),
        (&[4, 5, 6], &both, false),
        (&[4], &lone, false),
        (&[4, 7], &lone, true),
    ];
    for (nodes, options, expected) in cases {
        assert_eq!(is_contradicted(peers(1, &ours, &[(nodes, options)])), expected, "{nodes:?}");
    }
}

#[test]
fn of_two_single_nodes_the_older_one_continues() {
    let verdicts = [(1, 2), (2, 1)]
        .map(|(me, other)| is_contradicted(peers(me, &single(me), &[(&[other], &single(other))])));
    assert_eq!(verdicts, [false, true]);
    assert!(!Conflicts::default().allows(&peers(1, &single(1), &[]), &single(1)));
}

#[test]
fn a_contradiction_outlasts_its_nodes_by_a_lease() {
    let ours = options(&[1]);
    let theirs = options(&[4, 5]);
    let mut peers = peers(1, &ours, &[(&[4, 5], &theirs)]);
    let mut conflicts = Conflicts::default();
    assert!(conflicts.update(at(0), &mut peers));

    peers.set(NodeId::from_u64(4), None);
    // The contradiction ends at second 1, and blocks votes for one more lease of 8 s.
    let allows =
        |seconds| !conflicts.update(at(seconds), &mut peers) && conflicts.allows(&peers, &ours);
    assert_eq!(Vec::from_iter([1, 8, 9].map(allows)), [false, false, true]);
}

#[test]
fn a_voter_with_both_options_refuses_a_node_that_the_new_voters_contradict() {
    let old = options(&[1]);
    let new = options(&[4, 5]);
    let both = new.clone().previous(old.clone());

    // One of the two new voters is not a majority of them, but both are.
    let allows = |voters| Conflicts::default().allows(&peers(1, &both, &[(voters, &new)]), &old);
    assert_eq!([allows(&[4]), allows(&[4, 5])], [true, false]);
}
