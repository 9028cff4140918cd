//! The messages of the client-server manager.

use alloc::boxed::Box;

use serde::{Deserialize, Serialize};

use super::{Bounded, Entry, MAX_DELTA, MAX_SUMMARY};
use crate::types::NodeId;

/// The messages of the client-server manager, besides the gossip between servers: see
/// `membership::client_server`.
///
/// ```text
/// client                                  server
/// | Attach: itself, known servers ------> |   in chunks, the last one marked
/// | <--- Clients: which servers are up -- |   and again whenever that changes
/// | <---------- Servers, all that differ  |   in chunks, the last one marked
/// | <--------------------------- Servers  |   whenever a server joins, moves or leaves
/// | News: it leaves, or removes a node -> |
///
/// client                                  client
/// | <------------------------------ Refer |   then the session ends
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub enum StarMessage {
    /// A client introduces itself to a server and sends what it knows of the servers.
    Attach(Box<StarPiece>),
    /// The membership entries of servers, from a server to a client: in reply to
    /// [`StarMessage::Attach`], and later whenever they change.
    Servers(Box<StarPiece>),
    /// A client refuses another client and sends it the servers to join instead.
    Refer(Box<StarPiece>),
    /// A client reports a membership change that it initiated: it leaves, or it removes a node.
    #[doc(alias = "update")]
    News(Box<StarPiece>),
    /// From a server to another server: which clients have attached or detached. From a server to a
    /// client: which other servers have connected or disconnected.
    Clients {
        /// The clients, or the servers.
        nodes: Bounded<NodeId, MAX_SUMMARY>,
        /// Whether they are now connected to the sender.
        attached: bool,
    },
}

/// One chunk of a list of members.
#[doc(alias = "chunk")]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct StarPiece {
    /// The membership entries in this chunk.
    pub entries: Bounded<Entry, MAX_DELTA>,
    /// Whether this is the last chunk of the list.
    pub last: bool,
}
