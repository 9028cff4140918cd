//! The timeouts of a state machine.

use alloc::collections::VecDeque;
use core::fmt;

use super::When;
use crate::processes::ActorContext;
use crate::processes::behaviour::envelope;
use crate::types::Duration;
use crate::types::ordered::OrderedMap;

/// The kinds of timeouts. One of each kind can run at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Timeout<T> {
    /// Any event cancels it (`timeout`).
    Event,
    /// A change of state cancels it (`state_timeout`).
    State,
    /// Runs until it fires or is canceled (`{timeout, Name}`).
    Named(T),
}

/// The running timeouts.
pub(super) struct Timeouts<T, C> {
    running: OrderedMap<Timeout<T>, Running<C>>,
    /// The kind of timeout that each timer belongs to.
    numbers: OrderedMap<u64, Timeout<T>>,
    /// The zero timeouts, in the order in which they were started. They need no timer.
    zero: VecDeque<Timeout<T>>,
}

struct Running<C> {
    /// The timer number, or `None` for a zero timeout.
    number: Option<u64>,
    content: C,
}

impl<T: Ord + Clone, C> Timeouts<T, C> {
    pub(super) const fn new() -> Self {
        Self { running: OrderedMap::new(), numbers: OrderedMap::new(), zero: VecDeque::new() }
    }

    pub(super) fn start(
        &mut self,
        cx: &mut ActorContext<'_>,
        timeout: Timeout<T>,
        when: When,
        content: C,
    ) {
        self.cancel(cx, &timeout);
        let delay = match when {
            When::After(Duration::ZERO) => {
                self.zero.push_back(timeout.clone());
                None
            }
            When::After(after) => Some(after),
            When::At(at) => Some(at.since(cx.now())),
        };
        // A time in the past also gets a timer, so that it fires after the inputs in the mailbox.
        let number = delay.map(|after| cx.send_after(after, cx.me(), envelope::timer()));
        if let Some(number) = number {
            self.numbers.insert(number, timeout.clone());
        }
        self.running.insert(timeout, Running { number, content });
    }

    pub(super) fn update(&mut self, cx: &mut ActorContext<'_>, timeout: Timeout<T>, content: C) {
        match self.running.get_mut(&timeout) {
            Some(running) => running.content = content,
            None => self.start(cx, timeout, When::After(Duration::ZERO), content),
        }
    }

    pub(super) fn cancel(&mut self, cx: &mut ActorContext<'_>, timeout: &Timeout<T>) {
        match self.running.remove(timeout).map(|running| running.number) {
            Some(Some(number)) => {
                self.numbers.remove(&number);
                cx.cancel_timer(number);
            }
            Some(None) => self.zero.retain(|zero| zero != timeout),
            None => {}
        }
    }

    pub(super) fn cancel_all(&mut self, cx: &mut ActorContext<'_>) {
        while let Some((number, _)) = self.numbers.pop_first() {
            cx.cancel_timer(number);
        }
        self.running.clear();
        self.zero.clear();
    }

    /// Takes the timeout of a timer that fired. Returns `None` if it was canceled or replaced
    /// meanwhile.
    pub(super) fn due(&mut self, number: u64) -> Option<(Timeout<T>, C)> {
        let timeout = self.numbers.remove(&number)?;
        let running = self.running.remove(&timeout)?;
        Some((timeout, running.content))
    }

    /// Takes the next zero timeout.
    pub(super) fn next_zero(&mut self) -> Option<(Timeout<T>, C)> {
        let timeout = self.zero.pop_front()?;
        let running = self.running.remove(&timeout)?;
        Some((timeout, running.content))
    }
}

impl<T: fmt::Debug, C: fmt::Debug> fmt::Debug for Timeouts<T, C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let running = self.running.iter().map(|(timeout, running)| (timeout, &running.content));
        f.debug_map().entries(running).finish()
    }
}
