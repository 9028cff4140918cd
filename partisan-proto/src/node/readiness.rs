//! Whether a node has met its cluster, and so is ready for the traffic of its application.
//!
//! Ready means that the node has met its cluster, because a node that is ready and alone gets traffic
//! and lets a rolling restart go on. The price: a first cluster cannot start while its name server
//! fails.

use alloc::string::String;

pub use crate::membership::discovery::Finding;

use super::{Node, NodeOptions};
use crate::interface::{LeaseStatus, Notification};
use crate::types::ordered::OrderedMap;
use crate::types::{CloseReason, Duration, Incarnation, Instant};

/// Decides whether a node is alone, and whether it is ready.
///
/// A node *expects others* while it has other members, joins a contact, remembers a cluster or runs a
/// discovery that is not settled. Such a node is ready once it has had a session, or once all its
/// discoveries have named only the node itself, so that a first cluster can start. It then stays
/// ready until it begins to stop. A lookup that fails or does not end never makes a node ready.
///
/// The driver passes every notification to [`Readiness::on_notification`], and the result of every
/// lookup to [`Readiness::on_finding`].
#[derive(Clone, Debug)]
#[doc(alias = "health check")]
pub struct Readiness {
    has_met_peer: bool,
    is_stopping: bool,
    /// Whether all discoveries have named only this node, at one time.
    is_founder: bool,
    /// The incarnation that lost a peer without a leave, or that remembers others from before its
    /// start. A partial view forgets unreachable members, so the members alone do not tell.
    lost_in: Option<Incarnation>,
    /// The running discoveries. `None` until the first lookup has ended.
    discoveries: OrderedMap<DiscoveryId, Option<Finding>>,
    next_discovery: u64,
}

/// Identifies one discovery of a node: one source that is asked for the nodes of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct DiscoveryId(u64);

/// Why a node is not ready.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum NotReady {
    /// The node expects others, and has met none.
    Alone,
    /// The node is alone, and a discovery has only failed so far, last for this reason.
    NotDiscovered(String),
    /// The node is a voter of leases, and votes only after this time.
    NotVoting(Duration),
    /// The lease options may be wrong: [`LeaseStatus::OtherOptions`] or [`LeaseStatus::MissingVoters`].
    Leases(LeaseStatus),
    /// The node has begun to stop.
    Stopping,
}

impl Readiness {
    /// The readiness of a node that starts with these options.
    #[must_use]
    pub fn new(options: &NodeOptions) -> Self {
        let me = options.me().instance;
        let mut entries = options.snapshot.iter().flat_map(|snapshot| &snapshot.entries);
        let remembers = entries.any(|entry| entry.node != me.node && entry.presence.is_some());
        Self {
            has_met_peer: false,
            is_stopping: false,
            is_founder: false,
            lost_in: remembers.then_some(me.incarnation),
            discoveries: OrderedMap::new(),
            next_discovery: 0,
        }
    }

    /// Takes in a notification of the node.
    pub fn on_notification(&mut self, node: &Node, notification: &Notification) {
        match notification {
            Notification::NodeUp { .. } => (self.has_met_peer, self.lost_in) = (true, None),
            Notification::NodeDown { reason, .. }
                if *reason == CloseReason::Stopped || !reason.is_on_purpose() =>
            {
                self.lost_in = Some(node.instance().incarnation);
            }
            _ => {}
        }
    }

    /// The node begins its orderly stop.
    pub const fn on_stop(&mut self) {
        self.is_stopping = true;
    }

    /// A discovery begins. Begin all discoveries before the first one reports a finding.
    pub fn begin_discovery(&mut self) -> DiscoveryId {
        let id = DiscoveryId(self.next_discovery);
        self.next_discovery += 1;
        self.discoveries.insert(id, None);
        id
    }

    /// A lookup has ended, or the node has learned more about the nodes that it names.
    pub fn on_finding(&mut self, discovery: DiscoveryId, finding: Finding) {
        let Some(last) = self.discoveries.get_mut(&discovery) else {
            return;
        };
        let has_answer = !matches!(last, None | Some(Finding::Failed(_)));
        if !(has_answer && matches!(finding, Finding::Failed(_))) {
            *last = Some(finding);
        }
        self.check_founder();
    }

    /// A discovery has ended. Its findings count no longer.
    pub fn end_discovery(&mut self, discovery: DiscoveryId) {
        self.discoveries.remove(&discovery);
        self.check_founder();
    }

    /// Whether the node is ready, at the time `now` of its clock.
    ///
    /// # Errors
    /// [`NotReady`].
    pub fn check_ready(&self, node: &Node, now: Instant) -> Result<(), NotReady> {
        if self.is_stopping {
            return Err(NotReady::Stopping);
        }
        if !self.has_met_peer && !self.is_founder {
            self.check_company(node)?;
        }
        if let Some(status @ (LeaseStatus::OtherOptions(_) | LeaseStatus::MissingVoters(_))) =
            node.lease_status()
        {
            return Err(NotReady::Leases(status.clone()));
        }
        match node.votes_from() {
            Some(from) if from > now => Err(NotReady::NotVoting(from.since(now))),
            // The wait is over, but the lease server has yet to say whether voters are missing.
            _ if matches!(node.lease_status(), Some(LeaseStatus::Waiting(_))) => {
                Err(NotReady::NotVoting(Duration::ZERO))
            }
            _ => Ok(()),
        }
    }

    /// Whether the node is connected to a peer at present, or expects none.
    ///
    /// # Errors
    /// [`NotReady`] `Alone` or `NotDiscovered`.
    pub fn check_company(&self, node: &Node) -> Result<(), NotReady> {
        if node.routes().peers().next().is_some() {
            return Ok(());
        }
        let failure = self.discoveries.values().find_map(|finding| match finding {
            Some(Finding::Failed(reason)) => Some(reason.clone()),
            _ => None,
        });
        match failure {
            Some(reason) => Err(NotReady::NotDiscovered(reason)),
            None if self.has_leads(node) || node.members().len() > 1 => Err(NotReady::Alone),
            None => Ok(()),
        }
    }

    /// Whether the node has never had a session, and looks for a cluster whose members it does not
    /// list.
    #[must_use]
    pub fn is_seeking(&self, node: &Node) -> bool {
        !self.has_met_peer && self.has_leads(node)
    }

    /// Whether anything but the list of members says that other nodes may exist.
    fn has_leads(&self, node: &Node) -> bool {
        let is_settled = |finding| matches!(finding, &Some(Finding::OnlyItself | Finding::Known));
        let has_lost_company = node.config().manager.has_partial_view()
            && self.lost_in == Some(node.instance().incarnation);
        has_lost_company || !self.discoveries.values().all(is_settled) || !node.joins().is_empty()
    }

    fn check_founder(&mut self) {
        let is_only_itself = |finding| matches!(finding, &Some(Finding::OnlyItself));
        self.is_founder |=
            !self.discoveries.is_empty() && self.discoveries.values().all(is_only_itself);
    }
}

#[cfg(test)]
mod tests {
    use alloc::sync::Arc;
    use alloc::vec::Vec;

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

    /// The verdict after each of these findings, each of one of two discoveries.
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
        assert!(readiness.is_seeking(&node));
        let instance = node.instance();
        let spec = Arc::clone(node.spec());
        readiness.on_notification(&node, &Notification::NodeUp { instance, spec, epoch: Epoch(1) });
        assert_eq!(readiness.check_ready(&node, Instant::ZERO), Ok(()));
        assert!(!readiness.is_seeking(&node));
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
