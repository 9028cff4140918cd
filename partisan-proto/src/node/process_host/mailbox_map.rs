//! The map from a [`Key`] to its mailbox.

use alloc::boxed::Box;

use super::mailboxes::Mailbox;
use crate::types::Serial;
use crate::types::ordered::OrderedMap;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Key {
    Inbox,
    Named(u64),
    Process(Serial),
}

/// Each kind of key has its own container, because every event of the node visits the inbox.
#[derive(Debug, Default)]
pub(super) struct MailboxMap {
    inbox: Option<Box<Mailbox>>,
    named: OrderedMap<u64, Mailbox>,
    of_processes: OrderedMap<Serial, Mailbox>,
}

impl MailboxMap {
    #[inline]
    pub(super) fn get(&self, key: Key) -> Option<&Mailbox> {
        match key {
            Key::Inbox => self.inbox.as_deref(),
            Key::Named(number) => self.named.get(&number),
            Key::Process(process) => self.of_processes.get(&process),
        }
    }

    #[inline]
    pub(super) fn get_mut(&mut self, key: Key) -> Option<&mut Mailbox> {
        match key {
            Key::Inbox => self.inbox.as_deref_mut(),
            Key::Named(number) => self.named.get_mut(&number),
            Key::Process(process) => self.of_processes.get_mut(&process),
        }
    }

    /// Adds a mailbox, unless the key already has one. Returns the key's mailbox.
    pub(super) fn get_or_insert(&mut self, key: Key, mailbox: Mailbox) -> &mut Mailbox {
        match key {
            Key::Inbox => self.inbox.get_or_insert_with(|| Box::new(mailbox)),
            Key::Named(number) => self.named.entry(number).or_insert(mailbox),
            Key::Process(process) => self.of_processes.entry(process).or_insert(mailbox),
        }
    }

    pub(super) fn remove(&mut self, key: Key) -> Option<Mailbox> {
        match key {
            Key::Inbox => self.inbox.take().map(|inbox| *inbox),
            Key::Named(number) => self.named.remove(&number),
            Key::Process(process) => self.of_processes.remove(&process),
        }
    }

    /// The inbox and the named mailboxes, in the order of their keys.
    pub(super) fn of_application(&self) -> impl Iterator<Item = (Key, &Mailbox)> {
        let inbox = self.inbox.as_deref().map(|inbox| (Key::Inbox, inbox));
        inbox.into_iter().chain(self.named.iter().map(|(number, it)| (Key::Named(*number), it)))
    }

    /// All mailboxes, in the order of their keys.
    pub(super) fn iter(&self) -> impl Iterator<Item = (Key, &Mailbox)> {
        let of_processes = self.of_processes.iter().map(|(serial, it)| (Key::Process(*serial), it));
        self.of_application().chain(of_processes)
    }
}
