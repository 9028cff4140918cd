//! Calls and requests.

use bytes::Bytes;
use serde::Serialize;

use super::Lane;
use crate::types::serialized::copy;
use crate::types::{
    Duration, NodeId, ProcessId, ProcessName, ReplyTo, RequestId, Serial, Target, TypeOwner,
    write_payload,
};
use crate::wire::{ProcessAt, ServerAt};

/// The server that a call addresses.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub enum Server {
    /// A process.
    Process(Target),
    /// A function of a node.
    Function(NodeId, ProcessName),
}

impl Server {
    /// The node of the server.
    #[must_use]
    pub const fn node(&self) -> NodeId {
        match self {
            Self::Process(target) => target.node(),
            Self::Function(node, _) => *node,
        }
    }

    /// Encodes a typed request to this server. The library's own functions get no trailer. For drivers.
    ///
    /// # Errors
    /// As [`write_checked`](crate::types::write_checked).
    #[doc(hidden)]
    #[inline]
    pub fn write_request(
        &self,
        request: &(impl Serialize + ?Sized),
    ) -> Result<Bytes, postcard::Error> {
        let is_of_library = matches!(self, Self::Function(_, name) if name.is_reserved());
        write_payload(&[], request, TypeOwner::new(is_of_library), copy)
    }

    /// The address of the server at its node.
    #[must_use]
    pub fn address(self) -> ServerAt {
        match self {
            Self::Process(Target::Process(ProcessId { birth, serial, .. })) => {
                ServerAt::Process(ProcessAt { birth, serial })
            }
            Self::Process(Target::Name(_, name)) => ServerAt::Name(name),
            Self::Function(_, name) => ServerAt::Function(name),
        }
    }
}

impl From<Target> for Server {
    fn from(target: Target) -> Self {
        Self::Process(target)
    }
}

impl From<ProcessId> for Server {
    fn from(process: ProcessId) -> Self {
        Self::Process(process.into())
    }
}

impl From<(NodeId, ProcessName)> for Server {
    fn from((node, name): (NodeId, ProcessName)) -> Self {
        Self::Process(Target::Name(node, name))
    }
}

/// The local process or function that handles a request.
#[doc(alias = "callee")]
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Servant {
    /// This process.
    Process(Serial),
    /// The function with this name. It may not exist.
    Function(ProcessName),
}

/// A request that arrived. The driver gets it with [`Action::Serve`](crate::Action::Serve).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    /// The address for the reply.
    pub reply_to: ReplyTo,
    /// The process or function that must reply.
    pub servant: Servant,
    /// The content of the request.
    pub payload: Bytes,
}

/// The parameters of a call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Call {
    /// The identifier of the request. Its owner is the calling process.
    pub request: RequestId,
    /// The process or function that must reply.
    pub server: Server,
    /// The content of the request.
    pub payload: Bytes,
    /// How long the caller waits. `None` means forever.
    pub timeout: Option<Duration>,
    /// The lane for the request and its reply.
    pub lane: Lane,
}
