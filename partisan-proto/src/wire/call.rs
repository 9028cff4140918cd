//! Requests and their answers.

use serde::{Deserialize, Serialize};

use super::ProcessAt;
use super::header::Header;
use crate::types::{Failure, Incarnation, ProcessName, RequestId};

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

impl Header for RequestHeader {}

impl Header for ReplyHeader {}
