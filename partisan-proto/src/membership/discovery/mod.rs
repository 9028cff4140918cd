//! Node discovery: when to query a provider for the cluster's nodes, and which of them to join.
//!
//! A provider is any source of contacts, such as DNS or a file. The driver runs one [`Discovery`]
//! per provider alongside the node. A `Discovery` does no I/O, so the driver must:
//!
//! - pass [`Event::DiscoveryStarted`](crate::Event::DiscoveryStarted) when it creates one;
//! - call [`Discovery::poll`] at the time given by [`Discovery::wake_at`], and perform the returned
//!   [`Step`]s;
//! - pass [`Discovery::has_untried_contacts`] to the node, until that has joined;
//! - complete each lookup with [`Discovery::on_found`] or [`Discovery::on_failure`];
//! - pass the reply to each join command to [`Discovery::on_reply`];
//! - pass every notification from the node to [`Discovery::on_notification`].
//!
//! # Discovery only joins
//!
//! Discovery joins each contact that is neither this node nor a member. It never removes a member,
//! because a DNS response may omit live nodes. Each join has a deadline ([`Command::TryJoin`]),
//! because a discovered address may be stale.
//!
//! All nodes sort the contacts in the same order, and each starts with the one after its own. The
//! joins of nodes that start together therefore form a ring, which yields a single cluster without
//! a hot spot. If members advertise different addresses than the provider returns, each node has to
//! dial each discovered address once to learn who is there.
//!
//! Under HyParView and SCAMP, a node joins the contacts in that ring only up to its *successor*: the
//! first one that it reaches and that runs a discovery too. Any node counts as running one
//! for the first 2 s, because it may be about to begin.
//! A node joins again when its successor changes or fails. It also rejoins each of these contacts that
//! has not been a member for an hour, which merges a split overlay.
//!
//! Discovery stops when the node leaves its cluster, or is removed from it while it runs. A node
//! that was removed while it was down starts over.
//!
//! # Rechecks
//!
//! An address that has led to a known node may lead to an unknown one next time. In a full mesh,
//! discovery therefore joins a contact again in two cases:
//!
//! - No member advertises the contact, as with a load balancer. A node rechecks one such contact
//!   every 10 s on average. Under other managers, it rechecks each of them once an hour.
//! - A dial to the member that advertises it has reached another node.
//!
//! A host name cannot be compared with an IP address. Such a contact counts as the member's own if
//! the provider lists as many contacts as there are members, or once twelve rechecks in a row have
//! reached that member.
//!
//! A contact is not rechecked while it might lead to a member that has left or was removed. One that
//! itself says that it has left is rechecked every five minutes, because it may have restarted.
//!
//! Each recheck follows a fresh lookup, because the address may have passed to another cluster.
//!
//! # Rate limits and failed lookups
//!
//! A full mesh tries about ten contacts per second in all. A silent contact is retried with a
//! backoff of 5 s to 5 min. At most 1,000 addresses per lookup are used.
//!
//! After a failed lookup, the node keeps the last good result for its first joins.
//!
//! The tokio driver reports an empty DNS answer or a malformed line of a file once. Unless `resolvers`
//! is set, it rereads `/etc/hosts` and the system's resolver configuration for each lookup.

mod contacts;
#[cfg(test)]
mod tests;

use alloc::string::String;
use alloc::vec::Vec;

use self::contacts::{Contacts, JoinOutcome, Mode, Source};
use crate::config::ManagerConfig;
use crate::interface::{Answer, Command, Contact, DialError, Notification};
use crate::types::ordered::OrderedSet;
use crate::types::{
    CloseReason, CommandError, Duration, Incarnation, Instant, JoinError, Member, NodeId, NodeSpec,
    Refusal,
};

/// The maximum number of addresses used from one lookup. Any others are ignored.
pub const MAX_FOUND: usize = 1000;
/// The maximum number of concurrent joins per [`Discovery`].
pub const MAX_JOINS: usize = 16;

/// A `join` list of up to so many contacts is joined as a whole under every manager.
const MAX_DIRECT_JOINS: usize = 8;
/// How long a provider may take to respond.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(30);
/// The minimum interval between lookups, and the initial backoff after a failed one.
const MIN_LOOKUP_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum interval between lookups.
const MAX_LOOKUP_INTERVAL: Duration = Duration::from_secs(3600);
/// The maximum backoff after a failed lookup.
const MAX_LOOKUP_BACKOFF: Duration = Duration::from_secs(60);
/// How long to wait for a join's reply after its deadline, because a custom manager might never
/// reply.
const REPLY_GRACE: Duration = Duration::from_secs(10);
/// How long a new discovery assumes that its peers are about to begin one too. A program may start
/// all its nodes first.
const START_GRACE: Duration = Duration::from_secs(2);
/// The maximum interval between comparisons of the contacts with the members.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// The node's state, as an input to [`Discovery`].
#[derive(Clone, Copy, Debug)]
pub struct NodeState<'a> {
    /// The node's name, addresses and other advertised properties.
    pub spec: &'a NodeSpec,
    /// The node's current incarnation.
    pub incarnation: Incarnation,
    /// The members that the node's manager reports.
    pub members: &'a [Member],
    /// Whether it has a session with at least one peer.
    pub is_connected: bool,
}

/// What the driver of a [`Discovery`] must do.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Step {
    /// Query the provider. No other lookup starts until this one has completed.
    LookUp {
        /// After this time, cancel the lookup and call [`Discovery::on_failure`].
        timeout: Duration,
    },
    /// Submit a join command to the node, with [`Event::JoinSeed`](crate::Event::JoinSeed).
    Join {
        /// Identifies the reply for [`Discovery::on_reply`].
        id: JoinId,
        /// The command.
        command: Command,
    },
    /// Pass a changed discovery status to [`Readiness::on_finding`]. Repeated failures with the
    /// same reason are reported only once.
    ///
    /// [`Readiness::on_finding`]: crate::driver::readiness::Readiness::on_finding
    Report(Finding),
    /// The node has left its cluster or was removed, or a [`Discovery::once`] is complete. This is
    /// the last step.
    End,
}

/// Identifies one [`Step::Join`] of a discovery.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct JoinId(u64);

/// The status of discovery: what the lookups say about the cluster.
#[doc(alias = "discovery status")]
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Finding {
    /// The lookup failed, for this reason. It does not replace the result of an earlier lookup that
    /// succeeded.
    Failed(String),
    /// The lookup returned no node other than this one.
    OnlyItself,
    /// The lookup returned a node that this node has not yet joined or seen as a member.
    #[doc(alias = "unknown nodes")]
    Strangers,
    /// The lookup returned other nodes, each of which is or was a member.
    Known,
}

/// The discovery state machine for one provider. See the [module documentation](self).
#[derive(Clone, Debug)]
pub struct Discovery {
    /// The result of the last successful lookup. `None` before the first one.
    contacts: Option<Contacts>,
    /// When the next lookup begins. `None` during a lookup.
    lookup_at: Option<Instant>,
    /// When the last lookup succeeded.
    found_at: Instant,
    /// Until when its result is fresh, or `None` if it is static.
    fresh_until: Option<Instant>,
    /// The backoff to apply if the next lookup fails.
    lookup_backoff: Duration,
    /// Why the last lookup failed, if it did.
    failure: Option<String>,
    is_failure_reported: bool,
    /// The last status that was reported, other than a failure.
    reported: Option<Finding>,
    joins: Vec<Join>,
    next_join: u64,
    /// When to compare the contacts with the members again.
    check_at: Instant,
    /// Whether `MemberLeft` means that the node has left the cluster. With a partial view, it may
    /// only have been evicted from the view.
    sees_all_members: bool,
    /// The nodes that said in their last session that they run no discovery. At most twice
    /// [`MAX_FOUND`].
    without_discovery: OrderedSet<NodeId>,
    /// When the [`START_GRACE`] ends. `None` before the first comparison.
    grace_ends_at: Option<Instant>,
    mode: Mode,
    source: Source,
    node: NodeId,
    incarnation: Incarnation,
    stage: Stage,
}

/// A join in progress.
#[derive(Clone, Debug)]
struct Join {
    id: JoinId,
    contact: Contact,
    deadline: Duration,
    reply_deadline: Instant,
    command: JoinCommand,
}

/// The state of a join's command. If a custom manager rejects `TryJoin`, `SyncJoin` is sent next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum JoinCommand {
    TrySent,
    SyncDue,
    SyncSent,
}

/// The life cycle of a discovery, which follows that of the node's membership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// The node has had no session yet, or only as a member that had already been removed.
    Seeking,
    Joined,
    /// [`Step::End`] is due.
    Ending,
    Ended,
}

impl Discovery {
    /// Creates the discovery for a node that uses `manager`. The first lookup is due immediately.
    #[must_use]
    pub fn new(manager: &ManagerConfig, node: &NodeState<'_>) -> Self {
        let mode = match manager {
            _ if manager.is_full_mesh() => Mode::FullMesh,
            _ if manager.joins_only_successor() => Mode::Ring,
            _ => Mode::OtherOverlay,
        };

        Self {
            contacts: None,
            lookup_at: Some(Instant::ZERO),
            found_at: Instant::ZERO,
            fresh_until: None,
            lookup_backoff: MIN_LOOKUP_INTERVAL,
            failure: None,
            is_failure_reported: false,
            reported: None,
            joins: Vec::new(),
            next_join: 0,
            check_at: Instant::ZERO,
            sees_all_members: manager.is_full_mesh() || matches!(manager, ManagerConfig::Static(_)),
            without_discovery: OrderedSet::new(),
            grace_ends_at: None,
            mode,
            source: Source::Provider,
            node: node.spec.id(),
            incarnation: node.incarnation,
            stage: if node.is_connected { Stage::Joined } else { Stage::Seeking },
        }
    }

    /// Creates a discovery that joins a contact only until it first succeeds or is a member.
    /// It ends when the node is connected and a lookup returns no other contacts.
    ///
    /// This complements the [`Command::Join`] of a host name that stands for several nodes. That
    /// command joins whichever node answers, so nodes that start together could form separate
    /// clusters. The join also reports failures and determines readiness, so ignore
    /// [`Step::Report`].
    #[must_use]
    pub fn once(manager: &ManagerConfig, node: &NodeState<'_>) -> Self {
        Self { source: Source::Name, ..Self::new(manager, node) }
    }

    /// Creates a discovery for a list of seeds, which may be out of date. It joins each contact at
    /// most once. Under HyParView and SCAMP, it goes on to the next contact if its successor fails.
    #[must_use]
    pub fn of_list(manager: &ManagerConfig, node: &NodeState<'_>) -> Self {
        Self { source: Source::List, ..Self::new(manager, node) }
    }

    /// Whether a list of so many seeds should go to [`Discovery::of_list`], instead of a
    /// [`Command::Join`] for each. Many joins would make HyParView churn, and SCAMP a full mesh.
    #[must_use]
    pub fn is_needed_for(manager: &ManagerConfig, contacts: usize) -> bool {
        manager.joins_only_successor() && contacts > MAX_DIRECT_JOINS
    }

    /// When to call [`Discovery::poll`] next, or `None` after [`Step::End`]. Read it again after
    /// any other call.
    #[must_use]
    pub fn wake_at(&self) -> Option<Instant> {
        let replies = self.joins.iter().map(|join| join.reply_deadline);
        let first = replies.chain(self.lookup_at).fold(self.check_at, Instant::min);
        (self.stage != Stage::Ended).then_some(first)
    }

    /// Compares the contacts with the members, and returns the steps that are due.
    pub fn poll(&mut self, now: Instant, node: &NodeState<'_>) -> Vec<Step> {
        let mut steps = Vec::new();
        self.on_incarnation(node.incarnation);
        match self.stage {
            Stage::Seeking | Stage::Joined => {}
            Stage::Ending => {
                self.stage = Stage::Ended;
                self.joins.clear();
                return alloc::vec![Step::End];
            }
            Stage::Ended => return steps,
        }

        self.check_at = now + CHECK_INTERVAL;
        self.continue_joins(now, &mut steps);
        self.begin_join(now, node, &mut steps);
        if self.lookup_at.take_if(|at| *at <= now).is_some() {
            steps.push(Step::LookUp { timeout: LOOKUP_TIMEOUT });
        }
        self.report(&mut steps);
        steps
    }

    /// Completes a lookup with all contacts that the provider knows. The next lookup is due after
    /// `again`, clamped to between a second and an hour.
    ///
    /// [`Duration::MAX`] means that the result is static. Only a static result may be empty, as on
    /// the first node of a cluster. Any other result without a dialable address counts as a
    /// failure, because the provider may be lagging behind.
    pub fn on_found(&mut self, now: Instant, contacts: Vec<Contact>, again: Duration) {
        let is_first_node = contacts.is_empty() && again == Duration::MAX;
        let contacts = contacts::usable(contacts);
        if contacts.is_empty() && !is_first_node {
            return self.on_failure(now, "no address was found".into());
        }

        let new = || Contacts::new(self.node, self.mode, self.source);
        let known = self.contacts.get_or_insert_with(new);
        known.replace(contacts, self.stage == Stage::Joined);
        if self.stage == Stage::Joined && known.is_finished() {
            self.end();
        }

        self.found_at = now;
        self.fresh_until = (again != Duration::MAX).then_some(now + MIN_LOOKUP_INTERVAL);
        self.failure = None;
        self.lookup_at = Some(now + again.clamp(MIN_LOOKUP_INTERVAL, MAX_LOOKUP_INTERVAL));
        self.lookup_backoff = MIN_LOOKUP_INTERVAL;
        self.check_at = now;
    }

    /// Completes a lookup with a failure. The last successful result stays in use, and lookups are
    /// retried with exponential backoff of up to a minute.
    pub fn on_failure(&mut self, now: Instant, reason: String) {
        self.lookup_at = Some(now + self.lookup_backoff);
        self.lookup_backoff = (self.lookup_backoff * 2).min(MAX_LOOKUP_BACKOFF);
        if self.failure.as_ref() != Some(&reason) {
            self.failure = Some(reason);
            self.is_failure_reported = false;
            self.check_at = now;
        }
    }

    /// Whether the first lookup is pending, or has returned a contact whose first join has not begun. Pass
    /// that in [`Event::ContactsExpected`](crate::Event::ContactsExpected), after the steps of each poll.
    #[must_use]
    pub fn has_untried_contacts(&self) -> bool {
        matches!(self.stage, Stage::Seeking | Stage::Joined)
            && self.contacts.as_ref().map_or_else(|| !self.has_failed(), Contacts::has_untried)
    }

    /// Whether the last lookup has failed.
    #[must_use]
    pub const fn has_failed(&self) -> bool {
        self.failure.is_some()
    }

    /// Handles the node's reply to the command of a [`Step::Join`]. A late reply is ignored.
    pub fn on_reply(&mut self, now: Instant, id: JoinId, reply: &Result<Answer, CommandError>) {
        let Some(index) = self.joins.iter().position(|join| join.id == id) else { return };
        self.check_at = now;

        let join = &mut self.joins[index];
        let outcome = match reply {
            Ok(Answer::Joined(node)) => JoinOutcome::Joined(*node),
            // A custom manager may lack `TryJoin`. The next poll sends `SyncJoin` instead.
            Err(CommandError::NotSupported(_)) if join.command == JoinCommand::TrySent => {
                join.command = JoinCommand::SyncDue;
                return;
            }
            Err(
                CommandError::SelfJoin
                | CommandError::JoinTimeout {
                    last: Some(JoinError::Refused(Refusal::SelfConnection)),
                },
            ) => JoinOutcome::ThisNode,
            Err(CommandError::JoinTimeout {
                last: Some(JoinError::Refused(Refusal::NotMember(_))),
            }) => JoinOutcome::Left,
            Err(CommandError::Join(JoinError::Refused(Refusal::NotWanted))) => JoinOutcome::Busy,
            _ => JoinOutcome::Failed,
        };

        self.end_join(now, index, outcome);
    }

    /// Whether the discovery still waits for the reply to this join.
    #[must_use]
    pub fn is_joining(&self, id: JoinId) -> bool {
        self.joins.iter().any(|join| join.id == id)
    }

    /// Handles a notification from the node. Pass those that come with a new incarnation before
    /// [`Discovery::poll`] sees that incarnation.
    pub fn on_notification(&mut self, notification: &Notification) {
        if self.mode == Mode::Ring {
            self.track_successor(notification);
        }

        match notification {
            Notification::NodeUp { .. } if self.stage == Stage::Seeking => {
                self.stage = Stage::Joined;
            }
            Notification::MemberLeft { node } if self.sees_all_members => {
                self.contacts.iter_mut().for_each(|contacts| contacts.on_left(*node));
            }
            Notification::DialFailed {
                node: Some(node),
                error: DialError::Closed(CloseReason::Refused(Refusal::UnexpectedPeer)),
                ..
            } if self.mode == Mode::FullMesh && self.source != Source::Name => {
                self.on_displaced(*node)
            }
            // Either node may have left. The next poll sees whether it was this one.
            Notification::NodeDown { reason: CloseReason::Left, .. } => {
                self.check_at = Instant::ZERO
            }
            // The application has canceled the join that this discovery complements.
            Notification::JoinEnded { result: Err(_) } if self.source == Source::Name => self.end(),
            Notification::RemovedWhileDown if self.stage == Stage::Joined => {
                self.stage = Stage::Seeking;
            }
            Notification::Removed { incarnation } => {
                self.on_incarnation(*incarnation);
                // The removal has reported all members as having left, so start over.
                self.contacts.iter_mut().for_each(Contacts::reset);
                self.joins.clear();
                self.check_at = Instant::ZERO;
            }
            _ => {}
        }
    }

    /// Notes which nodes cannot be the successor. One that a view has merely evicted still can.
    fn track_successor(&mut self, notification: &Notification) {
        let (node, is_gone) = match notification {
            Notification::NodeUp { instance, .. } => {
                self.without_discovery.remove(&instance.node);
                (instance.node, false)
            }
            Notification::PeerDiscovery { node, has_discovery: true } => {
                self.without_discovery.remove(node);
                return;
            }
            Notification::PeerDiscovery { node, .. } => return self.on_without_discovery(*node),
            Notification::NodeDown { reason: CloseReason::NotWanted, .. } => return,
            Notification::NodeDown { instance, .. } => (instance.node, true),
            Notification::DialFailed { node: Some(node), failures: 2.., .. } => (*node, true),
            _ => return,
        };
        // The next regular poll acts on it, so that a brief outage seldom causes a join.
        self.contacts.iter_mut().for_each(|contacts| contacts.set_gone(node, is_gone));
    }

    /// Notes any such peer, because only the next lookup or join may reveal that it is a contact.
    fn on_without_discovery(&mut self, node: NodeId) {
        if self.without_discovery.len() >= 2 * MAX_FOUND {
            let listed: OrderedSet<NodeId> =
                self.contacts.iter().flat_map(Contacts::nodes).collect();
            self.without_discovery.retain(|node| listed.contains(node));
        }
        self.without_discovery.insert(node);
        self.check_at = Instant::ZERO;
    }

    /// Handles another node's answer at a member's address, which outdates the last lookup.
    fn on_displaced(&mut self, member: NodeId) {
        if self.contacts.as_mut().is_some_and(|contacts| contacts.on_displaced(member)) {
            self.fresh_until = self.fresh_until.and(Some(Instant::ZERO));
            self.check_at = Instant::ZERO;
        }
    }

    /// Stops discovery on a new incarnation, which means that the node has left or was removed.
    /// Discovery continues if the node is still seeking: it was then removed while it was down, and
    /// still has to join.
    fn on_incarnation(&mut self, incarnation: Incarnation) {
        if incarnation > self.incarnation {
            self.incarnation = incarnation;
            if self.stage == Stage::Joined {
                self.end();
            }
        }
    }

    fn end(&mut self) {
        if self.stage != Stage::Ended {
            self.stage = Stage::Ending;
            self.check_at = Instant::ZERO;
        }
    }

    /// Resends unsupported `TryJoin` commands as `SyncJoin`, and fails joins that have timed out.
    fn continue_joins(&mut self, now: Instant, steps: &mut Vec<Step>) {
        for join in self.joins.iter_mut().filter(|join| join.command == JoinCommand::SyncDue) {
            join.command = JoinCommand::SyncSent;
            join.reply_deadline = now + join.deadline + REPLY_GRACE;
            let command =
                Command::SyncJoin { contact: join.contact.clone(), deadline: join.deadline };
            steps.push(Step::Join { id: join.id, command });
        }

        while let Some(index) = self.joins.iter().position(|join| join.reply_deadline <= now) {
            self.end_join(now, index, JoinOutcome::Failed);
        }
    }

    fn begin_join(&mut self, now: Instant, node: &NodeState<'_>, steps: &mut Vec<Step>) {
        let Some(contacts) = &mut self.contacts else { return };
        let grace_ends_at = *self.grace_ends_at.get_or_insert(now + START_GRACE);
        if now < grace_ends_at && !self.without_discovery.is_empty() {
            self.check_at = self.check_at.min(grace_ends_at);
        }
        contacts
            .compare(now, node, |id| now < grace_ends_at || !self.without_discovery.contains(&id));

        let is_fresh = self.fresh_until.is_none_or(|until| now < until);
        if self.joins.len() < MAX_JOINS
            && let Some((contact, deadline)) = contacts.begin_join(now, is_fresh)
        {
            let id = JoinId(self.next_join);
            self.next_join += 1;
            let command = Command::TryJoin { contact: contact.clone(), deadline };
            steps.push(Step::Join { id, command });
            let reply_deadline = now + deadline + REPLY_GRACE;
            self.joins.push(Join {
                id,
                contact,
                deadline,
                reply_deadline,
                command: JoinCommand::TrySent,
            });
        }
        if self.joins.len() == MAX_JOINS {
            return;
        }

        // Wake up for the next join. If one is due and needs a fresh lookup, bring that forward.
        let with_fresh_lookup = true;
        let Some(due) = contacts.next_join_at(with_fresh_lookup) else { return };
        if due > now {
            self.check_at = self.check_at.min(due);
            return;
        }

        if self.failure.is_none()
            && let Some(lookup_at) = &mut self.lookup_at
        {
            *lookup_at = self.found_at + MIN_LOOKUP_INTERVAL;
        }
        if let Some(due) = contacts.next_join_at(is_fresh) {
            self.check_at = self.check_at.min(due);
        }
    }

    fn end_join(&mut self, now: Instant, index: usize, outcome: JoinOutcome) {
        let join = self.joins.remove(index);
        if let Some(contacts) = &mut self.contacts {
            contacts.end_join(now, &join.contact, outcome);
        }
    }

    /// Reports the finding if it has changed, and a lookup failure that is not reported yet.
    fn report(&mut self, steps: &mut Vec<Step>) {
        let finding = self.contacts.as_ref().map(Contacts::finding);
        if finding != self.reported {
            self.reported.clone_from(&finding);
            steps.extend(finding.map(Step::Report));
        }

        if !core::mem::replace(&mut self.is_failure_reported, true) {
            steps.extend(self.failure.clone().map(Finding::Failed).map(Step::Report));
        }
    }
}
