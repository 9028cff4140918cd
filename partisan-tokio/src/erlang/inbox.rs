//! The queue of a mailbox, which is bounded in messages and in bytes.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::task::{Context, Poll, ready};

use partisan_proto::erlang::MailboxLoad;
use tokio::sync::{Notify, mpsc};

use super::mailbox::Received;
use super::settings::Settings;

/// What a message counts, besides the memory that it owns.
const MESSAGE_OVERHEAD: usize = 248;

/// The event loop's end. It pushes only what the node delivers, and the node delivers nothing to a
/// full mailbox.
#[derive(Clone, Debug)]
pub(super) struct Sender {
    queue: mpsc::UnboundedSender<(Received, usize)>,
    fill: Arc<Fill>,
}

#[derive(Debug)]
pub(super) struct Receiver {
    queue: mpsc::UnboundedReceiver<(Received, usize)>,
    fill: Arc<Fill>,
}

#[derive(Debug, Default)]
struct Fill {
    messages: AtomicUsize,
    bytes: AtomicUsize,
    /// Wakes the connections that are paused for this mailbox.
    taken: Notify,
    /// Whether a task is waiting for room on behalf of the local senders.
    is_watched: AtomicBool,
}

pub(super) fn channel() -> (Sender, Receiver) {
    let (sender, receiver) = mpsc::unbounded_channel();
    let fill = Arc::<Fill>::default();
    (Sender { queue: sender, fill: Arc::clone(&fill) }, Receiver { queue: receiver, fill })
}

impl Sender {
    pub(super) fn push(&self, received: Received, heap_size: usize) {
        let size = MESSAGE_OVERHEAD + heap_size;
        self.fill.messages.fetch_add(1, SeqCst);
        self.fill.bytes.fetch_add(size, SeqCst);
        // An error means that the name is about to be unregistered.
        let _ = self.queue.send((received, size));
    }

    pub(super) fn load(&self, settings: &Settings) -> MailboxLoad {
        let messages = self.len();
        let bytes = self.fill.bytes.load(SeqCst);
        if messages >= settings.mailbox.max(1) || bytes >= settings.mailbox_bytes.max(1) {
            MailboxLoad::Full { len: messages, timeout: settings.mailbox_patience }
        } else if messages > settings.mailbox / 2 || bytes > settings.mailbox_bytes / 2 {
            MailboxLoad::High
        } else {
            MailboxLoad::Low
        }
    }

    pub(super) fn is_closed(&self) -> bool {
        self.queue.is_closed()
    }

    pub(super) fn len(&self) -> usize {
        self.fill.messages.load(SeqCst)
    }

    /// Records whether a task waits on behalf of the local senders. Returns whether one did before.
    pub(super) fn set_watched(&self, is_watched: bool) -> bool {
        self.fill.is_watched.swap(is_watched, SeqCst)
    }

    /// Waits until the queue is shorter than `length`, or its receiver has gone.
    pub(super) async fn shorter_than(&self, length: usize) {
        let taken = self.fill.taken.notified();
        if self.len() >= length {
            tokio::select! {
                biased;
                () = taken => {}
                () = self.queue.closed() => {}
            }
        }
    }
}

impl Receiver {
    pub(super) fn poll_recv(&mut self, cx: &mut Context<'_>) -> Poll<Option<Received>> {
        let Some((received, size)) = ready!(self.queue.poll_recv(cx)) else {
            return Poll::Ready(None);
        };
        self.fill.bytes.fetch_sub(size, SeqCst);
        self.fill.messages.fetch_sub(1, SeqCst);
        self.fill.taken.notify_waiters();
        Poll::Ready(Some(received))
    }
}
