//! The maximum backoff between two dials, whose default depends on the manager.
//!
//! [`ConnectionsConfig::retry_most`] is a plain duration, so one value that nobody would configure
//! stands for the default. In files it is written `"auto"`.

use core::fmt;
use core::time::Duration;

use serde::de::value::StrDeserializer;
use serde::de::{Error, Visitor};
use serde::{Deserializer, Serializer};

use super::{Config, ConnectionsConfig, duration_text};

const AUTO: &str = "auto";
/// The default of a full mesh, in which no other path replaces a missing session.
const MESH_BACKOFF: Duration = Duration::from_secs(5);
const DEFAULT_BACKOFF: Duration = Duration::from_secs(30);

impl ConnectionsConfig {
    /// The value of [`retry_most`](Self::retry_most) that lets the node choose. It is 30 s and a
    /// millisecond, so it is also an upper bound of that choice.
    pub const AUTO_BACKOFF: Duration = Duration::from_millis(30_001);

    /// The maximum backoff after a session that closed soon after it had opened. Such a session
    /// disturbs both nodes much more than a failed dial does.
    pub(crate) fn max_session_backoff(&self) -> Duration {
        if self.retry_most == Self::AUTO_BACKOFF { DEFAULT_BACKOFF } else { self.retry_most }
    }
}

impl Config {
    /// The maximum backoff after a failed dial.
    pub(crate) fn max_dial_backoff(&self) -> Duration {
        let connections = &self.connections;
        if connections.retry_most == ConnectionsConfig::AUTO_BACKOFF && self.manager.is_full_mesh()
        {
            return MESH_BACKOFF.max(connections.retry_least);
        }
        connections.max_session_backoff()
    }
}

pub(super) fn serialize<S: Serializer>(backoff: &Duration, to: S) -> Result<S::Ok, S::Error> {
    match *backoff {
        ConnectionsConfig::AUTO_BACKOFF => to.serialize_str(AUTO),
        _ => duration_text::serialize(backoff, to),
    }
}

pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Duration, D::Error> {
    from.deserialize_str(BackoffVisitor)
}

struct BackoffVisitor;

impl Visitor<'_> for BackoffVisitor {
    type Value = Duration;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("\"auto\", or a whole number and a unit between quotes, as in \"1500ms\"")
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Duration, E> {
        match text.trim() {
            AUTO => Ok(ConnectionsConfig::AUTO_BACKOFF),
            _ => duration_text::deserialize(StrDeserializer::new(text)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::HyParViewConfig;

    #[test]
    fn only_the_default_backoff_of_a_full_mesh_ends_at_five_seconds() {
        let max_backoff = |change: fn(&mut Config)| {
            let mut config = Config::default();
            change(&mut config);
            config.max_dial_backoff()
        };
        assert_eq!(max_backoff(|_| ()), MESH_BACKOFF);
        assert_eq!(max_backoff(|it| it.connections.retry_most = DEFAULT_BACKOFF), DEFAULT_BACKOFF);
        assert_eq!(
            max_backoff(|it| it.manager = HyParViewConfig::default().into()),
            DEFAULT_BACKOFF
        );
        assert_eq!(
            max_backoff(|it| it.connections.retry_least = 2 * MESH_BACKOFF),
            2 * MESH_BACKOFF
        );
    }
}
