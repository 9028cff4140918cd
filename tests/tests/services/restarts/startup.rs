//! A node that holds the mail for its names until it has registered them.

use futures_util::future::join_all;
use partisan_proto::driver::mailbox::Load;
use partisan_proto::endpoint::{EndpointOptions, Network};
use partisan_proto::interface::{Server, SpawnOptions};
use partisan_proto::processes::{ActorContext, Input as ActorInput};
use partisan_proto::wire::Destination;
use partisan_proto::{ChannelId, Contact, Send, Signal};
use partisan_sim::services::{Simulation, Sweep};
use partisan_sim::tier;
use partisan_tests::tcp_config;
use partisan_tokio::behaviour::supervisor::{ChildSpec, Strategy};
use partisan_tokio::behaviour::{
    AsyncServerProcess, ServerRef, StartOptions, Supervisor, SupervisorProcess,
};
use partisan_tokio::calls::Failure;
use partisan_tokio::settings::{Config, DriverConfig};
use partisan_tokio::testing::LocalCluster;
use partisan_tokio::{CallError, Node, NodeId, SendOptions, Service, ServiceOptions, Settings};

use super::{Runs, Worker, with_both_options, worker_name};
use crate::support::managers::{MANAGERS, Manager};
use crate::support::{MILLISECOND, MINUTE, Outcome, SECOND, cluster_with, id, ms, name, pass};

async fn start_worker(node: &Node, runs: &Runs) -> Outcome {
    let worker = AsyncServerProcess::of_async(Worker(runs.clone(), ms(0)));
    node.start_server_with(StartOptions::default().name(worker_name()), worker).await?;
    Ok(())
}

/// Alternates casts and calls on one lane, without waiting for the replies in between.
async fn cast_and_call(caller: &Node, callee: NodeId, count: u32) -> Outcome {
    let worker = caller.server::<Worker>((callee, worker_name()));
    let pair = async |number| {
        pass(MILLISECOND * number).await;
        worker.cast(&(2 * number)).await;
        worker.call_with(&(2 * number + 1), MINUTE).await
    };
    join_all((0..count).map(pair)).await.into_iter().try_for_each(|result| Ok(result?))
}

/// Machine 0 starts its server after 10 s, and runs its service after 15 s.
async fn slow_service(manager: Manager, number: usize, settings: Settings, runs: Runs) -> Outcome {
    let roster = true;
    let text = manager.settings(number, roster);
    let text = format!("config.processes.hold_until_started = true\n{text}");
    let service = Service::start(ServiceOptions::from(settings).toml(text)).await?;
    if number == 0 {
        pass(10 * SECOND).await;
        start_worker(service.node(), &runs).await?;
        pass(5 * SECOND).await;
    }
    service.run().await;
    Ok(())
}

#[test]
fn a_service_loses_no_early_call_or_cast_under_any_overlay() {
    for manager in MANAGERS {
        Sweep::new(0..tier::pick(1, 4)).once().run(async |simulation| -> Outcome {
            let latency = if simulation.seed() % 2 == 0 { ms(50) } else { MILLISECOND };
            _ = simulation.network().clone().latency(latency, latency);
            let runs = Runs::default();
            for number in 0..3 {
                let runs = runs.clone();
                let program = move |settings| slow_service(manager, number, settings, runs.clone());
                simulation.start(name(number).as_str(), program);
            }

            // The server is registered in the middle of the calls, and the other name never.
            pass(10 * SECOND - ms(100)).await;
            let caller = simulation.network().node(id(2)).ok_or("the caller is not running")?;
            let unknown = caller.rpc::<_, ()>(id(0), "unknown", &(), MINUTE);
            let (sent, unknown) = tokio::join!(cast_and_call(&caller, id(0), 100), unknown);
            sent?;
            assert_eq!(runs.list(), Vec::from_iter(0..200), "{manager:?}");
            assert_eq!(unknown.unwrap_err().failure(), Some(&Failure::NoFunction));
            assert!(simulation.elapsed() >= 15 * SECOND);
            Ok(())
        });
    }
}

/// More than a behavior buffers at least, and than the mailboxes of these tests hold.
const MANY: u32 = 3_000;
const SMALL_MAILBOX: Load = Load { messages: 1_500, bytes: 1 << 20 };

/// Casts [`MANY`] numbers to a name before its server starts, and one afterward. Returns what the server
/// has got.
async fn held_casts(
    simulation: &Simulation,
    start: impl AsyncFnOnce(&Node, Runs) -> Outcome,
) -> Outcome<Vec<u32>> {
    let driver = DriverConfig { mailbox_messages: SMALL_MAILBOX.messages, ..simulation.driver() };
    let config = with_both_options(Config::default());
    let cluster = LocalCluster::builder(2).config(config).driver(driver).start().await?;
    cluster.join_all(MINUTE).await?;
    let worker = cluster.node(0).server::<Worker>((cluster.node(1).id(), worker_name()));
    for number in 0..MANY {
        worker.cast(&number).await;
    }
    pass(SECOND).await;

    let runs = Runs::default();
    start(cluster.node(1), runs.clone()).await?;
    worker.cast(&MANY).await;
    pass(SECOND).await;
    Ok(runs.list())
}

#[test]
fn a_server_gets_all_held_casts_before_later_ones_even_beyond_its_mailbox() {
    for is_supervised in [false, true] {
        Sweep::new(0..1).once().run(async |simulation| -> Outcome {
            let start = async |node: &Node, runs: Runs| {
                if !is_supervised {
                    return start_worker(node, &runs).await;
                }
                let worker = move || AsyncServerProcess::of_async(Worker(runs.clone(), ms(0)));
                let child = ChildSpec::new("worker", worker).name(worker_name());
                node.start_supervisor(Supervisor::new(Strategy::OneForOne).child(child)).await?;
                Ok(())
            };
            assert!(held_casts(&simulation, start).await? == Vec::from_iter(0..=MANY));
            Ok(())
        });
    }
}

#[test]
fn an_explicit_max_held_drops_no_held_cast() {
    Sweep::new(0..1).once().run(async |simulation| -> Outcome {
        let start = async |node: &Node, runs| {
            let worker = AsyncServerProcess::of_async(Worker(runs, ms(0))).max_held(2);
            node.start_server_with(worker_name(), worker).await?;
            Ok(())
        };
        assert!(held_casts(&simulation, start).await? == Vec::from_iter(0..=MANY));
        Ok(())
    });
}

#[test]
fn a_supervised_server_of_an_endpoint_gets_all_held_casts() {
    let mut network = Network::default();
    for _ in 0..2 {
        let change = |options: &mut EndpointOptions| {
            options.config = with_both_options(Config::default());
            options.host.mailbox = SMALL_MAILBOX;
        };
        network.start(change).unwrap();
    }
    let now = network.now();
    network[0].join(now, Contact::at(Network::address(1))).unwrap();
    let sender = network[0].attach(now, SpawnOptions::default()).unwrap();
    network.run_for(SECOND);

    let now = network.now();
    let server = ServerRef::<Worker>::named(network[1].id(), worker_name());
    let cast_all = |cx: &mut ActorContext<'_>| (0..MANY).try_for_each(|it| server.cast(cx, &it));
    network[0].act(now, sender, cast_all).unwrap().unwrap();
    network.run_for(SECOND);

    let now = network.now();
    let runs = Runs::default();
    let log = runs.clone();
    let worker = move || AsyncServerProcess::of_async(Worker(log.clone(), ms(0)));
    let supervisor = Supervisor::new(Strategy::OneForOne)
        .child(ChildSpec::new("worker", worker).name(worker_name()));
    network[1].spawn(now, SupervisorProcess::new(supervisor), SpawnOptions::default()).unwrap();
    network.run_for(SECOND);
    assert!(runs.list() == Vec::from_iter(0..MANY));
}

#[test]
fn a_held_call_keeps_its_deadline() {
    Sweep::new(0..1).once().run(async |simulation| -> Outcome {
        let cluster = cluster_with(&simulation, 2, with_both_options(Config::default())).await?;
        let starting = cluster.node(1).clone();
        let call = |timeout| cluster.node(0).rpc::<_, u64>(starting.id(), "left", &(), timeout);
        let register = async {
            pass(3 * SECOND).await;
            let node = starting.clone();
            starting.register_function("left", move |(): ()| {
                let node = node.clone();
                async move { node.time_left().map(|left| left.as_millis() as u64).ok_or(()) }
            })
        };

        let (short, long, registered) = tokio::join!(call(SECOND), call(5 * SECOND), register);
        registered?;
        assert_eq!(short, Err(CallError::Timeout.into()));
        assert!((1_900..2_100).contains(&long?));
        assert_eq!(starting.counters().protocol.calls.served, 1);
        starting.shutdown().await;
        Ok(())
    });
}

#[test]
fn a_held_rpc_cast_runs_after_its_timeout_and_after_its_sender_has_stopped() {
    Sweep::new(0..1).once().run(async |simulation| -> Outcome {
        let cluster = cluster_with(&simulation, 2, with_both_options(Config::default())).await?;
        for (number, timeout) in [(1_u32, SECOND), (2, MINUTE)] {
            cluster.node(0).rpc_cast(cluster.node(1).id(), "late", &number, timeout).await?;
        }
        pass(2 * SECOND).await;
        cluster.node(0).shutdown().await;

        let runs = Runs::default();
        let log = runs.clone();
        cluster.node(1).register_function("late", move |number: u32| {
            log.add(number);
            async { Ok::<_, ()>(()) }
        })?;
        pass(SECOND).await;
        assert_eq!(runs.list(), [1, 2]);
        assert_eq!(cluster.node(1).calls_under_way().await?, (0, 0));
        Ok(())
    });
}

#[test]
fn a_shutdown_answers_the_held_calls() {
    Sweep::new(0..1).once().run(async |simulation| -> Outcome {
        let cluster = cluster_with(&simulation, 2, with_both_options(Config::default())).await?;
        let worker = cluster.node(0).server::<Worker>((cluster.node(1).id(), worker_name()));
        let stop = async {
            pass(SECOND).await;
            cluster.node(1).shutdown().await;
        };
        let (result, ()) = tokio::join!(worker.call_with(&1, MINUTE), stop);
        assert_eq!(result.unwrap_err().failure(), Some(&Failure::NoProcess));
        Ok(())
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn over_tcp_no_message_overtakes_those_that_were_held() {
    const COUNT: u32 = 5_000;
    let config = tcp_config(with_both_options(Config::default()));
    let cluster = LocalCluster::builder(2).config(config).start().await.unwrap();
    cluster.join_all(MINUTE).await.unwrap();
    let sender = cluster.node(0);
    let starting = cluster.node(1);

    let options = SendOptions::default().destination("late mailbox").unwrap();
    let mut mailbox = None;
    for number in 0..COUNT {
        sender.send(starting.id(), &number, &options).await.unwrap();
        match number {
            // The reply proves that the earlier messages have arrived.
            1_000 => _ = sender.processes_on(starting.id(), MINUTE).await.unwrap(),
            2_000 => mailbox = Some(starting.register("late mailbox").unwrap()),
            3_000 => starting.finish_startup(),
            _ => {}
        }
    }

    let mut mailbox = mailbox.unwrap();
    for number in 0..COUNT {
        assert_eq!(mailbox.recv().await.unwrap().decode(), Ok(number));
    }
}

#[test]
fn an_endpoint_holds_mail_for_its_processes_mailboxes_and_functions() {
    let mut network = Network::default();
    for _ in 0..2 {
        network.start(|options| options.config = with_both_options(Config::default())).unwrap();
    }
    let now = network.now();
    network[0].join(now, Contact::at(Network::address(1))).unwrap();
    let caller = network[0].attach(now, SpawnOptions::default()).unwrap();
    network.run_for(SECOND);

    let now = network.now();
    let starting = network[1].id();
    let mailbox = Destination::name("mailbox").unwrap();
    let destination = mailbox.clone();
    let channel = ChannelId::DEFAULT;
    let payload = "early".into();
    let send = Send { to: starting, channel, key: None, destination, relay: false, payload };
    network[0].send(now, send).unwrap();
    let calls = |cx: &mut ActorContext<'_>| {
        ServerRef::<Worker>::named(starting, worker_name()).call(cx, &7, None).unwrap();
        for function in ["echo", "unknown"] {
            let server = Server::Function(starting, function.parse().unwrap());
            cx.call(server, "echo".into(), None);
        }
    };
    network[0].act(now, caller, calls).unwrap();
    let next_answer = |network: &mut Network| {
        network.run_for(SECOND);
        network[0].receive(caller).map(|input| match input {
            ActorInput::Signal(Signal::Answer { result, .. }) => result.map(drop),
            other => panic!("{other:?}"),
        })
    };
    assert_eq!(next_answer(&mut network), None);

    network[1].open_mailbox(&mailbox, Load::MAILBOX).unwrap();
    network[1].register_function("echo".parse().unwrap(), Ok).unwrap();
    assert_eq!(next_answer(&mut network), Some(Ok(())));
    assert_eq!(network[1].recv(&mailbox).unwrap().payload, "early");

    let now = network.now();
    let runs = Runs::default();
    let options = SpawnOptions { name: Some(worker_name()), ..SpawnOptions::default() };
    network[1]
        .spawn(now, AsyncServerProcess::of_async(Worker(runs.clone(), ms(0))), options)
        .unwrap();
    assert_eq!((next_answer(&mut network), runs.list()), (Some(Ok(())), vec![7]));

    let now = network.now();
    network[1].finish_startup(now);
    assert_eq!(next_answer(&mut network), Some(Err(CallError::Failed(Failure::NoFunction))));
}

#[test]
fn by_default_a_starting_service_holds_casts_but_no_calls() {
    Sweep::new(0..1).once().run(async |simulation| -> Outcome {
        let runs = Runs::default();
        for number in 0..2 {
            let runs = runs.clone();
            let program = move |settings: Settings| {
                let runs = runs.clone();
                async move {
                    let roster = false;
                    let text = MANAGERS[0].settings(number, roster);
                    let service = Service::start(ServiceOptions::from(settings).toml(text)).await?;
                    pass(10 * SECOND).await;
                    start_worker(service.node(), &runs).await?;
                    service.run().await;
                    Outcome::Ok(())
                }
            };
            simulation.start(name(number).as_str(), program);
        }

        pass(5 * SECOND).await;
        let caller = simulation.network().node(id(1)).ok_or("the caller is not running")?;
        let worker = caller.server::<Worker>((id(0), worker_name()));
        worker.cast(&1).await;
        assert_eq!(worker.call(&2).await.unwrap_err().failure(), Some(&Failure::NoProcess));
        pass(10 * SECOND).await;
        assert_eq!(runs.list(), [1]);
        Ok(())
    });
}
