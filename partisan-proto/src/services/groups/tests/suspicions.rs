//! When a server declares a suspect dead, if the servers know different last heartbeats.

use super::super::messages::{MemberMessage, gossip_name, hub_name};
use super::super::records::unwitnessed;
use super::*;
use crate::interface::{ReachNews, Signal};
use crate::processes::Input;
use crate::processes::envelope::as_cast;
use crate::types::{ChannelId, CloseReason};

const PEER: u64 = 5;
const SUSPECT: u64 = 7;
const STEP: Duration = Duration::from_millis(50);

/// A server with one peer, and the state in which it knows the suspect.
fn start() -> (Server, RecordState) {
    start_with(ReachNews::NeighborsChange)
}

fn start_with(overlay: ReachNews) -> (Server, RecordState) {
    let mut server = Solo::start(ServerProcess::new(GroupServer::default()));
    server.signal(Signal::Reach(overlay));
    connect(&mut server, PEER);
    server.advance(Duration::from_secs(20));

    let mut part = first_record(SUSPECT);
    part.state.beat = 20;
    let state = part.state;
    gossip(&mut server, part);
    (server, state)
}

/// The record of a server with one process in a group.
fn first_record(node: u64) -> RecordPart {
    let mut own = records(node);
    let process = process(node, 1);
    own.change(at(0), &Change { place: gossip_name(process.node), process, joined: true });
    own.change(at(0), &change("room", process, true));
    own.since(process.node, 0).unwrap()
}

fn gossip(server: &mut Server, part: RecordPart) {
    let from = NodeId::from_u64(PEER);
    server.message(GroupNews::Answer { from, parts: vec![part], more: false }.write());
    server.run();
}

/// The milliseconds until the suspect's process has left its group.
fn time_to_verdict(server: &mut Server) -> u128 {
    let began = server.now();
    while let GroupReply::Processes(members) = ask(server, &GroupCall::Processes(name("room")))
        && members.contains(&process(SUSPECT, 1))
    {
        server.advance(STEP);
    }
    server.now().since(began).as_millis()
}

/// Like [`time_to_verdict`], from a higher heartbeat that `tell` brings this long into a suspicion without a witness.
fn time_after(seconds: u64, tell: impl Fn(&mut Server, RecordState)) -> u128 {
    let (mut server, state) = start();
    server.message(GroupNews::Lost(unwitnessed(state)).write());
    server.run();
    server.advance(Duration::from_secs(seconds));
    tell(&mut server, RecordState { beat: state.beat + 1, ..state });
    time_to_verdict(&mut server)
}

#[test]
fn a_higher_heartbeat_from_others_restarts_a_suspicion_without_new_time_for_repairs() {
    let by_gossip = |server: &mut Server, state| gossip(server, RecordPart::empty(state));
    let by_challenge =
        |server: &mut Server, state| server.message(MemberMessage::Challenge(state).write());
    let rest = time_after(1, |_, _| {});
    assert!((4_500..5_500).contains(&rest), "{rest}");

    for restart in [by_gossip, by_challenge] {
        assert_eq!(time_after(1, restart), rest);
        assert_eq!(time_after(4, restart), rest - 2_500);
    }
}

#[test]
fn the_witness_with_the_highest_heartbeat_corrects_a_verdict_first() {
    let times = [8, 4].map(|lead| {
        let (mut server, state) = start();
        connect(&mut server, SUSPECT);
        server.signal(Signal::NodeDown {
            instance: instance(SUSPECT),
            reason: CloseReason::PingTimeout,
        });
        server.message(MemberMessage::Challenge(state).write());
        server.run();
        server.advance(Duration::from_secs(2));

        server.message(GroupNews::Lost(RecordState { beat: state.beat - lead, ..state }).write());
        time_to_verdict(&mut server)
    });
    assert_eq!(times, [50, 100]);
}

fn sent(server: &mut Server) -> impl Iterator<Item = bytes::Bytes> {
    server.take_effects().into_iter().filter_map(|effect| match effect {
        Effect::Send(send) => Some(send.payload),
        _ => None,
    })
}

fn has_sent_names(server: &mut Server) -> bool {
    sent(server).any(|it| matches!(MemberMessage::read(&it), Some(MemberMessage::Present { .. })))
}

/// Whether the server sends the suspect's record to a peer that lacks it.
fn passes_on_suspect(server: &mut Server) -> bool {
    let from = NodeId::from_u64(PEER);
    server.take_effects();
    server.message(GroupNews::Compare { from, known: vec![], all: true, mutual: false }.write());
    server.run();

    let parts = sent(server).find_map(|payload| {
        let GroupNews::Answer { parts, .. } = postcard::from_bytes(as_cast(&payload)?).ok()? else {
            return None;
        };
        Some(parts)
    });
    parts.unwrap().iter().any(|part| part.state.node.as_u64() == SUSPECT)
}

/// A server with the roster on that has just returned from an isolation, and the suspect's state.
fn reconnect() -> (Server, RecordState) {
    let (mut server, state) = start();
    server.signal(Signal::Reach(ReachNews::Roster));
    server.signal(Signal::NodeDown { instance: instance(PEER), reason: CloseReason::PingTimeout });
    server.run();
    server.advance(Duration::from_secs(1));
    connect(&mut server, PEER);
    server.message(GroupNews::Record(first_record(PEER)).write());
    (server, state)
}

fn departure_before(state: RecordState) -> bytes::Bytes {
    MemberMessage::Departed(vec![RecordState { beat: state.beat - 1, ..state }]).write()
}

#[test]
fn a_heartbeat_from_before_an_isolation_is_withheld_and_prompts_a_roll_call() {
    for has_departed in [false, true] {
        let (mut server, state) = reconnect();
        if has_departed {
            server.message(departure_before(state));
        }
        assert_eq!(passes_on_suspect(&mut server), !has_departed);

        server.advance(Duration::from_secs(20));
        assert_eq!(has_sent_names(&mut server), has_departed);
    }
}

#[test]
fn a_heartbeat_after_an_isolation_refutes_a_departure_in_either_order() {
    for first in 0..2 {
        let (mut server, state) = reconnect();
        let heartbeat = RecordPart::empty(RecordState { beat: state.beat + 1, ..state });
        let mut messages = [departure_before(state), GroupNews::Record(heartbeat).write()];
        messages.swap(0, first);
        messages.into_iter().for_each(|message| server.message(message));
        assert!(passes_on_suspect(&mut server));
    }
}

#[test]
fn the_verdict_of_a_node_that_was_just_dead_is_verified() {
    for (known_for, revived_for, is_verified) in
        [(11, None, true), (11, Some(9), true), (11, Some(11), false), (9, None, false)]
    {
        let (mut server, state) = start();
        server.advance(Duration::from_secs(known_for));
        let author = first_record(9).state;
        server.message(GroupNews::Lost(author).write());
        if let Some(seconds) = revived_for {
            server.message(
                GroupNews::Record(RecordPart::empty(RecordState { beat: 2, ..author })).write(),
            );
            server.run();
            server.advance(Duration::from_secs(seconds));
        }

        let payload = GroupNews::Lost(state).write();
        server.put(Input::Message { from: author.node, channel: ChannelId::DEFAULT, payload });
        assert_eq!(time_to_verdict(&mut server) > 0, is_verified, "{known_for}, {revived_for:?}");
    }
}

#[test]
fn a_verdict_among_nodes_that_were_cut_off_together_is_believed() {
    let (mut server, state) = start();
    server.advance(Duration::from_secs(11));
    let author = first_record(9).state;
    let mut revival = first_record(SUSPECT);
    revival.state.beat = state.beat + 1;
    let payload = GroupNews::Lost(revival.state).write();
    for news in [GroupNews::Lost(author), GroupNews::Lost(state), GroupNews::Record(revival)] {
        server.message(news.write());
    }
    assert!(passes_on_suspect(&mut server));

    server.put(Input::Message { from: author.node, channel: ChannelId::DEFAULT, payload });
    assert_eq!(time_to_verdict(&mut server), 0);
}

/// Delivers a verdict from a node that the server has declared dead.
fn send_from_other_side(server: &mut Server, lost: RecordState) {
    let author = first_record(9).state;
    server.message(GroupNews::Lost(author).write());
    let payload = GroupNews::Lost(lost).write();
    server.put(Input::Message { from: author.node, channel: ChannelId::DEFAULT, payload });
}

#[test]
fn a_server_that_was_isolated_believes_the_nodes_that_it_has_declared_dead() {
    let (mut server, state) = reconnect();
    server.advance(Duration::from_millis(9_500));
    send_from_other_side(&mut server, state);
    assert_eq!(time_to_verdict(&mut server), 0);
}

#[test]
fn the_last_heartbeat_of_a_dead_node_does_not_refute_a_verdict_from_the_other_side() {
    for is_second in [false, true] {
        let (mut server, state) = start();
        server.advance(Duration::from_secs(11));
        let last = RecordState { beat: state.beat + 1, ..state };
        if is_second {
            send_from_other_side(&mut server, state);
        }
        send_from_other_side(&mut server, last);
        server.message(GroupNews::Record(RecordPart::empty(last)).write());
        assert!((5_000..7_000).contains(&time_to_verdict(&mut server)));
    }
}

#[test]
fn a_verdict_from_the_other_side_is_believed_if_neighbors_do_not_change() {
    let (mut server, state) = start_with(ReachNews::NoMesh);
    server.advance(Duration::from_secs(11));
    send_from_other_side(&mut server, state);
    assert_eq!(time_to_verdict(&mut server), 0);
}

#[test]
fn a_server_that_has_just_joined_confirms_no_outdated_verdict() {
    for ((mut server, state), is_confirmed) in [(start(), true), (reconnect(), false)] {
        gossip(&mut server, RecordPart::empty(state));
        server.advance(Duration::from_secs(1));
        server.message(GroupNews::Lost(RecordState { beat: state.beat - 1, ..state }).write());
        server.advance(Duration::from_secs(3));
        let verdict =
            GroupNews::Lost(if is_confirmed { state } else { unwitnessed(state) }).write();
        assert!(
            server
                .take_effects()
                .iter()
                .any(|effect| matches!(effect, Effect::Broadcast(it) if it.payload == verdict))
        );

        let from = NodeId::from_u64(PEER);
        server.message(
            GroupNews::Compare { from, known: vec![state], all: false, mutual: false }.write(),
        );
        server.run();
        let notice =
            if is_confirmed { RecordState { version: 0, ..state } } else { unwitnessed(state) };
        assert!(sent(&mut server).any(|it| it == GroupNews::Lost(notice).write()));
    }
}

#[test]
fn the_client_of_one_hub_waits_for_repairs_only_after_an_outage() {
    let [usual, after_outage] = [start(), reconnect()].map(|(mut server, state)| {
        let mut hub = records(PEER);
        let process = process(PEER, 1);
        for place in [gossip_name(process.node), hub_name(process.node)] {
            hub.change(at(0), &Change { place, process, joined: true });
        }
        hub.renew(at(0), hub_name(process.node), process);
        server.signal(Signal::Reach(ReachNews::NoMesh));
        gossip(&mut server, hub.since(process.node, 0).unwrap());

        server.message(GroupNews::Lost(unwitnessed(state)).write());
        time_to_verdict(&mut server)
    });
    assert_eq!(after_outage - usual, 3_000);
}

#[test]
fn a_new_peer_that_calls_the_roll_gets_an_answer() {
    let (mut server, _) = start();
    connect(&mut server, SUSPECT);
    let payload = MemberMessage::Present { ticks_left: 15, names: vec![] }.write();
    let from = NodeId::from_u64(SUSPECT);
    server.put(Input::Message { from, channel: ChannelId::DEFAULT, payload });
    server.run();
    server.advance(Duration::from_secs(1));
    assert!(has_sent_names(&mut server));
}

#[test]
fn a_neighbor_that_is_replaced_keeps_its_time_to_refute_a_verdict() {
    let times = [CloseReason::PingTimeout, CloseReason::NotWanted].map(|reason| {
        let (mut server, state) = start();
        connect(&mut server, SUSPECT);
        server.message(GroupNews::Lost(state).write());
        server.signal(Signal::NodeDown { instance: instance(SUSPECT), reason });
        time_to_verdict(&mut server)
    });
    assert_eq!(times, [0, 1_000]);
}

#[test]
fn a_node_that_a_bare_heartbeat_revives_can_still_be_challenged() {
    let mut own = records(1);
    let state = first_record(SUSPECT).state;
    own.apply(at(0), first_record(SUSPECT));
    own.mark_dead(at(0), &state);
    assert!(!own.can_gossip(state.node));

    own.apply(at(1), RecordPart::empty(RecordState { beat: state.beat + 1, ..state }));
    assert!(own.can_gossip(state.node));
}
