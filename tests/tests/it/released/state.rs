//! State files from nodes of the releases: for every manager, the files of a cluster of three,
//! and those of a voter.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use partisan_proto::config::{
    ClientServerConfig, HyParViewConfig, ManagerConfig, PluggableConfig, ScampConfig, StaticConfig,
    StaticPeer, StrategyConfig,
};
use partisan_proto::endpoint::{Endpoint, EndpointOptions};
use partisan_proto::interface::Snapshot;
use partisan_proto::types::Tag;
use partisan_proto::{Config, Incarnation, Instant, Node, NodeId, NodeOptions, NodeSpec, Outbox};
use partisan_tests::tcp_config;
use partisan_tokio::leases::LeaseOptions;
use partisan_tokio::{NodeName, Settings};

use super::release;

/// The managers and, for each of the nodes n1 to n3, the nodes that it knew.
fn clusters() -> Vec<(&'static str, ManagerConfig, [&'static [usize]; 3])> {
    let scamp = |strategy| {
        ManagerConfig::Pluggable(PluggableConfig { strategy, ..PluggableConfig::default() })
    };
    let all: [&[usize]; 3] = [&[1, 2, 3]; 3];
    vec![
        ("pluggable", ManagerConfig::default(), all),
        ("hyparview", HyParViewConfig::default().into(), all),
        ("client-server", ManagerConfig::ClientServer(ClientServerConfig::default()), all),
        ("static", ManagerConfig::Static(StaticConfig::default()), [&[1], &[1, 2], &[1, 3]]),
        (
            "scamp-v1",
            scamp(StrategyConfig::ScampV1(ScampConfig::default())),
            [&[1, 2, 3], &[1, 2, 3], &[1, 3]],
        ),
        (
            "scamp-v2",
            scamp(StrategyConfig::ScampV2(ScampConfig::default())),
            [&[1, 2, 3], &[1, 2, 3], &[1, 3]],
        ),
    ]
}

fn name(number: usize) -> NodeName {
    NodeName::new(&format!("n{number}@127.0.0.1")).unwrap()
}

/// Starts a node with this state. Returns the members and the nodes in its views.
fn known_after_restart(manager: ManagerConfig, number: usize, state: &[u8]) -> BTreeSet<NodeId> {
    let snapshot = Snapshot::decode(state).unwrap();
    assert_eq!(snapshot.name, name(number));

    let config = Arc::new(Config { manager, ..Config::default() });
    let role = if number == 3 { "client" } else { "server" };
    let tags = vec![Tag::new(role).unwrap()];
    let address = "127.0.0.1:1".parse().unwrap();
    let options = NodeOptions {
        spec: NodeSpec::new(name(number), vec![address], &config.channels, tags).unwrap(),
        incarnation: Incarnation(snapshot.incarnation.0 + 1),
        seed: [7; 32],
        snapshot: Some(snapshot),
        manager: None,
    };
    let node = Node::start(Instant::ZERO, options, config, &mut Outbox::default()).unwrap();

    let members = node.members().into_iter().map(|member| member.spec.id());
    let views = node.views();
    members.chain(views.active).chain(views.passive).collect()
}

#[test]
fn a_node_of_every_manager_finds_its_cluster_again() {
    let releases = [release("0.1.0"), release("0.1.1")];
    let all = releases.iter().flat_map(|release| clusters().into_iter().map(move |c| (release, c)));
    for (release, (kind, manager, known)) in all {
        for (number, expected) in (1..).zip(known) {
            let file = format!("state/{kind}/membership-{}.state", name(number).id());
            let state = fs::read(release.join(file)).unwrap();
            assert_eq!(Snapshot::decode(&state).unwrap().encode(), state, "it is written as then");
            let known = known_after_restart(manager.clone(), number, &state);
            let expected = expected.iter().map(|number| name(*number).id()).collect();
            assert_eq!(known, expected, "{release:?}, {kind}, node {number}");
        }
    }
}

/// Node 1 had node 2 in its settings, and the application joined node 3.
#[test]
fn a_static_node_of_0_1_5_keeps_a_configured_peer_only_while_its_settings_list_it() {
    let state = fs::read(release("0.1.5").join("state/static-peers.state")).unwrap();
    let known = |peers| {
        let manager = ManagerConfig::Static(StaticConfig { peers, ..StaticConfig::default() });
        known_after_restart(manager, 1, &state)
    };

    let second = StaticPeer { name: name(2), addresses: vec!["127.0.0.1:2".parse().unwrap()] };
    assert_eq!(known(vec![second]), [1, 2, 3].map(|number| name(number).id()).into());
    assert_eq!(known(vec![]), [1, 3].map(|number| name(number).id()).into());
}

/// This node knew no other node, so it dials none.
#[tokio::test]
async fn the_driver_reads_files_with_the_names_of_the_releases() {
    for release in [release("0.1.0"), release("0.1.1")] {
        let directory = copy(&release.join("state/static"));
        let file = directory.path().join(format!("membership-{}.state", name(1).id()));
        let before = read(&file);

        start_and_stop(ManagerConfig::Static(StaticConfig::default()), directory.path()).await;
        let after = read(&file);

        assert!(after.incarnation > before.incarnation);
        assert_eq!(after.joined, before.joined, "its membership continues");
    }
}

/// With another name for its manager, a node would set its stored state aside.
#[tokio::test]
async fn the_driver_names_every_manager_as_0_1_1_does() {
    for (kind, manager, _) in clusters() {
        let directory = tempfile::tempdir().unwrap();
        start_and_stop(manager, directory.path()).await;
        let file = format!("membership-{}.manager", name(1).id());
        let named = |folder: &Path| {
            let text = fs::read_to_string(folder.join(&file)).unwrap();
            text.split_whitespace().next().unwrap().to_owned()
        };
        assert_eq!(named(directory.path()), named(&release("0.1.1").join("state").join(kind)));
    }
}

/// The stored number is ahead of the time of day, from which a voter without a file would count.
#[tokio::test]
async fn a_voter_counts_on_from_the_fencing_number_that_0_1_2_stored() {
    const STORED: u64 = 6_000_000_000_256;
    let directory = copy(&release("0.1.2").join("state/voter"));
    let settings =
        Settings::new(name(1)).state_dir(directory.path()).config(tcp_config(Config::default()));
    let node = partisan_tokio::Node::start(settings).await.unwrap();
    assert_eq!(node.recovered(), None);
    let options = LeaseOptions::new(&[name(1)]).length(Duration::from_secs(1));
    let leases = node.leases(options).await.unwrap();

    let fence = async {
        let mut attempts = tokio::time::interval(Duration::from_millis(50));
        loop {
            attempts.tick().await;
            let holder = node.spawn(async |mut process| _ = process.receive().await).await.unwrap();
            let Ok(lease) = leases.hold("orders", holder).await else { continue };
            match lease.fence().await {
                Ok(fence) => return fence,
                Err(_) => _ = lease.release().await,
            }
        }
    };

    let fence = tokio::time::timeout(Duration::from_secs(30), fence).await.unwrap();
    assert!(fence > STORED, "{fence}");
    node.shutdown().await;
}

/// The state reserves tokens ahead of its incarnation, from which a voter would count otherwise.
#[test]
fn an_endpoint_counts_on_from_the_fencing_token_that_0_1_3_stored() {
    const RESERVED: u64 = 1_800_000_000_256;
    let token = first_token_of_endpoint(read(&release("0.1.3").join("state/endpoint-voter.state")));
    assert!(token > RESERVED, "{token}");
}

/// Runs an endpoint as the only voter. Returns its first fencing token.
fn first_token_of_endpoint(stored: Snapshot) -> u64 {
    let mut options = EndpointOptions::new(name(1), vec![], Duration::ZERO, || [7; 32]);
    options.stored = Some(stored);
    let mut endpoint = Endpoint::start(Instant::ZERO, options).unwrap();
    let holder = endpoint.attach(Instant::ZERO, Default::default()).unwrap();
    let leases = endpoint.leases(Instant::ZERO, LeaseOptions::single_node(&name(1))).unwrap();

    let hold = endpoint.request(Instant::ZERO, leases.hold("orders", holder));
    let mut fence = None;
    for now in (0..2_000).map(|millis| Instant::ZERO + Duration::from_millis(millis)) {
        while endpoint.poll_io(now).is_some() {}
        if let Some(fence) = &fence {
            if let Some(token) = endpoint.take_outcome(fence) {
                return token.unwrap();
            }
        } else if let Some(lease) = endpoint.take_outcome(&hold) {
            fence = Some(endpoint.request(now, lease.unwrap().fence()));
        }
    }
    panic!("no fencing token within two seconds");
}

/// Copies the files of a release, so that a node can change them.
fn copy(folder: &Path) -> tempfile::TempDir {
    let directory = tempfile::tempdir().unwrap();
    for entry in fs::read_dir(folder).unwrap().map(Result::unwrap) {
        fs::copy(entry.path(), directory.path().join(entry.file_name())).unwrap();
    }
    directory
}

async fn start_and_stop(manager: ManagerConfig, directory: &Path) {
    let config = tcp_config(Config { manager, ..Config::default() });
    let mut settings = Settings::new(name(1)).state_dir(directory).config(config);
    settings.tags = vec![Tag::new("server").unwrap()];
    let node = partisan_tokio::Node::start(settings).await.unwrap();
    assert_eq!(node.recovered(), None);
    node.shutdown().await;
}

fn read(file: &Path) -> Snapshot {
    Snapshot::decode(&fs::read(file).unwrap()).unwrap()
}
