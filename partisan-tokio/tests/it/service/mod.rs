//! The settings of a `Service` and its shutdown sequence, in virtual time.
#![cfg(feature = "service")]

mod mistakes;
#[cfg(all(unix, feature = "cli"))]
mod processes;
#[cfg(all(unix, feature = "cli"))]
mod rooms;
#[cfg(all(unix, feature = "cli"))]
mod upgrade;

use std::future::pending;
use std::net::SocketAddr;
use std::time::Duration;

use partisan_test_features::socket_dir;
use partisan_tokio::leases::LeaseOptions;
use partisan_tokio::operations::HealthError;
use partisan_tokio::testing::SimulatedNetwork;
use partisan_tokio::{Service, ServiceError, ServiceOptions, Settings, SettingsFile};
use serde::Deserialize;
use tokio::time::Instant;

const DEADLINE: Duration = Duration::from_secs(30);

#[derive(Debug, PartialEq, Deserialize)]
struct App {
    web: SocketAddr,
    #[serde(default)]
    database: Database,
}

#[derive(Debug, Default, PartialEq, Deserialize)]
struct Database {
    url: String,
    connections: u8,
}

fn simulated(network: &SimulatedNetwork, name: &str) -> ServiceOptions {
    let mut settings =
        Settings::new(name.parse().unwrap()).listen(["0.0.0.0:9000".parse().unwrap()]);
    settings.driver.network = Some(network.clone());
    settings.into()
}

fn alone() -> ServiceOptions {
    simulated(&SimulatedNetwork::new(1), "a@one")
}

#[tokio::test(start_paused = true)]
async fn services_form_a_cluster_with_leases_and_become_ready_once_they_run() {
    let network = SimulatedNetwork::new(1);
    let cluster = "join = ['one:9000']\n[leases]\nvoters = ['a@one', 'b@two']\nlength = '2s'";
    let a = Service::start(simulated(&network, "a@one").toml(cluster)).await.unwrap();
    let b = Service::start(simulated(&network, "b@two").toml(cluster)).await.unwrap();
    let node = b.node().clone();
    let leases = b.leases().unwrap().clone();
    node.wait_until(DEADLINE, |view| view.is_connected(a.node().id())).await.unwrap();
    let voters = [a.node().name(), node.name()];
    node.leases(LeaseOptions::new(&voters).length(Duration::from_secs(2))).await.unwrap();

    // Outlast the lease length of 2 s, during which a new voter does not vote.
    let _ = node.wait_until(Duration::from_secs(3), |_| false).await;
    assert_eq!(node.ready().await, Err(HealthError::Starting));

    let work = async {
        assert_eq!(node.ready().await, Ok(()));
        let holder = node.spawn(|mut process| async move { _ = process.receive().await });
        leases.hold("writer", holder.await.unwrap()).await.map(drop)
    };
    b.run_with(work).await.unwrap();
    assert_eq!(node.live().await, Err(HealthError::Stopped));
}

#[tokio::test(start_paused = true)]
async fn during_shutdown_the_application_finishes_while_the_node_is_live_but_not_ready() {
    let network = SimulatedNetwork::new(1);
    let service = Service::start(simulated(&network, "a@one")).await.unwrap();
    let node = service.node().clone();
    let stopping = service.stopping();

    let began = Instant::now();
    let work = async {
        stopping.await;
        let _ = node.wait_until(Duration::from_secs(1), |_| false).await;
        Err((node.live().await, node.ready().await))
    };

    let (outcome, ()) = tokio::join!(service.run_with(work), network.terminate(node.id()));
    assert_eq!(outcome, Err((Ok(()), Err(HealthError::Stopped))));
    assert_eq!(began.elapsed().as_secs(), 1);
}

#[tokio::test(start_paused = true)]
async fn application_work_that_never_finishes_is_canceled_after_the_grace_period() {
    let network = SimulatedNetwork::new(1);
    let options = simulated(&network, "a@one").toml("stop_grace = '7s'");
    let service = Service::start(options).await.unwrap();
    let id = service.node().id();

    let began = Instant::now();
    let running = service.run_with(pending::<Result<(), ()>>());
    assert_eq!(tokio::join!(running, network.terminate(id)).0, Ok(()));
    assert_eq!(began.elapsed().as_secs(), 7);
}

#[tokio::test(start_paused = true)]
async fn a_service_and_its_node_stop_together() {
    let service = Service::start(alone()).await.unwrap();
    let node = service.node().clone();
    let running = tokio::spawn(service.run());
    node.abort().await;
    tokio::time::timeout(DEADLINE, running).await.unwrap().unwrap();

    // Here the service is dropped at once, which must stop its node.
    let node = Service::start(alone()).await.unwrap().node().clone();
    tokio::time::timeout(DEADLINE, node.stopped()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn later_settings_sources_override_earlier_ones_key_by_key() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let text = "name = 'other'\n[config.manager.hyparview]\n[app.database]\nconnections = 4";
    std::fs::write(&file, text).unwrap();
    let options = alone()
        .toml("config.cluster = 'first'\napp.web = '127.0.0.1:1'\napp.database.connections = 1")
        .toml("config.cluster = 'second'\napp.database.url = 'db'\n[config.manager.static]");

    let starting = tokio::spawn(Service::start_with_app::<App>(options.file(file.path())));
    let (service, app) = starting.await.unwrap().unwrap();

    let database = Database { url: "db".into(), connections: 4 };
    assert_eq!(app, App { web: "127.0.0.1:1".parse().unwrap(), database });
    let node = service.node();
    assert_eq!((node.name().as_str(), node.config().cluster.as_str()), ("a@one", "second"));
    assert!(node.config().manager.has_partial_view());
    assert_eq!(node.spec().addresses()[0].port, 9000);
}

#[tokio::test(start_paused = true)]
async fn settings_errors_are_explained_without_echoing_application_values() {
    let web = "app.web = '127.0.0.1:1'\n";
    for (text, expected) in [
        (String::new(), "missing field `web`"),
        (format!("{web}app.wbe = 'hush'"), "no key `wbe` in [app]; write one of `web`, `database`"),
        (format!("{web}app.database.uri = 'hush'"), "no key `uri` in [app.database]"),
        (format!("{web}app.database.connections = 'hush'"), "line 2, `app.database.connections`"),
        (format!("{web}app.database.url = hush"), "a text needs quotes"),
        (format!("{web}jion = []"), "line 2, `jion`: there is no key"),
        (format!("{web}leases.length = '3s'"), "`leases.voters` is missing"),
        (format!("{web}[config.manager.client-server]"), "into `tags`"),
    ] {
        let error = Service::start_with_app::<App>(alone().toml(text)).await.unwrap_err();
        let message = format!("{error:?}");
        assert!(message.contains(expected) && !message.contains("hush"), "{message}");
        assert_eq!(error.exit_code(), 2);
    }

    let error = Service::start(alone().toml(web)).await.unwrap_err().to_string();
    assert!(error.contains("reads no table [app]"), "{error}");

    let service = Service::start(alone()).await.unwrap();
    assert!(matches!(service.leases(), Err(ServiceError::NoVoters)));
}

#[tokio::test(start_paused = true)]
async fn a_setting_that_is_ignored_at_startup_causes_a_warning() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let text =
        "join = ['two:9000']\ncontrol = 'a.sock'\nhttp = '127.0.0.1:0'\nleases.single_node = true";
    std::fs::write(&file, text).unwrap();
    let variables = [("PARTISAN_NAME", "a"), ("PARTISAN_APP_URL", "postgres://db")];
    let variables = variables.map(|(name, value)| (name.into(), value.into()));
    let read = SettingsFile::read_with_variables(Some(file.path()), None, variables).unwrap();
    let settings = read.settings.driver(Default::default());
    let warnings = settings.warnings();
    assert!(
        warnings[0].contains("does not apply `join`, `control`, `http`, `leases`"),
        "{warnings:?}"
    );
    assert!(warnings[1].contains("PARTISAN_APP_URL is no setting"), "{warnings:?}");
    assert_eq!(Service::start(settings).await.unwrap().warnings(), warnings);

    let service = Service::start(alone().file(file.path())).await.unwrap();
    let warnings = service.warnings().join("\n");
    for key in ["http", "control"] {
        assert!(
            warnings.contains(&format!("`{key}` is not used on a simulated machine")),
            "{warnings}"
        );
    }
    assert!(!warnings.contains("does not apply"), "{warnings}");
}

#[tokio::test(start_paused = true)]
async fn sessions_on_demand_default_to_enabled_if_the_overlay_needs_them() {
    let hyparview = "[config.manager.hyparview]\n";
    for (text, expected) in [
        (String::new(), false),
        ("[config.manager.static]".into(), false),
        ("config.on_demand.enabled = true".into(), true),
        (hyparview.into(), true),
        ("[config.manager.pluggable.strategy.scamp-v2]".into(), true),
        ("tags = ['client']\n[config.manager.client-server]".into(), true),
        (format!("{hyparview}[config.on_demand]\nidle = '1h'"), true),
        (format!("{hyparview}[config.on_demand]\nenabled = false"), false),
    ] {
        let service = tokio::spawn(Service::start(alone().toml(&text))).await.unwrap().unwrap();
        assert_eq!(service.node().config().on_demand.enabled, expected, "{text}");
    }
}

#[tokio::test]
async fn a_failed_start_leaves_nothing_running() {
    let directory = socket_dir();
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let settings = crate::support::settings("a").state_dir(directory.path());
    let text = format!("leases.single_node = true\nhttp = '{}'", taken.local_addr().unwrap());

    let error =
        Service::start(ServiceOptions::from(settings.clone()).toml(text)).await.unwrap_err();
    assert!(matches!(error, ServiceError::Http(_)) && error.exit_code() == 1, "{error}");

    // The first node would still hold the state directory.
    Service::start(settings).await.unwrap().run_with(async { Ok::<_, ()>(()) }).await.unwrap();
}

#[tokio::test]
async fn a_host_name_of_one_node_in_the_join_setting_is_a_single_join() {
    let a = crate::support::start("a@127.0.0.1").await;
    let join = format!("join = ['localhost:{}']", a.spec().addresses()[0].port);
    let options = ServiceOptions::from(crate::support::settings("b@127.0.0.1")).toml(join);
    let b = Service::start(options).await.unwrap();
    crate::support::fully_connected(b.node(), &a).await;
    crate::support::soon(async { while !b.node().joins().await.unwrap().is_empty() {} }).await;
    assert_eq!(b.node().counters().protocol.open_failed, 0);
}

#[tokio::test(start_paused = true)]
async fn a_name_in_the_join_setting_is_listed_and_retried_until_it_resolves() {
    let network = SimulatedNetwork::new(1);
    let a = Service::start(simulated(&network, "a@one").toml("join = ['all:9000']")).await.unwrap();
    let b = Service::start(simulated(&network, "b@two")).await.unwrap();
    let c = Service::start(simulated(&network, "c@three")).await.unwrap();
    let node = a.node().clone();
    tokio::spawn(a.run());

    let _ = node.wait_until(DEADLINE, |_| false).await;
    let [join] = &node.joins().await.unwrap()[..] else { panic!("not one join") };
    assert_eq!(join.contact.addresses, ["all:9000".parse().unwrap()]);
    assert_eq!(node.ready().await, Err(HealthError::Alone));

    // Now the name resolves to all three nodes.
    network.set_resolver(|_, _| Some((1..=3).map(|last| [10, 0, 0, last].into()).collect()));
    let has_both = |view: &partisan_tokio::membership::View| {
        view.is_connected(b.node().id()) && view.is_connected(c.node().id())
    };
    node.wait_until(2 * DEADLINE, has_both).await.unwrap();
}
