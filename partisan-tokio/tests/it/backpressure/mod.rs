//! Backpressure from full lanes and mailboxes.

mod actors;
mod slow_loops;
mod slow_receivers;
