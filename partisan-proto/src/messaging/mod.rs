//! How messages reach one node, some nodes or all.

pub mod broadcast;
pub mod delivery;
pub mod interposition;
pub mod partitions;
pub mod relay;
mod share;

// The documentation shows what is for drivers in `crate::driver` alone.
#[path = ""]
mod for_drivers {
    pub mod fast_path;
}
#[deprecated(note = "it is in `driver`")]
#[doc(hidden)]
pub use for_drivers::fast_path;

pub(crate) use partitions::Partitions;
