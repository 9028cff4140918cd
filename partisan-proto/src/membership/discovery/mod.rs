//! Discovery: when to ask a provider for the nodes of the cluster, and which of them to join.
//!
//! A provider is any source of contacts, such as DNS or a file. One [`Discovery`] stands beside the
//! node for each provider. It does no I/O: its driver looks up contacts and passes commands to the
//! node. The driver has four duties:
//!
//! - call [`Discovery::poll`] when [`Discovery::wake_at`] has come, and perform the [`Step`]s;
//! - end each lookup with [`Discovery::on_found`] or [`Discovery::on_failure`];
//! - pass the reply to each join to [`Discovery::on_reply`];
//! - pass every notification of the node to [`Discovery::on_notification`].
//!
//! # Discovery only joins
//!
//! It joins each contact that is neither this node nor a member. It never removes a member, because
//! an answer of DNS may lack live nodes. Each join gives up after a while ([`Command::TryJoin`]),
//! because a found address may be gone.
//!
//! Each node begins with the contact after its own. Nodes that start together therefore form one
//! ring of joins, so one cluster, and no node is joined by all. The price: if members advertise
//! other addresses than the provider names, each node dials each found address once.
//!
//! Discovery ends when the node leaves its cluster or is removed from it.

mod contacts;
#[cfg(test)]
mod tests;

use alloc::string::String;
use alloc::vec::Vec;

use self::contacts::{Contacts, JoinOutcome};
use crate::config::ManagerConfig;
use crate::interface::{Answer, Command, Contact, Notification};
use crate::types::{
    CommandError, Duration, Incarnation, Instant, JoinError, Member, NodeSpec, Refusal,
};

/// The greatest number of addresses in one answer of a provider. Further ones are ignored.
pub const MAX_FOUND: usize = 1000;
/// The greatest number of joins that one discovery has in progress.
pub const MAX_JOINS: usize = 16;

/// How long a provider may take for an answer.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(30);
/// The shortest pause between two lookups.
const LOOKUP_PAUSE_MIN: Duration = Duration::from_secs(1);
/// The longest pause between two lookups.
const LOOKUP_PAUSE_MAX: Duration = Duration::from_secs(3600);
/// The longest pause after a failed lookup.
const LOOKUP_RETRY_MAX: Duration = Duration::from_secs(60);
/// How long the node tries to join one contact.
const JOIN_DEADLINE: Duration = Duration::from_secs(10);
/// How long to wait for the reply to a join. A manager of the application may never reply.
const REPLY_TIMEOUT: Duration = JOIN_DEADLINE.saturating_mul(2);
/// The longest time between two comparisons of the contacts with the members.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// What a discovery reads of its node.
#[derive(Clone, Copy, Debug)]
pub struct NodeState<'a> {
    /// The description of the node.
    pub spec: &'a NodeSpec,
    /// Its present incarnation.
    pub incarnation: Incarnation,
    /// Its members.
    pub members: &'a [Member],
    /// Whether it has a session with at least one peer.
    pub is_connected: bool,
}

/// What the driver of a [`Discovery`] must do.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Step {
    /// Ask the provider. No other lookup begins until this one has ended.
    LookUp {
        /// After this time, cancel the lookup and call [`Discovery::on_failure`].
        timeout: Duration,
    },
    /// Give a command to the node.
    Join {
        /// Identifies the reply for [`Discovery::on_reply`].
        id: JoinId,
        /// The command.
        command: Command,
    },
    /// Pass a new finding to [`Readiness::on_finding`](crate::driver::readiness::Readiness::on_finding).
    /// A failure is reported once, until another failure or an answer follows.
    Report(Finding),
    /// The node has left its cluster or was removed. This is the last step.
    End,
}

/// Identifies one [`Step::Join`] of a discovery.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct JoinId(u64);

/// What a discovery has found.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Finding {
    /// The lookup failed, for this reason. It does not replace the result of an earlier lookup that
    /// succeeded.
    Failed(String),
    /// The lookup names no node but this one.
    OnlyItself,
    /// The lookup names a node that this node has not met.
    Strangers,
    /// The lookup names other nodes, and each of them is or was a member.
    Known,
}

/// The policy of discovery for one provider: see the [module](self).
#[derive(Clone, Debug)]
pub struct Discovery {
    /// The last answer of the provider. `None` before the first one.
    contacts: Option<Contacts>,
    /// When the next lookup begins. `None` during a lookup.
    lookup_at: Option<Instant>,
    /// The pause after the next failed lookup.
    lookup_retry: Duration,
    /// Why the last lookup failed, if it did.
    failure: Option<String>,
    is_failure_reported: bool,
    /// The last finding about the contacts that was reported.
    reported: Option<Finding>,
    joins: Vec<Join>,
    next_join: u64,
    /// When to compare the contacts with the members again.
    check_at: Instant,
    /// Whether a lost member has left the cluster. In a partial view it may only have made room.
    sees_all_members: bool,
    incarnation: Incarnation,
    stage: Stage,
}

/// A join in progress.
#[derive(Clone, Debug)]
struct Join {
    id: JoinId,
    contact: Contact,
    gives_up_at: Instant,
    command: JoinCommand,
}

/// A manager of the application may not support `TryJoin`. It then gets `SyncJoin`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum JoinCommand {
    TrySent,
    SyncDue,
    SyncSent,
}

/// The node's relation to its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// The node has had no session yet.
    Seeking,
    Joined,
    /// The node has left. [`Step::End`] is due.
    Left,
    Ended,
}

impl Discovery {
    /// A discovery for a node with this manager. Its first lookup is due at once.
    #[must_use]
    pub fn new(manager: &ManagerConfig, node: &NodeState<'_>) -> Self {
        Self {
            contacts: None,
            lookup_at: Some(Instant::ZERO),
            lookup_retry: LOOKUP_PAUSE_MIN,
            failure: None,
            is_failure_reported: false,
            reported: None,
            joins: Vec::new(),
            next_join: 0,
            check_at: Instant::ZERO,
            sees_all_members: manager.is_full_mesh() || matches!(manager, ManagerConfig::Static(_)),
            incarnation: node.incarnation,
            stage: if node.is_connected { Stage::Joined } else { Stage::Seeking },
        }
    }

    /// When to call [`Discovery::poll`]. Each other call may change it. `None` after [`Step::End`].
    #[must_use]
    pub fn wake_at(&self) -> Option<Instant> {
        let replies = self.joins.iter().map(|join| join.gives_up_at);
        let first = replies.chain(self.lookup_at).fold(self.check_at, Instant::min);
        (self.stage != Stage::Ended).then_some(first)
    }

    /// Compares the contacts with the members, and returns the steps that are due.
    pub fn poll(&mut self, now: Instant, node: &NodeState<'_>) -> Vec<Step> {
        let mut steps = Vec::new();
        self.on_incarnation(node.incarnation);
        match self.stage {
            Stage::Seeking | Stage::Joined => {}
            Stage::Left => {
                self.stage = Stage::Ended;
                self.joins.clear();
                return alloc::vec![Step::End];
            }
            Stage::Ended => return steps,
        }
        if self.lookup_at.take_if(|at| *at <= now).is_some() {
            steps.push(Step::LookUp { timeout: LOOKUP_TIMEOUT });
        }
        self.check_at = now + CHECK_INTERVAL;
        self.continue_joins(now, &mut steps);
        self.begin_join(now, node, &mut steps);
        self.report(&mut steps);
        steps
    }

    /// The provider has named all nodes that it knows, and wants the next lookup after `again`.
    ///
    /// [`Duration::MAX`] says that the answer never changes. Only such an answer may be empty, as on
    /// the first node of a cluster. Any other answer without an address that can be dialed is a
    /// failure, because the provider may just be late.
    pub fn on_found(&mut self, now: Instant, contacts: Vec<Contact>, again: Duration) {
        let is_first_node = contacts.is_empty() && again == Duration::MAX;
        let contacts = contacts::usable(contacts);
        if contacts.is_empty() && !is_first_node {
            return self.on_failure(now, "no address was found".into());
        }
        self.contacts.get_or_insert_default().replace(contacts);
        self.failure = None;
        self.lookup_at = Some(now + again.clamp(LOOKUP_PAUSE_MIN, LOOKUP_PAUSE_MAX));
        self.lookup_retry = LOOKUP_PAUSE_MIN;
        self.check_at = now;
    }

    /// The lookup has failed. The last answer stays in use, and each further failure doubles the
    /// pause before the next lookup, up to a minute.
    pub fn on_failure(&mut self, now: Instant, reason: String) {
        self.lookup_at = Some(now + self.lookup_retry);
        self.lookup_retry = (self.lookup_retry * 2).min(LOOKUP_RETRY_MAX);
        if self.failure.as_ref() != Some(&reason) {
            (self.failure, self.is_failure_reported) = (Some(reason), false);
            self.check_at = now;
        }
    }

    /// Whether the last lookup has failed.
    #[must_use]
    pub const fn has_failed(&self) -> bool {
        self.failure.is_some()
    }

    /// The node has replied to the command of a [`Step::Join`]. A late reply is ignored.
    pub fn on_reply(&mut self, now: Instant, id: JoinId, reply: &Result<Answer, CommandError>) {
        let Some(index) = self.joins.iter().position(|join| join.id == id) else { return };
        self.check_at = now;
        let join = &mut self.joins[index];
        let outcome = match reply {
            Ok(Answer::Joined(node)) => JoinOutcome::Joined(*node),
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
            _ => JoinOutcome::Failed,
        };
        self.end_join(now, index, outcome);
    }

    /// Whether the discovery still waits for the reply to this join.
    #[must_use]
    pub fn is_joining(&self, id: JoinId) -> bool {
        self.joins.iter().any(|join| join.id == id)
    }

    /// Takes in a notification of the node.
    pub fn on_notification(&mut self, notification: &Notification) {
        match notification {
            Notification::NodeUp { .. } if self.stage == Stage::Seeking => {
                self.stage = Stage::Joined;
            }
            Notification::MemberLeft { node } if self.sees_all_members => {
                self.contacts.iter_mut().for_each(|contacts| contacts.on_left(*node));
            }
            Notification::Removed { incarnation } => self.on_incarnation(*incarnation),
            _ => {}
        }
    }

    /// A node takes a new incarnation when it leaves or is removed. A node that returns and learns
    /// that it was removed while it was away has not joined yet, so its discovery goes on.
    fn on_incarnation(&mut self, incarnation: Incarnation) {
        if incarnation > self.incarnation {
            self.incarnation = incarnation;
            if self.stage == Stage::Joined {
                (self.stage, self.check_at) = (Stage::Left, Instant::ZERO);
            }
        }
    }

    /// Repeats the joins whose command was not supported, and gives up those without a reply.
    fn continue_joins(&mut self, now: Instant, steps: &mut Vec<Step>) {
        for join in self.joins.iter_mut().filter(|join| join.command == JoinCommand::SyncDue) {
            (join.command, join.gives_up_at) = (JoinCommand::SyncSent, now + REPLY_TIMEOUT);
            let command =
                Command::SyncJoin { contact: join.contact.clone(), deadline: JOIN_DEADLINE };
            steps.push(Step::Join { id: join.id, command });
        }
        while let Some(index) = self.joins.iter().position(|join| join.gives_up_at <= now) {
            self.end_join(now, index, JoinOutcome::Failed);
        }
    }

    fn begin_join(&mut self, now: Instant, node: &NodeState<'_>, steps: &mut Vec<Step>) {
        let Some(contacts) = &mut self.contacts else { return };
        contacts.compare(now, node);
        if self.joins.len() < MAX_JOINS
            && let Some(contact) = contacts.begin_join(now, node)
        {
            let id = JoinId(self.next_join);
            self.next_join += 1;
            let command = Command::TryJoin { contact: contact.clone(), deadline: JOIN_DEADLINE };
            steps.push(Step::Join { id, command });
            let gives_up_at = now + REPLY_TIMEOUT;
            self.joins.push(Join { id, contact, gives_up_at, command: JoinCommand::TrySent });
        }
        if let Some(at) = contacts.next_join_at().filter(|_| self.joins.len() < MAX_JOINS) {
            self.check_at = self.check_at.min(at);
        }
    }

    fn end_join(&mut self, now: Instant, index: usize, outcome: JoinOutcome) {
        let join = self.joins.remove(index);
        if let Some(contacts) = &mut self.contacts {
            contacts.end_join(now, &join.contact, outcome);
        }
    }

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
