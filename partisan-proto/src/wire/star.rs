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
/// | Attach: itself, known servers ------> |   in pieces, the last one marked
/// | <--- Clients: which servers are up -- |   and again whenever that changes
/// | <---------- Servers, all that differ  |   in pieces, the last one marked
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
    /// A server tells a client about servers: about all of them in answer to
    /// [`StarMessage::Attach`], and later about changes.
    Servers(Box<StarPiece>),
    /// A client refuses another client and sends it the servers to join instead.
    Refer(Box<StarPiece>),
    /// A client reports a change that begins with it: it leaves, or it removes a node.
    News(Box<StarPiece>),
    /// A server tells another server which clients attached to it or detached from it. It
    /// tells a client the same of other servers, which clients before 0.1.5 ignore.
    Clients {
        /// The clients, or the servers.
        nodes: Bounded<NodeId, MAX_SUMMARY>,
        /// Whether they are now connected to the sender.
        attached: bool,
    },
}

/// One piece of a list of members.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct StarPiece {
    /// The membership entries in this piece.
    pub entries: Bounded<Entry, MAX_DELTA>,
    /// Whether this is the last piece of the list.
    pub last: bool,
}
