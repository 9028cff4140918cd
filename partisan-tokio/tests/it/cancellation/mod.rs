//! Each public future that starts, registers or opens something is dropped after each of its polls.
//! Afterward the operation has happened whole or not at all, and nothing stays suspended.

mod nodes;
mod processes;
mod services;

use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use partisan_tokio::{Node, ProcessId};
use tokio::task::yield_now;

use crate::support::{pass, soon};

/// Long enough for everything that is in flight, and shorter than a call's timeout.
const SETTLE: Duration = Duration::from_secs(1);

/// The moment at which a future is dropped.
#[derive(Debug)]
struct Cancel {
    polls: usize,
    /// How often other tasks run after the last poll. With `None`, they finish all their work.
    yields: Option<usize>,
    /// Whether the caller goes on at once, instead of letting the nodes settle.
    is_hasty: bool,
    has_completed: bool,
}

impl Cancel {
    /// Polls a future, and drops it at this moment. Returns its output if it has completed before.
    async fn run<T>(&mut self, future: impl Future<Output = T>) -> Option<T> {
        let mut future = Box::pin(future);
        let mut polls = 0;
        let output = soon(poll_fn(|cx| {
            polls += 1;
            match future.as_mut().poll(cx) {
                Poll::Pending if polls < self.polls => Poll::Pending,
                Poll::Pending => Poll::Ready(None),
                Poll::Ready(output) => Poll::Ready(Some(output)),
            }
        }));
        let output = output.await;
        self.has_completed = output.is_some();

        match self.yields {
            Some(yields) => {
                for _ in 0..yields {
                    yield_now().await;
                }
            }
            None => pass(SETTLE).await,
        }
        drop(future);
        if !self.is_hasty {
            pass(SETTLE).await;
        }
        output
    }
}

/// Runs a scene for each moment at which its future can be dropped, and once with a future that
/// completes.
async fn at_each_moment(scene: impl AsyncFn(&mut Cancel)) {
    for polls in 1.. {
        for yields in [Some(0), Some(1), None] {
            for is_hasty in [true, false] {
                let mut cancel = Cancel { polls, yields, is_hasty, has_completed: false };
                // The test harness shows this if the scene fails.
                println!("{cancel:?}");
                scene(&mut cancel).await;
                if cancel.has_completed {
                    return;
                }
            }
        }
    }
}

/// The processes that run on a node once it has settled.
async fn processes_of(node: &Node) -> Vec<ProcessId> {
    pass(SETTLE).await;
    node.processes()
}
