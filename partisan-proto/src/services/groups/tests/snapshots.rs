//! Snapshots of several pages, and servers that stay behind.

use alloc::string::ToString;

use proptest::prelude::*;

use super::*;
use crate::processes::Actor;
use crate::processes::behaviour::Report;
use crate::processes::overview::Overview;

pub(super) const OWNER: NodeId = NodeId::from_u64(5);
const REQUESTER: NodeId = NodeId::from_u64(2);
pub(super) const PAGE: u64 = MAX_CHANGES as u64;
pub(super) const SECOND: Duration = Duration::from_secs(1);
/// A time at which the tombstones of the time zero have expired.
pub(super) const OLD: u64 = 700;

/// An owner with this many members.
pub(super) fn owner(members: u64) -> Records {
    let mut owner = records(5);
    (0..members).for_each(|serial| _ = owner.change(at(0), &change("a", process(5, serial), true)));
    owner
}

/// Lets members leave, and their tombstones expire.
pub(super) fn leave_long_ago(owner: &mut Records, serials: &[u64]) {
    serials.iter().for_each(|it| _ = owner.change(at(0), &change("a", process(5, *it), false)));
    owner.expire(at(OLD), OWNER, &OrderedMap::new());
}

pub(super) fn read_news(payload: &[u8]) -> Option<GroupNews> {
    postcard::from_bytes(crate::processes::envelope::as_cast(payload)?).ok()
}

fn members(records: &Records) -> Vec<ProcessId> {
    records.processes(OWNER, name("a"))
}

/// A server that answers requests.
struct Source {
    records: Records,
    transfers: Transfers,
}

impl Source {
    fn new(records: Records) -> Self {
        Self { records, transfers: Transfers::default() }
    }

    fn answer(&mut self, seconds: u64, known: &[RecordState]) -> Vec<RecordPart> {
        let is_offered = |state: &RecordState| state.node == OWNER;
        self.transfers.answer(at(seconds), &self.records, REQUESTER, known, is_offered).0
    }

    /// Answers one request in each of these seconds. Returns the changes that the replica reports.
    fn serve(&mut self, seconds: core::ops::Range<u64>, replica: &mut Records) -> Vec<Change> {
        let mut changes = Vec::new();
        for second in seconds {
            for part in self.answer(second, &known(replica)) {
                assert!(
                    part.changes.iter().filter(|(version, _)| *version > 0).count() <= MAX_CHANGES
                );
                changes.extend(replica.apply(at(second), part).changes);
            }
        }
        changes
    }
}

#[test]
fn a_new_replica_gets_each_page_of_an_old_record_once() {
    let mut source = Source::new(owner(3 * PAGE));
    leave_long_ago(&mut source.records, &[7]);
    let mut replica = records(2);

    assert_eq!(source.serve(0..3, &mut replica).len() as u64, 3 * PAGE - 1);
    assert_eq!(replica.state(OWNER), source.records.state(OWNER));
}

#[test]
fn a_stale_replica_reports_only_the_members_that_have_left() {
    let mut source = Source::new(owner(3 * PAGE));
    let mut replica = records(2);
    source.serve(0..3, &mut replica);
    let gone = [7, 2 * PAGE, 3 * PAGE - 1];
    leave_long_ago(&mut source.records, &gone);

    let changes = source.serve(OLD..OLD + 4, &mut replica);
    assert_eq!(changes, gone.map(|serial| change("a", process(5, serial), false)));
    assert_eq!(replica.state(OWNER), source.records.state(OWNER));
}

#[test]
fn a_replica_from_a_snapshot_passes_on_the_leaves_that_had_expired() {
    let mut source = Source::new(owner(3));
    let mut stale = records(2);
    source.serve(0..1, &mut stale);
    leave_long_ago(&mut source.records, &[1]);
    source.records.change(at(OLD), &change("a", process(5, 9), true));
    let mut restarted = records(3);
    source.serve(OLD..OLD + 1, &mut restarted);

    let changes = Source::new(restarted).serve(OLD..OLD + 1, &mut stale);
    assert_eq!(changes, [change("a", process(5, 1), false), change("a", process(5, 9), true)]);
}

#[test]
fn a_replica_from_a_snapshot_sends_no_snapshot_to_one_that_has_missed_only_recent_changes() {
    let mut source = Source::new(owner(3));
    leave_long_ago(&mut source.records, &[1]);
    let recent = source.records.state(OWNER).unwrap();
    for joined in [true, false] {
        source.records.change(at(OLD), &change("a", process(5, 9), joined));
    }
    let mut restarted = records(3);
    source.serve(OLD..OLD + 1, &mut restarted);

    let parts = Source::new(restarted).answer(OLD, &[recent]);
    assert_eq!(parts, Vec::from_iter(source.records.since(OWNER, recent.version)));
}

#[test]
fn the_entry_for_expired_tombstones_keeps_its_bytes() {
    let bytes = postcard::to_allocvec(&messages::expiry_entry(300)).unwrap();
    assert_eq!(bytes, b"\x00\x01\x10partisan.expired\xac\x02\x00");
}

#[test]
fn a_second_source_rewinds_only_a_replica_that_stands_still_and_ever_more_rarely() {
    // Both sources have expired a tombstone, so they must send a snapshot. It has nine pages.
    let [mut first, mut second] = [(); 2].map(|()| Source::new(owner(9 * PAGE)));
    [&mut first, &mut second].into_iter().for_each(|it| leave_long_ago(&mut it.records, &[7]));
    let mut replica = records(2);

    // While the first source sends a page each second, the second one sends none.
    for now in 0..5 {
        first.serve(now..now + 1, &mut replica);
        assert_eq!(second.answer(now, &known(&replica))[0].changes, []);
    }

    // The first source falls silent, and all answers of the second are lost. After each rewind, that one
    // takes a second to observe the version, and then waits twice as long as before: 2, 4 and 8 s.
    let rewinds = (5..30).filter(|now| second.answer(*now, &known(&replica))[0].anew);
    assert_eq!(Vec::from_iter(rewinds), [5, 8, 13, 22]);
}

#[test]
fn a_broadcast_never_carries_a_part_of_a_snapshot() {
    let mut owner = owner(2 * PAGE);
    leave_long_ago(&mut owner, &[7]);
    let empty = owner.state(OWNER).map(RecordPart::empty);
    assert_eq!([0, PAGE].map(|version| owner.since(OWNER, version)), [empty.clone(), empty]);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(12))]

    #[test]
    fn stale_replicas_converge_although_answers_are_lost(
        version in prop_oneof![0..3 * PAGE, PAGE - 2..PAGE + 3],
        gone in prop::collection::vec(prop_oneof![0..3 * PAGE, 0..PAGE], 1..4),
        losses in prop::collection::vec(any::<bool>(), 6),
    ) {
        let mut replica = records(2);
        let mut young = Source::new(owner(version));
        for part in (0..3).flat_map(|page| young.records.since(OWNER, page * PAGE)) {
            replica.apply(at(0), part);
        }
        young.records = owner(3 * PAGE);
        leave_long_ago(&mut young.records, &gone);

        let mut source = young;
        for (now, is_lost) in (OLD..OLD + 40).zip(losses.into_iter().chain([false; 40])) {
            let state = replica.state(OWNER).unwrap();
            for part in source.answer(now, &[state]).into_iter().filter(|_| !is_lost) {
                replica.apply(at(now), part);
            }
        }
        prop_assert_eq!(members(&replica), members(&source.records));
    }
}

/// Answers each request with the first page, as a faulty owner might. Returns the number of pages.
fn answer_with_first_page(
    server: &mut Server,
    owner: &mut Records,
    reports: &mut Vec<Report>,
) -> usize {
    owner.raise_heartbeat(at(0), OWNER);
    let state = owner.state(OWNER).unwrap();
    let mut first_page = owner.live().next().unwrap().page(0, MAX_CHANGES);
    first_page.changes.remove(0);
    let mut pages = 0;
    for effect in server.take_effects() {
        let request = match effect {
            Effect::Send(send) => read_news(&send.payload),
            Effect::Report(report) => {
                reports.push(*report);
                continue;
            }
            _ => None,
        };
        let Some(GroupNews::Compare { known, mutual, .. }) = request else { continue };
        let version = known.iter().find(|it| it.node == OWNER).map_or(0, |it| it.version);
        if version < state.version {
            let parts = vec![RecordPart { anew: version > 0, ..first_page.clone() }];
            // The network duplicates it.
            (0..2).for_each(|_| {
                server.message(
                    GroupNews::Answer { from: OWNER, parts: parts.clone(), more: true }.write(),
                )
            });
            pages += 1;
        }
        if mutual {
            server.message(
                GroupNews::Compare { from: OWNER, known: vec![state], all: true, mutual: false }
                    .write(),
            );
        }
    }
    server.run();
    pages
}

#[test]
fn beside_a_faulty_owner_a_server_asks_at_a_bounded_rate_and_warns_once_until_it_has_caught_up() {
    let mut server = Solo::start(ServerProcess::new(GroupServer::default()));
    let mut owner = owner(PAGE + 9);
    leave_long_ago(&mut owner, &[7]);
    connect(&mut server, 5);
    let warnings = |server: &Server| {
        let mut overview = Overview::default();
        server.actor().inspect(server.now(), &mut overview);
        overview.warnings
    };

    let mut reports = Vec::new();
    let mut run_for = |server: &mut Server, seconds: usize| -> usize {
        let step = |_| {
            server.advance(SECOND / 10);
            answer_with_first_page(server, &mut owner, &mut reports)
        };
        (0..10 * seconds).map(step).sum()
    };
    assert!(run_for(&mut server, 55) <= 130, "about two pages a second");
    assert_eq!(warnings(&server), [""; 0]);
    assert!(run_for(&mut server, 60) <= 130, "the duplicates do not multiply");
    assert_eq!(reports, [Report::DirectoryBehind { node: OWNER.to_string(), others: 0 }]);
    assert_eq!(warnings(&server), [reports[0].to_string()]);

    let rest = owner.live().next().unwrap().page(PAGE, MAX_CHANGES);
    server.message(GroupNews::Answer { from: OWNER, parts: vec![rest], more: false }.write());
    server.advance(3 * SECOND);
    assert_eq!(warnings(&server), [""; 0]);
}

#[test]
fn a_connected_peer_that_has_expired_is_invited_until_it_turns_out_to_run_no_server() {
    let mut server = Solo::start(ServerProcess::new(GroupServer::default()));
    connect(&mut server, 5);
    server.message(GroupNews::Record(owner(1).since(OWNER, 0).unwrap()).write());
    let mut monitors = Vec::new();
    let mut count_invitations = |server: &mut Server, rounds| {
        (0..rounds).for_each(|_| server.advance(10 * SECOND));
        let mut is_invitation = |effect: &Effect| match effect {
            Effect::Send(send) => matches!(
                read_news(&send.payload),
                Some(GroupNews::Compare { all: false, mutual: true, .. })
            ),
            Effect::Act(ProcessAct::Monitor { number, .. }) => {
                monitors.push(*number);
                false
            }
            _ => false,
        };
        (
            server.take_effects().into_iter().filter(|it| is_invitation(it)).count(),
            monitors.last().copied(),
        )
    };

    // The tombstone has expired too by the end.
    count_invitations(&mut server, 100);
    let (invitations, monitor) = count_invitations(&mut server, 6);
    assert_eq!(invitations, 6);

    let target = GroupServer::on(OWNER).target().clone();
    server.signal(crate::Signal::Down {
        number: monitor.unwrap(),
        target,
        tag: 0,
        reason: crate::ExitReason::NoProcess,
    });
    assert_eq!(count_invitations(&mut server, 6).0, 0);
}
