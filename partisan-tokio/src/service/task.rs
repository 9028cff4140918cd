//! The task that handles a service's signals and shuts its node down gracefully.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use super::components::Components;
use super::control::{Host, partitions};
use super::plan::Plan;
use super::reload::reload;
use super::service_manager::ServiceManager;
use super::signals::{SignalAction, Signals};
use crate::types::panics::caught;

/// Runs from the start of a service until its node has stopped.
pub(super) struct Task {
    pub(super) host: Host,
    pub(super) plan: Plan,
    pub(super) components: Components,
    pub(super) signals: Option<Signals>,
    pub(super) manager: ServiceManager,
    pub(super) work: Work,
}

/// The progress of the application's future in `Service::run_with`.
#[derive(Clone, Debug, Default)]
pub(super) struct Work {
    /// The application has run the service, or dropped it.
    pub(super) has_begun: CancellationToken,
    /// The future has completed, or must be dropped.
    pub(super) is_finished: CancellationToken,
    /// Whether the application has asked for `Service::stopping`.
    pub(super) is_told: Arc<AtomicBool>,
}

impl Task {
    pub(super) async fn run(mut self) {
        let driver = Arc::clone(&self.host.node.driver);
        let is_signaled = driver.run_vital("the task of the service", self.serve()).await;
        let Self { host, plan, components, mut signals, manager, work } = self;

        // The node is not ready from now on.
        host.node.driver.is_stopping.store(true, Ordering::Release);
        host.stop.cancel();
        manager.stopping();

        let graceful_shutdown = async {
            let began = Instant::now();
            _ = timeout(plan.stop_grace, work.is_finished.cancelled()).await;
            // Work that knows of the shutdown goes on beside it, unless the application has set a limit.
            if plan.has_explicit_stop_grace
                || !work.is_told.load(Ordering::Acquire)
                || !work.has_begun.is_cancelled()
            {
                work.is_finished.cancel();
            }
            let state = &host.node.driver.shutdown;
            let limit = plan.options.exit_deadline.filter(|_| plan.options.owns_process());
            *state.time_left.lock() = limit.map(|limit| limit.saturating_sub(began.elapsed()));
            state.has_own_work.store(!work.is_finished.is_cancelled(), Ordering::Release);

            let own_work = async {
                work.is_finished.cancelled().await;
                state.has_own_work.store(false, Ordering::Release);
                pending().await
            };
            tokio::select! {
                biased;
                () = stop_node(&host) => work.is_finished.cancel(),
                () = own_work => {}
            }
        };
        let further_signal = async {
            match &mut signals {
                Some(signals) => signals.further_stop().await,
                None => pending().await,
            }
        };
        tokio::select! {
            biased;
            () = graceful_shutdown => {}
            // A further signal aborts the node immediately.
            () = further_signal => {
                work.is_finished.cancel();
                host.node.abort().await;
            }
        }
        drop(components);
        if let Some(report) = host.node.shutdown_report().filter(|report| !report.is_clean()) {
            caught(|| host.operator.tell_unless_logged(&report.to_string()));
        }

        // The service has replaced the default signal handler, which would have terminated the
        // process. Exit here, so that an application that hangs during startup does not survive.
        if is_signaled == Some(true) && !work.has_begun.is_cancelled() {
            caught(|| host.operator.tell("the application has not finished starting; exiting"));
            std::process::exit(1);
        }
    }

    /// Handles reloads until the node must stop. Returns whether a signal caused the stop.
    async fn serve(&mut self) -> bool {
        let Self { host, plan, components, signals, manager, .. } = self;
        let tell = |text: &str| host.operator.tell(text);
        let handle_reloads = async {
            let Some(signals) = signals else { return pending().await };
            while signals.next().await == SignalAction::Reload {
                manager.reloading();
                let text = reload(host, plan, components).await;
                manager.reloaded();
                tell(&text);
            }
        };
        let node = host.node.clone();
        let heal_deadlines = host.heal_deadlines.clone();
        tokio::select! {
            biased;
            () = handle_reloads => true,
            () = host.stop.cancelled() => false,
            // This completes when the node has stopped.
            () = partitions::remind(node, heal_deadlines, partitions::REMINDER_INTERVAL, &tell) => false,
        }
    }
}

/// Waits for SIGINT or SIGTERM, or forever if the service does not handle signals.
pub(super) async fn stop_signal(signals: &mut Option<Signals>) {
    match signals {
        Some(signals) => signals.stop().await,
        None => pending().await,
    }
}

async fn stop_node(host: &Host) {
    host.heal_deadlines.heal_all(&host.node).await;
    if !host.is_retiring.load(Ordering::Relaxed) {
        host.node.shutdown().await;
    } else if let Err(error) = host.node.retire().await {
        let text = format!("! the node has not left: {error}; `remove` it on another node");
        caught(|| host.operator.tell(&text));
    }
}
