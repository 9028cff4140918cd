//! Tests with stores and oracles that respond, fail, panic or block.

use partisan_proto::{Incarnation, NodeId};

use super::*;

/// A store whose behavior for each message is selected by the message's payload.
struct ScriptedStore;

impl BroadcastHandler for ScriptedStore {
    fn is_valid(&mut self, message: &BroadcastMessage) -> bool {
        message.payload != "invalid"
    }

    async fn merge(&mut self, message: Arc<BroadcastMessage>) -> Result<bool, HandlerError> {
        match &message.payload[..] {
            b"panic" => panic!("on purpose"),
            b"fail" => Err("on purpose".into()),
            b"stall" => std::future::pending().await,
            b"old" => Ok(false),
            _ => Ok(true),
        }
    }

    async fn is_stale(&mut self, _: MessageId, key: Bytes) -> bool {
        key == "stale"
    }

    async fn fetch(&mut self, _: MessageId, key: Bytes) -> Fetched {
        if key == "here" { Fetched::Found(key) } else { Fetched::Missing }
    }

    #[expect(clippy::manual_async_fn, reason = "an `async fn` would borrow the store")]
    fn exchange(
        &mut self,
        exchange: Exchange,
    ) -> impl Future<Output = ExchangeResult> + Send + 'static {
        async move {
            match exchange.id {
                ExchangeId(1) => ExchangeResult::Done,
                ExchangeId(2) => panic!("on purpose"),
                _ => std::future::pending().await,
            }
        }
    }
}

fn handler() -> HandlerId {
    HandlerId::from_u64(1)
}

fn origin() -> Instance {
    Instance { node: NodeId::from_u64(7), incarnation: Incarnation(1) }
}

fn merge(text: &'static str) -> Question {
    Question::Merge(Arc::new(BroadcastMessage {
        id: MessageId { origin: origin(), sequence: 1 },
        hops: 1,
        own: false,
        stored: true,
        handler: handler(),
        key: Bytes::new(),
        payload: Bytes::from_static(text.as_bytes()),
    }))
}

fn exchange(number: u64) -> Question {
    Question::Exchange { exchange: ExchangeId(number), handler: handler(), peer: origin() }
}

struct Fixture {
    query_handlers: Arc<QueryHandlers>,
    events: mpsc::Sender<LoopEvent>,
    answers: mpsc::Receiver<LoopEvent>,
}

impl Fixture {
    fn new() -> Self {
        let (events, answers) = mpsc::channel(16);
        Self {
            query_handlers: Arc::new(QueryHandlers::new(
                Duration::from_secs(5),
                &BroadcastConfig::default(),
            )),
            events,
            answers,
        }
    }

    fn register_store(&self) -> Option<Registration> {
        self.query_handlers.add_store(handler(), "scripted", ScriptedStore, self.events.clone())
    }

    async fn ask(&mut self, question: Question) -> Response {
        if let Some(Event::Answered { response, .. }) =
            self.query_handlers.ask(QuestionId(9), question)
        {
            return response;
        }
        match self.answers.recv().await {
            Some(LoopEvent::Answered { id: QuestionId(9), response }) => response,
            other => panic!("{other:?}"),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_store_stays_in_use_after_a_panic_error_or_timeout() {
    let mut fixture = Fixture::new();
    let registration = fixture.register_store().unwrap();

    // The payload tells the scripted store how to behave.
    let expected = [
        ("new", Merged::New),
        ("panic", Merged::Failed),
        ("old", Merged::Stale),
        ("fail", Merged::Failed),
        ("stall", Merged::Failed),
        ("invalid", Merged::Invalid),
        ("new", Merged::New),
    ];

    for (text, merged) in expected {
        assert_eq!(fixture.ask(merge(text)).await, Response::Merge(merged), "{text}");
    }
    drop(registration);
}

#[tokio::test]
async fn each_query_calls_the_matching_store_method() {
    let mut fixture = Fixture::new();
    let _registration = fixture.register_store().unwrap();
    let id = MessageId { origin: origin(), sequence: 1 };

    let stale = |key: &'static str| Question::IsStale { handler: handler(), id, key: key.into() };
    assert_eq!(fixture.ask(stale("stale")).await, Response::IsStale(true));
    assert_eq!(fixture.ask(stale("")).await, Response::IsStale(false));

    let fetch = |key: &'static str| Question::Fetch { handler: handler(), id, key: key.into() };
    assert_eq!(fixture.ask(fetch("here")).await, Response::Fetch(Fetched::Found("here".into())));
    assert_eq!(fixture.ask(fetch("")).await, Response::Fetch(Fetched::Missing));

    let done = Response::ExchangeEnded(ExchangeResult::Done);
    assert_eq!(fixture.ask(exchange(1)).await, done);
}

#[tokio::test]
async fn exchanges_run_concurrently_with_other_queries_until_canceled() {
    let mut fixture = Fixture::new();
    let _registration = fixture.register_store().unwrap();
    let tasks = || tokio::runtime::Handle::current().metrics().num_alive_tasks();
    let idle_tasks = tasks();

    // In the scripted store, exchange 3 never ends and exchange 2 panics.
    assert!(fixture.query_handlers.ask(QuestionId(8), exchange(3)).is_none());
    assert_eq!(fixture.ask(merge("new")).await, Response::Merge(Merged::New));
    assert_eq!(tasks(), idle_tasks + 1);

    fixture.query_handlers.on_exchange_ended(handler(), ExchangeId(3));
    let failed = Response::ExchangeEnded(ExchangeResult::Failed);
    assert_eq!(fixture.ask(exchange(2)).await, failed, "a panic is a failure");
    assert_eq!(tasks(), idle_tasks, "exchange 3 is canceled");
}

#[tokio::test]
async fn queries_get_default_responses_without_a_registered_store() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.ask(merge("new")).await, Response::Merge(Merged::Failed));
    let ignored = Response::ExchangeEnded(ExchangeResult::Ignored);
    assert_eq!(fixture.ask(exchange(1)).await, ignored);

    let registration = fixture.register_store().unwrap();
    assert!(fixture.register_store().is_none(), "one at a time");
    drop(registration);
    assert!(fixture.register_store().is_some());
}

struct Oracle;

impl CostOracle for Oracle {
    async fn cost(&mut self, spec: Arc<NodeSpec>) -> Option<u32> {
        match spec.name().as_str() {
            "unknown@h" => None,
            "panic@h" => panic!("on purpose"),
            name => Some(name.len() as u32),
        }
    }
}

#[tokio::test]
async fn an_oracle_reports_costs_and_stays_in_use_after_a_panic() {
    let mut fixture = Fixture::new();
    let cost = |name: &str| {
        let name = partisan_proto::NodeName::new(name).unwrap();
        let channels = partisan_proto::Channels::default();
        let spec = NodeSpec::new(name, vec![], &channels, vec![]).unwrap();
        Question::Cost { node: spec.id(), spec: Arc::new(spec) }
    };

    assert_eq!(fixture.ask(cost("a@h")).await, Response::Cost(None), "no oracle yet");

    // The oracle's cost is the length of the name.
    let _registration = fixture.query_handlers.add_oracle(Oracle, fixture.events.clone()).unwrap();
    assert_eq!(fixture.ask(cost("a@h")).await, Response::Cost(Some(3)));
    assert_eq!(fixture.ask(cost("panic@h")).await, Response::Cost(None));
    assert_eq!(fixture.ask(cost("unknown@h")).await, Response::Cost(None));
    assert_eq!(fixture.ask(cost("ab@h")).await, Response::Cost(Some(4)));
}
