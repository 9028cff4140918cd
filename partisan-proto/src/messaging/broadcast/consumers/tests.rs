//! The consumers alone.

use super::*;
use crate::interface::{Action, Fetched, Response};
use crate::messaging::broadcast::tests::net::message;
use crate::messaging::broadcast::tests::solo::Solo;
use crate::types::Bounded;
use crate::wire::Subject;

#[test]
fn only_a_full_consumer_holds_its_senders_back() {
    let (mut solo, [via, ..]) = Solo::new();
    let handler = message(7, 1).handler;
    let mut consumers = Consumers::default();
    for state in [SubscriberState::Full, SubscriberState::Stalled, SubscriberState::Ready] {
        assert!(consumers.set_state(&mut solo.cx(), handler, state));
        let is_held = consumers.on_messages(&mut solo.cx(), handler, Some(via), 1);
        assert_eq!(is_held, state == SubscriberState::Full);
    }
}

#[test]
fn a_query_without_a_response_of_its_kind_times_out() {
    let (mut solo, _) = Solo::new();
    let missing = message(7, 1);
    let mut questions = Questions::default();
    let subject = Subject { handler: missing.handler, key: Bounded::new() };
    questions.ask_if_stale(&mut solo.cx(), missing.id, &subject);
    let [Action::Ask { id, .. }] = solo.take_actions()[..] else { panic!("no query") };
    assert_eq!(questions.on_response(id, Response::Fetch(Fetched::Missing)), None);
    assert_eq!(questions.pop_due(&mut solo.cx()), None);

    solo.pass(Config::default().broadcast.question_timeout);
    let needed = Answer::Staleness { id: missing.id, is_stale: false };
    assert_eq!(questions.pop_due(&mut solo.cx()), Some(needed));
}
