//! The state of a node in JSON, for the live page.

mod concerns;

use std::time::{Duration, UNIX_EPOCH};

use partisan_proto::NodeId;
use partisan_proto::processes::keyed::KeyRouter;
use partisan_proto::processes::overview::{Leases, Loss, Mailbox, Overview, Total};
use serde::Serialize;
use tokio::time::timeout;

use self::concerns::{concerns, has_keys, is_missing};
use super::events::Recent;
use crate::api::Node;
use crate::driver::traffic::ChannelTraffic;
use crate::telemetry::counters;
use crate::telemetry::sample::{Peer, Sample, by_kind};

/// How many peers the page shows.
pub(super) const MAX_PEERS: usize = 500;
/// How long to wait for the event loop to report the manager's views.
const EVENT_LOOP_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Serialize)]
struct State<'a> {
    name: &'a str,
    cluster: String,
    incarnation: u64,
    addresses: Vec<String>,
    uptime_ms: u64,
    /// Why the node is not healthy.
    problem: Option<String>,
    concerns: Vec<String>,
    /// Whether the node has a secret or a certificate.
    has_keys: bool,
    /// When its certificate expires, in seconds since 1970.
    certificate_expires: Option<u64>,
    /// Set if the node has only a partial view of the cluster.
    partial_view: Option<PartialView>,
    /// Whether the routers of keyed servers also know the hosts that are not connected.
    knows_all_hosts: bool,
    members: usize,
    connected: usize,
    /// The sessions on demand. `None` if they are off.
    on_demand: Option<usize>,
    joins: usize,
    peers: Vec<PeerRow<'a>>,
    /// How many peers are left out.
    more_peers: usize,
    channels: Vec<ChannelRow<'a>>,
    mailboxes: Vec<MailboxRow>,
    /// The reasons for which connections have failed.
    failures: Vec<(&'static str, u64)>,
    events: Vec<EventRow>,
    verdicts: Verdicts,
    overview: &'a Overview<String>,
}

/// Judgments about the overview, computed here so that the page's script need not duplicate them.
#[derive(Serialize)]
struct Verdicts {
    /// Whether each of the fullest mailboxes is backlogged.
    behind: Vec<bool>,
    /// Whether each topic's last loss is recent.
    recent: Vec<bool>,
    has_majority: bool,
}

/// How many nodes are in each view of the manager.
#[derive(Serialize)]
struct PartialView {
    active: usize,
    passive: usize,
}

#[derive(Serialize)]
struct PeerRow<'a> {
    name: &'a str,
    addresses: &'a [String],
    connected: bool,
    /// Whether the peer should be connected but is not.
    missing: bool,
    encrypted: bool,
    neighbor: bool,
    queued: usize,
    round_trip_us: Option<u64>,
    failures: u32,
    last_failure: Option<&'a str>,
}

#[derive(Serialize)]
struct ChannelRow<'a> {
    name: &'a str,
    connections: usize,
    queued: usize,
    sent_bytes: u64,
    sent_frames: u64,
    received_bytes: u64,
    received_frames: u64,
}

#[derive(Serialize)]
struct MailboxRow {
    kind: &'static str,
    mailboxes: usize,
    messages: usize,
    bytes: usize,
}

#[derive(Serialize)]
struct EventRow {
    age_ms: u64,
    text: String,
}

pub(super) async fn state(
    node: &Node,
    sample: &Sample,
    recent: &Recent,
) -> serde_json::Result<String> {
    let spec = &sample.view.spec;
    let mut peers: Vec<&Peer> = sample.peers.iter().collect();
    // Missing peers first, then connected ones. The stable sort keeps each group sorted by name.
    peers.sort_by_key(|peer| (!is_missing(sample, peer), !peer.connected));
    let more_peers = peers.len().saturating_sub(MAX_PEERS);
    peers.truncate(MAX_PEERS);

    let failures = counters::failures(&sample.counters).into_iter();
    let failures =
        failures.map(|(reason, _, count)| (reason, count)).filter(|(_, count)| *count > 0);
    let expires =
        sample.certificate.as_ref().map(|status| status.expires.duration_since(UNIX_EPOCH));
    let partial_view = partial_view(node).await;
    let overview = node.overview().await.with_names(|id| name_of(node, id));
    let events = recent.list().into_iter();
    let events = events.map(|(age, text)| EventRow { age_ms: age.as_millis() as u64, text });
    let has_on_demand = sample.config.on_demand.enabled;

    serde_json::to_string(&State {
        name: spec.name().as_str(),
        cluster: sample.config.cluster.to_string(),
        incarnation: sample.view.instance.incarnation.0,
        addresses: spec.addresses().iter().map(ToString::to_string).collect(),
        uptime_ms: sample.uptime.as_millis() as u64,
        problem: sample.health().err().map(|error| error.to_string()),
        concerns: [concerns(sample, &recent.lost(node)), overview.concerns()].concat(),
        has_keys: has_keys(sample),
        certificate_expires: expires.map(|since| since.unwrap_or_default().as_secs()),
        partial_view,
        knows_all_hosts: KeyRouter::needs_groups(node.config()),
        members: sample.view.members.len(),
        connected: sample.connected(),
        on_demand: has_on_demand.then(|| sample.view.routes().on_demand().count()),
        joins: sample.status.as_ref().map_or(0, |status| status.joins),
        peers: peers.into_iter().map(|row| peer(sample, row)).collect(),
        more_peers,
        channels: sample.channels.iter().map(|(name, traffic)| channel(name, traffic)).collect(),
        mailboxes: by_kind(&overview.mailboxes).map(mailbox).collect(),
        failures: failures.collect(),
        events: events.collect(),
        verdicts: verdicts(&overview),
        overview: &overview,
    })
}

/// A node's name, or its ID if this node does not know the name.
pub(super) fn name_of(node: &Node, id: NodeId) -> String {
    node.name_of(id).map_or_else(|| format!("node {id}"), |name| name.to_string())
}

fn verdicts(overview: &Overview<String>) -> Verdicts {
    let losses = overview.topics.iter().flat_map(|topics| &topics.losses);
    Verdicts {
        behind: overview.mailboxes.fullest.iter().map(Mailbox::is_behind).collect(),
        recent: losses.map(Loss::is_recent).collect(),
        has_majority: overview.leases.as_ref().is_some_and(Leases::has_majority),
    }
}

async fn partial_view(node: &Node) -> Option<PartialView> {
    if !node.config().manager.has_partial_view() {
        return None;
    }
    // A timeout is ignored here, because the page already reports an unresponsive node.
    let views = timeout(EVENT_LOOP_TIMEOUT, node.views())
        .await
        .ok()
        .and_then(Result::ok)
        .unwrap_or_default();
    Some(PartialView { active: views.active.len(), passive: views.passive.len() })
}

fn peer<'a>(sample: &Sample, peer: &'a Peer) -> PeerRow<'a> {
    PeerRow {
        name: &peer.name,
        addresses: &peer.addresses,
        connected: peer.connected,
        missing: is_missing(sample, peer),
        encrypted: peer.encrypted,
        neighbor: peer.neighbor,
        queued: peer.queued,
        round_trip_us: peer.round_trip.map(|span| span.as_micros() as u64),
        failures: peer.failures,
        last_failure: peer.last_failure.as_deref(),
    }
}

fn channel<'a>(name: &'a str, traffic: &ChannelTraffic) -> ChannelRow<'a> {
    ChannelRow {
        name,
        connections: traffic.connections,
        queued: traffic.queued,
        sent_bytes: traffic.sent_bytes,
        sent_frames: traffic.sent_frames,
        received_bytes: traffic.received_bytes,
        received_frames: traffic.received_frames,
    }
}

fn mailbox((kind, total): (&'static str, &Total)) -> MailboxRow {
    let Total { mailboxes, messages, bytes, .. } = *total;
    MailboxRow { kind, mailboxes, messages, bytes }
}
