//! Broadcasts: batching for senders, queues for subscribers, and tasks for the application's
//! stores.

mod bursts;
mod delivery;
pub(crate) mod handler;
pub(crate) mod subscription;

pub(crate) use bursts::Bursts;
pub(crate) use handler::QueryHandlers;
pub(crate) use subscription::Subscriptions;
