//! When a server declares a suspect dead, if the servers know different last heartbeats.

use super::super::messages::{MemberMessage, gossip_name, hub_name};
use super::*;
use crate::interface::{Dissemination, ProcessAct, ReachNews, Signal};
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
    server.message(Notice::Unwitnessed(state).to_news().write());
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

fn call_the_roll(server: &mut Server) {
    let payload = MemberMessage::Present { ticks_left: 15, names: vec![] }.write();
    let from = NodeId::from_u64(SUSPECT);
    server.put(Input::Message { from, channel: ChannelId::DEFAULT, payload });
    server.run();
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

/// The broadcasts that the server has flooded.
fn flooded(server: &mut Server) -> Vec<bytes::Bytes> {
    let key = Dissemination::Thorough.ephemeral_key();
    let payloads = server.take_effects().into_iter().filter_map(|effect| match effect {
        Effect::Broadcast(it) if it.key == key => Some(it.payload),
        _ => None,
    });
    payloads.collect()
}

#[test]
fn a_challenge_is_flooded_only_soon_after_a_silence_and_then_despite_an_older_one() {
    for (seconds, is_flooded) in [(3, true), (15, false)] {
        let (mut server, state) = start();
        gossip(&mut server, first_record(9));
        connect(&mut server, SUSPECT);
        server.signal(Signal::Reach(ReachNews::Silent(state.node)));
        server.run();
        server.advance(Duration::from_secs(seconds));

        server.signal(Signal::NodeDown {
            instance: instance(SUSPECT),
            reason: CloseReason::PingTimeout,
        });
        if is_flooded {
            server.message(MemberMessage::Challenge(RecordState { beat: 1, ..state }).write());
        }
        server.run();
        server.advance(Duration::from_secs(3));
        let challenge = is_flooded.then(|| MemberMessage::Challenge(state).write());
        assert_eq!(flooded(&mut server), Vec::from_iter(challenge));
    }
}

#[test]
fn the_answer_to_a_challenge_is_flooded_only_soon_after_a_silence() {
    for (seconds, count) in [(14, 1), (15, 0)] {
        let (mut server, state) = start();
        server.signal(Signal::Reach(ReachNews::Silent(state.node)));
        server.run();
        server.advance(Duration::from_secs(seconds));

        let node = server.me().node;
        server.message(MemberMessage::Challenge(RecordState { node, ..state }).write());
        server.run();
        server.advance(STEP);
        assert_eq!(flooded(&mut server).len(), count);
    }
}

#[test]
fn a_roll_call_abandons_its_unanswered_requests() {
    let (mut server, _) = start();
    connect(&mut server, SUSPECT);
    server.advance(Duration::from_secs(10));
    server.take_effects();
    call_the_roll(&mut server);
    server.advance(Duration::from_secs(5));

    let (mut begun, mut abandoned) = (vec![], vec![]);
    for effect in server.take_effects() {
        match effect {
            Effect::Act(ProcessAct::Call { number, .. }) => begun.push(number),
            Effect::Act(ProcessAct::Abandon { number }) => abandoned.push(number),
            _ => {}
        }
    }
    assert!(!begun.is_empty());
    assert_eq!(abandoned, begun);
}

#[test]
fn a_server_that_has_just_joined_confirms_no_outdated_verdict() {
    for ((mut server, state), is_confirmed) in [(start(), true), (reconnect(), false)] {
        gossip(&mut server, RecordPart::empty(state));
        server.advance(Duration::from_secs(1));
        server.message(GroupNews::Lost(RecordState { beat: state.beat - 1, ..state }).write());
        server.advance(Duration::from_secs(3));
        let verdict = GroupNews::Lost(if is_confirmed {
            state
        } else {
            Notice::Unwitnessed(state).to_wire()
        })
        .write();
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
        let notice = if is_confirmed {
            RecordState { version: 0, ..state }
        } else {
            Notice::Unwitnessed(state).to_wire()
        };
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

        server.message(Notice::Unwitnessed(state).to_news().write());
        time_to_verdict(&mut server)
    });
    assert_eq!(after_outage - usual, 3_000);
}

#[test]
fn a_new_peer_that_calls_the_roll_gets_an_answer() {
    let (mut server, _) = start();
    connect(&mut server, SUSPECT);
    call_the_roll(&mut server);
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
