//! The static manager (`partisan_static_peer_service_manager` in Erlang): the members are a list of
//! peers that only the application changes.
//!
//! The list consists of the configured peers, adjusted by the application's joins and removals,
//! which are persisted. The manager sends no membership messages and does not gossip.
//!
//! Membership is not symmetric: A may list B without B listing A. This node keeps dialing each peer
//! that it lists. An inbound connection from an unlisted peer is either rejected or accepted
//! without making the peer a member, depending on the configuration. Removing a peer affects only
//! this node's list, and leaving empties it.
//!
//! This module is a [`Strategy`] for the pluggable manager, which handles commands, joins and
//! persistence.
//!
//! # Persistence
//!
//! A peer that is deleted from the configuration must no longer be a member after a restart. Each
//! persisted peer therefore records why it is listed. It uses [`Presence::joined`] for that, which
//! this manager does not otherwise need:
//!
//! | Value of `joined` | Meaning |
//! |---|---|
//! | 0 | The peer came from the configuration. |
//! | The peer's incarnation | A release before 0.1.5 stored the peer, so its origin is unknown. |
//! | Any other number | The application joined the peer. |
//!
//! A peer that the application joined stays a member across restarts, unless the configuration has
//! listed it since. So does a peer of unknown origin, but the node warns at each start if the
//! configuration lacks it.

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::hash::Hash;

use super::pluggable::Pluggable;
use super::pluggable::strategy::{Outcome, Outcomes, Saved, Strategy};
use super::{Member, MembershipCounters};
use crate::config::StaticConfig;
use crate::interface::{Context, Me, Notification, Snapshot};
use crate::types::ordered::{OrderedMap, OrderedSet};
use crate::types::{
    CloseReason, ConfigError, Incarnation, Instance, NodeId, NodeSpec, Refusal, Seed,
};
use crate::wire::{ControlMessage, Entry, Presence, StableHasher};

/// The value of [`Presence::joined`] that marks a persisted peer as configured.
const CONFIGURED: Incarnation = Incarnation::NONE;

/// The membership strategy of the static manager.
#[derive(Debug)]
pub struct Static {
    me: Member,
    joined: Incarnation,
    refuse_unlisted: bool,
    max_peers: usize,
    /// The member list. A peer's incarnation is [`Incarnation::NONE`] until it first connects.
    listed: OrderedMap<NodeId, Member>,
    /// Configured peers that the application removed. They stay removed after a restart.
    removed: OrderedSet<NodeId>,
    configured: OrderedSet<NodeId>,
    /// Listed peers that are not configured and whose origin the snapshot does not record.
    unknown_origin: OrderedSet<NodeId>,
    /// Peers that are connected and not listed.
    unlisted: OrderedMap<NodeId, Member>,
    counters: MembershipCounters,
}

impl Static {
    /// Creates a static manager, which is the pluggable manager with this strategy.
    ///
    /// # Errors
    /// [`ConfigError::Snapshot`] when the snapshot belongs to another node, or
    /// [`ConfigError::BadPeer`].
    pub fn manager(
        me: &Me,
        config: &StaticConfig,
        seed: &Seed,
        snapshot: Option<Snapshot>,
    ) -> Result<Pluggable, ConfigError> {
        let peers = config.peers.iter().map(|peer| Ok(Arc::new(peer.spec()?)));
        let peers = peers.collect::<Result<Vec<_>, ConfigError>>()?;
        Pluggable::with_strategy(me, config.pluggable_config(), seed, snapshot, |saved| {
            Box::new(Self::new(me, config, peers, saved))
        })
    }

    fn new(me: &Me, config: &StaticConfig, peers: Vec<Arc<NodeSpec>>, saved: Saved) -> Self {
        let local_node = me.instance.node;
        let mut fixed = Self {
            me: Member { incarnation: me.instance.incarnation, spec: me.spec.clone() },
            joined: saved.joined,
            refuse_unlisted: config.refuse_unlisted,
            max_peers: config.max_peers,
            listed: OrderedMap::new(),
            removed: OrderedSet::new(),
            configured: peers
                .iter()
                .map(|spec| spec.id())
                .filter(|node| *node != local_node)
                .collect(),
            unknown_origin: OrderedSet::new(),
            unlisted: OrderedMap::new(),
            counters: MembershipCounters::default(),
        };

        for spec in peers.into_iter().filter(|spec| spec.id() != local_node) {
            fixed.listed.insert(spec.id(), Member { incarnation: Incarnation::NONE, spec });
        }
        fixed.restore(saved.entries, local_node);
        fixed
    }

    /// Restores what the application changed in earlier incarnations; it takes precedence over the
    /// configuration.
    fn restore(&mut self, entries: Vec<Entry>, local_node: NodeId) {
        for Entry { node, presence, .. } in entries {
            match presence {
                // An entry without a presence records that the application removed the peer.
                None if self.configured.contains(&node) => {
                    self.removed.insert(node);
                    self.listed.remove(&node);
                }
                Some(Presence { incarnation, joined, spec })
                    if spec.id() == node && node != local_node =>
                {
                    // The configuration has the current address of a configured peer, so only the
                    // incarnation is restored.
                    let has_capacity = self.listed.len() < self.max_peers;
                    match self.listed.get_mut(&node) {
                        Some(known) => known.incarnation = incarnation,
                        // The peer came from the configuration, which no longer lists it.
                        None if joined == CONFIGURED => {}
                        None if has_capacity => {
                            // Releases before 0.1.5 stored the incarnation in `joined`.
                            if joined == incarnation {
                                self.unknown_origin.insert(node);
                            }
                            self.listed.insert(node, Member { incarnation, spec });
                        }
                        None => self.counters.refused += 1,
                    }
                }
                None | Some(_) => {}
            }
        }
    }

    /// Reports a listed peer to the pluggable manager as a member to stay connected to.
    fn report_member(&self, out: &mut Outcomes, node: NodeId) {
        let Some(Member { incarnation, spec }) = self.listed.get(&node) else {
            return;
        };
        let instance = Instance { node, incarnation: *incarnation };
        out.push(Outcome::Joined { instance, spec: spec.clone() });
        out.push(Outcome::Keep { instance, spec: spec.clone() });
    }

    /// Adds a connected node to the list. If the list is full, rejects it and closes its session.
    fn list(&mut self, out: &mut Outcomes, node: NodeId, member: Member) {
        if self.listed.len() >= self.max_peers {
            self.counters.refused += 1;
            out.push(Outcome::Unwanted { node });
            return out.push(Outcome::Release { node, reason: CloseReason::NotWanted });
        }

        self.listed.insert(node, member);
        self.removed.remove(&node);
        self.report_member(out, node);
        out.push(Outcome::Changed);
        out.push(Outcome::Synced { node });
    }

    fn unlist(&mut self, out: &mut Outcomes, node: NodeId, reason: CloseReason) {
        if self.listed.remove(&node).is_some() {
            self.unknown_origin.remove(&node);
            // Otherwise the configuration would bring the peer back after a restart.
            if self.configured.contains(&node) {
                self.removed.insert(node);
            }
            out.push(Outcome::Left { node });
            out.push(Outcome::Release { node, reason });
            out.push(Outcome::Changed);
        }
    }
}

impl Strategy for Static {
    fn start(&mut self, cx: &mut Context<'_>, out: &mut Outcomes) {
        self.me.incarnation = cx.me.instance.incarnation;
        if self.joined == Incarnation::NONE {
            self.joined = cx.me.instance.incarnation;
        }

        for node in self.listed.keys() {
            self.report_member(out, *node);
        }
        for member in self.unknown_origin.iter().filter_map(|node| self.listed.get(node)) {
            cx.notify(Notification::UnconfiguredPeer { spec: member.spec.clone() });
        }
    }

    fn admit(
        &self,
        instance: Instance,
        spec: &NodeSpec,
        _known: Option<Incarnation>,
    ) -> Result<(), Refusal> {
        match self.listed.get(&instance.node) {
            None if self.refuse_unlisted => Err(Refusal::NotWanted),
            None => Ok(()),
            Some(known) if known.spec.name() != spec.name() => Err(Refusal::IdentifierCollision),
            Some(known) if instance.incarnation < known.incarnation => {
                Err(Refusal::StaleIncarnation(known.incarnation))
            }
            Some(_) => Ok(()),
        }
    }

    /// Does nothing: a listed peer stays listed even if it does not count this node as a member.
    fn not_member(
        &mut self,
        _cx: &mut Context<'_>,
        _out: &mut Outcomes,
        _node: NodeId,
        _upto: Incarnation,
    ) {
    }

    fn peer_up(
        &mut self,
        _cx: &mut Context<'_>,
        out: &mut Outcomes,
        (instance, spec): (Instance, &Arc<NodeSpec>),
        joining: bool,
    ) {
        let Instance { node, incarnation } = instance;
        let fresh = Member { incarnation, spec: spec.clone() };

        match self.listed.get_mut(&node) {
            Some(known) => {
                if *known != fresh {
                    *known = fresh;
                    self.report_member(out, node);
                    out.push(Outcome::Changed);
                }
                out.push(Outcome::Synced { node });
            }
            None if joining => self.list(out, node, fresh),
            None => {
                self.unlisted.insert(node, fresh);
            }
        }
    }

    fn join(&mut self, _cx: &mut Context<'_>, out: &mut Outcomes, node: NodeId) {
        if let Some(member) = self.unlisted.remove(&node) {
            self.list(out, node, member);
        }
    }

    fn peer_down(&mut self, _cx: &mut Context<'_>, _out: &mut Outcomes, instance: Instance) {
        self.unlisted.remove(&instance.node);
    }

    fn receive(
        &mut self,
        _cx: &mut Context<'_>,
        _out: &mut Outcomes,
        _from: Instance,
        message: ControlMessage,
    ) -> Result<(), Box<ControlMessage>> {
        Err(Box::new(message))
    }

    fn round(&mut self, _cx: &mut Context<'_>, _out: &mut Outcomes) {}

    fn remove(&mut self, _cx: &mut Context<'_>, out: &mut Outcomes, nodes: &[NodeId]) {
        for node in nodes {
            self.unlist(out, *node, CloseReason::NotWanted);
        }
    }

    fn leave(&mut self, _cx: &mut Context<'_>) {}

    fn begin_anew(&mut self, cx: &mut Context<'_>, out: &mut Outcomes, _removed: Incarnation) {
        self.me.incarnation = cx.me.instance.incarnation;
        self.joined = cx.me.instance.incarnation;
        let all: Vec<NodeId> = self.listed.keys().copied().collect();
        for node in all {
            self.unlist(out, node, CloseReason::Left);
        }
        out.push(Outcome::Changed);
    }

    fn announce(&mut self, cx: &mut Context<'_>, out: &mut Outcomes) {
        self.me.incarnation = cx.me.instance.incarnation;
        out.push(Outcome::Changed);
    }

    fn has_news(&self) -> bool {
        false
    }

    fn send_news(&mut self, _cx: &mut Context<'_>) {}

    /// Every connected peer is a neighbor. Only one of the two nodes may list the other, but both
    /// use the link.
    fn is_neighbor(&self, _node: NodeId) -> bool {
        true
    }

    /// A listed peer is always synced, because nothing is learned from peers.
    fn is_synced(&self, node: NodeId) -> bool {
        self.listed.contains_key(&node)
    }

    fn members(&self) -> Vec<Member> {
        core::iter::once(&self.me).chain(self.listed.values()).cloned().collect()
    }

    fn member(&self, node: NodeId) -> Option<Member> {
        match node == self.me.spec.id() {
            true => Some(self.me.clone()),
            false => self.listed.get(&node).cloned(),
        }
    }

    fn is_mutual(&self) -> bool {
        false
    }

    fn counters(&self) -> MembershipCounters {
        self.counters
    }

    fn saved(&self) -> Saved {
        let present = |(node, member): (&NodeId, &Member)| Entry {
            node: *node,
            removed: Incarnation::NONE,
            presence: Some(Presence {
                incarnation: member.incarnation,
                // This manager uses `joined` to record why the peer is listed.
                joined: match node {
                    node if self.configured.contains(node) => CONFIGURED,
                    node if self.unknown_origin.contains(node) => member.incarnation,
                    // Any value other than 0 and the incarnation means "joined by the application".
                    _ if member.incarnation == Incarnation(1) => Incarnation(2),
                    _ => Incarnation(1),
                },
                spec: member.spec.clone(),
            }),
        };
        let gone = |node: &NodeId| Entry { node: *node, removed: Incarnation::MAX, presence: None };

        let entries = self.listed.iter().map(present).chain(self.removed.iter().map(gone));
        Saved { joined: self.joined, entries: entries.collect() }
    }

    fn fingerprint(&self, hasher: &mut StableHasher) {
        self.joined.hash(hasher);
        for (node, member) in &self.listed {
            (node, member.incarnation).hash(hasher);
        }
        self.removed.hash(hasher);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::StaticPeer;
    use crate::interface::{Change, Command, Contact, ContactId};
    use crate::membership::Manager;
    use crate::membership::testing::{Machine, instance, me, spec_at};
    use crate::types::{CommandError, ConnectionId, JoinError, Ticket};
    use alloc::vec;

    fn listed(names: &[(&str, u16)]) -> StaticConfig {
        let peer = |(name, port): &(&str, u16)| {
            let spec = spec_at(name, *port);
            StaticPeer { name: spec.name().clone(), addresses: spec.addresses().to_vec() }
        };
        StaticConfig { peers: names.iter().map(peer).collect(), ..StaticConfig::default() }
    }

    fn machine(config: &StaticConfig, snapshot: Option<Snapshot>) -> Machine<Pluggable> {
        let me = me(&spec_at("m", 1), 10);
        let manager = Static::manager(&me, config, &[7; 32], snapshot).unwrap();
        Machine::new(me, manager)
    }

    fn kept(changes: &[Change]) -> Vec<NodeId> {
        let kept = changes.iter().filter_map(|change| match change {
            Change::Keep { instance, patient: false, .. } => Some(instance.node),
            _ => None,
        });
        kept.collect()
    }

    /// Node `name` requests a session. Returns the manager's answer.
    fn knock(machine: &mut Machine<Pluggable>, name: &str) -> Vec<Change> {
        let spec = spec_at(name, 9);
        let connection = ConnectionId::accepted(9);
        let instance = instance(&spec, 1);
        machine.change(Change::Knock { connection, instance, spec, known: None }).changes
    }

    #[test]
    fn configured_peers_are_members_and_are_dialed_from_the_start() {
        let mut machine = machine(&listed(&[("a", 2), ("b", 3), ("m", 1)]), None);

        let output = machine.start();
        let both = OrderedSet::from_iter([spec_at("a", 2).id(), spec_at("b", 3).id()]);
        assert_eq!(OrderedSet::from_iter(kept(&output.changes)), both);
        assert_eq!(machine.names(), ["a", "b", "m"]);
    }

    #[test]
    fn an_unlisted_peer_that_dials_is_connected_without_being_a_member() {
        let mut machine = machine(&listed(&[("a", 2)]), None);
        machine.start();
        assert!(matches!(knock(&mut machine, "x")[..], [Change::Admit { .. }]));

        let output = machine.up(&spec_at("x", 9), 1, ConnectionId::accepted(9), None);
        assert_eq!(output.changes.len(), 0);
        assert_eq!(machine.names(), ["a", "m"]);
    }

    /// If only one side counted the other as a neighbor, broadcasts would use the link in one
    /// direction only.
    #[test]
    fn every_connected_peer_is_a_neighbor_whether_listed_or_not() {
        let mut machine = machine(&listed(&[("a", 2)]), None);
        machine.start();

        for name in ["a", "x"] {
            let spec = spec_at(name, 9);
            let output = machine.up(&spec, 1, ConnectionId::accepted(9), None);
            let up = Change::NeighborUp { instance: instance(&spec, 1) };
            assert!(output.overlay.contains(&up), "{name}");
        }
    }

    #[test]
    fn refuse_unlisted_refuses_an_unlisted_peer_that_dials() {
        let config = StaticConfig { refuse_unlisted: true, ..listed(&[("a", 2)]) };
        let mut machine = machine(&config, None);
        machine.start();

        let refused = knock(&mut machine, "x");
        let expected = Refusal::NotWanted;
        assert!(matches!(refused[..], [Change::TurnAway { refusal, .. }] if refusal == expected));
        assert!(matches!(knock(&mut machine, "a")[..], [Change::Admit { .. }]));
    }

    #[test]
    fn a_join_lists_and_stores_the_node_it_reached() {
        let mut machine = machine(&listed(&[]), None);
        machine.start();
        let spec = spec_at("b", 3);

        machine.command(1, Command::Join(Contact::at(spec.addresses()[0].clone())));
        let output = machine.up(&spec, 4, ConnectionId::dialled(3), Some(ContactId(0)));

        assert_eq!(kept(&output.changes), [spec.id()]);
        assert_eq!(output.overlay.len(), 1, "it is a neighbor");
        let stored = Snapshot::decode(output.persisted()[0]).unwrap();
        assert_eq!(stored.entries[0].node, spec.id());
        let ended = Notification::JoinEnded { result: Ok(spec.id()) };
        assert!(output.notifications().contains(&&ended));
    }

    #[test]
    fn joining_a_connected_peer_lists_it() {
        let mut machine = machine(&listed(&[]), None);
        machine.start();
        let spec = spec_at("x", 9);
        machine.up(&spec, 1, ConnectionId::accepted(9), None);

        machine.command(1, Command::Join(Contact::at(spec.addresses()[0].clone())));
        let contact = ContactId(0);
        let node = spec.id();
        let output = machine.change(Change::ContactReached { contact, node });

        assert_eq!(machine.names(), ["m", "x"]);
        assert!(output.notifications().contains(&&Notification::JoinEnded { result: Ok(node) }));
    }

    #[test]
    fn a_join_beyond_max_peers_keeps_retrying_and_reports_the_rejection() {
        let config = StaticConfig { max_peers: 1, ..listed(&[("a", 2)]) };
        let mut machine = machine(&config, None);
        machine.start();
        let spec = spec_at("b", 3);

        machine.command(1, Command::Join(Contact::at(spec.addresses()[0].clone())));
        let output = machine.up(&spec, 4, ConnectionId::dialled(3), Some(ContactId(0)));

        let last = Some(JoinError::Refused(Refusal::NotWanted));
        assert_eq!(machine.manager.joins()[0].last_failure, last);
        assert!(output.changes.iter().any(|change| matches!(change, Change::Release { .. })));
        assert_eq!(machine.manager.counters().refused, 1);
    }

    #[test]
    fn removing_a_peer_is_local_and_survives_a_restart() {
        let config = listed(&[("a", 2), ("b", 3)]);
        let mut first = machine(&config, None);
        first.start();
        first.fire(crate::interface::Timer::News);

        let output = first.command(1, Command::Remove(spec_at("a", 2).id()));
        assert!(output.sent().is_empty());
        assert_eq!(output.replies(), [(Ticket(1), Ok(crate::Answer::Done))]);

        let stored = Snapshot::decode(output.persisted()[0]).unwrap();
        let mut second = machine(&config, Some(stored));
        second.start();
        assert_eq!(second.names(), ["b", "m"]);
    }

    /// The old release never connected to `c` (incarnation 0), so `c` cannot stem from a join.
    #[test]
    fn a_legacy_snapshot_keeps_and_reports_peers_of_unknown_origin() {
        let entry = |(name, incarnation)| {
            let spec = spec_at(name, 2);
            let incarnation = Incarnation(incarnation);
            let presence = Presence { incarnation, joined: incarnation, spec: spec.clone() };
            Entry { node: spec.id(), removed: Incarnation::NONE, presence: Some(presence) }
        };
        let mut stored = Snapshot {
            name: spec_at("m", 1).name().clone(),
            incarnation: Incarnation(5),
            joined: Incarnation(5),
            entries: [("a", 7), ("b", 7), ("c", 0)].map(entry).into(),
        };

        // Returns the number of members, this node included, and the peers that are reported.
        let mut restart = |config: &StaticConfig| {
            let mut machine = machine(config, Some(stored.clone()));
            let output = machine.start();
            stored = Snapshot::decode(output.persisted()[0]).unwrap();
            let reported =
                output.notifications().into_iter().filter_map(|notification| match notification {
                    Notification::UnconfiguredPeer { spec } => Some(spec.id()),
                    _ => None,
                });
            (machine.names().len(), reported.collect::<Vec<_>>())
        };

        for _ in 0..2 {
            assert_eq!(restart(&listed(&[("a", 2)])), (3, vec![spec_at("b", 2).id()]));
        }

        // Once `b` has been configured, it goes when it leaves the configuration.
        assert_eq!(restart(&listed(&[("b", 2)])), (2, vec![]));
        assert_eq!(restart(&listed(&[])), (1, vec![]));
    }

    #[test]
    fn a_peer_that_dials_from_a_new_address_updates_its_entry() {
        let mut machine = machine(&listed(&[("a", 2)]), None);
        machine.start();

        let moved = spec_at("a", 77);
        machine.up(&moved, 5, ConnectionId::accepted(1), None);
        assert_eq!(machine.manager.member(moved.id()).unwrap().spec, moved);

        let stale = Change::Knock {
            connection: ConnectionId::accepted(2),
            instance: instance(&moved, 4),
            spec: spec_at("a", 2),
            known: None,
        };
        let known = Refusal::StaleIncarnation(Incarnation(5));
        let refused = machine.change(stale).changes;
        assert!(matches!(refused[..], [Change::TurnAway { refusal, .. }] if refusal == known));
    }

    #[test]
    fn leaving_empties_the_list_and_begins_a_new_incarnation() {
        let mut machine = machine(&listed(&[("a", 2)]), None);
        machine.start();
        machine.up(&spec_at("a", 2), 5, ConnectionId::dialled(1), None);

        machine.command(1, Command::Leave);
        assert_eq!(machine.names(), ["m"]);
        // The node started in incarnation 10.
        assert_eq!(machine.me.instance.incarnation, Incarnation(11));
    }

    #[test]
    fn messages_of_other_managers_are_returned_as_errors() {
        let mut machine = machine(&listed(&[("a", 2)]), None);
        machine.start();
        let from = instance(&spec_at("a", 2), 5);
        let digest = crate::wire::Gossip::Digest(crate::wire::Digest::default());
        let message = ControlMessage::Gossip(digest);
        machine.run(|manager, cx| assert!(manager.receive(cx, from, message).is_err()));
    }

    #[test]
    fn update_members_replaces_the_list() {
        let mut machine = machine(&listed(&[("a", 2), ("b", 3)]), None);
        machine.start();

        let wanted = vec![(*spec_at("b", 3)).clone(), (*spec_at("c", 4)).clone()];
        let output = machine.command(1, Command::UpdateMembers(wanted));
        assert_eq!(machine.names(), ["b", "m"]);
        assert!(output.changes.iter().any(|c| matches!(c, Change::DialContact { .. })));

        let refused = machine.command(2, Command::Join(Contact { name: None, addresses: vec![] }));
        assert_eq!(refused.replies(), [(Ticket(2), Err(CommandError::NoAddress))]);
    }
}
