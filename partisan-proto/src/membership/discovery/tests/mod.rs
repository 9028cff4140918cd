//! Unit tests for the discovery state machine of a single node.

mod ring;

use alloc::{format, vec};

use super::contacts::{JOIN_DEADLINE, MAX_JOIN_BACKOFF, MAX_REPEATS, RECHECK_INTERVAL};
use super::*;
use crate::config::{Channels, HyParViewConfig};
use crate::types::{Epoch, Instance};

const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_secs(3600);

fn contact(number: u16) -> Contact {
    Contact::at(format!("10.0.0.1:{number}").parse().unwrap())
}

fn member(number: u16) -> Member {
    let name = format!("n{number}").parse().unwrap();
    let spec = NodeSpec::new(name, contact(number).addresses, &Channels::default(), vec![]);
    Member { incarnation: Incarnation(1), spec: spec.unwrap().into() }
}

fn node_up() -> Notification {
    let Member { incarnation, spec } = member(3);
    let instance = Instance { node: spec.id(), incarnation };
    Notification::NodeUp { instance, spec, epoch: Epoch::default() }
}

/// Drives the discovery of node 2. `members[0]` is that node itself.
struct Driver {
    members: Vec<Member>,
    discovery: Discovery,
    now: Instant,
    /// What [`Driver::next_join`] answers to a lookup. Without it, the lookup hangs.
    listed: Option<Vec<Contact>>,
}

fn state(members: &[Member]) -> NodeState<'_> {
    let Member { incarnation, spec } = &members[0];
    NodeState { spec, incarnation: *incarnation, members, is_connected: members.len() > 1 }
}

impl Driver {
    /// A discovery whose first lookup has begun.
    fn with(manager: &ManagerConfig) -> Self {
        let members = vec![member(2)];
        let discovery = Discovery::new(manager, &state(&members));
        let mut driver = Self { members, discovery, now: Instant::ZERO, listed: None };
        assert_eq!(driver.poll(), [Step::LookUp { timeout: LOOKUP_TIMEOUT }]);
        driver
    }

    fn new(found: impl IntoIterator<Item = u16>) -> Self {
        let mut driver = Self::with(&ManagerConfig::default());
        driver.find(found);
        driver
    }

    fn find(&mut self, found: impl IntoIterator<Item = u16>) {
        self.list(found.into_iter().map(contact).collect());
    }

    fn list(&mut self, contacts: Vec<Contact>) {
        self.listed = Some(contacts.clone());
        self.discovery.on_found(self.now, contacts, HOUR);
    }

    fn set_members(&mut self, others: &[u16]) {
        self.members.splice(1.., others.iter().copied().map(member));
    }

    fn poll(&mut self) -> Vec<Step> {
        self.now = self.now.max(self.discovery.wake_at().unwrap());
        self.discovery.poll(self.now, &state(&self.members))
    }

    /// Runs until the next join, for at most `within`. Returns its ID and its contact's number.
    fn next_join(&mut self, within: Duration) -> Option<(JoinId, u16)> {
        let end = self.now + within;
        while self.discovery.wake_at().unwrap() <= end {
            for step in self.poll() {
                if let (Step::LookUp { .. }, Some(listed)) = (&step, self.listed.clone()) {
                    self.list(listed);
                }
                if let Step::Join { id, command: Command::TryJoin { contact, .. } } = step {
                    return Some((id, contact.addresses[0].port));
                }
            }
        }
        None
    }

    /// Runs until the next join, which reaches this node. Returns the number of its contact.
    fn join_reaches(&mut self, node: u16, within: Duration) -> Option<u16> {
        let (id, number) = self.next_join(within)?;
        self.discovery.on_reply(self.now, id, &Ok(Answer::Joined(member(node).spec.id())));
        Some(number)
    }

    fn notify_left(&mut self, node: u16) {
        self.discovery.on_notification(&Notification::MemberLeft { node: member(node).spec.id() });
    }

    /// Another node answers a dial to this member.
    fn displace(&mut self, node: u16) {
        self.discovery.on_notification(&Notification::DialFailed {
            node: Some(member(node).spec.id()),
            error: CloseReason::Refused(Refusal::UnexpectedPeer).into(),
            failures: 1,
        });
    }

    /// A [`Discovery::once`] whose first lookup has returned these contacts.
    fn once(found: &[Contact]) -> Self {
        let members = vec![member(2)];
        let mut discovery = Discovery::once(&ManagerConfig::default(), &state(&members));
        discovery.on_found(Instant::ZERO, found.to_vec(), HOUR);
        Self { members, discovery, now: Instant::ZERO, listed: None }
    }

    fn time_out(&mut self, id: JoinId, last: Option<JoinError>) {
        self.discovery.on_reply(self.now, id, &Err(CommandError::JoinTimeout { last }));
    }
}

#[test]
fn joins_start_after_the_local_address_and_skip_members() {
    // The local node is node 2.
    let mut driver = Driver::new([4, 1, 3, 2, 5]);
    driver.set_members(&[4]);

    let mut next = || driver.next_join(SECOND).map(|(_, number)| number);
    assert_eq!([next(), next(), next(), next()], [Some(3), Some(5), Some(1), None]);
}

#[test]
fn an_unresponsive_contact_is_retried_with_exponential_backoff() {
    let mut driver = Driver::new([3]);

    let mut delays = Vec::new();
    for _ in 0..9 {
        let before = driver.now;
        let (id, _) = driver.next_join(HOUR).unwrap();
        delays.push(driver.now.since(before).as_secs());
        driver.time_out(id, None);
        // A new lookup result does not reset the backoff.
        driver.find([3]);
    }

    assert_eq!(delays, [0, 5, 10, 20, 40, 80, 160, 300, 300]);
}

#[test]
fn a_contact_that_turns_out_to_be_this_node_is_rechecked_without_a_new_finding() {
    let mut driver = Driver::new([9]);
    let (id, _) = driver.next_join(SECOND).unwrap();

    driver.time_out(id, Some(JoinError::Refused(Refusal::SelfConnection)));
    assert_eq!(driver.poll(), [Step::Report(Finding::OnlyItself)]);

    assert!(matches!(driver.poll()[..], [Step::LookUp { .. }]));
    driver.find([9]);
    assert!(matches!(driver.poll()[..], [Step::Join { .. }]));
    assert_eq!(driver.now, Instant::ZERO + RECHECK_INTERVAL);
}

#[test]
fn a_node_that_left_is_not_joined_unless_the_view_is_partial() {
    let partial = HyParViewConfig::default().into();
    for (manager, expected) in [(ManagerConfig::default(), 4), (partial, 3)] {
        let mut driver = Driver::with(&manager);
        driver.find([2, 3, 4]);
        driver.set_members(&[3, 4]);
        assert_eq!(driver.poll(), [Step::Report(Finding::Known)]);

        driver.discovery.on_notification(&Notification::MemberLeft { node: member(3).spec.id() });
        driver.set_members(&[]);
        assert_eq!(driver.next_join(HOUR - SECOND), None, "a view may lack members for a while");
        assert_eq!(driver.next_join(HOUR).unwrap().1, expected);
    }
}

#[test]
fn the_join_interval_grows_with_the_number_of_contacts() {
    let mut driver = Driver::new(3..=202);
    driver.set_members(&[3]);

    driver.next_join(HOUR).unwrap();
    driver.next_join(HOUR).unwrap();
    // 100 ms for each of the 200 contacts.
    assert_eq!(driver.now, Instant::from_secs(20));
}

#[test]
fn concurrent_joins_are_bounded_and_time_out_without_a_reply() {
    let mut driver = Driver::new(3..100);
    let open: Vec<_> = core::iter::from_fn(|| driver.next_join(SECOND)).collect();
    assert_eq!(open.len(), MAX_JOINS);

    driver.next_join(HOUR).unwrap();
    assert_eq!(driver.now, Instant::ZERO + JOIN_DEADLINE + REPLY_GRACE);
    assert!(!driver.discovery.is_joining(open[0].0) && driver.discovery.is_joining(open[1].0));
}

#[test]
fn a_manager_without_try_join_gets_sync_join_once() {
    let mut driver = Driver::new([3]);
    let (id, _) = driver.next_join(SECOND).unwrap();
    let refusal = Err(CommandError::NotSupported("join"));

    driver.discovery.on_reply(driver.now, id, &refusal);
    let command = Command::SyncJoin { contact: contact(3), deadline: JOIN_DEADLINE };
    assert_eq!(driver.poll(), [Step::Join { id, command }]);

    driver.discovery.on_reply(driver.now, id, &refusal);
    assert!(!driver.discovery.is_joining(id));
}

#[test]
fn failed_lookups_back_off_and_each_reason_is_reported_once() {
    let mut driver = Driver::with(&ManagerConfig::default());
    let mut delays = Vec::new();
    let mut steps = Vec::new();

    for reason in ["a", "a", "a", "b", "b", "b", "b", "b"] {
        let failed_at = driver.now;
        driver.discovery.on_failure(failed_at, reason.into());
        while steps.pop_if(|step| matches!(step, Step::LookUp { .. })).is_none() {
            steps.extend(driver.poll());
        }
        delays.push(driver.now.since(failed_at).as_secs());
    }

    assert_eq!(delays, [1, 2, 4, 8, 16, 32, 60, 60]);
    assert_eq!(steps, ["a", "b"].map(|reason| Step::Report(Finding::Failed(reason.into()))));
}

#[test]
fn only_a_static_lookup_result_may_be_empty() {
    let undialable = vec![Contact::at("0.0.0.0:1".parse().unwrap())];
    let failed = Finding::Failed("no address was found".into());
    for (contacts, again, finding) in [
        (vec![], Duration::MAX, Finding::OnlyItself),
        (vec![], HOUR, failed.clone()),
        (undialable, Duration::MAX, failed),
    ] {
        let mut driver = Driver::with(&ManagerConfig::default());
        driver.discovery.on_found(driver.now, contacts, again);
        assert_eq!(driver.poll(), [Step::Report(finding)]);
    }
}

#[test]
fn a_lookup_result_is_sorted_deduplicated_and_bounded() {
    assert_eq!(contacts::usable([2, 0, 1, 2].map(contact).into()), [1, 2].map(contact));
    assert_eq!(contacts::usable((1..=2000).map(contact).collect()).len(), MAX_FOUND);
}

#[test]
fn discovery_ends_when_the_node_leaves() {
    let mut driver = Driver::new([3]);

    driver.discovery.on_notification(&node_up());
    // A node that leaves takes a new incarnation.
    driver.members[0].incarnation = Incarnation(2);
    assert_eq!(driver.poll(), [Step::End]);
    assert_eq!(driver.discovery.wake_at(), None);
}

#[test]
fn discovery_continues_if_the_node_was_removed_before_its_first_session() {
    let mut driver = Driver::new([3]);
    driver.members[0].incarnation = Incarnation(2);
    driver.discovery.on_notification(&Notification::Removed { incarnation: Incarnation(2) });
    driver.discovery.on_notification(&node_up());
    assert!(driver.next_join(SECOND).is_some());
}

#[test]
fn discovery_starts_over_if_a_session_reveals_a_removal_while_the_node_was_down() {
    let mut driver = Driver::new([2, 3]);
    driver.set_members(&[3]);
    assert_eq!(driver.next_join(SECOND), None);

    driver.discovery.on_notification(&node_up());
    driver.discovery.on_notification(&Notification::RemovedWhileDown);
    driver.notify_left(3);
    driver.discovery.on_notification(&Notification::Removed { incarnation: Incarnation(2) });
    driver.set_members(&[]);
    driver.members[0].incarnation = Incarnation(2);

    assert_eq!(driver.join_reaches(3, SECOND), Some(3));

    driver.discovery.on_notification(&node_up());
    driver.discovery.on_notification(&Notification::Removed { incarnation: Incarnation(3) });
    assert_eq!(driver.poll(), [Step::End], "this removal concerns the running node");
}

#[test]
fn a_contact_that_no_member_advertises_is_rechecked() {
    let partial = HyParViewConfig::default().into();
    for (manager, interval) in [(ManagerConfig::default(), RECHECK_INTERVAL), (partial, HOUR)] {
        let mut driver = Driver::with(&manager);
        driver.find([9]);
        driver.set_members(&[3]);

        for round in 0..3 {
            // Address 9 leads to member 3, which advertises another.
            assert_eq!(driver.join_reaches(3, 2 * HOUR), Some(9));
            assert_eq!(driver.now, Instant::ZERO + interval * round);
        }
    }
}

#[test]
fn the_own_addresses_of_members_are_not_rechecked() {
    let mut driver = Driver::new([2, 3]);
    driver.set_members(&[3]);
    assert_eq!(driver.next_join(2 * HOUR), None);

    // Host names cannot be compared with the members' addresses, but there is one for each member.
    let names = ["a:8", "b:9"].map(|name| Contact::at(name.parse().unwrap()));
    driver.list(names.into());
    assert!(driver.join_reaches(3, SECOND).is_some() && driver.join_reaches(3, SECOND).is_some());
    assert_eq!(driver.next_join(2 * HOUR), None);
}

#[test]
fn a_members_address_is_rechecked_once_another_node_answers_there() {
    let mut driver = Driver::new([2, 3]);
    driver.set_members(&[3]);
    assert_eq!(driver.next_join(HOUR), None);

    driver.displace(3);
    assert_eq!(driver.join_reaches(4, SECOND), Some(3));

    // The newcomer is removed, while the member that is down still advertises the address.
    driver.notify_left(4);
    assert_eq!(driver.next_join(HOUR), None);
    driver.displace(3);
    assert_eq!(driver.next_join(HOUR), None);
}

#[test]
fn a_contact_is_not_rechecked_while_it_might_lead_to_a_node_that_left() {
    let mut driver = Driver::new([9]);
    driver.set_members(&[3, 4]);
    driver.join_reaches(3, SECOND).unwrap();

    driver.notify_left(4);
    driver.set_members(&[3]);
    assert_eq!(driver.next_join(2 * HOUR), None);

    driver.set_members(&[3, 4]);
    assert_eq!(driver.join_reaches(3, HOUR), Some(9));
}

#[test]
fn a_name_is_joined_until_each_of_its_addresses_has_succeeded() {
    let found = [1, 2, 3].map(contact);
    let mut driver = Driver::once(&found);
    assert_eq!(driver.join_reaches(3, SECOND), Some(3));
    driver.discovery.on_notification(&node_up());

    // Address 2 is the node's own, so only address 1 remains.
    for _ in 0..10 {
        let (id, number) = driver.next_join(SECOND).expect("the join itself backs off");
        assert_eq!(number, 1);
        driver.time_out(id, None);
        driver.discovery.on_found(driver.now, found.to_vec(), HOUR);
    }

    assert_eq!(driver.join_reaches(1, SECOND), Some(1));
    assert_eq!(driver.next_join(2 * HOUR), None, "although neither is a member");
    driver.discovery.on_found(driver.now, found.to_vec(), HOUR);
    assert_eq!(driver.poll(), [Step::End]);
}

#[test]
fn a_name_needs_no_further_join_for_a_second_address_family() {
    let ipv6 = |number| Contact::at(format!("[fd00::1]:{number}").parse().unwrap());
    assert_eq!(Driver::once(&[contact(3), ipv6(3)]).next_join(HOUR), None);

    let mut driver = Driver::once(&[contact(2), contact(3), ipv6(8), ipv6(9)]);
    assert_eq!(driver.join_reaches(3, SECOND), Some(3));
    assert_eq!(driver.next_join(HOUR), None);
}

#[test]
fn a_name_is_not_joined_after_the_application_has_canceled_its_join() {
    let mut driver = Driver::once(&[3, 4].map(contact));
    driver
        .discovery
        .on_notification(&Notification::JoinEnded { result: Err(JoinError::Cancelled) });
    assert_eq!(driver.poll(), [Step::End]);
}

#[test]
fn a_host_name_that_always_leads_to_one_member_is_no_longer_rechecked() {
    let mut driver = Driver::with(&ManagerConfig::default());
    driver.list(vec![Contact::at("a:8".parse().unwrap())]);
    driver.set_members(&[3, 4]);

    // The count of repeats starts over when the name leads to member 4.
    for node in [3, 3, 4].into_iter().chain([4; MAX_REPEATS as usize]) {
        assert_eq!(driver.join_reaches(node, 2 * RECHECK_INTERVAL), Some(8));
    }
    assert_eq!(driver.next_join(2 * HOUR), None);
}

#[test]
fn a_node_without_members_keeps_rechecking_a_host_name_that_leads_to_itself() {
    let mut driver = Driver::with(&ManagerConfig::default());
    driver.list(vec![Contact::at("a:8".parse().unwrap())]);
    for _ in 0..3 * MAX_REPEATS {
        let (id, _) = driver.next_join(2 * RECHECK_INTERVAL).unwrap();
        driver.discovery.on_reply(driver.now, id, &Err(CommandError::SelfJoin));
    }
}

#[test]
fn a_contact_that_says_it_has_left_is_rechecked() {
    let mut driver = Driver::new([9]);
    driver.set_members(&[3]);
    for round in 0..3 {
        let (id, _) = driver.next_join(HOUR).unwrap();
        assert_eq!(driver.now, Instant::ZERO + MAX_JOIN_BACKOFF * round);
        driver.time_out(id, Some(JoinError::Refused(Refusal::NotMember(Incarnation(2)))));
    }
}

#[test]
fn a_reused_address_is_joined_only_if_a_later_lookup_lists_it() {
    let hangs = None;
    for (answer, expected) in [(Some(vec![2, 3]), Some(3)), (Some(vec![2]), None), (hangs, None)] {
        let mut driver = Driver::new([2, 3]);
        driver.set_members(&[3]);
        driver.poll();

        driver.listed = answer.map(|numbers| numbers.into_iter().map(contact).collect());
        driver.displace(3);
        assert_eq!(driver.join_reaches(4, HOUR), expected);
    }
}

#[test]
fn a_name_with_a_dead_address_is_not_followed_to_another_cluster() {
    let found = [1, 3].map(contact);
    let mut driver = Driver::once(&found);
    driver.discovery.on_notification(&node_up());
    driver.discovery.on_found(driver.now, found.to_vec(), HOUR);

    // The name now resolves to none of its former addresses.
    driver.find([7, 8]);
    assert_eq!(driver.poll(), [Step::End]);
}
