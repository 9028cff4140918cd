//! Reliable delivery: acknowledgements, retransmission, deduplication, and FIFO or causal order.
//!
//! ```text
//! sender                                    receiver
//! | Reliable {sequence, floor} -----------> |  on any lane; kept until acknowledged
//! | <---------- Acknowledgement {upto, also} |  on the membership channel; batched
//! ```
//!
//! # Acknowledged messages
//!
//! Each incarnation of a node assigns sequence numbers to its messages, per receiver. The sender
//! keeps a message until it is acknowledged. It retransmits when the connection is lost, when the
//! next session begins, and after a timeout, because an intermediate node may have dropped the
//! message. The receiver delivers each sequence number once per incarnation of the sender. As in
//! TCP with SACK, an acknowledgement is cumulative (`upto`) and lists the ranges beyond gaps
//! (`also`). `floor` is the lowest sequence number that the sender still retransmits.
//!
//! A message that is not acknowledged in time fails, which is reported to the application once. It
//! may still have been delivered. The overhead is one acknowledgement for all messages that arrive
//! in one iteration of the driver's loop, and one timer per peer.
//!
//! A message is acknowledged only if its mailbox accepts it ([`Receivers`]). While the destination
//! name is unregistered, the sender retransmits, and messages ordered after this one wait. A
//! message for a process that has exited fails immediately ([`CommandError::NoReceiver`]).
//!
//! With the defaults, a message that no mailbox accepts is retransmitted after 1, 3, 7, 15 and 31
//! s. A message is not retransmitted while its lane is still carrying the backlog ahead of it
//! (`progress`), but it can expire there.
//!
//! Each receiving node has a share of the unacknowledged messages. A lone receiver gets 65,536 messages or 64 MiB by
//! default, and each full share halves the capacity for the rest. Beyond its share, a send waits, which does not count
//! toward `expire_after`. It fails with `TooManyOutstanding` or `TooManyOutstandingBytes` if that node is down, or if
//! the wait itself lasts that long. If the message sets `expires`, that time covers both the wait and the delivery.
//!
//! A full mailbox pauses only its own senders, because a share has a reserve of up to a fifth for the node's mailboxes
//! that hold little. Each of them gets one message, or up to an eighth of what is free there.
//!
//! # Causal order
//!
//! Causal messages are acknowledged too. Messages with the same label and receiver are delivered in
//! causal order. Each header lists the messages that the receiver must deliver first, and the
//! earlier messages to other nodes. These are the causal barriers of Prakash, Raynal and Singhal,
//! *An adaptive causal ordering algorithm suited to mobile computing environments*, 1997. They need
//! no matrix clock, because they contain only messages that are not known to be delivered. A
//! message *subsumes* all earlier ones to the same node, and its acknowledgement removes it from
//! the barrier.
//!
//! A dependency may never arrive. If a message fails, its sender's later messages skip it and
//! depend on the messages that it subsumed. Other nodes drop it as a dependency shortly after
//! `delivery.expire_after`, so that setting must be the same on all nodes. In both cases the
//! blocked message is retransmitted immediately with its new dependencies. If its sender has
//! stopped or abandoned it too, the receiver delivers it after `delivery.causal_patience`. Buffered
//! messages are still delivered in causal order.
//!
//! A failed message is delivered in causal order or not at all. Headers keep listing it as expired,
//! and the receiver drops it once it has delivered a possible successor.
//!
//! With the defaults, other nodes wait for a failed message until 64 s after it was sent (17/16 of
//! `expire_after`). Only a network that delays it for longer can break its causal order. A message
//! that does not fit into the receiver's buffer (`max_waiting`) is retransmitted after a second.
//!
//! That buffer holds 1,024 messages by default, so send a long burst on one channel with one ordering key.
//!
//! # FIFO order
//!
//! Plain acknowledged messages are unordered, because a retransmission arrives after later
//! messages. Messages with the same label, sender and receiver are FIFO on any channel and ordering
//! key.
//!
//! *Ordered* messages ([`SendReliable::ordered`](crate::SendReliable::ordered)) are FIFO per
//! channel and ordering key, which together identify an *ordered stream*. Each refers to its
//! predecessor while that is unacknowledged, and the receiver buffers it until the predecessor is
//! delivered. If a message fails, its successor is retransmitted with an earlier predecessor, or
//! none. The receiver therefore needs no long-lived state per stream. The timeout is the same as
//! for causal messages.
//!
//! # Restarts
//!
//! Deduplication does not survive a restart of the receiver. Only the application knows whether it
//! processed a message before it crashed, so an unacknowledged message is delivered again. A causal
//! message is bound to one incarnation of its receiver, and fails if the receiver restarts
//! ([`CommandError::PeerRestarted`]).
//!
//! A restarted application may remember messages of its previous incarnation. They precede its new
//! messages only if the node knows them too. So the application can request the causal past
//! ([`Command::CausalPast`](crate::Command::CausalPast)), persist those few bytes atomically with
//! its own state, and restore them after a restart
//! ([`Command::RecallCausalPast`](crate::Command::RecallCausalPast)). The node does not persist
//! them itself, because it could not do so atomically with the application's state.
//!
//! An application can also attach an idempotency key
//! ([`SendReliable::id`](crate::SendReliable::id)). It lets the receiver recognize a message that
//! the application resends after a failure or restart, under a new sequence number.
//!
//! # Relayed messages
//!
//! While the receiver is not connected, messages that allow it are relayed through other nodes
//! (`relay`) within a small window, and so are their acknowledgements. A message waits while the
//! send queue to its first relay is full. It is retransmitted only once a probe has shown that it is
//! no longer queued on its path (`relay_path`), and the next attempt may take another path. A message
//! that is too large for a node on its path fails immediately ([`CommandError::RelayTooLarge`]).
//! Messages of monotonic channels cannot be relayed. Neither can causal ones, because the sender must
//! know the receiver's incarnation.
//!
//! Up to `delivery.relay_window` (64) such messages are in flight to one node, and they adapt to a slow link on their
//! path:
//!
//! - A message is retransmitted after `delivery.retransmit_most` (30 s) even if no probe was answered. Ordered messages
//!   that wait at the receiver for a lost one may be retransmitted with it.
//! - Each channel has a congestion window, which applies once a message is missing. At first it limits only
//!   retransmissions, beginning at 128 KiB and doubling with each round trip.
//! - The window limits new messages too if a relay reports a drop while more than 1 MiB of that channel is in flight.
//!   From then on, each drop halves the window, down to 128 KiB, and each round trip grows it by a quarter. So on a
//!   long path, one overflow of a relay's queue can delay a stream of several MB/s by about ten round trips.
//! - The window grows beyond 1 MiB only while acknowledgments arrive within half of `delivery.retransmit_after`, or
//!   their delay shows that less than 512 KiB wait in queues. So it fills a long path, and does not keep overflowing a
//!   slow one.
//! - A message that exceeds the window still goes. One of up to 4 KiB need not wait for the window, and its loss does
//!   not count as an overflow.
//!
//! # VM snapshots and clock changes
//!
//! A sender that is restored from a snapshot never gets a false acknowledgement (`reused_numbers`),
//! but messages from before the snapshot may be delivered twice. Duplicates are also possible when
//! a running node moves to a later incarnation because its clock was set back: it waits one second
//! for acknowledgements, and then resends the rest. Third nodes may still refer to its causal
//! messages by the earlier incarnation, so their dependent messages wait for
//! `delivery.expire_after`.
//!
//! # Monotonic channels
//!
//! On a monotonic channel, a newer message replaces an older one that is still unsent (`newest`).
//!
//! - When a lane is full, the destination and ordering key that has waited longest goes next.
//! - A value that is too large fails with `PayloadTooLarge` if its node is connected. Otherwise the
//!   limit is not known yet, and the value is dropped and counted as `expired` later.
//! - A value waits for a disconnected node as long as the membership manager keeps trying to
//!   reconnect to it. With sessions on demand, the values for any other node are dropped if no
//!   session opens within `delivery.expire_after` of the last value for that node.
//! - If the destination name is not registered, the value is dropped. To give a receiver time to
//!   start, it is retried until `delivery.expire_after` has passed since the receiving node first
//!   heard from the sender.
//! - A graceful shutdown queues the waiting values regardless of windows and backpressure.
//! - The last value can arrive twice if the sender raises its incarnation before the acknowledgment
//!   arrives, which happens after its clock was set back.
//!
//! # Leaving the cluster
//!
//! When a node leaves, its incarnation ends and its unacknowledged messages fail
//! ([`CommandError::Left`]). Unacknowledged messages to it fail as soon as their senders learn that
//! it left ([`CommandError::PeerLeft`]). Messages sent later wait for it to rejoin. It then still
//! recognizes the messages that it delivered before, unless it has restarted.
//!
//! # Differences from Erlang's Partisan
//!
//! This module corresponds to `partisan_acknowledgement_backend` and `partisan_causality_backend`.
//! Unlike them, it drops duplicates, preserves causality through third nodes, for many labels and
//! across restarts, and bounds its tables.
//!
//! # What the sender sees
//!
//! | State of the receiver | Result |
//! |---|---|
//! | Its name is not registered, or its inbox is full and was never opened. | The sender retries with backoff, and fails with `NotAcknowledged` when the message expires. Messages that are ordered after it wait. |
//! | The process has exited, or is missing on the sending node itself. | The send fails at once with `NoReceiver`. Later messages proceed. |
//! | Its node restarts. | Unacknowledged messages are delivered again, even if the previous incarnation processed them. Those with a label fail with `PeerRestarted` instead. |
//! | Its node leaves or is removed. | Unacknowledged messages fail with `PeerLeft` when the sender finds out. Later ones wait for the node to return until they expire. |
//!
//! # Bursts and failures of causal messages
//!
//! **Send long bursts on one channel, with one ordering key or none**, because the receiver buffers
//! only `delivery.max_waiting` (1,024) early arrivals. The rest must be retransmitted.
//!
//! **A failed message may still be delivered, and delays other nodes' messages that depend on it**,
//! for a little longer than `expire_after`, so they may expire too.

mod ascending;
pub(crate) mod budget;
mod causal;
mod congestion;
mod expiries;
mod idempotency;
mod incoming;
mod monotonic;
mod newest;
mod outgoing;
mod past;
mod progress;
mod receivers;
mod receiving;
mod relay_path;
mod reused_numbers;
mod sending;
mod stamp;
#[cfg(test)]
mod tests;
mod times;

pub use crate::interface::context::Receivers;

pub(crate) use progress::{is_probe, probed_lane};
pub(crate) use relay_path::is_relayed_probe;
pub(crate) use reused_numbers::hash_payload;

use alloc::vec::Vec;
use core::hash::Hash;

use self::budget::Budget;
use self::causal::Causal;
use self::idempotency::Keys;
use self::incoming::Incoming;
use self::outgoing::Outgoing;
use self::reused_numbers::MAX_NUMBER;
use crate::config::Config;
use crate::interface::{Change, Context, RelayTransport, Timer};
use crate::types::ordered::{OrderedMap, OrderedSet};
use crate::types::{CloseReason, CommandError, Instance, LabelId, NodeId, Random, Seed};
use crate::wire::StableHasher;

/// After a reseed, the node skips `MIN_GAP` sequence numbers plus a random count below `MAX_GAP`.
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
    /// Messages refused because they had no receiver, or arrived out of order while the buffer was
    /// full. Their senders retransmit them or get an error. Also counts relayed messages from an
    /// earlier incarnation of their sender.
    pub refused: u64,
    /// Ordered and causal messages that arrived after a successor had been delivered. They are
    /// neither delivered nor acknowledged.
    pub overtaken: u64,
    /// Causal messages with a label that is not configured here.
    pub unknown_label: u64,
    /// Causal messages that were delivered after the wait for a dependency timed out.
    #[doc(alias = "causal_timeouts")]
    pub out_of_patience: u64,
    /// Ordered messages that were delivered although an earlier one had not arrived in time.
    pub out_of_order: u64,
}

/// The reliable delivery component: sender and receiver state for all peers.
#[derive(Debug)]
pub(crate) struct Deliveries {
    outgoing: OrderedMap<NodeId, Outgoing>,
    incoming: OrderedMap<NodeId, Incoming>,
    labels: OrderedMap<LabelId, Causal>,
    recent_keys: Keys,
    /// The receivers whose messages wait for a lane to their first relay.
    blocked: OrderedSet<NodeId>,
    budget: Budget,
    /// The places of monotonic channels, summed over all peers.
    places: usize,
    /// The highest sequence number that may have been used for any receiver. New ones start above
    /// it.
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
            recent_keys: Keys::default(),
            blocked: OrderedSet::new(),
            budget: Budget::default(),
            places: 0,
            used: 0,
            counters: DeliveryCounters::default(),
        }
    }

    /// Skips a random count of sequence numbers, so that a node restored from a VM snapshot does
    /// not reuse the ones that it assigned after the snapshot.
    pub(crate) fn reseed(&mut self, seed: &Seed) {
        let last = self.outgoing.values().map(Outgoing::last).fold(self.used, u64::max);
        let gap = MIN_GAP + Random::fork(seed, "message numbers").below(MAX_GAP);
        if last < MAX_NUMBER {
            self.used = last + gap as u64;
        }
        self.labels.values_mut().for_each(|causal| causal.skip(gap as u64));
    }

    pub(crate) fn on_timer(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl RelayTransport,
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

    pub(crate) fn on_change(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl RelayTransport,
        change: &Change,
    ) {
        match change {
            Change::PeerUp { instance, .. } => self.on_peer_up(cx, *instance),
            Change::LaneOpened { node } => self.flush(cx, transport, *node),
            Change::LaneClosed { node, connection } => {
                if let Some(outgoing) = self.outgoing.get_mut(node) {
                    outgoing.lost(|sent_on| sent_on == *connection);
                    self.flush(cx, transport, *node);
                }
            }
            Change::PeerDown { instance, reason, .. } => {
                if let Some(outgoing) = self.outgoing.get_mut(&instance.node) {
                    // Everything in flight to this peer is lost, on all connections.
                    outgoing.lost(|_| true);
                    if has_left(*reason) {
                        self.on_peer_left(cx, instance.node);
                    }
                    self.flush(cx, transport, instance.node);
                    self.remove_if_idle(cx, instance.node);
                }
            }
            Change::Release { node, reason } if has_left(*reason) => {
                self.on_peer_left(cx, *node);
                self.set_timer(cx, *node);
                self.remove_if_idle(cx, *node);
            }

            Change::Relayed { from, parcel } => self.receive_relayed(cx, transport, *from, parcel),
            Change::RelayAstray { to } => {
                self.outgoing.get_mut(to).into_iter().for_each(Outgoing::on_relay_dropped);
            }
            Change::RelayTooLarge { to, sequence }
                if self.outgoing.get(to).is_some_and(|outgoing| outgoing.is_relayed(*sequence)) =>
            {
                self.complete(cx, *to, &[*sequence], Some(&CommandError::RelayTooLarge(*to)));
                self.flush(cx, transport, *to);
            }

            // A partition began or ended, so retry the peers that have unsent messages.
            Change::Partitioned => {
                let peers: Vec<NodeId> = self.outgoing.keys().copied().collect();
                peers.into_iter().for_each(|node| self.on_drained(cx, transport, node));
            }
            Change::Flushing => self.send_last_values(cx),
            Change::Stopping => self.end(cx, &CommandError::Stopping),
            Change::Reborn { .. } => self.end(cx, &CommandError::Left),
            _ => {}
        }

        // The first relay of a path may have changed.
        if matches!(
            change,
            Change::LaneOpened { .. } | Change::LaneClosed { .. } | Change::PeerDown { .. }
        ) {
            self.flush_blocked(cx, transport);
        }
    }

    /// Handles the start of a session. Messages for an earlier incarnation of the peer fail.
    fn on_peer_up(&mut self, cx: &mut Context<'_>, instance: Instance) {
        if let Some(outgoing) = self.outgoing.get(&instance.node) {
            let outdated = outgoing.for_other_incarnations(instance);
            self.complete(
                cx,
                instance.node,
                &outdated,
                Some(&CommandError::PeerRestarted(instance.node)),
            );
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

    /// Handles a peer that has left the cluster: fails the messages that are not in flight on a
    /// direct connection.
    fn on_peer_left(&mut self, cx: &mut Context<'_>, node: NodeId) {
        let lost = self.outgoing.get(&node).map(Outgoing::not_in_flight).unwrap_or_default();
        self.complete(cx, node, &lost, Some(&CommandError::PeerLeft(node)));
    }

    /// Fails all pending messages when this incarnation ends. The deduplication state is kept,
    /// because the application keeps running in the next incarnation.
    fn end(&mut self, cx: &mut Context<'_>, error: &CommandError) {
        let peers: Vec<NodeId> = self.outgoing.keys().copied().collect();
        for to in peers {
            let all = self.outgoing.get(&to).map(Outgoing::all).unwrap_or_default();
            self.complete(cx, to, &all, Some(error));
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
        self.blocked.clear();
        self.labels.values_mut().for_each(|causal| *causal = Causal::default());
    }

    /// How many messages wait for their acknowledgement, including those of monotonic channels, and
    /// how many causal and ordered messages wait for others.
    pub(crate) fn counts(&self) -> (usize, usize) {
        let causal: usize = self.labels.values().map(Causal::waiting).sum();
        let ordered: usize = self.incoming.values().map(Incoming::held).sum();
        (self.budget.messages() + self.places, causal + ordered)
    }

    pub(crate) const fn counters(&self) -> DeliveryCounters {
        self.counters
    }

    pub(crate) fn fingerprint(&self, hasher: &mut StableHasher) {
        self.outgoing.hash(hasher);
        self.incoming.hash(hasher);
        self.labels.hash(hasher);
        self.recent_keys.hash(hasher);
        self.blocked.hash(hasher);
    }
}

/// Whether a session ended because its peer left the cluster or was removed.
const fn has_left(reason: CloseReason) -> bool {
    matches!(reason, CloseReason::Left | CloseReason::Removed)
}
