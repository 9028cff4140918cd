//! Peer discovery through DNS and contact files.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr, TcpListener, ToSocketAddrs};
#[cfg(feature = "cli")]
use std::process::Command;

use partisan_proto::config::HyParViewConfig;
use partisan_test_features::skip_test;
use partisan_tokio::discovery::{ContactFile, Discover, Discovering, Dns};
use partisan_tokio::membership::{Notification, View};
use partisan_tokio::operations::HealthError;
use partisan_tokio::settings::DiscoveryConfig;
use partisan_tokio::testing::SimulatedNetwork;
use partisan_tokio::{Contact, Node, NodeEvent, Settings};

use crate::support::dns::DnsServer;
use crate::support::{
    DEADLINE, contact, notified, poll_delay, reserved_address, settings, soon, start,
};

const NAME: &str = "store.example.";

fn ip(last: u8) -> IpAddr {
    [127, 0, 0, last].into()
}

/// Whether nodes can share a port at different loopback addresses. On macOS they cannot.
fn has_loopback_range() -> bool {
    TcpListener::bind((ip(2), 0)).is_ok()
}

/// The settings of a node at 127.0.0.`last`.
fn at(last: u8, port: u16) -> Settings {
    settings(&format!("n{last}@127.0.0.{last}")).listen([SocketAddr::from((ip(last), port)).into()])
}

fn by_name(server: &DnsServer, port: u16) -> DiscoveryConfig {
    let mut config = DiscoveryConfig::default();
    config.dns = Some(format!("{NAME}:{port}").parse().unwrap());
    config.resolvers = vec![server.address];
    config
}

fn connects(count: usize) -> impl Fn(&View) -> bool {
    move |view| {
        let own = view.instance.node;
        let connected = |id| id == own || view.is_fully_connected(id);
        view.members.len() == count && view.members.iter().all(|m| connected(m.spec.id()))
    }
}

#[tokio::test]
async fn nodes_that_start_concurrently_with_only_a_dns_name_form_one_cluster() {
    if !has_loopback_range() {
        return skip_test("the loopback interface has only 127.0.0.1");
    }
    let server = DnsServer::start().await;
    let port = reserved_address().port();
    server.host(NAME, (2..=7).map(ip));

    let mut starting = tokio::task::JoinSet::new();
    for last in 2..=7 {
        starting.spawn(Node::start(at(last, port).discovery(by_name(&server, port))));
    }
    let nodes: Vec<Node> = starting.join_all().await.into_iter().map(Result::unwrap).collect();

    for node in &nodes {
        node.wait_until(DEADLINE, connects(6)).await.unwrap();
    }

    for node in nodes {
        node.shutdown().await;
    }
}

#[tokio::test]
async fn a_worker_joins_each_seed_that_joins_nobody() {
    let mut nodes = Vec::new();
    for name in ["worker", "a", "b", "c"] {
        let mut settings = settings(&format!("{name}@127.0.0.1"));
        settings.config.manager = HyParViewConfig::default().into();
        nodes.push(Node::start(settings).await.unwrap());
    }

    let _discovery = nodes[0].discover(Vec::from_iter(nodes[1..].iter().map(contact)));
    nodes[0].wait_until(DEADLINE, connects(4)).await.unwrap();
}

#[tokio::test]
async fn clusters_merge_when_a_dns_record_changes_to_list_both() {
    if !has_loopback_range() {
        return skip_test("the loopback interface has only 127.0.0.1");
    }
    let server = DnsServer::start().await;
    let port = reserved_address().port();
    server.host(NAME, [ip(2)]);
    let a = Node::start(at(2, port).discovery(by_name(&server, port))).await.unwrap();
    let b = Node::start(at(3, port)).await.unwrap();
    let c = Node::start(at(4, port)).await.unwrap();
    c.sync_join(contact(&b), DEADLINE).await.unwrap();
    assert_eq!(a.members().len(), 1);

    server.host(NAME, [ip(2), ip(3)]);
    for node in [&a, &b, &c] {
        node.wait_until(DEADLINE, connects(3)).await.unwrap();
    }

    // Deleting a record removes no member, and a new record for a known node changes nothing.
    server.host(NAME, [ip(4)]);
    let d = Node::start(at(5, port).discovery(by_name(&server, port))).await.unwrap();
    d.wait_until(DEADLINE, connects(4)).await.unwrap();
}

#[tokio::test]
async fn a_node_with_discovery_is_ready_once_it_has_found_its_cluster() {
    let port = reserved_address().port();
    let ready = async |node: &Node| {
        soon(async {
            while node.ready().await.is_err() {
                poll_delay().await;
            }
        })
        .await
    };
    let first = start("first@127.0.0.1").await;
    let _discovery = first.discover(vec![contact(&first)]);
    ready(&first).await;
    let unnamed = start("unnamed@127.0.0.1").await;
    let _discovery = unnamed.discover(Vec::<Contact>::new());
    ready(&unnamed).await;

    let node = start("a@127.0.0.1").await;
    let later = Contact::at(SocketAddr::from((ip(1), port)).into());
    let mut events = node.events();
    let _discovery = node.discover(vec![later]);
    assert_eq!(node.ready().await, Err(HealthError::Alone));
    notified(&mut events, |event| matches!(event, Notification::DialFailed { .. })).await;
    assert_eq!(node.ready().await, Err(HealthError::Alone));
    let _later = Node::start(at(1, port)).await.unwrap();
    ready(&node).await;
    assert_eq!(node.members().len(), 2);
}

#[tokio::test]
async fn a_node_whose_lookups_fail_is_not_ready_until_a_lookup_returns_only_itself() {
    let server = DnsServer::start().await;
    let port = reserved_address().port();
    let settings = at(1, port).discovery(by_name(&server, port));
    let (node, mut events) = Node::start_with_events(settings).await.unwrap();

    let first = soon(events.next()).await;
    assert!(matches!(first, Some(NodeEvent::DiscoveryFailed { .. })), "{first:?}");
    for verdict in [node.ready().await, node.health().await] {
        let Err(HealthError::NotDiscovered { reason }) = verdict else { panic!("{verdict:?}") };
        assert!(reason.contains(NAME) && reason.contains("does not exist"), "{reason}");
    }

    server.host(NAME, [ip(1)]);
    soon(async {
        while node.ready().await.is_err() {
            poll_delay().await;
        }
    })
    .await;
    assert_eq!(node.health().await, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn a_node_whose_discovery_provider_hangs_is_never_ready() {
    struct Silent;
    impl Discover for Silent {
        fn discover(&mut self) -> Discovering<'_> {
            Box::pin(std::future::pending())
        }
    }

    let mut settings = Settings::new("a@one".parse().unwrap());
    settings.driver.network = Some(SimulatedNetwork::new(1));
    let node = Node::start(settings).await.unwrap();
    let _discovery = node.discover(Silent);

    let mut seconds = tokio::time::interval(std::time::Duration::from_secs(1));
    for _ in 0..200 {
        seconds.tick().await;
        assert!(node.ready().await.is_err() && node.health().await.is_err());
    }
}

#[tokio::test]
async fn a_host_name_resolves_as_with_the_system_resolver() {
    let mut dns = Dns::host(&"localhost:9000".parse().unwrap()).unwrap();
    let found = dns.discover().await.unwrap().contacts;
    let expected: BTreeSet<_> = ("localhost", 9000).to_socket_addrs().unwrap().collect();
    assert_eq!(found, expected.into_iter().map(|at| Contact::at(at.into())).collect::<Vec<_>>());
}

#[tokio::test]
async fn srv_records_provide_hosts_and_ports() {
    let server = DnsServer::start().await;
    let (a, b) = (start("a@127.0.0.1").await, start("b@127.0.0.1").await);
    let port = |node: &Node| node.spec().addresses()[0].port;
    server.host("one.example.", [ip(1)]);
    let targets = [("one.example.", port(&a)), ("gone.example.", 9), ("one.example.", port(&b))];
    server.service("_partisan._tcp.example.", &targets);

    let c = start("c@127.0.0.1").await;
    let service = Dns::service("_partisan._tcp.example.").unwrap().resolvers([server.address]);
    let _discovery = c.discover(service);
    c.wait_until(DEADLINE, connects(3)).await.unwrap();
}

#[tokio::test]
async fn an_srv_lookup_expires_with_the_glue_that_it_used() {
    let server = DnsServer::start().await;
    server.service("_partisan._tcp.example.", &[("one.example.", 9000)]);
    let mut dns = Dns::service("_partisan._tcp.example.").unwrap().resolvers([server.address]);

    // The SRV record lasts for a second.
    for (host, last, ttl, contacts, seconds) in
        [("one.example.", 1, 60, 1, 1), ("ns.example.", 2, 0, 1, 1), ("one.example.", 3, 0, 2, 0)]
    {
        server.glue(host, ip(last), ttl);
        let found = soon(dns.discover()).await.unwrap();
        assert_eq!((found.contacts.len(), found.again.as_secs()), (contacts, seconds), "{last}");
    }
}

#[tokio::test]
async fn a_contact_file_is_reloaded_when_it_changes_and_its_errors_are_reported() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("nodes");
    let (a, b) = (start("a@127.0.0.1").await, start("b@127.0.0.1").await);
    std::fs::write(&path, "10.0.0.1\n").unwrap();
    let mut events = a.events();
    let interval = std::time::Duration::from_secs(1);

    let _discovery = a.discover(ContactFile::new(&path).every(interval));
    let told = soon(async {
        loop {
            if let NodeEvent::DiscoveryFailed { error, .. } = events.next().await.unwrap() {
                return error;
            }
        }
    });
    assert!(told.await.contains("nodes, line 1: \"10.0.0.1\" is not a valid address"));

    std::fs::write(&path, format!("{} # b\r\n", b.spec().addresses()[0])).unwrap();
    a.wait_until(DEADLINE, connects(2)).await.unwrap();
}

#[test]
#[cfg(feature = "cli")]
fn the_program_refuses_providers_that_it_cannot_use() {
    for (given, expected) in [
        ("dns:10.0.0.1:9000", "`10.0.0.1:9000` is no host name"),
        ("srv:store.example", "`store.example` is no service name"),
        ("consul:store", "write dns:NAME:PORT, srv:NAME or file:PATH"),
    ] {
        let mut program = Command::new(env!("CARGO_BIN_EXE_partisan"));
        let ended = program.args(["node", "--name", "a", "--discover", given]).output().unwrap();
        let error = String::from_utf8(ended.stderr).unwrap();
        assert_eq!(ended.status.code(), Some(2), "{error}");
        assert!(error.contains(expected), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_paused_simulated_node_does_not_poll_its_discovery_provider() {
    struct Counts(tokio::sync::mpsc::UnboundedSender<()>);

    impl Discover for Counts {
        fn discover(&mut self) -> Discovering<'_> {
            self.0.send(()).unwrap();
            Box::pin(std::future::pending())
        }
    }

    let network = SimulatedNetwork::new(1);
    let mut settings = settings("a@127.0.0.1");
    settings.driver.network = Some(network.clone());
    let node = Node::start(settings).await.unwrap();
    let (lookup, mut lookups) = tokio::sync::mpsc::unbounded_channel();

    network.pause(node.id());
    node.discover(Counts(lookup)).detach();
    assert!(tokio::time::timeout(DEADLINE, lookups.recv()).await.is_err());

    network.resume(node.id());
    assert_eq!(soon(lookups.recv()).await, Some(()));
}

#[tokio::test]
async fn a_node_rejoins_after_a_removal_while_it_was_down_but_not_after_one_while_it_runs() {
    let directory = tempfile::tempdir().unwrap();
    let a = start("a@127.0.0.1").await;
    let start_b = async || {
        let settings = settings("b@127.0.0.1").state_dir(directory.path());
        let (b, events) = Node::start_with_events(settings).await.unwrap();
        b.discover(vec![contact(&a)]).detach();
        (b, events)
    };
    let (b, _) = start_b().await;
    b.wait_until(DEADLINE, connects(2)).await.unwrap();
    b.shutdown().await;
    a.remove(b.id()).await.unwrap();

    let (b, mut events) = start_b().await;
    notified(&mut events, |event| *event == Notification::RemovedWhileDown).await;
    notified(&mut events, |event| matches!(event, Notification::JoinEnded { .. })).await;
    a.wait_until(DEADLINE, connects(2)).await.unwrap();
    assert_eq!(b.overview().await.concerns(), [""; 0]);

    a.remove(b.id()).await.unwrap();
    let has_ended = |event| matches!(event, Some(NodeEvent::DiscoveryEnded { .. }));
    soon(async { while !has_ended(events.next().await) {} }).await;
    assert!(b.overview().await.concerns()[0].contains("discovery has ended"));
    assert_eq!(b.ready().await, Ok(()));
    b.sync_join(contact(&a), DEADLINE).await.unwrap();
    assert_eq!(b.overview().await.concerns(), [""; 0]);
}
