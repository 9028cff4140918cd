//! Dials that reach a different node than expected.

use super::*;
use crate::interface::DialError;

/// Makes a node lose neighbor 1 and redial it, and fails that dial with `refusal`. Returns the node
/// and the anonymous dials that follow.
fn refused(refusal: Refusal) -> (Machine<HyParView>, Vec<(ContactId, Contact)>) {
    let mut machine = with_neighbors(config(), 1);
    let output = machine.down(instance(&spec(1), INCARNATION));
    assert_eq!(dialed(&output), [id(1)]);
    let error = DialError::Closed(CloseReason::Refused(refusal));
    let output = machine.change(Change::ProbeFailed { node: id(1), error });
    let dials = output.changes.into_iter().filter_map(|change| match change {
        Change::DialContact { contact, target, .. } => Some((contact, target)),
        _ => None,
    });
    let dials = dials.collect();
    (machine, dials)
}

#[test]
fn a_node_that_answers_at_the_address_of_another_is_tried() {
    let (mut machine, dials) = refused(Refusal::UnexpectedPeer);
    let [(contact, target)] = &dials[..] else { panic!("{dials:?}") };
    assert_eq!((&target.name, &target.addresses[..]), (&None, spec(1).addresses()));
    assert_eq!(machine.manager.address_book.unreachable_count(), 1);

    let output = machine.up(&spec(9), INCARNATION, ConnectionId::accepted(9), Some(*contact));
    assert!(matches!(sent_to(&output, 9)[..], [HyParViewMessage::Neighbor(_), ..]));
    assert_eq!(
        machine.manager.address_book.unreachable_count(),
        0,
        "the expected node is not there"
    );

    receive(&mut machine, 9, accept(0));
    assert!(is_neighbor(&machine, 9));
}

#[test]
fn a_node_whose_clock_went_back_becomes_a_neighbor_under_its_current_incarnation() {
    let (mut machine, dials) = refused(Refusal::StaleIncarnation(Incarnation(INCARNATION)));
    let [(contact, _)] = dials[..] else { panic!("{dials:?}") };

    machine.up(&spec(1), INCARNATION - 5, ConnectionId::accepted(1), Some(contact));
    let message = ControlMessage::HyParView(accept(0));
    machine.receive(instance(&spec(1), INCARNATION - 5), message);

    assert!(is_neighbor(&machine, 1));
}

#[test]
fn other_refusals_lead_to_no_further_dial() {
    for refusal in [Refusal::Cluster, Refusal::Stopping, Refusal::StaleIncarnation(Incarnation(3))]
    {
        assert_eq!(refused(refusal).1, [], "{refusal:?}");
    }
}

#[test]
fn a_failed_anonymous_dial_is_not_retried() {
    let (mut machine, dials) = refused(Refusal::UnexpectedPeer);
    let (contact, _) = dials[0];

    let error = DialError::Closed(CloseReason::Refused(Refusal::SelfConnection));
    let output = machine.change(Change::ContactFailed { contact, error });
    assert!(output.changes.contains(&Change::DropContact { contact }));
    assert_eq!(
        machine.manager.address_book.unreachable_count(),
        1,
        "the lost node stays in the address book"
    );
}

#[test]
fn concurrent_anonymous_dials_are_bounded() {
    let mut machine = new_node(0, config());
    machine.start();
    let error = DialError::Closed(CloseReason::Refused(Refusal::UnexpectedPeer));

    let mut dials = 0;
    for number in 10..30 {
        let output = machine.run(|manager, cx| {
            manager.anonymous_dials.on_probe_failed(cx, &intro(number, INCARNATION).into(), error);
        });
        let dial = |change: &&Change| matches!(change, Change::DialContact { .. });
        dials += output.changes.iter().filter(dial).count();
    }

    assert_eq!(dials, 4);
}
