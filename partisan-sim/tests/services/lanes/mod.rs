//! Full lanes, full mailboxes, and what waiting for them costs.
