//! This node's hello, and the validation of a peer's.

use alloc::sync::Arc;

use super::Abort;
use super::departure::Departure;
use super::discovery_flag::DiscoveryFlag;
use crate::config::{Config, Encryption};
use crate::connections::Slot;
use crate::connections::peers::Peers;
use crate::connections::proof::{AuthState, Prover};
use crate::interface::{Context, Me, Notification};
use crate::types::{
    ChannelId, Epoch, Incarnation, Instance, Misbehaviour, NodeId, NodeSpec, Nonces, Refusal, Seed,
};
use crate::wire::{
    BASELINE_FEATURES, FEATURE_BROADCAST_BATCHES, FEATURE_ON_DEMAND, FEATURE_TLS, FEATURES_OF_0_3,
    Hello, Role, VersionRange,
};

/// What all handshakes of a node share: the source of its hellos and proofs.
#[derive(Debug)]
pub(crate) struct Identity {
    nonces: Nonces,
    /// The TLS settings, or `None` if the driver does not support TLS.
    encryption: Option<Arc<Encryption>>,
    /// Whether the secrets have changed, and were not proved on the open connections yet.
    pub(crate) has_new_secrets: bool,
    pub(crate) departure: Departure,
    pub(crate) discovery: DiscoveryFlag,
}

/// The fields of this node's hello that depend on the connection.
pub(super) struct HelloOptions {
    pub(super) channel: ChannelId,
    pub(super) lane: u8,
    pub(super) epoch: Epoch,
    pub(super) expected: Option<NodeId>,
    /// Whether to offer TLS.
    pub(super) tls: bool,
    /// The `DIALS_*` flags of an on-demand dial, those of an acceptor, or 0.
    pub(super) dial_kind: u32,
}

impl HelloOptions {
    /// The options for a lane to a known node.
    pub(super) fn for_slot(peers: &Peers, slot: Slot, tls: bool) -> Self {
        let Slot { node, channel, lane } = slot;
        let epoch = peers.last_epoch(node);
        Self { channel, lane, epoch, expected: Some(node), tls, dial_kind: 0 }
    }

    /// The options for a node whose name is unknown.
    pub(super) const fn anonymous(epoch: Epoch, tls: bool) -> Self {
        Self { channel: ChannelId::MEMBERSHIP, lane: 0, epoch, expected: None, tls, dial_kind: 0 }
    }
}

impl Identity {
    pub(crate) fn new(seed: &Seed) -> Self {
        Self {
            nonces: Nonces::new(seed),
            encryption: None,
            has_new_secrets: false,
            departure: Departure::default(),
            discovery: DiscoveryFlag::default(),
        }
    }

    pub(crate) fn encrypt(&mut self, encryption: Encryption) {
        self.encryption = Some(Arc::new(encryption));
    }

    /// Mixes fresh randomness into the nonces, so that they do not repeat after a virtual machine
    /// is restored from a snapshot.
    pub(crate) fn reseed(&mut self, seed: &Seed) {
        self.nonces.mix(seed);
    }

    pub(super) const fn has_tls(&self) -> bool {
        self.encryption.is_some()
    }

    /// Returns the prover that creates and verifies the proofs of a connection.
    pub(super) fn prover<'a>(&'a self, config: &'a Config, auth: AuthState) -> Prover<'a> {
        Prover { config, encryption: self.encryption.as_deref(), auth }
    }

    /// Returns a prover that belongs to no handshake.
    pub(in crate::connections) fn keys<'a>(&'a self, config: &'a Config) -> Prover<'a> {
        self.prover(config, AuthState::default())
    }

    pub(super) fn hello(&mut self, cx: &Context<'_>, role: Role, of: &HelloOptions) -> Hello {
        let Context { me, config, .. } = cx;
        // Cannot fail: a channel id always comes from this configuration, and the membership channel
        // always exists.
        let channels = &config.channels;
        let channel = channels.name(of.channel).or_else(|| channels.name(ChannelId::MEMBERSHIP));

        Hello {
            versions: VersionRange::OURS,
            features: BASELINE_FEATURES
                | FEATURES_OF_0_3
                | u64::from(of.dial_kind)
                | self.discovery.features(cx)
                | if config.on_demand.enabled { FEATURE_ON_DEMAND } else { 0 }
                | if cx.routes.has_broadcast_batches { FEATURE_BROADCAST_BATCHES } else { 0 }
                | if of.tls { FEATURE_TLS } else { 0 },
            max_frame: config.connections.max_frame,
            role,
            incarnation: me.instance.incarnation,
            epoch: of.epoch,
            expected: of.expected,
            lane: of.lane,
            nonce: self.nonces.draw(),
            cluster: config.cluster.clone(),
            name: me.spec.name().clone(),
            channel: channel.expect("every configuration has a membership channel").clone(),
        }
    }

    pub(super) fn check_peer_hello(
        &self,
        cx: &mut Context<'_>,
        theirs: &Hello,
    ) -> Result<(), Refusal> {
        let result = check_hello(cx.me, cx.config, theirs);
        let is_newer = theirs.incarnation > cx.me.instance.incarnation;

        // Without a secret or TLS no proof will follow, so report the duplicate name now. Otherwise
        // the manager learns of it from an authenticated refusal.
        let is_unauthenticated = cx.config.secret.is_none() && self.encryption.is_none();
        if result == Err(Refusal::DuplicateName) && is_newer && is_unauthenticated {
            cx.notify(Notification::DuplicateName { at: None });
        }
        result
    }
}

impl Hello {
    /// Whether a connector's hello has this `DIALS_*` flag.
    pub(super) fn dials(&self, kind: u32) -> bool {
        self.features & u64::from(kind) != 0
    }

    /// The sender's identifier and incarnation.
    pub(super) fn instance(&self) -> Instance {
        Instance { node: self.name.id(), incarnation: self.incarnation }
    }
}

/// The checks that both sides make on the other side's hello.
pub(crate) fn check_hello(me: &Me, config: &Config, theirs: &Hello) -> Result<(), Refusal> {
    let has_baseline = theirs.features & BASELINE_FEATURES == BASELINE_FEATURES;
    if !has_baseline || VersionRange::OURS.common(theirs.versions).is_none() {
        return Err(Refusal::Version);
    }
    if theirs.cluster != config.cluster {
        return Err(Refusal::Cluster);
    }

    // Same name: this node has either dialed itself, or reached another node with its name.
    if theirs.name == *me.spec.name() {
        let same_incarnation = theirs.incarnation == me.instance.incarnation;
        return Err(if same_incarnation {
            Refusal::SelfConnection
        } else {
            Refusal::DuplicateName
        });
    }

    // Two different names map to the same identifier.
    if theirs.name.id() == me.instance.node {
        return Err(Refusal::IdentifierCollision);
    }
    Ok(())
}

/// The lane that a connector's hello asks for.
pub(super) fn slot_of(config: &Config, theirs: &Hello) -> Result<Slot, Refusal> {
    let channel = config.channels.id(theirs.channel.as_str()).ok_or(Refusal::UnknownChannel)?;
    let slot = Slot { node: theirs.name.id(), channel, lane: theirs.lane };
    let exists = channel != ChannelId::MEMBERSHIP || theirs.lane == 0;
    if exists { Ok(slot) } else { Err(Refusal::UnknownChannel) }
}

/// Refuses an incarnation of a peer that is older than the known one.
pub(super) fn check_incarnation(theirs: Incarnation, known: Incarnation) -> Result<(), Refusal> {
    if theirs < known { Err(Refusal::StaleIncarnation(known)) } else { Ok(()) }
}

/// Aborts the handshake if the local incarnation has changed since the hello was sent, because the
/// peer would record the old one.
pub(super) fn check_local_incarnation(cx: &Context<'_>, ours: &Hello) -> Result<(), Abort> {
    match ours.incarnation == cx.me.instance.incarnation {
        true => Ok(()),
        false => Err(Abort::Refuse(Refusal::NoSession)),
    }
}

/// The spec must be that of the node that sent the hello.
pub(super) fn check_spec(
    spec: Option<Arc<NodeSpec>>,
    theirs: &Hello,
) -> Result<Arc<NodeSpec>, Abort> {
    spec.filter(|spec| *spec.name() == theirs.name)
        .ok_or(Abort::Misbehaved(Misbehaviour::WrongSpec))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_older_incarnation_is_stale() {
        assert_eq!(check_incarnation(Incarnation(2), Incarnation(2)), Ok(()));
        let error = check_incarnation(Incarnation(1), Incarnation(2));
        assert_eq!(error, Err(Refusal::StaleIncarnation(Incarnation(2))));
    }
}
