//! Broadcasts of Plumtree. In a full mesh the node is a leaf of every tree, and passes on no broadcast
//! but its own. In a partial one it gives each broadcast to all neighbors once. In both, it prunes the
//! peers that push needless copies, and grafts those that announce a broadcast that it lacks.
//!
//! Partisan 5 has one process for all handlers, and Partisan 6 one for each group of handlers. The
//! node answers the process that sent a message. It pushes to the process of Partisan 5, which nodes
//! of both versions have, and which hands a broadcast to its group.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;

use crate::erlang::interface::{Action, Answer, BROADCAST_NAME, CommandError, Delivery, Message};
use crate::erlang::message::{self, Generic, elements, gen_cast};
use crate::erlang::reference::{RefKind, name_term, node_name};
use crate::erlang::term::{Atom, Term, TermError};
use crate::types::NodeName;

use super::Node;
use super::peers::{Origin, Outgoing};

/// The handler of the broadcasts with which Erlang nodes keep their trees in shape. All nodes use
/// the same identifiers for them.
const HEARTBEAT: &str = "partisan_plumtree_backend";
/// How the name of a group begins, unless the settings give it another one.
const GROUP: &str = "partisan_bcast_";
/// How often the node asks one peer for a broadcast. A peer that cannot deliver it would otherwise
/// announce it, and be asked, for ever.
const MAX_GRAFTS: usize = 3;

/// Whether a message for a name that is not registered is for a group of Partisan 6.
pub(super) fn is_plumtree(name: &str, message: &Term) -> bool {
    let has_form = match message.as_tuple() {
        Some([tag, cast]) => tag.as_atom() == Some("$gen_cast") && kind_of(cast).is_some(),
        _ => false,
    };
    has_form || name.starts_with(GROUP)
}

/// The tag of a message of Plumtree. All of them end with the names of the root and the sender.
fn kind_of(cast: &Term) -> Option<&str> {
    let [kind, content @ .., root, sender] = cast.as_tuple()? else {
        return None;
    };
    node_name(root).zip(node_name(sender))?;
    match (kind.as_atom()?, content) {
        (kind @ "broadcast", [_, _, Term::Atom(_), Term::Integer(_)])
        | (kind @ ("i_have" | "ignored_i_have" | "graft"), [_, Term::Atom(_), Term::Integer(_)])
        | (kind @ "prune", []) => Some(kind),
        _ => None,
    }
}

impl Node {
    /// A message arrived for a process that spreads broadcasts.
    pub(super) fn on_plumtree_message(&mut self, from: Option<NodeName>, to: &str, message: Term) {
        let cast = match Generic::from_term(message, None) {
            Generic::Cast(cast) => cast,
            Generic::Info(other) | Generic::Call { request: other, .. } => {
                return self.on_unknown(from, to, &other);
            }
        };
        match kind_of(&cast) {
            Some("broadcast") => {
                if let Some(pushed) = elements(cast) {
                    self.on_broadcast(from, to, pushed);
                }
            }
            Some("i_have") => {
                if let Some(announced) = elements(cast) {
                    self.on_announcement(from, to, announced);
                }
            }
            // The node pushes to all peers and announces nothing, so it has no tree to change.
            Some(_) => {}
            None => self.on_unknown(from, to, &gen_cast(cast)),
        }
    }

    fn on_broadcast(&mut self, from: Option<NodeName>, group: &str, pushed: [Term; 7]) {
        let [_, id, _, handler, _, root, sender] = &pushed;
        let passes_on = self.membership.is_partial();
        // Heartbeats count for a subscriber: in Partisan 5 they shape the tree of all handlers.
        let is_wanted = passes_on || self.names.contains(BROADCAST_NAME);
        if !is_wanted || !self.broadcasts.insert(handler.as_atom().unwrap_or_default(), id) {
            self.counters.duplicates += u64::from(is_wanted);
            let prune = alloc::vec![Term::atom("prune"), root.clone()];
            // Nodes of this library push to all peers, whatever they are told.
            let peer = from.or_else(|| node_name(sender)).filter(|peer| !self.is_kin(peer));
            return self.tell_tree(peer, group, prune);
        }
        if passes_on {
            self.pass_on(from.as_ref(), &pushed);
        }
        let Some(handler) = self.subscribed(handler) else {
            return;
        };
        let [_, id, payload, ..] = pushed;
        let message = Message::Broadcast { handler, id, payload };
        let to = BROADCAST_NAME.into();
        self.actions.push(Action::Deliver(Delivery { to, from, message }));
    }

    /// Sends a message of Plumtree to a group of a peer. It adds the name of this node.
    fn tell_tree(&mut self, peer: Option<NodeName>, group: &str, mut parts: Vec<Term>) {
        parts.push(name_term(self.spec.name()));
        if let Some(peer) = peer {
            let to = RefKind::Name(group.into());
            let cast = gen_cast(Term::tuple(parts));
            // If it is lost, the next copy or announcement has the same effect.
            let _ = self.send_to(&peer, to, cast, Origin::Protocol);
        }
    }

    /// Gives a broadcast to the other neighbors. Some may have it already, and say so in vain: without
    /// a tree, no lost connection can hold up a broadcast.
    fn pass_on(&mut self, from: Option<&NodeName>, pushed: &[Term; 7]) {
        let [kind, id, payload, handler, round, root, sender] = pushed;
        let Term::Integer(round) = round else {
            return;
        };
        let round = Term::Integer(round.saturating_add(1));
        let me = name_term(self.spec.name());
        let parts = [kind, id, payload, handler, &round, root, &me].map(Clone::clone);
        let Ok(frame) = self.push(Term::tuple(parts)) else {
            return;
        };
        let sender = node_name(sender);
        let others = self.connected().filter(|name| Some(*name) != from.or(sender.as_ref()));
        let others: Vec<NodeName> = others.cloned().collect();
        for neighbor in others {
            // A neighbor that reads too slowly gets it from others, if at all.
            let _ = self.transmit(&neighbor, frame.clone(), Origin::Application);
        }
    }

    /// The frame that gives a broadcast to a peer.
    fn push(&self, broadcast: Term) -> Result<Bytes, TermError> {
        let push = message::forward(&message::name(BROADCAST_NAME), gen_cast(broadcast))?;
        message::frame(&push, self.config.max_frame)
    }

    /// A peer has a broadcast, and repeats that each second until it has an answer.
    fn on_announcement(&mut self, from: Option<NodeName>, group: &str, announced: [Term; 6]) {
        let [_, id, handler, round, root, sender] = announced;
        let peer = from.or_else(|| node_name(&sender));
        // An answer that cannot be sent must not count as an attempt.
        if !peer.as_ref().and_then(|it| self.peers.get(it)).is_some_and(|it| it.takes_frames()) {
            return;
        }
        let is_wanted = self.membership.is_partial() || self.subscribed(&handler).is_some();
        let name = handler.as_atom().unwrap_or_default();
        let asks = is_wanted
            && !self.broadcasts.contains(name, &id)
            && (0..MAX_GRAFTS).any(|n| self.grafts.insert(&format!("{n} {sender} {name}"), &id));
        let answer = Term::atom(if asks { "graft" } else { "ignored_i_have" });
        self.tell_tree(peer, group, alloc::vec![answer, id, handler, round, root]);
    }

    /// The name of the handler, if the application receives its broadcasts.
    fn subscribed(&self, handler: &Term) -> Option<String> {
        let handler = handler.as_atom().filter(|handler| *handler != HEARTBEAT)?;
        self.names.contains(BROADCAST_NAME).then(|| handler.into())
    }

    /// Pushes a broadcast to every member.
    pub(super) fn broadcast(
        &mut self,
        handler: &str,
        id: Term,
        payload: Term,
    ) -> Result<Answer, CommandError> {
        let me = name_term(self.spec.name());
        let name = Term::Atom(Atom::new(handler)?);
        let kind = Term::atom("broadcast");
        let round = Term::Integer(0);
        let broadcast = Term::tuple([kind, id.clone(), payload, name, round, me.clone(), me]);
        let frame = self.push(broadcast)?;
        let mut receivers = Vec::new();
        for (name, peer) in self.peers.iter().filter(|(_, peer)| !peer.addresses.is_empty()) {
            // All or none, so that the application can repeat it.
            if peer.congested && matches!(peer.outgoing, Outgoing::Ready(_)) {
                return Err(CommandError::Busy(name.clone()));
            }
            receivers.push(name.clone());
        }
        // Peers may send it back.
        self.broadcasts.insert(handler, &id);
        for receiver in receivers {
            // Members without a connection get it from others, if at all.
            let _ = self.transmit(&receiver, frame.clone(), Origin::Application);
        }
        Ok(Answer::Done)
    }
}
