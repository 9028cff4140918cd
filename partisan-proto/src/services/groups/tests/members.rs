//! Tests of values, followers, reads and messages for all members.

use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;

use bytes::Bytes;

use super::{Server, ask, at, catch_up, change, name, process, records};
use crate::processes::behaviour::{ServerProcess, ServerRef};
use crate::processes::testing::{Bench, assert_golden};
use crate::processes::{Actor, Effect, Input, Offer, Solo};
use crate::services::groups::followers::Followers;
use crate::services::groups::messages::{
    GroupDigest, MemberMessage, MemberValue, NodeValues, ValuesRequest, forwarder_name, values_name,
};
use crate::services::groups::records::{Change, Records};
use crate::services::groups::sending::{Forwarder, Forwarders, offer_to_all};
use crate::services::groups::values::Values;
use crate::services::groups::*;
use crate::types::ChannelId;
use crate::types::ordered::OrderedSet;

fn value(text: &str) -> Value {
    Value::new(text).unwrap()
}

fn server() -> Server {
    Solo::start(ServerProcess::new(GroupServer::default()))
}

pub(super) fn request(server: &mut Server, request: MemberRequest) -> MemberReply {
    let call = server.request(ServerRef::<MemberProtocol>::write_call(&request.into()).unwrap());
    server.run();
    ServerRef::<MemberProtocol>::read_reply(&server.take_reply(call).unwrap().unwrap()).unwrap()
}

/// Delivers to `server` the whole record of another node, which consists of these changes.
fn deliver_record(server: &mut Server, node: u64, changes: &[Change]) {
    let mut remote = records(node);
    changes.iter().for_each(|change| _ = remote.change(at(0), change));
    let news = GroupNews::Record(remote.since(NodeId::from_u64(node), 0).unwrap());
    server.message(ServerRef::<GroupServer>::write_cast(&news).unwrap());
    server.run();
}

/// The records and the values that one node stores. The owner of the members is always node 1.
struct Replica {
    records: Records,
    values: Values,
}

impl Replica {
    fn new(node: u64) -> Self {
        Self { records: records(node), values: Values::default() }
    }

    /// Joins a process of node 1 to the group "a", and sets its value.
    fn set(&mut self, serial: u64, text: &str) {
        self.records.change(at(0), &change("a", process(1, serial), true));
        let member = (name("a"), process(1, serial));
        self.values.set(&mut self.records, at(0), process(1, 1), member, value(text));
    }

    fn leave(&mut self, serial: u64) {
        let left = change("a", process(1, serial), false);
        self.records.change(at(0), &left);
        self.values.on_change(&left);
    }

    fn learn_members(&mut self, owner: &Self) {
        for part in super::answer(&owner.records, &self.records).0 {
            self.records
                .apply(at(0), part)
                .changes
                .iter()
                .for_each(|change| self.values.on_change(change));
        }
    }

    fn ask(&self, neighbor: &Self) -> Option<NodeValues> {
        let owner = NodeId::from_u64(1);
        neighbor.values.answer(
            &neighbor.records,
            owner,
            self.values.request(&self.records, owner)?,
            &mut 0,
        )
    }

    fn apply(&mut self, answer: Option<NodeValues>) {
        self.values.apply(&self.records, answer.unwrap());
    }

    fn values(&self) -> Vec<(u64, String)> {
        let values = self.values.of_group(&name("a")).into_iter();
        values.map(|(process, value)| (process.serial.0, value.decode().unwrap())).collect()
    }
}

#[test]
fn application_names_do_not_collide_with_library_names() {
    let mut server = server();
    server.advance(crate::types::Duration::from_secs(1));
    let user = server.other();
    let topics = name(TOPIC_GROUP);
    let node = server.me().node;
    deliver_record(&mut server, 7, &[change(TOPIC_GROUP, process(7, 1), true)]);
    let places = [
        messages::offers_name(node),
        values_name(node),
        forwarder_name(node, GroupDigest::of(&topics)),
    ];
    let own = places.map(|(Place::Name(name) | Place::Group(name))| name);

    assert_eq!(
        ask(&mut server, &GroupCall::Watch(topics.clone(), user)),
        GroupReply::Processes(vec![])
    );
    server.take_effects();

    assert_eq!(
        request(&mut server, MemberRequest::Join(topics.clone(), user, value("ann"))),
        MemberReply::Done
    );
    let joined = GroupChange { group: topics.clone(), process: user, joined: true };
    let joined = postcard::to_allocvec(&joined).unwrap();
    assert!(
        server
            .take_effects()
            .iter()
            .any(|it| matches!(it, Effect::Send(send) if send.payload == joined))
    );

    assert_eq!(
        ask(&mut server, &GroupCall::Processes(topics.clone())),
        GroupReply::Processes(vec![user])
    );
    assert_eq!(request(&mut server, MemberRequest::Count(topics.clone())), MemberReply::Count(1));
    assert_eq!(ask(&mut server, &GroupCall::Groups), GroupReply::Groups(vec![topics.clone()]));

    for name in own {
        assert_eq!(ask(&mut server, &GroupCall::Whereis(name.clone())), GroupReply::Free);
        assert_eq!(ask(&mut server, &GroupCall::Register(name.clone(), user)), GroupReply::Done);
        assert_eq!(ask(&mut server, &GroupCall::Whereis(name)), GroupReply::Taken(user));
    }
    let is_member = |reply| matches!(reply, MemberReply::Recipients(all) if all[0].is_member);
    assert!(
        is_member(request(&mut server, MemberRequest::Recipients(topics))),
        "it is not a forwarder"
    );
}

#[test]
fn a_value_is_fetched_once_and_only_for_a_known_member() {
    let mut owner = Replica::new(1);
    let mut other = Replica::new(2);
    owner.set(7, "old");
    other.learn_members(&owner);

    // `other` has not learned of member 8 when it fetches the values.
    owner.set(8, "later");

    let answer = other.ask(&owner);
    other.apply(answer);
    assert_eq!(other.values(), [(7, "old".into())]);
    assert_eq!(other.ask(&owner), None, "its record shows nothing newer");

    other.learn_members(&owner);
    let answer = other.ask(&owner);
    other.apply(answer);
    assert_eq!(other.values(), owner.values());
}

#[test]
fn a_late_reply_does_not_restore_a_removed_value() {
    let mut owner = Replica::new(1);
    let mut other = Replica::new(2);
    owner.set(7, "gone");
    other.learn_members(&owner);
    let late = other.ask(&owner);

    // The member leaves and rejoins without a value, while the reply is in flight.
    owner.leave(7);
    owner.records.change(at(0), &change("a", process(1, 7), true));
    other.learn_members(&owner);

    other.apply(late);
    assert_eq!(other.values(), []);
}

#[test]
fn the_values_of_a_lost_node_are_refetched_in_several_replies() {
    let mut owner = Replica::new(1);
    let mut other = Replica::new(2);
    let me = NodeId::from_u64(1);
    // 20 values of 4,000 bytes need three replies.
    (10..30).for_each(|serial| owner.set(serial, &"x".repeat(4_000)));

    for _ in 0..2 {
        catch_up(at(0), &owner.records, &mut other.records);
        let mut answers = 0;
        while let answer @ Some(_) = other.ask(&owner) {
            other.apply(answer);
            answers += 1;
        }
        assert_eq!((answers, other.values()), (3, owner.values()));

        let lost = other.records.state(me).unwrap();
        other
            .records
            .mark_dead(at(0), &lost)
            .iter()
            .for_each(|change| other.values.on_change(change));
        assert_eq!(other.values(), []);
        owner.records.raise_heartbeat(at(0), me);
    }
}

#[test]
fn a_node_that_announces_no_values_is_not_queried() {
    let mut owner = Replica::new(1);
    let mut other = Replica::new(2);
    owner.records.change(at(0), &change("a", process(1, 7), true));
    other.learn_members(&owner);
    assert_eq!(other.ask(&owner), None);

    owner.set(7, "now");
    other.learn_members(&owner);
    assert!(other.ask(&owner).is_some());
}

#[test]
fn a_neighbor_forwards_values_and_a_stale_one_never_overwrites_a_newer_one() {
    let [mut owner, mut behind, mut other] = [1, 2, 3].map(Replica::new);
    owner.set(7, "old");
    owner.set(8, "stays");
    behind.learn_members(&owner);
    behind.apply(behind.ask(&owner));

    // `behind` misses this change, so its reply is stale.
    owner.set(7, "new");
    other.learn_members(&owner);
    let old = other.ask(&behind);
    let new = other.ask(&owner);
    other.apply(old.clone());
    assert_eq!(other.values(), behind.values());

    // The stale reply arrives once more, after the fresh one.
    other.apply(new);
    other.apply(old);
    assert_eq!((other.values(), other.ask(&owner)), (owner.values(), None));
}

#[test]
fn broadcast_values_apply_only_after_their_members_and_all_earlier_values() {
    let mut owner = Replica::new(1);
    let mut other = Replica::new(2);
    let me = NodeId::from_u64(1);
    owner.set(7, "first");
    let first = owner.values.since(&owner.records, me, 0);
    owner.set(8, "second");
    let second = owner.values.since(&owner.records, me, first.as_ref().unwrap().last);
    assert_eq!(owner.values.since(&owner.records, me, second.as_ref().unwrap().last), None);

    // The first broadcast arrives before its member is known, so the second one follows a gap.
    other.apply(first.clone());
    other.learn_members(&owner);
    other.apply(second.clone());
    assert_eq!(other.values(), []);

    [first, second].into_iter().for_each(|news| other.apply(news));
    assert_eq!((other.values(), other.ask(&owner)), (owner.values(), None));
}

#[test]
fn values_are_bounded_individually_and_in_total() {
    // The encoding adds a length prefix of two bytes.
    assert_eq!(Value::new(&"x".repeat(MAX_VALUE - 1)), Err(ValueError::TooLong(MAX_VALUE + 1)));
    let mut owner = Replica::new(1);
    let long = value(&"x".repeat(MAX_VALUE - 2));
    let member = |serial: usize| (name("a"), process(1, serial as u64));
    let count = MAX_VALUE_BYTES / MAX_VALUE;

    for serial in 0..count {
        assert!(owner.values.has_room(&member(serial), &long));
        owner.values.set(&mut owner.records, at(0), process(1, 1), member(serial), long.clone());
    }

    assert!(!owner.values.has_room(&member(count), &value("")));
    assert!(owner.values.has_room(&member(0), &long), "it replaces one");
    owner.leave(0);
    assert!(owner.values.has_room(&member(count), &long));
}

#[test]
fn a_follower_gets_the_members_and_then_each_difference() {
    let mut server = server();
    let a = name("a");
    let follower = server.other();
    let one = process(1, 7);
    let join = |text| MemberRequest::Join(name("a"), one, value(text));

    request(&mut server, join("first"));
    request(&mut server, MemberRequest::Follow(a.clone(), follower));
    request(&mut server, join("second"));
    request(&mut server, join("second"));
    ask(&mut server, &GroupCall::Leave(a.clone(), one));
    request(&mut server, MemberRequest::Unfollow(a.clone(), follower));
    request(&mut server, join("unseen"));

    let changes = server.take_effects().into_iter().filter_map(|effect| match effect {
        Effect::Send(send) => Some(MemberChange::read(&send.payload)?.1),
        _ => None,
    });
    let expected = [
        MemberChange::Joined(one, Some(value("first"))),
        MemberChange::Changed(one, value("second")),
        MemberChange::Left(one),
    ];
    assert_eq!(changes.collect::<Vec<_>>(), expected);

    let remote = MemberRequest::Join(a, process(9, 1), value(""));
    assert_eq!(request(&mut server, remote), MemberReply::NotHere);
}

#[test]
fn a_follower_with_a_full_mailbox_later_gets_only_the_net_changes() {
    let mut replica = Replica::new(1);
    let mut followers = Followers::default();
    let mut bench = Bench::new();
    let member = |serial| (name("a"), process(1, serial));
    replica.set(7, "stays");
    replica.set(8, "returns");
    followers.add(&replica.records, (name("a"), Serial(5)));
    bench.step(|cx| {
        followers.deliver(cx, &replica.records, &replica.values, (name("a"), Serial(5)))
    });
    bench.take(5);

    // While the follower's mailbox is full, 7 changes twice, 9 comes and goes, and 8 rejoins.
    bench.full.insert(Serial(5));
    for round in ["one", "two"] {
        replica.set(7, round);
        followers.on_new_value(&member(7));
        replica.set(9, "passes");
        followers.on_membership(&member(9), true);
        bench.step(|cx| followers.flush(cx, &replica.records, &replica.values));
        replica.leave(9);
        followers.on_membership(&member(9), false);
    }
    replica.leave(8);
    followers.on_membership(&member(8), false);
    replica.records.change(at(0), &change("a", process(1, 8), true));
    followers.on_membership(&member(8), true);

    bench.full.clear();
    followers.on_timer(bench.timers()[0]);
    bench.step(|cx| followers.flush(cx, &replica.records, &replica.values));

    let changes = bench.take(5).into_iter().map(|it| MemberChange::read(&it.payload).unwrap().1);
    let expected = [
        MemberChange::Changed(process(1, 7), value("two")),
        MemberChange::Left(process(1, 8)),
        MemberChange::Joined(process(1, 8), None),
    ];
    assert_eq!(changes.collect::<Vec<_>>(), expected);
}

#[test]
fn members_are_picked_round_robin_and_local_ones_first() {
    let mut server = server();
    let a = name("a");
    let turns = |server: &mut Server| {
        let mut last = None;
        [(); 3].map(|()| {
            let reply = request(server, MemberRequest::Pick(name("a"), last));
            let MemberReply::Picked(picked) = reply else { panic!() };
            last = picked;
            picked
        })
    };
    assert_eq!(turns(&mut server), [None; 3]);

    let [below, above, one, two] = [process(0, 5), process(2, 5), process(1, 7), process(1, 8)];
    deliver_record(&mut server, 0, &[change("a", below, true)]);
    deliver_record(&mut server, 2, &[change("a", above, true), change("b", above, true)]);
    assert_eq!(turns(&mut server), [below, above, below].map(Some));

    for process in [one, two] {
        ask(&mut server, &GroupCall::Join(a.clone(), process));
    }
    assert_eq!(turns(&mut server), [one, two, one].map(Some));

    assert_eq!(request(&mut server, MemberRequest::Count(a)), MemberReply::Count(4));
    let counts = GroupCounts { groups: 2, members: 5, local_members: 2, followers: 0 };
    assert_eq!(request(&mut server, MemberRequest::Counts), MemberReply::Counts(counts));
}

#[test]
fn a_node_with_a_forwarder_gets_one_copy_and_any_other_one_for_each_member() {
    let mut server = server();
    let a = name("a");
    let members = |node| [7, 8].map(|serial| change("a", process(node, serial), true)).to_vec();
    let place = forwarder_name(NodeId::from_u64(3), GroupDigest::of(&a));
    let announced = Change { place, process: process(3, 9), joined: true };
    deliver_record(&mut server, 2, &members(2));
    deliver_record(&mut server, 3, &[members(3), vec![announced.clone()]].concat());

    let member = |serial| Recipient { process: process(2, serial), members: 1, is_member: true };
    let forwarder = Recipient { process: process(3, 9), members: 2, is_member: false };
    let expected = MemberReply::Recipients(vec![member(7), member(8), forwarder]);
    assert_eq!(request(&mut server, MemberRequest::Recipients(a.clone())), expected);

    // Once its forwarder has exited, node 3 gets one copy per member too.
    let ended = Change { joined: false, ..announced.clone() };
    deliver_record(&mut server, 3, &[members(3), vec![announced, ended]].concat());
    let reply = request(&mut server, MemberRequest::Recipients(a));
    assert!(matches!(reply, MemberReply::Recipients(all) if all.len() == 4));
}

#[test]
fn a_forwarder_runs_from_the_second_member_to_the_last_within_a_bound() {
    let mut forwarders = Forwarders::default();
    let mut bench = Bench::new();
    let two = [process(1, 7); 2];
    // Sets a group's number of local members. Returns whether a forwarder (started, stopped).
    let mut change = |group: usize, members: usize| {
        let group = name(&alloc::format!("{group}"));
        let local = two.into_iter().take(members);
        let ended =
            bench.step(|cx| forwarders.on_change(cx, &group, process(1, 7), members > 0, local));
        let effects = core::mem::take(&mut bench.effects);
        (effects.iter().any(|effect| matches!(effect, Effect::Spawn { .. })), ended.is_some())
    };

    // One member needs no forwarder, and a group beyond the bound gets none.
    assert_eq!(change(0, 1), (false, false));
    assert!((0..MAX_COURIERS).all(|group| change(group, 2).0));
    assert_eq!(change(MAX_COURIERS, 2), (false, false));

    // Group 0 keeps its forwarder until it is empty. Then the group beyond the bound gets one.
    assert_eq!((change(0, 1), change(0, 0)), ((false, false), (false, true)));
    assert_eq!(change(MAX_COURIERS, 2), (true, false));
}

#[test]
fn a_forwarder_waits_for_a_full_member_and_keeps_the_sender() {
    let mut bench = Bench::new();
    let from = NodeId::from_u64(9);
    let mut forwarder =
        Forwarder::new(process(1, 1), name("a"), OrderedSet::from_iter([Serial(7), Serial(8)]));
    bench.full.insert(Serial(7));
    let channel = ChannelId(3);
    let payload = Bytes::from("hello");
    let wake = Some(Bench::ME.serial);
    let copy = |to| vec![Offer { wake, ..Offer::new(Serial(to), from, channel, payload.clone()) }];

    bench.handle(&mut forwarder, Input::Message { from, channel, payload: payload.clone() });
    bench.fire(&mut forwarder);
    assert_eq!((forwarder.is_full(), bench.take(7), bench.take(8)), (true, vec![], copy(8)));

    bench.full.clear();
    bench.fire(&mut forwarder);
    assert_eq!((forwarder.is_full(), bench.take(7), bench.take(8)), (false, copy(7), vec![]));
}

#[test]
fn a_forwarder_exits_with_its_server() {
    let mut bench = Bench::new();
    let mut forwarder = Forwarder::new(process(1, 2), name("a"), OrderedSet::new());
    let down = bench.start_watcher(&mut forwarder);
    bench.handle(&mut forwarder, down);
    assert!(matches!(bench.effects[..], [Effect::End(_)]));
}

#[test]
fn the_server_yields_while_it_tells_many_followers_and_watchers() {
    use crate::services::groups::change_log::MAX_PER_STEP;

    const COUNT: u64 = 100;
    for is_watcher in [false, true] {
        let mut server = GroupServer::default();
        let mut bench = Bench::new();
        for reader in (10..10 + COUNT).map(|serial| process(1, serial)) {
            bench.step(|cx| match is_watcher {
                true => drop(server.serve(cx, GroupCall::Watch(name("a"), reader))),
                false => drop(server.serve_members(cx, MemberRequest::Follow(name("a"), reader))),
            });
        }

        let mut joins = Vec::from_iter((0..COUNT).map(|it| change("a", process(2, it), true)));
        let told = [(); 3].map(|()| {
            bench.step(|cx| {
                server.propagate(cx, core::mem::take(&mut joins));
                server.flush_changes(cx);
            });
            let sent = bench.effects.drain(..).filter(|it| matches!(it, Effect::Send(_))).count();
            sent + bench.offered.drain(..).count()
        });
        assert!(told.iter().all(|it| *it <= MAX_PER_STEP + COUNT as usize), "{told:?}");
        assert_eq!(told.iter().sum::<usize>() as u64, COUNT * COUNT);
    }
}

#[test]
fn followers_are_bounded() {
    let mut server = GroupServer::default();
    let mut bench = Bench::new();
    server.followers = Followers::idle(&name("a"), MAX_JOINED - 1);
    let mut serve = |request| bench.step(|cx| server.serve_members(cx, request));
    let follow = |serial| MemberRequest::Follow(name("b"), process(1, serial));

    assert_eq!(serve(follow(7)), MemberReply::Done);
    assert_eq!(serve(follow(8)), MemberReply::Full);
    assert_eq!(serve(follow(7)), MemberReply::Done, "it follows already");
    serve(MemberRequest::Unfollow(name("b"), process(1, 7)));
    assert_eq!(serve(follow(8)), MemberReply::Done);
}

#[test]
fn an_offer_skips_a_full_member_and_the_receipt_names_it() {
    let mut bench = Bench::new();
    let members = [7, 8, 9].map(|serial| process(1, serial));
    bench.full.insert(Serial(8));
    let message = Offer::new(Serial(0), NodeId::from_u64(2), ChannelId::DEFAULT, "hi".into());
    let receipt = bench.step(|cx| offer_to_all(cx, members.into_iter(), &message));

    let mut outcome = SendOutcome::default();
    outcome.on_sent(&Recipient { process: process(1, 1), members: 3, is_member: false }, false);
    assert!(!outcome.on_message(members[0].node, b"other"));
    assert!(outcome.on_message(members[0].node, &receipt));
    let passed_over = vec![members[1]];
    let unconfirmed = BTreeSet::new();
    assert_eq!(outcome, SendOutcome { sent: 2, passed_over, unconfirmed });
}

/// Nodes of different releases exchange these.
#[test]
fn the_messages_between_servers_never_change() {
    let a = name("a");
    let node = NodeId::from_u64(0xAB);
    let server = ServerRun { term: 1, birth: Incarnation(2), serial: Serial(3) };
    let asked = ValuesRequest { server, known: 300, after: 4 };
    let value = Value::of_payload(b"\x01v").unwrap();
    let member = MemberValue { group: a.clone(), process: Serial(5), joined: 6, value };
    let offer =
        MemberMessage::Offer { group: a.clone(), reply_to: process(7, 8), payload: vec![9] };
    assert_eq!(MemberMessage::read(&offer.write()).as_ref(), Some(&offer));
    let offer = offer.write();
    let ask = MemberMessage::AskValuesOf(vec![(node, asked)]).write();
    let meant = |payload| meaning(payload).map(|it| (it.subject, it.value));
    assert_eq!((meant(&offer), meant(&ask)), (Some((Some("a"), &[9][..])), None));

    let numbered = NodeValues { node, asked, last: 7, values: vec![(9, member)] };
    let state = RecordState { node, server, beat: 10, version: 11 };
    let beats = MemberMessage::Heartbeats {
        roster: records(1).roster(),
        numbers: vec![(2, 3)],
        is_answer: true,
    };

    let mut bench = Bench::new();
    bench.full.insert(Serial(8));
    let members = [7, 8, 9].map(|it| process(1, it));
    let message = Bytes::new();
    let message = Offer::new(Serial(0), node, ChannelId::DEFAULT, message);
    let text = |place| match place {
        Place::Name(name) => Bytes::copy_from_slice(name.as_str().as_bytes()),
        Place::Group(_) => Bytes::new(),
    };

    let payloads = [
        ("offer", offer),
        ("receipt", bench.step(|cx| offer_to_all(cx, members.into_iter(), &message))),
        ("name for offers", text(messages::offers_name(node))),
        ("name for values", text(values_name(node))),
        // It ends with the first 32 digits of `printf a | sha256sum`.
        ("name of a courier", text(forwarder_name(node, GroupDigest::of(&a)))),
        ("name for passing on", text(messages::gossip_name(node))),
        ("beats", beats.write()),
        ("ask values of", ask),
        ("values of", MemberMessage::ValuesOf(vec![numbered.clone()]).write()),
        ("new values", MemberMessage::NewValues(numbered).write()),
        ("doubt", MemberMessage::Challenge(state).write()),
        ("seek", MemberMessage::Search { state, responders: 3 }.write()),
    ];
    assert_golden(include_str!("../../../../tests/vectors/presence.txt"), &payloads);
}
