//! The messages for a registered name.

use std::pin::Pin;
use std::task::{Context, Poll};

use futures_util::{Stream, StreamExt};
use partisan_proto::erlang::term::{Term, from_term, to_term};
use partisan_proto::erlang::{Command, ReplyTo};
use partisan_proto::types::NodeName;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::mpsc;

use super::error::NodeError;
use super::event_loop::{Input, Requests};

/// Receives the messages for a registered name. Dropping it unregisters the name, and remote
/// monitors on the name fire with the reason `normal`.
#[derive(Debug)]
pub struct Mailbox {
    name: String,
    messages: mpsc::Receiver<Received>,
    requests: Requests,
}

impl Mailbox {
    pub(super) const fn new(
        name: String,
        messages: mpsc::Receiver<Received>,
        requests: Requests,
    ) -> Self {
        Self { name, messages, requests }
    }

    /// The registered name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The next message, or `None` once the node has stopped. Cancel safe: no message is lost.
    pub async fn recv(&mut self) -> Option<Received> {
        self.next().await
    }

    /// Unregisters the name. Remote monitors on it fire with this reason.
    ///
    /// # Errors
    /// [`NodeError`].
    pub async fn end(mut self, reason: Term) -> Result<(), NodeError> {
        let command = Command::Unregister { name: std::mem::take(&mut self.name), reason };
        self.requests.command(command).await.map(|_| ())
    }
}

impl Stream for Mailbox {
    type Item = Received;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Received>> {
        self.messages.poll_recv(cx)
    }
}

impl Drop for Mailbox {
    fn drop(&mut self) {
        // An empty name means that `end` has already unregistered it.
        if !self.name.is_empty() {
            let name = std::mem::take(&mut self.name);
            let command = Command::Unregister { name, reason: Term::atom("normal") };
            self.requests.send_detached(Input::Command(command, None));
        }
    }
}

/// A message that arrived.
#[derive(Debug)]
pub struct Received {
    /// The sending node. `None` if it is unknown, for example because its hello had not arrived.
    pub from: Option<NodeName>,
    /// The message.
    pub content: Content,
}

/// The kinds of messages, as `gen_server` distinguishes them.
#[derive(Debug)]
#[non_exhaustive]
pub enum Content {
    /// A plain message (`handle_info`).
    Info(Term),
    /// A cast (`handle_cast`).
    Cast(Term),
    /// A call (`handle_call`), whose caller awaits a reply.
    Call(Call),
    /// A function call, for the name [`RPC_NAME`](super::RPC_NAME) only.
    Rpc {
        /// The module.
        module: String,
        /// The function.
        function: String,
        /// The caller, and the list of arguments as the request.
        call: Call,
    },
    /// A broadcast, for the name [`BROADCAST_NAME`](super::BROADCAST_NAME) only.
    Broadcast {
        /// The handler: the module that receives the broadcast on Erlang nodes.
        handler: String,
        /// The identifier.
        id: Term,
        /// The content.
        payload: Term,
    },
}

/// A request whose caller awaits a reply.
#[derive(Debug)]
pub struct Call {
    pub(super) request: Term,
    pub(super) reply_to: ReplyTo,
    pub(super) requests: Requests,
}

impl Call {
    /// The request as a term.
    #[must_use]
    pub const fn term(&self) -> &Term {
        &self.request
    }

    /// The request as a value.
    ///
    /// # Errors
    /// [`NodeError::Convert`] if it is of another type.
    pub fn request<T: DeserializeOwned>(&self) -> Result<T, NodeError> {
        Ok(from_term(self.request.clone())?)
    }

    /// Sends the reply.
    ///
    /// # Errors
    /// [`NodeError`]; [`CommandError::NotConnected`](super::CommandError) if the caller's node is
    /// gone.
    pub async fn reply<T: Serialize + ?Sized>(self, reply: &T) -> Result<(), NodeError> {
        let command = Command::Respond { to: self.reply_to, reply: to_term(reply)? };
        self.requests.command(command).await.map(|_| ())
    }

    /// Rejects the request. If the caller monitors the server, it fails immediately with this
    /// reason, as if the server had exited.
    ///
    /// # Errors
    /// [`NodeError::Stopped`].
    pub async fn reject(self, reason: Term) -> Result<(), NodeError> {
        let command = Command::Reject { to: self.reply_to, reason };
        self.requests.command(command).await.map(|_| ())
    }
}
