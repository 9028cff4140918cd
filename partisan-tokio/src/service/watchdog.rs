//! Terminates the process if its shutdown hangs.
//!
//! A tokio runtime waits for its blocking tasks when it is dropped, and a handler may block all of
//! its workers. In both cases it handles no signals and no timers. So the watchdog has its own
//! thread and its own runtime.

use std::io::Write;
use std::time::Duration;
use std::{process, thread};

use tokio::runtime::Builder;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::ServiceError;
use super::signals::Signals;
use crate::io::blocking::run_on_pool;

/// After a second signal, the process has this long to abort its node and return from `main`.
const ABORT_TIMEOUT: Duration = Duration::from_secs(1);
/// The timeout for writing the final message, because standard error may be a full pipe.
const WRITE_TIMEOUT: Duration = Duration::from_millis(200);

/// Starts the watchdog. The deadline counts from the first signal, or from `stop`.
pub(super) async fn spawn(stop: CancellationToken, deadline: Duration) -> Result<(), ServiceError> {
    let (failure, outcome) = oneshot::channel();
    let run = move || {
        let runtime = Builder::new_current_thread().enable_all().build();
        let prepared = runtime
            .map_err(ServiceError::Signals)
            .and_then(|runtime| Ok((runtime.block_on(async { Signals::new() })?, runtime)));
        match prepared {
            Ok((signals, runtime)) => {
                // Dropping the sender tells `spawn` that the setup has succeeded.
                drop(failure);
                runtime.block_on(guard(signals, stop, deadline));
            }
            Err(error) => _ = failure.send(error),
        }
    };
    thread::Builder::new()
        .name("partisan-exit".into())
        .spawn(run)
        .map_err(ServiceError::Signals)?;
    // The thread sends only errors, so a closed channel means success.
    outcome.await.map_or(Ok(()), Err)
}

async fn guard(mut signals: Signals, stop: CancellationToken, deadline: Duration) {
    tokio::select! {
        biased;
        () = signals.stop() => {}
        () = stop.cancelled() => {}
    }
    let further_signal = async {
        signals.further_stop().await;
        sleep(ABORT_TIMEOUT).await;
    };
    let cause = match timeout(deadline, further_signal).await {
        Ok(()) => "a further signal".into(),
        Err(_) => format!("{deadline:?}"),
    };
    let write =
        move || writeln!(std::io::stderr(), "partisan: still running after {cause}; exiting");
    _ = timeout(WRITE_TIMEOUT, run_on_pool(write)).await;
    process::exit(1);
}
