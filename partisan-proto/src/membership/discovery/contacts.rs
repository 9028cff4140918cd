//! The contacts that a provider has named: which of them to join next, and when.

use alloc::vec::Vec;

use super::{Finding, MAX_FOUND, NodeState};
use crate::interface::Contact;
use crate::types::ordered::{OrderedMap, OrderedSet};
use crate::types::{Address, Duration, Instant, NodeId, NodeName, NodeSpec};

/// The time between two joins while the node is alone.
const PACE_ALONE: Duration = Duration::from_millis(250);
/// The time between two joins of a node in a cluster, for each found contact. All nodes together
/// therefore try about ten contacts a second, however many they are.
const PACE_FOR_EACH: Duration = Duration::from_millis(100);
/// The shortest time between two joins of a node in a cluster.
const PACE_MIN: Duration = Duration::from_millis(500);
/// The pause after the first failed join of a contact. It doubles with each further failure.
const RETRY_MIN: Duration = Duration::from_secs(5);
const RETRY_MAX: Duration = Duration::from_secs(300);
/// How long a joined node counts as known although it is not a member. With a partial view, no node
/// sees all members.
const REMEMBERED: Duration = Duration::from_secs(3600);

/// The contacts of the last answer, and what is known of each.
#[derive(Clone, Debug, Default)]
pub(super) struct Contacts {
    /// Sorted by [`key`].
    all: Vec<(Contact, State)>,
    /// No join begins before this time.
    paused_until: Instant,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// The contact must be joined, from this time on.
    Unknown {
        failures: u32,
        from: Instant,
    },
    Joining {
        failures: u32,
    },
    ThisNode,
    /// This node was at the contact when it was last seen as a member, or joined.
    Node {
        id: NodeId,
        seen: Instant,
    },
    /// This node was at the contact, and has left or was removed. To come back, it joins by itself.
    Left {
        id: NodeId,
    },
}

impl State {
    const NEW: Self = Self::Unknown { failures: 0, from: Instant::ZERO };
}

/// How the join of a contact has ended.
#[derive(Clone, Copy, Debug)]
pub(super) enum JoinOutcome {
    Joined(NodeId),
    ThisNode,
    Failed,
}

impl Contacts {
    /// Takes the [`usable`] contacts of a new answer, and forgets all others.
    pub(super) fn replace(&mut self, found: Vec<Contact>) {
        let with_state = |contact| {
            let state = self.index_of(&contact).map_or(State::NEW, |index| self.all[index].1);
            (contact, state)
        };
        self.all = found.into_iter().map(with_state).collect();
    }

    /// Notes which contacts are this node or one of its members.
    pub(super) fn compare(&mut self, now: Instant, node: &NodeState<'_>) {
        let specs = node.members.iter().map(|member| &member.spec);
        let members: OrderedSet<NodeId> = specs.clone().map(|spec| spec.id()).collect();
        let addresses: OrderedMap<&Address, NodeId> =
            specs.flat_map(|spec| spec.addresses().iter().map(|at| (at, spec.id()))).collect();
        for (contact, state) in &mut self.all {
            let by_name = contact.name.as_ref().map(NodeName::id).filter(|id| members.contains(id));
            let by_address = || contact.addresses.iter().find_map(|at| addresses.get(at)).copied();
            *state = match (*state, by_name.or_else(by_address)) {
                _ if is_own(contact, node.spec) => State::ThisNode,
                (State::ThisNode | State::Joining { .. }, _) => *state,
                (_, Some(id)) => State::Node { id, seen: now },
                (State::Node { id, .. } | State::Left { id }, None) if members.contains(&id) => {
                    State::Node { id, seen: now }
                }
                (State::Node { seen, .. }, None) if now >= seen + REMEMBERED => State::NEW,
                _ => *state,
            };
        }
    }

    /// The contact to join now, if one is due. The search begins after the node's own contact, or at
    /// a place that follows from its identifier.
    pub(super) fn begin_join(&mut self, now: Instant, node: &NodeState<'_>) -> Option<Contact> {
        if now < self.paused_until || self.all.is_empty() {
            return None;
        }
        let count = self.all.len();
        let own = self.all.iter().position(|(contact, _)| is_own(contact, node.spec));
        let by_id = (node.spec.id().as_u64() % count as u64) as usize;
        let first = own.map_or(by_id, |own| own + 1);
        let due = |index: usize| match self.all[index].1 {
            State::Unknown { failures, from } if from <= now => Some((index, failures)),
            _ => None,
        };
        let (index, failures) = (first..count).chain(0..first).find_map(due)?;
        let pace = match node.is_connected {
            true => (PACE_FOR_EACH * count as u32).max(PACE_MIN),
            false => PACE_ALONE,
        };
        self.paused_until = now + pace;
        let (contact, state) = &mut self.all[index];
        *state = State::Joining { failures };
        Some(contact.clone())
    }

    pub(super) fn end_join(&mut self, now: Instant, contact: &Contact, outcome: JoinOutcome) {
        let Some(index) = self.index_of(contact) else { return };
        let state = &mut self.all[index].1;
        let State::Joining { failures } = *state else { return };
        *state = match outcome {
            JoinOutcome::Joined(id) => State::Node { id, seen: now },
            JoinOutcome::ThisNode => State::ThisNode,
            JoinOutcome::Failed => {
                let pause = (RETRY_MIN * (1 << failures.min(16))).min(RETRY_MAX);
                State::Unknown { failures: failures.saturating_add(1), from: now + pause }
            }
        };
    }

    /// When the next join is due. `None` if all contacts are known or being joined.
    pub(super) fn next_join_at(&self) -> Option<Instant> {
        let due_at = |(_, state): &(Contact, State)| match state {
            State::Unknown { from, .. } => Some(*from),
            _ => None,
        };
        Some(self.all.iter().filter_map(due_at).min()?.max(self.paused_until))
    }

    /// A node has left the cluster, or was removed.
    pub(super) fn on_left(&mut self, node: NodeId) {
        for (_, state) in &mut self.all {
            if matches!(state, State::Node { id, .. } if *id == node) {
                *state = State::Left { id: node };
            }
        }
    }

    /// What the contacts say about the cluster of this node.
    pub(super) fn finding(&self) -> Finding {
        let states = || self.all.iter().map(|(_, state)| state);
        if states().any(|state| matches!(state, State::Unknown { .. } | State::Joining { .. })) {
            Finding::Strangers
        } else if states().all(|state| *state == State::ThisNode) {
            Finding::OnlyItself
        } else {
            Finding::Known
        }
    }

    fn index_of(&self, contact: &Contact) -> Option<usize> {
        self.all.binary_search_by(|(other, _)| key(other).cmp(&key(contact))).ok()
    }
}

/// The contacts with an address that can be dialed: sorted, without duplicates, and with at most
/// [`MAX_FOUND`] addresses together.
pub(super) fn usable(mut contacts: Vec<Contact>) -> Vec<Contact> {
    for contact in &mut contacts {
        contact.addresses.retain(Address::is_dialable);
    }
    contacts.retain(|contact| !contact.addresses.is_empty());
    contacts.sort_by(|a, b| key(a).cmp(&key(b)));
    contacts.dedup();
    let mut addresses = 0;
    contacts.retain(|contact| {
        addresses += contact.addresses.len();
        addresses <= MAX_FOUND
    });
    contacts
}

/// The order of contacts. It is the same on all nodes.
fn key(contact: &Contact) -> (&[Address], Option<&NodeName>) {
    (&contact.addresses, contact.name.as_ref())
}

fn is_own(contact: &Contact, own: &NodeSpec) -> bool {
    contact.addresses.iter().any(|address| own.addresses().contains(address))
}
