//! Which member a pick or a call gets.

use super::members::request;
use super::*;
use crate::interface::{ReachNews, Signal};
use crate::services::client::Group;
use crate::types::{CloseReason, ReplyTo};

/// The server runs on this node.
const HERE: u64 = 1;

/// A server whose group has two processes of each of these nodes.
fn start(nodes: &[u64]) -> Server {
    let mut server = Solo::start(ServerProcess::new(GroupServer::default()));
    nodes.iter().for_each(|node| join(&mut server, *node));
    server
}

fn join(server: &mut Server, node: u64) {
    let members = [process(node, 11), process(node, 12)];
    if node == HERE {
        return members.into_iter().for_each(|it| _ = ask(server, &GroupCall::Join(name("a"), it)));
    }
    let mut remote = records(node);
    members.into_iter().for_each(|it| _ = remote.change(at(0), &change("a", it, true)));
    let news = GroupNews::Record(remote.since(NodeId::from_u64(node), 0).unwrap());
    server.message(news.write());
    server.run();
}

fn lose(server: &mut Server, node: u64) {
    server.signal(Signal::NodeDown { instance: instance(node), reason: CloseReason::PingTimeout });
    server.run();
}

/// Abbreviates the second process of node 3 as 32.
fn short(member: ProcessId) -> u64 {
    10 * member.node.as_u64() + member.serial.0 % 10
}

fn ask_to_choose(
    server: &mut Server,
    policy: Policy,
    tried: &[ProcessId],
    overloads: u8,
) -> ReplyTo {
    let choice = Choice { group: name("a"), policy, tried: tried.into(), overloads };
    let call = ServerRef::<MemberProtocol>::write_call(&MemberRequest::Choose(choice).into());
    let request = server.request(call.unwrap());
    server.run();
    request
}

fn reply_to(server: &mut Server, request: ReplyTo) -> MemberReply {
    let reply = server.take_reply(request).expect("the choice does not wait").unwrap();
    postcard::from_bytes(&reply).unwrap()
}

/// The member that was picked, or drawn first.
fn chosen(server: &mut Server, request: ReplyTo) -> Option<ProcessId> {
    match reply_to(server, request) {
        MemberReply::Picked(member) => member,
        MemberReply::Drawn([member, _]) => Some(member),
        other => panic!("{other:?}"),
    }
}

/// The members that one call tries if all of them refuse.
fn attempts(server: &mut Server, policy: Policy, are_overloaded: bool) -> Vec<u64> {
    let mut tried = Vec::new();
    let mut order = Vec::new();
    while let overloads = u8::from(are_overloaded) * tried.len() as u8
        && let request = ask_to_choose(server, policy, &tried, overloads)
        && let Some(member) = chosen(server, request)
    {
        order.push(short(member));
        tried.push(member);
        tried.sort();
    }
    order
}

/// The nodes of [`attempts`], if no member is overloaded.
fn attempted_nodes(server: &mut Server, policy: Policy) -> Vec<u64> {
    attempts(server, policy, false).into_iter().map(|member| member / 10).collect()
}

/// The members that five successive calls try first.
fn first_attempts(server: &mut Server, policy: Policy) -> [u64; 5] {
    [(); 5].map(|()| {
        let request = ask_to_choose(server, policy, &[], 0);
        short(chosen(server, request).unwrap())
    })
}

/// How often each member is drawn first, by 600 balanced calls.
fn draws(server: &mut Server) -> OrderedMap<u64, usize> {
    let mut counts = OrderedMap::new();
    for _ in 0..600 {
        let request = ask_to_choose(server, Policy::Balanced, &[], 0);
        let MemberReply::Drawn([first, second]) = reply_to(server, request) else { panic!() };
        assert_ne!(first, second);
        *counts.entry(short(first)).or_default() += 1;
    }
    counts
}

#[track_caller]
fn assert_even(counts: &OrderedMap<u64, usize>, members: &[u64]) {
    assert_eq!(Vec::from_iter(counts.keys().copied()), members);
    let share = 600 / members.len();
    assert!(counts.values().all(|count| count.abs_diff(share) < share / 3), "{counts:?}");
}

/// Four successive picks after `last`, by a node that has seen the `Down` of these members.
fn picks(server: &mut Server, mut last: Option<ProcessId>, down: &[u64]) -> [u64; 4] {
    let me = NodeId::from_u64(HERE);
    [(); 4].map(|()| {
        let mut pick = Group::new("a").unwrap().pick(last);
        last = loop {
            let request = server.request(pick.write(me).unwrap().1);
            server.run();
            let answer = Ok(server.take_reply(request).unwrap().unwrap());
            if let Some(outcome) = pick.on_answer(answer, (me, &|it| down.contains(&short(it)))) {
                break outcome.unwrap();
            }
        };
        short(last.unwrap())
    })
}

#[test]
fn calls_take_turns_among_the_local_members_or_among_all() {
    let mut server = start(&[0, HERE, 2]);
    assert_eq!(first_attempts(&mut server, Policy::LocalFirst), [11, 12, 11, 12, 11]);
    let spread = first_attempts(&mut server, Policy::Spread);
    assert!([1, 2, 11, 12, 21, 22].repeat(2).windows(5).any(|it| it == spread), "{spread:?}");
    assert_eq!(first_attempts(&mut server, Policy::LocalFirst), [12, 11, 12, 11, 12]);
}

#[test]
fn a_call_tries_local_members_then_one_of_each_node_then_the_rest_and_suspects_last() {
    let mut server = start(&[HERE, 2, 3, 4]);
    lose(&mut server, 2);
    let nodes = attempted_nodes(&mut server, Policy::LocalFirst);
    assert!(matches!(nodes[..], [1, 1, 3, 4, _, _, 2, 2] | [1, 1, 4, 3, _, _, 2, 2]), "{nodes:?}");

    for policy in [Policy::Spread, Policy::Balanced] {
        let mut nodes = attempted_nodes(&mut server, policy);
        nodes.chunks_mut(3).for_each(<[u64]>::sort);
        assert_eq!(nodes, [1, 3, 4, 1, 3, 4, 2, 2]);
    }
}

#[test]
fn after_three_local_overloads_other_nodes_come_before_the_remaining_local_members() {
    let mut server = start(&[HERE, 2, 3]);
    (13..=15).for_each(|it| _ = ask(&mut server, &GroupCall::Join(name("a"), process(HERE, it))));
    lose(&mut server, 2);
    assert_eq!(attempted_nodes(&mut server, Policy::LocalFirst), [1, 1, 1, 1, 1, 3, 3, 2, 2]);

    let members = attempts(&mut server, Policy::LocalFirst, true);
    assert_eq!(Vec::from_iter(members.iter().map(|it| it / 10)), [1, 1, 1, 3, 3, 1, 1, 2, 2]);
}

#[test]
fn balanced_calls_draw_evenly_while_members_join_and_leave() {
    let mut server = start(&[HERE, 2]);
    assert_even(&draws(&mut server), &[11, 12, 21, 22]);
    join(&mut server, 3);
    ask(&mut server, &GroupCall::Leave(name("a"), process(HERE, 11)));
    assert_even(&draws(&mut server), &[12, 21, 22, 31, 32]);
    ask(&mut server, &GroupCall::Leave(name("a"), process(HERE, 12)));
    assert_even(&draws(&mut server), &[21, 22, 31, 32]);
}

#[test]
fn balanced_calls_share_the_few_members_that_are_not_suspected() {
    let mut server = start(&Vec::from_iter(2..60));
    (4..60).for_each(|node| lose(&mut server, node));
    assert_even(&draws(&mut server), &[21, 22, 31, 32]);
}

#[test]
fn an_unreachable_node_comes_last_until_its_next_heartbeat_and_still_gets_group_messages() {
    let mut server = start(&[2, 3]);
    let recipients = MemberRequest::Reachable { group: name("a"), is_offer: false };
    let before = request(&mut server, recipients.clone());
    server.signal(Signal::Reach(ReachNews::Unreachable(NodeId::from_u64(2))));
    server.run();
    assert_eq!(picks(&mut server, None, &[]), [31, 32, 31, 32]);
    assert_eq!(attempted_nodes(&mut server, Policy::Spread), [3, 3, 2, 2]);
    assert_even(&draws(&mut server), &[31, 32]);
    assert_eq!(request(&mut server, recipients), before);

    let mut remote = records(2);
    remote.raise_heartbeat(at(0), NodeId::from_u64(2));
    let state = remote.state(NodeId::from_u64(2)).unwrap();
    server.message(GroupNews::Record(RecordPart::empty(state)).write());
    server.run();
    assert_even(&draws(&mut server), &[21, 22, 31, 32]);
}

#[test]
fn a_pick_avoids_suspected_nodes_while_it_has_other_members() {
    let mut server = start(&[2, 3, 4]);
    let last = Some(process(4, 12));
    lose(&mut server, 3);
    assert_eq!(picks(&mut server, last, &[]), [21, 22, 41, 42]);
    assert_eq!(picks(&mut server, last, &[22, 41]), [21, 42, 21, 42]);
    assert_eq!(picks(&mut server, last, &[21, 22, 41, 42]), [31, 32, 31, 32]);

    [2, 4].into_iter().for_each(|node| lose(&mut server, node));
    assert_eq!(picks(&mut server, last, &[]), [21, 22, 31, 32]);
}

#[test]
fn first_picks_take_turns_whatever_calls_and_later_picks_do() {
    let mut server = start(&[2, 3]);
    assert_eq!(picks(&mut server, None, &[]), [21, 22, 31, 32]);
    first_attempts(&mut server, Policy::Spread);
    assert_eq!(picks(&mut server, None, &[]), [22, 31, 32, 21]);
    assert_eq!(picks(&mut server, None, &[31]), [32, 21, 22, 32]);
}

#[test]
fn choices_in_an_empty_group_wait_for_a_local_or_remote_member() {
    for node in [HERE, 2] {
        let mut server = start(&[]);
        let requests = [(); 3].map(|()| ask_to_choose(&mut server, Policy::LocalFirst, &[], 0));
        assert!(requests.iter().all(|request| server.take_reply(*request).is_none()));

        join(&mut server, node);
        for request in requests {
            assert_eq!(chosen(&mut server, request).unwrap().node, NodeId::from_u64(node));
        }
    }
}
