//! The pluggable manager (`partisan_pluggable_peer_service_manager`): commands, joins, timers and
//! storage, around a membership [`Strategy`] that decides which nodes are members.
//!
//! Joining is connecting: this node dials a contact, and the two strategies exchange what they
//! know. Then both nodes are members of one cluster. There is no separate request to join.
//!
//! A node that dials a member says which incarnation of it is known. A node whose stay up to that
//! incarnation is over refuses. Otherwise a member that has not heard of a leave would bring the
//! node back by dialing it.
//!
//! The static, client-server and SCAMP overlays are strategies too, so that commands, joins,
//! restarts and storing exist once.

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
use super::former::Former;
use super::joining::{Joining, met_itself};
use super::outdated::{Reaction, Rumor, Stay};
use super::{JoinInfo, Manager, Member, MembershipCounters, Views};
use crate::config::{PluggableConfig, StrategyConfig};
use crate::interface::{
    Action, Change, Command, ContactId, Context, Me, Notification, Snapshot, Timer,
};
use crate::types::{
    CloseReason, CommandError, ConfigError, ConnectionId, Duration, Incarnation, Instance, Instant,
    JoinError, NodeId, NodeSpec, Random, Refusal, Seed, SnapshotError, Ticket,
};
use crate::wire::{ControlMessage, Entry, StableHasher};
use full::Full;
use scamp::{Scamp, Version};
use strategy::{Outcome, Outcomes, Saved, Strategy};

/// How long each stored entry delays the next write. A write holds the whole state, so this bounds
/// the rate at 5,000 entries per second, whatever the size of the cluster.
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
    /// Whether the node is starting. It then dials all members at once: they cannot dial it before
    /// it has told them its current address.
    starting: bool,
    /// Whether there are changes to store.
    unsaved: bool,
    /// When a peer last said that it is connected to another node with this node's name.
    duplicate: Option<Instant>,
    /// Whether the application was told of another node with this node's name.
    told_duplicate: bool,
    rumor: Option<Rumor>,
    /// Whether this node has left its cluster or was removed from it, and knows no member since.
    left: bool,
    /// Whether joins waited at the last round for the nodes that a contact had named.
    was_referred: bool,
    former: Former,
    /// When this node last knew that it has moved and had met no member.
    moved: Option<Instant>,
    asked: moved::AskedAddresses,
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
        let own = config.clone();
        Self::with_strategy(me, config, seed, snapshot, |saved| match &own.strategy {
            StrategyConfig::Full => Box::new(Full::new(me.instance.node, &own, seed, saved)),
            StrategyConfig::ScampV1(scamp) => {
                Box::new(Scamp::new(me, Version::V1, (&own, scamp), seed, saved))
            }
            StrategyConfig::ScampV2(scamp) => {
                Box::new(Scamp::new(me, Version::V2, (&own, scamp), seed, saved))
            }
        })
    }

    /// Creates the manager with a strategy that is made from the stored state.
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
        let mut former = Former::default();
        if let Some(mut snapshot) = snapshot {
            if snapshot.name != *me.spec.name() {
                let found = snapshot.name.as_str().into();
                return Err(SnapshotError::OtherNode { found }.into());
            }
            former = Former::restore(me, &mut snapshot);
            stored = snapshot.incarnation;
            saved.joined = snapshot.joined;
            saved.entries = snapshot.entries;
        }
        let is_own_removal =
            |entry: &Entry| entry.node == me.instance.node && entry.removed != Incarnation::NONE;
        let left = saved.entries.iter().any(is_own_removal)
            && saved.entries.iter().all(|entry| entry.presence.is_none());
        Ok(Self {
            strategy: strategy(saved),
            joining: Joining::new(config.max_joins, true),
            random: Random::fork(seed, "pluggable manager"),
            config,
            stored,
            starting: true,
            unsaved: true,
            duplicate: None,
            told_duplicate: false,
            rumor: None,
            left,
            was_referred: false,
            former,
            moved: None,
            asked: moved::AskedAddresses::new(),
        })
    }

    /// Applies the outcomes of a strategy's step to the node.
    fn apply(&mut self, cx: &mut Context<'_>, outcomes: Outcomes) {
        let mut changed = false;
        let mut removed = None;
        for outcome in outcomes {
            match outcome {
                Outcome::Joined { instance, spec } => {
                    (changed, self.left) = (true, false);
                    let incarnation = instance.incarnation;
                    cx.notify(Notification::MemberJoined { spec, incarnation });
                    if let Some(peer) = cx.routes.peer(instance.node).map(|peer| peer.instance) {
                        cx.neighbor_up(peer);
                    }
                }
                Outcome::Left { node } => {
                    changed = true;
                    cx.notify(Notification::MemberLeft { node });
                    if !self.strategy.is_neighbor(node) {
                        cx.neighbor_down(node);
                    }
                }
                Outcome::Forgotten { node } => {
                    changed = true;
                    cx.notify(Notification::MemberForgotten { node });
                    cx.neighbor_down(node);
                    cx.change(Change::Release { node, reason: CloseReason::NotWanted });
                }
                Outcome::Keep { instance, spec } => {
                    let later = cx.me.instance.node > instance.node;
                    let patient = !self.starting && later && self.strategy.is_mutual();
                    cx.change(Change::Keep { instance, spec, patient });
                }
                Outcome::Release { node, reason } => cx.change(Change::Release { node, reason }),
                Outcome::Synced { node } => {
                    self.join_through(cx, node);
                    self.check_neighbor(cx, node);
                }
                Outcome::Referred { by } => {
                    self.joining.refer(by, cx.me.instance.node);
                    self.was_referred = false;
                }
                Outcome::Unwanted { node } => {
                    let refusal = JoinError::Refused(Refusal::NotWanted);
                    self.joining.cancel(cx, node, &CommandError::Join(refusal));
                }
                // Applied after all other outcomes, which still belong to the incarnation that this
                // one ends.
                Outcome::Removed { upto } => removed = removed.max(Some(upto)),
                Outcome::DuplicateName { spec } => self.notify_duplicate(cx, Some(&spec)),
                Outcome::Outdated { known } => {
                    let rumor = self.rumor.get_or_insert(Rumor { known, heard: cx.now });
                    rumor.known = rumor.known.max(known);
                }
                Outcome::Changed => self.unsaved = true,
            }
        }
        if changed {
            cx.change(Change::MembersChanged);
        }
        if let Some(upto) = removed {
            self.on_removed(cx, upto);
        }
    }

    /// Makes a peer a neighbor if it is one in the overlay.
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

    /// Sends news and stores changes: at once, or at the end of `news_interval` if that was done
    /// within it. A large state also waits for [`Timer::Store`].
    fn settle(&mut self, cx: &mut Context<'_>) {
        let news = self.strategy.has_news();
        let must_save = self.unsaved && cx.timers.due(Timer::Store).is_none();
        if !(news || must_save) || cx.timers.due(Timer::News).is_some() || cx.me.stopping {
            return;
        }
        if news {
            self.strategy.send_news(cx);
        }
        if must_save {
            self.save(cx);
        }
        // A write that has its own timer must not delay the next news.
        if news || cx.timers.due(Timer::Store).is_none() {
            cx.set_timer(Timer::News, self.config.news_interval);
        }
    }

    /// Stores the state if it has changed.
    fn save(&mut self, cx: &mut Context<'_>) {
        if !core::mem::take(&mut self.unsaved) {
            return;
        }
        let Saved { joined, mut entries } = self.strategy.saved();
        self.former.store(cx.me, &mut entries);
        let count = u32::try_from(entries.len()).unwrap_or(u32::MAX);
        let delay = STORE_DELAY_PER_ENTRY.saturating_mul(count);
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
        self.start_alone(cx, upto, CloseReason::Removed);
        let incarnation = cx.me.instance.incarnation;
        cx.notify(Notification::Removed { incarnation });
        // Joins under way continue as the new incarnation.
        self.joining.renew(cx);
    }

    /// Becomes a later incarnation that knows no other node.
    fn start_alone(&mut self, cx: &mut Context<'_>, upto: Incarnation, reason: CloseReason) {
        // The stay is over with all its incarnations, even if the node that ended it knew only an
        // earlier one.
        let ended = upto.max(cx.me.instance.incarnation);
        cx.begin_stay_after(ended);
        cx.change(Change::Reborn { reason });
        (self.duplicate, self.told_duplicate, self.left) = (None, false, true);
        self.former.forget();
        (self.moved, self.rumor) = (None, None);
        let mut outcomes = Outcomes::new();
        self.strategy.begin_anew(cx, &mut outcomes, ended);
        for outcome in &outcomes {
            if let Outcome::Left { node } = *outcome {
                cx.change(Change::Release { node, reason });
            }
        }
        self.apply(cx, outcomes);
        // Stored at once, so that a crash does not restore the old membership.
        self.unsaved = true;
        self.save(cx);
    }

    /// A peer refused this incarnation.
    fn on_outdated(&mut self, cx: &mut Context<'_>, refusal: Refusal) {
        let stay = Stay {
            has_ended: self.left,
            has_members: self.strategy.members().len() > 1,
            stored: self.stored,
            duplicate: self.duplicate,
        };
        match stay.on_refusal(cx, refusal) {
            Some(Reaction::CatchUp(known) | Reaction::Outlast(known)) => self.catch_up(cx, known),
            Some(Reaction::EndToo(known)) => {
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

    /// Takes an incarnation after `known`, and stays in the cluster.
    fn catch_up(&mut self, cx: &mut Context<'_>, known: Incarnation) {
        (self.duplicate, self.told_duplicate) = (None, false);
        cx.catch_up(known);
        cx.change(Change::Verify);
        // Not delayed, because the node would reuse this incarnation after a crash.
        cx.timers.cancel(Timer::Store);
        self.unsaved = true;
        self.step(cx, |strategy, cx, out| strategy.announce(cx, out));
    }

    /// Another node has this node's name. If a peer refused this node for that, the peer is
    /// connected to the other node, which is therefore alive. Gossip (`spec` is given) may be about
    /// an earlier incarnation of this node instead.
    fn notify_duplicate(&mut self, cx: &mut Context<'_>, spec: Option<&NodeSpec>) {
        if spec.is_none() {
            self.duplicate = Some(cx.now);
        }
        if !core::mem::replace(&mut self.told_duplicate, true) {
            let at = spec.map(|spec| Box::new(spec.clone()));
            cx.notify(Notification::DuplicateName { at });
        }
    }

    /// Admits or refuses a peer that asks for a session.
    fn on_knock(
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
        let instance = peer.0;
        self.on_met(cx, peer.1);
        if let Some(contact) = contact {
            self.joining.reached(contact, instance.node);
        }
        // If the contact dialed this node first, the join knows already which node the contact is.
        let joining = self.joining.is_through(instance.node);
        self.step(cx, |strategy, cx, out| strategy.peer_up(cx, out, peer, joining));
        self.check_neighbor(cx, instance.node);
    }

    fn on_peer_down(&mut self, cx: &mut Context<'_>, instance: Instance, reason: CloseReason) {
        cx.neighbor_down(instance.node);
        self.step(cx, |strategy, cx, out| strategy.peer_down(cx, out, instance));
        self.joining.lost(cx, instance.node, reason);
    }

    /// The nodes that a contact named may be dead or have moved. After a while the contact is asked
    /// again, which may know others by then.
    fn ask_contacts_again(&mut self, cx: &mut Context<'_>) {
        let me = cx.me.instance.node;
        let waits = self.joining.is_through(me);
        if waits && self.was_referred {
            self.joining.retry(cx, me);
        }
        self.was_referred = waits && !self.was_referred;
    }

    /// The node stops without leaving.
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
        if cx.me.instance.incarnation <= self.stored {
            cx.reincarnate(self.stored);
        }
        self.step(cx, |strategy, cx, out| strategy.start(cx, out));
        self.starting = false;
        self.look_for_moved(cx);
        let first = self.random.up_to(self.config.gossip_interval);
        cx.set_timer(Timer::Gossip, first);
        self.settle(cx);
    }

    fn command(&mut self, cx: &mut Context<'_>, ticket: Ticket, command: Command) {
        self.run_command(cx, ticket, command);
        self.settle(cx);
    }

    fn change(&mut self, cx: &mut Context<'_>, change: &Change) {
        match change {
            Change::Knock { connection, instance, spec, known } => {
                self.on_knock(cx, *connection, (*instance, spec, *known))
            }
            Change::PeerUp { instance, spec, contact, .. } => {
                self.on_peer_up(cx, (*instance, spec), *contact);
            }
            Change::PeerDown { instance, reason, .. } => self.on_peer_down(cx, *instance, *reason),
            Change::FullyConnected { node } => self.joining.fully_connected(cx, *node),
            Change::ContactFailed { contact, error } => {
                self.joining.failed(cx, *contact, *error);
                if met_itself(*error) {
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
        self.settle(cx);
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
        self.settle(cx);
        Ok(())
    }

    fn fire(&mut self, cx: &mut Context<'_>, timer: Timer) {
        match timer {
            Timer::Gossip => {
                self.step(cx, |strategy, cx, out| strategy.round(cx, out));
                self.check_rumor(cx);
                self.ask_contacts_again(cx);
                self.look_for_moved(cx);
                cx.change(Change::Verify);
                cx.set_timer(Timer::Gossip, self.config.gossip_interval);
            }
            Timer::EndJoin(ticket) => self.joining.expire(cx, ticket),
            Timer::Strategy => self.step(cx, |strategy, cx, out| strategy.fire(cx, out)),
            // What was collected is sent and stored below.
            _ => {}
        }
        self.settle(cx);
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
        self.unsaved.hash(&mut hasher);
        (self.duplicate, self.told_duplicate, self.rumor, self.was_referred).hash(&mut hasher);
        (&self.former, self.moved, &self.asked).hash(&mut hasher);
        hasher.finish()
    }
}
