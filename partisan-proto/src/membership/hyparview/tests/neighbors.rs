//! Becoming neighbors and ending that: priorities, crossing messages and disconnects.

use super::*;

fn seek(machine: &mut Machine<HyParView>, number: usize, purpose: Purpose) -> Output {
    let known = intro(number, INCARNATION).into();
    machine.run(|manager, cx| manager.seek(cx, known, purpose))
}

/// Connects a node and asks it.
fn ask(machine: &mut Machine<HyParView>, number: usize, purpose: Purpose) -> Output {
    connect(machine, number);
    seek(machine, number, purpose)
}

fn wishes(output: &Output) -> Vec<Priority> {
    let wish = |(_, message): (usize, &HyParViewMessage)| match message {
        HyParViewMessage::Neighbor(request) => Some(request.wish),
        _ => None,
    };
    messages(output).into_iter().filter_map(wish).collect()
}

#[test]
fn a_low_priority_request_is_declined_without_room() {
    let mut machine = with_neighbors(sized(2), 2);
    connect(&mut machine, 9);
    let output = receive(&mut machine, 9, request(Priority::Low, 0));
    let [HyParViewMessage::Decline(decline)] = told(&output, 9)[..] else { panic!() };
    assert_eq!(decline.why, Declined::Full);
    assert!(
        !is_neighbor(&machine, 9) && messages(&output).len() == 1,
        "no neighbor is dropped for it"
    );
}

#[test]
fn a_high_priority_request_is_accepted_without_room() {
    let mut machine = with_neighbors(sized(2), 2);
    connect(&mut machine, 9);
    let output = receive(&mut machine, 9, request(Priority::High, 0));
    assert!(matches!(told(&output, 9)[..], [HyParViewMessage::Accept(_)]));
    assert!(is_neighbor(&machine, 9));
    let views = machine.manager.views();
    assert_eq!(views.active.len(), 2);
    let gone = [1, 2].into_iter().find(|number| !is_neighbor(&machine, *number)).unwrap();
    let [HyParViewMessage::Disconnect(end)] = told(&output, gone)[..] else { panic!() };
    assert_eq!((end.why, end.hints[0].spec.id()), (DisconnectReason::Evicted, id(9)));
    assert!(knows(&machine, gone), "it moves to the passive view");
    assert_eq!(released(&output), [], "the session stays open for messages in flight");
    let output = machine.pass(config().draining);
    assert_eq!(released(&output), [id(gone)]);
}

#[test]
fn a_node_without_neighbors_asks_with_high_priority() {
    let mut machine = newborn(0, config());
    machine.start();
    assert_eq!(wishes(&ask(&mut machine, 1, Purpose::Fill)), [Priority::High]);
    receive(&mut machine, 1, accept(0));
    assert!(is_neighbor(&machine, 1));
    assert_eq!(wishes(&ask(&mut machine, 2, Purpose::Fill)), [Priority::Low]);
}

#[test]
fn a_place_is_kept_for_a_node_that_was_asked_to_fill_it() {
    let mut machine = with_neighbors(sized(2), 1);
    ask(&mut machine, 2, Purpose::Fill);
    connect(&mut machine, 3);
    let output = receive(&mut machine, 3, request(Priority::Low, 0));
    assert!(matches!(told(&output, 3)[..], [HyParViewMessage::Decline(_)]));
    receive(&mut machine, 2, accept(0));
    assert!(is_neighbor(&machine, 2));
}

#[test]
fn two_requests_that_cross_make_one_link() {
    let mut machine = with_neighbors(config(), 1);
    ask(&mut machine, 2, Purpose::Fill);
    let output = receive(&mut machine, 2, request(Priority::Low, 0));
    assert!(matches!(told(&output, 2)[..], [HyParViewMessage::Accept(_)]));
    assert!(is_neighbor(&machine, 2));
    let output = receive(&mut machine, 2, accept(0));
    assert!(output.actions.is_empty() && output.overlay.is_empty(), "it is a neighbor already");
    assert!(is_neighbor(&machine, 2));
}

/// What one of two nodes does, regardless of the other.
#[derive(Clone, Copy, Debug)]
enum Step {
    Ask,
    Drop,
}

/// Two nodes that know each other do these things at once, each of them twice. In the end they must
/// agree.
#[test]
fn both_sides_agree_after_any_crossing_messages() {
    for code in 0..16_u32 {
        let step = |place: u32| if code >> place & 1 == 0 { Step::Ask } else { Step::Drop };
        for neighbors_before in [false, true] {
            let mut mesh = strangers(2, &config());
            mesh.run(0, |manager, cx| {
                manager.seek(cx, intro(1, INCARNATION).into(), Purpose::Fill)
            });
            if neighbors_before {
                mesh.settle();
            }
            for place in 0..4 {
                let node = place as usize % 2;
                let other = 1 - place as usize % 2;
                mesh.run(node, |manager, cx| match step(place) {
                    Step::Ask => manager.seek(cx, intro(other, INCARNATION).into(), Purpose::Fill),
                    Step::Drop if manager.peers.is_active(id(other)) => {
                        manager.drop_neighbor(cx, id(other), DisconnectReason::Evicted, Vec::new());
                    }
                    Step::Drop => {}
                });
                if place == 1 {
                    mesh.step();
                }
            }
            mesh.settle();
            let both = [neighbors_of(&mesh, 0), neighbors_of(&mesh, 1)].map(|one| one.len());
            assert_eq!(both[0], both[1], "{code:04b} {neighbors_before}");
            assert_sound(&mesh);
            mesh.pass(Duration::from_secs(60));
            assert_at_rest(&mesh);
        }
    }
}

#[test]
fn a_request_that_crossed_a_disconnect_is_void() {
    let mut machine = with_neighbors(sized(1), 1);
    connect(&mut machine, 2);
    receive(&mut machine, 2, request(Priority::High, 0));
    assert!(!is_neighbor(&machine, 1));
    let output = receive(&mut machine, 1, request(Priority::High, 0));
    assert!(
        messages(&output).is_empty() && !is_neighbor(&machine, 1),
        "sent before the disconnect arrived"
    );
    receive(&mut machine, 1, request(Priority::High, 1));
    assert!(is_neighbor(&machine, 1), "sent after the disconnect arrived");
}

#[test]
fn an_acceptance_of_a_withdrawn_request_is_void() {
    let mut machine = with_neighbors(config(), 1);
    ask(&mut machine, 2, Purpose::Fill);
    machine.run(|manager, cx| {
        manager.drop_neighbor(cx, id(2), DisconnectReason::Withdrawn, Vec::new())
    });
    receive(&mut machine, 2, accept(0));
    assert!(!is_neighbor(&machine, 2));
    ask(&mut machine, 3, Purpose::Fill);
    let output = machine.pass(config().answer_timeout);
    assert!(released(&output).contains(&id(3)), "a peer that does not answer is released");
    let output = receive(&mut machine, 3, accept(0));
    assert!(output.actions.is_empty() && !is_neighbor(&machine, 3));
}

#[test]
fn an_asked_node_that_needs_room_replaces_a_neighbor() {
    let mut machine = with_neighbors(sized(2), 1);
    ask(&mut machine, 2, Purpose::Fill);
    // Node 3 was asked with another purpose, so the place that is kept for node 2 is not free for
    // it.
    ask(&mut machine, 3, Purpose::Place);
    receive(&mut machine, 3, accept(0));
    assert_eq!(machine.manager.views().active.len(), 1, "it replaced a neighbor");
    let output = receive(&mut machine, 2, accept(0));
    assert!(is_neighbor(&machine, 2) && is_neighbor(&machine, 3), "{output:?}");
}

#[test]
fn a_dropped_node_reserves_the_peer_and_asks_the_node_it_named() {
    let mut machine = with_neighbors(config(), 3);
    let output = receive(&mut machine, 2, disconnect(DisconnectReason::Evicted, intros([9])));
    assert!(!is_neighbor(&machine, 2) && knows(&machine, 2));
    assert_eq!(dialled(&output)[0], id(9), "the named node is asked first");
    assert_eq!(released(&output), [], "the peer ends the session");
    let output = machine.pass(2 * config().draining);
    assert!(released(&output).contains(&id(2)), "this node ends it if the peer does not");
}

#[test]
fn a_disconnect_by_a_peer_that_is_no_neighbor_changes_nothing() {
    let mut machine = with_neighbors(config(), 1);
    connect(&mut machine, 2);
    let output = receive(&mut machine, 2, disconnect(DisconnectReason::Evicted, intros([9])));
    assert!(output.overlay.is_empty() && messages(&output).is_empty());
    assert_eq!(machine.manager.views().active, [id(1)]);
}

#[test]
fn messages_of_another_incarnation_are_ignored() {
    let mut machine = with_neighbors(config(), 1);
    let earlier = instance(&spec(1), INCARNATION - 1);
    let message =
        ControlMessage::HyParView(disconnect(DisconnectReason::Evicted, Bounded::default()));
    let output = machine.receive(earlier, message);
    assert!(output.actions.is_empty() && is_neighbor(&machine, 1));
}

#[test]
fn messages_of_another_manager_are_returned() {
    let mut machine = with_neighbors(config(), 1);
    let foreign = ControlMessage::Gossip(crate::wire::Gossip::Digest(Default::default()));
    let from = instance(&spec(1), INCARNATION);
    machine.run(|manager, cx| assert!(manager.receive(cx, from, foreign).is_err()));
}

#[test]
fn a_session_with_a_stranger_does_not_last() {
    let mut machine = with_neighbors(config(), 1);
    connect(&mut machine, 2);
    let output = machine.pass(config().answer_timeout);
    assert!(released(&output).contains(&id(2)));
}
