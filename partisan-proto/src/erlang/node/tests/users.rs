//! Compatibility with real deployments: plum_db, peer discovery, Bondy's settings and Partisan 6.

use super::*;
use crate::erlang::interface::{BROADCAST_NAME, RPC_NAME};
use crate::erlang::members::MemberSet;

#[test]
fn plum_db_lock_request_is_declined() {
    let mut bob = Bob::connected();
    let monitored = sent(&bob.receive(FROM_ALICE, "plum_db_monitor"));
    assert_eq!(monitored.len(), 1, "no `noproc` follows: {monitored:?}");
    let answer = sent(&bob.receive(FROM_ALICE, "plum_db_lock")).concat();
    assert!(answer.ends_with(",{error,declined}}}"), "{answer}");
    assert_eq!(bob.node.counters().declined, 1);

    // A registered name is no longer declined.
    bob.command(Command::Register("plum_db_partition_0_hashtree".into()));
    assert!(matches!(
        delivered(&bob.receive(FROM_ALICE, "plum_db_lock")).message,
        Message::Call { .. }
    ));

    let mut bob = Bob::connected_with(Config { declined: Vec::new(), ..Config::default() });
    assert!(sent(&bob.receive(FROM_ALICE, "plum_db_monitor"))[1].contains("noproc"));
}

#[test]
fn a_node_that_is_removed_names_the_channels_that_it_lacks() {
    // Starts bob with these channels, and returns his notifications when alice removes him.
    let removal = |channels: &[&str]| {
        let channels: Vec<_> = channels.iter().map(|text| text.parse().unwrap()).collect();
        let mut bob = Bob::start();
        let spec = NodeSpec::clone(bob.node.spec()).with_channels(&channels).unwrap();
        bob.node = Node::start(bob.now, spec, &[7; 32], Config::default(), &mut bob.outbox);
        bob.connect();

        let gossip = bob.node.with_membership(|it, cx| it.state_for(cx, &alice("").node)).0;
        let (mut members, _) = MemberSet::from_term(&gossip).unwrap();
        members.remove(|spec| spec == &**bob.node.spec());
        let content = Term::tuple([Term::atom("alice"), members.to_term()]);
        let gossip = Term::tuple([Term::atom("membership_strategy"), content]);
        let gossip = message::forward(&message::name(message::MANAGER), gossip).unwrap();
        notified(&bob.receive_term(FROM_ALICE, &gossip))
    };

    let notifications = removal(&[]);
    assert!(
        notifications[0].contains("`--channels partisan_membership:compressed,undefined`"),
        "{notifications:?}"
    );
    assert!(notifications[1].starts_with("another node removed"), "{notifications:?}");

    let notifications = removal(&["partisan_membership:compressed"]);
    assert!(
        notifications[0].starts_with("another node removed"),
        "these are alice's channels: {notifications:?}"
    );
}

#[test]
fn partisan_6_rpcs_get_replies_in_their_own_format() {
    let mut bob = Bob::connected();
    assert_eq!(sent(&bob.receive(FROM_ALICE, "erpc_call")), [frame("erpc_error").text]);
    assert!(notified(&bob.receive(FROM_ALICE, "erpc_cast"))[0].contains("nothing is registered"));

    bob.command(Command::Register(RPC_NAME.into()));
    let calls = [
        ("erpc_call", Some("erpc_result")),
        ("block_call", Some("block_result")),
        ("erpc_cast", None),
    ];
    for (call, answer) in calls {
        let message = delivered(&bob.receive(FROM_ALICE, call)).message;
        let Message::Rpc { module, function, arguments, reply_to } = message else {
            panic!("{message:?}");
        };
        assert_eq!(
            (&*module, &*function, &*arguments),
            ("erlang", "abs", &[Term::Integer(-7)][..])
        );
        let answered = bob.command(Command::Respond { to: reply_to, reply: Term::Integer(7) });
        assert_eq!(sent(&answered), Vec::from_iter(answer.map(|name| frame(name).text)));
    }

    assert!(bob.receive(FROM_ALICE, "down_cleanup").is_empty());
    assert_eq!(bob.node.counters().ignored, 0);
}

#[test]
fn a_group_of_partisan_6_is_answered_under_its_name() {
    let mut bob = Bob::connected();
    bob.command(Command::Register(BROADCAST_NAME.into()));
    let message = delivered(&bob.receive(FROM_ALICE, "group_broadcast")).message;
    let [id, payload] = ["id1", "payload"].map(Term::atom);
    assert_eq!(message, Message::Broadcast { handler: "hb".into(), id, payload });

    assert_eq!(sent(&bob.receive(FROM_ALICE, "group_broadcast")), [frame("group_prune").text]);

    // The settings may give a group any name.
    let pushed = Term::decode(&frame("group_broadcast").bytes[4..], 1 << 20).unwrap();
    let named = message::forward(&message::name("gossip"), pushed.as_tuple().unwrap()[2].clone());
    let prune = frame("group_prune").text.replace("partisan_bcast_hb", "gossip");
    assert_eq!(sent(&bob.receive_term(FROM_ALICE, &named.unwrap())), [prune]);
}

#[test]
fn a_plain_pid_can_be_answered() {
    let mut bob = Bob::connected();
    bob.command(Command::Register("sink".into()));
    let Delivery { from: Some(from), message: Message::Info(message), .. } =
        delivered(&bob.receive(FROM_ALICE, "raw_pid"))
    else {
        panic!("no plain message");
    };
    let [_, pid, reference] = message.as_tuple().unwrap() else {
        panic!("{message}");
    };

    assert_eq!(RemoteRef::from_term_of(reference, &from), None);
    let to = RemoteRef::from_term_of(pid, &from).unwrap();
    let expected = ["{forward_message,{encoded_pid,\"<0.159.0>\"},{tag,1}}"];
    let message = Term::tuple([Term::atom("tag"), Term::Integer(1)]);
    assert_eq!(sent(&bob.command(Command::Send { to, message })), expected);

    let caller = Term::tuple([pid.clone(), Term::atom("tag")]);
    let call = Term::tuple([Term::atom("$gen_call"), caller, Term::atom("get")]);
    let call = message::forward(&message::name("sink"), call).unwrap();
    let Message::Call { reply_to, .. } = delivered(&bob.receive_term(FROM_ALICE, &call)).message
    else {
        panic!("no call");
    };
    assert_eq!(
        sent(&bob.command(Command::Respond { to: reply_to, reply: Term::Integer(1) })),
        expected
    );

    // With distributed Erlang, a pid names its node. Check `NEW_PID_EXT` and `PID_EXT`.
    for (tag, creation) in [(88, &[0, 0, 0, 9][..]), (103, &[1])] {
        let bytes =
            [&[131, tag, 119, 3], &b"c@h"[..], &[0, 0, 1, 0, 0, 0, 0, 2], creation].concat();
        let pid = RemoteRef::from_term_of(&Term::decode(&bytes, 100).unwrap(), &from);
        assert_eq!(pid.unwrap().to_string(), "<0.256.2> on c@h");
    }
}
