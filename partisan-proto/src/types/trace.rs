//! The trace context of a call, for distributed tracing.

use core::fmt;

/// The span that has made a call, as in the header `traceparent` of
/// [W3C Trace Context](https://www.w3.org/TR/trace-context/). A call carries no `tracestate`.
///
/// ```
/// use partisan_proto::types::TraceParent;
///
/// let header = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
/// let parent = TraceParent::parse(header).unwrap();
/// assert_eq!((parent.flags(), parent.to_string().as_str()), (1, header));
/// ```
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct TraceParent {
    trace_id: [u8; 16],
    span_id: [u8; 8],
    flags: u8,
}

impl TraceParent {
    /// The length of the binary form.
    pub(crate) const LENGTH: usize = 16 + 8 + 1;

    /// Returns `None` if an identifier is all zeros, which means that there is no trace.
    #[must_use]
    pub fn new(trace_id: [u8; 16], span_id: [u8; 8], flags: u8) -> Option<Self> {
        (trace_id != [0; 16] && span_id != [0; 8]).then_some(Self { trace_id, span_id, flags })
    }

    /// Parses the value of a `traceparent` header, or returns `None` if it is invalid. For versions
    /// after 00, unknown trailing fields are ignored.
    #[must_use]
    pub fn parse(header: &str) -> Option<Self> {
        let mut fields = header.split('-');
        let [version] = hex(fields.next()?)?;
        let trace_id = hex(fields.next()?)?;
        let span_id = hex(fields.next()?)?;
        let [flags] = hex(fields.next()?)?;
        let is_valid = version != 0xFF && (version > 0 || fields.next().is_none());
        Self::new(trace_id, span_id, flags).filter(|_| is_valid)
    }

    /// The identifier of the whole trace.
    #[must_use]
    pub const fn trace_id(&self) -> [u8; 16] {
        self.trace_id
    }

    /// The identifier of the span that has made the call.
    #[must_use]
    pub const fn span_id(&self) -> [u8; 8] {
        self.span_id
    }

    /// The trace flags. The lowest bit says that the trace is sampled.
    #[must_use]
    pub const fn flags(&self) -> u8 {
        self.flags
    }

    /// The parts of the binary form.
    pub(crate) const fn parts(&self) -> [&[u8]; 3] {
        [&self.trace_id, &self.span_id, core::slice::from_ref(&self.flags)]
    }

    pub(crate) fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (trace_id, rest) = bytes.split_first_chunk()?;
        let (span_id, &[flags]) = rest.split_first_chunk()? else { return None };
        Self::new(*trace_id, *span_id, flags)
    }
}

/// The value of a `traceparent` header.
impl fmt::Display for TraceParent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let trace = u128::from_be_bytes(self.trace_id);
        let span = u64::from_be_bytes(self.span_id);
        write!(f, "00-{trace:032x}-{span:016x}-{:02x}", self.flags)
    }
}

impl fmt::Debug for TraceParent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "TraceParent({self})")
    }
}

/// Reads exactly `N` bytes from lowercase hexadecimal digits.
fn hex<const N: usize>(text: &str) -> Option<[u8; N]> {
    let is_hex =
        text.len() == 2 * N && text.bytes().all(|it| matches!(it, b'0'..=b'9' | b'a'..=b'f'));
    let number = u128::from_str_radix(text, 16).ok().filter(|_| is_hex)?;
    number.to_be_bytes().last_chunk().copied()
}

#[cfg(test)]
mod tests {
    use alloc::format;
    use alloc::string::ToString;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn header_and_binary_form_round_trip(trace_id: [u8; 16], span_id: [u8; 8], flags: u8) {
            let parent = TraceParent { trace_id, span_id, flags };
            let valid = TraceParent::new(trace_id, span_id, flags);
            prop_assert_eq!(TraceParent::parse(&parent.to_string()), valid);
            prop_assert_eq!(TraceParent::from_bytes(&parent.parts().concat()), valid);
        }
    }

    #[test]
    fn only_a_valid_header_is_read() {
        let (trace, span) = ("0af7651916cd43dd8448eb211c80319c", "b7ad6b7169203331");
        // Only a version after 00 may have more fields.
        assert!(TraceParent::parse(&format!("01-{trace}-{span}-01-later")).is_some());

        for header in [
            format!("00-{trace}-{span}-01-later"),
            format!("ff-{trace}-{span}-01"),
            format!("00-{trace}-{span}"),
            format!("00-{trace}-{span}-+1"),
            format!("00-{trace}0-{span}-01"),
            format!("00-{}-{span}-01", trace.to_uppercase()),
            format!("00-{:032}-{span}-01", 0),
            format!("00-{trace}-{:016}-01", 0),
        ] {
            assert_eq!(TraceParent::parse(&header), None, "{header}");
        }
    }
}
