//! The lease servers of the connected nodes, and the options that each has.
//!
//! Two servers exchange an [`Introduction`] when their nodes connect, and when one of them starts. It precedes
//! all their votes.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::LeaseOptions;
use super::options::MAX_NAMED;
use super::quorum::Quorum;
use crate::processes::{ActorContext, Mail, Order};
use crate::types::ordered::{OrderedMap, OrderedSet};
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
    /// This node's name, known from the first [`Mail`].
    pub(super) name: Option<NodeName>,
    pub(super) quorum: Quorum,
    connected: OrderedSet<NodeId>,
    /// The connected nodes that run a lease server.
    pub(super) servers: OrderedMap<NodeId, Server>,
    /// Whether any peer treats this node as a voter. `None` until a peer says so, or a voter denies it.
    pub(super) is_counted: Option<bool>,
    /// Whether `servers` has changed.
    pub(super) has_changed: bool,
    /// Set when a compatible peer at another stage of a reconfiguration disconnects. It may have issued fencing
    /// tokens that the new voters lack.
    pub(super) needs_token_sync: bool,
}

/// The lease server of a connected node.
#[derive(Debug)]
pub(super) struct Server {
    pub(super) options: LeaseOptions,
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
            connected: OrderedSet::new(),
            servers: OrderedMap::new(),
            is_counted: None,
            has_changed: false,
            needs_token_sync: false,
        }
    }

    pub(super) fn is_connected(&self, node: NodeId) -> bool {
        self.connected.contains(&node)
    }

    /// Whether this server knows which of the other voters are connected. The first [`Mail`] says so.
    pub(super) fn knows_sessions(&self) -> bool {
        self.name.is_some() || self.quorum.nodes().iter().all(|voter| *voter == self.me)
    }

    /// The options of this node or of a connected one, if they are known.
    pub(super) fn options_of(&self, node: NodeId) -> Option<&LeaseOptions> {
        if node == self.me { Some(&self.options) } else { Some(&self.servers.get(&node)?.options) }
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

        for &(node, is_connected) in &mail.routes {
            // The peer may have restarted with other options between two sessions.
            self.set(node, None);
            if is_connected {
                self.connected.insert(node);
                let is_answer = false;
                self.introduce(cx, node, is_answer);
            } else {
                self.connected.remove(&node);
            }
        }

        for (from, message) in
            mail.messages.extract_if(.., |(_, message)| message.round == INTRODUCTION)
        {
            if self.is_connected(from) {
                self.on_introduction(from, postcard::from_bytes(&message.content).ok());
                if !message.is_answer {
                    let is_answer = true;
                    self.introduce(cx, from, is_answer);
                }
            }
        }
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
        self.set(from, Some(Server { options, name, incarnation }));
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
        let options = server.as_ref().map(|server| &server.options);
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
