//! The memory into which one connection reads. Long runs of messages keep it until they are dropped.

use bytes::{Buf, BufMut, BytesMut};

/// How much memory is allocated at once for a frame of an established peer, before it arrives.
const EAGER: usize = 1 << 20;

/// How many earlier buffers a busy connection keeps.
pub(super) const SPARES: usize = 4;

/// Memory for reading begins at a multiple of this, a cache line. Allocators return long pieces a few bytes
/// behind the start of a page. The data in the kernel often begins at the start of one, and some processors
/// take twice as long to copy between such addresses.
const ALIGNMENT: usize = 64;

/// A read of fewer bytes shows that the connection is not busy.
const BUSY: usize = 4 << 10;

/// The room behind a whole number of long frames, because their headers vary in length, and short frames
/// may come between them.
const SLACK: usize = 128;

/// The bytes that are not decoded yet, and memory for later reads.
#[derive(Debug, Default)]
pub(super) struct ReadBuffer {
    pub(super) bytes: BytesMut,
    /// An upper bound on the size of the memory that `bytes` is part of.
    pub(super) size: usize,
    /// The last read filled the buffer, so the next one should ask for more.
    pub(super) filled: bool,
    /// The length of the last frame that did not arrive at once. The next one may be as long.
    length: usize,
    /// Earlier buffers of a busy connection. Each is used again once all messages in it are dropped. An
    /// allocator may give that much memory back to the system, and the next read then waits for new pages.
    spares: Vec<BytesMut>,
    /// The buffer has grown for a long frame, so it is not kept.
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
    /// established peer, memory for the whole frame is reserved at once (up to `EAGER`), so that it
    /// is not copied while it arrives.
    pub(super) fn make_room(&mut self, missing: usize, chunk: usize, established: bool) {
        let here = self.bytes.len();
        let mut wanted = chunk / 4;
        if here > 0 {
            let max = if established { here.max(EAGER) } else { here };
            wanted = wanted.max(missing.min(max));
            self.length = here + missing;
        } else if self.length <= 4 * chunk {
            wanted = wanted.max(self.length);
        }
        let is_long = established && (chunk / 4..=4 * chunk).contains(&self.length);
        // A short read is cheaper than moving the start of a long frame.
        let needed = if is_long && here > 0 { missing.min(wanted) } else { wanted };
        if self.bytes.capacity() - here >= needed {
            return;
        }
        let mut more = wanted.max(if self.filled { 4 * chunk } else { chunk });
        if is_long {
            // Frames of equal length, as those of a stream, then end where the buffer does. Otherwise each
            // buffer would end with a part of one, which must be copied to the next.
            more = more.next_multiple_of(self.length.max(1)) + SLACK;
        }
        self.renew(more);
        self.size = self.size.max(self.bytes.capacity());
        if is_long {
            drop(self.bytes.split_off(more));
        }
    }

    /// Decides about memory after a read of `count` bytes. `within_frame`: the start of a frame had
    /// arrived before.
    pub(super) fn on_read(&mut self, count: usize, within_frame: bool) {
        self.filled = self.bytes.len() == self.bytes.capacity();
        // The last bytes of a long frame are few on a busy connection, too.
        if count < BUSY && !within_frame {
            self.spares.clear();
            self.length = 0;
        }
    }

    /// Makes room for `more` bytes behind those in the buffer, in memory that no message uses.
    fn renew(&mut self, more: usize) {
        let here = self.bytes.len();
        if self.bytes.try_reclaim(more + ALIGNMENT) {
            return if here == 0 && self.is_aligned {
                align(&mut self.bytes)
            };
        }
        if here > more {
            self.grown = true;
            return self.bytes.reserve(more);
        }
        // The one that was used last is the most likely to be in the cache.
        let needed = here + more + ALIGNMENT;
        let free = self.spares.iter_mut().rposition(|spare| spare.try_reclaim(needed));
        let mut next = match free {
            Some(place) => self.spares.remove(place),
            None => BytesMut::with_capacity(needed),
        };
        if self.is_aligned {
            align(&mut next);
        }
        next.extend_from_slice(&self.bytes);
        self.size = 0;
        let mut last = std::mem::replace(&mut self.bytes, next);
        if !std::mem::take(&mut self.grown) {
            last.clear();
            if self.spares.len() == SPARES {
                self.spares.remove(0);
            }
            self.spares.push(last);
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
        buffer.make_room(0, CHUNK, true);
        buffer.bytes.put_bytes(7, CHUNK);
        buffer.bytes.split().freeze()
    }

    #[test]
    fn a_busy_reader_uses_memory_again_once_its_messages_are_dropped() {
        let mut buffer = ReadBuffer::new(true);
        let first = read(&mut buffer);
        let second = read(&mut buffer);
        let place = first.as_ptr();
        drop(first);
        // This would take the place of the first buffer if that had been given back.
        let other = vec![0_u8; CHUNK];
        let third = read(&mut buffer);
        assert_eq!(third.as_ptr(), place);
        assert!(second.iter().all(|byte| *byte == 7) && other.len() == CHUNK);
    }

    #[test]
    fn reads_begin_at_a_cache_line() {
        let mut buffer = ReadBuffer::new(true);
        for _ in 0..10 {
            buffer.make_room(0, CHUNK, true);
            assert_eq!(buffer.bytes.as_ptr().align_offset(ALIGNMENT), 0);
            buffer.bytes.put_bytes(7, CHUNK);
            drop(buffer.bytes.split());
        }
    }

    #[test]
    fn unaligned_reads_have_the_same_size_at_any_address() {
        let mut buffers = [(); 32].map(|()| ReadBuffer::new(false));
        for buffer in &mut buffers {
            buffer.make_room(0, CHUNK, true);
            assert_eq!(buffer.bytes.capacity(), CHUNK + ALIGNMENT);
        }
    }

    #[test]
    fn a_frame_as_long_as_the_last_one_finds_room_at_once() {
        let mut buffer = ReadBuffer::new(true);
        buffer.make_room(0, CHUNK, true);
        buffer.bytes.put_bytes(7, CHUNK);
        buffer.make_room(100, CHUNK, true);
        let place = buffer.bytes.as_ptr();
        buffer.bytes.put_bytes(7, 100);
        let _first = buffer.bytes.split();
        buffer.make_room(0, CHUNK, true);
        assert!(buffer.bytes.capacity() >= CHUNK + 100 && buffer.bytes.as_ptr() != place);
    }

    #[test]
    fn only_a_short_frame_shows_that_a_connection_is_quiet() {
        let mut buffer = ReadBuffer::new(true);
        let _messages = (read(&mut buffer), read(&mut buffer));
        buffer.on_read(10, true);
        assert!(!buffer.spares.is_empty());
        buffer.on_read(10, false);
        assert!(buffer.spares.is_empty());
    }

    #[test]
    fn the_buffer_of_a_long_frame_is_not_kept() {
        let mut buffer = ReadBuffer::new(true);
        let first = read(&mut buffer);
        while buffer.bytes.len() < 64 * CHUNK {
            buffer.make_room(CHUNK, CHUNK, false);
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
                let here = buffer.bytes.len();
                let place = buffer.bytes.as_ptr();
                buffer.make_room(FRAME - here, CHUNK, true);
                copies += usize::from(buffer.bytes.as_ptr() != place && here > SLACK);
                assert!(copies <= 1, "the first incomplete frame tells the length");
                let count = max_read.min(buffer.bytes.capacity() - here);
                buffer.bytes.put_bytes(7, count);
                buffer.on_read(BUSY, here > 0);
                while buffer.bytes.len() >= FRAME {
                    frames.push(buffer.bytes.split_to(FRAME));
                }
            }
        }
    }
}
