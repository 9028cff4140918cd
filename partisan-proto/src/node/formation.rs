//! Optional inputs with which a driver helps nodes to form a cluster.

use super::Node;
use crate::types::{Address, ConnectionId};

impl Node {
    /// Tells the node which address has answered a dial. Call it right after
    /// [`Event::Opened`](crate::Event::Opened). A session's lanes then dial that address first,
    /// and not a host name that may stand for several nodes.
    pub fn set_dialed_address(&mut self, connection: ConnectionId, address: Address) {
        self.connections.set_dialed_address(connection, address);
    }
}
