//! The RPC registry: the functions that other nodes can call and the processes they can spawn.

use std::any::type_name;
use std::collections::HashMap;
use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use foldhash::fast::RandomState;
use partisan_proto::driver::call::ServerKind;
use partisan_proto::internals::call::{
    CastAdmission, FunctionLimit, FunctionPermit, JobKey, JobOrder, SharedCallers,
};
use partisan_proto::internals::host::{catch_as_failure, catch_panic};
use partisan_proto::internals::types::{NotWritten, without_trailer};
use partisan_proto::types::{
    Failure, LossCause, LossLedger, MAX_REASON, ReasonBytes, ReplyTo, write_checked,
};
use partisan_proto::{ExitReason, ProcessName};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::mpsc;

use super::runners::{Invocation, Job, Origin, Runners};
use crate::driver::Driver;
use crate::driver::calls::handled::KindId;
use crate::driver::event_loop::LoopRequest;
use crate::driver::processes::ProcessState;
use crate::driver::processes::spawn::Task;
use crate::types::error::NodeError;
use crate::types::log_limit::LogLimit;
use crate::types::panics::{Contained, caught};
use crate::types::refusals::Refusals;
use crate::types::sync::Mutex;

const QUEUE_FULL: &str = "this node refuses casts, because their queue for functions is full; \
                          send fewer, or raise `driver.running_functions`";

type ByName<T> = HashMap<ProcessName, T, RandomState>;

/// The future of a running function, which resolves to its reply.
pub(crate) type Running = Pin<Box<dyn Future<Output = Result<Bytes, Failure>> + Send>>;
pub(crate) type Function = Arc<dyn Fn(Bytes) -> Running + Send + Sync>;

/// Builds the task of a remotely spawned process from the components of its handle.
pub(crate) type Code =
    Box<dyn FnOnce(Arc<Driver>, mpsc::Sender<LoopRequest>, Arc<ProcessState>) -> Task + Send>;
pub(crate) type Factory = Arc<dyn Fn(&[u8]) -> Result<Code, postcard::Error> + Send + Sync>;

/// The registered functions and spawnable processes, by name.
pub(crate) struct Functions {
    /// Each function has the ID of its metrics, assigned on its first call.
    functions: Mutex<ByName<(Function, Option<KindId>)>>,
    factories: Mutex<ByName<Factory>>,
    limit: Mutex<FunctionLimit<Invocation>>,
    /// The same for the library's functions. A shutdown does not wait for those, because one may stall on a disk.
    /// Closed when the node has stopped.
    reserved_limit: Mutex<FunctionLimit<Invocation>>,
    /// Locked after `limit`.
    order: Mutex<JobOrder<Job>>,
    refusals: Mutex<LogLimit>,
    losses: LossLedger,
    runners: Runners,
    /// Whether remote and local calls to application functions are allowed. Shutdown clears both.
    allows_remote: AtomicBool,
    allows_local: AtomicBool,
}

impl fmt::Debug for Functions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Functions").finish_non_exhaustive()
    }
}

impl Functions {
    pub(crate) fn new(max_running: usize, losses: LossLedger) -> Self {
        Self {
            functions: Mutex::default(),
            factories: Mutex::default(),
            limit: Mutex::new(FunctionLimit::new(max_running)),
            reserved_limit: Mutex::new(FunctionLimit::new(max_running)),
            order: Mutex::default(),
            refusals: Mutex::default(),
            losses,
            runners: Runners::new(),
            allows_remote: AtomicBool::new(true),
            allows_local: AtomicBool::new(true),
        }
    }

    pub(crate) fn add(&self, name: &str, function: Function) -> Result<(), NodeError> {
        self.offer(&self.functions, name, (function, None))
    }

    /// Adds a library function under a reserved name, which the application can neither register
    /// nor remove. Does nothing if the name already has a function.
    pub(crate) fn add_reserved(&self, name: ProcessName, function: Function) {
        let mut functions = self.functions.lock();
        if !self.is_closed() {
            functions.entry(name).or_insert((function, None));
        }
    }

    pub(crate) fn add_factory(&self, name: &str, factory: Factory) -> Result<(), NodeError> {
        self.offer(&self.factories, name, factory)
    }

    pub(crate) fn remove(&self, name: &str) -> bool {
        remove(&self.functions, name)
    }

    pub(crate) fn remove_factory(&self, name: &str) -> bool {
        remove(&self.factories, name)
    }

    /// The code of a process, if it is registered and the argument can be decoded.
    pub(crate) fn code(&self, name: &ProcessName, argument: &[u8]) -> Result<Code, Failure> {
        let factory = self.factories.lock().get(name).cloned().ok_or(Failure::NoFunction)?;
        // Catch panics, because this runs the application's `Deserialize` in the event loop.
        catch_as_failure(catch_panic, || factory(argument).map_err(|_| Failure::NotUnderstood))
    }

    /// Runs a function in another task, which replies to the request. Fails if the function does
    /// not exist, the limit refuses the request, or the node is shutting down.
    pub(crate) fn run(
        &self,
        name: &ProcessName,
        payload: Bytes,
        (reply_to, key): (ReplyTo, Option<JobKey>),
        driver: &Arc<Driver>,
    ) -> Result<(), Failure> {
        let mut functions = self.functions.lock();
        let (function, kind) = functions.get_mut(name).ok_or(Failure::NoFunction)?;

        let allows =
            if reply_to.node == driver.me { &self.allows_local } else { &self.allows_remote };
        // The library's reserved functions still run during shutdown, and have no call metrics.
        if !allows.load(Ordering::Acquire) && !name.is_reserved() {
            return Err(Failure::Overloaded);
        }
        if kind.is_none() && !name.is_reserved() {
            *kind = Some(driver.handled.kind(ServerKind::Function, name.as_str()));
        }

        let function = (Arc::clone(function), *kind);
        drop(functions);
        self.start(name, function, payload, (reply_to, key), driver)
    }

    /// As [`Functions::run`], for a function that is not registered.
    #[inline]
    pub(super) fn start(
        &self,
        name: &ProcessName,
        (function, kind): (Function, Option<KindId>),
        payload: Bytes,
        (reply_to, key): (ReplyTo, Option<JobKey>),
        driver: &Arc<Driver>,
    ) -> Result<(), Failure> {
        let length = payload.len();
        let origin = Origin::Request(reply_to);
        let invocation = Invocation { name: name.clone(), function, kind, payload, origin, key };
        let is_reserved = name.is_reserved();
        if reply_to.request.is_cast() && !is_reserved {
            return self.start_cast(invocation, reply_to, driver);
        }

        let permit = self.limit_of(is_reserved).lock().admit_call(length);
        let permit = permit.ok_or(Failure::Overloaded)?;
        self.begin(self.in_order(invocation, permit, driver));
        Ok(())
    }

    fn start_cast(
        &self,
        invocation: Invocation,
        reply_to: ReplyTo,
        driver: &Arc<Driver>,
    ) -> Result<(), Failure> {
        let queued = || {
            let origin = Origin::Queue(driver.trace_of(&reply_to));
            Invocation { origin, ..invocation.clone() }
        };
        let admission = self.limit.lock().admit_cast(invocation.payload.len(), queued);
        match admission {
            CastAdmission::Run(permit) => self.begin(self.in_order(invocation, permit, driver)),
            CastAdmission::Queued => driver.reply_now(reply_to, Ok(Bytes::new())),
            CastAdmission::Refused => {
                let function = &invocation.name;
                if self.refusals.lock().admit(function.as_str()) {
                    let from = reply_to.node;
                    caught(|| tracing::warn!(%from, %function, "{QUEUE_FULL}"));
                }
                return Err(Failure::Overloaded);
            }
        }
        Ok(())
    }

    /// Creates the job of an invocation. Returns it unless it must wait for an earlier one with its ordering key.
    #[inline]
    fn in_order(
        &self,
        invocation: Invocation,
        permit: FunctionPermit,
        driver: &Arc<Driver>,
    ) -> Option<Job> {
        let job = Job { invocation, permit, driver: Arc::clone(driver) };
        match job.invocation.key {
            Some(key) => self.order.lock().admit(key, job),
            None => Some(job),
        }
    }

    #[inline]
    fn begin(&self, job: Option<Job>) {
        if let Some(job) = job {
            self.runners.run(job);
        }
    }

    /// Begins the next job with this key, because the last one has reached its first await, or has ended.
    pub(super) fn on_begun(&self, key: JobKey) {
        let next = self.order.lock().on_begun(key);
        self.begin(next);
    }

    /// Releases the permit of a function that has ended, and starts the queued casts that now fit.
    #[inline]
    pub(super) fn on_ended(&self, is_reserved: bool, permit: FunctionPermit, driver: &Arc<Driver>) {
        let mut limit = self.limit_of(is_reserved).lock();
        limit.release(permit);
        while let Some((invocation, permit)) = limit.next_cast() {
            // Race: without the lock, another thread could start the next cast with this key first.
            let job = self.in_order(invocation, permit, driver);
            drop(limit);
            self.begin(job);
            limit = self.limit_of(is_reserved).lock();
        }
    }

    #[inline]
    const fn limit_of(&self, is_reserved: bool) -> &Mutex<FunctionLimit<Invocation>> {
        if is_reserved { &self.reserved_limit } else { &self.limit }
    }

    /// Refuses further calls of peers, and those of this node unless `allows_local`.
    pub(crate) fn restrict(&self, allows_local: bool) {
        self.allows_remote.store(false, Ordering::Release);
        self.allows_local.store(allows_local, Ordering::Release);
    }

    /// Whether a function of the application runs or is queued.
    pub(crate) fn has_running(&self) -> bool {
        !self.limit.lock().is_idle()
    }

    pub(crate) fn queued_casts(&self) -> usize {
        self.limit.lock().queued()
    }

    /// Drops the queued casts, and starts no more functions of the application.
    pub(crate) fn drop_queued_casts(&self) {
        let casts = self.limit.lock().close();
        let jobs = self.order.lock().take_all();
        // Dropped after the locks are released, since this may run code of the application. The others have no reply
        // yet, so their senders learn of it.
        let invocations = casts.chain(jobs.map(|job| job.invocation));
        let answered = invocations.filter(|it| matches!(it.origin, Origin::Queue(_))).count();
        self.losses.record(LossCause::Unhandled, answered as u64);
    }

    /// Aborts all functions, and waits up to `grace` for them to finish.
    pub(crate) async fn end_tasks(&self, grace: Duration) {
        self.drop_queued_casts();
        self.runners.end_tasks(grace).await;
    }

    /// Removes all functions, and drops what they hold.
    pub(crate) fn close(&self) {
        self.drop_queued_casts();
        drop(self.reserved_limit.lock().close());
        self.runners.close();
        let functions = std::mem::take(&mut *self.functions.lock());
        let factories = std::mem::take(&mut *self.factories.lock());
        // Dropped after the lock is released, since this may run code of the application.
        drop((functions, factories));
    }

    fn is_closed(&self) -> bool {
        self.reserved_limit.lock().is_closed()
    }

    /// Adds `entry` under a name that is neither reserved nor taken, unless the node has stopped.
    fn offer<T>(&self, to: &Mutex<ByName<T>>, name: &str, entry: T) -> Result<(), NodeError> {
        let key = ProcessName::new(name).map_err(NodeError::BadName)?;
        if key.is_reserved() {
            return Err(NodeError::ReservedName(name.to_owned()));
        }

        let mut entries = to.lock();
        if self.is_closed() {
            return Err(NodeError::Stopped);
        }
        if entries.contains_key(&key) {
            return Err(NodeError::Registered(name.to_owned()));
        }
        entries.insert(key, entry);
        Ok(())
    }
}

fn remove<T>(from: &Mutex<ByName<T>>, name: &str) -> bool {
    let key = ProcessName::new(name).ok().filter(|key| !key.is_reserved());
    let removed = key.and_then(|key| from.lock().remove(&key));
    removed.is_some()
}

/// Wraps a typed function: decodes its argument and serializes its result.
pub(crate) fn typed<T, R, E, F, Fut>(run: F) -> Function
where
    T: DeserializeOwned,
    R: Serialize,
    E: Serialize,
    F: Fn(T) -> Fut + Send + Sync + 'static,
    Fut: Future<Output = Result<R, E>> + Send + 'static,
{
    let run = Contained::new("a function", run);
    let refusals = Refusals::default();
    Arc::new(move |payload| match partisan_proto::types::read_whole(&payload) {
        Err(error) => {
            refusals.log("a function has refused its argument", &error.into(), type_name::<T>());
            Box::pin(std::future::ready(Err(Failure::NotUnderstood)))
        }
        Ok(argument) => {
            let running = run(argument);
            Box::pin(async move {
                match running.await {
                    Ok(result) => write_checked(&result).map_err(not_serialized),
                    Err(error) => Err(thrown(&error)),
                }
            })
        }
    })
}

fn thrown(error: &impl Serialize) -> Failure {
    let bytes = write_checked(error);
    let reason = bytes.ok().and_then(|bytes| {
        ReasonBytes::new(&bytes).or_else(|| ReasonBytes::new(without_trailer(&bytes)))
    });
    let too_long = || format!("it returned an error of more than {MAX_REASON} bytes");
    reason.map_or_else(|| Failure::Exited(ExitReason::from_text(&too_long())), Failure::Thrown)
}

fn not_serialized(error: postcard::Error) -> Failure {
    Failure::Exited(ExitReason::from_text(&format!(
        "the result cannot be sent: {}",
        NotWritten(&error)
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_application_cannot_replace_or_remove_a_library_function() {
        let functions = Functions::new(1, LossLedger::default());
        let name = "partisan.store";
        let function = typed(|()| async { Ok::<_, ()>(()) });
        functions.add_reserved(name.parse().unwrap(), Arc::clone(&function));

        assert_eq!(functions.add(name, function), Err(NodeError::ReservedName(name.into())));
        assert!(!functions.remove(name));
        assert!(functions.functions.lock().contains_key(name));
    }

    #[tokio::test]
    async fn a_panic_while_decoding_a_spawn_argument_fails_only_that_call() {
        let functions = Functions::new(1, LossLedger::default());
        functions.add_factory("worker", Arc::new(|_| panic!("bad argument"))).unwrap();
        let failure = functions.code(&"worker".parse().unwrap(), &[]).err();
        assert_eq!(failure, Some(Failure::Exited(ExitReason::panicked("bad argument"))));
    }
}
