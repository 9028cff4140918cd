//! Typed requests to the servers of the library: groups, topics, leases and keyed servers.
//!
//! A handle, such as a [`Group`], is a plain value that makes [`Request`]s. A request knows its call, its
//! timeout and the meaning of each reply. A driver only carries it:
//! [`Endpoint::request`](crate::Endpoint::request) does, and so do the handles of `partisan-tokio`.
//!
//! | handle | requests | events |
//! |---|---|---|
//! | [`Group`] | join, leave, members and their values | [`changes`](Group::changes), [`messages`](Group::messages) |
//! | [`GlobalName`] | register, look up | |
//! | [`Topic`] | publish | [`events`](Topic::events) |
//! | [`Leases`], [`Lease`] | hold, release, get a fencing number | |
//! | [`Keyed`] | call the server of a key | |

mod downs;
mod error;
mod groups;
mod keyed;
mod leases;
mod request;
mod source;
mod topics;
#[cfg(all(feature = "cbor", feature = "std"))]
mod typed;

pub use error::ServiceError;
pub use groups::{GlobalName, Group};
pub use keyed::Keyed;
pub use leases::{Lease, Leases};
pub use request::Request;
pub use source::Source;
pub use topics::Topic;

#[deprecated(note = "it is in `driver`")]
#[doc(hidden)]
pub use downs::Downs;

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
