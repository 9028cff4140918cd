//! Carries acknowledged messages to the event loop, and their outcomes back.

pub(crate) mod intake;
pub(crate) mod outcome;

pub(crate) use intake::{Awaited, Charge, Completed, Intake, Place, QueuedSend, Reserved};
pub use outcome::DeliveryHandle;
pub(crate) use outcome::OutcomeSender;
