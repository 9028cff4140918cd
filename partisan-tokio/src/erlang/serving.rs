//! Servers of a native node as servers of an Erlang cluster.

use std::future::pending;

use partisan_proto::ExitReason;
use partisan_proto::erlang::term::{Term, from_term, to_term};
use partisan_proto::processes::behaviour::{Protocol, Term as Value};
use partisan_proto::types::Failure;
use tokio::task::JoinSet;

use super::error::NodeError;
use super::mailbox::{Call, Content, Mailbox};
use super::node::Node;
use crate::api::behaviour::ServerHandle;
use crate::api::calls::RequestError;
use crate::api::process::Monitor;
use crate::api::sending::SendOptions;

/// How many calls to one server may wait for its answers. Further ones are refused.
const MAX_CALLS: usize = 16_384;

impl Node {
    /// Registers a server under a name, so that Erlang processes call it like any `gen_server`. The
    /// server is one that a native node started: a [`GenServer`](crate::behaviour::GenServer), state
    /// machine or event manager, which need not know that.
    ///
    /// Calls, replies and casts become terms and values as
    /// [`partisan_proto::erlang::term`] describes. Plain messages arrive as
    /// [`Info::Message`](crate::behaviour::Info::Message) whose payload is a [`Term`];
    /// [`Node::serve_with_infos`] gives them another type. A call that does not fit the type of the
    /// server fails with `{badarg, Text}`; a cast or plain message that does not is dropped, with a
    /// warning in the log.
    ///
    /// The registration ends with the server, and nodes that monitor the name learn the reason. A
    /// handle by name stands for whichever process has that name, also after restarts, so its
    /// registration lasts as long as this node.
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

    /// As [`Node::serve`], for a server whose plain messages are of the type `I`. They arrive as if a
    /// native node had sent them.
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
                let monitor = server.node().monitor(process).await;
                Some(monitor.map_err(|_| NodeError::Stopped)?)
            }
            None => None,
        };
        let mailbox = self.register(name).await?;
        tokio::spawn(serve::<I, P>(mailbox, server.clone(), monitor));
        Ok(())
    }
}

/// Passes messages to a server until it ends or the node stops.
async fn serve<I: Value, P: Protocol>(
    mut mailbox: Mailbox,
    server: ServerHandle<P>,
    mut monitor: Option<Monitor>,
) {
    let mut calls = JoinSet::new();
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
                Some(received) => pass::<I, P>(received.content, &server, &mut calls).await,
                None => return,
            },
        }
    };
    // The server may have sent its last answers just before its end.
    while calls.join_next().await.is_some() {}
    // An error means that this node has stopped.
    let _ = mailbox.end(reason_term(&reason)).await;
}

/// Passes one message to a server. The answer to a call follows in a task of its own.
async fn pass<I: Value, P: Protocol>(
    content: Content,
    server: &ServerHandle<P>,
    calls: &mut JoinSet<()>,
) {
    let misfit = match content {
        Content::Call(call) => return pass_call(call, server, calls).await,
        Content::Cast(cast) => match from_term(cast) {
            Ok(cast) => return server.cast(&cast).await,
            Err(error) => error,
        },
        Content::Info(info) => match from_term::<I>(info) {
            Ok(info) => {
                let target = server.reference().target().clone();
                let sent = server.node().send_to(target, &info, &SendOptions::default()).await;
                if let Err(error) = sent {
                    tracing::debug!(?server, %error, "a message from an Erlang node was not sent");
                }
                return;
            }
            Err(error) => error,
        },
        // These come to reserved names, and those have no typed servers.
        Content::Rpc { call, .. } => return refuse(call, Term::atom("undef")).await,
        Content::Broadcast { .. } => return,
    };
    tracing::warn!(?server, error = %misfit, "a message from an Erlang node is of another type");
}

async fn pass_call<P: Protocol>(call: Call, server: &ServerHandle<P>, calls: &mut JoinSet<()>) {
    if calls.len() >= MAX_CALLS {
        return refuse(call, Term::atom("system_limit")).await;
    }
    let request = match call.request::<P::Call>() {
        Ok(request) => request,
        Err(error) => return refuse(call, described("badarg", &error)).await,
    };
    // The caller has a timeout of its own.
    match server.send_request(&request, server.options().no_timeout()).await {
        Ok(pending) => {
            calls.spawn(async move {
                match pending.answer().await.map(|reply| to_term(&reply)) {
                    Ok(Ok(reply)) => {
                        if let Err(error) = call.reply(&reply).await {
                            tracing::debug!(%error, "an answer to an Erlang node was not sent");
                        }
                    }
                    Ok(Err(error)) => refuse(call, described("badarg", &error)).await,
                    Err(error) => refuse(call, failure_term(&error)).await,
                }
            });
        }
        Err(error) => refuse(call, failure_term(&error)).await,
    }
}

async fn refuse(call: Call, reason: Term) {
    tracing::debug!(%reason, "a call from an Erlang node is refused");
    // An error means that this node has stopped.
    let _ = call.reject(reason).await;
}

/// Why a call has no answer, as Erlang would say it.
fn failure_term(error: &RequestError) -> Term {
    match error.failure() {
        Some(Failure::NoProcess) => Term::atom("noproc"),
        Some(Failure::Exited(reason)) => reason_term(reason),
        Some(Failure::Overloaded) => Term::atom("system_limit"),
        _ => described("error", error),
    }
}

/// An exit reason as Erlang writes it.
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
        ExitReason::Panicked(text) => return described("panic", &text.text()),
        ExitReason::Other(bytes) => return Term::Binary(bytes.as_bytes().to_vec()),
    };
    Term::atom(atom)
}

/// `{Kind, Text}`.
fn described(kind: &'static str, text: &impl ToString) -> Term {
    Term::tuple([Term::atom(kind), Term::text(&text.to_string())])
}
