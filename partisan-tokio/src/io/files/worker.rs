//! Runs the blocking operations on a file of the state directory.
//!
//! Tokio's blocking pool has a limited number of threads, and the application's stalled queries can
//! occupy them all. Fencing tokens and the shutdown must not wait for those. So each operation gets
//! a thread of its own, which costs little beside its `fsync`, and an idle node has none.
//!
//! The drop of a runtime must wait for a write that has begun, or the end of `main` would cut it off.
//! So a job on the pool joins the thread. No operation waits for that job.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Duration;

use tokio::sync::{Mutex, OwnedMutexGuard, oneshot};
use tokio::time::{Instant, timeout};

use super::disk::interrupted;
use crate::io::blocking::start_on_pool;
use crate::types::error::NoThread;
use crate::types::log_limit::LogLimit;
use crate::types::panics::{Panic, caught, panic_text};
use crate::types::sync;

/// An operation that has not ended after this long has stalled.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs one operation at a time, so that a stalled disk takes only one thread for each file.
#[derive(Clone, Debug, Default)]
pub(crate) struct FileWorker {
    /// Locked until the current operation has ended, even if its caller no longer waits for it.
    turn: Arc<Mutex<()>>,
    /// When the current operation began.
    began: Arc<sync::Mutex<Option<Instant>>>,
    log_limit: Arc<sync::Mutex<LogLimit>>,
}

impl FileWorker {
    /// Describes the stall, if the current operation has stalled.
    pub(crate) fn stall(&self) -> Option<String> {
        let began = (*self.began.lock())?;
        (began.elapsed() >= STALL_TIMEOUT).then(describe_stall)
    }

    /// Runs `work` on `file` after all earlier operations, and warns if it stalls. Dropping the
    /// future does not stop work that has begun.
    ///
    /// # Errors
    /// Those of `work`, its panic, or [`NoThread`].
    pub(super) async fn run<T: Send + 'static>(
        &self,
        file: &Path,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let turn = self.take_turn().await;
        let (finish, mut finished) = oneshot::channel();
        let job = Box::new(move || {
            let result = catch_unwind(AssertUnwindSafe(work));
            drop(turn);
            _ = finish.send(result.unwrap_or_else(|panic| Err(panicked(&panic))));
        });

        let thread = start(job).map_err(io::Error::other)?;
        let result = match timeout(STALL_TIMEOUT, &mut finished).await {
            Ok(result) => result,
            Err(_) => {
                caught(|| tracing::warn!(file = %file.display(), "{}", describe_stall()));
                finished.await
            }
        };
        // The job has ended, so this only waits for the thread to exit.
        thread.join();
        result.map_err(|_| interrupted())?
    }

    /// Waits until no operation is in progress.
    pub(super) async fn idle(&self) {
        drop(self.turn.lock().await);
    }

    /// Logs that `subject` could not be written to `file`, unless that was logged recently.
    pub(super) fn log_failure(&self, subject: &str, file: &Path, error: &str) {
        if self.log_limit.lock().admit(error) {
            caught(|| tracing::warn!(%error, file = %file.display(), "{subject} cannot be stored"));
        }
    }

    async fn take_turn(&self) -> Turn {
        let lock = Arc::clone(&self.turn).lock_owned().await;
        *self.began.lock() = Some(Instant::now());
        Turn { began: Arc::clone(&self.began), _lock: lock }
    }
}

/// The right to operate on the file.
struct Turn {
    began: Arc<sync::Mutex<Option<Instant>>>,
    _lock: OwnedMutexGuard<()>,
}

impl Drop for Turn {
    fn drop(&mut self) {
        *self.began.lock() = None;
    }
}

type Job = Box<dyn FnOnce() + Send>;

/// The thread of a job, until it has been joined.
#[derive(Clone, Default)]
struct JobThread(Arc<sync::Mutex<Option<thread::JoinHandle<()>>>>);

impl JobThread {
    fn join(&self) {
        let mut thread = self.0.lock();
        // The lock stays held, so that a second caller waits too.
        _ = thread.take().map(thread::JoinHandle::join);
    }
}

/// Joins in `drop`, because a pool that shuts down may drop its queued jobs instead of running them.
struct JoinOnDrop(JobThread);

impl Drop for JoinOnDrop {
    fn drop(&mut self) {
        self.0.join();
    }
}

/// Starts a job on a new thread, and returns that thread. The blocking pool serves instead if the
/// system refuses a thread, or if the clock is paused: tokio advances a paused clock to the next
/// timeout whenever it is idle, unless work on its own pool is in progress.
fn start(job: Job) -> Result<JobThread, NoThread> {
    // The job is sent afterward, because a failed spawn would drop it.
    let (sender, jobs) = mpsc::channel::<Job>();
    let run = move || jobs.into_iter().for_each(|job| job());
    let builder = thread::Builder::new().name("partisan-files".into());
    let thread = if is_clock_paused() { None } else { builder.spawn(run).ok() };
    if thread.is_none() {
        return start_on_pool(job).map(|_| JobThread::default());
    }
    _ = sender.send(job);
    drop(sender);

    let thread = JobThread(Arc::new(sync::Mutex::new(thread)));
    let joiner = JoinOnDrop(thread.clone());
    // A pool that gets no thread panics, but keeps the joiner in its queue. The job has begun anyway.
    caught(|| tokio::task::spawn_blocking(move || drop(joiner)));
    Ok(thread)
}

/// The error of an operation that has panicked.
pub(super) fn panicked(panic: &Panic) -> io::Error {
    let text = panic_text(&**panic);
    io::Error::other(format!("the file operation panicked: {text}; check the `tracing` subscriber"))
}

fn describe_stall() -> String {
    format!("an operation on the file has stalled for {STALL_TIMEOUT:?}; check the disk")
}

/// Whether tokio's clock stands still while the system's clock ticks. Tokio has no method that tells.
fn is_clock_paused() -> bool {
    let before = Instant::now();
    let real = std::time::Instant::now();
    while std::time::Instant::now() == real {
        std::hint::spin_loop();
    }
    Instant::now() == before
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use tokio::runtime::Builder;

    use super::*;

    fn file() -> &'static Path {
        Path::new("state")
    }

    fn thread_name() -> io::Result<Option<String>> {
        Ok(thread::current().name().map(Into::into))
    }

    #[tokio::test]
    async fn only_a_running_clock_gets_a_thread_and_a_paused_one_does_not_advance() {
        let worker = FileWorker::default();
        assert_eq!(worker.run(file(), thread_name).await.unwrap().unwrap(), "partisan-files");

        tokio::time::pause();
        let name =
            timeout(Duration::from_millis(1), worker.run(file(), thread_name)).await.unwrap();
        assert_ne!(name.unwrap().unwrap(), "partisan-files");
    }

    #[tokio::test]
    async fn a_stalled_operation_delays_only_its_own_file_even_if_its_caller_is_gone() {
        let worker = FileWorker::default();
        let (resume, stall) = mpsc::channel::<()>();
        assert!(worker.run(file(), move || Ok(stall.recv())).now_or_never().is_none());

        let (begin, begun) = mpsc::channel();
        let mut next = Box::pin(worker.run(file(), move || Ok(begin.send(()))));
        assert!(next.as_mut().now_or_never().is_none());
        FileWorker::default().run(file(), || Ok(())).await.unwrap();
        assert!(begun.try_recv().is_err());

        drop(resume);
        next.await.unwrap().unwrap();
    }

    #[tokio::test]
    async fn a_panic_fails_only_its_operation() {
        let worker = FileWorker::default();
        let error = worker.run::<()>(file(), || panic!("a bug")).await.unwrap_err();
        assert!(error.to_string().contains("panicked: a bug"), "{error}");
        worker.run(file(), thread_name).await.unwrap();
    }

    #[test]
    fn the_drop_of_a_runtime_waits_for_an_operation_that_has_begun() {
        for mut builder in [Builder::new_current_thread(), Builder::new_multi_thread()] {
            let runtime = builder.enable_time().build().unwrap();
            // The runtime drops its tasks first, and only that lets the operation go on.
            let (held_by_task, shutdown) = mpsc::channel::<()>();
            runtime.spawn(std::future::pending().map(move |()| drop(held_by_task)));
            let (finish, finished) = mpsc::channel();
            let work = move || {
                _ = shutdown.recv();
                (0..1_000).for_each(|_| thread::yield_now());
                Ok(finish.send(()))
            };
            runtime.block_on(async { FileWorker::default().run(file(), work).now_or_never() });
            drop(runtime);
            finished.try_recv().unwrap();
        }
    }

    #[test]
    fn a_shutdown_in_the_background_does_not_wait_for_a_stalled_operation() {
        let runtime = Builder::new_current_thread().enable_time().build().unwrap();
        let (_resume, stall) = mpsc::channel::<()>();
        let work = move || Ok(stall.recv());
        runtime.block_on(async { FileWorker::default().run(file(), work).now_or_never() });
        runtime.shutdown_background();
    }
}
