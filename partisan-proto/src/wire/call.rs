//! The headers of calls: requests and replies.

use alloc::vec::Vec;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::header::{Header, postcard_len};
use super::varint::{put_varint, take_varint, varint_len};
use super::{Frame, ProcessAt};
use crate::types::{
    Duration, Failure, Incarnation, ProcessName, RequestId, Serial, TraceParent, append_flat,
};

/// The marker in the top 16 bits of a request number that says that the request has a timeout.
const TIMED: u64 = 0x71AE;
/// The flags of that marker which say that a trace context, and then an ordering key, follow the request.
const HAS_TRACE: u64 = 0x01;
const HAS_KEY: u64 = 0x10;
const KEY_LENGTH: usize = size_of::<u64>();
const NUMBER_BITS: u32 = 48;
const OWNER_BITS: u32 = 40;

/// Postcard's tags for [`ServerAt::Process`], and for a reply without a failure.
const TO_PROCESS: u8 = 0;
const NO_FAILURE: u8 = 0;

/// The maximum length of a request header: three varints, a variant tag, and a length-prefixed
/// name. Senders subtract it from the frame limit to get the payload limit.
pub const MAX_REQUEST_HEADER: usize = 3 * 10 + 1 + 2 + 255;

/// The header before the payload of a request.
///
/// ```text
/// length:u16  postcard(RequestHeader)      then the raw payload
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct RequestHeader {
    /// The incarnation of the caller's node.
    #[doc(alias = "incarnation")]
    pub birth: Incarnation,
    /// The caller's identifier of the request.
    pub request: RequestId,
    /// The server that the request is for.
    pub to: ServerAt,
}

/// The target of a request on the receiving node.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub enum ServerAt {
    /// The process with this identifier.
    Process(ProcessAt),
    /// The process that is registered under this name.
    Name(ProcessName),
    /// The function that is registered under this name.
    Function(ProcessName),
}

/// The header before the payload of a reply. It is length-prefixed like a [`RequestHeader`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct ReplyHeader {
    /// The incarnation of the caller's node.
    #[doc(alias = "incarnation")]
    pub birth: Incarnation,
    /// The identifier of the request.
    pub request: RequestId,
    /// Why the call failed. The payload is empty if this is set.
    pub failure: Option<Failure>,
}

impl RequestHeader {
    /// Encodes the caller's remaining timeout. `None` means
    /// that the request never expires, so the server always executes it.
    ///
    /// Drivers and filters pattern-match on this header and its frame, so neither can gain a field.
    /// The timeout is packed into the high bits of the request ID instead:
    ///
    /// ```text
    /// owner  = time:24 owner:40      time: 0 for `None`, else 1 + the milliseconds, rounded up
    /// number = 0x71AE  number:48
    /// ```
    ///
    /// The header is left unchanged if a value does not fit, such as a timeout above 4.6 hours. The
    /// server then relies on the caller to cancel the request.
    #[must_use]
    pub fn with_timeout(mut self, timeout: Option<Duration>) -> Self {
        let round_up = |left: Duration| u64::from(left.subsec_nanos().div_ceil(1_000_000));
        let time =
            timeout.map_or(0, |left| 1 + left.as_secs().min(1 << 32) * 1_000 + round_up(left));
        if time >> (64 - OWNER_BITS) == 0 && Self::can_mark(self.request) {
            let RequestId { owner, number } = &mut self.request;
            owner.0 |= time << OWNER_BITS;
            *number |= TIMED << NUMBER_BITS;
        }
        self
    }

    /// Whether the identifier of a request leaves room for the marker.
    pub(crate) const fn can_mark(RequestId { owner, number }: RequestId) -> bool {
        owner.0 >> OWNER_BITS == 0 && number >> NUMBER_BITS == 0
    }

    /// The flags of the marker. `None` if the header has no marker.
    #[inline]
    const fn flags(&self) -> Option<u64> {
        let flags = (self.request.number >> NUMBER_BITS) ^ TIMED;
        if flags & !(HAS_TRACE | HAS_KEY) == 0 { Some(flags) } else { None }
    }

    /// Extracts the timeout that [`RequestHeader::with_timeout`] encoded, and restores the request
    /// ID. The outer `None` means that no timeout was encoded.
    pub fn take_timeout(&mut self) -> Option<Option<Duration>> {
        self.flags()?;
        let RequestId { owner, number } = &mut self.request;
        let time = owner.0 >> OWNER_BITS;
        owner.0 &= (1 << OWNER_BITS) - 1;
        *number &= (1 << NUMBER_BITS) - 1;
        Some(time.checked_sub(1).map(Duration::from_millis))
    }

    /// Subtracts the time for which a request has waited from its timeout, if it has one. Returns
    /// `false` if no time is left.
    pub(crate) fn shorten_timeout(&mut self, waited: Duration) -> bool {
        let flags = self.flags().unwrap_or(0);
        let Some(timeout) = self.take_timeout() else { return true };
        let left = timeout.map(|timeout| timeout.saturating_sub(waited));
        *self = self.clone().with_timeout(left);
        self.request.number |= flags << NUMBER_BITS;
        left != Some(Duration::ZERO)
    }

    /// Marks the payload as ending in a [`TraceParent`].
    /// Returns `false` and changes nothing unless [`RequestHeader::with_timeout`] has marked the
    /// header.
    ///
    /// ```text
    /// number  = 0x71AF  number:48
    /// payload = request  trace_id[16]  span_id[8]  flags:u8
    /// ```
    pub const fn mark_trace(&mut self) -> bool {
        let is_unflagged = matches!(self.flags(), Some(0 | HAS_KEY));
        if is_unflagged {
            self.request.number |= HAS_TRACE << NUMBER_BITS;
        }
        is_unflagged
    }

    /// Marks the payload as ending in an ordering key, which follows any trace context. The identifier must
    /// [leave room](Self::can_mark) for that. A timeout that did not fit is left to the caller.
    ///
    /// ```text
    /// number  = 0x71BE  number:48      or 0x71BF with a trace context
    /// payload = request  [trace context]  key:u64
    /// ```
    pub(crate) const fn mark_key(&mut self) {
        self.request.number |= (TIMED | HAS_KEY) << NUMBER_BITS;
    }

    /// The ordering key at the end of a payload. Call this before [`RequestHeader::take_trace`], which removes it.
    #[inline]
    pub(crate) fn ordering_key(&self, payload: &[u8]) -> Option<u64> {
        self.flags().filter(|flags| flags & HAS_KEY != 0)?;
        self.split_suffix(payload).1.last_chunk().copied().map(u64::from_be_bytes)
    }

    /// Removes all that follows the request from a payload, and returns the trace context. Call this before
    /// [`RequestHeader::take_timeout`], which removes the mark.
    #[inline]
    pub fn take_trace(&self, payload: &mut Bytes) -> Option<TraceParent> {
        let (request, suffix) = self.split_suffix(payload);
        let length = request.len();
        let trace = suffix.get(..TraceParent::LENGTH).and_then(TraceParent::from_bytes);
        payload.truncate(length);
        trace
    }

    /// Splits a payload into the request, and the bytes of its trace context and its ordering key.
    #[inline]
    pub(crate) const fn split_suffix<'a>(&self, payload: &'a [u8]) -> (&'a [u8], &'a [u8]) {
        let suffix = match self.flags() {
            None | Some(0) => return (payload, &[]),
            Some(HAS_TRACE) => TraceParent::LENGTH,
            Some(HAS_KEY) => KEY_LENGTH,
            Some(_) => TraceParent::LENGTH + KEY_LENGTH,
        };
        match payload.len().checked_sub(suffix) {
            Some(length) => payload.split_at(length),
            None => (payload, &[]),
        }
    }
}

impl ReplyHeader {
    /// The header of the frame with which a node that shuts down lists its unanswered requests. No call
    /// has this address.
    pub(crate) const GO_AWAY: Self = Self {
        birth: Incarnation::NONE,
        request: RequestId { owner: Serial(u64::MAX), number: 0 },
        failure: None,
    };
}

impl Frame {
    /// Whether this is the last frame of calls on a lane of a node that shuts down. It has the form of a
    /// reply, but belongs to no call.
    #[doc(hidden)]
    #[must_use]
    pub fn is_go_away(&self) -> bool {
        matches!(self, Self::Reply { header, .. } if **header == ReplyHeader::GO_AWAY)
    }
}

impl Header for RequestHeader {
    fn put_fields(&self, out: &mut Vec<u8>) {
        put_call(self.birth, self.request, out);
        let ServerAt::Process(server) = &self.to else { return append_flat(out, &self.to) };
        out.push(TO_PROCESS);
        server.put(out);
    }

    fn fields_len(&self) -> usize {
        let server = match &self.to {
            ServerAt::Process(server) => 1 + server.encoded_len(),
            named => postcard_len(named),
        };
        call_len(self.birth, self.request) + server
    }

    #[inline]
    fn try_read_fast(mut fields: &[u8]) -> Option<Self> {
        let (birth, request) = take_call(&mut fields)?;
        let (to, rest) = match fields {
            [TO_PROCESS, rest @ ..] => {
                let mut rest = rest;
                (ServerAt::Process(ProcessAt::take(&mut rest)?), rest)
            }
            named => postcard::take_from_bytes(named).ok()?,
        };
        rest.is_empty().then_some(Self { birth, request, to })
    }
}

impl Header for ReplyHeader {
    fn put_fields(&self, out: &mut Vec<u8>) {
        put_call(self.birth, self.request, out);
        match self.failure {
            None => out.push(NO_FAILURE),
            Some(_) => append_flat(out, &self.failure),
        }
    }

    fn fields_len(&self) -> usize {
        let failure = if self.failure.is_none() { 1 } else { postcard_len(&self.failure) };
        call_len(self.birth, self.request) + failure
    }

    #[inline]
    fn try_read_fast(mut fields: &[u8]) -> Option<Self> {
        let (birth, request) = take_call(&mut fields)?;
        matches!(fields, [NO_FAILURE]).then(|| Self { birth, request, failure: None })
    }
}

/// Appends the fields with which both headers begin.
#[inline]
fn put_call(birth: Incarnation, RequestId { owner, number }: RequestId, out: &mut Vec<u8>) {
    ProcessAt { birth, serial: owner }.put(out);
    put_varint(number, out);
}

#[inline]
const fn call_len(birth: Incarnation, RequestId { owner, number }: RequestId) -> usize {
    ProcessAt { birth, serial: owner }.encoded_len() + varint_len(number)
}

#[inline]
fn take_call(fields: &mut &[u8]) -> Option<(Incarnation, RequestId)> {
    let ProcessAt { birth, serial: owner } = ProcessAt::take(fields)?;
    Some((birth, RequestId { owner, number: take_varint(fields)? }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn header(owner: u64, number: u64) -> RequestHeader {
        let request = RequestId { owner: Serial(owner), number };
        RequestHeader { birth: Incarnation(1), request, to: ServerAt::Name("a".parse().unwrap()) }
    }

    #[test]
    fn a_timeout_is_rounded_up_and_the_request_id_is_restored() {
        let micros = |it| Some(Duration::from_micros(it));
        // The largest owner and number that leave space for a timeout.
        let plain = header((1 << 40) - 1, (1 << 48) - 1);
        for (sent, read) in
            [(None, None), (micros(0), micros(0)), (micros(1_000_001), micros(1_001_000))]
        {
            let mut timed = plain.clone().with_timeout(sent);
            assert_eq!((timed.take_timeout(), &timed), (Some(read), &plain));
        }
    }

    #[test]
    fn the_mark_of_a_cast_is_stable_and_leaves_the_request_without_a_timeout() {
        let request = RequestId::of_cast(Serial(1), 5);
        let mut sent = RequestHeader { request, ..header(1, 1) }.with_timeout(None);
        assert_eq!(sent.request.number, 0x71AE_8000_0000_0005);
        assert_eq!(sent.take_timeout(), Some(None));
        assert!(sent.request.is_cast());
        assert!([5, u64::MAX].iter().all(|number| !header(1, *number).request.is_cast()));
    }

    #[test]
    fn an_ordering_key_follows_the_trace_context_and_survives_a_shortened_timeout() {
        let trace = [1; TraceParent::LENGTH];
        let key = [0, 0, 0, 0, 0, 0, 1, 2];
        for (trace, number) in [(&[][..], 0x71BE_0000_0000_0005), (&trace, 0x71BF_0000_0000_0005)] {
            let mut sent = header(1, 5).with_timeout(Some(Duration::from_secs(2)));
            sent.mark_key();
            assert!(trace.is_empty() || sent.mark_trace());
            assert!(sent.shorten_timeout(Duration::from_secs(1)));
            assert_eq!(sent.request.number, number);

            let mut payload = Bytes::from([b"request", trace, &key].concat());
            assert_eq!(sent.ordering_key(&payload), Some(258));
            assert_eq!(sent.take_trace(&mut payload).is_none(), trace.is_empty());
            assert_eq!(payload, "request");
            assert_eq!(
                (sent.take_timeout(), sent),
                (Some(Some(Duration::from_secs(1))), header(1, 5))
            );
        }
        assert_eq!(header(1, 5).with_timeout(None).ordering_key(&key), None);
    }

    #[test]
    fn a_shortened_timeout_keeps_the_trace_mark() {
        let traced = |seconds| {
            let mut header = header(1, 1).with_timeout(Some(Duration::from_secs(seconds)));
            header.mark_trace();
            header
        };
        let mut held = traced(5);
        assert!(held.shorten_timeout(Duration::from_secs(2)));
        assert_eq!(held, traced(3));
        assert!(!held.shorten_timeout(Duration::from_secs(3)));

        for unlimited in [header(1, 1), header(1, 1).with_timeout(None)] {
            let mut held = unlimited.clone();
            assert!(held.shorten_timeout(Duration::MAX));
            assert_eq!(held, unlimited);
        }
    }

    #[test]
    fn the_timeout_is_omitted_if_a_value_does_not_fit() {
        let second = Duration::from_secs(1);
        for (owner, number, timeout) in
            [(1 << 40, 1, second), (1, u64::MAX, second), (1, 1, Duration::MAX)]
        {
            let mut sent = header(owner, number).with_timeout(Some(timeout));
            assert_eq!((sent.take_timeout(), sent), (None, header(owner, number)));
        }
    }
}
