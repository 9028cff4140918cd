//! Sender state for monotonic channels, where only the latest value matters (the `monotonic`
//! channel option in Erlang's Partisan).
//!
//! Messages are conflated per *place*: a combination of channel, ordering key and destination.
//! While a place's window of in-flight messages is not full, each new message is sent immediately.
//! Otherwise it waits, and replaces the message that was waiting. The newest message is kept until
//! it is acknowledged, so it arrives even if connections fail. The receiver drops messages older
//! than the newest one that it has, so values never go backward.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};

use bytes::Bytes;

use super::reused_numbers::MAX_NUMBER;
use crate::interface::Lane;
use crate::types::ordered::{OrderedMap, OrderedSet};
use crate::types::{ConnectionId, Duration, Instant};
use crate::wire::{Destination, Frame, NewestHeader, StableHasher};

/// The newest messages to one node, by place.
#[derive(Debug, Default, Hash)]
pub(super) struct Newest {
    /// The last sequence number. All places share one counter, so a place that is removed and
    /// created again continues with higher numbers.
    last: u64,
    places: OrderedMap<u64, Place>,
    /// The places whose newest message is not in flight.
    unsent: OrderedSet<u64>,
    /// When the last transmission for each place began.
    in_flight: OrderedSet<(Instant, u64)>,
}

#[derive(Debug, Hash)]
struct Place {
    lane: Lane,
    destination: Destination,
    /// The sequence number and payload of the newest message.
    newest: (u64, Bytes),
    /// The sequence numbers in flight, each with its connection.
    unacknowledged: OrderedMap<u64, ConnectionId>,
    sent: Option<Instant>,
    /// Whether the message was already renumbered for the current session.
    renumbered: bool,
}

/// The identifier of a place: a hash of the channel, the key and the destination.
pub(super) fn place_of(lane: Lane, destination: &Destination) -> u64 {
    let mut hasher = StableHasher::default();
    (lane, destination).hash(&mut hasher);
    hasher.finish()
}

impl Newest {
    /// Creates an empty state whose sequence numbers begin after `used`.
    pub(super) fn after(used: u64) -> Self {
        Self { last: used, ..Self::default() }
    }

    /// The highest number that was used.
    pub(super) const fn last(&self) -> u64 {
        self.last
    }

    /// Skips the numbers up to `used`.
    pub(super) fn skip_to(&mut self, used: u64) {
        self.last = self.last.max(used);
    }

    /// Stores a message. Returns its place and whether it replaced an unsent one, or `None` if it
    /// needs a new place and `can_add_place` is `false`.
    pub(super) fn put(
        &mut self,
        lane: Lane,
        destination: Destination,
        payload: Bytes,
        can_add_place: bool,
    ) -> Option<(u64, bool)> {
        let place_id = place_of(lane, &destination);
        let existing = self.places.get_mut(&place_id);
        if existing.is_none() && !can_add_place {
            return None;
        }

        self.last += 1;
        let newest = (self.last, payload);
        let superseded = !self.unsent.insert(place_id);
        match existing {
            Some(place) => place.newest = newest,
            None => {
                let unacknowledged = OrderedMap::new();
                let place = Place {
                    lane,
                    destination,
                    newest,
                    unacknowledged,
                    sent: None,
                    renumbered: false,
                };
                self.places.insert(place_id, place);
            }
        }
        Some((place_id, superseded))
    }

    pub(super) fn len(&self) -> usize {
        self.places.len()
    }

    /// Removes all places. Returns how many there were.
    pub(super) fn forget(&mut self) -> usize {
        let gone = core::mem::replace(self, Self::after(self.last));
        gone.places.len()
    }

    /// The places with something to send.
    pub(super) fn unsent(&self) -> Vec<u64> {
        self.unsent.iter().copied().collect()
    }

    pub(super) fn has_unsent(&self) -> bool {
        !self.unsent.is_empty()
    }

    /// The lane and frame of a place's newest message, if it is unsent and the window is not full.
    pub(super) fn frame(&self, place: u64, window: usize) -> Option<(Lane, Frame)> {
        let Place { lane, destination, newest, unacknowledged, .. } = self.places.get(&place)?;
        if unacknowledged.len() >= window || !self.unsent.contains(&place) {
            return None;
        }

        let destination = destination.clone();
        let header = Box::new(NewestHeader { place, number: newest.0, destination });
        let frame = Frame::Newest { header, payload: newest.1.clone() };
        Some((*lane, frame))
    }

    /// Marks the newest message of a place as in flight.
    pub(super) fn sent(&mut self, number: u64, by: ConnectionId, now: Instant) {
        if let Some(place) = self.places.get_mut(&number) {
            place.unacknowledged.insert(place.newest.0, by);
            self.unsent.remove(&number);
            if let Some(before) = place.sent.replace(now) {
                self.in_flight.remove(&(before, number));
            }
            self.in_flight.insert((now, number));
        }
    }

    /// Removes a place, for example because its message can never be sent.
    pub(super) fn remove(&mut self, number: u64) {
        self.unsent.remove(&number);
        if let Some(place) = self.places.remove(&number)
            && let Some(sent) = place.sent
        {
            self.in_flight.remove(&(sent, number));
        }
    }

    /// Handles an acknowledgement of sequence number `upto`. Returns whether the place exists.
    pub(super) fn acknowledged(&mut self, place: u64, upto: u64) -> bool {
        let Some(state) = self.places.get_mut(&place) else { return false };
        if upto > state.newest.0 && upto < MAX_NUMBER && !state.renumbered {
            // This sequence number was never sent, so this node was restored from a VM snapshot.
            // Renumber the message, because the receiver would discard it as old.
            self.last = self.last.max(upto) + 1;
            state.newest.0 = self.last;
            state.renumbered = true;
            state.unacknowledged.clear();
            self.unsent.insert(place);
            return true;
        }

        state.unacknowledged.retain(|number, _| *number > upto);
        if state.newest.0 <= upto {
            self.remove(place);
        }
        true
    }

    /// Records that the messages on these connections are lost.
    pub(super) fn lost(&mut self, is_lost: impl Fn(ConnectionId) -> bool) {
        for (number, place) in self.places.iter_mut() {
            place.unacknowledged.retain(|_, connection| !is_lost(*connection));
            // Allow renumbering again once nothing of this place is in flight.
            place.renumbered &= !place.unacknowledged.is_empty();
            if !place.is_newest_in_flight() {
                self.unsent.insert(*number);
            }
            if place.unacknowledged.is_empty()
                && let Some(sent) = place.sent.take()
            {
                self.in_flight.remove(&(sent, *number));
            }
        }
    }

    /// When the oldest transmission times out.
    pub(super) fn due(&self, timeout: Duration) -> Option<Instant> {
        self.in_flight.first().map(|(at, _)| *at + timeout)
    }

    /// Marks messages that were not acknowledged in time as unsent. Returns their places.
    pub(super) fn retransmit(&mut self, now: Instant, timeout: Duration) -> Vec<u64> {
        let mut timed_out = Vec::new();
        while let Some((at, number)) = self.in_flight.first().copied()
            && at + timeout <= now
        {
            self.in_flight.pop_first();
            if let Some(place) = self.places.get_mut(&number) {
                place.unacknowledged.clear();
                self.unsent.insert(number);
                place.sent = None;
                timed_out.push(number);
            }
        }
        timed_out
    }
}

impl Place {
    fn is_newest_in_flight(&self) -> bool {
        self.unacknowledged.contains_key(&self.newest.0)
    }
}
