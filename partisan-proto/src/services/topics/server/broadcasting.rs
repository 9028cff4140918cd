//! How a server sends and answers [rounds](crate::processes::topics::rounds).
//!
//! A *round* broadcasts changes of the sender's *interests*, the log of its subscribed topics. The
//! answers come back in *reports*. An answer may include an *offer* of the answering server's own
//! interests, which a later round confirms with a *receipt*. The *search* is the first round of a
//! new server.

use alloc::vec::Vec;
use core::mem;

use super::{TopicServer, links};
use crate::interface::{Broadcast, Dissemination};
use crate::processes::ActorContext;
use crate::services::groups::NEWS_HANDLER;
use crate::services::topics::aggregation::Arrival;
use crate::services::topics::interests::Changes;
use crate::services::topics::messages::{Details, Link, ServerMessage};
use crate::services::topics::peer::{Path, Peer};
use crate::services::topics::rounds::{
    Answer, HOLD_TIMEOUT, LargeRound, LinkDigest, MIN_ROUND_SIZE, Offer, Receipt, Report, Round,
};
use crate::services::topics::search::Search;
use crate::types::{HandlerId, Instant, NodeId, ProcessId};

/// A round lists its receivers if they are at most one in this many servers. A listed receiver
/// costs two relayed messages, whereas a round for all costs an answer from every server, plus a
/// receipt.
const SELECTIVE_ROUND_RATIO: usize = 4;

pub(super) fn handler() -> HandlerId {
    HandlerId::of_library(NEWS_HANDLER)
}

/// Broadcasts to all topic servers. Rounds get a key that keeps them from being replayed to nodes
/// that connect later.
pub(super) fn broadcast(cx: &mut ActorContext<'_>, message: &ServerMessage, spread: Dissemination) {
    let key = match message {
        ServerMessage::Round(_) => spread.ephemeral_key(),
        _ => spread.key(),
    };
    cx.broadcast(Broadcast { handler: handler(), key, payload: message.write() });
}

impl TopicServer {
    /// Stops waiting for other servers to send first. That happens when the hold expires, when a
    /// request waits for their answer, or when at least half are unsynced, which suggests
    /// that this server is the new one.
    pub(super) fn release_held(&mut self, now: Instant) {
        let unsynced = self.peers.values().filter(|peer| peer.confirmed.is_none()).count();
        let is_new = self.rounds.has_newcomers && 2 * unsynced >= self.peers.len();
        let is_needed =
            self.subscriptions.has_unconfirmed() || (!self.is_ready && self.waiting() > 0);
        self.rounds.has_newcomers = false;
        for peer in self.peers.values_mut() {
            let goes_first = is_needed || (is_new && peer.confirmed.is_none());
            peer.round_state.held_until.take_if(|until| goes_first || *until <= now);
        }
    }

    /// Syncs with servers that are not directly connected: by a round if there are many, and
    /// otherwise pairwise. `due` lists these servers, each with the version of the local interests
    /// that it has confirmed.
    pub(super) fn sync_indirect(
        &mut self,
        cx: &mut ActorContext<'_>,
        mut due: Vec<(u64, ProcessId)>,
    ) {
        // The broadcast tree could miss a server again, so a few get syncs and many get a flood.
        let (missed, others): (Vec<_>, Vec<_>) = due.iter().partition(|(_, server)| {
            self.peers.get(server).is_some_and(|peer| peer.round_state.attempts() > 0)
        });
        let is_flooded = missed.len() >= MIN_ROUND_SIZE;
        let interests = &self.subscriptions.interests;
        let mut peers = missed.iter().filter_map(|(_, server)| self.peers.get(server));
        let may_be_queued = is_flooded && peers.any(|peer| peer.awaits_large_changes(interests));
        if !is_flooded {
            missed.into_iter().for_each(|(_, server)| self.sync(cx, server));
            due = others;
        } else if may_be_queued {
            // Only the servers that lack the round are asked, so their answers need no aggregation,
            // which could lead through the relay that has lost it.
            due = missed;
        }

        due.sort_unstable();
        // A round carries all changes since `after`, the oldest version among its receivers. To keep
        // it small, the few servers that lag most get pairwise syncs instead.
        let after = due.get(MIN_ROUND_SIZE - 1).map(|(confirmed, _)| *confirmed);
        let lagging =
            due.partition_point(|(confirmed, _)| after.is_none_or(|after| *confirmed < after));
        let (pairwise, asked) = due.split_at(lagging);
        for (_, server) in pairwise {
            let opening = self.discovery.opening_since(server.node);
            let is_new = self.peers.get(server).is_some_and(|peer| peer.confirmed.is_none());
            // The lanes of a new session may still be opening, and a relay would flood the sync.
            if !is_new
                || opening.is_none_or(|since| cx.now().since(since) >= cx.rtt().scale(HOLD_TIMEOUT))
            {
                self.sync(cx, *server);
            }
        }

        let Some(after) = after else { return };
        let changes = match may_be_queued {
            true => self.subscriptions.interests.first_changes(after),
            false => self.subscriptions.interests.changes(after),
        };
        // The servers that are further ahead would not answer.
        let asked = &asked[..asked.partition_point(|(confirmed, _)| *confirmed <= changes.last)];
        self.ask_in_round(cx, asked, changes, is_flooded);
    }

    /// Sends a round that these servers must answer.
    fn ask_in_round(
        &mut self,
        cx: &mut ActorContext<'_>,
        asked: &[(u64, ProcessId)],
        changes: Changes,
        is_flooded: bool,
    ) {
        let mut is_repeat = true;
        for (_, server) in asked {
            let Some(peer) = self.peers.get_mut(server) else { continue };
            is_repeat &= peer.round_state.attempts() > 0;
            peer.round_state.on_asked(cx.now(), cx.rtt());
            peer.on_sent(&changes);
        }

        let is_selective = is_repeat || SELECTIVE_ROUND_RATIO * asked.len() <= self.peers.len();
        let only = if is_selective {
            asked.iter().map(|(_, server)| server.node).collect()
        } else {
            Vec::new()
        };
        if !is_selective && changes.is_large() {
            let indirect =
                self.peers.iter_mut().filter(|(it, _)| !self.discovery.is_direct(it.node));
            indirect.for_each(|(_, peer)| peer.on_round_for_others(&changes));
        }
        self.send_round(cx, Some(changes), only, is_flooded);
        if !is_selective {
            self.rounds.last_for_all = self.rounds.last;
        }
    }

    /// Whether the latest round is large, and may still be queued.
    pub(super) fn poll_queued_round(&mut self, now: Instant) -> bool {
        self.rounds.large.is_some() && {
            let direct = self.discovery.direct_peers();
            let neighbors = direct.flat_map(|node| self.peers.range(links::processes_of(node)));
            let confirmed = neighbors.map(|(_, peer)| peer.confirmed.unwrap_or(0)).max();
            self.rounds.poll_queued(now, confirmed)
        }
    }

    /// Sends the search, if it is due.
    pub(super) fn send_search(&mut self, cx: &mut ActorContext<'_>) {
        // The search must not time out while the first session is still opening its lanes.
        let is_opening = || {
            self.discovery.direct_peers().next().is_none()
                && self.discovery.is_awaited(cx.now(), cx.rtt())
        };
        if !self.search.is_due() || self.discovery.is_alone() || is_opening() {
            return;
        }

        let changes = self.subscriptions.interests.changes(0);
        for (server, peer) in &mut self.peers {
            if peer.can_use_round() && !self.discovery.is_direct(server.node) {
                peer.round_state.on_asked(cx.now(), cx.rtt());
                peer.on_sent(&changes);
            }
        }

        self.search = Search::Sent { round: self.rounds.last + 1, at: cx.now() };
        let is_flooded = true;
        self.send_round(cx, Some(changes), Vec::new(), is_flooded);
        self.rounds.last_for_all = self.rounds.last;
    }

    /// Confirms the offers that no later round has confirmed.
    pub(super) fn send_receipt_if_due(&mut self, cx: &mut ActorContext<'_>) {
        if self.rounds.is_receipt_due(cx.now(), cx.rtt()) {
            self.send_receipt(cx);
        }
    }

    pub(super) fn send_receipt(&mut self, cx: &mut ActorContext<'_>) {
        let is_flooded = false;
        self.send_round(cx, None, Vec::new(), is_flooded);
    }

    /// Broadcasts the next round, with the pending receipt if there is one. Without `changes` it
    /// needs no answer. If `only` is not empty, just those nodes answer.
    fn send_round(
        &mut self,
        cx: &mut ActorContext<'_>,
        changes: Option<Changes>,
        only: Vec<NodeId>,
        is_flooded: bool,
    ) {
        let last_for_all = self.rounds.last_for_all;
        let receipt = self.rounds.pending_receipt.take().map(|_| {
            // Servers that are still unknown will wrongly accept this receipt. A new epoch resets
            // their links later.
            self.epochs.advance();
            let excepted = self.peers.iter().filter(|(server, peer)| {
                peer.round_state.answered < last_for_all || self.audiences.may_have_missed(**server)
            });
            let except = excepted.map(|(server, _)| server.node).collect();
            Receipt { round: last_for_all, except, has_published: false }
        });

        self.rounds.last += 1;
        let number = self.rounds.last;
        let is_large = changes.as_ref().is_some_and(Changes::is_large);
        // The answers to a large round still show its delay after a flood has repeated its start.
        if let Some(Changes { last, .. }) = changes
            && (is_large || !is_flooded)
        {
            self.rounds.large = is_large.then(|| LargeRound { number, last, sent_at: cx.now() });
        }

        // Flooding costs four times as much as the broadcast tree, but reaches the nodes that the
        // tree has missed.
        let asked_again = self.peers.values().filter(|peer| peer.round_state.is_asked_again());
        let has_missed = asked_again.count() >= MIN_ROUND_SIZE;
        let is_thorough = is_flooded || (has_missed && !is_large);
        let spread = if is_thorough { Dissemination::Thorough } else { Dissemination::Unannounced };

        let has_all_changes = changes.as_ref().is_some_and(|changes| changes.can_apply_to(0));
        let address = if has_all_changes { self.dialing.address.clone() } else { None };
        let from = cx.me();
        let link = self.epochs.current();
        let round =
            Round { from, number, link, receipt, changes: None, address: None, only: Vec::new() };
        if round.receipt.is_some() {
            self.rounds.last_receipt = Some(round.clone());
        }
        broadcast(cx, &ServerMessage::Round(Round { changes, address, only, ..round }), spread);
    }

    /// Repeats the last receipt with announcements, before the goodbye of a short-lived server. A server
    /// that the broadcast tree has missed could not ask for it any more, and would report a gap.
    pub(super) fn repeat_receipt(&self, cx: &mut ActorContext<'_>) {
        if let Some(round) = self.rounds.last_receipt.clone() {
            let payload = ServerMessage::Round(round).write();
            cx.broadcast(Broadcast {
                handler: handler(),
                key: Dissemination::Usual.key(),
                payload,
            });
        }
    }

    /// Handles another server's round: accepts its receipt, and then applies and answers its
    /// changes, if they are meant for this server and continue what it knows.
    pub(super) fn on_round(&mut self, cx: &mut ActorContext<'_>, round: Round) {
        let Round { from, number, link, receipt, changes, address, only } = round;
        let me = cx.me();
        if let Some(receipt) = &receipt {
            for (_, departed) in self.departed.range_mut((from, 0)..=(from, u64::MAX)) {
                departed.on_receipt(me.node, receipt);
            }
        }

        if from.node != me.node && changes.is_some() && !self.peers.contains_key(&from) {
            self.on_unknown_server(cx, from);
        }
        // Ignore a round that a later one has overtaken.
        let peer = self.peers.get_mut(&from).filter(|peer| {
            let (latest_round, _) = peer.round_state.heard;
            latest_round < number
        });
        let Some(peer) = peer else { return };
        let is_addressed = only.is_empty() || only.contains(&me.node);
        let known = peer.known.unwrap_or(0);
        let changes = changes.filter(|changes| is_addressed && changes.can_apply_to(known));

        if changes.is_some() && !peer.is_linked() {
            // Two rounds may have crossed, so the sender may already hold this server's current
            // epoch.
            peer.reset(self.epochs.current());
            peer.on_peer_epoch(link);
            self.audiences.forget(from);
        }

        peer.round_state.heard = (number, cx.now());
        if let Some(receipt) = receipt
            && let Some(last) = receipt.confirms(me.node, peer.round_state.offered)
            && peer.confirmed.is_none()
        {
            // The receipt covers this server's offer, so treat it as a sync that confirms that
            // version.
            let link = Link {
                from,
                epoch: peer.peer_epoch,
                peer_epoch: peer.epoch,
                known: Some(last),
                has_published: receipt.has_published,
            };
            self.apply_sync(cx, &link, None, None);
            self.sync_all(cx);
        }

        let Some(changes) = changes else { return };
        self.apply_changes(from, changes);
        self.on_address(from, address);

        let mut answers = Vec::from_iter(self.answer(cx, from, number));
        let is_first = answers.iter().any(|answer| answer.offer.is_some());
        // Bypass the aggregation if few servers answer, or if the sender may not know this server
        // yet and so would not retry after a lost answer.
        if !only.is_empty() || (is_first && self.search.may_be_unlisted(cx.now(), cx.rtt())) {
            let report = Report { to: from, round: number, answers: mem::take(&mut answers) };
            cx.relay(&from.into(), ServerMessage::Report(report).write());
        }

        let offers = answers.iter().flat_map(|answer| &answer.offer);
        let bytes = offers.map(|offer| offer.changes.bytes()).sum();
        let report = Report { to: from, round: number, answers };
        if only.is_empty() {
            self.aggregate(cx, Arrival { from: me.node, report, bytes, may_begin: true });
        }
    }

    /// Builds the answer to a round. It includes an offer until `to` has confirmed any of this
    /// server's interests.
    fn answer(&mut self, cx: &ActorContext<'_>, to: ProcessId, round: u64) -> Option<Answer> {
        let peer = self.peers.get_mut(&to)?;
        let offer = peer.confirmed.is_none().then(|| {
            let changes = peer.next_changes(&self.subscriptions.interests, Path::Known);
            if let Some((_, version)) = &mut peer.round_state.offered {
                *version = changes.last.min(*version);
            } else {
                peer.round_state.offered = Some((round, changes.last));
                let can_wait = !self.subscriptions.has_unconfirmed();
                peer.round_state.held_until =
                    can_wait.then(|| cx.now() + cx.rtt().scale(HOLD_TIMEOUT));
            }
            Offer {
                changes,
                digest: self.audiences.digest(cx.me()),
                address: self.dialing.address.clone(),
            }
        });
        let link = peer.link(cx.me(), self.audiences.may_have_missed(to));
        Some(Answer { link, digest: self.audiences.digest(to), offer })
    }

    /// Applies those changes of a server's interests that this one lacks.
    fn apply_changes(&mut self, server: ProcessId, changes: Changes) {
        if let Some(peer) = self.peers.get_mut(&server)
            && let Some((batch, policies)) = changes.after(peer.known.unwrap_or(0))
        {
            peer.on_batch(&batch);
            self.buffers.on_batch(server, &batch);
            self.audiences.apply(server, batch, policies);
        }
    }

    /// Applies the answers to one of this server's rounds, or aggregates those for another server.
    /// Drops the latter if they arrive long after their round.
    pub(super) fn on_report(
        &mut self,
        cx: &mut ActorContext<'_>,
        from: NodeId,
        bytes: usize,
        report: Report,
    ) {
        if report.to == cx.me() {
            if !report.answers.is_empty() {
                self.rounds.on_answered(cx.now(), report.round);
            }
            report.answers.into_iter().for_each(|it| self.on_answer(cx, report.round, it));
            return self.sync_all(cx);
        }
        if self.discovery.is_connected(from) {
            self.aggregation.add_child(from);
        }

        let heard = self.peers.get(&report.to).map(|peer| peer.round_state.heard);
        // Race: a child's answer may arrive before the round itself reaches this server. If that round
        // is a search, its sender is still unknown here, so the answer could not be relayed yet.
        // If the round never comes, the answer goes to the parent, if any, at the aggregation's timeout.
        let may_begin = match heard {
            Some((round, _)) => round < report.round,
            None => !self.rounds.is_declared_dead(report.to),
        };
        if may_begin
            || heard.is_none_or(|(_, at)| cx.now().since(at) < cx.rtt().scale(HOLD_TIMEOUT))
        {
            self.aggregate(cx, Arrival { from, report, bytes, may_begin });
        }
    }

    /// Applies one server's answer to a round, and arranges the confirmation of its offer. Ignores
    /// an answer that is not expected.
    fn on_answer(&mut self, cx: &mut ActorContext<'_>, round: u64, answer: Answer) {
        let Answer { link, digest, offer } = answer;
        let server = link.from;
        let details = Details { policies: Vec::new(), digest };

        let is_found_by_search = self.search.is_round(round) && server.node != cx.me().node;
        if is_found_by_search && !self.peers.contains_key(&server) {
            self.on_unknown_server(cx, server);
        }
        let is_expected = |peer: &Peer| {
            peer.round_state.expects_answer(round)
                || (is_found_by_search && !peer.is_linked())
                || peer.uses_later_epoch(&link, self.epochs.current())
        };
        if !self.peers.get(&server).is_some_and(is_expected) || round > self.rounds.last {
            // The peer may now hold its syncs until a receipt comes, and then it would not send first.
            if let Some(peer) = self.peers.get_mut(&server).filter(|it| !it.is_linked()) {
                peer.round_state.held_until = None;
            }
            return;
        }

        let must_flood_rest = self.must_flood_rest(&link);
        let needs_answer = self.apply_sync(cx, &link, None, Some(details));
        if needs_answer {
            return self.sync(cx, server);
        }
        // The link may have been reset while the answer was in flight.
        let is_current = |peer: &Peer| peer.epochs() == (link.peer_epoch, link.epoch);
        if !self.peers.get(&server).is_some_and(is_current) {
            return;
        }

        let has_offer = offer.is_some();
        let has_more = offer.as_ref().is_some_and(|offer| offer.changes.has_more);
        if let Some(offer) = offer {
            self.apply_offer(server, offer);
        }
        let Some(peer) = self.peers.get_mut(&server) else { return };
        peer.round_state.answered = peer.round_state.answered.max(round);
        if round >= self.rounds.last_for_all {
            peer.round_state.end_wait();
        }

        // A receipt would have to list every server that a selective round did not ask. It also
        // cannot tell a single server that it may have missed publications, or from which version its
        // next batch must continue.
        let needs_sync =
            round > self.rounds.last_for_all || self.audiences.may_have_missed(server) || has_more;
        if has_offer && needs_sync {
            self.sync(cx, server);
        } else if has_offer {
            self.rounds.pending_receipt = Some(cx.now());
        }

        // The others that the flood has asked get the rest too, because one flood serves them all.
        if must_flood_rest {
            let peers = self.peers.iter_mut();
            let asked =
                peers.filter(|(it, peer)| **it == server || peer.round_state.is_asked_again());
            asked.for_each(|(_, peer)| peer.on_round_lost());
        }
    }

    /// Whether an answer shows that a large round was lost, and one more flood would complete the
    /// interests. A backlog that has grown longer since the repeat gets syncs.
    fn must_flood_rest(&self, link: &Link) -> bool {
        let Some(peer) = self.peers.get(&link.from) else { return false };
        peer.round_state.is_asked_again()
            && peer.shows_loss(link.known)
            && self.subscriptions.interests.fits_batch(link.known.unwrap_or(0))
    }

    /// Applies a server's offered interests. If they are complete and their digest does not match,
    /// marks the link as corrupt.
    fn apply_offer(&mut self, server: ProcessId, offer: Offer) {
        let Offer { changes, digest, address } = offer;
        let all = Some(changes.last).filter(|_| !changes.has_more);
        self.apply_changes(server, changes);
        self.on_address(server, address);
        if let Some(peer) =
            self.peers.get_mut(&server).filter(|it| all.is_some() && it.known == all)
        {
            peer.is_corrupt |= digest != self.audiences.digest(server);
        }
    }

    fn aggregate(&mut self, cx: &mut ActorContext<'_>, arrival: Arrival) {
        if let Some(report) = self.aggregation.add(cx.now(), cx.rtt(), cx.me().node, arrival) {
            self.forward_report(cx, report);
        }
    }

    /// Sends answers to this server's parent in the aggregation tree. Without one, relays them to
    /// the sender of their round.
    pub(super) fn forward_report(&self, cx: &mut ActorContext<'_>, report: Report) {
        let me = cx.me().node;
        let smaller = self.discovery.direct_peers().take_while(|node| *node < me);
        let mut servers = smaller.flat_map(|node| self.peers.range(links::processes_of(node)));
        let parent = servers.find(|(_, peer)| peer.is_linked() && !peer.is_silent);
        // The round's sender may have died meanwhile, and a relay would then flood the cluster.
        let can_relay = !report.answers.is_empty() && self.peers.contains_key(&report.to);
        if let Some(to) = parent.map(|(it, _)| *it).or_else(|| can_relay.then_some(report.to)) {
            cx.relay(&to.into(), ServerMessage::Report(report).write());
        }
    }

    /// Handles a broadcast goodbye. It applies only to the listed links, unless the server has
    /// never published and so nothing can be lost.
    pub(super) fn on_goodbye_to_all(
        &mut self,
        cx: &mut ActorContext<'_>,
        from: ProcessId,
        has_published: bool,
        links: &[LinkDigest],
    ) {
        // The group may have reported the server's end before its goodbye arrived.
        let departed = self.departed.range((from, 0)..=(from, u64::MAX));
        let mut own: Vec<_> = departed.map(|((_, epoch), it)| (*epoch, it.peer_epoch)).collect();
        own.extend(self.peers.get(&from).map(Peer::epochs));
        let is_named =
            |(own, other): &(u64, u64)| links.contains(&LinkDigest::of(cx.me(), (*other, *own)));
        own.retain(|numbers| !has_published || is_named(numbers));
        if let Some((peer_epoch, epoch)) = own.pop() {
            let link = Link { from, epoch, peer_epoch, known: None, has_published };
            self.on_goodbye(cx, &link, Vec::new());
        }
    }
}

#[cfg(test)]
mod tests {
    use alloc::format;

    use super::*;
    use crate::interface::{ProcessAct, Signal};
    use crate::processes::Effect;
    use crate::processes::behaviour::Caller;
    use crate::processes::testing::{Bench, process};
    use crate::services::topics::messages::FIRST_EPOCH;
    use crate::services::topics::{TopicName, TopicReply};
    use crate::types::{Instance, Serial};

    const PEERS: [ProcessId; 4] = [process(2, 1), process(3, 1), process(4, 1), process(5, 1)];
    /// How many of the topics below fit into a repeat.
    const FIRST: u64 = 5;

    /// A server whose peers are up to date, and not directly connected.
    struct Scene {
        server: TopicServer,
        bench: Bench,
    }

    impl Scene {
        fn new() -> Self {
            let mut server = TopicServer::default();
            for id in PEERS {
                let mut peer = Peer::new(server.epochs.current());
                peer.on_peer_epoch(FIRST_EPOCH + 1);
                peer.confirmed = Some(0);
                server.peers.insert(id, peer);
            }
            Self { server, bench: Bench::new() }
        }

        fn subscribe(&mut self, count: usize) {
            let interests = &mut self.server.subscriptions.interests;
            for _ in 0..count {
                let name = TopicName::new(&format!("{:100}", interests.version)).unwrap();
                interests.add(name, Serial(7));
            }
            self.bench.step(|cx| self.server.sync_all(cx));
        }

        fn time_out(&mut self) {
            self.server.peers.values_mut().for_each(|peer| peer.round_state.end_wait());
            self.bench.step(|cx| self.server.sync_all(cx));
        }

        /// The link of the first peer, if it has the interests up to `known`.
        fn link(&self, known: u64) -> Link {
            let from = PEERS[0];
            let (peer_epoch, epoch) = self.server.peers[&from].epochs();
            Link { from, epoch, peer_epoch, known: Some(known), has_published: false }
        }

        /// The first peer answers a round.
        fn answer(&mut self, round: u64, known: u64) {
            let link = self.link(known);
            let answers = [Answer { link, digest: 0, offer: None }].into();
            let report = Report { to: Bench::ME, round, answers };
            self.bench.step(|cx| self.server.on_report(cx, link.from.node, 0, report));
        }

        /// Takes what was sent: how it spreads, or `None` for a sync, and its last version.
        fn sent(&mut self) -> Vec<(Option<Dissemination>, u64)> {
            let describe = |effect| match effect {
                Effect::Broadcast(it) => match ServerMessage::read(&it.payload)? {
                    ServerMessage::Round(round) => {
                        Some((Some(Dissemination::of(&it.key)), round.changes?.last))
                    }
                    _ => None,
                },
                Effect::Send(it) => match ServerMessage::read(&it.payload)? {
                    ServerMessage::SyncWith(_, batch, _) => Some((None, batch?.last)),
                    _ => None,
                },
                _ => None,
            };
            self.bench.effects.drain(..).filter_map(describe).collect()
        }
    }

    const TREE: Option<Dissemination> = Some(Dissemination::Unannounced);
    const FLOOD: Option<Dissemination> = Some(Dissemination::Thorough);

    #[test]
    fn a_peer_that_becomes_a_neighbor_gets_a_sync_without_waiting_for_its_round() {
        let mut scene = Scene::new();
        scene.subscribe(50);
        assert_eq!(scene.sent(), [(TREE, 50)]);

        let Scene { server, bench } = &mut scene;
        let instance = Instance { node: PEERS[0].node, incarnation: PEERS[0].birth };
        bench.step(|cx| server.discovery.on_node_up(cx, instance));
        let Some(Effect::Act(ProcessAct::Call { number, .. })) = bench.effects.pop() else {
            panic!("the node is not asked for its server");
        };
        let result = Ok(Caller::write(&TopicReply::Server(PEERS[0])).unwrap());
        server.discovery.on_answer(&Signal::Answer { number, result });
        bench.step(|cx| server.sync_all(cx));
        assert_eq!(scene.sent(), [(None, FIRST)]);
    }

    #[test]
    fn a_large_sync_by_relay_begins_with_a_few_changes_and_answers_with_the_rest() {
        let mut scene = Scene::new();
        scene.server.peers.retain(|server, _| *server == PEERS[0]);
        scene.subscribe(50);
        assert_eq!(scene.sent(), [(None, FIRST)]);

        let link = scene.link(FIRST);
        scene.bench.step(|cx| scene.server.on_sync(cx, &link, None, None));
        assert_eq!(scene.sent(), [(None, 50)]);
    }

    #[test]
    fn a_node_that_is_still_dialing_a_full_mesh_sends_no_round() {
        let mut scene = Scene::new();
        scene.server.is_joining = true;
        scene.subscribe(1);
        assert_eq!(scene.sent(), []);

        scene.server.is_joining = false;
        scene.subscribe(1);
        assert_eq!(scene.sent(), [(TREE, 2)]);
    }

    #[test]
    fn an_unrequested_answer_ends_the_wait_for_a_new_peer_to_send_first() {
        let mut scene = Scene::new();
        let mut peer = Peer::new(scene.server.epochs.current());
        peer.round_state.held_until = Some(Instant::FAR_FUTURE);
        scene.server.peers.insert(PEERS[0], peer);
        scene.subscribe(1);
        assert!(scene.server.peers[&PEERS[0]].is_held());

        scene.answer(1, 1);
        assert!(!scene.server.peers[&PEERS[0]].is_held());
    }

    #[test]
    fn the_flood_after_a_small_round_has_the_whole_batch_and_a_late_answer_does_not_repeat_it() {
        let mut scene = Scene::new();
        scene.subscribe(1);
        scene.subscribe(49);
        scene.time_out();
        assert_eq!(scene.sent(), [(TREE, 1), (FLOOD, 50)]);

        scene.answer(1, 1);
        assert_eq!(scene.sent(), [(None, 1 + FIRST)]);
    }

    #[test]
    fn a_large_round_is_flooded_only_if_an_answer_shows_its_loss() {
        for (known, next) in [(50, None), (FIRST, Some((FLOOD, 50)))] {
            let mut scene = Scene::new();
            scene.subscribe(50);
            scene.sent();
            scene.time_out();
            assert_eq!(scene.sent(), [(FLOOD, FIRST)]);

            scene.answer(2, known);
            assert_eq!(scene.sent(), next.as_slice(), "{known} are known");
        }
    }

    #[test]
    fn a_backlog_of_several_batches_is_repeated_by_syncs() {
        let mut scene = Scene::new();
        scene.subscribe(400);
        scene.sent();
        scene.time_out();
        assert_eq!(scene.sent(), [(None, FIRST); PEERS.len()]);
    }
}
