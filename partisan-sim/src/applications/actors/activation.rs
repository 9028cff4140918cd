//! An activation of a virtual actor: a process that serves requests while its node holds the lease.

use partisan_proto::Instant;
use partisan_proto::processes::behaviour::Caller;
use partisan_proto::processes::{Actor, ActorContext, Input};
use partisan_proto::types::read_whole;
use serde::{Deserialize, Serialize};

use super::silo::SiloReply;

/// The behavior of a virtual actor. A request activates it, and each activation starts without
/// state, so durable state belongs in a store.
pub trait Grain: std::fmt::Debug + Send + 'static {
    /// Creates the state of a new activation.
    fn activate(id: &str) -> Self;

    /// Handles a request and returns the reply.
    fn handle(&mut self, request: &[u8]) -> Vec<u8>;
}

/// A request for an activation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Task {
    /// The identifier of the virtual actor.
    pub id: String,
    /// The request.
    pub request: Vec<u8>,
    /// The caller that waits for the reply.
    pub caller: Caller<SiloReply>,
    /// The lease deadline after which the task must not run, in nanoseconds on its node's clock.
    pub until: u64,
}

/// The first bytes of a task, which distinguish it from other messages.
const MAGIC: &[u8] = b"task";

impl Task {
    /// Encodes the task.
    pub(super) fn write(&self) -> bytes::Bytes {
        // Encoding cannot fail: all parts were decoded from messages.
        postcard::to_extend(self, MAGIC.to_vec()).unwrap_or_default().into()
    }

    /// Decodes a task; `None` if the bytes are not one.
    #[must_use]
    pub fn read(bytes: &[u8]) -> Option<Self> {
        read_whole(bytes.strip_prefix(MAGIC)?).ok()
    }

    /// Whether the lease is still valid, so that the task may run.
    #[doc(alias = "is_valid")]
    #[must_use]
    pub fn is_due(&self, now: Instant) -> bool {
        now.as_nanos() < self.until
    }
}

/// The process of an active virtual actor.
#[derive(Debug)]
pub(super) struct Activation<G>(pub(super) G);

impl<G: Grain> Actor for Activation<G> {
    fn handle(&mut self, cx: &mut ActorContext<'_>, input: Input) {
        let Input::Message { payload, .. } = input else {
            return;
        };
        let Some(task) = Task::read(&payload) else {
            return;
        };
        // The lease may have expired while the task was queued, and another node may now hold it.
        if !task.is_due(cx.now()) {
            return task.caller.reply(cx, &SiloReply::Unavailable);
        }
        let answer = self.0.handle(&task.request);
        task.caller.reply(cx, &SiloReply::Answer { activation: cx.me(), answer });
    }
}
