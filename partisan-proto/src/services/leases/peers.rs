//! The lease servers of the connected nodes, and the options that each has.
//!
//! Two servers exchange an [`Introduction`] when their nodes connect, and when one of them starts. It precedes
//! all their votes. A server before 0.1.3 knows no introduction, and is asked with [`LeaseCall::Compare`].

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::backoff::Backoff;
use super::options::MAX_NAMED;
use super::quorum::Quorum;
use super::{LeaseCall, LeaseOptions, LeaseReply, LeaseServer};
use crate::interface::Signal;
use crate::processes::behaviour::PendingCalls;
use crate::processes::{ActorContext, Mail, Order, VoterRoute};
use crate::types::ordered::OrderedMap;
use crate::types::{Bounded, Incarnation, NodeId, NodeName, write_whole};
use crate::wire::LeaseMessage;

/// The round of an [`Introduction`]. Rounds about votes count from one.
const INTRODUCTION: u64 = 0;

/// What one lease server knows of the others.
#[derive(Debug)]
pub(super) struct Peers {
    pub(super) options: LeaseOptions,
    pub(super) me: NodeId,
    pub(super) incarnation: Incarnation,
    /// `None` until the node has sent mail. A second lease server of a node never gets any.
    pub(super) name: Option<NodeName>,
    pub(super) quorum: Quorum,
    routes: OrderedMap<NodeId, VoterRoute>,
    /// The connected nodes that run a lease server.
    pub(super) servers: OrderedMap<NodeId, Server>,
    /// Whether another node counts the votes of this one. `None` until a voter has told.
    pub(super) is_counted: Option<bool>,
    comparisons: PendingCalls<LeaseReply, NodeId>,
    pub(super) compare: Backoff,
    /// Whether `servers` has changed.
    pub(super) has_changed: bool,
    /// Whether a compatible server at another step of a reconfiguration has gone. It may have issued tokens
    /// that the new voters lack.
    pub(super) has_step_ended: bool,
}

/// The lease server of a connected node.
#[derive(Debug)]
pub(super) struct Server {
    /// `None` for a server before 0.1.3 that has other options. It does not tell which.
    pub(super) options: Option<LeaseOptions>,
    pub(super) name: Option<NodeName>,
    pub(super) incarnation: Incarnation,
}

/// What a lease server tells of itself, as a question and as the answer. The encoding is a part of the wire
/// format. A reader ignores bytes behind it.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Introduction {
    pub(super) options: LeaseOptions,
    pub(super) name: NodeName,
    pub(super) incarnation: Incarnation,
    pub(super) voter_names: Bounded<NodeName, { 2 * MAX_NAMED }>,
    /// Whether the sender or one of its peers counts the votes of the receiver.
    pub(super) counts_receiver: bool,
}

impl Peers {
    pub(super) fn new(options: LeaseOptions) -> Self {
        Self {
            quorum: Quorum::new(&options),
            options,
            me: NodeId::from_u64(0),
            incarnation: Incarnation(0),
            name: None,
            routes: OrderedMap::new(),
            servers: OrderedMap::new(),
            is_counted: None,
            comparisons: PendingCalls::new(),
            compare: Backoff::default(),
            has_changed: false,
            has_step_ended: false,
        }
    }

    /// How another node is asked. Every node takes calls.
    pub(super) fn route(&self, node: NodeId) -> VoterRoute {
        let otherwise =
            if self.name.is_some() { VoterRoute::Unreachable } else { VoterRoute::Calls };
        self.routes.get(&node).copied().unwrap_or(otherwise)
    }

    /// The options of this node or of a connected one, if they are known.
    pub(super) fn options_of(&self, node: NodeId) -> Option<&LeaseOptions> {
        if node == self.me {
            Some(&self.options)
        } else {
            self.servers.get(&node)?.options.as_ref()
        }
    }

    /// Whether a node is known to vote for this one.
    pub(super) fn agrees(&self, node: NodeId) -> bool {
        node == self.me || self.options_of(node).is_some_and(|it| it.agrees_with(&self.options))
    }

    /// Whether a node is known to refuse this one.
    pub(super) fn differs(&self, node: NodeId) -> bool {
        self.servers.contains_key(&node) && !self.agrees(node)
    }

    /// Whether a node gives votes, but keeps no fencing token because its own options do not name it.
    pub(super) fn is_guest_voter(&self, node: NodeId) -> bool {
        self.agrees(node) && self.options_of(node).is_some_and(|options| !options.is_voter(node))
    }

    /// Handles the mail that concerns sessions and introductions, and leaves the rest.
    pub(super) fn on_mail(&mut self, cx: &mut ActorContext<'_>, mail: &mut Mail) {
        self.name = mail.name.take().or_else(|| self.name.take());
        for &(node, route) in &mail.routes {
            // The peer may have restarted with other options between two sessions.
            self.set(node, None);
            match route {
                VoterRoute::Unreachable => _ = self.routes.remove(&node),
                route => _ = self.routes.insert(node, route),
            }
            match route {
                VoterRoute::Unreachable => {}
                VoterRoute::Introductions => self.introduce(cx, node, false),
                _ => self.compare.begin(cx.now()),
            }
        }
        for (from, message) in mail.messages.extract_if(.., |(_, it)| it.round == INTRODUCTION) {
            if self.route(from) == VoterRoute::Introductions {
                self.on_introduction(from, postcard::from_bytes(&message.content).ok());
                if !message.is_answer {
                    self.introduce(cx, from, true);
                }
            }
        }
    }

    /// Handles the answers to comparisons. Ignores other signals.
    pub(super) fn on_signal(&mut self, cx: &ActorContext<'_>, signal: &Signal) {
        let Some((node, reply)) = self.comparisons.take(signal) else { return };
        let options = match reply {
            _ if !self.takes_comparisons(node) => return,
            Ok(LeaseReply::Done) => Some(self.for_older_nodes()),
            Ok(LeaseReply::OtherOptions(_)) => None,
            // Its lease server may start later, and will not say so.
            _ => return self.compare.on_failure(cx.now(), self.options.min_length()),
        };
        self.on_counted(node, false);
        self.set(node, Some(Server { options, name: None, incarnation: Incarnation(0) }));
    }

    /// Asks the nodes before 0.1.3 whose options are not known, when that is due.
    pub(super) fn run(&mut self, cx: &mut ActorContext<'_>) {
        if !self.compare.take(cx.now()) {
            return;
        }
        self.comparisons.retain(cx, |_| false);
        let call = LeaseCall::Compare(self.for_older_nodes());
        for &node in self.routes.keys() {
            if self.takes_comparisons(node)
                && !self.servers.contains_key(&node)
                && let Ok(pending) = LeaseServer::on(node).call(cx, &call, None)
            {
                self.comparisons.push(pending, node);
            }
        }
    }

    /// The options that a node before 0.1.3 has, if it agrees with this one.
    pub(super) fn for_older_nodes(&self) -> LeaseOptions {
        let is_single_node = self.options.is_single_node;
        LeaseOptions { is_single_node, ..LeaseOptions::of(self.options.oldest().clone()) }
    }

    fn takes_comparisons(&self, node: NodeId) -> bool {
        !matches!(self.route(node), VoterRoute::Unreachable | VoterRoute::Introductions)
    }

    fn introduce(&self, cx: &mut ActorContext<'_>, to: NodeId, is_answer: bool) {
        let Some(name) = self.name.clone() else { return };
        let counts = |node: &NodeId| {
            self.agrees(*node) && self.options_of(*node).is_some_and(|it| it.is_voter(to))
        };
        let introduction = Introduction {
            options: self.options.clone(),
            name,
            incarnation: self.incarnation,
            voter_names: Bounded::from_first(self.options.names.iter().cloned()),
            counts_receiver: self.servers.keys().chain([&self.me]).any(counts),
        };
        send(cx, to, (INTRODUCTION, is_answer), write_whole(&introduction).unwrap_or_default());
    }

    /// A node without a lease server answers with nothing.
    fn on_introduction(&mut self, from: NodeId, introduction: Option<Introduction>) {
        let server = introduction.map(|it| {
            self.on_counted(from, it.counts_receiver && it.options.agrees_with(&self.options));
            let options = LeaseOptions { names: it.voter_names.to_vec(), ..it.options };
            let name = Some(it.name).filter(|name| name.id() == from);
            Server { options: Some(options), name, incarnation: it.incarnation }
        });
        self.set(from, server);
    }

    /// Notes whether a peer counts the votes of this node. Only a voter can tell that nobody does.
    fn on_counted(&mut self, from: NodeId, is_counted: bool) {
        if is_counted || self.options.is_voter(from) {
            self.is_counted = Some(is_counted || self.is_counted == Some(true));
        }
    }

    /// Records the lease server of a node, or with `None` that it has gone.
    pub(super) fn set(&mut self, node: NodeId, server: Option<Server>) {
        let options = server.as_ref().and_then(|server| server.options.as_ref());
        if let Some(options) = options.filter(|it| it.agrees_with(&self.options)) {
            self.quorum.learn(node, options);
        }
        let before = self.options_of(node).filter(|before| Some(*before) != options);
        self.has_step_ended |= before.is_some_and(|it| *it != self.options) && self.agrees(node);
        self.has_changed = true;
        match server {
            Some(server) => self.servers.insert(node, server),
            None => self.servers.remove(&node),
        };
    }
}

/// Sends a question of a round, or its answer, to the lease server of a peer.
pub(super) fn send(
    cx: &mut ActorContext<'_>,
    to: NodeId,
    (round, is_answer): (u64, bool),
    content: Bytes,
) {
    let content = Bounded::from_first(content);
    Order::Send(to, LeaseMessage { round, is_answer, content }).give(cx);
}
