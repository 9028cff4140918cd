//! Delivery of a message to all members of a group, with one copy per node on the wire.
//!
//! A message with backpressure goes to the group's *forwarder* on each node. The forwarder is a
//! process with its own mailbox, so a slow member blocks only the senders of this group. A node
//! with a single member needs no forwarder. An *offer* skips full mailboxes and never blocks, so
//! the group server delivers it itself and answers with a receipt.
//!
//! The forwarder adds a hop, so a direct message to a member may overtake an earlier message to its
//! group.

use alloc::borrow::Cow;
use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::format;
use alloc::vec::Vec;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::GROUP_NAMES;
use super::messages::MemberMessage;
use crate::interface::Signal;
use crate::interface::marked::Mark;
use crate::processes::offer::{ROOM_NUMBER, turn_at};
use crate::processes::retry::Retry;
use crate::processes::{Actor, ActorContext, Input, Offer};
use crate::services::receiver_poll::ReceiverPoll;
use crate::types::ordered::{OrderedMap, OrderedSet};
use crate::types::{ChannelId, ExitReason, NodeId, ProcessId, ProcessName, Serial};

/// The maximum number of groups that have a forwarder on one node. Forwarders count as processes of
/// the node. The members of further groups get one copy each.
#[doc(alias = "max forwarders")]
pub const MAX_COURIERS: usize = 1 << 14;

const RECEIPT_MARK: Mark = Mark::new(*b"gr");
/// Marks the message by which a server tells its forwarder that a process joined or left.
const MEMBER_MARK: Mark = Mark::new(*b"gj");

/// A process that gets one copy of a message for a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Recipient {
    /// The process.
    pub process: ProcessId,
    /// The number of members that this copy reaches.
    pub members: usize,
    /// If true, the process is the member itself. If false, it passes the message on.
    pub is_member: bool,
}

/// The delivery report of a message to a group.
/// `Group::send` on tokio and `Endpoint::send_to_group` return it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct SendOutcome {
    /// The number of members to which the message was sent.
    pub sent: usize,
    /// The members that had no room for the message, and do not get it.
    pub passed_over: Vec<ProcessId>,
    /// The nodes whose members may lack the message: the deadline passed, or the node is gone.
    pub unconfirmed: BTreeSet<NodeId>,
}

impl SendOutcome {
    /// Encodes an offer for a group server, which delivers it to its local members and sends a receipt to
    /// `reply_to`.
    #[must_use]
    pub fn offer(group: &ProcessName, reply_to: ProcessId, payload: &[u8]) -> Bytes {
        let group = GROUP_NAMES.to_wire(group);
        MemberMessage::Offer { group, reply_to, payload: payload.to_vec() }.write()
    }

    /// Records whether a recipient's copy is known to be sent. For an offer pass `false`: its
    /// receipt corrects the outcome later.
    pub fn on_sent(&mut self, recipient: &Recipient, is_sent: bool) {
        if is_sent {
            self.sent += recipient.members;
        } else {
            self.unconfirmed.insert(recipient.process.node);
        }
    }

    /// Adds a receipt. Returns `false` for any other message.
    pub fn on_message(&mut self, from: NodeId, payload: &[u8]) -> bool {
        let receipt = RECEIPT_MARK.read::<(usize, Vec<ProcessId>)>(payload);
        let Some((sent, skipped)) = receipt else { return false };
        if self.unconfirmed.remove(&from) {
            self.sent = self.sent.saturating_add(sent);
            self.passed_over.extend(skipped);
        }
        true
    }
}

/// Delivers a message to the members whose mailboxes have room. Returns the encoded receipt.
pub(super) fn offer_to_all(
    cx: &mut ActorContext<'_>,
    members: impl Iterator<Item = ProcessId>,
    message: &Offer,
) -> Bytes {
    let mut sent = 0_usize;
    let mut skipped = Vec::new();
    for member in members {
        if cx.offer(Offer { to: member.serial, ..message.clone() }) {
            sent += 1;
        } else {
            skipped.push(member);
        }
    }
    RECEIPT_MARK.write(&(sent, skipped))
}

/// The forwarders of one server.
#[derive(Debug, Default)]
pub(super) struct Forwarders {
    /// The forwarder of each group, and the monitor on it.
    by_group: OrderedMap<ProcessName, (ProcessId, u64)>,
    by_monitor: OrderedMap<u64, (ProcessName, ProcessId)>,
    serials: OrderedSet<Serial>,
}

impl Forwarders {
    pub(super) fn contains(&self, process: Serial) -> bool {
        self.serials.contains(&process)
    }

    pub(super) fn is_running(&self, group: &ProcessName, forwarder: ProcessId) -> bool {
        self.running(group) == Some(forwarder)
    }

    /// The forwarder of a group, unless it has exited. An exited one stays in `by_group`.
    fn running(&self, group: &ProcessName) -> Option<ProcessId> {
        let (forwarder, monitor) = self.by_group.get(group)?;
        self.by_monitor.contains_key(monitor).then_some(*forwarder)
    }

    /// Tells a group's forwarder that a local process has joined or left. The forwarder starts when
    /// the second member joins, and stops when the last one leaves. Returns it if it was stopped.
    pub(super) fn on_change(
        &mut self,
        cx: &mut ActorContext<'_>,
        group: &ProcessName,
        process: ProcessId,
        joined: bool,
        members: impl Iterator<Item = ProcessId> + Clone,
    ) -> Option<ProcessId> {
        let count = members.clone().take(2).count();
        if count == 0 {
            let (forwarder, _) = self.by_group.remove(group)?;
            cx.exit(forwarder, ExitReason::Kill);
            return Some(forwarder);
        }

        if let Some(forwarder) = self.running(group) {
            cx.send(&forwarder.into(), MEMBER_MARK.write(&(process.serial, joined)));
        } else if count > 1
            && self.by_group.len() < MAX_COURIERS
            && !self.by_group.contains_key(group)
        {
            let members = members.map(|member| member.serial).collect();
            let actor = Forwarder::new(cx.me(), group.clone(), members);
            let (forwarder, monitor) = cx.spawn_monitor(Box::new(actor));
            self.by_group.insert(group.clone(), (forwarder, monitor));
            self.by_monitor.insert(monitor, (group.clone(), forwarder));
            self.serials.insert(forwarder.serial);
        }
        None
    }

    /// Returns the group and the forwarder whose monitor has fired. The group keeps its entry, so
    /// that a node at its process limit does not retry the spawn at each join.
    pub(super) fn on_down(&mut self, monitor: u64) -> Option<(ProcessName, ProcessId)> {
        let (group, forwarder) = self.by_monitor.remove(&monitor)?;
        self.serials.remove(&forwarder.serial);
        Some((group, forwarder))
    }

    pub(super) fn end_all(&self, cx: &mut ActorContext<'_>) {
        self.by_group.values().for_each(|(forwarder, _)| cx.exit(*forwarder, ExitReason::Kill));
    }
}

/// Passes each message on to the members of one group on its node.
#[derive(Debug)]
pub(super) struct Forwarder {
    server: ProcessId,
    /// The monitor on the server. A killed server cannot stop its forwarders, so they stop
    /// themselves.
    monitor: u64,
    group: ProcessName,
    members: OrderedSet<Serial>,
    /// The copies of the last message that wait for a full mailbox. No new message is taken meanwhile.
    blocked: OrderedMap<Serial, Offer>,
    retry: Retry,
    /// Asks the group server whether the blocking members are still in the group.
    poll: ReceiverPoll,
}

impl Forwarder {
    pub(super) fn new(server: ProcessId, group: ProcessName, members: OrderedSet<Serial>) -> Self {
        Self {
            server,
            monitor: 0,
            group,
            members,
            blocked: OrderedMap::new(),
            retry: Retry::default(),
            poll: ReceiverPoll::default(),
        }
    }

    /// Delivers a message to each member, and keeps the copies for full mailboxes to retry.
    fn forward(
        &mut self,
        cx: &mut ActorContext<'_>,
        from: NodeId,
        channel: ChannelId,
        payload: &Bytes,
    ) {
        let wake = Some(cx.me().serial);
        let copy_for =
            |member| Offer { wake, ..Offer::new(member, from, channel, payload.clone()) };
        for &member in &self.members {
            if !cx.offer(copy_for(member)) {
                self.blocked.insert(member, copy_for(member));
                self.retry.on_blocked(cx);
            }
        }
    }

    /// Retries the copy for one member whose mailbox has room.
    fn on_turn(&mut self, cx: &mut ActorContext<'_>, member: Serial) {
        if self.blocked.get(&member).is_none_or(|copy| cx.offer(copy.clone())) {
            self.blocked.remove(&member);
            cx.offer(Offer::end_of_turn(cx.me(), member));
        }
    }

    fn on_timer(&mut self, cx: &mut ActorContext<'_>, number: u64) {
        if !self.retry.on_timer(number) {
            return;
        }
        self.blocked.retain(|_, copy| !cx.offer(copy.clone()));
        // A blocking member may have left, with the server's notice stuck behind the backlog.
        let is_woken_by_member = number == ROOM_NUMBER;
        if !is_woken_by_member && self.retry.is_slow() {
            self.poll.ask(cx, self.server, self.group.as_str(), &self.blocked);
        }
    }
}

impl Actor for Forwarder {
    fn is_of_library(&self) -> bool {
        true
    }

    fn start(&mut self, cx: &mut ActorContext<'_>) {
        self.monitor = cx.monitor(self.server);
        let started = MemberMessage::ForwarderStarted(self.group.clone(), cx.me().serial);
        cx.send(&self.server.into(), started.write());
    }

    fn handle(&mut self, cx: &mut ActorContext<'_>, input: Input) {
        match input {
            Input::Message { from, channel, payload } => {
                // The local group server reports joins (`true`) and leaves. Anything else is for the members.
                match MEMBER_MARK.read(&payload).filter(|_| from == self.server.node) {
                    Some((member, true)) => _ = self.members.insert(member),
                    Some((member, false)) => _ = self.members.remove(&member),
                    None => self.forward(cx, from, channel, &payload),
                }
            }
            Input::Signal(signal @ Signal::Timer { number, .. }) => match turn_at(&signal) {
                Some(member) => self.on_turn(cx, member),
                None => self.on_timer(cx, number),
            },
            Input::Signal(Signal::Down { .. }) => return cx.end(ExitReason::Shutdown),
            Input::Signal(signal) => {
                for member in self.poll.on_signal(&signal).unwrap_or_default() {
                    self.members.remove(&member);
                    self.blocked.remove(&member);
                }
            }
            Input::Request { .. } => {}
        }

        if self.is_full() {
            self.retry.set(cx);
        }
    }

    fn takes_runs(&self) -> bool {
        true
    }

    fn is_full(&self) -> bool {
        !self.blocked.is_empty()
    }

    fn awaits(&self, number: u64) -> bool {
        number == self.monitor
    }

    fn label(&self) -> Cow<'static, str> {
        format!("group {}", self.group.as_str()).into()
    }
}
