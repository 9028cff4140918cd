//! A message for a process reaches that process only.

use partisan_proto::ProcessId;
use partisan_proto::processes::Input;
use partisan_proto::types::Reference;

use super::said::{Note, Said};
use crate::check::{Checker, Violation, ViolationKind};
use crate::world::{Step, World};

/// A message or request for a process reaches no other process, not even one that has the same
/// serial number after a restart of the node.
#[derive(Debug, Default)]
pub struct References(());

impl Checker for References {
    fn on_step(&mut self, _: &Step<'_>, _: &World, _: &mut Vec<Violation>) {}

    fn on_input(
        &mut self,
        world: &World,
        node: usize,
        (process, input): (ProcessId, &Input),
        found: &mut Vec<Violation>,
    ) {
        let (Input::Message { payload, .. } | Input::Request { payload, .. }) = input else {
            return;
        };
        let (Some(Said::Note(Note { to: whom, .. })) | Some(Said::Question { whom, .. })) =
            Said::read(payload)
        else {
            return;
        };

        let is_addressee = match &whom {
            Reference::Process(other) => *other == process,
            Reference::Name { node, .. } => *node == process.node,
            Reference::Request(_) => false,
        };
        if !is_addressee {
            let text = format!("{process:?} got a message for {whom:?}");
            let kind = ViolationKind::Misdelivered;
            found.push(Violation::new(kind, world.now(), Some(node), text));
        }
    }
}
