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

use super::{TICK, TopicServer};
use crate::processes::ActorContext;
use crate::processes::behaviour::ServerRef;
use crate::processes::topics::absent::{Absence, Loss};
use crate::processes::topics::audiences::Audiences;
use crate::processes::topics::directory::{Directory, Found};
use crate::processes::topics::interests::Interests;
use crate::processes::topics::news::{
    Batch, CourierNews, Details, FIRST_LINK, Link, Run, ServerNews, Stamp,
};
use crate::processes::topics::peer::Peer;
use crate::types::{Incarnation, Instance, Instant, Member, NodeId, ProcessId, Serial};

/// A server with more unconfirmed feeds to one node says no goodbye to it.
pub(super) const MAX_TALLIES: usize = 1 << 14;
/// The most servers of one node that are kept. A node has one, but the next may be known before the
/// end of the last, and on a node before 0.1.3 any process can pose as one.
const MAX_SERVERS_OF_NODE: usize = 4;
/// The most servers that are kept, apart from those of connected nodes. As many may be gone without
/// their subscribers being told yet.
const MAX_SERVERS: usize = 1 << 14;

/// A server that is gone, and whose subscribers on this node were not told yet.
#[derive(Debug)]
pub(super) struct Departed {
    server: ProcessId,
    peer_number: u64,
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
            self.peers.insert(server, Peer::new(next_number(&mut self.links)));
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
            self.directory.doubt(now, Self::on(server.node));
            let (server, (number, peer_number), due) = (*server, peer.numbers, now + TICK);
            let (confirmed, tallies) = (peer.confirmed.unwrap_or(0), None);
            let gaps = (0, self.subscriptions.interests.version);
            let departed = Departed { server, peer_number, due, confirmed, gaps, tallies };
            self.departed.insert(number, departed);
            false
        });
    }

    /// Tells the subscribers what they may have missed of the servers that are due by this time.
    pub(super) fn settle_departed(&mut self, cx: &mut ActorContext<'_>, until: Instant) {
        self.departed.retain(|_, Departed { server, due, gaps, tallies, .. }| {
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

    pub(super) fn sync_all(&mut self, cx: &mut ActorContext<'_>) {
        let (now, interests) = (cx.now(), &self.subscriptions.interests);
        for (server, peer) in &mut self.peers {
            if peer.is_overdue(now) {
                // The server may have ended while its node goes on.
                self.directory.doubt(now, ServerRef::new(*server));
            }
            peer.progress.ask_if_due(now);
            peer.note_lack(now, interests);
            if peer.is_due(now, interests) {
                sync(cx, (*server, peer), (interests, &self.audiences));
            }
        }
    }

    pub(super) fn on_sync(
        &mut self,
        cx: &mut ActorContext<'_>,
        link: &Link,
        batch: Option<Batch>,
        details: Option<Details>,
    ) {
        let (server, version) = (link.from, self.subscriptions.interests.version);
        if !self.peers.contains_key(&server) {
            self.on_stranger(cx, server);
        }
        let Some(peer) = self.peers.get_mut(&server) else { return };
        self.directory.on_heard(server);
        let heard = peer.on_sync(cx.now(), (link, batch), version);
        if heard.is_anew {
            self.audiences.forget(server);
        }
        peer.is_damaged |= (link.peer_number, link.number) == peer.numbers
            && link.known == Some(version)
            && details.as_ref().is_some_and(|it| it.digest != self.audiences.digest(cx.me()));
        if let Some(batch) = heard.batch {
            for (topic, courier) in batch.changes {
                self.audiences.set(server, topic, courier);
            }
            for (topic, when_full) in details.into_iter().flat_map(|it| it.choices) {
                self.audiences.choose(server, &topic, when_full);
            }
        }
        if let Some(learned) = heard.learned.filter(|_| link.has_published) {
            self.subscriptions.tell(cx, learned, &CourierNews::Gap);
        }
        let interests = &self.subscriptions.interests;
        if heard.needs_answer || peer.is_due(cx.now(), interests) {
            sync(cx, (server, peer), (interests, &self.audiences));
        }
    }

    /// A server without a link has sent a message.
    fn on_stranger(&mut self, cx: &mut ActorContext<'_>, server: ProcessId) {
        let node = server.node;
        if peer_on(&self.peers, node).is_some() || self.absent.has_stopped(server) {
            self.directory.identify(cx, node);
        }
        // Neither the group nor a session would tell of the end of any other server.
        if self.directory.is_connected(node) || self.directory.is_listed(server) {
            self.meet(cx, server);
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
        if let Some(departed) = self.departed.get_mut(&link.peer_number)
            && (departed.server, departed.peer_number) == (link.from, link.number)
        {
            departed.gaps.0 = if link.has_published { departed.confirmed } else { u64::MAX };
            departed.gaps.1 = self.subscriptions.interests.version;
            departed.tallies = Some(tallies);
            // Its last messages may have come after its end in the group. It never knew the links that
            // those have begun.
            self.departed
                .retain(|number, it| it.server != link.from || *number <= link.peer_number);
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
        // The answer shows whether the two servers still agree.
        for (_, peer) in self.peers.range_mut(on(instance.node)) {
            peer.progress.ask(cx.now());
            peer.on_other_way();
        }
    }

    pub(super) fn on_node_down(&mut self, cx: &mut ActorContext<'_>, instance: Instance) {
        let Instance { node, incarnation } = instance;
        if peer_on(&self.peers, node).is_none() {
            let has_gap = self.absent.add(node, Absence::WithoutTopics(incarnation));
            self.subscriptions.tell_gap_if(cx, has_gap);
        }
        self.directory.on_node_down(node);
        self.part(cx.now(), |it, directory| it.node == node && !directory.is_listed(it));
        for (server, peer) in self.peers.range_mut(on(node)) {
            peer.is_silent = true;
            if self.audiences.digest(*server) != 0 {
                peer.progress.on_cut(cx.now());
                peer.on_other_way();
            }
        }
        self.publish_all_queued(cx);
        self.sync_all(cx);
    }
}

/// Sends the state of a link, with a batch if one is due.
fn sync(
    cx: &mut ActorContext<'_>,
    (server, peer): (ProcessId, &mut Peer),
    (interests, audiences): (&Interests, &Audiences),
) {
    let is_due = peer.is_due(cx.now(), interests);
    let batch = is_due.then(|| peer.next_batch(cx.now(), interests)).flatten();
    let link = peer.link(cx.me(), audiences.has_published());
    let news = if peer.has_details() {
        let choices = batch.as_ref().map(|batch| interests.choices(batch)).unwrap_or_default();
        ServerNews::SyncWith(link, batch, Details { choices, digest: audiences.digest(server) })
    } else {
        ServerNews::Sync(link, batch)
    };
    cx.relay(&server.into(), news.write());
}

/// Counts a new link, and returns its number.
pub(super) const fn next_number(links: &mut u64) -> u64 {
    *links += 1;
    FIRST_LINK + *links
}

/// All processes of a node.
pub(super) const fn on(node: NodeId) -> RangeInclusive<ProcessId> {
    let first = ProcessId { node, birth: Incarnation(0), serial: Serial(0) };
    first..=ProcessId { node, birth: Incarnation(u64::MAX), serial: Serial(u64::MAX) }
}

fn peer_on(peers: &BTreeMap<ProcessId, Peer>, node: NodeId) -> Option<ProcessId> {
    peers.range(on(node)).next().map(|(server, _)| *server)
}
