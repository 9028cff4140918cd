//! Optional inputs with which a driver helps nodes to form a cluster, and the report of a cluster
//! that only half works.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::Node;
use super::parts::Parts;
use crate::interface::{Command, Event, Outbox};
use crate::types::log;
use crate::types::{Address, ConnectionId, Instant, Ticket};

/// How many peers with failing lanes are described.
const MAX_DESCRIBED: usize = 5;

impl Node {
    /// Handles a join command for a *seed*: a contact that the settings or
    /// [discovery](crate::driver::discovery) have listed. The reply is as for [`Event::Command`].
    ///
    /// A client keeps a seed only if it needs that server. A [`Command::TryJoin`] of a seed does not
    /// wait for lanes, does not affect readiness, ends early when a node is removed, and does not
    /// bring back a node that has left.
    pub fn join_seed(&mut self, now: Instant, ticket: Ticket, command: Command, out: &mut Outbox) {
        // Only discovery sends this command, so this covers a driver that does not announce it.
        if matches!(command, Command::TryJoin { .. }) && !self.connections.discovery().is_set() {
            self.announce_discovery(now, out);
        }

        self.now = self.now.max(now);
        let is_join = matches!(
            command,
            Command::Join(_) | Command::SyncJoin { .. } | Command::TryJoin { .. }
        );
        self.run(out, None, |parts, cx| {
            if is_join && !cx.me.stopping && !parts.is_leaving() {
                if log::is_enabled() {
                    parts.log_event(cx, &Event::Command { ticket, command: command.clone() });
                }
                parts.transport.manager.join_seed(cx, ticket, command);
                parts.update_seeds();
            } else {
                parts.dispatch(cx, Event::Command { ticket, command });
            }
        });
        out.wake_at = self.timers.next();
    }

    /// Tells the node that a [discovery](crate::driver::discovery) begins. Call it as early as you know
    /// that, and again for each new `Discovery`, which needs the notifications that follow.
    ///
    /// Under HyParView and SCAMP, peers then rely on this node to join its successor. Until then, their
    /// discoveries also join the contact after it. See [`Notification::PeerDiscovery`].
    ///
    /// [`Notification::PeerDiscovery`]: crate::Notification::PeerDiscovery
    pub fn announce_discovery(&mut self, now: Instant, out: &mut Outbox) {
        self.run_at(now, out, |parts, cx| parts.transport.connections.announce_discovery(cx));
    }

    /// Stops trying to join contacts with this address, and returns whether there were any. Commands
    /// that wait for such a join fail with [`JoinError::Cancelled`](crate::types::JoinError::Cancelled).
    /// A node that has already been joined stays a member.
    pub fn cancel_join(&mut self, now: Instant, address: &Address, out: &mut Outbox) -> bool {
        self.now = self.now.max(now);
        let mut was_joining = false;
        self.run(out, None, |parts, cx| {
            was_joining = !cx.me.stopping && parts.transport.manager.cancel_join(cx, address);
            parts.update_seeds();
        });
        out.wake_at = self.timers.next();
        was_joining
    }

    /// Tells the node which address has answered a dial. Call it right after
    /// [`Event::Opened`](crate::Event::Opened). A session's lanes then dial that address first,
    /// and not a host name that may stand for several nodes.
    pub fn set_dialed_address(&mut self, connection: ConnectionId, address: Address) {
        self.connections.set_dialed_address(connection, address);
    }

    /// Describes the sessions whose lanes stay missing or time out.
    pub(crate) fn lane_concerns(&self) -> Vec<String> {
        let mut faults = self.connections.lane_faults();
        let mut all: Vec<_> =
            faults.by_ref().take(MAX_DESCRIBED).map(ToString::to_string).collect();
        let more = faults.count();
        all.extend((more > 0).then(|| format!("lanes to {more} more peers are failing")));
        all
    }
}

impl Parts<'_> {
    /// Tells the connections which joins are only for seeds, after a command may have changed that.
    pub(super) fn update_seeds(&mut self) {
        let joins = self.transport.manager.joins().into_iter().filter(|join| join.is_seed);
        self.transport.connections.set_seeds(joins.collect());
    }
}
