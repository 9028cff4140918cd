//! Performs the actions of the protocol core, in order.

use std::sync::atomic::Ordering;

use partisan_proto::interface::{Delivery, DialError, LeaseStatus};
use partisan_proto::internals::services::Downs;
use partisan_proto::types::{CloseReason, ConnectionId, OpenError, Refusal};
use partisan_proto::wire::Frame;
use partisan_proto::{Action, Event, Notification};

use crate::driver::calls::HELD_CALL;
use crate::driver::connections::{Admit, EnqueueError, Outgoing, PeerLane};
use crate::driver::event_loop::{EventLoop, LoopEvent};
use crate::driver::events::NodeEvent;
use crate::driver::message_tickets::ReplySink;
use crate::driver::messaging::mailboxes::Arrived;
use crate::io::NodeActivity;
use crate::types::panics::{catch, in_current_span, log_panic};

/// The target of log events about the cluster.
const CLUSTER: &str = "partisan::cluster";

impl EventLoop {
    /// Performs all actions of the outbox. Events that result from them are left in `feedback`.
    pub(crate) fn perform(&mut self) {
        let mut actions = std::mem::take(&mut self.out.actions);
        self.usage.record(actions.len());
        for action in actions.drain(..) {
            // Broadcasts that follow each other are delivered together.
            if let Action::DeliverBroadcast(message) = action {
                self.buffer_broadcast(message);
                continue;
            }
            if !self.broadcasts.is_empty() {
                self.deliver_broadcasts();
            }
            self.perform_one(action);
        }
        self.deliver_broadcasts();
        self.out.actions = actions;
    }

    pub(super) fn perform_one(&mut self, action: Action) {
        if Downs::concerns(self.driver.me, &action) {
            self.driver.services.downs.lock().on_action(self.driver.clock(), &action);
        }

        match action {
            Action::Open { connection, addresses, timeout } => {
                let events = self.driver.events.clone();
                let tcp_timeout = self.driver.limits.tcp_timeout;
                let machine = self.driver.machine.clone();
                let dialing = async move {
                    let dialed = catch(machine.dial(&addresses, timeout, tcp_timeout)).await;
                    let result = dialed.unwrap_or_else(|panic| {
                        log_panic("a dial", &panic);
                        Err(OpenError::System)
                    });
                    // This fails only if the event loop has exited; nobody needs the result then.
                    let _ = events.send(LoopEvent::Dialed { connection, result }).await;
                };
                self.dials.insert(connection, self.helpers.spawn(in_current_span(dialing)));
            }
            Action::Send { connection, frame } => self.send(connection, &frame),
            Action::Close { connection, reason, flush } => self.close(connection, reason, flush),
            Action::Deliver(delivery) => self.deliver(delivery),
            Action::DeliverBroadcast(message) => {
                self.buffer_broadcast(message);
                self.deliver_broadcasts();
            }
            Action::Reply { ticket: HELD_CALL, .. } => self.serve_held_call(),
            Action::Reply { ticket, result } => {
                let sink = self.message_tickets.remove(ticket);
                match sink.or_else(|| self.tickets.remove(&ticket).map(ReplySink::Command)) {
                    Some(sink) => sink.answer(result, &mut self.completed),
                    None => self.on_reply(ticket, result),
                }
            }
            Action::Signal { process, signal } => self.signal(process, signal),
            Action::Serve(request) => self.serve(request),
            Action::End { process, reason } => self.on_process_ended(process, &reason),
            Action::Persist(bytes) => {
                if let Some(store) = &mut self.store {
                    store.write(bytes);
                }
            }
            Action::Ask { id, question } => {
                self.feedback.extend(self.driver.query_handlers.ask(id, question));
            }
            // Blocked senders wait for a new version.
            Action::Notify(Notification::BroadcastsWritable) => {
                self.driver.version.send_modify(|version| *version += 1);
            }
            Action::Notify(Notification::SubscribersMissed { handler, count, .. }) => {
                self.report_missed(handler, count);
            }
            Action::Notify(notification) => {
                self.log(&notification);
                self.driver.machine.observe(NodeActivity::Notified(&notification));
                self.driver.readiness.lock().on_notification(&self.core, &notification);
                if let Notification::LaneFailing(_) = notification {
                    self.driver.overviews.expect_concerns();
                }
                if let Notification::ExchangeEnded { exchange, handler, .. } = notification {
                    self.driver.query_handlers.on_exchange_ended(handler, exchange);
                }
                self.driver.emit(NodeEvent::Notification(notification));
            }
        }
    }

    fn send(&mut self, id: ConnectionId, frame: &Frame) {
        let Some(connection) = self.connections.get(&id) else {
            return;
        };
        if self.driver.config.on_demand.enabled {
            self.seal_for(connection, frame);
        }

        match self.driver.enqueue_behind_calls(connection, Outgoing::Frame(frame), Admit::Always) {
            Ok(false) | Err(EnqueueError::Closed) => {}
            // The queue's congestion has changed, which the core must learn.
            Ok(true) => {
                let room = connection.queue.report();
                self.feedback.extend(room.map(|room| Event::Room { connection: id, room }));
            }
            // Only a control frame can be rejected here: the peer is not reading, so disconnect.
            Err(EnqueueError::Full) => {
                let reason = CloseReason::Stalled;
                self.driver.counters.stalled.fetch_add(1, Ordering::Relaxed);
                let flush = false;
                self.close(id, reason, flush);
                self.feedback.push(Event::Closed { connection: id, reason });
            }
        }
    }

    pub(super) fn close(&mut self, id: ConnectionId, reason: CloseReason, flush: bool) {
        if let Some(dial) = self.dials.remove(&id) {
            dial.abort();
        }
        if let Some(connection) = self.forget(id) {
            tracing::debug!(connection = ?id, %reason, "closed");
            if flush {
                connection.flush_and_close();
            } else {
                connection.abort();
            }
        }
    }

    /// Delivers a message that came through the core instead of the fast path. This ignores the
    /// mailbox's limit, because the connection has already waited for capacity.
    fn deliver(&self, delivery: Delivery) {
        let Delivery { from, channel, relayed, destination, payload } = delivery;
        let lane = PeerLane::local(from, channel);
        let arrived = Arrived { destination, payload };
        self.driver.mailboxes.deliver_admitted(lane, relayed, arrived);
    }

    /// Logs a notification, and caches the node names in it. Failed dials of members repeat, so
    /// they are logged only at debug level.
    fn log(&self, notification: &Notification) {
        const OTHER_RELEASE: DialError = DialError::Closed(CloseReason::Refused(Refusal::Version));
        if let Notification::MemberJoined { spec, .. } | Notification::NodeUp { spec, .. } =
            notification
        {
            self.driver.names.learn(spec.name());
        }

        let text = self.driver.describe(notification);
        let limit = &self.driver.counters.report_limit;
        match notification {
            _ if !limit.lock().admit_notification(self.driver.clock(), notification) => {
                tracing::debug!(target: CLUSTER, "{text}");
            }
            Notification::DuplicateName { .. }
            | Notification::LeaseLost { .. }
            | Notification::LimitReached { .. } => {
                tracing::error!(target: CLUSTER, "{text}")
            }
            Notification::Leases { status: LeaseStatus::Working | LeaseStatus::Waiting(_) } => {
                tracing::info!(target: CLUSTER, "{text}");
            }
            Notification::ContactDialFailed { .. } if !notification.is_repetition() => {
                tracing::warn!(target: CLUSTER, "{text}");
            }
            // No retry mends this, so the operator must learn of it.
            Notification::PeerRefused { node: Some(node), refusal: Refusal::Version }
            | Notification::DialFailed { node: Some(node), error: OTHER_RELEASE, .. }
                if self.driver.counters.refused_releases.lock().admit(&node.to_string()) =>
            {
                tracing::warn!(target: CLUSTER, "{text}");
            }
            Notification::Removed { .. }
            | Notification::BroadcastsMissed { .. }
            | Notification::BroadcastReceiverSkipped { .. }
            | Notification::EncryptionFailed { .. }
            | Notification::Leases { .. }
            | Notification::TooManyPending { .. }
            | Notification::LaneFailing(_)
            | Notification::NeedsOnDemand
            | Notification::ChannelFallback { .. }
            | Notification::SmallActiveView
            | Notification::UnconfiguredPeer { .. }
            | Notification::Unreachable { .. }
            | Notification::MessagesDropped { .. }
            | Notification::PeerSuspected { .. } => tracing::warn!(target: CLUSTER, "{text}"),
            Notification::MemberJoined { .. }
            | Notification::BroadcastsHeldBack { .. }
            | Notification::MemberLeft { .. }
            | Notification::MemberForgotten { .. }
            | Notification::RemovedWhileDown
            | Notification::NodeUp { .. }
            | Notification::NodeDown { .. }
            | Notification::PeerTrusted { .. } => tracing::info!(target: CLUSTER, "{text}"),
            _ => tracing::debug!(target: CLUSTER, "{text}"),
        }
    }
}
