//! The steps of a run, and their text.

use alloc::boxed::Box;
use core::fmt;

use bytes::Bytes;

use super::Program;
use crate::processes::description::Payload;
use crate::types::{Duration, ExitReason};
use crate::wire::{ControlMessage, Frame};

/// In each variant, a `usize` is the number of a node, and a `u8` after it picks one of its sockets.
pub(super) enum Step<'a> {
    Wait(Duration),
    Turn,
    Request {
        client: Client,
        node: usize,
        program: &'a Program,
        operation: Operation,
        payload: Bytes,
    },
    EndClient(Client, ExitReason),

    Pause(usize, u8),
    Resume(usize, u8),
    Cut(usize, u8),
    Isolate(usize),
    Heal,
    Damage(usize, u8, u16, u8),
    Forge(usize, u8, Box<Frame>),
    ForgeCustom(usize, ControlMessage),

    Crash(usize),
    Stop(usize),
    StopServersFirst(usize),
    Join(usize, usize),
    Leave(usize),
    Remove(usize, usize),
}

/// A process that sends and calls.
#[derive(Clone, Copy)]
pub(super) struct Client {
    pub(super) node: usize,
    pub(super) number: usize,
}

pub(super) enum Operation {
    Send,
    /// A call with this timeout.
    Call(Duration),
    Exit(ExitReason),
}

impl fmt::Display for Step<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Wait(span) => write!(f, "the nodes run for {span:?}"),
            Self::Turn => write!(f, "each node takes one turn"),
            Self::Request { client, node, program, operation, payload } => {
                let name = &program.name;
                match operation {
                    Operation::Send => {
                        let value = program.show(Payload::Message(payload));
                        write!(f, "{client} sends to `{name}` on node {node}: {value}")
                    }
                    Operation::Call(timeout) => {
                        let value = program.show(Payload::Request(payload));
                        write!(
                            f,
                            "{client} calls `{name}` on node {node}, timeout {timeout:?}: {value}"
                        )
                    }
                    Operation::Exit(reason) => {
                        write!(
                            f,
                            "{client} sends an exit signal to `{name}` on node {node}: {reason:?}"
                        )
                    }
                }
            }
            Self::EndClient(client, reason) => {
                write!(f, "{client} exits with {reason:?}, and is replaced")
            }

            Self::Pause(node, _) => write!(f, "a connection stops delivering to node {node}"),
            Self::Resume(node, _) => write!(f, "a connection to node {node} resumes"),
            Self::Cut(node, _) => write!(f, "a connection of node {node} breaks"),
            Self::Isolate(node) => write!(f, "a network partition isolates node {node}"),
            Self::Heal => write!(f, "the network heals"),
            Self::Damage(node, ..) => write!(f, "a byte in flight to node {node} is overwritten"),
            Self::Forge(node, _, frame) => write!(f, "node {node} gets a forged {frame:?}"),
            Self::ForgeCustom(node, message) => write!(f, "node {node} gets a forged {message:?}"),

            Self::Crash(node) => write!(f, "node {node} crashes and restarts"),
            Self::Stop(node) => write!(f, "node {node} shuts down gracefully and restarts"),
            Self::StopServersFirst(node) => {
                write!(f, "node {node} stops its servers, shuts down and restarts")
            }
            Self::Join(node, other) => write!(f, "node {node} joins node {other}"),
            Self::Leave(node) => write!(f, "node {node} leaves the cluster"),
            Self::Remove(node, other) => write!(f, "node {node} removes node {other}"),
        }
    }
}

impl fmt::Display for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "client {} of node {}", self.number, self.node)
    }
}
