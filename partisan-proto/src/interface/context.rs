//! The context in which a component of a node handles an event or a change.

use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt::Debug;
use core::panic::AssertUnwindSafe;

use crate::config::Config;
use crate::interface::{
    Action, Answer, Change, Neighbors, Notification, Question, QuestionId, Routes, Timer, Timers,
};
use crate::types::log::{self, NodeNames};
use crate::types::{
    ChannelId, CommandError, ConnectionId, Duration, Incarnation, Instance, Instant, LossLedger,
    NodeId, NodeSpec, Serial, Ticket,
};
use crate::wire::{ControlMessage, Destination, Frame};

/// The identity and state of this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Me {
    /// This node and its current incarnation.
    pub instance: Instance,
    /// What the node announces about itself.
    pub spec: Arc<NodeSpec>,
    /// Whether the node is stopping.
    pub stopping: bool,
}

/// Gives a component access to the time, the node and the configuration, and collects its output.
#[derive(Debug)]
pub struct Context<'a> {
    /// The time of the current event.
    pub now: Instant,
    /// The configuration.
    pub config: &'a Config,
    /// The identity and state of this node.
    pub me: &'a mut Me,
    /// All timers of the node.
    pub timers: &'a mut Timers,
    /// The connected peers and their lanes. Only `connections` changes them.
    pub routes: &'a mut Routes,
    /// The neighbors of this node in the overlay. Only the manager changes them, with
    /// [`Context::neighbor_up`] and the related methods.
    pub neighbors: &'a mut Neighbors,
    pub(crate) names: &'a NodeNames,
    pub(crate) losses: &'a LossLedger,
    pub(crate) questions: &'a mut QuestionId,
    pub(crate) actions: &'a mut Vec<Action>,
    pub(crate) changes: &'a mut VecDeque<Change>,
    /// `None` if the driver accepts every message.
    pub(crate) receivers: Option<AssertUnwindSafe<&'a dyn Receivers>>,
}

/// The mailboxes of a driver, as the node sees them. See
/// [`Node::handle_with`](crate::Node::handle_with).
pub trait Receivers: Debug + Sync {
    /// Whether the driver has a mailbox that accepts a message for this destination. If so, the
    /// node usually emits an [`Action::Deliver`] in the same step.
    fn accepts(&self, destination: &Destination) -> bool;

    /// A counter that changes when the driver sends on this lane through the fast path. It prevents
    /// a session on demand from being closed as idle.
    fn frames_sent(&self, _lane: ConnectionId) -> u64 {
        0
    }

    /// Whether a local mailbox admits a message whose sender cannot wait: see `Admission::admits_detached`.
    #[doc(hidden)]
    fn admits_detached(&self, _destination: &Destination) -> bool {
        true
    }

    /// Whether an actor buffers output, so that its exit must wait for a
    /// [`Signal::FlushAndExit`](crate::Signal::FlushAndExit). After `false`, the node ends the actor in this step, so
    /// a driver with threads must perform none of its further effects.
    #[doc(hidden)]
    fn defer_exit(&self, _process: Serial) -> bool {
        false
    }

    /// Whether the driver has queued a [cast or a plain message](crate::driver::queues::is_unreported_message)
    /// on this lane through the fast path since the last call. The frames that the node sends next must not
    /// overtake those messages.
    fn take_sent_messages(&self, _lane: ConnectionId) -> bool {
        false
    }

    /// Makes the fast path refuse all further messages for a lane that has broken, and then returns what
    /// [`take_sent_messages`](Self::take_sent_messages) would. The node may fire monitors and links for them.
    fn close_fast_path(&self, _lane: ConnectionId) -> bool {
        false
    }

    /// Whether calls to or from this peer are pending, if the driver has its own call table. See
    /// `CallTable::has_calls_with`.
    fn has_calls_with(&self, _peer: NodeId) -> bool {
        false
    }

    /// Whether the process that got this request in an [`Action::Serve`] has certainly not begun it. The
    /// node asks when that process exits, for
    /// [`refuse_queued_at_shutdown`](crate::config::CallConfig::refuse_queued_at_shutdown).
    fn is_queued(&self, _request: &crate::types::ReplyTo) -> bool {
        false
    }
}

impl Context<'_> {
    /// The same context for a shorter lifetime, so that another type can contain it.
    pub(crate) fn reborrow(&mut self) -> Context<'_> {
        let Self {
            now, config, me, timers, routes, neighbors, questions, actions, changes, ..
        } = self;
        let receivers = self.receivers.as_deref().copied().map(AssertUnwindSafe);
        Context {
            now: *now,
            names: self.names,
            losses: self.losses,
            config,
            me,
            timers,
            routes,
            neighbors,
            questions,
            actions,
            changes,
            receivers,
        }
    }

    /// Whether the driver accepts a message for this destination.
    pub(crate) fn has_receiver(&self, destination: &Destination) -> bool {
        self.receivers.as_ref().is_none_or(|receivers| receivers.accepts(destination))
    }

    /// Adds an action for the driver.
    pub fn act(&mut self, action: Action) {
        self.actions.push(action);
    }

    /// Sends a frame on a connection.
    pub fn send_on(&mut self, connection: ConnectionId, frame: Frame) {
        self.actions.push(Action::Send { connection, frame });
    }

    /// Sends a control message to a connected peer, on the membership channel. Control messages
    /// arrive in order.
    ///
    /// Returns `false` and does nothing if there is no session with the peer.
    pub fn send(&mut self, peer: NodeId, message: ControlMessage) -> bool {
        match self.routes.membership_connection(peer) {
            Some(connection) => {
                self.send_on(connection, Frame::Control(message));
                true
            }
            None => false,
        }
    }

    /// Like [`Context::send`], but also works for a session on demand.
    pub(crate) fn send_in_session(&mut self, peer: NodeId, message: ControlMessage) -> bool {
        let connection = self.routes.control_connection(peer);
        connection.map(|connection| self.send_on(connection, Frame::Control(message))).is_some()
    }

    /// Sends a notification to the application.
    pub fn notify(&mut self, notification: Notification) {
        if log::is_enabled() {
            super::log::on_notification(self, &notification);
        }
        self.actions.push(Action::Notify(notification));
    }

    /// Replies to a command.
    pub fn reply(&mut self, ticket: Ticket, result: Result<Answer, CommandError>) {
        self.actions.push(Action::Reply { ticket, result });
    }

    /// Carries out [`Command::Stop`](crate::Command::Stop).
    pub(crate) fn stop(&mut self, ticket: Ticket) {
        self.me.stopping = true;
        self.change(Change::Flushing);
        self.change(Change::Stopping);
        self.notify(Notification::Stopped);
        self.reply(ticket, Ok(Answer::Done));
    }

    /// Queues a change for all components of the node.
    pub fn change(&mut self, change: Change) {
        if log::is_enabled() {
            super::log::on_change(self, &change);
        }
        self.changes.push_back(change);
    }

    /// Sends a query to the driver. The response arrives later, if at all, with the returned
    /// identifier.
    pub fn ask(&mut self, question: Question) -> QuestionId {
        self.questions.0 += 1;
        let id = *self.questions;
        self.actions.push(Action::Ask { id, question });
        id
    }

    /// Sets a timer relative to the current time, and replaces any earlier deadline of that timer.
    pub fn set_timer(&mut self, timer: Timer, after: Duration) {
        self.timers.set(timer, self.now + after);
    }

    /// Whether there is a session with this node. Always `true` for this node itself.
    #[must_use]
    pub fn is_connected(&self, node: NodeId) -> bool {
        node == self.me.instance.node || self.routes.peer(node).is_some()
    }

    /// Gives the node an incarnation greater than its current one and than `newest_gone`.
    pub fn reincarnate(&mut self, newest_gone: Incarnation) {
        let incarnation = self.me.instance.incarnation.max(newest_gone).next();
        self.me.instance.incarnation = incarnation;
    }

    /// Moves to a new incarnation after this node's membership ended with the incarnation `ended`.
    /// If that is later than the current one, this is a [`catch_up`](Self::catch_up).
    pub fn begin_stay_after(&mut self, ended: Incarnation) {
        match ended > self.me.instance.incarnation {
            true => self.catch_up(ended),
            false => self.reincarnate(ended),
        }
    }

    /// Gives the node an incarnation greater than `known`, an incarnation that its peers know and
    /// the node itself does not. That happens if the clock of the node went back and it lost its
    /// state.
    ///
    /// The node may have had even later incarnations that no peer reported. To avoid using one of
    /// them again, it skips up to 4,096 incarnations. The number depends on the current
    /// incarnation.
    pub fn catch_up(&mut self, known: Incarnation) {
        let skipped = self.me.instance.incarnation.0.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 52;
        self.reincarnate(Incarnation(known.0.saturating_add(skipped)).min(Incarnation::MAX));
    }

    /// The channel of the membership protocol.
    #[must_use]
    pub const fn membership_channel() -> ChannelId {
        ChannelId::MEMBERSHIP
    }
}
