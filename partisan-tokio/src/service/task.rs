//! The task that handles the signals of a service, and stops its node in order.

use std::future::pending;
use std::sync::atomic::Ordering;

use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::control::{Host, partitions};
use super::parts::Parts;
use super::plan::Plan;
use super::reload::reload;
use super::service_manager::ServiceManager;
use super::signals::{SignalAction, Signals};

/// Runs from the start of a service until its node has stopped.
pub(super) struct Task {
    pub(super) host: Host,
    pub(super) plan: Plan,
    pub(super) parts: Parts,
    pub(super) signals: Option<Signals>,
    pub(super) manager: ServiceManager,
    pub(super) work: Work,
}

/// How far the work of the application is.
#[derive(Clone, Debug, Default)]
pub(super) struct Work {
    /// The application has run the service, or dropped it.
    pub(super) has_begun: CancellationToken,
    /// The work has ended, or must be dropped.
    pub(super) is_over: CancellationToken,
}

impl Task {
    pub(super) async fn run(mut self) {
        let is_signaled = self.serve().await;
        let Self { host, plan, parts, mut signals, manager, work } = self;
        // The node is not ready from now on.
        host.node.driver.is_stopping.store(true, Ordering::Release);
        host.stop.cancel();
        manager.stopping();
        let in_order = async {
            let _ = timeout(plan.stop_grace, work.is_over.cancelled()).await;
            work.is_over.cancel();
            stop_node(&host).await;
        };
        tokio::select! {
            biased;
            () = in_order => {}
            () = stop_signal(&mut signals) => {
                work.is_over.cancel();
                host.node.abort().await;
            }
        }
        drop(parts);
        // Without the service the signal would have ended the process. An application whose start hangs
        // must not outlive it.
        if is_signaled && !work.has_begun.is_cancelled() {
            host.operator.tell("the application has not finished its start; the process ends");
            std::process::exit(1);
        }
    }

    /// Returns when the node has to stop, and whether a signal says so.
    async fn serve(&mut self) -> bool {
        let Self { host, plan, parts, signals, manager, .. } = self;
        let tell = |text: &str| host.operator.tell(text);
        let obey = async {
            let Some(signals) = signals else { return pending().await };
            while signals.next().await == SignalAction::Reload {
                manager.reloading();
                let text = reload(host, plan, parts).await;
                manager.reloaded();
                tell(&text);
            }
        };
        let node = host.node.clone();
        let ends = host.ends.clone();
        tokio::select! {
            biased;
            () = obey => true,
            () = host.stop.cancelled() => false,
            // This ends when the node has stopped.
            () = partitions::remind(node, ends, partitions::REMINDER, &tell) => false,
        }
    }
}

/// Waits for a signal that stops the node. A service without signals gets none.
pub(super) async fn stop_signal(signals: &mut Option<Signals>) {
    match signals {
        Some(signals) => signals.stop().await,
        None => pending().await,
    }
}

async fn stop_node(host: &Host) {
    host.ends.end_all(&host.node).await;
    if !host.is_retiring.load(Ordering::Relaxed) {
        host.node.shutdown().await;
    } else if let Err(error) = host.node.retire().await {
        host.operator
            .tell(&format!("! the node has not left: {error}; `remove` it on another node"));
    }
}
