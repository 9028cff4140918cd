//! A test model of the processes on an Erlang node: monitors, calls, acknowledged messages and
//! Plumtree. It follows recorded traffic for Partisan 5, and the source code for Partisan 6.

use std::collections::{BTreeMap, BTreeSet};

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use crate::erlang::channel::DEFAULT_CHANNEL;
use crate::erlang::interface::{BROADCAST_NAME, RPC_NAME};
use crate::erlang::message::{self, GenMessage, MANAGER, MONITOR, gen_call, gen_cast};
use crate::erlang::reference::{RefKind, RemoteRef, name_term, node_name};
use crate::erlang::term::Term;
use crate::types::NodeName;

/// The group of the handler `h` in Partisan 6.
const GROUP: &str = "partisan_bcast_h";

/// What a process does once it has its monitor.
#[derive(Clone, Debug)]
pub(super) enum Task {
    /// It exits without sending a demonitor.
    End,
    /// It waits for the target to exit.
    Watch,
    Call(Term),
    /// It calls a function with this argument.
    Rpc(Term),
}

pub(super) struct Processes {
    me: NodeName,
    pub(super) is_v6: bool,
    next: u64,
    /// The processes that run, with their targets and channels.
    running: BTreeMap<RefKind, (Task, RemoteRef, &'static str)>,
    /// For how many seconds each process has waited for its monitor.
    awaiting_monitor: BTreeMap<RefKind, u8>,
    /// The reply that each process received, or `{'DOWN', Reason}`.
    pub(super) results: BTreeMap<RefKind, String>,
    /// The monitors that local processes own, keyed by the remote node's reference.
    pub(super) watching: BTreeMap<RemoteRef, (RefKind, &'static str)>,
    /// The monitors on processes here: the watcher and the target.
    pub(super) watched: BTreeMap<RemoteRef, (RemoteRef, RefKind)>,
    pub(super) unacknowledged: BTreeMap<i64, (NodeName, Term)>,
    broadcasts: BTreeSet<Term>,
    /// The roots and peers of the pruned links.
    lazy: BTreeSet<(Term, NodeName)>,
    /// The peer, message ID and root of each unanswered `i_have`.
    pub(super) announced: BTreeSet<(NodeName, Term, Term)>,
    pub(super) peers: Vec<NodeName>,
    /// The frames to send, with their nodes and channels.
    pub(super) frames: Vec<(NodeName, &'static str, Term)>,
}

impl Processes {
    /// Pids and references are numbered after `first`, so they differ from an earlier run's.
    pub(super) fn new(me: NodeName, first: u64) -> Self {
        Self {
            me,
            is_v6: false,
            next: first,
            running: BTreeMap::new(),
            awaiting_monitor: BTreeMap::new(),
            results: BTreeMap::new(),
            watching: BTreeMap::new(),
            watched: BTreeMap::new(),
            unacknowledged: BTreeMap::new(),
            broadcasts: BTreeSet::new(),
            lazy: BTreeSet::new(),
            announced: BTreeSet::new(),
            peers: Vec::new(),
            frames: Vec::new(),
        }
    }

    fn new_ref(&mut self, kind: fn(String) -> RefKind) -> RemoteRef {
        self.next += 1;
        self.own(kind(format!("<0.{}.0>", self.next)))
    }

    fn own(&self, kind: RefKind) -> RemoteRef {
        RemoteRef { node: self.me.clone(), kind }
    }

    fn send(&mut self, to: &RemoteRef, channel: &'static str, message: Term) {
        self.frames.push((to.node.clone(), channel, message::forward(&to.kind, message).unwrap()));
    }

    fn ask_monitor(&mut self, pid: &RefKind, node: &NodeName, request: Term) {
        let request = gen_call(&self.own(pid.clone()), Term::atom("r0"), request);
        self.send(&RemoteRef::name(node.clone(), MONITOR), DEFAULT_CHANNEL, request);
    }

    /// Starts a process, which first monitors its target.
    pub(super) fn spawn(
        &mut self,
        task: Task,
        target: RemoteRef,
        channel: &'static str,
    ) -> RemoteRef {
        let pid = self.new_ref(RefKind::Pid);
        let options = Term::list([Term::tuple(["channel", channel].map(Term::atom))]);
        let request = Term::tuple([Term::atom("monitor"), target.to_term(), options]);
        self.ask_monitor(&pid.kind, &target.node, request);
        self.awaiting_monitor.insert(pid.kind.clone(), 0);
        self.running.insert(pid.kind.clone(), (task, target, channel));
        pid
    }

    pub(super) fn end(&mut self, pid: &RefKind, result: String) {
        if self.running.remove(pid).is_some() {
            self.results.insert(pid.clone(), result);
        }
        let ended = take_all(&mut self.watched, |_, (_, target)| target == pid);
        for (monitor, (watcher, target)) in ended {
            let [tag, kind, reason] = ["DOWN", "process", "ended"].map(Term::atom);
            let down =
                Term::tuple([tag, monitor.to_term(), kind, self.own(target).to_term(), reason]);
            let mut cast = down.clone();
            if self.is_v6 {
                self.send(&watcher, DEFAULT_CHANNEL, down);
                cast = Term::tuple([Term::atom("gc_proc_mon_out"), monitor.to_term()]);
            }
            self.send(&RemoteRef::name(watcher.node, MONITOR), DEFAULT_CHANNEL, gen_cast(cast));
        }
    }

    /// Handles the loss of one channel to a node, or of all channels if `channel` is `None`.
    pub(super) fn on_down(&mut self, node: &NodeName, channel: Option<&str>) {
        if channel.is_some() && !self.is_v6 {
            return;
        }
        let is_lost = |bound: &str| channel.is_none_or(|channel| channel == bound);
        self.watched.retain(|_, (watcher, _)| watcher.node != *node || !is_lost(DEFAULT_CHANNEL));
        let lost =
            take_all(&mut self.watching, |it, (_, bound)| it.node == *node && is_lost(bound));
        for (_, (pid, _)) in lost {
            self.end(&pid, "{'DOWN',noconnection}".into());
        }
    }

    pub(super) fn on_message(&mut self, to: RefKind, message: Term) {
        let RefKind::Name(name) = &to else {
            return self.on_reply(&to, &message);
        };
        match (name.as_str(), GenMessage::from_term(message, None)) {
            (MONITOR, GenMessage::Call { caller, tag, request }) => {
                self.on_monitor_request(caller, tag, request.as_tuple().unwrap());
            }
            (MONITOR, GenMessage::Cast(down)) => {
                let down = down.as_tuple().unwrap();
                if let Some((pid, _)) =
                    self.watching.remove(&RemoteRef::from_term(&down[1]).unwrap())
                {
                    self.end(&pid, format!("{{'DOWN',{}}}", down[4]));
                }
            }
            (MANAGER, GenMessage::Info(ack)) => {
                self.unacknowledged
                    .retain(|clock, _| ack.as_tuple().unwrap()[1] != (*clock).into());
            }
            (GROUP, _) if !self.is_v6 => {}
            (BROADCAST_NAME | GROUP, GenMessage::Cast(cast)) => {
                // Partisan 6 cannot dispatch a `prune` to its group, because it names no handler.
                let cast = cast.as_tuple().unwrap();
                if name == self.group() || cast[0].as_atom() != Some("prune") {
                    self.on_plumtree(cast);
                }
            }
            other => panic!("{other:?}"),
        }
    }

    fn on_monitor_request(&mut self, caller: RemoteRef, tag: Term, request: &[Term]) {
        let subject = RemoteRef::from_term(&request[1]).unwrap();
        let ok = |value| Term::tuple([tag, Term::tuple([Term::atom("ok"), value])]);
        if request[0].as_atom() == Some("demonitor") {
            self.watched.remove(&subject);
            return self.send(&caller, DEFAULT_CHANNEL, ok(true.into()));
        }
        let monitor = self.new_ref(RefKind::Reference);
        self.send(&caller, DEFAULT_CHANNEL, ok(monitor.to_term()));
        self.watched.insert(monitor, (caller, subject.kind.clone()));
        if !self.running.contains_key(&subject.kind) {
            self.end(&subject.kind, String::new());
        }
    }

    fn on_reply(&mut self, to: &RefKind, answer: &Term) {
        // In this model, an RPC's alias has the same ID as the calling pid.
        let (RefKind::Pid(text) | RefKind::Reference(text) | RefKind::Name(text)) = to;
        let pid = RefKind::Pid(text.clone());
        let Some((task, target, channel)) = self.running.get(&pid).cloned() else {
            return;
        };
        let [tag, .., value] = answer.as_tuple().unwrap() else {
            panic!("{answer}");
        };
        if tag.as_atom() != Some("r0") {
            let own = take_all(&mut self.watching, |_, (watcher, _)| *watcher == pid);
            for (monitor, _) in own {
                let request = [Term::atom("demonitor"), monitor.to_term(), Term::list([])];
                self.ask_monitor(&pid, &monitor.node, Term::tuple(request));
            }
            let is_erpc = tag.as_atom() == Some("$partisan_erpc_res");
            let value = if is_erpc { &value.as_tuple().unwrap()[2] } else { value };
            return self.end(&pid, value.to_string());
        }
        let monitor = RemoteRef::from_term(&value.as_tuple().unwrap()[1]).unwrap();
        self.awaiting_monitor.remove(&pid);
        self.watching.insert(monitor.clone(), (pid.clone(), channel));
        let caller = self.own(pid.clone());
        let name = Term::atom("f");
        let request = match task {
            Task::End => return self.end(&pid, String::new()),
            Task::Watch => return,
            Task::Call(request) => {
                gen_call(&caller, Term::improper([Term::atom("alias")], monitor.to_term()), request)
            }
            Task::Rpc(argument) if self.is_v6 => {
                let alias = self.own(RefKind::Reference(text.clone())).to_term();
                let tag = Term::atom("$partisan_erpc_req");
                let arguments = Term::list([argument]);
                Term::tuple([tag, alias.clone(), alias, name.clone(), name, arguments])
            }
            Task::Rpc(argument) => {
                assert_eq!(target.kind, message::name(RPC_NAME));
                let origin = Term::tuple([Term::atom("origin"), caller.to_term()]);
                let arguments = Term::list([argument]);
                Term::tuple([
                    Term::atom("call"),
                    name.clone(),
                    name,
                    arguments,
                    Term::Integer(0),
                    origin,
                ])
            }
        };
        self.send(&target, channel, request);
    }

    pub(super) fn send_acknowledged(&mut self, to: &RemoteRef, message: Term) {
        self.next += 1;
        let clock = self.next as i64;
        let frame = message::forward_acknowledged(&self.me, clock.into(), &to.kind, message);
        self.unacknowledged.insert(clock, (to.node.clone(), frame.unwrap()));
    }

    /// Runs the one-second timer: expires monitor requests, retransmits, and repeats `i_have`.
    pub(super) fn tick(&mut self) {
        self.awaiting_monitor.values_mut().for_each(|seconds| *seconds += 1);
        for (pid, _) in take_all(&mut self.awaiting_monitor, |_, seconds| *seconds > 5) {
            self.end(&pid, "{'DOWN',noconnection}".into());
        }
        for (node, frame) in self.unacknowledged.values() {
            self.frames.push((node.clone(), DEFAULT_CHANNEL, frame.clone()));
        }
        for (peer, id, root) in self.announced.clone() {
            self.send_plumtree(&peer, "i_have", &[id, Term::atom("h"), Term::Integer(0), root]);
        }
    }

    fn group(&self) -> &'static str {
        if self.is_v6 { GROUP } else { BROADCAST_NAME }
    }

    fn send_plumtree(&mut self, peer: &NodeName, kind: &'static str, parts: &[Term]) {
        let cast = Term::tuple([&[Term::atom(kind)], parts, &[name_term(&self.me)]].concat());
        self.send(&RemoteRef::name(peer.clone(), self.group()), DEFAULT_CHANNEL, gen_cast(cast));
    }

    fn push(&mut self, peer: &NodeName, id: &Term, root: &Term) {
        let parts =
            [id.clone(), Term::atom("payload"), Term::atom("h"), Term::Integer(0), root.clone()];
        self.send_plumtree(peer, "broadcast", &parts);
    }

    pub(super) fn broadcast(&mut self, id: &Term) {
        self.spread(id, &name_term(&self.me), &self.me.clone());
    }

    fn spread(&mut self, id: &Term, root: &Term, from: &NodeName) {
        self.broadcasts.insert(id.clone());
        for peer in self.peers.clone().into_iter().filter(|peer| peer != from) {
            if self.lazy.contains(&(root.clone(), peer.clone())) {
                self.announced.insert((peer, id.clone(), root.clone()));
            } else {
                self.push(&peer, id, root);
            }
        }
    }

    fn on_plumtree(&mut self, cast: &[Term]) {
        let [kind, content @ .., root, from] = cast else {
            panic!("{cast:?}");
        };
        let from = node_name(from).unwrap();
        let id = content.first().unwrap_or(root);
        let link = (root.clone(), from.clone());
        let is_known = self.broadcasts.contains(id);
        let same = &cast[1..cast.len() - 1];
        match kind.as_atom().unwrap() {
            "broadcast" if is_known => {
                self.lazy.insert(link);
                self.send_plumtree(&from, "prune", core::slice::from_ref(root));
            }
            "broadcast" => {
                self.lazy.remove(&link);
                self.spread(id, root, &from);
            }
            "prune" => drop(self.lazy.insert(link)),
            "i_have" => {
                self.send_plumtree(&from, if is_known { "ignored_i_have" } else { "graft" }, same)
            }
            "ignored_i_have" => drop(self.announced.remove(&(from, id.clone(), root.clone()))),
            "graft" => {
                self.lazy.remove(&link);
                self.push(&from, id, root);
            }
            other => panic!("the process crashes after {other}"),
        }
    }
}

/// Removes and returns the entries that match the predicate.
fn take_all<K: Ord, V>(
    map: &mut BTreeMap<K, V>,
    predicate: impl Fn(&K, &V) -> bool,
) -> BTreeMap<K, V> {
    let all = core::mem::take(map).into_iter();
    let (taken, left) = all.partition(|(key, value)| predicate(key, value));
    *map = left;
    taken
}
