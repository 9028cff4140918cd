//! The handshake of one connection: its states, and the validation of hellos. The *connector* is
//! the side that dialed, and the *acceptor* is the side that listens.
//!
//! ```text
//! connector                                   acceptor
//!   Hello(nonce, name, channel, lane) ------>   checks version, cluster, name, incarnation, lane
//!                                    <-------   Hello(nonce, name)
//!   checks the same
//!   Confirm(proof, spec)             ------->   checks the proof; asks the manager
//!                                    <-------   Accept(proof, spec, epoch)
//!   checks the proof                            open
//!   open
//! ```
//!
//! Either side may send `Refuse(reason)` instead of its next message. Nothing that a peer sends
//! affects a session until its proof has been verified.
//!
//! The [proofs](super::proof) show that each side knows the shared secret.
//!
//! If both hellos offer [`FEATURE_TLS`](crate::wire::FEATURE_TLS), the connection upgrades to TLS
//! after the hellos. The acceptor offers TLS only if the connector did. All later frames are
//! encrypted, including refusals. The TLS handshake authenticates both hellos
//! ([`tls_protocol`](crate::wire::tls_protocol)).

use alloc::boxed::Box;
use alloc::sync::Arc;

use super::Slot;
use super::handshake_steps::claims::Claim;
use crate::config::Config;
use crate::interface::{Context, Me};
use crate::types::{ChannelId, Epoch, Incarnation, Instance, NodeId, NodeSpec, Refusal};
use crate::wire::{
    FEATURE_BROADCAST_BATCHES, FEATURE_BROADCAST_FLOW, FEATURE_BROADCAST_SUMMARIES, FEATURE_CUSTOM,
    FEATURE_DIRECT_NEWS, FEATURE_FENCES, FEATURE_FLOW, FEATURE_LEASE_OPTIONS, FEATURE_LEASES,
    FEATURE_LZ4, FEATURE_ON_DEMAND, FEATURE_ORDER, FEATURE_TIMEOUTS, FEATURE_TLS, FEATURE_TRACES,
    Hello, Nonce, Proof, Role, VersionRange,
};

/// The current state of a handshake.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Connector: has sent its hello.
    ExpectHello(Hello),
    /// Acceptor: has not sent anything yet.
    ExpectFirstHello,
    /// Acceptor: is refusing this hello, which is stored because the refusal's proof covers it.
    RefusingHello(Hello),
    /// Acceptor: waits for `Confirm`. Holds the connector's hello, then the acceptor's.
    ExpectConfirm(Hello, Hello),
    /// Acceptor: waits for the manager to admit or refuse the peer. Holds the connector's hello,
    /// this node's proof and the connector's spec.
    AwaitingManager(Hello, Option<Proof>, Arc<NodeSpec>),
    /// Connector: has sent `Confirm`. Holds the connector's hello, then the acceptor's.
    ExpectAccept(Hello, Hello),
    /// Paused, because a node with the peer's name is already connected. That node is pinged to
    /// check whether it is alive.
    Claiming(Box<Claim>),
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

pub(super) fn hello(cx: &Context<'_>, role: Role, of: &HelloOptions, nonce: Nonce) -> Hello {
    let Context { me, config, .. } = cx;
    // Cannot fail: a channel id always comes from this configuration, and the membership channel
    // always exists.
    let channels = &config.channels;
    let channel = channels.name(of.channel).or_else(|| channels.name(ChannelId::MEMBERSHIP));
    Hello {
        versions: VersionRange::OURS,
        features: FEATURE_LZ4
            | FEATURE_BROADCAST_FLOW
            | FEATURE_BROADCAST_SUMMARIES
            | FEATURE_CUSTOM
            | FEATURE_DIRECT_NEWS
            | FEATURE_FLOW
            | FEATURE_ORDER
            | FEATURE_LEASES
            | FEATURE_FENCES
            | FEATURE_LEASE_OPTIONS
            | FEATURE_TIMEOUTS
            | FEATURE_TRACES
            | u64::from(of.dial_kind)
            | if config.on_demand.enabled { FEATURE_ON_DEMAND } else { 0 }
            | if cx.routes.has_broadcast_batches { FEATURE_BROADCAST_BATCHES } else { 0 }
            | if of.tls { FEATURE_TLS } else { 0 },
        max_frame: config.connections.max_frame,
        role,
        incarnation: me.instance.incarnation,
        epoch: of.epoch,
        expected: of.expected,
        lane: of.lane,
        nonce,
        cluster: config.cluster.clone(),
        name: me.spec.name().clone(),
        channel: channel.expect("every configuration has a membership channel").clone(),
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
pub(super) fn check_hello(me: &Me, config: &Config, theirs: &Hello) -> Result<(), Refusal> {
    if VersionRange::OURS.common(theirs.versions).is_none() {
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
