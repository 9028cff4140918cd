//! The roll call: finds the nodes whose death nobody has witnessed.
//!
//! Only the neighbors of a node see it die, so its death goes unnoticed if they go with it. After several
//! departures, or the revival of a dead node, the servers therefore find out which nodes still have a witness.
//! For a few seconds, each names itself and its peers as *present*, and passes on the names that it hears, in
//! batches. That costs four bytes per node and link, whereas a challenge costs two broadcasts.
//!
//! A roll call declares nobody dead. An absent node is only [suspected](super::detector), and can refute that.
//!
//! - Each message says how many ticks are left, so calls that overlap merge, and every call ends.
//! - Bulk data can delay both a name and a refutation by any time. So each server probes its partners, and one
//!   late answer voids the call for all. It is repeated while any node is absent. A partner whose session
//!   times out during the call voids nothing, if this server is a hub or has heard from another peer.
//! - Nodes without a group server take no part, so live nodes behind them would be
//!   absent. A server therefore asks such a *silent* peer for its neighbors. Their names spread as *required*, and
//!   the call is void unless they are all present.
//! - A static or custom overlay can be too long for the names to cross it. There, a server names its partners as
//!   required, and only they name themselves as present. So the call is void while names are still on their way.
//! - In a star only the hubs take part, after a session between two of them has ended, or at the first
//!   departure after a revival. Their clients are silent peers. A hub that has just started holds back its
//!   verdicts on the clients that may still be waiting to dial it.
//! - In a full mesh a server asks only one peer, because each node is a witness of all others.

use alloc::vec::Vec;

use super::detector::Input;
use super::exchange::{next_in_turn, rank};
use super::messages::{MemberMessage, is_gossip_name};
use super::records::{Change, MAX_RECORDS};
use super::{GROUP_SERVER, GroupCall, GroupServer};
use crate::interface::Server;
use crate::node::built_in::{BROADCAST_TREE, TreePart};
use crate::processes::ActorContext;
use crate::processes::behaviour::ServerRef;
use crate::types::ordered::{OrderedMap, OrderedSet};
use crate::types::{CloseReason, Duration, Instant, NodeId, ProcessName, read_whole, write_whole};

/// How long a roll call waits for the witnesses' verdicts, and for the overlay to replace lost neighbors.
pub(super) const START_DELAY: Duration = Duration::from_secs(2);
/// The interval between two batches. A name travels at least one hop in each.
pub(super) const TICK: Duration = Duration::from_millis(250);
const TICKS: u8 = 16;
/// Two departures within this time prompt a roll call. It exceeds the time to notice a hang.
const DEPARTURE_WINDOW: Duration = Duration::from_secs(15);
/// One departure prompts a roll call this soon after a revival, while the overlay heals. A hub has no such limit,
/// because it holds no call at the revival itself.
const REVIVAL_WINDOW: Duration = Duration::from_secs(60);
/// How often a node that refutes it is suspected at most. It is absent from every call if it is too many hops away.
const MIN_SUSPICION_INTERVAL: Duration = Duration::from_secs(60);
/// A link is congested if a probe takes longer than this.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// Spreads like a name, and says that some probe is late. The name of that link is then required.
const CONGESTED: ShortId = [0xff; 4];
/// The bit in the first byte of a name that makes it required.
const REQUIRED: u8 = 0x80;
/// The ticks after which a peer that has sent no names is silent.
const ANSWER_TICKS: u8 = 3;
/// How often an incomplete call is repeated, because the overlay may still have been changing.
const MAX_REPEATS: u8 = 2;
/// The maximum number of names in one message.
const MAX_NAMES: usize = 4_096;

/// 31 bits of a node's identifier. After a collision, a dead node is left to the expiry of its heartbeat.
pub(super) type ShortId = [u8; 4];

/// One server's part in roll calls.
#[derive(Debug, Default)]
pub(super) struct RollCall {
    is_hub: bool,
    last_departure: Option<(NodeId, Instant)>,
    /// How often a call may still be repeated. Only a new cause refills this, or servers would take turns forever.
    repeats_left: u8,
    /// When a node last revived. It may have a single path to the others. The next departure clears this.
    revived_at: Option<Instant>,
    is_due: bool,
    call: Option<Call>,
    /// The requests to abandon when the call ends. They stay open if their peer only leaves the overlay.
    unanswered: OrderedSet<u64>,
    /// When each node was reported as absent, until it departs, is present, or its record arrives.
    reported: OrderedMap<NodeId, Instant>,
    /// On a new hub: until when clients may be in backoff, and the nodes that have connected so far.
    awaited_clients: Option<(Instant, OrderedSet<NodeId>)>,
}

#[derive(Debug, Default)]
struct Call {
    ticks_left: u8,
    /// The nodes to which this one had no session when the call began.
    expected: Vec<NodeId>,
    present: OrderedSet<ShortId>,
    /// The same names, in the order of their arrival.
    log: Vec<ShortId>,
    /// How much of the log each partner has been sent.
    sent: OrderedMap<NodeId, usize>,
    probed: OrderedSet<NodeId>,
    /// The unanswered probes by the number of their request, each with its partner and when it was sent.
    probes: OrderedMap<u64, (NodeId, Instant)>,
    /// The peers that were asked early enough to take part, each with the ticks that were left.
    asked: OrderedMap<NodeId, u8>,
    answered: OrderedSet<NodeId>,
    /// The silent peers, by the number of the request for their neighbors.
    requests: OrderedMap<u64, NodeId>,
    /// The partners that have to name themselves.
    self_named: OrderedSet<NodeId>,
}

impl RollCall {
    pub(super) const fn become_hub(&mut self) {
        self.is_hub = true;
    }

    pub(super) fn await_clients(&mut self, until: Instant) {
        self.awaited_clients = Some((until, OrderedSet::new()));
    }

    pub(super) fn on_node_up(&mut self, now: Instant, node: NodeId) {
        self.awaited_clients.take_if(|(until, _)| now >= *until);
        if let Some((_, connected)) = &mut self.awaited_clients {
            connected.insert(node);
        }
    }

    /// Whether a node may be absent only because it has not dialed this hub yet.
    fn may_be_in_backoff(&self, now: Instant, node: NodeId) -> bool {
        let awaited = self.awaited_clients.as_ref();
        awaited.is_some_and(|(until, connected)| now < *until && !connected.contains(&node))
    }

    /// Handles a departure or the arrival of a record, if the change shows one.
    pub(super) fn on_change(&mut self, now: Instant, change: &Change) {
        if !is_gossip_name(&change.place) {
            return;
        }

        let node = change.process.node;
        let was_reported = self.reported.remove(&node).is_some();
        if !change.joined {
            self.on_departure(now, node);
        } else if was_reported {
            // Only its heartbeat was known, so it may not have been challenged.
            self.prompt();
        }
    }

    fn on_departure(&mut self, now: Instant, node: NodeId) {
        if let Some(call) = &mut self.call {
            call.expected.retain(|it| *it != node);
        }
        let previous = self.last_departure.replace((node, now));
        let is_related = |(other, at)| other != node && now.since(at) <= DEPARTURE_WINDOW;
        let is_fragile = |at| self.is_hub || now.since(at) <= REVIVAL_WINDOW;
        if self.revived_at.take().is_some_and(is_fragile)
            || (!self.is_hub && previous.is_some_and(is_related))
        {
            self.prompt();
        }
    }

    /// Notes that this hub has lost its session with another server, whose clients may have no other witness.
    pub(super) const fn on_server_down(&mut self) {
        self.prompt();
    }

    /// Abandons the call of a server that has no peer left, until it has one again.
    pub(super) fn postpone(&mut self) {
        self.call = None;
        self.prompt();
    }

    /// Notes that a higher heartbeat has revived a node that is not connected. It may be from before the node's
    /// death, and have been held up by a partition.
    pub(super) const fn on_revival(&mut self, now: Instant) {
        self.revived_at = Some(now);
        if !self.is_hub {
            self.prompt();
        }
    }

    pub(super) const fn is_due(&self) -> bool {
        self.is_due && self.call.is_none()
    }

    pub(super) const fn is_open(&self) -> bool {
        self.call.is_some()
    }

    /// Begins the call that is due, unless it expects nobody.
    pub(super) fn begin(&mut self, expected: Vec<NodeId>) {
        if self.is_due() {
            self.is_due = false;
            let call = Call { ticks_left: TICKS, expected, ..Call::default() };
            self.call = Some(call).filter(|call| !call.expected.is_empty());
        }
    }

    /// Whether this server has no call, and enough of a partner's is left to hear from everybody.
    pub(super) fn can_join(&self, ticks_left: u8) -> bool {
        self.call.is_none() && (TICKS / 2..TICKS).contains(&ticks_left)
    }

    pub(super) fn join(&mut self, ticks_left: u8, expected: Vec<NodeId>) {
        self.is_due = false;
        self.call = Some(Call { ticks_left, expected, ..Call::default() });
    }

    pub(super) fn on_names(&mut self, from: NodeId, names: Vec<ShortId>) {
        if let Some(call) = &mut self.call {
            call.answered.insert(from);
            // A peer that seemed silent has now named its neighbors itself.
            let reply = Some(reply_of(from)).filter(|it| call.present.contains(&required(*it)));
            call.add(names.into_iter().chain(reply));
        }
    }

    fn has_names_from(&self, node: NodeId) -> bool {
        self.call.as_ref().is_some_and(|call| call.answered.contains(&node))
    }

    /// The partners in a full mesh: the neighbors that have sent names, or else the next in turn.
    fn partners_in_mesh(&self, mut neighbors: Vec<NodeId>, next: Option<NodeId>) -> Vec<NodeId> {
        neighbors.retain(|node| self.has_names_from(*node));
        if neighbors.is_empty() { Vec::from_iter(next) } else { neighbors }
    }

    /// Whether the neighbors of silent peers are worth a request. If the server of a star takes no part, each
    /// client would fetch the list of all others, in vain.
    fn needs_neighbors(&self, can_succeed_alone: bool) -> bool {
        self.call.as_ref().is_some_and(|call| {
            !call.answered.is_empty() || (can_succeed_alone && !call.expected.is_empty())
        })
    }

    /// Notes the end of a session. After a ping timeout, the call no longer depends on a partner that was late.
    pub(super) fn on_node_down(&mut self, me: NodeId, node: NodeId, reason: CloseReason) {
        let Some(call) = &mut self.call else { return };
        call.vouch_for(node);
        let is_unanswered = call.probes.values().any(|(partner, _)| *partner == node);
        call.probes.retain(|_, (partner, _)| *partner != node);
        let has_heard_others = self.is_hub || call.answered.iter().any(|other| *other != node);
        if is_unanswered && has_heard_others && reason == CloseReason::PingTimeout {
            call.add([link_name(me, node), reply_of(node)].into_iter());
        }
    }

    /// Checks the probes before a tick. `ask` probes a new partner, and returns the number of that request.
    pub(super) fn probe(
        &mut self,
        now: Instant,
        me: NodeId,
        partners: &[NodeId],
        mut ask: impl FnMut(NodeId) -> u64,
    ) {
        let Some(call) = &mut self.call else { return };
        let late = call
            .probes
            .values()
            .filter(|(node, at)| partners.contains(node) && now.since(*at) >= PROBE_TIMEOUT);
        let names =
            Vec::from_iter(late.flat_map(|(node, _)| [CONGESTED, required(link_name(me, *node))]));
        call.add(names.into_iter());

        let due = partners.iter().copied().filter(|node| call.probed.insert(*node));
        call.probes.extend(due.map(|node| (ask(node), (node, now))));
        self.unanswered.extend(call.probes.keys().copied());
    }

    /// Checks before a tick that these peers take part. `ask` requests the neighbors of a silent one, and returns
    /// the number of that request, if it is worth making.
    pub(super) fn expect_names(
        &mut self,
        peers: &[NodeId],
        mut ask: impl FnMut(NodeId) -> Option<u64>,
    ) {
        let Some(call) = &mut self.call else { return };
        for &peer in peers {
            if call.ticks_left >= TICKS / 2 {
                call.asked.entry(peer).or_insert(call.ticks_left);
            }
            let is_due = call.asked.get(&peer) == Some(&(call.ticks_left + ANSWER_TICKS));
            if is_due && !call.answered.contains(&peer) {
                call.add([required(reply_of(peer))].into_iter());
                call.requests.extend(ask(peer).map(|request| (request, peer)));
            }
        }
        self.unanswered.extend(call.requests.keys().copied());
    }

    /// Makes those of the partners that were asked in time name themselves.
    pub(super) fn require_own_names(&mut self, partners: &[NodeId]) {
        let Some(call) = &mut self.call else { return };
        call.self_named.extend(partners.iter().copied().filter(|it| call.asked.contains_key(it)));
    }

    /// Takes the reply to a request, if that was a probe or for the neighbors of a silent peer.
    pub(super) fn on_reply(&mut self, request: u64, reply: &[u8]) {
        let Some(call) = &mut self.call else { return };
        self.unanswered.remove(&request);
        call.probes.remove(&request);
        if let Some(peer) = call.requests.remove(&request)
            && let Ok(TreePart { eager, lazy }) = read_whole(reply)
            // A node that has seen no broadcast lists nobody.
            && eager.len() + lazy.len() > 0
        {
            let neighbors = eager.into_iter().chain(lazy).map(|node| required(short_id(node)));
            call.add(neighbors.chain([reply_of(peer)]));
            call.vouch_for(peer);
        }
    }

    /// Names the nodes that this server witnesses. Returns what each partner has not been sent yet.
    pub(super) fn tick(
        &mut self,
        witnessed: impl Iterator<Item = NodeId>,
        partners: &[NodeId],
    ) -> Vec<(NodeId, MemberMessage)> {
        let Some(call) = &mut self.call else { return Vec::new() };
        call.ticks_left = call.ticks_left.saturating_sub(1);
        let names = Vec::from_iter(witnessed.map(|node| match call.self_named.contains(&node) {
            true => required(short_id(node)),
            false => short_id(node),
        }));
        call.add(names.into_iter());

        let mut messages = Vec::new();
        for &partner in partners {
            let sent = call.sent.insert(partner, call.log.len()).unwrap_or(0);
            for names in call.log[sent..].chunks(MAX_NAMES).map(Vec::from) {
                messages
                    .push((partner, MemberMessage::Present { ticks_left: call.ticks_left, names }));
            }
        }
        messages
    }

    /// Takes the requests that a call has left unanswered.
    pub(super) fn take_expired(&mut self) -> OrderedSet<u64> {
        if self.is_open() { OrderedSet::new() } else { core::mem::take(&mut self.unanswered) }
    }

    /// Ends the call after its last tick, and returns the absent nodes. A void call returns none.
    pub(super) fn finish(&mut self, now: Instant) -> Vec<NodeId> {
        let Some(call) = self.call.take_if(|call| call.ticks_left == 0) else { return Vec::new() };
        let is_absent = |node: &NodeId| !call.present.contains(&short_id(*node));
        self.reported.retain(|node, at| is_absent(node) && now.since(*at) < MIN_SUSPICION_INTERVAL);
        let is_complete = call.is_complete();
        let mut absent = call.expected;
        absent.retain(|node| is_absent(node) && !self.reported.contains_key(node));
        if is_complete {
            let held = absent.extract_if(.., |node| self.may_be_in_backoff(now, *node)).count();
            self.is_due |= held > 0;
            self.reported.extend(absent.iter().map(|node| (*node, now)));
            return absent;
        }

        let is_congested = call.present.contains(&CONGESTED);
        let is_repeated = !absent.is_empty() && (is_congested || self.repeats_left > 0);
        self.repeats_left -= u8::from(is_repeated && !is_congested);
        self.is_due |= is_repeated;
        Vec::new()
    }

    const fn prompt(&mut self) {
        self.is_due = true;
        self.repeats_left = MAX_REPEATS;
    }
}

impl Call {
    /// Whether this server had a peer to ask, has dropped no name, and each required name is present.
    fn is_complete(&self) -> bool {
        let is_present = |name @ &[first, b, c, d]: &ShortId| {
            *name == CONGESTED || self.present.contains(&[first & !REQUIRED, b, c, d])
        };
        !self.asked.is_empty() && self.log.len() < MAX_RECORDS && self.log.iter().all(is_present)
    }

    /// Names a partner that will not name itself, because it is silent or its session has ended.
    fn vouch_for(&mut self, partner: NodeId) {
        if self.self_named.remove(&partner) {
            self.add([short_id(partner)].into_iter());
        }
    }

    fn add(&mut self, names: impl Iterator<Item = ShortId>) {
        let capacity = MAX_RECORDS - self.log.len();
        self.log.extend(names.filter(|name| self.present.insert(*name)).take(capacity));
    }
}

impl GroupServer {
    /// The nodes that a roll call has to find. The client of a star leaves them to its hubs.
    pub(super) fn nodes_to_call(&self, cx: &ActorContext<'_>) -> Vec<NodeId> {
        let me = cx.me().node;
        if !self.is_hub(me) && self.topology.peers.keys().any(|node| self.is_hub(*node)) {
            return Vec::new();
        }
        let nodes = self.records.states().map(|state| state.node);
        nodes.filter(|node| *node != me && !self.topology.is_connected(*node)).collect()
    }

    /// Sends the next messages of the roll call, and at its end suspects the absent nodes.
    pub(super) fn continue_roll_call(&mut self, cx: &mut ActorContext<'_>) {
        let me = cx.me().node;
        if self.topology.is_isolated() {
            return self.roll_call.postpone();
        }

        // A session may count as settled on one side only. Without an answer, that side's call would be void.
        let is_ready = |node: &NodeId| {
            self.topology.is_settled(cx.now(), *node) || self.roll_call.has_names_from(*node)
        };
        let mut peers = Vec::from_iter(self.topology.peers.keys().copied().filter(is_ready));
        let mut partners = Vec::from_iter(self.connected_servers().filter(is_ready));
        if self.is_hub(me) {
            partners.retain(|node| self.digests.servers.contains(node));
        } else if !self.topology.is_partial {
            let next = next_in_turn(me, self.compared, partners.iter().copied());
            partners = self.roll_call.partners_in_mesh(partners, next);
            peers.clone_from(&partners);
        }

        self.roll_call.probe(cx.now(), me, &partners, |partner| send_probe(cx, partner));
        let is_useful =
            self.roll_call.needs_neighbors(self.is_hub(me) || self.topology.has_neighbor_churn);
        self.roll_call.expect_names(&peers, |peer| is_useful.then(|| request_neighbors(cx, peer)));
        if self.topology.is_partial && !self.topology.has_neighbor_churn && !self.is_hub(me) {
            self.roll_call.require_own_names(&partners);
        }
        let witnessed = self.topology.peers.keys().copied().chain([me]);
        for (partner, message) in self.roll_call.tick(witnessed, &partners) {
            Self::send(cx, partner, message.write());
        }

        for node in self.roll_call.finish(cx.now()) {
            self.detect(cx, Input::Absent(node));
        }
    }
}

/// Probes a server on the lane that carries the names. It replies `NotHere` at once, because
/// the request names a process of another node.
///
/// The requests of a roll call have no timeout, because one that expired in a backlog would start load shedding.
fn send_probe(cx: &mut ActorContext<'_>, node: NodeId) -> u64 {
    let group = ProcessName::new(GROUP_SERVER).expect("the constant name is valid");
    let request =
        ServerRef::<GroupServer>::write_call(&GroupCall::Leave(group, cx.me())).unwrap_or_default();
    cx.call(Server::Process(GroupServer::on(node).target().clone()), request, None)
}

/// Asks a node for the links on which a challenge would travel. It needs no group server to reply.
fn request_neighbors(cx: &mut ActorContext<'_>, node: NodeId) -> u64 {
    let function = ProcessName::new(BROADCAST_TREE).expect("the constant name is valid");
    let root = write_whole(&node).unwrap_or_default();
    cx.call(Server::Function(node, function), root, None)
}

const fn short_id(node: NodeId) -> ShortId {
    (node.as_u64() as u32 & (u32::MAX >> 1)).to_be_bytes()
}

/// A name that is present once a silent node has listed its neighbors.
const fn reply_of(node: NodeId) -> ShortId {
    short_id(NodeId::from_u64(!node.as_u64()))
}

/// A name that is present once a server's session with a late partner has timed out.
fn link_name(server: NodeId, partner: NodeId) -> ShortId {
    short_id(NodeId::from_u64(rank(server, partner)))
}

const fn required(mut name: ShortId) -> ShortId {
    name[0] |= REQUIRED;
    name
}
