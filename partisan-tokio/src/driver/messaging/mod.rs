//! Mailboxes, and the interposers that see messages before they are sent or delivered.

pub(crate) mod interception;
pub(crate) mod mailbox;
pub(crate) mod mailboxes;
