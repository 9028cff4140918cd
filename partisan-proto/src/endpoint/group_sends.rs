//! Sends the application's messages to all members of a group.
//!
//! A send first requests the recipients from the group server, and then sends one copy to each.
//! Copies for a recipient under backpressure wait in a FIFO queue until their deadline. An *offer*
//! skips such recipients instead, and collects receipts. [`Fanout`] implements the protocol.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;

use bytes::Bytes;
use serde::Serialize;

use super::Endpoint;
use super::handles::{Outcome, RequestHandle};
use crate::interface::{Event, Send, SpawnOptions};
use crate::processes::Input;
use crate::services::client::{Group, Request, ServiceError, check_fan_out};
use crate::services::groups::{
    Fanout, MemberReply, OFFER_PATIENCE, RECHECK, Recipient, SendOutcome,
};
use crate::types::ordered::OrderedMap;
use crate::types::{
    CallError, CommandError, ExitReason, Failure, Instant, ProcessId, Serial, Ticket, write_checked,
};
use crate::wire::Destination;

/// The maximum number of messages in flight per group. The byte limit below is checked before a
/// message is added, so the last message may exceed it.
pub(super) const MAX_SENDS: usize = 1 << 12;
const MAX_SEND_BYTES: usize = 16 << 20;

/// The group sends that are in flight.
#[derive(Debug, Default)]
pub(super) struct GroupSends {
    /// Ordered by ticket, which is also the order of their deadlines.
    all: OrderedMap<Ticket, GroupSend>,
    /// The message count and the bytes in flight for each group.
    loads: OrderedMap<Group, (usize, usize)>,
    /// For each recipient under backpressure, its pending copies in FIFO order.
    waiting: OrderedMap<ProcessId, VecDeque<(Ticket, Recipient)>>,
    /// When to check again whether the recipients in `waiting` are still group members.
    recheck_at: Option<Instant>,
    /// The membership checks that are in flight.
    rechecks: OrderedMap<Ticket, (Group, ProcessId)>,
    /// The offers, keyed by the process that collects their receipts.
    offers: OrderedMap<Serial, Ticket>,
    /// The offers that may have new receipts.
    readable: Vec<Ticket>,
    /// Whether the node was in its first join at the last poll.
    is_joining: bool,
}

#[derive(Debug)]
struct GroupSend {
    group: Group,
    fanout: Fanout,
    bytes: usize,
    deadline: Instant,
    /// How many copies remain to be sent. `None` until the recipients are known.
    unsent: Option<usize>,
    receipts: Option<ProcessId>,
}

impl GroupSends {
    pub(super) fn wake_at(&self) -> Option<Instant> {
        let first = self.all.first_key_value().map(|(_, send)| send.deadline);
        let receipts = self.readable.first().map(|_| Instant::ZERO);
        [first, receipts, self.recheck_at].into_iter().flatten().min()
    }

    fn wait(&mut self, ticket: Ticket, recipient: Recipient) {
        self.waiting.entry(recipient.process).or_default().push_back((ticket, recipient));
    }

    /// Handles an input or the exit of a process. Returns whether it collects an offer's receipts.
    pub(super) fn on_process_activity(&mut self, process: Serial) -> bool {
        self.offers.get(&process).inspect(|ticket| self.readable.push(**ticket)).is_some()
    }
}

/// Messages for groups.
impl Endpoint {
    /// Sends a message to every member of a group. Each node gets one copy, which waits for a
    /// session on demand or else is relayed. Like any plain message, it may be lost when a
    /// connection fails.
    ///
    /// If a member applies backpressure, its copy waits for up to five seconds. The outcome is
    /// [`ServiceError::Full`] while 4,096 messages or 16 MiB are pending for the group. It is
    /// [`ServiceError::Node`] if the message is too large for a member's node. Other members may still get it.
    pub fn send_to_group(
        &mut self,
        now: Instant,
        group: &Group,
        message: &(impl Serialize + ?Sized),
    ) -> RequestHandle<SendOutcome> {
        let is_offer = false;
        self.send_fanout(now, group, write_checked(message), is_offer)
    }

    /// Like [`Endpoint::send_to_group`], but skips the members whose mailboxes are full, and lists
    /// them in the outcome. The message may overtake earlier ones.
    pub fn offer_to_group(
        &mut self,
        now: Instant,
        group: &Group,
        message: &(impl Serialize + ?Sized),
    ) -> RequestHandle<SendOutcome> {
        let is_offer = true;
        self.send_fanout(now, group, write_checked(message), is_offer)
    }

    /// Consumes the outcome of a recipient lookup or membership check that a group send has made.
    /// Returns the outcome if it belongs to any other request.
    pub(super) fn on_recipients(&mut self, ticket: Ticket, outcome: Outcome) -> Option<Outcome> {
        if let Some((group, member)) = self.group_sends.rechecks.remove(&ticket) {
            if outcome.is_ok_and(|reply| reply.downcast_ref().is_some_and(Fanout::has_left)) {
                self.drop_copies(&group, member);
            }
            return None;
        }

        let Some(send) = self.group_sends.all.get_mut(&ticket) else { return Some(outcome) };
        let recipients = outcome.and_then(|reply| {
            let reply = reply.downcast::<MemberReply>().ok();
            let recipients = reply.and_then(|reply| send.fanout.on_reply(*reply));
            recipients.ok_or_else(|| CallError::Failed(Failure::NotUnderstood).into())
        });
        let recipients = match recipients {
            Ok(recipients) => recipients,
            Err(error) => return self.remove_send(ticket).map(|_| Err(error)),
        };

        send.unsent = Some(recipients.len());
        for recipient in recipients {
            // A copy must not overtake earlier ones that wait for the same recipient.
            let is_behind = self.group_sends.waiting.contains_key(&recipient.process);
            if !self.send_copy(ticket, &recipient, is_behind) {
                self.group_sends.wait(ticket, recipient);
            }
        }
        self.complete_send_if_done(ticket);
        None
    }

    /// Retries the pending copies, collects receipts, and expires the sends that have timed out.
    pub(super) fn poll_group_sends(&mut self) {
        // The copy at the front of a queue has no earlier copy to wait for.
        let is_behind = false;
        for (process, mut copies) in core::mem::take(&mut self.group_sends.waiting) {
            while let Some(&(ticket, recipient)) = copies.front()
                && self.send_copy(ticket, &recipient, is_behind)
            {
                copies.pop_front();
                self.complete_send_if_done(ticket);
            }
            if !copies.is_empty() {
                self.group_sends.waiting.insert(process, copies);
            }
        }

        // Collect the acknowledgments of offers.
        while let Some(ticket) = self.group_sends.readable.pop() {
            while let Some(send) = self.group_sends.all.get_mut(&ticket)
                && let Some(receipts) = send.receipts
                && let Some(input) = self.host.receive(receipts.serial)
            {
                if let Input::Message { from, payload, .. } = input {
                    send.fanout.on_message(from, &payload);
                }
            }
            self.complete_send_if_done(ticket);
        }

        self.postpone_deadlines_while_joining();
        // Sends are ordered by deadline, so only the first needs checking.
        while let Some((&ticket, send)) = self.group_sends.all.first_key_value()
            && (send.deadline <= self.now || self.node.is_stopping())
        {
            self.complete_send(ticket);
        }

        self.recheck();
    }

    /// Keeps the time of the node's first join from counting, because the recipients are not known during it.
    fn postpone_deadlines_while_joining(&mut self) {
        let sends = &mut self.group_sends;
        let was_joining = core::mem::replace(&mut sends.is_joining, self.node.is_joining());
        let is_due = sends.all.first_key_value().is_some_and(|(_, it)| it.deadline <= self.now);
        if (sends.is_joining && is_due) || (was_joining && !sends.is_joining) {
            sends.all.values_mut().for_each(|send| send.deadline = self.now + OFFER_PATIENCE);
        }
    }

    /// Periodically checks whether the recipients of pending copies have left their group.
    fn recheck(&mut self) {
        let GroupSends { all, waiting, recheck_at, rechecks, .. } = &mut self.group_sends;
        // Start a round only after the last one completes. Arm the timer only while copies wait.
        let is_due = recheck_at.take_if(|at| *at <= self.now).is_some() && rechecks.is_empty();
        *recheck_at = recheck_at.or(Some(self.now + RECHECK)).filter(|_| !waiting.is_empty());

        let oldest_copies = waiting.values().take_while(|_| is_due).filter_map(|copies| {
            let (ticket, recipient) = copies.front()?;
            let GroupSend { fanout, group, .. } = all.get(ticket)?;
            Some((fanout.recheck(recipient)?, (group.clone(), recipient.process)))
        });

        for (request, member) in oldest_copies.collect::<Vec<_>>() {
            let ticket = self.ticket();
            self.group_sends.rechecks.insert(ticket, member);
            self.begin(ticket, Request::from(request));
        }
    }

    /// Drops the pending copies for a process that has left `group`.
    fn drop_copies(&mut self, group: &Group, member: ProcessId) {
        for (ticket, recipient) in self.group_sends.waiting.remove(&member).unwrap_or_default() {
            match self.group_sends.all.get_mut(&ticket) {
                Some(send) if send.group == *group => {
                    send.unsent = send.unsent.map(|unsent| unsent - 1);
                    self.complete_send_if_done(ticket);
                }
                _ => self.group_sends.wait(ticket, recipient),
            }
        }
    }

    /// Begins a send or an offer to a group. An early error becomes the outcome of the handle.
    fn send_fanout(
        &mut self,
        now: Instant,
        group: &Group,
        payload: Result<Bytes, postcard::Error>,
        is_offer: bool,
    ) -> RequestHandle<SendOutcome> {
        self.set_time(now);
        let handle = self.new_handle(None);
        let payload = payload.map_err(ServiceError::Encode);
        match payload.and_then(|payload| self.add_send(handle.ticket(), group, payload, is_offer)) {
            Ok(request) => self.begin(handle.ticket(), request),
            Err(error) => self.complete(handle.ticket(), Err(error)),
        }
        handle
    }

    /// Registers a send, and returns the request that looks up its recipients.
    fn add_send(
        &mut self,
        ticket: Ticket,
        group: &Group,
        payload: Bytes,
        is_offer: bool,
    ) -> Result<Request<MemberReply>, ServiceError> {
        check_fan_out(&self.node.config().channels, group.channel())?;
        let (count, load) = self.group_sends.loads.get(group).copied().unwrap_or_default();
        if count >= MAX_SENDS || load >= MAX_SEND_BYTES {
            return Err(ServiceError::Full);
        }

        // An offer needs a process that receives the recipients' acknowledgments.
        let receipts =
            if is_offer { Some(self.attach(self.now, SpawnOptions::default())?) } else { None };
        let bytes = payload.len();
        let fanout = match receipts {
            Some(receipts) => Fanout::offer(group.name(), receipts, payload),
            None => Fanout::send(group.name(), payload),
        };
        let request = fanout.request().into();

        let group = group.clone();
        let sends = &mut self.group_sends;
        let deadline = self.now + OFFER_PATIENCE;
        sends.loads.insert(group.clone(), (count + 1, load + bytes));
        if let Some(receipts) = receipts {
            sends.offers.insert(receipts.serial, ticket);
        }
        let send = GroupSend { group, fanout, bytes, deadline, unsent: None, receipts };
        sends.all.insert(ticket, send);
        Ok(request)
    }

    /// Returns `false` if the copy must wait. `is_behind` means that an earlier copy is pending.
    fn send_copy(&mut self, ticket: Ticket, recipient: &Recipient, is_behind: bool) -> bool {
        // If the send has already completed, its copy is discarded.
        let Some(GroupSend { fanout, group, deadline, .. }) = self.group_sends.all.get(&ticket)
        else {
            return true;
        };

        let to = recipient.process.node;
        let destination = Destination::of(&recipient.process.into());
        let channel = group.channel();
        let payload = fanout.copy(recipient).clone();
        let copy = Send { to, channel, key: None, destination, relay: true, payload };

        let routes = self.node.routes();
        let lacks_session = to != self.node.instance().node && routes.awaits_session(to);
        let waited = OFFER_PATIENCE.saturating_sub(deadline.since(self.now));
        let max_wait = fanout.wait_for_session(to, routes, Some(OFFER_PATIENCE));
        let must_wait = is_behind || (lacks_session && max_wait.is_some_and(|max| waited < max));
        if lacks_session {
            self.feedback.push_back(Event::SessionPreferred { node: to });
        }
        let sent =
            if must_wait { Err(CommandError::QueueFull(to)) } else { self.send(self.now, copy) };

        let Some(send) = self.group_sends.all.get_mut(&ticket) else { return true };
        // After a retryable error the copy waits, except that an offer skips a recipient that is
        // itself a member.
        if !matches!(sent, Err(CommandError::QueueFull(_) | CommandError::LaneDown(_))) {
            send.fanout.on_sent(recipient, sent.is_ok());
            if let Err(error) = &sent {
                send.fanout.on_error(error);
            }
        } else if send.fanout.on_full(recipient) {
            return false;
        }
        send.unsent = send.unsent.map(|unsent| unsent - 1);
        true
    }

    fn complete_send_if_done(&mut self, ticket: Ticket) {
        let is_done = |send: &GroupSend| send.unsent == Some(0) && !send.fanout.awaits_receipts();
        if self.group_sends.all.get(&ticket).is_some_and(is_done) {
            self.complete_send(ticket);
        }
    }

    /// Completes a send with its outcome, and drops its pending copies.
    fn complete_send(&mut self, ticket: Ticket) {
        let Some(GroupSend { mut fanout, unsent, .. }) = self.remove_send(ticket) else { return };
        // Report the copies that are still waiting as not sent.
        if unsent.is_some_and(|unsent| unsent > 0) {
            self.group_sends.waiting.retain(|_, copies| {
                let index = copies.iter().position(|(of, _)| *of == ticket);
                if let Some((_, recipient)) = index.and_then(|index| copies.remove(index)) {
                    fanout.on_sent(&recipient, false);
                }
                !copies.is_empty()
            });
        }

        // `unsent` is `None` if the recipient lookup has not returned, so the send has timed out.
        if unsent.is_none() {
            self.requests.forget(ticket);
            return self.complete(ticket, Err(CallError::Timeout.into()));
        }
        let outcome = fanout.into_outcome().map(|outcome| Box::new(outcome) as _);
        self.complete(ticket, outcome.map_err(ServiceError::from));
    }

    /// Forgets a send, frees its share of the group's limits, and ends the process for its receipts.
    fn remove_send(&mut self, ticket: Ticket) -> Option<GroupSend> {
        let send = self.group_sends.all.remove(&ticket)?;

        // A group's last send removes its entry in `loads`.
        let (count, bytes) = self.group_sends.loads.remove(&send.group)?;
        if count > 1 {
            self.group_sends.loads.insert(send.group.clone(), (count - 1, bytes - send.bytes));
        }

        if let Some(receipts) = send.receipts {
            self.end(self.now, receipts, ExitReason::Normal);
            self.group_sends.offers.remove(&receipts.serial);
        }
        Some(send)
    }
}
