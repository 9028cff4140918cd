//! The topic server: its state, the dispatch of its inputs, and its two timers.
//!
//! A server's *interests* are the versioned log of its subscribed topics. It *syncs* them over a
//! *link* to each other server, or with a broadcast *round*. A *sweep* tells the receivers of idle
//! topics how many publications they should have got. A *gap* tells subscribers of a possible loss.

mod broadcasting;
mod buffering;
mod links;
mod publishing;
mod queue;
mod readiness;

use alloc::vec::Vec;

use bytes::Bytes;

use self::links::Departed;
use self::queue::Queue;
use super::absent::Absent;
use super::aggregation::Aggregation;
use super::audiences::Audiences;
use super::buffers::RelayBuffers;
use super::dialing::{Dial, Dialing};
use super::discovery::Discovery;
use super::distant::DistantNodes;
use super::messages::{Epochs, Run, ServerMessage};
use super::peer::Peer;
use super::restarts::Restarts;
use super::rounds::Rounds;
use super::search::Search;
use super::subscriptions::Subscriptions;
use super::{
    MAX_TOPICS, MAX_WAITING, TOPIC_SERVER, TopicCall, TopicCounts, TopicName, TopicRefusal,
    TopicReply,
};
use crate::interface::{NodeFilter, ReachNews, Signal};
use crate::processes::ActorContext;
use crate::processes::behaviour::{
    CallResult, Caller, GenServer, Info, Init, Never, Next, Protocol, ServerRef,
};
use crate::processes::overview::{Losses, Overview, Topics};
use crate::services::groups::directory::Service;
use crate::services::receiver_poll::ReceiverPoll;
use crate::types::ordered::OrderedMap;
use crate::types::rtt::Rtt;
use crate::types::{
    CloseReason, Duration, ExitReason, Instant, NodeId, ProcessId, ProcessName, ReplyTo,
};

/// The interval of the slow timer, which starts sweeps and cleans up. It is also how long the last
/// publications of a departed server have to arrive.
pub(super) const TICK: Duration = Duration::from_secs(1);
/// The interval of the fast timer, which drives retransmissions and the steps of a sweep.
const FAST_TICK: Duration = Duration::from_millis(25);
/// How many pending requests each topic may have even beyond [`MAX_WAITING`], so that a blocked
/// topic cannot starve the others.
const TOPIC_RESERVE: usize = 1 << 6;

/// Keeps the topics of the cluster for the processes of one node. See the [module](super).
#[derive(Debug, Default)]
#[doc(alias("pubsub", "broker"))]
pub struct TopicServer {
    audiences: Audiences,
    subscriptions: Subscriptions,
    discovery: Discovery,
    distant: DistantNodes,
    peers: OrderedMap<ProcessId, Peer>,
    epochs: Epochs,
    rounds: Rounds,
    search: Search,
    aggregation: Aggregation,
    dialing: Dialing,
    /// The departed servers whose losses are not reported yet, by server and local epoch.
    departed: OrderedMap<(ProcessId, u64), Departed>,
    absent: Absent,
    restarts: Restarts,
    /// When the node first had a peer while this server ran.
    joined_at: Option<Instant>,
    /// Whether the node is in its first join.
    is_joining: bool,
    /// When the server began to wait for the interests of other nodes. `None` until it knows its
    /// initial peers.
    catch_up_since: Option<Instant>,
    /// The round trip at the last input. A driver that publishes has no context to read it from.
    rtt: Rtt,
    /// Whether the server knows enough of the others' interests to publish.
    is_ready: bool,
    /// A driver's publisher can outlast the server, but no watermark would report its later copies.
    has_said_goodbye: bool,
    awaiting_ready: Vec<Caller<TopicReply>>,
    queue: Queue,
    buffers: RelayBuffers,
    losses: Losses,
    /// The number of the slow timer, while it is set.
    tick: Option<u64>,
    /// The number of the fast timer, while it is set.
    fast_tick: Option<u64>,
    fast_tick_due: Instant,
    /// When the last handled fast tick was due. The server has read all that arrived before then.
    read_up_to: Instant,
}

impl TopicServer {
    /// Returns the topic server of a node.
    #[must_use]
    pub fn on(node: NodeId) -> ServerRef<Self> {
        ServerRef::named(node, ProcessName::new(TOPIC_SERVER).expect("the constant name is valid"))
    }

    /// The numbers of topics and subscribers.
    #[must_use]
    pub fn counts(&self) -> TopicCounts {
        TopicCounts {
            topics: self.audiences.len(),
            local_topics: self.subscriptions.topics(),
            subscribers: self.subscriptions.count,
            nodes: self.peers.len(),
        }
    }

    /// Serves a call. Returns `None` if the reply is deferred.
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
            TopicCall::HasSubscribers(topic) => {
                topic.refuse_pattern()?;
                return Ok(Some(TopicReply::HasSubscribers(self.has_subscribers(&topic))));
            }
            TopicCall::Publish(publication) => return self.on_publication(cx, publication, caller),

            // The remaining calls have to wait.
            TopicCall::Subscribe(topic, process, when_full) => {
                topic.check()?;
                self.refuse_if_busy(self.subscriptions.waiting_for(&topic))?;
                let request = (topic, process, when_full);
                self.subscriptions.subscribe(cx, &mut self.audiences, request, caller)?;
                if self.subscriptions.has_unconfirmed() {
                    self.release_held(cx.now());
                }
                self.sync_all(cx);
            }
            TopicCall::AwaitReady => {
                self.refuse_if_busy(self.awaiting_ready.len())?;
                self.awaiting_ready.push(caller);
            }
        }
        Ok(None)
    }

    /// Refuses a request that would wait behind `backlog` others of its topic, if too many wait in all.
    fn refuse_if_busy(&self, backlog: usize) -> Result<(), TopicRefusal> {
        let limit = if backlog < TOPIC_RESERVE { 2 * MAX_WAITING } else { MAX_WAITING };
        if self.waiting() < limit { Ok(()) } else { Err(TopicRefusal::Busy) }
    }

    /// The number of requests without an answer.
    fn waiting(&self) -> usize {
        self.subscriptions.waiting + self.queue.count + self.awaiting_ready.len()
    }

    /// Dispatches a message. It is dropped if it names a sender on another node than `from`, or is
    /// node-local and comes from elsewhere.
    fn on_message(&mut self, cx: &mut ActorContext<'_>, from: NodeId, payload: &[u8]) {
        let is_local = from == cx.me().node;
        match ServerMessage::read(payload) {
            Some(ServerMessage::Sync(link, batch)) if link.from.node == from && !is_local => {
                self.on_sync(cx, &link, batch, None);
            }
            Some(ServerMessage::SyncWith(link, batch, details))
                if link.from.node == from && !is_local =>
            {
                self.on_sync(cx, &link, batch, Some(details));
            }
            Some(ServerMessage::SyncAt(link, batch, details, address))
                if link.from.node == from && !is_local =>
            {
                self.on_sync(cx, &link, Some(batch), Some(details));
                self.on_address(link.from, Some(address));
            }
            Some(ServerMessage::Goodbye(link, watermarks)) if link.from.node == from => {
                self.on_goodbye(cx, &link, watermarks);
            }

            Some(ServerMessage::Round(round)) if round.from.node == from => {
                self.on_round(cx, round)
            }
            Some(ServerMessage::Report(report)) if !is_local => {
                self.on_report(cx, from, payload.len(), report);
            }
            Some(ServerMessage::GoodbyeToAll { from: server, has_published, links })
                if server.node == from =>
            {
                self.on_goodbye_to_all(cx, server, has_published, &links);
            }

            Some(ServerMessage::AskPreviousRun) => self.restarts.on_request(cx, from),
            Some(ServerMessage::PreviousRun(run)) => {
                self.subscriptions.report_gap_if(cx, self.restarts.on_previous(from, Some(run)));
            }
            Some(ServerMessage::Confirmed(topic, stamp)) => {
                self.on_confirmed(cx, from, &topic, stamp)
            }

            Some(ServerMessage::Added(topic, forwarder)) if is_local => {
                self.subscriptions.on_added(cx, &topic, forwarder);
            }
            Some(ServerMessage::Lost { topic, missed, gaps }) if is_local => {
                self.losses.note(cx.now(), topic.as_str(), missed, gaps);
            }
            None if is_local => {
                if let Some(update) = self.discovery.directory.on_message(cx.me(), from, payload) {
                    self.on_directory_update(cx, update);
                }
            }
            _ => {}
        }
    }

    fn on_signal(&mut self, cx: &mut ActorContext<'_>, signal: &Signal) {
        let now = cx.now();
        match signal {
            Signal::Timer { number, .. }
                if self.tick.take_if(|timer| timer == number).is_some() =>
            {
                self.on_tick(cx);
            }
            Signal::Timer { number, .. }
                if self.fast_tick.take_if(|timer| timer == number).is_some() =>
            {
                self.on_fast_tick(cx);
            }
            Signal::Timer { payload, .. } => self.on_report_answered(payload),

            Signal::Down { number, .. } => {
                self.discovery.directory.on_down(*number);
                self.subscriptions.on_down(cx, &mut self.audiences, *number);
                self.sync_all(cx);
            }
            Signal::Answer { .. } => self.on_reply(cx, signal),

            Signal::Members { version, members, .. } => {
                // This signal queues behind the `NodeUp` of each initial peer, so all of those are
                // known now.
                self.catch_up_since.get_or_insert(now);
                self.on_members(cx, members);
                self.dialing.on_members(cx.me(), members);
                cx.await_members(Some(*version));
            }
            Signal::NodeUp { instance, .. } => {
                if (self.is_joining || self.discovery.is_alone()) && self.catch_up_since.is_some() {
                    self.catch_up_since = Some(now);
                }
                self.joined_at.get_or_insert(now);
                self.on_node_up(cx, *instance);
            }
            Signal::NodeDown { instance, reason } => {
                if *reason == CloseReason::NotWanted {
                    self.keep_unlisted(now, instance.node);
                } else {
                    self.on_session_lost(now, instance.node);
                }
                self.on_node_down(cx, *instance, *reason);
            }

            Signal::Reach(ReachNews::Joining(is_joining)) => self.is_joining = *is_joining,
            Signal::Reach(ReachNews::OnDemand) => self.dialing.is_enabled = true,
            Signal::Reach(ReachNews::MaxTopics(limit)) => {
                self.subscriptions.max_in_cluster = Some(*limit)
            }
            Signal::Reach(ReachNews::Distant(node, round_trip)) => {
                self.distant.on_node_up(now, *node, *round_trip);
            }
            Signal::Reach(ReachNews::NoMesh) => self.search = Search::Due,
            Signal::Reach(ReachNews::Lost(node)) => {
                self.on_session_lost(now, *node);
                self.publish_all_queued(cx);
            }
            _ => {}
        }
    }

    /// Offers the answer to a call to each part that makes calls: restart checks, discovery and
    /// dialing.
    fn on_reply(&mut self, cx: &mut ActorContext<'_>, signal: &Signal) {
        self.subscriptions.report_gap_if(cx, self.restarts.on_answer(signal));
        if let Some((node, server)) = self.discovery.on_answer(signal) {
            self.on_identified(cx, node, server);
        }
        if let Some(peer) = self.dialing.on_answer(signal).and_then(|it| self.peers.get_mut(&it)) {
            peer.progress.dial = Dial::Possible;
        }
    }

    /// Sends the protocol messages and retries that are due, and advances the sweep and the queued
    /// publications.
    fn on_fast_tick(&mut self, cx: &mut ActorContext<'_>) {
        self.read_up_to = self.fast_tick_due;
        if self.rounds.has_newcomers {
            self.release_held(cx.now());
        }
        self.send_search(cx);
        self.sync_all(cx);
        self.send_receipt_if_due(cx);
        self.aggregation
            .take_due(cx.now())
            .into_iter()
            .for_each(|report| self.forward_report(cx, report));
        self.discovery.ask(cx);
        self.sweep(cx);
        if self.queue.needs_polling {
            self.publish_all_queued(cx);
        }
        let has_gap = self.restarts.ask(cx, &self.discovery);
        self.subscriptions.report_gap_if(cx, has_gap);
    }

    /// Does the periodic cleanup: starts a sweep, reports the losses of departed servers, resets
    /// corrupt or lagging links, and prunes tombstones.
    fn on_tick(&mut self, cx: &mut ActorContext<'_>) {
        self.discovery.directory.enlist(cx, Service::Topics);
        self.peers.values_mut().for_each(|peer| peer.progress.on_tick(cx.now()));
        if !self.audiences.is_sweeping() {
            self.audiences.begin_sweep();
            self.sweep(cx);
        }
        self.remove_unlisted(cx.now());
        self.report_departed(cx, cx.now());
        self.publish_all_queued(cx);

        let interests = &mut self.subscriptions.interests;
        // Reset the link to a server that lags this far, so that tombstones do not pile up for it.
        let excess = interests.excess_tombstone(MAX_TOPICS);
        let needs_reset = |peer: &Peer| peer.confirmed < excess || peer.is_corrupt;
        for peer in self.peers.values_mut().filter(|peer| needs_reset(peer)) {
            peer.reset(self.epochs.advance());
        }

        // A server without a link has received no batch, so it needs no tombstones.
        let linked =
            self.peers.values().filter(|peer| peer.is_linked() || peer.round_state.is_asked());
        let known = linked.map(|peer| peer.confirmed.unwrap_or(0)).min();
        if interests.prune_tombstones(known.unwrap_or(u64::MAX)) {
            // An unlinked server may still know the removed topics from a round. A new epoch makes
            // it start over.
            self.epochs.advance();
        }

        self.release_held(cx.now());
        self.sync_all(cx);
    }

    /// Runs after each input: answers the requests that are no longer blocked, and sets the timers.
    fn after_input(&mut self, cx: &mut ActorContext<'_>) {
        self.dialing.note_addresses(cx);
        self.rtt = cx.rtt();
        self.poll_buffers(cx);

        let Some(elapsed) = self.catch_up_since.map(|since| cx.now().since(since)) else { return };
        self.update_readiness(cx, elapsed);
        self.set_timers(cx);
    }

    /// Sets each timer only if something depends on it, so that an idle server never wakes.
    fn set_timers(&mut self, cx: &mut ActorContext<'_>) {
        let needs_fast_tick = |peer: &Peer| {
            peer.is_awaited() || peer.round_state.is_asked() || peer.progress.is_relaying(cx.now())
        };
        if self.fast_tick.is_none()
            && (!self.is_ready
                || (self.search.is_awaited(cx.now(), cx.rtt()) && !self.discovery.is_alone())
                || !self.discovery.is_complete()
                || self.audiences.is_sweeping()
                || self.restarts.has_checks()
                || self.queue.needs_polling
                || !self.buffers.is_empty()
                || self.rounds.has_newcomers
                || self.rounds.pending_receipt.is_some()
                || self.aggregation.is_waiting()
                || self.peers.values().any(needs_fast_tick))
        {
            self.fast_tick_due = cx.now() + FAST_TICK;
            self.fast_tick = Some(cx.send_after(FAST_TICK, cx.me(), Bytes::new()));
        }

        // The driver publishes without waking the server, so the tick must run while any topic
        // exists.
        let is_idle = self.audiences.len() == 0
            && self.departed.is_empty()
            && self.queue.count == 0
            && self.subscriptions.interests.excess_tombstone(0).is_none()
            && !self.discovery.has_provisional()
            && self.discovery.directory.is_enlisted();
        let needs_tick = |peer: &Peer| peer.is_corrupt || peer.is_held();
        if self.tick.is_none() && (!is_idle || self.peers.values().any(needs_tick)) {
            self.tick = Some(cx.send_after(TICK, cx.me(), Bytes::new()));
        }
    }
}

impl Protocol for TopicServer {
    type Call = TopicCall;
    type Reply = TopicReply;
    type Cast = Never;

    fn __is_of_library() -> bool {
        true
    }
}

impl GenServer for TopicServer {
    type Continue = ();

    fn init(&mut self, cx: &mut ActorContext<'_>) -> Init<Self> {
        self.audiences.run = Run::of(cx.me());
        cx.monitor_nodes(NodeFilter { tag: None, present: true });
        cx.await_members(None);
        cx.subscribe(broadcasting::handler());
        self.discovery.directory.enlist(cx, Service::Topics);
        Init::Run(Next::Wait)
    }

    fn handle_call(
        &mut self,
        call: TopicCall,
        caller: Caller<TopicReply>,
        cx: &mut ActorContext<'_>,
    ) -> CallResult<Self> {
        let reply = self.serve(cx, call, caller);
        self.after_input(cx);
        let reply = reply.unwrap_or_else(|error| Some(TopicReply::Refused(error)));
        reply.map_or_else(CallResult::later, CallResult::reply)
    }

    fn handle_other_call(&mut self, call: &[u8], from: ReplyTo, cx: &mut ActorContext<'_>) -> bool {
        ReceiverPoll::answer(cx, call, from, |topic, process| {
            TopicName::from_wire(topic)
                .is_ok_and(|topic| self.subscriptions.contains(&topic, process))
        })
    }

    fn handle_cast(&mut self, cast: Never, _: &mut ActorContext<'_>) -> Next<Self> {
        match cast {}
    }

    fn handle_info(&mut self, info: Info, cx: &mut ActorContext<'_>) -> Next<Self> {
        match info {
            Info::Message { from, payload, .. } => self.on_message(cx, from, &payload),
            Info::Signal(signal) => self.on_signal(cx, &signal),
        }
        self.after_input(cx);
        Next::Wait
    }

    fn inspect(&self, now: Instant, overview: &mut Overview) {
        let published = self.audiences.published;
        let sizes = self.subscriptions.sizes();
        let topics =
            Topics::new(self.counts(), published, self.waiting(), sizes, &self.losses, now);
        overview.topics = Some(topics);
    }

    fn terminate(&mut self, _: &ExitReason, cx: &mut ActorContext<'_>) {
        self.is_ready = false;
        self.has_said_goodbye = true;
        self.say_goodbye(cx);
        self.subscriptions.end_all(cx, &mut self.audiences);
    }
}
