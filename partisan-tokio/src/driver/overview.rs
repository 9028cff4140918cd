//! Collects the [`Overview`] of a node without stalling it.
//!
//! The requesting task scans the mailboxes, not the event loop. It unlocks the directory and yields
//! after each [`CHUNK`], so processes can start and exit during the scan. A large node's overview
//! is cached briefly, so many readers cost no more than one.

use std::any::Any;
use std::borrow::Cow;
use std::panic::AssertUnwindSafe;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::task::Context;
use std::time::Duration;

use partisan_proto::internals::services::DirectDelivery;
use partisan_proto::internals::types::ordered::OrderedMap;
use partisan_proto::processes::description::Description;
use partisan_proto::processes::overview::{Mailboxes, Overview, Receiver};
use partisan_proto::processes::{Actor, ActorContext, Input};
use partisan_proto::types::Serial;
use partisan_proto::{ExitReason, Instant, ProcessId};

use crate::driver::Driver;
use crate::driver::calls::keyed::KeyedStats;
use crate::driver::event_loop::LoopRequest;
use crate::types::sync::Mutex;
use crate::types::watch;

/// How many mailboxes are read under one lock of the directory.
const CHUNK: usize = 1_024;
/// How long an overview is cached, per full [`CHUNK`] of mailboxes, groups and topics.
const TTL_PER_CHUNK: Duration = Duration::from_millis(2);
/// How long an overview waits for the event loop, or for a server that is starting.
const EVENT_LOOP_TIMEOUT: Duration = Duration::from_secs(1);

type Server = Mutex<Box<dyn Actor>>;
type Servers = Mutex<OrderedMap<Serial, Weak<Server>>>;

/// The state from which a node builds its overviews.
#[derive(Debug, Default)]
pub(crate) struct Overviews {
    /// The built-in servers that have started.
    servers: Arc<Servers>,
    /// The statistics of each kind of keyed servers that the application has started.
    keyed: Mutex<OrderedMap<String, Arc<KeyedStats>>>,
    /// The warning to show while the machine lacks an address that the node advertises.
    pub(crate) lost_address: Mutex<Option<String>>,
    /// Whether the core has ever had a concern. Until then, no overview involves the event loop.
    has_had_concerns: AtomicBool,
    starts: Arc<AssertUnwindSafe<watch::Sender<Starts>>>,
    /// Locked while the next overview is collected.
    last: AssertUnwindSafe<tokio::sync::Mutex<Option<Cached>>>,
}

/// Counts the servers that overviews wait for.
#[derive(Clone, Copy, Debug, Default)]
struct Starts {
    begun: u64,
    finished: u64,
}

/// Makes overviews wait until it is dropped.
#[derive(Debug)]
pub(crate) struct Starting(Arc<AssertUnwindSafe<watch::Sender<Starts>>>);

#[derive(Debug)]
struct Cached {
    overview: Overview,
    expires_at: Instant,
    /// The value of [`Starts::begun`] before it was collected.
    starts: u64,
}

/// A built-in server behind a lock, so that an overview can inspect it between two steps.
#[derive(Debug)]
struct Inspected {
    server: Arc<Server>,
    /// The registry that the server joins when it starts. It never starts if its name is rejected.
    all: Option<Arc<Servers>>,
}

impl Overviews {
    pub(crate) fn expect_concerns(&self) {
        self.has_had_concerns.store(true, Ordering::Relaxed);
    }

    pub(crate) fn keyed_stats(&self, kind: &str) -> Arc<KeyedStats> {
        let mut all = self.keyed.lock();
        all.get(kind).cloned().unwrap_or_else(|| Arc::clone(all.entry(kind.into()).or_default()))
    }

    /// Announces a server whose starter does not wait for its first step. Drop the result after that step.
    pub(crate) fn expect_server(&self) -> Starting {
        self.starts.send_modify(|starts| starts.begun += 1);
        Starting(Arc::clone(&self.starts))
    }

    /// Returns an actor that behaves as `server` does, and appears in overviews.
    pub(crate) fn inspected(&self, server: Box<dyn Actor>) -> Box<dyn Actor> {
        let server = Arc::new(Mutex::new(server));
        let all = Some(Arc::clone(&self.servers));
        Box::new(Inspected { server, all })
    }
}

impl Drop for Starting {
    fn drop(&mut self) {
        self.0.send_modify(|starts| starts.finished += 1);
    }
}

impl Driver {
    pub(crate) async fn overview(&self) -> Overview {
        let mut cache = self.overviews.last.lock().await;
        let Starts { begun: starts, finished } = *self.overviews.starts.borrow();
        if let Some(cached) = &*cache
            && cached.starts == starts
            && self.clock() < cached.expires_at
        {
            return cached.overview.clone();
        }
        if finished < starts {
            let mut changes = self.overviews.starts.subscribe();
            let started = changes.wait_for(|starts| starts.finished == starts.begun);
            _ = tokio::time::timeout(EVENT_LOOP_TIMEOUT, started).await;
        }

        let mut overview = Overview::default();
        self.mailboxes.count_inbox(&mut overview.mailboxes);
        self.count_named(&mut overview.mailboxes).await;
        self.count_processes(&mut overview.mailboxes).await;

        let servers: Vec<_> = self.overviews.servers.lock().values().cloned().collect();
        for server in servers.iter().filter_map(Weak::upgrade) {
            overview.add_server(self.clock(), &**server.lock());
        }
        for keyed in &mut overview.keyed {
            self.overviews.keyed_stats(&keyed.kind).add_to(keyed);
        }

        overview.warnings.extend(self.overviews.lost_address.lock().clone());
        if self.overviews.has_had_concerns.load(Ordering::Relaxed) {
            let asking = self.ask_loop(LoopRequest::Concerns);
            let concerns = tokio::time::timeout(EVENT_LOOP_TIMEOUT, asking).await;
            overview.warnings.extend(concerns.ok().flatten().unwrap_or_default());
        }

        // Cache a larger overview for longer, because it costs more to compute.
        let chunks = u32::try_from(size(&overview) / CHUNK).unwrap_or(u32::MAX);
        let expires_at = self.clock() + TTL_PER_CHUNK * chunks;
        *cache = Some(Cached { overview: overview.clone(), expires_at, starts });
        overview
    }

    async fn count_named(&self, all: &mut Mailboxes) {
        let mut after = String::new();
        // Scan in chunks, and release the lock and yield in between. A short chunk is the last.
        loop {
            {
                let directory = self.mailboxes.directory.read();
                let chunk: Vec<_> = directory.names_after(&after).take(CHUNK).collect();
                for (name, queue) in &chunk {
                    queue.inspect(|queue| queue.count(Receiver::Name(name), &directory, all));
                }
                let Some((last, _)) = chunk.get(CHUNK - 1) else { return };
                after = (*last).to_owned();
            }
            tokio::task::yield_now().await;
        }
    }

    async fn count_processes(&self, all: &mut Mailboxes) {
        // Stop at the newest existing process, so that the scan ends even while more are spawned.
        let mut after = Serial::NODE;
        let newest = Serial(self.serials.load(Ordering::Relaxed));
        loop {
            {
                let directory = self.mailboxes.directory.read();
                let chunk: Vec<_> = directory.processes_after(after).take(CHUNK).collect();
                for &(serial, queue) in &chunk {
                    let process = ProcessId { serial, ..self.own.id };
                    queue.count(Receiver::Process(process, queue.label()), &directory, all);
                }
                match chunk.get(CHUNK - 1) {
                    Some((last, _)) if *last < newest => after = *last,
                    _ => return,
                }
            }
            tokio::task::yield_now().await;
        }
    }
}

/// The number of entries that were scanned for an overview.
fn size(Overview { mailboxes, groups, topics, .. }: &Overview) -> usize {
    let groups = groups.as_ref().map_or(0, |groups| groups.counts.groups);
    let topics = topics.as_ref().map_or(0, |topics| topics.counts.local_topics);
    mailboxes.named.mailboxes + mailboxes.processes.mailboxes + groups + topics
}

#[deny(clippy::missing_trait_methods)]
impl Actor for Inspected {
    fn start(&mut self, cx: &mut ActorContext<'_>) {
        if let Some(all) = self.all.take() {
            let mut all = all.lock();
            all.retain(|_, server| server.strong_count() > 0);
            all.insert(cx.me().serial, Arc::downgrade(&self.server));
        }
        self.server.lock().start(cx);
    }

    fn handle(&mut self, cx: &mut ActorContext<'_>, input: Input) {
        self.server.lock().handle(cx, input);
    }

    fn is_keyed_server(&self) -> bool {
        false
    }

    fn is_of_library(&self) -> bool {
        self.server.lock().is_of_library()
    }

    fn dequeues_requests(&self) -> bool {
        self.server.lock().dequeues_requests()
    }

    fn is_waiting(&self) -> bool {
        self.server.lock().is_waiting()
    }

    fn resume(&mut self, cx: &mut ActorContext<'_>, task: &mut Context<'_>) {
        self.server.lock().resume(cx, task);
    }

    fn needs_resume(&self, task: &Context<'_>) -> bool {
        self.server.lock().needs_resume(task)
    }

    fn can_split_steps(&self) -> bool {
        false
    }

    fn continue_step(&mut self, _: &mut ActorContext<'_>) {}

    fn direct_delivery(&self) -> Option<Arc<dyn DirectDelivery>> {
        self.server.lock().direct_delivery()
    }

    fn takes_runs(&self) -> bool {
        self.server.lock().takes_runs()
    }

    /// A library server is never a task.
    fn take_task(&mut self) -> Option<Box<dyn Any>> {
        None
    }

    fn is_full(&self) -> bool {
        self.server.lock().is_full()
    }

    fn awaits(&self, number: u64) -> bool {
        self.server.lock().awaits(number)
    }

    fn next_awaited(&self, from: u64) -> Option<u64> {
        self.server.lock().next_awaited(from)
    }

    fn workload(&self) -> Option<partisan_proto::internals::host::Workload> {
        self.server.lock().workload()
    }

    fn stops_its_children(&self) -> bool {
        self.server.lock().stops_its_children()
    }

    fn label(&self) -> Cow<'static, str> {
        self.server.lock().label()
    }

    fn backlog(&self) -> usize {
        self.server.lock().backlog()
    }

    fn shrink_backlog(&mut self) {
        self.server.lock().shrink_backlog();
    }

    fn running_handler(&self) -> Option<u64> {
        self.server.lock().running_handler()
    }

    fn inspect(&self, now: Instant, overview: &mut Overview) {
        self.server.lock().inspect(now, overview);
    }

    fn describe(&self) -> Description {
        self.server.lock().describe()
    }

    fn panicked(&mut self, cx: &mut ActorContext<'_>, reason: ExitReason) {
        self.server.lock().panicked(cx, reason);
    }
}
