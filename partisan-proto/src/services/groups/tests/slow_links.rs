//! Requests whose answers may still be queued, and the names that wait for those answers.

use bytes::Bytes;

use super::snapshots::{OLD, OWNER, PAGE, SECOND, leave_long_ago, owner, read_news};
use super::*;
use crate::processes::Input;
use crate::services::groups::messages::{MemberMessage, gossip_name, values_name};
use crate::types::{ChannelId, CloseReason, ReplyTo};

const OTHER: NodeId = NodeId::from_u64(9);

const fn millis(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// A server that answers when the test says so.
struct Peer {
    node: NodeId,
    records: Records,
    transfers: Transfers,
    /// The comparisons that it has not answered, barriers included.
    requests: Vec<(Vec<RecordState>, bool)>,
    requests_for_values: usize,
}

impl Peer {
    /// The owner of a record of this many pages.
    fn owner(pages: u64) -> Self {
        let mut records = records(5);
        records.change(
            at(0),
            &Change { place: gossip_name(OWNER), process: process(5, 1), joined: true },
        );
        for serial in 1..pages * PAGE {
            records.change(at(0), &change("a", process(5, serial), true));
        }
        Self::new(OWNER, records)
    }

    fn new(node: NodeId, records: Records) -> Self {
        let transfers = Transfers::default();
        Self { node, records, transfers, requests: vec![], requests_for_values: 0 }
    }

    fn barriers(&self) -> usize {
        self.requests.iter().filter(|request| is_barrier(request)).count()
    }

    fn comparisons(&self) -> usize {
        self.requests.len() - self.barriers()
    }

    /// Answers its oldest request.
    fn answer(&mut self, server: &mut Server) {
        let (known, all) = self.requests.remove(0);
        let me = server.me().node;
        let (parts, more) = self.transfers.answer(server.now(), &self.records, me, &known, |_| all);
        server.message(GroupNews::Answer { from: self.node, parts, more }.write());
        server.run();
    }

    fn answer_all(&mut self, server: &mut Server) {
        (0..self.requests.len()).for_each(|_| self.answer(server));
    }

    /// Gives the server the first change of the owner's record, and tells it of the others.
    fn greet(&self, server: &mut Server) {
        let record = self.records.live().next().unwrap();
        for part in [record.page(0, 1), RecordPart::empty(record.state())] {
            server.message(GroupNews::Record(part).write());
        }
    }
}

fn is_barrier((known, all): &(Vec<RecordState>, bool)) -> bool {
    !all && known.iter().all(|state| state.node == NodeId::from_u64(1))
}

/// A new server with sessions to these peers.
fn joined(peers: &[u64]) -> Server {
    let mut server = Solo::start(ServerProcess::new(GroupServer::default()));
    peers.iter().for_each(|peer| connect(&mut server, *peer));
    server
}

/// A server that has caught up once, was isolated, and now has a session to the owner.
fn rejoined() -> Server {
    let mut server = joined(&[8]);
    let mut first = Peer::new(NodeId::from_u64(8), records(8));
    for _ in 0..7 {
        run(&mut server, SECOND, &mut [&mut first]);
        first.answer_all(&mut server);
    }
    server.signal(crate::Signal::NodeDown { instance: instance(8), reason: CloseReason::Stopped });
    connect(&mut server, 5);
    server
}

/// A server whose catch-up with the owner is over.
fn settled() -> Server {
    let mut server = joined(&[5]);
    server.advance(7 * SECOND);
    server.signal(crate::Signal::NodeDown { instance: instance(5), reason: CloseReason::Stopped });
    connect(&mut server, 5);
    let mut empty = Peer::new(OWNER, records(5));
    for _ in 0..7 {
        run(&mut server, SECOND, &mut [&mut empty]);
        empty.answer_all(&mut server);
    }
    server
}

/// Advances the time, and gives the peers their requests.
fn run(server: &mut Server, span: Duration, peers: &mut [&mut Peer]) {
    server.advance(span);
    for effect in server.take_effects() {
        let Effect::Send(send) = effect else { continue };
        let Some(peer) = peers.iter_mut().find(|peer| peer.node == send.to) else { continue };
        match (read_news(&send.payload), MemberMessage::read(&send.payload)) {
            (Some(GroupNews::Compare { known, all, mutual, .. }), _) if all || !mutual => {
                peer.requests.push((known, all));
            }
            (_, Some(MemberMessage::AskValuesOf(_))) => peer.requests_for_values += 1,
            _ => {}
        }
    }
}

fn look_up(server: &mut Server) -> ReplyTo {
    server.request(ServerRef::<GroupServer>::write_call(&GroupCall::Whereis(name("a"))).unwrap())
}

fn version(server: &Server) -> u64 {
    server.actor().engine().server().records.state(OWNER).map_or(0, |state| state.version)
}

#[test]
fn each_page_is_requested_once_however_late_the_answers_to_its_barriers_are() {
    let mut owner = Peer::owner(4);
    let mut server = joined(&[5]);
    for page in 1..=4 {
        run(&mut server, millis(1_500), &mut [&mut owner]);
        assert_eq!(owner.comparisons(), 1);
        assert!(owner.barriers() > 0);

        owner.answer_all(&mut server);
        assert_eq!(version(&server), page * PAGE);
    }
}

#[test]
fn the_answer_to_a_barrier_repeats_a_lost_request_and_does_not_end_the_catch_up() {
    let mut owner = Peer::owner(1);
    let mut server = joined(&[5]);
    let lookup = look_up(&mut server);
    run(&mut server, millis(420), &mut [&mut owner]);
    owner.requests.remove(0);

    owner.answer_all(&mut server);
    run(&mut server, millis(20), &mut [&mut owner]);
    assert_eq!((owner.comparisons(), server.take_reply(lookup)), (1, None));

    owner.answer_all(&mut server);
    assert!(server.take_reply(lookup).is_some());
}

#[test]
fn another_peer_is_asked_only_when_the_next_page_is_overdue() {
    let mut owner = Peer::owner(4);
    let mut other = Peer::new(OTHER, Peer::owner(4).records);
    let mut server = joined(&[5, 9]);
    run(&mut server, millis(800), &mut [&mut owner, &mut other]);
    owner.answer_all(&mut server);
    other.answer_all(&mut server);

    // The first page took about 600 ms.
    run(&mut server, millis(1_600), &mut [&mut owner, &mut other]);
    assert_eq!((owner.comparisons(), other.comparisons()), (1, 0));
    run(&mut server, millis(400), &mut [&mut owner, &mut other]);
    assert_eq!((owner.comparisons(), other.comparisons()), (1, 1));
}

#[test]
fn missing_changes_and_values_are_requested_again_only_after_the_answer_to_a_barrier() {
    for lacks_changes in [true, false] {
        let mut owner = Peer::owner(0);
        owner.records.renew(at(0), values_name(OWNER), process(5, 1));
        let mut server = settled();
        match lacks_changes {
            true => owner.greet(&mut server),
            false => {
                server.message(GroupNews::Record(owner.records.since(OWNER, 0).unwrap()).write())
            }
        }
        let requests = |owner: &Peer| owner.comparisons() + owner.requests_for_values;

        run(&mut server, 4 * SECOND, &mut [&mut owner]);
        assert_eq!(requests(&owner), 1);

        owner.requests.retain(is_barrier);
        owner.requests_for_values = 0;
        owner.answer_all(&mut server);
        run(&mut server, Duration::ZERO, &mut [&mut owner]);
        assert_eq!(requests(&owner), 1);
    }
}

#[test]
fn a_new_session_is_asked_at_once_and_a_silent_peer_after_a_minute() {
    for is_reconnected in [true, false] {
        let mut owner = Peer::owner(2);
        let mut server = settled();
        owner.greet(&mut server);
        run(&mut server, SECOND, &mut [&mut owner]);

        if is_reconnected {
            let reason = CloseReason::PingTimeout;
            server.signal(crate::Signal::NodeDown { instance: instance(5), reason });
            connect(&mut server, 5);
        }
        run(&mut server, if is_reconnected { millis(300) } else { 70 * SECOND }, &mut [&mut owner]);
        assert!((2..=3).contains(&owner.comparisons()), "{}", owner.comparisons());
    }
}

#[test]
fn a_late_rewind_does_not_undo_the_pages_of_another_server() {
    let mut source = Peer::owner(4);
    leave_long_ago(&mut source.records, &[7]);
    let mut other = Peer::new(OTHER, records(9));
    let mut server = joined(&[5, 9]);
    source.greet(&mut server);
    for _ in 0..2 {
        run(&mut server, millis(300), &mut [&mut source, &mut other]);
        source.answer_all(&mut server);
    }
    let reached = version(&server);
    assert!(reached > PAGE);

    let record = source.records.live().next().unwrap();
    let state = RecordState { version: record.expired_version(), ..record.state() };
    let parts = [RecordPart::empty(state), record.page(0, MAX_CHANGES)];
    let parts = parts.map(|part| RecordPart { anew: true, ..part }).to_vec();
    server.message(GroupNews::Answer { from: OTHER, parts, more: true }.write());
    server.run();
    assert_eq!(version(&server), reached);
}

#[test]
fn a_snapshot_that_outlasts_the_tombstones_of_its_time_is_not_begun_again() {
    let mut owner = Peer::owner(9);
    leave_long_ago(&mut owner.records, &[7]);
    let mut replica = records(2);
    for page in 0..9 {
        let now = at(OLD + 100 * page);
        let (parts, _) =
            owner.transfers.answer(now, &owner.records, OTHER, &known(&replica), |_| true);
        parts.into_iter().for_each(|part| _ = replica.apply(now, part));

        // A member of the first page leaves.
        if page < 8 {
            owner.records.change(now, &change("a", process(5, 100 + page), false));
            owner.records.expire(now, OWNER, &owner.transfers.needed_tombstones(now));
        }
    }
    catch_up(at(OLD + 900), &owner.records, &mut replica);
    assert_eq!(replica.processes(OWNER, name("a")), owner.records.processes(OWNER, name("a")));
    assert_eq!(owner.records.live().next().unwrap().expired_version(), 9 * PAGE + 1);

    // Neither an idle snapshot nor an endless one keeps a tombstone forever.
    assert!(owner.transfers.needed_tombstones(at(OLD + 1_000)).is_empty());
    let needed = owner.transfers.needed_tombstones(at(OLD + 900));
    owner.records.expire(at(OLD + 3_601), OWNER, &needed);
    assert_eq!(owner.records.live().next().unwrap().expired_version(), 9 * PAGE + 2);
}

#[test]
fn names_wait_while_pages_are_new_even_if_they_slow_down() {
    let mut owner = Peer::owner(4);
    let mut server = joined(&[5]);
    let lookup = look_up(&mut server);
    for seconds in [2, 4, 6, 8] {
        run(&mut server, seconds * SECOND, &mut [&mut owner]);
        assert_eq!(server.take_reply(lookup), None);
        owner.answer_all(&mut server);
    }
    assert!(server.take_reply(lookup).is_some());
}

#[test]
fn broadcasts_keep_names_waiting_only_while_a_page_may_be_queued_behind_them() {
    // The peer is silent, sends one page, or sends that page twice.
    for (pages, seconds) in [(0, 3), (1, 63), (2, 3)] {
        let mut owner = Peer::owner(4);
        let mut server = rejoined();
        let lookup = look_up(&mut server);
        run(&mut server, millis(220), &mut [&mut owner]);
        let request = owner.requests[0].clone();
        for _ in 0..pages {
            owner.requests = vec![request.clone()];
            owner.answer(&mut server);
        }

        let mut writer = records(9);
        let waited = (1..100).find(|serial| {
            writer.change(at(0), &change("b", process(9, *serial), true));
            server.message(GroupNews::Record(writer.since(OTHER, serial - 1).unwrap()).write());
            server.advance(SECOND + millis(20));
            server.take_reply(lookup).is_some()
        });
        assert!(waited.is_some_and(|it| (seconds - 2..=seconds).contains(&it)), "{waited:?}");
    }
}

/// The first page ends later each time that one of its members leaves.
#[test]
fn a_repeated_page_does_not_keep_names_waiting_even_with_a_new_member_in_it() {
    let mut owner = owner(2 * PAGE);
    let mut server = rejoined();
    let lookup = look_up(&mut server);
    for serial in 0..4 {
        server.advance(millis(if serial == 0 { 200 } else { 900 }));
        owner.change(at(0), &change("a", process(5, serial), false));
        let page = owner.live().next().unwrap().page(0, MAX_CHANGES);
        let parts = vec![RecordPart { anew: serial > 0, ..page }];
        server.message(GroupNews::Answer { from: OWNER, parts, more: true }.write());
    }
    assert_eq!(server.take_reply(lookup), None);

    server.advance(millis(320));
    assert!(server.take_reply(lookup).is_some());
}

/// Returns the answer of a server with one value to a request of [`OTHER`], which is built from its state.
fn answer_to(request: impl FnOnce(RecordState) -> Bytes) -> Bytes {
    let mut server = Solo::start(ServerProcess::new(GroupServer::default()));
    let join = MemberRequest::Join(name("a"), server.other(), Value::new("ann").unwrap());
    server.request(ServerRef::<MemberProtocol>::write_call(&join.into()).unwrap());
    server.run();
    server.message(GroupNews::Record(records(9).since(OTHER, 0).unwrap()).write());
    server.run();
    server.take_effects();

    let own = server.actor().engine().server().records.state(server.me().node).unwrap();
    server.put(Input::Message { from: OTHER, channel: ChannelId::DEFAULT, payload: request(own) });
    server.run();
    let answer = server.take_effects().into_iter().find_map(|effect| match effect {
        Effect::Send(send) if send.to == OTHER => Some(send.payload),
        _ => None,
    });
    answer.expect("the server answers")
}

/// This barrier lists only the record of its sender, with the heartbeat zero.
#[test]
fn a_barrier_for_an_unknown_server_is_answered_with_nothing_about_others() {
    let answer = answer_to(|_| {
        let known = vec![RecordState { beat: 0, ..records(9).state(OTHER).unwrap() }];
        GroupNews::Compare { from: OTHER, known, all: false, mutual: false }.write()
    });
    let Some(GroupNews::Answer { parts, more: false, .. }) = read_news(&answer) else { panic!() };
    assert!(parts.iter().all(|part| part.state.node == OTHER && part.changes.is_empty()));
}
