//! Handles dropped messages: counts them, notifies the application, and unblocks their senders.
//!
//! The node acknowledges an undecodable message from an Erlang node, which would otherwise
//! retransmit it every second. It does not acknowledge one from a Rust peer, because that peer's
//! application would take the acknowledgment as proof of delivery.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use crate::erlang::interface::{RPC_NAME, ReplyTo};
use crate::erlang::message::{GenMessage, Incoming, MONITOR, unwrap_envelopes};
use crate::erlang::notification::Notification;
use crate::erlang::reference::RefKind;
use crate::erlang::rpc::{Form, FunctionCall};
use crate::erlang::term::{MAX_ATOM, Term, TermError, UNREAD};
use crate::types::{CloseReason, ConnectionId, NodeName};

use super::Node;
use super::connections::{Flush, Stage};

/// The maximum number of notifications remembered for deduplication. At the limit, new ones are
/// suppressed until the next gossip interval clears the list.
const MAX_REPORTED: usize = 256;
/// How many elements of a tuple a notification shows.
const MAX_SHOWN: usize = 8;

impl Node {
    /// Notifies the application, unless the same notification has already been reported.
    pub(super) fn notify_once(&mut self, notification: Notification) {
        if self.reported.len() < MAX_REPORTED && !self.reported.contains(&notification) {
            self.reported.push(notification.clone());
            self.notify(notification);
        }
    }

    /// Clears the deduplication list if it is full, so that new notifications get through again.
    pub(super) fn reset_reported_if_full(&mut self) {
        if self.reported.len() >= MAX_REPORTED {
            self.reported.clear();
        }
    }

    /// Drops an unrecognized frame, or an unrecognized message to one of the built-in services.
    pub(super) fn on_unknown(&mut self, node: Option<NodeName>, to: &str, message: &Term) {
        self.counters.ignored += 1;
        let to = shortened(to);
        let form = shape(message);
        self.notify_once(Notification::NotUnderstood { node, to, form });
    }

    /// Drops a message for a name that is not registered.
    pub(super) fn on_undeliverable(&mut self, node: Option<NodeName>, to: &str) {
        self.counters.undeliverable += 1;
        self.notify_once(Notification::Undeliverable { node, to: shortened(to) });
    }

    /// Drops a frame that is oversized or undecodable. Closes the connection with `reason` if the
    /// handshake is incomplete and the frame's prefix is not a message for a process either.
    pub(super) fn on_unreadable(
        &mut self,
        connection: ConnectionId,
        bytes: &[u8],
        error: TermError,
        reason: CloseReason,
    ) {
        let Some(conn) = self.connections.get(&connection) else {
            return;
        };
        let is_ready = conn.stage == Stage::Ready;
        let from = conn.peer.clone();

        let front = Term::decode_prefix(bytes).filter(|_| !connection.is_dialled());
        let forward = match front.and_then(|front| Incoming::from_term(front).ok()) {
            Some(Incoming::Forward { to, acknowledge, message }) => {
                Some((to, acknowledge, message))
            }
            _ if is_ready => None,
            _ => return self.close(connection, reason, Flush::No),
        };

        self.counters.refused += 1;
        self.notify(Notification::FrameRefused { node: from.clone(), error: error.clone() });

        let Some((to, acknowledge, message)) = forward else {
            return;
        };
        // An Erlang node would retransmit forever, and never shows acknowledgments to its
        // application. A Rust peer does show them, and stops retransmitting on its own timeout.
        if let Some((sender, clock)) = acknowledge
            && to != RefKind::Name(UNREAD.into())
            && !self.is_rust_peer(&sender)
        {
            self.acknowledge(&sender, clock);
        }
        self.fail_waiter(from, &to, unwrap_envelopes(message), error);
    }

    /// Unblocks whoever waits on an undecodable message: the caller for a request or a reply, or
    /// the watcher for a `DOWN`. `front` is the decodable prefix of the message.
    fn fail_waiter(&mut self, from: Option<NodeName>, to: &RefKind, front: Term, error: TermError) {
        let reply_to = match to {
            RefKind::Name(name) if name == MONITOR => {
                if let GenMessage::Cast(cast) = GenMessage::from_term(front, from.as_ref()) {
                    self.on_signal(from, &cast);
                }
                return;
            }
            RefKind::Name(name) if name == RPC_NAME => {
                let caller = from.and_then(|from| FunctionCall::caller(&front, &from));
                caller.map(|(reply_to, _)| reply_to)
            }
            RefKind::Name(_) => match GenMessage::from_term(front, from.as_ref()) {
                GenMessage::Call { caller, tag, .. } => {
                    Some(ReplyTo { caller, form: Form::Call(tag) })
                }
                _ => None,
            },
            RefKind::Pid(_) | RefKind::Reference(_) => {
                if let Some(number) = self.local_id_of(to) {
                    self.on_unreadable_reply(number, from, &front, error);
                }
                return;
            }
        };

        if let Some(reply_to) = reply_to {
            let reason = Term::tuple([Term::atom("badarg"), Term::text(&error.to_string())]);
            let _ = self.reject(reply_to, reason);
        }
    }
}

fn shortened(name: &str) -> String {
    name.chars().take(MAX_ATOM).collect()
}

/// Renders the shape of a message without its content, such as `{'$gen_cast',{tag,_,_}}`.
fn shape(message: &Term) -> String {
    match message.as_tuple() {
        Some([tag, .., inner]) if matches!(tag.as_atom(), Some("$gen_cast" | "$gen_call")) => {
            format!("{{{tag},{}}}", outline(inner))
        }
        _ => outline(message),
    }
}

fn outline(term: &Term) -> String {
    let tag = |term: &Term| term.as_atom().map_or_else(|| "_".into(), |_| term.to_string());
    let Some([first, rest @ ..]) = term.as_tuple() else {
        return tag(term);
    };
    let rest: Vec<&str> = rest.iter().take(MAX_SHOWN - 1).map(|_| ",_").collect();
    format!("{{{}{}}}", tag(first), rest.concat())
}
