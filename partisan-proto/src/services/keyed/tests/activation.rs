//! Tests of the process that runs one keyed server.

use super::*;
use crate::processes::behaviour::{AsyncContext, AsyncServer, AsyncServerProcess};
use crate::services::keyed::activation::{KeyedProcess, SHORT_CHECK_INTERVAL};
use crate::services::keyed::activity::{Activity, Gate, Tenure};
use crate::services::keyed::messages::{STARTED, STOP};
use crate::services::leases::Offset;

/// Takes a second to start, a second for each call, and 1,000 s for [`NO_REPLY`].
#[derive(Debug)]
struct Slow;

impl Protocol for Slow {
    type Call = u8;
    type Reply = u8;
    type Cast = ();
}

impl AsyncServer for Slow {
    async fn started(&mut self, cx: &AsyncContext) {
        cx.sleep(SECOND).await;
    }

    async fn handle_call(&mut self, call: u8, cx: &AsyncContext) -> u8 {
        cx.sleep(if call == NO_REPLY { 1_000 * SECOND } else { SECOND }).await;
        call
    }
}

/// The shard that owns the server under test.
fn shard() -> ProcessId {
    process(1, 50)
}

/// Starts a server as its shard would, under a lease that is valid for ten seconds.
fn start_of(kind: Arc<Kind>, key: &str) -> (Solo<KeyedProcess>, Arc<Activity>) {
    let (server, activity) = server_of(kind, key);
    (Solo::start(server), activity)
}

fn server_of(kind: Arc<Kind>, key: &str) -> (KeyedProcess, Arc<Activity>) {
    let activity = Arc::new(Activity::new(Arc::new(Tenure::new(Instant::ZERO)), Instant::ZERO));
    activity.tenure.trust(Some(Offset(0)));
    activity.tenure.extend(Instant::from_secs(10));
    let permit = kind.counts.servers.take(1).unwrap();
    let activation = Activation { key: key.into(), fence: 1, activity: Arc::clone(&activity) };
    (KeyedProcess::new(kind, activation, shard(), permit), activity)
}

fn idle_since(activity: &Activity) -> Option<Instant> {
    activity.last_used().filter(|_| activity.busy_since().is_none())
}

fn start(key: &str) -> Solo<KeyedProcess> {
    start_of(kind(options()), key).0
}

fn start_slow(options: KeyedOptions) -> (Solo<KeyedProcess>, Arc<Activity>) {
    let create = Box::new(|_| Box::new(AsyncServerProcess::of_async(Slow)) as _);
    start_of(Arc::new(Kind { create, ..Arc::into_inner(kind(options)).unwrap() }), "a")
}

fn has_started(solo: &mut Solo<KeyedProcess>) -> bool {
    let message = STARTED.write(&solo.me().serial);
    solo.take_effects().iter().any(|it| matches!(it, Effect::Send(it) if it.payload == message))
}

fn stop(activity: &Activity) {
    activity.set_gate(Gate::Final);
    activity.stop(StopCause::Move);
}

fn call(solo: &mut Solo<KeyedProcess>, call: u8) -> ReplyTo {
    let request = solo.request(ServerRef::<Echo>::write_call(&call).unwrap());
    solo.run();
    request
}

#[test]
fn an_exiting_server_distinguishes_started_requests_from_the_others() {
    for (is_aborted, reason) in [(true, ExitReason::Shutdown), (false, ExitReason::Normal)] {
        let (mut solo, activity) = start_of(kind(options()), "a");
        let answered = call(&mut solo, 5);
        let begun = call(&mut solo, NO_REPLY);

        if is_aborted {
            stop(&activity);
            activity.abort();
            solo.message(STOP.write(&()));
        } else {
            call(&mut solo, REPLY_AND_STOP);
        }
        solo.run();

        assert_eq!(reply(&mut solo, answered), Some(5_u8));
        assert_eq!(solo.take_reply(begun), Some(Err(Failure::Exited(reason))));
        assert_eq!(solo.ended(), Some(&unserved(solo.me())));
    }
}

#[test]
fn started_requests_keep_a_server_alive_until_its_node_reports_them_complete() {
    let (mut solo, activity) = start_of(kind(options()), "a");
    let begun: Vec<_> = (0..3_000).map(|_| call(&mut solo, NO_REPLY)).collect();

    stop(&activity);
    solo.message(STOP.write(&()));
    // The node reports all requests but the first as complete, and later that one too.
    answer_call(&mut solo, Ok(&begun[1..]));
    assert_eq!((solo.ended(), idle_since(&activity)), (None, None));
    solo.advance(SHORT_CHECK_INTERVAL);
    answer_call(&mut solo, Ok(&begun[..1]));
    assert_eq!(solo.ended(), Some(&unserved(solo.me())));
    assert!(begun.into_iter().all(|request| solo.take_reply(request).is_none()));
}

#[test]
fn a_handler_whose_caller_is_gone_is_reported_once_and_aborted_only_at_the_hang_limit() {
    for limit in [None, Some(8 * SECOND)] {
        let (mut solo, activity) =
            start_slow(limit.map_or_else(options, |it| options().hang_limit(it)));
        activity.tenure.extend(Instant::from_secs(100));
        solo.advance(SECOND);

        let hanging = call(&mut solo, NO_REPLY);
        let queued = call(&mut solo, 5);
        solo.advance(20 * SECOND);
        // The node reports that the caller no longer waits. The hang is timed from here.
        answer_call(&mut solo, Ok(vec![hanging]));
        solo.advance(7 * SECOND);
        let report = Report::KeyHangs { kind: "echo".into(), key: "a".into(), waited: 5 * SECOND };
        assert_eq!((reports(&mut solo), solo.ended()), (vec![report], None));

        solo.advance(SECOND);
        assert_eq!(solo.ended(), limit.map(|_| unserved(solo.me())).as_ref());
        assert_eq!(solo.take_reply(queued), limit.map(|_| Err(Failure::NoProcess)));
    }
}

#[test]
fn a_crash_keeps_its_reason_and_fails_only_started_requests() {
    let mut solo = start("a");
    let begun = call(&mut solo, NO_REPLY);
    let in_mailbox = solo.request(ServerRef::<Echo>::write_call(&5).unwrap());

    solo.panicked("oh");
    solo.run();
    assert_eq!(solo.ended(), Some(&ExitReason::panicked("oh")));
    assert_eq!(
        [begun, in_mailbox].map(|it| solo.take_reply(it)),
        [None, Some(Err(Failure::NoProcess))]
    );
}

#[test]
fn after_a_suspend_a_server_takes_no_step_until_its_lease_is_renewed() {
    let (options, suspend) = suspendable();
    let (mut solo, activity) = start_slow(options);
    solo.advance(SECOND);
    let begun = call(&mut solo, 5);

    suspend();
    let later = call(&mut solo, 6);
    solo.advance(3 * SECOND);
    assert_eq!([begun, later].map(|it| solo.take_reply(it)), [None, None]);

    // The shard renews the lease after the suspend.
    activity.tenure.trust(Some(Offset(1_000)));
    solo.advance(SECOND + SHORT_CHECK_INTERVAL);
    assert_eq!([begun, later].map(|it| reply(&mut solo, it)), [Some(5_u8), Some(6)]);

    // If the shard exits instead, the paused server exits without running the request.
    suspend();
    let lost = call(&mut solo, 7);
    down(&mut solo, 1, shard(), ExitReason::Killed);
    assert_eq!((solo.take_reply(lost), solo.ended()), (None, Some(&unserved(solo.me()))));
}

#[test]
fn a_server_waits_for_a_renewal_that_its_shard_sees_late() {
    let (mut solo, activity) = start_slow(options());
    // The lease seems to expire at second 10, in the middle of the first call.
    solo.advance(10 * SECOND - SECOND / 2);
    let begun = call(&mut solo, 5);
    solo.advance(SECOND);
    let later = call(&mut solo, 6);
    solo.advance(3 * SECOND);
    assert_eq!([begun, later].map(|it| solo.take_reply(it)), [None, None]);

    activity.tenure.extend(Instant::from_secs(20));
    solo.advance(SECOND + SHORT_CHECK_INTERVAL);
    assert_eq!([begun, later].map(|it| reply(&mut solo, it)), [Some(5_u8), Some(6)]);
}

#[test]
fn a_server_takes_no_step_after_its_lease_expires_and_exits_with_its_shard() {
    let (mut solo, activity) = start_of(kind(options()), "a");

    // The lease expires at second 10.
    solo.advance(10 * SECOND);
    let late = call(&mut solo, 5);
    activity.tenure.end();
    solo.advance(SHORT_CHECK_INTERVAL);
    assert_eq!((solo.take_reply(late), solo.ended()), (None, Some(&unserved(process(1, 1)))));

    // The shard exits, while the lease is valid or after its expiry has paused the server.
    for is_paused in [false, true] {
        let mut solo = start("a");
        solo.advance(if is_paused { 10 * SECOND } else { SECOND });
        let request = call(&mut solo, 5);
        down(&mut solo, 1, shard(), ExitReason::Killed);
        assert_eq!(solo.take_reply(request).is_none(), is_paused);
        assert_eq!(solo.ended(), Some(&unserved(solo.me())));
    }
}

#[test]
fn a_server_distinguishes_a_suspend_from_a_delayed_step() {
    // The wall clock is a second ahead of the step's time. After a delay, the steady clock is too.
    for (steady, expected) in [(SECOND, Some(5_u8)), (Duration::ZERO, None)] {
        let options = options().clocks(move || (steady, SECOND));
        let (server, _) = server_of(kind(options.align_clocks(Instant::ZERO, Duration::ZERO)), "a");
        let mut solo = Solo::start_at(SECOND, server);
        let request = call(&mut solo, 5);
        assert_eq!(reply(&mut solo, request), expected);
    }
}

#[test]
fn a_server_that_blocks_its_thread_waits_for_the_next_time_slice() {
    // Each reading is 30 ms after the last, so each step seems to take that long.
    let readings = AtomicU32::new(0);
    let kind = kind(options().clocks(move || {
        let time = Duration::from_millis(30) * readings.fetch_add(1, Ordering::Relaxed);
        (time, time)
    }));
    let (mut solo, _) = start_of(Arc::clone(&kind), "a");

    let try_queue_call = |_| {
        let request = call(&mut solo, 5);
        reply::<_, u8>(&mut solo, request).is_none().then_some(request)
    };
    let queued = (0..8).find_map(try_queue_call).expect("one of seven steps is timed");
    solo.advance(2 * SECOND);
    assert_eq!(solo.take_reply(queued), None);

    // The router polls twice: the first poll begins the gap, and the second renews the slice.
    let mut effects = Vec::new();
    let router = process(1, 9);
    for _ in 0..2 {
        solo.advance(Duration::from_millis(1));
        kind.admission.poll(&mut ActorContext::new(
            solo.now(),
            router,
            &mut 0,
            &mut || Serial(0),
            &mut effects,
        ));
    }

    let [Effect::Send(wake)] = &effects[..] else { panic!("{effects:?}") };
    solo.message(wake.payload.clone());
    solo.advance(SHORT_CHECK_INTERVAL);
    assert_eq!(reply(&mut solo, queued), Some(5_u8));
}

#[test]
fn a_server_that_does_not_start_keeps_its_reason() {
    let mut solo = start("bad");
    assert_eq!((has_started(&mut solo), solo.ended()), (false, Some(&ExitReason::Normal)));
}

#[test]
fn a_server_is_in_use_until_its_start_or_its_last_handler_has_returned() {
    let (mut solo, activity) = start_slow(options());
    assert_eq!((has_started(&mut solo), idle_since(&activity)), (false, None));

    solo.advance(2 * SECOND);
    assert!(has_started(&mut solo));
    assert_eq!(idle_since(&activity), Some(Instant::from_secs(1)));

    call(&mut solo, 5);
    assert_eq!(idle_since(&activity), None);
    solo.advance(2 * SECOND);
    assert_eq!(idle_since(&activity), Some(Instant::from_secs(3)));
}

#[test]
fn a_stopping_server_finishes_its_current_request_and_refuses_the_queued_ones() {
    let (mut solo, activity) = start_slow(options());
    solo.advance(SECOND);
    let begun = call(&mut solo, 5);
    let queued = call(&mut solo, 6);

    stop(&activity);
    let late = call(&mut solo, 7);
    let refused = Some(Err(Failure::NoProcess));
    assert_eq!([queued, late].map(|it| solo.take_reply(it)), [refused.clone(), refused]);

    solo.message(STOP.write(&()));
    solo.advance(SECOND);
    assert_eq!(reply(&mut solo, begun), Some(5_u8));
    assert_eq!(solo.ended(), Some(&unserved(solo.me())));
}
