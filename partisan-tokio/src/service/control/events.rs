//! Formats a node's events for its console and for `partisan ctl monitor`.

use partisan_proto::internals::interface::advice_for_write;
use partisan_proto::processes::groups::RosterEvent;
use partisan_proto::types::CloseReason;

use crate::membership::Notification;
use crate::{Node, NodeEvent, NodeId, NodeName};

/// A human-readable description of an event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Described {
    /// A symbol for the kind of event, which the console prints before the text.
    pub mark: char,
    /// The kind of event, for scripts.
    pub kind: &'static str,
    /// The node that the event is about.
    pub node: Option<NodeId>,
    pub text: String,
}

/// Describes an event. Channel and lane events are skipped, because `connections` covers them.
pub fn describe(node: &Node, event: &NodeEvent) -> Option<Described> {
    let warning = |kind, text| Described { mark: '!', kind, node: None, text };

    Some(match event {
        NodeEvent::Notification(notification) if notification.is_repetition() => return None,
        NodeEvent::Notification(notification) => {
            let (mark, kind, about) = classify(notification)?;
            let manager = &node.config().manager;
            let text = notification.describe_under(manager, |id| node.name_of(id)).to_string();
            Described { mark, kind, node: about, text }
        }
        NodeEvent::Recovered(recovered) => warning(
            "state-unusable",
            format!(
                "the stored membership is unusable ({}); it is kept as {}, and the node starts \
                 without it: join again",
                recovered.error,
                recovered.kept_as.display()
            ),
        ),
        NodeEvent::PersistFailed { error } => warning(
            "state-not-stored",
            format!("the membership cannot be stored: {error}{}", advice_for_write(error)),
        ),
        NodeEvent::DiscoveryFailed { provider, error } => {
            warning("discovery-failed", format!("{provider}: no nodes were found: {error}"))
        }
        NodeEvent::DiscoveryEnded { text } => warning("discovery-ended", text.clone()),
        NodeEvent::HttpHostRefused { text } => warning("http-host-refused", text.clone()),
        NodeEvent::AddressLost { text } => warning("address-lost", text.clone()),
        NodeEvent::CertificateWarning { text } => warning("certificate-warning", text.clone()),
        NodeEvent::TooManyHttpConnections { source } => warning(
            "too-many-pending",
            format!(
                "the HTTP port has too many connections, the most from {source}; idle ones are closed"
            ),
        ),
        NodeEvent::Missed(count) => {
            warning("events-missed", format!("{count} events were missed: the reader was too slow"))
        }
    })
}

/// Describes an event of the roster.
pub fn describe_roster(event: &RosterEvent) -> Option<Described> {
    let entry = event.entry();
    let name = entry.name();
    let tags = Vec::from_iter(entry.tags().iter().map(ToString::to_string)).join(", ");
    let tags = if tags.is_empty() { "no tags".into() } else { format!("the tags {tags}") };

    let (mark, kind, text) = match event {
        RosterEvent::Joined(_) => ('+', "roster-joined", format!("{name} joined with {tags}")),
        RosterEvent::Updated(_) => ('=', "roster-updated", format!("{name} now has {tags}")),
        RosterEvent::Left(_) => ('-', "roster-left", format!("{name} left")),
        RosterEvent::Failed(_) => ('-', "roster-failed", format!("{name} failed")),
        _ => return None,
    };
    Some(Described { mark, kind, node: Some(entry.id()), text: format!("roster: {text}") })
}

/// Why a session has ended, for scripts. `None` for any other event.
pub fn reason(event: &NodeEvent) -> Option<&'static str> {
    let NodeEvent::Notification(Notification::NodeDown { reason, .. }) = event else { return None };
    Some(match reason {
        CloseReason::Left => "left",
        CloseReason::Removed => "removed",
        CloseReason::Stopped => "stopped",
        CloseReason::Requested => "requested",
        CloseReason::NotWanted | CloseReason::Surplus => "not-needed",
        CloseReason::Replaced => "replaced",
        CloseReason::ClosedByPeer => "closed-by-peer",
        CloseReason::Broken => "broken",
        CloseReason::PingTimeout => "ping-timeout",
        CloseReason::Stalled => "stalled",
        CloseReason::Malformed(_) | CloseReason::Misbehaved(_) => "misbehaved",
        _ => "other",
    })
}

/// Returns a notification's console symbol, its kind and the node that it concerns.
fn classify(notification: &Notification) -> Option<(char, &'static str, Option<NodeId>)> {
    Some(match notification {
        Notification::MemberJoined { spec, .. } => ('+', "member-joined", Some(spec.id())),
        Notification::MemberLeft { node } => ('-', "member-left", Some(*node)),
        Notification::MemberForgotten { node } => ('-', "member-forgotten", Some(*node)),
        Notification::NodeUp { instance, .. } => ('^', "node-up", Some(instance.node)),
        Notification::PeerTrusted { instance } => ('^', "node-trusted", Some(instance.node)),
        Notification::NodeDown { instance, .. } => ('v', "node-down", Some(instance.node)),
        Notification::PeerSuspected { instance, .. } => {
            ('?', "node-suspected", Some(instance.node))
        }
        Notification::JoinEnded { result: Ok(node) } => ('=', "joined", Some(*node)),
        Notification::JoinEnded { result: Err(_) } => ('!', "join-failed", None),
        Notification::PartitionResolved { .. } => ('=', "partition-resolved", None),
        Notification::PartitionInjected { .. } => ('!', "partition-injected", None),
        Notification::DialFailed { node, .. } => (' ', "dial-failed", *node),
        Notification::ContactDialFailed { contact, .. } => {
            (' ', "dial-failed", contact.name.as_ref().map(NodeName::id))
        }
        Notification::Removed { .. } => ('!', "removed", None),
        Notification::RemovedWhileDown => ('=', "removed-while-down", None),
        Notification::PeerRefused { node, .. } => ('!', "node-refused", *node),
        Notification::PeerMisbehaved { node, .. } => ('!', "node-misbehaved", *node),
        Notification::EncryptionFailed { node, .. } => ('!', "encryption-failed", *node),
        Notification::LaneFailing(fault) => ('!', "lane-failing", Some(fault.peer.id())),
        Notification::TooManyPending { .. } => ('!', "too-many-pending", None),
        Notification::RelayFailed { to, .. } => ('!', "relay-failed", Some(*to)),
        Notification::BroadcastsMissed { origin, .. } => {
            ('!', "broadcasts-missed", Some(origin.node))
        }
        Notification::BroadcastsHeldBack { node, .. } => ('!', "broadcasts-held-back", Some(*node)),
        Notification::BroadcastReceiverSkipped { node, .. } => {
            ('!', "broadcast-receiver-skipped", Some(*node))
        }
        Notification::DuplicateName { .. } => ('!', "duplicate-name", None),
        Notification::LeaseLost { .. } => ('!', "lease-lost", None),
        Notification::LimitReached { .. } => ('!', "limit-reached", None),
        Notification::Leases { .. } => ('!', "leases", None),
        _ => return None,
    })
}
