//! Coalesces the flushed chunks of a stream while its window is full.
//!
//! The window counts chunks, not bytes, so a writer that flushes often would fill it with short
//! ones. Acknowledgments may free the whole window at once, so up to a window of chunks is prepared.

use std::collections::VecDeque;

use partisan_proto::processes::streams::{MAX_PIECE, Piece};

/// How many further chunks are taken after a short one. A writer with more full chunks in a row
/// uses most of its window anyway.
const READ_AHEAD: usize = 2;

/// The chunks that wait for capacity in the window.
#[derive(Debug, Default)]
pub(super) struct Unsent {
    chunks: VecDeque<Piece>,
    window: usize,
    read_ahead: usize,
}

impl Unsent {
    pub(super) fn new(window: usize) -> Self {
        Self { window, ..Self::default() }
    }

    /// Whether to take another chunk from the writer although the window is full.
    pub(super) fn wants_more(&self) -> bool {
        self.read_ahead > 0 && self.chunks.len() < self.window
    }

    pub(super) fn push(&mut self, chunk: Piece) {
        self.read_ahead = match chunk.len() {
            MAX_PIECE => self.read_ahead.saturating_sub(1),
            _ => READ_AHEAD,
        };

        let merged = self.chunks.back_mut().map_or(0, |last| last.add(chunk.as_ref()));
        // This includes the empty chunk, which ends the stream.
        if merged == 0 {
            self.chunks.push_back(chunk);
        } else if merged < chunk.len() {
            let mut rest = Piece::default();
            rest.add(&chunk.as_ref()[merged..]);
            self.chunks.push_back(rest);
        }
    }

    pub(super) fn pop(&mut self) -> Option<Piece> {
        self.chunks.pop_front()
    }
}
