//! Why a stream failed.

use std::io;

use partisan_proto::CommandError;
use partisan_proto::internals::types::NotWritten;
use partisan_proto::types::{CallError, Failure};
use thiserror::Error;

use crate::types::error::NodeError;

/// Why a stream failed. The receiver may have received part of the data.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum StreamError {
    /// The receiver did not accept the stream.
    #[error("the stream was not accepted: {0}")]
    NotAccepted(CallError),
    /// The other end was dropped, or its process exited, before the stream was complete.
    #[error("the other end was dropped before the stream was complete")]
    Dropped,
    /// The connection was lost.
    #[error("the connection was lost; open another stream, and resume where the receiver stopped")]
    ConnectionLost,
    /// A part of the stream could not be sent.
    #[error("a part of the stream was not sent: {0}")]
    NotSent(CallError),
    /// [`StreamReader::confirm`](super::StreamReader::confirm) was called before the end.
    #[error(
        "the stream was confirmed too early; read to the end first, until `recv` returns `None` or \
         a read returns 0 bytes, even after `read_exact` of all data"
    )]
    NotRead,
    /// Something was written after the end.
    #[error("the stream has ended; open another one")]
    Ended,
    /// The sender has violated the protocol of streams.
    #[error("the stream is malformed; check the program that sends it, and open another one")]
    Malformed,
    /// The header cannot be serialized.
    #[error("the header cannot be sent: {}", NotWritten(.0))]
    Header(postcard::Error),
    /// The node cannot start a process for the stream, or has stopped.
    #[error(transparent)]
    Node(#[from] NodeError),
}

impl StreamError {
    /// Converts the error of a call that carried a chunk of the stream.
    pub(super) fn of_call(error: CallError) -> Self {
        match error {
            CallError::NoConnection
            | CallError::NotSent(
                CommandError::Disconnected(_)
                | CommandError::UnknownNode(_)
                | CommandError::Unreachable { .. },
            ) => Self::ConnectionLost,
            CallError::Failed(Failure::Exited(_) | Failure::NoProcess) => Self::Dropped,
            error => Self::NotSent(error),
        }
    }
}

impl From<StreamError> for io::Error {
    fn from(error: StreamError) -> Self {
        let kind = match error {
            StreamError::Dropped => io::ErrorKind::BrokenPipe,
            StreamError::ConnectionLost => io::ErrorKind::ConnectionReset,
            StreamError::NotAccepted(_) => io::ErrorKind::ConnectionRefused,
            _ => io::ErrorKind::Other,
        };
        Self::new(kind, error)
    }
}
