//! The queues in which messages wait for their receivers, and the interposers before them.

pub(crate) mod interception;
pub(crate) mod mailbox;
pub(crate) mod mailboxes;
