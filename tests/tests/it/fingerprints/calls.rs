//! Each way to call carries the fingerprints of its request and its reply.

use std::error::Error;
use std::marker::PhantomData;

use partisan_proto::endpoint::Network;
use partisan_proto::messaging::interposition::{Kind, Passing, Side, Verdict};
use partisan_proto::processes::ActorContext;
use partisan_proto::processes::behaviour::{
    AnswerError, AsyncContext, AsyncServer, AsyncServerProcess, CallResult, Caller, GenServer,
    Info, Never, Next, Pending, Protocol, ServerProcess, ServerRef, Term,
};
use partisan_proto::processes::client::{self, ServiceError};
use partisan_proto::processes::keyed::KeyedCall;
use partisan_proto::types::{CallError, Failure, NotRead, write_checked, write_whole};
use partisan_proto::{Contact, Duration, NodeId, ProcessId};
use partisan_sim::services::{Simulation, Sweep};
use partisan_tokio::calls::RequestError;
use partisan_tokio::leases::LeaseOptions;
use partisan_tokio::process::{Input, Process};
use partisan_tokio::testing::LocalCluster;
use partisan_tokio::{Keyed, KeyedOptions, Node};

const TIMEOUT: Duration = Duration::from_secs(20);
const REFUSED: CallError = CallError::Failed(Failure::NotUnderstood);

pub(super) type Outcome<T = ()> = Result<T, Box<dyn Error>>;

/// Doubles a `u32`.
#[derive(Debug)]
struct Doubler;

/// What a client takes the server's types to be.
#[derive(Debug)]
struct View<C, R>(PhantomData<fn(C) -> R>);
type Right = View<u32, u32>;
type WrongCall = View<i32, u32>;
type WrongReply = View<u32, i32>;

impl<C: Term, R: Term> Protocol for View<C, R> {
    type Call = C;
    type Reply = R;
    type Cast = Never;
}

impl Protocol for Doubler {
    type Call = u32;
    type Reply = u32;
    type Cast = Never;
}

impl GenServer for Doubler {
    type Continue = ();

    fn handle_call(
        &mut self,
        n: u32,
        _: Caller<u32>,
        _: &mut ActorContext<'_>,
    ) -> CallResult<Self> {
        CallResult::reply(2 * n)
    }

    fn handle_cast(&mut self, cast: Never, _: &mut ActorContext<'_>) -> Next<Self> {
        match cast {}
    }
}

impl AsyncServer for Doubler {
    async fn handle_call(&mut self, number: u32, _: &AsyncContext) -> u32 {
        2 * number
    }
}

/// Calls a doubler rightly and in both wrong ways, and replies with the reply and which calls were refused.
#[derive(Debug, Default)]
struct Client {
    caller: Option<Caller<(u32, bool, bool)>>,
    pending: Option<([Pending<u32>; 2], Pending<i32>)>,
    outcome: (u32, bool, bool),
}

impl Protocol for Client {
    type Call = ProcessId;
    type Reply = (u32, bool, bool);
    type Cast = Never;
}

impl AsyncServer for Client {
    async fn handle_call(&mut self, server: ProcessId, cx: &AsyncContext) -> Self::Reply {
        let right = cx.call(&ServerRef::<Right>::new(server), &21, None).await;
        let call = cx.call(&ServerRef::<WrongCall>::new(server), &21, None).await;
        let reply = cx.call(&ServerRef::<WrongReply>::new(server), &21, None).await;
        (right.unwrap(), call == Err(REFUSED.into()), is_mismatch(reply))
    }
}

impl GenServer for Client {
    type Continue = ();

    fn handle_call(
        &mut self,
        server: ProcessId,
        caller: Caller<Self::Reply>,
        cx: &mut ActorContext<'_>,
    ) -> CallResult<Self> {
        let right = ServerRef::<Right>::new(server).call(cx, &21, None).unwrap();
        let call = ServerRef::<WrongCall>::new(server).call(cx, &21, None).unwrap();
        let reply = ServerRef::<WrongReply>::new(server).call(cx, &21, None).unwrap();
        self.pending = Some(([right, call], reply));
        self.caller = Some(caller);
        CallResult::later()
    }

    fn handle_cast(&mut self, cast: Never, _: &mut ActorContext<'_>) -> Next<Self> {
        match cast {}
    }

    fn handle_info(&mut self, info: Info, cx: &mut ActorContext<'_>) -> Next<Self> {
        let Info::Signal(signal) = info else { panic!("{info:?}") };
        let ([right, call], reply) = self.pending.unwrap();
        if let Some(answer) = right.answer(&signal) {
            self.outcome.0 = answer.unwrap();
        } else if let Some(answer) = call.answer(&signal) {
            self.outcome.1 = answer == Err(REFUSED.into());
        } else if let Some(answer) = reply.answer(&signal) {
            self.outcome.2 = is_mismatch(answer);
            self.caller.take().unwrap().reply(cx, &self.outcome);
        }
        Next::Wait
    }
}

fn is_mismatch(answer: Result<i32, AnswerError>) -> bool {
    matches!(answer, Err(AnswerError::Decode(error)) if NotRead(&error).is_mismatch())
}

async fn cluster(simulation: &Simulation) -> Outcome<LocalCluster> {
    let cluster = LocalCluster::builder(2).driver(simulation.driver()).start().await?;
    cluster.join_all(TIMEOUT).await?;
    Ok(cluster)
}

/// Runs a test with a client's node and a server's node, which are the same node and then two.
pub(super) fn sweep(test: impl AsyncFn(&Node, &Node) -> Outcome + Sync) {
    for server in [0, 1] {
        Sweep::new(0..1).once().run(async |simulation: Simulation| -> Outcome {
            let cluster = cluster(&simulation).await?;
            test(cluster.node(0), cluster.node(server)).await
        });
    }
}

#[track_caller]
fn assert_checked(
    right: Result<u32, RequestError>,
    wrong_call: Result<u32, RequestError>,
    wrong_reply: Result<i32, RequestError>,
) {
    assert_eq!((right, wrong_call), (Ok(42), Err(REFUSED.into())));
    let error = wrong_reply.unwrap_err().to_string();
    assert!(error.contains("written as another type"), "{error}");
}

async fn check_functions(client: &Node, home: &Node) -> Outcome {
    home.register_function("double", async |number: u32| Ok::<_, ()>(2 * number))?;
    let to = home.id();
    assert_checked(
        client.rpc(to, "double", &21_u32, TIMEOUT).await,
        client.rpc(to, "double", &21, TIMEOUT).await,
        client.rpc(to, "double", &21_u32, TIMEOUT).await,
    );
    assert_checked(
        client.rpc_multicall([to], "double", &21_u32, TIMEOUT).await.remove(0).1,
        client.rpc_multicall([to], "double", &21, TIMEOUT).await.remove(0).1,
        client.rpc_multicall([to], "double", &21_u32, TIMEOUT).await.remove(0).1,
    );
    Ok(())
}

#[test]
fn functions_check_their_arguments_and_results() {
    sweep(check_functions);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn over_tcp_functions_and_actors_check_types() -> Outcome {
    let cluster = LocalCluster::builder(2)
        .config(partisan_tests::tcp_config(partisan_proto::Config::default()))
        .start()
        .await?;
    cluster.join_all(TIMEOUT).await?;
    check_functions(cluster.node(0), cluster.node(1)).await?;
    check_actors(cluster.node(0), cluster.node(1)).await
}

#[test]
fn a_cast_to_a_function_does_not_run_with_another_type_even_if_it_was_queued() {
    sweep(async |client, home| {
        let (sender, mut numbers) = tokio::sync::mpsc::unbounded_channel();
        let gate = std::sync::Arc::new(tokio::sync::Semaphore::new(0));
        let waiting = gate.clone();
        home.register_function("log", move |number: u32| {
            let (sender, gate) = (sender.clone(), waiting.clone());
            async move { sender.send(gate.acquire().await.map_or(0, |_| number)).map_err(drop) }
        })?;

        const CASTS: usize = 5_000;
        for _ in 0..CASTS {
            client.rpc_cast(home.id(), "log", &21, TIMEOUT).await?;
            client.rpc_cast(home.id(), "log", &21_u32, TIMEOUT).await?;
        }
        gate.add_permits(1);
        for _ in 0..CASTS {
            assert_eq!(numbers.recv().await, Some(21));
        }
        Ok(())
    });
}

async fn serve(mut process: Process) {
    while let Some(Input::Request(request)) = process.receive().await {
        // A reply behind a signal takes the event loop.
        process.monitor(process.id()).await;
        _ = match request.decode::<u32>() {
            Ok(number) => request.reply(&(2 * number)).await,
            Err(_) => request.refuse(Failure::NotUnderstood).await,
        };
    }
}

#[test]
fn tasks_check_requests_and_replies() {
    sweep(async |client, home| {
        let server = home.spawn(serve).await?;
        assert_checked(
            client.call(server, &21_u32, TIMEOUT).await,
            client.call(server, &21, TIMEOUT).await,
            client.call(server, &21_u32, TIMEOUT).await,
        );
        Ok(())
    });
}

#[test]
fn handles_of_servers_and_of_groups_check_calls_and_replies() {
    sweep(async |client, home| {
        let server = home.spawn_actor(ServerProcess::new(Doubler)).await?;
        assert_checked(
            client.server(ServerRef::<Right>::new(server)).call(&21).await,
            client.server(ServerRef::<WrongCall>::new(server)).call(&21).await,
            client.server(ServerRef::<WrongReply>::new(server)).call(&21).await,
        );

        home.group("pool").await?.join(server).await?;
        let pool = client.group("pool").await?;
        pool.follow().await?.wait_for(|members| !members.is_empty()).await?;
        assert_checked(
            pool.any::<Right>().call(&21).await,
            pool.any::<WrongCall>().call(&21).await,
            pool.any::<WrongReply>().call(&21).await,
        );
        Ok(())
    });
}

async fn check_actors(node: &Node, home: &Node) -> Outcome {
    let server = home.spawn_actor(AsyncServerProcess::of_async(Doubler)).await?;
    let clients = [
        node.spawn_actor(ServerProcess::new(Client::default())).await?,
        node.spawn_actor(AsyncServerProcess::of_async(Client::default())).await?,
    ];
    for client in clients {
        assert_eq!(
            node.server(ServerRef::<Client>::new(client)).call(&server).await?,
            (42, true, true)
        );
    }
    Ok(())
}

#[test]
fn on_tokio_actors_check_calls_and_replies() {
    sweep(check_actors);
}

#[test]
fn on_endpoints_requests_and_actors_check_calls_and_replies() {
    for home in [0, 1] {
        let mut network = Network::default();
        let [node, _] = [(); 2].map(|()| network.start(|_| {}).unwrap());
        let now = network.now();
        network[node].join(now, Contact::at(Network::address(1))).unwrap();
        let options = partisan_proto::interface::SpawnOptions::default;
        let server = network[home].spawn(now, ServerProcess::new(Doubler), options()).unwrap();
        let clients = [
            network[node].spawn(now, ServerProcess::new(Client::default()), options()),
            network[node].spawn(now, AsyncServerProcess::of_async(Client::default()), options()),
        ];
        let pool = client::Group::new("pool").unwrap();
        let _joined = network[home].request(now, pool.join(server));
        network.run_for(TIMEOUT);

        let now = network.now();
        for client in clients {
            let _joined = network[node]
                .request(now, client::Group::new("clients").unwrap().join(client.unwrap()));
        }
        let clients = client::Group::new("clients").unwrap().any::<Client>();
        let by_actors = [(); 2].map(|()| network[node].request(now, clients.call(&server)));
        let right = network[node].request(now, pool.any::<Right>().call(&21));
        let call = network[node].request(now, pool.any::<WrongCall>().call(&21));
        let reply = network[node].request(now, pool.any::<WrongReply>().call(&21));
        network.run_for(TIMEOUT);

        let node = &mut network[node];
        for outcome in by_actors {
            assert_eq!(node.take_outcome(&outcome), Some(Ok((42, true, true))));
        }
        assert_eq!(node.take_outcome(&right), Some(Ok(42)));
        assert_eq!(node.take_outcome(&call), Some(Err(REFUSED.into())));
        assert!(matches!(node.take_outcome(&reply), Some(Err(ServiceError::Decode(_)))));
    }
}

#[test]
fn keyed_calls_are_checked_through_the_router_and_directly() {
    Sweep::new(0..1).once().run(async |simulation: Simulation| -> Outcome {
        let cluster = LocalCluster::builder(4).driver(simulation.driver()).start().await?;
        cluster.join_all(TIMEOUT).await?;
        let voters = LeaseOptions::new(&[cluster.node(0).name()]);
        let options = KeyedOptions::new("doublers")?;
        let leases = cluster.node(0).leases(voters.clone()).await?;
        let _host = Keyed::start(&leases, options.clone(), |_| ServerProcess::new(Doubler)).await?;
        for node in &cluster.nodes()[1..] {
            node.leases(voters.clone()).await?;
        }

        let right = Keyed::<Right>::client(cluster.node(1), options.clone()).await?;
        let wrong_call = Keyed::<WrongCall>::client(cluster.node(2), options.clone()).await?;
        let wrong_reply = Keyed::<WrongReply>::client(cluster.node(3), options).await?;
        assert_eq!(right.call_with("first", &21, 3 * TIMEOUT).await?, 42);
        // The first call of each key finds its server, and the second goes there at once.
        for _ in 0..2 {
            assert_eq!(right.call("a", &21).await?, 42);
            assert!(wrong_call.call("b", &21).await.is_err());
            let error = wrong_reply.call("c", &21).await.unwrap_err().to_string();
            assert!(error.contains("written as another type"), "{error}");
        }
        Ok(())
    });
}

#[test]
fn an_actor_that_calls_a_keyed_router_itself_is_checked() {
    sweep(async |client, home| {
        let voters = LeaseOptions::new(&[home.name()]);
        let options = KeyedOptions::new("doublers")?;
        let leases = home.leases(voters).await?;
        let _host = Keyed::start(&leases, options.clone(), |_| ServerProcess::new(Doubler)).await?;
        fn of<C>(call: C) -> KeyedCall<C> {
            KeyedCall { key: "a".into(), timeout: 3 * TIMEOUT, call }
        }

        let right = options.router::<Right>(home.id());
        assert_eq!(client.server(right.clone()).call_with(&of(21), 4 * TIMEOUT).await?, Ok(42));
        assert_eq!(client.server(right.by_messages()).call(&of(21)).await?, Ok(42));
        let wrong_call = client.server(options.router::<WrongCall>(home.id()));
        assert!(wrong_call.call(&of(21)).await?.is_err());
        let wrong_reply = client.server(options.router::<WrongReply>(home.id()));
        let error = wrong_reply.call(&of(21)).await.unwrap_err().to_string();
        assert!(error.contains("written as another type"), "{error}");
        Ok(())
    });
}

#[test]
fn raw_readers_see_the_trailer_and_forwarding_keeps_it() {
    sweep(async |client, home| {
        let server = home.spawn(serve).await?;
        let forward = async move |mut process: Process| {
            while let Some(Input::Request(request)) = process.receive().await {
                let reply = process.call_bytes(server, request.payload.clone(), TIMEOUT).await;
                let reply = reply.map_err(|_| Failure::NotUnderstood);
                process.node().reply(request.reply_to, reply).await.unwrap();
            }
        };
        let proxy = home.spawn(forward).await?;
        assert_checked(
            client.call(proxy, &21_u32, TIMEOUT).await,
            client.call(proxy, &21, TIMEOUT).await,
            client.call(proxy, &21_u32, TIMEOUT).await,
        );

        let reply = client.call_bytes(proxy, write_whole(&21)?, TIMEOUT).await?;
        assert_eq!(reply, write_checked(&84_u32)?);
        assert_eq!(postcard::from_bytes(&reply), Ok(84_u32));
        Ok(())
    });
}

#[test]
fn what_an_interposer_writes_without_a_trailer_is_not_checked() {
    for side in [Side::Sending, Side::Receiving] {
        Sweep::new(0..1).once().run(async |simulation: Simulation| -> Outcome {
            let cluster = cluster(&simulation).await?;
            let to: NodeId = cluster.node(1).id();
            cluster.node(1).register_function("double", async |n: u32| Ok::<_, ()>(2 * n))?;
            for node in cluster.nodes() {
                node.interpose("rewrite", move |passing: &Passing<'_>| match passing.kind {
                    _ if passing.side != side => Verdict::Pass,
                    Kind::Request(_) if passing.payload[0] == 42 => {
                        Verdict::Rewrite([5][..].into())
                    }
                    Kind::Reply if passing.payload[0] == 10 => Verdict::Rewrite([1][..].into()),
                    _ => Verdict::Pass,
                });
            }
            assert_eq!(cluster.node(0).rpc(to, "double", &21, TIMEOUT).await, Ok(-1));
            Ok(())
        });
    }
}
