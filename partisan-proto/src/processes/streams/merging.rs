//! Carries many short chunks in one piece, without losing their boundaries.
//!
//! The window counts pieces, not bytes, so a writer that flushes often would fill it with short
//! ones. Chunks that wait for the window are therefore packed: each is written as its length (a
//! varint) and its bytes, and the result is cut into *merged* pieces wherever one is full. A
//! [`Splitter`] restores the chunks. That happens at the receiver if it has offered to do so, and
//! otherwise at the sender, which then sends each chunk as a piece of its own.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use bytes::Bytes;

use super::{MAX_PIECE, OutgoingStream, Piece};
use crate::processes::ActorContext;

/// How many further chunks are taken after a short one. A writer with more full chunks in a row
/// uses most of its window anyway.
const READ_AHEAD: usize = 2;
/// The size of the varint of [`MAX_PIECE`].
const MAX_PREFIX: usize = 3;

/// Sends a writer's chunks through an [`OutgoingStream`], and buffers them while its window is full.
#[derive(Debug, Default)]
pub struct ChunkQueue {
    /// The packed chunks that wait, each piece with the total length of those that begin in it.
    packed: VecDeque<(Piece, usize)>,
    /// Unpacks them for a receiver that cannot.
    splitter: Splitter,
    /// For each piece in flight, how much its acknowledgment takes off `unacknowledged`.
    in_flight: VecDeque<usize>,
    /// The total length of the chunks that wait or are in flight.
    unacknowledged: usize,
    read_ahead: usize,
    has_ended: bool,
}

impl ChunkQueue {
    /// Whether to take another chunk from the writer. Acknowledgments may free the whole window at
    /// once, so a writer of short chunks may be two windows ahead of them.
    #[must_use]
    pub fn has_capacity(&self, stream: &OutgoingStream) -> bool {
        let can_buffer = self.read_ahead > 0 && self.unacknowledged < 2 * stream.window * MAX_PIECE;
        !self.has_ended && (self.can_send_at_once(stream) || can_buffer)
    }

    /// Sends a chunk, or buffers it. An empty one ends the stream.
    pub fn push(&mut self, cx: &mut ActorContext<'_>, stream: &mut OutgoingStream, chunk: Piece) {
        self.has_ended = chunk.is_empty();
        self.unacknowledged += chunk.len();
        self.read_ahead = match chunk.len() {
            MAX_PIECE => self.read_ahead.saturating_sub(1),
            _ => READ_AHEAD,
        };

        if self.can_send_at_once(stream) {
            self.in_flight.push_back(chunk.len());
            stream.send_unchecked(cx, chunk, Content::Chunk);
        } else if !chunk.is_empty() {
            self.pack(chunk.as_ref());
        }
    }

    /// Sends buffered chunks. Call it after each [`Progress::Continues`](super::Progress::Continues).
    pub fn fill_window(&mut self, cx: &mut ActorContext<'_>, stream: &mut OutgoingStream) {
        let open = stream.in_flight.len() + stream.refused.len();
        let acknowledged = self.in_flight.len().saturating_sub(open);
        self.unacknowledged -= self.in_flight.drain(..acknowledged).sum::<usize>();

        // After a refusal, the window can have capacity before the first acknowledgment.
        let Some(can_merge) = stream.can_merge else { return };
        while stream.room() > 0 {
            let next = if can_merge { self.pop_merged() } else { self.pop_chunk() };
            let end = || self.has_ended.then(|| (Piece::default(), Content::Chunk, 0));
            let Some((piece, content, length)) = next.or_else(end) else { return };
            self.in_flight.push_back(length);
            stream.send_unchecked(cx, piece, content);
        }
    }

    fn can_send_at_once(&self, stream: &OutgoingStream) -> bool {
        stream.room() > 0 && self.packed.is_empty() && self.splitter.is_empty()
    }

    fn pack(&mut self, chunk: &[u8]) {
        let mut buffer = [0; MAX_PREFIX];
        // This cannot fail, because a chunk has at most `MAX_PIECE` bytes.
        let prefix = postcard::to_slice(&(chunk.len() as u32), &mut buffer).unwrap_or_default();

        let mut uncounted = chunk.len();
        for mut rest in [&*prefix, chunk] {
            while !rest.is_empty() {
                match self.packed.back_mut().filter(|(piece, _)| piece.len() < MAX_PIECE) {
                    Some((piece, length)) => {
                        rest = &rest[piece.add(rest)..];
                        *length += core::mem::take(&mut uncounted);
                    }
                    None => self.packed.push_back((Piece::default(), 0)),
                }
            }
        }
    }

    fn pop_merged(&mut self) -> Option<(Piece, Content, usize)> {
        self.packed.pop_front().map(|(piece, length)| (piece, Content::Merged, length))
    }

    fn pop_chunk(&mut self) -> Option<(Piece, Content, usize)> {
        loop {
            if let Ok(Some(chunk)) = self.splitter.take() {
                return Some((Piece::of(chunk), Content::Chunk, chunk.len()));
            }
            let (piece, _) = self.packed.pop_front()?;
            self.splitter.push(piece.as_ref());
        }
    }
}

/// What a piece contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Content {
    Chunk,
    Merged,
}

/// Restores the chunks from the merged pieces of a stream.
#[derive(Debug, Default)]
pub struct Splitter {
    packed: Vec<u8>,
    /// Where the next chunk begins in `packed`.
    start: usize,
}

/// A merged piece contains a chunk that is empty or longer than [`MAX_PIECE`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MalformedPiece;

impl Splitter {
    /// Adds the next merged piece.
    pub fn push(&mut self, piece: &[u8]) {
        self.packed.drain(..core::mem::take(&mut self.start));
        self.packed.extend_from_slice(piece);
    }

    /// Takes the next chunk, or returns `None` if that needs another piece.
    ///
    /// # Errors
    /// [`MalformedPiece`].
    pub fn pop(&mut self) -> Result<Option<Bytes>, MalformedPiece> {
        // The copy keeps a short chunk from retaining a whole piece.
        Ok(self.take()?.map(Bytes::copy_from_slice))
    }

    /// Whether no part of a chunk is left.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.start == self.packed.len()
    }

    fn take(&mut self) -> Result<Option<&[u8]>, MalformedPiece> {
        let (length, rest) = match postcard::take_from_bytes::<u32>(&self.packed[self.start..]) {
            Ok((length, rest)) if (1..=MAX_PIECE as u32).contains(&length) => (length, rest),
            Err(postcard::Error::DeserializeUnexpectedEnd) => return Ok(None),
            _ => return Err(MalformedPiece),
        };
        let Some((chunk, rest)) = rest.split_at_checked(length as usize) else { return Ok(None) };
        self.start = self.packed.len() - rest.len();
        Ok(Some(chunk))
    }
}

#[cfg(test)]
mod tests;
