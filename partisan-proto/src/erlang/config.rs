//! The settings of a node in an Erlang cluster.

use alloc::string::String;
use alloc::vec::Vec;

use super::authentication::Authentication;
use super::term::MAX_ATOM;
use crate::types::Duration;

/// Which members a node is connected to. All nodes of a cluster need the same manager.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Manager {
    /// All of them (`partisan_pluggable_peer_service_manager` with
    /// `partisan_full_membership_strategy`, the defaults).
    #[default]
    Pluggable,
    /// A few neighbors, which pass on messages to the others
    /// (`partisan_hyparview_peer_service_manager`).
    HyParView,
}

/// The settings of a [`Node`](super::Node). The defaults fit the defaults of Partisan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// The manager of the cluster (`peer_service_manager`).
    pub manager: Manager,
    /// How often the node sends the membership to all members (`periodic_interval`), or to a
    /// neighbor of HyParView (`shuffle_interval`).
    pub gossip_interval: Duration,
    /// The time limit for opening a connection.
    pub dial_timeout: Duration,
    /// The time until the first repetition of a failed dial. It doubles with each failure.
    pub redial_min: Duration,
    /// The greatest time between two dials.
    pub redial_max: Duration,
    /// The time limit for the handshake of a connection.
    pub handshake_timeout: Duration,
    /// How long a connection may be silent before the node sends a ping.
    pub ping_after: Duration,
    /// How long a connection may be silent before the node closes it.
    pub max_silence: Duration,
    /// Whether the node monitors the server of each call, as Erlang nodes do. Then a call to a
    /// server that does not exist or ends fails at once. Without, it fails after its timeout, and
    /// takes two messages in place of six.
    pub monitor_calls: bool,
    /// How often an acknowledged message is sent again.
    pub retransmit_interval: Duration,
    /// The greatest size of a frame, in bytes, in both directions. The node skips a longer one that
    /// arrives. Partisan 6 closes the connection instead (`max_message_size`); Partisan 5 has no limit.
    pub max_frame: usize,
    /// How many connections others may have open to this node.
    pub max_connections: usize,
    /// How many bytes may wait for a connection to a member that is being dialed.
    pub max_waiting: usize,
    /// How many requests may wait for their answers.
    pub max_requests: usize,
    /// How many monitors all other nodes together may have on processes of this node. Beyond that,
    /// the node that has the most loses an old one, with the reason `system_limit`.
    pub max_monitors: usize,
    /// The names that answer every call with `{error, declined}` while nothing is registered under
    /// them. `*` stands for any text.
    ///
    /// Some Erlang programs call the same server on every member and do not survive `noproc`. The
    /// default holds the names of plum_db, whose anti-entropy would stop for ever.
    pub declined: Vec<String>,
    /// The keys of a cluster that authenticates its nodes. Without them, the node refuses to join one
    /// that demands it.
    pub authentication: Option<Authentication>,
}

impl Config {
    /// Whether the name fits one of [`Config::declined`].
    pub(super) fn is_declined(&self, name: &str) -> bool {
        let fits = |pattern: &String| {
            let Some((first, others)) = pattern.split_once('*') else {
                return name == pattern;
            };
            let (middle, last) = others.rsplit_once('*').unwrap_or(("", others));
            let rest = name.strip_prefix(first).and_then(|rest| rest.strip_suffix(last));
            let behind = |rest, part| str::split_once(rest, part).map(|(_, rest)| rest);
            rest.and_then(|rest| middle.split('*').try_fold(rest, behind)).is_some()
        };
        name.chars().nth(MAX_ATOM).is_none() && self.declined.iter().any(fits)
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
    fn a_star_stands_for_any_text() {
        let fits = |pattern: &str, name| {
            Config { declined: alloc::vec![pattern.into()], ..Config::default() }.is_declined(name)
        };
        for (pattern, name) in [("a", "a"), ("*", "a"), ("a*", "a"), ("a*b*c", "aXbbYc")] {
            assert!(fits(pattern, name), "{pattern} {name}");
        }
        for (pattern, name) in [("a", "ab"), ("a*a", "a"), ("*a", "ab"), ("a*b*c*d", "acbd")] {
            assert!(!fits(pattern, name), "{pattern} {name}");
        }
        assert!(!fits("*", &"a".repeat(256)), "it is no atom");
    }
}
