//! One panic in each kind of task and thread of a node, and in each kind of value of the application.
//! Afterward the node either works, or has ended and said why. Each test has its own process, so
//! that it can replace the log, and so that an abort fails only that test.
//!
//! | Task or thread | A panic of its log line | Tested in |
//! |---|---|---|
//! | event loop, listener, discovery, reloading of certificates | ends the node | `vital` |
//! | the task of a `Service` | ends the node | `service` |
//! | dial, connection | fails that dial or connection | `tasks` |
//! | process, actor, function, broadcast store | changes nothing | `tasks` |
//! | built-in servers, HTTP server, the helper thread of leases | changes nothing | `tasks` |
//! | the writers of the membership and of the fencing token | changes nothing; any other panic fails one write | `state` |
//!
//! The cost oracle shares its code with the stores. The tasks that warn of a loopback address or of
//! a lost one do nothing else. These tasks and threads log nothing, so a log cannot make them panic:
//! the inbox's timer, a delayed frame, the watcher of a peer's certificate, the detection of a
//! protocol, a lookup, the control socket, the reports to systemd and the watchdog.
//!
//! The tasks of an Erlang node catch the panics of their log lines, and are not tested here.
//!
//! `values` has the application's values: a function, a spawnable, an interposer, a process, a server,
//! a store, a discovery provider and a manager.
#![cfg(target_os = "linux")]

#[cfg(feature = "service")]
mod service;
mod state;
mod tasks;
mod values;
mod vital;

use partisan_tokio::operations::HealthError;
use partisan_tokio::{Node, NodeError};

use crate::support::log::Log;
use crate::support::{DEADLINE, soon};

/// Panics when it is dropped.
#[derive(Clone, Debug)]
struct Bomb;

impl Drop for Bomb {
    fn drop(&mut self) {
        panic!("a value of the application cannot be dropped");
    }
}

/// Checks that `node` serves a call of `caller`, and that it can shut down.
async fn assert_works(node: &Node, caller: &Node) {
    node.register_function("double", async |number: u32| Ok::<_, ()>(2 * number)).unwrap();
    assert_eq!(caller.rpc::<_, u32>(node.id(), "double", &21_u32, DEADLINE).await.unwrap(), 42);
    soon(node.shutdown()).await;
}

/// Checks that `node` ends, that the log names the task and the panic, and that callers get errors.
async fn assert_dies(node: &Node, log: &Log, task: &str, panic: &str) {
    soon(node.stopped()).await;
    let line = log.complaint("the node has to stop");
    assert!(line.contains(task) && line.contains(panic), "{line}");

    assert_eq!(node.live().await, Err(HealthError::Stopped));
    assert_eq!(node.joins().await.unwrap_err(), NodeError::Stopped);
    soon(node.shutdown()).await;
}
