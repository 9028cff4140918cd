//! Roll calls, and the verdicts of a node that was cut off.

use super::super::messages::{MemberMessage, gossip_name};
use super::super::records::MAX_RECORDS;
use super::super::roll_call::RollCall;
use super::*;
use crate::node::built_in::TreePart;
use crate::types::{CloseReason, write_whole};

fn node(number: u64) -> NodeId {
    NodeId::from_u64(number)
}

fn departure(number: u64) -> Change {
    Change { place: gossip_name(node(number)), process: process(number, 1), joined: false }
}

fn join(call: &mut RollCall, caller: NodeId, names: Vec<[u8; 4]>, expected: Vec<NodeId>) {
    call.join(15, expected);
    call.on_names(caller, names);
}

/// Runs an open call to its end, as node 1 with the partner 2. Returns how many names it has sent, and who
/// is absent.
fn complete(call: &mut RollCall, now: Instant) -> (usize, Vec<NodeId>) {
    let mut count = 0;
    let mut absent = Vec::new();
    while call.is_open() {
        call.expect_names(&[node(2)], |_| None);
        for (_, message) in call.tick([node(1), node(2)].into_iter(), &[node(2)]) {
            let MemberMessage::Present { names, .. } = message else { panic!("{message:?}") };
            count += names.len();
        }
        absent = call.finish(now);
    }
    (count, absent)
}

#[test]
fn two_departures_in_a_short_time_prompt_a_roll_call() {
    let mut call = RollCall::default();
    for (seconds, number, is_due) in [(0, 5, false), (1, 5, false), (17, 6, false), (30, 7, true)] {
        call.on_change(at(seconds), &departure(number));
        assert_eq!(call.is_due(), is_due);
    }
    call.begin(vec![]);
    assert!(!call.is_due() && !call.is_open(), "this node witnesses all others");
}

#[test]
fn a_new_hub_holds_back_only_its_verdicts_on_clients_that_may_be_in_backoff() {
    let mut call = RollCall::default();
    call.become_hub();
    call.await_clients(at(30));
    call.on_node_up(at(1), node(5));
    for (seconds, absent, is_due) in [(10, 5, true), (30, 6, false)] {
        join(&mut call, node(2), vec![], vec![node(5), node(6)]);
        assert_eq!(complete(&mut call, at(seconds)).1, [node(absent)]);
        assert_eq!(call.is_due(), is_due);
    }
}

#[test]
fn a_call_along_a_chain_is_void_until_the_names_of_its_last_node_have_arrived() {
    // Node 2 is the partner of this one, and of node 3.
    let of_second = vec![[0, 0, 0, 2], [0x80, 0, 0, 3]];
    for (of_third, absent) in [(vec![], vec![]), (vec![[0, 0, 0, 3]], vec![node(9)])] {
        let mut call = RollCall::default();
        call.join(15, vec![node(3), node(9)]);
        call.expect_names(&[node(2)], |_| None);
        call.require_own_names(&[node(2)]);
        let messages = call.tick([node(1), node(2)].into_iter(), &[node(2)]);
        let names = vec![[0, 0, 0, 1], [0x80, 0, 0, 2]];
        assert_eq!(messages, [(node(2), MemberMessage::Present { ticks_left: 14, names })]);

        call.on_names(node(2), [of_second.clone(), of_third].concat());
        assert_eq!(complete(&mut call, at(0)).1, absent);
    }
}

#[test]
fn a_hub_calls_the_roll_only_after_it_may_have_lost_its_path_to_another_server() {
    let mut call = RollCall::default();
    call.become_hub();
    (5..9).for_each(|client| call.on_change(at(0), &departure(client)));
    call.on_revival(at(0));
    assert!(!call.is_due());

    call.on_change(at(61), &departure(9));
    assert!(call.is_due());
    call.begin(vec![]);
    call.on_change(at(61), &departure(10));
    assert!(!call.is_due());

    call.on_server_down();
    assert!(call.is_due());
    join(&mut call, node(2), vec![], vec![node(4)]);
    assert_eq!(complete(&mut call, at(0)).1, [node(4)]);
}

#[test]
fn a_node_that_nobody_names_is_reported_at_most_once_a_minute() {
    let mut call = RollCall::default();
    for (seconds, absent) in [(0, vec![node(4)]), (59, vec![]), (60, vec![node(4)])] {
        join(&mut call, node(2), vec![[0, 0, 0, 3]], vec![node(3), node(4)]);
        assert_eq!(complete(&mut call, at(seconds)), (3, absent));
    }
}

#[test]
fn a_roll_call_that_is_late_or_unanswered_reports_nobody() {
    let mut call = RollCall::default();
    assert!(call.can_join(8) && !call.can_join(7));

    call.on_revival(at(0));
    call.begin(vec![node(4)]);
    assert_eq!(complete(&mut call, at(0)).1, []);
}

#[test]
fn a_roll_call_is_repeated_while_a_link_is_congested() {
    let mut call = RollCall::default();
    // The first reply is late, and the second is lost.
    for (request, reply, is_congested) in [(1, 0, true), (2, 1, true), (3, 3, false)] {
        join(&mut call, node(2), vec![], vec![node(4)]);
        call.probe(at(0), node(1), &[node(2)], |_| request);
        call.on_reply(reply, &[]);
        call.probe(at(1), node(1), &[node(2)], |_| panic!("one probe is enough"));

        assert_eq!(complete(&mut call, at(4)).1.is_empty(), is_congested);
        assert_eq!(call.is_due(), is_congested);
    }
}

#[test]
fn a_late_partner_voids_no_roll_call_if_its_session_times_out() {
    for (late, reason, absent) in [
        (3, CloseReason::PingTimeout, vec![node(4)]),
        (3, CloseReason::NotWanted, vec![]),
        // Nobody else has answered, so this server may be cut off.
        (2, CloseReason::PingTimeout, vec![]),
    ] {
        let mut call = RollCall::default();
        join(&mut call, node(2), vec![], vec![node(4)]);
        (0..2).for_each(|seconds| call.probe(at(seconds), node(1), &[node(late)], |_| 1));
        call.on_node_down(node(1), node(late), reason);
        assert_eq!(complete(&mut call, at(4)).1, absent);
    }
}

#[test]
fn a_roll_call_with_more_names_than_there_can_be_records_is_void() {
    let mut call = RollCall::default();
    // The partner sends one name too many, so the call drops the name of the only expected node.
    let names = (0..=MAX_RECORDS as u32).map(u32::to_be_bytes).collect();
    let expected = node(MAX_RECORDS as u64);
    join(&mut call, node(2), names, vec![expected]);

    let (names_sent, absent) = complete(&mut call, at(0));
    assert_eq!(names_sent, MAX_RECORDS);
    assert_eq!(absent, [], "a void call suspects nobody");
}

#[test]
fn verdicts_from_an_isolation_are_unconfirmed_but_farewells_and_earlier_ones_are_not() {
    let mut own = records(1);
    let states @ [early, late, left] = [2, 3, 4].map(|it| known(&records(it))[0]);
    own.mark_dead(at(0), &early);
    own.mark_dead(at(20), &late);
    own.mark_dead(at(20), &Notice::Farewell(left).to_wire());

    own.mark_recent_unconfirmed(at(30), Duration::from_secs(15));
    let notices = [Notice::Tombstone(early), Notice::Unwitnessed(late), Notice::Farewell(left)];
    assert_eq!(own.dead_among(&states), notices);
    assert_eq!(own.recently_departed(at(250), true), [late, left]);
    assert_eq!(own.recently_departed(at(250), false), [left]);
}

#[test]
fn a_verdict_that_a_challenge_extends_becomes_unconfirmed() {
    let mut own = records(1);
    let lost = known(&records(2))[0];
    own.mark_dead(at(0), &lost);
    own.adopt_heartbeat(&lost);
    assert_eq!(own.dead_among(&[lost]), [Notice::Tombstone(lost)]);

    let later = RecordState { beat: 2, ..lost };
    own.adopt_heartbeat(&later);
    own.apply(at(1), RecordPart::empty(later));
    assert_eq!(own.dead_among(&[later]), [Notice::Unwitnessed(later)]);
}

#[test]
fn only_a_sign_of_life_outdates_a_verdict() {
    let mut own = records(1);
    let lost = known(&records(2))[0];
    let [later, last] = [2, 3].map(|beat| RecordState { beat, ..lost });
    own.apply(at(0), RecordPart::empty(later));
    assert!(!own.is_outdated(&lost));

    own.on_direct_heartbeat(&later);
    assert!(own.is_outdated(&lost) && !own.is_outdated(&later));
    own.mark_dead(at(0), &later);
    own.apply(at(0), RecordPart::empty(last));
    assert!(own.is_outdated(&later));
}

#[test]
fn a_node_that_departs_during_a_roll_call_is_not_exempt_from_the_next() {
    let mut call = RollCall::default();
    join(&mut call, node(2), vec![], vec![node(4)]);
    call.on_change(at(0), &departure(4));
    assert_eq!(complete(&mut call, at(0)).1, []);
    join(&mut call, node(2), vec![], vec![node(4)]);
    assert_eq!(complete(&mut call, at(9)).1, [node(4)]);
}

#[test]
fn an_absent_node_is_called_again_when_its_record_arrives() {
    let mut call = RollCall::default();
    for _ in 0..2 {
        join(&mut call, node(2), vec![], vec![node(4)]);
        assert_eq!(complete(&mut call, at(0)).1, [node(4)]);
        for (number, is_due) in [(5, false), (4, true)] {
            call.on_change(at(0), &Change { joined: true, ..departure(number) });
            assert_eq!(call.is_due(), is_due);
        }
    }
}

#[test]
fn one_departure_soon_after_a_revival_prompts_a_roll_call() {
    for (seconds, is_due) in [(60, true), (61, false)] {
        let mut call = RollCall::default();
        call.on_revival(at(0));
        call.begin(vec![]);
        call.on_change(at(seconds), &departure(seconds));
        assert_eq!(call.is_due(), is_due);
    }
}

#[test]
fn a_silent_partner_voids_a_roll_call_which_is_repeated_twice() {
    let mut call = RollCall::default();
    call.on_revival(at(0));
    for is_repeated in [true, true, false, false] {
        join(&mut call, node(3), vec![], vec![node(4)]);
        assert_eq!(complete(&mut call, at(0)).1, []);
        assert_eq!(call.is_due(), is_repeated);
    }
}

#[test]
fn a_silent_peer_voids_no_roll_call_if_all_its_neighbors_are_present() {
    for (neighbors, absent) in [(vec![1, 3], vec![node(4)]), (vec![1, 5], vec![]), (vec![], vec![])]
    {
        let mut call = RollCall::default();
        join(&mut call, node(3), vec![[0, 0, 0, 3]], vec![node(4)]);
        for _ in 0..4 {
            call.expect_names(&[node(2)], |_| Some(7));
            call.tick([].into_iter(), &[]);
        }

        let links = TreePart { eager: vec![], lazy: neighbors.into_iter().map(node).collect() };
        call.on_reply(7, &write_whole(&links).unwrap());
        assert_eq!(complete(&mut call, at(0)).1, absent);
    }
}

#[test]
fn the_messages_about_outages_have_their_golden_bytes() {
    let present = MemberMessage::Present { ticks_left: 9, names: vec![[1, 2, 3, 4]] };
    for (message, body) in [
        (present, &[12, 9, 1, 1, 2, 3, 4][..]),
        (MemberMessage::AskDeparted, &[13]),
        (MemberMessage::Departed(known(&records(7))), &[14, 1, 7, 0, 1, 1, 1, 0]),
    ] {
        assert_eq!(message.write(), [b"\xffgn\x01\x9d\xc4\xe7\xb1", body].concat());
        assert_eq!(MemberMessage::read(&message.write()), Some(message));
    }
}
