//! Messaging between nodes: broadcast, reliable delivery, relaying and fault injection.

pub mod broadcast;
pub mod delivery;
pub mod interposition;
pub mod partitions;
pub mod relay;
mod share;

// This indirection makes rustdoc list the driver API only under `crate::driver`.
#[path = ""]
mod for_drivers {
    pub mod fast_path;
}
#[deprecated(note = "moved to `driver`")]
#[doc(hidden)]
pub use for_drivers::fast_path;

pub(crate) use partitions::Partitions;
