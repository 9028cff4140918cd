//! The [`Overview`] of a host.

use super::ProcessHost;
use super::mailbox_map::Key;
use crate::processes::host::is_service;
use crate::processes::overview::{Overview, Receiver};
use crate::types::Instant;

impl ProcessHost {
    /// Summarizes the application's activity on this node. This takes one pass over all mailboxes,
    /// groups and topics.
    #[must_use]
    pub fn overview(&self, now: Instant) -> Overview {
        let mut overview = Overview::default();
        let directory = &self.mailboxes.directory;
        for (key, mailbox) in self.mailboxes.all.iter() {
            let (receiver, backlog) = match key {
                Key::Inbox => (Receiver::Inbox, 0),
                Key::Named(_) => (Receiver::Name(mailbox.destination.as_name().unwrap_or("")), 0),
                Key::Process(serial) => {
                    let Some(process) = self.processes.get(&serial) else { continue };
                    let actor = process.runner.actor();
                    if directory.name_of(serial).is_some_and(is_service) {
                        overview.add_server(now, actor);
                    }
                    (Receiver::Process(self.id(serial), &process.label), actor.backlog())
                }
            };
            overview.mailboxes.add(receiver, &mailbox.admission, backlog, directory);
        }
        overview
    }
}
