//! Backpressure from full lanes and mailboxes.

mod actors;
mod crowds;
mod slow_loops;
mod slow_receivers;
