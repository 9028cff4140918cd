//! Typed handles to servers.

use std::any::type_name;
use std::borrow::Cow;
use std::fmt;
use std::future::poll_fn;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use partisan_proto::interface::Lane;
use partisan_proto::internals::services::nested_request;
use partisan_proto::processes::behaviour::{
    Caller, Messages, Protocol, ServerRef, StateBytes, Status, SystemRequest, Term,
};
use partisan_proto::types::{Target, write_whole};
use partisan_proto::wire::{Destination, ProcessAt};
use partisan_proto::{ChannelId, CommandError, ExitReason, ProcessId};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::StopError;
use crate::api::Node;
use crate::api::calls::{
    CallOptions, Method, RequestError, RequestHandle, as_bytes, decoded, reply_of,
};
use crate::api::process::Process;
use crate::api::sending::SendOptions;
use crate::driver::calls::PendingCall;
use crate::driver::connections;
use crate::driver::messaging::mailbox::MailboxQueue;
use crate::types::boxed::Boxed;
use crate::types::error::SendError;
use crate::types::payloads;
use crate::types::scheduling::{poll_debt, poll_pace};

/// A handle to a local or remote server with the protocol `P`.
///
/// It is cheap to clone. It holds a handle to the calling node, and so keeps that node running.
///
/// The server sees the node as the caller, even if a process uses the handle. So a supervised event
/// handler that is added through a handle belongs to the node, and no process is told of its
/// removal. Use [`Process::call_server`] for that.
#[doc(alias = "actor ref")]
pub struct ServerHandle<P> {
    node: Node,
    server: ServerRef<P>,
    /// `None` means the default timeout.
    timeout: Option<Duration>,
    /// The server's mailbox, cached after the first lookup if the server is a local process.
    mailbox: OnceLock<Arc<MailboxQueue>>,
}

impl Process {
    /// Like [`ServerHandle::call`], with this process as the caller.
    ///
    /// That matters for a supervised event handler (`gen_event:add_sup_handler/3`). It is removed
    /// when the process that added it exits, and that process gets a
    /// [`HandlerExit`](super::gen_event::HandlerExit) when it is removed. So a supervised task can
    /// keep a handler installed:
    ///
    /// ```
    /// use partisan_tokio::behaviour::gen_event::{Answer, Ask, Bus, EventManager, HandlerExit};
    /// use partisan_tokio::behaviour::{ChildSpec, ServerHandle, task_child};
    /// use partisan_tokio::process::{Input, Process};
    ///
    /// async fn guard<B: Bus>(
    ///     mut process: Process,
    ///     manager: ServerHandle<EventManager<B>>,
    /// ) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    ///     // Also end if the manager is killed, which cannot report the removal.
    ///     process.monitor(manager.reference().target().clone()).await;
    ///     let add = Ask::Add { handler: "audit".into(), args: vec![], supervised: true };
    ///     if let Answer::Done(Err(error)) = process.call_server(&manager, &add).await? {
    ///         return Err(error.into());
    ///     }
    ///     match process.recv().await {
    ///         Some(Input::Message(it)) => Err(format!("{:?}", it.decode::<HandlerExit>()?).into()),
    ///         _ => Err("the manager has exited".into()),
    ///     }
    /// }
    ///
    /// fn guard_child<B: Bus>(manager: ServerHandle<EventManager<B>>) -> ChildSpec
    /// where
    ///     B::Event: Sync,
    ///     B::Query: Sync,
    /// {
    ///     task_child("audit guard", move |process, (): ()| guard(process, manager.clone()))
    /// }
    /// ```
    ///
    /// Through a `ServerHandle`, the node would be the handler's owner.
    ///
    /// # Errors
    /// [`RequestError`].
    pub async fn call_server<P: Protocol>(
        &self,
        server: &ServerHandle<P>,
        call: &P::Call,
    ) -> Result<P::Reply, RequestError> {
        let payload = ServerRef::<P>::write_call(call).map_err(RequestError::Encode)?;
        let target = server.reference().target().clone();
        decoded(self.call_bytes(target, payload, server.options()).await?)
    }
}

impl<P: Protocol> ServerHandle<P> {
    pub(super) const fn new(node: Node, server: ServerRef<P>) -> Self {
        Self { node, server, timeout: None, mailbox: OnceLock::new() }
    }

    /// The server's mailbox, if the server is local. A lookup by name is not cached, because
    /// another process may register the name later.
    #[inline]
    fn mailbox(&self) -> Option<Cow<'_, Arc<MailboxQueue>>> {
        if let Some(mailbox) = self.mailbox.get() {
            return Some(Cow::Borrowed(mailbox));
        }
        let target = self.server.target();
        if target.node() != self.node.id {
            return None;
        }
        let mailbox = self.node.driver.mailboxes.of_process(target)?;
        Some(match target {
            Target::Process(_) => Cow::Borrowed(self.mailbox.get_or_init(|| mailbox)),
            Target::Name(..) => Cow::Owned(mailbox),
        })
    }

    /// The reference to the server, which can be sent to other nodes.
    #[must_use]
    pub const fn reference(&self) -> &ServerRef<P> {
        &self.server
    }

    /// Converts the handle to a type that names only the server's messages, not the server's type.
    #[must_use]
    pub fn by_messages(self) -> ServerHandle<Messages<P::Call, P::Reply, P::Cast>> {
        let Self { node, server, timeout, mailbox } = self;
        ServerHandle { node, server: server.by_messages(), timeout, mailbox }
    }

    /// Returns a handle with this default timeout for its calls and clients. Without it, the
    /// timeout is five seconds.
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self { timeout: Some(timeout), ..self.clone() }
    }

    /// The identifier of the process, if the server is not referred to by name.
    #[must_use]
    pub const fn process(&self) -> Option<ProcessId> {
        self.server.process()
    }

    /// The node that makes the calls.
    #[must_use]
    pub const fn node(&self) -> &Node {
        &self.node
    }

    /// The options of [`ServerHandle::call`]: the handle's timeout and the reference's lane.
    #[must_use]
    pub fn options(&self) -> CallOptions {
        let options = self.timeout.map_or_else(CallOptions::default, CallOptions::from);
        options.or_lane(self.server.routed_lane())
    }

    /// Calls the server and waits for the reply, up to the [handle's timeout](Self::with_timeout)
    /// (`gen_server:call/2`).
    ///
    /// # Cancel safety
    /// Dropping the future cancels the call. The server may skip a request that it has not
    /// begun, as for [`Node::call`], and finishes one that it has.
    ///
    /// # Errors
    /// [`RequestError`].
    pub async fn call(&self, call: &P::Call) -> Result<P::Reply, RequestError> {
        // Bypass `call_method`, because each nested future slows a local call by a few percent.
        if !self.node.driver.spans.is_enabled() {
            return self.call_untraced(call, self.options()).await;
        }
        let method = None;
        Box::pin(self.call_method(call, self.options(), method)).await
    }

    /// Like [`ServerHandle::call`], with options for this call.
    ///
    /// The call keeps the handle's channel and ordering key, unless `options` sets them.
    ///
    /// # Errors
    /// [`RequestError`].
    pub async fn call_with(
        &self,
        call: &P::Call,
        options: impl Into<CallOptions>,
    ) -> Result<P::Reply, RequestError> {
        let method = None;
        self.call_method(call, options.into().or_lane(self.server.routed_lane()), method).await
    }

    pub(super) async fn call_method(
        &self,
        call: &P::Call,
        options: CallOptions,
        method: Option<Method<P::Reply>>,
    ) -> Result<P::Reply, RequestError> {
        let (name, error_of) = method.map(|it| (it.name, it.error)).unzip();
        let kind_and_key = || match self.server.target() {
            Target::Name(_, name) => (name.as_str(), None),
            // A method call is named after the interface's trait: its call type without the suffix.
            _ if name.is_some() => (type_name::<P::Call>().trim_end_matches("Call"), None),
            Target::Process(_) => (type_name::<P>(), None),
        };
        if let Some(span) = self.node.driver.spans.of_client(kind_and_key, name) {
            return span
                .run(self.call_untraced(call, options), RequestError::class, error_of)
                .await;
        }
        self.call_untraced(call, options).await
    }

    /// Like [`Self::call_with`], but opens no tracing span. The library's own calls use this.
    pub(crate) async fn call_untraced(
        &self,
        call: &P::Call,
        options: CallOptions,
    ) -> Result<P::Reply, RequestError> {
        poll_fn(poll_debt).await;
        let payload = ServerRef::<P>::write_call(call).map_err(RequestError::Encode)?;
        let driver = &self.node.driver;
        let target = self.server.target();

        // Slow path: the call must wait for queued operations, or fail because the node has
        // stopped.
        if self.node.is_behind() || driver.own.is_gone() {
            let reply = call_in_order(&self.node, target, self.mailbox(), payload, options).await?;
            return decoded(reply);
        }

        // Borrow the driver, so that callers on different threads do not contend on its refcount.
        let mut call = match self.mailbox().as_deref().and_then(|queue| Some((queue.owner?, queue)))
        {
            Some(server) => {
                let owner = driver.own.id.serial;
                PendingCall::local(Cow::Borrowed(driver), owner, server, payload, options.timeout)
            }
            None => PendingCall::remote(driver, target, payload, options.timeout, options.lane()),
        };
        decoded(reply_of(poll_fn(|cx| call.poll(cx)).await)?)
    }

    /// Sends a call and returns a handle to await the reply later (`gen_server:send_request/2`).
    ///
    /// The call keeps the handle's channel and ordering key, unless `options` sets them.
    ///
    /// # Errors
    /// [`RequestError`] when the request could not be sent.
    pub async fn send_request(
        &self,
        call: &P::Call,
        options: impl Into<CallOptions>,
    ) -> Result<RequestHandle<P::Reply>, RequestError> {
        let payload = ServerRef::<P>::write_call(call).map_err(RequestError::Encode)?;
        self.send_call(payload, options.into().or_lane(self.server.routed_lane())).await
    }

    /// Like [`Self::call_with`], for a call from the handler of one keyed server to another.
    pub(crate) async fn call_nested(
        &self,
        call: &P::Call,
        options: CallOptions,
    ) -> Result<P::Reply, RequestError> {
        let payload = ServerRef::<P>::write_call(call).map_err(RequestError::Encode)?;
        let payload = nested_request(&payload);
        let target = self.server.target();
        decoded(call_in_order(&self.node, target, self.mailbox(), payload, options).await?)
    }

    async fn send_call<R: DeserializeOwned>(
        &self,
        payload: Bytes,
        options: CallOptions,
    ) -> Result<RequestHandle<R>, RequestError> {
        let mailbox = self.mailbox();
        let from = (&self.node, &self.node.driver.own);
        let to = (|| self.server.target().clone().into(), mailbox.as_deref());
        RequestHandle::send_resolved(from, to, payload, options, decoded).await
    }

    /// Sends a message without waiting for a reply (`gen_server:cast/2`). It waits only under
    /// backpressure from the send queue or the mailbox. Errors are logged, and counted by
    /// [cause](crate::operations::LossCause). A monitor of the server [learns of them](crate::manual::messaging#confirm-that-casts-arrived).
    /// A server reports a cast that it cannot decode by its length, without its bytes. System requests such as `resume`
    /// pass a full mailbox.
    ///
    /// While a member is about to connect, up to 256 KiB of casts are queued for it, in order with
    /// calls and signals. Further casts wait until it has connected. If it fails to, they are lost,
    /// count in `casts_lost`, and fire the monitors and waiting links of their servers.
    ///
    /// While a session on demand opens, up to 256 KiB of casts are queued for its node, in order
    /// with later calls, messages and signals. A graceful shutdown sends them. A cast that needs
    /// another session waits while `on_demand.max_sessions` allows no further dial.
    ///
    /// # Limits
    ///
    /// The casts for sessions on demand are limited to 16 MiB for all nodes together. A cast waits
    /// if the queue of its session on demand is full. While `on_demand.max_sessions - 1` sessions
    /// are opening, one that needs another waits until its dial ends. A relayed send may overtake
    /// queued casts.
    ///
    /// To reach more nodes than `max_sessions`, use a loop or `node.servers(..).cast(..)`. Casts
    /// from concurrent tasks do not take turns, and are lost if their session does not open within
    /// `on_demand.timeout`.
    ///
    /// A server that is suspended or starting buffers 1,024 inputs in addition to its mailbox. Then
    /// casts wait and calls are refused, but it still handles system requests, up to eight at a time.
    /// So resume it from another task than the one that casts. `resume` returns before the buffered
    /// casts are handled. To wait for them, call the server.
    ///
    /// # Cancel safety
    /// If the future is dropped, the cast is sent whole or not at all. The first poll can return
    /// `Pending` although there is room, to let other tasks run. So code that cannot await should use
    /// [`ServerHandle::try_cast`] instead of `now_or_never`.
    pub async fn cast(&self, cast: &P::Cast) {
        let is_for_group = false;
        let sent = match ServerRef::<P>::write_cast_to(cast, payloads::store) {
            Ok(payload) => self.send(payload, is_for_group).await,
            Err(error) => Err(SendError::Encode(error)),
        };
        if let Err(error) = sent {
            self.node.on_cast_lost(self.server.target(), error).await;
        }
    }

    /// Sends a cast as [`ServerHandle::cast`] does, but never waits, so it also works outside async
    /// code. It overtakes no earlier `ServerHandle::cast` that has returned.
    ///
    /// ```
    /// # use partisan_tokio::behaviour::{Messages, ServerHandle};
    /// # use partisan_tokio::SendError;
    /// fn on_row(indexer: &ServerHandle<Messages<(), (), String>>, row: String) -> Result<(), SendError> {
    ///     match indexer.try_cast(&row) {
    ///         Err(error) if error.is_full() => Ok(eprintln!("the indexer is behind; skipping {row}")),
    ///         result => result,
    ///     }
    /// }
    /// ```
    ///
    /// Unlike `cast`, it queues nothing for a node that is still connecting, and it can reach the
    /// server before a monitor or link that you have just set.
    ///
    /// # Errors
    /// As [`Node::try_send`]; [`SendError::is_full`] is true under backpressure, and while an earlier
    /// operation of this handle is queued for the event loop. After an error the cast was not sent,
    /// and does not count in `casts_lost`. It is not an error if the server has exited.
    pub fn try_cast(&self, cast: &P::Cast) -> Result<(), SendError> {
        let payload = ServerRef::<P>::write_cast_to(cast, payloads::store);
        let payload = payload.map_err(SendError::Encode)?;
        let to = self.server.target().node();
        // A cast whose future was dropped may still be on its way through the event loop.
        if self.node.order.is_behind() {
            return Err(CommandError::QueueFull(to).into());
        }
        self.node.try_send_bytes(to, &payload, &self.send_options())
    }

    pub(super) async fn send(
        &self,
        mut payload: Bytes,
        is_for_group: bool,
    ) -> Result<(), SendError> {
        poll_fn(poll_pace).await;

        // Fast path: push straight into a local mailbox, if that overtakes no queued operation.
        if self.server.routed_lane().channel == ChannelId::DEFAULT
            && !self.node.is_behind()
            && let Some(mailbox) = self.mailbox()
        {
            let driver = &self.node.driver;
            let lane = connections::PeerLane::local(self.node.id, ChannelId::DEFAULT);
            let at = |serial| ProcessAt { birth: driver.mailboxes.birth(), serial };
            let to = || mailbox.owner.map(at).map(Destination::Process).unwrap_or_default();
            let deliver = |payload| mailbox.push_local(lane, payload);
            match driver.machine.observe_delivery(to, payload, deliver) {
                Ok(()) => return Ok(()),
                Err(unsent) => payload = unsent,
            }
        }

        let to = self.server.target().node();
        // Boxed to keep the future of a local cast small.
        Box::pin(self.node.cast_bytes(to, payload, is_for_group, &self.send_options())).await
    }

    fn send_options(&self) -> SendOptions {
        let Lane { channel, key } = self.server.routed_lane();
        let relay = false;
        let destination = Destination::of(self.server.target());
        SendOptions::from_parts(channel, key, relay).with_destination(destination)
    }

    /// Stops the server with this exit reason, and waits for it to exit (`gen_server:stop/3`).
    ///
    /// # Errors
    /// [`StopError`].
    pub async fn stop(
        &self,
        reason: ExitReason,
        timeout: impl Into<Option<Duration>>,
    ) -> Result<(), StopError> {
        let options = CallOptions { timeout: timeout.into(), ..self.options() };
        let request = SystemRequest::Stop(reason.clone());
        match self.system_with::<()>(request, options).await.map_err(StopError::from) {
            // The server exited with the requested reason, so the stop succeeded.
            Err(StopError::Ended(why)) if why == reason => Ok(()),
            outcome => outcome,
        }
    }

    /// Sends a system request, which every behavior handles. [`SystemRequest`] documents the reply
    /// type of each request.
    ///
    /// # Errors
    /// [`RequestError`].
    pub async fn system<R: Term>(&self, request: SystemRequest) -> Result<R, RequestError> {
        self.system_with(request, self.options()).await
    }

    async fn system_with<R: Term>(
        &self,
        request: SystemRequest,
        options: CallOptions,
    ) -> Result<R, RequestError> {
        let payload = request.write().map_err(RequestError::Encode)?;
        self.send_call(payload, options).await?.answer().await
    }

    /// Makes the server handle only system requests until [`ServerHandle::resume`]
    /// (`sys:suspend/1`).
    ///
    /// # Errors
    /// [`RequestError`].
    pub async fn suspend(&self) -> Result<(), RequestError> {
        self.system(SystemRequest::Suspend).await
    }

    /// Resumes the server after [`ServerHandle::suspend`] (`sys:resume/1`).
    ///
    /// # Errors
    /// [`RequestError`].
    pub async fn resume(&self) -> Result<(), RequestError> {
        self.system(SystemRequest::Resume).await
    }

    /// The status and the statistics of the server (`sys:get_status/1`, `sys:statistics/2`).
    ///
    /// # Errors
    /// [`RequestError`].
    pub async fn status(&self) -> Result<Status, RequestError> {
        self.system(SystemRequest::Status).await
    }

    /// Reports all that the server receives to `tracer`. `None` stops tracing (`sys:trace/2`).
    ///
    /// # Errors
    /// [`RequestError`].
    pub async fn trace(&self, tracer: Option<ProcessId>) -> Result<(), RequestError> {
        self.system(SystemRequest::Trace(tracer)).await
    }

    /// Fetches the server's state, serialized with postcard (`sys:get_state/1`). Returns `None` if
    /// the server does not expose its state.
    ///
    /// # Errors
    /// [`RequestError`].
    pub async fn state<T: DeserializeOwned>(&self) -> Result<Option<T>, RequestError> {
        let state: Option<StateBytes> = self.system(SystemRequest::GetState).await?;
        let read = |state: StateBytes| partisan_proto::types::read_whole(state.as_bytes());
        state.map(read).transpose().map_err(RequestError::Decode)
    }

    /// Replaces the state of the server; it is sent in the postcard format (`sys:replace_state/2`).
    /// Returns `false` if the server does not accept it.
    ///
    /// # Errors
    /// [`RequestError`].
    pub async fn replace_state<T: Serialize + ?Sized>(
        &self,
        state: &T,
    ) -> Result<bool, RequestError> {
        let bytes = write_whole(state).map_err(RequestError::Encode)?;
        match StateBytes::new(&bytes) {
            Some(state) => self.system(SystemRequest::ReplaceState(state)).await,
            None => Ok(false),
        }
    }
}

/// # Deferred replies
impl Node {
    /// Replies to a call that another process received (`gen_server:reply/2`). Only the first reply
    /// reaches the caller.
    ///
    /// # Errors
    /// [`RequestError::Encode`]; [`RequestError::Stopped`] when the node has stopped. It is not an
    /// error when the caller does not exist any more.
    pub async fn answer<R: Term>(&self, caller: Caller<R>, reply: &R) -> Result<(), RequestError> {
        let reply = Caller::write(reply).map_err(RequestError::Encode)?;
        self.reply(caller.reply_to(), Ok(reply)).await
    }
}

impl<P> Clone for ServerHandle<P> {
    fn clone(&self) -> Self {
        let node = self.node.clone();
        let server = self.server.clone();
        Self { node, server, timeout: self.timeout, mailbox: self.mailbox.clone() }
    }
}

impl<P> fmt::Debug for ServerHandle<P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.server, f)
    }
}

/// Makes a call that is ordered after all earlier operations of this node handle. The future is
/// boxed to keep the futures of fast-path calls small.
fn call_in_order<'a>(
    node: &'a Node,
    server: &'a Target,
    mailbox: Option<Cow<'a, Arc<MailboxQueue>>>,
    payload: Bytes,
    options: CallOptions,
) -> Boxed<'a, Result<Bytes, RequestError>> {
    Boxed::new(async move {
        let to = (|| server.clone().into(), mailbox.as_deref());
        let from = (node, &node.driver.own);
        RequestHandle::send_resolved(from, to, payload, options, as_bytes).await?.answer().await
    })
}
