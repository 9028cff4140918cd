//! Linking and unlinking, from either end.

use super::Processes;
use super::limits::Limit;
use super::losses::follows_loss;
use crate::interface::{Context, Lane};
use crate::types::{ExitReason, ProcessId, Serial};
use crate::wire::{ProcessAt, ProcessMessage, TargetAt};

impl Processes {
    /// Links a local process to another. If that fails, returns the exit signal that the
    /// process then receives: its sender and its reason.
    pub(super) fn link(
        &mut self,
        cx: &mut Context<'_>,
        serial: Serial,
        other: ProcessId,
    ) -> Option<(ProcessId, ExitReason)> {
        let me = self.id(cx, serial);
        if other == me || !self.table.contains_key(&serial) {
            return None;
        }

        let limit = cx.config.processes.max_links;
        let to = ProcessAt { birth: other.birth, serial: other.serial };
        if other.node == me.node {
            if self.resolve(&TargetAt::Process(to)).is_none() {
                return Some((other, ExitReason::NoProcess));
            }

            // Add both directions, and roll back the first if the second exceeds the limit.
            if !self.links.add(serial, other, limit) {
                return Some((other, self.limits.on_reached(cx, Limit::Links)));
            }
            let is_rolled_back =
                !self.links.add(other.serial, me, limit) && self.links.remove(serial, other);
            return is_rolled_back.then(|| (other, self.limits.on_reached(cx, Limit::Links)));
        }

        // The other node records the opposite direction when the signal arrives.
        if !self.links.add(serial, other, limit) {
            return Some((other, self.limits.on_reached(cx, Limit::Links)));
        }
        let from = self.at(serial);
        let link = ProcessMessage::Link { from, to };
        if follows_loss(cx, &other.into()) || !self.signal(cx, other.node, Lane::default(), link) {
            self.links.remove(serial, other);
            return Some((other, ExitReason::NoConnection));
        }
        None
    }

    /// Handles the request of a peer's process to link itself to a local process.
    pub(super) fn on_link(&mut self, cx: &mut Context<'_>, other: ProcessId, to: ProcessAt) {
        let at = TargetAt::Process(to);
        let reason = match self.resolve(&at) {
            None => ExitReason::NoProcess,
            // Race: the peer sent this `Link` before it received our `Unlink`. Both ends stay
            // unlinked.
            Some(serial) if self.links.is_unlinking(serial, other) => return,
            Some(serial) if self.links.add(serial, other, cx.config.processes.max_links) => return,
            Some(_) => self.limits.on_reached(cx, Limit::Links),
        };
        // Refuse the link with an exit signal from the requested process.
        let from = to;
        let to = TargetAt::Process(ProcessAt { birth: other.birth, serial: other.serial });
        let linked = true;
        let refusal = ProcessMessage::Exit { from, to, reason, linked };
        self.signal(cx, other.node, Lane::default(), refusal);
    }

    /// Removes a link of a local process. The process gets no exit signal of that link from now
    /// on.
    pub(super) fn unlink(&mut self, cx: &mut Context<'_>, serial: Serial, other: ProcessId) {
        let me = self.id(cx, serial);
        if !self.links.remove(serial, other) {
            return;
        }
        if other.node == me.node {
            self.links.remove(other.serial, me);
            return;
        }
        let to = ProcessAt { birth: other.birth, serial: other.serial };
        let unlink = ProcessMessage::Unlink { from: self.at(serial), to };
        if self.signal(cx, other.node, Lane::default(), unlink) {
            self.links.unlink_sent(serial, other);
        }
    }
}
