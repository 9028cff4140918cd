//! Checks whether a node ran unnoticed between its graceful shutdown and its current incarnation.
//!
//! Such an incarnation may have published behind a network partition. A node with stored state
//! knows its previous incarnation. If that is the one that said goodbye, nothing was lost. Any
//! other answer causes a gap. So does a missing answer.
//!
//! Under a partial view no node lists all members, so a node may be met for the first time after a restart. It
//! is asked too, and any previous incarnation causes a gap. Here a missing answer causes none, because most such
//! nodes are new, and may stop again before they can answer.
//!
//! A connected node is asked through a built-in function, because it may not run a topic server
//! yet. Calls are not relayed, so any other node is asked by a message to its server.

use bytes::Bytes;

use super::TopicServer;
use super::absent::Absence;
use super::discovery::{Discovery, is_transient};
use super::messages::ServerMessage;
use crate::interface::{Server, Signal};
use crate::node::built_in::PREVIOUS_RUN;
use crate::processes::ActorContext;
use crate::types::ordered::OrderedMap;
use crate::types::{Duration, Incarnation, Instant, NodeId, ProcessId, ProcessName, read_flat};

/// How long a server waits for the answer.
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);
/// The interval between relayed requests.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// The requests of this server, and its answer to those of the others.
#[derive(Debug, Default)]
pub(super) struct Restarts {
    checks: OrderedMap<NodeId, Check>,
    /// The previous run of this node, once another server has asked for it.
    previous: Option<Incarnation>,
    /// The local call that looks up `previous`, while it is in flight.
    own_call: Option<u64>,
}

/// The pending question to one node about its previous incarnation.
#[derive(Debug)]
struct Check {
    /// The server that has said goodbye, and the incarnation of its node. `None` at the first contact.
    stopped: Option<(ProcessId, Incarnation)>,
    since: Instant,
    /// When the next relayed request is due, if the node is not connected.
    relay_at: Instant,
    call: Option<u64>,
}

impl Restarts {
    pub(super) fn has_checks(&self) -> bool {
        !self.checks.is_empty()
    }

    /// Starts the check for a node that has returned after its incarnation `run` said goodbye.
    /// Returns `true` if the check of an earlier restart is still open, which requires a gap.
    pub(super) fn start_check(
        &mut self,
        now: Instant,
        server: ProcessId,
        run: Incarnation,
    ) -> bool {
        let check = Check { stopped: Some((server, run)), since: now, relay_at: now, call: None };
        self.checks.insert(server.node, check).is_some_and(|open| open.stopped.is_some())
    }

    /// Starts the check for a node of which no earlier incarnation is known.
    pub(super) fn check_stranger(&mut self, now: Instant, node: NodeId) {
        self.checks.entry(node).or_insert(Check {
            stopped: None,
            since: now,
            relay_at: now,
            call: None,
        });
    }

    /// Drops the check of a node, and returns the absence that has led to it.
    pub(super) fn cancel(&mut self, node: NodeId) -> Option<Absence> {
        let (server, run) = self.checks.remove(&node)?.stopped?;
        Some(Absence::Stopped(server, run))
    }

    /// Sends the requests that are due. Returns `true` if one has timed out, which requires a gap.
    pub(super) fn ask(&mut self, cx: &mut ActorContext<'_>, discovery: &Discovery) -> bool {
        let mut has_gap = false;
        self.checks.retain(|_, check| {
            let is_open = cx.now().since(check.since) < cx.rtt().scale(CHECK_TIMEOUT);
            has_gap |= !is_open && check.stopped.is_some();
            is_open
        });

        for (node, check) in &mut self.checks {
            if discovery.is_connected(*node) {
                check.call.get_or_insert_with(|| call(cx, *node));
            } else if check.relay_at <= cx.now() {
                check.relay_at = cx.now() + cx.rtt().overlay(RETRY_INTERVAL);
                cx.relay(TopicServer::on(*node).target(), ServerMessage::AskPreviousRun.write());
            }
        }
        has_gap
    }

    /// Answers another server. The first request only starts the local lookup; its retransmission
    /// gets the answer.
    pub(super) fn on_request(&mut self, cx: &mut ActorContext<'_>, from: NodeId) {
        let me = cx.me().node;
        match self.previous.map(ServerMessage::PreviousRun) {
            Some(answer) => cx.relay(TopicServer::on(from).target(), answer.write()),
            None => _ = self.own_call.get_or_insert_with(|| call(cx, me)),
        }
    }

    /// Ends the check of a node with its answer, if it has one. Returns whether a gap is required.
    pub(super) fn on_previous(&mut self, node: NodeId, previous: Option<Incarnation>) -> bool {
        self.checks.remove(&node).is_some_and(|check| match check.stopped {
            Some((_, run)) => previous != Some(run),
            None => previous.is_some_and(|run| run != Incarnation::NONE),
        })
    }

    /// Handles the answer to any call. Returns whether there is a gap.
    pub(super) fn on_answer(&mut self, signal: &Signal) -> bool {
        let Signal::Answer { number, result } = signal else { return false };
        let previous = result.as_ref().ok().and_then(|answer| read_flat(answer).ok());
        if self.own_call.take_if(|own| own == number).is_some() {
            self.previous = previous;
        }

        let asked = self.checks.iter_mut().find(|(_, it)| it.call == Some(*number));
        let Some((&node, check)) = asked else { return false };
        check.call = None;
        !result.as_ref().is_err_and(is_transient) && self.on_previous(node, previous)
    }
}

/// Asks a node for its previous incarnation. Returns the number of the call.
fn call(cx: &mut ActorContext<'_>, node: NodeId) -> u64 {
    let name = ProcessName::new(PREVIOUS_RUN).expect("the constant name is valid");
    cx.call(Server::Function(node, name), Bytes::new(), Some(CHECK_TIMEOUT))
}
