//! What a client does: find servers, stay connected to some of them, and refer other clients to
//! them.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::hash::Hasher;

use super::{ClientServer, Role};
use crate::interface::{Change, Context, Timer};
use crate::membership::pluggable::full::is_empty_entry;
use crate::membership::pluggable::strategy::{Outcome, Outcomes};
use crate::types::ordered::OrderedMap;
use crate::types::{CloseReason, Duration, Instance, Instant, NodeId, NodeSpec};
use crate::wire::{Entry, StableHasher, StarMessage, StarPiece};

/// The attempts to connect to servers, at most one for each known server.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Attempts(OrderedMap<NodeId, Attempt>);

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Attempt {
    /// Whether a session was asked for that has neither begun nor failed.
    under_way: bool,
    /// The failed dials since the last session. The loss of that session counts as one.
    failures: u32,
    /// The server is not tried again before this time.
    wait: Option<Instant>,
    /// Where the server was connected last, if members say that it is elsewhere. They may know only a
    /// later incarnation that is over: the clock of the server has gone back since. The server learns of
    /// that incarnation when it is dialed.
    reached: Option<Arc<NodeSpec>>,
}

impl Attempt {
    /// Where to try the server next. The first try after a loss is where it was connected.
    fn target(&self, known: &Arc<NodeSpec>) -> Arc<NodeSpec> {
        let reached = self.reached.as_ref().filter(|_| self.failures % 2 == 1);
        reached.unwrap_or(known).clone()
    }
}

impl ClientServer {
    /// A server is connected: introduces this node, and sends what it knows.
    pub(super) fn attach(&mut self, cx: &mut Context<'_>, server: NodeId) {
        self.attempts.0.entry(server).or_default().under_way = false;
        // After this time servers have forgotten removals, so any member known here may have left.
        if self
            .uninformed_since
            .is_some_and(|since| cx.now.since(since) >= self.config.removal_memory)
        {
            self.full.unconfirm_all();
        }
        let own = self.full.set().entry(self.me);
        let told = |entry: &Entry| entry.node != self.me && self.full.tells_of(entry.node);
        let others = self.full.set().entries().filter(told);
        let entries = own.into_iter().chain(others);
        Self::send_entries(cx, server, entries, StarMessage::Attach);
    }

    pub(super) fn on_servers(
        &mut self,
        cx: &mut Context<'_>,
        out: &mut Outcomes,
        from: NodeId,
        piece: &StarPiece,
    ) {
        // A connected node is up, even if a server that lost it says that it knows nothing of it.
        let up = |entry: &&Entry| is_empty_entry(entry) && self.peers.contains_key(&entry.node);
        let entries: Vec<Entry> =
            piece.entries.iter().filter(|entry| !up(entry)).cloned().collect();
        let behind = self.learn(cx, out, from, &entries);
        if !behind.is_empty() {
            // No other member may know this. For example, the clock of a server has gone back, and this client
            // alone remembers its latest incarnation.
            let later = behind.into_iter().filter_map(|node| self.full.set().entry(node));
            Self::send_entries(cx, from, later, StarMessage::News);
        }
        let joined = self.is_server(from);
        let Some(peer) = self.peers.get_mut(&from).filter(|peer| !peer.synced && joined) else {
            return;
        };
        if !piece.last {
            return;
        }
        peer.synced = true;
        self.uninformed_since = None;
        self.up.insert(from);
        self.forget_untold(cx, out);
        let Some(peer) = self.peers.get(&from) else { return };
        let instance = peer.instance;
        let spec = peer.spec.clone();
        let joining = peer.joining;
        out.push(Outcome::Synced { node: from });
        let lacks_server = self.kept.len() < self.config.servers;
        let is_move = self.moves.on_synced(from, lacks_server);
        if joining || lacks_server || is_move {
            self.kept.insert(from);
            self.attempts.0.remove(&from);
            out.push(Outcome::Keep { instance, spec });
        } else {
            out.push(Outcome::Release { node: from, reason: CloseReason::NotWanted });
        }
        self.seek(cx);
    }

    /// A server reports that other servers are connected to it, or that they are not.
    pub(super) fn on_server_states(&mut self, cx: &mut Context<'_>, nodes: &[NodeId], is_up: bool) {
        for node in nodes {
            if !is_up {
                self.up.remove(node);
            } else if self.up.len() < self.config.max_members {
                self.up.insert(*node);
            }
        }
        self.seek(cx);
    }

    /// A server has told this client of all servers. Forgets all others that are unconfirmed: they
    /// come from stored state, or from before this client was without servers for long.
    fn forget_untold(&mut self, cx: &mut Context<'_>, out: &mut Outcomes) {
        let mut untold = self.full.unconfirmed();
        untold.retain(|node| !self.peers.contains_key(node));
        self.within_full(cx, out, |full, cx, out| {
            untold.iter().for_each(|node| full.forget(cx, out, *node));
        });
    }

    /// Adapts an outcome of the full strategy to a client.
    pub(super) fn as_client(&mut self, out: &mut Outcomes, outcome: Outcome) {
        match &outcome {
            // A client stays connected only to the servers that it chose.
            Outcome::Keep { instance, .. } if !self.kept.contains(&instance.node) => return,
            Outcome::Left { node } | Outcome::Forgotten { node } => {
                self.moves.on_lost(*node, self.kept.remove(node));
                self.up.remove(node);
                self.attempts.0.remove(node);
            }
            _ => {}
        }
        out.push(outcome);
    }

    /// The session with a server has ended.
    pub(super) fn note_address(&mut self, node: NodeId, spec: Arc<NodeSpec>) {
        let known = self.full.set().presence(node);
        if known.is_some_and(|known| known.spec != spec) {
            self.attempts.0.entry(node).or_default().reached = Some(spec);
        }
    }

    /// A server was lost or could not be reached. It is tried again after a back-off; other servers
    /// are tried at once.
    pub(super) fn lost_server(&mut self, cx: &mut Context<'_>, node: NodeId) {
        self.moves.on_lost(node, self.kept.remove(&node));
        if self.role != Role::Client {
            return;
        }
        if self.is_server(node) {
            let attempt = self.attempts.0.entry(node).or_default();
            let factor = 1u32.checked_shl(attempt.failures).unwrap_or(u32::MAX);
            attempt.under_way = false;
            attempt.failures = attempt.failures.saturating_add(1);
            let most = self.config.retry_least.saturating_mul(factor);
            let most = most.min(self.config.retry_most);
            let wait = most / 2 + self.random.up_to(most / 2);
            attempt.wait = Some(cx.now + wait);
        } else {
            self.attempts.0.remove(&node);
        }
        self.seek(cx);
    }

    /// Connects to as many servers as are missing, and sets a timer for the next attempts.
    pub(super) fn seek(&mut self, cx: &mut Context<'_>) {
        cx.timers.cancel(Timer::Strategy);
        if cx.me.stopping {
            return;
        }
        let unsynced = |peer: &&super::Peer| peer.role == Role::Server && !peer.synced;
        let coming = self.peers.values().filter(unsynced).count();
        let missing = self.config.servers.saturating_sub(self.kept.len() + coming);
        if missing == 0 {
            return;
        }
        let (ready, wait) = self.candidates(cx.now);
        let (up, down): (Vec<_>, Vec<_>) = ready.iter().partition(|node| self.up.contains(*node));
        // A dial may take its whole timeout. So one to a server that is down does not hold up those
        // that are up. And since that knowledge may be outdated, a server that has failed a dial
        // does not hold up the others.
        let dials = self.count_dials(|node, _| self.up.contains(&node));
        up.into_iter().take(missing.saturating_sub(dials)).for_each(|node| self.dial(cx, node));
        let dials = self.count_dials(|node, it| !self.up.contains(&node) || it.failures <= 1);
        down.into_iter().take(missing.saturating_sub(dials)).for_each(|node| self.dial(cx, node));
        if let Some(wait) = wait {
            cx.timers.set(Timer::Strategy, wait.max(cx.now + Duration::from_millis(1)));
        }
    }

    fn count_dials(&self, counts: impl Fn(NodeId, &Attempt) -> bool) -> usize {
        self.attempts.0.iter().filter(|(node, it)| it.under_way && counts(**node, it)).count()
    }

    pub(super) fn dial(&mut self, cx: &mut Context<'_>, node: NodeId) {
        let Some(known) = self.full.set().presence(node) else { return };
        let attempt = self.attempts.0.entry(node).or_default();
        attempt.under_way = true;
        let instance = Instance { node, incarnation: known.incarnation };
        cx.change(Change::Probe { instance, spec: attempt.target(&known.spec) });
    }

    /// The place of a server in this client's own order, in which the least comes first. A server
    /// that comes or goes does not change the order of the others (Thaler and Ravishankar 1998).
    pub(super) fn rank(&self, server: NodeId) -> u64 {
        let mut hasher = StableHasher::default();
        hasher.write_u64(server.as_u64());
        hasher.write_u64(self.me.as_u64());
        hasher.finish()
    }

    /// The servers that may be tried now, best first, and the time at which the next one of the
    /// others may be.
    pub(super) fn candidates(&self, now: Instant) -> (Vec<NodeId>, Option<Instant>) {
        let servers = self.known_servers().into_iter();
        let mut ready = Vec::new();
        let mut next = None;
        for node in servers.filter(|node| !self.peers.contains_key(node)) {
            match self.attempts.0.get(&node) {
                Some(Attempt { under_way: true, .. }) => {}
                Some(Attempt { wait: Some(wait), .. }) if *wait > now => {
                    next = Some(next.map_or(*wait, |next: Instant| next.min(*wait)));
                }
                _ => ready.push(node),
            }
        }
        let failures = |node: &NodeId| self.attempts.0.get(node).map_or(0, |it| it.failures);
        ready.sort_unstable_by_key(|node| (failures(node), self.rank(*node)));
        (ready, next)
    }

    /// Another client is connected. The client that accepted the connection names the servers, and
    /// ends the session.
    pub(super) fn refer(&mut self, cx: &mut Context<'_>, out: &mut Outcomes, node: NodeId) {
        let dialled =
            cx.routes.membership_connection(node).is_some_and(|connection| connection.is_dialled());
        if dialled {
            // The peer names the servers, and ends the session.
            return;
        }
        Self::send_entries(cx, node, self.server_entries(), StarMessage::Refer);
        out.push(Outcome::Release { node, reason: CloseReason::NotWanted });
    }

    /// Another client names the servers.
    pub(super) fn on_referral(
        &mut self,
        cx: &mut Context<'_>,
        out: &mut Outcomes,
        from: NodeId,
        piece: &StarPiece,
    ) {
        let servers = piece.entries.iter().filter(|entry| {
            let spec = entry.presence.as_ref().map(|presence| &presence.spec);
            spec.is_some_and(|spec| Role::of(spec, &self.config) == Role::Server)
        });
        let servers: Vec<_> = servers.cloned().collect();
        self.learn(cx, out, from, &servers);
        if !piece.last {
            return;
        }
        out.push(Outcome::Referred { by: from });
        out.push(Outcome::Release { node: from, reason: CloseReason::NotWanted });
        let synced =
            self.peers.iter().find(|(node, peer)| peer.synced && self.kept.contains(*node));
        if let Some((node, _)) = synced {
            out.push(Outcome::Synced { node: *node });
        }
    }
}
