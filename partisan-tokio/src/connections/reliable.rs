//! Acknowledged messages that arrive one after the other go to the core together. So their
//! connection asks for room once for many of them.

use std::sync::Arc;

use partisan_proto::CloseReason;
use partisan_proto::wire::{Destination, Frame};

use super::{Connection, Surroundings};
use crate::node::event_loop::LoopEvent;

/// The most frames of one run. The queue of the event loop holds many runs.
const MAX_FRAMES: usize = 64;

/// A run ends when it has this many bytes.
const MAX_BYTES: usize = 16 << 10;

/// Acknowledged messages for one mailbox, in the order of their arrival.
#[derive(Debug, Default)]
pub(super) struct ReliableRun {
    frames: Vec<Frame>,
    bytes: usize,
}

impl ReliableRun {
    /// Whether the run must go to the core before this frame is handled.
    pub(super) fn ends_before(&self, next: &Frame) -> bool {
        self.frames.first().is_some_and(|first| {
            let is_full = self.frames.len() == MAX_FRAMES || self.bytes >= MAX_BYTES;
            is_full || destination(first) != destination(next)
        })
    }

    pub(super) fn push(&mut self, frame: Frame) {
        self.bytes += frame.payload_frame_len();
        self.frames.push(frame);
    }

    /// Passes the frames to the core, when it and their mailbox have room. Returns their number.
    pub(super) async fn hand_over(
        &mut self,
        connection: &Arc<Connection>,
        around: &Surroundings,
    ) -> Result<u64, CloseReason> {
        let Some(destination) = self.frames.first().and_then(destination) else { return Ok(0) };
        if let Some(lane) = connection.lane() {
            around.mailboxes.room(lane, destination).await;
        }
        let count = self.frames.len();
        let mut room = Some(around.room_in_loop(self.bytes).await?);
        let slots = around.events.reserve_many(count).await.map_err(|_| CloseReason::Stopped)?;
        self.bytes = 0;
        for (index, (slot, frame)) in slots.zip(self.frames.drain(..)).enumerate() {
            // The last frame holds the room of all.
            let room = room.take_if(|_| index + 1 == count);
            slot.send(LoopEvent::Frame { connection: Arc::clone(connection), frame, room });
        }
        Ok(count as u64)
    }
}

/// The mailbox of an acknowledged message. `None` for other frames.
fn destination(frame: &Frame) -> Option<&Destination> {
    match frame {
        Frame::Reliable { header, .. } => Some(&header.destination),
        _ => None,
    }
}
