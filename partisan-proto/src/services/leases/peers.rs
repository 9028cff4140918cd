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

/// The round number that marks an [`Introduction`]. Voting rounds have higher numbers.
const INTRODUCTION: u64 = 0;

/// One lease server's view of the others.
#[derive(Debug)]
pub(super) struct Peers {
    pub(super) options: LeaseOptions,
    pub(super) me: NodeId,
    pub(super) incarnation: Incarnation,
    /// This node's name, known from the first [`Mail`]. Only the first lease server of a node receives mail.
    pub(super) name: Option<NodeName>,
    pub(super) quorum: Quorum,
    /// Which lease protocol each connected node supports.
    routes: OrderedMap<NodeId, VoterRoute>,
    /// The connected nodes that run a lease server.
    pub(super) servers: OrderedMap<NodeId, Server>,
    /// Whether any peer treats this node as a voter. `None` until a peer says so, or a voter denies it.
    pub(super) is_counted: Option<bool>,
    /// The [`LeaseCall::Compare`] calls in flight to legacy peers.
    comparisons: PendingCalls<LeaseReply, NodeId>,
    /// When to retry those calls.
    pub(super) compare: Backoff,
    /// Whether `servers` has changed.
    pub(super) has_changed: bool,
    /// Set when a compatible peer at another stage of a reconfiguration disconnects. It may have issued fencing
    /// tokens that the new voters lack.
    pub(super) needs_token_sync: bool,
}

/// The lease server of a connected node.
#[derive(Debug)]
pub(super) struct Server {
    /// `None` for a server before 0.1.3 that has other options. It does not tell which.
    pub(super) options: Option<LeaseOptions>,
    pub(super) name: Option<NodeName>,
    pub(super) incarnation: Incarnation,
}

/// The handshake that lease servers send in both directions. The encoding is a part of the wire format.
/// Readers ignore trailing bytes.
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
            needs_token_sync: false,
        }
    }

    /// Returns the protocol to use with a peer. A server that has had no [`Mail`] knows no sessions, and falls
    /// back to calls, which every node supports.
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
        node == self.me
            || self.options_of(node).is_some_and(|theirs| theirs.agrees_with(&self.options))
    }

    /// Whether a node is known to refuse this one.
    pub(super) fn differs(&self, node: NodeId) -> bool {
        self.servers.contains_key(&node) && !self.agrees(node)
    }

    /// Whether a node gives votes, but keeps no fencing token because its own options do not name it.
    pub(super) fn is_tokenless_voter(&self, node: NodeId) -> bool {
        self.agrees(node) && self.options_of(node).is_some_and(|options| !options.is_voter(node))
    }

    /// Applies the session changes in `mail`, and consumes its introductions.
    pub(super) fn on_mail(&mut self, cx: &mut ActorContext<'_>, mail: &mut Mail) {
        if let Some(name) = mail.name.take() {
            self.name = Some(name);
        }

        for &(node, route) in &mail.routes {
            // The peer may have restarted with other options between two sessions.
            self.set(node, None);
            match route {
                VoterRoute::Unreachable => _ = self.routes.remove(&node),
                route => _ = self.routes.insert(node, route),
            }
            match route {
                VoterRoute::Unreachable => {}
                VoterRoute::Introductions => {
                    let is_answer = false;
                    self.introduce(cx, node, is_answer);
                }
                _ => self.compare.begin(cx.now()),
            }
        }

        for (from, message) in
            mail.messages.extract_if(.., |(_, message)| message.round == INTRODUCTION)
        {
            if self.route(from) == VoterRoute::Introductions {
                self.on_introduction(from, postcard::from_bytes(&message.content).ok());
                if !message.is_answer {
                    let is_answer = true;
                    self.introduce(cx, from, is_answer);
                }
            }
        }
    }

    /// Handles the answers to comparisons. Ignores other signals.
    pub(super) fn on_signal(&mut self, cx: &ActorContext<'_>, signal: &Signal) {
        let Some((node, reply)) = self.comparisons.take(signal) else { return };
        let options = match reply {
            // The peer has disconnected or was upgraded while the call was in flight.
            _ if !self.is_legacy(node) => return,
            Ok(LeaseReply::Done) => Some(self.legacy_options()),
            Ok(LeaseReply::OtherOptions(_)) => None,
            // Its lease server may start later, and will not say so.
            _ => return self.compare.on_failure(cx.now(), self.options.min_length()),
        };
        let is_counted = false;
        self.on_counted(node, is_counted);
        self.set(node, Some(Server { options, name: None, incarnation: Incarnation(0) }));
    }

    /// Sends [`LeaseCall::Compare`] to the legacy peers whose options are unknown, if a retry is due.
    pub(super) fn run(&mut self, cx: &mut ActorContext<'_>) {
        if !self.compare.take(cx.now()) {
            return;
        }
        self.comparisons.retain(cx, |_| false);
        let call = LeaseCall::Compare(self.legacy_options());
        for &node in self.routes.keys() {
            if self.is_legacy(node)
                && !self.servers.contains_key(&node)
                && let Ok(pending) = LeaseServer::on(node).call(cx, &call, None)
            {
                self.comparisons.push(pending, node);
            }
        }
    }

    /// The options to present to a node before 0.1.3. It knows no reconfiguration, so it gets the old voter set.
    pub(super) fn legacy_options(&self) -> LeaseOptions {
        let is_single_node = self.options.is_single_node;
        LeaseOptions { is_single_node, ..LeaseOptions::of(self.options.oldest().clone()) }
    }

    /// Whether a node is connected, and is too old to exchange introductions.
    fn is_legacy(&self, node: NodeId) -> bool {
        !matches!(self.route(node), VoterRoute::Unreachable | VoterRoute::Introductions)
    }

    /// Sends this server's options to a peer, which answers with its own unless `is_answer` is set.
    fn introduce(&self, cx: &mut ActorContext<'_>, to: NodeId, is_answer: bool) {
        let Some(name) = self.name.clone() else { return };
        let treats_as_voter = |node: &NodeId| {
            self.agrees(*node) && self.options_of(*node).is_some_and(|options| options.is_voter(to))
        };
        let introduction = Introduction {
            options: self.options.clone(),
            name,
            incarnation: self.incarnation,
            voter_names: Bounded::from_first(self.options.names.iter().cloned()),
            counts_receiver: self.servers.keys().chain([&self.me]).any(treats_as_voter),
        };
        send(cx, to, INTRODUCTION, is_answer, write_whole(&introduction).unwrap_or_default());
    }

    /// Records a peer's introduction. `None` means that the peer runs no lease server.
    fn on_introduction(&mut self, from: NodeId, introduction: Option<Introduction>) {
        let Some(Introduction { options, name, incarnation, voter_names, counts_receiver }) =
            introduction
        else {
            return self.set(from, None);
        };
        self.on_counted(from, counts_receiver && options.agrees_with(&self.options));
        let options = LeaseOptions { names: voter_names.to_vec(), ..options };
        let name = (name.id() == from).then_some(name);
        self.set(from, Some(Server { options: Some(options), name, incarnation }));
    }

    /// Records whether a peer treats this node as a voter. A yes is final. A no counts only from a voter,
    /// because only voters hear from all nodes that use leases.
    fn on_counted(&mut self, from: NodeId, is_counted: bool) {
        if is_counted {
            self.is_counted = Some(true);
        } else if self.options.is_voter(from) {
            self.is_counted.get_or_insert(false);
        }
    }

    /// Records the lease server of a node, or with `None` that it has gone.
    pub(super) fn set(&mut self, node: NodeId, server: Option<Server>) {
        let options = server.as_ref().and_then(|server| server.options.as_ref());
        if let Some(options) = options
            && options.agrees_with(&self.options)
        {
            self.quorum.learn(node, options);
        }

        let old_options = self.options_of(node);
        let was_at_other_stage = self.agrees(node) && old_options != Some(&self.options);
        if was_at_other_stage && old_options != options {
            self.needs_token_sync = true;
        }

        self.has_changed = true;
        match server {
            Some(server) => self.servers.insert(node, server),
            None => self.servers.remove(&node),
        };
    }
}

/// Sends the request of a round to the lease server of a peer.
pub(super) fn send_request(cx: &mut ActorContext<'_>, to: NodeId, round: u64, content: Bytes) {
    send(cx, to, round, false, content);
}

/// Answers the request of a peer's round.
pub(super) fn send_answer(cx: &mut ActorContext<'_>, to: NodeId, round: u64, content: Bytes) {
    send(cx, to, round, true, content);
}

fn send(cx: &mut ActorContext<'_>, to: NodeId, round: u64, is_answer: bool, content: Bytes) {
    let content = Bounded::from_first(content);
    Order::Send(to, LeaseMessage { round, is_answer, content }).give(cx);
}
