//! The middle floor: the event loop, the tasks, and the locks and wakers around the core's machines.
//!
//! A node has one [`Driver`], which all its tasks and handles share, one event loop, and one task for
//! each connection. This floor uses `io` and `config`, and names nothing of `api`.
//!
//! # The way of a plain message
//!
//! | file | step |
//! |---|---|
//! | `api/sending.rs` | `Node::send` serializes the message, and waits while it is blocked |
//! | `sending.rs` | `Driver::try_send` picks the lane |
//! | `connections/queue.rs` | the sender encodes the frame into the lane's queue |
//! | `connections/writer.rs` | the task of the connection writes the queue as one batch |
//! | `connections/reader.rs` | the peer's task decodes all frames of one read |
//! | `messaging/mailboxes.rs` | `Mailboxes::deliver` finds the mailbox |
//! | `messaging/mailbox.rs` | the message waits for `Mailbox::recv` |
//!
//! # The way of a remote call
//!
//! | file | step |
//! |---|---|
//! | `api/calls/` | `Node::call` serializes the request |
//! | `calls/pending.rs` | `PendingCall` enters it in the core's table, and waits for the outcome |
//! | `calls/port.rs` | the core's rules send the frame, by `sending.rs` as above |
//! | `calls/mod.rs` | the peer's reader passes the frame to `Driver::on_call_frame` |
//! | `calls/port.rs` | the rules put the request into the mailbox of the server |
//! | `api/process/input.rs` | `Request::reply` calls `Driver::reply`, and the frame goes back the same way |
//! | `calls/port.rs` | the rules complete the caller's `PendingCall` |
//!
//! # Repeatable runs
//!
//! The same driver runs in a simulated network, so a race in it or in an async service shows again
//! with its seed. Work that is ready at the same time is handled in a fixed order: each `select!` is
//! `biased`, and `types::watch` replaces tokio's `watch`. House rules check both. A task that runs code
//! of the application passes `Machine::task`, so that it pauses with its machine. The price is that
//! simulated connections are not encrypted.

pub(crate) mod broadcasts;
pub(crate) mod calls;
pub(crate) mod connections;
pub(crate) mod event_loop;
pub(crate) mod events;
mod lag;
mod listening;
mod loop_events;
mod message_tickets;
pub(crate) mod messaging;
pub(crate) mod names;
mod on_demand;
mod overview;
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
