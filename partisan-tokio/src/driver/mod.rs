//! The driver layer: the event loop, its tasks, and locks and wakers around the core's state.
//!
//! A node has one [`Driver`], which all its tasks and handles share, one event loop, and one task
//! for each connection. This layer uses `io` and `config`, and does not depend on `api`.
//!
//! # The path of a plain message
//!
//! | file | step |
//! |---|---|
//! | `api/sending.rs` | `Node::send` serializes the message, and waits under backpressure |
//! | `sending.rs` | `Driver::try_send` picks the lane |
//! | `connections/queue.rs` | the sender encodes the frame into the lane's queue |
//! | `connections/writer.rs` | the task of the connection writes the queue as one batch |
//! | `connections/reader.rs` | the peer's task decodes all frames of one read |
//! | `messaging/mailboxes.rs` | `Mailboxes::deliver` finds the mailbox |
//! | `messaging/mailbox.rs` | the message waits for `Mailbox::recv` |
//!
//! # The path of a remote call
//!
//! | file | step |
//! |---|---|
//! | `api/calls/` | `Node::call` serializes the request |
//! | `calls/pending.rs` | `PendingCall` adds it to the call table, and awaits the outcome |
//! | `calls/port.rs` | the core's call logic sends the frame, through `sending.rs` as above |
//! | `calls/mod.rs` | the peer's reader passes the frame to `Driver::on_call_frame` |
//! | `calls/port.rs` | the call logic puts the request into the server's mailbox |
//! | `api/process/input.rs` | `Request::reply` calls `Driver::reply`, which sends the reply back |
//! | `calls/port.rs` | the call logic completes the caller's `PendingCall` |
//!
//! # Determinism
//!
//! The same driver runs in the service simulator, so a race in the driver or in an async service
//! can be replayed from its seed. Work that is ready at the same time is handled in a fixed order:
//! each `select!` is `biased`, and `types::watch` replaces tokio's `watch`. The house rules check
//! both. A task that runs application code is wrapped by `Machine::task`, so that it pauses when
//! its simulated machine does. The price of determinism is that simulated connections are not
//! encrypted.

pub(crate) mod broadcasts;
pub(crate) mod calls;
mod channel_cache;
pub(crate) mod connections;
mod death;
pub(crate) mod event_loop;
pub(crate) mod events;
pub(crate) mod first_join;
mod lag;
mod listening;
mod loop_events;
mod message_tickets;
pub(crate) mod messaging;
pub(crate) mod names;
pub(crate) mod on_demand;
mod overview;
pub(crate) mod perform;
pub(crate) mod processes;
mod publishing;
mod readiness;
pub(crate) mod reliable;
pub(crate) mod rpc;
pub(crate) mod sending;
pub(crate) mod services;
pub(crate) mod shared;
pub(crate) mod start;
mod startup;
pub(crate) mod status;
pub(crate) mod traffic;
pub(crate) mod view;

pub(crate) use shared::Driver;
