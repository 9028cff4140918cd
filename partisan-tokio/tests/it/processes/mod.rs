//! Processes: messages, names, monitors, links, exits, timers.

mod lifecycle;
mod links;
mod messages;
mod monitors;
mod order;
mod timers;

use std::time::Duration;

use crate::support::{
    DEADLINE, contact, driver, eventually, exit_reason, fully_connected, me, named, pair,
    pair_with, poll_delay, settings, signal, simulated_pair, simulated_pair_of, soon, start,
    trapping,
};
use bytes::Bytes;
use partisan_proto::Incarnation;
use partisan_proto::processes::{self, Actor, ActorContext};
use partisan_proto::types::{CloseReason, Serial};
use partisan_tokio::calls::AliasUntil;
use partisan_tokio::membership::CommandError;
use partisan_tokio::messaging::{Lane, Target};
use partisan_tokio::process::{
    Input, MonitorOptions, NodeChange, NodeFilter, Process, Reference, Signal, SpawnOptions,
};
use partisan_tokio::settings::DriverConfig;
use partisan_tokio::{CallOptions, ExitReason, Node, NodeError, ProcessId, SendError, SendOptions};
use tokio::sync::{mpsc, oneshot};

/// The text of the next message.
async fn text(process: &mut Process) -> String {
    match soon(process.receive()).await {
        Some(Input::Message(message)) => message.decode().unwrap(),
        other => panic!("{other:?}"),
    }
}

/// Receives a `Down` signal, and returns its monitor number and exit reason.
async fn down(process: &mut Process) -> (u64, ExitReason) {
    match signal(process).await {
        Signal::Down { number, reason, .. } => (number, reason),
        other => panic!("{other:?}"),
    }
}

async fn exit_of(process: &mut Process) -> (ProcessId, ExitReason) {
    match signal(process).await {
        Signal::Exit { from, reason } => (from, reason),
        other => panic!("{other:?}"),
    }
}

/// Exits with the text of the first message as its reason.
async fn exit_on_message(mut process: Process) -> ExitReason {
    loop {
        match process.receive().await {
            Some(Input::Message(message)) => {
                return exit_reason(&message.decode::<String>().unwrap());
            }
            Some(_) => {}
            None => return ExitReason::Normal,
        }
    }
}

/// Waits until all earlier operations of this process have taken effect on its node.
async fn settled(process: &Process) {
    process.unlink(process.id()).await;
}

async fn eventually_watched(node: &Node, process: ProcessId) {
    soon(async {
        while node.process_info(process).await.unwrap().unwrap().watched_by == 0 {
            poll_delay().await;
        }
    })
    .await;
}
