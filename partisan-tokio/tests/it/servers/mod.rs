//! Servers: starting, calls and casts, stopping, and system requests.

mod async_handlers;
mod behaviours;
mod kills;
mod suspension;
mod try_cast;

use std::time::Duration;

use crate::support::{
    DEADLINE, exit_reason, failed, me, named, pair, simulated_pair, soon, start, start_simulated,
};
use partisan_proto::Signal;
use partisan_proto::processes::ActorContext;
use partisan_proto::processes::behaviour::{
    CallResult, Caller, GenServer, Info, Init, Next, Protocol, ServerProcess, ServerRef, Status,
    TraceEvent,
};
use partisan_proto::types::Serial;
use partisan_tokio::behaviour::{ServerHandle, ServerStartError, StartOptions, StopError};
use partisan_tokio::calls::{Failure, RequestError};
use partisan_tokio::process::Input;
use partisan_tokio::{CallError, ExitReason, Node, ProcessId};
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;

/// A server that stores one sum. The tests choose how it starts and exits.
#[derive(Debug, Default)]
struct Bank {
    sum: u64,
    begin: Begin,
    owed: Vec<Caller<u64>>,
    ended: Option<mpsc::UnboundedSender<ExitReason>>,
}

#[derive(Clone, Debug, Default)]
enum Begin {
    #[default]
    Well,
    Ignore,
    Stop,
    Panic,
}

#[derive(Debug, Serialize, Deserialize)]
enum Ask {
    Sum,
    /// Answered by the next [`Tell::Pay`].
    SumLater,
    HandOn(ProcessId),
    Stop(ExitReason),
    Panic,
}

#[derive(Debug, Serialize, Deserialize)]
enum Tell {
    Add(u64),
    Pay,
}

impl Protocol for Bank {
    type Call = Ask;
    type Reply = u64;
    type Cast = Tell;
}

impl GenServer for Bank {
    type Continue = ();

    fn init(&mut self, _: &mut ActorContext<'_>) -> Init<Self> {
        match self.begin {
            Begin::Well => Init::Run(Next::Wait),
            Begin::Ignore => Init::Ignore,
            Begin::Stop => Init::stop(exit_reason("no money")),
            Begin::Panic => panic!("robbed"),
        }
    }

    fn handle_call(
        &mut self,
        ask: Ask,
        from: Caller<u64>,
        cx: &mut ActorContext<'_>,
    ) -> CallResult<Self> {
        match ask {
            Ask::Sum => CallResult::reply(self.sum),
            Ask::SumLater => {
                self.owed.push(from);
                CallResult::later()
            }
            Ask::HandOn(other) => {
                cx.send(&other.into(), postcard::to_allocvec(&from).unwrap().into());
                CallResult::later()
            }
            Ask::Stop(reason) => CallResult::NoReply(Next::Stop(reason)),
            Ask::Panic => panic!("robbed"),
        }
    }

    fn handle_cast(&mut self, tell: Tell, cx: &mut ActorContext<'_>) -> Next<Self> {
        match tell {
            Tell::Add(more) => self.sum += more,
            Tell::Pay => self.owed.drain(..).for_each(|caller| caller.reply(cx, &self.sum)),
        }
        Next::Wait
    }

    fn handle_info(&mut self, info: Info, _: &mut ActorContext<'_>) -> Next<Self> {
        if let Info::Message { payload, .. } = info {
            self.sum += payload.len() as u64;
        }
        Next::Wait
    }

    fn terminate(&mut self, reason: &ExitReason, _: &mut ActorContext<'_>) {
        if let Some(ended) = &self.ended {
            let _ = ended.send(reason.clone());
        }
    }

    fn state(&self) -> Option<bytes::Bytes> {
        postcard::to_allocvec(&self.sum).ok().map(Into::into)
    }

    fn replace_state(&mut self, state: &[u8]) -> bool {
        postcard::from_bytes(state).map(|sum| self.sum = sum).is_ok()
    }
}

async fn bank(node: &Node) -> ServerHandle<Bank> {
    node.start_server(Bank::default()).await.unwrap()
}

async fn named_bank(node: &Node) -> Result<ServerHandle<Bank>, ServerStartError> {
    let options = StartOptions::default().name(named("bank"));
    node.start_server_with(options, ServerProcess::new(Bank::default())).await
}

#[tokio::test]
async fn calls_and_casts_reach_a_server_by_identifier_and_by_name_from_either_node() {
    let (a, b) = pair().await;
    let here = named_bank(&a).await.unwrap();
    here.cast(&Tell::Add(1)).await;
    assert_eq!(here.call(&Ask::Sum).await, Ok(1));

    let by_identifier = b.server::<Bank>(here.reference().clone());
    by_identifier.cast(&Tell::Add(2)).await;
    assert_eq!(by_identifier.call(&Ask::Sum).await, Ok(3));

    let by_name = b.server::<Bank>((a.id(), named("bank")));
    by_name.cast(&Tell::Add(3)).await;
    assert_eq!(by_name.call(&Ask::Sum).await, Ok(6));

    let nobody = b.server::<Bank>((a.id(), named("nobody")));
    assert_eq!(nobody.call(&Ask::Sum).await, Err(failed(Failure::NoProcess)));
    // A cast never fails, even without a server.
    nobody.cast(&Tell::Add(1)).await;
}

#[tokio::test(start_paused = true)]
async fn starting_a_server_returns_its_handle_or_the_reason_of_the_failure() {
    let node = start_simulated("a@127.0.0.1").await;
    for (begin, error) in [
        (Begin::Ignore, ServerStartError::Ignored),
        (Begin::Stop, ServerStartError::Init(exit_reason("no money"))),
        (Begin::Panic, ServerStartError::Init(ExitReason::panicked("robbed"))),
    ] {
        let bank = ServerProcess::new(Bank { begin, ..Bank::default() });
        let options = StartOptions::default().name(named("bank"));
        assert_eq!(node.start_server_with(options, bank).await.unwrap_err(), error);
    }

    // The name is free once a start has failed.
    let first = named_bank(&node).await.unwrap();
    let again = named_bank(&node).await.unwrap_err();
    assert_eq!(again, ServerStartError::AlreadyStarted(first.process().unwrap()));

    let options = StartOptions::default().timeout(Duration::ZERO).name(named("slow"));
    let slow = node.start_server_with(options, ServerProcess::new(Bank::default())).await;
    assert_eq!(slow.unwrap_err(), ServerStartError::Timeout);
    assert_eq!(node.whereis("slow"), None);
    assert_eq!(node.processes().len(), 1, "nothing else is left running");
}

#[tokio::test(start_paused = true)]
async fn stop_waits_for_the_exit_and_reports_its_outcome() {
    let (a, b) = simulated_pair().await;
    let there = b.server::<Bank>(bank(&a).await.reference().clone());
    assert_eq!(there.stop(ExitReason::Shutdown, DEADLINE).await, Ok(()));
    assert_eq!(there.stop(ExitReason::Shutdown, None).await, Err(StopError::NoProcess));

    let there = b.server::<Bank>(bank(&a).await.reference().clone());
    assert_eq!(there.stop(ExitReason::Normal, Duration::ZERO).await, Err(StopError::Timeout));
}

#[tokio::test]
async fn callers_get_the_exit_reason_of_the_server() {
    let (a, b) = pair().await;
    for (ask, reason) in [
        (Ask::Stop(ExitReason::Shutdown), ExitReason::Shutdown),
        (Ask::Panic, ExitReason::panicked("robbed")),
    ] {
        let here = bank(&a).await;
        let there = b.server::<Bank>(here.reference().clone());
        let waiting = there.send_request(&Ask::SumLater, DEADLINE).await.unwrap();
        // The first request has arrived when this one, sent after it on the same lane, is answered.
        there.call(&Ask::Sum).await.unwrap();

        let exited = failed(Failure::Exited(reason));
        assert_eq!(here.call(&ask).await, Err(exited.clone()));
        assert_eq!(soon(waiting.answer()).await, Err(exited));
    }
}

#[tokio::test(start_paused = true)]
async fn a_reply_can_be_deferred_sent_from_another_node_or_too_late() {
    let (a, b) = simulated_pair().await;
    let here = bank(&a).await;
    let later = here.send_request(&Ask::SumLater, DEADLINE).await.unwrap();
    here.call(&Ask::Sum).await.unwrap();
    here.cast(&Tell::Pay).await;
    assert_eq!(soon(later.answer()).await, Ok(0));

    // The server delegates the reply to the other node.
    let mut other = me(&b).await;
    let handed_on = here.send_request(&Ask::HandOn(other.id()), DEADLINE).await.unwrap();
    let caller = match soon(other.receive()).await {
        Some(Input::Message(message)) => message.decode::<Caller<u64>>().unwrap(),
        unexpected => panic!("{unexpected:?}"),
    };
    b.answer(caller, &7).await.unwrap();
    b.answer(caller, &8).await.unwrap();
    assert_eq!(soon(handed_on.answer()).await, Ok(7), "the first counts");

    // The reply is sent after its call has timed out.
    let there = b.server::<Bank>(here.reference().clone());
    let timed_out = there.call_with(&Ask::SumLater, Duration::from_millis(50)).await;
    assert_eq!(timed_out, Err(CallError::Timeout.into()));
    there.cast(&Tell::Pay).await;
    there.cast(&Tell::Add(5)).await;
    assert_eq!(there.call(&Ask::Sum).await, Ok(5), "the late answer is 0");
}

#[tokio::test]
async fn a_group_calls_all_servers_of_one_name() {
    let (a, b) = pair().await;
    named_bank(&a).await.unwrap();
    named_bank(&b).await.unwrap();
    let nowhere = partisan_proto::NodeId::from_u64(7);
    let all = a.servers::<Bank>([b.id(), nowhere, a.id()], named("bank"));

    all.cast(&Tell::Add(4)).await;
    let outcome = all.call(&Ask::Sum, DEADLINE).await;
    assert_eq!(outcome.replies, [(b.id(), 4), (a.id(), 4)]);
    assert_eq!(outcome.bad_nodes.len(), 1);
    assert_eq!(outcome.bad_nodes[0].0, nowhere);
}

#[tokio::test]
async fn a_server_runs_terminate_when_its_parent_exits_or_its_node_stops() {
    let node = start("a@127.0.0.1").await;
    let (tell, mut ended) = mpsc::unbounded_channel();
    let bank = || ServerProcess::new(Bank { ended: Some(tell.clone()), ..Bank::default() });
    let options = || StartOptions::default().trap_exit();

    let parent = me(&node).await;
    let id = parent.id();
    parent.start_link(options(), bank()).await.unwrap();
    node.exit(id, exit_reason("the parent's")).await.unwrap();
    assert_eq!(soon(ended.recv()).await, Some(exit_reason("the parent's")));

    node.start_server_with(options(), bank()).await.unwrap();
    node.shutdown().await;
    assert_eq!(ended.recv().await, Some(ExitReason::Shutdown));
}

#[tokio::test]
async fn a_parent_monitors_a_server_from_its_start() {
    let node = start("a@127.0.0.1").await;
    let mut parent = me(&node).await;
    let process = ServerProcess::new(Bank::default());
    let (bank, number) = parent.start_monitor(StartOptions::default(), process).await.unwrap();

    bank.stop(exit_reason("enough"), None).await.unwrap();
    match soon(parent.receive()).await {
        Some(Input::Signal(Signal::Down { number: told, reason, .. })) => {
            assert_eq!((told, reason), (number, exit_reason("enough")));
        }
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn system_requests_work_from_another_node() {
    let (a, b) = pair().await;
    let there = b.server::<Bank>(bank(&a).await.reference().clone());

    there.suspend().await.unwrap();
    there.cast(&Tell::Add(1)).await;
    assert!(there.status().await.unwrap().suspended);
    assert_eq!(there.state::<u64>().await, Ok(Some(0)));

    there.resume().await.unwrap();
    assert_eq!(there.call(&Ask::Sum).await, Ok(1));

    assert_eq!(there.replace_state(&41_u64).await, Ok(true));
    let mut tracer = me(&b).await;
    there.trace(Some(tracer.id())).await.unwrap();
    there.cast(&Tell::Add(1)).await;
    match soon(tracer.receive()).await {
        Some(Input::Message(message)) => {
            let event: TraceEvent = message.decode().unwrap();
            assert_eq!(event, TraceEvent::Cast("Add(1)".into()));
        }
        other => panic!("{other:?}"),
    }

    let Status { state, statistics, parent, .. } = there.status().await.unwrap();
    assert!(state.contains("sum: 42"), "{state}");
    assert_eq!((statistics.casts, statistics.calls), (2, 1));
    assert_eq!(parent.map(|parent| parent.serial), Some(Serial::NODE));
}

/// The protocol of another version of the bank.
#[derive(Debug)]
struct OtherBank;

impl Protocol for OtherBank {
    type Call = String;
    type Reply = String;
    type Cast = String;
}

#[tokio::test]
async fn a_wrong_type_is_a_typed_error_on_either_side() {
    let (a, b) = pair().await;
    let here = bank(&a).await;
    let other = b.server::<OtherBank>(here.process().unwrap());
    let refused = other.call(&"what?".to_owned()).await;
    assert_eq!(refused, Err(failed(Failure::NotUnderstood)));

    // A cast that the server cannot decode arrives as a message.
    other.cast(&"x".repeat(100)).await;
    let there = b.server::<Bank>(here.process().unwrap());
    assert!(there.call(&Ask::Sum).await.unwrap() > 100);

    // An empty string has the bytes of the first variant, `Ask::Sum`.
    assert_eq!(other.call(&String::new()).await, Err(failed(Failure::NotUnderstood)));

    let misreading =
        b.server::<partisan_tokio::behaviour::Messages<Ask, String>>(here.process().unwrap());
    let answer = misreading.call(&Ask::Sum).await;
    assert!(matches!(answer, Err(RequestError::Decode(_))), "{answer:?}");
}

#[tokio::test]
async fn a_server_can_have_its_own_channel() {
    let (a, b) = pair().await;
    let bulk = a.channel("bulk").unwrap();
    let options = StartOptions::default().channel(bulk);
    let here = a.start_server_with(options, ServerProcess::new(Bank::default())).await.unwrap();

    let bytes = postcard::to_allocvec(here.reference()).unwrap();
    let travelled: ServerRef<Bank> = postcard::from_bytes(&bytes).unwrap();
    let there = b.server::<Bank>(travelled);
    assert_eq!(there.reference().lane().channel, bulk);
    there.cast(&Tell::Add(1)).await;
    assert_eq!(there.call(&Ask::Sum).await, Ok(1));
}
