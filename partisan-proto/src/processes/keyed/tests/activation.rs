//! The process of one server.

use super::*;
use crate::processes::behaviour::{AsyncContext, AsyncServer, AsyncServerProcess};
use crate::processes::keyed::activation::{KeyedProcess, MAX_OPEN};
use crate::processes::keyed::messages::{STARTED, STOP};
use crate::processes::keyed::shared::{Activity, Tenure};

/// Takes a second for its start, and for each call.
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
        cx.sleep(SECOND).await;
        call
    }
}

/// Starts a server that may work for ten seconds, as its shard does.
fn start_of(kind: Arc<Kind>, key: &str) -> (Solo<KeyedProcess>, Arc<Activity>) {
    let activity = Arc::new(Activity::new(Arc::new(Tenure::new(Instant::ZERO))));
    activity.tenure.extend(Instant::from_secs(10));
    let permit = kind.counts.servers.take(1).unwrap();
    let (activation, shard) =
        (Activation { key: key.into(), fence: 1 }, (process(1, 50), Arc::clone(&activity)));
    (Solo::start(KeyedProcess::new(kind, activation, shard, permit)), activity)
}

fn start(key: &str) -> Solo<KeyedProcess> {
    start_of(kind(options()), key).0
}

fn start_slow() -> (Solo<KeyedProcess>, Arc<Activity>) {
    let create = Box::new(|_| Box::new(AsyncServerProcess::of_async(Slow)) as _);
    start_of(Arc::new(Kind { create, ..Arc::into_inner(kind(options())).unwrap() }), "a")
}

fn has_started(solo: &mut Solo<KeyedProcess>) -> bool {
    let message = STARTED.write(&solo.me().serial);
    solo.take_effects().iter().any(|it| matches!(it, Effect::Send(it) if it.payload == message))
}

fn call(solo: &mut Solo<KeyedProcess>, call: u8) -> ReplyTo {
    let request = solo.request(ServerRef::<Echo>::write_call(&call).unwrap());
    solo.run();
    request
}

#[test]
fn a_server_that_stops_tells_begun_requests_from_the_others() {
    for (is_asked, reason) in [(true, ExitReason::Shutdown), (false, ExitReason::Normal)] {
        let mut solo = start("a");
        let (answered, begun) = (call(&mut solo, 5), call(&mut solo, 0));
        if is_asked {
            solo.message(STOP.write(&()))
        } else {
            _ = call(&mut solo, 1)
        }
        solo.run();
        assert_eq!(reply(&mut solo, answered), Some(5_u8));
        assert_eq!(solo.take_reply(begun), Some(Err(Failure::Exited(reason))));
        assert_eq!(solo.ended(), Some(&unserved(solo.me())));
    }
}

#[test]
fn a_server_that_has_lost_track_claims_nothing_about_its_requests() {
    let mut solo = start("a");
    (0..=MAX_OPEN).for_each(|_| _ = call(&mut solo, 0));
    solo.message(STOP.write(&()));
    solo.run();
    assert_eq!(solo.ended(), Some(&ExitReason::Shutdown));
}

#[test]
fn a_server_takes_no_step_after_its_lease_and_ends_with_its_shard() {
    let mut solo = start("a");
    solo.advance(10 * SECOND);
    let late = call(&mut solo, 5);
    assert_eq!((solo.take_reply(late), solo.ended()), (None, Some(&unserved(process(1, 1)))));
    let mut solo = start("a");
    down(&mut solo, 1, process(1, 50), ExitReason::Killed);
    assert_eq!(solo.ended(), Some(&unserved(solo.me())));
}

#[test]
fn a_server_that_does_not_start_keeps_its_reason() {
    let mut solo = start("bad");
    assert_eq!((has_started(&mut solo), solo.ended()), (false, Some(&ExitReason::Normal)));
}

#[test]
fn a_server_is_in_use_until_its_start_or_its_last_handler_has_returned() {
    let (mut solo, activity) = start_slow();
    assert_eq!((has_started(&mut solo), activity.idle_since()), (false, None));
    solo.advance(2 * SECOND);
    assert!(has_started(&mut solo));
    assert_eq!(activity.idle_since(), Some(Instant::from_secs(1)));
    call(&mut solo, 5);
    assert_eq!(activity.idle_since(), None);
    solo.advance(2 * SECOND);
    assert_eq!(activity.idle_since(), Some(Instant::from_secs(3)));
}

#[test]
fn a_server_that_must_stop_finishes_one_request_and_refuses_those_behind_it() {
    let (mut solo, activity) = start_slow();
    solo.advance(SECOND);
    let (begun, held) = (call(&mut solo, 5), call(&mut solo, 6));
    activity.stop();
    let late = call(&mut solo, 7);
    let refused = Some(Err(Failure::NoProcess));
    assert_eq!([held, late].map(|it| solo.take_reply(it)), [refused.clone(), refused]);
    solo.message(STOP.write(&()));
    solo.advance(SECOND);
    assert_eq!(reply(&mut solo, begun), Some(5_u8));
    assert_eq!(solo.ended(), Some(&unserved(solo.me())));
}
