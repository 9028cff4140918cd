//! Which of the found contacts to join, and when.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use partisan_proto::readiness::Finding;
use partisan_proto::{
    Address, CommandError, Contact, JoinError, Member, NodeId, NodeSpec, Refusal,
};
use tokio::time::Instant;

use crate::driver::shared::View;
use crate::types::error::NodeError;

/// The time between two joins while the node is alone.
const PACE_ALONE: Duration = Duration::from_millis(250);
/// The time between two joins of a node in a cluster, for each found contact. So all nodes together
/// try about ten contacts a second, however many they are.
const PACE_FOR_EACH: Duration = Duration::from_millis(100);
/// The shortest time between two joins of a node in a cluster.
const MIN_PACE: Duration = Duration::from_millis(500);
/// The shortest and the longest pause before a contact that did not answer is tried again.
const RETRY: (Duration, Duration) = (Duration::from_secs(5), Duration::from_secs(300));
/// How long a joined node counts as known although it is not seen as a member. With a partial view
/// no node sees all members.
const REMEMBERED: Duration = Duration::from_secs(3600);

/// The part of a node's state that decides which contacts are known.
#[derive(Debug)]
pub(super) struct Known<'a> {
    own: &'a NodeSpec,
    members: BTreeSet<NodeId>,
    addresses: BTreeMap<&'a Address, NodeId>,
    is_alone: bool,
}

impl<'a> Known<'a> {
    pub(super) fn new(own: &'a NodeSpec, members: &'a [Member], is_alone: bool) -> Self {
        let of = |member: &'a Member| {
            let id = member.spec.id();
            member.spec.addresses().iter().map(move |address| (address, id))
        };
        Self {
            own,
            members: members.iter().map(|member| member.spec.id()).collect(),
            addresses: members.iter().flat_map(of).collect(),
            is_alone,
        }
    }

    pub(super) fn of(view: &'a View) -> Self {
        Self::new(&view.spec, &view.members, view.routes().peers().next().is_none())
    }

    /// The member that the contact means.
    fn member(&self, contact: &Contact) -> Option<NodeId> {
        let named = contact.name.as_ref().map(|name| name.id());
        let named = named.filter(|id| self.members.contains(id));
        named.or_else(|| contact.addresses.iter().find_map(|at| self.addresses.get(at)).copied())
    }
}

/// What is known of a contact.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// It has to be joined, from this time on.
    Unknown { failures: u32, from: Instant },
    /// A join is under way.
    Tried { failures: u32 },
    /// It is this node.
    Own,
    /// This node was there when it was last seen as a member, or joined.
    Node { id: NodeId, seen: Instant },
    /// This node was there, and has left the cluster or was removed. If it wants to come back, it
    /// joins by itself.
    Left { id: NodeId },
}

/// The contacts that were found, and what is known of each.
#[derive(Debug, Default)]
pub(super) struct Search {
    /// In the order in which to join them.
    contacts: Vec<(Contact, State)>,
    next: Option<Instant>,
}

impl Search {
    /// Takes in a new answer of the provider, which is sorted. Contacts that it does not have are
    /// forgotten.
    ///
    /// Each node begins with the contact behind its own. So nodes that start at the same time form
    /// one cluster with one join each, and no contact gets all of them.
    pub(super) fn update(&mut self, found: &[Contact], own: &NodeSpec, now: Instant) {
        let before = std::mem::take(&mut self.contacts);
        let state = |contact: &Contact| {
            let known = before.iter().find(|(other, _)| other == contact);
            known.map_or(State::Unknown { failures: 0, from: now }, |(_, state)| *state)
        };
        self.contacts = found.iter().map(|contact| (contact.clone(), state(contact))).collect();
        let is_own = |(contact, _): &(Contact, State)| {
            contact.addresses.iter().any(|address| own.addresses().contains(address))
        };
        let own_place = self.contacts.iter().position(is_own).map(|place| place + 1);
        let count = self.contacts.len().max(1);
        let any_place = || usize::try_from(own.id().as_u64() % count as u64).unwrap_or(0);
        self.contacts.rotate_left(own_place.unwrap_or_else(any_place));
    }

    /// The contact to join now, if it is time for one.
    pub(super) fn next(&mut self, known: &Known<'_>, now: Instant) -> Option<Contact> {
        for (contact, state) in &mut self.contacts {
            *state = renewed(*state, contact, known, now);
        }
        if self.next.is_some_and(|next| now < next) {
            return None;
        }
        let due = |state: &State| matches!(state, State::Unknown { from, .. } if *from <= now);
        let (contact, state) = self.contacts.iter_mut().find(|(_, state)| due(state))?;
        if let State::Unknown { failures, .. } = *state {
            *state = State::Tried { failures };
        }
        let contact = contact.clone();
        let count = u32::try_from(self.contacts.len()).unwrap_or(u32::MAX);
        let pace = match known.is_alone {
            true => PACE_ALONE,
            false => (PACE_FOR_EACH * count).max(MIN_PACE),
        };
        self.next = Some(now + pace);
        Some(contact)
    }

    /// When the next join may be due. `None` if all contacts are known or being joined.
    pub(super) fn wake_at(&self) -> Option<Instant> {
        let from = |(_, state): &(Contact, State)| match state {
            State::Unknown { from, .. } => Some(*from),
            _ => None,
        };
        let first = self.contacts.iter().filter_map(from).min()?;
        Some(self.next.map_or(first, |next| first.max(next)))
    }

    /// What the contacts say about the cluster of this node.
    pub(super) fn finding(&self) -> Finding {
        let states = || self.contacts.iter().map(|(_, state)| state);
        if states().any(|state| matches!(state, State::Unknown { .. } | State::Tried { .. })) {
            Finding::Strangers
        } else if states().all(|state| *state == State::Own) {
            Finding::OnlyItself
        } else {
            Finding::Known
        }
    }

    /// A join has ended.
    pub(super) fn on_joined(
        &mut self,
        contact: &Contact,
        result: &Result<NodeId, NodeError>,
        now: Instant,
    ) {
        let Some((_, state)) = self.contacts.iter_mut().find(|(other, _)| other == contact) else {
            return;
        };
        let State::Tried { failures } = *state else {
            return;
        };
        *state = match result {
            Ok(id) => State::Node { id: *id, seen: now },
            Err(error) if is_self(error) => State::Own,
            Err(error) => {
                tracing::debug!(?contact, %error, "a found contact was not joined");
                let pause = RETRY.0 * 2_u32.saturating_pow(failures.min(16));
                State::Unknown { failures: failures + 1, from: now + pause.min(RETRY.1) }
            }
        };
    }

    /// A node has left the cluster, or was removed.
    pub(super) fn on_left(&mut self, node: NodeId) {
        for (_, state) in &mut self.contacts {
            if matches!(state, State::Node { id, .. } if *id == node) {
                *state = State::Left { id: node };
            }
        }
    }
}

/// The state of a contact after a look at the members.
fn renewed(state: State, contact: &Contact, known: &Known<'_>, now: Instant) -> State {
    if contact.addresses.iter().any(|address| known.own.addresses().contains(address)) {
        return State::Own;
    }
    match (state, known.member(contact)) {
        (State::Own | State::Tried { .. }, _) => state,
        (_, Some(id)) => State::Node { id, seen: now },
        (State::Node { id, .. } | State::Left { id }, None) if known.members.contains(&id) => {
            State::Node { id, seen: now }
        }
        (State::Node { seen, .. }, None) if now >= seen + REMEMBERED => {
            State::Unknown { failures: 0, from: now }
        }
        _ => state,
    }
}

/// Whether a join failed because the contact is this node.
fn is_self(error: &NodeError) -> bool {
    let itself = JoinError::Refused(Refusal::SelfConnection);
    match error {
        NodeError::Command(CommandError::SelfJoin) => true,
        NodeError::Command(CommandError::JoinTimeout { last }) => last.as_ref() == Some(&itself),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use partisan_proto::{Channels, Incarnation};

    const PORT: u16 = 9000;

    fn address(last: u8) -> Address {
        format!("10.0.0.{last}:{PORT}").parse().unwrap()
    }

    fn spec(last: u8) -> NodeSpec {
        let name = format!("n{last}").parse().unwrap();
        NodeSpec::new(name, vec![address(last)], &Channels::default(), vec![]).unwrap()
    }

    fn found(lasts: &[u8]) -> Vec<Contact> {
        lasts.iter().map(|last| Contact::at(address(*last))).collect()
    }

    /// The members of a cluster, and the search of node 2 in it.
    struct Cluster {
        own: NodeSpec,
        members: Vec<Member>,
        search: Search,
        now: Instant,
    }

    impl Cluster {
        fn new(lasts: &[u8]) -> Self {
            let (own, now) = (spec(2), Instant::now());
            let mut search = Search::default();
            search.update(&found(lasts), &own, now);
            let mut cluster = Self { own, members: Vec::new(), search, now };
            cluster.set_members(&[2]);
            cluster
        }

        fn set_members(&mut self, lasts: &[u8]) {
            let member =
                |last: &u8| Member { incarnation: Incarnation(1), spec: spec(*last).into() };
            self.members = lasts.iter().map(member).collect();
        }

        /// The next contact, after any pause that the search asks for.
        fn next(&mut self) -> Option<Contact> {
            if let Some(at) = self.search.wake_at() {
                self.now = self.now.max(at);
            }
            let known = Known::new(&self.own, &self.members, self.members.len() == 1);
            self.search.next(&known, self.now)
        }

        fn joined(&mut self, last: u8, result: Result<NodeId, NodeError>) {
            self.search.on_joined(&Contact::at(address(last)), &result, self.now);
        }
    }

    fn timeout(last: Option<JoinError>) -> Result<NodeId, NodeError> {
        Err(CommandError::JoinTimeout { last }.into())
    }

    #[test]
    fn each_node_begins_behind_its_own_address_and_ends_when_all_are_members() {
        let mut cluster = Cluster::new(&[1, 2, 3, 4]);
        assert_eq!(cluster.next(), Some(Contact::at(address(3))));
        assert_eq!(cluster.next(), Some(Contact::at(address(4))));
        cluster.set_members(&[1, 2, 3, 4]);
        assert_eq!(cluster.next(), None);
        assert_eq!(cluster.search.wake_at(), None);
        assert_eq!(cluster.search.finding(), Finding::Strangers, "two joins are under way");
    }

    #[test]
    fn a_contact_that_does_not_answer_is_tried_later_and_later() {
        let mut cluster = Cluster::new(&[3]);
        let mut pauses = Vec::new();
        for _ in 0..8 {
            assert!(cluster.next().is_some());
            let tried = cluster.now;
            cluster.joined(3, timeout(None));
            pauses.push((cluster.search.wake_at().unwrap() - tried).as_secs());
        }
        assert_eq!(pauses, [5, 10, 20, 40, 80, 160, 300, 300]);
    }

    #[test]
    fn a_contact_that_turns_out_to_be_this_node_is_not_tried_again() {
        let mut cluster = Cluster::new(&[9]);
        assert!(cluster.next().is_some());
        cluster.joined(9, timeout(Some(JoinError::Refused(Refusal::SelfConnection))));
        assert_eq!(cluster.search.finding(), Finding::OnlyItself);
        cluster.now += REMEMBERED * 2;
        assert_eq!(cluster.next(), None);
    }

    #[test]
    fn a_node_that_left_is_not_joined_but_one_that_was_forgotten_is() {
        let mut cluster = Cluster::new(&[3, 4]);
        cluster.set_members(&[2, 3, 4]);
        assert_eq!(cluster.next(), None);
        cluster.search.on_left(spec(3).id());
        cluster.set_members(&[2]);
        assert_eq!(cluster.next(), None, "a view may lack members for a while");
        cluster.now += REMEMBERED;
        assert_eq!(cluster.next(), Some(Contact::at(address(4))));
        assert_eq!(cluster.next(), None);
    }

    #[test]
    fn the_nodes_of_a_large_cluster_take_turns() {
        let all: Vec<u8> = (3..=202).collect();
        let mut cluster = Cluster::new(&all);
        cluster.set_members(&[2, 3]);
        cluster.next();
        let before = cluster.now;
        cluster.next();
        assert_eq!(cluster.now - before, PACE_FOR_EACH * 200);
    }
}
