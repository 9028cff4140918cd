//! Children on other nodes: where they start, and what happens when the connection to them is lost.
//!
//! The owner monitors the child, and the child's host monitors the owner. So when their session is
//! lost, the host stops the child and the owner considers it dead. A host stops any child with the
//! same number before it starts another, so a lost reply is harmless. During a network partition,
//! two instances of a child may run for a while. Only a lease prevents that.
//!
//! A child from a remote spawn has no host. It is spawned suspended, and runs only once the owner has
//! linked to it, so that link stops it instead. Like the monitors, it lasts as long as the session.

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
use crate::types::{CallError, Duration, ExitReason, ProcessId};

/// The timeout of a `ReleaseChild` call. Nothing waits for its reply.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long after `start_within` the reply to a spawn is still awaited, to kill its process.
const LATE_SPAWN_TIMEOUT: Duration = Duration::from_secs(60);

/// A location on another node where a remote child can start. It refers to the child by name,
/// because code cannot be sent between nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Place(Start);

#[derive(Clone, Debug, PartialEq, Eq)]
enum Start {
    /// A supervisor on that node hosts the child.
    Host { host: ServerRef<Supervisor>, id: String, args: Vec<u8> },
    /// A function or process on that node starts the child, and replies with its process ID.
    Function { server: Server, payload: Bytes },
    /// Like `Function`, but the process is suspended until it gets the exit signal `normal`.
    Spawn { server: Server, payload: Bytes },
}

/// What happens when a remote child, or the place that starts it, cannot be reached.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Lost {
    /// Restart the child as after any abnormal exit. This counts toward the restart intensity.
    #[default]
    Restart,
    /// Restart the child without counting toward the restart intensity, and retry at this interval
    /// while no place replies. The supervisor also starts up if this child cannot be placed yet.
    Retry(Duration),
}

impl Place {
    /// The child runs under a supervisor on that node, the *host*. The host finds the specification
    /// by this name ([`Supervisor::dynamic`], or its only specification with `SimpleOneForOne`),
    /// and passes it these arguments.
    ///
    /// The host stops the child when its owner exits or the connection to the owner is lost. It
    /// never runs two instances of one child of one owner.
    ///
    /// The tokio driver's `task_child` expects the encoding of `SelfDescribing(args)`.
    pub fn host(
        host: impl Into<ServerRef<Supervisor>>,
        id: impl Into<String>,
        args: impl Into<Vec<u8>>,
    ) -> Self {
        Self(Start::Host { host: host.into(), id: id.into(), args: args.into() })
    }

    /// A function or a process on that node starts the child. It receives `payload`, and must reply
    /// with the [`ProcessId`] of the new process in the postcard format.
    ///
    /// The supervisor only monitors that process, and the reply can be lost. So the process must
    /// itself monitor the caller, and exit with it.
    pub fn function(server: impl Into<Server>, payload: Bytes) -> Self {
        Self(Start::Function { server: server.into(), payload })
    }

    /// A place whose function replies with a suspended process, as a remote spawn does.
    pub(crate) const fn spawn(server: Server, payload: Bytes) -> Self {
        Self(Start::Spawn { server, payload })
    }

    const fn is_spawn(&self) -> bool {
        matches!(self.0, Start::Spawn { .. })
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
            Start::Spawn { server, payload } => {
                let timeout = within.map(|within| within.saturating_add(LATE_SPAWN_TIMEOUT));
                Ok(cx.call(server.clone(), payload.clone(), timeout))
            }
        }
    }

    /// Begins to watch the child that this place has started.
    fn adopt(&self, cx: &mut ActorContext<'_>, process: ProcessId) {
        if self.is_spawn() {
            cx.link_to_remote_child(process);
            cx.exit(process, ExitReason::Normal);
        } else {
            cx.monitor_in_session(process);
        }
    }

    /// Stops the child at this place, in case it started there although no reply arrived.
    pub(super) fn release(&self, cx: &mut ActorContext<'_>, number: Key) {
        if let Start::Host { host, .. } = &self.0 {
            // The reply does not matter, and this request always serializes.
            _ = host.call(cx, &Ask::ReleaseChild { number }, Some(RELEASE_TIMEOUT));
        }
    }

    /// Decodes the reply of a place: the process, or `None` if `init` returned `ignore`.
    fn read(&self, payload: &[u8]) -> Result<Option<ProcessId>, ChildError> {
        let undecodable = |error: postcard::Error| ChildError::NoPlace(error.to_string());
        match self.0 {
            Start::Function { .. } | Start::Spawn { .. } => {
                envelope::read(payload).map(Some).map_err(undecodable)
            }
            Start::Host { .. } => match envelope::read(payload).map_err(undecodable)? {
                Answer::Started(started) => started,
                other => Err(ChildError::NoPlace(alloc::format!("unexpected reply {other:?}"))),
            },
        }
    }
}

impl SupervisorEngine {
    /// Asks the first of these places to start a child. Without places, the start fails with
    /// `last_error`.
    pub(super) fn start_remote(
        &mut self,
        cx: &mut ActorContext<'_>,
        key: Key,
        mut places: VecDeque<Place>,
        last_error: ChildError,
    ) {
        let Some(place) = places.pop_front() else {
            return self.on_start_failed(cx, key, last_error);
        };
        let within = self.children.get(key).and_then(|child| child.spec.start_within);
        match place.ask(cx, key, within) {
            Ok(call) => {
                let timeout = within.filter(|_| place.is_spawn());
                let timer = timeout.map(|after| cx.send_after(after, cx.me(), envelope::timer()));
                self.set_awaited(Awaited::Place { key, call, timer, place, left: places });
            }
            Err(error) => {
                self.start_remote(cx, key, places, ChildError::NoPlace(error.to_string()));
            }
        }
    }

    /// Turns to the next place, because the awaited spawn takes too long.
    pub(super) fn on_spawn_timeout(&mut self, cx: &mut ActorContext<'_>) {
        let Some(change) = &mut self.change else { return };
        let awaited = core::mem::replace(&mut change.awaited, Awaited::Nothing);
        if let Awaited::Place { key, call, place, left, .. } = awaited {
            self.late_spawns.insert(call);
            self.on_place_reply(cx, (key, place, left), Err(CallError::Timeout));
        }
    }

    /// Kills the suspended process of a spawn that has timed out, because it may hold the child's name.
    pub(super) fn on_late_spawn(cx: &mut ActorContext<'_>, result: Result<Bytes, CallError>) {
        if let Ok(Ok(process)) = result.map(|payload| envelope::read::<ProcessId>(&payload)) {
            cx.exit(process, ExitReason::Kill);
        }
    }

    /// Handles the reply of a place, or the failure of the call to it.
    pub(super) fn on_place_reply(
        &mut self,
        cx: &mut ActorContext<'_>,
        (key, place, left): (Key, Place, VecDeque<Place>),
        result: Result<Bytes, CallError>,
    ) {
        match result.map(|payload| place.read(&payload)) {
            Ok(Ok(process)) => {
                if let Some(process) = process {
                    place.adopt(cx, process);
                }
                self.on_child_started(cx, key, process);
            }
            Ok(Err(error)) => self.on_start_failed(cx, key, error),
            Err(error) => {
                // The place may have started the child even though no reply arrived.
                if matches!(error, CallError::Timeout | CallError::NoConnection) {
                    place.release(cx, key);
                }
                self.start_remote(cx, key, left, ChildError::NoPlace(error.to_string()));
            }
        }
    }
}
