//! The messages and broadcasts of the application.

use alloc::boxed::Box;
use alloc::sync::Arc;

use super::{Endpoint, EndpointEvent};
use crate::interface::{Answer, Broadcast, Command, Delivery, Send, SendReliable};
use crate::messaging::broadcast::{Broadcasts, Pace};
use crate::processes::host::NameRefused;
use crate::processes::mailbox::{Load, Next, Subscription};
use crate::types::{CommandError, Duration, HandlerId, Instant, MessageId, Ticket};
use crate::wire::{BroadcastMessage, Destination};

/// After this time a sender is told to try again, even without a sign of room.
const RETRY: Duration = Duration::from_millis(100);

/// When the application gets [`EndpointEvent::Writable`].
#[derive(Debug, Default)]
pub(super) struct Senders {
    /// `None` while no sender waits.
    pub(super) wake_at: Option<Instant>,
    /// The version of the routes when the wait began. It changes when a receiver resumes or a lane opens.
    routes_version: u64,
    /// A broadcast waits for a neighbor's confirmation.
    is_paced: bool,
    /// For each share, whether it was the application's turn when that share last got room.
    went_first: u8,
    /// The actors go on after the application has had its chance.
    actors_wait: bool,
    /// The application has sent something since the actors began to wait.
    has_sent: bool,
}

impl Senders {
    /// There may be room now.
    pub(super) fn on_room(&mut self) {
        self.wake_at = self.wake_at.and(Some(Instant::ZERO));
    }
}

/// Messages and broadcasts.
impl Endpoint {
    /// Sends a message without a guarantee that it arrives: see [`Command::Send`].
    ///
    /// # Errors
    /// After `QueueFull` or `LaneDown`, try again at [`EndpointEvent::Writable`]. Other errors say why
    /// the message cannot be sent. In each case nothing was sent.
    pub fn send(&mut self, now: Instant, send: Send) -> Result<Answer, CommandError> {
        self.set_time(now);
        self.senders.has_sent = true;
        let result = match self.host.has_room(&self.node, &send) {
            true => self.execute(Command::Send(send)),
            false => Err(CommandError::QueueFull(send.to)),
        };
        result.inspect_err(|error| self.on_refused(error))
    }

    /// Sends a message until its receiver acknowledges it: see [`Command::SendReliable`].
    /// [`EndpointEvent::Reply`] with the returned ticket tells the outcome.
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
        // The node keeps a message while another node's mailbox is full, but not one for its own.
        let is_full = send.to == self.id()
            && self.host.admission(&send.destination).is_some_and(|(to, _)| !to.admits_local());
        let result = match is_full {
            true => Err(CommandError::QueueFull(send.to)),
            false => match self.submit(Command::SendReliable(Box::new(send))) {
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
    /// As [`Endpoint::send`]. `QueueFull` also asks a very fast sender to wait for a neighbor: see
    /// [`Pace`].
    pub fn broadcast(
        &mut self,
        now: Instant,
        broadcast: Broadcast,
    ) -> Result<MessageId, CommandError> {
        self.set_time(now);
        self.senders.has_sent = true;
        if let Pace::Wait { node, .. } = self.node.broadcast_pace(self.now) {
            let error = CommandError::QueueFull(node);
            self.on_refused(&error);
            self.senders.is_paced = true;
            self.wake_senders();
            return Err(error);
        }
        match self.execute(Command::Broadcast(broadcast)) {
            Ok(Answer::Broadcast(id)) => Ok(id),
            Ok(_) => Err(CommandError::NotSupported("broadcasts")),
            Err(error) => Err(error).inspect_err(|error| self.on_refused(error)),
        }
    }

    /// Opens a mailbox with a name, which is full at `limit`. Its senders then wait.
    ///
    /// The inbox exists from the start, with the limit of [`HostOptions::mailbox`], and the first
    /// [`Endpoint::recv`] opens it. If it is not open after [`INBOX_GRACE`], it drops messages when full.
    ///
    /// # Errors
    /// The name is not free, or the destination is a process.
    ///
    /// [`HostOptions::mailbox`]: crate::process_host::HostOptions::mailbox
    /// [`INBOX_GRACE`]: crate::processes::mailbox::INBOX_GRACE
    pub fn open_mailbox(&mut self, mailbox: &Destination, limit: Load) -> Result<(), NameRefused> {
        self.host.open(mailbox, limit)
    }

    /// Takes the next message from the inbox, or from a mailbox of [`Endpoint::open_mailbox`].
    pub fn recv(&mut self, mailbox: &Destination) -> Option<Delivery> {
        if *mailbox == Destination::Inbox {
            self.host.admission(mailbox)?.0.open();
        }
        self.host.recv(mailbox).inspect(|_| self.on_room_made())
    }

    /// Removes a mailbox and the messages in it. Later messages for it are dropped and counted.
    pub fn close_mailbox(&mut self, mailbox: &Destination) {
        self.host.close(mailbox);
        self.on_room_made();
    }

    /// Keeps the broadcasts of a handler in `queue`, from the next one on. It replaces an earlier queue.
    /// Processes subscribe for themselves, with [`ActorContext::subscribe`].
    ///
    /// # Errors
    /// `UnknownHandler` if the handler is not configured, or if the application stores its broadcasts.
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
        Ok(())
    }

    /// Takes the next broadcast of a subscription, or the number of those that a lossy one has dropped.
    pub fn recv_broadcast(&mut self, handler: HandlerId) -> Option<Next> {
        let next = self.subscriptions.get_mut(&handler)?.pop(self.host.flow());
        next.inspect(|_| self.on_room_made())
    }

    /// Ends a subscription, and drops the broadcasts in it.
    pub fn unsubscribe(&mut self, handler: HandlerId) {
        if let Some(mut queue) = self.subscriptions.remove(&handler) {
            queue.close(self.host.flow());
            self.on_room_made();
        }
    }

    pub(super) fn deliver_broadcast(&mut self, message: Arc<BroadcastMessage>) {
        let handler = message.handler;
        let Some(queue) = self.subscriptions.get_mut(&handler) else { return };
        let was_empty = queue.is_empty();
        queue.push(message, self.host.flow());
        if was_empty {
            self.events.announce(EndpointEvent::Broadcasts(handler));
        }
    }

    /// The application has made room at a receiver. The next turn lets the senders go on.
    pub(super) fn on_room_made(&mut self) {
        self.has_made_room = true;
        self.senders.on_room();
    }

    /// These shares of a lane have room again. The application and the actors take turns at going first. Actors
    /// go on at once, so they would otherwise take all the room before the application learns of it.
    pub(super) fn on_lane_room(&mut self, shares: u8) {
        let Senders { wake_at, went_first, actors_wait, has_sent, .. } = &mut self.senders;
        *actors_wait &= !core::mem::take(has_sent);
        if !*actors_wait {
            *went_first ^= shares;
        }
        match *actors_wait || wake_at.is_some() && *went_first & shares != 0 {
            true => (*actors_wait, self.has_made_room) = (true, true),
            false => self.host.retry_blocked(),
        }
        self.senders.on_room();
    }

    /// Lets the actors use the room of a lane, once the application has used it or taken all its events.
    pub(super) fn continue_actors(&mut self) {
        if self.senders.actors_wait && (self.senders.has_sent || self.events.is_empty()) {
            self.senders.actors_wait = false;
            self.host.retry_blocked();
        }
        self.has_made_room |= self.senders.actors_wait;
    }

    /// Begins the wait for [`EndpointEvent::Writable`], if waiting helps against this error.
    pub(super) fn on_refused(&mut self, error: &CommandError) {
        use CommandError::{LaneDown, QueueFull, TooManyOutstanding, TooManyOutstandingBytes};
        let helps = matches!(
            error,
            QueueFull(_) | LaneDown(_) | TooManyOutstanding { .. } | TooManyOutstandingBytes { .. }
        );
        if helps && self.senders.wake_at.is_none() {
            self.senders.routes_version = self.node.routes().version();
            (self.senders.wake_at, self.senders.is_paced) = (Some(self.now + RETRY), false);
        }
    }

    pub(super) fn wake_senders(&mut self) {
        if self.senders.is_paced {
            let end = match self.node.broadcast_pace(self.now) {
                Pace::Wait { until, .. } => until,
                Pace::Single | Pace::Burst(_) => self.now,
            };
            self.senders.wake_at = self.senders.wake_at.map(|at| at.min(end));
            self.senders.is_paced = end > self.now;
        }
        let has_new_routes = self.senders.routes_version != self.node.routes().version();
        if self.senders.wake_at.take_if(|at| *at <= self.now || has_new_routes).is_some() {
            self.events.announce(EndpointEvent::Writable);
        }
    }
}
