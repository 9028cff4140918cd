//! The queues of subscribers to broadcasts, and the tasks of the application's stores.

pub(crate) mod handler;
pub(crate) mod subscription;

pub(crate) use handler::Answerers;
pub(crate) use subscription::Subscriptions;
