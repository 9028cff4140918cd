//! Which server a repair asks.

use super::snapshots::{OWNER, SECOND, read_news};
use super::*;
use crate::services::groups::messages::{
    MemberMessage, NodeValues, ValuesRequest, gossip_name, values_name,
};
use crate::services::groups::replication::MIN_PAGE_TIMEOUT;

const SECOND_OWNER: NodeId = NodeId::from_u64(6);
const NEIGHBORS: [u64; 2] = [8, 9];
/// The interval of the server's timer for repairs.
const TICK: Duration = Duration::from_millis(100);

/// A message that the server has sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Sent {
    Barrier,
    AskChanges,
    AskValues(NodeId),
}

/// A server that has caught up with these peers, and waits for no answer.
fn connected(peers: &[u64]) -> Server {
    let mut server = Solo::start(ServerProcess::new(GroupServer::default()));
    for peer in peers {
        connect(&mut server, *peer);
        broadcast(&mut server, announced(*peer).since(NodeId::from_u64(*peer), 0).unwrap());
    }
    server.advance(TICK);
    for from in peers.iter().copied().map(NodeId::from_u64) {
        let receipt = RecordPart::empty(announced(from.as_u64()).state(from).unwrap());
        server.message(GroupNews::Answer { from, parts: vec![receipt], more: false }.write());
    }
    // The new sessions end the requests of the catch-up.
    server.advance(4 * SECOND);
    assert!(!server.actor().engine().server().replication.awaits_names());
    peers.iter().for_each(|peer| connect(&mut server, *peer));
    server.advance(7 * SECOND);
    server.take_effects();
    server
}

/// The records of a server that has only announced itself.
fn announced(node: u64) -> Records {
    let mut records = records(node);
    let place = gossip_name(NodeId::from_u64(node));
    records.change(at(0), &Change { place, process: process(node, 1), joined: true });
    records
}

fn broadcast(server: &mut Server, part: RecordPart) {
    server.message(GroupNews::Record(part).write());
    server.run();
}

/// Tells the server of a hundred values, but sends none.
fn announce_values(server: &mut Server, owner: NodeId) {
    let mut records = announced(owner.as_u64());
    for _ in 0..100 {
        records.renew(at(0), values_name(owner), process(owner.as_u64(), 1));
    }
    broadcast(server, records.since(owner, 0).unwrap());
}

/// Answers with an owner's values up to the number `last`. All of them have been replaced since.
fn send_values(server: &mut Server, from: NodeId, node: NodeId, last: u64) {
    let state = server.actor().engine().server();
    let asked = state.values.request(&state.records, node).unwrap();
    let values = NodeValues { node, asked, last, values: vec![] };
    send(server, from, &MemberMessage::ValuesOf(vec![values]));
}

fn send(server: &mut Server, from: NodeId, message: &MemberMessage) {
    let channel = crate::types::ChannelId::DEFAULT;
    server.put(crate::processes::Input::Message { from, channel, payload: message.write() });
    server.run();
}

/// Advances the time, and returns the requests since the last call with their receivers.
fn run(server: &mut Server, span: Duration) -> Vec<(NodeId, Sent)> {
    server.advance(span);
    let mut sent = Vec::new();
    for effect in server.take_effects() {
        let Effect::Send(send) = effect else { continue };
        match (read_news(&send.payload), MemberMessage::read(&send.payload)) {
            (Some(GroupNews::Compare { known, .. }), _) => {
                sent.push((
                    send.to,
                    if known.is_empty() { Sent::Barrier } else { Sent::AskChanges },
                ));
            }
            (_, Some(MemberMessage::AskValuesOf(requests))) => {
                sent.extend(requests.iter().map(|(owner, _)| (send.to, Sent::AskValues(*owner))));
            }
            _ => {}
        }
    }
    sent
}

/// The servers that were asked for an owner's values, in that order.
fn asked_for(owner: NodeId, sent: &[(NodeId, Sent)]) -> Vec<NodeId> {
    sent.iter().filter(|(_, it)| *it == Sent::AskValues(owner)).map(|(to, _)| *to).collect()
}

#[test]
fn a_server_without_the_values_says_so() {
    let mut server = connected(&NEIGHBORS);
    let run = announced(5).state(OWNER).unwrap().server;
    let asked = ValuesRequest { server: run, known: 9, after: 4 };
    send(&mut server, NodeId::from_u64(8), &MemberMessage::AskValuesOf(vec![(OWNER, asked)]));

    let nothing = NodeValues { node: OWNER, asked, last: asked.after, values: vec![] };
    let answer = MemberMessage::ValuesOf(vec![nothing]).write();
    let effects = server.take_effects();
    assert!(matches!(&effects[..], [Effect::Send(it)] if it.payload == answer), "{effects:?}");
}

#[test]
fn neighbors_that_say_that_they_lack_the_values_take_turns_without_barriers() {
    let mut server = connected(&NEIGHBORS);
    announce_values(&mut server, OWNER);
    let mut sent = Vec::new();
    for _ in 0..4 {
        for (to, request) in run(&mut server, TICK) {
            send_values(&mut server, to, OWNER, 0);
            sent.push((to, request));
        }
    }

    let asked = asked_for(OWNER, &sent);
    assert_eq!((asked.len(), sent.len()), (3, 3));
    assert!(asked[0] != asked[1] && asked[0] == asked[2], "{asked:?}");
}

#[test]
fn a_neighbor_keeps_its_turn_while_another_is_silent() {
    let mut server = connected(&NEIGHBORS);
    announce_values(&mut server, OWNER);
    let first = asked_for(OWNER, &run(&mut server, TICK))[0];
    assert_eq!(run(&mut server, TICK), [(first, Sent::Barrier)]);

    server.message(GroupNews::Answer { from: first, parts: vec![], more: false }.write());
    let next = asked_for(OWNER, &run(&mut server, 2 * TICK));
    assert!(matches!(next[..], [it] if it != first), "{next:?}");
}

#[test]
fn the_next_neighbor_is_asked_soon_after_the_first_page_is_overdue() {
    let mut server = connected(&NEIGHBORS);
    announce_values(&mut server, OWNER);
    let first = asked_for(OWNER, &run(&mut server, MIN_PAGE_TIMEOUT));
    let next = asked_for(OWNER, &run(&mut server, 2 * TICK));
    assert!(first.len() == 1 && next.len() == 1 && first != next, "{first:?}, {next:?}");
}

/// With one turn for all gaps, two that are due alternately would each keep asking the same neighbor.
#[test]
fn each_gap_asks_the_neighbors_in_its_own_turn() {
    let mut server = connected(&NEIGHBORS);
    // The gaps are short, so no server becomes their source.
    let open_gap = |server: &mut Server, owner: NodeId| {
        let mut records = announced(owner.as_u64());
        records.renew(at(0), values_name(owner), process(owner.as_u64(), 1));
        broadcast(server, records.since(owner, 0).unwrap());
    };

    let mut sent = Vec::new();
    for tick in 0..12 {
        match tick {
            0 => open_gap(&mut server, OWNER),
            2 => open_gap(&mut server, SECOND_OWNER),
            _ => {}
        }
        for (to, request) in run(&mut server, TICK) {
            let Sent::AskValues(owner) = request else { panic!("{request:?}") };
            send_values(&mut server, to, owner, 0);
            sent.push((to, request));
        }
    }

    for owner in [OWNER, SECOND_OWNER] {
        let asked = asked_for(owner, &sent);
        assert!(asked.len() > 3 && asked.windows(2).all(|it| it[0] != it[1]), "{asked:?}");
    }
}

#[test]
fn a_server_whose_complete_answer_trails_the_broadcasts_is_not_asked_again() {
    for is_truncated in [false, true] {
        let mut server = connected(&[5, 9]);
        let mut owner = announced(5);
        owner.change(at(0), &change("a", process(5, 7), true));
        let trailing = owner.since(OWNER, 1).unwrap();
        for serial in 8..200 {
            owner.change(at(0), &change("a", process(5, serial), true));
        }
        let from = NodeId::from_u64(9);
        let heartbeat = RecordPart::empty(owner.state(OWNER).unwrap());
        server.message(GroupNews::Answer { from, parts: vec![heartbeat], more: false }.write());
        assert_eq!(run(&mut server, Duration::ZERO), [(from, Sent::AskChanges)]);

        let more = is_truncated;
        server.message(GroupNews::Answer { from, parts: vec![trailing], more }.write());
        let next = if is_truncated { from } else { OWNER };
        assert_eq!(run(&mut server, Duration::ZERO), [(next, Sent::AskChanges)]);
    }
}

#[test]
fn an_owner_holds_up_other_servers_only_after_its_first_page() {
    for has_sent_page in [false, true] {
        let mut server = connected(&[5, 6]);
        announce_values(&mut server, OWNER);
        announce_values(&mut server, SECOND_OWNER);
        assert_eq!(asked_for(OWNER, &run(&mut server, TICK)), [OWNER]);
        if has_sent_page {
            send_values(&mut server, OWNER, OWNER, 10);
            assert_eq!(asked_for(OWNER, &run(&mut server, Duration::ZERO)), [OWNER]);
        }

        // The second owner's pages arrive often enough that one of them finds the other request due.
        let mut sent = Vec::new();
        for page in 1..=40 {
            send_values(&mut server, SECOND_OWNER, SECOND_OWNER, page);
            sent.extend(run(&mut server, TICK / 8));
        }
        assert_eq!(asked_for(OWNER, &sent).first(), (!has_sent_page).then_some(&SECOND_OWNER));
    }
}
