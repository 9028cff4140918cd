//! Joins publications into one frame.
//!
//! A publication travels as a *record*, whose end its receiver finds. So records for one destination that
//! follow each other in a queue cost one frame, and one entry in the receiver's mailbox.

use alloc::vec::Vec;
use core::ops::Range;

use crate::interface::declaration::is_publication;
use crate::types::Serial;
use crate::wire::{self, AppHeader, Destination, MIN_FRAME_LIMIT};

/// The bytes of the length with which each frame begins.
const LENGTH_FIELD: usize = size_of::<u32>();

/// Knows the last frame of records in a buffer of encoded frames. For drivers.
///
/// Replace it with the default when the buffer is cleared or taken, or when a frame is queued outside of it.
#[derive(Clone, Debug, Default)]
pub struct RecordFrame(Option<(Destination, Range<usize>)>);

impl RecordFrame {
    /// The forwarder for which a message has publications, if it has any. Topics keep no order among
    /// each other. So a driver may sort a run of such messages by their forwarders, and wake each only once.
    #[inline]
    #[must_use]
    pub fn courier(destination: &Destination, payload: &[u8]) -> Option<Serial> {
        match destination {
            Destination::Process(forwarder) if is_publication(payload) => Some(forwarder.serial),
            _ => None,
        }
    }

    /// Appends a record to the last frame of `out`, as long as every peer accepts its length. Otherwise it
    /// begins a frame with the record, and returns `true`.
    #[inline]
    pub fn put(&mut self, header: &AppHeader, record: &[u8], out: &mut Vec<u8>) -> bool {
        if let Some((destination, frame)) = &mut self.0
            && frame.end == out.len()
            && *destination == header.destination
            && let Ok(length @ ..=MIN_FRAME_LIMIT) =
                u32::try_from(frame.len() + record.len() - LENGTH_FIELD)
        {
            out[frame.start..][..LENGTH_FIELD].copy_from_slice(&length.to_be_bytes());
            out.extend_from_slice(record);
            frame.end = out.len();
            return false;
        }
        let start = out.len();
        wire::encode_app(header, record.len(), out);
        out.extend_from_slice(record);
        self.0 = Some((header.destination.clone(), start..out.len()));
        true
    }
}
