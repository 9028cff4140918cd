//! The messages for a registered name.

use std::pin::Pin;
use std::task::{Context, Poll};

use futures_util::{Stream, StreamExt};
use partisan_proto::erlang::term::{Term, from_term};
use partisan_proto::erlang::{Command, ReplyTo};
use partisan_proto::types::NodeName;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::error::NodeError;
use super::event_loop::{Input, Requests};
use super::inbox;

/// Receives the messages for a registered name. Dropping it unregisters the name, and remote
/// monitors on the name fire with the reason `normal`, or `{panic, Text}` if its owner has panicked.
#[derive(Debug)]
pub struct Mailbox {
    name: String,
    messages: inbox::Receiver,
    requests: Requests,
}

impl Mailbox {
    pub(super) const fn new(name: String, messages: inbox::Receiver, requests: Requests) -> Self {
        Self { name, messages, requests }
    }

    /// The registered name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The next message, or `None` once the node has stopped.
    ///
    /// # Cancel safety
    /// This method is cancel safe. If the future is dropped, no message is lost.
    pub async fn recv(&mut self) -> Option<Received> {
        self.next().await
    }

    /// Unregisters the name. Remote monitors on it fire with this reason.
    ///
    /// # Errors
    /// [`NodeError`].
    pub async fn end(mut self, reason: Term) -> Result<(), NodeError> {
        let command = Command::Unregister { name: self.name.clone(), reason };
        let done = self.requests.submit(|reply| Input::Command(command, Some(reply))).await?;
        // Until now, dropping this future has left the name to `Drop`.
        self.name.clear();
        done.await.map_err(|_| NodeError::Stopped)??;
        Ok(())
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
            let command = unregister_on_drop(std::mem::take(&mut self.name));
            self.requests.send_detached(Input::Command(command, None));
        }
    }
}

/// The command that frees the name of a dropped mailbox.
pub(super) fn unregister_on_drop(name: String) -> Command {
    Command::Unregister { name, reason: reason_of_drop("normal") }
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

/// A request whose caller awaits a reply. Dropping it [rejects](Call::reject) the request with the
/// reason `no_reply`, or `{panic, Text}` if its owner has panicked.
#[derive(Debug)]
pub struct Call {
    request: Term,
    /// `None` once the call has been answered.
    reply_to: Option<ReplyTo>,
    requests: Requests,
}

impl Call {
    pub(super) const fn new(request: Term, reply_to: ReplyTo, requests: Requests) -> Self {
        Self { request, reply_to: Some(reply_to), requests }
    }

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

    /// Sends the reply. As in Erlang, it is no error if the caller has gone.
    ///
    /// # Errors
    /// [`NodeError::Stopped`], or the reply cannot be encoded. The call then fails with
    /// `{badarg, Text}`.
    pub async fn reply<T: Serialize + ?Sized>(self, reply: &T) -> Result<(), NodeError> {
        match self.requests.dialect.to_term(reply) {
            Ok(reply) => self.answer(|to| Command::Respond { to, reply }).await,
            Err(error) => {
                self.reject(tagged_text("badarg", &error)).await?;
                Err(error.into())
            }
        }
    }

    /// Rejects the request. If the caller monitors the server, it fails immediately with this
    /// reason, as if the server had exited.
    ///
    /// # Errors
    /// [`NodeError::Stopped`].
    pub async fn reject(self, reason: Term) -> Result<(), NodeError> {
        self.answer(|to| Command::Reject { to, reason }).await
    }

    async fn answer(mut self, command: impl FnOnce(ReplyTo) -> Command) -> Result<(), NodeError> {
        let Some(to) = self.reply_to.take() else { return Ok(()) };
        self.requests.command(command(to)).await.map(|_| ())
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        if let Some(to) = self.reply_to.take() {
            let command = Command::Reject { to, reason: reason_of_drop("no_reply") };
            self.requests.send_detached(Input::Command(command, None));
        }
    }
}

/// The exit reason for a handle that is being dropped.
fn reason_of_drop(usual: &'static str) -> Term {
    match std::thread::panicking() {
        true => tagged_text("panic", &"the Rust task has panicked; see the log of its node"),
        false => Term::atom(usual),
    }
}

/// Builds the tuple `{Kind, Text}`.
pub(super) fn tagged_text(kind: &'static str, text: &impl ToString) -> Term {
    Term::tuple([Term::atom(kind), Term::text(&text.to_string())])
}
