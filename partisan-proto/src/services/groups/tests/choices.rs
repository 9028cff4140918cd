//! Which member a pick or a call gets.

use super::*;
use crate::interface::Signal;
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

fn ask_to_choose(server: &mut Server, prefers_local: bool, tried: &[ProcessId]) -> ReplyTo {
    let choice = Choice { group: name("a"), prefers_local, tried: tried.into() };
    let call = ServerRef::<MemberProtocol>::write_call(&MemberRequest::Choose(choice).into());
    let request = server.request(call.unwrap());
    server.run();
    request
}

fn chosen(server: &mut Server, request: ReplyTo) -> Option<ProcessId> {
    let reply = server.take_reply(request).expect("the choice does not wait").unwrap();
    let MemberReply::Picked(member) = postcard::from_bytes(&reply).unwrap() else { panic!() };
    member
}

/// The members that one call tries if all of them refuse.
fn attempts(server: &mut Server, prefers_local: bool) -> Vec<u64> {
    let mut tried = Vec::new();
    let mut order = Vec::new();
    while let request = ask_to_choose(server, prefers_local, &tried)
        && let Some(member) = chosen(server, request)
    {
        order.push(short(member));
        tried.push(member);
        tried.sort();
    }
    order
}

/// The members that five successive calls try first.
fn first_attempts(server: &mut Server, prefers_local: bool) -> [u64; 5] {
    [(); 5].map(|()| {
        let request = ask_to_choose(server, prefers_local, &[]);
        short(chosen(server, request).unwrap())
    })
}

/// Four successive picks, by a node that has seen the `Down` of these members.
fn picks(server: &mut Server, down: &[u64]) -> [u64; 4] {
    let mut last = None;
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
    assert_eq!(first_attempts(&mut server, true), [11, 12, 11, 12, 11]);
    assert_eq!(first_attempts(&mut server, false), [11, 12, 21, 22, 1]);
    assert_eq!(first_attempts(&mut server, true), [12, 11, 12, 11, 12]);
}

#[test]
fn a_call_tries_local_members_then_one_of_each_node_then_the_rest_and_suspects_last() {
    let mut server = start(&[HERE, 2, 3, 4]);
    lose(&mut server, 2);
    assert_eq!(attempts(&mut server, true), [11, 12, 31, 41, 42, 32, 21, 22]);
    assert_eq!(attempts(&mut server, false), [31, 41, 11, 12, 32, 42, 21, 22]);
}

#[test]
fn a_pick_avoids_suspected_nodes_while_it_has_other_members() {
    let mut server = start(&[2, 3, 4]);
    lose(&mut server, 3);
    assert_eq!(picks(&mut server, &[]), [21, 22, 41, 42]);
    assert_eq!(picks(&mut server, &[22, 41]), [21, 42, 21, 42]);
    assert_eq!(picks(&mut server, &[21, 22, 41, 42]), [31, 32, 31, 32]);

    [2, 4].into_iter().for_each(|node| lose(&mut server, node));
    assert_eq!(picks(&mut server, &[]), [21, 22, 31, 32]);
}

#[test]
fn choices_in_an_empty_group_wait_for_a_local_or_remote_member() {
    for node in [HERE, 2] {
        let mut server = start(&[]);
        let requests = [(); 3].map(|()| ask_to_choose(&mut server, true, &[]));
        assert!(requests.iter().all(|request| server.take_reply(*request).is_none()));

        join(&mut server, node);
        for request in requests {
            assert_eq!(chosen(&mut server, request).unwrap().node, NodeId::from_u64(node));
        }
    }
}
