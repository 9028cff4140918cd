//! Broadcast stores and cost oracles of the application. Each is called in a task of its own, so
//! one that panics or blocks does no harm to others. The protocol has its own deadlines for the
//! answers.

use std::fmt;
use std::future::Future;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use partisan_proto::config::BroadcastConfig;
use partisan_proto::types::ordered::OrderedMap;
use partisan_proto::wire::BroadcastMessage;
use partisan_proto::{
    Event, ExchangeId, ExchangeResult, Fetched, HandlerId, Instance, Merged, MessageId, NodeSpec,
    Question, QuestionId, Response,
};
use tokio::sync::mpsc;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::Instant;

use crate::driver::event_loop::LoopEvent;
use crate::types::sync::Mutex;

/// How many jobs may wait for one store or oracle, besides the open questions of broadcasts: exchanges,
/// costs, and questions that have timed out. Further ones are not answered.
const MAX_WAITING: usize = 1024;

/// The least time between two log lines about the failed merges of a store.
const LOG_INTERVAL: Duration = Duration::from_secs(1);

/// An error of a store. It is logged and reported to the protocol.
pub type HandlerError = Box<dyn std::error::Error + Send + Sync>;

/// A store of the application for the messages of one handler
/// (`partisan_plumtree_broadcast_handler`).
///
/// The node asks one question at a time. Only exchanges run beside other questions. An answer that
/// takes longer than [`DriverConfig::answer_deadline`](crate::DriverConfig::answer_deadline) counts
/// as a failure, and so does a panic. The store is asked again all the same.
///
/// A slow store gets backpressure, and a late or failing one gets retries. Messages that it still does not
/// get are reported as [`BroadcastsMissed`](partisan_proto::Notification::BroadcastsMissed). A store does not
/// get the broadcasts of its own node, except cached ones from before a restart.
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
    /// [`CacheConfig::age`](partisan_proto::config::CacheConfig::age). It also retries after a timeout, so
    /// merging a message twice must do no harm.
    fn merge(
        &mut self,
        message: Arc<BroadcastMessage>,
    ) -> impl Future<Output = Result<bool, HandlerError>> + Send;

    /// Whether this node does not need this message, which a neighbor offers (`is_stale/1`).
    fn is_stale(&mut self, id: MessageId, key: Bytes) -> impl Future<Output = bool> + Send;

    /// The content of this message, which a neighbor is missing (`graft/1`).
    fn fetch(&mut self, id: MessageId, key: Bytes) -> impl Future<Output = Fetched> + Send;

    /// Compares the store with that of a neighbor and brings both up to date, by messages of the
    /// application (`exchange/1`).
    ///
    /// The returned future runs in a task of its own until it ends or the exchange is canceled. It
    /// cannot borrow the store, so it must own what it needs. By default nothing is exchanged.
    fn exchange(
        &mut self,
        _exchange: Exchange,
    ) -> impl Future<Output = ExchangeResult> + Send + 'static {
        std::future::ready(ExchangeResult::Ignored)
    }
}

/// An exchange to make.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Exchange {
    /// The identifier of the exchange.
    pub id: ExchangeId,
    /// The node to exchange with.
    pub peer: Instance,
}

/// Tells the cost of links, for overlays that prefer cheap ones (X-BOT).
pub trait CostOracle: Send + 'static {
    /// The cost of a link to this node. The application chooses the unit; lower is better. `None`
    /// when the cost is unknown.
    fn cost(&mut self, spec: Arc<NodeSpec>) -> impl Future<Output = Option<u32>> + Send;
}

/// Keeps a store or an oracle registered until it is dropped.
#[derive(Debug)]
#[must_use = "it is removed when this is dropped"]
pub struct Registration {
    answerers: Arc<Answerers>,
    /// `None` for the oracle.
    handler: Option<HandlerId>,
    task: AbortHandle,
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.task.abort();
        self.answerers.remove(self.handler);
    }
}

/// A job for the task of a store or an oracle.
#[derive(Debug)]
enum Job {
    Ask(QuestionId, Question),
    /// The protocol has ended an exchange. Its task is aborted if it still runs.
    Over(ExchangeId),
}

/// The registered stores and the registered oracle.
#[derive(Debug)]
pub(crate) struct Answerers {
    deadline: Duration,
    /// The limit of the core on open questions to stores.
    max_questions: usize,
    stores: Mutex<OrderedMap<HandlerId, mpsc::Sender<Job>>>,
    oracle: Mutex<Option<mpsc::Sender<Job>>>,
}

impl Answerers {
    pub(crate) fn new(deadline: Duration, config: &BroadcastConfig) -> Self {
        let max_questions = config.max_questions;
        Self { deadline, max_questions, stores: Mutex::default(), oracle: Mutex::default() }
    }

    /// Registers a store. `None` while the handler has another one.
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
        let (sender, jobs) = mpsc::channel(self.max_questions + MAX_WAITING);
        stores.insert(handler, sender);
        let answering =
            Answering { name: name.into(), deadline: self.deadline, events, logged_at: None };
        let task = tokio::spawn(serve_store(store, jobs, answering)).abort_handle();
        Some(Registration { answerers: Arc::clone(self), handler: Some(handler), task })
    }

    /// Registers the oracle. `None` while there is another one.
    pub(crate) fn add_oracle(
        self: &Arc<Self>,
        oracle: impl CostOracle,
        events: mpsc::Sender<LoopEvent>,
    ) -> Option<Registration> {
        let mut place = self.oracle.lock();
        if place.is_some() {
            return None;
        }
        let (sender, jobs) = mpsc::channel(MAX_WAITING);
        *place = Some(sender);
        let name = "the cost oracle".into();
        let answering = Answering { name, deadline: self.deadline, events, logged_at: None };
        let task = tokio::spawn(serve_oracle(oracle, jobs, answering)).abort_handle();
        Some(Registration { answerers: Arc::clone(self), handler: None, task })
    }

    fn remove(&self, handler: Option<HandlerId>) {
        match handler {
            Some(handler) => drop(self.stores.lock().remove(&handler)),
            None => *self.oracle.lock() = None,
        }
    }

    /// Passes a question to the store or oracle that answers it. When none is registered, returns
    /// the default answer at once.
    pub(crate) fn ask(&self, id: QuestionId, question: Question) -> Option<Event> {
        let answerer = match handler_of(&question) {
            Some(handler) => self.stores.lock().get(&handler).cloned(),
            None => self.oracle.lock().clone(),
        };
        let Some(answerer) = answerer else {
            return default_response(&question).map(|response| Event::Answered { id, response });
        };
        if answerer.try_send(Job::Ask(id, question)).is_err() {
            tracing::warn!("a store or oracle has too many questions; one stays unanswered");
        }
        None
    }

    pub(crate) fn exchange_over(&self, handler: HandlerId, exchange: ExchangeId) {
        if let Some(store) = self.stores.lock().get(&handler) {
            // This fails for a store with too many waiting jobs. The protocol does not wait for the
            // exchange any more.
            let _ = store.try_send(Job::Over(exchange));
        }
    }
}

/// The handler whose store answers a question. `None` for questions to the oracle.
fn handler_of(question: &Question) -> Option<HandlerId> {
    match question {
        Question::Merge(message) => Some(message.handler),
        Question::IsStale { handler, .. }
        | Question::Fetch { handler, .. }
        | Question::Exchange { handler, .. } => Some(*handler),
        _ => None,
    }
}

/// The answer when no store or oracle is registered.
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

/// What the task of a store or an oracle needs to answer.
#[derive(Clone, Debug)]
struct Answering {
    name: Arc<str>,
    deadline: Duration,
    events: mpsc::Sender<LoopEvent>,
    /// When a failed merge was last logged.
    logged_at: Option<Instant>,
}

/// Why there is no answer.
#[derive(Debug)]
enum Unanswered {
    Panicked,
    TooLate,
}

impl fmt::Display for Unanswered {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Panicked => "it panicked",
            Self::TooLate => "it did not answer in time",
        })
    }
}

impl Answering {
    /// Whether to log a failed merge. Retries would otherwise log each message dozens of times.
    fn is_log_due(&mut self) -> bool {
        let is_due = self.logged_at.is_none_or(|at| at.elapsed() >= LOG_INTERVAL);
        if is_due {
            self.logged_at = Some(Instant::now());
        }
        is_due
    }

    async fn answer(&self, id: QuestionId, response: Response) {
        // This fails when the event loop has ended; then no task needs the result.
        let _ = self.events.send(LoopEvent::Answered { id, response }).await;
    }

    /// Runs a call that may panic or take too long. Logs a failure and returns `None`.
    async fn guarded<T>(&self, what: &'static str, ask: impl Future<Output = T>) -> Option<T> {
        let outcome = match tokio::time::timeout(self.deadline, catch_panic(ask)).await {
            Ok(Some(value)) => return Some(value),
            Ok(None) => Unanswered::Panicked,
            Err(_) => Unanswered::TooLate,
        };
        tracing::error!(handler = %self.name, what, "no answer: {outcome}");
        None
    }
}

/// Runs a future. `None` when it panics.
async fn catch_panic<T>(future: impl Future<Output = T>) -> Option<T> {
    let mut future = pin!(future);
    std::future::poll_fn(move |cx| {
        match catch_unwind(AssertUnwindSafe(|| future.as_mut().poll(cx))) {
            Ok(Poll::Ready(value)) => Poll::Ready(Some(value)),
            Ok(Poll::Pending) => Poll::Pending,
            Err(_) => Poll::Ready(None),
        }
    })
    .await
}

async fn serve_oracle(
    mut oracle: impl CostOracle,
    mut jobs: mpsc::Receiver<Job>,
    answering: Answering,
) {
    while let Some(job) = jobs.recv().await {
        if let Job::Ask(id, Question::Cost { spec, .. }) = job {
            let cost = answering.guarded("cost", async { oracle.cost(spec).await }).await;
            answering.answer(id, Response::Cost(cost.flatten())).await;
        }
    }
}

async fn serve_store(
    mut store: impl BroadcastHandler,
    mut jobs: mpsc::Receiver<Job>,
    mut answering: Answering,
) {
    let mut exchanges = JoinSet::new();
    let mut under_way: OrderedMap<ExchangeId, AbortHandle> = OrderedMap::new();
    loop {
        let job = tokio::select! {
            biased;
            Some(ended) = exchanges.join_next(), if !exchanges.is_empty() => {
                if let Ok(exchange) = ended {
                    under_way.remove(&exchange);
                }
                continue;
            }
            job = jobs.recv() => job,
        };
        match job {
            None => return,
            Some(Job::Over(exchange)) => {
                if let Some(task) = under_way.remove(&exchange) {
                    task.abort();
                }
            }
            Some(Job::Ask(id, Question::Exchange { exchange, peer, .. })) => {
                let begun = Exchange { id: exchange, peer };
                #[expect(clippy::async_yields_async, reason = "the work is another task's")]
                let begun = catch_panic(async { store.exchange(begun) }).await;
                let Some(work) = begun else {
                    let failed = Response::ExchangeEnded(ExchangeResult::Failed);
                    answering.answer(id, failed).await;
                    continue;
                };
                let answering = answering.clone();
                let task = exchanges.spawn(async move {
                    let result = catch_panic(work).await.unwrap_or(ExchangeResult::Failed);
                    answering.answer(id, Response::ExchangeEnded(result)).await;
                    exchange
                });
                under_way.insert(exchange, task);
            }
            Some(Job::Ask(id, question)) => {
                if let Some(response) = consult(&mut store, question, &mut answering).await {
                    answering.answer(id, response).await;
                }
            }
        }
    }
}

/// Asks a store one question.
async fn consult(
    store: &mut impl BroadcastHandler,
    question: Question,
    answering: &mut Answering,
) -> Option<Response> {
    Some(match question {
        Question::Merge(message) => {
            let merge = async {
                if store.is_valid(&message) { Some(store.merge(message).await) } else { None }
            };
            Response::Merge(match answering.guarded("merge", merge).await {
                Some(Some(Ok(true))) => Merged::New,
                Some(Some(Ok(false))) => Merged::Stale,
                Some(Some(Err(error))) => {
                    if answering.is_log_due() {
                        tracing::error!(handler = %answering.name, %error, "merge failed");
                    }
                    Merged::Failed
                }
                Some(None) => Merged::Invalid,
                None => Merged::Failed,
            })
        }
        Question::IsStale { id, key, .. } => {
            let stale = async { store.is_stale(id, key).await };
            Response::IsStale(answering.guarded("is_stale", stale).await.unwrap_or(false))
        }
        Question::Fetch { id, key, .. } => {
            let fetch = async { store.fetch(id, key).await };
            let fetched = answering.guarded("fetch", fetch).await;
            Response::Fetch(fetched.unwrap_or(Fetched::Missing))
        }
        _ => return None,
    })
}

#[cfg(test)]
mod tests;
