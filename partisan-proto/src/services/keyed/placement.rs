//! Shard placement: which shards this node acquires, and when it hands them over.
//!
//! Nodes may disagree about the owner of a shard, because they see different hosts or run different
//! versions. Three rules keep such a shard available and in one place:
//! - A host redirects a lookup only to a host with a lower rendezvous [`score`], so redirects
//!   cannot loop.
//! - A host that keeps getting lookups for a shard for [`AGREEMENT_TIMEOUT`] acquires it, even if
//!   its own view assigns the shard elsewhere.
//! - A host rebalances only when the set of hosts changes.

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::mem;

use super::agenda::Alarm;
use super::local::set_moving;
use super::messages::{Found, Presence};
use super::peers::Peers;
use super::shard::Shard;
use super::shared::Kind;
use super::shares::{Shares, score};
use super::standby::Standby;
use super::standing::Standing;
use super::{KeyedError, KeyedOptions, ShardId};
use crate::interface::{Signal, SpawnOptions};
use crate::processes::ActorContext;
use crate::processes::overview::{Role, Router};
use crate::types::log::{Text, Variant, debug};
use crate::types::ordered::OrderedMap;
use crate::types::{CommandError, Duration, ExitReason, Instant, ProcessId};

/// How long nodes may take to agree on the hosts. A longer gap between two lookups restarts the
/// wait.
pub(super) const AGREEMENT_TIMEOUT: Duration = Duration::from_secs(2);

/// Starts the shards for which this node is proposed, and hands over the others.
#[derive(Debug)]
pub(super) struct Placement {
    pub(super) peers: Peers,
    /// `None` on a node that only calls.
    kind: Option<Arc<Kind>>,
    /// The proposed owner of each shard.
    pub(super) shares: Shares,
    /// Whether this node reaches a quorum of voters.
    standing: Standing,
    pub(super) standby: Standby,
    shards: OrderedMap<ShardId, ProcessId>,
    /// The shards that ran when the quorum was last lost. If they lose their leases, it is the same outage.
    shards_at_last_loss: Vec<ProcessId>,
    /// For the shards of other hosts: the first and the last time at which this node was asked.
    asked: OrderedMap<ShardId, (Instant, Instant)>,
    /// Whether an operator has told this node to give up its shards.
    is_drained: bool,
    is_leaving: bool,
    /// In a shutdown, the time until which shards keep serving while they wait for their turn to
    /// stop.
    serves_until: Option<Instant>,
    alarm: Alarm,
}

impl Placement {
    pub(super) fn start(
        cx: &mut ActorContext<'_>,
        options: &KeyedOptions,
        kind: Option<Arc<Kind>>,
        standby: Standby,
    ) -> Self {
        let role = if kind.is_some() { Role::CutOff } else { Role::Client };
        Self {
            peers: Peers::start(cx, options.router.clone(), role),
            kind,
            shares: Shares::default(),
            standing: Standing::default(),
            standby,
            shards: OrderedMap::new(),
            shards_at_last_loss: Vec::new(),
            asked: OrderedMap::new(),
            is_drained: false,
            is_leaving: false,
            serves_until: None,
            alarm: Alarm::default(),
        }
    }

    pub(super) fn has_shards(&self) -> bool {
        !self.shards.is_empty()
    }

    pub(super) const fn has_hosts(&self) -> bool {
        self.shares.has_hosts()
    }

    pub(super) const fn is_leaving(&self) -> bool {
        self.is_leaving
    }

    pub(super) const fn is_drained(&self) -> bool {
        self.is_drained
    }

    /// Returns the numbers of the shards of this node.
    pub(super) fn shards(&self) -> Vec<ShardId> {
        self.shards.keys().copied().collect()
    }

    /// Describes the routers of this node, of connected nodes, and of the listed hosts.
    pub(super) fn routers(&self) -> Vec<Router> {
        let describe = |Presence { router, role, .. }| {
            let shards = (0..=ShardId::MAX).filter(|it| self.shares.owner(*it) == Some(router));
            Router { node: router.node, role, proposed: shards.count() }
        };
        self.peers.all().map(describe).collect()
    }

    /// Begins or cancels a drain. A node that only calls never counts as drained.
    pub(super) const fn set_drained(&mut self, is_drained: bool) {
        self.is_drained = is_drained && self.kind.is_some();
    }

    /// Hands over all shards within the grace period, and acquires no new ones.
    pub(super) fn leave(&mut self, cx: &mut ActorContext<'_>) {
        if !mem::replace(&mut self.is_leaving, true)
            && let Some(kind) = &self.kind
        {
            kind.admission.set_shutdown(cx.now(), Some(kind.counts.servers()));
            self.serves_until = Some(cx.now() + kind.options.serving_time());
            self.shards.keys().for_each(|shard| self.log_move(cx, *shard));
            self.shards.values().for_each(|shard| cx.exit(*shard, ExitReason::Shutdown));
        }
    }

    /// Resets the shutdown state after the node has left its cluster, because it may join again. It
    /// becomes a host once it reaches a quorum of voters.
    pub(super) fn on_left(&mut self, now: Instant) {
        self.is_leaving = false;
        self.serves_until = None;
        self.standing = Standing::default();
        self.kind.iter().for_each(|kind| kind.admission.set_shutdown(now, None));
    }

    /// Returns the process to ask first about a shard.
    pub(super) fn find(&mut self, cx: &mut ActorContext<'_>, shard: ShardId) -> Found {
        if let Some(process) = self.shards.get(&shard) {
            return Ok(*process);
        }

        // If there is no host, ask a router that lacks a quorum, because its error names the cause.
        let mut cut_off = self.peers.all().filter(|it| it.role == Role::CutOff).map(|it| it.router);
        let router = self.shares.owner(shard).or_else(|| match self.peers.me.role {
            Role::CutOff => Some(cx.me()),
            _ => cut_off.next(),
        });
        drop(cut_off);

        match router.ok_or(KeyedError::NoHost)? {
            router if router == cx.me() => self.open(cx, shard),
            router => Ok(router),
        }
    }

    /// Answers another router's question for a shard, and counts it if it fails for lack of votes.
    pub(super) fn on_find(&mut self, cx: &mut ActorContext<'_>, shard: ShardId) -> Found {
        let found = self.open(cx, shard);
        if let Err(error @ (KeyedError::NoMajority | KeyedError::OtherOptions(_))) = &found
            && let Some(kind) = &self.kind
        {
            kind.counts.note_wait(cx, &kind.options, (shard, error.clone()));
        }
        found
    }

    /// Returns the shard's local process, spawning it if the shard belongs here. Otherwise returns
    /// the router to ask instead.
    fn open(&mut self, cx: &mut ActorContext<'_>, shard: ShardId) -> Found {
        if let Some(process) = self.shards.get(&shard) {
            return Ok(*process);
        }

        let me = cx.me();
        let owner = self.shares.owner(shard);
        let (kind, owner) = match (self.peers.me.role, self.kind.clone().zip(owner)) {
            (Role::Host, Some(found)) => found,
            (Role::CutOff, _) => return Err(self.standing.cause()),
            _ => return Err(KeyedError::NotRunning),
        };
        if owner != me && !self.record_lookup(cx.now(), shard) {
            let is_lower = score(owner, shard) < score(me, shard);
            return if is_lower { Ok(owner) } else { Err(KeyedError::NotRunning) };
        }

        let lease = kind.options.lease_name(shard).map_err(|_| KeyedError::NotRunning)?;
        debug!(
            cx,
            "acquiring a shard",
            kind = Text(&kind.options.kind()),
            shard = shard,
            reason = if owner == me {
                "it is assigned to this host"
            } else {
                "lookups keep arriving here"
            }
        );

        let actor = Box::new(Shard::new(cx.now(), kind, lease, me));
        let options = SpawnOptions { trap_exit: true, ..SpawnOptions::default() };
        let (process, _) = cx.spawn_monitor_with(actor, options);
        self.shards.insert(shard, process);
        Ok(process)
    }

    /// Handles the signals that concern nodes, routers and the shards of this node. Ignores all others.
    pub(super) fn on_signal(&mut self, cx: &mut ActorContext<'_>, signal: &Signal) {
        self.peers.on_signal(cx, signal);

        let had_quorum = self.standing.is_good();
        match self.standing.on_signal(signal) {
            Some(false) if had_quorum => self.on_quorum_lost(cx.now()),
            Some(true) if !had_quorum => self.standby.on_quorum_reached(cx.now()),
            Some(true) if self.standing.has_failed() => self.standby.on_check_failed(cx.now()),
            _ => {}
        }

        match signal {
            Signal::NodeUp { .. } => self.standby.on_node_up(cx.now()),
            Signal::NotSpawned { error: CommandError::Stopping, .. } => self.leave(cx),
            Signal::Down { target, reason, .. } => {
                let ended = self.shards.iter().find(|(_, process)| *target == (**process).into());
                let Some((&shard, &process)) = ended else { return };
                self.shards.remove(&shard);
                self.standing.suspect();
                if *reason == ExitReason::Killed && !self.is_leaving {
                    self.on_lease_lost(cx.now(), process);
                }
                // The node is shutting down, but this router started too late to get the handover
                // notice.
                if *reason == ExitReason::Shutdown {
                    self.leave(cx);
                }
            }
            _ => {}
        }
    }

    /// Counts a lost lease as a lost quorum, because checks can pass while renewals are too late. The
    /// other shards begin to move, until a check passes. The loss of their leases belongs to the same outage.
    fn on_lease_lost(&mut self, now: Instant, shard: ProcessId) {
        let is_same_outage =
            !self.standby.is_quorum_stable(now) && self.shards_at_last_loss.contains(&shard);
        if !is_same_outage && self.standing.on_lease_lost() {
            self.on_quorum_lost(now);
        }
    }

    fn on_quorum_lost(&mut self, now: Instant) {
        self.shards_at_last_loss = self.shards.values().copied().collect();
        self.standby.on_quorum_lost(now);
    }

    /// Updates and announces this node's role, and tells the shards whether to move if the role or
    /// the hosts have changed. Returns whether the hosts have.
    pub(super) fn run(&mut self, cx: &mut ActorContext<'_>) -> bool {
        self.peers.run(cx);
        if let Some(kind) = &self.kind
            && !self.is_leaving
        {
            self.standing.run(cx, kind.options.router_name());
        }
        self.serves_until.take_if(|at| self.shards.is_empty() || self.alarm.poll(cx, *at));

        let previous_role = self.peers.me.role;
        let role = self.role(cx);
        let is_ready = match role {
            Role::Host => self.standby.is_ready(cx.now()),
            // Probation is not what keeps shards away from these nodes.
            _ if self.kind.is_none() || self.is_drained => true,
            _ => !self.standby.is_on_probation(cx.now()),
        };
        let has_new_role = role != previous_role;
        if has_new_role && let Some(kind) = &self.kind {
            debug!(cx, "role changed", kind = Text(&kind.options.kind()), role = Variant(&role));
        }
        self.peers.set_role(cx, role, is_ready);
        self.peers.broadcast(cx);

        let has_new_hosts =
            mem::take(&mut self.peers.has_changed) && self.shares.update(self.peers.all());
        if has_new_hosts {
            self.asked.clear();
        }
        let has_changed = has_new_hosts || has_new_role;
        if has_changed && let Some(kind) = &self.kind {
            kind.counts.set_alone(self.peers.other_hosts().next().is_none());
        }

        if has_changed && !self.is_leaving {
            for (shard, process) in &self.shards {
                // Without any host, a shard stays here until it loses its lease.
                let is_elsewhere = self.shares.owner(*shard).is_some_and(|owner| owner != cx.me());
                let is_moving = is_elsewhere || self.is_drained;
                if is_moving {
                    self.log_move(cx, *shard);
                }
                set_moving(cx, *process, is_moving);
            }
        }
        has_new_hosts
    }

    fn log_move(&self, cx: &ActorContext<'_>, shard: ShardId) {
        let Some(kind) = &self.kind else { return };
        let reason = match self.peers.me.role {
            _ if self.is_leaving => "this node is leaving",
            _ if self.is_drained => "this node is drained",
            Role::CutOff => "this node has no quorum",
            _ => "the hosts have changed",
        };
        debug!(
            cx,
            "moving a shard",
            kind = Text(&kind.options.kind()),
            shard = shard,
            peer =
                self.shares.owner(shard).filter(|owner| *owner != cx.me()).map(|owner| owner.node),
            reason = reason
        );
    }

    /// Returns the role to announce. A host that is drained or on standby counts as a client.
    /// Unlike a node that leaves, it still gets calls for its servers.
    fn role(&mut self, cx: &mut ActorContext<'_>) -> Role {
        if self.is_leaving && self.serves_until.is_none() {
            Role::Leaving
        } else if self.is_leaving || self.is_drained || self.kind.is_none() {
            Role::Client
        } else if !self.standing.is_good() {
            Role::CutOff
        } else if self.standby.can_host(cx, || self.peers.all()) {
            Role::Host
        } else {
            Role::Client
        }
    }

    /// Records a lookup for another host's shard. Returns whether such lookups have persisted for
    /// [`AGREEMENT_TIMEOUT`].
    fn record_lookup(&mut self, now: Instant, shard: ShardId) -> bool {
        let (first, last) = self.asked.entry(shard).or_insert((now, now));
        if now.since(mem::replace(last, now)) > AGREEMENT_TIMEOUT {
            *first = now;
        }
        now.since(*first) >= AGREEMENT_TIMEOUT
    }
}
