//! Priority for the few tasks on which a node's leases depend.
//!
//! Tokio has no task priorities. When the application's tasks saturate the CPU, each wake-up waits
//! behind all of them, and a lease renewal takes about a dozen wake-ups. So a helper thread polls a
//! priority task for as long as that task is stuck in the run queue. At all other times the task runs on
//! its runtime, which avoids a thread switch for each wake-up.
//!
//! The runtime still drives timers and sockets. If all its threads are blocked, nothing is renewed.

use std::any::Any;
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Wake, Waker};
use std::time::{Duration, Instant};
use std::{fmt, io, mem, thread};

use futures_util::future::BoxFuture;
use tokio::runtime::Handle;

use crate::types::sync::Mutex;

/// The interval between two checks. A task is stuck once it has waited in the run queue for a whole one.
const CHECK_INTERVAL: Duration = Duration::from_millis(25);
/// Replaces that interval while a task is stuck.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The priority tasks of one node.
#[derive(Default)]
pub(crate) struct PriorityTasks {
    tasks: Arc<Mutex<Vec<Weak<Shared>>>>,
    has_thread: AtomicBool,
}

/// The future that the runtime polls. Dropping it drops the task.
pub(crate) struct PriorityTask {
    shared: Arc<Shared>,
}

struct Shared {
    state: Mutex<State>,
    wakeups: Arc<Wakeups>,
    /// Wakes through `wakeups`.
    waker: Waker,
    has_priority: AssertUnwindSafe<Box<dyn Fn() -> bool + Send + Sync>>,
}

enum State {
    Running(BoxFuture<'static, ()>),
    /// The task has panicked on the helper thread, and its runtime does not know yet.
    Panicked(Box<dyn Any + Send>),
    Finished,
}

struct Wakeups(Mutex<Queueing>);

struct Queueing {
    runtime_waker: Waker,
    /// Whether the task was woken since either thread last polled it.
    is_woken: bool,
    /// When the helper thread first saw the task wait. The runtime's next poll clears this.
    waiting_since: Option<Instant>,
}

impl PriorityTasks {
    /// Wraps a task, which has priority whenever `has_priority` says so. The caller spawns the result.
    pub(crate) fn add(
        &self,
        task: BoxFuture<'static, ()>,
        has_priority: impl Fn() -> bool + Send + Sync + 'static,
    ) -> PriorityTask {
        // Only the runtime starts a task, because it may never be spawned.
        let queueing =
            Queueing { runtime_waker: Waker::noop().clone(), is_woken: false, waiting_since: None };
        let wakeups = Arc::new(Wakeups(Mutex::new(queueing)));
        let shared = Arc::new(Shared {
            state: Mutex::new(State::Running(task)),
            waker: Arc::clone(&wakeups).into(),
            wakeups,
            has_priority: AssertUnwindSafe(Box::new(has_priority)),
        });
        let mut tasks = self.tasks.lock();
        if tasks.len() == tasks.capacity() {
            tasks.retain(|task| task.strong_count() > 0);
        }
        tasks.push(Arc::downgrade(&shared));
        PriorityTask { shared }
    }

    /// Starts the helper thread for the current runtime, unless it runs already. It ends with the last
    /// task. While a task is stuck, it calls `on_lag` with the time that the task has waited.
    pub(crate) fn start_thread(
        &self,
        mut on_lag: impl FnMut(Duration) + Send + 'static,
    ) -> io::Result<()> {
        if self.has_thread.swap(true, Ordering::Relaxed) {
            return Ok(());
        }
        let all = Arc::clone(&self.tasks);
        let runtime = Handle::current();
        let run = move || {
            loop {
                let tasks: Vec<_> = all.lock().iter().filter_map(Weak::upgrade).collect();
                if tasks.is_empty() {
                    return;
                }
                let lag = tasks.into_iter().filter_map(|task| task.poll_if_stuck(&runtime)).max();
                lag.into_iter().for_each(&mut on_lag);
                thread::park_timeout(if lag.is_some() { POLL_INTERVAL } else { CHECK_INTERVAL });
            }
        };
        thread::Builder::new().name("partisan-leases".into()).spawn(run).map(drop)
    }
}

impl Shared {
    /// Polls the task if it is stuck and has been woken. Returns for how long it has been stuck.
    fn poll_if_stuck(&self, runtime: &Handle) -> Option<Duration> {
        let mut queueing = self.wakeups.0.lock();
        if queueing.is_woken {
            queueing.waiting_since.get_or_insert_with(Instant::now);
        }
        let lag = queueing.waiting_since?.elapsed();
        if lag < CHECK_INTERVAL || !(*self.has_priority)() {
            return None;
        }
        if queueing.is_woken
            && let Some(mut state) = self.state.try_lock()
        {
            queueing.is_woken = false;
            drop(queueing);
            // The task stays in the run queue, so its runtime will see the outcome of this poll.
            // `block_on` enters the runtime, and gives the task a budget after which it yields.
            let once = poll_fn(|_| Poll::Ready(state.poll(&self.waker)));
            if let Err(panic) = catch_unwind(AssertUnwindSafe(|| runtime.block_on(once))) {
                *state = State::Panicked(panic);
            }
        }
        Some(lag)
    }
}

impl State {
    fn poll(&mut self, waker: &Waker) -> Poll<()> {
        if let Self::Running(task) = self
            && task.as_mut().poll(&mut Context::from_waker(waker)).is_pending()
        {
            return Poll::Pending;
        }
        match mem::replace(self, Self::Finished) {
            Self::Panicked(panic) => resume_unwind(panic),
            Self::Running(_) | Self::Finished => Poll::Ready(()),
        }
    }
}

impl Wake for Wakeups {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        let mut queueing = self.0.lock();
        if !mem::replace(&mut queueing.is_woken, true) {
            let waker = queueing.runtime_waker.clone();
            drop(queueing);
            waker.wake();
        }
    }
}

impl Future for PriorityTask {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let Shared { state, wakeups, waker, .. } = &*self.shared;
        let mut queueing = wakeups.0.lock();
        queueing.runtime_waker.clone_from(cx.waker());
        queueing.is_woken = false;
        queueing.waiting_since = None;
        drop(queueing);
        state.lock().poll(waker)
    }
}

impl Drop for PriorityTask {
    /// Waits for a poll on the helper thread, so that an aborted task takes no step afterward.
    fn drop(&mut self) {
        *self.shared.state.lock() = State::Finished;
    }
}

impl fmt::Debug for PriorityTasks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PriorityTasks").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn only_a_priority_task_runs_while_its_runtime_is_busy_and_its_panic_is_reported() {
        let tasks = PriorityTasks::default();
        let (report, reports) = mpsc::channel();
        let spawned = [false, true].map(|has_priority| {
            let (wake, woken) = oneshot::channel::<()>();
            let report = report.clone();
            let task = async move {
                _ = woken.await;
                report.send(has_priority).unwrap();
                assert!(!has_priority, "a bug");
            };
            (wake, tokio::spawn(tasks.add(Box::pin(task), move || has_priority)))
        });
        tokio::task::yield_now().await;
        tasks.start_thread(|_| {}).unwrap();
        // Dropping the senders wakes both tasks, and `recv_timeout` blocks the runtime's only thread.
        let [ordinary, urgent] = spawned.map(|(_, task)| task);
        assert_eq!(reports.recv_timeout(Duration::from_secs(60)), Ok(true));
        assert!(urgent.await.unwrap_err().is_panic());
        ordinary.await.unwrap();
    }
}
