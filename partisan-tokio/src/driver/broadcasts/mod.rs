//! The bursts of senders, the queues of subscribers to broadcasts, and the tasks of the application's stores.

mod bursts;
mod delivery;
pub(crate) mod handler;
pub(crate) mod subscription;

pub(crate) use bursts::Bursts;
pub(crate) use handler::Answerers;
pub(crate) use subscription::Subscriptions;
