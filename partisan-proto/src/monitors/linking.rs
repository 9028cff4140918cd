//! Sets, removes and breaks links, from either end.

use super::{Output, Turn};
use crate::interface::Lane;
use crate::types::planted::Bug;
use crate::types::{ExitReason, ProcessId, Serial};
use crate::wire::{ProcessAt, ProcessMessage, TargetAt};

impl Turn<'_> {
    /// Links a local process to another, or gives it an exit signal that says why not.
    pub(super) fn link(&mut self, process: Serial, other: ProcessId) {
        if other != self.id(process)
            && self.is_running(process)
            && let Err(reason) = self.try_link(process, other)
        {
            self.links.remove(process, other);
            self.exit(process, other, reason);
        }
    }

    fn try_link(&mut self, process: Serial, other: ProcessId) -> Result<(), ExitReason> {
        let me = self.id(process);
        let to = ProcessAt::of(other);
        if other.node == self.node {
            self.host.find(&TargetAt::Process(to)).ok_or(ExitReason::NoProcess)?;
            self.add_end(process, other)?;
            return self.add_end(other.serial, me);
        }

        // The other node adds its end when the message arrives. An existing link is not requested
        // again, because the peer could accept that while its refusal of the first is in flight.
        let is_linked = self.links.contains(process, other);
        self.add_end(process, other)?;
        let link = ProcessMessage::Link { from: ProcessAt::of(me), to };
        let is_reached = match is_linked {
            true => self.host.can_send(process, other.node, Lane::default(), &link),
            false => self.try_send(process, other.node, Lane::default(), link),
        };
        if is_reached { Ok(()) } else { Err(ExitReason::NoConnection) }
    }

    /// Adds the local end of a link, within `max_links`.
    fn add_end(&mut self, process: Serial, other: ProcessId) -> Result<(), ExitReason> {
        if self.links.add(process, other, self.host.config().processes.max_links) {
            return Ok(());
        }
        self.outputs.push(Output::TooManyLinks);
        Err(ExitReason::SystemLimit)
    }

    /// Removes a link of a local process. Returns whether there was one.
    pub(super) fn unlink(&mut self, process: Serial, other: ProcessId) -> bool {
        if !self.links.remove(process, other) {
            return false;
        }

        let me = self.id(process);
        let unlink = ProcessMessage::Unlink { from: ProcessAt::of(me), to: ProcessAt::of(other) };
        if other.node == self.node {
            self.links.remove(other.serial, me);
        } else if self.try_send(process, other.node, Lane::default(), unlink) {
            self.links.unlink_sent(process, other);
        }
        true
    }

    /// Breaks a link to a peer's process at both ends. The `Exit` tells that process, and the `Unlink`
    /// behind it settles the races with the peer's own signals, as for every unlink.
    pub(super) fn break_link(&mut self, process: Serial, other: ProcessId) {
        if !self.links.contains(process, other) {
            return;
        }
        self.send_exit(ProcessAt::of(self.id(process)), other, ExitReason::NoConnection);
        self.unlink(process, other);
        self.links.mark_broken(process, other);
        self.exit(process, other, ExitReason::NoConnection);
    }

    /// Breaks the links of a process that has exited.
    pub(super) fn end_links_of(&mut self, process: Serial, reason: &ExitReason) {
        let me = self.id(process);
        for other in self.links.take_all(process) {
            if other.node != self.node {
                self.send_exit(ProcessAt::of(me), other, reason.clone());
            } else if self.links.remove(other.serial, me) {
                self.exit(other.serial, me, reason.clone());
            }
        }
    }

    /// Handles the request of a peer's process to link itself to a local process.
    pub(super) fn on_link(&mut self, other: ProcessId, to: ProcessAt) {
        let Some(process) = self.host.find(&TargetAt::Process(to)) else {
            return self.send_exit(to, other, ExitReason::NoProcess);
        };
        // Race: the peer sent this `Link` before it received our `Unlink`. Both ends stay unlinked.
        if self.links.is_unlinking(process, other) && !Bug::AcceptsCrossedLink.is_planted() {
            // If the link has broken instead, no process has asked for that `Unlink`, and the peer's may
            // have linked again on its exit signal. So restore the end that the `Unlink` removes.
            if self.links.is_broken(process, other) && self.try_link(process, other).is_err() {
                self.links.remove(process, other);
            }
            return;
        }
        if let Err(reason) = self.add_end(process, other) {
            self.send_exit(to, other, reason);
        }
    }

    /// Handles the request of a peer's process to remove its link to a local process.
    pub(super) fn on_unlink(&mut self, other: ProcessId, to: ProcessAt) {
        if to.birth == self.birth {
            self.links.remove(to.serial, other);
        }
        // The acknowledgment uses the lane of links, so that it cannot overtake earlier exit signals.
        let answer = ProcessMessage::Unlinked { from: to, to: ProcessAt::of(other) };
        self.send(other.node, Lane::default(), answer);
    }

    /// Handles the exit signal of a link to a peer's process.
    pub(super) fn on_exit(&mut self, other: ProcessId, to: &TargetAt, reason: ExitReason) {
        // Race: the local process may have unlinked while this signal was in flight.
        if let Some(process) = self.host.find(to)
            && !self.links.is_unlinking(process, other)
            && self.links.remove(process, other)
        {
            self.exit(process, other, reason);
        }
    }

    /// Sends the exit signal of a link to a peer's process.
    fn send_exit(&mut self, from: ProcessAt, other: ProcessId, reason: ExitReason) {
        let to = TargetAt::Process(ProcessAt::of(other));
        let exit = ProcessMessage::Exit { from, to, reason, linked: true };
        self.send(other.node, Lane::default(), exit);
    }
}
