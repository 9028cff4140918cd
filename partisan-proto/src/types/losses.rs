//! The ledger in which a node counts each message that it drops after a send has accepted it.

use alloc::sync::Arc;
use core::fmt;
use core::hash::{Hash, Hasher};
use core::sync::atomic::AtomicUsize;
use core::sync::atomic::Ordering::Relaxed;

use super::{CallError, CommandError, Failure};

const CAUSES: usize = LossCause::ALL.len();

/// Why a node has dropped a message of the application after a send had accepted it.
///
/// A full mailbox, lane or queue makes a sender wait, or fails its send. These are all the other cases. Each is a
/// [fault](Self::is_fault), or follows from a choice, such as a setting or a shutdown. A message counts on the node that drops it.
/// A call, or a `Group::offer`, counts nowhere, because its sender gets the error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum LossCause {
    /// A lane has broken, alone or with its session, before the peer had confirmed its casts and plain messages.
    /// They may have arrived, so this counts the lane once, as a doubt. The sender's monitors and links fire.
    BrokenLane,
    /// The lane of an `rpc_cast` has closed before the function had replied. It may have run.
    UnconfirmedCast,
    /// A cast, or a message of an actor or a timer, was for a peer that is down or unknown, or whose lane did not open
    /// in time. Waiting for a dead node would block the sender for good. The monitors of its destination fire.
    Unreachable,
    /// A message has waited for a session on demand that did not open. The monitors and links of its destination fire.
    NoSession,
    /// A cast, or a message of an actor, cannot be encoded, is too large, or names an unknown channel or handler.
    /// The node logs it, and the sender's monitors of its destination fire.
    Unsendable,
    /// A sender that cannot wait has exceeded a bound on memory:
    ///
    /// - An actor has buffered 256 MiB of output. It exits with `SystemLimit`.
    /// - A timer, or an actor that has crashed or was stopped, has sent 32 MiB past the backpressure of one receiver,
    ///   or 256 MiB past that of all peers. Its broadcasts and relayed messages have no way past backpressure at all.
    SenderOverflow,
    /// An actor was killed while it buffered output for a slow receiver, also by a link or by the loss of its lease.
    /// Its exit is announced at once, and no message may follow that.
    SenderKilled,
    /// A server of the library had 16 MiB of output for one peer, and one slow peer must not stop a service. The
    /// service repairs the loss, or tells its subscribers. This counts its own messages too.
    ServiceOverflow,
    /// A node has refused an `rpc_cast`, because its queue was full or it was shutting down. Functions may call back,
    /// so they never pause a lane. This counts on the sender's node.
    Refused,
    /// An acknowledged or monotonic message was not acknowledged within `delivery.expire_after`, or its peer has gone.
    Expired,
    /// No process, mailbox or function has the address. That includes what a starting node cannot hold, or holds for a
    /// name that it never registers. An `rpc_cast` counts on the sender's node.
    NoReceiver,
    /// A process has exited, or a mailbox was dropped, with the message in it, as in Erlang. Its monitors fire. The
    /// queued casts to functions at the end of a shutdown count too.
    Unhandled,
    /// A server has no code for a cast or a message, or a function cannot decode the argument of an `rpc_cast`. The
    /// node logs it. For a cast to a server, the monitors that the sender's node has on that server fire.
    NotUnderstood,
    /// The inbox was full, and was not opened within a minute of the node's start. Nobody would ever make room.
    UnopenedInbox,
    /// A broadcast will never arrive, because this node was disconnected or skipped for too long, or a starting node
    /// could not hold it. Its subscribers get `Missed`.
    BroadcastMissed,
    /// A publication has not reached this node, because its publisher has skipped the node, was canceled, or has lost
    /// its lane. The subscribers get `Missed`. A `Gap` has no known size, and does not count.
    PublicationMissed,

    /// A broadcast had no subscriber on this node.
    NoSubscriber,
    /// Like [`BrokenLane`](Self::BrokenLane), if either node has ended the session on purpose, as at its shutdown. The
    /// messages have usually arrived, except for those that were in flight to a node that stopped.
    ClosedLane,
    /// The mailbox of a process that subscribes to broadcasts was full. It gets `BroadcastsMissed`.
    FullProcess,
    /// A subscriber with `WhenFull::Miss` or `Overflow::DropOldest`, or one that has stalled, was full. It must not
    /// delay the others, and gets `Missed`. This counts once for each subscriber.
    SlowSubscriber,
    /// A newer value has replaced one on a monotonic channel.
    Superseded,
    /// A [relay](crate::messaging::relay) was full or had no route, and cannot pause a sender that is not its
    /// neighbor. Another copy may still arrive. The sender gets `RelayFailed`, if the relay can report it.
    NotRelayed,
    /// A message with the same idempotency key has been delivered.
    Duplicate,
    /// An [interposer](crate::messaging::interposition) or an injected [partition](crate::messaging::partitions) has
    /// dropped it. This may count calls too.
    Injected,
}

impl LossCause {
    /// All causes, the faults first.
    pub const ALL: &[Self] = &[
        Self::BrokenLane,
        Self::UnconfirmedCast,
        Self::Unreachable,
        Self::NoSession,
        Self::Unsendable,
        Self::SenderOverflow,
        Self::SenderKilled,
        Self::ServiceOverflow,
        Self::Refused,
        Self::Expired,
        Self::NoReceiver,
        Self::Unhandled,
        Self::NotUnderstood,
        Self::UnopenedInbox,
        Self::BroadcastMissed,
        Self::PublicationMissed,
        Self::NoSubscriber,
        Self::ClosedLane,
        Self::FullProcess,
        Self::SlowSubscriber,
        Self::Superseded,
        Self::NotRelayed,
        Self::Duplicate,
        Self::Injected,
    ];

    /// Whether an operator should learn of it. The other causes follow from a choice.
    #[must_use]
    pub const fn is_fault(self) -> bool {
        (self as usize) < Self::NoSubscriber as usize
    }

    /// The name in metrics.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::BrokenLane => "broken_lane",
            Self::UnconfirmedCast => "unconfirmed_cast",
            Self::Unreachable => "unreachable",
            Self::NoSession => "no_session",
            Self::Unsendable => "unsendable",
            Self::SenderOverflow => "sender_overflow",
            Self::SenderKilled => "sender_killed",
            Self::ServiceOverflow => "service_overflow",
            Self::Refused => "refused",
            Self::Expired => "expired",
            Self::NoReceiver => "no_receiver",
            Self::Unhandled => "unhandled",
            Self::NotUnderstood => "not_understood",
            Self::UnopenedInbox => "unopened_inbox",
            Self::BroadcastMissed => "broadcast_missed",
            Self::PublicationMissed => "publication_missed",
            Self::NoSubscriber => "no_subscriber",
            Self::ClosedLane => "closed_lane",
            Self::FullProcess => "full_process",
            Self::SlowSubscriber => "slow_subscriber",
            Self::Superseded => "superseded",
            Self::NotRelayed => "not_relayed",
            Self::Duplicate => "duplicate",
            Self::Injected => "injected",
        }
    }

    /// The cause for a send that has failed with an error which its sender does not get.
    #[doc(hidden)]
    #[must_use]
    pub const fn of_send(error: &CommandError) -> Self {
        match error {
            CommandError::PayloadTooLarge { .. }
            | CommandError::BroadcastTooLarge { .. }
            | CommandError::KeyTooLong { .. }
            | CommandError::UnknownChannel(_)
            | CommandError::NoSuchChannel(_)
            | CommandError::ReservedChannel
            | CommandError::UnknownHandler(_) => Self::Unsendable,
            CommandError::Partitioned(_) => Self::Injected,
            _ => Self::Unreachable,
        }
    }

    /// The cause for a lane that is in doubt at the end of its session.
    pub(crate) const fn of_lane(is_graceful: bool) -> Self {
        if is_graceful { Self::ClosedLane } else { Self::BrokenLane }
    }

    /// The cause for an `rpc_cast` that has ended with this error. `None` if its function has begun, or still will.
    #[doc(hidden)]
    #[must_use]
    pub const fn of_rpc_cast(error: &CallError) -> Option<Self> {
        Some(match error {
            CallError::NotSent(error) => Self::of_send(error),
            CallError::NoConnection => Self::UnconfirmedCast,
            CallError::Failed(Failure::Overloaded) => Self::Refused,
            CallError::Failed(Failure::NoFunction) => Self::NoReceiver,
            CallError::Failed(Failure::NotUnderstood) => Self::NotUnderstood,
            _ => return None,
        })
    }
}

/// How many messages a node has dropped since its start, by [cause](LossCause).
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct LossCounts([u64; CAUSES]);

impl LossCounts {
    /// The count of one cause.
    #[must_use]
    pub const fn of(&self, cause: LossCause) -> u64 {
        self.0[cause as usize]
    }

    /// Each cause with its count.
    pub fn iter(&self) -> impl Iterator<Item = (LossCause, u64)> + use<> {
        LossCause::ALL.iter().copied().zip(self.0)
    }

    /// The sum of all [faults](LossCause::is_fault).
    #[must_use]
    pub fn faults(&self) -> u64 {
        let faults = self.iter().filter(|(cause, _)| cause.is_fault());
        faults.map(|(_, count)| count).fold(0, u64::saturating_add)
    }

    /// The counter `casts_lost`.
    #[doc(hidden)]
    #[must_use]
    pub fn casts_lost(&self) -> u64 {
        use LossCause::{Refused, SenderOverflow, Unreachable, Unsendable};
        [Unreachable, Unsendable, SenderOverflow, Refused].map(|it| self.of(it)).iter().sum()
    }

    /// The counter `undeliverable`.
    #[doc(hidden)]
    #[must_use]
    pub const fn undeliverable(&self) -> u64 {
        self.of(LossCause::NoReceiver) + self.of(LossCause::Unhandled)
    }

    /// The counter `unreceived`.
    #[doc(hidden)]
    #[must_use]
    pub const fn unreceived(&self) -> u64 {
        self.of(LossCause::NoSubscriber) + self.of(LossCause::FullProcess)
    }
}

impl fmt::Debug for LossCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter().filter(|(_, count)| *count > 0)).finish()
    }
}

/// Counts the messages that a node and its driver drop. All clones share the counts, on any thread.
///
/// A driver gets the ledger of its node from [`Node::loss_ledger`](crate::Node::loss_ledger).
// The counts are `usize`, because some targets have no atomic `u64`.
#[derive(Clone, Debug, Default)]
pub struct LossLedger(Arc<[AtomicUsize; CAUSES]>);

impl LossLedger {
    /// Records that this many messages were dropped.
    #[inline]
    pub fn record(&self, cause: LossCause, count: u64) {
        if count > 0 {
            // A peer can claim any number of missed broadcasts.
            let add = |sum: usize| Some(sum.saturating_add(count.try_into().unwrap_or(usize::MAX)));
            _ = self.0[cause as usize].fetch_update(Relaxed, Relaxed, add);
        }
    }

    /// The count of one cause.
    #[must_use]
    pub fn count(&self, cause: LossCause) -> u64 {
        self.0[cause as usize].load(Relaxed) as u64
    }

    /// The counts of all causes.
    #[must_use]
    pub fn counts(&self) -> LossCounts {
        LossCounts(self.0.each_ref().map(|count| count.load(Relaxed) as u64))
    }
}

impl PartialEq for LossLedger {
    fn eq(&self, other: &Self) -> bool {
        self.counts() == other.counts()
    }
}

impl Eq for LossLedger {}

impl Hash for LossLedger {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.counts().hash(state);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::ordered::OrderedSet;

    #[test]
    fn each_cause_has_its_own_count_and_name() {
        let ledger = LossLedger::default();
        for (count, cause) in (1..).zip(LossCause::ALL) {
            ledger.clone().record(*cause, count);
        }
        assert!(ledger.counts().iter().eq(LossCause::ALL.iter().copied().zip(1..)));
        let names: OrderedSet<_> = LossCause::ALL.iter().map(|cause| cause.name()).collect();
        assert_eq!(names.len(), CAUSES);
    }

    #[test]
    fn a_choice_is_no_fault_and_no_count_wraps() {
        let ledger = LossLedger::default();
        ledger.record(LossCause::Superseded, 5);
        ledger.record(LossCause::Unhandled, 2);
        assert_eq!(ledger.counts().faults(), 2);

        ledger.record(LossCause::BroadcastMissed, u64::MAX);
        ledger.record(LossCause::BroadcastMissed, 1);
        assert!(ledger.counts().faults() >= usize::MAX as u64);
    }
}
