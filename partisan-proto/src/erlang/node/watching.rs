//! Serves remote monitor requests, and garbage-collects monitors whose watchers have exited.
//!
//! An exiting Erlang process sends no demonitor. This node therefore monitors the owner (*watcher*)
//! of each monitor that outlives a typical call, and removes the monitor when its watcher exits.

use alloc::string::String;
use alloc::vec::Vec;

use crate::erlang::channel::DEFAULT_CHANNEL;
use crate::erlang::interface::ReplyTo;
use crate::erlang::message::{self, GenMessage, MONITOR, gen_cast};
use crate::erlang::notification::Notification;
use crate::erlang::reference::{RefKind, RemoteRef};
use crate::erlang::rpc::Form;
use crate::erlang::term::Term;
use crate::types::{Duration, NodeName};

use super::Node;
use super::peers::Origin;
use super::watchers::{Check, Watcher};

/// The age at which a monitor's watcher is checked. This is the default timeout of a call.
const CHECK_AFTER: Duration = Duration::from_secs(5);
/// The maximum number of liveness checks in flight per node. A single process on that node serves
/// both these checks and the monitor requests of all calls.
const MAX_CHECKS: usize = 64;

impl Node {
    /// Handles a message addressed to `partisan_monitor`.
    pub(super) fn on_monitor_message(&mut self, from: Option<NodeName>, message: Term) {
        let unknown = match GenMessage::from_term(message, from.as_ref()) {
            GenMessage::Call { caller, tag, request } => {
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
            GenMessage::Cast(cast) => match cast.as_tuple() {
                // Partisan 6 sends it with each `DOWN`, for a table that this node does not have.
                Some([kind, _]) if kind.as_atom() == Some("gc_proc_mon_out") => return,
                _ if self.on_signal(from.clone(), &cast) => return,
                _ => gen_cast(cast),
            },
            GenMessage::Info(message) => message,
        };
        self.on_unknown(from, MONITOR, &unknown);
    }

    /// Handles a monitor request. Erlang nodes send one before every call.
    fn on_monitor_request(&mut self, reply_to: ReplyTo, target: &Term, options: &Term) {
        let number = self.next_id();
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

        // As in Erlang, monitoring a dead process succeeds, and the monitor fires at once.
        let monitor = self.reference(number).to_term();
        self.answer(reply_to, Term::tuple([Term::atom("ok"), monitor]));
        if !is_alive {
            return self.send_down(number, watcher, Term::atom("noproc"));
        }

        self.watchers.insert(number, watcher);
        if self.watchers.len() > self.config.max_monitors
            && let Some((node, eviction_candidate)) = self.watchers.eviction_candidate()
        {
            self.counters.monitors_evicted += 1;
            self.notify_once(Notification::TooManyMonitors(node));
            self.end_watcher(eviction_candidate, Term::atom("system_limit"));
        }
        self.check_watchers(&node);
    }

    fn on_demonitor_request(&mut self, reply_to: ReplyTo, monitor: &Term) {
        let number = RemoteRef::from_term(monitor).and_then(|it| self.local_id_of(&it.kind));
        if let Some(number) = number.filter(|it| self.watchers.is_from(*it, reply_to.node())) {
            self.take_watcher(number);
        }
        self.answer(reply_to, Term::tuple([Term::atom("ok"), true.into()]));
    }

    /// Removes a remote monitor, along with this node's monitor on its watcher.
    fn take_watcher(&mut self, number: u64) -> Option<Watcher> {
        let watcher = self.watchers.take(number)?;
        if let Check::Alive(monitor) = &watcher.check {
            self.drop_monitor(monitor);
        }
        Some(watcher)
    }

    /// Removes a remote monitor and sends `DOWN`. The peer needs the `DOWN` to free its own entry,
    /// even if the watcher has exited.
    pub(super) fn end_watcher(&mut self, number: u64, reason: Term) {
        if let Some(watcher) = self.take_watcher(number) {
            self.send_down(number, watcher, reason);
        }
    }

    /// Sends `DOWN` in the format of Partisan 5, which Partisan 6 also accepts.
    fn send_down(&mut self, number: u64, watcher: Watcher, reason: Term) {
        let monitor = self.reference(number).to_term();
        let down = [Term::atom("DOWN"), monitor, Term::atom("process"), watcher.target, reason];
        let down = gen_cast(Term::tuple(down));
        // If there is no connection, the watcher is notified that this node is down instead.
        let _ = self.send_to(&watcher.caller.node, message::name(MONITOR), down, Origin::Protocol);
    }

    /// Sends `DOWN` to all watchers of a local process that has exited.
    pub(super) fn on_process_exit(&mut self, process: &RefKind, reason: &Term) {
        for number in self.watchers.on_process(process) {
            self.end_watcher(number, reason.clone());
        }
    }

    /// Fires a node's monitors with `noconnection` after their channel has lost a connection.
    pub(super) fn end_watchers_on(&mut self, node: &NodeName, channel: &str) {
        let bound = self.watchers.of_node(node).filter(|(_, watcher)| watcher.channel == channel);
        for number in bound.map(|(number, _)| number).collect::<Vec<_>>() {
            self.end_watcher(number, Term::atom("noconnection"));
        }
    }

    /// Silently drops the monitors of a disconnected node, which drops them on its side too.
    pub(super) fn remove_watchers(&mut self, node: &NodeName) {
        for number in self.watchers.of_node(node).map(|(number, _)| number).collect::<Vec<_>>() {
            self.watchers.take(number);
        }
    }

    pub(super) fn check_all_watchers(&mut self) {
        for node in self.connected().cloned().collect::<Vec<_>>() {
            self.check_watchers(&node);
        }
    }

    /// Starts liveness checks for a node's old monitors, and for recent ones if there are many.
    ///
    /// Rust peers are skipped, because they always demonitor and their pids do not outlive the
    /// request. HyParView clusters are skipped, because Erlang nodes serve no monitors there.
    pub(super) fn check_watchers(&mut self, node: &NodeName) {
        let serves = self.peers.get(node).is_some_and(|peer| peer.up && !peer.is_rust_peer);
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
