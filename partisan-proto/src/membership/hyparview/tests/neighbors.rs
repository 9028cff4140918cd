//! The neighbor protocol: priorities, messages that cross in flight, and disconnects.

use super::*;

fn connect_for(machine: &mut Machine<HyParView>, number: usize, purpose: Purpose) -> Output {
    let known = intro(number, INCARNATION).into();
    machine.run(|manager, cx| manager.connect_for(cx, known, purpose))
}

/// Connects a node and sends it a neighbor request.
fn ask(machine: &mut Machine<HyParView>, number: usize, purpose: Purpose) -> Output {
    connect(machine, number);
    connect_for(machine, number, purpose)
}

fn priorities(output: &Output) -> Vec<Priority> {
    let wish = |(_, message): (usize, &HyParViewMessage)| match message {
        HyParViewMessage::Neighbor(request) => Some(request.wish),
        _ => None,
    };
    messages(output).into_iter().filter_map(wish).collect()
}

#[test]
fn a_low_priority_request_is_declined_by_a_full_node() {
    let mut machine = with_neighbors(sized(2), 2);
    connect(&mut machine, 9);

    let output = receive(&mut machine, 9, request(Priority::Low, 0));

    let [HyParViewMessage::Decline(decline)] = sent_to(&output, 9)[..] else { panic!() };
    assert_eq!(decline.why, Declined::Full);
    assert!(
        !is_neighbor(&machine, 9) && messages(&output).len() == 1,
        "no neighbor is dropped for it"
    );
}

#[test]
fn a_high_priority_request_is_accepted_by_a_full_node() {
    let mut machine = with_neighbors(sized(2), 2);
    connect(&mut machine, 9);

    let output = receive(&mut machine, 9, request(Priority::High, 0));

    assert!(matches!(sent_to(&output, 9)[..], [HyParViewMessage::Accept(_)]));
    assert!(is_neighbor(&machine, 9));
    let views = machine.manager.views();
    assert_eq!(views.active.len(), 2);

    let gone = [1, 2].into_iter().find(|number| !is_neighbor(&machine, *number)).unwrap();
    let [HyParViewMessage::Disconnect(end)] = sent_to(&output, gone)[..] else { panic!() };
    assert_eq!((end.why, end.hints[0].spec.id()), (DisconnectReason::Evicted, id(9)));
    assert!(is_in_passive_view(&machine, gone), "it moves to the passive view");
    assert_eq!(released(&output), [], "the session stays open for messages in flight");

    let output = machine.pass(config().draining);
    assert_eq!(released(&output), [id(gone)]);
}

#[test]
fn a_node_without_neighbors_sends_high_priority_requests() {
    let mut machine = new_node(0, config());
    machine.start();
    assert_eq!(priorities(&ask(&mut machine, 1, Purpose::Fill)), [Priority::High]);

    receive(&mut machine, 1, accept(0));
    assert!(is_neighbor(&machine, 1));
    assert_eq!(priorities(&ask(&mut machine, 2, Purpose::Fill)), [Priority::Low]);
}

#[test]
fn a_pending_fill_request_holds_a_slot() {
    let mut machine = with_neighbors(sized(2), 1);
    ask(&mut machine, 2, Purpose::Fill);

    connect(&mut machine, 3);
    let output = receive(&mut machine, 3, request(Priority::Low, 0));
    assert!(matches!(sent_to(&output, 3)[..], [HyParViewMessage::Decline(_)]));

    receive(&mut machine, 2, accept(0));
    assert!(is_neighbor(&machine, 2));
}

#[test]
fn two_requests_that_cross_make_one_link() {
    let mut machine = with_neighbors(config(), 1);
    ask(&mut machine, 2, Purpose::Fill);

    let output = receive(&mut machine, 2, request(Priority::Low, 0));
    assert!(matches!(sent_to(&output, 2)[..], [HyParViewMessage::Accept(_)]));
    assert!(is_neighbor(&machine, 2));

    let output = receive(&mut machine, 2, accept(0));
    assert!(output.actions.is_empty() && output.overlay.is_empty(), "it is a neighbor already");
    assert!(is_neighbor(&machine, 2));
}

/// An action that one of two nodes takes independently of the other.
#[derive(Clone, Copy, Debug)]
enum Step {
    Ask,
    Drop,
}

/// Two nodes each take two concurrent actions, in every combination. Afterward they must agree on
/// whether they are neighbors.
#[test]
fn both_sides_agree_after_any_crossing_messages() {
    // Each bit decides whether one of the four steps asks or drops.
    for code in 0..16_u32 {
        let step = |index: u32| if code >> index & 1 == 0 { Step::Ask } else { Step::Drop };
        for neighbors_before in [false, true] {
            let mut mesh = isolated_nodes(2, &config());
            mesh.run(0, |manager, cx| {
                manager.connect_for(cx, intro(1, INCARNATION).into(), Purpose::Fill)
            });
            if neighbors_before {
                mesh.settle();
            }

            for index in 0..4 {
                let node = index as usize % 2;
                let other = 1 - index as usize % 2;
                mesh.run(node, |manager, cx| match step(index) {
                    Step::Ask => {
                        manager.connect_for(cx, intro(other, INCARNATION).into(), Purpose::Fill)
                    }
                    Step::Drop if manager.peers.is_active(id(other)) => {
                        manager.drop_neighbor(cx, id(other), DisconnectReason::Evicted, Vec::new());
                    }
                    Step::Drop => {}
                });
                if index == 1 {
                    mesh.step();
                }
            }
            mesh.settle();

            let both = [neighbors_of(&mesh, 0), neighbors_of(&mesh, 1)].map(|one| one.len());
            assert_eq!(both[0], both[1], "{code:04b} {neighbors_before}");
            assert_invariants(&mesh);
            mesh.pass(Duration::from_secs(60));
            assert_stable(&mesh);
        }
    }
}

#[test]
fn a_request_that_crossed_a_disconnect_is_ignored() {
    let mut machine = with_neighbors(sized(1), 1);
    // Node 2 takes the only slot, so node 1 is sent a disconnect.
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
fn an_acceptance_of_a_withdrawn_request_is_ignored() {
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
fn a_link_split_evicts_a_neighbor_instead_of_using_a_held_slot() {
    let mut machine = with_neighbors(sized(2), 1);
    ask(&mut machine, 2, Purpose::Fill);

    // The request to node 3 is not a `Fill`, so node 3 cannot use the slot held for node 2.
    ask(&mut machine, 3, Purpose::SplitLink);
    receive(&mut machine, 3, accept(0));
    assert_eq!(machine.manager.views().active.len(), 1, "it replaced a neighbor");

    let output = receive(&mut machine, 2, accept(0));
    assert!(is_neighbor(&machine, 2) && is_neighbor(&machine, 3), "{output:?}");
}

#[test]
fn an_evicted_node_moves_the_peer_to_the_passive_view_and_dials_the_first_hint() {
    let mut machine = with_neighbors(config(), 3);

    let output = receive(&mut machine, 2, disconnect(DisconnectReason::Evicted, intros([9])));
    assert!(!is_neighbor(&machine, 2) && is_in_passive_view(&machine, 2));
    assert_eq!(dialed(&output)[0], id(9), "the first hint is dialed first");
    assert_eq!(released(&output), [], "the peer ends the session");

    let output = machine.pass(2 * config().draining);
    assert!(released(&output).contains(&id(2)), "this node ends it if the peer does not");
}

#[test]
fn a_disconnect_from_a_non_neighbor_changes_nothing() {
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
fn an_idle_session_with_a_non_neighbor_times_out() {
    let mut machine = with_neighbors(config(), 1);
    connect(&mut machine, 2);
    let output = machine.pass(config().answer_timeout);
    assert!(released(&output).contains(&id(2)));
}
