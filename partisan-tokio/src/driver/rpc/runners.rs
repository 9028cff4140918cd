//! The pool of worker tasks that run RPC functions.
//!
//! A worker runs one function at a time, so a function that waits delays no other. Workers are
//! reused, because spawning a task would account for a fifth of the instructions of a short call.

use std::future::poll_fn;
use std::mem;
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use partisan_proto::driver::call::ServerKind;
use partisan_proto::interface::Server;
use partisan_proto::internals::call::{FunctionPermit, JobKey, Serving};
use partisan_proto::types::{CallError, Failure, ReplyTo, Serial, TraceParent};
use partisan_proto::{ExitReason, ProcessName};
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tracing::Span;

use super::functions::Function;
use crate::driver::Driver;
use crate::driver::calls::handled::KindId;
use crate::driver::calls::record_error;
use crate::driver::processes::spawn::poll_caught;
use crate::driver::processes::{Sender, catch_panic, end_tasks};
use crate::io::TaskKind;
use crate::types::panics::{Contained, caught, in_span};
use crate::types::sync::Mutex;

/// The maximum number of idle workers. Any further worker exits after its job.
const MAX_IDLE: usize = 64;

tokio::task_local! {
    /// The request for which a function runs. `None` for a cast that was queued.
    pub(crate) static REQUEST: Option<ReplyTo>;
}

/// An invocation that may run.
pub(crate) struct Job {
    pub(crate) invocation: Invocation,
    /// Counts the function as running until it has replied.
    pub(crate) permit: FunctionPermit,
    pub(crate) driver: Arc<Driver>,
}

/// One call or cast of a function.
#[derive(Clone)]
pub(crate) struct Invocation {
    pub(crate) name: ProcessName,
    pub(crate) function: Function,
    /// `None` for a function of the library, which gets no span and no metrics.
    pub(crate) kind: Option<KindId>,
    pub(crate) payload: Bytes,
    pub(crate) origin: Origin,
    pub(crate) key: Option<JobKey>,
}

#[derive(Clone, Copy)]
pub(crate) enum Origin {
    /// A request that awaits its reply.
    Request(ReplyTo),
    /// A cast that got its reply when it was queued, with its trace context.
    Queue(Option<TraceParent>),
}

/// The stack of idle workers, with the most recently used on top.
type Idle = Mutex<Vec<oneshot::Sender<Job>>>;

pub(crate) struct Runners {
    idle: Arc<Idle>,
    tasks: Mutex<JoinSet<()>>,
    /// The node's runtime and span, which may differ from the caller's.
    runtime: Handle,
    span: AssertUnwindSafe<Contained<Span>>,
}

impl Runners {
    pub(super) fn new() -> Self {
        let runtime = Handle::current();
        let span = AssertUnwindSafe(Contained::new("a span", Span::current()));
        Self { idle: Arc::default(), tasks: Mutex::default(), runtime, span }
    }

    /// Passes a job to an idle worker, or spawns a new one.
    pub(crate) fn run(&self, job: Job) {
        let idle = self.idle.lock().pop();
        // The job comes back if the idle worker has exited.
        let job = match idle {
            Some(task) => task.send(job).err(),
            None => Some(job),
        };
        if let Some(job) = job {
            let mut tasks = self.tasks.lock();
            // Reap the workers that have exited.
            while tasks.try_join_next().is_some() {}
            let machine = job.driver.machine.clone();
            let task = in_span(self.span.clone(), Box::pin(run_jobs(job, Arc::clone(&self.idle))));
            let _entered = self.runtime.enter();
            tasks.spawn(machine.task(TaskKind::Node, task));
        }
    }

    /// Aborts all functions, and waits up to `grace` for them to finish.
    pub(crate) async fn end_tasks(&self, grace: Duration) {
        let tasks = mem::take(&mut *self.tasks.lock());
        end_tasks(tasks, grace).await;
    }

    /// Makes the idle workers exit.
    pub(crate) fn close(&self) {
        self.idle.lock().clear();
    }
}

/// Runs `job`, then waits for further jobs unless `MAX_IDLE` workers are idle already.
async fn run_jobs(mut job: Job, idle: Arc<Idle>) {
    let order = Sender::default();
    loop {
        job.run(&order).await;

        let (sender, next) = oneshot::channel();
        {
            let mut idle = idle.lock();
            if idle.len() == MAX_IDLE {
                return;
            }
            idle.push(sender);
        }
        let Ok(next) = next.await else { return };
        job = next;
    }
}

impl Job {
    async fn run(self, sender: &Sender) {
        let Self { invocation, permit, driver } = self;
        let is_reserved = invocation.name.is_reserved();
        let mut key = invocation.key;
        let mut running = pin!(invocation.run(sender, &driver));
        // Even the reply can run code of the application, whose panic must not leak the permit.
        _ = poll_fn(|task| {
            let polled = poll_caught(running.as_mut(), task);
            if let Some(key) = key.take() {
                driver.functions.on_begun(key);
            }
            polled
        })
        .await;
        // This worker is not idle yet, so it cannot start a queued cast ahead of earlier ones.
        driver.functions.on_ended(is_reserved, permit, &driver);
    }
}

impl Invocation {
    async fn run(self, sender: &Sender, driver: &Arc<Driver>) {
        let Self { name, function, kind, payload, origin, .. } = self;
        let serving = Serving::new(ServerKind::Function, false);
        let (request, trace) = match origin {
            Origin::Request(request) => match driver.begins(request, Serial::NODE, serving) {
                (true, trace) => (Some(request), trace),
                // Skip a request that is shed or no longer awaited.
                (false, _) => return,
            },
            Origin::Queue(trace) => (None, trace),
        };

        // Blocks of consecutive requests share one stripe of the call counters.
        let stripe = request.map_or(0, |it| it.request.number / 64);
        let timing = kind.and_then(|kind| driver.handled.begin(kind, stripe, || driver.clock()));
        let mut span = Span::none();
        let running = catch_panic(async {
            // Reserved functions have no kind, and are not traced.
            if kind.is_some() {
                span = driver.spans.of_handler(|| (name.as_str(), None), trace);
                span.record("rpc.method", name.as_str());
            }
            in_span(span.clone(), pin!(async move { function(payload).await })).await
        });
        let result = REQUEST.scope(request, running).await;

        if let Some(timing) = timing {
            driver.handled.end(timing, driver.clock());
        }
        caught(|| match &result {
            Ok(Ok(_)) => {}
            Ok(Err(failure)) => record_error(&span, "error", failure),
            Err(text) => record_error(&span, "panic", text),
        });
        caught(|| drop(span));

        let result = result.unwrap_or_else(|text| {
            caught(|| tracing::error!(function = %name, panic = text, "a function panicked"));
            Err(Failure::Exited(ExitReason::panicked(&text)))
        });
        match request {
            // This fails when the node has stopped.
            Some(request) => _ = driver.reply(sender, request, result).await,
            None => {
                let server = Server::Function(driver.me, name);
                driver.on_cast_outcome(&server, &result.map_err(CallError::Failed));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::sync::Barrier;

    use super::*;
    use crate::testing::LocalCluster;

    const DEADLINE: Duration = Duration::from_secs(20);

    #[tokio::test]
    async fn a_worker_is_reused_even_after_a_function_panics() {
        let cluster = LocalCluster::builder(1).unique_name().start().await.unwrap();
        let node = cluster.node(0);
        // The ID of the tokio task identifies the worker.
        let task = async |panics: bool| {
            assert!(!panics, "as it was asked to");
            Ok::<_, ()>(tokio::task::id().to_string())
        };
        node.register_function("task", task).unwrap();
        let call = async |panics| node.rpc::<_, String>(node.id(), "task", &panics, DEADLINE).await;

        let first = call(false).await.unwrap();
        call(true).await.unwrap_err();
        assert_eq!(call(false).await.unwrap(), first);
    }

    #[tokio::test]
    async fn idle_workers_are_capped_after_a_burst_and_exit_on_shutdown() {
        const BURST: usize = 3 * MAX_IDLE;
        let alive = || Handle::current().metrics().num_alive_tasks();
        let cluster = LocalCluster::builder(1).unique_name().start().await.unwrap();
        let node = cluster.node(0);

        // No call returns until all are running, so each needs its own worker.
        let all = Arc::new(Barrier::new(BURST));
        let meet = move |()| {
            let all = Arc::clone(&all);
            async move { Ok::<_, ()>(all.wait().await.is_leader()) }
        };
        node.register_function("meet", meet).unwrap();
        node.views().await.unwrap();
        let before = alive();

        let mut asked = Vec::new();
        for _ in 0..BURST {
            asked.push(node.rpc_async::<_, bool>(node.id(), "meet", &(), DEADLINE).await.unwrap());
        }
        for request in asked {
            request.answer().await.unwrap();
        }
        assert_eq!(alive(), before + MAX_IDLE);

        node.shutdown().await;
        assert!(alive() < before);
    }
}
