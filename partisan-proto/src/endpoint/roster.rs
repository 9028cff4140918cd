//! Reads and follows the roster on an endpoint.

use alloc::vec::Vec;

use super::{Endpoint, Listener, RequestHandle};
use crate::interface::Send;
use crate::services::client::{Request, ServiceError, Source};
use crate::services::groups::{GROUP_SERVER, GroupServer, RosterEntry, RosterEvent};
use crate::services::startup::Service;
use crate::types::{ChannelId, Instant};
use crate::wire::Destination;

/// The roster: all live nodes, with their tags. It needs [`Config::roster`](crate::Config::roster).
impl Endpoint {
    /// Reads the roster, sorted by name, without network traffic. The first read of a node that is
    /// still joining waits for its cluster, for at most 3 s (4.5 s on slow links).
    ///
    /// The outcome is [`ServiceError::RosterOff`] if the roster is off.
    ///
    /// ```
    /// use partisan_proto::endpoint::Network;
    /// use partisan_proto::{Contact, Duration};
    ///
    /// # fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let mut network = Network::default();
    /// let first = network.start(|options| options.config.roster = true)?;
    /// let second = network.start(|options| options.config.roster = true)?;
    /// let now = network.now();
    /// network[second].join(now, Contact::at(Network::address(first)))?;
    ///
    /// let roster = network[second].roster(now);
    /// network.run_for(Duration::from_secs(1));
    /// assert_eq!(network[second].take_outcome(&roster).unwrap()?.len(), 2);
    /// # Ok(())
    /// # }
    /// ```
    pub fn roster(&mut self, now: Instant) -> RequestHandle<Vec<RosterEntry>> {
        self.request(now, Request::roster(self.node.config()))
    }

    /// Listens to the roster: first a [`RosterEvent::Joined`] for each current entry, then each
    /// change. Take the events with [`Endpoint::take_event`]. Once the listener's mailbox is full,
    /// further changes are merged into their net difference.
    ///
    /// # Errors
    /// [`ServiceError::RosterOff`], or as [`Endpoint::listen`].
    pub fn roster_events(&mut self, now: Instant) -> Result<Listener<RosterEvent>, ServiceError> {
        let with_entries = true;
        self.listen(now, Source::roster(self.node.config(), with_entries)?)
    }

    /// Starts the group server if the roster is on. If that fails, the next request tries again and
    /// reports the error.
    pub(super) fn start_roster(&mut self) {
        if self.node.config().roster {
            _ = self.start_service(self.now, Service::Groups);
        }
    }

    pub(super) fn refresh_roster_tags(&mut self) {
        if self.node.config().roster
            && let Some(destination) = Destination::name(GROUP_SERVER)
        {
            let send = Send {
                to: self.id(),
                channel: ChannelId::DEFAULT,
                key: None,
                destination,
                relay: false,
                payload: GroupServer::tags_changed(),
            };
            // The server also asks for the tags periodically.
            _ = self.send(self.now, send);
        }
    }
}
