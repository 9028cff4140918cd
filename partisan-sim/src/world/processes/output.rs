//! Sends the output of simulated actors. The core's `Output` decides what waits.

use partisan_proto::processes::host::{Due, Output};
use partisan_proto::processes::{Effect, Input};
use partisan_proto::{CommandError, Node, Serial};

use super::whereis;
use crate::world::World;

impl World {
    /// Performs an effect of an actor, unless it must wait.
    pub(super) fn admit_effect(&mut self, number: usize, serial: Serial, effect: Effect) {
        let now = self.now;
        let Some((output, node)) = self.output(number, serial) else { return };
        let Some(effect) = output.admit(|| now, effect, |name| whereis(node, name)) else { return };
        let Some(copy) = sendable(&effect) else { return self.do_effect(number, serial, effect) };
        if self.try_send(number, serial, copy).is_none()
            && let Some((output, node)) = self.output(number, serial)
            && let Some(own) = output.on_blocked(now, effect, |name| whereis(node, name))
        {
            self.do_effect(number, serial, Effect::Send(own));
        }
    }

    /// Does what is due for the output of an actor, and tries again what found no room.
    pub(super) fn send_output(&mut self, number: usize, serial: Serial) {
        let now = self.now;
        let blocked = self.running(number, serial).map(|one| std::mem::take(&mut one.blocked));
        let mut blocked = blocked.into_iter().flatten().map(Due::Head);
        while let Some((output, _)) = self.output(number, serial)
            && let Some(due) = blocked.next().or_else(|| output.poll(now))
        {
            let place = match due {
                Due::Head(place) => place,
                Due::Signal(signal) => {
                    self.step_process(number, serial, Some(Input::Signal(signal)));
                    continue;
                }
                Due::Report(report) => {
                    self.reported(number, serial, &report);
                    continue;
                }
                Due::End(reason) => return self.end_process(number, serial, reason),
            };
            let Some(copy) = output.get(place).and_then(sendable) else {
                if let Some(effect) = output.take(now, place) {
                    self.do_effect(number, serial, effect);
                }
                continue;
            };
            let sent = self.try_send(number, serial, copy);
            let Some(process) = self.running(number, serial) else { return };
            match sent {
                None => process.blocked.push(place),
                Some(result) => {
                    process.output.take(now, place);
                    result.unwrap_or_else(|error| process.output.on_failed(error));
                }
            }
        }
    }

    /// Sends a message or a broadcast. `None` if it finds no room.
    fn try_send(
        &mut self,
        number: usize,
        serial: Serial,
        effect: Effect,
    ) -> Option<Result<(), CommandError>> {
        if let Effect::Send(send) = &effect {
            let node = self.hosts[number].node()?;
            let is_held = node.routes().is_held(send.to, &send.destination);
            let here = self.process_at(number, &send.destination);
            let here = here.filter(|_| send.to == node.instance().node);
            if is_held || here.is_some_and(|receiver| self.is_full(number, receiver)) {
                return None;
            }
        }
        self.do_effect(number, serial, effect);
        match self.running(number, serial).and_then(|process| process.refusal.take()) {
            Some(CommandError::QueueFull(_) | CommandError::LaneDown(_)) => None,
            refusal => Some(refusal.map_or(Ok(()), Err)),
        }
    }

    fn output(&mut self, number: usize, serial: Serial) -> Option<(&mut Output, &Node)> {
        let host = &mut self.hosts[number];
        let process = host.rest.processes.as_mut()?.running.get_mut(&serial)?;
        Some((&mut process.output, host.node.as_deref()?))
    }
}

/// A copy of an effect that may find no room: a message or a broadcast. The node itself keeps calls
/// and signals that must wait.
fn sendable(effect: &Effect) -> Option<Effect> {
    match effect {
        Effect::Send(send) => Some(Effect::Send(send.clone())),
        Effect::Broadcast(broadcast) => Some(Effect::Broadcast(broadcast.clone())),
        _ => None,
    }
}
