//! Runs the blocking operations on a file of the state directory.
//!
//! Tokio's blocking pool has a limited number of threads, and the application's stalled queries can
//! occupy them all. Fencing tokens and the shutdown must not wait for those. So each operation gets
//! a thread of its own, which costs little beside its `fsync`, and an idle node has none.

use std::io;
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Duration;

use tokio::sync::{Mutex, oneshot};
use tokio::time::{Instant, timeout};

/// Runs one operation at a time, so that a stalled disk takes only one thread for each file.
#[derive(Clone, Debug, Default)]
pub(crate) struct FileWorker {
    /// Locked until the current operation has ended, even if its caller no longer waits for it.
    turn: Arc<Mutex<()>>,
}

impl FileWorker {
    /// Runs `work` after all earlier operations. Dropping the future does not stop work that has
    /// begun.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let turn = Arc::clone(&self.turn).lock_owned().await;
        let (finish, result) = oneshot::channel();
        let job = Box::new(move || {
            let result = work();
            drop(turn);
            _ = finish.send(result);
        });

        let thread = start(job);
        let result = result.await;
        if let Some(thread) = thread {
            // The job has ended, so this only waits for the thread to exit.
            _ = thread.join();
        }
        result.map_err(|_| io::Error::other("the file operation was interrupted"))?
    }

    /// Waits until no operation is in progress.
    pub(super) async fn idle(&self) {
        drop(self.turn.lock().await);
    }

    /// Like [`FileWorker::idle`], but waits at most `limit`, because the disk may be stalled.
    pub(crate) async fn idle_within(&self, limit: Duration) {
        if self.turn.try_lock().is_err() {
            _ = timeout(limit, self.idle()).await;
        }
    }
}

type Job = Box<dyn FnOnce() + Send>;

/// Starts a job on a new thread, and returns that thread. The blocking pool serves instead if the
/// system refuses a thread, or if the clock is paused: tokio advances a paused clock to the next
/// timeout whenever it is idle, unless work on its own pool is in progress.
fn start(job: Job) -> Option<thread::JoinHandle<()>> {
    // The job is sent afterward, because a failed spawn would drop it.
    let (sender, jobs) = mpsc::channel::<Job>();
    let run = move || jobs.into_iter().for_each(|job| job());
    let builder = thread::Builder::new().name("partisan-files".into());
    let thread = if is_clock_paused() { None } else { builder.spawn(run).ok() };
    match thread {
        Some(_) => drop(sender.send(job)),
        None => drop(tokio::task::spawn_blocking(job)),
    }
    thread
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

    use super::*;

    fn thread_name() -> io::Result<Option<String>> {
        Ok(thread::current().name().map(Into::into))
    }

    #[tokio::test]
    async fn only_a_running_clock_gets_a_thread_and_a_paused_one_does_not_advance() {
        let worker = FileWorker::default();
        assert_eq!(worker.run(thread_name).await.unwrap().unwrap(), "partisan-files");

        tokio::time::pause();
        let name = timeout(Duration::from_millis(1), worker.run(thread_name)).await.unwrap();
        assert_ne!(name.unwrap().unwrap(), "partisan-files");
    }

    #[tokio::test]
    async fn a_stalled_operation_delays_only_its_own_file_even_if_its_caller_is_gone() {
        let worker = FileWorker::default();
        let (resume, stall) = mpsc::channel::<()>();
        assert!(worker.run(move || Ok(stall.recv())).now_or_never().is_none());

        let (begin, begun) = mpsc::channel();
        let mut next = Box::pin(worker.run(move || Ok(begin.send(()))));
        assert!(next.as_mut().now_or_never().is_none());
        FileWorker::default().run(|| Ok(())).await.unwrap();
        worker.idle_within(Duration::ZERO).await;
        assert!(begun.try_recv().is_err());

        drop(resume);
        next.await.unwrap().unwrap();
    }
}
