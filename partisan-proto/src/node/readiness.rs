//! Readiness: whether a node has reached its cluster, and so can serve application traffic.
//!
//! An isolated node must not report itself as ready, because it would receive traffic and let a
//! rolling restart continue. The tradeoff is that a new cluster cannot bootstrap while its
//! discovery source, such as DNS, is failing.

use alloc::string::String;
use alloc::vec::Vec;

pub use crate::membership::discovery::Finding;

use super::{Node, NodeOptions};
use crate::connections::manager_check::PeerManagers;
use crate::interface::{LeaseStatus, Notification};
use crate::types::ordered::OrderedMap;
use crate::types::{CloseReason, Duration, Incarnation, Instant};

const DISCOVERY_ENDED: &str = "this node has no peers, and its discovery has ended because it left \
    its cluster or was removed; to rejoin, restart it or run `partisan ctl join ADDRESS`";

/// Decides whether a node is isolated, and whether it is ready.
///
/// A node *expects peers* while it has other members, is joining a contact, remembers a cluster or
/// runs a discovery that has not settled. Such a node becomes ready once it has had a session, or
/// once all its discoveries have returned only the node itself, so that a new cluster can
/// bootstrap. It then stays ready until it starts to shut down. A lookup that fails or hangs never
/// makes a node ready. A session stops counting if its peer turns out to run another manager.
///
/// The driver passes every notification to [`Readiness::on_notification`], and the result of every
/// lookup to [`Readiness::on_finding`].
#[derive(Clone, Debug)]
#[doc(alias = "health check")]
pub struct Readiness {
    has_met_peer: bool,
    is_stopping: bool,
    /// Whether, at some point, all discoveries returned only this node.
    is_bootstrap_node: bool,
    /// The local incarnation that lost a peer that had not left, or that started from a snapshot
    /// with other members. The member list alone cannot show this, because a partial view evicts
    /// unreachable members.
    lost_in: Option<Incarnation>,
    /// The latest finding of each running discovery, or `None` until its first lookup completes.
    discoveries: OrderedMap<DiscoveryId, Option<Finding>>,
    next_discovery: u64,
    /// Whether a leave or removal has ended a discovery, and none has begun since.
    has_discovery_ended: bool,
}

/// Identifies one of a node's discoveries: a source that is queried for the cluster's nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct DiscoveryId(u64);

/// Why a node is not ready.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum NotReady {
    /// The node expects peers, but has connected to none.
    Alone,
    /// The node is isolated, and all lookups of one discovery have failed. Contains the latest
    /// error.
    NotDiscovered(String),
    /// The node is a lease voter, and starts to vote only after this delay.
    NotVoting(Duration),
    /// The lease options may be wrong: [`LeaseStatus::OtherOptions`] or
    /// [`LeaseStatus::MissingVoters`].
    Leases(LeaseStatus),
    /// The node is shutting down.
    Stopping,
}

impl Readiness {
    /// The readiness of a node that starts with these options.
    #[must_use]
    pub fn new(options: &NodeOptions) -> Self {
        let me = options.me().instance;

        // A node whose snapshot lists another member starts as one that has lost a peer.
        let mut entries = options.snapshot.iter().flat_map(|snapshot| &snapshot.entries);
        let remembers = entries.any(|entry| entry.node != me.node && entry.presence.is_some());
        Self {
            has_met_peer: false,
            is_stopping: false,
            is_bootstrap_node: false,
            lost_in: remembers.then_some(me.incarnation),
            discoveries: OrderedMap::new(),
            next_discovery: 0,
            has_discovery_ended: false,
        }
    }

    /// Updates the state from one of the node's notifications.
    pub fn on_notification(&mut self, node: &Node, notification: &Notification) {
        match notification {
            Notification::NodeUp { .. } => (self.has_met_peer, self.lost_in) = (true, None),
            // A peer that has stopped or failed is still a member, unlike one that has left.
            Notification::NodeDown { reason, .. }
                if *reason == CloseReason::Stopped || !reason.is_on_purpose() =>
            {
                self.lost_in = Some(node.instance().incarnation);
            }
            _ => {}
        }
    }

    /// Records that the node has started a graceful shutdown.
    pub const fn on_stop(&mut self) {
        self.is_stopping = true;
    }

    /// Registers a discovery. Register all of them before the first one reports a finding.
    pub fn begin_discovery(&mut self) -> DiscoveryId {
        let id = DiscoveryId(self.next_discovery);
        self.next_discovery += 1;
        self.has_discovery_ended = false;
        self.discoveries.insert(id, None);
        id
    }

    /// Records the result of a lookup, or an update about the nodes that it returned.
    pub fn on_finding(&mut self, discovery: DiscoveryId, finding: Finding) {
        let Some(last) = self.discoveries.get_mut(&discovery) else {
            return;
        };
        // A failed lookup does not overwrite an earlier successful one.
        let has_answer = !matches!(last, None | Some(Finding::Failed(_)));
        if !(has_answer && matches!(finding, Finding::Failed(_))) {
            *last = Some(finding);
        }
        self.update_bootstrap_flag();
    }

    /// Unregisters a discovery, so that its findings no longer count.
    pub fn end_discovery(&mut self, discovery: DiscoveryId) {
        self.discoveries.remove(&discovery);
        self.update_bootstrap_flag();
    }

    /// Handles [`Step::End`](crate::driver::discovery::Step::End). Returns a warning to log, unless
    /// the node is stopping or another discovery has just given it.
    pub fn on_discovery_ended(&mut self, discovery: DiscoveryId) -> Option<&'static str> {
        self.end_discovery(discovery);
        let is_first = !core::mem::replace(&mut self.has_discovery_ended, true);
        (is_first && !self.is_stopping).then_some(DISCOVERY_ENDED)
    }

    /// What needs attention although it affects neither readiness nor health: sessions with a
    /// failing lane, and a discovery that has ended on a node without peers.
    #[must_use]
    pub fn concerns(&self, node: &Node) -> Vec<String> {
        let is_stranded = self.has_discovery_ended && node.routes().peers().next().is_none();
        let mut all = node.lane_concerns();
        all.extend(is_stranded.then(|| DISCOVERY_ENDED.into()));
        all
    }

    /// Whether the node is ready, at the time `now` of its clock.
    ///
    /// # Errors
    /// [`NotReady`].
    pub fn check_ready(&self, node: &Node, now: Instant) -> Result<(), NotReady> {
        if self.is_stopping {
            return Err(NotReady::Stopping);
        }

        let has_met_cluster = self.has_met_peer && can_trust_sessions(node);
        if !has_met_cluster && !self.is_bootstrap_node {
            self.check_company(node)?;
        }

        if let Some(status @ (LeaseStatus::OtherOptions(_) | LeaseStatus::MissingVoters(_))) =
            node.lease_status()
        {
            return Err(NotReady::Leases(status.clone()));
        }
        match node.votes_from() {
            Some(from) if from > now => Err(NotReady::NotVoting(from.since(now))),
            // The startup delay has passed, but the lease server has not yet reported whether
            // voters are missing.
            _ if matches!(node.lease_status(), Some(LeaseStatus::Waiting(_))) => {
                Err(NotReady::NotVoting(Duration::ZERO))
            }
            _ => Ok(()),
        }
    }

    /// Checks that the node is not isolated: it is connected to a peer now, or expects none.
    ///
    /// # Errors
    /// [`NotReady`] `Alone` or `NotDiscovered`.
    #[doc(alias = "check_not_isolated")]
    pub fn check_company(&self, node: &Node) -> Result<(), NotReady> {
        if node.routes().peers().next().is_some() && can_trust_sessions(node) {
            return Ok(());
        }
        let failure = self.discoveries.values().find_map(|finding| match finding {
            Some(Finding::Failed(reason)) => Some(reason.clone()),
            _ => None,
        });
        match failure {
            Some(reason) => Err(NotReady::NotDiscovered(reason)),
            None if self.expects_unlisted_peers(node) || node.members().len() > 1 => {
                Err(NotReady::Alone)
            }
            None => Ok(()),
        }
    }

    /// Whether anything other than the member list suggests that other nodes exist.
    fn expects_unlisted_peers(&self, node: &Node) -> bool {
        let is_settled = |finding| matches!(finding, &Some(Finding::OnlyItself | Finding::Known));
        let has_lost_peer = node.config().manager.has_partial_view()
            && self.lost_in == Some(node.instance().incarnation);
        // Discovery speaks through its findings: it also joins known contacts, to check them.
        let is_joining = node.joins().iter().any(|join| !join.is_discovered);
        has_lost_peer || !self.discoveries.values().all(is_settled) || is_joining
    }

    fn update_bootstrap_flag(&mut self) {
        let is_only_itself = |finding| matches!(finding, &Some(Finding::OnlyItself));
        self.is_bootstrap_node |=
            !self.discoveries.is_empty() && self.discoveries.values().all(is_only_itself);
    }
}

/// Whether the node's sessions count, which they do not if all its peers have run another manager.
/// The first session counts at once, because waiting for proof would delay every healthy start.
fn can_trust_sessions(node: &Node) -> bool {
    node.connections.peer_managers(node.now) != PeerManagers::Different
}

#[cfg(test)]
mod tests {
    use alloc::sync::Arc;

    use super::*;
    use crate::connections::tests::net::{address, spec};
    use crate::types::{Epoch, OpenError, Ticket};
    use crate::{Action, Command, Config, Contact, Event, Outbox};

    fn start() -> (Node, Readiness) {
        let config = Arc::new(Config::default());
        let spec = spec(0, &config);
        let incarnation = Incarnation(1);
        let options =
            NodeOptions { spec, incarnation, seed: [0; 32], snapshot: None, manager: None };
        let readiness = Readiness::new(&options);
        (Node::start(Instant::ZERO, options, config, &mut Outbox::default()).unwrap(), readiness)
    }

    fn failed() -> Finding {
        Finding::Failed("no answer".into())
    }

    /// Starts `discoveries` discoveries, and returns the readiness after each finding. A finding is
    /// paired with the index of its discovery.
    fn verdicts(discoveries: usize, findings: &[(usize, Finding)]) -> Vec<Result<(), NotReady>> {
        let (node, mut readiness) = start();
        let ids: Vec<_> = (0..discoveries).map(|_| readiness.begin_discovery()).collect();
        assert_eq!(readiness.check_ready(&node, Instant::ZERO), Err(NotReady::Alone));
        let verdict = |(at, finding): &(usize, Finding)| {
            readiness.on_finding(ids[*at], finding.clone());
            readiness.check_ready(&node, Instant::ZERO)
        };
        findings.iter().map(verdict).collect()
    }

    #[test]
    fn a_failed_lookup_never_makes_a_node_ready() {
        let not_discovered = Err(NotReady::NotDiscovered("no answer".into()));
        let found = verdicts(1, &[(0, failed()), (0, Finding::Strangers), (0, failed())]);
        assert_eq!(found, [not_discovered.clone(), Err(NotReady::Alone), Err(NotReady::Alone)]);
        let found = verdicts(2, &[(0, Finding::OnlyItself), (1, failed())]);
        assert_eq!(found, [Err(NotReady::Alone), not_discovered]);
    }

    #[test]
    fn a_node_that_finds_only_itself_is_ready_and_stays_so() {
        let found =
            verdicts(1, &[(0, Finding::OnlyItself), (0, failed()), (0, Finding::Strangers)]);
        assert_eq!(found, [Ok(()), Ok(()), Ok(())]);
        let found = verdicts(2, &[(0, Finding::OnlyItself), (1, Finding::OnlyItself)]);
        assert_eq!(found, [Err(NotReady::Alone), Ok(())]);
    }

    #[test]
    fn a_node_that_has_met_a_peer_is_ready_whatever_its_discovery_finds() {
        let (node, mut readiness) = start();
        let discovery = readiness.begin_discovery();
        readiness.on_finding(discovery, failed());

        let instance = node.instance();
        let spec = Arc::clone(node.spec());
        readiness.on_notification(&node, &Notification::NodeUp { instance, spec, epoch: Epoch(1) });
        assert_eq!(readiness.check_ready(&node, Instant::ZERO), Ok(()));
        assert!(readiness.check_company(&node).is_err(), "it has no session at present");

        readiness.end_discovery(discovery);
        assert_eq!(readiness.check_company(&node), Ok(()));
    }

    #[test]
    fn a_node_that_begins_to_stop_is_not_ready() {
        let (node, mut readiness) = start();
        assert_eq!(readiness.check_ready(&node, Instant::ZERO), Ok(()));
        readiness.on_stop();
        assert_eq!(readiness.check_ready(&node, Instant::ZERO), Err(NotReady::Stopping));
    }

    #[test]
    fn a_node_whose_join_fails_is_not_ready_and_names_the_contact() {
        let (mut node, readiness) = start();
        assert_eq!(readiness.check_ready(&node, Instant::ZERO), Ok(()));

        let command = Command::Join(Contact::at(address(1)));
        let mut out = Outbox::default();
        node.handle(Instant::ZERO, Event::Command { ticket: Ticket(1), command }, &mut out);
        let opened = out.actions.drain(..).find_map(|action| match action {
            Action::Open { connection, .. } => Some(connection),
            _ => None,
        });
        let failure = Event::OpenFailed { connection: opened.unwrap(), error: OpenError::System };
        node.handle(Instant::ZERO, failure, &mut out);

        assert_eq!(readiness.check_ready(&node, Instant::ZERO), Err(NotReady::Alone));
        let expected = alloc::format!("the contact at {} cannot be reached", address(1));
        let names_it = |action: &Action| match action {
            Action::Notify(note) => alloc::format!("{note}").starts_with(&expected),
            _ => false,
        };
        assert!(out.actions.iter().any(names_it), "{:?}", out.actions);
    }
}
