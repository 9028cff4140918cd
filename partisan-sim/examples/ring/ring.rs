//! A custom membership manager: a ring with fingers, as in Chord (Stoica et al. 2001).
//!
//! The node identifiers place the nodes on a ring. A node's *table* holds its predecessor and, for
//! each power of two, the nearest node whose clockwise distance has that magnitude. These are its
//! successor and about log n fingers. Three rules build the ring and repair it:
//!
//! 1. A node chooses its table from its connected peers, and sends the table to them. A table lists
//!    only connected nodes, so entries for dead nodes do not propagate.
//! 2. A node dials each known node that would improve its table. It persists its former peers, so
//!    that a partition heals and a restarted node rejoins on its own.
//! 3. A node closes a session that neither end's table needs, and introduces the peer to the node
//!    that precedes the peer on the ring. In each round it also asks one peer to introduce the node
//!    itself, which merges interleaved rings.
//!
//! The members and neighbors of a node are its connected peers.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{Hash, Hasher};

use partisan_proto::interface::{Change, Context, Timer};
use partisan_proto::membership::joining::Joining;
use partisan_proto::membership::{JoinInfo, Manager, Views};
use partisan_proto::types::{CloseReason, ConfigError, Instance, JoinError, Refusal, Ticket};
use partisan_proto::wire::{Bounded, ControlMessage, Custom, StableHasher};
use partisan_proto::{
    Answer, Command, CommandError, Duration, Incarnation, Instant, Member, Node, NodeId,
    NodeOptions, Notification,
};
use serde::{Deserialize, Serialize};

const ROUND: Timer = Timer::Custom(0);
const ROUND_INTERVAL: Duration = Duration::from_secs(5);
/// One node for each of the 64 bits of a distance, plus the predecessor.
const MAX_TABLE: usize = 65;
const MAX_PEERS: usize = 256;
const MAX_KNOWN: usize = 2 * MAX_PEERS;
const MAX_JOINS: usize = 8;
/// A known node is evicted after this many failed dials, which take about an hour.
const MAX_DIALS: u32 = 120;

type Table = Bounded<Member, MAX_TABLE>;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Message {
    /// The table of the sender.
    Table(Table),
    /// Routed clockwise to the node that precedes this member, which then considers dialing it.
    Introduce(Member),
}

impl Custom for Message {
    const NAME: &str = "ring";
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct Stored {
    left: Incarnation,
    known: Bounded<Member, MAX_KNOWN>,
}

impl Custom for Stored {
    const NAME: &str = "ring";
}

/// The manager.
#[derive(Debug)]
pub(crate) struct Ring {
    me: Member,
    /// The last incarnation in which this node left a ring.
    left: Incarnation,
    peers: BTreeMap<NodeId, Peer>,
    table: BTreeSet<NodeId>,
    /// Current and former peers, and nodes that would have improved the table.
    known: BTreeMap<NodeId, Known>,
    is_stored: bool,
    rounds: usize,
    /// Pending joins. The library provides this state machine, because every manager needs it.
    joining: Joining,
}

#[derive(Debug, Hash)]
struct Peer {
    member: Member,
    /// The peer's table, once it has arrived.
    table: Option<Table>,
}

#[derive(Debug, Hash)]
struct Known {
    member: Member,
    /// The number of dials since the node last sent a table.
    dials: u32,
    next_dial: Instant,
}

impl Ring {
    /// Creates the manager from the stored state. Every driver accepts this function as a factory.
    pub(crate) fn create(options: &NodeOptions) -> Result<Box<dyn Manager>, ConfigError> {
        let stored: Stored = match &options.snapshot {
            Some(snapshot) => snapshot.custom()?.unwrap_or_default(),
            None => Stored::default(),
        };
        let me = options.me();
        let mut ring = Self {
            me: Member { incarnation: me.instance.incarnation, spec: me.spec },
            left: stored.left,
            peers: BTreeMap::new(),
            table: BTreeSet::new(),
            known: BTreeMap::new(),
            is_stored: false,
            rounds: 0,
            joining: Joining::new(MAX_JOINS, true),
        };
        stored.known.into_iter().for_each(|member| ring.remember(member));
        Ok(Box::new(ring))
    }

    fn id(&self) -> NodeId {
        self.me.spec.id()
    }

    /// The peers on the ring. A node without an address is not on it, because it cannot be dialed.
    fn on_ring(&self) -> impl Iterator<Item = NodeId> {
        self.peers.iter().filter(|(_, peer)| has_address(&peer.member)).map(|(node, _)| *node)
    }

    fn improves_table(&self, member: &Member) -> bool {
        let node = member.spec.id();
        let is_new = node != self.id() && !self.peers.contains_key(&node) && has_address(member);
        is_new && choose(self.id(), self.table.iter().copied().chain([node])).contains(&node)
    }

    /// Rule 1: recomputes the table, and sends it to all peers if it has changed.
    fn update_table(&mut self, cx: &mut Context<'_>) {
        let table = choose(self.id(), self.on_ring());
        if table != self.table {
            self.table = table;
            let message = self.table_message();
            // A send fails only on a closing session, and the next session starts with a table.
            self.peers.keys().for_each(|peer| _ = cx.send_custom(*peer, &message));
        }
    }

    fn table_message(&self) -> Message {
        let members = self.table.iter().map(|node| self.peers[node].member.clone());
        Message::Table(Bounded::from_first(members))
    }

    fn on_table(&mut self, cx: &mut Context<'_>, from: NodeId, table: Table) {
        table.iter().for_each(|member| self.consider(cx, member.clone()));
        self.peers.entry(from).and_modify(|peer| peer.table = Some(table));
        self.known.entry(from).and_modify(|known| known.dials = 0);
        self.complete_joins(cx, from);
    }

    /// Rule 2: dials the member, with exponential backoff, if it would improve the table.
    fn consider(&mut self, cx: &mut Context<'_>, member: Member) {
        if !self.improves_table(&member) {
            return;
        }
        let node = member.spec.id();
        self.remember(member);
        if let Some(known) = self.known.get_mut(&node).filter(|known| known.next_dial <= cx.now) {
            known.next_dial = cx.now + Duration::from_secs(1 << known.dials.min(5));
            known.dials += 1;
            let instance = Instance { node, incarnation: known.member.incarnation };
            cx.change(Change::Probe { instance, spec: known.member.spec.clone() });
        }
    }

    fn consider_all(&mut self, cx: &mut Context<'_>) {
        let known = self.known.values().map(|known| &known.member);
        let named = self.peers.values().filter_map(|peer| peer.table.as_deref()).flatten();
        // The peers' tables come last, so that their fresher entries win.
        let all = known.chain(named).map(|member| (member.spec.id(), member.clone()));
        let all: BTreeMap<NodeId, Member> = all.collect();
        all.into_values().for_each(|member| self.consider(cx, member));
    }

    fn remember(&mut self, member: Member) {
        let node = member.spec.id();
        if let Some(known) = self.known.get_mut(&node) {
            self.is_stored &= known.member == member;
            known.member = member;
            return;
        }
        let absent = self.known.iter().filter(|(node, _)| !self.peers.contains_key(node));
        if self.known.len() >= MAX_KNOWN
            && let Some((&oldest, _)) = absent.max_by_key(|(_, known)| known.dials)
        {
            self.forget(oldest);
        }
        self.known.insert(node, Known { member, dials: 0, next_dial: Instant::ZERO });
        self.is_stored = false;
    }

    fn forget(&mut self, node: NodeId) {
        self.is_stored &= self.known.remove(&node).is_none();
    }

    /// Rule 3: forwards an introduction toward the member's predecessor. Routing terminates,
    /// because each hop is closer to the member.
    fn introduce(&mut self, cx: &mut Context<'_>, member: Member) {
        match self.next_hop(member.spec.id()) {
            Some(peer) => _ = cx.send_custom(peer, &Message::Introduce(member)),
            None => self.consider(cx, member),
        }
    }

    fn on_round(&mut self, cx: &mut Context<'_>) {
        let lacks_me = |table: &Table| table.iter().all(|member| member.spec.id() != self.id());
        let is_needless = |(node, peer): &(&NodeId, &Peer)| {
            peer.table.as_ref().is_some_and(lacks_me) && !self.table.contains(node)
        };
        let needless = self.peers.iter().filter(is_needless).map(|(_, peer)| peer.member.clone());
        for member in needless.collect::<Vec<_>>() {
            let node = member.spec.id();
            self.introduce(cx, member);
            self.joining.settle(cx, node);
            cx.change(Change::Release { node, reason: CloseReason::NotWanted });
        }
        self.rounds += 1;
        if let Some(peer) = self.peers.keys().nth(self.rounds % self.peers.len().max(1)) {
            _ = cx.send_custom(*peer, &Message::Introduce(self.me.clone()));
        }
        self.known.retain(|_, known| known.dials < MAX_DIALS);
        self.consider_all(cx);
        self.store(cx);
        cx.set_timer(ROUND, ROUND_INTERVAL);
    }

    fn admit(&self, peer: NodeId, known_as: Option<Incarnation>) -> Result<(), Refusal> {
        if known_as.is_some_and(|incarnation| incarnation <= self.left) {
            // The peer does not know that this node has left, and must not pull it back in.
            Err(Refusal::NotMember(self.left))
        } else if self.peers.len() >= MAX_PEERS && !self.peers.contains_key(&peer) {
            Err(Refusal::TooMany)
        } else {
            Ok(())
        }
    }

    fn on_peer_up(&mut self, cx: &mut Context<'_>, instance: Instance, member: Member) {
        let Instance { node, incarnation } = instance;
        let spec = member.spec.clone();
        self.remember(member.clone());
        self.peers.insert(node, Peer { member, table: None });
        cx.notify(Notification::MemberJoined { spec: spec.clone(), incarnation });
        cx.change(Change::MembersChanged);
        // A probe has only the membership connection. This opens the other lanes.
        cx.change(Change::Keep { instance, spec, patient: true });
        cx.neighbor_up(instance);
        self.update_table(cx);
        _ = cx.send_custom(node, &self.table_message());
    }

    fn on_peer_down(&mut self, cx: &mut Context<'_>, node: NodeId, reason: CloseReason) {
        if self.peers.remove(&node).is_some() {
            cx.notify(Notification::MemberLeft { node });
            cx.change(Change::MembersChanged);
            cx.neighbor_down(node);
        }
        // Rule 2 decides whether to redial. Keep a new session that has already replaced this one.
        if !cx.is_connected(node) {
            cx.change(Change::Release { node, reason: CloseReason::NotWanted });
        }
        if reason == CloseReason::Left {
            self.forget(node);
        }
        self.joining.lost(cx, node, reason);
        self.update_table(cx);
        self.consider_all(cx);
    }

    /// Completes the joins through `contact`. Persists it first, so that a join survives a crash.
    fn complete_joins(&mut self, cx: &mut Context<'_>, contact: NodeId) {
        if self.joining.is_through(contact) {
            self.store(cx);
            self.joining.through(cx, contact);
        }
    }

    fn leave(&mut self, cx: &mut Context<'_>) {
        self.joining.cancel_all(cx, &CommandError::Join(JoinError::Cancelled));
        self.known.clear();
        self.peers.values_mut().for_each(|peer| peer.table = None);
        self.left = cx.me.instance.incarnation;
        cx.reincarnate(self.left);
        cx.change(Change::Reborn { reason: CloseReason::Left });
        self.on_new_incarnation(cx);
    }

    fn on_new_incarnation(&mut self, cx: &mut Context<'_>) {
        (self.me.incarnation, self.is_stored) = (cx.me.instance.incarnation, false);
        self.store(cx);
    }

    fn store(&mut self, cx: &mut Context<'_>) {
        if !self.is_stored {
            let known = Bounded::from_first(self.known.values().map(|known| known.member.clone()));
            self.is_stored = cx.store_custom(&Stored { left: self.left, known }).is_ok();
        }
    }
}

impl Manager for Ring {
    fn start(&mut self, cx: &mut Context<'_>) {
        self.on_new_incarnation(cx);
        self.consider_all(cx);
        cx.set_timer(ROUND, ROUND_INTERVAL);
    }

    fn command(&mut self, cx: &mut Context<'_>, ticket: Ticket, command: Command) {
        let is_member = |node| self.peers.contains_key(&node);
        let result = match command {
            Command::Join(contact) => self.joining.join(cx, contact, is_member),
            // These two reply to the ticket themselves, now or later.
            Command::SyncJoin { contact, deadline } => {
                return self.joining.sync_join(cx, ticket, (contact, deadline), is_member);
            }
            Command::TryJoin { contact, deadline } => {
                return self.joining.try_join(cx, ticket, (contact, deadline), is_member);
            }
            Command::Leave => {
                self.leave(cx);
                Ok(())
            }
            _ => Err(CommandError::NotSupported("removals: a ring drops dead nodes by itself")),
        };
        cx.reply(ticket, result.map(|()| Answer::Done));
    }

    fn change(&mut self, cx: &mut Context<'_>, change: &Change) {
        match *change {
            Change::Knock { connection, instance, known, .. } => {
                cx.change(match self.admit(instance.node, known) {
                    Ok(()) => Change::Admit { connection },
                    Err(refusal) => Change::TurnAway { connection, refusal },
                });
            }
            Change::PeerUp { instance, ref spec, contact, .. } => {
                if let Some(contact) = contact {
                    self.joining.reached(contact, instance.node);
                }
                if !self.peers.contains_key(&instance.node) {
                    let member = Member { incarnation: instance.incarnation, spec: spec.clone() };
                    self.on_peer_up(cx, instance, member);
                }
            }
            Change::PeerDown { instance, reason, .. } => {
                self.on_peer_down(cx, instance.node, reason);
            }
            Change::NotMember { node, .. } => self.forget(node),
            // A peer knows a later incarnation: this node lost its state and its clock went back.
            Change::Outdated { refusal: Refusal::StaleIncarnation(known) }
                if known >= self.me.incarnation =>
            {
                cx.catch_up(known);
                cx.change(Change::Verify);
                self.on_new_incarnation(cx);
            }
            Change::FullyConnected { node } => self.joining.fully_connected(cx, node),
            Change::ContactFailed { contact, error } => self.joining.failed(cx, contact, error),
            Change::ContactReached { contact, node } => {
                self.joining.reached(contact, node);
                match cx.is_connected(node) {
                    true => self.complete_joins(cx, node),
                    false => self.joining.retry(cx, node),
                }
            }
            Change::Stopping => {
                cx.timers.cancel(ROUND);
                self.joining.cancel_all(cx, &CommandError::Stopping);
                self.store(cx);
            }
            _ => {}
        }
    }

    fn receive(
        &mut self,
        cx: &mut Context<'_>,
        from: Instance,
        message: ControlMessage,
    ) -> Result<(), Box<ControlMessage>> {
        match message.into_custom()? {
            Message::Table(table) => self.on_table(cx, from.node, table),
            Message::Introduce(member) => self.introduce(cx, member),
        }
        Ok(())
    }

    fn fire(&mut self, cx: &mut Context<'_>, timer: Timer) {
        match timer {
            ROUND => self.on_round(cx),
            Timer::EndJoin(ticket) => self.joining.expire(cx, ticket),
            _ => {}
        }
    }

    fn members(&self) -> Vec<Member> {
        let peers = self.peers.values().map(|peer| &peer.member);
        let mut members: Vec<Member> = peers.chain([&self.me]).cloned().collect();
        members.sort_by(|one, other| one.spec.name().cmp(other.spec.name()));
        members
    }

    fn member(&self, node: NodeId) -> Option<Member> {
        let me = (node == self.id()).then_some(&self.me);
        me.or_else(|| Some(&self.peers.get(&node)?.member)).cloned()
    }

    fn views(&self) -> Views {
        let passive = self.known.keys().filter(|node| !self.table.contains(node));
        Views { active: self.table.iter().copied().collect(), passive: passive.copied().collect() }
    }

    /// The peer that most closely precedes `to`. Relayed messages arrive in about log n hops.
    fn next_hop(&self, to: NodeId) -> Option<NodeId> {
        // Subtract 1, so that `to` itself counts as a full circle away.
        let left = |from: NodeId| distance(from, to).wrapping_sub(1);
        self.on_ring().min_by_key(|peer| left(*peer)).filter(|peer| left(*peer) < left(self.id()))
    }

    fn joins(&self) -> Vec<JoinInfo> {
        self.joining.list()
    }

    fn fingerprint(&self) -> u64 {
        let mut hasher = StableHasher::default();
        (self.left, &self.peers, &self.known, self.rounds, self.joining.len()).hash(&mut hasher);
        hasher.finish()
    }
}

/// The distance clockwise.
const fn distance(from: NodeId, to: NodeId) -> u64 {
    to.as_u64().wrapping_sub(from.as_u64())
}

fn has_address(member: &Member) -> bool {
    !member.spec.addresses().is_empty()
}

/// Chooses the best table for `me` from these nodes.
fn choose(me: NodeId, nodes: impl Iterator<Item = NodeId>) -> BTreeSet<NodeId> {
    let mut nodes: Vec<NodeId> = nodes.collect();
    nodes.sort_by_key(|node| distance(me, *node));
    let predecessor = nodes.last().copied();
    nodes.dedup_by_key(|node| distance(me, *node).leading_zeros());
    nodes.into_iter().chain(predecessor).collect()
}

/// Checks a converged ring against Chord's definition: finger k is the first node at least 2^k
/// ahead. A node's neighbors must be exactly those in its table and those whose table lists it.
pub(crate) fn check(nodes: &[&Node]) -> Result<(), String> {
    let ring = nodes.iter().filter(|node| !node.spec().addresses().is_empty());
    let ring: Vec<NodeId> = ring.map(|node| node.instance().node).collect();
    let table = |me: NodeId| -> BTreeSet<NodeId> {
        let others = || ring.iter().copied().filter(move |node| *node != me);
        let finger = |k: u32| {
            let beyond = others().filter(|node| distance(me, *node) >= 1 << k);
            beyond.min_by_key(|node| distance(me, *node))
        };
        (0..64).filter_map(finger).chain(others().min_by_key(|node| distance(*node, me))).collect()
    };
    let tables: Vec<_> =
        nodes.iter().map(|it| (it.instance(), table(it.instance().node))).collect();
    for (node, (me, table)) in nodes.iter().zip(&tables) {
        let linked = tables
            .iter()
            .filter(|(other, theirs)| table.contains(&other.node) || theirs.contains(&me.node));
        let expected: BTreeSet<Instance> = linked.map(|(other, _)| *other).collect();
        let found: BTreeSet<Instance> = node.neighbors().iter().collect();
        if found != expected {
            return Err(format!("{} has {found:?} instead of {expected:?}", node.spec().name()));
        }
    }
    Ok(())
}
