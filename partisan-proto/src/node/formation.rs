//! Optional inputs with which a driver helps nodes to form a cluster, and the report of a cluster
//! that only half works.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::Node;
use super::parts::Parts;
use crate::interface::{Answer, Command, Context, Outbox};
use crate::types::{Address, Ticket};

/// How many peers with failing lanes are described.
const MAX_DESCRIBED: usize = 5;

impl Node {
    /// Announces a discovery before its first join, for a driver that has not passed
    /// [`Event::DiscoveryStarted`](crate::Event::DiscoveryStarted). Only discovery tries seeds.
    #[cold]
    pub(super) fn infer_discovery(&mut self, command: &Command, out: &mut Outbox) {
        if matches!(command, Command::TryJoin { .. }) && !self.connections.discovery().is_set() {
            self.run(out, None, |parts, cx| parts.transport.connections.announce_discovery(cx));
        }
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
    pub(super) fn on_join_seed(&mut self, cx: &mut Context<'_>, ticket: Ticket, command: Command) {
        let is_join = matches!(
            command,
            Command::Join(_) | Command::SyncJoin { .. } | Command::TryJoin { .. }
        );
        if is_join && !cx.me.stopping && !self.is_leaving() {
            self.transport.manager.join_seed(cx, ticket, command);
            self.update_seeds();
        } else {
            self.on_command(cx, ticket, command);
        }
    }

    pub(super) fn on_cancel_join(
        &mut self,
        cx: &mut Context<'_>,
        ticket: Ticket,
        address: &Address,
    ) {
        let was_joining = !cx.me.stopping && self.transport.manager.cancel_join(cx, address);
        self.update_seeds();
        cx.reply(ticket, Ok(Answer::WasJoining(was_joining)));
    }

    /// Tells the connections which joins are only for seeds, after a command may have changed that.
    pub(super) fn update_seeds(&mut self) {
        let joins = self.transport.manager.joins().into_iter().filter(|join| join.is_seed);
        self.transport.connections.set_seeds(joins.collect());
    }
}
