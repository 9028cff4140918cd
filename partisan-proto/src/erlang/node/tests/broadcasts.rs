//! Broadcasts to and from Erlang nodes.

use super::*;
use crate::erlang::interface::BROADCAST_NAME;

/// Builds a cast to the Plumtree broadcast process.
fn cast(parts: &[Term]) -> Term {
    message::forward(&message::name(BROADCAST_NAME), gen_cast(Term::tuple(parts))).unwrap()
}

fn push(id: i64) -> Term {
    let kind = Term::atom("broadcast");
    let payload = Term::atom("hello");
    let handler = Term::atom("h");
    let alice = Term::atom("alice@127.0.0.1");
    cast(&[kind, id.into(), payload, handler, Term::Integer(0), alice.clone(), alice])
}

fn is_prune(actions: &[Action]) -> bool {
    let prune = "{prune,'alice@127.0.0.1','bob@127.0.0.1'}";
    actions.len() == 1 && sent(actions).concat().contains(prune)
}

fn announcement(id: i64) -> Term {
    let alice = Term::atom("alice@127.0.0.1");
    let handler = Term::atom("h");
    cast(&[Term::atom("i_have"), id.into(), handler, Term::Integer(1), alice.clone(), alice])
}

#[test]
fn a_broadcast_is_delivered_once() {
    let mut bob = Bob::connected();
    assert!(is_prune(&bob.receive_term(FROM_ALICE, &push(1))), "nothing is registered");

    bob.command(Command::Register(BROADCAST_NAME.into()));
    let delivery = delivered(&bob.receive_term(FROM_ALICE, &push(1)));
    assert_eq!(delivery.to, BROADCAST_NAME);
    let id = Term::Integer(1);
    let payload = Term::atom("hello");
    assert_eq!(delivery.message, Message::Broadcast { handler: "h".into(), id, payload });

    assert_eq!(sent(&bob.receive_term(FROM_ALICE, &push(1))), [frame("pt_prune").text]);
    assert_eq!(bob.node.counters().duplicates, 1);

    // Plumtree heartbeats are not delivered to the application.
    assert!(bob.receive(FROM_ALICE, "pt_broadcast").is_empty());
}

#[test]
fn every_announcement_is_answered() {
    let mut bob = Bob::connected();
    let ignored = [frame("pt_ignored").text];
    assert_eq!(sent(&bob.receive(FROM_ALICE, "pt_i_have")), ignored);

    let answer =
        |bob: &mut Bob, id| sent(&bob.receive_term(FROM_ALICE, &announcement(id))).concat();
    assert!(answer(&mut bob, 1).contains("{ignored_i_have,1,h,1,"), "nothing is registered");

    bob.command(Command::Register(BROADCAST_NAME.into()));
    assert_eq!(sent(&bob.receive(FROM_ALICE, "pt_i_have")), ignored);
    assert!(answer(&mut bob, 1).contains("{graft,1,h,1,"));

    bob.receive_term(FROM_ALICE, &push(1));
    assert!(answer(&mut bob, 1).contains("{ignored_i_have,1,h,1,"));

    let grafts = (0..9).filter(|_| answer(&mut bob, 2).contains("{graft,2,"));
    assert_eq!(grafts.count(), 3, "grafts per broadcast are limited");

    for name in ["pt_prune", "pt_ignored"] {
        assert!(bob.receive(FROM_ALICE, name).is_empty(), "{name}");
    }
}

#[test]
fn a_broadcast_goes_to_all_members_or_fails() {
    let mut bob = Bob::connected();
    bob.command(Command::Register(BROADCAST_NAME.into()));
    let id = Term::Integer(1);
    let payload = Term::atom("hello");
    let command = Command::Broadcast { handler: "h".into(), id, payload };

    bob.handle(Event::Congested { connection: TO_ALICE });
    let busy = CommandError::Busy(alice("").node);
    assert_eq!(result(&bob.command(command.clone())), &Err(busy));

    bob.handle(Event::Drained { connection: TO_ALICE });
    let pushed = bob.command(command);
    let expected = "{broadcast,1,hello,h,0,'bob@127.0.0.1','bob@127.0.0.1'}";
    assert!(sent(&pushed).concat().contains(expected), "{pushed:?}");

    assert!(is_prune(&bob.receive_term(FROM_ALICE, &push(1))), "it comes back and is dropped");
}
