//! Prints text: directly, or through a queue that never makes a node wait for a slow reader.

use std::collections::VecDeque;
use std::fmt;
use std::io::{self, ErrorKind, Write};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use crate::failure::Failure;

/// How many bytes may wait to be printed.
const MAX_BYTES: usize = 1 << 20;

/// Writes to standard output. The result is that of [`is_still_read`].
pub(crate) fn print(text: &(impl AsRef<[u8]> + ?Sized)) -> Result<bool, Failure> {
    let mut output = io::stdout();
    is_still_read(output.write_all(text.as_ref()).and_then(|()| output.flush()))
}

/// Judges a write to standard output. Returns `false` if the reader has closed the pipe.
///
/// # Errors
/// If the write has failed for any other reason, such as a full disk.
pub(crate) fn is_still_read(written: io::Result<()>) -> Result<bool, Failure> {
    match written {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(false),
        Err(error) => Err(Failure::failed(format!("the output cannot be written: {error}"))),
    }
}

/// Writes one text to its destination.
pub(crate) type Print = Box<dyn FnMut(String) + Send>;

/// Queues text for a printer thread. Once [`MAX_BYTES`] are queued, further text is dropped, and
/// the number of dropped lines is printed when the queue has drained. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Output(Arc<Shared>);

struct Shared {
    queue: Mutex<Queue>,
    changed: Condvar,
}

#[derive(Default)]
struct Queue {
    texts: VecDeque<String>,
    bytes: usize,
    dropped: u64,
    printing: bool,
}

impl Output {
    pub(crate) fn new(mut print: Print) -> Self {
        let shared = Arc::new(Shared { queue: Mutex::default(), changed: Condvar::new() });
        let output = Self(Arc::clone(&shared));
        // This thread ends with the process, because a write to a stuck reader cannot be canceled.
        std::thread::spawn(move || {
            loop {
                print(shared.next());
            }
        });
        output
    }

    /// Prints a text, which must end with a newline.
    pub(crate) fn print(&self, text: String) {
        let mut queue = self.0.lock();
        if queue.bytes > 0 && queue.bytes + text.len() > MAX_BYTES {
            queue.dropped += 1;
            return;
        }
        queue.bytes += text.len();
        queue.texts.push_back(text);
        self.0.changed.notify_all();
    }

    /// Waits until everything is printed, or until `timeout` expires.
    pub(crate) fn finish(&self, timeout: Duration) {
        let end = Instant::now() + timeout;
        let mut queue = self.0.lock();
        while queue.printing || !queue.texts.is_empty() {
            let left = end.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return;
            }
            let waited = self.0.changed.wait_timeout(queue, left);
            queue = waited.unwrap_or_else(PoisonError::into_inner).0;
        }
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Blocks until there is text to print. A call also marks the previous text as printed.
    fn next(&self) -> String {
        let mut queue = self.lock();
        queue.printing = false;
        self.changed.notify_all();

        loop {
            if let Some(text) = queue.texts.pop_front() {
                queue.bytes -= text.len();
                queue.printing = true;
                return text;
            }
            if queue.dropped > 0 {
                let count = std::mem::take(&mut queue.dropped);
                queue.printing = true;
                return format!("! {count} lines were not printed: nothing read the output\n");
            }
            queue = self.changed.wait(queue).unwrap_or_else(PoisonError::into_inner);
        }
    }
}

impl fmt::Debug for Output {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Output").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc::{channel, sync_channel};

    const DEADLINE: Duration = Duration::from_secs(30);

    #[test]
    fn a_stuck_reader_does_not_block_printing_and_dropped_lines_are_reported() {
        // Each text needs one permit to be printed.
        let (permit, permits) = channel::<()>();
        let (printed, texts) = sync_channel(16);
        let output = Output::new(Box::new(move |text| {
            if permits.recv().is_ok() {
                let _ = printed.send(text);
            }
        }));

        // Two of these lines fill the buffer.
        let long = format!("{}\n", "x".repeat(MAX_BYTES / 2 - 1));
        for _ in 0..6 {
            output.print(long.clone());
        }
        output.finish(Duration::from_millis(1));

        for _ in 0..16 {
            permit.send(()).unwrap();
        }
        let mut received = 0;
        loop {
            let text = texts.recv_timeout(DEADLINE).unwrap();
            if text.starts_with('!') {
                assert_eq!(
                    text,
                    format!("! {} lines were not printed: nothing read the output\n", 6 - received)
                );
                break;
            }
            received += 1;
        }
        // The printing thread may have taken one line out of the buffer before it blocked.
        assert!((2..=3).contains(&received), "{received}");

        output.print("again\n".into());
        output.finish(DEADLINE);
        assert_eq!(texts.recv_timeout(DEADLINE).unwrap(), "again\n");
    }
}
