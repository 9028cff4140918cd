//! The kinds of one-way traffic that the receivers count separately.

use std::sync::atomic::{AtomicUsize, Ordering};

use super::{RECEIVERS, keep};

/// Messages from the sender to its receivers, or from every node to all others.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Flow {
    /// To the first receiver. Partisan sends to a mailbox, and the others publish.
    OneWay,
    /// To the mailbox of each receiver in turn. Only Partisan has this flow.
    Sends,
    /// To all receivers by Plumtree. Only Partisan has this flow.
    Broadcasts,
    /// From each of the five nodes to the other four. Partisan broadcasts, and the others publish.
    AllSend,
    /// To 1,000 topics in turn, each with one subscriber on each receiver.
    ManyTopics,
    /// To 1,000 topics in turn, which match one pattern on each receiver.
    OnePattern,
    /// To one topic, which matches one of 1,000 patterns on each receiver.
    ManyPatterns,
    /// To one topic with 100 subscribers on each receiver.
    ManySubscribers,
    /// To one topic with one subscriber on each receiver.
    OneTopic,
}

impl Flow {
    /// Receivers subscribe in this order, so all subscriptions work once those of the last flow do.
    pub(super) const ALL: [Self; 9] = [
        Self::OneWay,
        Self::Sends,
        Self::Broadcasts,
        Self::AllSend,
        Self::ManyTopics,
        Self::OnePattern,
        Self::ManyPatterns,
        Self::ManySubscribers,
        Self::OneTopic,
    ];

    /// The flows of one sender that all systems have. The sender tries them in this order.
    pub(super) const COMMON: [Self; 6] = [
        Self::OneTopic,
        Self::ManySubscribers,
        Self::ManyPatterns,
        Self::OnePattern,
        Self::ManyTopics,
        Self::OneWay,
    ];

    pub(super) const fn receivers(self) -> usize {
        match self {
            Self::OneWay => 1,
            Self::AllSend => RECEIVERS + 1,
            _ => RECEIVERS,
        }
    }

    /// The number of subscribers that each topic has on each receiver.
    pub(super) const fn subscribers(self) -> u64 {
        if matches!(self, Self::ManySubscribers) { 100 } else { 1 }
    }

    pub(super) const fn has_patterns(self) -> bool {
        matches!(self, Self::OnePattern | Self::ManyPatterns)
    }

    /// The names of the topics, or of the mailbox. Those that patterns match have levels.
    pub(super) fn names(self) -> impl Iterator<Item = String> {
        let row = self as u8;
        let topics = if matches!(self, Self::ManyTopics | Self::OnePattern) { 1_000 } else { 1 };
        (0..topics).map(move |topic| match self {
            Self::OnePattern => format!("row{row}/{topic}/heat"),
            Self::ManyPatterns => format!("row{row}/999/heat"),
            _ => format!("row{row}-topic{topic}"),
        })
    }

    /// The name of each topic, once for each of its subscribers on a receiver. Or the patterns, in which `any`
    /// matches one level.
    pub(super) fn subscriptions(self, any: char) -> Vec<String> {
        let row = self as u8;
        match self {
            Self::OnePattern => vec![format!("row{row}/{any}/heat")],
            Self::ManyPatterns => (0..1_000).map(|it| format!("row{row}/{it}/{any}")).collect(),
            _ => self.names().flat_map(|name| vec![name; self.subscribers() as usize]).collect(),
        }
    }
}

/// Returns a function that yields these values round-robin.
pub(super) fn round_robin<T: Sync + 'static>(
    values: Vec<T>,
) -> impl Fn() -> &'static T + Copy + Send {
    let values = keep(values);
    let next = keep(AtomicUsize::new(0));
    move || {
        let index = next.load(Ordering::Relaxed);
        next.store(if index + 1 < values.len() { index + 1 } else { 0 }, Ordering::Relaxed);
        &values[index]
    }
}
