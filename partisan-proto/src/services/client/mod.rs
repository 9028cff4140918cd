//! Typed, sans-IO clients for groups, topics, leases and keyed servers.
//!
//! A handle, such as a [`Group`], is a plain value that creates [`Request`]s. A request is a small
//! state machine that knows its calls, its timeout and the meaning of each reply. A driver only
//! carries the bytes, so [`Endpoint::request`](crate::Endpoint::request) and the handles of
//! `partisan-tokio` behave alike.
//!
//! | handle | requests | events |
//! |---|---|---|
//! | [`Group`] | join, leave, members and their values | [`changes`](Group::changes), [`messages`](Group::messages) |
//! | [`AnyMember`] | call any one member of a group | |
//! | [`GlobalName`] | register, look up | |
//! | [`Topic`] | publish, ask for subscribers | [`events`](Topic::events) |
//! | [`Pattern`] | | [`events`](Pattern::events) |
//! | [`Leases`], [`Lease`] | hold, release, get a fencing token | |
//! | [`Keyed`] | call the server of a key | |
//!
//! # Protocol
//!
//! A request has at most one call in flight. Only that of an [`AnyMember`] calls other nodes. Before
//! the first step, the driver gives the request its node's [counts of open calls](Request::count_in).
//!
//! 1. The driver tells the request [the time](Request::set_time), and makes the call that
//!    [`Request::write`] returns, on [its lane](Request::lane).
//! 2. It passes the result to [`Request::on_answer`], which returns the outcome or asks for another
//!    call.
//! 3. If the request fails or is canceled, the driver sends its [`Request::withdrawal`], if it has
//!    one. So a lease that is granted after its caller has gone does not stay held.

pub(crate) mod any_call;
mod any_member;
pub(crate) mod downs;
mod error;
mod groups;
mod keyed;
mod leases;
pub(crate) mod open_calls;
mod request;
mod roster;
pub(crate) mod running_timeout;
mod source;
mod topics;
#[cfg(all(feature = "cbor", feature = "std"))]
mod typed;

pub use any_member::AnyMember;
pub use error::ServiceError;
pub use groups::{GlobalName, Group};
pub use keyed::Keyed;
pub use leases::{Lease, Leases};
pub use request::Request;
pub use source::Source;
pub use topics::{Pattern, Topic};

pub(crate) use downs::Downs;

use self::any_call::AnyCall;
use self::open_calls::OpenCalls;
use crate::types::{ChannelId, Channels, CommandError};

/// Checks that a channel can carry the messages of groups and topics; for drivers.
///
/// # Errors
/// The channel does not exist, is reserved, or is monotonic.
pub fn check_fan_out(channels: &Channels, channel: ChannelId) -> Result<(), CommandError> {
    Err(match channels.name(channel) {
        None => CommandError::UnknownChannel(channel.0),
        Some(_) if channel == ChannelId::MEMBERSHIP => CommandError::ReservedChannel,
        Some(_) if channels.is_monotonic(channel) => {
            CommandError::NotSupported("groups and topics on monotonic channels")
        }
        Some(_) => return Ok(()),
    })
}
