//! The life cycle of links: adding other servers, syncing with them, and removing them.
//!
//! Over a *link*, two servers *sync* their *interests*: the versioned logs of their subscribed
//! topics. A *gap* tells subscribers of a possible loss. A server that shuts down gracefully sends
//! a *goodbye* with *watermarks*, which say how many publications it has sent.
//!
//! Sequence numbers cannot reveal publications that were never addressed to this node. One rule
//! covers those: if another server learns of a topic after the subscription has returned, and its
//! node may have published to it, the subscribers get a gap. This applies to a node that was
//! unreachable, and to one that a subscription did not wait for. A server that disappears without a
//! goodbye causes a gap in every topic, and so does the return of its node: see
//! [`Absent`](super::Absent).

use alloc::vec::Vec;
use core::ops::RangeInclusive;

use super::readiness::CATCH_UP_TIMEOUT;
use super::{TICK, TopicServer, broadcasting};
use crate::interface::Dissemination;
use crate::processes::ActorContext;
use crate::processes::behaviour::ServerRef;
use crate::services::groups::directory::Update;
use crate::services::topics::absent::{Absence, Loss};
use crate::services::topics::dialing::{Dial, NodeAddress};
use crate::services::topics::discovery::Discovery;
use crate::services::topics::messages::{
    Batch, Details, ForwarderMessage, Link, Run, ServerMessage, Stamp,
};
use crate::services::topics::peer::{Path, Peer};
use crate::services::topics::rounds::{LinkDigest, MIN_ROUND_SIZE, Receipt};
use crate::services::topics::search::Search;
use crate::types::ordered::OrderedMap;
use crate::types::{
    CloseReason, Duration, Incarnation, Instance, Instant, Member, NodeId, ProcessId, Serial,
};

/// The maximum number of watermarks in a goodbye. A node that would need more gets no goodbye, and
/// reports a gap.
const MAX_WATERMARKS: usize = 1 << 14;
/// The maximum number of servers that are tracked per node. A node runs one, but its successor may
/// be discovered before its end is.
const MAX_SERVERS_PER_NODE: usize = 4;
/// The maximum number of tracked servers; those on connected nodes may exceed it. The same limit
/// applies to departed servers whose losses are not reported yet.
const MAX_SERVERS: usize = 1 << 14;
/// How long broadcast caches may take to replay their messages to a new node: a few rounds of
/// anti-entropy.
const MAX_REPLAY_DELAY: Duration = Duration::from_secs(60);

/// A server that is gone. Its losses are reported after a delay, because its last publications and
/// its goodbye may still be in flight.
#[derive(Debug)]
pub(super) struct Departed {
    pub(super) peer_epoch: u64,
    /// The last incarnation of its node in which the server is known to have run.
    run: Incarnation,
    due: Instant,
    /// The version of the local interests that the server had confirmed.
    confirmed: u64,
    /// The offer that it had not confirmed yet: its round and its version.
    offered: Option<(u64, u64)>,
    /// The topics that get a gap are those added after this interest version...
    gaps_after: u64,
    /// ...and up to this one.
    gaps_up_to: u64,
    /// The watermarks of its goodbye, if it has said one.
    watermarks: Option<Vec<(Serial, Stamp)>>,
}

impl Departed {
    /// Handles a receipt that the news of a short-lived server's end has overtaken.
    pub(super) fn on_receipt(&mut self, me: NodeId, receipt: &Receipt) {
        self.on_confirmed(receipt.confirms(me, self.offered), receipt.has_published);
    }

    /// Handles a late confirmation of the local interests. It spares their topics the gap, unless the
    /// server may have published to them before it knew of their subscribers.
    fn on_confirmed(&mut self, version: Option<u64>, has_published: bool) {
        let Some(version) = version.filter(|_| !has_published) else { return };
        self.confirmed = self.confirmed.max(version);
        // Without a goodbye, all topics get a gap.
        if self.watermarks.is_some() {
            self.gaps_after = self.gaps_after.max(version);
        }
    }
}

impl TopicServer {
    /// Begins a link to a server, unless there is one, the server has said goodbye, or there are
    /// too many.
    fn add_peer(&mut self, cx: &mut ActorContext<'_>, server: ProcessId) {
        let has_room = self.peers.range(processes_of(server.node)).count() < MAX_SERVERS_PER_NODE
            && (self.peers.len() < MAX_SERVERS || self.discovery.is_connected(server.node));
        if has_room && !self.peers.contains_key(&server) && !self.absent.has_stopped(server) {
            if self.departed.len() >= MAX_SERVERS {
                self.report_departed(cx, Instant::FAR_FUTURE);
            }

            let mut peer = Peer::new(self.epochs.current());
            peer.is_stranger =
                !self.rounds.is_declared_dead(server) && !self.absent.contains(server.node);
            if !self.discovery.is_connected(server.node) {
                peer.round_state.held_until =
                    Some(self.rounds.on_peer_added(cx.now(), cx.rtt(), server));
            }

            if !self.absent.take_returned(server)
                && peer.is_stranger
                && self.may_have_unknown_predecessor(cx, server)
            {
                self.restarts.check_stranger(cx.now(), server.node);
            }

            self.peers.insert(server, peer);
            self.on_returned(cx, server.node, Some(server));
        }
    }

    /// Whether this node may have missed the publications of a new server's predecessor, which is an
    /// earlier incarnation of its node. One that ran only behind a network partition was never known here,
    /// and so never absent. That cannot happen in a full mesh, which would have listed it as a member.
    fn may_have_unknown_predecessor(&self, cx: &ActorContext<'_>, server: ProcessId) -> bool {
        // The end of a known server of that node has its own gap or goodbye.
        let is_known = peer_on(&self.peers, server.node).is_some()
            || self.departed.keys().any(|(other, _)| other.node == server.node);
        // A predecessor that ended before this node started, or before any subscription returned, missed nobody.
        let has_subscribers = self.subscriptions.confirmed > 0 && self.subscriptions.topics() > 0;
        !self.search.is_full_mesh() && has_subscribers && server.birth > cx.me().birth && !is_known
    }

    /// Handles contact with a node that may have been absent. Reports a gap if it may have
    /// published unnoticed, or first asks it whether it has run since its goodbye.
    fn on_returned(&mut self, cx: &mut ActorContext<'_>, node: NodeId, server: Option<ProcessId>) {
        let started_in = server.map(|it| it.birth);
        let Some(run) = self.discovery.incarnation_of(node).or(started_in) else { return };
        let has_gap = match self.absent.on_returned(node, run, server) {
            Loss::UnlessItFollows(old, last) => self.restarts.start_check(cx.now(), old, last),
            loss => loss == Loss::Gap,
        };
        self.subscriptions.report_gap_if(cx, has_gap);
    }

    /// Reports a gap if a lost node has left the membership, because it may never return.
    pub(super) fn on_members(&mut self, cx: &mut ActorContext<'_>, members: &[Member]) {
        let members = members.iter().map(|it| (it.spec.id(), it.incarnation)).collect();
        let is_reachable = |node| {
            node == cx.me().node
                || self.discovery.is_connected(node)
                || peer_on(&self.peers, node).is_some()
        };
        self.subscriptions.report_gap_if(cx, self.absent.on_members(&members, is_reachable));
    }

    /// Moves the servers that match a predicate from `peers` to `departed`.
    fn remove_peers(&mut self, now: Instant, is_gone: impl Fn(ProcessId, &Discovery) -> bool) {
        self.peers.retain(|server, peer| {
            if !is_gone(*server, &self.discovery) {
                return true;
            }
            self.audiences.forget(*server);
            self.epochs.advance();
            self.rounds.on_declared_dead(*server);
            self.discovery.remove_provisional(*server);
            // The node may already run a new server.
            self.discovery.start_check(now, Self::on(server.node));

            let departed = Departed {
                peer_epoch: peer.peer_epoch,
                run: peer.identified_in.unwrap_or(server.birth),
                due: now + self.rtt.dial(TICK),
                confirmed: peer.confirmed.unwrap_or(0),
                offered: peer.round_state.offered.filter(|_| peer.confirmed.is_none()),
                gaps_after: 0,
                gaps_up_to: self.subscriptions.interests.version,
                watermarks: None,
            };
            self.departed.insert((*server, peer.epoch), departed);
            false
        });
    }

    /// Keeps the server of a healthy neighbor that the overlay has dropped, until the group lists it.
    pub(super) fn keep_unlisted(&mut self, now: Instant, node: NodeId) {
        if let Some(server) = peer_on(&self.peers, node).filter(|it| !self.discovery.is_listed(*it))
        {
            self.discovery.add_provisional(now, server);
        }
    }

    /// Removes the provisional servers that the group has not listed in time.
    pub(super) fn remove_unlisted(&mut self, now: Instant) {
        let gone = self.discovery.expire_provisional(now);
        if !gone.is_empty() {
            self.remove_peers(now, |server, _| gone.contains(&server));
        }
    }

    /// Reports the losses of the departed servers whose delay ends by `until`.
    pub(super) fn report_departed(&mut self, cx: &mut ActorContext<'_>, until: Instant) {
        self.departed.retain(|(server, _), departed| {
            let Departed { due, gaps_after, gaps_up_to, watermarks, .. } = departed;
            if until < *due {
                return true;
            }
            // The node may have returned during the delay, in which case it is not absent.
            if watermarks.is_none() && peer_on(&self.peers, server.node).is_none() {
                self.subscriptions.report_gap_if(cx, self.absent.add(server.node, Absence::Lost));
            }

            let forwarders = self.subscriptions.forwarders();
            let watermarks = watermarks.iter().flatten();
            for (serial, stamp) in watermarks.filter(|(serial, _)| forwarders.contains(serial)) {
                let forwarder = ProcessId { serial: *serial, ..cx.me() };
                cx.send(&forwarder.into(), ForwarderMessage::Watermark(*stamp).write());
            }

            self.subscriptions.notify(cx, (*gaps_after, *gaps_up_to), &ForwarderMessage::Gap);
            self.subscriptions.notify_all(cx, &ForwarderMessage::Gone(Run::of(*server)));
            false
        });
    }

    /// Sends the messages that are due on all links.
    pub(super) fn sync_all(&mut self, cx: &mut ActorContext<'_>) {
        let now = cx.now();
        let is_round_queued = self.poll_queued_round(now);
        let has_slow_links = self.rounds.has_slow_links(cx.rtt());
        let is_dialing = self.is_joining && self.search.is_full_mesh();
        let interests = &self.subscriptions.interests;
        let mut pairwise = Vec::new();
        let mut indirect = Vec::new();
        let mut is_delayed = false;
        for (server, peer) in self.peers.iter_mut().filter(|(_, peer)| !peer.is_held()) {
            if peer.is_overdue(now) {
                // The server may have stopped while its node stays connected.
                self.discovery.start_check(now, ServerRef::new(*server));
            }
            peer.progress.probe_if_due(now);
            if peer.progress.is_probing() {
                self.dialing.redial(cx, *server, &mut peer.progress.dial);
            }

            // Its session is about to open. The answers to a round would take a detour, with all its interests.
            if is_dialing && peer.can_use_round() && !self.discovery.is_direct(server.node) {
                continue;
            }

            peer.note_if_behind(now, interests);
            if peer.round_state.is_asked() && self.discovery.is_direct(server.node) {
                // The round went out before the peer's session was open, and may have been lost with the
                // last one. Without a sync, the neighbor's lack of it would look like a slow link.
                peer.round_state.end_wait();
            } else if !is_round_queued {
                peer.round_state.end_wait_if_due(now);
            }
            is_delayed |= peer.round_state.delays_next();
            if peer.is_due(now, interests) {
                let is_indirect = peer.can_use_round() && !self.discovery.is_direct(server.node);
                let confirmed = peer.confirmed.unwrap_or(0);
                let has_missed = peer.round_state.attempts() > 0;
                let can_flood = || has_missed && !has_slow_links && interests.fits_batch(confirmed);
                match is_indirect && (!peer.awaits_large_changes(interests) || can_flood()) {
                    true => indirect.push((confirmed, *server)),
                    false => pairwise.push(*server),
                }
            }
        }

        pairwise.into_iter().for_each(|server| self.sync(cx, server));
        if !is_delayed && !self.search.is_due() {
            self.sync_indirect(cx, indirect);
        }
    }

    /// Sends the state of a link, with a batch if one is due.
    pub(super) fn sync(&mut self, cx: &mut ActorContext<'_>, server: ProcessId) {
        let path = if self.discovery.is_direct(server.node) { Path::Known } else { Path::Unknown };
        self.sync_on(cx, server, path);
    }

    fn sync_on(&mut self, cx: &mut ActorContext<'_>, server: ProcessId, path: Path) {
        let Some(peer) = self.peers.get_mut(&server) else { return };
        let interests = &self.subscriptions.interests;
        let is_due = peer.is_due(cx.now(), interests);
        let (batch, policies) =
            is_due.then(|| peer.next_batch(cx.now(), cx.rtt(), interests, path)).flatten().unzip();

        let link = peer.link(cx.me(), self.audiences.may_have_missed(server));
        let message = if peer.is_linked() {
            let policies = policies.unwrap_or_default();
            let digest = self.audiences.digest(server);
            let details = Details { policies, digest };
            match (batch, self.dialing.address.clone()) {
                (Some(batch), Some(address)) if batch.after == 0 => {
                    ServerMessage::SyncAt(link, batch, details, address)
                }
                (batch, _) => ServerMessage::SyncWith(link, batch, details),
            }
        } else {
            ServerMessage::Sync(link, batch)
        };
        cx.relay(&server.into(), message.write());
    }

    /// Applies a sync, and replies if its sender needs an answer or the next batch is due.
    pub(super) fn on_sync(
        &mut self,
        cx: &mut ActorContext<'_>,
        link: &Link,
        batch: Option<Batch>,
        details: Option<Details>,
    ) {
        let needs_answer = self.apply_sync(cx, link, batch, details);
        let is_due = |peer: &Peer| peer.is_due(cx.now(), &self.subscriptions.interests);
        if needs_answer || self.peers.get(&link.from).is_some_and(is_due) {
            self.sync_on(cx, link.from, Path::Known);
        }
    }

    /// Applies a sync. Returns whether its sender needs an answer.
    pub(super) fn apply_sync(
        &mut self,
        cx: &mut ActorContext<'_>,
        link: &Link,
        batch: Option<Batch>,
        details: Option<Details>,
    ) -> bool {
        let server = link.from;
        let version = self.subscriptions.interests.version;
        if let Some(departed) = self.departed.get_mut(&(server, link.peer_epoch))
            && departed.peer_epoch == link.epoch
            && link.known <= Some(version)
        {
            departed.on_confirmed(link.known, link.has_published);
        }

        if !self.peers.contains_key(&server) {
            self.on_unknown_server(cx, server);
        }
        let Some(peer) = self.peers.get_mut(&server) else { return false };
        self.discovery.on_heard(server);

        if peer.uses_later_epoch(link, self.epochs.current()) {
            peer.reset(link.peer_epoch);
        }
        let outcome = peer.on_sync(cx.now(), link, batch, version);
        if outcome.is_reset {
            self.audiences.forget(server);
        }

        // At the same epochs and version, both sides must have the same digest.
        peer.is_corrupt |= (link.peer_epoch, link.epoch) == peer.epochs()
            && link.known == Some(version)
            && details.as_ref().is_some_and(|sent| sent.digest != self.audiences.digest(cx.me()));
        if let Some(batch) = outcome.batch {
            self.distant.on_progress(cx.now(), server.node);
            self.buffers.on_batch(server, &batch);
            self.audiences.apply(server, batch, details.unwrap_or_default().policies);
        }

        // The peer may have published to these topics before it learned of their subscribers.
        if let Some(learned) = outcome.learned
            && link.has_published
        {
            self.subscriptions.notify(cx, learned, &ForwarderMessage::Gap);
        }
        outcome.needs_answer
    }

    pub(super) fn on_address(&mut self, server: ProcessId, address: Option<NodeAddress>) {
        if let Some(peer) = self.peers.get_mut(&server) {
            self.dialing.on_address(server, &mut peer.progress.dial, address);
        }
    }

    /// Falls back to relaying, because a session with a dialable node has failed.
    pub(super) fn on_session_lost(&mut self, now: Instant, node: NodeId) {
        for (server, peer) in
            self.peers.range_mut(processes_of(node)).filter(|(_, it)| it.progress.can_dial())
        {
            peer.progress.dial = Dial::Failed(now);
            if self.audiences.digest(*server) != 0 {
                peer.progress.on_disconnected(now, CloseReason::Broken);
                peer.on_route_changed();
            }
        }
    }

    /// Handles a message from a server that has no link. Adds one if the server is connected or in
    /// the directory. Otherwise adds it provisionally, unless it was declared dead or its node has
    /// another server.
    pub(super) fn on_unknown_server(&mut self, cx: &mut ActorContext<'_>, server: ProcessId) {
        let node = server.node;
        // This is either a restart or a late message from an old server. The node can tell which.
        // It can also tell whether the server runs in the incarnation of its session.
        if peer_on(&self.peers, node).is_some()
            || self.absent.has_stopped(server)
            || self.discovery.incarnation_of(node).is_some_and(|run| run != server.birth)
        {
            self.discovery.identify(cx, node);
        }

        if self.discovery.is_connected(node) || self.discovery.is_listed(server) {
            self.add_peer(cx, server);
        } else if !self.rounds.is_declared_dead(server) && peer_on(&self.peers, node).is_none() {
            self.add_peer(cx, server);
            // The message has overtaken the server's join of the group. If the server dies now,
            // nothing would report that, so its entry must expire.
            if self.peers.contains_key(&server) {
                self.discovery.add_provisional(cx.now(), server);
            }
        }
    }

    /// Sends the final watermarks, so that the other nodes can count their losses instead of
    /// reporting a gap.
    pub(super) fn say_goodbye(&self, cx: &mut ActorContext<'_>) {
        let from = cx.me();
        let has_published = self.audiences.has_published();
        let mut unconfirmed = self.audiences.unconfirmed();
        unconfirmed.retain(|_, watermarks| !watermarks.is_empty());
        let (mut indirect, mut pairwise): (Vec<_>, Vec<_>) =
            self.peers.iter().partition(|(server, peer)| {
                peer.is_linked()
                    && !self.discovery.is_connected(server.node)
                    && !unconfirmed.contains_key(*server)
            });

        // Servers that this one does not know may have seen its search. Only a broadcast reaches
        // those.
        let may_have_unknown_peers =
            self.search.may_be_unlisted(cx.now(), cx.rtt()) && !self.search.is_due();
        if may_have_unknown_peers && has_published {
            self.repeat_receipt(cx);
        }
        if indirect.len() < MIN_ROUND_SIZE && !may_have_unknown_peers {
            pairwise.append(&mut indirect);
        } else {
            let links = indirect
                .iter()
                .map(|(server, peer)| LinkDigest::of(**server, peer.epochs()))
                .collect();
            let goodbye = ServerMessage::GoodbyeToAll { from, has_published, links };
            broadcasting::broadcast(cx, &goodbye, Dissemination::Usual);
        }

        for (server, peer) in pairwise {
            let watermarks = unconfirmed.remove(server).unwrap_or_default();
            if watermarks.len() <= MAX_WATERMARKS {
                let goodbye = ServerMessage::Goodbye(peer.link(from, has_published), watermarks);
                cx.relay(&(*server).into(), goodbye.write());
            }
        }
    }

    /// Removes a server that shuts down gracefully. Removal normally causes a gap in every topic. For
    /// the topics that the server knew, its watermarks show exactly what was missed, so they need none.
    pub(super) fn on_goodbye(
        &mut self,
        cx: &mut ActorContext<'_>,
        link: &Link,
        mut watermarks: Vec<(Serial, Stamp)>,
    ) {
        watermarks.truncate(MAX_WATERMARKS);
        watermarks.shrink_to_fit();
        self.discovery.on_goodbye(link.from.node);
        self.remove_peers(cx.now(), |server, _| server == link.from);

        // The goodbye counts only if both epochs match. Otherwise the link was reset, and the gap
        // stands.
        if let Some(departed) = self.departed.get_mut(&(link.from, link.peer_epoch))
            && departed.peer_epoch == link.epoch
        {
            // Narrow the range of interest versions whose topics get a gap to the topics that
            // the server had not confirmed and whose subscriptions have already returned. The range is
            // empty if the server has never published.
            departed.gaps_after = if link.has_published { departed.confirmed } else { u64::MAX };
            departed.gaps_up_to = self.subscriptions.confirmed;
            departed.watermarks = Some(watermarks);
            // Race: a session with the node's next incarnation may have overtaken the goodbye, so the
            // current session does not show which incarnation has stopped.
            let run = departed.run;

            // The server's last syncs may have arrived after the group reported its end, and opened
            // new links. It never knew of those links, so they must not cause a gap. No link
            // does if it has never published.
            self.departed.retain(|(server, epoch), _| {
                *server != link.from
                    || *epoch == link.peer_epoch
                    || (link.has_published && *epoch < link.peer_epoch)
            });

            let node = link.from.node;
            let has_gap = self.absent.add(node, Absence::Stopped(link.from, run));
            self.subscriptions.report_gap_if(cx, has_gap);
            // A relayed goodbye may arrive after the node's next incarnation was discovered.
            self.on_returned(cx, node, peer_on(&self.peers, node));
        }
    }

    /// Handles a connected node's answer to the question which server it runs.
    pub(super) fn on_identified(
        &mut self,
        cx: &mut ActorContext<'_>,
        node: NodeId,
        present: Option<ProcessId>,
    ) {
        self.remove_peers(cx.now(), |server, _| server.node == node && Some(server) != present);
        if let Some(server) = present {
            if self.absent.has_stopped(server) {
                // The server has answered a call made after its goodbye, so the goodbye was
                // not genuine.
                self.on_returned(cx, node, present);
            }
            self.distant.on_progress(cx.now(), node);
            self.add_peer(cx, server);
            if let Some(peer) = self.peers.get_mut(&server) {
                peer.identified_in = self.discovery.incarnation_of(node);
                // Probe the server, to check that both sides still agree on the link.
                peer.progress.probe(cx.now());
            }
        }
        self.on_returned(cx, node, None);
        self.sync_all(cx);
    }

    /// Removes the servers that have left the directory of live servers, and begins links to the
    /// new ones.
    pub(super) fn on_directory_update(
        &mut self,
        cx: &mut ActorContext<'_>,
        Update { joined, left }: Update,
    ) {
        left.iter().for_each(|server| self.forget_if_never_met(cx, *server));
        self.remove_peers(cx.now(), |server, _| left.contains(&server));
        for server in joined {
            if server.node != cx.me().node && !self.peers.contains_key(&server) {
                self.discovery.identify(cx, server.node);
                self.add_peer(cx, server);
            }
        }
        self.sync_all(cx);
    }

    /// Drops a departed server without a gap, if this one is new and has only heard of it. Broadcast
    /// caches replay the starts and ends of earlier servers to a new node. During the catch-up, the
    /// outcome is the same as if this server had started a moment later. After it, this applies only to
    /// nodes that started earlier, and with which there has never been any contact.
    fn forget_if_never_met(&mut self, cx: &mut ActorContext<'_>, server: ProcessId) {
        let Some(peer) = self.peers.get(&server) else { return };
        let window = if peer.is_stranger && server.birth < cx.me().birth {
            MAX_REPLAY_DELAY
        } else {
            cx.rtt().scale(CATCH_UP_TIMEOUT)
        };
        let is_new = self.joined_at.is_none_or(|at| cx.now().since(at) < window);
        if is_new && !peer.is_linked() && !peer.is_late(cx.now(), cx.rtt()) {
            self.peers.remove(&server);
            self.audiences.forget(server);
            self.epochs.advance();
            self.rounds.on_declared_dead(server);
            if !self.discovery.is_connected(server.node) {
                let has_gap = self.absent.add(server.node, Absence::Unreached(server.birth));
                self.subscriptions.report_gap_if(cx, has_gap);
            }
        }
    }

    pub(super) fn on_node_up(&mut self, cx: &mut ActorContext<'_>, instance: Instance) {
        self.discovery.on_node_up(cx, instance);
        self.rounds.on_route_changed();
        self.peers
            .range_mut(processes_of(instance.node))
            .for_each(|(_, peer)| peer.on_route_changed());
    }

    /// Handles the end of a session. A server that is still in the directory keeps its link,
    /// because a relay may reach it. Any other server on that node counts as departed.
    pub(super) fn on_node_down(
        &mut self,
        cx: &mut ActorContext<'_>,
        instance: Instance,
        reason: CloseReason,
    ) {
        let Instance { node, incarnation } = instance;
        if peer_on(&self.peers, node).is_none() {
            // Only a server can answer a relayed check, so a pending one waits for the next contact.
            // A node that has failed may never return, so its check is left to time out.
            let unchecked = if reason.is_on_purpose() { self.restarts.cancel(node) } else { None };
            let absence = unchecked.unwrap_or(Absence::WithoutTopics(incarnation));
            let has_gap = self.absent.add(node, absence);
            self.subscriptions.report_gap_if(cx, has_gap);
        }

        self.discovery.on_node_down(node);
        self.distant.on_node_down(node);
        self.rounds.on_route_changed();
        // The search or its answers may have been lost with the session.
        if self.search.is_awaited(cx.now(), cx.rtt())
            && self.discovery.direct_peers().next().is_none()
        {
            self.search = Search::Due;
        }

        self.aggregation.remove_child(node);
        self.remove_peers(cx.now(), |server, discovery| {
            server.node == node && !discovery.is_listed(server)
        });
        for (server, peer) in self.peers.range_mut(processes_of(node)) {
            if self.audiences.digest(*server) != 0 {
                peer.progress.on_disconnected(cx.now(), reason);
                peer.on_route_changed();
            }
        }

        self.publish_all_queued(cx);
        self.sync_all(cx);
    }
}

/// The range of all process identifiers of a node.
pub(super) const fn processes_of(node: NodeId) -> RangeInclusive<ProcessId> {
    let first = ProcessId { node, birth: Incarnation(0), serial: Serial(0) };
    first..=ProcessId { node, birth: Incarnation(u64::MAX), serial: Serial(u64::MAX) }
}

/// A server on `node` to which there is a link, if any.
fn peer_on(peers: &OrderedMap<ProcessId, Peer>, node: NodeId) -> Option<ProcessId> {
    peers.range(processes_of(node)).next().map(|(server, _)| *server)
}
