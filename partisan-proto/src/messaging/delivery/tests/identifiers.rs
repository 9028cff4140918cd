//! Messages with an identifier from the application.

use super::*;

fn named(to: usize, (number, id): (u8, u128)) -> SendReliable {
    SendReliable { id: Some(id), ..message(to, number) }
}

/// Sends from node 0. Each pair is a message's number and its identifier.
fn send_named(net: &mut Net, to: usize, all: impl IntoIterator<Item = (u8, u128)>) {
    for one in all {
        send(net, 0, named(to, one));
    }
    net.run_for(SECOND / 10);
}

#[test]
fn one_message_of_each_identifier_is_delivered_and_all_are_acknowledged() {
    for to in [0, 1] {
        let mut net = cluster(2);
        replies(&mut net);

        send_named(&mut net, to, [(1, 10), (2, 10), (3, 11)]);
        assert_eq!(delivered(&mut net, to), [1, 3]);
        assert_eq!(replies(&mut net), vec![Ok(Answer::Acknowledged); 3]);

        // Messages without an identifier are all delivered.
        for _ in 0..2 {
            send(&mut net, 0, message(to, 4));
        }
        net.run_for(SECOND / 10);
        assert_eq!(delivered(&mut net, to), [4, 4]);
    }
}

#[test]
fn identifiers_of_different_senders_are_independent() {
    let mut net = cluster(3);
    for from in [0, 1] {
        send(&mut net, from, named(2, (1, 10)));
    }
    net.run_for(SECOND / 10);
    assert_eq!(delivered(&mut net, 2), [1, 1]);
}

#[test]
fn a_restarted_sender_can_safely_repeat_a_message() {
    let mut net = cluster(2);
    send_named(&mut net, 1, [(1, 10)]);
    assert_eq!(delivered(&mut net, 1), [1]);

    net.crash(0);
    net.run_for(SECOND);
    net.restart(0, &config());
    net.run_for(5 * SECOND);
    replies(&mut net);

    send_named(&mut net, 1, [(1, 10), (2, 11)]);
    assert_eq!(delivered(&mut net, 1), [2]);
    assert_eq!(replies(&mut net), vec![Ok(Answer::Acknowledged); 2]);
}

#[test]
fn all_recent_identifiers_are_remembered_and_only_the_last_old_ones() {
    let mut config = config();
    config.delivery.max_ids = 2;
    let mut net = Net::mesh(2, &config);

    send_named(&mut net, 1, [(1, 10), (2, 11), (3, 12)]);
    net.run_for(119 * SECOND);
    send_named(&mut net, 1, [(4, 10), (5, 11), (6, 12)]);
    assert_eq!(delivered(&mut net, 1), [1, 2, 3]);

    net.run_for(2 * SECOND);
    send_named(&mut net, 1, [(7, 11), (8, 12), (9, 10)]);
    assert_eq!(delivered(&mut net, 1), [9]);
}

#[test]
fn an_identifier_belongs_to_its_destination() {
    for to in [0, 1] {
        let mut net = cluster(2);
        for (number, name) in [(1, "billing"), (2, "shipping"), (3, "billing")] {
            let destination = Destination::name(name).unwrap();
            send(&mut net, 0, SendReliable { destination, ..named(to, (number, 10)) });
        }
        net.run_for(SECOND);
        assert_eq!(delivered(&mut net, to), [1, 2]);
    }
}

#[test]
fn ordered_and_causal_messages_can_have_identifiers() {
    let mut net = cluster(2);
    replies(&mut net);

    // Message 1 is lost at first, so the causal message overtakes the ordered ones.
    net.mute = vec![1];
    let ordered =
        |number, id| SendReliable { ordered: true, key: Some(1), ..named(1, (number, id)) };
    send(&mut net, 0, ordered(1, 10));
    net.settle();
    net.mute.clear();

    for (number, id) in [(2, 11), (3, 11)] {
        send(&mut net, 0, ordered(number, id));
    }
    let causal = SendReliable { label: Some(LabelId::of(&label())), ..named(1, (4, 12)) };
    send(&mut net, 0, causal.clone());
    send(&mut net, 0, causal);
    net.run_for(3 * SECOND);

    assert_eq!(delivered(&mut net, 1), [4, 1, 2]);
    assert_eq!(replies(&mut net), vec![Ok(Answer::Acknowledged); 5]);
    assert_clean(&net);
}
