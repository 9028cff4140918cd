//! Multiplexes the connections of an overlay over one transport link per peer.
//!
//! A link carries more than one connection during a simultaneous dial, or while one session
//! replaces another. Each message therefore identifies its connection:
//!
//! ```text
//! message = role:u8  number:u32  sequence:u32  frame      big-endian
//! ```
//!
//! `role` is 0 if the sender dialed the connection, and 1 if it accepted it. The dialer chooses the
//! connection's `number`, and its first frame opens the connection. A message without a frame
//! closes it. `sequence` counts the frames in each direction. If the transport loses, duplicates or
//! reorders a message, the connection closes, so the two managers cannot diverge.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use bytes::BytesMut;

use super::Output;
use crate::types::ordered::OrderedMap;
use crate::types::{ConnectionId, DecodeError, NodeId, NodeName, Random, Seed};
use crate::wire::{ControlMessage, Decoded, Frame, decode, encode};

const HEADER_LENGTH: usize = 9;
/// How many names of former peers are kept, for the notifications that mention them.
const MAX_FORMER_PEERS: usize = 256;

/// The links of a node, and the connections on them.
#[derive(Debug)]
pub(super) struct Links {
    /// The link to each peer. Every link has at least one connection.
    links: OrderedMap<NodeId, Link>,
    peers: OrderedMap<ConnectionId, NodeId>,
    /// The peers whose links have closed, the latest last.
    former: VecDeque<NodeName>,
    /// The last connection number used. It starts at a random value, so that a restarted node does
    /// not accept messages that were meant for its previous run.
    next_number: u32,
    accepted: u64,
}

#[derive(Debug)]
struct Link {
    peer: NodeName,
    is_up: bool,
    streams: Vec<Stream>,
}

/// One connection on a link.
#[derive(Debug)]
struct Stream {
    connection: ConnectionId,
    number: u32,
    sent: u32,
    received: u32,
}

/// A decoded message.
#[derive(Debug)]
pub(crate) struct Message {
    is_from_dialer: bool,
    number: u32,
    sequence: u32,
    /// `None` closes the connection.
    pub(crate) frame: Option<Frame>,
}

/// The effect of a received message on its connection.
#[derive(Debug)]
pub(super) enum Arrival {
    /// The first frame of a connection that the peer has dialed.
    Accepted(ConnectionId, Frame),
    Frame(ConnectionId, Frame),
    /// The peer has closed the connection.
    Closed(ConnectionId),
    /// The message is out of sequence, or its sender claims another name.
    Broken(ConnectionId),
    Ignored,
}

impl Message {
    pub(crate) fn decode(bytes: &[u8], max_frame: u32) -> Result<Self, DecodeError> {
        let (&[role, a, b, c, d, sequence @ ..], frame) =
            bytes.split_first_chunk::<HEADER_LENGTH>().ok_or(DecodeError::Truncated)?;
        if role > 1 {
            return Err(DecodeError::NotPartisan);
        }

        let frame = (!frame.is_empty()).then(|| decode_whole(frame, max_frame)).transpose()?;
        let number = u32::from_be_bytes([a, b, c, d]);
        let sequence = u32::from_be_bytes(sequence);
        Ok(Self { is_from_dialer: role == 0, number, sequence, frame })
    }

    fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        bytes.push(u8::from(!self.is_from_dialer));
        bytes.extend(self.number.to_be_bytes());
        bytes.extend(self.sequence.to_be_bytes());
        self.frame.iter().for_each(|frame| encode(frame, &mut bytes));
        bytes
    }
}

fn decode_whole(bytes: &[u8], max_frame: u32) -> Result<Frame, DecodeError> {
    let mut rest = BytesMut::from(bytes);
    match decode(&mut rest, max_frame)? {
        Decoded::Frame(frame) if rest.is_empty() => Ok(frame),
        Decoded::Incomplete(_) => Err(DecodeError::Truncated),
        Decoded::Frame(_) | Decoded::Skipped => Err(DecodeError::NotPartisan),
    }
}

impl Stream {
    fn next_message(&mut self, frame: Option<Frame>) -> Vec<u8> {
        let is_from_dialer = self.connection.is_dialled();
        let message = Message { is_from_dialer, number: self.number, sequence: self.sent, frame };
        self.sent = self.sent.wrapping_add(1);
        message.encode()
    }
}

impl Links {
    pub(super) fn new(seed: &Seed) -> Self {
        let next_number = Random::fork(seed, "links").below(u32::MAX as usize) as u32;
        Self {
            links: OrderedMap::new(),
            peers: OrderedMap::new(),
            former: VecDeque::new(),
            next_number,
            accepted: 0,
        }
    }

    /// Adds a connection that this node dials. Returns whether its link is up already.
    pub(super) fn dial(
        &mut self,
        connection: ConnectionId,
        peer: &NodeName,
        output: &mut VecDeque<Output>,
    ) -> bool {
        if !self.links.contains_key(&peer.id()) {
            output.push_back(Output::Connect(peer.clone()));
        }
        self.next_number = self.next_number.wrapping_add(1);
        self.add(connection, peer, self.next_number).is_up
    }

    /// Tests a link on which a dial still waits, because the transport may have kept it and then
    /// does not report it as up. The peer answers a message for an unknown connection with a reset,
    /// and any message proves that the link is up.
    pub(super) fn probe(&mut self, connection: ConnectionId, output: &mut VecDeque<Output>) {
        let link = self.peers.get(&connection).and_then(|peer| self.links.get(peer));
        if let Some(link) = link.filter(|link| !link.is_up) {
            self.next_number = self.next_number.wrapping_add(1);
            let frame = Some(Frame::Control(ControlMessage::Ping { id: 0 }));
            let probe =
                Message { is_from_dialer: true, number: self.next_number, sequence: 0, frame };
            output.push_back(Output::Send(link.peer.clone(), probe.encode()));
        }
    }

    pub(super) fn name_of(&self, node: NodeId) -> Option<&NodeName> {
        let former = || self.former.iter().find(|name| name.id() == node);
        self.links.get(&node).map(|link| &link.peer).or_else(former)
    }

    /// Marks a link as up. Returns the dialed connections that were waiting for it.
    pub(super) fn on_up(&mut self, peer: NodeId) -> Vec<ConnectionId> {
        let Some(link) = self.links.get_mut(&peer).filter(|link| !link.is_up) else {
            return Vec::new();
        };
        link.is_up = true;
        link.streams.iter().map(|stream| stream.connection).collect()
    }

    /// Removes a link. Returns whether it was up, and its connections.
    pub(super) fn on_down(&mut self, peer: NodeId) -> (bool, Vec<ConnectionId>) {
        let Some(link) = self.remove_link(peer) else { return (false, Vec::new()) };
        let connections: Vec<_> = link.streams.iter().map(|stream| stream.connection).collect();
        connections.iter().for_each(|connection| _ = self.peers.remove(connection));
        (link.is_up, connections)
    }

    /// Sends a frame, or with `None` the message that closes the connection. Does nothing unless
    /// the link is up.
    pub(super) fn send(
        &mut self,
        connection: ConnectionId,
        frame: Option<Frame>,
        output: &mut VecDeque<Output>,
    ) {
        let link = self.peers.get(&connection).and_then(|peer| self.links.get_mut(peer));
        if let Some(link) = link.filter(|link| link.is_up)
            && let Some(stream) = link.streams.iter_mut().find(|it| it.connection == connection)
        {
            output.push_back(Output::Send(link.peer.clone(), stream.next_message(frame)));
        }
    }

    /// Closes a connection, and notifies the peer.
    pub(super) fn close(&mut self, connection: ConnectionId, output: &mut VecDeque<Output>) {
        self.send(connection, None, output);
        self.remove(connection, output);
    }

    /// Removes a connection, and also its link if no other connection uses it.
    pub(super) fn remove(&mut self, connection: ConnectionId, output: &mut VecDeque<Output>) {
        let Some(peer) = self.peers.remove(&connection) else { return };
        let Some(link) = self.links.get_mut(&peer) else { return };
        link.streams.retain(|stream| stream.connection != connection);
        if link.streams.is_empty() {
            output.push_back(Output::Disconnect(link.peer.clone()));
            self.remove_link(peer);
        }
    }

    /// Matches a message to its connection, and checks its sequence number.
    pub(super) fn on_message(
        &mut self,
        peer: &NodeName,
        Message { is_from_dialer, number, sequence, frame }: Message,
        output: &mut VecDeque<Output>,
    ) -> Arrival {
        let is_impostor = matches!(&frame, Some(Frame::Hello(hello)) if hello.name != *peer);
        // A connection is identified by its number and by which side dialed it.
        let mut streams =
            self.links.get_mut(&peer.id()).into_iter().flat_map(|link| &mut link.streams);
        let stream = streams.find(|stream| {
            stream.number == number && stream.connection.is_dialled() != is_from_dialer
        });

        match (stream, frame) {
            (Some(stream), None) => Arrival::Closed(stream.connection),
            (Some(stream), Some(_)) if is_impostor || sequence != stream.received => {
                Arrival::Broken(stream.connection)
            }
            (Some(stream), Some(frame)) => {
                stream.received = stream.received.wrapping_add(1);
                Arrival::Frame(stream.connection, frame)
            }
            // A hello for an unknown connection opens it.
            (None, Some(frame @ Frame::Hello(_))) if is_from_dialer && !is_impostor => {
                let connection = ConnectionId::accepted(self.accepted);
                self.accepted += 1;
                self.add(connection, peer, number).is_up = true;
                Arrival::Accepted(connection, frame)
            }
            // Reply with a reset, as TCP does for an unknown connection. The peer may have missed
            // the close, or this node may have restarted.
            (None, Some(_)) => {
                let is_from_dialer = !is_from_dialer;
                let reset = Message { is_from_dialer, number, sequence: 0, frame: None };
                output.push_back(Output::Send(peer.clone(), reset.encode()));
                Arrival::Ignored
            }
            (None, None) => Arrival::Ignored,
        }
    }

    fn remove_link(&mut self, peer: NodeId) -> Option<Link> {
        let link = self.links.remove(&peer)?;
        self.former.retain(|name| *name != link.peer);
        if self.former.len() == MAX_FORMER_PEERS {
            self.former.pop_front();
        }
        self.former.push_back(link.peer.clone());
        Some(link)
    }

    fn add(&mut self, connection: ConnectionId, peer: &NodeName, number: u32) -> &mut Link {
        self.peers.insert(connection, peer.id());
        let new = || Link { peer: peer.clone(), is_up: false, streams: Vec::new() };
        let link = self.links.entry(peer.id()).or_insert_with(new);
        // An accepted connection begins with the hello that has just arrived.
        let received = u32::from(!connection.is_dialled());
        link.streams.push(Stream { connection, number, sent: 0, received });
        link
    }
}
