//! What a hostile network does to sockets. A number picks one of the sockets of an endpoint, so that
//! every number of a fuzzer means one.

use alloc::vec::Vec;

use super::{Network, Socket, SocketId};
use crate::wire::{ControlMessage, Frame, encode};

impl Network {
    /// Holds back the bytes for a socket, or lets them arrive.
    pub(crate) fn clog(&mut self, index: usize, pick: u8, is_clogged: bool) {
        if let Some(socket) = self.socket(index, pick) {
            socket.is_clogged = is_clogged;
        }
    }

    /// Lets the bytes for all sockets arrive.
    pub(crate) fn unclog(&mut self) {
        self.sockets.values_mut().for_each(|socket| socket.is_clogged = false);
    }

    /// Breaks a connection. The bytes on their way are lost.
    pub(crate) fn cut(&mut self, index: usize, pick: u8) {
        let own = self.pick(index, pick);
        let peer = own.and_then(|own| self.sockets.get(&own)?.peer);
        for id in own.into_iter().chain(peer) {
            if let Some(socket) = self.sockets.get_mut(&id) {
                socket.unread.clear();
                (socket.peer, socket.has_ended) = (None, true);
            }
        }
    }

    /// Changes one of the bytes on their way to a socket.
    pub(crate) fn damage(&mut self, index: usize, pick: u8, place: u16, byte: u8) {
        if let Some(socket) = self.socket(index, pick)
            && let Some(place) = usize::from(place).checked_rem(socket.unread.len())
        {
            socket.unread[place] = byte;
        }
    }

    /// Adds a frame behind the bytes on their way to a socket.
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
