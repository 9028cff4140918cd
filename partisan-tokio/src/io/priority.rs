//! Priority for the few tasks on which a node's leases depend.
//!
//! Tokio has no task priorities. When the application's tasks saturate the CPU, each wake-up waits
//! behind all of them, and a lease renewal takes about a dozen wake-ups. So a helper thread polls a
//! priority task for as long as that task is stuck in the run queue. At all other times the task
//! runs on its runtime, which avoids a thread switch for each wake-up.
//!
//! A busy runtime also polls its timers and sockets too rarely, and then the tasks are not even
//! woken. So while it lags, the helper thread wakes them itself, and lets them read the clock and
//! their sockets directly: see [`or_on_helper_thread`].
//!
//! The helper thread must not keep renewing the leases of a node whose runtime is permanently
//! blocked. It stops polling once the runtime has made no [progress](super::progress) for the
//! duration of a lease.

use std::any::Any;
use std::cell::Cell;
use std::future::{pending, poll_fn};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Wake, Waker, ready};
use std::time::{Duration, Instant};
use std::{fmt, io, mem, thread};

use futures_util::future::BoxFuture;
use partisan_proto::processes::leases::LeaseOptions;
use tokio::runtime::Handle;
use tokio::task::coop;

use super::progress::Progress;
use crate::types::sync::Mutex;

/// How often the helper thread checks the tasks. A task is stuck once it has waited this long in
/// the run queue. The runtime lags once it has not polled its timers and sockets for this long.
const CHECK_INTERVAL: Duration = Duration::from_millis(25);
/// The shorter check interval that applies while a task is stuck.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

thread_local! {
    static IS_HELPER_THREAD: Cell<bool> = const { Cell::new(false) };
}

/// The priority tasks of one node.
pub(crate) struct PriorityTasks {
    tasks: Arc<Mutex<Vec<Weak<Shared>>>>,
    has_thread: AtomicBool,
    max_stall: Arc<Mutex<Duration>>,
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
    /// `None` until the first poll. Only the runtime starts a task, because it may never be
    /// spawned.
    runtime_waker: Option<Waker>,
    /// Whether the task was woken since either thread last polled it.
    is_woken: bool,
    /// When the helper thread first saw the task wait. The runtime's next poll clears this.
    waiting_since: Option<Instant>,
}

/// What the helper thread does for each priority task in one check.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Help {
    /// The runtime is blocked, so the node must stop renewing its leases.
    Nothing,
    PollIfStuck,
    /// The runtime lags, so any task may have a timer or a socket that is ready.
    WakeAndPoll,
}

impl PriorityTasks {
    /// Wraps a task, which has priority whenever `has_priority` says so. The caller spawns the
    /// result.
    pub(crate) fn add(
        &self,
        task: BoxFuture<'static, ()>,
        has_priority: impl Fn() -> bool + Send + Sync + 'static,
    ) -> PriorityTask {
        let queueing = Queueing { runtime_waker: None, is_woken: false, waiting_since: None };
        let wakeups = Arc::new(Wakeups(Mutex::new(queueing)));
        let shared = Arc::new(Shared {
            state: Mutex::new(State::Running(task)),
            waker: Arc::clone(&wakeups).into(),
            wakeups,
            has_priority: AssertUnwindSafe(Box::new(has_priority)),
        });
        let mut tasks = self.tasks.lock();
        // Remove finished tasks only when the vector would grow, which amortizes the cost.
        if tasks.len() == tasks.capacity() {
            tasks.retain(|task| task.strong_count() > 0);
        }
        tasks.push(Arc::downgrade(&shared));
        PriorityTask { shared }
    }

    /// Sets how long the helper thread keeps polling while the runtime makes no progress.
    pub(crate) fn set_max_stall(&self, max_stall: Duration) {
        *self.max_stall.lock() = max_stall;
    }

    /// Starts the helper thread for the current runtime, unless it is already running. The thread
    /// exits with the last task. While a task is stuck, it calls `on_lag` with the task's wait
    /// time.
    pub(crate) fn start_thread(
        &self,
        mut on_lag: impl FnMut(Duration) + Send + 'static,
    ) -> io::Result<()> {
        if self.has_thread.swap(true, Ordering::Relaxed) {
            return Ok(());
        }

        let all = Arc::clone(&self.tasks);
        let max_stall = Arc::clone(&self.max_stall);
        let runtime = Handle::current();
        let run = move || {
            IS_HELPER_THREAD.set(true);
            let mut progress = Progress::new(runtime.clone());
            let mut woken_at = Instant::now();
            loop {
                let tasks: Vec<_> = all.lock().iter().filter_map(Weak::upgrade).collect();
                if tasks.is_empty() {
                    return;
                }

                let delays = progress.sample();
                let help = if delays.stall >= *max_stall.lock() {
                    Help::Nothing
                } else if delays.events.min(woken_at.elapsed()) >= CHECK_INTERVAL {
                    // The runtime lags. Wake the tasks at most once per check interval.
                    woken_at = Instant::now();
                    progress.probe();
                    Help::WakeAndPoll
                } else {
                    Help::PollIfStuck
                };

                let lag = tasks.into_iter().filter_map(|task| task.help(help, &runtime)).max();
                if let Some(lag) = lag {
                    on_lag(lag);
                }
                thread::park_timeout(if lag.is_some() { POLL_INTERVAL } else { CHECK_INTERVAL });
            }
        };

        thread::Builder::new().name("partisan-leases".into()).spawn(run).map(drop)
    }
}

impl Default for PriorityTasks {
    fn default() -> Self {
        // This default applies if the application spawns the lease server itself, because the
        // driver does not see that server's options.
        let max_stall = Arc::new(Mutex::new(LeaseOptions::new(&[]).max_stall()));
        Self { tasks: Arc::default(), has_thread: AtomicBool::new(false), max_stall }
    }
}

impl Shared {
    /// Polls the task if it has been woken and the runtime is late. Returns how long it has been
    /// stuck.
    fn help(&self, help: Help, runtime: &Handle) -> Option<Duration> {
        if help == Help::WakeAndPoll && (*self.has_priority)() {
            self.waker.wake_by_ref();
        }

        let mut queueing = self.wakeups.0.lock();
        if queueing.is_woken {
            queueing.waiting_since.get_or_insert_with(Instant::now);
        }
        let lag = queueing.waiting_since?.elapsed();
        let is_stuck = lag >= CHECK_INTERVAL;
        let needs_help = is_stuck || help == Help::WakeAndPoll;
        if !needs_help || !(*self.has_priority)() {
            return None;
        }

        // `try_lock` fails if the runtime is polling the task right now.
        if help != Help::Nothing
            && queueing.is_woken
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

        is_stuck.then_some(lag)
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
        if !queueing.is_woken
            && let Some(waker) = queueing.runtime_waker.clone()
        {
            queueing.is_woken = true;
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
        queueing.runtime_waker.get_or_insert_with(|| cx.waker().clone()).clone_from(cx.waker());
        queueing.is_woken = false;
        queueing.waiting_since = None;
        drop(queueing);
        state.lock().poll(waker)
    }
}

impl Drop for PriorityTask {
    /// Waits for any poll on the helper thread to finish, so that an aborted task never runs again.
    fn drop(&mut self) {
        *self.shared.state.lock() = State::Finished;
    }
}

impl fmt::Debug for PriorityTasks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PriorityTasks").finish_non_exhaustive()
    }
}

/// Sleeps until `at`, or forever. On the helper thread this works without the runtime's timers.
pub(crate) async fn sleep_until(at: Option<tokio::time::Instant>) {
    let Some(at) = at else { return pending().await };
    let mut sleep = pin!(tokio::time::sleep_until(at));
    poll_fn(|cx| {
        let polled = sleep.as_mut().poll(cx);
        or_on_helper_thread(polled, cx, || (tokio::time::Instant::now() >= at).then_some(()))
    })
    .await;
}

/// Returns `polled`, the result of polling a tokio timer or socket. If it is pending on the helper
/// thread, the runtime may have missed the event, so this calls `attempt` to bypass the runtime.
#[inline]
pub(super) fn or_on_helper_thread<T>(
    polled: Poll<T>,
    cx: &mut Context<'_>,
    attempt: impl FnOnce() -> Option<T>,
) -> Poll<T> {
    if polled.is_ready() || !IS_HELPER_THREAD.get() {
        return polled;
    }
    // Consume coop budget, because a socket that always has data would starve the other tasks.
    let budget = ready!(coop::poll_proceed(cx));
    attempt().inspect(|_| budget.made_progress()).map_or(Poll::Pending, Poll::Ready)
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpStream};
    use tokio::sync::oneshot;

    use super::*;
    use crate::io::network::tcp::Tcp;

    const DEADLINE: Duration = Duration::from_secs(60);

    /// Starts a priority task and the helper thread. The caller then blocks the runtime's thread.
    async fn start(max_stall: Duration, task: impl Future<Output = ()> + Send + 'static) {
        let tasks = PriorityTasks::default();
        tasks.set_max_stall(max_stall);
        tokio::spawn(tasks.add(Box::pin(task), || true));
        tokio::task::yield_now().await;
        tasks.start_thread(|_| {}).unwrap();
    }

    #[tokio::test]
    async fn the_timers_and_sockets_of_a_priority_task_work_while_its_runtime_is_busy() {
        // More than the buffers of the sockets hold, so that the writer has to wait too.
        const BYTES: usize = 8 << 20;
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut from = Tcp(TcpStream::connect(listener.local_addr().unwrap()).await.unwrap());
        let mut to = Tcp(listener.accept().await.unwrap().0);
        let (report, reports) = mpsc::channel();
        let task = async move {
            sleep_until(Some(tokio::time::Instant::now() + CHECK_INTERVAL * 2)).await;
            let write = async move { to.write_all(&vec![7; BYTES]).await.unwrap() };
            let mut bytes = Vec::new();
            let ((), read) = tokio::join!(write, from.read_to_end(&mut bytes));
            report.send(read.unwrap()).unwrap();
        };
        start(DEADLINE, task).await;
        assert_eq!(reports.recv_timeout(DEADLINE), Ok(BYTES));
    }

    #[tokio::test]
    async fn the_helper_thread_stops_polling_while_the_runtime_makes_no_progress() {
        let (tick, ticks) = mpsc::channel();
        let task = async move {
            while tick.send(thread::current().id()).is_ok() {
                sleep_until(Some(tokio::time::Instant::now() + CHECK_INTERVAL)).await;
            }
        };
        let max_stall = CHECK_INTERVAL * 8;
        start(max_stall, task).await;
        let began = Instant::now();
        while ticks.recv_timeout(max_stall).is_ok() {
            assert!(began.elapsed() < DEADLINE);
        }
        // The helper thread resumes after any progress. A loaded machine may need several attempts.
        let is_helper = |id| id != thread::current().id();
        while !ticks.recv_timeout(max_stall).is_ok_and(is_helper) {
            assert!(began.elapsed() < DEADLINE);
            tokio::task::yield_now().await;
        }
    }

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
        // Dropping the senders wakes both tasks, and `recv_timeout` blocks the runtime's thread.
        let [ordinary, urgent] = spawned.map(|(_, task)| task);
        assert_eq!(reports.recv_timeout(DEADLINE), Ok(true));
        assert!(urgent.await.unwrap_err().is_panic());
        ordinary.await.unwrap();
    }
}
