//! Drives one [`Discovery`] per provider. Its joins go to the node as commands, and its lookups go
//! to the application as events.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;

use super::{Endpoint, EndpointEvent};
use crate::interface::{Answer, Contact, Event, Notification};
use crate::membership::discovery::{Discovery, JoinId, NodeState, Step};
use crate::node::Node;
use crate::node::readiness::DiscoveryId;
use crate::types::ordered::OrderedMap;
use crate::types::{CommandError, Duration, Instant, Ticket};

/// The running discoveries of an endpoint.
#[derive(Debug, Default)]
pub(super) struct Discoveries {
    running: OrderedMap<DiscoveryId, Discovery>,
    /// Join commands that the node has not replied to yet.
    joins: OrderedMap<Ticket, (DiscoveryId, JoinId)>,
}

impl Discoveries {
    pub(super) fn wake_at(&self) -> Option<Instant> {
        self.running.values().filter_map(Discovery::wake_at).min()
    }

    /// Passes the reply to a join on to its discovery. Returns `false` for any other reply.
    pub(super) fn on_reply(
        &mut self,
        now: Instant,
        ticket: Ticket,
        reply: &Result<Answer, CommandError>,
    ) -> bool {
        let Some((discovery, join)) = self.joins.remove(&ticket) else { return false };
        if let Some(discovery) = self.running.get_mut(&discovery) {
            discovery.on_reply(now, join, reply);
        }
        true
    }

    pub(super) fn on_notification(&mut self, notification: &Notification) {
        self.running.values_mut().for_each(|discovery| discovery.on_notification(notification));
    }
}

/// Discovery.
impl Endpoint {
    /// Starts joining the nodes that a provider lists, such as DNS or a file: see
    /// [`discovery`](crate::membership::discovery). Query the provider whenever you get
    /// [`EndpointEvent::LookUp`]. The discovery stops when the node leaves its cluster.
    pub fn discover(&mut self) -> DiscoveryId {
        let id = self.readiness.begin_discovery();
        let manager = &self.node.config().manager;
        let discovery = with_state(&self.node, |state| Discovery::new(manager, state));
        self.discoveries.running.insert(id, discovery);
        self.node.handle(self.now, Event::DiscoveryStarted, &mut self.out);
        self.run_to_completion();
        self.report_untried_contacts();
        id
    }

    /// Reports the result of an [`EndpointEvent::LookUp`]: either all contacts that the provider
    /// lists and the delay until the next lookup, or the reason why the lookup failed.
    pub fn on_lookup(
        &mut self,
        now: Instant,
        discovery: DiscoveryId,
        found: Result<(Vec<Contact>, Duration), String>,
    ) {
        self.set_time(now);
        let Some(discovery) = self.discoveries.running.get_mut(&discovery) else { return };
        match found {
            Ok((contacts, again)) => discovery.on_found(self.now, contacts, again),
            Err(reason) => discovery.on_failure(self.now, reason),
        }
    }

    /// Stops a discovery. The nodes that it has joined remain members.
    pub fn end_discovery(&mut self, discovery: DiscoveryId) {
        self.discoveries.running.remove(&discovery);
        self.readiness.end_discovery(discovery);
        self.report_untried_contacts();
    }

    /// Performs the steps that are due.
    pub(super) fn poll_discoveries(&mut self) {
        let mut steps = Vec::new();
        for (id, discovery) in &mut self.discoveries.running {
            if discovery.wake_at().is_some_and(|at| at <= self.now) {
                let due = with_state(&self.node, |state| discovery.poll(self.now, state));
                steps.extend(due.into_iter().map(|step| (*id, step)));
            }
        }

        for (discovery, step) in steps {
            match step {
                Step::LookUp { timeout } => {
                    self.events.push(EndpointEvent::LookUp { discovery, timeout });
                }
                Step::Join { id, command } => {
                    let ticket = self.ticket();
                    self.discoveries.joins.insert(ticket, (discovery, id));
                    let command = Box::new(command);
                    self.node.handle(self.now, Event::JoinSeed { ticket, command }, &mut self.out);
                    self.run_to_completion();
                }
                Step::Report(finding) => self.readiness.on_finding(discovery, finding),
                Step::End => {
                    self.readiness.on_discovery_ended(discovery);
                    self.end_discovery(discovery);
                }
            }
        }
        self.report_untried_contacts();
    }

    fn report_untried_contacts(&mut self) {
        if !self.node.has_joined() {
            let is_expecting =
                self.discoveries.running.values().any(Discovery::has_untried_contacts);
            self.node.handle(self.now, Event::ContactsExpected { is_expecting }, &mut self.out);
            self.run_to_completion();
        }
    }
}

fn with_state<R>(node: &Node, read: impl FnOnce(&NodeState<'_>) -> R) -> R {
    read(&NodeState {
        spec: node.spec(),
        incarnation: node.instance().incarnation,
        members: &node.members(),
        is_connected: node.routes().peers().next().is_some(),
    })
}
