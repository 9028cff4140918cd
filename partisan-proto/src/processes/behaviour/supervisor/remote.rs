//! Children on other nodes: where they start, and what happens when the connection to them is lost.
//!
//! The owner monitors the child, and the child's host monitors the owner. So a lost session ends
//! the child there and the belief in it here. A host ends what it has under a child's number before
//! it starts another, so a lost answer does no harm. Behind a broken network a child may run twice
//! for a while; only a lease prevents that.

use alloc::collections::VecDeque;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use bytes::Bytes;

use super::change::Awaited;
use super::children::Key;
use super::{Answer, Ask, ChildError, Supervisor, SupervisorEngine};
use crate::interface::Server;
use crate::processes::ActorContext;
use crate::processes::behaviour::{ServerRef, envelope};
use crate::types::{CallError, Duration, ProcessId};

/// How long a host may take to answer that it has ended a child. No code waits for this answer.
const RELEASE: Duration = Duration::from_secs(5);

/// A place on another node where a child can start. It names what to start there, because code does
/// not travel.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Place(Start);

#[derive(Clone, Debug, PartialEq, Eq)]
enum Start {
    /// A supervisor there hosts the child.
    Host { host: ServerRef<Supervisor>, id: String, args: Vec<u8> },
    /// A function or a process there starts the child, and answers with its identifier.
    Function { server: Server, payload: Bytes },
}

/// What happens when a remote child, or the place that starts it, cannot be reached.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Lost {
    /// The child is restarted as after any other end that is not orderly. The restart counts.
    #[default]
    Restart,
    /// The child is restarted, and the restart does not count. While no place answers, the
    /// supervisor tries again after this time. A supervisor also starts without this child.
    Retry(Duration),
}

impl Place {
    /// The child runs under a supervisor on that node, the *host*. The host finds the specification
    /// by this name ([`Supervisor::dynamic`], or its only specification with `SimpleOneForOne`),
    /// and passes it these arguments.
    ///
    /// The host ends the child when the child's owner ends or when the connection to it is lost. It
    /// never runs two instances of one child of one owner.
    pub fn host(
        host: impl Into<ServerRef<Supervisor>>,
        id: impl Into<String>,
        args: impl Into<Vec<u8>>,
    ) -> Self {
        Self(Start::Host { host: host.into(), id: id.into(), args: args.into() })
    }

    /// A function or a process on that node starts the child. It receives `payload`, and must
    /// answer with the [`ProcessId`] of the new process in the postcard format. The answer can get
    /// lost. So the new process must end by itself if nothing contacts it, or else it runs without
    /// a supervisor.
    pub fn function(server: impl Into<Server>, payload: Bytes) -> Self {
        Self(Start::Function { server: server.into(), payload })
    }

    /// Asks this place to start the child. Returns the number of the call.
    fn ask(
        &self,
        cx: &mut ActorContext<'_>,
        number: Key,
        within: Option<Duration>,
    ) -> Result<u64, postcard::Error> {
        match &self.0 {
            Start::Host { host, id, args } => {
                let ask = Ask::HostChild { number, id: id.clone(), args: args.clone() };
                Ok(host.call(cx, &ask, within)?.number())
            }
            Start::Function { server, payload } => {
                Ok(cx.call(server.clone(), payload.clone(), within))
            }
        }
    }

    /// Ends the child at this place, in case it was started there after all.
    pub(super) fn release(&self, cx: &mut ActorContext<'_>, number: Key) {
        if let Start::Host { host, .. } = &self.0 {
            // The answer does not matter, and this request always serializes.
            _ = host.call(cx, &Ask::ReleaseChild { number }, Some(RELEASE));
        }
    }

    /// Decodes the answer of a place: the process, or `None` if the child had nothing to do.
    fn read(&self, payload: &[u8]) -> Result<Option<ProcessId>, ChildError> {
        let unclear = |error: postcard::Error| ChildError::NoPlace(error.to_string());
        match self.0 {
            Start::Function { .. } => envelope::read(payload).map(Some).map_err(unclear),
            Start::Host { .. } => match envelope::read(payload).map_err(unclear)? {
                Answer::Started(started) => started,
                other => Err(ChildError::NoPlace(alloc::format!("it answers {other:?}"))),
            },
        }
    }
}

impl SupervisorEngine {
    /// Asks the first of these places to start a child. Without places, the start fails with
    /// `problem`.
    pub(super) fn start_remote(
        &mut self,
        cx: &mut ActorContext<'_>,
        key: Key,
        mut places: VecDeque<Place>,
        problem: ChildError,
    ) {
        let Some(place) = places.pop_front() else {
            return self.not_started(cx, key, problem);
        };
        let within = self.children.get(key).and_then(|child| child.spec.start_within);
        match place.ask(cx, key, within) {
            Ok(call) => self.await_now(Awaited::Place { key, call, place, left: places }),
            Err(error) => {
                self.start_remote(cx, key, places, ChildError::NoPlace(error.to_string()));
            }
        }
    }

    /// Handles the answer of a place, or its failure.
    pub(super) fn place_answered(
        &mut self,
        cx: &mut ActorContext<'_>,
        (key, place, left): (Key, Place, VecDeque<Place>),
        result: Result<Bytes, CallError>,
    ) {
        match result.map(|payload| place.read(&payload)) {
            Ok(Ok(process)) => {
                if let Some(process) = process {
                    cx.monitor(process);
                }
                self.started(cx, key, process);
            }
            Ok(Err(error)) => self.not_started(cx, key, error),
            Err(error) => {
                if matches!(error, CallError::Timeout | CallError::NoConnection) {
                    place.release(cx, key);
                }
                self.start_remote(cx, key, left, ChildError::NoPlace(error.to_string()));
            }
        }
    }
}
