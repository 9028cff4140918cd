//! Carries acknowledged messages to the event loop, and their outcomes back.

pub(crate) mod intake;
pub(crate) mod outcome;

pub(crate) use intake::{Charge, Completed, Intake, QueuedSend};
pub use outcome::DeliveryHandle;
pub(crate) use outcome::OutcomeSender;
