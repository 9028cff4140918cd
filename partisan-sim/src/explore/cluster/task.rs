//! The workloads of an explored cluster.

use std::fmt;

use bytes::Bytes;
use clap::ValueEnum;
use partisan_proto::config::BroadcastConfig;
use partisan_proto::driver::process_host::ProcessHost;
use partisan_proto::interface::SpawnOptions;
use partisan_proto::processes::{Actor, ActorContext, Input};
use partisan_proto::types::{HandlerId, HandlerName, Serial, Target, Ticket};
use partisan_proto::{
    Broadcast, Command, Contact, Duration, Event, ExitReason, Instant, ProcessName, SendReliable,
};

use crate::network::address;
use crate::world::node_name;

/// The process that every node starts with.
const SERVER: Serial = Serial(1);
/// The process that monitors and calls the server of another node.
pub(super) const CLIENT: Serial = Serial(2);

/// The workload of an explored cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, ValueEnum)]
pub enum Load {
    /// The nodes join node 0 concurrently.
    Join,
    /// The last node leaves the formed cluster.
    Leave,
    /// Node 0 broadcasts a message to the formed cluster.
    Broadcast,
    /// Node 0 sends node 1 two acknowledged messages that must stay in order.
    Deliver,
    /// A process on node 0 monitors one on node 1, which then exits.
    Monitor,
    /// A process on node 0 calls one on node 1.
    Call,
}

/// One operation of a workload.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Task {
    /// Joins node 0.
    Join,
    /// Leaves the cluster.
    Leave,
    /// Broadcasts a message.
    Broadcast,
    /// Sends the acknowledged message with this number to node 1.
    Deliver(u8),
    /// Makes the client monitor the server on node 1.
    Monitor,
    /// Makes the client call the server on node 1.
    Call,
    /// Makes the node's server exit.
    End,
}

impl Load {
    /// Returns the tasks of `node` once the cluster has formed.
    pub(super) fn tasks(self, node: usize, nodes: usize) -> Vec<Task> {
        match (self, node) {
            (Self::Leave, node) if node + 1 == nodes => vec![Task::Leave],
            (Self::Broadcast, 0) => vec![Task::Broadcast],
            (Self::Deliver, 0) => vec![Task::Deliver(1), Task::Deliver(2)],
            (Self::Monitor, 0) => vec![Task::Monitor],
            (Self::Monitor, 1) => vec![Task::End],
            (Self::Call, 0) => vec![Task::Call],
            _ => Vec::new(),
        }
    }
}

impl fmt::Display for Task {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Join => f.write_str("join n0"),
            Self::Leave => f.write_str("leave"),
            Self::Broadcast => f.write_str("broadcast"),
            Self::Deliver(number) => write!(f, "send n1 message {number}"),
            Self::Monitor => f.write_str("monitor the server of n1"),
            Self::Call => f.write_str("call the server of n1"),
            Self::End => f.write_str("end the server"),
        }
    }
}

impl Task {
    /// Runs the task on the node's processes, or returns the command that the node must handle.
    pub(super) fn begin(self, now: Instant, processes: &mut ProcessHost) -> Option<Event> {
        let to = node_name(1).id();
        let server = Target::Name(to, server_name());

        Some(match self {
            Self::Join => command(1, Command::Join(Contact::at(address(0)))),
            Self::Leave => command(2, Command::Leave),
            Self::Broadcast => {
                let name = HandlerName::new(BroadcastConfig::DEFAULT_HANDLER);
                let handler = HandlerId::of(&name.expect("a constant name is a good one"));
                let payload = Bytes::from_static(b"news");
                command(3, Command::Broadcast(Broadcast { handler, key: Bytes::new(), payload }))
            }
            Self::Deliver(number) => {
                let message = SendReliable::new(to, vec![number]);
                let message = SendReliable { ordered: true, ..message };
                command(10 + u64::from(number), Command::SendReliable(Box::new(message)))
            }
            Self::Monitor => {
                processes.act(now, CLIENT, |cx| cx.monitor(server)).expect("the client runs");
                return None;
            }
            Self::Call => {
                let timeout = Some(Duration::from_secs(5));
                let call = |cx: &mut ActorContext<'_>| cx.call(server.into(), "?".into(), timeout);
                processes.act(now, CLIENT, call).expect("the client runs");
                return None;
            }
            Self::End => {
                processes.end(SERVER, ExitReason::Normal);
                return None;
            }
        })
    }
}

/// A server that replies to every request.
#[derive(Debug)]
struct Server;

impl Actor for Server {
    fn handle(&mut self, cx: &mut ActorContext<'_>, input: Input) {
        if let Input::Request { reply_to, .. } = input {
            cx.reply(reply_to, Ok("!".into()));
        }
    }
}

fn command(ticket: u64, command: Command) -> Event {
    Event::Command { ticket: Ticket(ticket), command }
}

/// Starts the processes of a node: [`SERVER`], then [`CLIENT`].
pub(super) fn spawn(processes: &mut ProcessHost) {
    let named = SpawnOptions { name: Some(server_name()), ..SpawnOptions::default() };
    processes.spawn(Box::new(Server), named);
    processes.attach(SpawnOptions::default());
}

fn server_name() -> ProcessName {
    ProcessName::new("server").expect("a constant name is a good one")
}
