//! Which contacts a node joins under a partial view.

use super::*;

const MINUTE: Duration = Duration::from_secs(60);

/// Node 2, whose only neighbor is node 1.
fn connected(found: impl IntoIterator<Item = u16>) -> Driver {
    let mut driver = Driver::with(&HyParViewConfig::default().into());
    driver.find(found);
    driver.set_members(&[1]);
    driver
}

fn node_down(number: u16, reason: CloseReason) -> Notification {
    let instance = Instance { node: member(number).spec.id(), incarnation: Incarnation(1) };
    Notification::NodeDown { instance, epoch: Epoch::default(), reason }
}

#[test]
fn a_node_joins_only_its_successor_and_again_after_an_hour_without_it() {
    let mut driver = connected(1..=9);
    for round in 0..3 {
        assert_eq!(driver.join_reaches(3, 2 * HOUR), Some(3));
        assert_eq!(driver.now, Instant::ZERO + HOUR * round);
    }

    driver.set_members(&[3]);
    assert_eq!(driver.next_join(3 * HOUR), None);
}

fn without_discovery(number: u16) -> Notification {
    Notification::PeerDiscovery { node: member(number).spec.id(), has_discovery: false }
}

#[test]
fn contacts_without_discovery_are_joined_up_to_the_first_one_that_has_it() {
    let mut driver = connected(1..=9);
    for number in [3, 4] {
        driver.discovery.on_notification(&without_discovery(number));
        assert_eq!(driver.join_reaches(number, START_GRACE), Some(number));
    }

    assert_eq!(driver.join_reaches(5, SECOND), Some(5));
    assert_eq!(driver.next_join(HOUR / 2), None);
}

#[test]
fn a_member_without_discovery_is_the_successor_only_once_it_returns_with_one() {
    let mut driver = connected([1, 2, 3, 5]);
    driver.set_members(&[3]);
    assert_eq!(driver.next_join(MINUTE), None);

    driver.discovery.on_notification(&without_discovery(3));
    assert_eq!(driver.join_reaches(5, SECOND), Some(5));

    driver.discovery.on_notification(&node_up());
    driver.find([1, 2, 3, 4, 5]);
    assert_eq!(driver.next_join(3 * HOUR), None);
}

#[test]
fn unlisted_peers_without_discovery_are_forgotten_at_the_bound() {
    let mut driver = connected(1..=9);
    driver.discovery.on_notification(&without_discovery(3));
    driver.join_reaches(3, SECOND).unwrap();
    for number in 100..5_000 {
        driver.discovery.on_notification(&without_discovery(number));
        assert!(driver.discovery.without_discovery.len() <= 2 * MAX_FOUND);
    }

    assert_eq!(driver.join_reaches(4, START_GRACE), Some(4));
}

#[test]
fn a_successor_that_begins_its_discovery_a_little_later_ends_the_walk() {
    let mut driver = connected(1..=9);
    driver.discovery.on_notification(&without_discovery(3));
    driver.join_reaches(3, SECOND).unwrap();
    assert_eq!(driver.next_join(SECOND), None);

    let node = member(3).spec.id();
    driver.discovery.on_notification(&Notification::PeerDiscovery { node, has_discovery: true });
    assert_eq!(driver.next_join(HOUR / 2), None);
}

#[test]
fn an_unreachable_successor_is_skipped_and_retried() {
    let mut driver = connected(1..=9);
    let (id, _) = driver.next_join(SECOND).unwrap();
    driver.time_out(id, None);

    assert_eq!(driver.join_reaches(4, SECOND), Some(4));
    assert_eq!(driver.join_reaches(3, MINUTE), Some(3));
    assert_eq!(driver.next_join(HOUR / 2), None);
}

#[test]
fn a_busy_successor_is_not_skipped() {
    let mut driver = connected(1..=9);
    let (id, _) = driver.next_join(SECOND).unwrap();
    let declined = Err(CommandError::Join(JoinError::Refused(Refusal::NotWanted)));
    driver.discovery.on_reply(driver.now, id, &declined);
    assert_eq!(driver.join_reaches(3, MINUTE), Some(3));
}

#[test]
fn a_new_successor_is_joined_even_if_it_was_a_member_before() {
    let mut driver = connected([1, 2, 5]);
    assert_eq!(driver.join_reaches(5, SECOND), Some(5));

    driver.find([1, 2, 4, 5, 6]);
    assert_eq!(driver.join_reaches(4, SECOND), Some(4));

    driver.find([1, 2, 5, 6]);
    assert_eq!(driver.join_reaches(5, SECOND), Some(5));
    assert_eq!(driver.next_join(HOUR / 2), None);
}

#[test]
fn a_listed_successor_is_replaced_if_it_stops_but_not_if_it_is_evicted() {
    for (reason, expected) in [(CloseReason::Stopped, Some(4)), (CloseReason::NotWanted, None)] {
        let mut driver = connected(1..=9);
        driver.join_reaches(3, SECOND).unwrap();
        driver.discovery.on_notification(&node_down(3, reason));
        assert_eq!(driver.join_reaches(4, MINUTE), expected);
    }
}

#[test]
fn nodes_that_do_not_find_their_own_address_all_begin_at_one_contact() {
    let first_contact = |number| {
        let members = vec![member(number)];
        let discovery = Discovery::new(&HyParViewConfig::default().into(), &state(&members));
        let listed = Some((100..120).map(contact).collect());
        let mut driver = Driver { members, discovery, now: Instant::ZERO, listed };
        driver.next_join(SECOND).unwrap().1
    };

    assert!((2..20).all(|number| first_contact(number) == first_contact(1)));
}

#[test]
fn a_new_node_in_a_large_ring_first_joins_a_distant_contact() {
    let mut driver = Driver::with(&HyParViewConfig::default().into());
    driver.find(1..=1000);
    // Node 3 is the successor.
    assert!(driver.join_reaches(500, SECOND) > Some(3));

    driver.set_members(&[500]);
    assert_eq!(driver.join_reaches(3, SECOND), Some(3));
    assert_eq!(driver.next_join(HOUR / 2), None);
}

#[test]
fn a_list_of_seeds_replaces_a_failed_successor_and_joins_no_contact_twice() {
    let members = vec![member(2), member(1)];
    let discovery = Discovery::of_list(&HyParViewConfig::default().into(), &state(&members));
    let listed = Some((1..=9).map(contact).collect());
    let mut driver = Driver { members, discovery, now: Instant::ZERO, listed };
    assert_eq!(driver.join_reaches(3, SECOND), Some(3));

    driver.discovery.on_notification(&node_down(3, CloseReason::Left));
    assert_eq!(driver.join_reaches(4, MINUTE), Some(4));
    assert_eq!(driver.next_join(3 * HOUR), None);
}

#[test]
fn only_a_long_list_under_a_built_in_partial_view_needs_a_discovery() {
    let hyparview = HyParViewConfig::default().into();
    assert!(Discovery::is_needed_for(&hyparview, MAX_DIRECT_JOINS + 1));
    assert!(!Discovery::is_needed_for(&hyparview, MAX_DIRECT_JOINS));
    assert!(!Discovery::is_needed_for(&ManagerConfig::default(), 100));
    assert!(!Discovery::is_needed_for(&ManagerConfig::Custom, 100));
}
