//! Tests of the records and of one server. The simulator tests many servers with faults.

mod choices;
mod members;
mod names;
mod outages;
mod repairs;
mod slow_links;
mod snapshots;
mod suspicions;

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::vec;
use alloc::vec::Vec;

use super::notice::Notice;
use super::records::{Change, MAX_CHANGES, Outcome, Records};
use super::replication::Transfers;
use super::*;
use crate::interface::ProcessAct;
use crate::processes::behaviour::{ServerProcess, ServerRef};
use crate::processes::testing::{name, process};
use crate::processes::{Effect, Solo};
use crate::types::ordered::OrderedMap;
use crate::types::{Duration, Instant};

fn at(seconds: u64) -> Instant {
    Instant::from_secs(seconds)
}

fn change(group: &str, process: ProcessId, joined: bool) -> Change {
    Change { place: Place::Group(name(group)), process, joined }
}

/// The records of a node that has just started.
fn records(node: u64) -> Records {
    let server = ServerRun { term: 0, birth: Incarnation(1), serial: Serial(1) };
    let mut records = Records::default();
    let own = RecordState { node: NodeId::from_u64(node), server, beat: 1, version: 0 };
    records.begin(at(0), own);
    records
}

fn known(records: &Records) -> Vec<RecordState> {
    records.states().collect()
}

/// The parts with which `from` answers a first request of `to`.
fn answer(from: &Records, to: &Records) -> (Vec<RecordPart>, bool) {
    Transfers::default().answer(at(0), from, NodeId::from_u64(0), &known(to), |_| true)
}

/// Transfers to `to` the changes that it lacks. Returns the number of replies that this takes.
fn catch_up(now: Instant, from: &Records, to: &mut Records) -> usize {
    for answers in 1.. {
        let (parts, more) = answer(from, to);
        for part in parts {
            assert!(!to.apply(now, part).is_behind);
        }
        if !more {
            return answers;
        }
    }
    unreachable!()
}

#[test]
fn changes_are_applied_in_order_and_a_gap_is_detected() {
    let mut one = records(1);
    let mut other = records(2);
    let me = NodeId::from_u64(1);
    assert!(one.change(at(0), &change("a", process(1, 7), true)));
    assert!(!one.change(at(0), &change("a", process(1, 7), true)), "it is in the group already");
    let first = one.since(me, 0).unwrap();
    one.change(at(0), &change("a", process(1, 7), false));
    let second = one.since(me, 1).unwrap();

    let early = other.apply(at(0), second.clone());
    assert_eq!(early, Outcome { changes: vec![], is_behind: true });
    assert_eq!(other.apply(at(0), first.clone()).changes, [change("a", process(1, 7), true)]);
    assert_eq!(other.apply(at(0), second).changes, [change("a", process(1, 7), false)]);
    assert_eq!(other.apply(at(0), first), Outcome::default(), "an old part changes nothing");
}

#[test]
fn a_server_that_began_later_replaces_the_record_and_an_earlier_one_raises_its_term() {
    let mut one = records(1);
    let mut other = records(2);
    one.change(at(0), &change("a", process(1, 7), true));
    catch_up(at(0), &one, &mut other);

    // The node starts again, and its clock has gone back.
    let mut restarted = Records::default();
    let server = ServerRun { term: 0, birth: Incarnation(0), serial: Serial(1) };
    let own = RecordState { node: NodeId::from_u64(1), server, beat: 1, version: 0 };
    restarted.begin(at(1), own);
    catch_up(at(1), &restarted, &mut other);
    assert_eq!(other.processes(own.node, name("a")), [process(1, 7)], "the old record is greater");

    assert!(restarted.supersede(&other.state(own.node).unwrap()));
    catch_up(at(1), &restarted, &mut other);
    assert_eq!(other.processes(own.node, name("a")), []);
}

#[test]
fn a_lost_node_returns_only_with_a_newer_heartbeat() {
    let mut one = records(1);
    let mut other = records(2);
    let mut third = records(3);
    let me = NodeId::from_u64(1);
    one.change(at(0), &change("a", process(1, 7), true));
    catch_up(at(0), &one, &mut other);
    catch_up(at(0), &one, &mut third);

    let lost = other.state(me).unwrap();
    assert_eq!(other.mark_dead(at(1), &lost), [change("a", process(1, 7), false)]);
    catch_up(at(1), &third, &mut other);
    assert_eq!(other.processes(me, name("a")), [], "the third node knows no more");
    assert_eq!(
        other.dead_among(&known(&third)),
        [Notice::Tombstone(RecordState { version: 0, ..lost })]
    );

    one.raise_heartbeat(at(2), me);
    catch_up(at(2), &one, &mut other);
    assert_eq!(other.processes(me, name("a")), [process(1, 7)]);
}

#[test]
fn a_silent_node_is_lost_after_three_minutes() {
    let mut one = records(1);
    let mut other = records(2);
    one.change(at(0), &change("a", process(1, 7), true));
    catch_up(at(0), &one, &mut other);

    let me = NodeId::from_u64(2);
    assert_eq!(other.expire(at(180), me, &OrderedMap::new()), []);
    assert_eq!(other.expire(at(181), me, &OrderedMap::new()), [change("a", process(1, 7), false)]);
}

#[test]
fn a_server_that_missed_pruned_changes_gets_the_whole_record() {
    let mut one = records(1);
    let mut other = records(2);
    let me = NodeId::from_u64(1);
    one.change(at(0), &change("a", process(1, 7), true));
    one.change(at(0), &change("a", process(1, 8), true));
    catch_up(at(0), &one, &mut other);

    one.change(at(1), &change("a", process(1, 7), false));
    one.change(at(1), &change("b", process(1, 9), true));
    // By now, the owner has pruned the tombstone of the leave.
    one.expire(at(700), me, &OrderedMap::new());

    let part = &answer(&one, &other).0[0];
    assert!(part.anew);
    catch_up(at(700), &one, &mut other);
    assert_eq!(other.processes(me, name("a")), [process(1, 8)]);
    assert_eq!(other.processes(me, name("b")), [process(1, 9)]);
}

#[test]
fn many_changes_are_split_over_several_replies() {
    let mut one = records(1);
    let mut other = records(2);
    let count = MAX_CHANGES as u64 * 5 / 2;
    for serial in 0..count {
        one.change(at(0), &change(&format!("g{}", serial % 3), process(1, serial), true));
    }

    assert_eq!(catch_up(at(0), &one, &mut other), 3);
    let all = ["g0", "g1", "g2"].map(name);
    let joined = all.into_iter().map(|group| other.processes(NodeId::from_u64(2), group).len());
    assert_eq!(joined.sum::<usize>() as u64, count);
}

#[test]
fn maximum_counters_from_a_faulty_peer_do_no_harm() {
    let mut server = Solo::start(ServerProcess::new(GroupServer::default()));
    let other = server.other();
    ask(&mut server, &GroupCall::Join(name("a"), other));

    let max = ServerRun { term: u64::MAX, birth: Incarnation::MAX, serial: Serial(u64::MAX) };
    for node in [server.me().node, NodeId::from_u64(9)] {
        let state = RecordState { node, server: max, beat: u64::MAX, version: u64::MAX };
        let known = vec![state, state];
        let from = NodeId::from_u64(9);
        let change = RecordChange {
            place: Place::Group(name("a")),
            process: Serial(u64::MAX),
            joined: true,
        };
        let changes = vec![(u64::MAX, change.clone()), (0, change)];
        let part = RecordPart { state, after: 0, anew: true, changes };
        for news in [
            GroupNews::Compare { from, known, all: true, mutual: true },
            GroupNews::Record(part.clone()),
            GroupNews::Answer { from, parts: vec![part.clone(), part], more: true },
            GroupNews::Lost(state),
        ] {
            server.message(ServerRef::<GroupServer>::write_cast(&news).unwrap());
            server.run();
        }
    }

    server.advance(Duration::from_secs(60));
    assert_eq!(server.ended(), None);
    let processes = ask(&mut server, &GroupCall::Processes(name("a")));
    assert_eq!(processes, GroupReply::Processes(vec![other]));
}

type Server = Solo<ServerProcess<GroupServer>>;

fn ask(server: &mut Server, call: &GroupCall) -> GroupReply {
    let request = server.request(ServerRef::<GroupServer>::write_call(call).unwrap());
    server.run();
    let reply = server.take_reply(request).unwrap().unwrap();
    ServerRef::<GroupServer>::read_reply(&reply).unwrap()
}

fn instance(node: u64) -> crate::types::Instance {
    crate::types::Instance { node: NodeId::from_u64(node), incarnation: Incarnation(1) }
}

fn connect(server: &mut Server, node: u64) {
    let spec = crate::connections::tests::net::spec(0, &crate::Config::default()).into();
    server.signal(crate::Signal::NodeUp { instance: instance(node), spec });
    server.run();
}

/// Takes the notifications that the server has sent to its watchers.
fn notifications(server: &mut Server) -> Vec<Change> {
    let effects = server.take_effects().into_iter();
    let sends = effects.filter_map(|effect| match effect {
        Effect::Send(send) => Some(postcard::from_bytes(&send.payload).unwrap()),
        _ => None,
    });
    sends
        .map(|GroupChange { group, process, joined }| change(group.as_str(), process, joined))
        .collect()
}

#[test]
fn a_server_notifies_its_watchers_of_additions_and_removals() {
    let mut server = Solo::start(ServerProcess::new(GroupServer::default()));
    let other = server.other();
    let a = name("a");
    let joins = |process| GroupCall::Join(name("a"), process);
    let nobody = ask(&mut server, &GroupCall::Watch(a.clone(), other));
    assert_eq!(nobody, GroupReply::Processes(vec![]));

    assert_eq!(ask(&mut server, &joins(other)), GroupReply::Done);
    assert_eq!(ask(&mut server, &joins(other)), GroupReply::Done);
    assert_eq!(ask(&mut server, &joins(process(9, 1))), GroupReply::NotHere);
    assert_eq!(notifications(&mut server), [change("a", other, true)]);
    assert_eq!(ask(&mut server, &GroupCall::Groups), GroupReply::Groups(vec![a.clone()]));

    assert_eq!(ask(&mut server, &GroupCall::Leave(a.clone(), other)), GroupReply::Done);
    assert_eq!(notifications(&mut server), [change("a", other, false)]);

    assert_eq!(ask(&mut server, &GroupCall::Unwatch(a.clone(), other)), GroupReply::Done);
    assert_eq!(ask(&mut server, &joins(other)), GroupReply::Done);
    assert_eq!(notifications(&mut server), []);
    assert_eq!(ask(&mut server, &GroupCall::Processes(a)), GroupReply::Processes(vec![other]));
}

#[test]
fn a_reply_about_a_lost_node_is_corrected_before_the_next_request() {
    let mut server = Solo::start(ServerProcess::new(GroupServer::default()));
    let from = NodeId::from_u64(9);
    let mut remote = records(5);
    remote.change(at(0), &change("a", process(5, 1), true));
    let part = remote.since(NodeId::from_u64(5), 0).unwrap();

    // The server learns that node 5 is lost. Node 9 then sends its record, and has more to send.
    let lost = GroupNews::Lost(part.state);
    for news in [lost, GroupNews::Answer { from, parts: vec![part], more: true }] {
        server.message(ServerRef::<GroupServer>::write_cast(&news).unwrap());
        server.run();
    }
    server.advance(Duration::from_secs(1));

    let sends = server.take_effects().into_iter().filter_map(|effect| match effect {
        Effect::Send(send) => Some((send.to, send.payload)),
        _ => None,
    });
    let sends: Vec<_> = sends.collect();
    let dead = RecordState { version: 0, ..remote.state(NodeId::from_u64(5)).unwrap() };
    let correction = ServerRef::<GroupServer>::write_cast(&GroupNews::Lost(dead)).unwrap();
    // The second message is the next request.
    assert_eq!((sends.len(), &sends[0]), (2, &(from, correction)));
}

#[test]
fn a_peer_whose_invitation_causes_no_greeting_gets_a_heartbeat() {
    let mut server = Solo::start(ServerProcess::new(GroupServer::default()));
    connect(&mut server, 8);
    connect(&mut server, 9);
    let mut invite = |node, after| {
        (0..after).for_each(|_| server.advance(Duration::from_millis(100)));
        server.take_effects();
        let from = NodeId::from_u64(node);
        let known = known(&records(node));
        server.message(GroupNews::Compare { from, known, all: false, mutual: true }.write());
        server.run();

        let own = server.actor().engine().server().records.state(server.me().node).unwrap();
        let heartbeat = GroupNews::Record(RecordPart::empty(own)).write();
        let is_heartbeat = |it: &Effect| matches!(it, Effect::Send(it) if it.payload == heartbeat);
        server.take_effects().iter().any(is_heartbeat)
    };

    // The first invitation counts as the answer to a search, and the second comes too soon after it.
    assert!(invite(8, 70) && invite(9, 3));
    assert!(!invite(9, 10), "the greeting reaches this peer");
}

#[test]
fn changes_at_the_same_time_are_broadcast_together() {
    let mut server = Solo::start(ServerProcess::new(GroupServer::default()));
    let other = server.other();
    connect(&mut server, 9);
    server.advance(Duration::from_secs(1));

    for group in ["a", "b", "c"] {
        ask(&mut server, &GroupCall::Join(name(group), other));
    }
    server.take_effects();

    server.advance(Duration::from_millis(10));
    let effects = server.take_effects();
    let broadcasts = effects.iter().filter(|effect| matches!(effect, Effect::Broadcast(_)));
    assert_eq!(broadcasts.count(), 1);
}

#[test]
fn servers_begin_their_comparisons_at_different_nodes_and_leave_none_out() {
    // Multiplying by a large odd constant scatters the node identifiers.
    let nodes = || (1..=100_u64).map(|it| NodeId::from_u64(it.wrapping_mul(0x9e37_79b9_7f4a_7c15)));
    let firsts: Vec<_> = nodes().map(|me| exchange::next_in_turn(me, None, nodes())).collect();
    // No node is the first choice of more than 6 of the 100 servers.
    let max = nodes().map(|node| firsts.iter().filter(|it| **it == Some(node)).count()).max();
    assert!(max <= Some(6), "{max:?}");

    let next = |last: &NodeId| exchange::next_in_turn(NodeId::from_u64(7), Some(*last), nodes());
    let round: BTreeSet<_> = core::iter::successors(firsts[0], next).take(100).collect();
    assert_eq!(round.len(), 100);
}

#[test]
fn the_process_with_the_smaller_identifier_keeps_a_name() {
    let mut server = Solo::start(ServerProcess::new(GroupServer::default()));
    let other = server.other();
    let leader = name("leader");
    let register = GroupCall::Register(leader.clone(), other);
    assert_eq!(ask(&mut server, &GroupCall::Whereis(leader.clone())), GroupReply::Free);
    assert_eq!(ask(&mut server, &register), GroupReply::Done);
    assert_eq!(ask(&mut server, &register), GroupReply::Done, "it has the name");
    let second = ProcessId { serial: Serial(5), ..other };
    let late = GroupCall::Register(leader.clone(), second);
    assert_eq!(ask(&mut server, &late), GroupReply::Taken(other));
    server.take_effects();

    // Another node has registered the name at the same time.
    let mut remote = records(0);
    let holder = process(0, 9);
    let place = Place::Name(leader.clone());
    remote.change(at(0), &Change { place, process: holder, joined: true });
    let news = GroupNews::Record(remote.since(holder.node, 0).unwrap());
    server.message(ServerRef::<GroupServer>::write_cast(&news).unwrap());
    server.run();
    assert_eq!(ask(&mut server, &GroupCall::Whereis(leader)), GroupReply::Taken(holder));
    let is_exit = |effect: &Effect| matches!(effect, Effect::Act(ProcessAct::Exit { .. }));
    assert!(!server.take_effects().iter().any(is_exit), "the record may be stale");

    let answer = GroupNews::Answer { from: holder.node, parts: Vec::new(), more: false };
    server.message(ServerRef::<GroupServer>::write_cast(&answer).unwrap());
    server.run();
    let exits = server.take_effects().into_iter().filter_map(|effect| match effect {
        Effect::Act(ProcessAct::Exit { target, .. }) => Some(target),
        _ => None,
    });
    assert_eq!(exits.collect::<Vec<_>>(), [other.into()]);
}

#[test]
#[ignore = "nightly tier: fills two million places"]
fn nightly_places_and_watches_are_limited_as_documented() {
    type Call = fn(ProcessName, ProcessId) -> GroupCall;
    let groups: Vec<_> = (0..1024).map(|number| name(&format!("{number:04}"))).collect();
    for call in [GroupCall::Join as Call, GroupCall::Watch] {
        let mut server = Solo::start(ServerProcess::new(GroupServer::default()));
        let me = server.me();
        // The forwarders of the groups get the low numbers.
        let nth = |number: usize| {
            let process = ProcessId { serial: Serial(10_000 + number as u64 / 1024), ..me };
            call(groups[number % 1024].clone(), process)
        };

        for number in 0..MAX_JOINED {
            assert_ne!(ask(&mut server, &nth(number)), GroupReply::Full);
        }
        assert_eq!(ask(&mut server, &nth(MAX_JOINED)), GroupReply::Full);
        assert_ne!(ask(&mut server, &nth(0)), GroupReply::Full, "it needs no new place");
    }
}

#[test]
fn requests_about_names_wait_for_a_silent_cluster_within_bounds() {
    let mut server = Solo::start(ServerProcess::new(GroupServer::default()));
    connect(&mut server, 9);
    let whereis = GroupCall::Whereis(name("leader"));
    let payload = ServerRef::<GroupServer>::write_call(&whereis).unwrap();

    let waiting: Vec<_> = (0..MAX_WAITING).map(|_| server.request(payload.clone())).collect();
    assert_eq!(ask(&mut server, &whereis), GroupReply::Full);

    (0..59).for_each(|_| server.advance(Duration::from_secs(1)));
    assert_eq!(server.take_reply(waiting[0]), None);
    (0..2).for_each(|_| server.advance(Duration::from_secs(1)));
    let failed = Some(Err(names_overdue()));
    assert!(waiting.into_iter().all(|request| server.take_reply(request) == failed));
}
