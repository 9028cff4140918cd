//! The handlers of an event manager, in the order in which they receive events.
//!
//! A manager may have a handler for each of its clients, so no lookup searches them all.

use alloc::boxed::Box;

use super::{Bus, Handler, HandlerId};
use crate::types::ProcessId;
use crate::types::ordered::{OrderedMap, OrderedSet};

/// The position of a handler in that order. It does not change when others come and go.
pub(super) type Place = i64;

pub(super) struct Handlers<B> {
    /// The newest first.
    by_place: OrderedMap<Place, Installed<B>>,
    /// Several handlers may have the same identifier.
    by_id: OrderedSet<(HandlerId, Place)>,
    by_monitor: OrderedMap<u64, Place>,
}

/// A handler with its owner.
pub(super) struct Installed<B> {
    pub(super) id: HandlerId,
    pub(super) handler: Box<dyn Handler<B>>,
    pub(super) owner: Option<Owner>,
}

/// The owner of a handler, and the monitor on it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Owner {
    pub(super) process: ProcessId,
    pub(super) monitor: u64,
}

impl<B: Bus> Handlers<B> {
    pub(super) const fn new() -> Self {
        Self {
            by_place: OrderedMap::new(),
            by_id: OrderedSet::new(),
            by_monitor: OrderedMap::new(),
        }
    }

    /// Adds a handler ahead of all others.
    pub(super) fn add(&mut self, installed: Installed<B>) {
        let place = self.by_place.first_key_value().map_or(0, |(first, _)| first - 1);
        self.insert(place, installed);
    }

    /// Adds a handler at the place of one that was removed.
    pub(super) fn insert(&mut self, place: Place, installed: Installed<B>) {
        self.by_id.insert((installed.id.clone(), place));
        self.by_monitor.extend(installed.owner.map(|owner| (owner.monitor, place)));
        self.by_place.insert(place, installed);
    }

    pub(super) fn remove(&mut self, place: Place) -> Option<Installed<B>> {
        let installed = self.by_place.remove(&place)?;
        self.by_id.remove(&(installed.id.clone(), place));
        if let Some(owner) = installed.owner {
            self.by_monitor.remove(&owner.monitor);
        }
        Some(installed)
    }

    pub(super) fn get(&self, place: Place) -> Option<&Installed<B>> {
        self.by_place.get(&place)
    }

    /// The first handler at this place or behind it.
    pub(super) fn first_from(&mut self, from: Place) -> Option<(Place, &mut Installed<B>)> {
        self.by_place.range_mut(from..).next().map(|(place, installed)| (*place, installed))
    }

    /// The first handler with this identifier.
    pub(super) fn find(&self, id: &HandlerId) -> Option<Place> {
        let (found, place) = self.by_id.range((id.clone(), Place::MIN)..).next()?;
        (found == id).then_some(*place)
    }

    /// The handler whose owner this monitor watches.
    pub(super) fn owned_by(&self, monitor: u64) -> Option<Place> {
        self.by_monitor.get(&monitor).copied()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Installed<B>> {
        self.by_place.values()
    }
}
