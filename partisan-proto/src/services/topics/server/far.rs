//! How a server sends and answers [rounds](crate::processes::topics::rounds).

use alloc::vec::Vec;
use core::mem;

use super::{TopicServer, links};
use crate::interface::{Broadcast, Spread};
use crate::processes::ActorContext;
use crate::services::groups::NEWS_HANDLER;
use crate::services::topics::gathering::Arrival;
use crate::services::topics::interests::Changes;
use crate::services::topics::news::{Details, Link, ServerNews};
use crate::services::topics::peer::Peer;
use crate::services::topics::rounds::{
    Answer, HOLD, LinkDigest, Offer, ROUND_MIN, Receipt, Report, Round,
};
use crate::services::topics::search::Search;
use crate::types::{HandlerId, Instant, NodeId, ProcessId};

/// A round names the servers that it asks if they are at most one in this many. Each of those costs two
/// relayed messages, and a round for all costs an answer from each server and a receipt.
const FEW_PART: usize = 4;

pub(super) fn handler() -> HandlerId {
    HandlerId::of_library(NEWS_HANDLER)
}

pub(super) fn broadcast(cx: &mut ActorContext<'_>, news: &ServerNews, spread: Spread) {
    let key = match news {
        ServerNews::Round(_) => spread.fleeting_key(),
        _ => spread.key(),
    };
    cx.broadcast(Broadcast { handler: handler(), key, payload: news.write() });
}

impl TopicServer {
    /// Ends the wait for servers to speak first: if their time is over, if a subscription needs them, or
    /// if they are so many that this server is the new one.
    pub(super) fn release_held(&mut self, now: Instant) {
        let strangers = self.peers.values().filter(|peer| peer.confirmed.is_none()).count();
        let is_new = self.rounds.has_newcomers && 2 * strangers >= self.peers.len();
        let is_needed = self.subscriptions.has_unconfirmed();
        self.rounds.has_newcomers = false;
        for peer in self.peers.values_mut() {
            let goes_first = is_needed || (is_new && peer.confirmed.is_none());
            peer.attendance.held_until.take_if(|until| goes_first || *until <= now);
        }
    }

    /// Tells these servers what they lack: by a round if they are many, else one by one.
    pub(super) fn sync_far(&mut self, cx: &mut ActorContext<'_>, mut due: Vec<(u64, ProcessId)>) {
        due.sort_unstable();
        // The few that lag most would make the round long for all.
        let after = due.get(ROUND_MIN - 1).map(|(confirmed, _)| *confirmed);
        let (alone, asked) =
            due.split_at(due.partition_point(|it| after.is_none_or(|at| it.0 < at)));
        for (_, server) in alone {
            let opening = self.directory.opening_since(server.node);
            let is_new = self.peers.get(server).is_some_and(|peer| peer.confirmed.is_none());
            if !is_new || opening.is_none_or(|since| cx.now().since(since) >= HOLD) {
                self.sync(cx, *server);
            }
        }
        let Some(after) = after else { return };
        let mut is_repeat = true;
        for (_, server) in asked {
            let Some(peer) = self.peers.get_mut(server) else { continue };
            is_repeat &= peer.attendance.attempts() > 0;
            peer.attendance.on_asked(cx.now());
        }
        let is_for_few = is_repeat || FEW_PART * asked.len() <= self.peers.len();
        let only = asked.iter().filter(|_| is_for_few).map(|(_, server)| server.node).collect();
        self.send_round(cx, Some(self.subscriptions.interests.changes(after)), only);
        if !is_for_few {
            self.rounds.last_for_all = self.rounds.last;
        }
    }

    /// Sends the search, if it is due.
    pub(super) fn send_search(&mut self, cx: &mut ActorContext<'_>) {
        if !self.search.is_due() || self.directory.is_alone() {
            return;
        }
        for (server, peer) in &mut self.peers {
            if peer.suits_round() && !self.directory.is_near(server.node) {
                peer.attendance.on_asked(cx.now());
            }
        }
        self.search = Search::Sent { round: self.rounds.last + 1, at: cx.now() };
        self.send_round(cx, Some(self.subscriptions.interests.changes(0)), Vec::new());
        self.rounds.last_for_all = self.rounds.last;
    }

    /// Confirms the offers that no later round has confirmed.
    pub(super) fn send_receipt(&mut self, cx: &mut ActorContext<'_>) {
        if self.rounds.is_receipt_due(cx.now()) {
            self.send_round(cx, None, Vec::new());
        }
    }

    pub(super) fn send_round(
        &mut self,
        cx: &mut ActorContext<'_>,
        changes: Option<Changes>,
        only: Vec<NodeId>,
    ) {
        let round = self.rounds.last_for_all;
        let receipt = self.rounds.owed.take().map(|(_, has_published)| {
            self.link_numbers.advance();
            let lacking = self
                .peers
                .iter()
                .filter(|(_, peer)| peer.may_read_rounds() && peer.attendance.answered < round);
            Receipt { round, except: lacking.map(|(it, _)| it.node).collect(), has_published }
        });
        self.rounds.last += 1;
        // All links cost four times as much as the tree, and lead to the nodes that it has missed.
        let is_second = |peer: &Peer| peer.attendance.is_asked() && peer.attendance.attempts() > 1;
        let has_missed = self.peers.values().filter(|peer| is_second(peer)).count() >= ROUND_MIN;
        let is_thorough = has_missed || self.search.is_round(self.rounds.last);
        let spread = if is_thorough { Spread::Thorough } else { Spread::Unannounced };
        let place =
            self.dialing.place.clone().filter(|_| changes.as_ref().is_some_and(|it| it.follow(0)));
        let (from, number, link) = (cx.me(), self.rounds.last, self.link_numbers.present());
        broadcast(
            cx,
            &ServerNews::Round(Round { from, number, link, receipt, changes, place, only }),
            spread,
        );
    }

    pub(super) fn on_round(&mut self, cx: &mut ActorContext<'_>, round: Round) {
        let (Round { from, number, link, receipt, changes, place, only }, me) = (round, cx.me());
        if from.node != me.node && changes.is_some() && !self.peers.contains_key(&from) {
            self.on_stranger(cx, from);
        }
        let peer = self.peers.get_mut(&from).filter(|peer| peer.attendance.heard.0 < number);
        let Some(peer) = peer else { return };
        let is_meant = only.is_empty() || only.contains(&me.node);
        let changes = changes.filter(|it| is_meant && it.follow(peer.known.unwrap_or(0)));
        if changes.is_some() && !peer.is_linked() {
            // The other server may have taken a number from a round too.
            peer.renew(self.link_numbers.present());
            peer.begin(link);
            self.audiences.forget(from);
        }
        peer.attendance.heard = (number, cx.now());
        if let Some(Receipt { round, except, has_published }) = receipt
            && let Some((first, last)) = peer.attendance.offered
            && peer.confirmed.is_none()
            && first <= round
            && !except.contains(&me.node)
        {
            let (peer_number, number) = peer.numbers;
            let link = Link { from, number, peer_number, known: Some(last), has_published };
            self.take_sync(cx, &link, None, None);
            self.sync_all(cx);
        }
        let Some(changes) = changes else { return };
        self.take_changes(from, changes);
        self.on_place(from, place);
        let mut answers = Vec::from_iter(self.answer(cx, from, number));
        let is_first = answers.iter().any(|it| it.offer.is_some());
        if !only.is_empty() || (is_first && self.search.is_young(cx.now())) {
            let report = Report { to: from, round: number, answers: mem::take(&mut answers) };
            cx.relay(&from.into(), ServerNews::Report(report).write());
        }
        let bytes = answers.iter().flat_map(|it| &it.offer).map(|it| it.changes.bytes()).sum();
        let report = Report { to: from, round: number, answers };
        if only.is_empty() {
            self.gather(cx, Arrival { from: me.node, report, bytes, may_begin: true });
        }
    }

    fn answer(&mut self, cx: &ActorContext<'_>, to: ProcessId, round: u64) -> Option<Answer> {
        let peer = self.peers.get_mut(&to)?;
        let offer = peer.confirmed.is_none().then(|| {
            let changes = self.subscriptions.interests.changes(0);
            if peer.attendance.offered.is_none() {
                peer.attendance.offered = Some((round, changes.last));
                let can_wait = !self.subscriptions.has_unconfirmed();
                peer.attendance.held_until = can_wait.then(|| cx.now() + HOLD);
            }
            Offer {
                changes,
                digest: self.audiences.digest(cx.me()),
                place: self.dialing.place.clone(),
            }
        });
        let link = peer.link(cx.me(), self.audiences.has_published());
        Some(Answer { link, digest: self.audiences.digest(to), offer })
    }

    /// Takes those changes of a server's interests that this one lacks.
    fn take_changes(&mut self, server: ProcessId, changes: Changes) {
        if let Some(peer) = self.peers.get_mut(&server)
            && let Some((batch, choices)) = changes.after(peer.known.unwrap_or(0))
        {
            peer.on_batch(&batch);
            self.audiences.take(server, batch, choices);
        }
    }

    pub(super) fn on_report(
        &mut self,
        cx: &mut ActorContext<'_>,
        (from, bytes): (NodeId, usize),
        report: Report,
    ) {
        if report.to == cx.me() {
            report.answers.into_iter().for_each(|it| self.on_answer(cx, report.round, it));
            return self.sync_all(cx);
        }
        if self.directory.is_connected(from) {
            self.gathering.add_child(from);
        }
        let heard = self.peers.get(&report.to).map(|peer| peer.attendance.heard);
        let may_begin = heard.is_some_and(|(round, _)| round < report.round);
        if may_begin || heard.is_none_or(|(_, at)| cx.now().since(at) < HOLD) {
            self.gather(cx, Arrival { from, report, bytes, may_begin });
        }
    }

    fn on_answer(&mut self, cx: &mut ActorContext<'_>, round: u64, answer: Answer) {
        let Answer { link, digest, offer } = answer;
        let (server, details) = (link.from, Details { choices: Vec::new(), digest });
        let is_found = self.search.is_round(round) && server.node != cx.me().node;
        if is_found && !self.peers.contains_key(&server) {
            self.on_stranger(cx, server);
        }
        let is_expected =
            |peer: &Peer| peer.attendance.expects_answer(round) || (is_found && !peer.is_linked());
        if !self.peers.get(&server).is_some_and(is_expected) || round > self.rounds.last {
            return;
        }
        if self.take_sync(cx, &link, None, Some(details)) {
            return self.sync(cx, server);
        }
        let is_present = |peer: &Peer| peer.numbers == (link.peer_number, link.number);
        if !self.peers.get(&server).is_some_and(is_present) {
            return;
        }
        let has_offer = offer.is_some();
        if let Some(offer) = offer {
            self.take_offer(server, offer);
        }
        let Some(peer) = self.peers.get_mut(&server) else { return };
        peer.attendance.answered = peer.attendance.answered.max(round);
        if round >= self.rounds.last_for_all {
            peer.attendance.end_question();
        }
        if has_offer && round > self.rounds.last_for_all {
            // A receipt would have to name all servers that this round did not ask.
            self.sync(cx, server);
        } else if has_offer {
            self.rounds.owed = Some((cx.now(), self.audiences.has_published()));
        }
    }

    fn take_offer(&mut self, server: ProcessId, offer: Offer) {
        let Offer { changes, digest, place } = offer;
        let all = Some(changes.last).filter(|_| !changes.has_more);
        self.take_changes(server, changes);
        self.on_place(server, place);
        if let Some(peer) =
            self.peers.get_mut(&server).filter(|it| all.is_some() && it.known == all)
        {
            peer.is_damaged |= digest != self.audiences.digest(server);
        }
    }

    fn gather(&mut self, cx: &mut ActorContext<'_>, arrival: Arrival) {
        if let Some(report) = self.gathering.add(cx.now(), cx.me().node, arrival) {
            self.pass_on(cx, report);
        }
    }

    /// Sends answers to the parent, or else to the sender of their round.
    pub(super) fn pass_on(&self, cx: &mut ActorContext<'_>, report: Report) {
        let me = cx.me().node;
        let smaller = self.directory.near().take_while(|node| *node < me);
        let mut servers = smaller.flat_map(|node| self.peers.range(links::on(node)));
        let parent = servers.find(|(_, peer)| peer.has_details() && !peer.is_silent);
        // A relay for a server that is gone would cross every link.
        let has_way = !report.answers.is_empty() && self.peers.contains_key(&report.to);
        if let Some(to) = parent.map(|(it, _)| *it).or_else(|| has_way.then_some(report.to)) {
            cx.relay(&to.into(), ServerNews::Report(report).write());
        }
    }

    /// A server has said goodbye on all these links. One that has never published says it on any link.
    pub(super) fn on_farewell(
        &mut self,
        cx: &mut ActorContext<'_>,
        (from, has_published): (ProcessId, bool),
        links: &[LinkDigest],
    ) {
        let departed = self.departed.range((from, 0)..=(from, u64::MAX));
        let mut own: Vec<_> = departed.map(|((_, number), it)| (*number, it.peer_number)).collect();
        own.extend(self.peers.get(&from).map(|peer| peer.numbers));
        let is_named =
            |(own, other): &(u64, u64)| links.contains(&LinkDigest::of(cx.me(), (*other, *own)));
        own.retain(|numbers| !has_published || is_named(numbers));
        if let Some((peer_number, number)) = own.pop() {
            let link = Link { from, number, peer_number, known: None, has_published };
            self.on_goodbye(cx, &link, Vec::new());
        }
    }
}
