//! The monitors of this node on processes of others, and their end with a connection.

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
    /// It watches the process that has the monitor with this number on this node.
    Watcher(u64),
}

impl Node {
    /// A node has begun a monitor for this one.
    pub(super) fn keep_monitor(&mut self, monitor: RemoteRef, owner: Owner, node: NodeName) {
        if let Owner::Watcher(number) = owner
            && !self.watchers.set_check(number, Check::Alive(monitor.clone()))
        {
            return self.end_monitor(&node, &monitor);
        }
        self.monitors.insert(monitor, (owner, node));
    }

    /// A monitored process has ended.
    pub(super) fn on_monitor_end(&mut self, owner: Owner, reason: Term) {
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

    /// Ends a monitor here and on the other node, unless it has ended.
    pub(super) fn drop_monitor(&mut self, monitor: &RemoteRef) {
        if let Some((_, node)) = self.monitors.remove(monitor) {
            self.end_monitor(&node, monitor);
        }
    }

    /// Tells a node that a monitor is over.
    pub(super) fn end_monitor(&mut self, node: &NodeName, monitor: &RemoteRef) {
        let options = Term::list([Term::atom("flush")]);
        let request = Term::tuple([Term::atom("demonitor"), monitor.to_term(), options]);
        let number = self.next_number();
        let content = gen_call(&self.pid(number), self.demonitor_alias(number), request);
        let _ = self.send_to(node, message::name(MONITOR), content, Origin::Protocol);
    }

    /// A node has no connection to this one any longer, so it forgets all monitors between the two.
    pub(super) fn forget_monitors(&mut self, node: &NodeName) {
        self.forget_watchers(node);
        self.lose_monitors(node);
    }

    /// An Erlang node lost one of several connections to this one.
    ///
    /// Partisan 6 forgets the monitors of a channel that has no connection, in both directions and
    /// without a word. This node cannot know whether there was such a moment, or whether the end of a
    /// process was lost. So it ends these monitors, and says so, for a node that has kept them.
    pub(super) fn on_channel_lost(&mut self, node: &NodeName, channel: &str) {
        self.end_watchers_on(node, channel);
        // All monitors of this node and the answers to its requests use that channel.
        if channel == DEFAULT_CHANNEL {
            for monitor in self.lose_monitors(node) {
                self.end_monitor(node, &monitor);
            }
            self.fail_requests(node);
        }
    }

    /// Ends the monitors on processes of a node, here only. Returns their references.
    fn lose_monitors(&mut self, node: &NodeName) -> Vec<RemoteRef> {
        let on_node = self.monitors.iter().filter(|(_, (_, of))| of == node);
        let lost: Vec<RemoteRef> = on_node.map(|(monitor, _)| monitor.clone()).collect();
        for monitor in &lost {
            match self.monitors.remove(monitor) {
                Some((Owner::Watcher(number), _)) => {
                    self.watchers.set_check(number, Check::Due);
                }
                Some((owner, _)) => self.on_monitor_end(owner, Term::atom("noconnection")),
                None => {}
            }
        }
        lost
    }
}
