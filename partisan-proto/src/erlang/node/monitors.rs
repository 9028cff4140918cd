//! This node's monitors on remote processes, and their cleanup when a connection is lost.

use alloc::vec::Vec;

use crate::erlang::channel::DEFAULT_CHANNEL;
use crate::erlang::interface::{Action, Answer, CommandError, MonitorId};
use crate::erlang::message::{self, MONITOR, gen_call};
use crate::erlang::reference::RemoteRef;
use crate::erlang::term::Term;
use crate::types::NodeName;

use super::Node;
use super::peers::Origin;
use super::watchers::Check;

/// The purpose of a monitor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Owner {
    /// The application asked for it.
    Application(MonitorId),
    /// It checks the liveness of the remote process that owns the inbound monitor with this ID.
    Watcher(u64),
}

impl Node {
    /// Records a monitor that `node` has confirmed.
    pub(super) fn add_monitor(&mut self, monitor: RemoteRef, owner: Owner, node: NodeName) {
        if let Owner::Watcher(number) = owner
            && !self.watchers.set_check(number, Check::Alive(monitor.clone()))
        {
            // The watcher's monitor was removed while this liveness check was in flight.
            return self.send_demonitor(&node, &monitor);
        }
        self.monitors.insert(monitor, (owner, node));
    }

    /// Handles the exit of a monitored process.
    pub(super) fn on_monitor_down(&mut self, owner: Owner, reason: Term) {
        match owner {
            Owner::Application(monitor) => self.actions.push(Action::Down { monitor, reason }),
            Owner::Watcher(number) => {
                self.counters.monitors_abandoned += 1;
                self.end_watcher(number, Term::atom("normal"));
            }
        }
    }

    pub(super) fn demonitor(&mut self, monitor: MonitorId) -> Result<Answer, CommandError> {
        let mut monitors = self.monitors.iter();
        let found = monitors.find(|(_, (owner, _))| *owner == Owner::Application(monitor));
        if let Some(reference) = found.map(|(reference, _)| reference.clone()) {
            self.drop_monitor(&reference);
        }
        Ok(Answer::Done)
    }

    /// Removes a monitor locally and on the remote node, if it still exists.
    pub(super) fn drop_monitor(&mut self, monitor: &RemoteRef) {
        if let Some((_, node)) = self.monitors.remove(monitor) {
            self.send_demonitor(&node, monitor);
        }
    }

    /// Asks a node to remove a monitor.
    pub(super) fn send_demonitor(&mut self, node: &NodeName, monitor: &RemoteRef) {
        let options = Term::list([Term::atom("flush")]);
        let request = Term::tuple([Term::atom("demonitor"), monitor.to_term(), options]);
        let number = self.next_id();
        let content = gen_call(&self.pid(number), self.demonitor_alias(number), request);
        let _ = self.send_to(node, message::name(MONITOR), content, Origin::Protocol);
    }

    /// Drops the monitors in both directions after a node's last inbound connection has closed.
    pub(super) fn drop_all_monitors(&mut self, node: &NodeName) {
        self.remove_watchers(node);
        self.drop_local_monitors(node);
    }

    /// Handles the loss of one of several inbound connections from an Erlang node.
    ///
    /// When a channel has no connection, Partisan 6 silently drops its monitors in both directions.
    /// This node cannot tell whether that happened, or whether a `DOWN` was lost. It therefore
    /// removes the affected monitors, and notifies the peer in case the peer has kept them.
    pub(super) fn on_channel_lost(&mut self, node: &NodeName, channel: &str) {
        self.end_watchers_on(node, channel);
        // All of this node's monitors and the replies to its requests use the default channel.
        if channel == DEFAULT_CHANNEL {
            for monitor in self.drop_local_monitors(node) {
                self.send_demonitor(node, &monitor);
            }
            self.fail_requests(node);
        }
    }

    /// Drops this node's monitors on `node` without notifying it. Returns their references.
    fn drop_local_monitors(&mut self, node: &NodeName) -> Vec<RemoteRef> {
        let on_node = self.monitors.iter().filter(|(_, (_, of))| of == node);
        let lost: Vec<RemoteRef> = on_node.map(|(monitor, _)| monitor.clone()).collect();
        for monitor in &lost {
            match self.monitors.remove(monitor) {
                Some((Owner::Watcher(number), _)) => {
                    self.watchers.set_check(number, Check::Due);
                }
                Some((owner, _)) => self.on_monitor_down(owner, Term::atom("noconnection")),
                None => {}
            }
        }
        lost
    }
}
