//! Tracks the contacts that a provider has returned, and schedules the joins to them.

use alloc::vec::Vec;

use super::{Finding, MAX_FOUND, NodeState};
use crate::interface::Contact;
use crate::types::ordered::{OrderedMap, OrderedSet};
use crate::types::{Address, Duration, Instant, NodeId, NodeName, NodeSpec};

/// The interval between joins while this node has no session.
const JOIN_INTERVAL_ISOLATED: Duration = Duration::from_millis(250);
/// The interval between the joins of a connected node is this times the number of contacts. The
/// whole cluster therefore attempts about ten joins per second, regardless of its size.
const JOIN_INTERVAL_PER_CONTACT: Duration = Duration::from_millis(100);
/// The minimum interval between the joins of a connected node.
const MIN_JOIN_INTERVAL: Duration = Duration::from_millis(500);
/// The backoff after a contact's first failed join. It doubles with each further failure.
const MIN_JOIN_BACKOFF: Duration = Duration::from_secs(5);
const MAX_JOIN_BACKOFF: Duration = Duration::from_secs(300);
/// How long to wait before joining a node again that is no longer among the members. Its absence
/// means little with a partial view, where no node sees all members.
const REJOIN_DELAY: Duration = Duration::from_secs(3600);

/// The contacts from the last successful lookup, and the join state of each.
#[derive(Clone, Debug, Default)]
pub(super) struct Contacts {
    /// Sorted by [`key`].
    all: Vec<(Contact, State)>,
    /// No join begins before this time.
    paused_until: Instant,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// The contact still has to be joined, at `from` or later.
    Unknown {
        failures: u32,
        from: Instant,
    },
    Joining {
        failures: u32,
    },
    ThisNode,
    /// The contact is the node `id`, which was last seen as a member or joined at `seen`.
    Node {
        id: NodeId,
        seen: Instant,
    },
    /// The contact is the node `id`, which left or was removed. It has to rejoin by itself.
    Left {
        id: NodeId,
    },
}

impl State {
    const NEW: Self = Self::Unknown { failures: 0, from: Instant::ZERO };
}

/// The outcome of a join to one contact.
#[derive(Clone, Copy, Debug)]
pub(super) enum JoinOutcome {
    Joined(NodeId),
    ThisNode,
    Failed,
}

impl Contacts {
    /// Replaces the contacts with the [`usable`] ones of a new lookup, keeping known states.
    pub(super) fn replace(&mut self, found: Vec<Contact>) {
        let with_state = |contact| {
            let state = self.index_of(&contact).map_or(State::NEW, |index| self.all[index].1);
            (contact, state)
        };
        self.all = found.into_iter().map(with_state).collect();
    }

    /// Updates which contacts are this node itself or one of its members.
    pub(super) fn compare(&mut self, now: Instant, node: &NodeState<'_>) {
        let specs = node.members.iter().map(|member| &member.spec);
        let members: OrderedSet<NodeId> = specs.clone().map(|spec| spec.id()).collect();
        let addresses: OrderedMap<&Address, NodeId> =
            specs.flat_map(|spec| spec.addresses().iter().map(|at| (at, spec.id()))).collect();
        for (contact, state) in &mut self.all {
            let by_name = contact.name.as_ref().map(NodeName::id).filter(|id| members.contains(id));
            let by_address = || contact.addresses.iter().find_map(|at| addresses.get(at)).copied();
            *state = match (*state, by_name.or_else(by_address)) {
                _ if is_local_node(contact, node.spec) => State::ThisNode,
                // Only `end_join` resolves a join in progress.
                (State::ThisNode | State::Joining { .. }, _) => *state,
                (_, Some(id)) => State::Node { id, seen: now },
                // A join revealed the ID, although no member has the contact's name or address.
                (State::Node { id, .. } | State::Left { id }, None) if members.contains(&id) => {
                    State::Node { id, seen: now }
                }
                (State::Node { seen, .. }, None) if now >= seen + REJOIN_DELAY => State::NEW,
                _ => *state,
            };
        }
    }

    /// Returns the contact to join now, if one is due. The scan starts after this node's own
    /// contact or, if that is not listed, at an index derived from the node ID.
    pub(super) fn begin_join(&mut self, now: Instant, node: &NodeState<'_>) -> Option<Contact> {
        if now < self.paused_until || self.all.is_empty() {
            return None;
        }
        let count = self.all.len();
        let local_index =
            self.all.iter().position(|(contact, _)| is_local_node(contact, node.spec));
        let by_id = (node.spec.id().as_u64() % count as u64) as usize;
        let first = local_index.map_or(by_id, |index| index + 1);
        let due = |index: usize| match self.all[index].1 {
            State::Unknown { failures, from } if from <= now => Some((index, failures)),
            _ => None,
        };
        let (index, failures) = (first..count).chain(0..first).find_map(due)?;
        let interval = match node.is_connected {
            true => (JOIN_INTERVAL_PER_CONTACT * count as u32).max(MIN_JOIN_INTERVAL),
            false => JOIN_INTERVAL_ISOLATED,
        };
        self.paused_until = now + interval;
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
                // The exponent is capped so that the shift cannot overflow.
                let backoff = (MIN_JOIN_BACKOFF * (1 << failures.min(16))).min(MAX_JOIN_BACKOFF);
                State::Unknown { failures: failures.saturating_add(1), from: now + backoff }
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

    /// Records that a node has left the cluster or was removed, so that it is not joined again.
    pub(super) fn on_left(&mut self, node: NodeId) {
        for (_, state) in &mut self.all {
            if matches!(state, State::Node { id, .. } if *id == node) {
                *state = State::Left { id: node };
            }
        }
    }

    /// Summarizes the states of the contacts.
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

/// Keeps the contacts that have a dialable address, sorts and deduplicates them, and limits them to
/// [`MAX_FOUND`] addresses in total.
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

/// The sort key of a contact, which gives the same order on all nodes.
fn key(contact: &Contact) -> (&[Address], Option<&NodeName>) {
    (&contact.addresses, contact.name.as_ref())
}

fn is_local_node(contact: &Contact, own: &NodeSpec) -> bool {
    contact.addresses.iter().any(|address| own.addresses().contains(address))
}
