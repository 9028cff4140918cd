//! The settings of a node in an Erlang cluster.

use alloc::string::String;
use alloc::vec::Vec;

use super::authentication::Authentication;
use super::term::MAX_ATOM;
use crate::types::Duration;

/// The membership manager, which decides the topology. All nodes of a cluster must use the same.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Manager {
    /// A full mesh (`partisan_pluggable_peer_service_manager` with
    /// `partisan_full_membership_strategy`, the defaults).
    #[default]
    Pluggable,
    /// A partial view: each node has a few neighbors, which relay messages to the other nodes
    /// (`partisan_hyparview_peer_service_manager`).
    HyParView,
}

/// The settings of a [`Node`](super::Node). The defaults suit those of Erlang's Partisan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// The manager of the cluster (`peer_service_manager`).
    pub manager: Manager,
    /// How often the node gossips the membership to all members (`periodic_interval`). Under
    /// HyParView, how often it starts a shuffle (`shuffle_interval`).
    pub gossip_interval: Duration,
    /// The timeout for opening a connection.
    pub dial_timeout: Duration,
    /// The initial backoff after a failed dial. It doubles with each further failure.
    pub redial_min: Duration,
    /// The maximum backoff between dials, before jitter is added.
    pub redial_max: Duration,
    /// The timeout for a connection's handshake.
    pub handshake_timeout: Duration,
    /// How long a connection may be silent before the node sends a ping.
    pub ping_after: Duration,
    /// How long a connection may be silent before the node closes it.
    pub max_silence: Duration,
    /// Whether the node monitors the server of each call, as Erlang nodes do. If true, a call fails
    /// immediately when the server does not exist or exits. If false, such a call times out, but
    /// each call costs two messages instead of six.
    pub monitor_calls: bool,
    /// How often a message that requires an acknowledgment is retransmitted until it gets one.
    pub retransmit_interval: Duration,
    /// The maximum frame size in both directions, in bytes. This node skips larger incoming frames.
    /// Partisan 6 closes the connection instead (`max_message_size`), and Partisan 5 has no limit.
    pub max_frame: usize,
    /// The maximum number of inbound connections.
    pub max_connections: usize,
    /// The maximum number of bytes queued for a member while it is being dialed.
    pub max_waiting: usize,
    /// The maximum number of requests that await a reply.
    pub max_requests: usize,
    /// The maximum total number of remote monitors on this node's processes. Beyond the limit, the
    /// peer with the most monitors has an old one evicted, with the reason `system_limit`.
    pub max_monitors: usize,
    /// Name patterns for which the node replies `{error, declined}` to every call, unless the name
    /// is registered. `*` is a wildcard.
    ///
    /// Some Erlang programs call the same server on every member and cannot handle `noproc`. The
    /// default covers plum_db, whose anti-entropy would otherwise stop permanently.
    pub declined: Vec<String>,
    /// The shared keys, if the cluster authenticates its nodes. Without them, this node cannot join
    /// a cluster that requires authentication.
    pub authentication: Option<Authentication>,
}

impl Config {
    /// Whether the name matches a pattern in [`Config::declined`].
    pub(super) fn is_declined(&self, name: &str) -> bool {
        let is_match = |pattern: &String| {
            let Some((first, others)) = pattern.split_once('*') else {
                return name == pattern;
            };

            // The name must have the pattern's prefix and suffix, and the other parts in order
            // between them.
            let (middle, last) = others.rsplit_once('*').unwrap_or(("", others));
            let rest = name.strip_prefix(first).and_then(|rest| rest.strip_suffix(last));
            let after = |rest, part| str::split_once(rest, part).map(|(_, rest)| rest);
            rest.and_then(|rest| middle.split('*').try_fold(rest, after)).is_some()
        };

        // A name that is too long for an atom matches no pattern.
        name.chars().nth(MAX_ATOM).is_none() && self.declined.iter().any(is_match)
    }
}

impl Default for Config {
    fn default() -> Self {
        Self {
            manager: Manager::default(),
            gossip_interval: Duration::from_secs(10),
            dial_timeout: Duration::from_secs(5),
            redial_min: Duration::from_secs(1),
            redial_max: Duration::from_secs(30),
            handshake_timeout: Duration::from_secs(10),
            ping_after: Duration::from_secs(20),
            max_silence: Duration::from_secs(70),
            monitor_calls: true,
            retransmit_interval: Duration::from_secs(1),
            max_frame: 64 << 20,
            max_connections: 4096,
            max_waiting: 1 << 20,
            max_requests: 65_536,
            max_monitors: 65_536,
            declined: alloc::vec!["plum_db_partition_*_hashtree".into()],
            authentication: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcard_matches_any_text() {
        let is_match = |pattern: &str, name| {
            Config { declined: alloc::vec![pattern.into()], ..Config::default() }.is_declined(name)
        };

        for (pattern, name) in [("a", "a"), ("*", "a"), ("a*", "a"), ("a*b*c", "aXbbYc")] {
            assert!(is_match(pattern, name), "{pattern} {name}");
        }

        for (pattern, name) in [("a", "ab"), ("a*a", "a"), ("*a", "ab"), ("a*b*c*d", "acbd")] {
            assert!(!is_match(pattern, name), "{pattern} {name}");
        }
        assert!(!is_match("*", &"a".repeat(256)), "it is no atom");
    }
}
