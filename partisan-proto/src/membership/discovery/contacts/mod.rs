//! Tracks the contacts that a provider has returned, and schedules the joins to them.

mod entry;
mod ring;

use alloc::vec::Vec;

use self::entry::{Entry, Recheck, State};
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
pub(super) const MAX_JOIN_BACKOFF: Duration = Duration::from_secs(300);
/// The maximum backoff in a ring for an isolated node, and for the `join` setting.
const MAX_URGENT_BACKOFF: Duration = Duration::from_secs(20);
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
    node: NodeId,
    mode: Mode,
    source: Source,
    /// Sorted by [`key`].
    all: Vec<Entry>,
    /// The nodes that have left or were removed, and have not returned. At most [`MAX_FOUND`].
    departed: OrderedSet<NodeId>,
    /// The index of the contact to try first.
    first: usize,
    /// Whether this node had a session at the last comparison.
    is_connected: bool,
    /// When the last join began, and the interval that follows it outside a ring.
    last_join: Option<(Instant, Duration)>,
    /// Whether lookups no longer add contacts.
    is_closed: bool,
}

/// Which contacts are joined, and how soon a known one is joined again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    FullMesh,
    /// Only up to the successor in the [`ring`] of contacts.
    Ring,
    OtherOverlay,
}

/// Where the contacts come from. Only those of a provider are joined more than once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Source {
    Provider,
    /// See [`Discovery::of_list`](super::Discovery::of_list).
    List,
    /// See [`Discovery::once`](super::Discovery::once).
    Name,
}

/// The outcome of a join to one contact.
#[derive(Clone, Copy, Debug)]
pub(super) enum JoinOutcome {
    Joined(NodeId),
    ThisNode,
    /// The contact says that it has left its cluster.
    Left,
    /// The contact runs, but has declined for now.
    Busy,
    Failed,
}

impl Contacts {
    pub(super) fn new(node: NodeId, mode: Mode, source: Source) -> Self {
        Self {
            node,
            mode,
            source,
            all: Vec::new(),
            departed: OrderedSet::new(),
            first: 0,
            is_connected: false,
            last_join: None,
            is_closed: false,
        }
    }

    /// Replaces the contacts with the [`usable`] ones of a new lookup, keeping known states.
    ///
    /// [`Source::Name`] takes no new contacts after a connected node's lookup has returned none. The
    /// name may later stand for another cluster, while a dead address keeps the discovery running.
    pub(super) fn replace(&mut self, mut found: Vec<Contact>, is_connected: bool) {
        let is_known = |contact: &Contact| self.index_of(contact).is_some();
        let is_closed = self.is_closed || (is_connected && found.iter().all(is_known));
        if self.source == Source::Name && is_closed {
            found.retain(is_known);
            self.is_closed = true;
        }

        let with_state = |contact| match self.index_of(&contact) {
            Some(index) => self.all[index].clone(),
            None => Entry::new(contact),
        };
        let all = found.into_iter().map(with_state).collect();
        let before = core::mem::replace(&mut self.all, all);

        // Keep the place in the ring until the next comparison.
        let first = before.get(self.first).map(|entry| key(&entry.contact));
        self.first = self.all.partition_point(|entry| Some(key(&entry.contact)) < first);
    }

    /// Forgets what is known about each contact.
    pub(super) fn reset(&mut self) {
        self.all = self.all.drain(..).map(|entry| Entry::new(entry.contact)).collect();
        self.departed.clear();
        self.is_closed = false;
    }

    /// Updates which contacts are this node itself or one of its members, and schedules rechecks.
    pub(super) fn compare(
        &mut self,
        now: Instant,
        node: &NodeState<'_>,
        has_discovery: impl Fn(NodeId) -> bool,
    ) {
        let specs = node.members.iter().map(|member| &*member.spec);
        let members: OrderedMap<NodeId, &NodeSpec> =
            specs.clone().map(|spec| (spec.id(), spec)).collect();
        let addresses: OrderedMap<&Address, NodeId> =
            specs.flat_map(|spec| spec.addresses().iter().map(|at| (at, spec.id()))).collect();

        self.departed.retain(|id| !members.contains_key(id));
        self.is_connected = node.is_connected;
        self.first = self.find_first(node.spec);

        let listed = self.count(|_| true);
        let mut unadvertised = Vec::new();
        for (index, entry) in self.all.iter_mut().enumerate() {
            let contact = &entry.contact;
            let is_local = is_advertised_by(contact, node.spec);
            let advertises =
                |id: &NodeId| members.get(id).is_some_and(|spec| is_advertised_by(contact, spec));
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
                    if now >= seen + REJOIN_DELAY && self.source == Source::Provider =>
                {
                    State::NEW
                }
                _ => entry.state,
            };
            entry.was_known |= entry.is_known();
            entry.is_member = entry.node().is_some_and(|id| members.contains_key(&id));
            entry.is_gone &= entry.node().is_some();
            entry.has_discovery = entry.node().is_none_or(&has_discovery);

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

        if self.source != Source::Provider {
            return;
        }
        if self.mode == Mode::Ring && self.is_connected {
            self.forget_former_members();
        }
        self.schedule_rechecks(now, &unadvertised);
    }

    /// Joins begin after this node's own contact, if that is listed.
    fn find_first(&self, spec: &NodeSpec) -> usize {
        match self.all.iter().position(|entry| is_advertised_by(&entry.contact, spec)) {
            Some(own) => own + 1,
            None if self.mode == Mode::Ring => self.rendezvous(),
            None => self.index_by_id(),
        }
    }

    fn index_by_id(&self) -> usize {
        (self.node.as_u64() % self.all.len().max(1) as u64) as usize
    }

    /// `unadvertised` has the sorted indexes of the known contacts that no member advertises.
    fn schedule_rechecks(&mut self, now: Instant, unadvertised: &[usize]) {
        let delay = match self.mode {
            Mode::FullMesh => RECHECK_INTERVAL * unadvertised.len() as u32,
            Mode::Ring | Mode::OtherOverlay => REJOIN_DELAY,
        };

        for (index, entry) in self.all.iter_mut().enumerate() {
            let next = if entry.state == (State::Left { id: None }) {
                Some(now + MAX_JOIN_BACKOFF)
            } else {
                // An unadvertised contact may lead to any node, and so to one that has departed.
                let is_unadvertised = unadvertised.binary_search(&index).is_ok();
                (is_unadvertised && self.departed.is_empty()).then_some(now + delay)
            };

            let has_left = entry.left.is_some_and(|id| self.departed.contains(&id));
            entry.recheck = match (entry.recheck, next) {
                (Recheck::Running, _) => Recheck::Running,
                (Recheck::Displaced, _) if !has_left => Recheck::Displaced,
                (Recheck::At(at), Some(next)) => Recheck::At(at.min(next)),
                (_, next) => next.map_or(Recheck::No, Recheck::At),
            };
        }
    }

    /// Returns the contact to join now and the join's deadline, if one is due.
    pub(super) fn begin_join(
        &mut self,
        now: Instant,
        is_fresh: bool,
    ) -> Option<(Contact, Duration)> {
        let due = self.pending(is_fresh).filter(|(_, at)| *at <= now).map(|(index, _)| index);
        // New contacts come first, so that those that keep failing cannot crowd them out.
        let index = due.min_by_key(|index| self.all[*index].failures().unwrap_or(u32::MAX))?;

        let interval = match self.is_connected {
            true => (JOIN_INTERVAL_PER_CONTACT * self.all.len() as u32).max(MIN_JOIN_INTERVAL),
            false => JOIN_INTERVAL_ISOLATED,
        };
        self.last_join = Some((now, interval));

        let entry = &mut self.all[index];
        let failures = entry.failures();
        match failures {
            Some(failures) => entry.state = State::Joining { failures },
            None => entry.recheck = Recheck::Running,
        }

        let deadline = match self.source == Source::Name && self.mode != Mode::Ring {
            // As with any join, the dials back off within it, and it stays in the list of joins.
            // The deadline only drops an address that the name no longer has.
            true => doubled(JOIN_DEADLINE, failures.unwrap_or(0)),
            false => JOIN_DEADLINE,
        };
        Some((entry.contact.clone(), deadline))
    }

    /// Updates a contact with the outcome of its join or recheck.
    pub(super) fn end_join(&mut self, now: Instant, contact: &Contact, outcome: JoinOutcome) {
        let Some(index) = self.index_of(contact) else { return };
        let retry = self.retry(now, self.all[index].failures().unwrap_or(0), outcome);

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
            (State::Joining { .. }, JoinOutcome::Failed | JoinOutcome::Busy) => retry,
            // Neither a join nor a recheck is waiting for this outcome.
            (state, _) if !is_recheck && !matches!(state, State::Joining { .. }) => state,
            (_, JoinOutcome::Joined(id)) => State::Node { id, seen: now },
            (_, JoinOutcome::ThisNode) => State::ThisNode,
            (state, JoinOutcome::Failed | JoinOutcome::Busy | JoinOutcome::Left) => state,
        };
    }

    /// The state of a contact whose join has not succeeded, after `failures` earlier failures.
    fn retry(&self, now: Instant, failures: u32, outcome: JoinOutcome) -> State {
        let backoff = doubled(MIN_JOIN_BACKOFF, failures);
        let backoff = match (self.mode, outcome) {
            (Mode::Ring, JoinOutcome::Busy) => {
                return State::Unknown { failures: 0, from: now + self.busy_delay(now) };
            }
            (Mode::Ring, _) if self.source != Source::Provider || !self.is_connected => {
                backoff.min(MAX_URGENT_BACKOFF)
            }
            _ if self.source == Source::Name => MIN_JOIN_INTERVAL,
            _ => backoff,
        };
        State::Unknown { failures: failures.saturating_add(1), from: now + backoff }
    }

    /// When the next join is due, with or without a fresh lookup. `None` if none is waiting.
    pub(super) fn next_join_at(&self, is_fresh: bool) -> Option<Instant> {
        self.pending(is_fresh).map(|(_, at)| at).min()
    }

    /// The index of each contact that waits for a join, and when that join may begin.
    ///
    /// The address of a node that is gone may belong to another cluster by now. So only a fresh
    /// lookup justifies a second join of a contact, or the search for a new successor.
    fn pending(&self, is_fresh: bool) -> impl Iterator<Item = (usize, Instant)> {
        let paused_until = self.last_join.map_or(Instant::ZERO, |(at, interval)| match self.mode {
            Mode::Ring => at + self.walk_interval(),
            Mode::FullMesh | Mode::OtherOverlay => at + interval,
        });
        let wanted = self.wanted();
        let has_lost_successor = wanted.iter().any(|index| self.all[*index].is_gone);
        wanted.into_iter().filter_map(move |index| {
            let entry = &self.all[index];
            let is_justified = is_fresh || !(entry.was_known || has_lost_successor);
            is_justified.then_some((index, entry.due_at()?.max(paused_until)))
        })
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

    /// Records that another node has answered a dial to this member. Returns whether that is news.
    pub(super) fn on_displaced(&mut self, member: NodeId) -> bool {
        let mut is_news = false;
        for entry in &mut self.all {
            if entry.node() == Some(member) && entry.recheck == Recheck::No {
                entry.recheck = Recheck::Displaced;
                is_news = true;
            }
        }
        is_news
    }

    /// Whether [`Source::Name`] has no work left: lookups add nothing, and the wanted contacts are known.
    pub(super) fn is_finished(&self) -> bool {
        self.is_closed && self.is_complete()
    }

    /// Whether no contact remains to be joined for the first time.
    fn is_complete(&self) -> bool {
        self.wanted().into_iter().all(|index| self.all[index].is_known())
    }

    /// Whether a contact waits for its first join.
    pub(super) fn has_untried(&self) -> bool {
        let mut states = self.wanted().into_iter().map(|index| self.all[index].state);
        states.any(|state| matches!(state, State::Unknown { failures: 0, .. }))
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

    /// The indexes of the contacts that may be joined, in their order. [`Source::Name`] skips two kinds:
    ///
    /// - The only address of its family, because the join of the host name reaches it.
    /// - The addresses of one family once only the other has worked, because they stand for the
    ///   same nodes, which may not listen there.
    fn wanted(&self) -> Vec<usize> {
        let count = self.all.len();
        let mut walk: Vec<usize> = (0..count).map(|step| (self.first + step) % count).collect();
        if self.source == Source::Name {
            let listed = self.count(|_| true);
            let known = self.count(Entry::is_known);
            walk.retain(|index| {
                let family = self.all[*index].family() as usize;
                // Keep families with several addresses, if that family has worked or none has yet.
                listed[family] > 1 && (known[family] > 0 || known == [0; 3])
            });
        }

        if self.mode == Mode::Ring {
            self.truncate_at_successor(&mut walk);
            if let Some(shortcut) = self.shortcut() {
                walk.insert(0, shortcut);
            }
        }
        walk
    }

    /// Counts the matching contacts of each [`Family`](entry::Family).
    fn count(&self, matches: impl Fn(&Entry) -> bool) -> [usize; 3] {
        let mut counts = [0; 3];
        self.all.iter().filter(|it| matches(it)).for_each(|it| counts[it.family() as usize] += 1);
        counts
    }

    fn index_of(&self, contact: &Contact) -> Option<usize> {
        self.all.binary_search_by(|other| key(&other.contact).cmp(&key(contact))).ok()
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
