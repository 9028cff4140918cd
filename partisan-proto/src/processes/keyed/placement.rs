//! Which host is proposed for a shard, and the shards of this node.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::mem;

use super::agenda::Alarm;
use super::messages::{Found, Presence};
use super::peers::Peers;
use super::shard::Shard;
use super::shared::Kind;
use super::{KeyedError, KeyedOptions, ShardId, mix};
use crate::interface::{Signal, SpawnOptions};
use crate::processes::ActorContext;
use crate::processes::behaviour::Pending;
use crate::processes::leases::{LeaseCall, LeaseReply, LeaseServer};
use crate::processes::overview::{Role, Router};
use crate::types::{CommandError, Duration, ExitReason, Instant, ProcessId};

/// The pause between two checks of whether this node reaches a majority of the voters.
const CHECK_PAUSE: Duration = Duration::from_millis(200);

/// Starts the shards for which this node is proposed, and hands over the others.
///
/// A node is a host only while it reaches a majority of the voters. Otherwise it would be proposed for shards
/// that it cannot get, for example right after its start.
#[derive(Debug)]
pub(super) struct Placement {
    pub(super) peers: Peers,
    /// `None` on a node that only calls.
    kind: Option<Arc<Kind>>,
    shards: BTreeMap<ShardId, ProcessId>,
    /// The call that asks the voters about a lease that nobody holds.
    check: Option<Pending<LeaseReply>>,
    needs_check: bool,
    /// The earliest time for the next check.
    check_at: Instant,
    alarm: Alarm,
}

impl Placement {
    pub(super) fn start(
        cx: &mut ActorContext<'_>,
        options: &KeyedOptions,
        kind: Option<Arc<Kind>>,
    ) -> Self {
        let role = if kind.is_some() { Role::CutOff } else { Role::Client };
        Self {
            peers: Peers::start(cx, options.router.clone(), role),
            kind,
            shards: BTreeMap::new(),
            check: None,
            needs_check: true,
            check_at: cx.now(),
            alarm: Alarm::default(),
        }
    }

    pub(super) fn has_shards(&self) -> bool {
        !self.shards.is_empty()
    }

    /// Returns the numbers of the shards of this node.
    pub(super) fn shards(&self) -> Vec<ShardId> {
        self.shards.keys().copied().collect()
    }

    /// Describes the routers of this node and of the connected ones.
    pub(super) fn routers(&self) -> Vec<Router> {
        let owners: Vec<_> = (0..=ShardId::MAX).map(|it| owner(self.peers.all(), it)).collect();
        let describe = |Presence { router, role, .. }| {
            let proposed = owners.iter().filter(|owner| **owner == Ok(router)).count();
            Router { node: router.node, role, proposed }
        };
        self.peers.all().map(describe).collect()
    }

    /// Returns the process to ask first about a shard.
    pub(super) fn find(&mut self, cx: &mut ActorContext<'_>, shard: ShardId) -> Found {
        match owner(self.peers.all(), shard)? {
            router if router == cx.me() => self.open(cx, shard),
            router => Ok(router),
        }
    }

    /// Returns the process of a shard on this node. Starts one if this node is proposed.
    pub(super) fn open(&mut self, cx: &mut ActorContext<'_>, shard: ShardId) -> Found {
        if let Some(process) = self.shards.get(&shard) {
            return Ok(*process);
        }
        let is_owner = owner(self.peers.all(), shard)? == cx.me();
        let kind = self.kind.clone().filter(|_| is_owner).ok_or(KeyedError::NotRunning)?;
        let lease = kind.options.lease_name(shard).map_err(|_| KeyedError::NotRunning)?;
        let actor = Box::new(Shard::new(cx.now(), kind, lease, cx.me()));
        let options = SpawnOptions { trap_exit: true, ..SpawnOptions::default() };
        let (process, _) = cx.spawn_monitor_with(actor, options);
        self.shards.insert(shard, process);
        Ok(process)
    }

    /// Handles the signals that concern nodes, routers and the shards of this node. Ignores all others.
    pub(super) fn on_signal(&mut self, cx: &mut ActorContext<'_>, signal: &Signal) {
        self.peers.on_signal(cx, signal);
        if let Some(reply) = self.check.and_then(|check| check.answer(signal)) {
            let has_majority = matches!(reply, Ok(LeaseReply::Free | LeaseReply::Taken(_)));
            self.peers.set_role(cx, if has_majority { Role::Host } else { Role::CutOff });
            self.check = None;
            self.needs_check |= !has_majority;
        }
        match signal {
            Signal::NodeUp { .. } | Signal::NodeDown { .. } => self.needs_check = true,
            Signal::NotSpawned { error: CommandError::Stopping, .. } => {
                self.peers.set_role(cx, Role::Leaving);
            }
            Signal::Down { target, reason, .. } => {
                let ended = self.shards.iter().find(|(_, process)| *target == (**process).into());
                let Some((&shard, _)) = ended else { return };
                self.shards.remove(&shard);
                self.needs_check = true;
                // The node asks its shards to end long before it asks the router.
                if *reason == ExitReason::Shutdown {
                    self.peers.set_role(cx, Role::Leaving);
                }
            }
            _ => {}
        }
    }

    /// Does what follows from the last input.
    pub(super) fn run(&mut self, cx: &mut ActorContext<'_>) {
        self.peers.run(cx);
        self.check_majority(cx);
        if !mem::take(&mut self.peers.has_changed) {
            return;
        }
        for (shard, process) in &self.shards {
            // Without any host, a shard stays as long as its lease.
            let is_elsewhere = owner(self.peers.all(), *shard).is_ok_and(|owner| owner != cx.me());
            if is_elsewhere || self.peers.me.role == Role::Leaving {
                cx.exit(*process, ExitReason::Shutdown);
            }
        }
    }

    fn check_majority(&mut self, cx: &mut ActorContext<'_>) {
        let Some(kind) = &self.kind else { return };
        let is_wanted = self.needs_check && self.peers.me.role != Role::Leaving;
        if is_wanted && self.check.is_none() && self.alarm.is_due(cx, self.check_at) {
            let call = LeaseCall::Holder(kind.options.router.clone());
            self.check = LeaseServer::on(cx.me().node).call(cx, &call, None).ok();
            (self.needs_check, self.check_at) = (false, cx.now() + CHECK_PAUSE);
        }
    }
}

/// Returns the router that a rendezvous hash proposes for a shard.
pub(super) fn owner(routers: impl Iterator<Item = Presence>, shard: ShardId) -> Found {
    let (mut best, mut error) = (None, KeyedError::NoHost);
    for Presence { router, role, .. } in routers {
        match role {
            Role::Host => {
                best = best.max(Some((mix(router.node.as_u64() ^ mix(shard.into())), router)));
            }
            Role::CutOff => error = KeyedError::NoMajority,
            Role::Client | Role::Leaving => {}
        }
    }
    best.map(|(_, router)| router).ok_or(error)
}
