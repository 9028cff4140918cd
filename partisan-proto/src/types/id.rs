//! Names and identifiers of nodes, incarnations, channels, connections and commands.

use alloc::sync::Arc;
use core::borrow::Borrow;
use core::cmp::Ordering;
use core::fmt;
use core::hash::{Hash, Hasher};
use core::str::FromStr;

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::types::NameError;

/// The maximum length of a name, in bytes of UTF-8.
pub const NAME_LIMIT: usize = 255;

/// The name of a node, by convention `name@host`. It is unique in its cluster.
///
/// A name has one to [`NAME_LIMIT`] bytes of UTF-8, without white space and control characters. The
/// wildcards `_` and `*` are reserved. Cloning a name is cheap.
#[derive(Clone, Serialize, Deserialize)]
#[serde(try_from = "alloc::string::String", into = "alloc::string::String")]
pub struct NodeName {
    text: Arc<str>,
    /// Computed from the text once, because each handshake uses it about a dozen times.
    id: NodeId,
}

fn check_name(text: &str) -> Result<(), NameError> {
    if text.is_empty() {
        Err(NameError::Empty)
    } else if text.len() > NAME_LIMIT {
        Err(NameError::TooLong { bytes: text.len(), limit: NAME_LIMIT })
    } else if text == "_" || text == "*" {
        Err(NameError::Reserved)
    } else if text.chars().any(|c| c.is_whitespace() || c.is_control()) {
        Err(NameError::BadCharacter)
    } else {
        Ok(())
    }
}

macro_rules! name_type {
    ($type:ident) => {
        impl $type {
            /// Checks the text and creates a name from it.
            ///
            /// # Errors
            /// [`NameError`] if the text breaks the rules above.
            pub fn new(text: &str) -> Result<Self, NameError> {
                check_name(text)?;
                Ok(Self::of(text.into()))
            }
        }

        impl FromStr for $type {
            type Err = NameError;

            fn from_str(text: &str) -> Result<Self, NameError> {
                Self::new(text)
            }
        }

        impl TryFrom<alloc::string::String> for $type {
            type Error = NameError;

            fn try_from(text: alloc::string::String) -> Result<Self, NameError> {
                Self::new(&text)
            }
        }

        impl From<$type> for alloc::string::String {
            fn from(name: $type) -> Self {
                name.as_str().into()
            }
        }

        impl Borrow<str> for $type {
            fn borrow(&self) -> &str {
                self.as_str()
            }
        }

        impl fmt::Debug for $type {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Debug::fmt(self.as_str(), f)
            }
        }

        impl fmt::Display for $type {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(self.as_str())
            }
        }

        #[cfg(feature = "arbitrary")]
        impl<'a> arbitrary::Arbitrary<'a> for $type {
            fn arbitrary(u: &mut arbitrary::Unstructured<'a>) -> arbitrary::Result<Self> {
                // A small pool, so that a fuzzer often uses one name for two things.
                let pool = ["a", "b", "c", "d", "default", "membership", "bulk", "ünï"];
                Ok(Self::of((*u.choose(&pool)?).into()))
            }
        }
    };
}

name_type!(NodeName);

/// Defines a name type that only wraps a string.
macro_rules! plain_name {
    ($(#[$docs:meta])* $type:ident) => {
        $(#[$docs])*
        #[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(try_from = "alloc::string::String", into = "alloc::string::String")]
        pub struct $type(Arc<str>);

        impl $type {
            const fn of(text: Arc<str>) -> Self {
                Self(text)
            }

            /// The text.
            #[must_use]
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        name_type!($type);
    };
}

plain_name! {
    /// The name of a channel. A channel is a class of traffic with its own connections.
    ///
    /// The rules of [`NodeName`] apply.
    ChannelName
}

plain_name! {
    /// The name of a broadcast handler. Each handler serves one part of an application.
    ///
    /// The rules of [`NodeName`] apply.
    HandlerName
}

plain_name! {
    /// The name under which a process is registered on its node.
    ///
    /// The rules of [`NodeName`] apply.
    ProcessName
}

impl ProcessName {
    /// The prefix of the names that are reserved for the node's own services. An application cannot
    /// register a process, a mailbox or a function under such a name.
    pub const RESERVED: &str = "partisan.";

    /// Whether the name begins with the reserved prefix.
    #[must_use]
    pub fn is_reserved(&self) -> bool {
        self.as_str().starts_with(Self::RESERVED)
    }
}

plain_name! {
    /// The name of a label. Messages with the same label are delivered in causal order.
    ///
    /// The rules of [`NodeName`] apply.
    LabelName
}

plain_name! {
    /// The name of a cluster. Nodes of different clusters refuse each other at the handshake.
    ///
    /// The rules of [`NodeName`] apply.
    ClusterName
}

plain_name! {
    /// A tag of a node, such as the role `server`. The node announces its tags to its peers.
    ///
    /// The rules of [`NodeName`] apply.
    Tag
}

// `Ord` and `Hash` use only the text, because the identifier is derived from it.

impl PartialEq for NodeName {
    fn eq(&self, other: &Self) -> bool {
        self.id == other.id && self.text == other.text
    }
}

impl Eq for NodeName {}

impl PartialOrd for NodeName {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for NodeName {
    fn cmp(&self, other: &Self) -> Ordering {
        self.text.cmp(&other.text)
    }
}

impl Hash for NodeName {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.text.hash(state);
    }
}

impl NodeName {
    fn of(text: Arc<str>) -> Self {
        let id = NodeId(hash_name(&text));
        Self { text, id }
    }

    /// The text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// The identifier of the node with this name.
    #[must_use]
    pub const fn id(&self) -> NodeId {
        self.id
    }

    /// The part after the `@`, by convention the host. `None` if the name has no such part.
    #[must_use]
    pub fn host(&self) -> Option<&str> {
        self.text.rsplit_once('@').map(|(_, host)| host).filter(|host| !host.is_empty())
    }
}

/// The first 64 bits of the SHA-256 hash of a name.
fn hash_name(text: &str) -> u64 {
    let digest = Sha256::digest(text.as_bytes());
    let mut first = [0; 8];
    first.copy_from_slice(&digest[..8]);
    u64::from_be_bytes(first)
}

/// Identifies a node in all its incarnations: the first 64 bits of the SHA-256 hash of its name.
///
/// Every node computes the same identifier. If two names have the same identifier, their nodes
/// refuse each other (`Refusal::IdentifierCollision`). Among 100,000 nodes, the probability of any
/// collision is below one in a billion.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct NodeId(u64);

impl NodeId {
    /// Creates an identifier from its number. [`NodeName::id`] is the usual way to get one.
    #[must_use]
    pub const fn from_u64(number: u64) -> Self {
        Self(number)
    }

    /// The number that represents the identifier on the wire.
    #[must_use]
    pub const fn as_u64(self) -> u64 {
        self.0
    }
}

impl fmt::Debug for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "#{:08x}", self.0 >> 32)
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

#[cfg(feature = "arbitrary")]
impl<'a> arbitrary::Arbitrary<'a> for NodeId {
    fn arbitrary(u: &mut arbitrary::Unstructured<'a>) -> arbitrary::Result<Self> {
        NodeName::arbitrary(u).map(|name| name.id())
    }
}

macro_rules! hashed_name {
    ($(#[$docs:meta])* $id:ident of $name:ident, $debug:literal) => {
        $(#[$docs])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        pub struct $id(u64);

        impl $id {
            /// The identifier that belongs to a name.
            #[must_use]
            pub fn of(name: &$name) -> Self {
                Self(hash_name(name.as_str()))
            }

            /// Creates an identifier from its number. `of` is the usual way to get one.
            #[must_use]
            pub const fn from_u64(number: u64) -> Self {
                Self(number)
            }

            /// The number that represents the identifier on the wire.
            #[must_use]
            pub const fn as_u64(self) -> u64 {
                self.0
            }
        }

        impl fmt::Debug for $id {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!($debug, "-{:08x}"), self.0 >> 32)
            }
        }

        impl fmt::Display for $id {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{:016x}", self.0)
            }
        }

        #[cfg(feature = "arbitrary")]
        impl<'a> arbitrary::Arbitrary<'a> for $id {
            fn arbitrary(u: &mut arbitrary::Unstructured<'a>) -> arbitrary::Result<Self> {
                $name::arbitrary(u).map(|name| Self::of(&name))
            }
        }
    };
}

hashed_name! {
    /// Identifies a broadcast handler on the wire: the first 64 bits of the SHA-256 hash of its
    /// name. So every node computes the same identifier.
    HandlerId of HandlerName, "handler"
}

impl HandlerId {
    /// The identifier of a built-in handler.
    pub(crate) fn of_library(name: &'static str) -> Self {
        Self::of(&HandlerName::new(name).expect("the constant name is valid"))
    }
}

hashed_name! {
    /// Identifies a label of causal delivery on the wire. Computed like a [`HandlerId`].
    LabelId of LabelName, "label"
}

/// The restart counter of a node (Erlang's *creation*).
///
/// The incarnation increases on each start, and after each leave or removal, so that stale state
/// from an earlier incarnation is never mistaken for current state.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(try_from = "u64")]
#[doc(alias = "generation")]
pub struct Incarnation(pub u64);

impl Incarnation {
    /// Smaller than every real incarnation.
    pub const NONE: Self = Self(0);

    /// The maximum incarnation. Decoders reject a greater one.
    ///
    /// Restarts alone never reach it. A node gets there only if a peer that has the shared secret
    /// forges incarnations for it.
    pub const MAX: Self = Self(1 << 62);

    /// The old name of [`Self::MAX`].
    /// Returns the next incarnation. It saturates at [`Incarnation::MAX`], because peers could not
    /// decode a greater one, and the node could not read it from its own snapshot.
    #[must_use]
    pub fn next(self) -> Self {
        Self(self.0.saturating_add(1)).min(Self::MAX)
    }

    /// Returns the incarnation for a restart, given that `self` was the persisted one. This is the
    /// Unix time in milliseconds, or the next incarnation if the clock was set back. Without
    /// persisted state, call it on [`Self::NONE`].
    #[must_use]
    pub fn at_restart(self, since_1970: core::time::Duration) -> Self {
        Self(u64::try_from(since_1970.as_millis()).unwrap_or(0)).max(self.next())
    }
}

impl TryFrom<u64> for Incarnation {
    type Error = &'static str;

    fn try_from(number: u64) -> Result<Self, Self::Error> {
        if number > Self::MAX.0 {
            return Err("the incarnation exceeds the maximum");
        }
        Ok(Self(number))
    }
}

#[cfg(feature = "arbitrary")]
impl<'a> arbitrary::Arbitrary<'a> for Incarnation {
    fn arbitrary(u: &mut arbitrary::Unstructured<'a>) -> arbitrary::Result<Self> {
        let small = u.int_in_range(0..=7)?;
        // Sometimes a value close to the greatest one.
        Ok(if u.ratio(1, 8)? { Self(Self::MAX.0 - small) } else { Self(small) })
    }
}

impl fmt::Display for Incarnation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

/// One incarnation of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct Instance {
    /// The node.
    pub node: NodeId,
    /// Its incarnation.
    pub incarnation: Incarnation,
}

/// Identifies a broadcast message by its sender and a sequence number.
///
/// Two messages with equal payloads have different identifiers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct MessageId {
    /// The sender, with its incarnation.
    pub origin: Instance,
    /// The sequence number among the broadcasts of that incarnation, starting at 1.
    pub sequence: u64,
}

impl fmt::Display for MessageId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Instance { node, incarnation } = self.origin;
        write!(f, "{node}.{incarnation}.{}", self.sequence)
    }
}

/// The sequence number of a session between two nodes. It increases with each new session for as
/// long as one of them remembers the other.
///
/// Under a partial view, nodes forget their former neighbors, so a later session can have the same
/// epoch or a lower one. To tell sessions apart there, count the `NodeUp` notifications.
///
/// When the epoch changes, per-session state is resynchronized or fails.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(try_from = "u64")]
pub struct Epoch(pub u64);

impl Epoch {
    /// The maximum epoch. Decoders reject a greater one.
    ///
    /// No session can follow one with this epoch. So a peer that claims this epoch locks itself
    /// out, and two sessions never have the same epoch.
    pub const MAX: Self = Self(1 << 62);

    /// The old name of [`Self::MAX`].
    /// The epoch after this one, or `None` after [`Epoch::MAX`].
    #[must_use]
    pub fn next(self) -> Option<Self> {
        (self < Self::MAX).then_some(Self(self.0.wrapping_add(1)))
    }
}

impl TryFrom<u64> for Epoch {
    type Error = &'static str;

    fn try_from(number: u64) -> Result<Self, Self::Error> {
        if number > Self::MAX.0 {
            return Err("the epoch exceeds the maximum");
        }
        Ok(Self(number))
    }
}

#[cfg(feature = "arbitrary")]
impl<'a> arbitrary::Arbitrary<'a> for Epoch {
    fn arbitrary(u: &mut arbitrary::Unstructured<'a>) -> arbitrary::Result<Self> {
        let small = u.int_in_range(0..=7)?;
        // Sometimes a value close to the greatest one.
        Ok(if u.ratio(1, 4)? { Self(Self::MAX.0 - small) } else { Self(small) })
    }
}

/// A channel, as its index in the [`Channels`](crate::types::Channels) of this node.
///
/// The index is local to this node. On the wire, a channel is identified by its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct ChannelId(pub u8);

impl ChannelId {
    /// The channel of the membership protocol. It always exists and has one lane.
    pub const MEMBERSHIP: Self = Self(0);
    /// The channel for messages that name no other channel. It always exists.
    pub const DEFAULT: Self = Self(1);
}

/// Identifies a connection, usually over TCP, for as long as it is open.
///
/// The core numbers outbound connections, and the driver numbers inbound ones. The lowest bit tells
/// the two kinds apart, so their identifiers never collide.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ConnectionId(u64);

impl ConnectionId {
    /// The identifier of the outbound connection with this number.
    #[doc(alias = "dialed")]
    #[must_use]
    pub const fn dialled(number: u64) -> Self {
        Self(number << 1)
    }

    /// The identifier of the inbound connection with this number.
    #[must_use]
    pub const fn accepted(number: u64) -> Self {
        Self((number << 1) | 1)
    }

    /// Creates an identifier from the result of [`ConnectionId::as_u64`].
    #[must_use]
    pub const fn from_u64(number: u64) -> Self {
        Self(number)
    }

    /// Whether this node opened the connection.
    #[doc(alias = "is_dialed")]
    #[must_use]
    pub const fn is_dialled(self) -> bool {
        self.0 & 1 == 0
    }

    /// The identifier as a number. It is unique among both kinds.
    #[must_use]
    pub const fn as_u64(self) -> u64 {
        self.0
    }
}

impl fmt::Debug for ConnectionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = if self.is_dialled() { "dialled" } else { "accepted" };
        write!(f, "{kind}-{}", self.0 >> 1)
    }
}

#[cfg(feature = "arbitrary")]
impl<'a> arbitrary::Arbitrary<'a> for ConnectionId {
    fn arbitrary(u: &mut arbitrary::Unstructured<'a>) -> arbitrary::Result<Self> {
        Ok(Self(u.int_in_range(0..=15)?))
    }
}

/// Correlates a command with its reply. The driver chooses the ticket. Each ticket gets exactly one
/// reply, after which the driver may reuse it.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct Ticket(pub u64);

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::string::String;

    #[test]
    fn names_are_checked() {
        assert_eq!(NodeName::new("").unwrap_err(), NameError::Empty);
        assert_eq!(NodeName::new("_").unwrap_err(), NameError::Reserved);
        assert_eq!(NodeName::new("*").unwrap_err(), NameError::Reserved);
        assert_eq!(NodeName::new("a b").unwrap_err(), NameError::BadCharacter);
        assert_eq!(NodeName::new("a\n").unwrap_err(), NameError::BadCharacter);
        let long: String = "x".repeat(NAME_LIMIT + 1);
        assert!(matches!(NodeName::new(&long), Err(NameError::TooLong { bytes: 256, .. })));
        assert!(NodeName::new(&long[1..]).is_ok());
        assert!(ChannelName::new("größe").is_ok());
    }

    #[test]
    fn equal_names_have_equal_identifiers() {
        assert_eq!(
            NodeName::new("alice@host").unwrap().id(),
            NodeName::new("alice@host").unwrap().id()
        );
        assert_ne!(
            NodeName::new("alice@host").unwrap().id(),
            NodeName::new("bob@host").unwrap().id()
        );
    }

    #[test]
    fn the_host_is_the_part_after_the_at_sign() {
        assert_eq!(NodeName::new("a@10.0.0.1").unwrap().host(), Some("10.0.0.1"));
        assert_eq!(NodeName::new("a").unwrap().host(), None);
        assert_eq!(NodeName::new("a@").unwrap().host(), None);
    }

    #[test]
    fn dialed_and_accepted_connections_have_different_identifiers() {
        assert_ne!(ConnectionId::dialled(3), ConnectionId::accepted(3));
        assert!(ConnectionId::dialled(3).is_dialled() && !ConnectionId::accepted(3).is_dialled());
    }
}
