//! A running node: its start, its event loop, its handle, its events and its stored state.

pub(crate) mod claim;
pub(crate) mod cluster;
pub(crate) mod disk;
pub(crate) mod event_loop;
pub(crate) mod events;
mod handle;
pub(crate) mod lanes;
mod loop_events;
mod message_tickets;
pub(crate) mod names;
pub(crate) mod perform;
mod publishing;
pub(crate) mod shared;
pub(crate) mod start;
pub(crate) mod store;
pub(crate) mod tags;

pub use handle::Node;
