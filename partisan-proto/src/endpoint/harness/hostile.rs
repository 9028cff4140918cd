//! Decodes an input for two nodes on a hostile network. Users keep inputs, so this encoding is frozen.

use alloc::boxed::Box;
use alloc::vec::Vec;

use arbitrary::{Arbitrary, Unstructured};

use super::step::{Client, Operation, Step};
use super::{Harness, generate_bytes};
use crate::types::{Duration, ExitReason};
use crate::wire::Frame;

pub(super) const NODES: usize = 2;
/// The rest of an input is ignored after this many steps.
const MAX_STEPS: usize = 200;

/// One step of a run. Only one in five is a fault, so that most requests arrive.
#[derive(Debug, Arbitrary)]
enum Choice {
    /// Advances the time by this many milliseconds.
    Wait(u16),
    /// The nodes take one turn.
    Turn,
    /// A client sends a message to a program on one of the nodes.
    Send(ClientAction),
    /// A client calls a program, with a timeout in milliseconds.
    Call(ClientAction, u8),
    Fault(Fault),
}

/// In each variant, the first `bool` selects a node, and a `u8` after it one of its sockets.
#[derive(Debug, Arbitrary)]
enum Fault {
    Exit(ClientAction, ExitReason),
    /// Pauses (`true`) or resumes delivery to a socket.
    Clog(bool, u8, bool),
    Cut(bool, u8),
    /// Overwrites one byte in flight: its offset, then the new value.
    Damage(bool, u8, u16, u8),
    Forge(bool, u8, Box<Frame>),
    /// Injects a forged message for a custom manager.
    ForgeCustom(bool),
    Restart(bool),
    Join(bool),
    Leave(bool),
    Remove(bool),
}

/// The client of one node addresses a program on the same node or on the other one.
#[derive(Clone, Copy, Debug, Arbitrary)]
struct ClientAction {
    from: bool,
    to: bool,
    program: u8,
    /// Selects the kind of payload. Three in four are typed, and the rest are raw bytes.
    typed: u8,
}

pub(super) fn decode<'a>(harness: &'a Harness, input: &[u8]) -> Vec<(usize, Step<'a>)> {
    let data = &mut Unstructured::new(input);
    let mut steps = Vec::new();
    for _ in 0..MAX_STEPS {
        let Some(rest) = data.peek_bytes(1) else { break };
        // The remaining length would not do, because `arbitrary` also takes bytes from the end.
        let offset = rest.as_ptr().addr() - input.as_ptr().addr();
        let Ok(choice) = data.arbitrary() else { break };
        let step = match choice {
            Choice::Wait(millis) => Some(Step::Wait(Duration::from_millis(millis.into()))),
            Choice::Turn => Some(Step::Turn),
            Choice::Send(action) => action.decode(harness, data, Operation::Send),
            Choice::Call(action, millis) => {
                action.decode(harness, data, Operation::Call(Duration::from_millis(millis.into())))
            }
            Choice::Fault(fault) => fault.decode(harness, data),
        };
        steps.extend(step.map(|step| (offset, step)));
    }
    steps
}

impl Fault {
    fn decode<'a>(self, harness: &'a Harness, data: &mut Unstructured<'_>) -> Option<Step<'a>> {
        Some(match self {
            Self::Exit(action, reason) => action.decode(harness, data, Operation::Exit(reason))?,
            Self::Clog(node, socket, true) => Step::Pause(node.into(), socket),
            Self::Clog(node, socket, false) => Step::Resume(node.into(), socket),
            Self::Cut(node, socket) => Step::Cut(node.into(), socket),
            Self::Damage(node, socket, at, byte) => Step::Damage(node.into(), socket, at, byte),
            Self::Forge(node, socket, frame) => Step::Forge(node.into(), socket, frame),
            Self::ForgeCustom(node) => Step::ForgeCustom(node.into(), harness.custom?(data)?),
            Self::Restart(node) => Step::Crash(node.into()),
            Self::Join(node) => Step::Join(node.into(), (!node).into()),
            Self::Leave(node) => Step::Leave(node.into()),
            Self::Remove(node) => Step::Remove(node.into(), (!node).into()),
        })
    }
}

impl ClientAction {
    fn decode<'a>(
        self,
        harness: &'a Harness,
        data: &mut Unstructured<'_>,
        operation: Operation,
    ) -> Option<Step<'a>> {
        let program =
            &harness.programs[usize::from(self.program).checked_rem(harness.programs.len())?];
        let generate =
            if self.typed % 4 == 3 { generate_bytes } else { program.generator(&operation) };
        let client = Client { node: self.from.into(), number: 0 };
        Some(Step::Request {
            client,
            node: self.to.into(),
            program,
            operation,
            payload: generate(data)?,
        })
    }
}
