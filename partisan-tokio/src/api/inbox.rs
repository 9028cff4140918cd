//! The mailboxes of a node that belong to no process.

use crate::api::Node;
use crate::driver::messaging::mailbox::Mailbox;
use crate::types::error::NodeError;

/// # Receive
impl Node {
    /// The mailbox for messages that name no destination. The application must read it, because a
    /// full inbox applies backpressure to its senders.
    ///
    /// # Errors
    /// [`NodeError::InboxTaken`] while another inbox of this node exists.
    pub fn inbox(&self) -> Result<Mailbox, NodeError> {
        self.driver.mailboxes.inbox()
    }

    /// Registers the destination `name`, and returns the mailbox for its messages.
    ///
    /// # Errors
    /// [`NodeError`] `BadDestination`, `ReservedName`, `Registered` or `Stopped`.
    pub fn register(&self, name: &str) -> Result<Mailbox, NodeError> {
        self.driver.add_mailbox(name)
    }
}
