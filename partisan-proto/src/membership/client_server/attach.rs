//! The client role: discovers servers, stays connected to some of them, fails over to others, and
//! refers other clients to them.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::hash::Hasher;

use super::{ClientServer, Role};
use crate::interface::{Change, Context, Step, Timer};
use crate::membership::pluggable::full::is_empty_entry;
use crate::membership::pluggable::strategy::{Outcome, Outcomes};
use crate::types::log::debug;
use crate::types::ordered::OrderedMap;
use crate::types::{CloseReason, Duration, Instance, Instant, NodeId, NodeSpec};
use crate::wire::{Entry, StableHasher, StarMessage, StarPiece};

/// A session is *brief* if it ends within this many minimum backoffs.
const BRIEF_SESSION_BACKOFFS: u32 = 10;

/// The dial state of each known server.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Attempts(OrderedMap<NodeId, Attempt>);

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Attempt {
    /// Whether a dial is in progress.
    is_dialing: bool,
    /// The failed dials since the last session. The loss of that session counts as one.
    failures: u32,
    /// When the present session was chosen to stay.
    attached_at: Option<Instant>,
    /// How many sessions in a row were brief. Each doubles the backoff, like a failed dial.
    brief_sessions: u32,
    /// The end of the backoff: the server is not dialed before this time.
    retry_at: Option<Instant>,
    /// The spec of the last session with the server, if the member set has a different one. After
    /// the server's clock has gone backward, members may know only a higher incarnation that has
    /// ended, with its old address. Dialing the server lets it learn of that incarnation.
    last_connected: Option<Arc<NodeSpec>>,
}

impl Attempt {
    /// The spec to dial next. Attempts alternate between `last_connected` and `known`, starting
    /// with `last_connected` after a lost session.
    fn target(&self, known: &Arc<NodeSpec>) -> Arc<NodeSpec> {
        let last_connected = self.last_connected.as_ref().filter(|_| self.failures % 2 == 1);
        last_connected.unwrap_or(known).clone()
    }
}

impl ClientServer {
    /// Sends this client's own entry and all its confirmed entries to a newly connected server.
    pub(super) fn attach(&mut self, cx: &mut Context<'_>, server: NodeId) {
        self.attempts.0.entry(server).or_default().is_dialing = false;

        // Servers drop tombstones after `removal_memory`. If this client has been out of sync for
        // that long, any member that it knows may have left.
        if self
            .out_of_sync_since
            .is_some_and(|since| cx.now.since(since) >= self.config.removal_memory)
        {
            self.full.unconfirm_all();
        }

        let local_entry = self.full.set().entry(self.me);
        let is_gossipable =
            |entry: &Entry| entry.node != self.me && self.full.can_gossip(entry.node);
        let others = self.full.set().entries().filter(is_gossipable);
        let entries = local_entry.into_iter().chain(others);
        Self::send_entries(cx, server, entries, StarMessage::Attach);
    }

    pub(super) fn on_servers(
        &mut self,
        cx: &mut Context<'_>,
        out: &mut Outcomes,
        from: NodeId,
        chunk: &StarPiece,
    ) {
        // Ignore an empty entry ("unknown here") for a connected node. That node is up, even if the
        // sending server has forgotten it.
        let is_ignored =
            |entry: &&Entry| is_empty_entry(entry) && self.peers.contains_key(&entry.node);
        let entries: Vec<Entry> =
            chunk.entries.iter().filter(|entry| !is_ignored(entry)).cloned().collect();
        let stale = self.merge_entries(cx, out, from, &entries);
        if !stale.is_empty() {
            // Send the newer entries back, because no other member may have them. For example, a
            // server's clock has gone backward, and only this client remembers its highest
            // incarnation.
            let later = stale.into_iter().filter_map(|node| self.full.set().entry(node));
            Self::send_entries(cx, from, later, StarMessage::News);
        }

        // The rest runs once per session, when the last chunk completes the initial sync.
        let is_server = self.is_server(from);
        let Some(peer) = self.peers.get_mut(&from).filter(|peer| !peer.synced && is_server) else {
            return;
        };
        if !chunk.last {
            return;
        }

        peer.synced = true;
        self.out_of_sync_since = None;
        self.up.insert(from);
        self.forget_unconfirmed(cx, out);

        let Some(peer) = self.peers.get(&from) else { return };
        let instance = peer.instance;
        let spec = peer.spec.clone();
        let joining = peer.joining;
        out.push(Outcome::Synced { node: from });

        let lacks_server = self.attached_servers.len() < self.config.servers;
        let is_move = self.moves.on_synced(from, lacks_server);
        // Keep the server if the application joined it, or if this client needs or prefers it.
        if joining || (lacks_server && !self.awaits_better_servers(from)) || is_move {
            self.attached_servers.insert(from);
            let attempt = self.attempts.0.entry(from).or_default();
            let brief_sessions = attempt.brief_sessions;
            *attempt = Attempt { attached_at: Some(cx.now), brief_sessions, ..Attempt::default() };
            out.push(Outcome::Keep { instance, spec });
        } else {
            out.push(Outcome::Release { node: from, reason: CloseReason::NotWanted });
        }

        self.dial_missing_servers(cx);
    }

    /// Whether enough servers that rank above `server` are about to sync. Otherwise all clients with
    /// the same seeds would keep the first ones. A client without any server does not wait.
    fn awaits_better_servers(&self, server: NodeId) -> bool {
        let syncing = self.peers.iter().filter(|(_, it)| it.role == Role::Server && !it.synced);
        let better = syncing.filter(|(node, _)| self.rank(**node) < self.rank(server)).count();
        let attached = self.attached_servers.len();
        attached > 0 && attached + better >= self.config.servers
    }

    /// Handles a server's report of which other servers are connected to it, or disconnected.
    pub(super) fn on_server_states(&mut self, cx: &mut Context<'_>, nodes: &[NodeId], is_up: bool) {
        for node in nodes {
            if !is_up {
                self.up.remove(node);
            } else if self.up.len() < self.config.max_members {
                self.up.insert(*node);
            }
        }
        self.dial_missing_servers(cx);
    }

    /// Forgets the members that are still unconfirmed after a server has sent its full server list.
    /// They come from a snapshot, or from before a long disconnection.
    fn forget_unconfirmed(&mut self, cx: &mut Context<'_>, out: &mut Outcomes) {
        let mut unconfirmed = self.full.unconfirmed();
        unconfirmed.retain(|node| !self.peers.contains_key(node));
        self.step_full(cx, out, |full, cx, out| {
            unconfirmed.iter().for_each(|node| full.forget(cx, out, *node));
        });
    }

    /// Adapts an outcome of the full strategy to a client.
    pub(super) fn apply_as_client(&mut self, out: &mut Outcomes, outcome: Outcome) {
        match &outcome {
            // A client stays connected only to the servers that it chose.
            Outcome::Keep { instance, .. } if !self.attached_servers.contains(&instance.node) => {
                return;
            }
            Outcome::Left { node } | Outcome::Forgotten { node } => {
                self.moves.on_lost(*node, self.attached_servers.remove(node));
                self.up.remove(node);
                self.attempts.0.remove(node);
            }
            _ => {}
        }
        out.push(outcome);
    }

    /// Remembers the spec of a server whose session has closed, if the member set has a different
    /// one.
    pub(super) fn remember_address(&mut self, node: NodeId, spec: Arc<NodeSpec>) {
        let known = self.full.set().presence(node);
        if known.is_some_and(|known| known.spec != spec) {
            self.attempts.0.entry(node).or_default().last_connected = Some(spec);
        }
    }

    /// Handles a lost session or a failed dial. That server is retried after an exponential backoff
    /// with jitter, while other servers are dialed immediately.
    pub(super) fn on_server_lost(&mut self, cx: &mut Context<'_>, node: NodeId) {
        self.moves.on_lost(node, self.attached_servers.remove(&node));
        if self.role != Role::Client {
            return;
        }

        if self.is_server(node) {
            let attempt = self.attempts.0.entry(node).or_default();
            if let Some(attached_at) = attempt.attached_at.take() {
                let min_lifetime = self.config.retry_least.saturating_mul(BRIEF_SESSION_BACKOFFS);
                let is_brief = cx.now.since(attached_at) < min_lifetime;
                attempt.brief_sessions =
                    if is_brief { attempt.brief_sessions.saturating_add(1) } else { 0 };
            }

            // One brief session is no pattern yet.
            let doublings =
                attempt.failures.saturating_add(attempt.brief_sessions.saturating_sub(1));
            let factor = 1u32.checked_shl(doublings).unwrap_or(u32::MAX);

            attempt.is_dialing = false;
            attempt.failures = attempt.failures.saturating_add(1);
            let backoff = self.config.retry_least.saturating_mul(factor);
            let backoff = backoff.min(self.config.retry_most);
            let delay = backoff / 2 + self.random.up_to(backoff / 2);
            attempt.retry_at = Some(cx.now + delay);
        } else {
            self.attempts.0.remove(&node);
        }

        self.dial_missing_servers(cx);
    }

    /// Dials as many servers as this client lacks, and sets a timer for the next retry.
    pub(super) fn dial_missing_servers(&mut self, cx: &mut Context<'_>) {
        cx.timers.cancel(Timer::Strategy);
        if cx.me.stopping {
            return;
        }

        let unsynced = |peer: &&super::Peer| peer.role == Role::Server && !peer.synced;
        let syncing = self.peers.values().filter(unsynced).count();
        let missing = self.config.servers.saturating_sub(self.attached_servers.len() + syncing);
        if missing == 0 {
            return;
        }

        let (ready, retry_at) = self.candidates(cx.now);
        let (up, down): (Vec<_>, Vec<_>) = ready.iter().partition(|node| self.up.contains(*node));
        // A dial can block for its whole timeout, so dials to servers reported as down must not
        // delay dials to those reported as up. The reports may be stale, so an "up" server that has
        // already failed a dial must not delay the "down" ones either.
        let dials = self.count_dials(|node, _| self.up.contains(&node));
        up.into_iter().take(missing.saturating_sub(dials)).for_each(|node| self.dial(cx, node));
        let dials =
            self.count_dials(|node, attempt| !self.up.contains(&node) || attempt.failures <= 1);
        down.into_iter().take(missing.saturating_sub(dials)).for_each(|node| self.dial(cx, node));

        if let Some(retry_at) = retry_at {
            cx.timers.set(Timer::Strategy, retry_at.max(cx.now + Duration::from_millis(1)));
        }
    }

    fn count_dials(&self, counts: impl Fn(NodeId, &Attempt) -> bool) -> usize {
        self.attempts.0.iter().filter(|(node, it)| it.is_dialing && counts(**node, it)).count()
    }

    pub(super) fn dial(&mut self, cx: &mut Context<'_>, node: NodeId) {
        let Some(known) = self.full.set().presence(node) else { return };
        let attempt = self.attempts.0.entry(node).or_default();
        attempt.is_dialing = true;
        let instance = Instance { node, incarnation: known.incarnation };
        cx.change(Change::Probe { instance, spec: attempt.target(&known.spec) });
        // Senders do not wait for a server that was lost, or has failed a dial.
        if attempt.failures == 0 {
            cx.on_demand(Step::Connecting(node));
        }
        debug!(cx, "dialing a server", peer = node, is_reported_up = self.up.contains(&node));
    }

    /// This client's preference for a server, where lower is better. With rendezvous hashing
    /// (Thaler and Ravishankar 1998), adding or removing a server does not reorder the others.
    pub(super) fn rank(&self, server: NodeId) -> u64 {
        let mut hasher = StableHasher::default();
        hasher.write_u64(server.as_u64());
        hasher.write_u64(self.me.as_u64());
        hasher.finish()
    }

    /// Returns the servers that can be dialed now, best first, and the earliest time at which the
    /// backoff of another one ends.
    pub(super) fn candidates(&self, now: Instant) -> (Vec<NodeId>, Option<Instant>) {
        let servers = self.known_servers().into_iter();
        let mut ready = Vec::new();
        let mut next = None;
        for node in servers.filter(|node| !self.peers.contains_key(node)) {
            match self.attempts.0.get(&node) {
                Some(Attempt { is_dialing: true, .. }) => {}
                Some(Attempt { retry_at: Some(retry_at), .. }) if *retry_at > now => {
                    next = Some(next.map_or(*retry_at, |next: Instant| next.min(*retry_at)));
                }
                _ => ready.push(node),
            }
        }

        let failures = |node: &NodeId| self.attempts.0.get(node).map_or(0, |it| it.failures);
        // The fewest failed attempts come first, and the rank breaks ties.
        ready.sort_unstable_by_key(|node| (failures(node), self.rank(*node)));
        (ready, next)
    }

    /// Handles a session with another client. The client that accepted the connection sends the
    /// server list, and closes the session.
    pub(super) fn refer(&mut self, cx: &mut Context<'_>, out: &mut Outcomes, node: NodeId) {
        let is_dialer =
            cx.routes.membership_connection(node).is_some_and(|connection| connection.is_dialled());
        if is_dialer {
            // This node dialed, so it waits for the peer's referral.
            return;
        }
        Self::send_entries(cx, node, self.server_entries(), StarMessage::Refer);
        out.push(Outcome::Release { node, reason: CloseReason::NotWanted });
    }

    /// Handles the server list that another client sends as a referral.
    pub(super) fn on_referral(
        &mut self,
        cx: &mut Context<'_>,
        out: &mut Outcomes,
        from: NodeId,
        chunk: &StarPiece,
    ) {
        let servers = chunk.entries.iter().filter(|entry| {
            let spec = entry.presence.as_ref().map(|presence| &presence.spec);
            spec.is_some_and(|spec| Role::of(spec, &self.config) == Role::Server)
        });
        let servers: Vec<_> = servers.cloned().collect();
        self.merge_entries(cx, out, from, &servers);
        if !chunk.last {
            return;
        }

        out.push(Outcome::Referred { by: from });
        out.push(Outcome::Release { node: from, reason: CloseReason::NotWanted });

        // If this client already has a synced server, the referred join is complete.
        let synced = self
            .peers
            .iter()
            .find(|(node, peer)| peer.synced && self.attached_servers.contains(*node));
        if let Some((node, _)) = synced {
            out.push(Outcome::Synced { node: *node });
        }
    }
}
