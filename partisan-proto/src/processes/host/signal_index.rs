//! Finds an actor's [urgent signals](super::urgent_signal) at a cost that does not grow with its
//! backlog.
//!
//! A busy server asks for one at each await of a handler. So a scan visits each entry of the
//! mailbox only once, and moves the signals that it finds into an index. The messages and requests
//! (the *work*) stay in the mailbox, where they count against its limits. The index numbers them,
//! and so knows where each signal belongs among them.

use alloc::boxed::Box;
use alloc::collections::VecDeque;

use super::input::{ended_on, is_awaited};
use super::{Queued, caught};
use crate::interface::Signal;
use crate::processes::Actor;
use crate::processes::mailbox::Revoked;
use crate::types::NodeId;
use crate::types::ordered::{OrderedMap, OrderedSet};

/// The signals that scans have moved out of one mailbox. For drivers.
///
/// | when | the driver calls |
/// |---|---|
/// | the actor accepts only urgent signals | [`scan`](Self::scan), then [`take_urgent`](Self::take_urgent) |
/// | the actor accepts any input | [`take_due`](Self::take_due). Only if that is `None`, it takes the mailbox's first entry, and calls [`on_entry_taken`](Self::on_entry_taken) |
/// | the process cancels a monitor, call or timer | [`revoke`](Self::revoke) |
///
/// The driver may append entries to the mailbox, and remove signals from it, at any time.
#[derive(Clone, Debug, Default)]
#[doc(hidden)]
pub struct SignalIndex {
    /// `None` once everything that was scanned has been taken. Boxed, because a node may have a
    /// million mailboxes.
    index: Option<Box<Index>>,
}

/// The position of a signal among the signals.
type Place = i64;

#[derive(Clone, Debug, Default)]
struct Index {
    /// How much work has been scanned, and how much of that has been taken.
    scanned: u64,
    taken: u64,
    /// For each node, the value of `scanned` after its latest work.
    last_work: OrderedMap<NodeId, u64>,
    signals: OrderedMap<Place, Indexed>,
    /// The signals that may overtake all work.
    urgent: OrderedSet<Place>,
    /// The other signals, by their [`Indexed::urgent_from`].
    blocked: OrderedSet<(u64, Place)>,
    /// The numbers of the urgent signals, and of the blocked ones.
    urgent_numbers: OrderedSet<(u64, Place)>,
    blocked_numbers: OrderedSet<(u64, Place)>,
}

#[derive(Clone, Debug)]
struct Indexed {
    signal: Signal,
    /// The value of [`Index::taken`] from which no work is ahead of the signal.
    due_from: u64,
    /// The value from which no work is ahead that it must not overtake.
    urgent_from: u64,
}

impl SignalIndex {
    /// No signals.
    pub const NONE: Self = Self { index: None };

    /// Moves the signals that have arrived since the last scan out of a mailbox, and drops the
    /// revoked ones. The mailbox may consist of several queues, the oldest first.
    pub fn scan<T, const N: usize>(&mut self, queues: [&mut VecDeque<T>; N], revoked: &Revoked)
    where
        for<'a> Queued<'a>: From<&'a T>,
    {
        let mut known = self.index.as_ref().map_or(0, |index| index.scanned - index.taken) as usize;
        for queue in queues {
            let first_new = known.min(queue.len());
            known -= first_new;

            let mut kept = first_new;
            for position in first_new..queue.len() {
                match Queued::from(&queue[position]) {
                    Queued::Work(from) => {
                        self.index.get_or_insert_default().add_work(from);
                        queue.swap(kept, position);
                        kept += 1;
                    }
                    Queued::Signal(signal) if revoked.contains(signal) => {}
                    Queued::Signal(signal) => {
                        self.index.get_or_insert_default().add_signal(signal.clone());
                    }
                }
            }
            queue.truncate(kept);
        }
    }

    /// The first signal that may overtake the work, as [`urgent_signal`](super::urgent_signal)
    /// defines it.
    #[must_use]
    pub fn urgent(&self, actor: &dyn Actor) -> Option<&Signal> {
        let index = self.index.as_ref()?;
        Some(&index.signals[&index.first_urgent(actor)?].signal)
    }

    /// Removes the signal that [`SignalIndex::urgent`] returns.
    pub fn take_urgent(&mut self, actor: &dyn Actor) -> Option<Signal> {
        self.remove(self.index.as_ref()?.first_urgent(actor)?)
    }

    /// The signal that is ahead of everything in the mailbox, if there is one.
    #[inline]
    #[must_use]
    pub fn due(&self) -> Option<&Signal> {
        let index = self.index.as_ref()?;
        Some(&index.signals[&index.first_due()?].signal)
    }

    /// Removes the signal that [`SignalIndex::due`] returns.
    #[inline]
    pub fn take_due(&mut self) -> Option<Signal> {
        self.remove(self.index.as_ref()?.first_due()?)
    }

    /// Records that the mailbox's first entry was removed.
    #[inline]
    pub fn on_entry_taken(&mut self) {
        if let Some(index) = &mut self.index {
            index.on_work_taken();
            self.release_if_empty();
        }
    }

    /// Drops the signals with this number.
    pub fn revoke(&mut self, number: u64) {
        while let Some(place) = self.index.as_ref().and_then(|index| index.find(number)) {
            self.remove(place);
        }
    }

    /// Puts a signal ahead of all entries. Returns it if nothing has been scanned, so that it
    /// belongs at the front of the mailbox itself.
    pub(crate) fn push_front(&mut self, signal: Signal) -> Option<Signal> {
        let Some(index) = &mut self.index else { return Some(signal) };
        let place = index.signals.first_key_value().map_or(0, |(first, _)| first - 1);
        index.insert(place, Indexed { signal, due_from: 0, urgent_from: 0 });
        None
    }

    fn remove(&mut self, place: Place) -> Option<Signal> {
        let removed = self.index.as_mut()?.remove(place)?;
        self.release_if_empty();
        Some(removed.signal)
    }

    fn release_if_empty(&mut self) {
        self.index.take_if(|index| index.taken == index.scanned && index.signals.is_empty());
    }
}

impl Index {
    fn add_work(&mut self, from: NodeId) {
        self.scanned += 1;
        self.last_work.insert(from, self.scanned);
    }

    fn add_signal(&mut self, signal: Signal) {
        let place = self.signals.last_key_value().map_or(0, |(last, _)| last + 1);
        let last_work = ended_on(&signal).and_then(|node| self.last_work.get(&node));
        let urgent_from = last_work.copied().unwrap_or(0);
        self.insert(place, Indexed { signal, due_from: self.scanned, urgent_from });
    }

    fn on_work_taken(&mut self) {
        self.taken += 1;
        while let Some(&(urgent_from, place)) = self.blocked.first()
            && urgent_from <= self.taken
            && let Some(unblocked) = self.remove(place)
        {
            self.insert(place, unblocked);
        }
    }

    fn insert(&mut self, place: Place, indexed: Indexed) {
        let number = indexed.signal.number().map(|number| (number, place));
        if indexed.urgent_from <= self.taken {
            self.urgent.insert(place);
            self.urgent_numbers.extend(number);
        } else {
            self.blocked.insert((indexed.urgent_from, place));
            self.blocked_numbers.extend(number);
        }
        self.signals.insert(place, indexed);
    }

    fn remove(&mut self, place: Place) -> Option<Indexed> {
        let indexed = self.signals.remove(&place)?;
        let numbers = if self.urgent.remove(&place) {
            &mut self.urgent_numbers
        } else {
            self.blocked.remove(&(indexed.urgent_from, place));
            &mut self.blocked_numbers
        };
        if let Some(number) = indexed.signal.number() {
            numbers.remove(&(number, place));
        }
        Some(indexed)
    }

    fn find(&self, number: u64) -> Option<Place> {
        let range = (number, Place::MIN)..=(number, Place::MAX);
        let mut all =
            self.urgent_numbers.range(range.clone()).chain(self.blocked_numbers.range(range));
        all.next().map(|(_, place)| *place)
    }

    fn first_due(&self) -> Option<Place> {
        let (place, first) = self.signals.first_key_value()?;
        (first.due_from <= self.taken).then_some(*place)
    }

    fn first_urgent(&self, actor: &dyn Actor) -> Option<Place> {
        let mut first = self.urgent.first().copied();
        if first.as_ref() == self.signals.keys().next() {
            return first;
        }

        // Skip ahead in the blocked numbers and in the awaited ones by turns, because either may be
        // many.
        let mut from = (0, Place::MIN);
        while let Some(&(number, place)) = self.blocked_numbers.range(from..).next() {
            from = match caught(|| actor.next_awaited(number)).unwrap_or(Some(number)) {
                None => break,
                Some(next) if next > number => (next, Place::MIN),
                Some(_) => {
                    if first.is_none_or(|first| place < first) && is_awaited(actor, number) {
                        first = Some(place);
                    }
                    (number, place + 1)
                }
            };
        }
        first
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;
    use core::sync::atomic::{AtomicUsize, Ordering};

    use bytes::Bytes;
    use proptest::prelude::*;

    use super::*;
    use crate::processes::host::urgent_signal;
    use crate::processes::{ActorContext, Input};
    use crate::types::{ChannelId, ExitReason, Incarnation, ProcessId, Serial};

    /// Awaits these numbers, and counts how often it is asked about them.
    #[derive(Debug, Default)]
    struct Awaiting {
        numbers: OrderedSet<u64>,
        questions: AtomicUsize,
    }

    impl Actor for Awaiting {
        fn handle(&mut self, _: &mut ActorContext<'_>, _: Input) {}

        fn awaits(&self, number: u64) -> bool {
            self.questions.fetch_add(1, Ordering::Relaxed);
            self.numbers.contains(&number)
        }

        fn next_awaited(&self, from: u64) -> Option<u64> {
            self.questions.fetch_add(1, Ordering::Relaxed);
            self.numbers.range(from..).next().copied()
        }
    }

    /// An input that counts how often a scan visits it.
    struct Visited<'a>(Input, &'a AtomicUsize);

    impl<'a> From<&'a Visited<'_>> for Queued<'a> {
        fn from(Visited(input, visits): &'a Visited<'_>) -> Self {
            visits.fetch_add(1, Ordering::Relaxed);
            input.into()
        }
    }

    fn message(from: u64) -> Input {
        let from = NodeId::from_u64(from);
        Input::Message { from, channel: ChannelId::DEFAULT, payload: Bytes::new() }
    }

    fn timer(number: u64) -> Signal {
        Signal::Timer { number, payload: Bytes::new() }
    }

    fn down(node: u64, number: u64) -> Signal {
        let node = NodeId::from_u64(node);
        let target = ProcessId { node, birth: Incarnation(1), serial: Serial(1) }.into();
        Signal::Down { number, target, reason: ExitReason::Normal, tag: 0 }
    }

    #[test]
    fn an_await_visits_neither_the_work_nor_the_blocked_signals_again() {
        const BACKLOG: u64 = 1_000;
        const AWAITS: u64 = 100;
        let visits = AtomicUsize::new(0);
        let backlog = (0..BACKLOG).flat_map(|number| [message(1), Input::Signal(down(1, number))]);
        let mut mailbox: VecDeque<_> = backlog.map(|input| Visited(input, &visits)).collect();
        let mut index = SignalIndex::NONE;
        let mut actor = Awaiting::default();

        for number in BACKLOG..BACKLOG + AWAITS {
            actor.numbers = [number].into_iter().collect();
            index.scan([&mut mailbox], &Revoked::NONE);
            assert_eq!(index.take_urgent(&actor), None);

            mailbox.push_back(Visited(Input::Signal(timer(number)), &visits));
            index.scan([&mut mailbox], &Revoked::NONE);
            assert_eq!(index.take_urgent(&actor), Some(timer(number)));
        }
        assert_eq!(visits.into_inner() as u64, 2 * BACKLOG + AWAITS);
        assert_eq!(actor.questions.into_inner() as u64, 2 * AWAITS);
    }

    #[derive(Clone, Debug)]
    enum Step {
        Push(Input),
        PushFront,
        Await(Vec<u64>),
        Revoke(u64),
        TakeUrgent,
        TakeNext,
    }

    fn step() -> impl Strategy<Value = Step> {
        let number = || 1..20_u64;
        let node = || 0..3_u64;
        prop_oneof![
            4 => node().prop_map(|node| Step::Push(message(node))),
            3 => (node(), number()).prop_map(|(node, number)| Step::Push(Input::Signal(down(node, number)))),
            1 => number().prop_map(|number| Step::Push(Input::Signal(timer(number)))),
            1 => Just(Step::PushFront),
            1 => prop::collection::vec(number(), 0..6).prop_map(Step::Await),
            1 => number().prop_map(Step::Revoke),
            3 => Just(Step::TakeUrgent),
            3 => Just(Step::TakeNext),
        ]
    }

    proptest! {
        /// The mailbox has two queues, as on tokio. The model is one queue that `urgent_signal`
        /// searches.
        #[test]
        fn an_actor_gets_the_same_inputs_as_from_a_search_of_the_whole_mailbox(
            steps in prop::collection::vec(step(), 0..200),
        ) {
            let mut model = VecDeque::new();
            let mut batch = VecDeque::new();
            let mut shared = VecDeque::new();
            let mut index = SignalIndex::NONE;
            let mut actor = Awaiting::default();

            for step in steps {
                match step {
                    Step::Push(input) => {
                        model.push_back(input.clone());
                        shared.push_back(input);
                    }
                    Step::PushFront => {
                        model.push_front(Input::Signal(timer(0)));
                        if let Some(signal) = index.push_front(timer(0)) {
                            batch.push_front(Input::Signal(signal));
                        }
                    }
                    Step::Await(numbers) => actor.numbers = numbers.into_iter().collect(),
                    Step::Revoke(number) => {
                        for queue in [&mut model, &mut batch, &mut shared] {
                            queue.retain(|input| !input.is_about(number));
                        }
                        index.revoke(number);
                    }
                    Step::TakeUrgent => {
                        let position = urgent_signal(&actor, model.iter().map(Queued::from));
                        index.scan([&mut batch, &mut shared], &Revoked::NONE);
                        let taken = index.take_urgent(&actor).map(Input::Signal);
                        prop_assert_eq!(taken, position.and_then(|position| model.remove(position)));
                    }
                    Step::TakeNext => {
                        if batch.is_empty() {
                            core::mem::swap(&mut batch, &mut shared);
                        }
                        let due = index.take_due().map(Input::Signal);
                        let taken = due.or_else(|| batch.pop_front().inspect(|_| index.on_entry_taken()));
                        prop_assert_eq!(taken, model.pop_front());
                    }
                }
                prop_assert!(!model.is_empty() || index.index.is_none());
            }
        }
    }
}
