//! Messages for all members of a group: one copy for each node.
//!
//! A message that waits for every member goes to the *courier* of the group on each node. That is
//! a process, so the flow control of its mailbox holds up the senders of this group and no others.
//! A node with a single member needs none. A message that passes over full mailboxes never waits,
//! so it goes to the group server, which answers with a receipt.
//!
//! The price: a courier is one more step, so a message that goes straight to a member may overtake
//! an earlier one to its group.

use alloc::borrow::Cow;
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::vec::Vec;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::GROUP_NAMES;
use super::news::MemberNews;
use crate::interface::Signal;
use crate::processes::marked::Mark;
use crate::processes::offer::ROOM_NUMBER;
use crate::processes::retry::Retry;
use crate::processes::{Actor, ActorContext, Input, Offer};
use crate::services::receiver_poll::ReceiverPoll;
use crate::types::{ExitReason, NodeId, ProcessId, ProcessName, Serial};

/// The greatest number of groups that have a courier on one node. Couriers count as processes of
/// the node. The members of further groups get one copy each.
pub const MAX_COURIERS: usize = 1 << 14;

const RECEIPT_MARK: Mark = Mark::new(*b"gr");
/// Marks the message by which a server tells its courier that a process joined or left.
const MEMBER_MARK: Mark = Mark::new(*b"gj");

/// A process that gets one copy of a message for a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Recipient {
    /// The process.
    pub process: ProcessId,
    /// The number of members that get the message by this copy.
    pub members: usize,
    /// If true, the process is the member itself. If false, it passes the message on.
    pub is_member: bool,
}

/// What became of a message for a group.
/// See [`Fanout`](super::Fanout) for how to send one.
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
    /// Encodes the copy of a message for a recipient that passes it on. Its receipt goes to
    /// `reply_to`.
    #[must_use]
    pub fn offer(group: &ProcessName, reply_to: ProcessId, payload: &[u8]) -> Bytes {
        let group = GROUP_NAMES.to_wire(group);
        MemberNews::Offer { group, reply_to, payload: payload.to_vec() }.write()
    }

    /// Notes whether a recipient is known to have been sent its copy. That is `false` for an offer,
    /// until its receipt comes.
    pub fn on_sent(&mut self, recipient: &Recipient, is_sent: bool) {
        match is_sent {
            true => self.sent += recipient.members,
            false => _ = self.unconfirmed.insert(recipient.process.node),
        }
    }

    /// Adds a receipt. Returns `false` for any other message.
    pub fn on_message(&mut self, from: NodeId, payload: &[u8]) -> bool {
        let receipt = RECEIPT_MARK.read::<(usize, Vec<ProcessId>)>(payload);
        let Some((sent, passed_over)) = receipt else { return false };
        if self.unconfirmed.remove(&from) {
            self.sent = self.sent.saturating_add(sent);
            self.passed_over.extend(passed_over);
        }
        true
    }
}

/// Gives a message to those of the members that have room. Returns the receipt.
pub(super) fn offer_to_all(
    cx: &mut ActorContext<'_>,
    members: impl Iterator<Item = ProcessId>,
    message: &Offer,
) -> Bytes {
    let (mut sent, mut passed_over) = (0_usize, Vec::new());
    for member in members {
        match cx.offer(Offer { to: member.serial, ..message.clone() }) {
            true => sent += 1,
            false => passed_over.push(member),
        }
    }
    RECEIPT_MARK.write(&(sent, passed_over))
}

/// The couriers of one server.
#[derive(Debug, Default)]
pub(super) struct Couriers {
    /// The courier of each group, and the monitor on it.
    by_group: BTreeMap<ProcessName, (ProcessId, u64)>,
    by_monitor: BTreeMap<u64, (ProcessName, ProcessId)>,
    serials: BTreeSet<Serial>,
}

impl Couriers {
    pub(super) fn contains(&self, process: Serial) -> bool {
        self.serials.contains(&process)
    }

    pub(super) fn is_running(&self, group: &ProcessName, courier: ProcessId) -> bool {
        self.running(group) == Some(courier)
    }

    fn running(&self, group: &ProcessName) -> Option<ProcessId> {
        let (courier, monitor) = self.by_group.get(group)?;
        self.by_monitor.contains_key(monitor).then_some(*courier)
    }

    /// Tells the courier of a group that a process of this node joined or left. Starts it with the
    /// second member, and ends it with the last. Returns the courier that has ended.
    pub(super) fn on_change(
        &mut self,
        cx: &mut ActorContext<'_>,
        (group, process, joined): (&ProcessName, ProcessId, bool),
        members: impl Iterator<Item = ProcessId> + Clone,
    ) -> Option<ProcessId> {
        let count = members.clone().take(2).count();
        if count == 0 {
            let (courier, _) = self.by_group.remove(group)?;
            cx.exit(courier, ExitReason::Kill);
            return Some(courier);
        }
        if let Some(courier) = self.running(group) {
            cx.send(&courier.into(), MEMBER_MARK.write(&(process.serial, joined)));
        } else if count > 1
            && self.by_group.len() < MAX_COURIERS
            && !self.by_group.contains_key(group)
        {
            let members = members.map(|member| member.serial).collect();
            let actor = Courier::new(cx.me(), group.clone(), members);
            let (courier, monitor) = cx.spawn_monitor(Box::new(actor));
            self.by_group.insert(group.clone(), (courier, monitor));
            self.by_monitor.insert(monitor, (group.clone(), courier));
            self.serials.insert(courier.serial);
        }
        None
    }

    /// Returns the courier that a monitor was about, with its group. The group keeps its entry, so
    /// that a node at its limit of processes does not try again at each join.
    pub(super) fn on_down(&mut self, monitor: u64) -> Option<(ProcessName, ProcessId)> {
        self.by_monitor.remove(&monitor).inspect(|(_, it)| _ = self.serials.remove(&it.serial))
    }

    pub(super) fn end_all(&self, cx: &mut ActorContext<'_>) {
        self.by_group.values().for_each(|(courier, _)| cx.exit(*courier, ExitReason::Kill));
    }
}

/// Passes each message on to the members of one group on its node.
#[derive(Debug)]
pub(super) struct Courier {
    server: ProcessId,
    /// The monitor on the server, which cannot end its couriers when it is killed.
    monitor: u64,
    group: ProcessName,
    members: BTreeSet<Serial>,
    /// The copies of the last message that found no room.
    blocked: Vec<Offer>,
    retry: Retry,
    left: ReceiverPoll,
}

impl Courier {
    pub(super) fn new(server: ProcessId, group: ProcessName, members: BTreeSet<Serial>) -> Self {
        let (blocked, retry, left) = Default::default();
        Self { server, monitor: 0, group, members, blocked, retry, left }
    }
}

impl Actor for Courier {
    fn start(&mut self, cx: &mut ActorContext<'_>) {
        self.monitor = cx.monitor(self.server);
        let started = MemberNews::CourierStarted(self.group.clone(), cx.me().serial);
        cx.send(&self.server.into(), started.write());
    }

    fn handle(&mut self, cx: &mut ActorContext<'_>, input: Input) {
        match input {
            Input::Message { from, channel, payload } => {
                match MEMBER_MARK.read(&payload).filter(|_| from == self.server.node) {
                    Some((member, true)) => _ = self.members.insert(member),
                    Some((member, false)) => _ = self.members.remove(&member),
                    None => {
                        let wake = Some(cx.me().serial);
                        let copy = |to: &Serial| Offer {
                            wake,
                            ..Offer::new(*to, from, channel, payload.clone())
                        };
                        let blocked = self.members.iter().filter(|to| !cx.offer(copy(to)));
                        self.blocked.extend(blocked.map(copy));
                        self.retry.on_progress();
                    }
                }
            }
            Input::Signal(Signal::Timer { number, .. }) if self.retry.on_timer(number) => {
                self.blocked.retain(|copy| !cx.offer(copy.clone()));
                if number != ROOM_NUMBER && self.retry.is_slow() {
                    self.left.ask(cx, (self.server, self.group.as_str()), &self.blocked);
                }
            }
            Input::Signal(Signal::Down { .. }) => return cx.end(ExitReason::Shutdown),
            Input::Signal(signal) => {
                let left = self.left.on_signal(&signal).unwrap_or_default();
                left.iter().for_each(|member| _ = self.members.remove(member));
                self.blocked.retain(|copy| left.binary_search(&copy.to).is_err());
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
