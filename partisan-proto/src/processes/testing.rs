//! Helpers for the tests of actors, and a context for code that offers messages to mailboxes.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;

use super::behaviour::Report;
use super::{Actor, ActorContext, Effect, Input, Offer, Solo};
use crate::interface::{ProcessAct, Signal};
use crate::types::{ExitReason, Incarnation, Instant, NodeId, ProcessId, ProcessName, Serial};

/// A test harness that runs code as process 1 of node 1, and records what it offers to the
/// mailboxes of other processes.
pub(crate) struct Bench {
    /// The processes whose mailboxes are full.
    pub(crate) full: BTreeSet<Serial>,
    pub(crate) effects: Vec<Effect>,
    pub(crate) offered: Vec<Offer>,
    numbers: u64,
    serials: u64,
}

impl Bench {
    pub(crate) const ME: ProcessId = process(1, 1);

    pub(crate) fn new() -> Self {
        let full = BTreeSet::new();
        let effects = Vec::new();
        let offered = Vec::new();
        Self { full, effects, offered, numbers: 0, serials: 100 }
    }

    pub(crate) fn step<R>(&mut self, run: impl FnOnce(&mut ActorContext<'_>) -> R) -> R {
        let mut serials = || {
            self.serials += 1;
            Serial(self.serials)
        };
        let mut mailboxes = |offer: Offer| {
            let has_room = !self.full.contains(&offer.to);
            self.offered.extend(has_room.then_some(offer));
            has_room
        };
        let numbers = &mut self.numbers;
        let effects = &mut self.effects;
        let cx = ActorContext::new(Instant::ZERO, Self::ME, numbers, &mut serials, effects);
        run(&mut cx.offering(&mut mailboxes))
    }

    pub(crate) fn handle(&mut self, actor: &mut impl Actor, input: Input) {
        self.step(|cx| actor.handle(cx, input));
    }

    /// Takes the timers that are set.
    pub(crate) fn timers(&mut self) -> Vec<u64> {
        let mut timers = Vec::new();
        self.effects.retain(|effect| {
            let Effect::Act(ProcessAct::SendAfter { number, .. }) = effect else { return true };
            timers.push(*number);
            false
        });
        assert!(!timers.is_empty());
        timers
    }

    /// Fires the timers that are set.
    pub(crate) fn fire(&mut self, actor: &mut impl Actor) {
        for number in self.timers() {
            self.handle(actor, Input::Signal(Signal::Timer { number, payload: Bytes::new() }));
        }
    }

    /// Starts an actor that monitors another process, and returns the `Down` signal for that
    /// monitor.
    pub(crate) fn start_watcher(&mut self, actor: &mut impl Actor) -> Input {
        self.step(|cx| actor.start(cx));
        let down = self.effects.drain(..).find_map(|effect| {
            let Effect::Act(ProcessAct::Monitor { number, target, tag, .. }) = effect else {
                return None;
            };
            assert!(actor.awaits(number), "the signal must reach an actor that is full");
            Some(Signal::Down { number, target, tag, reason: ExitReason::Killed })
        });
        Input::Signal(down.unwrap())
    }

    /// Takes the messages that were delivered to a process.
    pub(crate) fn take(&mut self, serial: u64) -> Vec<Offer> {
        self.offered.extract_if(.., |offer| offer.to == Serial(serial)).collect()
    }
}

/// A process of a node's first incarnation. [`Bench`] and [`Solo`] run on node 1.
pub(crate) const fn process(node: u64, serial: u64) -> ProcessId {
    ProcessId { node: NodeId::from_u64(node), birth: Incarnation(1), serial: Serial(serial) }
}

pub(crate) fn name(text: &str) -> ProcessName {
    ProcessName::new(text).unwrap()
}

pub(crate) fn why(text: &str) -> ExitReason {
    ExitReason::other(text.as_bytes()).unwrap()
}

/// Takes the effects of an actor, and returns its reports.
pub(crate) fn reports(solo: &mut Solo<impl Actor>) -> Vec<Report> {
    let reports = solo.take_effects().into_iter().filter_map(|effect| match effect {
        Effect::Report(report) => Some(*report),
        _ => None,
    });
    reports.collect()
}

/// Compares payloads with a golden file from `tests/vectors`, which has one line per payload.
pub(crate) fn assert_golden(file: &str, payloads: &[(&str, Bytes)]) {
    let line = |(name, bytes): &(&str, Bytes)| format!("{name} [{}]\n", hex(bytes));
    assert_eq!(payloads.iter().map(line).collect::<String>(), file);
}

pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
