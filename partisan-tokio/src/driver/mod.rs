//! The middle floor: the event loop, the tasks, and the locks and wakers around the core's machines.

pub(crate) mod broadcasts;
pub(crate) mod calls;
pub(crate) mod connections;
pub(crate) mod event_loop;
pub(crate) mod events;
mod listening;
mod loop_events;
mod message_tickets;
pub(crate) mod messaging;
pub(crate) mod names;
pub(crate) mod perform;
pub(crate) mod processes;
mod publishing;
pub(crate) mod reliable;
pub(crate) mod rpc;
pub(crate) mod sending;
pub(crate) mod services;
pub(crate) mod shared;
pub(crate) mod start;
pub(crate) mod status;
pub(crate) mod traffic;
pub(crate) mod view;

pub(crate) use shared::Driver;
