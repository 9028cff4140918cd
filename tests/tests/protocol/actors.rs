//! The actors that several tests use.

use std::sync::{Arc, Mutex};

use partisan_proto::processes::behaviour::{
    CallResult, Caller, GenServer, Init, Next, Protocol, ServerRef,
};
use partisan_proto::processes::{Actor, ActorContext, Input};
use partisan_proto::types::Target;
use partisan_proto::{ExitReason, ProcessId};
use partisan_sim::World;

/// The inputs of a probe, in order.
pub(crate) type Log = Arc<Mutex<Vec<Input>>>;
type OnStart = Box<dyn FnOnce(&mut ActorContext<'_>) + Send>;

/// A process that runs a function when it starts and records its inputs. It replies to a request
/// with the request's payload, and exits when it receives the message `end`.
pub(crate) struct Probe {
    on_start: Option<OnStart>,
    log: Log,
}

impl Probe {
    pub(crate) fn new(
        log: Log,
        on_start: impl FnOnce(&mut ActorContext<'_>) + Send + 'static,
    ) -> Self {
        Self { on_start: Some(Box::new(on_start)), log }
    }

    /// Spawns a probe on a node, and returns its identifier and its log.
    pub(crate) fn spawn(
        world: &mut World,
        node: usize,
        on_start: impl FnOnce(&mut ActorContext<'_>) + Send + 'static,
    ) -> (ProcessId, Log) {
        let log = Log::default();
        (world.spawn(node, Self::new(log.clone(), on_start)).unwrap(), log)
    }
}

impl std::fmt::Debug for Probe {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Probe")
    }
}

impl Actor for Probe {
    fn start(&mut self, cx: &mut ActorContext<'_>) {
        self.on_start.take().unwrap()(cx);
    }

    fn handle(&mut self, cx: &mut ActorContext<'_>, input: Input) {
        if let Input::Request { reply_to, payload } = &input {
            cx.reply(*reply_to, Ok(payload.clone()));
        }
        if matches!(&input, Input::Message { payload, .. } if payload == "end") {
            cx.end(ExitReason::Shutdown);
        }
        self.log.lock().unwrap().push(input);
    }
}

/// A server that panics on any cast. The test can make its next starts fail.
#[derive(Debug, Default)]
pub(crate) struct Worker {
    /// How many of the next starts fail, on all nodes together.
    pub(crate) failing: Arc<Mutex<u32>>,
}

impl Protocol for Worker {
    type Call = ();
    type Reply = ();
    type Cast = ();
}

impl GenServer for Worker {
    type Continue = ();

    fn init(&mut self, _: &mut ActorContext<'_>) -> Init<Self> {
        let mut failing = self.failing.lock().unwrap();
        match failing.checked_sub(1) {
            Some(left) => {
                *failing = left;
                Init::stop(ExitReason::SystemLimit)
            }
            None => Init::Run(Next::Wait),
        }
    }

    fn handle_call(&mut self, (): (), _: Caller<()>, _: &mut ActorContext<'_>) -> CallResult<Self> {
        CallResult::reply(())
    }

    fn handle_cast(&mut self, (): (), _: &mut ActorContext<'_>) -> Next<Self> {
        panic!("on request")
    }
}

/// A process that kills `victim` and exits.
#[derive(Debug)]
pub(crate) struct Killer {
    pub(crate) victim: Target,
    /// Whether to make the victim, a [`Worker`], panic instead of sending it a kill signal.
    pub(crate) by_panic: bool,
}

impl Actor for Killer {
    fn start(&mut self, cx: &mut ActorContext<'_>) {
        let victim = self.victim.clone();
        match self.by_panic {
            true => ServerRef::<Worker>::new(victim).cast(cx, &()).unwrap(),
            false => cx.exit(victim, ExitReason::Kill),
        }
        cx.end(ExitReason::Normal);
    }

    fn handle(&mut self, _: &mut ActorContext<'_>, _: Input) {}
}
