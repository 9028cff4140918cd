//! The consumers alone.

use super::*;
use crate::config::Config;
use crate::interface::{Action, Fetched, Response};
use crate::messaging::broadcast::tests::net::message;
use crate::messaging::broadcast::tests::solo::Solo;
use crate::types::Bounded;
use crate::wire::{BroadcastMessage, Subject};

const WINDOW: u64 = 10_000;

/// Delivers messages of 1,000 bytes each in the queue.
fn deliver(solo: &mut Solo, consumers: &mut Consumers, origin: u64, count: usize) {
    let payload = alloc::vec![0; 1_000 - SHARED_OVERHEAD as usize].into();
    let run = [BroadcastMessage { payload, ..message(origin, 1) }.into()];
    (0..count).for_each(|_| _ = consumers.on_delivered(&solo.cx(), &run, 0, WINDOW));
}

fn credits(consumers: &Consumers) -> [Option<u64>; 3] {
    [7, 8, 9].map(|origin| consumers.credit(message(origin, 1).id.origin, None, WINDOW))
}

#[test]
fn only_a_full_consumer_holds_its_senders_back() {
    let (mut solo, _) = Solo::new();
    let mut consumers = Consumers::default();
    for state in [SubscriberState::Full, SubscriberState::Stalled, SubscriberState::Ready] {
        consumers.on_report(&mut solo.cx(), message(7, 1).handler, state, None);
        deliver(&mut solo, &mut consumers, 7, 10);
        assert_eq!(
            credits(&consumers),
            [(state == SubscriberState::Full).then_some(0), None, None]
        );
    }
}

#[test]
fn what_a_full_consumer_takes_is_shared_among_those_who_fill_it() {
    let (mut solo, _) = Solo::new();
    let handler = message(7, 1).handler;
    let mut consumers = Consumers::default();
    consumers.on_report(&mut solo.cx(), handler, SubscriberState::Full, Some(0));
    for (origin, count) in [(7, 10), (8, 10), (9, 1)] {
        deliver(&mut solo, &mut consumers, origin, count);
    }
    assert_eq!(credits(&consumers), [Some(0), Some(0), Some(9_000)]);

    consumers.on_report(&mut solo.cx(), handler, SubscriberState::Full, Some(21_000 - 5_000));
    assert_eq!(credits(&consumers), [Some(2_000), Some(2_000), None]);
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
