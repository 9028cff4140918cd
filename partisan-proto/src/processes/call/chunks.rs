//! Lets other frames overtake the chunks of streams in a connection's backlog.
//!
//! Every stream keeps a whole window queued, so in FIFO order an opening or an acknowledgment would
//! wait for the sum of all windows. Instead, the chunks form a queue of their own. The oldest other
//! frame overtakes them unless it may have the same sender and receiver as one of them. Such frames
//! get at most half of the bandwidth, so streams cannot starve. A chunk overtakes nothing.

use super::backlog::{CallMessage, FRAME_OVERHEAD, Outgoing};
use super::wait::Limit;
use super::{CallDriver, CallTable, Calls};
use crate::interface::marked::STREAM_OPENING;
use crate::interface::{Call, Server};
use crate::types::ordered::OrderedMap;
use crate::types::{Serial, Target};
use crate::wire::{Destination, Frame, ProcessMessage, ServerAt, TargetAt};

/// How far the bytes that overtake chunks may run ahead of the chunks that are sent.
const MAX_LEAD_BYTES: usize = 64 << 10;

/// The kind of process that sends a chunk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ChunkSender {
    /// It sends nothing but its stream.
    Dedicated,
    /// It may also send to the stream's receiver by a name, which only the peer can resolve.
    General,
}

/// The totals of the chunks in one backlog.
#[derive(Debug, Default)]
pub(super) struct QueuedChunks {
    /// The number of chunks for each process of the peer.
    receivers: OrderedMap<Serial, usize>,
    of_general_senders: usize,
    lead_bytes: usize,
}

impl QueuedChunks {
    /// Counts a chunk that enters or leaves the backlog; `change` adds or subtracts.
    pub(super) fn count(
        &mut self,
        sender: ChunkSender,
        receiver: Serial,
        change: fn(usize, usize) -> usize,
    ) {
        self.of_general_senders =
            change(self.of_general_senders, usize::from(sender == ChunkSender::General));
        let count = self.receivers.entry(receiver).or_default();
        *count = change(*count, 1);
        if *count == 0 {
            self.receivers.remove(&receiver);
        }
    }

    /// Whether this frame may leave before older chunks.
    pub(super) fn can_be_overtaken_by(&self, outgoing: &Outgoing) -> bool {
        self.lead_bytes < MAX_LEAD_BYTES && !self.must_precede(outgoing)
    }

    pub(super) fn on_sent(&mut self, sent: &Outgoing, has_overtaken: bool) {
        let bytes = FRAME_OVERHEAD + sent.message.bytes();
        if sent.wait.chunk_sender.is_some() {
            self.lead_bytes = self.lead_bytes.saturating_sub(bytes);
        } else if has_overtaken {
            self.lead_bytes += bytes;
        }
    }

    fn must_precede(&self, outgoing: &Outgoing) -> bool {
        let is_receiver = |process| self.receivers.contains_key(process);
        let has_general_sender = self.of_general_senders > 0;

        match &outgoing.message {
            CallMessage::Request(ServerAt::Process(to), _) => is_receiver(&to.serial),
            // A process sends one stream at a time to a receiver, so an opening follows no chunk.
            CallMessage::Request(ServerAt::Name(_), payload) => {
                has_general_sender && !payload.starts_with(STREAM_OPENING)
            }
            CallMessage::Request(ServerAt::Function(_), _) | CallMessage::Abandon => false,
            CallMessage::Reply(_) => is_receiver(&outgoing.address.request.owner),
            CallMessage::Follower(follower) => match &follower.frame {
                Frame::App { destination: Destination::Process(to), .. } => is_receiver(&to.serial),
                Frame::App { destination: Destination::Name(_), .. } => has_general_sender,
                Frame::Signal(signal) if has_general_sender => match &**signal {
                    ProcessMessage::Monitor { target: TargetAt::Process(to), .. }
                    | ProcessMessage::Link { to, .. } => is_receiver(&to.serial),
                    ProcessMessage::Monitor { target: TargetAt::Name(_), .. }
                    | ProcessMessage::Exit { linked: false, .. }
                    | ProcessMessage::Unlink { .. } => true,
                    // The exit of a process withdraws its chunks.
                    _ => false,
                },
                _ => false,
            },
        }
    }
}

impl<D: CallDriver> Calls<D> {
    /// Recognizes a chunk by its form: a call to a process, with an ordering key and without a
    /// timeout, that begins with an offset below 2^48. Another call of that form is scheduled like a
    /// chunk.
    #[inline]
    pub(super) fn chunk_sender(&mut self, call: &Call) -> Option<ChunkSender> {
        let is_chunk = call.timeout.is_none()
            && call.lane.ordering_key().is_some()
            && call.request.owner != Serial::NODE
            && matches!(call.server, Server::Process(Target::Process(_)))
            && matches!(call.payload.get(6..8), Some([0, 0]));
        is_chunk.then(|| match self.0.table().stream_senders.contains(&call.request.owner) {
            true => ChunkSender::Dedicated,
            false => ChunkSender::General,
        })
    }
}

/// Whether a request has the form of a stream's opening, or of a chunk, which may be a merged one. The
/// errors of those calls end their streams, so a shutdown does not change them. A chunk addresses its process
/// by identifier and has an ordering key; `may_be_chunk` says whether that is possible.
#[inline]
pub(super) fn is_of_stream(
    caller: Serial,
    may_be_chunk: bool,
    limit: Limit,
    payload: &[u8],
) -> bool {
    let is_chunk = limit == Limit::Exempt
        && may_be_chunk
        && caller != Serial::NODE
        && matches!(payload.get(6..8), Some([0, 0 | 0x80]));
    is_chunk || payload.starts_with(STREAM_OPENING)
}

impl<C> CallTable<C> {
    /// Declares that a process sends nothing but one stream, until it exits. For drivers.
    #[doc(hidden)]
    pub fn add_stream_sender(&mut self, process: Serial) {
        self.stream_senders.insert(process);
    }
}
