//! Tracks the contacts that a provider has returned, and schedules the joins to them.

use alloc::vec::Vec;
use core::net::IpAddr;

use super::{Finding, MAX_FOUND, NodeState};
use crate::interface::Contact;
use crate::types::ordered::{OrderedMap, OrderedSet};
use crate::types::{Address, Duration, Host, Instant, NodeId, NodeName, NodeSpec};

/// The interval between joins while this node has no session.
const JOIN_INTERVAL_ISOLATED: Duration = Duration::from_millis(250);
/// The interval between the joins of a connected node is this times the number of contacts. The
/// whole cluster therefore attempts about ten joins per second, regardless of its size.
const JOIN_INTERVAL_PER_CONTACT: Duration = Duration::from_millis(100);
/// The minimum interval between the joins of a connected node.
const MIN_JOIN_INTERVAL: Duration = Duration::from_millis(500);
/// How long the node tries to join one contact.
pub(super) const JOIN_DEADLINE: Duration = Duration::from_secs(10);
/// The backoff after a contact's first failed join. It doubles with each further failure.
const MIN_JOIN_BACKOFF: Duration = Duration::from_secs(5);
const MAX_JOIN_BACKOFF: Duration = Duration::from_secs(300);
/// How long to wait before joining a node again that is no longer among the members. Its absence
/// means little with a partial view, where no node sees all members.
const REJOIN_DELAY: Duration = Duration::from_secs(3600);
/// In a full mesh, a contact that no member advertises is rechecked after this times the number of
/// such contacts.
pub(super) const RECHECK_INTERVAL: Duration = Duration::from_secs(10);
/// A host name counts as a node's own once it has led to that node so many times in a row.
pub(super) const MAX_REPEATS: u8 = 12;

/// The contacts from the last successful lookup, and the join state of each.
#[derive(Clone, Debug)]
pub(super) struct Contacts {
    mode: Mode,
    /// Sorted by [`key`].
    all: Vec<Entry>,
    /// The nodes that have left or were removed, and have not returned. At most [`MAX_FOUND`].
    departed: OrderedSet<NodeId>,
    /// No join begins before this time.
    paused_until: Instant,
    /// Whether lookups no longer add contacts.
    is_closed: bool,
}

/// Whether and how soon a known contact is joined again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    FullMesh,
    OtherOverlay,
    /// Never: see [`Discovery::once`](super::Discovery::once).
    Once,
}

#[derive(Clone, Debug)]
struct Entry {
    contact: Contact,
    state: State,
    /// Separate from `state`, because a contact stays known while it is rechecked.
    recheck: Recheck,
    /// The last node that left the cluster while this contact led to it.
    left: Option<NodeId>,
    /// How many rechecks in a row have reached the same node.
    repeats: u8,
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
    /// The contact is a node that left or was removed. It has to rejoin by itself.
    Left {
        id: Option<NodeId>,
    },
}

impl State {
    const NEW: Self = Self::Unknown { failures: 0, from: Instant::ZERO };
}

/// Whether a known contact is to be joined again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Recheck {
    No,
    /// At this time, because no member advertises the contact.
    At(Instant),
    /// Now, because another node has answered in place of the contact's member.
    Displaced,
    Running,
}

/// The kind of a contact's first address. A provider may list each node once for each kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Family {
    Ipv4,
    Ipv6,
    Name,
}

/// The outcome of a join to one contact.
#[derive(Clone, Copy, Debug)]
pub(super) enum JoinOutcome {
    Joined(NodeId),
    ThisNode,
    /// The contact says that it has left its cluster.
    Left,
    Failed,
}

impl Contacts {
    pub(super) fn new(mode: Mode) -> Self {
        Self {
            mode,
            all: Vec::new(),
            departed: OrderedSet::new(),
            paused_until: Instant::ZERO,
            is_closed: false,
        }
    }

    /// Replaces the contacts with the [`usable`] ones of a new lookup, keeping known states.
    ///
    /// [`Mode::Once`] takes no new contacts after a connected node's lookup has returned none. The
    /// name may later stand for another cluster, while a dead address keeps the discovery running.
    pub(super) fn replace(&mut self, mut found: Vec<Contact>, is_connected: bool) {
        let is_known = |contact: &Contact| self.index_of(contact).is_some();
        let is_closed = self.is_closed || (is_connected && found.iter().all(is_known));
        if self.mode == Mode::Once && is_closed {
            found.retain(is_known);
            self.is_closed = true;
        }
        let with_state = |contact| match self.index_of(&contact) {
            Some(index) => self.all[index].clone(),
            None => Entry::new(contact),
        };
        self.all = found.into_iter().map(with_state).collect();
    }

    /// Forgets what is known about each contact.
    pub(super) fn reset(&mut self) {
        self.all = self.all.drain(..).map(|entry| Entry::new(entry.contact)).collect();
        self.departed.clear();
        self.is_closed = false;
    }

    /// Updates which contacts are this node itself or one of its members, and schedules rechecks.
    pub(super) fn compare(&mut self, now: Instant, node: &NodeState<'_>) {
        let specs = node.members.iter().map(|member| &*member.spec);
        let members: OrderedMap<NodeId, &NodeSpec> =
            specs.clone().map(|spec| (spec.id(), spec)).collect();
        let addresses: OrderedMap<&Address, NodeId> =
            specs.flat_map(|spec| spec.addresses().iter().map(|at| (at, spec.id()))).collect();
        self.departed.retain(|id| !members.contains_key(id));
        let listed = self.count(|_| true);
        let mut unadvertised = Vec::new();
        for (index, entry) in self.all.iter_mut().enumerate() {
            let contact = &entry.contact;
            let is_local = is_advertised_by(contact, node.spec);
            let advertises =
                |id: &NodeId| members.get(id).is_some_and(|it| is_advertised_by(contact, it));
            let by_name =
                contact.name.as_ref().map(NodeName::id).filter(|id| members.contains_key(id));
            let by_address = || contact.addresses.iter().find_map(|at| addresses.get(at)).copied();
            // A member that is down may still advertise the address that another one has now.
            let advertiser =
                by_name.or_else(|| entry.node().filter(advertises)).or_else(by_address);
            entry.state = match (entry.state, advertiser) {
                _ if is_local => State::ThisNode,
                // Only `end_join` resolves a join in progress.
                (State::ThisNode | State::Joining { .. }, _) => entry.state,
                (_, Some(id)) => State::Node { id, seen: now },
                // A join revealed the ID, although no member has the contact's name or address.
                (State::Node { id, .. } | State::Left { id: Some(id) }, None)
                    if members.contains_key(&id) =>
                {
                    State::Node { id, seen: now }
                }
                (State::Node { seen, .. }, None)
                    if now >= seen + REJOIN_DELAY && self.mode != Mode::Once =>
                {
                    State::NEW
                }
                _ => entry.state,
            };
            let owner = match entry.state {
                State::ThisNode => Some(node.spec),
                _ => entry.node().and_then(|id| members.get(&id).copied()),
            };
            let lists_each_member =
                members.len() > 1 && listed[entry.family() as usize] >= members.len();
            // A balancer leads a node to itself for as long as it is the only one.
            let is_constant = members.len() > 1 && entry.repeats >= MAX_REPEATS;
            let is_presumed =
                |owner| (lists_each_member || is_constant) && has_host_name(&entry.contact, owner);
            if !is_local && advertiser.is_none() && owner.is_some_and(|owner| !is_presumed(owner)) {
                unadvertised.push(index);
            }
        }
        self.schedule_rechecks(now, &unadvertised);
    }

    /// `unadvertised` has the sorted indexes of the known contacts that no member advertises.
    fn schedule_rechecks(&mut self, now: Instant, unadvertised: &[usize]) {
        let delay = match self.mode {
            Mode::FullMesh => RECHECK_INTERVAL * unadvertised.len() as u32,
            Mode::OtherOverlay => REJOIN_DELAY,
            Mode::Once => return,
        };
        for (index, entry) in self.all.iter_mut().enumerate() {
            // An unadvertised contact may lead to any node, and so to one that has departed.
            let expires = self.departed.is_empty() && unadvertised.binary_search(&index).is_ok();
            let has_left = entry.left.is_some_and(|id| self.departed.contains(&id));
            entry.recheck = match entry.recheck {
                Recheck::Running => Recheck::Running,
                Recheck::Displaced if !has_left => Recheck::Displaced,
                Recheck::At(at) if expires => Recheck::At(at.min(now + delay)),
                _ if expires => Recheck::At(now + delay),
                _ => Recheck::No,
            };
        }
    }

    /// Returns the contact to join now and the join's deadline, if one is due. The scan starts after
    /// this node's own contact or, if that is not listed, at an index derived from the node ID.
    pub(super) fn begin_join(
        &mut self,
        now: Instant,
        node: &NodeState<'_>,
    ) -> Option<(Contact, Duration)> {
        if now < self.paused_until || self.all.is_empty() {
            return None;
        }
        let count = self.all.len();
        let local_index = self.all.iter().position(|it| is_advertised_by(&it.contact, node.spec));
        let by_id = (node.spec.id().as_u64() % count as u64) as usize;
        let first = local_index.map_or(by_id, |index| index + 1);
        let is_wanted = self.wanted();
        let is_due = |entry: &Entry| is_wanted(entry) && entry.due_at().is_some_and(|at| at <= now);
        let due = (first..count).chain(0..first).filter(|index| is_due(&self.all[*index]));
        // New contacts come first, so that those that keep failing cannot crowd them out.
        let index = due.min_by_key(|index| self.all[*index].failures().unwrap_or(u32::MAX))?;
        let interval = match node.is_connected {
            true => (JOIN_INTERVAL_PER_CONTACT * count as u32).max(MIN_JOIN_INTERVAL),
            false => JOIN_INTERVAL_ISOLATED,
        };
        self.paused_until = now + interval;
        let entry = &mut self.all[index];
        let failures = entry.failures();
        match failures {
            Some(failures) => entry.state = State::Joining { failures },
            None => entry.recheck = Recheck::Running,
        }
        let deadline = match self.mode {
            // As with any join, the dials back off within it, and it stays in the list of joins.
            // The deadline only drops an address that the name no longer has.
            Mode::Once => doubled(JOIN_DEADLINE, failures.unwrap_or(0)),
            Mode::FullMesh | Mode::OtherOverlay => JOIN_DEADLINE,
        };
        Some((entry.contact.clone(), deadline))
    }

    pub(super) fn end_join(&mut self, now: Instant, contact: &Contact, outcome: JoinOutcome) {
        let Some(index) = self.index_of(contact) else { return };
        let entry = &mut self.all[index];
        let is_recheck = core::mem::replace(&mut entry.recheck, Recheck::No) == Recheck::Running;
        entry.repeats = match (entry.state, outcome) {
            (State::Node { id, .. }, JoinOutcome::Joined(node)) if id == node => {
                entry.repeats.saturating_add(1)
            }
            (State::ThisNode, JoinOutcome::ThisNode) => entry.repeats.saturating_add(1),
            _ => 0,
        };
        entry.state = match (entry.state, outcome) {
            (State::Joining { .. }, JoinOutcome::Left) => State::Left { id: None },
            (State::Joining { failures }, JoinOutcome::Failed) => {
                let backoff = match self.mode {
                    Mode::Once => MIN_JOIN_INTERVAL,
                    Mode::FullMesh | Mode::OtherOverlay => doubled(MIN_JOIN_BACKOFF, failures),
                };
                State::Unknown { failures: failures.saturating_add(1), from: now + backoff }
            }
            (state, _) if !is_recheck && !matches!(state, State::Joining { .. }) => state,
            (_, JoinOutcome::Joined(id)) => State::Node { id, seen: now },
            (_, JoinOutcome::ThisNode) => State::ThisNode,
            (state, JoinOutcome::Failed | JoinOutcome::Left) => state,
        };
    }

    /// When the next join is due. `None` if no contact is waiting for one.
    pub(super) fn next_join_at(&self) -> Option<Instant> {
        let is_wanted = self.wanted();
        let due = self.all.iter().filter(|entry| is_wanted(entry)).filter_map(Entry::due_at);
        Some(due.min()?.max(self.paused_until))
    }

    /// Records that a node has left the cluster or was removed, so that it is not joined again.
    pub(super) fn on_left(&mut self, node: NodeId) {
        if self.departed.len() < MAX_FOUND {
            self.departed.insert(node);
        }
        for entry in self.all.iter_mut().filter(|entry| entry.node() == Some(node)) {
            entry.state = State::Left { id: Some(node) };
            entry.left = Some(node);
        }
    }

    /// Records that another node has answered a dial to this member.
    pub(super) fn on_displaced(&mut self, member: NodeId) {
        for entry in &mut self.all {
            if entry.node() == Some(member) && entry.recheck == Recheck::No {
                entry.recheck = Recheck::Displaced;
            }
        }
    }

    /// Whether no contact remains to be joined for the first time.
    pub(super) fn is_complete(&self) -> bool {
        let is_wanted = self.wanted();
        self.all.iter().all(|entry| entry.is_known() || !is_wanted(entry))
    }

    /// Summarizes the states of the contacts.
    pub(super) fn finding(&self) -> Finding {
        if !self.is_complete() {
            Finding::Strangers
        } else if self.all.iter().all(|entry| entry.state == State::ThisNode) {
            Finding::OnlyItself
        } else {
            Finding::Known
        }
    }

    /// Returns a filter for the contacts that may be joined. [`Mode::Once`] skips two kinds:
    ///
    /// - The only address of its family, because the join of the host name reaches it.
    /// - The addresses of one family once only the other has worked, because they stand for the
    ///   same nodes, which may not listen there.
    fn wanted(&self) -> impl Fn(&Entry) -> bool + use<> {
        let is_once = self.mode == Mode::Once;
        let listed = self.count(|_| true);
        let known = self.count(Entry::is_known);
        move |entry| {
            let family = entry.family() as usize;
            !is_once || (listed[family] > 1 && (known[family] > 0 || known == [0; 3]))
        }
    }

    /// Counts the matching contacts of each [`Family`].
    fn count(&self, matches: impl Fn(&Entry) -> bool) -> [usize; 3] {
        let mut counts = [0; 3];
        self.all.iter().filter(|it| matches(it)).for_each(|it| counts[it.family() as usize] += 1);
        counts
    }

    fn index_of(&self, contact: &Contact) -> Option<usize> {
        self.all.binary_search_by(|other| key(&other.contact).cmp(&key(contact))).ok()
    }
}

impl Entry {
    const fn new(contact: Contact) -> Self {
        Self { contact, state: State::NEW, recheck: Recheck::No, left: None, repeats: 0 }
    }

    /// The other node that this contact leads to, unless that has left.
    const fn node(&self) -> Option<NodeId> {
        match self.state {
            State::Node { id, .. } => Some(id),
            _ => None,
        }
    }

    /// How many joins have failed, or `None` for a known contact.
    const fn failures(&self) -> Option<u32> {
        match self.state {
            State::Unknown { failures, .. } | State::Joining { failures } => Some(failures),
            _ => None,
        }
    }

    const fn is_known(&self) -> bool {
        self.failures().is_none()
    }

    const fn due_at(&self) -> Option<Instant> {
        match (self.state, self.recheck) {
            (State::Joining { .. }, _) | (_, Recheck::Running) => None,
            (State::Unknown { from, .. }, _) | (_, Recheck::At(from)) => Some(from),
            (_, Recheck::Displaced) => Some(Instant::ZERO),
            (_, Recheck::No) => None,
        }
    }

    fn family(&self) -> Family {
        match self.contact.addresses.first().map(|address| &address.host) {
            Some(Host::Ip(IpAddr::V4(_))) => Family::Ipv4,
            Some(Host::Ip(IpAddr::V6(_))) => Family::Ipv6,
            Some(Host::Name(_)) | None => Family::Name,
        }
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

fn is_advertised_by(contact: &Contact, spec: &NodeSpec) -> bool {
    contact.addresses.iter().any(|address| spec.addresses().contains(address))
}

/// Whether a host name keeps the contact from being compared with the node's addresses.
fn has_host_name(contact: &Contact, spec: &NodeSpec) -> bool {
    contact.addresses.iter().chain(spec.addresses()).any(|it| matches!(it.host, Host::Name(_)))
}

/// Doubles `initial` for each failure, up to [`MAX_JOIN_BACKOFF`].
fn doubled(initial: Duration, failures: u32) -> Duration {
    // The exponent is capped so that the shift cannot overflow.
    (initial * (1 << failures.min(16))).min(MAX_JOIN_BACKOFF)
}
