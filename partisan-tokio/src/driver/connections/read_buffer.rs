//! The read buffer of one connection. Long runs of messages share its memory instead of copying it,
//! and so keep it allocated until they are dropped.

use bytes::{Buf, BufMut, BytesMut};

/// The maximum bytes to preallocate for an established peer's frame before it has arrived.
const MAX_PREALLOCATION: usize = 1 << 20;

/// How many used buffers a busy connection keeps for reuse.
pub(super) const MAX_SPARES: usize = 4;

/// Read buffers are aligned to a cache line. Allocators place large blocks a few bytes past a page
/// boundary, while the kernel's data is often page-aligned, and some processors take twice as long
/// to copy between such addresses.
const ALIGNMENT: usize = 64;

/// A read of fewer bytes shows that the connection is not busy.
const MIN_BUSY_READ: usize = 4 << 10;

/// Extra bytes in a buffer that is sized for a whole number of long frames. They allow for headers
/// of varying length and for short frames in between.
const SLACK: usize = 128;

/// The bytes that are not decoded yet, and memory for later reads.
#[derive(Debug, Default)]
pub(super) struct ReadBuffer {
    pub(super) bytes: BytesMut,
    /// An upper bound on the size of the memory that `bytes` is part of.
    pub(super) size: usize,
    /// The last read filled the buffer, so the next one should ask for more.
    pub(super) filled: bool,
    /// The length of the last frame that spanned several reads, as an estimate for the next one.
    expected_frame_len: usize,
    /// Used buffers of a busy connection, each reusable once all its messages are dropped. If they
    /// were freed, the allocator might return them to the OS, and the next read would page-fault.
    spares: Vec<BytesMut>,
    /// The buffer has grown for a long frame, so it is not kept as a spare.
    grown: bool,
    /// Whether reads begin at a multiple of [`ALIGNMENT`].
    is_aligned: bool,
}

impl ReadBuffer {
    pub(super) fn new(is_aligned: bool) -> Self {
        Self { is_aligned, ..Self::default() }
    }

    /// Reserves memory for the next read. For a peer that is not established, the buffer grows only
    /// to twice what has arrived, so an announced length alone allocates nothing. For an
    /// established peer, memory for the whole frame is reserved at once (up to
    /// `MAX_PREALLOCATION`), so that it is not copied while it arrives.
    pub(super) fn reserve_for_read(&mut self, missing: usize, chunk: usize, established: bool) {
        let buffered = self.bytes.len();

        // Ask for at least a quarter chunk, or more for a partial frame or an expected long one.
        let mut wanted = chunk / 4;
        if buffered > 0 {
            let max = if established { buffered.max(MAX_PREALLOCATION) } else { buffered };
            wanted = wanted.max(missing.min(max));
            self.expected_frame_len = buffered + missing;
        } else if self.expected_frame_len <= 4 * chunk {
            wanted = wanted.max(self.expected_frame_len);
        }

        let is_long = established && (chunk / 4..=4 * chunk).contains(&self.expected_frame_len);
        // A short read is cheaper than moving the start of a long frame.
        let needed = if is_long && buffered > 0 { missing.min(wanted) } else { wanted };
        if self.bytes.capacity() - buffered >= needed {
            return;
        }

        let mut more = wanted.max(if self.filled { 4 * chunk } else { chunk });
        if is_long {
            // Size the buffer so that equal-length frames, as in a stream, end where it ends.
            // Otherwise each buffer would end in a partial frame that must be copied to the next.
            more = more.next_multiple_of(self.expected_frame_len.max(1)) + SLACK;
        }
        self.renew(more);
        self.size = self.size.max(self.bytes.capacity());
        if is_long {
            // Cut off any excess capacity, so that reads stop at the planned size.
            drop(self.bytes.split_off(more));
        }
    }

    /// Updates the sizing heuristics after a read of `count` bytes. `within_frame` says that the
    /// read continued a partial frame.
    pub(super) fn on_read(&mut self, count: usize, within_frame: bool) {
        self.filled = self.bytes.len() == self.bytes.capacity();
        // A short read that continues a long frame does not mean that the connection is idle.
        if count < MIN_BUSY_READ && !within_frame {
            self.spares.clear();
            self.expected_frame_len = 0;
        }
    }

    /// Frees all memory except that of the bytes that are not decoded yet.
    pub(super) fn shrink(&mut self) {
        *self = Self { bytes: BytesMut::from(&self.bytes[..]), ..Self::new(self.is_aligned) };
    }

    /// Provides capacity for `more` bytes after the buffered ones, in memory that no message uses.
    fn renew(&mut self, more: usize) {
        let buffered = self.bytes.len();
        if self.bytes.try_reclaim(more + ALIGNMENT) {
            // The current buffer is reusable. It can be realigned only while it is empty.
            if buffered == 0 && self.is_aligned {
                align(&mut self.bytes);
            }
            return;
        }

        // Most of a long frame is already here, so grow this buffer instead of switching to a
        // spare.
        if buffered > more {
            self.grown = true;
            return self.bytes.reserve(more);
        }

        // Prefer the most recently used spare, which is the most likely to be in the CPU cache.
        let needed = buffered + more + ALIGNMENT;
        let free = self.spares.iter_mut().rposition(|spare| spare.try_reclaim(needed));
        let mut next = match free {
            Some(position) => self.spares.remove(position),
            None => BytesMut::with_capacity(needed),
        };
        if self.is_aligned {
            align(&mut next);
        }
        next.extend_from_slice(&self.bytes);

        self.size = 0;
        let mut old = std::mem::replace(&mut self.bytes, next);
        // Keep the old buffer as a spare, unless it has grown for a long frame.
        if !std::mem::take(&mut self.grown) {
            old.clear();
            if self.spares.len() == MAX_SPARES {
                self.spares.remove(0);
            }
            self.spares.push(old);
        }
    }
}

/// Moves the start of an empty buffer to the next multiple of [`ALIGNMENT`].
fn align(buffer: &mut BytesMut) {
    let gap = buffer.as_ptr().align_offset(ALIGNMENT);
    if gap < ALIGNMENT {
        buffer.put_bytes(0, gap);
        buffer.advance(gap);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;

    const CHUNK: usize = 1024;

    fn read(buffer: &mut ReadBuffer) -> Bytes {
        buffer.reserve_for_read(0, CHUNK, true);
        buffer.bytes.put_bytes(7, CHUNK);
        buffer.bytes.split().freeze()
    }

    #[test]
    fn a_busy_reader_reuses_a_buffer_once_its_messages_are_dropped() {
        let mut buffer = ReadBuffer::new(true);
        let first = read(&mut buffer);
        let second = read(&mut buffer);
        let position = first.as_ptr();

        drop(first);
        // This allocation would reuse the first buffer's address if that had been freed.
        let other = vec![0_u8; CHUNK];
        let third = read(&mut buffer);

        assert_eq!(third.as_ptr(), position);
        assert!(second.iter().all(|byte| *byte == 7) && other.len() == CHUNK);
    }

    #[test]
    fn reads_begin_at_a_cache_line() {
        let mut buffer = ReadBuffer::new(true);
        for _ in 0..10 {
            buffer.reserve_for_read(0, CHUNK, true);
            assert_eq!(buffer.bytes.as_ptr().align_offset(ALIGNMENT), 0);
            buffer.bytes.put_bytes(7, CHUNK);
            drop(buffer.bytes.split());
        }
    }

    #[test]
    fn unaligned_reads_have_the_same_size_at_any_address() {
        let mut buffers = [(); 32].map(|()| ReadBuffer::new(false));
        for buffer in &mut buffers {
            buffer.reserve_for_read(0, CHUNK, true);
            assert_eq!(buffer.bytes.capacity(), CHUNK + ALIGNMENT);
        }
    }

    #[test]
    fn the_buffer_is_sized_for_another_frame_as_long_as_the_last() {
        let mut buffer = ReadBuffer::new(true);

        // A frame of `CHUNK + 100` bytes arrives in two reads.
        buffer.reserve_for_read(0, CHUNK, true);
        buffer.bytes.put_bytes(7, CHUNK);
        buffer.reserve_for_read(100, CHUNK, true);
        let position = buffer.bytes.as_ptr();
        buffer.bytes.put_bytes(7, 100);
        let _first = buffer.bytes.split();

        buffer.reserve_for_read(0, CHUNK, true);
        assert!(buffer.bytes.capacity() >= CHUNK + 100 && buffer.bytes.as_ptr() != position);
    }

    #[test]
    fn spares_are_freed_only_after_a_short_read_at_a_frame_boundary() {
        let mut buffer = ReadBuffer::new(true);
        let _messages = (read(&mut buffer), read(&mut buffer));

        // The first short read continues a frame, and the second does not.
        buffer.on_read(10, true);
        assert!(!buffer.spares.is_empty());
        buffer.on_read(10, false);
        assert!(buffer.spares.is_empty());
    }

    #[test]
    fn shrinking_keeps_only_the_start_of_the_next_frame() {
        let mut buffer = ReadBuffer::new(true);
        let _messages = (read(&mut buffer), read(&mut buffer));
        buffer.reserve_for_read(0, 100 * CHUNK, true);
        buffer.bytes.put_slice(b"start");

        buffer.shrink();
        assert_eq!((&buffer.bytes[..], buffer.bytes.capacity()), (&b"start"[..], 5));
        assert!(buffer.spares.is_empty());
    }

    #[test]
    fn the_buffer_of_a_long_frame_is_not_kept() {
        let mut buffer = ReadBuffer::new(true);
        let first = read(&mut buffer);

        while buffer.bytes.len() < 64 * CHUNK {
            buffer.reserve_for_read(CHUNK, CHUNK, false);
            buffer.bytes.put_bytes(7, CHUNK);
        }
        let long = buffer.bytes.split().freeze();
        let next = read(&mut buffer);
        drop((first, long, next));

        assert!(!buffer.spares.iter_mut().any(|spare| spare.try_reclaim(8 * CHUNK)));
    }

    #[test]
    fn long_frames_of_equal_length_are_not_copied_between_buffers() {
        const FRAME: usize = CHUNK + 30;
        for max_read in [100, FRAME, usize::MAX] {
            let mut buffer = ReadBuffer::new(true);
            let mut frames = Vec::new();
            let mut copies = 0;

            while frames.len() < 50 {
                let buffered = buffer.bytes.len();
                let position = buffer.bytes.as_ptr();
                buffer.reserve_for_read(FRAME - buffered, CHUNK, true);
                copies += usize::from(buffer.bytes.as_ptr() != position && buffered > SLACK);
                assert!(copies <= 1, "the first incomplete frame tells the length");

                let count = max_read.min(buffer.bytes.capacity() - buffered);
                buffer.bytes.put_bytes(7, count);
                buffer.on_read(MIN_BUSY_READ, buffered > 0);
                while buffer.bytes.len() >= FRAME {
                    frames.push(buffer.bytes.split_to(FRAME));
                }
            }
        }
    }
}
