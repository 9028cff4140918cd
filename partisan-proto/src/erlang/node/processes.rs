//! Name registration, the dispatch of incoming messages, and replies to them.

use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use sha2::{Digest, Sha256};

use crate::erlang::interface::{
    Answer, BROADCAST_NAME, CommandError, Delivery, Message, RPC_NAME, ReplyTo,
};
use crate::erlang::message::{self, GenMessage, MANAGER, MONITOR, RESERVED, alias_in};
use crate::erlang::reference::{RefKind, RemoteRef};
use crate::erlang::rpc::{Form, FunctionCall};
use crate::erlang::term::Term;
use crate::types::ordered::OrderedSet;
use crate::types::{ConnectionId, NodeName};

use super::broadcasts::is_plumtree;
use super::mailboxes::MAX_BATCH;
use super::peers::Origin;
use super::{MailboxLoad, Node};

/// The capacity of a deduplication cache. It only needs to cover a short time, because Erlang nodes
/// retransmit unacknowledged messages every second and forward broadcasts immediately.
const MAX_SEEN: usize = 16_384;

/// A bounded FIFO cache of the hashes of recent message IDs.
#[derive(Debug, Default)]
pub(super) struct DedupCache {
    hashes: OrderedSet<[u8; 16]>,
    order: VecDeque<[u8; 16]>,
}

impl DedupCache {
    /// Records the message with this source and ID. Returns whether it is new.
    pub(super) fn insert(&mut self, source: &str, id: &Term) -> bool {
        let hash = Self::hash(source, id);
        if !self.hashes.insert(hash) {
            return false;
        }
        self.order.push_back(hash);
        if self.order.len() > MAX_SEEN
            && let Some(oldest) = self.order.pop_front()
        {
            self.hashes.remove(&oldest);
        }
        true
    }

    pub(super) fn contains(&self, source: &str, id: &Term) -> bool {
        self.hashes.contains(&Self::hash(source, id))
    }

    fn hash(source: &str, id: &Term) -> [u8; 16] {
        let mut bytes = Vec::new();
        // Encoding cannot fail for a term that was decoded.
        let _ = id.encode(&mut bytes);
        let digest = Sha256::new().chain_update(source).chain_update([0]);
        let digest = digest.chain_update(bytes).finalize();
        let mut hash = [0; 16];
        hash.copy_from_slice(&digest[..16]);
        hash
    }
}

impl Node {
    /// Handles a message from another node. Acknowledges it on request, unless it is dropped at a
    /// full mailbox, so that the sender retransmits it.
    pub(super) fn on_forwarded(
        &mut self,
        connection: ConnectionId,
        from: Option<NodeName>,
        to: RefKind,
        acknowledge: Option<(NodeName, Term)>,
        message: Term,
    ) {
        let receipt =
            acknowledge.map(|(sender, clock)| (scope(connection, &sender, &clock), sender, clock));
        if let Some((scope, sender, clock)) = &receipt
            && self.seen.contains(scope, clock)
        {
            self.counters.duplicates += 1;
            return self.acknowledge(sender, clock.clone());
        }

        self.pause = self.pause_for(&to, &message, MAX_BATCH);
        if self.pause.is_some() {
            return;
        }

        if let Some((scope, sender, clock)) = receipt
            && !self.is_full(&to, &message)
        {
            self.seen.insert(&scope, &clock);
            self.acknowledge(&sender, clock);
        }
        self.on_message(from, to, message);
    }

    pub(super) fn acknowledge(&mut self, sender: &NodeName, clock: Term) {
        let ack = Term::tuple([Term::atom("ack"), clock]);
        // If the acknowledgment cannot be sent, the sender retransmits and gets one then.
        let _ = self.send_to(sender, message::name(MANAGER), ack, Origin::Protocol);
    }

    /// Dispatches a message to a local name or pid.
    pub(super) fn on_message(&mut self, from: Option<NodeName>, to: RefKind, message: Term) {
        let name = match to {
            RefKind::Name(name) => name,
            RefKind::Pid(_) => {
                return match self.local_id_of(&to) {
                    Some(number) => self.on_reply(number, from, message),
                    None => self.counters.undeliverable += 1,
                };
            }
            RefKind::Reference(_) => {
                self.counters.undeliverable += 1;
                return;
            }
        };

        match name.as_str() {
            MANAGER => self.on_manager_message(from, &message),
            MONITOR => self.on_monitor_message(from, message),
            BROADCAST_NAME => self.on_plumtree_message(from, &name, message),
            RPC_NAME => self.on_function_call(from, message),
            _ if self.names.contains(&name) => {
                let message = match GenMessage::from_term(message, from.as_ref()) {
                    GenMessage::Info(message) => Message::Info(message),
                    GenMessage::Cast(message) => Message::Cast(message),
                    GenMessage::Call { caller, tag, request } => Message::Call {
                        request,
                        reply_to: ReplyTo { caller, form: Form::Call(tag) },
                    },
                };
                self.deliver(Delivery { to: name, from, message });
            }
            _ if is_plumtree(&name, &message) => self.on_plumtree_message(from, &name, message),
            _ if self.config.is_declined(&name) => self.decline(from.as_ref(), message),
            _ => self.on_undeliverable(from, &name),
        }
    }

    fn on_manager_message(&mut self, from: Option<NodeName>, message: &Term) {
        match message.as_tuple() {
            Some([tag, _]) if tag.as_atom() == Some("membership_strategy") => {
                self.on_membership_message(from, message);
            }
            Some([tag, clock]) if tag.as_atom() == Some("ack") => self.on_acknowledged(clock),
            // Partisan's distance (latency) probes need no reply.
            Some([tag, _, _, _]) if tag.as_atom() == Some("ping") => self.counters.ignored += 1,
            _ => self.on_unknown(from, MANAGER, message),
        }
    }

    fn decline(&mut self, from: Option<&NodeName>, message: Term) {
        self.counters.declined += 1;
        if let GenMessage::Call { caller, tag, .. } = GenMessage::from_term(message, from) {
            let declined = Term::tuple([Term::atom("error"), Term::atom("declined")]);
            self.answer(ReplyTo { caller, form: Form::Call(tag) }, declined);
        }
    }

    pub(super) fn is_alive(&self, process: &RefKind) -> bool {
        match process {
            RefKind::Name(name) => {
                // `RPC_NAME` must count as alive, because Partisan 6 monitors it before every RPC.
                let is_own = matches!(name.as_str(), MANAGER | MONITOR | BROADCAST_NAME | RPC_NAME);
                is_own || self.names.contains(name) || self.config.is_declined(name)
            }
            RefKind::Pid(_) => {
                self.local_id_of(process).is_some_and(|number| self.requests.contains_key(&number))
            }
            RefKind::Reference(_) => false,
        }
    }

    /// Handles an RPC. The node answers `partisan:is_process_alive` itself. Other functions go to
    /// the application if it has registered `RPC_NAME`.
    fn on_function_call(&mut self, from: Option<NodeName>, message: Term) {
        let sender = from.as_ref().unwrap_or_else(|| self.spec.name());
        let (call, reply_to) = match FunctionCall::from_term(message, sender) {
            Ok(request) => request,
            Err(message) => return self.on_unknown(from, RPC_NAME, &message),
        };

        let target = call.arguments.first().and_then(RemoteRef::from_term);
        match (call.module.as_str(), call.function.as_str(), target) {
            ("partisan", "is_process_alive", Some(target)) => {
                let is_alive = self.is_alive(&target.kind);
                self.answer(reply_to, is_alive.into());
            }
            _ if self.names.contains(RPC_NAME) => {
                let FunctionCall { module, function, arguments } = call;
                let message = Message::Rpc { module, function, arguments, reply_to };
                let to = RPC_NAME.into();
                self.deliver(Delivery { to, from, message });
            }
            _ if reply_to.form == Form::Cast => self.on_undeliverable(from, RPC_NAME),
            _ => {
                let _ = self.reject(reply_to, Term::atom("undef"));
            }
        }
    }

    /// Sends a reply of one of the node's own services.
    pub(super) fn answer(&mut self, to: ReplyTo, reply: Term) {
        let _ = self.respond(to, Ok(reply));
    }

    /// Sends a reply. As in Erlang, it is no error if the caller has gone. If the reply cannot be
    /// encoded, both sides learn that.
    pub(super) fn respond(
        &mut self,
        to: ReplyTo,
        result: Result<Term, Term>,
    ) -> Result<Answer, CommandError> {
        let is_reply = result.is_ok();
        let Some(answer) = to.form.clone().answer(result) else { return Ok(Answer::Done) };

        match self.send_to(&to.caller.node, to.caller.kind.clone(), answer, Origin::Protocol) {
            Err(CommandError::Term(error)) => {
                if is_reply {
                    let reason =
                        Term::tuple([Term::atom("badarg"), Term::text(&error.to_string())]);
                    self.reject(to, reason)?;
                }
                Err(error.into())
            }
            // Too much is queued while the caller's node is dialed. That node may be dead as well.
            Err(CommandError::Busy(_)) => {
                self.counters.undeliverable += 1;
                Ok(Answer::Done)
            }
            _ => Ok(Answer::Done),
        }
    }

    /// Rejects a request. For a call, this fires the monitor that the caller set up for it.
    pub(super) fn reject(&mut self, to: ReplyTo, reason: Term) -> Result<Answer, CommandError> {
        let Form::Call(tag) = &to.form else {
            return self.respond(to, Err(reason));
        };
        let me = self.spec.name();
        let monitor = alias_in(tag).filter(|monitor| monitor.node == *me && to.node() != me);
        let ended = match monitor.and_then(|monitor| self.local_id_of(&monitor.kind)) {
            Some(number) => self.watchers.is_from(number, to.node()).then_some(number),
            // Rust peers use a fresh pid for each call, so the pid identifies the monitor.
            None => self.watchers.newest(&to.caller),
        };
        if let Some(number) = ended {
            self.end_watcher(number, reason);
        }
        Ok(Answer::Done)
    }

    pub(super) fn register(&mut self, name: String) -> Result<Answer, CommandError> {
        if RESERVED.contains(&name.as_str()) {
            return Err(CommandError::ReservedName(name));
        }

        // The name must be a valid atom.
        crate::erlang::term::Atom::new(&name)?;
        if !self.names.insert(name.clone()) {
            return Err(CommandError::NameTaken(name));
        }
        Ok(Answer::Done)
    }

    pub(super) fn unregister(
        &mut self,
        name: String,
        reason: &Term,
    ) -> Result<Answer, CommandError> {
        if !self.names.remove(&name) {
            return Err(CommandError::UnknownName(name));
        }
        self.set_mailbox_load(&name, MailboxLoad::Low);
        self.on_process_exit(&RefKind::Name(name), reason);
        Ok(Answer::Done)
    }
}

/// Names the scope within which a clock identifies a message. The clock of a Rust sender includes
/// its incarnation. That of an Erlang node starts again when the node does, which this node cannot
/// tell from a reconnect, so it is unique only on one connection.
fn scope(connection: ConnectionId, sender: &NodeName, clock: &Term) -> String {
    match clock.as_tuple() {
        Some([Term::Integer(_), Term::Integer(_)]) => sender.as_str().into(),
        _ => format!("{sender} {connection:?}"),
    }
}
