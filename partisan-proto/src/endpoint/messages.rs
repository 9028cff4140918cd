//! Sending and receiving the application's messages and broadcasts, with backpressure.

use alloc::boxed::Box;
use alloc::sync::Arc;

use super::{Endpoint, EndpointEvent};
use crate::interface::{
    Answer, Broadcast, Command, Delivery, Event, Send, SendReliable, SubscriberState,
};
use crate::messaging::broadcast::Broadcasts;
use crate::processes::host::NameRefused;
use crate::processes::mailbox::{Load, Next, Subscription};
use crate::types::{CommandError, Duration, HandlerId, Instant, MessageId, Ticket};
use crate::wire::{BroadcastMessage, Destination};

/// A blocked sender gets `Writable` after this interval, even if no capacity was freed.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Tracks when to send [`EndpointEvent::Writable`] to the application.
#[derive(Debug, Default)]
pub(super) struct Senders {
    /// `None` while no sender is blocked.
    pub(super) wake_at: Option<Instant>,
    /// The routes version when the sender was blocked. The version changes when a receiver resumes
    /// or a lane opens.
    routes_version: u64,
    /// One bit per queue share: whether the application went first when it last freed capacity.
    app_went_first: u8,
    /// Blocked actors stay paused until the application has had a chance to send.
    are_actors_paused: bool,
    /// The application has sent something since the actors were paused.
    has_sent: bool,
}

impl Senders {
    /// Wakes a blocked sender, because capacity may have been freed.
    pub(super) fn on_room(&mut self) {
        self.wake_at = self.wake_at.and(Some(Instant::ZERO));
    }
}

/// Messages and broadcasts.
impl Endpoint {
    /// Sends a message with best-effort delivery: see [`Command::Send`].
    ///
    /// # Errors
    /// After `QueueFull` or `LaneDown`, try again at [`EndpointEvent::Writable`]. Other errors say
    /// why the message cannot be sent. In each case nothing was sent.
    pub fn send(&mut self, now: Instant, send: Send) -> Result<Answer, CommandError> {
        self.set_time(now);
        self.senders.has_sent = true;
        let result = match self.host.has_room(&self.node, &send) {
            true => self.execute(Command::Send(send)),
            false => Err(CommandError::QueueFull(send.to)),
        };
        result.inspect_err(|error| self.on_refused(error))
    }

    /// Sends a message, and retransmits it until it is acknowledged: see [`Command::SendReliable`].
    /// The outcome arrives as an [`EndpointEvent::Reply`] with the returned ticket.
    ///
    /// # Errors
    /// After `TooManyOutstanding`, `TooManyOutstandingBytes` or `QueueFull`, try again at
    /// [`EndpointEvent::Writable`]. Other errors say why the message cannot be sent.
    pub fn send_reliable(
        &mut self,
        now: Instant,
        send: SendReliable,
    ) -> Result<Ticket, CommandError> {
        self.set_time(now);
        // The node buffers a message for a full remote mailbox, but not for a full local one.
        let is_full = send.to == self.id()
            && self.host.admission(&send.destination).is_some_and(|(to, _)| !to.admits_local());
        let result = match is_full {
            true => Err(CommandError::QueueFull(send.to)),
            false => match self.submit(Command::SendReliable(Box::new(send))) {
                // An immediate error is returned directly. Every other result arrives as an event.
                (_, Some(Err(error))) => Err(error),
                (ticket, Some(result)) => {
                    self.events.push(EndpointEvent::Reply { ticket, result });
                    Ok(ticket)
                }
                (ticket, None) => Ok(ticket),
            },
        };
        result.inspect_err(|error| self.on_refused(error))
    }

    /// Sends a message to all nodes of the cluster: see [`Command::Broadcast`].
    ///
    /// # Errors
    /// The same as for [`Endpoint::send`]. `QueueFull` means that a whole cache
    /// (`broadcast.cache`) of earlier broadcasts has not reached all neighbors, or a local subscriber.
    /// During the [first join](crate::Node::is_joining), the node accepts half a cache, and sends it afterward.
    pub fn broadcast(
        &mut self,
        now: Instant,
        broadcast: Broadcast,
    ) -> Result<MessageId, CommandError> {
        self.set_time(now);
        self.senders.has_sent = true;
        match self.execute(Command::Broadcast(broadcast)) {
            Ok(Answer::Broadcast(id)) => Ok(id),
            Ok(_) => Err(CommandError::NotSupported("broadcasts")),
            Err(error) => Err(error).inspect_err(|error| self.on_refused(error)),
        }
    }

    /// Opens a named mailbox that applies backpressure to its senders once it reaches `limit`.
    ///
    /// The inbox always exists, with the limit [`HostOptions::mailbox`], and the first
    /// [`Endpoint::recv`] opens it. If it is still unopened after [`INBOX_GRACE`], it drops
    /// messages when it is full.
    ///
    /// # Errors
    /// The name is not available, or the destination is a process.
    ///
    /// [`HostOptions::mailbox`]: crate::driver::process_host::HostOptions::mailbox
    /// [`INBOX_GRACE`]: crate::processes::mailbox::INBOX_GRACE
    pub fn open_mailbox(&mut self, mailbox: &Destination, limit: Load) -> Result<(), NameRefused> {
        self.host.open(mailbox, limit)
    }

    /// Takes the next message from the inbox, or from a mailbox of [`Endpoint::open_mailbox`].
    pub fn recv(&mut self, mailbox: &Destination) -> Option<Delivery> {
        if *mailbox == Destination::Inbox {
            self.host.admission(mailbox)?.0.open();
        }
        self.host.recv(mailbox).inspect(|_| self.on_capacity_freed())
    }

    /// Removes a mailbox and the messages in it. Later messages for it are dropped and counted.
    pub fn close_mailbox(&mut self, mailbox: &Destination) {
        self.host.close(mailbox);
        self.on_capacity_freed();
    }

    /// Subscribes to a handler: its future broadcasts go into `queue`, which replaces any earlier
    /// queue. Processes use [`ActorContext::subscribe`] instead.
    ///
    /// # Errors
    /// `UnknownHandler` if the handler is not configured, or if the application provides its store.
    ///
    /// [`ActorContext::subscribe`]: crate::processes::ActorContext::subscribe
    pub fn subscribe(
        &mut self,
        handler: HandlerId,
        queue: Subscription,
    ) -> Result<(), CommandError> {
        if !Broadcasts::delivers(self.node.config(), handler) {
            return Err(CommandError::UnknownHandler(handler));
        }
        self.unsubscribe(handler);
        self.subscriptions.insert(handler, queue);
        self.host.on_registered(Event::Subscribed { handler });
        Ok(())
    }

    /// Takes the next broadcast of a subscription, or the number of those that it has missed.
    pub fn recv_broadcast(&mut self, handler: HandlerId) -> Option<Next> {
        let next = self.subscriptions.get_mut(&handler)?.pop(self.host.flow());
        next.inspect(|_| self.on_capacity_freed())
    }

    /// Ends a subscription, and drops the broadcasts in it.
    pub fn unsubscribe(&mut self, handler: HandlerId) {
        if let Some(mut queue) = self.subscriptions.remove(&handler) {
            queue.close(self.host.flow());
            let state = SubscriberState::Ready;
            let event = Event::SubscriberState { handler, state, backlog: None };
            self.node.handle(self.now, event, &mut self.out);
            self.on_capacity_freed();
        }
    }

    pub(super) fn deliver_broadcast(&mut self, message: Arc<BroadcastMessage>) {
        let handler = message.handler;
        let Some(queue) = self.subscriptions.get_mut(&handler) else {
            return self.node.on_no_subscription(handler, message.message_count() as u64);
        };
        let was_empty = queue.is_empty();
        queue.push(message, self.host.flow());
        if was_empty {
            self.events.announce(EndpointEvent::Broadcasts(handler));
        }
        // The node is told once its current actions are performed.
        self.has_full_subscriber |=
            queue.state(self.now, &self.node.config().broadcast) != SubscriberState::Ready;
    }

    /// Tells a subscription of broadcasts that never reached this node.
    pub(super) fn report_missed(&mut self, handler: HandlerId, count: u64) {
        let Some(queue) = self.subscriptions.get_mut(&handler) else { return };
        if queue.is_empty() {
            self.events.announce(EndpointEvent::Broadcasts(handler));
        }
        queue.add_missed(count);
    }

    /// Tells the node which subscriptions hold senders back, while any is full.
    pub(super) fn report_subscribers(&mut self) {
        if !core::mem::take(&mut self.has_full_subscriber) {
            return;
        }
        for (handler, queue) in self.subscriptions.iter_mut() {
            let state = queue.state(self.now, &self.node.config().broadcast);
            self.has_full_subscriber |= state != SubscriberState::Ready;
            let backlog = Some(queue.backlog());
            let event = Event::SubscriberState { handler: *handler, state, backlog };
            self.node.handle(self.now, event, &mut self.out);
        }
    }

    /// The application has freed capacity at a receiver. The next turn resumes blocked senders.
    pub(super) fn on_capacity_freed(&mut self) {
        self.has_freed_capacity = true;
        self.senders.on_room();
    }

    /// Handles freed capacity in a lane's send queue. `shares` has one bit per queue share.
    ///
    /// The application and the actors alternate in going first. Actors resume immediately, so they
    /// would otherwise use up the capacity before the application gets `Writable`, and starve it.
    pub(super) fn on_lane_capacity(&mut self, shares: u8) {
        let Senders { wake_at, app_went_first, are_actors_paused, has_sent, .. } =
            &mut self.senders;
        // End the actors' pause once the application has used its turn.
        *are_actors_paused &= !core::mem::take(has_sent);
        // Alternate who goes first, unless the application's turn is still pending.
        if !*are_actors_paused {
            *app_went_first ^= shares;
        }
        // Pause the actors if it is the turn of an application that is waiting to send.
        match *are_actors_paused || wake_at.is_some() && *app_went_first & shares != 0 {
            true => (*are_actors_paused, self.has_freed_capacity) = (true, true),
            false => self.host.retry_blocked(),
        }
        self.senders.on_room();
    }

    /// Resumes the paused actors once the application has sent something or drained its events.
    pub(super) fn resume_actors(&mut self) {
        if self.senders.are_actors_paused && (self.senders.has_sent || self.events.is_empty()) {
            self.senders.are_actors_paused = false;
            self.host.retry_blocked();
        }
        self.has_freed_capacity |= self.senders.are_actors_paused;
    }

    /// Schedules [`EndpointEvent::Writable`] if the error is one that a retry can resolve.
    pub(super) fn on_refused(&mut self, error: &CommandError) {
        use CommandError::{LaneDown, QueueFull, TooManyOutstanding, TooManyOutstandingBytes};
        let is_retryable = matches!(
            error,
            QueueFull(_) | LaneDown(_) | TooManyOutstanding { .. } | TooManyOutstandingBytes { .. }
        );
        if is_retryable && self.senders.wake_at.is_none() {
            self.senders.routes_version = self.node.routes().version();
            self.senders.wake_at = Some(self.now + RETRY_INTERVAL);
        }
    }

    pub(super) fn wake_senders(&mut self) {
        let has_new_routes = self.senders.routes_version != self.node.routes().version();
        if self.senders.wake_at.take_if(|at| *at <= self.now || has_new_routes).is_some() {
            self.events.announce(EndpointEvent::Writable);
        }
    }
}
