//! The configuration of acknowledged and causal delivery.

use alloc::vec::Vec;
use core::time::Duration;

use serde::{Deserialize, Serialize};

use super::{duration_text, within};
use crate::types::{ConfigError, LabelName};
use crate::wire::MAX_DEPENDENCIES;

/// The maximum number of labels for causal delivery.
pub const MAX_LABELS: usize = 64;

/// Acknowledged and causal delivery. See [`delivery`](crate::messaging::delivery).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct DeliveryConfig {
    /// How long the node keeps retransmitting an unacknowledged message. After this time the
    /// message fails, and the node notifies the application. A message can set a shorter time. At
    /// most one hour. Default 60 s. (Partisan retries forever.) Nodes that share a causal label
    /// need the same value, because each waits this long for the others' messages. It must not be zero.
    #[serde(with = "duration_text")]
    pub expire_after: Duration,
    /// The initial timeout before an unacknowledged message is retransmitted on the same
    /// connection. It doubles each time, up to [`DeliveryConfig::retransmit_most`]. If the
    /// connection is lost, the node retransmits immediately. Default 1 s (Partisan's
    /// `retransmit_interval`). It must not be zero.
    #[serde(with = "duration_text")]
    pub retransmit_after: Duration,
    /// The maximum retransmission timeout. A relayed message is retransmitted after this long even
    /// if no probe was answered. Default 30 s. At least `retransmit_after`.
    #[doc(alias = "max_retransmit_interval")]
    #[serde(with = "duration_text")]
    pub retransmit_most: Duration,
    /// How long the node delays acknowledgments in order to batch them. Default 0, which batches
    /// them only while the driver handles one batch of events.
    #[serde(with = "duration_text")]
    pub acknowledge_after: Duration,
    /// The maximum number of unacknowledged messages for one node, 1 to 16,777,216. All nodes share twice
    /// as many, and each gets at most as many as are still free. Beside a full mailbox, the node's other
    /// mailboxes may add a fifth. Default 65,536.
    pub max_outstanding: usize,
    /// The maximum total payload size of unacknowledged messages for one node, 1 KiB to 1 TiB. It is
    /// shared like [`max_outstanding`](Self::max_outstanding). It also bounds
    /// the size of the received messages that [`max_waiting`](Self::max_waiting) counts. Default
    /// 64 MiB.
    pub max_outstanding_bytes: usize,
    /// The reordering window for each sender, in messages, 1 to 65,536. The receiver accepts a
    /// message beyond the window only while it tracks fewer gaps than this. Otherwise the sender
    /// retransmits the message. Default 65,536.
    pub max_ahead: usize,
    /// The maximum number of unacknowledged relayed messages to one target, 1 to 65,536. Further
    /// ones are queued. Default 64.
    pub relay_window: usize,
    /// The maximum number of messages in flight on a monotonic channel, for each destination and
    /// key, 1 to 65,536. Beyond that, only the newest message is queued, and it replaces older
    /// ones. Default 16.
    pub monotonic_window: usize,
    /// The maximum number of (destination, key) pairs with unacknowledged messages on monotonic
    /// channels, 1 to 1,048,576. The node refuses messages for further pairs. The same limit
    /// applies to the pairs that it tracks for each sender. A message is dropped after
    /// [`expire_after`](Self::expire_after) if its node has left, was removed, or cannot be reached
    /// by a session on demand. The pairs of nodes that are down do not count against healthy nodes.
    /// Default 4,096.
    pub max_places: usize,
    /// The maximum number of senders that the node tracks for duplicate detection, 1 to 1,048,576.
    /// It evicts the least recently active sender, and connected senders last. Default 4,096.
    pub max_senders: usize,
    /// The labels for causal delivery, at most [`MAX_LABELS`]. All nodes must have the same labels,
    /// and each label may be listed only once. None by default.
    pub labels: Vec<LabelName>,
    /// The maximum number of received messages that are buffered until their predecessors arrive, 1
    /// to 1,048,576. The limit applies to the causal messages of each label, and to the ordered
    /// messages of each sender. The receiver rejects further ones, and the sender retransmits them.
    /// Default 1,024.
    pub max_waiting: usize,
    /// How many idempotency keys ([`SendReliable::id`](crate::SendReliable::id)) the node remembers
    /// for each sender even if they are old, 1 to 65,536. Default 256.
    pub max_ids: usize,
    /// The maximum number of dependencies of a causal message, 1 to 1,024. The node refuses to
    /// send a message with more, until acknowledgments arrive. Default 1,024.
    pub max_dependencies: usize,
    /// How long a causal or ordered message waits for earlier ones, and how long the node remembers
    /// dependencies. It must be at least twice [`DeliveryConfig::expire_after`], because messages
    /// that have not arrived by then never will. Default 120 s.
    #[doc(alias = "causal_timeout")]
    #[serde(with = "duration_text")]
    pub causal_patience: Duration,
}

impl Default for DeliveryConfig {
    fn default() -> Self {
        Self {
            expire_after: Duration::from_secs(60),
            retransmit_after: Duration::from_secs(1),
            retransmit_most: Duration::from_secs(30),
            acknowledge_after: Duration::ZERO,
            max_outstanding: 1 << 16,
            max_outstanding_bytes: 64 << 20,
            max_ahead: 1 << 16,
            relay_window: 64,
            monotonic_window: 16,
            max_places: 4_096,
            max_senders: 4_096,
            labels: Vec::new(),
            max_waiting: 1_024,
            max_ids: 256,
            max_dependencies: 1_024,
            causal_patience: Duration::from_secs(120),
        }
    }
}

/// The maximum value of `expire_after`.
pub(crate) const MAX_EXPIRY: Duration = Duration::from_secs(3_600);

impl DeliveryConfig {
    pub(super) fn validate(&self) -> Result<(), ConfigError> {
        let durations = [
            ("delivery.expire_after", self.expire_after),
            ("delivery.retransmit_after", self.retransmit_after),
        ];
        for (key, duration) in durations {
            if duration.is_zero() {
                return Err(ConfigError::Zero { key });
            }
        }

        let partial_second = u64::from(self.expire_after.subsec_nanos() > 0);
        let seconds = self.expire_after.as_secs().saturating_add(partial_second);
        within("delivery.expire_after", seconds, 1, MAX_EXPIRY.as_secs())?;

        let order = |smaller, greater| Err(ConfigError::Order { smaller, greater });
        if self.retransmit_most < self.retransmit_after {
            return order("delivery.retransmit_after", "delivery.retransmit_most");
        }
        if self.causal_patience < 2 * self.expire_after {
            return order("twice delivery.expire_after", "delivery.causal_patience");
        }

        within("delivery.max_outstanding", self.max_outstanding as u64, 1, 1 << 24)?;
        let bytes = self.max_outstanding_bytes as u64;
        within("delivery.max_outstanding_bytes", bytes, 1 << 10, 1 << 40)?;
        within("delivery.max_ahead", self.max_ahead as u64, 1, 1 << 16)?;
        within("delivery.relay_window", self.relay_window as u64, 1, 1 << 16)?;
        within("delivery.monotonic_window", self.monotonic_window as u64, 1, 1 << 16)?;
        within("delivery.max_places", self.max_places as u64, 1, 1 << 20)?;
        within("delivery.max_senders", self.max_senders as u64, 1, 1 << 20)?;
        within("delivery.labels", self.labels.len() as u64, 0, MAX_LABELS as u64)?;
        within("delivery.max_waiting", self.max_waiting as u64, 1, 1 << 20)?;
        within("delivery.max_ids", self.max_ids as u64, 1, 1 << 16)?;
        within(
            "delivery.max_dependencies",
            self.max_dependencies as u64,
            1,
            MAX_DEPENDENCIES as u64,
        )?;

        for (index, label) in self.labels.iter().enumerate() {
            if self.labels[..index].contains(label) {
                return Err(ConfigError::LabelTwice { label: label.clone() });
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_expire_after_an_hour_at_most() {
        let after = |expire_after| {
            let causal_patience = Duration::MAX;
            let config = DeliveryConfig { expire_after, causal_patience, ..Default::default() };
            config.validate()
        };
        assert_eq!(after(MAX_EXPIRY), Ok(()));
        for longer in [MAX_EXPIRY + Duration::from_millis(1), Duration::MAX] {
            assert!(matches!(after(longer), Err(ConfigError::Range { .. })));
        }
    }

    #[test]
    fn a_duplicate_label_is_rejected_and_named_in_the_error() {
        let label = |name| LabelName::new(name).unwrap();
        let labels = [label("room"), label("hall"), label("room")];
        let config = DeliveryConfig { labels: labels[..2].into(), ..DeliveryConfig::default() };
        assert_eq!(config.validate(), Ok(()));
        let twice = DeliveryConfig { labels: labels.into(), ..config }.validate();
        assert_eq!(twice, Err(ConfigError::LabelTwice { label: label("room") }));
    }
}
