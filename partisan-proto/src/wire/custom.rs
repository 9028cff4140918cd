//! The messages of custom managers and strategies, which this crate carries as opaque bytes.

use alloc::boxed::Box;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::{Bounded, ControlMessage};
use crate::types::{NodeId, NotWritten, read_exact, write_whole};

/// The maximum length of a [`Custom::NAME`], in bytes.
pub const MAX_CUSTOM_NAME: usize = 32;
/// The maximum length of a [`CustomMessage`]'s content, in bytes.
pub const MAX_CUSTOM_MESSAGE: usize = 60 << 10;

/// A type that a custom manager or strategy sends to its peers, or stores.
///
/// It is encoded with postcard, which is positional: append variants, and never change the fields
/// of one that is deployed. Bound its collections with [`Bounded`], since peers are not trusted.
///
/// ```
/// use partisan_proto::interface::Context;
/// use partisan_proto::types::Instance;
/// use partisan_proto::wire::{ControlMessage, Custom};
///
/// #[derive(serde::Serialize, serde::Deserialize)]
/// enum Message {
///     Ask,
///     Answer(u64),
/// }
///
/// impl Custom for Message {
///     const NAME: &str = "my overlay";
/// }
///
/// /// The body of `Manager::receive`.
/// fn receive(
///     cx: &mut Context<'_>,
///     from: Instance,
///     message: ControlMessage,
/// ) -> Result<(), Box<ControlMessage>> {
///     match message.into_custom()? {
///         // The peer asks again in its next session, if this one has ended.
///         Message::Ask => _ = cx.send_custom(from.node, &Message::Answer(42)),
///         Message::Answer(number) => println!("{number}"),
///     }
///     Ok(())
/// }
/// ```
pub trait Custom: Serialize + DeserializeOwned {
    /// The type tag that is sent with each value, so that another overlay cannot misinterpret it.
    /// A name longer than [`MAX_CUSTOM_NAME`] bytes is a compile error. Names that begin with
    /// `partisan.` are reserved for the library: no manager receives such a message, so sending one
    /// with [`Context::send_custom`](crate::interface::Context::send_custom) is a compile error too.
    const NAME: &'static str;
}

/// An encoded [`Custom`] value on its way to the manager of a peer.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
#[non_exhaustive]
pub struct CustomMessage {
    /// The [`Custom::NAME`] of the value's type.
    pub name: Bounded<u8, MAX_CUSTOM_NAME>,
    /// The value.
    pub content: Bounded<u8, MAX_CUSTOM_MESSAGE>,
}

/// Why a [`Custom`] value was not sent or stored.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum CustomError {
    /// There is no session with the peer.
    #[error("there is no session with node {0}; send after `Change::PeerUp`")]
    NotConnected(NodeId),
    /// The encoded value is too long.
    #[error("the value takes {len} bytes, and the limit is {max}; make it smaller")]
    TooLarge {
        /// Its length in bytes.
        len: usize,
        /// The limit in bytes.
        max: usize,
    },
    /// The value cannot be encoded.
    #[error("{}", NotWritten(.0))]
    Encode(postcard::Error),
}

impl ControlMessage {
    /// Encodes a value of a custom manager or strategy as a control message.
    ///
    /// # Errors
    /// [`CustomError::TooLarge`] if the value exceeds [`MAX_CUSTOM_MESSAGE`], or
    /// [`CustomError::Encode`] if it cannot be serialized.
    pub fn custom<T: Custom>(value: &T) -> Result<Self, CustomError> {
        let content = Bounded::from_first(write_custom(value, MAX_CUSTOM_MESSAGE)?);
        let name = Bounded::from_first(T::NAME.bytes());
        Ok(Self::Custom(Box::new(CustomMessage { name, content })))
    }

    /// Decodes the value of a custom manager or strategy.
    ///
    /// # Errors
    /// Returns the message itself if it is not a valid `T`. If a manager returns that error from
    /// [`receive`](crate::membership::Manager::receive), the session is closed.
    pub fn into_custom<T: Custom>(self) -> Result<T, Box<Self>> {
        if let Self::Custom(message) = &self
            && *message.name == *T::NAME.as_bytes()
            && let Ok(value) = read_exact(&message.content)
        {
            return Ok(value);
        }
        Err(Box::new(self))
    }

    /// Whether this is a custom message with the name of `T`.
    pub(crate) fn is<T: Custom>(&self) -> bool {
        matches!(self, Self::Custom(message) if *message.name == *T::NAME.as_bytes())
    }

    /// Whether this is a manager's message. The library's own are not, including unknown ones of a later release.
    pub(crate) fn is_for_manager(&self) -> bool {
        match self {
            Self::Gossip(_) | Self::HyParView(_) | Self::Scamp(_) | Self::Star(_) => true,
            Self::Custom(message) => !is_reserved_name(&message.name),
            _ => false,
        }
    }
}

/// Whether a [`Custom::NAME`] belongs to the library.
pub(crate) const fn is_reserved_name(name: &[u8]) -> bool {
    matches!(name.first_chunk(), Some(b"partisan."))
}

/// Encodes a value in at most `max` bytes.
pub(crate) fn write_custom<T: Custom>(value: &T, max: usize) -> Result<Bytes, CustomError> {
    const { assert!(T::NAME.len() <= MAX_CUSTOM_NAME, "`Custom::NAME` is too long") };
    let bytes = write_whole(value).map_err(CustomError::Encode)?;
    match bytes.len() {
        len if len > max => Err(CustomError::TooLarge { len, max }),
        _ => Ok(bytes),
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;
    use alloc::vec::Vec;

    use super::*;
    use crate::wire::MAX_CONTROL_FRAME;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct List(Vec<u8>);

    impl Custom for List {
        const NAME: &str = "list";
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Pair(Bounded<u8, 2>);

    impl Custom for Pair {
        const NAME: &str = "list";
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Other(Vec<u8>);

    impl Custom for Other {
        const NAME: &str = "other";
    }

    #[test]
    fn decoding_checks_the_type_name_and_collection_bounds() {
        let message = ControlMessage::custom(&List(vec![1, 2, 3])).unwrap();
        assert_eq!(message.clone().into_custom(), Ok(List(vec![1, 2, 3])));
        assert_eq!(message.clone().into_custom::<Other>(), Err(message.clone().into()));
        assert_eq!(message.clone().into_custom::<Pair>(), Err(message.into()));
        assert!(ControlMessage::Ping { id: 1 }.into_custom::<List>().is_err());
    }

    #[test]
    fn the_longest_value_fits_a_control_frame_and_a_longer_one_is_refused() {
        // The length of the list takes three bytes.
        let message = |len: usize| ControlMessage::custom(&List(vec![7; len - 3]));
        let max = MAX_CUSTOM_MESSAGE;

        let mut body = Vec::new();
        message(max).unwrap().encode(&mut body);
        assert!(body.len() + MAX_CUSTOM_NAME < MAX_CONTROL_FRAME as usize);
        assert_eq!(ControlMessage::decode(&body).ok(), message(max).ok());

        assert_eq!(message(max + 1), Err(CustomError::TooLarge { len: max + 1, max }));
    }
}
