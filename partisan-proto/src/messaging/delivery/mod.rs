//! Acknowledged messages, which are retransmitted until they arrive, and messages in causal order.
//!
//! ```text
//! sender                                    receiver
//! | Reliable {sequence, floor} -----------> |  on the lane of its choice; kept until acknowledged
//! | <---------- Acknowledgement {upto, also} |  membership channel, once for all of a turn
//! ```
//!
//! **Acknowledged messages.** Each incarnation of a node numbers its messages to each other node.
//! The sender keeps a message until it is acknowledged, and retransmits it in these cases: the
//! connection that carried it is lost, the next session begins, or no acknowledgement arrives for
//! some time, because a node on the way may have dropped the message. The receiver delivers each
//! number once for each incarnation of the sender. Its acknowledgements are cumulative and list
//! gaps.
//!
//! A message that is not acknowledged in time fails, and the sender's application is told once. The
//! message may have arrived all the same. The price is one acknowledgement for all messages that
//! arrive in one turn of the driver, and one timer for each peer.
//!
//! **Receivers.** A message is acknowledged only if its mailbox takes it ([`Receivers`]). While a name
//! is not registered, the sender retransmits the message, and later ones of its order wait. A
//! message for a process that has ended fails at once ([`CommandError::NoReceiver`]).
//!
//! **Causal messages** are acknowledged, too. Of two messages with the same label for the same
//! node, the receiver delivers the one that causally precedes the other first. Each message names
//! the messages that its receiver must deliver before it, and those that other nodes must deliver.
//! These are the causal barriers of Prakash, Raynal and Singhal, *An adaptive causal ordering
//! algorithm suited to mobile computing environments*, 1997. They need no matrix over all nodes,
//! because they contain only messages that are not known to be delivered. A message to a node
//! stands for all earlier ones to that node, and acknowledgements remove it.
//!
//! A causal message may wait for one that never arrives. If a message fails, its sender's later ones
//! skip it: they name the messages that it stood for instead. Other nodes stop naming it shortly
//! after `delivery.expire_after`, which all nodes must therefore have in common. In both cases the
//! message that waits is transmitted again at once. If its sender has ended or given up, too, it
//! waits for `delivery.causal_patience`. Messages that waited are delivered in their causal order.
//! A failed message is delivered in its place or not at all: headers go on naming it as expired,
//! and the receiver drops it once it has delivered a message that may follow it.
//!
//! **Restarts.** An acknowledged message is delivered once for each start of its receiver. Only the
//! application knows whether it had processed a message before it died, so a message that was not
//! acknowledged is delivered again after the next start. A causal message is for one incarnation of
//! its receiver, and fails with it ([`CommandError::PeerRestarted`]).
//!
//! A restarted application may remember messages of its previous incarnation. They precede its new
//! messages only if its node knows them as well. For this, the application can request the causal
//! past ([`Command::CausalPast`](crate::Command::CausalPast)). This is a few bytes that it stores
//! together with its state, in one atomic step, and returns after a restart
//! ([`Command::RecallCausalPast`](crate::Command::RecallCausalPast)). The node does not store the
//! causal past itself, because it could not do so in the same step. The original Partisan keeps
//! none of this across restarts.
//!
//! **Order.** Acknowledged messages alone keep no order: a retransmitted one arrives after later
//! ones. Messages with the same label from one node to another keep their order, on any channel and
//! with any key. *Ordered* messages ([`SendReliable::ordered`](crate::SendReliable::ordered)) keep
//! their order on one channel with one key. Each names its predecessor while that is not
//! acknowledged, and the receiver holds it until the predecessor is delivered. If a message fails,
//! the later ones skip it: they are retransmitted and name an earlier predecessor, or none. So the
//! receiver needs no lasting state for an order. An ordered message waits no longer than a causal
//! one.
//!
//! **Identifiers.** An application can give a message an identifier
//! ([`SendReliable::id`](crate::SendReliable::id)). With it, the receiver recognizes a message that
//! the application sends again after it failed or after a restart, when the message has a new
//! number.
//!
//! **Relayed messages.** While the receiver is not connected, messages that permit it go through
//! other nodes (`relay`), a few at a time, and so do their acknowledgements. They are numbered,
//! kept, retransmitted and delivered once like all others. No node reports whether an attempt
//! succeeded, and the next attempt may take another path. But a message that is too long for a node
//! on its path fails at once ([`CommandError::RelayTooLarge`]). Two kinds of messages are refused
//! instead of relayed: causal ones, because they need a known incarnation of their receiver, and
//! those of monotonic channels.
//!
//! **Snapshots of virtual machines.** A sender that is restored to an earlier state does not get a
//! success for messages that did not arrive (`reused_numbers`). Messages from before the snapshot
//! may arrive twice. So may the messages of a node that takes a later incarnation while it runs,
//! because its clock was set back: it waits a second for acknowledgements, and then sends the other
//! messages again. Third nodes may know causal ones by the earlier incarnation; their messages that
//! depend on them then wait for `delivery.expire_after`.
//!
//! On a **monotonic** channel only the newest message matters (`newest`).
//!
//! **Leaving.** When a node leaves its cluster, its incarnation ends. Its messages that are not
//! acknowledged fail ([`CommandError::Left`]). Messages that others have sent to it fail as well if
//! it has not acknowledged them ([`CommandError::PeerLeft`]), as soon as the senders learn that it
//! left. Messages sent to it later wait for its return. After its return, it does not deliver
//! messages again that it delivered before, unless it was restarted.
//!
//! The models are Partisan's `partisan_acknowledgement_backend` and `partisan_causality_backend`.
//! Unlike them, this module drops duplicates, keeps causality across third parties and for many
//! labels, and bounds its tables.

mod ascending;
mod causal;
mod expiries;
mod incoming;
mod monotonic;
mod newest;
mod outgoing;
mod past;
mod receivers;
mod receiving;
mod reused_numbers;
mod sending;
mod stamp;
#[cfg(test)]
mod tests;
mod times;

pub use crate::interface::Receivers;

pub(crate) use reused_numbers::hash_payload;

use alloc::vec::Vec;
use core::hash::Hash;

use self::causal::Causal;
use self::incoming::Incoming;
use self::outgoing::Outgoing;
use self::reused_numbers::MAX_NUMBER;
use crate::config::Config;
use crate::interface::{Change, Context, Timer, Transport};
use crate::types::ordered::OrderedMap;
use crate::types::{CloseReason, CommandError, Instance, LabelId, NodeId, Random, Seed};
use crate::wire::StableHasher;

/// The minimum number of message numbers to skip after new randomness, and the range above it.
const MIN_GAP: usize = 1 << 16;
const MAX_GAP: usize = 1 << 28;

/// Counters of acknowledged messages since the start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct DeliveryCounters {
    /// Messages sent by this node, each counted once.
    pub sent: u64,
    /// Transmissions after the first.
    pub retransmitted: u64,
    /// Messages of monotonic channels that were never sent, because a newer one replaced them.
    pub superseded: u64,
    /// Messages that were acknowledged.
    pub acknowledged: u64,
    /// Messages that were not acknowledged in time.
    pub expired: u64,
    /// Messages delivered here.
    pub delivered: u64,
    /// Messages that had been delivered here before.
    pub duplicates: u64,
    /// Arrivals of messages that had no receiver here, or came before earlier ones when there was
    /// no room for that. Their senders retransmit them, or are told. Also relayed messages of an
    /// earlier incarnation of their sender.
    pub refused: u64,
    /// Ordered and causal messages that a later one of their order has overtaken. They are not
    /// delivered, and not acknowledged.
    pub overtaken: u64,
    /// Causal messages with a label that is not configured here.
    pub unknown_label: u64,
    /// Causal messages that were delivered although an earlier message had not arrived in time.
    pub out_of_patience: u64,
    /// Ordered messages that were delivered although an earlier one had not arrived in time.
    pub out_of_order: u64,
}

/// The acknowledged messages to and from other nodes.
#[derive(Debug)]
pub(crate) struct Deliveries {
    outgoing: OrderedMap<NodeId, Outgoing>,
    incoming: OrderedMap<NodeId, Incoming>,
    labels: OrderedMap<LabelId, Causal>,
    /// For all nodes together.
    outstanding: usize,
    bytes: usize,
    places: usize,
    /// The highest number that may have been used, for any receiver. New numbers are higher.
    used: u64,
    counters: DeliveryCounters,
}

impl Deliveries {
    pub(crate) fn new(config: &Config) -> Self {
        let labels = config.delivery.labels.iter();
        Self {
            outgoing: OrderedMap::new(),
            incoming: OrderedMap::new(),
            labels: labels.map(|name| (LabelId::of(name), Causal::default())).collect(),
            outstanding: 0,
            bytes: 0,
            places: 0,
            used: 0,
            counters: DeliveryCounters::default(),
        }
    }

    /// Skips a random count of numbers. If this node was restored to an earlier state, its next
    /// messages then do not get the numbers of messages that it sent after that state.
    pub(crate) fn reseed(&mut self, seed: &Seed) {
        let last = self.outgoing.values().map(Outgoing::last).fold(self.used, u64::max);
        let gap = MIN_GAP + Random::fork(seed, "message numbers").below(MAX_GAP);
        if last < MAX_NUMBER {
            self.used = last + gap as u64;
        }
        self.labels.values_mut().for_each(|causal| causal.skip(gap as u64));
    }

    pub(crate) fn fire(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl Transport,
        timer: Timer,
    ) {
        match timer {
            Timer::Retransmit(to) => self.on_retransmit_timer(cx, transport, to),
            Timer::Acknowledge(node) => self.acknowledge(cx, node),
            Timer::Causal => self.deliver_overdue_causal(cx),
            Timer::Ordered(node) => self.deliver_overdue_ordered(cx, node),
            _ => {}
        }
    }

    pub(crate) fn change(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl Transport,
        change: &Change,
    ) {
        match change {
            Change::PeerUp { instance, .. } => self.peer_up(cx, *instance),
            Change::LaneOpened { node } => self.flush(cx, transport, *node),
            Change::LaneClosed { node, connection } => {
                if let Some(outgoing) = self.outgoing.get_mut(node) {
                    outgoing.lost(|by| by == *connection);
                    self.flush(cx, transport, *node);
                }
            }
            Change::PeerDown { instance, reason, .. } => {
                if let Some(outgoing) = self.outgoing.get_mut(&instance.node) {
                    outgoing.lost(|_| true);
                    if is_over(*reason) {
                        self.peer_left(cx, instance.node);
                    }
                    self.flush(cx, transport, instance.node);
                    self.forget_idle(cx, instance.node);
                }
            }
            Change::Release { node, reason } if is_over(*reason) => {
                self.peer_left(cx, *node);
                self.set_timer(cx, *node);
                self.forget_idle(cx, *node);
            }
            Change::Relayed { from, parcel } => self.receive_relayed(cx, transport, *from, parcel),
            Change::RelayTooLarge { to, sequence }
                if self.outgoing.get(to).is_some_and(|all| all.is_relayed(*sequence)) =>
            {
                self.settle(cx, *to, &[*sequence], Some(&CommandError::RelayTooLarge(*to)));
                self.flush(cx, transport, *to);
            }
            Change::Partitioned => {
                let peers: Vec<NodeId> = self.outgoing.keys().copied().collect();
                peers.into_iter().for_each(|node| self.drained(cx, transport, node));
            }
            Change::Stopping => self.end(cx, &CommandError::Stopping),
            Change::Reborn { .. } => self.end(cx, &CommandError::Left),
            _ => {}
        }
    }

    /// Handles the start of a session. Messages for an earlier incarnation of the peer fail.
    fn peer_up(&mut self, cx: &mut Context<'_>, instance: Instance) {
        if let Some(outgoing) = self.outgoing.get(&instance.node) {
            let old = outgoing.for_other_incarnations(instance);
            self.settle(cx, instance.node, &old, Some(&CommandError::PeerRestarted(instance.node)));
        }
        if let Some(outgoing) = self.outgoing.get_mut(&instance.node) {
            outgoing.connected();
            outgoing.skip_to(self.used);
            for (label, message) in outgoing.rename(cx.me.instance) {
                self.labels.entry(label).or_default().rename(instance, message, cx.me.instance);
            }
        }
        self.deliver_all_causal(cx);
    }

    /// Handles a peer that has left the cluster. Messages that are not on their way on a connection
    /// fail.
    fn peer_left(&mut self, cx: &mut Context<'_>, node: NodeId) {
        let lost = self.outgoing.get(&node).map(Outgoing::not_under_way).unwrap_or_default();
        self.settle(cx, node, &lost, Some(&CommandError::PeerLeft(node)));
    }

    /// Ends this incarnation of the node. Delivered messages stay known, because the application
    /// continues in the next one.
    fn end(&mut self, cx: &mut Context<'_>, error: &CommandError) {
        let peers: Vec<NodeId> = self.outgoing.keys().copied().collect();
        for to in peers {
            let all = self.outgoing.get(&to).map(Outgoing::all).unwrap_or_default();
            self.settle(cx, to, &all, Some(error));
            cx.timers.cancel(Timer::Retransmit(to));
        }
        for (node, incoming) in self.incoming.iter_mut() {
            cx.timers.cancel(Timer::Acknowledge(*node));
            cx.timers.cancel(Timer::Ordered(*node));
            incoming.pause();
        }
        cx.timers.cancel(Timer::Causal);
        self.places = 0;
        self.outgoing.clear();
        self.labels.values_mut().for_each(|causal| *causal = Causal::default());
    }

    /// How many messages wait for their acknowledgement, including those of monotonic channels, and
    /// how many causal and ordered messages wait for others.
    pub(crate) fn counts(&self) -> (usize, usize) {
        let causal: usize = self.labels.values().map(Causal::waiting).sum();
        let ordered: usize = self.incoming.values().map(Incoming::held).sum();
        (self.outstanding + self.places, causal + ordered)
    }

    pub(crate) const fn counters(&self) -> DeliveryCounters {
        self.counters
    }

    pub(crate) fn fingerprint(&self, hasher: &mut StableHasher) {
        self.outgoing.hash(hasher);
        self.incoming.hash(hasher);
        self.labels.hash(hasher);
    }
}

/// Whether a session ended because its peer left the cluster or was removed.
const fn is_over(reason: CloseReason) -> bool {
    matches!(reason, CloseReason::Left | CloseReason::Removed)
}
