//! Tests of the process that owns one shard.

use super::*;
use crate::processes::Input;
use crate::processes::behaviour::{AsyncContext, AsyncServer, AsyncServerProcess, Info};
use crate::services::keyed::local::{MOVE, RENEW};
use crate::services::keyed::messages::{QUESTION_TIMEOUT, STARTED, STOP};
use crate::services::keyed::shard::{
    ABORT_TIMEOUT, ACTIVATION_BITS, EXPLAIN_AFTER, MAX_FAILURES, Shard,
};
use crate::services::keyed::slot::MAX_WAITERS;
use crate::services::leases::LeaseReply;
use crate::types::{ChannelId, RequestId, write_behind};

/// The router that owns the shard under test.
fn router() -> ProcessId {
    process(1, 9_999)
}

/// A shard that has requested its lease.
fn acquiring(options: KeyedOptions) -> Solo<Shard> {
    let lease = options.lease_name(0).unwrap();
    Solo::start(Shard::new(Instant::ZERO, kind(options), lease, router()))
}

/// Grants the lease until second 200, and replies to the request for a fencing token.
fn give_lease(solo: &mut Solo<Shard>, fence: Option<u64>) {
    answer_call(solo, Ok(LeaseReply::Held(Instant::from_secs(200))));
    solo.message(write_behind(b"\xFFfence", &fence).unwrap());
}

/// A shard that holds its lease with the fencing token 3.
fn serving(options: KeyedOptions) -> Solo<Shard> {
    let mut solo = acquiring(options);
    give_lease(&mut solo, Some(3));
    solo
}

fn locate(solo: &mut Solo<Shard>, key: &str) -> ReplyTo {
    solo.request(Question::Locate(key.into()).write())
}

fn on_started(solo: &mut Solo<Shard>, serial: u64) {
    solo.message(STARTED.write(&Serial(serial)));
    solo.run();
}

/// Takes the effects, and returns the servers that they spawn.
fn spawned(solo: &mut Solo<Shard>) -> Vec<Box<dyn Actor>> {
    solo.run();
    let actors = solo.take_effects().into_iter().filter_map(|effect| match effect {
        Effect::Spawn { actor, .. } => Some(actor),
        _ => None,
    });
    actors.collect()
}

/// Lets a server take its first step, after which it is idle.
fn start(server: &mut dyn Actor, now: Instant) {
    let mut numbers = 0;
    let serials = &mut || Serial(9);
    let mut effects = Vec::new();
    server.start(&mut ActorContext::new(now, process(1, 2), &mut numbers, serials, &mut effects));
}

fn is_killed_within(solo: &mut Solo<Shard>, span: Duration) -> bool {
    solo.advance(span);
    let kills =
        |it: &Effect| matches!(it, Effect::Act(ProcessAct::Exit { reason: ExitReason::Kill, .. }));
    solo.take_effects().iter().any(kills)
}

#[test]
fn a_shard_serves_only_with_its_lease_and_a_fencing_token() {
    for (fence, expected) in [(Some(3), Ok(process(1, 1))), (None, Err(KeyedError::NoMajority))] {
        let mut solo = acquiring(options());
        let find = solo.request(Question::Find(0).write());
        let early = locate(&mut solo, "a");
        assert_eq!(reply(&mut solo, early), Some(Found::Err(KeyedError::NotRunning)));

        give_lease(&mut solo, fence);
        assert_eq!(reply(&mut solo, find), Some(expected));
        assert_eq!(solo.ended().is_some(), fence.is_none());
    }

    // If another process holds the lease, the lookup is sent there.
    let mut solo = acquiring(options());
    let find = solo.request(Question::Find(0).write());
    answer_call(&mut solo, Ok(LeaseReply::Taken(process(2, 7))));
    assert_eq!(reply(&mut solo, find), Some(Found::Ok(process(2, 7))));
}

#[test]
fn the_next_server_of_a_key_starts_after_the_last_has_exited_and_has_a_greater_token() {
    let mut solo = serving(options().idle(SECOND));
    let lookups = [locate(&mut solo, "a"), locate(&mut solo, "a")];
    on_started(&mut solo, 2);
    assert_eq!(
        lookups.map(|it| reply(&mut solo, it)),
        [0, 1].map(|_| Some(Found::Ok(process(1, 2))))
    );
    start(&mut *spawned(&mut solo).remove(0), solo.now());

    // The server becomes idle and is told to stop, but has not exited yet.
    solo.advance(QUESTION_TIMEOUT);
    let meanwhile = locate(&mut solo, "a");
    assert_eq!((spawned(&mut solo).len(), solo.take_reply(meanwhile)), (0, None));

    down(&mut solo, 0, process(1, 2), ExitReason::Shutdown);
    assert_eq!(reply(&mut solo, meanwhile), Some(Found::Err(KeyedError::NotRunning)));

    locate(&mut solo, "a");
    solo.run();
    // The high bits of a server's token are the shard's token, and the low bits count activations.
    assert!(format!("{:?}", solo.take_effects()).contains(&format!("fence: {}", (3 << 20) + 1)));
}

#[test]
fn a_server_stops_when_it_is_idle_unless_it_is_kept() {
    for (key, is_idle) in [("a", true), ("kept", false)] {
        let mut solo = serving(options().idle(2 * SECOND).keep("kept").unwrap());
        locate(&mut solo, key);
        let mut server = spawned(&mut solo).remove(0);
        on_started(&mut solo, 2);
        solo.advance(QUESTION_TIMEOUT);

        let is_stopped_within = |solo: &mut Solo<_>, span| {
            solo.advance(span);
            solo.take_effects().iter().any(|effect| matches!(effect, Effect::Send(_)))
        };

        assert!(!is_stopped_within(&mut solo, 3 * SECOND), "it counts as busy so far");
        start(&mut *server, solo.now());
        assert!(!is_stopped_within(&mut solo, SECOND * 3 / 2));
        assert_eq!(is_stopped_within(&mut solo, SECOND / 2), is_idle);
    }
}

#[test]
fn an_idle_server_waits_while_the_call_that_started_it_is_on_its_way() {
    let of_old_router = Err(CallError::Failed(Failure::NotUnderstood));
    for last_answer in [Ok(false), of_old_router, Err(CallError::NoConnection)] {
        let mut solo = serving(options().idle(SECOND));
        let remote @ ProcessId { node, birth, serial: owner } = process(2, 1);
        let reply_to = ReplyTo { node, birth, request: RequestId { owner, number: 1 } };
        solo.put(Input::Request { reply_to, payload: Question::Locate("a".into()).write() });
        start(&mut *spawned(&mut solo).remove(0), solo.now());
        on_started(&mut solo, 2);

        // The shard asks the router whether its call is still open. Only `true` keeps the server.
        for (answer, should_stop) in [(Ok(true), false), (Ok(true), false), (last_answer, true)] {
            solo.advance(2 * QUESTION_TIMEOUT);
            assert_eq!(answer_call(&mut solo, answer), remote.into());
            let is_stopped = solo.take_effects().iter().any(|it| matches!(it, Effect::Send(_)));
            assert_eq!(is_stopped, should_stop);
        }
    }
}

#[test]
fn a_shard_gets_its_next_fencing_token_without_stopping_a_server() {
    let lease = options().lease_name(0).unwrap();
    let shard = Shard::new(Instant::ZERO, kind(options()), lease, router());
    // Only one token is left, so "a" starts, and "b" has to wait for the voters.
    let mut solo = Solo::start(shard.with_activations(3, (1 << ACTIVATION_BITS) - 1));
    give_lease(&mut solo, Some(3));

    locate(&mut solo, "a");
    let beyond = locate(&mut solo, "b");
    assert!(format!("{:?}", spawned(&mut solo)).contains(&format!("fence: {}", (4 << 20) - 1)));
    assert_eq!(reply(&mut solo, beyond), Some(Found::Err(KeyedError::NotRunning)));
    on_started(&mut solo, 2);

    // The voters refuse once, and the next start asks again.
    for fence in [None, Some(7_u64)] {
        solo.message(write_behind(b"\xFFfence", &fence).unwrap());
        locate(&mut solo, "b");
    }
    let next = format!("fence: {}", 7 << ACTIVATION_BITS);
    assert!(format!("{:?}", spawned(&mut solo)).contains(&next));
    let running = locate(&mut solo, "a");
    assert_eq!(reply(&mut solo, running), Some(Found::Ok(process(1, 2))));
}

#[test]
fn a_shard_asks_for_its_next_fencing_token_long_before_it_needs_it() {
    let lease = options().lease_name(0).unwrap();
    let shard = Shard::new(Instant::ZERO, kind(options()), lease, router());
    let mut solo = Solo::start(shard.with_activations(3, (1 << ACTIVATION_BITS) / 2));
    give_lease(&mut solo, Some(3));
    spawned(&mut solo);

    ["a", "b"].into_iter().for_each(|key| _ = locate(&mut solo, key));
    solo.run();
    let is_request =
        |it: &&Effect| matches!(it, Effect::Send(it) if it.payload.starts_with(b"\xFFfence"));
    let effects = solo.take_effects();
    assert_eq!(effects.iter().filter(is_request).count(), 1);
    assert_eq!(effects.iter().filter(|it| matches!(it, Effect::Spawn { .. })).count(), 2);
}

#[test]
fn a_start_that_fails_is_not_tried_again_at_once() {
    let mut solo = serving(options());
    let error = Found::Err(KeyedError::Start(ExitReason::Killed));

    // The server never reports its start, so it is killed.
    let first = locate(&mut solo, "a");
    solo.advance(EXPLAIN_AFTER);
    assert_eq!(reply(&mut solo, first), Some(Found::Err(KeyedError::Starting)));
    assert!(is_killed_within(&mut solo, START_TIMEOUT - EXPLAIN_AFTER));

    // One lookup arrives before its exit, and one after.
    let first = locate(&mut solo, "a");
    down(&mut solo, 0, process(1, 2), ExitReason::Killed);
    let second = locate(&mut solo, "a");
    assert_eq!([first, second].map(|it| reply(&mut solo, it)), [Some(error.clone()), Some(error)]);
    assert!(spawned(&mut solo).is_empty());

    solo.advance(START_PAUSE);
    locate(&mut solo, "a");
    assert_eq!(spawned(&mut solo).len(), 1);
}

#[test]
fn the_second_crash_before_any_request_delays_the_next_start() {
    let mut solo = serving(options());
    for serial in [2, 3] {
        locate(&mut solo, "a");
        assert_eq!(spawned(&mut solo).len(), 1);
        on_started(&mut solo, serial);
        down(&mut solo, 0, process(1, serial), ExitReason::panicked("oh"));
    }

    let early = locate(&mut solo, "a");
    let delayed = KeyedError::Failed(Failure::Exited(ExitReason::panicked("oh")));
    assert_eq!(reply(&mut solo, early), Some(Found::Err(delayed)));
    solo.advance(START_PAUSE);
    locate(&mut solo, "a");
    assert_eq!(spawned(&mut solo).len(), 1);
}

#[test]
fn a_step_that_blocks_its_thread_is_reported_once_and_not_killed() {
    let activation = Arc::new(std::sync::OnceLock::new());
    let created = Arc::clone(&activation);
    let create = Box::new(move |it: Activation| {
        created.set(it.clone()).unwrap();
        Box::new(ServerProcess::new(Echo(it))) as _
    });
    let kind = Kind { create, ..Arc::into_inner(kind(options().idle(1_000 * SECOND))).unwrap() };
    let lease = options().lease_name(0).unwrap();
    let mut solo = Solo::start(Shard::new(Instant::ZERO, kind.into(), lease, router()));
    give_lease(&mut solo, Some(3));
    locate(&mut solo, "a");
    start(&mut *spawned(&mut solo).remove(0), solo.now());
    on_started(&mut solo, 2);
    let activity = &activation.get().unwrap().activity;

    // The shard checks its lease at the seconds 100, 200 and 300. The first step ends in time.
    let blocked = 5 * SECOND;
    let report = Report::KeyBlocksThread { kind: "echo".into(), key: "a".into(), blocked };
    solo.advance(99 * SECOND);
    let short = activity.begin_step(solo.now());
    solo.advance(SECOND);
    answer_call(&mut solo, Ok(LeaseReply::Held(Instant::from_secs(300))));
    drop(short);
    solo.advance(99 * SECOND);
    assert_eq!(reports(&mut solo), []);

    let _endless = activity.begin_step(solo.now());
    solo.advance(SECOND);
    answer_call(&mut solo, Ok(LeaseReply::Held(Instant::from_secs(400))));
    solo.advance(4 * SECOND);
    assert_eq!(reports(&mut solo), [report]);
    solo.advance(150 * SECOND);
    assert!(reports(&mut solo).is_empty() && !activity.is_aborted());
}

#[test]
fn a_node_runs_at_most_max_servers() {
    let mut solo = serving(options().max_servers(1));
    locate(&mut solo, "a");
    let second = locate(&mut solo, "b");
    assert_eq!(reply(&mut solo, second), Some(Found::Err(KeyedError::TooManyServers)));
}

#[test]
fn a_shard_stores_a_bounded_number_of_lookups_and_failures() {
    let mut solo = serving(options());
    let lookups: Vec<_> = (0..=MAX_WAITERS).map(|_| locate(&mut solo, "a")).collect();
    let answers = [1, 0].map(|back| reply(&mut solo, lookups[MAX_WAITERS - back]));
    assert_eq!(answers, [None, Some(Found::Err(KeyedError::NotRunning))]);

    // One start more than the limit fails. That failure is not stored, so only its key starts
    // again.
    for number in 0..=MAX_FAILURES {
        locate(&mut solo, &format!("{number}"));
        down(&mut solo, 0, process(1, 3 + number as u64), ExitReason::Killed);
    }
    spawned(&mut solo);

    for (number, starts) in [(MAX_FAILURES - 1, 0), (MAX_FAILURES, 1)] {
        locate(&mut solo, &format!("{number}"));
        assert_eq!(spawned(&mut solo).len(), starts);
    }
}

#[test]
fn a_shard_keeps_its_lease_until_its_servers_have_exited() {
    let mut solo = serving(options().grace(STOP_TIMEOUT));
    locate(&mut solo, "a");
    on_started(&mut solo, 2);

    solo.signal(Signal::Exit { from: process(1, 0), reason: ExitReason::Shutdown });
    let late = locate(&mut solo, "a");
    assert_eq!(reply(&mut solo, late), Some(Found::Err(KeyedError::NotRunning)));
    assert!(is_killed_within(&mut solo, STOP_TIMEOUT + ABORT_TIMEOUT) && solo.ended().is_none());

    down(&mut solo, 0, process(1, 2), ExitReason::Killed);
    assert_eq!(solo.ended(), Some(&ExitReason::Shutdown));
}

#[test]
fn a_shard_without_servers_exits() {
    let mut solo = serving(options());
    solo.advance(100 * SECOND);
    answer_call(&mut solo, Ok(LeaseReply::Held(Instant::from_secs(300))));
    solo.advance(100 * SECOND);
    assert_eq!(solo.ended(), Some(&ExitReason::Normal));
}

#[test]
fn crashes_moves_and_waits_for_votes_are_reported_and_counted() {
    let kind = kind(options());
    let start = || {
        let lease = options().lease_name(7).unwrap();
        Solo::start(Shard::new(Instant::ZERO, Arc::clone(&kind), lease, router()))
    };

    let mut solo = start();
    give_lease(&mut solo, Some(3));
    locate(&mut solo, "a");
    on_started(&mut solo, 2);
    down(&mut solo, 0, process(1, 2), ExitReason::panicked("oh"));
    solo.message(MOVE.write(&true));
    solo.advance(SECOND);

    let texts: Vec<_> = reports(&mut solo).iter().map(|report| format!("{report}")).collect();
    let crash = "the server of \"a\" in `echo` ended: panicked: oh";
    assert_eq!(texts, [crash, "shard 7 of `echo` was handed over after 10.0ms"]);

    let wait = Report::ShardWaits { kind: "echo".into(), shard: 7, error: KeyedError::NoMajority };
    for expected in [vec![wait], vec![]] {
        let mut solo = start();
        give_lease(&mut solo, None);
        solo.run();
        assert_eq!(reports(&mut solo), expected, "one report stands for many attempts");
    }
    let counts = &kind.counts;
    assert_eq!((counts.crashes(), counts.moves(), counts.vote_waits()), (1, 1, 2));
}

#[test]
fn no_vote_wait_is_reported_at_startup_and_no_move_by_the_last_host() {
    let kind = kind(options());
    kind.counts.begin(Instant::ZERO);
    kind.counts.set_alone(true);
    for fence in [None, Some(3)] {
        let lease = options().lease_name(7).unwrap();
        let mut solo = Solo::start(Shard::new(Instant::ZERO, Arc::clone(&kind), lease, router()));
        give_lease(&mut solo, fence);
        solo.message(MOVE.write(&true));
        solo.advance(SECOND);
        assert_eq!(reports(&mut solo), []);
    }
    assert_eq!((kind.counts.moves(), kind.counts.vote_waits()), (0, 1));
}

#[test]
fn a_shard_whose_move_is_canceled_serves_again() {
    let mut solo = serving(options());
    locate(&mut solo, "a");
    solo.message(MOVE.write(&true));
    let paused = locate(&mut solo, "b");
    assert_eq!(reply(&mut solo, paused), Some(Found::Err(KeyedError::NotRunning)));

    solo.message(MOVE.write(&false));
    locate(&mut solo, "b");
    solo.advance(SECOND);
    assert_eq!((spawned(&mut solo).len(), solo.ended()), (2, None));
}

#[test]
fn after_a_suspend_servers_start_only_with_votes_from_after_it() {
    let (options, suspend) = suspendable();
    let mut solo = serving(options);
    let starts = |solo: &mut Solo<Shard>, key| {
        locate(solo, key);
        let mut server = spawned(solo).remove(0);
        start(&mut *server, solo.now());
        !server.is_full()
    };

    assert!(starts(&mut solo, "a"));
    solo.advance(10 * SECOND);
    suspend();
    assert!(!starts(&mut solo, "b"));
    solo.message(RENEW.write(&()));

    // A renewal lasts for 200 s, and the shard notices the suspend after 11 s.
    for (until, key, is_trusted) in [(200, "c", false), (209, "d", false), (212, "e", true)] {
        solo.advance(SECOND);
        answer_call(&mut solo, Ok(LeaseReply::Held(Instant::from_secs(until))));
        assert_eq!(starts(&mut solo, key), is_trusted, "{until}");
    }
}

/// Sets a timer whenever it receives a message, and another one when it terminates.
#[derive(Debug)]
struct Waking;

impl Protocol for Waking {
    type Call = ();
    type Reply = ();
    type Cast = Never;
}

impl AsyncServer for Waking {
    async fn handle_call(&mut self, (): (), _: &AsyncContext) {}

    async fn handle_info(&mut self, _: Info, cx: &AsyncContext) {
        cx.set_timer("wake", SECOND);
    }

    async fn terminate(&mut self, _: &ExitReason, cx: &AsyncContext) {
        cx.set_timer("in vain", SECOND);
    }
}

#[test]
fn a_server_that_sets_a_timer_just_as_it_is_found_idle_starts_again() {
    for (payload, starts) in [(Bytes::from("set a timer"), 1), (STOP.write(&()), 0)] {
        let create = Box::new(|_| Box::new(AsyncServerProcess::of_async(Waking)) as _);
        let kind = Kind { create, ..Arc::into_inner(kind(options().idle(SECOND))).unwrap() };
        let lease = options().lease_name(0).unwrap();
        let mut solo = Solo::start(Shard::new(Instant::ZERO, kind.into(), lease, router()));
        give_lease(&mut solo, Some(3));
        locate(&mut solo, "a");
        let mut server = spawned(&mut solo).remove(0);
        start(&mut *server, solo.now());
        on_started(&mut solo, 2);
        solo.advance(QUESTION_TIMEOUT);

        // The shard has decided to stop the server, which now handles one last message.
        let mut numbers = 9;
        let serials = &mut || Serial(9);
        let mut effects = Vec::new();
        let mut cx =
            ActorContext::new(solo.now(), process(1, 2), &mut numbers, serials, &mut effects);
        let from = cx.me().node;
        let channel = ChannelId::DEFAULT;
        server.handle(&mut cx, Input::Message { from, channel, payload });
        assert!(matches!(effects.last(), Some(Effect::End(_))));

        down(&mut solo, 0, process(1, 2), unserved(process(1, 2)));
        assert_eq!(spawned(&mut solo).len(), starts);
    }
}

#[test]
fn a_server_that_waits_for_a_renewal_gets_a_new_grace_period() {
    // The lease lasts until second 2, and its renewal arrives only after the start timeout.
    let mut solo = acquiring(options().grace(4 * SECOND));
    answer_call(&mut solo, Ok(LeaseReply::Held(Instant::from_secs(2))));
    solo.message(write_behind(b"\xFFfence", &Some(3_u64)).unwrap());
    locate(&mut solo, "a");
    solo.advance(SECOND);
    let [(number, ..)] = calls(&mut solo)[..] else { panic!("the shard refreshes its lease") };
    assert!(!is_killed_within(&mut solo, START_TIMEOUT));

    // The server now has the 4 s of its grace period.
    let renewal = write_whole(&LeaseReply::Held(Instant::from_secs(200))).unwrap();
    solo.signal(Signal::Answer { number, result: Ok(renewal) });
    assert!(!is_killed_within(&mut solo, 3 * SECOND));
    assert!(is_killed_within(&mut solo, 2 * SECOND));
}
