//! The server of a node for topics.
//!
//! One rule tells of the losses that no number shows: when another server learns of a topic that
//! has a subscriber already, and its node has published anything, the subscriber gets a gap. That
//! covers a node that was out of touch, and one that a subscription did not wait for. A server that
//! is gone without a goodbye leaves a gap in every topic, and so does the return of its node
//! ([`Absent`]).

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;

use bytes::Bytes;

use super::absent::{Absence, Absent, Loss};
use super::audiences::Audiences;
use super::directory::{Directory, Found};
use super::news::{Batch, CourierNews, Link, Run, ServerNews, Stamp};
use super::peer::Peer;
use super::restarts::Restarts;
use super::subscriptions::Subscriptions;
use super::{
    Draft, MAX_TOPICS, MAX_WAITING, MAX_WAITING_BYTES, Publication, TOPIC_SERVER, TopicCall,
    TopicCounts, TopicName, TopicRefusal, TopicReply,
};
use crate::interface::{Lane, NodeFilter, Signal};
use crate::processes::ActorContext;
use crate::processes::behaviour::{
    CallResult, Caller, GenServer, Info, Init, Never, Next, Protocol, ServerRef,
};
use crate::processes::overview::{Losses, Overview, Topics};
use crate::types::{
    ChannelId, Duration, ExitReason, Incarnation, Instance, Instant, Member, NodeId, ProcessId,
    ProcessName, Serial,
};

/// How long publications wait for the interests of connected nodes: after the start of the server,
/// and after its node was alone.
const CATCH_UP: Duration = Duration::from_secs(3);
/// The time between two looks at the feeds. The last publications of a server that is gone have as
/// long to arrive.
const TICK: Duration = Duration::from_secs(1);
/// The time between two looks at unanswered messages, and between two steps of a sweep.
const REPEAT: Duration = Duration::from_millis(25);
/// A server with more unconfirmed feeds to one node says no goodbye to it.
const MAX_TALLIES: usize = 1 << 14;

/// Keeps the topics of the cluster for the processes of one node. See the [module](super).
#[derive(Debug, Default)]
pub struct TopicServer {
    audiences: Audiences,
    subscriptions: Subscriptions,
    directory: Directory,
    peers: BTreeMap<ProcessId, Peer>,
    /// The last number that this server gave to a link.
    links: u64,
    /// The servers that are gone, by the number of their link.
    departed: BTreeMap<u64, Departed>,
    absent: Absent,
    restarts: Restarts,
    /// The end of the time in which publications wait for connected nodes. `None` until the server
    /// knows those that were connected at its start.
    catch_up: Option<Instant>,
    is_ready: bool,
    awaiting_ready: Vec<Caller<TopicReply>>,
    queue: Queue,
    losses: Losses,
    tick: Option<u64>,
    repeat: Option<u64>,
}

/// A server that is gone, and whose subscribers on this node were not told yet.
#[derive(Debug)]
struct Departed {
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

/// The publications that wait in the server.
#[derive(Debug, Default)]
struct Queue {
    by_topic: BTreeMap<TopicName, VecDeque<(Publication, Caller<TopicReply>)>>,
    count: usize,
    bytes: usize,
}

impl TopicServer {
    /// Returns the topic server of a node.
    #[must_use]
    pub fn on(node: NodeId) -> ServerRef<Self> {
        ServerRef::named(node, ProcessName::new(TOPIC_SERVER).expect("the constant name is valid"))
    }

    /// The sizes of what the server keeps.
    #[must_use]
    pub fn counts(&self) -> TopicCounts {
        TopicCounts {
            topics: self.audiences.len(),
            local_topics: self.subscriptions.topics(),
            subscribers: self.subscriptions.count,
            nodes: self.peers.len(),
        }
    }

    /// Begins a publication that passes no mailbox on this node; for a driver that keeps its server
    /// behind a lock. Stamps a copy of the written draft for each courier, and returns their lane.
    /// Returns `None` if the driver must first call [`TopicCall::AwaitReady`].
    ///
    /// The driver sends the copies ([`Draft::send`]), relayed where necessary. Then it calls
    /// [`TopicServer::end_publication`], also if it gave up, and only then begins the next
    /// publication of this topic. Subscribers are told of a copy that it did not send.
    #[inline]
    pub fn begin_publication(
        &mut self,
        topic: &TopicName,
        channel: ChannelId,
        draft: &mut Draft,
    ) -> Option<Lane> {
        self.is_ready.then(|| self.audiences.begin(topic, channel, &mut draft.copies))
    }

    /// Ends what [`TopicServer::begin_publication`] began.
    #[inline]
    pub fn end_publication(&mut self, topic: &TopicName) {
        self.audiences.end(topic);
    }

    /// Returns the reply, unless it comes later.
    pub(super) fn serve(
        &mut self,
        cx: &mut ActorContext<'_>,
        call: TopicCall,
        caller: Caller<TopicReply>,
    ) -> Result<Option<TopicReply>, TopicRefusal> {
        let me = cx.me();
        match call {
            TopicCall::Identify => return Ok(Some(TopicReply::Server(me))),
            TopicCall::Counts => return Ok(Some(TopicReply::Counts(self.counts()))),
            TopicCall::Subscribe(_, process, _) | TopicCall::Unsubscribe(_, process)
                if (process.node, process.birth) != (me.node, me.birth) =>
            {
                return Err(TopicRefusal::NotHere(process));
            }
            TopicCall::Unsubscribe(topic, process) => {
                self.subscriptions.unsubscribe(cx, &mut self.audiences, &topic, process.serial);
                self.sync_all(cx);
                return Ok(Some(TopicReply::Done));
            }
            TopicCall::Publish(publication)
                if !self.queue.by_topic.contains_key(&publication.topic)
                    && self.can_publish(me.node, &publication.topic) =>
            {
                self.audiences.publish(cx, &publication);
                return Ok(Some(TopicReply::Done));
            }
            _ if self.waiting() >= MAX_WAITING => return Err(TopicRefusal::Busy),
            TopicCall::Subscribe(topic, process, when_full) => {
                let request = (topic, process, when_full);
                self.subscriptions.subscribe(cx, &mut self.audiences, request, caller)?;
                self.sync_all(cx);
            }
            TopicCall::Publish(publication) => {
                if self.queue.bytes + publication.event.len() > MAX_WAITING_BYTES {
                    return Err(TopicRefusal::Busy);
                }
                self.queue.count += 1;
                self.queue.bytes += publication.event.len();
                let queue = self.queue.by_topic.entry(publication.topic.clone()).or_default();
                queue.push_back((publication, caller));
            }
            TopicCall::AwaitReady => self.awaiting_ready.push(caller),
        }
        Ok(None)
    }

    /// The number of requests without an answer.
    fn waiting(&self) -> usize {
        self.subscriptions.waiting + self.queue.count + self.awaiting_ready.len()
    }

    fn can_publish(&self, me: NodeId, topic: &TopicName) -> bool {
        let is_near = |node| node == me || self.directory.is_connected(node);
        self.is_ready && self.audiences.has_room(topic, is_near)
    }

    /// Sends the publications of a topic that wait, as far as there is room.
    fn publish_queued(&mut self, cx: &mut ActorContext<'_>, topic: &TopicName) {
        let Some(mut queue) = self.queue.by_topic.remove(topic) else { return };
        while self.can_publish(cx.me().node, topic)
            && let Some((publication, caller)) = queue.pop_front()
        {
            self.queue.count -= 1;
            self.queue.bytes -= publication.event.len();
            self.audiences.publish(cx, &publication);
            caller.reply(cx, &TopicReply::Done);
        }
        if !queue.is_empty() {
            self.queue.by_topic.insert(topic.clone(), queue);
        }
    }

    fn publish_all_queued(&mut self, cx: &mut ActorContext<'_>) {
        for topic in self.queue.by_topic.keys().cloned().collect::<Vec<_>>() {
            self.publish_queued(cx, &topic);
        }
    }

    /// Begins a link to a server, unless there is one or the server has said goodbye.
    fn meet(&mut self, cx: &mut ActorContext<'_>, server: ProcessId) {
        if !self.peers.contains_key(&server) && !self.absent.has_stopped(server) {
            self.links += 1;
            self.peers.insert(server, Peer::new(self.links));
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

    fn on_members(&mut self, cx: &mut ActorContext<'_>, members: &[Member]) {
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
            self.directory.doubt(Self::on(server.node));
            let (server, (number, peer_number), due) = (*server, peer.numbers, now + TICK);
            let (confirmed, tallies) = (peer.confirmed.unwrap_or(0), None);
            let gaps = (0, self.subscriptions.interests.version);
            let departed = Departed { server, peer_number, due, confirmed, gaps, tallies };
            self.departed.insert(number, departed);
            false
        });
    }

    /// Tells the subscribers what they may have missed of the servers that are gone.
    fn settle_departed(&mut self, cx: &mut ActorContext<'_>) {
        self.departed.retain(|_, Departed { server, due, gaps, tallies, .. }| {
            if cx.now() < *due {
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

    fn sync_all(&mut self, cx: &mut ActorContext<'_>) {
        let interests = &self.subscriptions.interests;
        for (server, peer) in &mut self.peers {
            if peer.is_overdue(cx.now()) {
                // The server may have ended while its node goes on.
                self.directory.doubt(ServerRef::new(*server));
            }
            if peer.is_due(cx.now(), interests) {
                let batch = peer.next_batch(cx.now(), interests);
                let link = peer.link(cx.me(), self.audiences.has_published());
                cx.relay(&(*server).into(), ServerNews::Sync(link, batch).write());
            }
        }
    }

    fn on_sync(&mut self, cx: &mut ActorContext<'_>, link: &Link, batch: Option<Batch>) {
        let (server, version) = (link.from, self.subscriptions.interests.version);
        // Neither the group nor a session would tell of the end of any other server.
        if self.directory.is_connected(server.node) {
            self.meet(cx, server);
        }
        let Some(peer) = self.peers.get_mut(&server) else { return };
        self.directory.on_heard(server);
        let heard = peer.on_sync(link, batch, version);
        if heard.is_anew {
            self.audiences.forget(server);
        }
        for (topic, courier) in heard.batch.into_iter().flat_map(|batch| batch.changes) {
            self.audiences.set(server, topic, courier);
        }
        if let Some(learned) = heard.learned.filter(|_| link.has_published) {
            self.subscriptions.tell(cx, learned, &CourierNews::Gap);
        }
        let interests = &self.subscriptions.interests;
        let is_due = peer.is_due(cx.now(), interests);
        if is_due || heard.needs_answer {
            let batch = is_due.then(|| peer.next_batch(cx.now(), interests)).flatten();
            let link = peer.link(cx.me(), self.audiences.has_published());
            cx.relay(&server.into(), ServerNews::Sync(link, batch).write());
        }
    }

    fn on_goodbye(
        &mut self,
        cx: &mut ActorContext<'_>,
        link: &Link,
        tallies: Vec<(Serial, Stamp)>,
    ) {
        self.part(cx.now(), |server, _| server == link.from);
        if let Some(departed) = self.departed.get_mut(&link.peer_number)
            && (departed.server, departed.peer_number) == (link.from, link.number)
        {
            departed.gaps.0 = if link.has_published { departed.confirmed } else { u64::MAX };
            departed.tallies = Some(tallies);
            let ProcessId { node, birth, .. } = link.from;
            let run = self.directory.run_of(node).unwrap_or(birth);
            let has_gap = self.absent.add(node, Absence::Stopped(link.from, run));
            self.subscriptions.tell_gap_if(cx, has_gap);
            // A relayed goodbye may come after the next run of its node.
            self.on_back(cx, node, peer_on(&self.peers, node));
        }
    }

    fn on_message(&mut self, cx: &mut ActorContext<'_>, from: NodeId, payload: &[u8]) {
        let is_local = from == cx.me().node;
        match ServerNews::read(payload) {
            Some(ServerNews::Sync(link, batch)) if link.from.node == from && !is_local => {
                self.on_sync(cx, &link, batch);
            }
            Some(ServerNews::Goodbye(link, tallies)) if link.from.node == from => {
                self.on_goodbye(cx, &link, tallies);
            }
            Some(ServerNews::AskPreviousRun) => self.restarts.on_question(cx, from),
            Some(ServerNews::PreviousRun(run)) => {
                self.subscriptions.tell_gap_if(cx, self.restarts.on_previous(from, Some(run)));
            }
            Some(ServerNews::Confirmed(topic, stamp)) => {
                self.audiences.on_confirmed(&topic, stamp);
                self.publish_queued(cx, &topic);
            }
            Some(ServerNews::Added(topic, courier)) if is_local => {
                self.subscriptions.on_added(cx, &topic, courier);
            }
            Some(ServerNews::Lost { topic, missed, gaps }) if is_local => {
                self.losses.note(cx.now(), topic.as_str(), missed, gaps);
            }
            None if is_local => {
                if let Some(found) = self.directory.on_message(payload) {
                    self.on_found(cx, found);
                }
            }
            _ => {}
        }
    }

    fn on_found(&mut self, cx: &mut ActorContext<'_>, found: Found) {
        match found {
            Found::OnNode(node, present) => {
                self.part(cx.now(), |server, _| server.node == node && Some(server) != present);
                present.into_iter().for_each(|server| self.meet(cx, server));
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

    fn on_signal(&mut self, cx: &mut ActorContext<'_>, signal: &Signal) {
        let now = cx.now();
        match signal {
            Signal::Timer { number, .. } if self.tick.take_if(|it| it == number).is_some() => {
                self.on_tick(cx);
            }
            Signal::Timer { number, .. } if self.repeat.take_if(|it| it == number).is_some() => {
                self.sync_all(cx);
                self.directory.ask(cx);
                self.audiences.sweep(cx);
                let has_gap = self.restarts.ask(cx, &self.directory);
                self.subscriptions.tell_gap_if(cx, has_gap);
            }
            Signal::Down { number, .. } => {
                self.directory.on_down(*number);
                self.subscriptions.on_down(cx, &mut self.audiences, *number);
                self.sync_all(cx);
            }
            Signal::Answer { .. } => {
                self.subscriptions.tell_gap_if(cx, self.restarts.on_answer(signal));
                if let Some(found) = self.directory.on_answer(cx, signal) {
                    self.on_found(cx, found);
                }
            }
            Signal::Members { version, members, .. } => {
                // The first one comes behind the signals about the nodes that were connected at the start.
                self.catch_up.get_or_insert(now + CATCH_UP);
                self.on_members(cx, members);
                cx.await_members(Some(*version));
            }
            Signal::NodeUp { instance, .. } => {
                if self.directory.is_alone() {
                    self.catch_up = self.catch_up.map(|_| now + CATCH_UP);
                }
                self.directory.on_node_up(cx, *instance);
            }
            Signal::NodeDown { instance, .. } => self.on_node_down(cx, *instance),
            _ => {}
        }
    }

    fn on_node_down(&mut self, cx: &mut ActorContext<'_>, instance: Instance) {
        let Instance { node, incarnation } = instance;
        if peer_on(&self.peers, node).is_none() {
            let has_gap = self.absent.add(node, Absence::WithoutTopics(incarnation));
            self.subscriptions.tell_gap_if(cx, has_gap);
        }
        self.directory.on_node_down(node);
        self.part(cx.now(), |it, directory| it.node == node && !directory.is_listed(it));
        let peers = self.peers.iter_mut().filter(|(it, _)| it.node == node);
        peers.for_each(|(_, peer)| peer.is_silent = true);
        self.publish_all_queued(cx);
    }

    fn on_tick(&mut self, cx: &mut ActorContext<'_>) {
        self.directory.join(cx);
        self.audiences.on_tick(cx);
        self.settle_departed(cx);
        self.publish_all_queued(cx);
        let interests = &mut self.subscriptions.interests;
        // A server that lags this far begins anew, so that the ends do not pile up.
        let excess = interests.excess_end(MAX_TOPICS);
        for peer in self.peers.values_mut().filter(|peer| peer.confirmed < excess) {
            self.links += 1;
            *peer = Peer::new(self.links);
        }
        // A server that does not know this link yet has got no batch.
        let linked = self.peers.values().filter(|peer| peer.numbers.1 > 0);
        let known = linked.map(|peer| peer.confirmed.unwrap_or(0)).min();
        interests.forget_ends(known.unwrap_or(u64::MAX));
        self.sync_all(cx);
    }

    /// Answers the requests whose wait is over, and sets the timers.
    fn finish(&mut self, cx: &mut ActorContext<'_>) {
        let Some(catch_up) = self.catch_up else { return };
        let directory = &self.directory;
        if self.subscriptions.has_unconfirmed() && directory.is_complete() {
            let awaited = self.peers.iter();
            let awaited =
                awaited.filter(|(it, peer)| directory.is_connected(it.node) || !peer.is_silent);
            let confirmed = awaited.map(|(_, peer)| peer.confirmed.unwrap_or(0)).min();
            self.subscriptions.on_confirmed(cx, confirmed.unwrap_or(u64::MAX));
        }
        let mut peers = self.peers.iter();
        let is_ready = cx.now() >= catch_up
            || (directory.is_complete()
                && peers.all(|(it, peer)| peer.is_known || !directory.is_connected(it.node)));
        if !core::mem::replace(&mut self.is_ready, is_ready) && is_ready {
            self.publish_all_queued(cx);
        }
        if is_ready {
            self.awaiting_ready.drain(..).for_each(|caller| caller.reply(cx, &TopicReply::Done));
        }
        self.set_timers(cx);
    }

    fn set_timers(&mut self, cx: &mut ActorContext<'_>) {
        if self.repeat.is_none()
            && (!self.is_ready
                || !self.directory.is_complete()
                || self.audiences.is_sweeping()
                || self.restarts.has_questions()
                || self.peers.values().any(Peer::is_awaited))
        {
            self.repeat = Some(cx.send_after(REPEAT, cx.me(), Bytes::new()));
        }
        // The driver publishes without waking the server, so each topic needs the tick.
        let is_idle = self.audiences.len() == 0
            && self.departed.is_empty()
            && self.queue.count == 0
            && self.subscriptions.interests.excess_end(0).is_none()
            && self.directory.has_joined();
        if self.tick.is_none() && !is_idle {
            self.tick = Some(cx.send_after(TICK, cx.me(), Bytes::new()));
        }
    }
}

impl Protocol for TopicServer {
    type Call = TopicCall;
    type Reply = TopicReply;
    type Cast = Never;
}

impl GenServer for TopicServer {
    type Continue = ();

    fn init(&mut self, cx: &mut ActorContext<'_>) -> Init<Self> {
        self.audiences.run = Run::of(cx.me());
        cx.monitor_nodes(NodeFilter { tag: None, present: true });
        cx.await_members(None);
        self.directory.join(cx);
        Init::Run(Next::Wait)
    }

    fn handle_call(
        &mut self,
        call: TopicCall,
        caller: Caller<TopicReply>,
        cx: &mut ActorContext<'_>,
    ) -> CallResult<Self> {
        let reply = self.serve(cx, call, caller);
        self.finish(cx);
        let reply = reply.unwrap_or_else(|error| Some(TopicReply::Refused(error)));
        reply.map_or_else(CallResult::later, CallResult::reply)
    }

    fn handle_cast(&mut self, cast: Never, _: &mut ActorContext<'_>) -> Next<Self> {
        match cast {}
    }

    fn handle_info(&mut self, info: Info, cx: &mut ActorContext<'_>) -> Next<Self> {
        match info {
            Info::Message { from, payload, .. } => self.on_message(cx, from, &payload),
            Info::Signal(signal) => self.on_signal(cx, &signal),
        }
        self.finish(cx);
        Next::Wait
    }

    fn inspect(&self, now: Instant, overview: &mut Overview) {
        let (published, sizes) = (self.audiences.published, self.subscriptions.sizes());
        let topics =
            Topics::new(self.counts(), published, self.waiting(), sizes, &self.losses, now);
        overview.topics = Some(topics);
    }

    /// Tells the other servers how many publications their couriers must have got.
    fn terminate(&mut self, _: &ExitReason, cx: &mut ActorContext<'_>) {
        self.is_ready = false;
        let mut unconfirmed = self.audiences.unconfirmed();
        for (server, peer) in &self.peers {
            let tallies = unconfirmed.remove(server).unwrap_or_default();
            if tallies.len() <= MAX_TALLIES {
                let link = peer.link(cx.me(), self.audiences.has_published());
                cx.relay(&(*server).into(), ServerNews::Goodbye(link, tallies).write());
            }
        }
        self.subscriptions.end_all(cx, &mut self.audiences);
    }
}

fn peer_on(peers: &BTreeMap<ProcessId, Peer>, node: NodeId) -> Option<ProcessId> {
    let first = ProcessId { node, birth: Incarnation(0), serial: Serial(0) };
    peers.range(first..).next().map(|(server, _)| *server).filter(|server| server.node == node)
}
