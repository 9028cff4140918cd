//! How a server meets the other servers, tells them its interests, and gives them up.
//!
//! One rule tells of the losses that no number shows: when another server learns of a topic that
//! has a subscriber already, and its node has published anything, the subscriber gets a gap. That
//! covers a node that was out of touch, and one that a subscription did not wait for. A server that
//! is gone without a goodbye leaves a gap in every topic, and so does the return of its node
//! ([`Absent`](super::Absent)).

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::ops::RangeInclusive;

use super::{TICK, TopicServer, far};
use crate::interface::Spread;
use crate::processes::ActorContext;
use crate::processes::behaviour::ServerRef;
use crate::services::topics::absent::{Absence, Loss};
use crate::services::topics::dialing::{Dial, Place};
use crate::services::topics::directory::{Directory, Found};
use crate::services::topics::news::{Batch, CourierNews, Details, Link, Run, ServerNews, Stamp};
use crate::services::topics::peer::Peer;
use crate::services::topics::rounds::{LinkDigest, ROUND_MIN};
use crate::types::{Incarnation, Instance, Instant, Member, NodeId, ProcessId, Serial};

/// A server with more unconfirmed feeds to one node says no goodbye to it.
const MAX_TALLIES: usize = 1 << 14;
/// The most servers of one node that are kept. A node has one, but the next may be known before the
/// end of the last, and on a node before 0.1.3 any process can pose as one.
const MAX_SERVERS_OF_NODE: usize = 4;
/// The most servers that are kept, apart from those of connected nodes. As many may be gone without
/// their subscribers being told yet.
const MAX_SERVERS: usize = 1 << 14;

/// A server that is gone, and whose subscribers on this node were not told yet.
#[derive(Debug)]
pub(super) struct Departed {
    pub(super) peer_number: u64,
    due: Instant,
    /// The change of this server's interests up to which it knew them.
    confirmed: u64,
    /// The topics that were added after the first of these changes, up to the second, get a gap.
    gaps: (u64, u64),
    /// The tallies of its goodbye, if it has said one.
    tallies: Option<Vec<(Serial, Stamp)>>,
}

impl TopicServer {
    /// Begins a link to a server, unless there is one, the server has said goodbye, or there are too many.
    fn meet(&mut self, cx: &mut ActorContext<'_>, server: ProcessId) {
        let has_room = self.peers.range(on(server.node)).count() < MAX_SERVERS_OF_NODE
            && (self.peers.len() < MAX_SERVERS || self.directory.is_connected(server.node));
        if has_room && !self.peers.contains_key(&server) && !self.absent.has_stopped(server) {
            if self.departed.len() >= MAX_SERVERS {
                self.settle_departed(cx, cx.now() + TICK);
            }
            let mut peer = Peer::new(self.link_numbers.present());
            if !self.directory.is_connected(server.node) {
                peer.attendance.held_until = Some(self.rounds.on_met(cx.now(), server));
            }
            self.peers.insert(server, peer);
            self.on_back(cx, server.node, Some(server));
        }
    }

    fn on_back(&mut self, cx: &mut ActorContext<'_>, node: NodeId, server: Option<ProcessId>) {
        let started_in = server.map(|it| it.birth);
        let Some(run) = self.directory.run_of(node).or(started_in) else { return };
        let has_gap = match self.absent.on_back(node, run, server) {
            Loss::UnlessItFollows(last) => self.restarts.doubt(cx.now(), node, last),
            loss => loss == Loss::Gap,
        };
        self.subscriptions.tell_gap_if(cx, has_gap);
    }

    pub(super) fn on_members(&mut self, cx: &mut ActorContext<'_>, members: &[Member]) {
        let members = members.iter().map(|it| (it.spec.id(), it.incarnation)).collect();
        let is_in_touch = |node| {
            node == cx.me().node
                || self.directory.is_connected(node)
                || peer_on(&self.peers, node).is_some()
        };
        self.subscriptions.tell_gap_if(cx, self.absent.on_members(&members, is_in_touch));
    }

    /// Gives up the servers that are gone.
    fn part(&mut self, now: Instant, is_gone: impl Fn(ProcessId, &Directory) -> bool) {
        self.peers.retain(|server, peer| {
            if !is_gone(*server, &self.directory) {
                return true;
            }
            self.audiences.forget(*server);
            self.link_numbers.advance();
            self.rounds.on_given_up(*server);
            self.directory.remove_visitor(*server);
            self.directory.doubt(now, Self::on(server.node));
            let (server, (number, peer_number), due) = (*server, peer.numbers, now + TICK);
            let (confirmed, tallies) = (peer.confirmed.unwrap_or(0), None);
            let gaps = (0, self.subscriptions.interests.version);
            let departed = Departed { peer_number, due, confirmed, gaps, tallies };
            self.departed.insert((server, number), departed);
            false
        });
    }

    /// Gives up the visitors that the group has not listed.
    pub(super) fn part_visitors(&mut self, now: Instant) {
        let gone = self.directory.end_visits(now);
        if !gone.is_empty() {
            self.part(now, |server, _| gone.contains(&server));
        }
    }

    /// Tells the subscribers what they may have missed of the servers that are due by this time.
    pub(super) fn settle_departed(&mut self, cx: &mut ActorContext<'_>, until: Instant) {
        self.departed.retain(|(server, _), Departed { due, gaps, tallies, .. }| {
            if until < *due {
                return true;
            }
            if tallies.is_none() && peer_on(&self.peers, server.node).is_none() {
                self.subscriptions.tell_gap_if(cx, self.absent.add(server.node, Absence::Lost));
            }
            let (couriers, tallies) = (self.subscriptions.couriers(), tallies.iter().flatten());
            for (serial, stamp) in tallies.filter(|(serial, _)| couriers.contains(serial)) {
                let courier = ProcessId { serial: *serial, ..cx.me() };
                cx.send(&courier.into(), CourierNews::Tally(*stamp).write());
            }
            self.subscriptions.tell(cx, *gaps, &CourierNews::Gap);
            self.subscriptions.tell_all(cx, &CourierNews::Gone(Run::of(*server)));
            false
        });
    }

    /// Sends the messages that are due on all links.
    pub(super) fn sync_all(&mut self, cx: &mut ActorContext<'_>) {
        let (now, interests) = (cx.now(), &self.subscriptions.interests);
        let (mut alone, mut far, mut is_delayed) = (Vec::new(), Vec::new(), false);
        for (server, peer) in self.peers.iter_mut().filter(|(_, peer)| !peer.is_held()) {
            if peer.is_overdue(now) {
                // The server may have ended while its node goes on.
                self.directory.doubt(now, ServerRef::new(*server));
            }
            peer.progress.ask_if_due(now);
            if peer.progress.is_asked() {
                self.dialing.try_again(cx, *server, &mut peer.progress.dial);
            }
            peer.note_lack(now, interests);
            peer.attendance.end_question_if_due(now);
            is_delayed |= peer.attendance.delays_next();
            if peer.is_due(now, interests) {
                match peer.suits_round() && !self.directory.is_near(server.node) {
                    true => far.push((peer.confirmed.unwrap_or(0), *server)),
                    false => alone.push(*server),
                }
            }
        }
        alone.into_iter().for_each(|server| self.sync(cx, server));
        if !is_delayed && !self.search.is_due() {
            self.sync_far(cx, far);
        }
    }

    /// Sends the state of a link, with a batch if one is due.
    pub(super) fn sync(&mut self, cx: &mut ActorContext<'_>, server: ProcessId) {
        let Some(peer) = self.peers.get_mut(&server) else { return };
        let interests = &self.subscriptions.interests;
        let is_due = peer.is_due(cx.now(), interests);
        let (batch, choices) =
            is_due.then(|| peer.next_batch(cx.now(), interests)).flatten().unzip();
        let link = peer.link(cx.me(), self.audiences.has_published());
        let news = if peer.has_details() {
            let (choices, digest) = (choices.unwrap_or_default(), self.audiences.digest(server));
            let details = Details { choices, digest };
            match (batch, self.dialing.place.clone()) {
                (Some(batch), Some(place)) if batch.after == 0 => {
                    ServerNews::SyncAt(link, batch, details, place)
                }
                (batch, _) => ServerNews::SyncWith(link, batch, details),
            }
        } else {
            ServerNews::Sync(link, batch)
        };
        cx.relay(&server.into(), news.write());
    }

    pub(super) fn on_sync(
        &mut self,
        cx: &mut ActorContext<'_>,
        link: &Link,
        batch: Option<Batch>,
        details: Option<Details>,
    ) {
        let needs_answer = self.take_sync(cx, link, batch, details);
        let is_due = |peer: &Peer| peer.is_due(cx.now(), &self.subscriptions.interests);
        if needs_answer || self.peers.get(&link.from).is_some_and(is_due) {
            self.sync(cx, link.from);
        }
    }

    /// Takes the state of a link. Returns whether the other server needs an answer.
    pub(super) fn take_sync(
        &mut self,
        cx: &mut ActorContext<'_>,
        link: &Link,
        batch: Option<Batch>,
        details: Option<Details>,
    ) -> bool {
        let (server, version) = (link.from, self.subscriptions.interests.version);
        if !self.peers.contains_key(&server) {
            self.on_stranger(cx, server);
        }
        let Some(peer) = self.peers.get_mut(&server) else { return false };
        self.directory.on_heard(server);
        let later = peer.numbers.0 + 1..=self.link_numbers.present();
        if link.number >= peer.numbers.1 && later.contains(&link.peer_number) {
            // The other server has begun the link with the number in a round.
            peer.renew(link.peer_number);
        }
        let heard = peer.on_sync(cx.now(), (link, batch), version);
        if heard.is_anew {
            self.audiences.forget(server);
        }
        peer.is_damaged |= (link.peer_number, link.number) == peer.numbers
            && link.known == Some(version)
            && details.as_ref().is_some_and(|it| it.digest != self.audiences.digest(cx.me()));
        if let Some(batch) = heard.batch {
            self.audiences.take(server, batch, details.unwrap_or_default().choices);
        }
        if let Some(learned) = heard.learned.filter(|_| link.has_published) {
            self.subscriptions.tell(cx, learned, &CourierNews::Gap);
        }
        heard.needs_answer
    }

    pub(super) fn on_place(&mut self, server: ProcessId, place: Option<Place>) {
        if let Some(peer) = self.peers.get_mut(&server) {
            self.dialing.on_place(server, &mut peer.progress.dial, place);
        }
    }

    /// A session with a node has failed, so publications are relayed to it while its server answers.
    pub(super) fn on_session_lost(&mut self, now: Instant, node: NodeId) {
        for (server, peer) in
            self.peers.range_mut(on(node)).filter(|(_, it)| it.progress.can_dial())
        {
            peer.progress.dial = Dial::Failed(now);
            if self.audiences.digest(*server) != 0 {
                peer.progress.on_cut(now);
                peer.on_other_way();
            }
        }
    }

    /// A server without a link has sent a message.
    pub(super) fn on_stranger(&mut self, cx: &mut ActorContext<'_>, server: ProcessId) {
        let node = server.node;
        if peer_on(&self.peers, node).is_some() || self.absent.has_stopped(server) {
            self.directory.identify(cx, node);
        }
        if self.directory.is_connected(node) || self.directory.is_listed(server) {
            self.meet(cx, server);
        } else if !self.rounds.has_given_up(server) && peer_on(&self.peers, node).is_none() {
            self.meet(cx, server);
            // Neither the group nor a session would tell of its end.
            if self.peers.contains_key(&server) {
                self.directory.add_visitor(cx.now(), server);
            }
        }
    }

    /// Tells the other servers how many publications their couriers must have got.
    pub(super) fn say_goodbye(&self, cx: &mut ActorContext<'_>) {
        let (from, has_published) = (cx.me(), self.audiences.has_published());
        let mut unconfirmed = self.audiences.unconfirmed();
        unconfirmed.retain(|_, tallies| !tallies.is_empty());
        let (mut far, mut alone): (Vec<_>, Vec<_>) = self.peers.iter().partition(|(it, peer)| {
            peer.has_details()
                && !self.directory.is_connected(it.node)
                && !unconfirmed.contains_key(*it)
        });
        let has_visited = self.search.is_young(cx.now()) && !self.search.is_due();
        if far.len() < ROUND_MIN && !has_visited {
            alone.append(&mut far);
        } else {
            let links = far.iter().map(|(it, peer)| LinkDigest::of(**it, peer.numbers)).collect();
            far::broadcast(cx, &ServerNews::Farewell { from, has_published, links }, Spread::Usual);
        }
        for (server, peer) in alone {
            let tallies = unconfirmed.remove(server).unwrap_or_default();
            if tallies.len() <= MAX_TALLIES {
                let goodbye = ServerNews::Goodbye(peer.link(from, has_published), tallies);
                cx.relay(&(*server).into(), goodbye.write());
            }
        }
    }

    pub(super) fn on_goodbye(
        &mut self,
        cx: &mut ActorContext<'_>,
        link: &Link,
        mut tallies: Vec<(Serial, Stamp)>,
    ) {
        tallies.truncate(MAX_TALLIES);
        tallies.shrink_to_fit();
        self.directory.on_goodbye(link.from.node);
        self.part(cx.now(), |server, _| server == link.from);
        if let Some(departed) = self.departed.get_mut(&(link.from, link.peer_number))
            && departed.peer_number == link.number
        {
            departed.gaps.0 = if link.has_published { departed.confirmed } else { u64::MAX };
            departed.gaps.1 = self.subscriptions.interests.version;
            departed.tallies = Some(tallies);
            // Its last messages may have come after its end in the group. It never knew the links that
            // those have begun.
            self.departed
                .retain(|(server, number), _| *server != link.from || *number <= link.peer_number);
            let ProcessId { node, birth, .. } = link.from;
            let run = self.directory.run_of(node).unwrap_or(birth);
            let has_gap = self.absent.add(node, Absence::Stopped(link.from, run));
            self.subscriptions.tell_gap_if(cx, has_gap);
            // A relayed goodbye may come after the next run of its node.
            self.on_back(cx, node, peer_on(&self.peers, node));
        }
    }

    pub(super) fn on_found(&mut self, cx: &mut ActorContext<'_>, found: Found) {
        match found {
            Found::OnNode(node, present) => {
                self.part(cx.now(), |server, _| server.node == node && Some(server) != present);
                if let Some(server) = present {
                    if self.absent.has_stopped(server) {
                        // It has answered after its goodbye, so that was not its own.
                        self.on_back(cx, node, present);
                    }
                    self.meet(cx, server);
                    // The answer shows whether the two servers still agree.
                    self.peers.entry(server).and_modify(|peer| peer.progress.ask(cx.now()));
                }
                self.on_back(cx, node, None);
            }
            Found::Listed(joined, left) => {
                self.part(cx.now(), |server, _| left.contains(&server));
                for server in joined {
                    if server.node != cx.me().node && !self.peers.contains_key(&server) {
                        self.directory.identify(cx, server.node);
                        self.meet(cx, server);
                    }
                }
            }
        }
        self.sync_all(cx);
    }

    pub(super) fn on_node_up(&mut self, cx: &mut ActorContext<'_>, instance: Instance) {
        self.directory.on_node_up(cx, instance);
        self.peers.range_mut(on(instance.node)).for_each(|(_, peer)| peer.on_other_way());
    }

    pub(super) fn on_node_down(&mut self, cx: &mut ActorContext<'_>, instance: Instance) {
        let Instance { node, incarnation } = instance;
        if peer_on(&self.peers, node).is_none() {
            let has_gap = self.absent.add(node, Absence::WithoutTopics(incarnation));
            self.subscriptions.tell_gap_if(cx, has_gap);
        }
        self.directory.on_node_down(node);
        self.gathering.remove_child(node);
        self.part(cx.now(), |it, directory| it.node == node && !directory.is_listed(it));
        for (server, peer) in self.peers.range_mut(on(node)) {
            if self.audiences.digest(*server) != 0 {
                peer.progress.on_cut(cx.now());
                peer.on_other_way();
            }
        }
        self.publish_all_queued(cx);
        self.sync_all(cx);
    }
}

/// All processes of a node.
pub(super) const fn on(node: NodeId) -> RangeInclusive<ProcessId> {
    let first = ProcessId { node, birth: Incarnation(0), serial: Serial(0) };
    first..=ProcessId { node, birth: Incarnation(u64::MAX), serial: Serial(u64::MAX) }
}

fn peer_on(peers: &BTreeMap<ProcessId, Peer>, node: NodeId) -> Option<ProcessId> {
    peers.range(on(node)).next().map(|(server, _)| *server)
}
