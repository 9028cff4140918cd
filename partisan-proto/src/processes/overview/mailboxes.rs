//! The queue lengths of a node's mailboxes.

use alloc::string::String;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use super::rank;
use crate::processes::host::Directory;
use crate::processes::mailbox::{Admission, Load};
use crate::types::ProcessId;

/// The maximum length of a label, in characters. Longer ones are truncated.
const MAX_LABEL: usize = 300;
/// A receiver with this many messages [is behind](Mailbox::is_behind).
const BEHIND_THRESHOLD: usize = 100;

/// The mailboxes of one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Mailboxes {
    /// The inbox.
    pub inbox: Total,
    /// The mailboxes that the application has opened under a name.
    pub named: Total,
    /// The mailboxes of processes.
    pub processes: Total,
    /// The full mailboxes, and then those with the most messages. An empty one is not listed.
    pub fullest: Vec<Mailbox>,
}

/// The sums over the mailboxes of one kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Total {
    /// The mailboxes that exist.
    pub mailboxes: usize,
    /// The mailboxes that are [full](Mailbox::is_full).
    pub full: usize,
    /// The sum of [`Mailbox::messages`].
    pub messages: usize,
    /// The bytes of the messages that no receiver has taken yet.
    pub bytes: usize,
}

/// One mailbox.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Mailbox {
    /// The process. `None` for the inbox and for a named mailbox.
    pub process: Option<ProcessId>,
    /// The name of the mailbox, or the first name of its process.
    pub name: Option<String>,
    /// The [label](crate::processes::Actor::label) of the process, or else `inbox` or `mailbox`.
    pub label: String,
    /// The queued messages and requests, including those that the receiver has dequeued but not yet
    /// handled.
    pub messages: usize,
    /// Whether the mailbox is at a limit. If so, its senders get backpressure and calls to it fail.
    pub is_full: bool,
}

/// The receiver of a mailbox.
#[derive(Clone, Copy, Debug)]
pub enum Receiver<'a> {
    /// The application, at the inbox.
    Inbox,
    /// The application, under this name.
    Name(&'a str),
    /// A process with its label.
    Process(ProcessId, &'a str),
}

impl Mailboxes {
    /// Counts a mailbox; for drivers. `taken` is the number of inputs that the receiver has taken
    /// from it and not handled.
    #[doc(hidden)]
    pub fn add<M: Clone>(
        &mut self,
        receiver: Receiver<'_>,
        admission: &Admission,
        taken: usize,
        directory: &Directory<M>,
    ) {
        let (total, process, name, label) = match receiver {
            Receiver::Inbox => (&mut self.inbox, None, None, "inbox"),
            Receiver::Name(name) => (&mut self.named, None, Some(name), "mailbox"),
            Receiver::Process(process, label) => (&mut self.processes, Some(process), None, label),
        };
        let Load { messages, bytes } = admission.load();
        let messages = messages.saturating_add(taken);
        let is_full = !admission.has_room();

        total.mailboxes += 1;
        total.full += usize::from(is_full);
        total.messages = total.messages.saturating_add(messages);
        total.bytes = total.bytes.saturating_add(bytes);

        if messages > 0 {
            let make_row = || {
                let name = name.or_else(|| directory.name_of(process?.serial)).map(String::from);
                let label = label.chars().take(MAX_LABEL).collect();
                Mailbox { process, name, label, messages, is_full }
            };
            let fullness = (is_full, messages);
            rank(&mut self.fullest, |row| (row.is_full, row.messages), &fullness, make_row);
        }
    }
}

impl Mailbox {
    /// The name, or else the label.
    #[must_use]
    pub fn title(&self) -> &str {
        self.name.as_ref().unwrap_or(&self.label)
    }

    /// Whether the mailbox is full, or has at least 100 messages.
    #[must_use]
    #[doc(alias = "is_lagging")]
    pub const fn is_behind(&self) -> bool {
        self.is_full || self.messages >= BEHIND_THRESHOLD
    }
}
