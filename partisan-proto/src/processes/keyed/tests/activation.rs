//! The process of one server.

use super::*;
use crate::processes::Input;
use crate::processes::behaviour::SystemRequest;
use crate::processes::keyed::activation::{KeyedProcess, MAX_OPEN};
use crate::processes::keyed::messages::{IDLE, STOP};
use crate::processes::keyed::shared::Tenure;
use crate::types::RequestId;

/// Starts a server that may work for ten seconds, as its shard does.
fn start(options: KeyedOptions, key: &str) -> Solo<KeyedProcess> {
    let (kind, shard) = (kind(options), process(1, 50));
    let tenure = Arc::new(Tenure::new(Instant::ZERO));
    tenure.extend(Instant::from_secs(10));
    let permit = kind.counts.servers.take(1).unwrap();
    let activation = Activation { key: key.into(), fence: 1 };
    let mut solo = Solo::start(KeyedProcess::new(kind, activation, (shard, tenure), permit));
    let request = RequestId { owner: shard.serial, number: 1 };
    let reply_to = ReplyTo { node: shard.node, birth: shard.birth, request };
    solo.put(Input::Request { reply_to, payload: SystemRequest::Start.write().unwrap() });
    solo.run();
    solo
}

fn call(solo: &mut Solo<KeyedProcess>, call: u8) -> ReplyTo {
    let request = solo.request(ServerRef::<Echo>::write_call(&call).unwrap());
    solo.run();
    request
}

#[test]
fn a_server_that_stops_tells_begun_requests_from_the_others() {
    for (is_asked, reason) in [(true, ExitReason::Shutdown), (false, ExitReason::Normal)] {
        let mut solo = start(options(), "a");
        let (answered, begun) = (call(&mut solo, 5), call(&mut solo, 0));
        if is_asked {
            solo.message(STOP)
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
    let mut solo = start(options(), "a");
    (0..=MAX_OPEN).for_each(|_| _ = call(&mut solo, 0));
    solo.message(STOP);
    solo.run();
    assert_eq!(solo.ended(), Some(&ExitReason::Shutdown));
}

#[test]
fn a_server_takes_no_step_after_its_lease_and_ends_with_its_shard() {
    let mut solo = start(options(), "a");
    solo.advance(10 * SECOND);
    let late = call(&mut solo, 5);
    assert_eq!((solo.take_reply(late), solo.ended()), (None, Some(&unserved(process(1, 1)))));
    let mut solo = start(options(), "a");
    down(&mut solo, 1, process(1, 50), ExitReason::Killed);
    assert_eq!(solo.ended(), Some(&unserved(solo.me())));
}

#[test]
fn a_server_that_does_not_start_keeps_its_reason() {
    assert_eq!(start(options(), "bad").ended(), Some(&ExitReason::Normal));
}

#[test]
fn a_server_is_idle_after_its_last_request_unless_it_is_kept() {
    for (key, is_idle) in [("a", true), ("kept", false)] {
        let mut solo = start(options().idle(2 * SECOND).keep("kept").unwrap(), key);
        let says_idle_within = |solo: &mut Solo<_>, span| {
            solo.advance(span);
            let says = |it: &Effect| matches!(it, Effect::Send(it) if it.payload.starts_with(IDLE));
            solo.take_effects().iter().any(says)
        };
        assert!(!says_idle_within(&mut solo, SECOND));
        call(&mut solo, 5);
        assert!(!says_idle_within(&mut solo, SECOND * 3 / 2));
        assert_eq!(says_idle_within(&mut solo, SECOND / 2), is_idle);
    }
}
