//! Fault injection for sockets. `index` selects an endpoint, and `pick` one of its sockets. `pick`
//! wraps around, so that every value from a fuzzer is valid.

use alloc::vec::Vec;

use super::{EndpointEvent, Network, Socket, SocketId};
use crate::types::Instant;
use crate::wire::{ControlMessage, Frame, encode};

impl Network {
    /// Pauses or resumes delivery to a socket.
    pub(crate) fn set_paused(&mut self, index: usize, pick: u8, is_paused: bool) {
        if let Some(socket) = self.socket(index, pick) {
            socket.is_paused = is_paused;
        }
    }

    /// The events that [`Network::events`] will return, as of the last turn.
    pub(crate) fn peek_events(&self, index: usize) -> &[EndpointEvent] {
        &self.machines[index].events
    }

    /// Like [`Network::run_at_most`], but counts the turns anew whenever the clock advances.
    pub(crate) fn run_until(&mut self, until: Instant, turns: usize) {
        let mut turns_left = turns;
        while turns_left > 0 {
            let before = self.now;
            if !self.advance(until) {
                break;
            }
            turns_left = if self.now > before { turns } else { turns_left - 1 };
        }
        self.now = until;
    }

    /// Pauses all present and future connections of an endpoint, in both directions.
    pub(crate) fn isolate(&mut self, index: usize) {
        self.machines[index].is_isolated = true;
        for ((owner, _), socket) in self.sockets.iter_mut() {
            socket.is_paused |=
                *owner == index || socket.peer.is_some_and(|(peer, _)| peer == index);
        }
    }

    /// Resumes delivery to all sockets.
    pub(crate) fn resume_all(&mut self) {
        self.sockets.values_mut().for_each(|socket| socket.is_paused = false);
        self.machines.iter_mut().for_each(|machine| machine.is_isolated = false);
    }

    /// Breaks a connection. The bytes in flight are lost.
    pub(crate) fn cut(&mut self, index: usize, pick: u8) {
        let picked = self.pick(index, pick);
        let peer = picked.and_then(|picked| self.sockets.get(&picked)?.peer);
        for id in picked.into_iter().chain(peer) {
            if let Some(socket) = self.sockets.get_mut(&id) {
                socket.unread.clear();
                socket.peer = None;
                socket.has_ended = true;
            }
        }
    }

    /// Overwrites one of the bytes in flight to a socket.
    pub(crate) fn damage(&mut self, index: usize, pick: u8, place: u16, byte: u8) {
        if let Some(socket) = self.socket(index, pick)
            && let Some(place) = usize::from(place).checked_rem(socket.unread.len())
        {
            socket.unread[place] = byte;
        }
    }

    /// Appends a forged frame to the bytes in flight to a socket.
    pub(crate) fn forge(&mut self, index: usize, pick: u8, frame: &Frame) {
        if let Some(id) = self.pick(index, pick) {
            self.append(id, frame);
        }
    }

    /// As [`Network::forge`], on the first membership connection of an endpoint.
    pub(crate) fn forge_control(&mut self, index: usize, message: ControlMessage) {
        let connection = self[index].node().routes().peers().next().map(|peer| peer.anchor);
        if let Some(connection) = connection {
            self.append((index, connection), &Frame::Control(message));
        }
    }

    fn append(&mut self, id: SocketId, frame: &Frame) {
        let mut bytes = Vec::new();
        encode(frame, &mut bytes);
        self.sockets.entry(id).and_modify(|socket| socket.unread.extend(bytes));
    }

    fn pick(&self, index: usize, pick: u8) -> Option<SocketId> {
        let sockets = self.sockets_of(index);
        Some(sockets[usize::from(pick).checked_rem(sockets.len())?])
    }

    fn socket(&mut self, index: usize, pick: u8) -> Option<&mut Socket> {
        let id = self.pick(index, pick)?;
        self.sockets.get_mut(&id)
    }
}
