//! How the node serves the monitors of other nodes, and finds those whose watchers have ended.
//!
//! An Erlang process that ends sends no demonitor. So this node monitors the watcher of each monitor
//! that lasts longer than a call, and removes the monitor when its watcher ends.

use alloc::string::String;
use alloc::vec::Vec;

use crate::erlang::channel::DEFAULT_CHANNEL;
use crate::erlang::interface::ReplyTo;
use crate::erlang::message::{self, Generic, MONITOR, gen_cast};
use crate::erlang::notification::Notification;
use crate::erlang::reference::{RefKind, RemoteRef};
use crate::erlang::rpc::Form;
use crate::erlang::term::Term;
use crate::types::{Duration, NodeName};

use super::Node;
use super::peers::Origin;
use super::watchers::{Check, Watcher};

/// The age from which a monitor is checked. Calls end within this time, unless they ask for more.
const CHECK_AFTER: Duration = Duration::from_secs(5);
/// How many checks may wait for the answer of one node. A single process there answers them, and the
/// monitor requests of all calls.
const MAX_CHECKS: usize = 64;

impl Node {
    /// A message arrived for the process that serves monitors.
    pub(super) fn on_monitor_message(&mut self, from: Option<NodeName>, message: Term) {
        let unknown = match Generic::from_term(message, from.as_ref()) {
            Generic::Call { caller, tag, request } => {
                let reply_to = ReplyTo { caller, form: Form::Call(tag) };
                match request.as_tuple() {
                    Some([kind, target, options]) if kind.as_atom() == Some("monitor") => {
                        return self.on_monitor_request(reply_to, target, options);
                    }
                    Some([kind, monitor, _]) if kind.as_atom() == Some("demonitor") => {
                        return self.on_demonitor_request(reply_to, monitor);
                    }
                    _ => request,
                }
            }
            Generic::Cast(cast) => match cast.as_tuple() {
                // Partisan 6 sends it with each `DOWN`, for a table that this node does not have.
                Some([kind, _]) if kind.as_atom() == Some("gc_proc_mon_out") => return,
                _ if self.on_signal(from.clone(), &cast) => return,
                _ => gen_cast(cast),
            },
            Generic::Info(message) => message,
        };
        self.on_unknown(from, MONITOR, &unknown);
    }

    /// Each call of an Erlang node begins with such a request.
    fn on_monitor_request(&mut self, reply_to: ReplyTo, target: &Term, options: &Term) {
        let number = self.next_number();
        let process = RemoteRef::from_term(target).map(|target| target.kind);
        let is_alive = process.as_ref().is_some_and(|process| self.is_alive(process));
        let node = reply_to.node().clone();
        let watcher = Watcher {
            caller: reply_to.caller.clone(),
            process: process.unwrap_or_else(|| RefKind::Name(String::new())),
            target: target.clone(),
            channel: channel_in(options).into(),
            since: self.now,
            check: Check::Due,
        };
        let monitor = self.reference(number).to_term();
        self.answer(reply_to, Term::tuple([Term::atom("ok"), monitor]));
        if !is_alive {
            return self.tell_down(number, watcher, Term::atom("noproc"));
        }
        self.watchers.insert(number, watcher);
        if self.watchers.len() > self.config.max_monitors
            && let Some((node, surplus)) = self.watchers.surplus()
        {
            self.counters.monitors_evicted += 1;
            self.notify_once(Notification::TooManyMonitors(node));
            self.end_watcher(surplus, Term::atom("system_limit"));
        }
        self.check_watchers(&node);
    }

    fn on_demonitor_request(&mut self, reply_to: ReplyTo, monitor: &Term) {
        let number = RemoteRef::from_term(monitor).and_then(|it| self.number_of(&it.kind));
        if let Some(number) = number.filter(|it| self.watchers.is_from(*it, reply_to.node())) {
            self.take_watcher(number);
        }
        self.answer(reply_to, Term::tuple([Term::atom("ok"), true.into()]));
    }

    /// Removes a monitor, and that of this node on its watcher.
    fn take_watcher(&mut self, number: u64) -> Option<Watcher> {
        let watcher = self.watchers.take(number)?;
        if let Check::Alive(monitor) = &watcher.check {
            self.drop_monitor(monitor);
        }
        Some(watcher)
    }

    /// Ends a monitor and tells its node, which keeps an entry until then, even for a watcher that
    /// has ended.
    pub(super) fn end_watcher(&mut self, number: u64, reason: Term) {
        if let Some(watcher) = self.take_watcher(number) {
            self.tell_down(number, watcher, reason);
        }
    }

    /// Sends the end of a monitor in the form of Partisan 5, which Partisan 6 takes, too.
    fn tell_down(&mut self, number: u64, watcher: Watcher, reason: Term) {
        let monitor = self.reference(number).to_term();
        let down = [Term::atom("DOWN"), monitor, Term::atom("process"), watcher.target, reason];
        let down = gen_cast(Term::tuple(down));
        // Without a connection, the watcher learns that the node is down.
        let _ = self.send_to(&watcher.caller.node, message::name(MONITOR), down, Origin::Protocol);
    }

    /// Tells all watchers of a process that it ended.
    pub(super) fn on_process_end(&mut self, process: &RefKind, reason: &Term) {
        for number in self.watchers.on_process(process) {
            self.end_watcher(number, reason.clone());
        }
    }

    /// Ends the monitors of a node on a channel that lost a connection.
    pub(super) fn end_watchers_on(&mut self, node: &NodeName, channel: &str) {
        let bound = self.watchers.of_node(node).filter(|(_, watcher)| watcher.channel == channel);
        for number in bound.map(|(number, _)| number).collect::<Vec<_>>() {
            self.end_watcher(number, Term::atom("noconnection"));
        }
    }

    /// Forgets the monitors of a node that has no connection to this one, as the node itself does.
    pub(super) fn forget_watchers(&mut self, node: &NodeName) {
        for number in self.watchers.of_node(node).map(|(number, _)| number).collect::<Vec<_>>() {
            self.watchers.take(number);
        }
    }

    pub(super) fn check_all_watchers(&mut self) {
        for node in self.connected().cloned().collect::<Vec<_>>() {
            self.check_watchers(&node);
        }
    }

    /// Monitors the watchers of a node's old monitors, and of young ones too if there are many.
    ///
    /// Nodes of this library end all their monitors themselves, and their pids do not outlive the
    /// request. Erlang nodes serve no monitors in a HyParView cluster.
    pub(super) fn check_watchers(&mut self, node: &NodeName) {
        let serves = self.peers.get(node).is_some_and(|peer| peer.up && !peer.is_kin);
        if !serves || self.membership.is_partial() {
            return;
        }
        while self.watchers.count(node, &Check::Asked) < MAX_CHECKS
            && let Some((number, watcher)) = self.watchers.first_due(node)
            && (self.now.since(watcher.since) >= CHECK_AFTER
                || self.watchers.count(node, &Check::Due) > self.config.max_monitors / 4)
        {
            let caller = watcher.caller.clone();
            self.watchers.set_check(number, Check::Asked);
            self.monitor_watcher(number, &caller);
        }
    }
}

/// The channel in the options of a monitor request.
fn channel_in(options: &Term) -> &str {
    let named =
        options.as_list().unwrap_or_default().iter().find_map(|it| match it.as_tuple()? {
            [key, channel] if key.as_atom() == Some("channel") => channel.as_atom(),
            _ => None,
        });
    named.unwrap_or(DEFAULT_CHANNEL)
}
