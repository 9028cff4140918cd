//! The pluggable manager (`partisan_pluggable_peer_service_manager`). It handles commands, joins,
//! timers and persistence on behalf of a [`Strategy`], which decides which nodes are members.
//!
//! There is no separate join request. To join, a node dials a contact, and the two strategies
//! exchange their state. Both nodes are then members of the same cluster.
//!
//! A node that dials a member states which incarnation of it is known. If the member has left or
//! was removed since that incarnation, it refuses the session. Otherwise a node that missed the
//! leave would pull the member back into the cluster just by dialing it.
//!
//! The static, client-server and SCAMP overlays are strategies too, so that commands, joins,
//! restarts and persistence are implemented only once.

pub mod full;
pub mod member_set;
pub mod scamp;
pub mod strategy;

mod commands;
mod moved;

#[cfg(test)]
mod tests;

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};

use super::commands::MembershipCommands;
use super::former::PreviousAddresses;
use super::joining::{Joining, is_self_connection};
use super::outdated::{GossipedIncarnation, MembershipStatus, Reaction, prepare_for_removal};
use super::{JoinInfo, Manager, Member, MembershipCounters, Views};
use crate::config::{PluggableConfig, StrategyConfig};
use crate::interface::{
    Action, Change, Command, ContactId, Context, Me, Notification, Snapshot, Timer,
};
use crate::types::log::debug;
use crate::types::{
    Address, CloseReason, CommandError, ConfigError, ConnectionId, Duration, Incarnation, Instance,
    Instant, JoinError, NodeId, NodeSpec, Random, Refusal, Seed, SnapshotError, Ticket,
};
use crate::wire::{ControlMessage, Entry, StableHasher};
use full::Full;
use scamp::{Scamp, Version};
use strategy::{Outcome, Outcomes, Saved, Strategy};

/// How long each entry of a snapshot delays the next write. Every write contains the whole state,
/// so this limits the rate to 5,000 entries per second, regardless of cluster size.
const STORE_DELAY_PER_ENTRY: Duration = Duration::from_micros(200);

/// The pluggable manager.
#[derive(Debug)]
pub struct Pluggable {
    config: PluggableConfig,
    strategy: Box<dyn Strategy>,
    joining: Joining,
    random: Random,
    /// The incarnation in the snapshot that the node started with.
    stored: Incarnation,
    /// Whether the node is starting. If so, it dials all members immediately, because they cannot
    /// dial it until they know its current address.
    is_starting: bool,
    /// Whether the state has changed since the last snapshot.
    is_dirty: bool,
    /// When a peer last reported that it is connected to another node with this node's name.
    duplicate: Option<Instant>,
    /// Whether the application has been notified of a duplicate name.
    has_notified_duplicate: bool,
    /// A peer's report of a conflicting incarnation of this node, which is yet to be acted on.
    rumor: Option<GossipedIncarnation>,
    /// Whether this node has left or was removed from its cluster, and has gained no member since.
    left: bool,
    /// Whether joins were already waiting in the previous round for the nodes that a contact
    /// referred them to.
    was_referred: bool,
    former: PreviousAddresses,
    /// The last time at which this node had a new address and had not yet reached any member.
    moved: Option<Instant>,
    identity_queries: moved::IdentityQueries,
}

impl Pluggable {
    /// Creates the manager with the configured strategy.
    ///
    /// # Errors
    /// [`ConfigError::Snapshot`] when the snapshot belongs to another node.
    pub fn new(
        me: &Me,
        config: PluggableConfig,
        seed: &Seed,
        snapshot: Option<Snapshot>,
    ) -> Result<Self, ConfigError> {
        let settings = config.clone();
        Self::with_strategy(me, config, seed, snapshot, |saved| match &settings.strategy {
            StrategyConfig::Full => Box::new(Full::new(me.instance.node, &settings, seed, saved)),
            StrategyConfig::ScampV1(scamp) => {
                Box::new(Scamp::new(me, Version::V1, (&settings, scamp), seed, saved))
            }
            StrategyConfig::ScampV2(scamp) => {
                Box::new(Scamp::new(me, Version::V2, (&settings, scamp), seed, saved))
            }
        })
    }

    /// Creates the manager with a custom strategy, which `strategy` builds from the saved state.
    ///
    /// # Errors
    /// [`ConfigError::Snapshot`] when the snapshot belongs to another node.
    pub fn with_strategy(
        me: &Me,
        config: PluggableConfig,
        seed: &Seed,
        snapshot: Option<Snapshot>,
        strategy: impl FnOnce(Saved) -> Box<dyn Strategy>,
    ) -> Result<Self, ConfigError> {
        let mut saved = Saved::default();
        let mut stored = Incarnation::NONE;
        let mut former = PreviousAddresses::default();
        if let Some(mut snapshot) = snapshot {
            if snapshot.name != *me.spec.name() {
                let found = snapshot.name.as_str().into();
                return Err(SnapshotError::OtherNode { found }.into());
            }
            former = PreviousAddresses::restore(me, &mut snapshot);
            stored = snapshot.incarnation;
            saved.joined = snapshot.joined;
            saved.entries = snapshot.entries;
        }

        let is_own_removal =
            |entry: &Entry| entry.node == me.instance.node && entry.removed != Incarnation::NONE;
        // A snapshot with this node's own tombstone and no members means that it has left.
        let left = saved.entries.iter().any(is_own_removal)
            && saved.entries.iter().all(|entry| entry.presence.is_none());

        let opens_all_lanes = true;
        Ok(Self {
            strategy: strategy(saved),
            joining: Joining::new(config.max_joins, opens_all_lanes),
            random: Random::fork(seed, "pluggable manager"),
            config,
            stored,
            is_starting: true,
            is_dirty: true,
            duplicate: None,
            has_notified_duplicate: false,
            rumor: None,
            left,
            was_referred: false,
            former,
            moved: None,
            identity_queries: moved::IdentityQueries::new(),
        })
    }

    /// Applies the outcomes of a strategy's step to the node.
    fn apply(&mut self, cx: &mut Context<'_>, outcomes: Outcomes) {
        let mut have_members_changed = false;
        let mut removed = None;
        for outcome in outcomes {
            match outcome {
                Outcome::Joined { instance, spec } => {
                    have_members_changed = true;
                    self.left = false;
                    let incarnation = instance.incarnation;
                    cx.notify(Notification::MemberJoined { spec, incarnation });
                    debug!(cx, "member added", peer = instance);
                    if let Some(peer) = cx.routes.peer(instance.node).map(|peer| peer.instance) {
                        cx.neighbor_up(peer);
                    }
                }
                Outcome::Left { node } => {
                    have_members_changed = true;
                    cx.notify(Notification::MemberLeft { node });
                    if self.strategy.knows_all() {
                        self.joining.end_discovered(cx);
                    }
                    if !self.strategy.is_neighbor(node) {
                        cx.neighbor_down(node);
                    }
                }
                Outcome::Forgotten { node } => {
                    have_members_changed = true;
                    cx.notify(Notification::MemberForgotten { node });
                    cx.neighbor_down(node);
                    cx.change(Change::Release { node, reason: CloseReason::NotWanted });
                }
                Outcome::Keep { instance, spec } => {
                    // To avoid a simultaneous dial, the node with the higher ID waits for the
                    // other.
                    let has_higher_id = cx.me.instance.node > instance.node;
                    let patient = !self.is_starting && has_higher_id && self.strategy.is_mutual();
                    cx.change(Change::Keep { instance, spec, patient });
                }
                Outcome::Release { node, reason } => {
                    debug!(cx, "peer released", peer = node, reason = reason);
                    cx.change(Change::Release { node, reason });
                }
                Outcome::Synced { node } => {
                    self.complete_joins_after_sync(cx, node);
                    self.check_neighbor(cx, node);
                }
                Outcome::Referred { by } => {
                    // Track the joins under the local ID until a sync with any peer completes them.
                    self.joining.refer(by, cx.me.instance.node);
                    self.was_referred = false;
                }
                Outcome::Unwanted { node } => {
                    // With this error, `cancel` keeps the joins and redials with backoff.
                    let refusal = JoinError::Refused(Refusal::NotWanted);
                    self.joining.cancel(cx, node, &CommandError::Join(refusal));
                }
                // A removal ends the current incarnation. It is applied last, because the other
                // outcomes still belong to that incarnation.
                Outcome::Removed { upto } => removed = removed.max(Some(upto)),
                Outcome::DuplicateName { spec } => self.notify_duplicate(cx, Some(&spec)),
                Outcome::Outdated { known } => {
                    let rumor =
                        self.rumor.get_or_insert(GossipedIncarnation { known, heard_at: cx.now });
                    rumor.known = rumor.known.max(known);
                }
                Outcome::Changed => self.is_dirty = true,
            }
        }

        if have_members_changed {
            cx.change(Change::MembersChanged);
        }
        if let Some(upto) = removed {
            self.on_removed(cx, upto);
        }
    }

    /// Reports a connected peer as a neighbor, if the strategy considers it one.
    fn check_neighbor(&self, cx: &mut Context<'_>, node: NodeId) {
        if let Some(peer) = cx.routes.peer(node).map(|peer| peer.instance)
            && self.strategy.is_neighbor(node)
        {
            cx.neighbor_up(peer);
        }
    }

    /// Runs a step of the strategy, and applies its outcomes.
    fn step(
        &mut self,
        cx: &mut Context<'_>,
        step: impl FnOnce(&mut dyn Strategy, &mut Context<'_>, &mut Outcomes),
    ) {
        let mut outcomes = Outcomes::new();
        step(self.strategy.as_mut(), cx, &mut outcomes);
        self.apply(cx, outcomes);
    }

    /// Sends pending updates and persists changes, at most once per `news_interval`: the first
    /// change is flushed immediately, and later ones are batched. Writing a large state also waits
    /// for [`Timer::Store`].
    fn flush(&mut self, cx: &mut Context<'_>) {
        let has_updates = self.strategy.has_news();
        let must_save = self.is_dirty && cx.timers.due(Timer::Store).is_none();
        let is_rate_limited = cx.timers.due(Timer::News).is_some();
        if !(has_updates || must_save) || is_rate_limited || cx.me.stopping {
            return;
        }

        if has_updates {
            self.strategy.send_news(cx);
        }
        if must_save {
            self.save(cx);
        }

        // A write that is rate limited by `Timer::Store` must not also delay the next update.
        if has_updates || cx.timers.due(Timer::Store).is_none() {
            cx.set_timer(Timer::News, self.config.news_interval);
        }
    }

    /// Writes a snapshot if the state has changed.
    fn save(&mut self, cx: &mut Context<'_>) {
        if !core::mem::take(&mut self.is_dirty) {
            return;
        }

        let Saved { joined, mut entries } = self.strategy.saved();
        self.former.store(cx.me, &mut entries);
        let count = u32::try_from(entries.len()).unwrap_or(u32::MAX);
        let delay = STORE_DELAY_PER_ENTRY.saturating_mul(count);
        // `flush` already waits for `news_interval`, so only a longer delay needs its own timer.
        if delay > self.config.news_interval && !cx.me.stopping {
            cx.set_timer(Timer::Store, delay);
        }

        let snapshot = Snapshot {
            name: cx.me.spec.name().clone(),
            incarnation: cx.me.instance.incarnation,
            joined,
            entries,
        };
        cx.act(Action::Persist(snapshot.encode()));
    }

    fn on_removed(&mut self, cx: &mut Context<'_>, upto: Incarnation) {
        prepare_for_removal(cx, &mut self.joining, upto);
        self.start_alone(cx, upto, CloseReason::Removed);
        let incarnation = cx.me.instance.incarnation;
        cx.notify(Notification::Removed { incarnation });
        // Pending joins continue with the new incarnation.
        self.joining.renew(cx);
    }

    /// Starts a new incarnation as a single-node cluster.
    fn start_alone(&mut self, cx: &mut Context<'_>, upto: Incarnation, reason: CloseReason) {
        // End the membership period up to the current incarnation, even if the node that removed
        // this one knew only an earlier incarnation.
        let ended = upto.max(cx.me.instance.incarnation);
        cx.begin_stay_after(ended);
        cx.change(Change::Reborn { reason });

        self.duplicate = None;
        self.has_notified_duplicate = false;
        self.left = true;
        self.former.forget();
        self.moved = None;
        self.rumor = None;

        let mut outcomes = Outcomes::new();
        self.strategy.begin_anew(cx, &mut outcomes, ended);
        for outcome in &outcomes {
            if let Outcome::Left { node } = *outcome {
                cx.change(Change::Release { node, reason });
            }
        }
        self.apply(cx, outcomes);

        // Persist immediately, so that a crash does not restore the old membership.
        self.is_dirty = true;
        self.save(cx);
    }

    /// Handles a peer's refusal of this node's current incarnation.
    fn on_outdated(&mut self, cx: &mut Context<'_>, refusal: Refusal) {
        let status = MembershipStatus {
            has_ended: self.left,
            has_members: self.strategy.members().len() > 1,
            stored: self.stored,
            duplicate: self.duplicate,
        };
        match status.on_refusal(cx, refusal) {
            Some(Reaction::CatchUp(known) | Reaction::SkipOldRemoval(known)) => {
                self.catch_up(cx, known)
            }
            Some(Reaction::RetireUpTo(known)) => {
                self.start_alone(cx, known, CloseReason::Left);
                self.joining.renew(cx);
            }
            Some(Reaction::Removed(upto)) => self.on_removed(cx, upto),
            Some(Reaction::Duplicate) => self.notify_duplicate(cx, None),
            None => {}
        }
    }

    fn check_rumor(&mut self, cx: &mut Context<'_>) {
        let due = self.rumor.take_if(|rumor| rumor.is_due(cx.now));
        if let Some(refusal) = due.and_then(|rumor| rumor.refusal(cx, self.duplicate)) {
            self.on_outdated(cx, refusal);
        }
    }

    /// Switches to an incarnation later than `known`, without leaving the cluster.
    fn catch_up(&mut self, cx: &mut Context<'_>, known: Incarnation) {
        self.duplicate = None;
        self.has_notified_duplicate = false;
        cx.catch_up(known);
        cx.change(Change::Verify);
        // Skip the write delay, because the node would reuse this incarnation after a crash.
        cx.timers.cancel(Timer::Store);
        self.is_dirty = true;
        self.step(cx, |strategy, cx, out| strategy.announce(cx, out));
    }

    /// Notifies the application, once, that another node has this node's name. Without `spec`, a
    /// peer has refused this node because it is connected to the duplicate, which is therefore
    /// alive. With `spec`, the report came by gossip, and may only describe an earlier run of this
    /// node.
    fn notify_duplicate(&mut self, cx: &mut Context<'_>, spec: Option<&NodeSpec>) {
        if spec.is_none() {
            self.duplicate = Some(cx.now);
        }
        if !core::mem::replace(&mut self.has_notified_duplicate, true) {
            let at = spec.map(|spec| Box::new(spec.clone()));
            cx.notify(Notification::DuplicateName { at });
        }
    }

    /// Admits or refuses a peer that asks for a session.
    fn on_session_request(
        &self,
        cx: &mut Context<'_>,
        connection: ConnectionId,
        (instance, spec, known): (Instance, &NodeSpec, Option<Incarnation>),
    ) {
        let verdict = if cx.me.stopping {
            Err(Refusal::Stopping)
        } else if instance.node != cx.me.instance.node {
            self.strategy.admit(instance, spec, known)
        } else if spec.name() == cx.me.spec.name() {
            Err(Refusal::DuplicateName)
        } else {
            Err(Refusal::IdentifierCollision)
        };

        cx.change(match verdict {
            Ok(()) => Change::Admit { connection },
            Err(refusal) => Change::TurnAway { connection, refusal },
        });
    }

    fn on_peer_up(
        &mut self,
        cx: &mut Context<'_>,
        peer: (Instance, &Arc<NodeSpec>),
        contact: Option<ContactId>,
    ) {
        let (instance, spec) = peer;
        self.check_peer_moved(cx, spec);
        if let Some(contact) = contact {
            self.joining.reached(contact, instance.node);
            self.strategy.on_contact_reached(instance.node);
        }

        // In a simultaneous dial the contact's connection may win, so `contact` can be `None`
        // although a join is waiting for this peer.
        let joining = self.joining.is_through(instance.node);
        let is_seed = self.joining.is_seed(instance.node);
        self.step(cx, |strategy, cx, out| match is_seed {
            true => strategy.seed_up(cx, out, peer),
            false => strategy.peer_up(cx, out, peer, joining),
        });

        self.check_seed(instance.node);
        self.check_neighbor(cx, instance.node);
    }

    fn on_peer_down(&mut self, cx: &mut Context<'_>, instance: Instance, reason: CloseReason) {
        cx.neighbor_down(instance.node);
        self.step(cx, |strategy, cx, out| strategy.peer_down(cx, out, instance));
        self.joining.lost(cx, instance.node, reason);
    }

    /// Retries the contacts of referred joins that have waited for a full round. The nodes that a
    /// contact named may be dead or have moved, and it may know others by now.
    fn retry_referred_joins(&mut self, cx: &mut Context<'_>) {
        let me = cx.me.instance.node;
        // Referred joins are tracked under the local ID.
        let is_waiting = self.joining.is_through(me);
        if is_waiting && self.was_referred {
            self.joining.retry(cx, me);
        }
        // Alternate the flag, so that a retry happens only in every second round of waiting.
        self.was_referred = is_waiting && !self.was_referred;
    }

    /// Shuts down without leaving the cluster.
    fn stop(&mut self, cx: &mut Context<'_>) {
        cx.timers.cancel(Timer::Gossip);
        cx.timers.cancel(Timer::News);
        cx.timers.cancel(Timer::Store);
        cx.timers.cancel(Timer::Strategy);
        self.joining.cancel_all(cx, &CommandError::Stopping);
        self.save(cx);
    }
}

impl Manager for Pluggable {
    fn start(&mut self, cx: &mut Context<'_>) {
        // The incarnation must exceed the one in the snapshot, even if the clock went backward.
        if cx.me.instance.incarnation <= self.stored {
            cx.reincarnate(self.stored);
        }
        self.step(cx, |strategy, cx, out| strategy.start(cx, out));
        self.is_starting = false;
        self.poll_moved_members(cx);

        // Start at a random offset, so that nodes do not gossip in lockstep.
        let first = self.random.up_to(self.config.gossip_interval);
        cx.set_timer(Timer::Gossip, first);
        self.flush(cx);
    }

    fn command(&mut self, cx: &mut Context<'_>, ticket: Ticket, command: Command) {
        self.run_command(cx, ticket, command);
        self.flush(cx);
    }

    fn join_seed(&mut self, cx: &mut Context<'_>, ticket: Ticket, command: Command) {
        self.run_seed_command(cx, ticket, command);
        self.flush(cx);
    }

    fn cancel_join(&mut self, cx: &mut Context<'_>, address: &Address) -> bool {
        let was_joining = self.joining.cancel_at(cx, address);
        self.flush(cx);
        was_joining
    }

    fn change(&mut self, cx: &mut Context<'_>, change: &Change) {
        match change {
            Change::Knock { connection, instance, spec, known } => {
                self.on_session_request(cx, *connection, (*instance, spec, *known))
            }
            Change::PeerUp { instance, spec, contact, .. } => {
                self.on_peer_up(cx, (*instance, spec), *contact);
            }
            Change::PeerDown { instance, reason, .. } => self.on_peer_down(cx, *instance, *reason),
            Change::FullyConnected { node } => self.joining.fully_connected(cx, *node),
            Change::ContactFailed { contact, error } => {
                self.joining.failed(cx, *contact, *error);
                if is_self_connection(*error) {
                    self.on_own_contact(cx, *contact);
                }
            }
            Change::ContactReached { contact, node } => {
                self.on_contact_reached(cx, *contact, *node)
            }
            Change::NotMember { node, upto } => {
                let node = *node;
                let upto = *upto;
                self.step(cx, |strategy, cx, out| {
                    strategy.not_member(cx, out, node, upto);
                });
            }
            Change::Outdated { refusal } => self.on_outdated(cx, *refusal),
            Change::Stopping => return self.stop(cx),
            Change::ProbeFailed { node, error } => {
                let node = *node;
                let error = *error;
                self.step(cx, |strategy, cx, out| strategy.probe_failed(cx, out, node, error));
            }
            Change::WrongPeer { expected, addresses } => {
                return self.identify(cx, *expected, addresses.clone());
            }
            Change::Identified { former, name } => return self.on_identified(cx, *former, name),
            // Other changes do not concern this manager.
            _ => return,
        }

        self.flush(cx);
    }

    fn receive(
        &mut self,
        cx: &mut Context<'_>,
        from: Instance,
        message: ControlMessage,
    ) -> Result<(), Box<ControlMessage>> {
        let mut outcomes = Outcomes::new();
        self.strategy.receive(cx, &mut outcomes, from, message)?;
        self.apply(cx, outcomes);
        self.flush(cx);
        Ok(())
    }

    fn fire(&mut self, cx: &mut Context<'_>, timer: Timer) {
        match timer {
            Timer::Gossip => {
                self.step(cx, |strategy, cx, out| strategy.round(cx, out));
                self.check_rumor(cx);
                self.retry_referred_joins(cx);
                self.poll_moved_members(cx);
                cx.change(Change::Verify);
                cx.set_timer(Timer::Gossip, self.config.gossip_interval);
            }
            Timer::EndJoin(ticket) => self.joining.expire(cx, ticket),
            Timer::Strategy => self.step(cx, |strategy, cx, out| strategy.fire(cx, out)),
            // `Timer::News` and `Timer::Store` only need the flush below.
            _ => {}
        }
        self.flush(cx);
    }

    fn members(&self) -> Vec<Member> {
        let mut members = self.strategy.members();
        members.sort_unstable_by(|one, other| one.spec.name().cmp(other.spec.name()));
        members
    }

    fn member(&self, node: NodeId) -> Option<Member> {
        self.strategy.member(node)
    }

    fn views(&self) -> Views {
        self.strategy.views()
    }

    fn next_hop(&self, to: NodeId) -> Option<NodeId> {
        self.strategy.next_hop(to)
    }

    fn joins(&self) -> Vec<JoinInfo> {
        self.joining.list()
    }

    fn counters(&self) -> MembershipCounters {
        self.strategy.counters()
    }

    fn fingerprint(&self) -> u64 {
        let mut hasher = StableHasher::default();
        self.strategy.fingerprint(&mut hasher);
        hasher.write_usize(self.joining.len());
        hasher.write_usize(self.joining.waiting());
        self.is_dirty.hash(&mut hasher);
        (self.duplicate, self.has_notified_duplicate, self.rumor, self.was_referred)
            .hash(&mut hasher);
        (&self.former, self.moved, &self.identity_queries).hash(&mut hasher);
        hasher.finish()
    }
}
