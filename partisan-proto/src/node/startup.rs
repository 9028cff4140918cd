//! Connects the mail that a starting node holds to its frames, its calls and its driver.

use super::Node;
use super::parts::Parts;
use crate::interface::{Action, Answer, Context, Delivery, Notification, Outbox};
use crate::processes::call::CallRoute;
use crate::processes::{Addressee, Cancelable, Early, EarlyRequest};
use crate::types::{Instant, Ticket};
use crate::wire::{Frame, ProcessMessage};

impl Node {
    /// Whether the node holds what peers send to names that are not registered yet: see
    /// [`ProcessConfig::hold_until_started`](crate::config::ProcessConfig::hold_until_started).
    #[must_use]
    pub fn is_starting(&self) -> bool {
        self.config.processes.holds_early_mail()
            && self.optional.get().is_none_or(|parts| !parts.processes.early_mail.has_started())
    }

    /// Offers a call frame to a node that is starting, for a driver with its own call table. Returns
    /// the frame unless the node keeps it. The node replies to `ticket` at the place where the driver
    /// must handle the request from [`Node::take_held_call`].
    #[doc(hidden)]
    pub fn hold_call(
        &mut self,
        now: Instant,
        ticket: Ticket,
        (route, frame): (CallRoute, Frame),
        out: &mut Outbox,
    ) -> Option<Frame> {
        if !self.is_starting() {
            return Some(frame);
        }
        let mut passed = None;
        self.run_at(now, out, |parts, cx| passed = parts.hold_call(cx, Some(ticket), route, frame));
        passed
    }

    /// Takes the oldest released request: see [`Node::hold_call`].
    #[doc(hidden)]
    pub fn take_held_call(&mut self) -> Option<(CallRoute, Frame)> {
        self.optional.get_mut()?.calls.released.pop_front()
    }
}

impl Parts<'_> {
    pub(super) fn finish_startup(&mut self, cx: &mut Context<'_>) {
        if cx.config.processes.holds_early_mail() {
            self.optional.processes(cx).early_mail.finish_startup();
            self.handle_released(cx);
        }
    }

    /// Releases what is held for a mailbox, a function or a subscription of the driver.
    pub(super) fn on_registered(&mut self, cx: &Context<'_>, name: Addressee) {
        self.optional.processes(cx).early_mail.on_registered(name);
    }

    /// Delivers a peer's plain message, unless it must wait for its name.
    #[inline]
    pub(super) fn deliver_or_hold(&mut self, cx: &mut Context<'_>, message: Delivery) {
        if !cx.config.processes.holds_early_mail() {
            return cx.act(Action::Deliver(message));
        }
        if let Some(Early::Message(message)) =
            self.optional.processes(cx).hold(cx, Early::Message(message))
        {
            cx.act(Action::Deliver(message));
        }
    }

    /// Holds the plain message that the relay has delivered with its last action, if that is at
    /// `first_action` or later.
    pub(super) fn hold_relayed(&mut self, cx: &mut Context<'_>, first_action: usize) {
        let is_new = cx.actions.len() > first_action;
        if let Some(Action::Deliver(message)) =
            cx.actions.pop_if(|last| is_new && matches!(last, Action::Deliver(_)))
        {
            self.deliver_or_hold(cx, message);
        }
    }

    /// Holds the broadcasts of peers that have no subscriber yet, among the actions from `first_action` on.
    pub(super) fn hold_broadcasts(&mut self, cx: &mut Context<'_>, first_action: usize) {
        if self.optional.get().is_some_and(|parts| parts.processes.early_mail.has_started()) {
            return;
        }
        for action in cx.actions.split_off(first_action.min(cx.actions.len())) {
            let item = match &action {
                Action::DeliverBroadcast(it) if it.id.origin.node != cx.me.instance.node => {
                    Some((it.target_handler(), Early::Broadcast(it.clone())))
                }
                &Action::Notify(Notification::SubscribersMissed { handler, count }) => {
                    Some((handler, Early::Missed(handler, count)))
                }
                _ => None,
            };
            let item = item.filter(|(handler, _)| !self.broadcast.is_of_library(*handler));
            if item.is_none_or(|(_, item)| self.optional.processes(cx).hold(cx, item).is_some()) {
                cx.act(action);
            }
        }
        // The broadcasts may have displaced other mail. All frames so far are in order.
        if let Some(parts) = self.optional.get_mut() {
            parts.calls.ordered = cx.actions.len();
        }
        self.finish(cx);
    }

    /// Holds a request that must wait for its name, or drops the held one that a frame withdraws.
    /// Returns any other frame.
    pub(super) fn hold_call(
        &mut self,
        cx: &Context<'_>,
        ticket: Option<Ticket>,
        CallRoute { peer, connection }: CallRoute,
        frame: Frame,
    ) -> Option<Frame> {
        let processes = self.optional.processes(cx);
        match frame {
            Frame::Request { header, payload } => {
                let arrived_at = cx.now;
                let request =
                    EarlyRequest { peer, connection, header, payload, arrived_at, ticket };
                let Early::Request(passed) = processes.hold(cx, Early::Request(request))? else {
                    return None;
                };
                Some(Frame::Request { header: passed.header, payload: passed.payload })
            }
            Frame::Signal(ref signal) => {
                let is_withdrawn = matches!(**signal, ProcessMessage::Abandon { request, .. }
                    if processes.early_mail.cancel(Cancelable::request(peer, request)));
                (!is_withdrawn).then_some(frame)
            }
            _ => Some(frame),
        }
    }

    /// Handles the mail that no longer waits, as if it had just arrived.
    pub(super) fn handle_released(&mut self, cx: &mut Context<'_>) {
        while let Some(parts) = self.optional.get_mut()
            && let Some(item) = parts.processes.early_mail.next_released()
        {
            match item {
                Early::Message(message) => cx.act(Action::Deliver(message)),
                Early::Signal(from, signal) => {
                    parts.processes.handle(cx, &mut self.transport, from, signal);
                }
                Early::Request(request) => self.serve_released(cx, request),
                Early::Broadcast(message) => cx.act(Action::DeliverBroadcast(message)),
                Early::Evicted(cause, count) => cx.losses.record(cause, count),
                Early::Missed(handler, count) => {
                    cx.notify(Notification::SubscribersMissed { handler, count });
                }
            }
            self.propagate_changes(cx);
        }
    }

    fn serve_released(&mut self, cx: &mut Context<'_>, request: EarlyRequest) {
        let is_cast = request.is_cast();
        let EarlyRequest { peer, connection, mut header, payload, arrived_at, ticket } = request;
        // The caller already has its error if the request has expired or its lane has closed.
        let has_time_left = header.shorten_timeout(cx.now.since(arrived_at));
        let is_open = self.transport.connections.peer_of(connection) == Some(peer);
        if !(is_cast || has_time_left && is_open) {
            return;
        }

        let route = CallRoute { peer, connection };
        match ticket {
            None => self.calls(cx, |calls| calls.on_request(route, *header, payload)),
            Some(ticket) => {
                let released = &mut self.optional.get_or_create(cx).calls.released;
                released.push_back((route, Frame::Request { header, payload }));
                cx.reply(ticket, Ok(Answer::Done));
            }
        }
    }
}
