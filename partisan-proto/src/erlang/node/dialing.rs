//! Dials disconnected members and the contact nodes of joins, with exponential backoff.

use core::mem;
use core::net::SocketAddr;

use crate::erlang::interface::{Action, Answer, CommandError};
use crate::types::{ConnectionId, Duration, Instant, NodeName, Refusal, Ticket};

use super::connections::Stage;
use super::peers::Outgoing;
use super::{Node, Timer};

/// How many joins may be in progress.
const MAX_JOINS: usize = 64;

/// The target of an outbound connection.
#[derive(Clone, Debug)]
pub(super) struct Target {
    pub(super) address: SocketAddr,
    /// The expected member. `None` for a contact node, for which only the address is known.
    pub(super) name: Option<NodeName>,
    /// The ID of the join that this dial belongs to, if any.
    pub(super) join: Option<u64>,
}

impl Target {
    /// Returns the reason to refuse the node that answered, if it is not the expected one.
    pub(super) fn refusal(&self, me: &NodeName, answered: &NodeName) -> Option<Refusal> {
        if answered == me {
            return Some(Refusal::SelfConnection);
        }
        self.name.as_ref().filter(|name| *name != answered).map(|_| Refusal::UnexpectedPeer)
    }
}

/// A join in progress.
#[derive(Debug)]
pub(super) struct Join {
    number: u64,
    address: SocketAddr,
    /// The ticket and deadline of a `SyncJoin` that awaits the result.
    waiting: Option<(Ticket, Instant)>,
    /// The node that answered at the address.
    contact: Option<NodeName>,
    failures: u32,
}

impl Node {
    fn open(&mut self, target: Target) -> ConnectionId {
        let connection = ConnectionId::dialled(self.next_id());
        let address = target.address;
        let timeout = self.config.dial_timeout;
        self.add_connection(connection, Some(target));
        self.actions.push(Action::Open { connection, address, timeout });
        connection
    }

    /// Returns the exponential backoff, with jitter so that nodes do not redial in lockstep.
    fn redial_delay(&mut self, failures: u32) -> Duration {
        let doubled =
            self.config.redial_min.saturating_mul(1 << failures.saturating_sub(1).min(10));
        let delay = doubled.min(self.config.redial_max);
        delay.saturating_add(self.random.up_to(delay / 4))
    }

    /// Dials a member, unless an outbound connection to it is open or being opened.
    pub(super) fn dial_member(&mut self, name: &NodeName) {
        let Some(peer) = self.peers.get_mut(name) else {
            return;
        };
        if peer.addresses.is_empty() || self.stopped {
            return;
        }
        match peer.outgoing {
            Outgoing::Ready(_) | Outgoing::Dialing(_) => return,
            Outgoing::DialAt(at) => self.timers.cancel(at, Timer::Dial(name.clone())),
            Outgoing::None => {}
        }
        // Rotate through the addresses: a node that moved has several specs until the old one goes.
        let address = peer.addresses[peer.failures as usize % peer.addresses.len()];
        let connection = self.open(Target { address, name: Some(name.clone()), join: None });
        if let Some(peer) = self.peers.get_mut(name) {
            peer.outgoing = Outgoing::Dialing(connection);
        }
    }

    pub(super) fn on_dialed_connection_lost(
        &mut self,
        connection: ConnectionId,
        target: &Target,
        stage: Stage,
    ) {
        if let Some(join) = target.join
            && stage != Stage::Ready
        {
            self.on_contact_failed(join);
        }

        let uses_connection = |outgoing| {
            outgoing == Outgoing::Ready(connection) || outgoing == Outgoing::Dialing(connection)
        };
        let owner = self.peers.iter_mut().find(|(_, peer)| uses_connection(peer.outgoing));
        let Some((name, peer)) = owner else { return };
        let name = name.clone();
        peer.outgoing = Outgoing::None;
        peer.failures = if stage == Stage::Ready { 1 } else { peer.failures.saturating_add(1) };
        peer.waiting.clear();
        let failures = peer.failures;

        self.update_up(&name);
        let is_dialed = true;
        self.with_membership(|membership, cx| membership.on_connection_lost(cx, &name, is_dialed));

        let is_wanted_peer = self.peers.get(&name).is_some_and(|peer| !peer.addresses.is_empty());
        if is_wanted_peer && !self.stopped {
            let at = self.now + self.redial_delay(failures);
            self.timers.set(at, Timer::Dial(name.clone()));
            if let Some(peer) = self.peers.get_mut(&name) {
                peer.outgoing = Outgoing::DialAt(at);
            }
        }
        self.remove_peer_if_unused(&name);
    }

    /// Starts to join a contact. `waiting` is the ticket and timeout of a caller that awaits the
    /// result.
    pub(super) fn join(
        &mut self,
        address: SocketAddr,
        waiting: Option<(Ticket, Duration)>,
    ) -> Result<Answer, CommandError> {
        if self.joins.len() >= MAX_JOINS {
            return Err(CommandError::TooMany);
        }

        self.membership.on_join_command();
        let number = self.next_id();
        let waiting = waiting.map(|(ticket, deadline)| (ticket, self.now + deadline));
        if let Some((_, deadline)) = waiting {
            self.timers.set(deadline, Timer::JoinDeadline(number));
        }
        self.joins.push(Join { number, address, waiting, contact: None, failures: 0 });
        self.dial_contact(number);
        Ok(Answer::Done)
    }

    pub(super) fn dial_contact(&mut self, number: u64) {
        let join = self.joins.iter().find(|join| join.number == number && join.contact.is_none());
        if let Some(address) = join.map(|join| join.address) {
            self.open(Target { address, name: None, join: Some(number) });
        }
    }

    fn on_contact_failed(&mut self, number: u64) {
        let Some(join) = self.joins.iter_mut().find(|join| join.number == number) else {
            return;
        };
        join.failures = join.failures.saturating_add(1);
        let failures = join.failures;
        let at = self.now + self.redial_delay(failures);
        self.timers.set(at, Timer::Join(number));
    }

    /// Records which node answered a join's dial. From now on it is dialed as a member.
    pub(super) fn on_contact_connected(&mut self, connection: ConnectionId, name: &NodeName) {
        let target = self.connections.get(&connection).and_then(|conn| conn.target.as_ref());
        let Some(number) = target.and_then(|target| target.join) else {
            return;
        };

        // This join is kept only if a caller awaits its result.
        self.joins.retain_mut(|join| {
            if join.number == number {
                join.contact = Some(name.clone());
            }
            join.number != number || join.waiting.is_some()
        });
        if self.peers.get(name).is_some_and(|peer| peer.up) {
            self.on_contact_up(name);
        }
    }

    /// Completes every `SyncJoin` whose contact node is now connected in both directions.
    pub(super) fn on_contact_up(&mut self, name: &NodeName) {
        let joins = mem::take(&mut self.joins);
        for join in joins {
            match join.waiting {
                Some((ticket, deadline)) if join.contact.as_ref() == Some(name) => {
                    self.timers.cancel(deadline, Timer::JoinDeadline(join.number));
                    self.reply(ticket, Ok(Answer::Joined(name.clone())));
                }
                _ => self.joins.push(join),
            }
        }
    }

    /// Fails a pending `SyncJoin` command. The join itself continues in the background.
    pub(super) fn fail_join_waiter(&mut self, number: u64, error: CommandError) {
        let join = self.joins.iter_mut().find(|join| join.number == number);
        if let Some((ticket, deadline)) = join.and_then(|join| join.waiting.take()) {
            self.timers.cancel(deadline, Timer::JoinDeadline(number));
            self.joins.retain(|join| join.number != number || join.contact.is_none());
            self.reply(ticket, Err(error));
        }
    }

    /// Cancels all joins because the node is leaving or stopping.
    pub(super) fn cancel_joins(&mut self) {
        for join in mem::take(&mut self.joins) {
            if let Some((ticket, deadline)) = join.waiting {
                self.timers.cancel(deadline, Timer::JoinDeadline(join.number));
                self.reply(ticket, Err(CommandError::Left));
            }
        }
    }
}
