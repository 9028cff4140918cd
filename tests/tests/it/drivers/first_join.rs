//! A node that has just started gives no answer before it has met its cluster, and waits no longer.

use std::error::Error;

use bytes::Bytes;
use partisan_proto::config::{ClientServerConfig, ManagerConfig};
use partisan_proto::driver::mailbox::{Load, Next, Subscription};
use partisan_proto::endpoint::{EndpointOptions, Network};
use partisan_proto::interface::SpawnOptions;
use partisan_proto::processes::client::{GlobalName, Group, ServiceError, Topic};
use partisan_proto::processes::topics::{TopicEvent, WhenFull};
use partisan_proto::types::{HandlerId, Tag};
use partisan_proto::{Broadcast, CommandError, Config, Contact, Duration, NodeName, ProcessId};
use partisan_sim::services::{Simulation, Sweep};
use partisan_sim::tier;
use partisan_tokio::messaging::Overflow;
use partisan_tokio::operations::HealthError;
use partisan_tokio::process::Process;
use partisan_tokio::settings::DriverConfig;
use partisan_tokio::{GroupError, Node, Settings};
use tokio::time::Instant;

use super::overlays::Overlay;
use super::{DEADLINE, pass};

const OVERLAYS: [Overlay; 3] = [Overlay::Mesh, Overlay::HyParView, Overlay::ClientServer];
const SECOND: Duration = Duration::from_secs(1);
const NAME: &str = "scheduler";
const COUNT: u32 = 100;

type Outcome<T = ()> = Result<T, Box<dyn Error>>;

fn newcomer_tags(overlay: Overlay) -> Vec<Tag> {
    let is_client = overlay == Overlay::ClientServer;
    is_client.then(|| ClientServerConfig::default().client_tag).into_iter().collect()
}

async fn newcomer(overlay: Overlay, peer: &Node, driver: DriverConfig) -> Outcome<Node> {
    let config = Config::clone(peer.config());
    let mut settings = Settings::new(NodeName::new("new@127.0.0.1")?).config(config);
    settings.tags = newcomer_tags(overlay);
    Ok(Node::start(settings.driver(driver)).await?)
}

async fn idle(node: &Node) -> Outcome<ProcessId> {
    Ok(node.spawn(|mut process: Process| async move { _ = process.receive().await }).await?)
}

fn contact(node: &Node) -> Contact {
    Contact::from(&*node.spec())
}

/// Runs a test with a cluster, whose first node is the contact, and a node that has not joined it yet.
fn sweep(test: impl AsyncFn(&Simulation, &[Node], Node) -> Outcome + Sync) {
    for overlay in OVERLAYS {
        Sweep::new(tier::seeds(0..2)).once().run(async |simulation: Simulation| -> Outcome {
            let (all, _) = overlay.nodes(&simulation.driver()).await?;
            for node in &all {
                node.groups().await?;
            }
            test(&simulation, &all, newcomer(overlay, &all[0], simulation.driver()).await?).await
        });
    }
}

#[derive(Clone, Copy, Debug)]
enum Way {
    Join,
    Discover,
}

impl Way {
    async fn begin(self, node: &Node, contact: Contact) -> Outcome {
        match self {
            Self::Join => node.join(contact).await?,
            Self::Discover => node.discover(vec![contact]).detach(),
        }
        Ok(())
    }
}

/// A job uses each service at once, and exits. If `is_warm`, its servers have run before it joins.
async fn job(all: &[Node], new: Node, way: Way, is_warm: bool, settle: Duration) -> Outcome {
    let home = all.last().ok_or("no nodes")?;
    let mut subscriber = home.topic::<u32>("orders").await?.subscribe().await?;
    let mut broadcasts = home.broadcasts("default", Overflow::Wait)?;
    let mut worker = home.attach(Default::default()).await?;
    home.group("workers").await?.join(worker.id()).await?;
    home.register_in_cluster(NAME, worker.id()).await?;
    if is_warm {
        new.topic::<u32>("orders").await?.publish(&COUNT).await?;
        assert_eq!(new.whereis_in_cluster(NAME).await?, None);
    }
    pass(settle).await;

    way.begin(&new, contact(&all[0])).await?;
    let publish = async {
        let topic = new.topic::<u32>("orders").await?;
        for number in 0..COUNT {
            topic.publish(&number).await?;
        }
        Outcome::Ok(())
    };
    let broadcast = async {
        for number in 0..COUNT {
            new.broadcast("default", &number).await?;
        }
        Outcome::Ok(())
    };
    let send = async { Outcome::Ok(new.group("workers").await?.send(&7_u8).await?) };
    let look_up = async { Outcome::Ok(new.whereis_in_cluster(NAME).await?) };
    let ((), (), sent, holder) = tokio::try_join!(biased; publish, broadcast, send, look_up)?;
    assert_eq!((sent, holder), (1, Some(worker.id())), "{way:?}");
    new.shutdown().await;

    let mut may_report_gap = is_warm;
    for number in 0..COUNT {
        let mut event = subscriber.recv().await;
        // What the job has published on its own is lost.
        if event == Some(TopicEvent::Gap) && std::mem::take(&mut may_report_gap) {
            event = subscriber.recv().await;
        }
        assert_eq!(event, Some(TopicEvent::Message(number)), "{way:?}");
        let next = broadcasts.recv().await;
        assert!(matches!(next, Some(partisan_tokio::messaging::Broadcast::Message(_))));
    }
    assert!(worker.receive().await.is_some());
    Ok(())
}

#[test]
fn on_tokio_a_job_that_uses_its_cluster_at_once_loses_nothing() {
    for (way, is_warm) in [(Way::Join, false), (Way::Join, true), (Way::Discover, true)] {
        sweep(async |_, all, new| job(all, new, way, is_warm, 5 * SECOND).await);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn over_tcp_a_job_that_uses_its_cluster_at_once_loses_nothing() -> Outcome {
    for (way, is_warm) in [(Way::Join, true), (Way::Discover, false)] {
        let (all, _) = Overlay::Mesh.nodes(&DriverConfig::default()).await?;
        let new = newcomer(Overlay::Mesh, &all[0], DriverConfig::default()).await?;
        tokio::time::timeout(DEADLINE, job(&all, new, way, is_warm, Duration::ZERO)).await??;
    }
    Ok(())
}

#[test]
fn on_tokio_a_pause_does_not_free_a_name() {
    for is_newcomer_paused in [false, true] {
        sweep(async |simulation, all, new| {
            let holder = idle(&all[0]).await?;
            all[0].register_in_cluster(NAME, holder).await?;
            let standby = idle(&new).await?;
            pass(5 * SECOND).await;

            new.sync_join(contact(&all[0]), DEADLINE).await?;
            let network = simulation.network();
            let paused = if is_newcomer_paused { std::slice::from_ref(&new) } else { all };
            let pause = async {
                pass(Duration::from_millis(1)).await;
                paused.iter().for_each(|node| network.pause(node.id()));
                pass(4 * SECOND).await;
                paused.iter().for_each(|node| network.resume(node.id()));
            };
            let register = network.pausable(new.id(), new.register_in_cluster(NAME, standby));
            let ((), registered) = tokio::join!(biased; pause, register);
            assert_eq!(registered, Err(GroupError::Taken(holder)));
            Ok(())
        });
    }
}

/// How long a node takes for its first lookup and broadcast.
async fn first_wait(node: &Node) -> Outcome<Duration> {
    let began = Instant::now();
    node.whereis_in_cluster(NAME).await?;
    node.broadcast("default", &0_u8).await?;
    Ok(began.elapsed())
}

#[test]
fn on_tokio_a_silent_contact_among_live_ones_delays_nothing() {
    sweep(async |simulation, all, new| {
        let silent = Node::start(
            Settings::new(NodeName::new("silent@127.0.0.1")?).driver(simulation.driver()),
        )
        .await?;
        simulation.network().cut(new.id(), silent.id());
        new.join(contact(&silent)).await?;
        new.join(contact(&all[0])).await?;
        assert!(first_wait(&new).await? < 2 * SECOND);
        Ok(())
    });
}

#[test]
fn on_tokio_the_wait_ends_when_every_contact_has_failed_and_never_begins_again() {
    for way in [Way::Join, Way::Discover] {
        sweep(async |simulation, all, new| {
            simulation.network().cut(new.id(), all[0].id());
            way.begin(&new, contact(&all[0])).await?;
            let waited = first_wait(&new).await?;
            assert!((SECOND..=new.config().connections.handshake_timeout).contains(&waited));

            simulation.network().cut(new.id(), all[1].id());
            way.begin(&new, contact(&all[1])).await?;
            assert_eq!(first_wait(&new).await?, Duration::ZERO);
            Ok(())
        });
    }
}

#[test]
fn on_tokio_the_first_node_of_a_cluster_does_not_wait() {
    sweep(async |_, _, new| {
        assert!(first_wait(&new).await? < SECOND / 10);
        new.discover(vec![contact(&new)]).detach();
        assert!(first_wait(&new).await? < SECOND / 10);
        Ok(())
    });
}

#[test]
fn on_tokio_readiness_can_be_awaited() {
    sweep(async |_, all, new| {
        let guard = new.delay_ready();
        assert_eq!(new.wait_until_ready(SECOND).await, Err(HealthError::Starting));
        new.join(contact(&all[0])).await?;

        let began = Instant::now();
        let release = async {
            pass(3 * SECOND).await;
            drop(guard);
        };
        let ((), ready) = tokio::join!(biased; release, new.wait_until_ready(DEADLINE));
        assert_eq!((ready, began.elapsed()), (Ok(()), 3 * SECOND));

        let _guard = new.delay_ready();
        let (ready, ()) = tokio::join!(biased; new.wait_until_ready(DEADLINE), new.shutdown());
        assert_eq!(ready, Err(HealthError::Stopped));
        Ok(())
    });
}

fn new_endpoint(network: &mut Network, overlay: Overlay) -> usize {
    let change = |options: &mut EndpointOptions| {
        options.config = overlay.config();
        options.config.connections.handshake_timeout = 10 * SECOND;
        options.tags = newcomer_tags(overlay);
    };
    network.start(change).unwrap()
}

#[test]
fn on_endpoints_the_first_requests_wait_for_the_cluster() {
    for overlay in OVERLAYS {
        let (mut network, [_, home, _]) = overlay.endpoints();
        let topic = Topic::<u32>::new("orders").unwrap();
        let group = Group::new("workers").unwrap();
        let name = GlobalName::new(NAME).unwrap();
        let now = network.now();
        let mut listener = network[home].listen(now, topic.events(WhenFull::Miss)).unwrap();
        let holder = network[home].attach(now, SpawnOptions::default()).unwrap();
        let _requests = [name.register(holder), group.join(holder)]
            .map(|request| network[home].request(now, request));
        network.run_for(10 * SECOND);

        // The discovery's lookup takes longer than the requests' timeouts.
        let new = new_endpoint(&mut network, overlay);
        let now = network.now();
        let discovery = network[new].discover();
        let standby = network[new].attach(now, SpawnOptions::default()).unwrap();
        let ready = network[new].when_ready(now);
        let published = network[new].request(now, topic.publish(&7));
        let registered = network[new].request(now, name.register(standby));
        let count = network[new].request(now, group.count());
        let sent = network[new].send_to_group(now, &group, &7_u8);
        network.run_for(7 * SECOND);
        assert!(network[new].node().is_joining());
        assert_eq!(network[new].take_outcome(&ready), None);

        let now = network.now();
        let found = (vec![Contact::at(Network::address(0))], Duration::MAX);
        network[new].on_lookup(now, discovery, Ok(found));
        network.run_for(3 * SECOND);
        let new = &mut network[new];
        assert_eq!(new.take_outcome(&ready), Some(Ok(())), "{overlay:?}");
        assert_eq!(new.take_outcome(&published), Some(Ok(())), "{overlay:?}");
        assert_eq!(new.take_outcome(&registered), Some(Err(ServiceError::Taken(holder))));
        assert_eq!(new.take_outcome(&count), Some(Ok(1)), "{overlay:?}");
        assert_eq!(new.take_outcome(&sent).unwrap().unwrap().sent, 1, "{overlay:?}");
        assert_eq!(network[home].take_event(&mut listener), Some(Ok(TopicEvent::Message(7))));
    }
}

#[test]
fn on_endpoints_each_accepted_broadcast_of_a_joining_node_outlives_its_shutdown() {
    for (overlay, attempts) in OVERLAYS.into_iter().flat_map(|it| [(it, 1), (it, 10_000)]) {
        let (mut network, [_, home, _]) = overlay.endpoints();
        let handler = HandlerId::of(&"default".parse().unwrap());
        network[home].subscribe(handler, Subscription::lossless(Load::MAILBOX)).unwrap();

        let new = new_endpoint(&mut network, overlay);
        let now = network.now();
        let discovery = network[new].discover();
        let mut accepted = 0;
        for _ in 0..attempts {
            let broadcast = Broadcast { handler, key: Bytes::new(), payload: "early".into() };
            match network[new].broadcast(now, broadcast) {
                Ok(_) => accepted += 1,
                Err(error) => assert!(matches!(error, CommandError::QueueFull(_)), "{error}"),
            }
        }
        network.run_for(2 * SECOND);

        let now = network.now();
        let found = (vec![Contact::at(Network::address(0))], Duration::MAX);
        network[new].on_lookup(now, discovery, Ok(found));
        network[new].stop(now);
        network.run_for(30 * SECOND);

        let arrived = std::iter::from_fn(|| network[home].recv_broadcast(handler));
        let arrived = arrived.filter(|it| !matches!(it, Next::Missed(_))).count();
        assert!(accepted >= attempts.min(1_000));
        assert_eq!(arrived, accepted, "{overlay:?}");
    }
}

#[test]
fn on_endpoints_a_restarted_server_does_not_wait_for_its_clients() {
    let overlay = Overlay::ClientServer;
    let (mut network, _) = overlay.endpoints();
    let ManagerConfig::ClientServer(star) = overlay.config().manager else { unreachable!() };
    let change = |options: &mut EndpointOptions| {
        options.config = overlay.config();
        options.tags = vec![star.server_tag];
    };
    network.restart(0, change).unwrap();
    assert!(!network[0].node().is_joining());
}

#[test]
fn on_endpoints_a_restarted_member_waits_for_the_members_that_it_remembers() {
    for overlay in Overlay::ALL.into_iter().filter(|it| *it != Overlay::Custom) {
        let (mut network, [home, restarted, _]) = overlay.endpoints();
        let name = GlobalName::new(NAME).unwrap();
        let now = network.now();
        let holder = network[home].attach(now, SpawnOptions::default()).unwrap();
        let _registered = network[home].request(now, name.register(holder));
        network.run_for(10 * SECOND);

        let change = |options: &mut EndpointOptions| {
            options.config = overlay.config();
            options.tags = newcomer_tags(overlay);
        };
        network.restart(restarted, change).unwrap();
        assert!(network[restarted].node().is_joining(), "{overlay:?}");
        let now = network.now();
        let found = network[restarted].request(now, name.whereis());
        network.run_for(2 * SECOND);
        assert_eq!(network[restarted].take_outcome(&found), Some(Ok(Some(holder))), "{overlay:?}");
    }
}
