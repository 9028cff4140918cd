//! The node's part in leases: it kills holders before their leases expire, and carries the lease
//! server's messages on the membership connections.
//!
//! The node stores each holder's deadline, so the kill depends on no queue and no other process. It
//! happens even if the lease server is suspended.
//!
//! The lease server sends commands ([`Order`]) to the node, and receives its input in batches
//! ([`Mail`]). A command is encoded as a timer for the reserved name [`ORDERS`], because every
//! driver passes timers to the node in FIFO order. The timer fires when the command has been
//! executed.

mod holders;

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::mem;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{ActorContext, Processes};
use crate::interface::{
    Action, Context, LeaseLoss, LeaseStatus, Notification, Signal, Step, Timer, Transport,
};
use crate::processes::names::Namespace;
use crate::types::ordered::{OrderedMap, OrderedSet};
use crate::types::{
    Bounded, CommandError, Duration, Epoch, ExitReason, Instance, Instant, NodeId, NodeName,
    NodeSpec, ProcessName, Serial, Target, TimerId, read_whole, write_whole,
};
use crate::wire::{ControlMessage, LeaseMessage};

/// What a queued message counts, besides its content.
const MESSAGE_OVERHEAD: usize = 48;
/// The reserved name to which each [`Order`] is addressed.
const ORDERS: &str = "partisan.leases";
/// The maximum bytes of messages queued for the lease server. Further requests get an empty reply.
const MAX_QUEUED_BYTES: usize = 16 << 20;
/// If the application chooses the neighbors, how long a node may take to connect to its voters
/// before it warns.
const VOTER_JOIN_TIMEOUT: Duration = Duration::from_secs(30);

/// A command from the lease server to its node.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Order {
    /// Reply with [`Mail`] as soon as there is any.
    Receive,
    /// Send a message to the lease server of a peer.
    Send(NodeId, LeaseMessage),
    /// Kill these holders at this time. Replaces the earlier deadlines of these leases.
    KillAt(Instant, Vec<(Serial, ProcessName)>),
    /// The process has released this lease.
    Release(Serial, ProcessName),
    /// Kill the holder of this lease now.
    Kill(Serial, ProcessName, LeaseLoss),
    /// The state of the lease server has changed.
    Condition(Condition),
    /// Cache these addresses for sessions on demand. Any library server may send this command.
    Addresses(Vec<(Instance, Arc<NodeSpec>)>),
}

/// The state of the lease server that determines the readiness and health of its node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Condition {
    /// The time from which this node votes, if its votes may count.
    pub(crate) votes_from: Option<Instant>,
    pub(crate) status: LeaseStatus,
    /// The nodes whose votes this node needs. It keeps sessions on demand with them.
    pub(crate) voters: Vec<NodeId>,
}

/// A batch of input for the lease server: the reply to [`Order::Receive`].
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Mail {
    /// The peers whose sessions have opened or closed since the last batch, and whether each is connected.
    pub(crate) routes: Vec<(NodeId, bool)>,
    /// The name of this node. Only the first batch has it.
    pub(crate) name: Option<NodeName>,
    pub(crate) messages: Vec<(NodeId, LeaseMessage)>,
}

/// The deadlines of the holders, and the messages for the lease server.
#[derive(Debug, Default, Hash)]
pub(super) struct Leasing {
    deadlines: OrderedMap<(Serial, ProcessName), Instant>,
    by_time: OrderedSet<(Instant, Serial, ProcessName)>,
    server: Option<Server>,
    /// How many holders were killed.
    lost: u64,
    has_warned: bool,
}

#[derive(Debug, Hash)]
struct Server {
    process: Serial,
    condition: Condition,
    /// The sessions that were last reported to the server. `None` before its first [`Mail`].
    sessions: Option<Vec<(Instance, Epoch)>>,
    /// The timer number of the pending [`Order::Receive`].
    receiving: Option<u64>,
    has_new_routes: bool,
    messages: Vec<(NodeId, LeaseMessage)>,
    bytes: usize,
}

impl Order {
    /// Sends the command to the node. Returns the number of its timer.
    pub(crate) fn give(&self, cx: &mut ActorContext<'_>) -> u64 {
        let name = ProcessName::new(ORDERS).expect("the constant name is valid");
        let payload = write_whole(self).expect("orders always serialize");
        cx.send_after(Duration::ZERO, (cx.me().node, name), payload)
    }

    /// Whether a timer for this target encodes a command to the node `me`.
    pub(crate) fn is_target(target: &Target, me: NodeId) -> bool {
        matches!(target, Target::Name(node, name) if *node == me && name.as_str() == ORDERS)
    }
}

impl ActorContext<'_> {
    /// Gives the node the addresses of other nodes, so that sessions on demand need no address
    /// lookup. Returns the number of a timer that fires immediately.
    pub(crate) fn note_addresses(&mut self, all: Vec<(Instance, Arc<NodeSpec>)>) -> u64 {
        Order::Addresses(all).give(self)
    }
}

impl Leasing {
    /// Returns how many leases the local processes hold.
    pub(super) fn len(&self) -> usize {
        self.deadlines.len()
    }

    fn remove(&mut self, holder: Serial, name: ProcessName) {
        let key = (holder, name);
        if let Some(at) = self.deadlines.remove(&key) {
            self.by_time.remove(&(at, holder, key.1));
        }
    }

    /// Removes the leases of a process that has exited. If it was the lease server, all holders are
    /// killed, because nothing would renew their leases.
    pub(super) fn forget(&mut self, cx: &mut Context<'_>, process: Serial) {
        if self.server.take_if(|server| server.process == process).is_some() {
            self.deadlines.values_mut().for_each(|at| *at = cx.now);
            let leases = self.deadlines.keys().cloned();
            self.by_time = leases.map(|(holder, name)| (cx.now, holder, name)).collect();
            self.set_timer(cx);
        }

        if self.deadlines.is_empty() {
            return;
        }
        let names: Vec<_> = self.names_of(process).cloned().collect();
        names.into_iter().for_each(|name| self.remove(process, name));
    }

    /// The names of the leases of a process.
    fn names_of(&self, process: Serial) -> impl Iterator<Item = &ProcessName> {
        // There is no smallest name to start the range at, so scan in both directions from an
        // arbitrary name.
        let middle = (process, ProcessName::new(ORDERS).expect("the constant name is valid"));
        let is_own =
            move |((holder, _), _): &(&(Serial, ProcessName), &Instant)| *holder == process;
        let before = self.deadlines.range(..middle.clone()).rev().take_while(is_own);
        let behind = self.deadlines.range(middle..).take_while(is_own);
        before.chain(behind).map(|((_, name), _)| name)
    }

    fn set_timer(&self, cx: &mut Context<'_>) {
        // A driver may be unable to represent the deadline of a lease that never expires.
        match self.by_time.first().filter(|(at, ..)| *at < Instant::FAR_FUTURE) {
            Some((at, ..)) => cx.timers.set(Timer::Lease, cx.now.max(*at)),
            None => _ = cx.timers.cancel(Timer::Lease),
        }
    }

    /// Handles the start or end of a session or of an injected partition.
    pub(super) fn on_routes_changed(&mut self, cx: &mut Context<'_>) {
        if let Some(server) = &mut self.server {
            server.has_new_routes = true;
            server.deliver(cx);
        }
    }

    /// Records the status and the voters that the lease server reports.
    fn on_condition(&mut self, cx: &mut Context<'_>, owner: Serial, condition: Condition) {
        let Some(server) = self.server.as_mut().filter(|it| it.process == owner) else { return };
        if server.condition.status != condition.status {
            cx.notify(Notification::Leases { status: condition.status.clone() });
        }

        let has_others = condition.voters.iter().any(|voter| *voter != cx.me.instance.node);
        let has_changed = server.condition.voters != condition.voters;
        server.condition = condition;

        // The node needs sessions with remote voters. Open them on demand if that is enabled.
        // Otherwise warn if the topology may not provide them: now, or after a time to join.
        if has_changed && has_others {
            if cx.config.on_demand.enabled {
                cx.set_timer(Timer::WantSessions, Duration::ZERO);
            } else if cx.config.manager.has_partial_view() {
                self.warn(cx);
            } else if !cx.config.manager.is_full_mesh() {
                cx.set_timer(Timer::WantSessions, VOTER_JOIN_TIMEOUT);
            }
        }
    }

    /// Warns once that the node needs sessions on demand.
    pub(super) fn warn(&mut self, cx: &mut Context<'_>) {
        if !mem::replace(&mut self.has_warned, true) {
            cx.notify(Notification::NeedsOnDemand);
        }
    }

    /// Queues a peer's message for the lease server. If there is none or its queue is full, a
    /// request gets an empty reply, and an answer is dropped.
    fn on_message(&mut self, cx: &mut Context<'_>, from: NodeId, message: LeaseMessage) {
        match self.server.as_mut().filter(|server| server.bytes < MAX_QUEUED_BYTES) {
            Some(server) => {
                server.bytes += MESSAGE_OVERHEAD + message.content.len();
                server.messages.push((from, message));
                server.deliver(cx);
            }
            None if message.is_answer => {}
            None => self.send(cx, from, empty_reply(message.round)),
        }
    }

    fn send(&mut self, cx: &mut Context<'_>, to: NodeId, message: LeaseMessage) {
        if cx.routes.check(to).is_ok() {
            cx.send_in_session(to, ControlMessage::Lease(Box::new(message)));
        } else if !message.is_answer {
            self.on_message(cx, to, empty_reply(message.round));
        }
    }
}

impl Server {
    /// Delivers the pending [`Mail`], if there is any and the server has requested it.
    fn deliver(&mut self, cx: &mut Context<'_>) {
        let Some(number) = self.receiving else { return };
        let mut mail = Mail { messages: mem::take(&mut self.messages), ..Mail::default() };
        // Only the first mail carries the node's name.
        mail.name = self.sessions.is_none().then(|| cx.me.spec.name().clone());
        if mem::take(&mut self.has_new_routes) {
            mail.routes = self.take_new_routes(cx);
        }
        if mail.messages.is_empty() && mail.routes.is_empty() && mail.name.is_none() {
            return;
        }

        self.receiving = None;
        self.bytes = 0;
        let payload = write_whole(&mail).unwrap_or_default();
        cx.act(Action::Signal { process: self.process, signal: Signal::Timer { number, payload } });
    }

    /// The routes to the peers whose sessions have opened or closed since the last call.
    fn take_new_routes(&mut self, cx: &Context<'_>) -> Vec<(NodeId, bool)> {
        let peers =
            cx.routes.sessions().filter(|peer| !cx.routes.is_partitioned(peer.instance.node));
        let current: Vec<_> = peers.map(|peer| (peer.instance, peer.epoch)).collect();
        let before = self.sessions.take().unwrap_or_default();
        // Both lists are sorted by node.
        let find = |list: &[(Instance, Epoch)], node| {
            list.binary_search_by_key(&node, |(it, _)| it.node).ok().map(|place| list[place])
        };
        let opened =
            current.iter().filter(|session| find(&before, session.0.node) != Some(**session));
        let closed = before.iter().filter(|session| find(&current, session.0.node).is_none());
        let route = |(peer, _): &(Instance, Epoch)| (peer.node, cx.routes.check(peer.node).is_ok());
        let routes = opened.chain(closed).map(route).collect();
        self.sessions = Some(current);
        routes
    }
}

impl Processes {
    /// Warns if the node has joined a cluster, but a voter is not among its members.
    pub(crate) fn warn_if_voter_unknown(&mut self, cx: &mut Context<'_>) {
        let is_unknown = |voter: &NodeId| {
            *voter != cx.me.instance.node
                && matches!(cx.routes.reachable(*voter), Err(CommandError::UnknownNode(_)))
        };
        if self.voters().iter().any(is_unknown) {
            let has_joined = cx.routes.peers().next().is_some();
            match has_joined {
                true => self.leasing.warn(cx),
                false => cx.set_timer(Timer::WantSessions, VOTER_JOIN_TIMEOUT),
            }
        }
    }

    /// Executes an [`Order`].
    pub(super) fn on_lease_order(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl Transport,
        timer: TimerId,
        order: &[u8],
    ) {
        match read_whole(order) {
            Ok(Order::Receive) => return self.receive_lease_mail(cx, transport, timer),
            Ok(Order::Send(to, message)) => self.leasing.send(cx, to, message),
            Ok(Order::KillAt(at, leases)) => {
                for (holder, name) in leases {
                    if holder != Serial::NODE && self.is_alive(holder) {
                        self.leasing.remove(holder, name.clone());
                        self.leasing.deadlines.insert((holder, name.clone()), at);
                        self.leasing.by_time.insert((at, holder, name));
                    }
                }
                self.leasing.set_timer(cx);
            }
            Ok(Order::Release(holder, name)) => self.leasing.remove(holder, name),
            Ok(Order::Kill(holder, name, loss)) => {
                self.kill_holder(cx, transport, holder, name, loss)
            }
            Ok(Order::Condition(condition)) => {
                self.leasing.on_condition(cx, timer.owner, condition)
            }
            Ok(Order::Addresses(addresses)) => {
                for (instance, spec) in addresses {
                    cx.on_demand(Step::Address(instance, spec));
                }
            }
            Err(_) => {}
        }

        // The order was sent as a timer, so acknowledge it by firing that timer.
        if self.is_alive(timer.owner) {
            let signal = Signal::Timer { number: timer.number, payload: Bytes::new() };
            cx.act(Action::Signal { process: timer.owner, signal });
        }
    }

    /// Records that the lease server waits for its next `Mail`, which arrives as this timer's
    /// signal.
    fn receive_lease_mail(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl Transport,
        TimerId { owner, number }: TimerId,
    ) {
        // The answers of the voters reach only one server, so another one would wait in vain. A
        // process that declares `receives_votes` takes precedence.
        if let Some(first) =
            self.leasing.server.as_ref().map(|it| it.process).filter(|it| *it != owner)
        {
            let is_named = self.declarations(owner).any(|service| service.receives_votes);
            let surplus = if is_named { first } else { owner };
            let reason = ExitReason::from_text("this node has another lease server; use that one");
            self.kill(cx, transport, surplus, reason);
            // The exit of the first may have ended the new one through a link.
            if !self.is_alive(owner) {
                return;
            }
        }

        let server = self.leasing.server.get_or_insert_with(|| Server {
            process: owner,
            condition: Condition::default(),
            sessions: None,
            receiving: None,
            has_new_routes: true,
            messages: Vec::new(),
            bytes: 0,
        });
        server.receiving = Some(number);
        server.deliver(cx);
    }

    /// Handles a message of the lease server of a peer.
    pub(crate) fn on_lease_message(
        &mut self,
        cx: &mut Context<'_>,
        from: NodeId,
        message: LeaseMessage,
    ) {
        self.leasing.on_message(cx, from, message);
    }

    /// Kills the holders whose leases were not renewed in time.
    pub(crate) fn on_lease_timer(&mut self, cx: &mut Context<'_>, transport: &mut impl Transport) {
        while let Some((at, holder, name)) = self.leasing.by_time.first().cloned()
            && at <= cx.now
        {
            let loss = match self.leasing.server {
                Some(_) => LeaseLoss::NotRenewed,
                None => LeaseLoss::ServerEnded,
            };
            self.leasing.remove(holder, name.clone());
            self.kill_holder(cx, transport, holder, name, loss);
        }
        self.leasing.set_timer(cx);
    }

    fn kill_holder(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl Transport,
        holder: Serial,
        name: ProcessName,
        reason: LeaseLoss,
    ) {
        if holder != Serial::NODE && self.is_alive(holder) {
            self.leasing.lost += 1;
            let name = Namespace::LEASES.to_application(&name);
            cx.notify(Notification::LeaseLost { name, holder: self.id(cx, holder), reason });
            self.kill(cx, transport, holder, ExitReason::Killed);
        }
    }

    /// Returns how many holders this node has killed.
    pub(crate) const fn leases_lost(&self) -> u64 {
        self.leasing.lost
    }

    /// The voters of this node's leases.
    pub(crate) fn voters(&self) -> &[NodeId] {
        self.lease_condition().map_or(&[], |condition| &condition.voters)
    }

    /// `None` if the node runs no lease server.
    pub(crate) fn lease_condition(&self) -> Option<&Condition> {
        Some(&self.leasing.server.as_ref()?.condition)
    }
}

const fn empty_reply(round: u64) -> LeaseMessage {
    LeaseMessage { round, is_answer: true, content: Bounded::new() }
}
