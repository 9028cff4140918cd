//! Decodes an input for three honest nodes. Users keep inputs, so this encoding is frozen.
//!
//! The first byte turns each kind of fault on or off, as in swarm testing (Groce et al., ISSTA 2012).
//! With all kinds in each run, no state would live long enough to become interesting.

use alloc::vec::Vec;

use arbitrary::Unstructured;

use super::Harness;
use super::step::{Client, Operation, Step};
use crate::types::{Duration, ExitReason};

pub(super) const NODES: usize = 3;
pub(super) const CLIENTS_PER_NODE: usize = 2;
/// The rest of an input is ignored after this many steps, or once its waits add up to [`MAX_TIME`].
const MAX_STEPS: usize = 500;
const MAX_TIME: Duration = Duration::from_secs(3_600);
/// Most values get at most this much of the input, because a byte string would take half of the rest.
const VALUE_BYTES: usize = 128;

pub(super) fn decode<'a>(harness: &'a Harness, input: &[u8]) -> Vec<(usize, Step<'a>)> {
    let mut decoder = Decoder { harness, input };
    let enabled_faults = decoder.byte();
    let mut steps = Vec::new();
    let mut time = Duration::ZERO;
    while !decoder.input.is_empty() && steps.len() < MAX_STEPS && time < MAX_TIME {
        let offset = input.len() - decoder.input.len();
        let step = decoder.step(enabled_faults);
        if let Some(Step::Wait(span)) = step {
            time += span;
        }
        steps.extend(step.map(|step| (offset, step)));
    }
    steps
}

struct Decoder<'a, 'b> {
    harness: &'a Harness,
    input: &'b [u8],
}

impl<'a> Decoder<'a, '_> {
    fn step(&mut self, enabled_faults: u8) -> Option<Step<'a>> {
        match self.byte() {
            kind @ 0..112 => {
                let millis = [5_000, 5_000, 10, 60_000][usize::from(kind % 4)];
                self.request(Operation::Call(Duration::from_millis(millis)))
            }
            112..144 => self.request(Operation::Send),
            144..192 => Some(Step::Turn),
            kind @ 192..224 => Some(Step::Wait(Duration::from_millis(1 << (kind % 15)))),
            kind @ 224.. => {
                self.fault(kind % 8).filter(|_| enabled_faults & (1 << (kind % 8)) != 0)
            }
        }
    }

    fn fault(&mut self, kind: u8) -> Option<Step<'a>> {
        let client @ Client { node, .. } = self.client();
        let choice = self.byte();
        let other = (node + 1 + usize::from(choice / 128)) % NODES;
        Some(match (kind, choice % 4) {
            (0, 0 | 1) => Step::EndClient(client, ExitReason::Normal),
            (0, _) => Step::EndClient(client, ExitReason::Killed),
            (1, _) => Step::Cut(node, choice),
            (2, 0 | 1) => Step::Pause(node, choice / 4),
            (3, 0 | 1) => Step::Isolate(node),
            (2 | 3, _) => Step::Heal,
            (4, _) => Step::Crash(node),
            (5, 0 | 1) => Step::Stop(node),
            (5, _) => Step::StopServersFirst(node),
            (6, 0) => Step::Leave(node),
            (6, 1) => Step::Remove(node, other),
            (6, _) => Step::Join(node, other),
            // Long waits take most of the CPU time, so they are rarer.
            (_, 0) => Step::Wait(Duration::from_secs(60 << (choice / 4 % 6))),
            _ => return None,
        })
    }

    fn request(&mut self, operation: Operation) -> Option<Step<'a>> {
        let client = self.client();
        let choice = self.byte();
        // Node 0 gets half of the requests, so that clients contend for its servers.
        let node = usize::from(choice % 4) % NODES;
        let programs = &self.harness.programs;
        let program = &programs[usize::from(self.byte()).checked_rem(programs.len())?];

        let length =
            if choice < 248 { self.input.len().min(VALUE_BYTES) } else { self.input.len() };
        let mut data = Unstructured::new(&self.input[..length]);
        let payload = program.generator(&operation)(&mut data);
        self.input = &self.input[length - data.len()..];
        Some(Step::Request { client, node, program, operation, payload: payload? })
    }

    fn client(&mut self) -> Client {
        let choice = usize::from(self.byte());
        Client { node: choice % NODES, number: choice / NODES % CLIENTS_PER_NODE }
    }

    fn byte(&mut self) -> u8 {
        self.input.split_off_first().copied().unwrap_or(0)
    }
}
