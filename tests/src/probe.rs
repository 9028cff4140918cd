//! A process that runs closures of a scenario and records its inputs.

use std::collections::VecDeque;
use std::fmt;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use partisan_proto::processes::{Actor, ActorContext, Input};
use partisan_proto::types::Target;
use partisan_proto::wire::Destination;
use partisan_proto::{ChannelId, Command, ExitReason, ProcessId, Send, Signal};

use crate::Cluster;

/// The payload that makes a probe run its next closure.
const RUN_NEXT: &[u8] = b"go";

type Task = Box<dyn FnOnce(&mut ActorContext<'_>) + core::marker::Send>;

/// A callback that wakes [`Cluster::wait`] after a change that a condition could depend on.
pub type Notice = Arc<dyn Fn() + core::marker::Send + Sync>;

/// The scenario's handle to a process.
#[derive(Clone, Debug)]
pub struct Probe {
    /// The number of its node.
    pub node: usize,
    /// Its identifier.
    pub id: ProcessId,
    shared: Shared,
}

#[derive(Clone, Default)]
struct Shared {
    seen: Arc<Mutex<Vec<Input>>>,
    tasks: Arc<Mutex<VecDeque<Task>>>,
}

impl fmt::Debug for Shared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.seen.lock().expect("not poisoned").iter()).finish()
    }
}

struct ProbeActor {
    shared: Shared,
    notice: Notice,
}

impl fmt::Debug for ProbeActor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.shared, f)
    }
}

impl Actor for ProbeActor {
    fn handle(&mut self, cx: &mut ActorContext<'_>, input: Input) {
        match input {
            Input::Message { payload, .. } if payload == RUN_NEXT => {
                let order = self.shared.tasks.lock().expect("not poisoned").pop_front();
                order.into_iter().for_each(|order| order(cx));
            }
            input => self.shared.seen.lock().expect("not poisoned").push(input),
        }
        (self.notice)();
    }
}

impl Probe {
    /// Spawns a probe on a node.
    pub fn spawn(cluster: &mut impl Cluster, node: usize, trap_exit: bool) -> Self {
        let shared = Shared::default();
        let actor = ProbeActor { shared: shared.clone(), notice: cluster.notice() };
        let id = cluster.spawn(node, actor, trap_exit);
        Self { node, id, shared }
    }

    /// Runs a closure in the process, and waits for its result.
    #[doc(alias = "run")]
    pub fn order<T: core::marker::Send + 'static>(
        &self,
        cluster: &mut impl Cluster,
        order: impl FnOnce(&mut ActorContext<'_>) -> T + core::marker::Send + 'static,
    ) -> T {
        let result = Arc::new(Mutex::new(None));
        let slot = Arc::clone(&result);
        let order: Task = Box::new(move |cx| {
            let done = order(cx);
            *slot.lock().expect("not poisoned") = Some(done);
        });
        self.shared.tasks.lock().expect("not poisoned").push_back(order);
        let send = Send {
            to: self.id.node,
            channel: ChannelId::DEFAULT,
            key: None,
            destination: Destination::of(&Target::Process(self.id)),
            relay: false,
            payload: Bytes::from_static(RUN_NEXT),
        };
        let asked = cluster.ask(self.node, Command::Send(send));
        cluster.wait_for_answer(asked).expect("it is on its own node");
        cluster.wait("a process", |_| result.lock().expect("not poisoned").is_some());
        let done = result.lock().expect("not poisoned").take();
        done.expect("just waited for")
    }

    /// The inputs so far.
    #[must_use]
    pub fn seen(&self) -> Vec<Input> {
        self.shared.seen.lock().expect("not poisoned").clone()
    }

    /// The signals among the inputs.
    #[must_use]
    pub fn signals(&self) -> Vec<Signal> {
        let signal = |input| match input {
            Input::Signal(signal) => Some(signal),
            _ => None,
        };
        self.seen().into_iter().filter_map(signal).collect()
    }

    /// Waits until there are `count` inputs, and returns all inputs.
    pub fn wait(&self, cluster: &mut impl Cluster, count: usize) -> Vec<Input> {
        let what = format!("{count} inputs of {self:?}");
        cluster.wait(&what, |_| self.seen().len() >= count);
        self.seen()
    }

    /// Waits for the signal at index `before` among all received signals, and returns it.
    pub fn signal(&self, cluster: &mut impl Cluster, before: usize) -> Signal {
        let what = format!("a signal after {before} of {self:?}");
        cluster.wait(&what, |_| self.signals().len() > before);
        self.signals().swap_remove(before)
    }

    /// Makes the process exit, without waiting for the exit to take effect.
    pub fn end(&self, cluster: &mut impl Cluster, reason: ExitReason) {
        self.order(cluster, move |cx| cx.end(reason));
    }
}
