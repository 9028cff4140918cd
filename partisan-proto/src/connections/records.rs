//! Coalesces publications into one frame.
//!
//! A publication is encoded as a self-delimiting *record*. So consecutive records for one
//! destination can share one frame, and one entry in the receiver's mailbox.

use alloc::vec::Vec;
use core::ops::Range;

use crate::interface::declaration::is_publication;
use crate::types::Serial;
use crate::wire::{self, AppHeader, Destination, MIN_FRAME_LIMIT};

/// The size of a frame's length prefix.
const LENGTH_FIELD: usize = size_of::<u32>();

/// Tracks the last frame of publications in a driver's write buffer, so that more can be appended
/// to it.
///
/// Reset it to the default when the buffer is cleared or taken, or when a frame is queued
/// elsewhere.
#[derive(Clone, Debug, Default)]
pub struct RecordFrame(Option<(Destination, Range<usize>)>);

impl RecordFrame {
    /// Returns the topic forwarder that a message is addressed to, if the message contains
    /// publications. Topics are not ordered relative to each other, so a driver may group
    /// consecutive such messages by forwarder, and wake each forwarder only once.
    #[doc(alias = "forwarder")]
    #[inline]
    #[must_use]
    pub fn courier(destination: &Destination, payload: &[u8]) -> Option<Serial> {
        match destination {
            Destination::Process(forwarder) if is_publication(payload) => Some(forwarder.serial),
            _ => None,
        }
    }

    /// Appends a record to the last frame in `out`, if that has the same destination and stays
    /// within the frame size that every peer accepts. Otherwise starts a new frame and returns
    /// `true`.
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
