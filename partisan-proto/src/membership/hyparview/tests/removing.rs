//! Leaving, removals, later incarnations, and which peers a node admits.

use super::*;
use crate::membership::hyparview::tombstones::WILDCARD_DEDUP_WINDOW;
use crate::wire::Shuffle;

fn removal(number: usize, upto: u64) -> HyParViewMessage {
    HyParViewMessage::Removal { node: id(number), upto: Incarnation(upto) }
}

/// The removals that a step sent: the receiver, the removed node, and `upto` (0 for a wildcard).
fn removals(output: &Output) -> Vec<(usize, NodeId, u64)> {
    let of = |(to, message): (usize, &HyParViewMessage)| match message {
        HyParViewMessage::Removal { node, upto } => Some((to, *node, upto.0)),
        _ => None,
    };
    messages(output).into_iter().filter_map(of).collect()
}

/// Returns the answer to a handshake of node `number`. `known` is the incarnation of the local node
/// that the peer knows, or 0 for none.
fn knock(machine: &mut Machine<HyParView>, number: usize, incarnation: u64, known: u64) -> Change {
    let connection = ConnectionId::accepted(900);
    let instance = instance(&spec(number), incarnation);
    let known = (known > 0).then_some(Incarnation(known));
    let knock = Change::Knock { connection, instance, spec: spec(number), known };
    let answers =
        |change: &Change| matches!(change, Change::Admit { .. } | Change::TurnAway { .. });
    let changes = machine.change(knock).changes;
    changes.into_iter().find(answers).expect("every handshake is admitted or rejected")
}

fn refusal(response: &Change) -> Option<Refusal> {
    match response {
        Change::TurnAway { refusal, .. } => Some(*refusal),
        _ => None,
    }
}

#[test]
fn a_leaving_node_notifies_its_neighbors_and_becomes_a_later_incarnation() {
    let mut machine = with_neighbors(config(), 3);

    let output = machine.command(5, Command::Leave);

    let leaving = |(_, message): &(usize, &HyParViewMessage)| match message {
        HyParViewMessage::Disconnect(end) => {
            end.why == DisconnectReason::Leaving && !end.hints.is_empty()
        }
        _ => false,
    };
    assert_eq!(messages(&output).iter().filter(|message| leaving(message)).count(), 3);

    assert_eq!(machine.me.instance.incarnation, Incarnation(INCARNATION + 1));
    assert_eq!(machine.names(), ["n000"]);
    assert!(machine.manager.views().passive.is_empty());
    let reborn = |change: &Change| matches!(change, Change::Reborn { reason: CloseReason::Left });
    assert!(output.changes.iter().any(reborn));
    assert!(!output.persisted().is_empty(), "a crash must not restore the membership");
    assert_eq!(output.replies().len(), 1);
}

#[test]
fn a_node_that_has_left_refuses_peers_that_count_it_as_a_member() {
    let mut machine = with_neighbors(config(), 2);
    machine.command(5, Command::Leave);
    let (left, again) = (Incarnation(INCARNATION + 1), Incarnation(INCARNATION + 2));

    assert_eq!(
        refusal(&knock(&mut machine, 7, INCARNATION, 0)),
        None,
        "it does not count this node as a member"
    );

    assert_eq!(
        refusal(&knock(&mut machine, 7, INCARNATION, left.0)),
        Some(Refusal::NotMember(left))
    );
    assert_eq!(machine.me.instance.incarnation, again, "a new incarnation can join again");

    assert_eq!(
        refusal(&knock(&mut machine, 8, INCARNATION, left.0)),
        Some(Refusal::NotMember(left))
    );
    assert_eq!(machine.me.instance.incarnation, again);

    machine.command(6, Command::Join(Contact::from(&*spec(7))));
    assert_eq!(refusal(&knock(&mut machine, 7, INCARNATION, again.0)), None);
}

/// This can happen when the peer dialed another node's address and reached this node instead.
#[test]
fn a_node_that_has_left_replies_to_a_neighbor_request_with_another_leave() {
    let mut machine = with_neighbors(config(), 2);
    machine.command(5, Command::Leave);
    let output = machine.up(&spec(7), INCARNATION, ConnectionId::accepted(7), None);
    assert_eq!(sent_to(&output, 7), [] as [&HyParViewMessage; 0]);

    let output = receive(&mut machine, 7, request(Priority::Merge, 0));

    let leaving = |message: &&HyParViewMessage| matches!(message, HyParViewMessage::Disconnect(end) if end.why == DisconnectReason::Leaving);
    assert!(sent_to(&output, 7).iter().all(leaving) && sent_to(&output, 7).len() == 1);
    assert_eq!(machine.me.instance.incarnation, Incarnation(INCARNATION + 2));
    assert!(!is_in_passive_view(&machine, 7));
}

#[test]
fn a_leave_is_forwarded_once_and_the_neighbor_is_replaced() {
    let mut machine = with_neighbors(config(), 4);
    machine.run(|manager, _| manager.add_to_passive(intro(9, INCARNATION).into()));

    let output = receive(&mut machine, 2, disconnect(DisconnectReason::Leaving, intros([9])));
    let mut notified: Vec<usize> = removals(&output).into_iter().map(|(to, ..)| to).collect();
    notified.sort_unstable();
    assert_eq!(notified, [1, 3, 4], "all neighbors but the sender");
    assert!(!is_neighbor(&machine, 2) && !is_in_passive_view(&machine, 2));
    assert_eq!(dialed(&output), [id(9)]);

    let output = receive(&mut machine, 3, removal(2, INCARNATION));
    assert!(output.actions.is_empty(), "the removal is known already");
}

#[test]
fn a_node_that_was_removed_before_any_node_knew_it_can_join() {
    let mut machine = with_neighbors(config(), 2);
    let output = machine.command(5, Command::Remove(id(7)));
    assert_eq!(removals(&output).len(), 2, "other nodes may know it");

    machine.pass(WILDCARD_DEDUP_WINDOW);
    connect(&mut machine, 7);
    let output = receive(&mut machine, 7, request(Priority::Join, 0));
    assert!(is_neighbor(&machine, 7));
    assert_eq!(removals(&output), [], "the removal does not apply to the new membership period");
}

#[test]
fn stale_shuffles_cannot_reintroduce_a_removed_node_but_a_later_incarnation_is_accepted() {
    let mut machine = with_neighbors(config(), 2);
    receive(&mut machine, 1, removal(7, INCARNATION));
    let receive_shuffle = |machine: &mut Machine<HyParView>, incarnation| {
        let path = Bounded::from_first([id(1)]);
        let nodes = Bounded::from_first([intro(7, incarnation)]);
        let shuffle = Shuffle { number: 1, hops: 1, path, nodes };
        receive(machine, 1, HyParViewMessage::Shuffle(Box::new(shuffle)));
    };

    receive_shuffle(&mut machine, INCARNATION + 1);
    assert!(
        !is_in_passive_view(&machine, 7),
        "a shuffle that crossed the removal may predate a clock reset"
    );

    machine.pass(WILDCARD_DEDUP_WINDOW);
    receive_shuffle(&mut machine, INCARNATION);
    assert!(!is_in_passive_view(&machine, 7));
    receive_shuffle(&mut machine, INCARNATION + 1);
    assert!(is_in_passive_view(&machine, 7));

    machine.pass(config().removal_memory + config().shuffle_interval);
    assert!(
        !machine.manager.tombstones.covers(instance(&spec(7), INCARNATION)),
        "the tombstone expires"
    );
}

#[test]
fn a_peer_that_advertises_a_removed_node_is_sent_the_removal() {
    let mut machine = with_neighbors(config(), 2);
    receive(&mut machine, 1, removal(7, INCARNATION));

    let walk = crate::wire::Walk { node: intro(7, INCARNATION), hops: 6, joins: true };
    let output = receive(&mut machine, 2, HyParViewMessage::Walk(Box::new(walk)));
    assert_eq!(removals(&output), [(2, id(7), INCARNATION)]);
    assert!(dialed(&output).is_empty());
}

#[test]
fn a_new_neighbor_is_sent_the_recent_removals() {
    let mut machine = with_neighbors(config(), 1);
    receive(&mut machine, 1, removal(7, INCARNATION));

    connect(&mut machine, 2);
    let output = receive(&mut machine, 2, request(Priority::Low, 0));
    assert_eq!(removals(&output), [(2, id(7), INCARNATION)]);
}

#[test]
fn a_removed_node_continues_alone_as_a_later_incarnation() {
    let mut machine = with_neighbors(config(), 2);
    let output = receive(&mut machine, 1, removal(0, INCARNATION + 4));
    assert!(machine.me.instance.incarnation > Incarnation(INCARNATION + 4));
    assert_eq!(machine.names(), ["n000"]);
    let is_removed =
        |notification: &&Notification| matches!(notification, Notification::Removed { .. });
    assert_eq!(output.notifications().into_iter().filter(is_removed).count(), 1);

    let mut machine = with_neighbors(config(), 2);
    receive(&mut machine, 1, removal(0, INCARNATION - 1));
    assert_eq!(
        machine.me.instance.incarnation,
        Incarnation(INCARNATION),
        "the removal applied to an earlier membership period"
    );
    assert_eq!(machine.manager.views().active.len(), 2);
}

#[test]
fn a_removed_neighbor_is_notified_and_disconnected() {
    let mut machine = with_neighbors(config(), 2);

    let output = machine.command(3, Command::Remove(id(2)));
    let mut notified = removals(&output);
    notified.sort_unstable();
    assert_eq!(notified, [(1, id(2), INCARNATION), (2, id(2), INCARNATION)]);
    assert_eq!(machine.names(), ["n000", "n001"]);
    assert!(released(&output).contains(&id(2)));

    let again = machine.command(4, Command::Remove(id(2)));
    assert_eq!(removals(&again), [(1, id(2), 0)], "it may have joined again elsewhere");

    // Within the deduplication window, the command is answered but sends nothing.
    let repeated = machine.command(5, Command::Remove(id(2)));
    assert_eq!((removals(&repeated).len(), repeated.replies().len()), (0, 1));
}

#[test]
fn a_removal_reaches_the_current_incarnation_even_if_the_remover_does_not_know_it() {
    let mut machine = with_neighbors(config(), 2);
    machine.run(|manager, _| manager.add_to_passive(intro(5, INCARNATION).into()));

    let output = machine.command(3, Command::Remove(id(5)));
    let wildcard = |to| (to, id(5), 0);
    assert_eq!(
        removals(&output),
        [wildcard(1), wildcard(2)],
        "only its neighbors know the incarnation"
    );
    assert!(machine.manager.views().passive.is_empty());

    let output = receive(&mut machine, 1, removal(5, INCARNATION + 3));
    assert_eq!(removals(&output), [(2, id(5), INCARNATION + 3)]);

    // Suppose that node 5 has joined again without this node noticing.
    machine.now += WILDCARD_DEDUP_WINDOW;
    assert_eq!(removals(&machine.command(4, Command::Remove(id(5)))).len(), 2);
    assert_eq!(
        removals(&receive(&mut machine, 1, removal(5, 0))),
        [],
        "the same removal comes back"
    );

    // A wildcard for a neighbor is forwarded with that neighbor's incarnation.
    let output = receive(&mut machine, 1, removal(2, 0));
    assert_eq!(removals(&output), [(2, id(2), INCARNATION)]);
}

#[test]
fn a_wildcard_removal_is_forwarded_even_if_the_known_incarnation_is_already_removed() {
    for is_remover in [true, false] {
        let mut machine = with_neighbors(config(), 3);
        machine.run(|manager, cx| {
            manager.add_to_passive(intro(7, INCARNATION).into());
            manager.tombstones.record(id(7), Incarnation(INCARNATION), cx.now);
        });
        assert!(is_in_passive_view(&machine, 7));

        let (output, notified) = match is_remover {
            true => (machine.command(5, Command::Remove(id(7))), 3),
            false => (receive(&mut machine, 1, removal(7, 0)), 2),
        };

        let wildcard = removals(&output).into_iter().filter(|(_, _, upto)| *upto == 0);
        assert_eq!(wildcard.count(), notified, "node 7 may have joined again");
        assert!(!is_in_passive_view(&machine, 7));
    }
}

#[test]
fn a_quickly_repeated_removal_carries_the_later_incarnation_instead_of_a_wildcard() {
    let mut machine = with_neighbors(config(), 2);
    receive(&mut machine, 1, removal(7, 0));
    assert_eq!(removals(&machine.command(5, Command::Remove(id(7)))), [], "the same removal");

    machine.up(&spec(7), INCARNATION + 1, ConnectionId::accepted(7), None);
    let output = machine.command(6, Command::Remove(id(7)));
    assert!(removals(&output).contains(&(1, id(7), INCARNATION + 1)));
}

#[test]
fn the_number_of_tombstones_is_bounded() {
    let mut machine = with_neighbors(HyParViewConfig { max_removals: 3, ..config() }, 1);
    for number in 20..26 {
        receive(&mut machine, 1, removal(number, INCARNATION));
        machine.now += Duration::from_secs(1);
    }

    let covered =
        |number: &usize| machine.manager.tombstones.covers(instance(&spec(*number), INCARNATION));
    let remembered: Vec<usize> = (20..26).filter(covered).collect();
    assert_eq!(remembered, [23, 24, 25], "the oldest tombstone is evicted first");
    assert_eq!(machine.manager.counters().crowded_out, 3);
}

#[test]
fn every_handshake_is_admitted_or_refused_with_a_reason() {
    let config = HyParViewConfig { max_strangers: 2, ..config() };
    let mut machine = with_neighbors(config, 1);
    assert!(matches!(knock(&mut machine, 5, INCARNATION, 0), Change::Admit { .. }));

    receive(&mut machine, 1, removal(7, INCARNATION));
    let removed = Refusal::Removed(Incarnation(INCARNATION));
    assert_eq!(refusal(&knock(&mut machine, 7, INCARNATION, 0)), Some(removed));
    assert!(matches!(knock(&mut machine, 7, INCARNATION + 1, 0), Change::Admit { .. }));

    let twin = knock(&mut machine, 0, INCARNATION, 0);
    assert_eq!(refusal(&twin), Some(Refusal::DuplicateName));

    // These two reach `max_strangers`.
    for number in [20, 21] {
        connect(&mut machine, number);
    }
    assert_eq!(refusal(&knock(&mut machine, 22, INCARNATION, 0)), Some(Refusal::TooMany));
    assert_eq!(machine.manager.counters().refused, 1);
    assert!(
        matches!(knock(&mut machine, 20, INCARNATION, 0), Change::Admit { .. }),
        "it has a session already"
    );

    machine.command(1, Command::Leave);
    let past = Refusal::NotMember(Incarnation(INCARNATION));
    assert_eq!(
        refusal(&knock(&mut machine, 5, INCARNATION, INCARNATION)),
        Some(past),
        "it has left since then"
    );
    assert!(matches!(knock(&mut machine, 5, INCARNATION, 0), Change::Admit { .. }));

    machine.me.stopping = true;
    assert_eq!(refusal(&knock(&mut machine, 5, INCARNATION, 0)), Some(Refusal::Stopping));
}

#[test]
fn a_restarted_node_joins_as_its_new_incarnation() {
    let mut mesh = joined(8, &config());
    for run in 1..4 {
        // Node 3 restarts without stored state.
        mesh.lose(3);
        mesh.cut.clear();
        let spec = spec(3);
        let me = me(&spec, INCARNATION + run);
        let manager = HyParView::new(&me, config(), &[9; 32], None).unwrap();
        mesh.machines[3] = Machine::new(me, manager);
        mesh.run(3, |manager, cx| manager.start(cx));

        mesh.join(3, 0);
        mesh.pass(Duration::from_secs(60));

        assert_stable(&mesh);
        assert_eq!(component(&mesh, 3).len(), 8);
        let incarnation = |machine: &Machine<HyParView>| {
            machine.manager.member(id(3)).map(|member| member.incarnation.0)
        };
        let known: Vec<u64> = mesh.machines.iter().filter_map(incarnation).collect();
        assert!(known.len() > 1 && known.iter().all(|one| *one == INCARNATION + run), "{known:?}");
    }
}

#[test]
fn an_update_of_the_members_adds_nodes_and_removes_none() {
    let mut machine = with_neighbors(config(), 2);
    machine.run(|manager, _| manager.add_to_passive(intro(7, INCARNATION).into()));

    let list = [1, 8, 9].map(|number| NodeSpec::clone(&spec(number))).to_vec();
    let output = machine.command(1, Command::UpdateMembers(list));
    assert!(
        is_neighbor(&machine, 1) && is_neighbor(&machine, 2) && is_in_passive_view(&machine, 7)
    );
    assert_eq!(removals(&output), []);
    let known =
        |number| is_in_passive_view(&machine, number) || dialed(&output).contains(&id(number));
    assert!(known(8) && known(9));

    let output = machine.command(2, Command::UpdateMembers(Vec::new()));
    assert!(
        messages(&output).is_empty() && is_neighbor(&machine, 1),
        "an empty list changes nothing"
    );
}

/// The peer remembers an earlier incarnation of this node. The node itself has no stored state.
#[test]
fn a_node_without_stored_state_admits_peers_that_know_its_earlier_incarnation() {
    let mut machine = new_node(0, config());
    machine.start();
    assert!(matches!(knock(&mut machine, 5, INCARNATION, INCARNATION - 1), Change::Admit { .. }));
}

#[test]
#[ignore = "long tier"]
fn all_nodes_forget_a_node_that_left() {
    let mut mesh = joined(20, &config());
    mesh.pass(Duration::from_secs(100));

    mesh.command(7, Command::Leave);
    mesh.settle();
    for (number, machine) in mesh.machines.iter().enumerate() {
        let views = machine.manager.views();
        assert!(!views.active.contains(&id(7)) && !views.passive.contains(&id(7)), "{number}");
    }

    mesh.pass(Duration::from_secs(100));
    assert_stable(&mesh);
    assert_eq!(component(&mesh, 0).len(), 19);

    mesh.join(7, 0);
    mesh.pass(Duration::from_secs(60));
    assert_eq!(component(&mesh, 0).len(), 20, "the node may join again");
}
