//! What happens to a message for a full mailbox.
//!
//! The driver owns the mailboxes, and reports how full they are. The first message that does not fit
//! *pauses* its connection, which applies backpressure to the sender. The mailbox must then take a
//! batch, counted in messages or in bytes, within each timeout, or it *overflows*: whatever does not fit
//! is dropped at once, until it has drained to half. So a slow server cannot hold up the other names for
//! long. A dropped message is counted and reported, is not acknowledged, and fails its call.

use alloc::string::String;

use super::Node;
use super::broadcasts::is_plumtree;
use crate::erlang::interface::{Action, BROADCAST_NAME, Delivery, Message};
use crate::erlang::message::RESERVED;
use crate::erlang::notification::Notification;
use crate::erlang::reference::RefKind;
use crate::erlang::term::Term;
use crate::types::{Duration, Instant};

/// A batch is half of a full mailbox, but at most this many messages.
pub(super) const MAX_BATCH: usize = 512;
/// Fewer messages are a batch too, if they take this much memory.
const MAX_BATCH_BYTES: usize = 16 << 20;

/// How full a mailbox is: see [`Node::set_mailbox_load`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum MailboxLoad {
    /// It is at most half full.
    Low,
    /// It is more than half full, and can take a message.
    High,
    /// It can take no message.
    Full {
        /// How many messages it holds.
        len: usize,
        /// How long a message may wait for it.
        timeout: Duration,
    },
}

/// A request to stop reading from a connection: see [`Node::take_pause`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Pause {
    /// The name of the full mailbox.
    pub mailbox: String,
    /// When to go on at the latest.
    pub until: Instant,
}

/// A mailbox that is more than half full.
#[derive(Debug)]
pub(super) struct Backlog {
    load: MailboxLoad,
    /// `None` until a message has had to wait.
    batch: Option<Batch>,
    /// The messages that were dropped since it overflowed.
    dropped: u64,
}

/// What a full mailbox has yet to take. It is enough to reach either of the two amounts.
#[derive(Debug)]
struct Batch {
    messages: usize,
    bytes: usize,
    /// When the mailbox overflows otherwise.
    deadline: Instant,
}

impl Node {
    /// Tells the node how full the mailbox of a registered name is. Call it before each event, for
    /// the mailboxes whose load has changed. A driver whose mailboxes have no bound never calls it.
    pub fn set_mailbox_load(&mut self, name: &str, load: MailboxLoad) {
        if load == MailboxLoad::Low {
            let dropped = self.backlogs.remove(name).map_or(0, |backlog| backlog.dropped);

            // Report the final count, unless `deliver` has: it reports each power of two.
            if dropped > 0 && !dropped.is_power_of_two() {
                self.notify(Notification::MailboxOverflow { to: name.into(), dropped });
            }
        } else if let Some(backlog) = self.backlogs.get_mut(name) {
            backlog.load = load;
        } else if self.names.contains(name) {
            self.backlogs.insert(name.into(), Backlog { load, batch: None, dropped: 0 });
        }
    }

    /// Returns `Some` if the node has not handled the last [`Event::Received`](crate::erlang::Event),
    /// because its message is for a full mailbox. Read nothing from that connection until the
    /// mailbox has taken a message or the pause has ended, and then pass the same event again.
    /// After a command that has failed with `Busy`, it tells when a local mailbox may have room.
    pub const fn take_pause(&mut self) -> Option<Pause> {
        self.pause.take()
    }

    /// Returns the pause for a message whose mailbox is full, and has not overflowed. If it is the
    /// first to wait, the mailbox must take a batch of at most `max_batch`.
    pub(super) fn pause_for(
        &mut self,
        to: &RefKind,
        message: &Term,
        max_batch: usize,
    ) -> Option<Pause> {
        let mailbox = self.mailbox_of(to, message)?;
        let backlog = self.backlogs.get_mut(mailbox)?;
        let MailboxLoad::Full { len, timeout } = backlog.load else { return None };
        let batch = backlog.batch.get_or_insert_with(|| Batch {
            messages: (len / 2).min(max_batch),
            bytes: MAX_BATCH_BYTES,
            deadline: self.now + timeout,
        });
        let until = batch.deadline;
        (self.now < until).then(|| Pause { mailbox: mailbox.into(), until })
    }

    /// Whether a message would be dropped if it was delivered now.
    pub(super) fn is_full(&self, to: &RefKind, message: &Term) -> bool {
        let backlog = self.mailbox_of(to, message).and_then(|name| self.backlogs.get(name));
        backlog.is_some_and(Backlog::is_full)
    }

    /// Passes a message to its mailbox, or drops it if that is full.
    pub(super) fn deliver(&mut self, delivery: Delivery) {
        let backlog = match self.backlogs.get_mut(&delivery.to) {
            Some(backlog) if backlog.is_full() => backlog,
            backlog => {
                backlog.into_iter().for_each(|it| it.on_delivered(&delivery.message));
                return self.actions.push(Action::Deliver(delivery));
            }
        };

        backlog.dropped += 1;
        let dropped = backlog.dropped;
        self.counters.overflowed += 1;
        if dropped.is_power_of_two() {
            self.notify(Notification::MailboxOverflow { to: delivery.to, dropped });
        }

        if let Message::Call { reply_to, .. } | Message::Rpc { reply_to, .. } = delivery.message {
            let _ = self.reject(
                reply_to,
                Term::tuple([Term::atom("system_limit"), Term::atom("mailbox_full")]),
            );
        }
    }

    /// The name of the mailbox that a message may be delivered to, unless no mailbox has a backlog.
    fn mailbox_of<'a>(&self, to: &'a RefKind, message: &Term) -> Option<&'a str> {
        let RefKind::Name(name) = to else { return None };
        if self.backlogs.is_empty() || RESERVED.contains(&name.as_str()) {
            return None;
        }
        let is_broadcast = !self.names.contains(name) && is_plumtree(name, message);
        Some(if is_broadcast { BROADCAST_NAME } else { name })
    }
}

impl Backlog {
    /// Counts a message that has fitted, because the mailbox has taken another.
    fn on_delivered(&mut self, message: &Message) {
        let Some(batch) = self.batch.as_mut().filter(|_| self.dropped == 0) else { return };
        batch.messages = batch.messages.saturating_sub(1);
        batch.bytes = batch.bytes.saturating_sub(message.heap_size());
        self.batch.take_if(|batch| batch.messages == 0 || batch.bytes == 0);
    }

    const fn is_full(&self) -> bool {
        matches!(self.load, MailboxLoad::Full { .. })
    }
}
