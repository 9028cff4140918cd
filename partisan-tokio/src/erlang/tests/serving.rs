//! Servers of a native node that an Erlang cluster calls.

use partisan_proto::types::read_whole;

use super::*;
use crate::behaviour::{ActorContext, CallResult, Caller, GenServer, Info, Next, Protocol};

/// Adds up the numbers that it is sent.
#[derive(Debug, Default)]
struct Adder(i64);

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum AdderCall {
    Plus(i64),
    Stop,
}

impl Protocol for Adder {
    type Call = AdderCall;
    type Reply = i64;
    type Cast = i64;
}

impl GenServer for Adder {
    type Continue = ();

    fn handle_call(
        &mut self,
        call: AdderCall,
        _: Caller<i64>,
        _: &mut ActorContext<'_>,
    ) -> CallResult<Self> {
        match call {
            AdderCall::Plus(more) => CallResult::reply(self.0 + more),
            AdderCall::Stop => CallResult::Reply(self.0, Next::stop()),
        }
    }

    fn handle_cast(&mut self, more: i64, _: &mut ActorContext<'_>) -> Next<Self> {
        self.0 += more;
        Next::Wait
    }

    fn handle_info(&mut self, info: Info, _: &mut ActorContext<'_>) -> Next<Self> {
        if let Info::Message { payload, .. } = info {
            let number = read_whole::<i64>(&payload);
            let term = || from_term(read_whole::<Term>(&payload).unwrap()).unwrap();
            self.0 += number.unwrap_or_else(|_| term());
        }
        Next::Wait
    }
}

#[tokio::test]
async fn a_server_of_a_native_node_serves_an_erlang_cluster() {
    let native = native("native@127.0.0.1").await;
    let adder = native.start_server(Adder::default()).await.unwrap();
    let (member, other) = (start("member").await, start("other").await);
    other.sync_join(member.address(), DEADLINE).await.unwrap();
    member.serve_with_infos::<i64, _>("adder", &adder).await.unwrap();
    member.serve("the same", &adder).await.unwrap();

    let server = RemoteRef::name(member.name().clone(), "adder");
    let ask = async |request: AdderCall| other.call::<i64>(&server, &request, DEADLINE).await;
    assert_eq!(ask(AdderCall::Plus(5)).await, Ok(5));
    // The cast and the two messages add up to 42.
    other.cast(&server, &20).await.unwrap();
    other.send(&server, &21).await.unwrap();
    let same = RemoteRef::name(member.name().clone(), "the same");
    other.send(&same, &1).await.unwrap();
    // Several tasks serve the Erlang node, so a call may overtake a message.
    let all_arrive = async { while ask(AdderCall::Plus(0)).await != Ok(42) {} };
    tokio::time::timeout(DEADLINE, all_arrive).await.unwrap();

    let error = other.call::<i64>(&server, "nonsense", DEADLINE).await.unwrap_err();
    let NodeError::Command(CommandError::Ended { reason, .. }) = &error else {
        panic!("{error:?}");
    };
    assert_eq!(reason.as_tuple().unwrap()[0], Term::atom("badarg"));
    assert_eq!(ask(AdderCall::Plus(0)).await, Ok(42), "the server goes on");

    let monitor = other.monitor(&server, DEADLINE).await.unwrap();
    assert_eq!(ask(AdderCall::Stop).await, Ok(42));
    assert_eq!(monitor.ended().await.unwrap(), Term::atom("normal"));
    let reason = Term::atom("noproc");
    let error = CommandError::Ended { server: server.clone(), reason };
    assert_eq!(ask(AdderCall::Plus(0)).await, Err(error.into()));
    native.shutdown().await;
}
