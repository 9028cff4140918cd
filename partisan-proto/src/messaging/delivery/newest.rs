//! Messages of monotonic channels: for each place, only the newest message matters (`monotonic` of
//! Partisan's channels).
//!
//! A place is a destination with a key on a channel. While few messages for a place are on their
//! way, each new one is sent at once. Above this limit, the newest one waits and replaces the one
//! that waited before it. The newest message is kept until it is acknowledged, so it arrives even
//! if connections fail. The receiver drops messages that are older than the newest one it has, so
//! values never go back.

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
    /// The last number. All places share the numbers, so a place that is removed and used again
    /// continues with higher ones.
    last: u64,
    places: OrderedMap<u64, Place>,
    /// The places whose newest message is not on its way.
    unsent: OrderedSet<u64>,
    /// When the last transmission for each place began.
    on_the_way: OrderedSet<(Instant, u64)>,
}

#[derive(Debug, Hash)]
struct Place {
    lane: Lane,
    destination: Destination,
    /// The number of the newest message, and its payload.
    newest: (u64, Bytes),
    /// The messages on their way, with their connections.
    flying: OrderedMap<u64, ConnectionId>,
    sent: Option<Instant>,
    /// Whether its message got a new number in this session.
    renumbered: bool,
}

/// The identifier of a place: a hash of the channel, the key and the destination.
pub(super) fn place_of(lane: Lane, destination: &Destination) -> u64 {
    let mut hasher = StableHasher::default();
    (lane, destination).hash(&mut hasher);
    hasher.finish()
}

impl Newest {
    /// An empty record whose numbers begin after `used`.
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

    /// Takes a message. Returns its place and whether it replaced one that was never sent, or
    /// `None` if there is no room for another place.
    pub(super) fn put(
        &mut self,
        lane: Lane,
        destination: Destination,
        payload: Bytes,
        room: bool,
    ) -> Option<(u64, bool)> {
        let number = place_of(lane, &destination);
        let known = self.places.get_mut(&number);
        if known.is_none() && !room {
            return None;
        }
        self.last += 1;
        let newest = (self.last, payload);
        let superseded = !self.unsent.insert(number);
        match known {
            Some(place) => place.newest = newest,
            None => {
                let flying = OrderedMap::new();
                let place =
                    Place { lane, destination, newest, flying, sent: None, renumbered: false };
                self.places.insert(number, place);
            }
        }
        Some((number, superseded))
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

    /// The newest message for a place with its lane, if it waits and may be sent now.
    pub(super) fn frame(&self, place: u64, window: usize) -> Option<(Lane, Frame)> {
        let Place { lane, destination, newest, flying, .. } = self.places.get(&place)?;
        if flying.len() >= window || !self.unsent.contains(&place) {
            return None;
        }
        let destination = destination.clone();
        let header = Box::new(NewestHeader { place, number: newest.0, destination });
        let frame = Frame::Newest { header, payload: newest.1.clone() };
        Some((*lane, frame))
    }

    /// Notes that the newest message for a place is on its way.
    pub(super) fn sent(&mut self, number: u64, by: ConnectionId, now: Instant) {
        if let Some(place) = self.places.get_mut(&number) {
            place.flying.insert(place.newest.0, by);
            self.unsent.remove(&number);
            if let Some(before) = place.sent.replace(now) {
                self.on_the_way.remove(&(before, number));
            }
            self.on_the_way.insert((now, number));
        }
    }

    /// Removes a place, for example because its message can never be sent.
    pub(super) fn remove(&mut self, number: u64) {
        self.unsent.remove(&number);
        if let Some(place) = self.places.remove(&number)
            && let Some(sent) = place.sent
        {
            self.on_the_way.remove(&(sent, number));
        }
    }

    /// Notes that the receiver has a message or a newer one. Returns whether the place exists.
    pub(super) fn acknowledged(&mut self, place: u64, upto: u64) -> bool {
        let Some(known) = self.places.get_mut(&place) else { return false };
        if upto > known.newest.0 && upto < MAX_NUMBER && !known.renumbered {
            // This number was never sent. The node was restored to an earlier state, so the
            // receiver takes the message for an old one.
            self.last = self.last.max(upto) + 1;
            (known.newest.0, known.renumbered) = (self.last, true);
            known.flying.clear();
            self.unsent.insert(place);
            return true;
        }
        known.flying.retain(|number, _| *number > upto);
        if known.newest.0 <= upto {
            self.remove(place);
        }
        true
    }

    /// Notes that the messages on these connections are lost.
    pub(super) fn lost(&mut self, which: impl Fn(ConnectionId) -> bool) {
        for (number, place) in self.places.iter_mut() {
            place.flying.retain(|_, by| !which(*by));
            place.renumbered &= !place.flying.is_empty();
            if !place.is_flying() {
                self.unsent.insert(*number);
            }
            if place.flying.is_empty()
                && let Some(sent) = place.sent.take()
            {
                self.on_the_way.remove(&(sent, *number));
            }
        }
    }

    /// When the first transmission has waited for its acknowledgement for `patience`.
    pub(super) fn due(&self, patience: Duration) -> Option<Instant> {
        self.on_the_way.first().map(|(at, _)| *at + patience)
    }

    /// Marks messages that were not acknowledged in time as unsent. Returns their places.
    pub(super) fn retransmit(&mut self, now: Instant, patience: Duration) -> Vec<u64> {
        let mut late = Vec::new();
        while let Some((at, number)) = self.on_the_way.first().copied()
            && at + patience <= now
        {
            self.on_the_way.pop_first();
            if let Some(place) = self.places.get_mut(&number) {
                place.flying.clear();
                self.unsent.insert(number);
                place.sent = None;
                late.push(number);
            }
        }
        late
    }
}

impl Place {
    fn is_flying(&self) -> bool {
        self.flying.contains_key(&self.newest.0)
    }
}
