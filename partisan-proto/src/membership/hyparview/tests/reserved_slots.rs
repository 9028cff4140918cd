//! Active view slots that are reserved for peers with a tag.

use super::*;
use crate::types::{Channels, Tag};
use alloc::vec;

fn tag() -> Tag {
    Tag::new("backbone").unwrap()
}

fn tagged(number: usize) -> Arc<NodeSpec> {
    let plain = spec(number);
    let addresses = plain.addresses().to_vec();
    let tags = vec![tag()];
    Arc::new(NodeSpec::new(plain.name().clone(), addresses, &Channels::default(), tags).unwrap())
}

fn reserving(active_size: usize, slots: usize) -> HyParViewConfig {
    HyParViewConfig { reservations: [(tag(), slots)].into(), ..sized(active_size) }
}

fn request_from_tagged(machine: &mut Machine<HyParView>, number: usize, wish: Priority) -> Output {
    machine.up(&tagged(number), INCARNATION, ConnectionId::accepted(number as u64), None);
    receive(machine, number, request(wish, 0))
}

fn request_from_untagged(
    machine: &mut Machine<HyParView>,
    number: usize,
    wish: Priority,
) -> Output {
    connect(machine, number);
    receive(machine, number, request(wish, 0))
}

#[test]
fn reserved_slots_are_not_free_for_other_peers() {
    // Two of the three slots are reserved, and node 1 has the other.
    let mut machine = with_neighbors(reserving(3, 2), 1);
    request_from_untagged(&mut machine, 2, Priority::Low);
    assert!(!is_neighbor(&machine, 2));

    request_from_tagged(&mut machine, 5, Priority::Low);
    request_from_tagged(&mut machine, 6, Priority::Low);
    assert!(is_neighbor(&machine, 5) && is_neighbor(&machine, 6));

    request_from_tagged(&mut machine, 7, Priority::Low);
    assert_eq!(machine.manager.views().active.len(), 3, "never more neighbors than slots");
}

#[test]
fn a_neighbor_in_a_reserved_slot_is_never_dropped() {
    let mut machine = with_neighbors(reserving(3, 2), 1);
    request_from_tagged(&mut machine, 5, Priority::Low);
    request_from_tagged(&mut machine, 6, Priority::Low);

    for number in 10..30 {
        request_from_untagged(&mut machine, number, Priority::High);
        assert!(is_neighbor(&machine, 5) && is_neighbor(&machine, 6));
        assert!(is_neighbor(&machine, number), "the third slot is not reserved");
    }
}

#[test]
fn other_peers_are_declined_if_every_slot_is_reserved() {
    let mut machine = new_node(0, reserving(2, 2));
    machine.start();
    request_from_tagged(&mut machine, 5, Priority::Low);
    request_from_tagged(&mut machine, 6, Priority::Low);

    let output = request_from_untagged(&mut machine, 1, Priority::High);
    assert!(matches!(sent_to(&output, 1)[..], [HyParViewMessage::Decline(_)]));
    assert_eq!(machine.manager.views().active.len(), 2);
}

#[test]
fn a_reserved_slot_is_free_for_its_tag_after_a_loss() {
    let mut machine = with_neighbors(reserving(2, 1), 1);
    request_from_tagged(&mut machine, 5, Priority::Low);

    let instance = instance(&spec(5), INCARNATION);
    machine.down(instance);
    request_from_untagged(&mut machine, 2, Priority::Low);
    assert!(!is_neighbor(&machine, 2));

    request_from_tagged(&mut machine, 6, Priority::Low);
    assert!(is_neighbor(&machine, 6));
}

#[test]
fn tagged_peers_beyond_the_reserved_slots_have_no_privilege() {
    let mut machine = new_node(0, reserving(2, 1));
    machine.start();
    request_from_tagged(&mut machine, 5, Priority::Low);
    request_from_tagged(&mut machine, 6, Priority::Low);
    assert_eq!(machine.manager.views().active.len(), 2);

    request_from_untagged(&mut machine, 1, Priority::High);
    assert!(is_neighbor(&machine, 1), "one of the two tagged neighbors was evicted");
    let left = [5, 6].into_iter().filter(|number| is_neighbor(&machine, *number)).count();
    assert_eq!(left, 1);

    request_from_untagged(&mut machine, 2, Priority::High);
    assert!(
        is_neighbor(&machine, 2) && !is_neighbor(&machine, 1),
        "the last tagged neighbor keeps its slot"
    );
}
