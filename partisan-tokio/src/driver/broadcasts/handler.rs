//! Runs the application's broadcast stores and its cost oracle, which answer the core's queries.
//!
//! Each runs in its own task, so one that panics or blocks does not affect the others. The core has
//! its own timeouts for the responses.

use std::fmt;
use std::future::Future;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use partisan_proto::config::BroadcastConfig;
use partisan_proto::interface::{
    ExchangeId, ExchangeResult, Fetched, Merged, Question, QuestionId, Response,
};
use partisan_proto::internals::types::ordered::OrderedMap;
use partisan_proto::types::{HandlerId, Instance, MessageId};
use partisan_proto::wire::BroadcastMessage;
use partisan_proto::{Event, NodeSpec};
use tokio::sync::mpsc;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::Instant;
use tracing::Span;

use crate::driver::event_loop::LoopEvent;
use crate::io::{CallbackTask, NodeRuntime, unless_moved};
use crate::types::panics::{Contained, catch, caught, in_current_span, in_span};
use crate::types::sync::Mutex;

/// Queue capacity of a store or oracle for exchanges, cost queries and queries that have timed out.
/// A store also has capacity for the core's pending queries. Jobs beyond that get no response.
const MAX_EXTRA_JOBS: usize = 1024;

/// The minimum interval between two log lines about a store's failed merges.
const LOG_INTERVAL: Duration = Duration::from_secs(1);

/// An error of a store. It is logged and reported to the protocol.
pub type HandlerError = Box<dyn std::error::Error + Send + Sync>;

/// The application's store for the broadcasts of one handler
/// (`partisan_plumtree_broadcast_handler`).
///
/// The node calls one method at a time; only exchanges run concurrently with other calls. A call
/// fails if it panics or takes longer than
/// [`DriverConfig::answer_deadline`](crate::settings::DriverConfig::answer_deadline). The node keeps using
/// the store after a failure.
///
/// A slow store applies backpressure, and a merge that fails or times out is retried. Messages that
/// still do not reach the store are reported as
/// [`BroadcastsMissed`](partisan_proto::Notification::BroadcastsMissed). A store does not receive
/// its own node's broadcasts, except cached ones from before a restart.
///
/// [`BroadcastStore`](crate::messaging::BroadcastStore) is the typed form of this trait.
pub trait BroadcastHandler: Send + 'static {
    /// Whether this message is valid for this handler. An invalid message is not forwarded to other
    /// nodes. Called before [`BroadcastHandler::merge`].
    fn is_valid(&mut self, _message: &BroadcastMessage) -> bool {
        true
    }

    /// Adds a message to the store (`merge/2`). Returns whether it was new.
    ///
    /// # Errors
    /// Any error of the store. The node retries with a backoff, for about
    /// [`CacheConfig::age`](partisan_proto::config::CacheConfig::age). It also retries after a
    /// timeout, so merging must be idempotent.
    fn merge(
        &mut self,
        message: Arc<BroadcastMessage>,
    ) -> impl Future<Output = Result<bool, HandlerError>> + Send;

    /// Whether a message that a neighbor announces is stale, so that this node need not fetch it
    /// (`is_stale/1`).
    fn is_stale(&mut self, id: MessageId, key: Bytes) -> impl Future<Output = bool> + Send;

    /// Returns the content of a message that a neighbor is missing (`graft/1`).
    fn fetch(&mut self, id: MessageId, key: Bytes) -> impl Future<Output = Fetched> + Send;

    /// Runs anti-entropy with a neighbor: compares the two stores and brings both up to date, using
    /// the application's own messages (`exchange/1`).
    ///
    /// The returned future runs in its own task until it completes or the exchange is canceled. It
    /// cannot borrow the store, so it must own what it needs. By default nothing is exchanged.
    fn exchange(
        &mut self,
        _exchange: Exchange,
    ) -> impl Future<Output = ExchangeResult> + Send + 'static {
        std::future::ready(ExchangeResult::Ignored)
    }
}

/// An anti-entropy exchange that the node asks a store to run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Exchange {
    /// The identifier of the exchange.
    pub id: ExchangeId,
    /// The node to exchange with.
    pub peer: Instance,
}

/// Estimates the cost of links, for overlays that prefer cheap ones (X-BOT).
pub trait CostOracle: Send + 'static {
    /// The cost of a link to this node. The application chooses the unit; lower is better. `None`
    /// when the cost is unknown.
    fn cost(&mut self, spec: Arc<NodeSpec>) -> impl Future<Output = Option<u32>> + Send;
}

/// Keeps a store or an oracle registered until it is dropped.
#[derive(Debug)]
#[must_use = "dropping this unregisters the store or oracle"]
pub struct Registration {
    query_handlers: Arc<QueryHandlers>,
    /// `None` for the oracle.
    handler: Option<HandlerId>,
    _task: CallbackTask,
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.query_handlers.remove(self.handler);
    }
}

/// A job for the task of a store or an oracle.
#[derive(Debug)]
enum Job {
    Ask(QuestionId, Question),
    /// The core considers this exchange finished. Its task is aborted if it is still running.
    ExchangeEnded(ExchangeId),
}

/// The registered stores and the registered oracle.
#[derive(Debug)]
pub(crate) struct QueryHandlers {
    runtime: NodeRuntime,
    /// The node's span. The application registers from outside it.
    span: AssertUnwindSafe<Contained<Span>>,
    deadline: Duration,
    /// The core's limit on pending queries to stores.
    max_questions: usize,
    stores: Mutex<OrderedMap<HandlerId, mpsc::Sender<Job>>>,
    oracle: Mutex<Option<mpsc::Sender<Job>>>,
}

impl QueryHandlers {
    pub(crate) fn new(deadline: Duration, config: &BroadcastConfig) -> Self {
        let max_questions = config.max_questions;
        let runtime = NodeRuntime::current();
        Self {
            runtime,
            span: AssertUnwindSafe(Contained::new("a span", Span::current())),
            deadline,
            max_questions,
            stores: Mutex::default(),
            oracle: Mutex::default(),
        }
    }

    /// Registers a store. Returns `None` if the handler already has one.
    pub(crate) fn add_store(
        self: &Arc<Self>,
        handler: HandlerId,
        name: &str,
        store: impl BroadcastHandler,
        events: mpsc::Sender<LoopEvent>,
    ) -> Option<Registration> {
        let mut stores = self.stores.lock();
        if stores.contains_key(&handler) {
            return None;
        }
        let (sender, jobs) = mpsc::channel(self.max_questions + MAX_EXTRA_JOBS);
        stores.insert(handler, sender);
        let responder = self.responder(name, events);
        let task = self.spawn(serve_store(store, jobs, responder));
        Some(Registration { query_handlers: Arc::clone(self), handler: Some(handler), _task: task })
    }

    /// Registers the oracle. Returns `None` if one is already registered.
    pub(crate) fn add_oracle(
        self: &Arc<Self>,
        oracle: impl CostOracle,
        events: mpsc::Sender<LoopEvent>,
    ) -> Option<Registration> {
        let mut slot = self.oracle.lock();
        if slot.is_some() {
            return None;
        }

        let (sender, jobs) = mpsc::channel(MAX_EXTRA_JOBS);
        *slot = Some(sender);
        let responder = self.responder("the cost oracle", events);
        let task = self.spawn(serve_oracle(oracle, jobs, responder));
        Some(Registration { query_handlers: Arc::clone(self), handler: None, _task: task })
    }

    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) -> CallbackTask {
        self.runtime.spawn_callback(Box::pin(in_span(Span::clone(&self.span), Box::pin(task))))
    }

    fn responder(&self, name: &str, events: mpsc::Sender<LoopEvent>) -> Responder {
        Responder { name: name.into(), deadline: self.deadline, events, logged_at: None }
    }

    fn remove(&self, handler: Option<HandlerId>) {
        match handler {
            Some(handler) => drop(self.stores.lock().remove(&handler)),
            None => *self.oracle.lock() = None,
        }
    }

    /// Queues a query for the responsible store or oracle. If none is registered, returns the
    /// default response immediately.
    pub(crate) fn ask(&self, id: QuestionId, question: Question) -> Option<Event> {
        let answerer = match handler_of(&question) {
            Some(handler) => self.stores.lock().get(&handler).cloned(),
            None => self.oracle.lock().clone(),
        };
        let Some(answerer) = answerer else {
            return default_response(&question).map(|response| Event::Answered { id, response });
        };
        if answerer.try_send(Job::Ask(id, question)).is_err() {
            tracing::warn!("a store or oracle is overloaded; a query was dropped");
        }
        None
    }

    pub(crate) fn on_exchange_ended(&self, handler: HandlerId, exchange: ExchangeId) {
        if let Some(store) = self.stores.lock().get(&handler) {
            // This fails if the store's queue is full, which is harmless because the core no longer
            // waits for the exchange.
            let _ = store.try_send(Job::ExchangeEnded(exchange));
        }
    }
}

/// The handler whose store a query is for. `None` for queries to the oracle.
fn handler_of(question: &Question) -> Option<HandlerId> {
    match question {
        Question::Merge(message) => Some(message.handler),
        Question::IsStale { handler, .. }
        | Question::Fetch { handler, .. }
        | Question::Exchange { handler, .. } => Some(*handler),
        _ => None,
    }
}

/// The response when no store or oracle is registered.
fn default_response(question: &Question) -> Option<Response> {
    Some(match question {
        Question::Cost { .. } => Response::Cost(None),
        Question::Merge(_) => Response::Merge(Merged::Failed),
        Question::IsStale { .. } => Response::IsStale(false),
        Question::Fetch { .. } => Response::Fetch(Fetched::Missing),
        Question::Exchange { .. } => Response::ExchangeEnded(ExchangeResult::Ignored),
        _ => return None,
    })
}

/// What the task of a store or oracle needs to send responses and to log failures.
#[derive(Clone, Debug)]
struct Responder {
    name: Arc<str>,
    deadline: Duration,
    events: mpsc::Sender<LoopEvent>,
    /// When a failed merge was last logged.
    logged_at: Option<Instant>,
}

/// Why a call to a store or oracle produced no response.
#[derive(Debug)]
enum CallFailure {
    Panicked,
    TimedOut,
    RuntimeEnded,
}

impl fmt::Display for CallFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Panicked => "it panicked",
            Self::TimedOut => "it did not answer in time",
            Self::RuntimeEnded => "its runtime ended during the call",
        })
    }
}

impl Responder {
    /// Whether to log a failed merge. Retries would otherwise log each message dozens of times.
    fn take_log_turn(&mut self) -> bool {
        let is_due = self.logged_at.is_none_or(|at| at.elapsed() >= LOG_INTERVAL);
        if is_due {
            self.logged_at = Some(Instant::now());
        }
        is_due
    }

    async fn respond(&self, id: QuestionId, response: Response) {
        // This fails only if the event loop has exited, and then nobody needs the response.
        let _ = self.events.send(LoopEvent::Answered { id, response }).await;
    }

    /// Runs a call with a timeout, and catches its panic. Logs a failure and returns `None`.
    async fn run_guarded<T>(&self, what: &'static str, ask: impl Future<Output = T>) -> Option<T> {
        // The block drops a call that has timed out, so a panic of that drop is caught too.
        let call = catch(async { tokio::time::timeout(self.deadline, ask).await });
        let outcome = match unless_moved(call).await {
            Some(Ok(Ok(value))) => return Some(value),
            Some(Ok(Err(_))) => CallFailure::TimedOut,
            Some(Err(_)) => CallFailure::Panicked,
            None => CallFailure::RuntimeEnded,
        };
        caught(|| tracing::error!(handler = %self.name, what, "no answer: {outcome}"));
        None
    }
}

async fn serve_oracle(
    mut oracle: impl CostOracle,
    mut jobs: mpsc::Receiver<Job>,
    responder: Responder,
) {
    while let Some(job) = jobs.recv().await {
        if let Job::Ask(id, Question::Cost { spec, .. }) = job {
            let cost = responder.run_guarded("cost", async { oracle.cost(spec).await }).await;
            responder.respond(id, Response::Cost(cost.flatten())).await;
        }
    }
}

async fn serve_store(
    mut store: impl BroadcastHandler,
    mut jobs: mpsc::Receiver<Job>,
    mut responder: Responder,
) {
    let mut exchanges = JoinSet::new();
    let mut running: OrderedMap<ExchangeId, AbortHandle> = OrderedMap::new();

    loop {
        let job = tokio::select! {
            biased;
            Some(ended) = exchanges.join_next(), if !exchanges.is_empty() => {
                if let Ok(exchange) = ended {
                    running.remove(&exchange);
                }
                continue;
            }
            job = jobs.recv() => job,
        };

        match job {
            None => return,
            Some(Job::ExchangeEnded(exchange)) => {
                if let Some(task) = running.remove(&exchange) {
                    task.abort();
                }
            }
            Some(Job::Ask(id, Question::Exchange { exchange, peer, .. })) => {
                let request = Exchange { id: exchange, peer };
                #[expect(clippy::async_yields_async, reason = "another task awaits the future")]
                let started = catch(async { store.exchange(request) }).await;
                let Ok(work) = started else {
                    let failed = Response::ExchangeEnded(ExchangeResult::Failed);
                    responder.respond(id, failed).await;
                    continue;
                };

                // An exchange runs in its own task, so that the store still answers queries.
                let responder = responder.clone();
                let task = exchanges.spawn(in_current_span(async move {
                    let result = catch(work).await.unwrap_or(ExchangeResult::Failed);
                    responder.respond(id, Response::ExchangeEnded(result)).await;
                    exchange
                }));
                running.insert(exchange, task);
            }
            Some(Job::Ask(id, question)) => {
                if let Some(response) = query_store(&mut store, question, &mut responder).await {
                    responder.respond(id, response).await;
                }
            }
        }
    }
}

/// Calls the store's method for one query, and returns the response.
async fn query_store(
    store: &mut impl BroadcastHandler,
    question: Question,
    responder: &mut Responder,
) -> Option<Response> {
    Some(match question {
        Question::Merge(message) => {
            let merge = async {
                if store.is_valid(&message) { Some(store.merge(message).await) } else { None }
            };
            // The outer `None` is a panic or a timeout, and the inner one an invalid message.
            Response::Merge(match responder.run_guarded("merge", merge).await {
                Some(Some(Ok(true))) => Merged::New,
                Some(Some(Ok(false))) => Merged::Stale,
                Some(Some(Err(error))) => {
                    // The error is the application's, and so are its `Display` and its `Drop`.
                    caught(move || {
                        if responder.take_log_turn() {
                            tracing::error!(handler = %responder.name, %error, "merge failed");
                        }
                    });
                    Merged::Failed
                }
                Some(None) => Merged::Invalid,
                None => Merged::Failed,
            })
        }
        Question::IsStale { id, key, .. } => {
            let stale = async { store.is_stale(id, key).await };
            Response::IsStale(responder.run_guarded("is_stale", stale).await.unwrap_or(false))
        }
        Question::Fetch { id, key, .. } => {
            let fetch = async { store.fetch(id, key).await };
            let fetched = responder.run_guarded("fetch", fetch).await;
            Response::Fetch(fetched.unwrap_or(Fetched::Missing))
        }
        _ => return None,
    })
}

#[cfg(test)]
mod tests;
