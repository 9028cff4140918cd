//! Acknowledged messages that arrive one after the other go to the core together. So their
//! connection asks for room once for many of them.

use std::sync::Arc;

use partisan_proto::CloseReason;
use partisan_proto::wire::{Destination, Frame};

use super::{Connection, Surroundings};
use crate::node::event_loop::LoopEvent;

/// The most frames of one run. The queue of the event loop holds many runs.
const MAX_FRAMES: usize = 64;

/// A run ends before a payload that would make it longer than this. So a long message goes alone.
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
        let Some(first) = self.frames.first() else { return false };
        let Frame::Reliable { header, payload } = next else { return true };
        let is_full = self.frames.len() == MAX_FRAMES || self.bytes + payload.len() > MAX_BYTES;
        is_full || destination(first) != Some(&header.destination)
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

#[cfg(test)]
mod tests {
    use partisan_proto::wire::ReliableHeader;

    use super::*;

    #[test]
    fn a_long_message_shares_its_run_with_no_other() {
        let message = |bytes| {
            let (terms, destination) = Default::default();
            let header = ReliableHeader { sequence: 1, floor: 1, causal: None, terms, destination };
            Frame::Reliable { header: Box::new(header), payload: vec![0; bytes].into() }
        };
        for (first, next, ends) in [(1, 1, false), (1, MAX_BYTES, true), (MAX_BYTES, 1, true)] {
            let mut run = ReliableRun::default();
            run.push(message(first));
            assert_eq!(run.ends_before(&message(next)), ends, "{first}, then {next} bytes");
        }
    }
}
