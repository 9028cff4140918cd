//! Implements [`CallDriver`], through which the core's call logic reaches this driver's call
//! tables, send queues, mailboxes and functions.

use std::borrow::Cow;
use std::ops::DerefMut;
use std::sync::Arc;

use bytes::Bytes;
use partisan_proto::driver::call::{CallDriver, CallRoute, Deadline};
use partisan_proto::driver::queues::Share;
use partisan_proto::interface::{Lane, Request, Servant, Server};
use partisan_proto::internals::call::{CallTable, Calls, JobKey, follower_bytes};
use partisan_proto::internals::wire::CallFrame;
use partisan_proto::types::{
    CallError, ConnectionId, Failure, Instance, ReplyTo, RequestId, Serial, TraceParent,
};
use partisan_proto::wire::{Frame, ServerAt};
use partisan_proto::{Action, ChannelId, CommandError, Instant, NodeId, Signal};

use super::shard::{OutcomeSender, Shard};
use crate::driver::Driver;
use crate::driver::connections::{Admit, EnqueueError, Outgoing};
use crate::driver::messaging::mailbox::MailboxQueue;
use crate::driver::processes::ProcessState;
use crate::driver::view::Published;
use crate::io::NodeActivity;

/// Where the outcome of a call goes.
#[derive(Debug)]
pub(crate) enum Caller {
    /// To a [`PendingCall`](super::PendingCall).
    Task(OutcomeSender),
    /// Into the mailbox of an actor, as a signal.
    Actor(Arc<ProcessState>),
    /// As `Task`, for a cast to this server. Once the task has stopped waiting, a failure is logged.
    Cast(Box<(OutcomeSender, Server)>),
}

impl From<OutcomeSender> for Caller {
    fn from(task: OutcomeSender) -> Self {
        Self::Task(task)
    }
}

/// A short-lived adapter that lets `Calls` use the driver and one call table.
pub(super) struct CallAdapter<'a> {
    driver: &'a Arc<Driver>,
    shard: &'a Shard,
    /// The mailbox of the server, once it is found.
    pub(super) mailbox: Option<Cow<'a, Arc<MailboxQueue>>>,
    /// Receives the requests for built-in functions. Set only in the event loop.
    pub(super) actions: Option<&'a mut Vec<Action>>,
    /// The trace context of the call that is being made.
    trace: Option<TraceParent>,
    /// The routes to use in place of the published ones.
    routes: Option<&'a Published>,
}

impl<'a> CallAdapter<'a> {
    /// Creates an adapter that uses the main table.
    #[inline]
    pub(super) fn new(driver: &'a Arc<Driver>) -> Self {
        Self {
            driver,
            shard: &driver.calls.main,
            mailbox: None,
            actions: None,
            trace: None,
            routes: None,
        }
    }

    /// Sets the trace context of the call.
    #[inline]
    pub(super) fn traced(self, trace: Option<TraceParent>) -> Self {
        Self { trace, ..self }
    }

    /// Uses these routes, which may not be published yet.
    pub(super) fn with(self, routes: &'a Published) -> Self {
        Self { routes: Some(routes), ..self }
    }

    #[inline]
    fn published<R>(&self, read: impl FnOnce(&Published) -> R) -> R {
        match self.routes {
            Some(published) => read(published),
            None => read(&self.driver.published.load()),
        }
    }

    /// Selects this table.
    #[inline]
    pub(super) fn on(self, shard: &'a Shard) -> Self {
        Self { shard, ..self }
    }

    /// Selects the table that holds a call made by this node.
    #[inline]
    pub(super) fn of(self, request: RequestId) -> Self {
        let shard = self.driver.calls.of_request(request);
        self.on(shard)
    }

    /// Selects the table that holds a call, whether its caller is local or remote.
    #[inline]
    pub(super) fn at(self, reply_to: &ReplyTo) -> Self {
        let shard = self.driver.table_of(reply_to);
        self.on(shard)
    }
}

impl CallDriver for CallAdapter<'_> {
    type Caller = Caller;

    #[inline]
    fn instance(&self) -> Instance {
        Instance { node: self.driver.me, incarnation: self.driver.mailboxes.birth() }
    }

    fn now(&self) -> Instant {
        self.driver.clock()
    }

    #[inline]
    fn table(&mut self) -> impl DerefMut<Target = CallTable<Caller>> {
        self.shard.table()
    }

    #[inline]
    fn remote_table(&mut self) -> impl DerefMut<Target = CallTable<Caller>> {
        self.driver.calls.main.table()
    }

    fn is_open(&mut self, request: &ReplyTo) -> bool {
        CallAdapter::new(self.driver).at(request).table().contains(request)
    }

    fn find(&mut self, address: &ServerAt) -> Option<Serial> {
        self.mailbox.insert(Cow::Owned(self.driver.mailboxes.server(address)?)).owner
    }

    #[inline]
    fn serve(&mut self, request: Request) -> Result<(), Failure> {
        self.driver.machine.observe(NodeActivity::Request(&request));
        match (&request.servant, &mut self.actions) {
            (Servant::Process(_), _) => {
                let mailbox = self.mailbox.as_ref().ok_or(Failure::NoProcess)?;
                mailbox.push_request(request.reply_to, request.payload)
            }
            (Servant::Function(name), Some(actions)) if name.is_reserved() => {
                actions.push(Action::Serve(request));
                Ok(())
            }
            (Servant::Function(name), _) => {
                let key = None;
                self.driver.functions.run(
                    name,
                    request.payload,
                    (request.reply_to, key),
                    self.driver,
                )
            }
        }
    }

    fn serve_in_order(&mut self, request: Request, key: JobKey) -> Result<(), Failure> {
        let name = match &request.servant {
            Servant::Function(name) if !name.is_reserved() => name,
            _ => return self.serve(request),
        };
        self.driver.machine.observe(NodeActivity::Request(&request));
        self.driver.functions.run(name, request.payload, (request.reply_to, Some(key)), self.driver)
    }

    #[inline]
    fn complete(&mut self, caller: Caller, call: ReplyTo, result: Result<Bytes, CallError>) {
        self.driver.machine.observe(NodeActivity::Outcome(call, &result));
        match caller {
            // This fails if the task no longer waits for the reply.
            Caller::Task(task) => _ = task.send(result),
            Caller::Cast(cast) => {
                let (task, server) = *cast;
                if let Err(outcome) = task.send(result) {
                    self.driver.on_cast_outcome(&server, &outcome);
                }
            }
            Caller::Actor(actor) => {
                actor.signal(Signal::Answer { number: call.request.number, result });
            }
        }
    }

    fn on_late_cast_failure(&mut self, peer: NodeId, failure: Failure) {
        let function = None;
        self.driver.on_cast_failed(peer, function, &CallError::Failed(failure));
    }

    fn channel_of(&self, connection: ConnectionId) -> ChannelId {
        let lane = self.published(|it| it.connections.get(connection)?.lane());
        lane.map_or(ChannelId::DEFAULT, |lane| lane.channel)
    }

    fn reads_ordering_keys(&self, peer: NodeId) -> bool {
        self.published(|it| it.routes.reads_ordering_keys(peer))
    }

    fn ends_with_process(caller: &Caller) -> bool {
        matches!(caller, Caller::Actor(_))
    }

    fn lane(&self, to: NodeId, lane: Lane, bytes: usize) -> Result<ConnectionId, CommandError> {
        self.published(|it| match it.lane(to, lane.channel, lane.key, bytes) {
            Ok(lane) => Ok(lane.id),
            Err(error) => Err(it.routes.explain(error)),
        })
    }

    fn lane_loads(&self, to: NodeId, channel: ChannelId) -> Vec<(ConnectionId, usize)> {
        self.published(|it| {
            let lanes = it.routes.parallel_lanes(to, channel);
            lanes.filter_map(|lane| Some((lane, it.connections.get(lane)?.queue.load()))).collect()
        })
    }

    #[inline]
    fn awaits_session(&self, peer: NodeId) -> bool {
        self.driver.config.on_demand.enabled && self.published(|it| it.routes.awaits_session(peer))
    }

    fn awaits_lane(&self, peer: NodeId, lane: Lane) -> bool {
        self.published(|it| it.routes.awaits_lane(peer, lane))
    }

    fn on_parked(&mut self, peer: NodeId) {
        // Check again: the lane may have opened between reading the routes and parking the call.
        let mut last_checked = self.driver.calls.resuming.lock();
        let published = self.driver.published.load_full();
        *last_checked =
            Calls(CallAdapter::new(self.driver).with(&published)).resume_after(*last_checked);
        if self.driver.calls.parked_len(peer) > 0 {
            self.driver.want_session(peer);
        }
    }

    #[inline]
    fn trace(&self) -> Option<TraceParent> {
        self.trace
    }

    fn send(&mut self, route: CallRoute, frame: Frame) -> Result<(), CommandError> {
        self.send_borrowed(route, frame.into())
    }

    fn send_borrowed(
        &mut self,
        route: CallRoute,
        frame: CallFrame<'_>,
    ) -> Result<(), CommandError> {
        let closed = || CommandError::NoSuchConnection(route.connection);
        let mut loaded = None;
        let published = self.routes.unwrap_or_else(|| loaded.insert(self.driver.published.load()));
        let connection = published.connections.get(route.connection).ok_or_else(closed)?;

        let bytes = frame.payload_frame_len();
        let max_frame = connection.max_frame();
        if connection.is_cut() {
            return Err(CommandError::Partitioned(route.peer));
        }
        if bytes > max_frame {
            return Err(CommandError::PayloadTooLarge { bytes, most: max_frame });
        }

        let outgoing = match &frame {
            CallFrame::Other(other) => Outgoing::Frame(other),
            call => Outgoing::Call(call),
        };
        // A non-call frame that was queued behind blocked calls has already reserved its capacity.
        let share = outgoing.share();
        let admit = if share == Share::Calls { Admit::IfRoom } else { Admit::Always };
        let queued = self.driver.enqueue(connection, outgoing, admit);
        if let (Admit::Always, CallFrame::Other(follower)) = (admit, &frame) {
            connection.queue.update(|shares| shares.release(share, follower_bytes(follower)));
        }

        match queued {
            Ok(_) => Ok(()),
            Err(EnqueueError::Full) => Err(CommandError::QueueFull(route.peer)),
            Err(EnqueueError::Closed) => Err(closed()),
        }
    }

    fn on_blocked(&mut self, route: CallRoute) {
        let mut table = self.driver.calls.main.table();
        table.request_flush(route);
        // The event loop clears this flag under the same lock, so it cannot clear it too late.
        self.published(|it| {
            let connection = it.connections.get(route.connection);
            connection.into_iter().for_each(|it| it.queue.set_calls_waiting(true));
        });
        drop(table);
        // Wake the loop to retry, because the queue may have drained since it rejected the frame.
        self.driver.operations.wake();
    }

    #[inline]
    fn on_deadline(&mut self, deadline: Deadline) {
        if self.driver.calls.schedule_wake(deadline, || self.now()) {
            self.driver.operations.wake();
        }
    }
}
