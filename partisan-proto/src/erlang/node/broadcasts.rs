//! Takes part in the Plumtree broadcasts of an Erlang cluster.
//!
//! Unlike a full Plumtree node, this node maintains no tree and never pushes lazily:
//!
//! - In a full mesh it is a leaf of every tree. It sends only its own broadcasts, to all members.
//! - With a partial view it floods: it forwards each new broadcast once to all other neighbors, so
//!   a lost connection cannot stall a broadcast.
//! - In both cases it replies `prune` to a duplicate, and `graft` to an `i_have` for a broadcast
//!   that it is missing.
//!
//! Partisan 5 has one broadcast process for all handlers, and Partisan 6 has one per group of
//! handlers. The node addresses replies to the process name at which the message arrived. It pushes
//! to the Partisan 5 name, which Partisan 6 also serves by dispatching to the right group.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;

use crate::erlang::interface::{Answer, BROADCAST_NAME, CommandError, Delivery, Message};
use crate::erlang::message::{self, GenMessage, elements, gen_cast};
use crate::erlang::reference::{RefKind, name_term, node_name};
use crate::erlang::term::{Atom, Term, TermError};
use crate::types::NodeName;

use super::Node;
use super::peers::{Origin, Outgoing};

/// The handler of the heartbeat broadcasts that Erlang nodes use to maintain their trees. All nodes
/// use the same message IDs for them.
const HEARTBEAT: &str = "partisan_plumtree_backend";
/// The default prefix of the process name of a Partisan 6 broadcast group.
const GROUP: &str = "partisan_bcast_";
/// The maximum number of grafts per peer and broadcast. Without a limit, a peer that announces a
/// broadcast but cannot deliver it would be grafted forever.
const MAX_GRAFTS: usize = 3;

/// Whether a message to an unregistered name is meant for a Partisan 6 broadcast group.
pub(super) fn is_plumtree(name: &str, message: &Term) -> bool {
    let has_form = match message.as_tuple() {
        Some([tag, cast]) => tag.as_atom() == Some("$gen_cast") && plumtree_tag(cast).is_some(),
        _ => false,
    };
    has_form || name.starts_with(GROUP)
}

/// Returns the tag of a valid Plumtree message. All of them end with the root and the sender.
fn plumtree_tag(cast: &Term) -> Option<&str> {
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
    /// Handles a message addressed to a Plumtree broadcast process.
    pub(super) fn on_plumtree_message(&mut self, from: Option<NodeName>, to: &str, message: Term) {
        let cast = match GenMessage::from_term(message, None) {
            GenMessage::Cast(cast) => cast,
            GenMessage::Info(other) | GenMessage::Call { request: other, .. } => {
                return self.on_unknown(from, to, &other);
            }
        };
        match plumtree_tag(&cast) {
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

    /// Handles a pushed broadcast: prunes it if it is unwanted or a duplicate. Otherwise forwards
    /// it in a partial view, and delivers it to the subscriber, if any.
    fn on_broadcast(&mut self, from: Option<NodeName>, group: &str, pushed: [Term; 7]) {
        let [_, id, _, handler, _, root, sender] = &pushed;
        let is_forwarder = self.membership.is_partial();
        // A subscribed node must not prune heartbeats, because in Partisan 5 they shape the tree
        // that all handlers share.
        let is_wanted = is_forwarder || self.names.contains(BROADCAST_NAME);
        if !is_wanted || !self.broadcasts.insert(handler.as_atom().unwrap_or_default(), id) {
            self.counters.duplicates += u64::from(is_wanted);
            let prune = alloc::vec![Term::atom("prune"), root.clone()];
            // Rust peers ignore `prune`, so do not send it to them.
            let peer = from.or_else(|| node_name(sender)).filter(|peer| !self.is_rust_peer(peer));
            return self.send_plumtree(peer, group, prune);
        }

        if is_forwarder {
            self.forward_broadcast(from.as_ref(), &pushed);
        }

        let Some(handler) = self.subscribed(handler) else {
            return;
        };
        let [_, id, payload, ..] = pushed;
        let message = Message::Broadcast { handler, id, payload };
        let to = BROADCAST_NAME.into();
        self.deliver(Delivery { to, from, message });
    }

    /// Sends a Plumtree message to a peer's broadcast group, with this node appended as the sender.
    fn send_plumtree(&mut self, peer: Option<NodeName>, group: &str, mut parts: Vec<Term>) {
        parts.push(name_term(self.spec.name()));
        if let Some(peer) = peer {
            let to = RefKind::Name(group.into());
            let cast = gen_cast(Term::tuple(parts));
            // Loss is harmless, because the next duplicate or `i_have` triggers the same reply.
            let _ = self.send_to(&peer, to, cast, Origin::Protocol);
        }
    }

    /// Forwards a broadcast to all neighbors except its sender. Their `prune` replies are ignored:
    /// because there is no tree, a lost connection cannot stall a broadcast.
    fn forward_broadcast(&mut self, from: Option<&NodeName>, pushed: &[Term; 7]) {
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
            // Skip a congested neighbor. It may still receive the broadcast from another node.
            let _ = self.transmit(&neighbor, frame.clone(), Origin::Application);
        }
    }

    /// Encodes the frame for an eager push of a broadcast.
    fn push(&self, broadcast: Term) -> Result<Bytes, TermError> {
        let push = message::forward(&message::name(BROADCAST_NAME), gen_cast(broadcast))?;
        message::frame(&push, self.config.max_frame)
    }

    /// Handles an `i_have`. The peer repeats it every second until it gets a reply.
    fn on_announcement(&mut self, from: Option<NodeName>, group: &str, announced: [Term; 6]) {
        let [_, id, handler, round, root, sender] = announced;
        let peer = from.or_else(|| node_name(&sender));
        // A graft that cannot be sent must not count against `MAX_GRAFTS`.
        if !peer.as_ref().and_then(|it| self.peers.get(it)).is_some_and(|it| it.can_send()) {
            return;
        }

        let is_wanted = self.membership.is_partial() || self.subscribed(&handler).is_some();
        let name = handler.as_atom().unwrap_or_default();

        // Each graft records one of `MAX_GRAFTS` keys for this broadcast and sender.
        let should_graft = is_wanted
            && !self.broadcasts.contains(name, &id)
            && (0..MAX_GRAFTS).any(|n| self.grafts.insert(&format!("{n} {sender} {name}"), &id));
        let answer = Term::atom(if should_graft { "graft" } else { "ignored_i_have" });
        self.send_plumtree(peer, group, alloc::vec![answer, id, handler, round, root]);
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
        let module = Term::Atom(Atom::new(handler)?);
        let kind = Term::atom("broadcast");
        let round = Term::Integer(0);
        let broadcast = Term::tuple([kind, id.clone(), payload, module, round, me.clone(), me]);
        let frame = self.push(broadcast)?;

        let mut receivers = Vec::new();
        for (name, peer) in self.peers.iter().filter(|(_, peer)| !peer.addresses.is_empty()) {
            // Send to all members or to none, so that the application can retry.
            if peer.congested && matches!(peer.outgoing, Outgoing::Ready(_)) {
                return Err(CommandError::Busy(name.clone()));
            }
            receivers.push(name.clone());
        }

        // Mark the broadcast as seen, because peers may echo it back.
        self.broadcasts.insert(handler, &id);
        for receiver in receivers {
            // Skip a disconnected member. It may still receive the broadcast from another node.
            let _ = self.transmit(&receiver, frame.clone(), Origin::Application);
        }
        Ok(Answer::Done)
    }
}
