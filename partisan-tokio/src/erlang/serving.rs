//! Exposes the servers of a native node to an Erlang cluster.

use std::future::pending;

use partisan_proto::ExitReason;
use partisan_proto::driver::host::SESSION_TAG;
use partisan_proto::erlang::term::{Term, from_term};
use partisan_proto::processes::behaviour::{Protocol, Term as Value};
use partisan_proto::types::Failure;
use tokio::task::JoinSet;

use super::error::NodeError;
use super::mailbox::{Call, Content, Mailbox, tagged_text};
use super::node::Node;
use crate::api::behaviour::ServerHandle;
use crate::api::calls::RequestError;
use crate::api::process::Monitor;
use crate::api::sending::SendOptions;
use crate::types::log_limit::LogLimit;
use crate::types::panics::caught;

/// The maximum number of calls in flight per server. Further calls are rejected.
const MAX_CALLS: usize = 16_384;

impl Node {
    /// Registers a server under a name, so that Erlang processes can call it like any `gen_server`.
    /// The server runs unmodified on a native node. It can be a
    /// [`GenServer`](crate::behaviour::GenServer), a state machine or an event manager.
    ///
    /// Calls, replies and casts are converted between terms and Rust values as
    /// [`partisan_proto::erlang::term`] describes. Plain messages arrive as
    /// [`Info::Message`](crate::behaviour::Info::Message) whose payload is a [`Term`];
    /// [`Node::serve_with_infos`] gives them another type. A call of the wrong type fails with
    /// `{badarg, Text}`. A cast or plain message of the wrong type is dropped with a warning.
    ///
    /// When the server exits, the name is unregistered and remote monitors fire with the exit
    /// reason. A handle that addresses its server by name survives server restarts, so its
    /// registration lasts as long as this node runs.
    ///
    /// ```
    /// use std::time::Duration;
    /// use partisan_tokio::behaviour::{ActorContext, CallResult, Caller, GenServer, Next, Protocol};
    /// use partisan_tokio::{NodeName, erlang};
    ///
    /// #[derive(Debug, Default)]
    /// struct Counter(u64);
    ///
    /// impl Protocol for Counter {
    ///     type Call = ();
    ///     type Reply = u64;
    ///     type Cast = u64;
    /// }
    ///
    /// impl GenServer for Counter {
    ///     type Continue = ();
    ///
    ///     fn handle_call(
    ///         &mut self,
    ///         _: (),
    ///         _: Caller<u64>,
    ///         _: &mut ActorContext<'_>,
    ///     ) -> CallResult<Self> {
    ///         CallResult::reply(self.0)
    ///     }
    ///
    ///     fn handle_cast(&mut self, more: u64, _: &mut ActorContext<'_>) -> Next<Self> {
    ///         self.0 += more;
    ///         Next::Wait
    ///     }
    /// }
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let settings = partisan_tokio::Settings::new(NodeName::new("native@127.0.0.1")?);
    /// let native = partisan_tokio::Node::start(settings).await?;
    /// let counter = native.start_server(Counter(42)).await?;
    ///
    /// let member = erlang::Node::start(erlang::Settings::new("rust@127.0.0.1")).await?;
    /// member.serve("counter", &counter).await?;
    /// // In Erlang: 42 = partisan_gen_server:call({counter, 'rust@127.0.0.1'}, ok).
    /// let name = erlang::RemoteRef::name(member.name().clone(), "counter");
    /// assert_eq!(member.call::<u64>(&name, &(), Duration::from_secs(5)).await?, 42);
    /// # member.shutdown().await;
    /// # native.shutdown().await;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`NodeError`]; [`CommandError::NameTaken`](super::CommandError::NameTaken).
    pub async fn serve<P: Protocol>(
        &self,
        name: &str,
        server: &ServerHandle<P>,
    ) -> Result<(), NodeError> {
        self.serve_with_infos::<Term, P>(name, server).await
    }

    /// Like [`Node::serve`], for a server whose plain messages have the type `I`. They arrive as if
    /// a native node had sent them.
    ///
    /// # Errors
    /// [`NodeError`]; [`CommandError::NameTaken`](super::CommandError::NameTaken).
    pub async fn serve_with_infos<I: Value, P: Protocol>(
        &self,
        name: &str,
        server: &ServerHandle<P>,
    ) -> Result<(), NodeError> {
        let monitor = match server.process() {
            Some(process) => {
                let monitor = server.node().monitor_tagged(process.into(), SESSION_TAG).await;
                Some(monitor.map_err(|_| NodeError::Stopped)?)
            }
            None => None,
        };
        let mailbox = self.register(name).await?;
        self.0.requests.runtime.spawn(serve::<I, P>(mailbox, server.clone(), monitor));
        Ok(())
    }
}

/// Forwards messages to a server until it exits or the node stops.
async fn serve<I: Value, P: Protocol>(
    mut mailbox: Mailbox,
    server: ServerHandle<P>,
    mut monitor: Option<Monitor>,
) {
    let mut calls = JoinSet::new();
    let mut log_limit = LogLimit::new();
    let reason = loop {
        let ended = async {
            match &mut monitor {
                Some(monitor) => monitor.down().await.reason,
                None => pending().await,
            }
        };
        tokio::select! {
            biased;
            Some(_) = calls.join_next() => {}
            reason = ended => break reason,
            received = mailbox.recv() => match received {
                Some(received) => {
                    forward::<I, P>(received.content, &server, &mut calls, &mut log_limit).await;
                }
                None => return,
            },
        }
    };

    // The server may have replied just before it exited, so forward those replies before `DOWN`.
    while calls.join_next().await.is_some() {}
    // An error means that this node has stopped.
    let _ = mailbox.end(reason_term(&reason)).await;
}

/// Forwards one message to a server. For a call, a separate task awaits the reply.
async fn forward<I: Value, P: Protocol>(
    content: Content,
    server: &ServerHandle<P>,
    calls: &mut JoinSet<()>,
    log_limit: &mut LogLimit,
) {
    let type_error = match content {
        Content::Call(call) => return forward_call(call, server, calls).await,
        Content::Cast(cast) => match from_term(cast) {
            Ok(cast) => return server.cast(&cast).await,
            Err(error) => error,
        },
        Content::Info(info) => match from_term::<I>(info) {
            Ok(info) => {
                let target = server.reference().target().clone();
                let sent = server.node().send_to(target, &info, &SendOptions::default()).await;
                if let Err(error) = sent {
                    let text = "a message from an Erlang node was not sent";
                    caught(|| tracing::debug!(?server, %error, "{text}"));
                }
                return;
            }
            Err(error) => error,
        },
        // These only arrive for `RPC_NAME` and `BROADCAST_NAME`, which have no typed servers.
        Content::Rpc { call, .. } => return refuse(call, Term::atom("undef")).await,
        Content::Broadcast { .. } => return,
    };

    if log_limit.admit(&type_error.to_string()) {
        let text = "a message from an Erlang node is of another type";
        caught(|| tracing::warn!(?server, error = %type_error, "{text}"));
    }
}

async fn forward_call<P: Protocol>(call: Call, server: &ServerHandle<P>, calls: &mut JoinSet<()>) {
    if calls.len() >= MAX_CALLS {
        return refuse(call, Term::atom("system_limit")).await;
    }
    let request = match call.request::<P::Call>() {
        Ok(request) => request,
        Err(error) => return refuse(call, tagged_text("badarg", &error)).await,
    };

    // No timeout is needed here, because the Erlang caller has its own.
    let pending = match server.send_request(&request, server.options().no_timeout()).await {
        Ok(pending) => pending,
        Err(error) => return refuse(call, failure_term(&error)).await,
    };

    calls.spawn(async move {
        match pending.answer().await {
            Ok(reply) => {
                if let Err(error) = call.reply(&reply).await {
                    caught(|| tracing::warn!(%error, "a reply to an Erlang node was not sent"));
                }
            }
            Err(error) => refuse(call, failure_term(&error)).await,
        }
    });
}

async fn refuse(call: Call, reason: Term) {
    // The reason may hold data of the application.
    caught(|| tracing::debug!("a call from an Erlang node is refused"));
    // An error means that this node has stopped.
    let _ = call.reject(reason).await;
}

/// Converts a failed call to the equivalent Erlang error reason.
fn failure_term(error: &RequestError) -> Term {
    match error.failure() {
        Some(Failure::NoProcess) => Term::atom("noproc"),
        Some(Failure::Exited(reason)) => reason_term(reason),
        Some(Failure::Overloaded) => Term::atom("system_limit"),
        _ => tagged_text("error", error),
    }
}

/// Converts an exit reason to its Erlang equivalent.
fn reason_term(reason: &ExitReason) -> Term {
    let atom = match reason {
        ExitReason::Normal => "normal",
        ExitReason::Shutdown => "shutdown",
        ExitReason::Kill | ExitReason::Killed => "killed",
        ExitReason::NoProcess => "noproc",
        ExitReason::NoConnection => "noconnection",
        ExitReason::SystemLimit => "system_limit",
        ExitReason::ShutdownWith(bytes) => {
            let content = Term::Binary(bytes.as_bytes().to_vec());
            return Term::tuple([Term::atom("shutdown"), content]);
        }
        ExitReason::Panicked(text) => return tagged_text("panic", &text.text()),
        ExitReason::Other(bytes) => return Term::Binary(bytes.as_bytes().to_vec()),
    };
    Term::atom(atom)
}
