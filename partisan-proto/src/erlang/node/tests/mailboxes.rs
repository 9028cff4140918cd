//! Acknowledgments, full mailboxes, and replies that cannot be sent.

use super::*;
use crate::erlang::message::{forward, forward_acknowledged, gen_call};

const TIMEOUT: Duration = Duration::from_secs(5);
const FULL: MailboxLoad = MailboxLoad::Full { len: 4, timeout: TIMEOUT };

fn with_sink() -> Bob {
    let mut bob = Bob::connected();
    bob.command(Command::Register("sink".into()));
    bob
}

/// Returns whether the message was delivered, and whether it was acknowledged.
fn receive(bob: &mut Bob, connection: ConnectionId, clock: Term) -> (bool, bool) {
    let frame =
        forward_acknowledged(&alice("").node, clock, &message::name("sink"), Term::atom("x"));
    let actions = bob.receive_term(connection, &frame.unwrap());
    let is_delivered = actions.iter().any(|action| matches!(action, Action::Deliver(_)));
    (is_delivered, sent(&actions).iter().any(|text| text.contains("{ack,")))
}

fn erlang_clock(count: i64) -> Term {
    let entry = Term::tuple([Term::atom("alice@127.0.0.1"), count.into()]);
    Term::tuple([Term::atom("undefined"), Term::list([entry])])
}

#[test]
fn only_the_clock_of_a_rust_sender_identifies_a_duplicate_on_another_connection() {
    let rust_clock = Term::tuple([Term::Integer(77), Term::Integer(1)]);
    for (clock, is_delivered_again) in [(erlang_clock(1), true), (rust_clock, false)] {
        let mut bob = with_sink();
        assert_eq!(receive(&mut bob, FROM_ALICE, clock.clone()), (true, true));
        assert_eq!(receive(&mut bob, FROM_ALICE, clock.clone()), (false, true));

        // The message may even precede the hello of the restarted sender.
        let connection = ConnectionId::accepted(2);
        bob.handle(Event::Accepted { connection });
        assert_eq!(receive(&mut bob, connection, clock), (is_delivered_again, true));
    }
}

#[test]
fn a_full_mailbox_pauses_once_and_what_it_drops_is_not_acknowledged() {
    let mut bob = with_sink();

    // After `delay`, offers the message numbered `count`. Returns whether it was delivered and
    // acknowledged, and the length of the pause that it caused.
    let mut offer = |load, delay, count| {
        bob.advance(delay);
        bob.node.set_mailbox_load("sink", load);
        let outcome = receive(&mut bob, FROM_ALICE, erlang_clock(count));
        (outcome, bob.node.take_pause().map(|pause| pause.until.since(bob.now)))
    };
    let accepted = ((true, true), None);
    let paused = |span| ((false, false), Some(span));
    let dropped = ((false, false), None);

    assert_eq!(offer(FULL, TIMEOUT, 10), paused(TIMEOUT));

    // A whole batch renews the timeout, but a part of it does not.
    assert_eq!(offer(MailboxLoad::High, TIMEOUT / 4, 10), accepted);
    assert_eq!(offer(MailboxLoad::High, TIMEOUT / 4, 11), accepted);
    assert_eq!(offer(FULL, TIMEOUT, 1), paused(TIMEOUT));
    assert_eq!(offer(MailboxLoad::High, TIMEOUT / 4, 1), accepted);
    assert_eq!(offer(FULL, TIMEOUT / 4, 2), paused(TIMEOUT / 2));

    // The timeout expires. The mailbox causes no further pause until its load has been low.
    assert_eq!(offer(FULL, TIMEOUT / 2, 2), dropped);
    assert_eq!(
        offer(MailboxLoad::High, TIMEOUT, 2),
        accepted,
        "the retransmission is no duplicate"
    );
    assert_eq!(offer(FULL, Duration::ZERO, 3), dropped);
    assert_eq!(offer(FULL, Duration::ZERO, 2), ((false, true), None), "a duplicate needs no room");
    assert_eq!(offer(MailboxLoad::Low, Duration::ZERO, 3), accepted);
    assert_eq!(offer(FULL, Duration::ZERO, 4), paused(TIMEOUT));
    assert_eq!(bob.node.counters().overflowed, 2);
}

#[test]
fn sixteen_mebibytes_renew_the_timeout_of_a_full_mailbox() {
    let full = MailboxLoad::Full { len: 256, timeout: TIMEOUT };
    let frame = forward(&message::name("sink"), Term::Binary(vec![0; 512 << 10])).unwrap();

    // 32 messages of 512 KiB make 16 MiB.
    for (taken, is_renewed) in [(31, false), (32, true)] {
        let mut bob = with_sink();
        let mut is_paused = |load, delay| {
            bob.advance(delay);
            bob.node.set_mailbox_load("sink", load);
            bob.receive_term(FROM_ALICE, &frame);
            bob.node.take_pause().is_some()
        };

        assert!(is_paused(full, Duration::ZERO));
        for _ in 0..taken {
            assert!(!is_paused(MailboxLoad::High, Duration::ZERO));
        }
        assert_eq!(is_paused(full, TIMEOUT), is_renewed);
    }
}

#[test]
fn a_reply_to_a_caller_that_has_gone_is_no_error() {
    let mut bob = with_sink();
    let caller = RemoteRef { node: alice("").node, kind: RefKind::Pid("<0.9.0>".into()) };
    let call = gen_call(&caller, Term::atom("tag"), Term::atom("get"));
    let actions = bob.receive_term(FROM_ALICE, &forward(&message::name("sink"), call).unwrap());
    let [Action::Deliver(Delivery { message: Message::Call { reply_to, .. }, .. })] = &actions[..]
    else {
        panic!("{actions:?}");
    };

    bob.handle(Event::Closed { connection: TO_ALICE, reason: CloseReason::Broken });
    let actions = bob.command(Command::Respond { to: reply_to.clone(), reply: Term::atom("ok") });
    assert_eq!(result(&actions), &Ok(Answer::Done));
}
