//! When a server declares a suspect dead, if the servers know different last heartbeats.

use super::super::messages::{MemberMessage, gossip_name};
use super::super::records::unwitnessed;
use super::*;
use crate::interface::{ReachNews, Signal};
use crate::types::CloseReason;

const PEER: u64 = 5;
const SUSPECT: u64 = 7;
const STEP: Duration = Duration::from_millis(50);

/// A server with one peer, and the state in which it knows the suspect.
fn start() -> (Server, RecordState) {
    let mut server = Solo::start(ServerProcess::new(GroupServer::default()));
    server.signal(Signal::Reach(ReachNews::NeighborsChange));
    connect(&mut server, PEER);
    server.advance(Duration::from_secs(20));

    let mut suspect = records(SUSPECT);
    let process = process(SUSPECT, 1);
    suspect.change(at(0), &Change { place: gossip_name(process.node), process, joined: true });
    suspect.change(at(0), &change("room", process, true));
    let mut part = suspect.since(process.node, 0).unwrap();
    part.state.beat = 20;
    let state = part.state;
    gossip(&mut server, part);
    (server, state)
}

fn gossip(server: &mut Server, part: RecordPart) {
    let from = NodeId::from_u64(PEER);
    server.message(GroupNews::Answer { from, parts: vec![part], more: false }.write());
    server.run();
}

/// The milliseconds until the suspect's process has left its group.
fn time_to_verdict(server: &mut Server) -> u128 {
    let began = server.now();
    while ask(server, &GroupCall::Processes(name("room"))) != GroupReply::Processes(vec![]) {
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
fn gossip_restarts_a_suspicion_at_once_but_a_challenge_gets_no_new_time_for_repairs() {
    let by_gossip = |server: &mut Server, state| gossip(server, RecordPart::empty(state));
    let whole = time_after(1, by_gossip);
    assert!((5_000..6_000).contains(&whole), "{whole}");
    assert_eq!(time_after(4, by_gossip), whole);

    let by_challenge =
        |server: &mut Server, state| server.message(MemberMessage::Challenge(state).write());
    assert_eq!(time_after(1, by_challenge), time_after(1, |_, _| {}));
    assert_eq!(time_after(4, by_challenge), whole - 3_000);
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
