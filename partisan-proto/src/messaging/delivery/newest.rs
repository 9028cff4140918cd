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
    /// The places whose newest message is not in flight, each with the sequence number at which it
    /// began to wait.
    unsent: OrderedMap<u64, u64>,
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
        let superseded = *self.unsent.entry(place_id).or_insert(self.last) != self.last;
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

    /// The places with something to send. The one that has waited longest comes first.
    pub(super) fn unsent(&self) -> Vec<u64> {
        let mut places = Vec::from_iter(self.unsent.iter().map(|(place, since)| (*since, *place)));
        places.sort_unstable();
        places.into_iter().map(|(_, place)| place).collect()
    }

    pub(super) fn has_unsent(&self) -> bool {
        !self.unsent.is_empty()
    }

    /// The lane and frame of a place's newest message, if it is unsent and the window is not full.
    pub(super) fn frame(&self, place: u64, window: usize) -> Option<(Lane, Frame)> {
        let Place { lane, destination, newest, unacknowledged, .. } = self.places.get(&place)?;
        if unacknowledged.len() >= window || !self.unsent.contains_key(&place) {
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
            self.unsent.entry(place).or_insert(self.last);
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
                self.unsent.entry(*number).or_insert(place.newest.0);
            }
            if place.unacknowledged.is_empty()
                && let Some(sent) = place.sent.take()
            {
                self.in_flight.remove(&(sent, *number));
            }
        }
    }

    /// The connection on which the message with this sequence number is in flight.
    pub(super) fn connection(&self, place: u64, number: u64) -> Option<ConnectionId> {
        self.places.get(&place)?.unacknowledged.get(&number).copied()
    }

    pub(super) fn oldest_in_flight(&self) -> Option<Instant> {
        self.in_flight.first().map(|(at, _)| *at)
    }

    /// Passes the connection and the time of each transmission of at least this age to `is_lost`.
    /// Marks the lost messages as unsent, and returns their places.
    pub(super) fn retransmit(
        &mut self,
        now: Instant,
        age: Duration,
        mut is_lost: impl FnMut((Option<ConnectionId>, Instant)) -> bool,
    ) -> Vec<u64> {
        let old = self.in_flight.iter().copied().take_while(|(at, _)| *at + age <= now);
        let mut lost = Vec::new();
        for (at, number) in Vec::from_iter(old) {
            let Some(place) = self.places.get_mut(&number) else { continue };
            let connection = place.unacknowledged.last_key_value().map(|(_, it)| *it);
            if is_lost((connection, at)) {
                self.in_flight.remove(&(at, number));
                place.unacknowledged.clear();
                place.sent = None;
                // This place has had its turn, so it waits behind the others.
                self.unsent.entry(number).or_insert(self.last);
                lost.push(number);
            }
        }
        lost
    }
}

impl Place {
    fn is_newest_in_flight(&self) -> bool {
        self.unacknowledged.contains_key(&self.newest.0)
    }
}
