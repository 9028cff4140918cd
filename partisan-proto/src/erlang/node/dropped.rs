//! What the node drops: it counts all of it, tells the application, and lets no sender wait for ever.
//!
//! It acknowledges a message that it cannot read, since an Erlang node would repeat that every
//! second. Nodes of this library get no such acknowledgement, since their applications would
//! believe it.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use crate::erlang::interface::{RPC_NAME, ReplyTo};
use crate::erlang::message::{Generic, Incoming, MONITOR, unwrapped};
use crate::erlang::notification::Notification;
use crate::erlang::reference::RefKind;
use crate::erlang::rpc::{Form, FunctionCall};
use crate::erlang::term::{MAX_ATOM, Term, TermError, UNREAD};
use crate::types::{CloseReason, ConnectionId, NodeName};

use super::Node;
use super::connections::Stage;

/// How many notifications the node remembers in order not to repeat them. Further ones wait for the
/// next gossip interval, at which it forgets them all.
const MAX_TOLD: usize = 256;
/// How many elements of a tuple a notification shows.
const MAX_SHOWN: usize = 8;

impl Node {
    /// Tells the application, unless it was told the same before.
    pub(super) fn notify_once(&mut self, notification: Notification) {
        if self.told.len() < MAX_TOLD && !self.told.contains(&notification) {
            self.told.push(notification.clone());
            self.notify(notification);
        }
    }

    /// Makes room for new notifications, if there is none.
    pub(super) fn forget_told(&mut self) {
        if self.told.len() >= MAX_TOLD {
            self.told.clear();
        }
    }

    /// Drops a frame of an unknown form, or such a message for a part of the node itself.
    pub(super) fn on_unknown(&mut self, node: Option<NodeName>, to: &str, message: &Term) {
        self.counters.ignored += 1;
        let to = shortened(to);
        let form = form(message);
        self.notify_once(Notification::NotUnderstood { node, to, form });
    }

    /// Drops a message for a name that is not registered.
    pub(super) fn on_undeliverable(&mut self, node: Option<NodeName>, to: &str) {
        self.counters.undeliverable += 1;
        self.notify_once(Notification::Undeliverable { node, to: shortened(to) });
    }

    /// Drops a frame that is too long or does not decode. If even its first bytes make no sense, and
    /// the peer has not shaken hands, the connection is closed for this reason.
    pub(super) fn on_unreadable(
        &mut self,
        connection: ConnectionId,
        bytes: &[u8],
        error: TermError,
        reason: CloseReason,
    ) {
        let Some(known) = self.connections.get(&connection) else {
            return;
        };
        let is_ready = known.stage == Stage::Ready;
        let from = known.peer.clone();
        let front = Term::decode_front(bytes).filter(|_| !connection.is_dialled());
        let forward = match front.and_then(|front| Incoming::from_term(front).ok()) {
            Some(Incoming::Forward { to, acknowledge, message }) => {
                Some((to, acknowledge, message))
            }
            _ if is_ready => None,
            _ => return self.close(connection, reason, false),
        };
        self.counters.refused += 1;
        self.notify(Notification::FrameRefused { node: from.clone(), error: error.clone() });
        let Some((to, acknowledge, message)) = forward else {
            return;
        };
        // An Erlang node would repeat it every second, for ever, and never tells its application of
        // an acknowledgment. A node of this library does, and gives up by itself.
        if let Some((sender, clock)) = acknowledge
            && to != RefKind::Name(UNREAD.into())
            && !self.is_kin(&sender)
        {
            self.acknowledge(&sender, clock);
        }
        self.end_wait(from, &to, unwrapped(message), error);
    }

    /// Ends the wait of the caller whose request or answer is unreadable, or of the watcher whose
    /// reason is.
    fn end_wait(&mut self, from: Option<NodeName>, to: &RefKind, front: Term, error: TermError) {
        let reply_to = match to {
            RefKind::Name(name) if name == MONITOR => {
                if let Generic::Cast(cast) = Generic::from_term(front, from.as_ref()) {
                    self.on_signal(from, &cast);
                }
                return;
            }
            RefKind::Name(name) if name == RPC_NAME => {
                let caller = from.and_then(|from| FunctionCall::caller(&front, &from));
                caller.map(|(reply_to, _)| reply_to)
            }
            RefKind::Name(_) => match Generic::from_term(front, from.as_ref()) {
                Generic::Call { caller, tag, .. } => {
                    Some(ReplyTo { caller, form: Form::Call(tag) })
                }
                _ => None,
            },
            RefKind::Pid(_) | RefKind::Reference(_) => {
                if let Some(number) = self.number_of(to) {
                    self.on_unreadable_answer(number, from, &front, error);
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

/// A message without its content, as `{'$gen_cast',{tag,_,_}}`.
fn form(message: &Term) -> String {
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
