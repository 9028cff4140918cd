//! Unit tests of the roster's entries, and of what its followers receive.

use alloc::string::{String, ToString};
use alloc::{format, vec};

use proptest::prelude::*;

use super::*;
use crate::config::Channels;
use crate::services::groups::Value;
use crate::types::{Bounded, Incarnation, MAX_ADDRESSES, MAX_TAGS, NodeName, NodeSpec, Tag};

const FOLLOWER: Serial = Serial(9);

fn spec(name: &str, addresses: &[&str]) -> NodeSpec {
    let addresses = addresses.iter().map(|address| address.parse().unwrap()).collect();
    NodeSpec::new(name.parse().unwrap(), addresses, &Channels::default(), vec![]).unwrap()
}

fn id(name: &str) -> NodeId {
    NodeName::new(name).unwrap().id()
}

fn server(name: &str, run: u64) -> ProcessId {
    ProcessId { node: id(name), birth: Incarnation(run), serial: Serial(1) }
}

fn value(name: &str, tag: &str) -> Value {
    let tags = Bounded::from_first([Tag::new(tag).unwrap()]);
    RosterEntry::write(&spec(name, &["10.0.0.1:9000"]), &tags).unwrap()
}

fn list_node(list: &mut List, name: &str, run: u64, tag: &str) {
    list.set(id(name), Listed::new(server(name, run), value(name, tag)), Departure::Failed);
}

/// Takes up to `limit` events.
fn take(list: &mut List, limit: usize) -> Vec<RosterEvent> {
    let mut events = Vec::new();
    list.flush(|_, event| {
        let has_room = events.len() < limit;
        events.extend(has_room.then(|| event.clone()));
        has_room
    });
    events
}

fn describe(list: &mut List) -> Vec<String> {
    let describe = |event: RosterEvent| {
        let kind = format!("{event:?}").split('(').next().unwrap().to_string();
        let entry = event.entry();
        format!("{kind} {} {} {}", entry.name(), entry.incarnation(), entry.tags()[0])
    };
    take(list, usize::MAX).into_iter().map(describe).collect()
}

/// A list with the node `a`, which its follower has seen.
fn followed() -> List {
    let mut list = List::default();
    list_node(&mut list, "a", 1, "x");
    list.follow(FOLLOWER, true);
    assert_eq!(describe(&mut list), ["Joined a 1 x"]);
    list
}

#[test]
fn an_entry_has_these_bytes_and_may_have_more() {
    let bytes = b"\x01a\x01\x00\x00\x0a\x00\x00\x01\xa8\x46\x01\x01x";
    assert_eq!(value("a", "x").as_bytes(), bytes);

    let longer = Value::new(&(*bytes, "a later field")).unwrap();
    let entry = RosterEntry::read(server("a", 7), &longer).unwrap();
    assert_eq!((entry.name().as_str(), entry.tags()[0].as_str()), ("a", "x"));
}

#[test]
fn a_value_that_is_malformed_or_names_another_node_is_no_entry() {
    assert_eq!(Listed::new(server("b", 1), value("a", "x")), None);
    assert_eq!(Listed::new(server("a", 1), Value::new("a").unwrap()), None);
}

#[test]
fn the_longest_description_of_a_node_keeps_its_tags_and_its_first_address() {
    let longest =
        |make: &dyn Fn(usize) -> bool| (1..300).rev().find(|length| make(*length)).unwrap();
    let name = "n".repeat(longest(&|length| NodeName::new(&"n".repeat(length)).is_ok()));
    let tag_length = longest(&|length| Tag::new(&"t".repeat(length)).is_ok());
    let tags = (0..MAX_TAGS).map(|it| Tag::new(&it.to_string().repeat(tag_length)).unwrap());
    let tags = Tags::from_first(tags);
    let host = ["h".repeat(62), "h".repeat(62), "h".repeat(62), "h".repeat(62)].join(".");
    let addresses = Vec::from_iter((1..=MAX_ADDRESSES).map(|port| format!("{host}:{port}")));
    let spec = spec(&name, &Vec::from_iter(addresses.iter().map(String::as_str)));

    let value = RosterEntry::write(&spec, &tags).unwrap();
    let entry = RosterEntry::read(server(&name, 1), &value).unwrap();
    assert_eq!((entry.tags(), &entry.addresses()[0]), (&tags[..], &spec.addresses()[0]));
}

#[test]
fn a_slow_follower_gets_the_net_difference() {
    let mut list = followed();
    for tag in ["y", "x", "z"] {
        list_node(&mut list, "a", 1, tag);
    }
    list_node(&mut list, "b", 1, "x");
    list.set(id("b"), None, Departure::Left);
    assert_eq!(describe(&mut list), ["Updated a 1 z"]);

    list.set(id("a"), None, Departure::Failed);
    list_node(&mut list, "a", 1, "z");
    assert_eq!(describe(&mut list), [""; 0]);
}

#[test]
fn a_restart_is_never_an_update_and_keeps_the_reason_of_the_run_that_was_seen() {
    let mut list = followed();
    list_node(&mut list, "a", 1, "y");
    list.set(id("a"), None, Departure::Left);
    list_node(&mut list, "a", 2, "x");
    list_node(&mut list, "a", 3, "x");
    assert_eq!(describe(&mut list), ["Left a 1 x", "Joined a 3 x"]);

    list_node(&mut list, "a", 4, "x");
    assert_eq!(describe(&mut list), ["Failed a 3 x", "Joined a 4 x"]);
}

#[test]
fn a_follower_can_skip_the_present_entries() {
    let mut list = List::default();
    list_node(&mut list, "a", 1, "x");
    list.follow(FOLLOWER, false);
    list_node(&mut list, "b", 1, "x");
    assert_eq!(describe(&mut list), ["Joined b 1 x"]);
}

proptest! {
    #[test]
    fn the_events_lead_to_the_list_however_slowly_they_are_read(
        steps in proptest::collection::vec((0..3_u8, 0..3_u64, 0..2_u8, 0..3_usize), 0..40),
    ) {
        let mut list = List::default();
        list.follow(FOLLOWER, true);
        let mut events = Vec::new();
        for (node, run, tag, reads) in steps {
            let name = format!("n{node}");
            match run {
                0 => list.set(id(&name), None, Departure::Left),
                _ => list_node(&mut list, &name, run, &format!("t{tag}")),
            }
            events.extend(take(&mut list, reads));
        }
        events.extend(take(&mut list, usize::MAX));

        let mut seen = OrderedMap::new();
        for event in events {
            let entry = event.entry().clone();
            let before = seen.remove(entry.name().as_str()).map(|it: RosterEntry| it.incarnation());
            let is_new = matches!(event, RosterEvent::Joined(_));
            prop_assert_eq!(before, (!is_new).then_some(entry.incarnation()));
            if is_new || matches!(event, RosterEvent::Updated(_)) {
                seen.insert(entry.name().to_string(), entry);
            }
        }
        prop_assert_eq!(Vec::from_iter(seen.into_values()), list.entries());
    }
}
