//! Requests and their answers.

use serde::{Deserialize, Serialize};

use super::header::{Header, Output, read_narrow};
use super::{DecodeError, ProcessAt};
use crate::types::{Failure, Incarnation, ProcessName, RequestId, Serial};

/// The longest header of a request: three numbers, a kind, and a name with its length. Senders
/// subtract it from the frame limit to get the longest payload.
pub const MAX_REQUEST_HEADER: usize = 3 * 10 + 1 + 2 + 255;

/// The header before the payload of a request.
///
/// ```text
/// length:u16  postcard(RequestHeader)      then the payload as it is
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct RequestHeader {
    /// The incarnation of the caller's node.
    pub birth: Incarnation,
    /// The caller's identifier of the request.
    pub request: RequestId,
    /// The server that answers.
    pub to: ServerAt,
}

/// The server that answers a request, at the receiver.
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

/// The header before the payload of an answer, encoded as that of a request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct ReplyHeader {
    /// The incarnation of the caller's node.
    pub birth: Incarnation,
    /// The identifier of the request.
    pub request: RequestId,
    /// Why there is no answer. The payload is empty if this is set.
    pub failure: Option<Failure>,
}

impl Header for RequestHeader {
    fn write(&self, out: &mut impl Output) {
        self.birth.write(out);
        self.request.write(out);
        self.to.write(out);
    }

    fn read(rest: &mut &[u8]) -> Result<Self, DecodeError> {
        let (birth, request) = (Incarnation::read(rest)?, RequestId::read(rest)?);
        Ok(Self { birth, request, to: ServerAt::read(rest)? })
    }
}

impl Header for ReplyHeader {
    fn write(&self, out: &mut impl Output) {
        self.birth.write(out);
        self.request.write(out);
        self.failure.write(out);
    }

    fn read(rest: &mut &[u8]) -> Result<Self, DecodeError> {
        let (birth, request) = (Incarnation::read(rest)?, RequestId::read(rest)?);
        Ok(Self { birth, request, failure: Option::read(rest)? })
    }
}

impl Header for RequestId {
    fn write(&self, out: &mut impl Output) {
        out.number(self.owner.0);
        out.number(self.number);
    }

    fn read(rest: &mut &[u8]) -> Result<Self, DecodeError> {
        Ok(Self { owner: Serial(u64::read(rest)?), number: u64::read(rest)? })
    }
}

/// The tags of [`ServerAt`].
const PROCESS: u64 = 0;
const NAME: u64 = 1;
const FUNCTION: u64 = 2;

impl Header for ServerAt {
    fn write(&self, out: &mut impl Output) {
        match self {
            Self::Process(ProcessAt { birth, serial }) => {
                out.number(PROCESS);
                birth.write(out);
                out.number(serial.0);
            }
            Self::Name(name) => {
                out.number(NAME);
                name.write(out);
            }
            Self::Function(name) => {
                out.number(FUNCTION);
                name.write(out);
            }
        }
    }

    fn read(rest: &mut &[u8]) -> Result<Self, DecodeError> {
        match u64::read(rest)? {
            PROCESS => {
                let (birth, serial) = (Incarnation::read(rest)?, Serial(u64::read(rest)?));
                Ok(Self::Process(ProcessAt { birth, serial }))
            }
            NAME => ProcessName::read(rest).map(Self::Name),
            FUNCTION => ProcessName::read(rest).map(Self::Function),
            _ => Err(DecodeError::BadHeader),
        }
    }
}

impl Header for ProcessName {
    fn write(&self, out: &mut impl Output) {
        out.number(self.as_str().len() as u64);
        out.bytes(self.as_str().as_bytes());
    }

    fn read(rest: &mut &[u8]) -> Result<Self, DecodeError> {
        let length: usize = read_narrow(rest)?;
        let text = rest.split_off(..length).and_then(|bytes| str::from_utf8(bytes).ok());
        text.and_then(|text| Self::new(text).ok()).ok_or(DecodeError::BadHeader)
    }
}

/// Failures are rare and have many forms, so postcard writes and reads them.
impl Header for Failure {
    fn write(&self, out: &mut impl Output) {
        // Serialization into a growing vector cannot fail.
        out.bytes(&postcard::to_allocvec(self).unwrap_or_default());
    }

    fn read(rest: &mut &[u8]) -> Result<Self, DecodeError> {
        let failure;
        (failure, *rest) = postcard::take_from_bytes(rest).map_err(|_| DecodeError::BadHeader)?;
        Ok(failure)
    }
}
