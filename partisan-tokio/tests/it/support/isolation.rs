//! Keeps tests over real TCP independent of each other, and of the load on the machine.

use std::net::{SocketAddr, TcpListener};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::FutureExt;
use partisan_test_features::raise_open_file_limit;
use partisan_tokio::settings::{ClusterName, Config, DriverConfig};
use socket2::{Domain, Socket, Type};

/// A timeout that load does not make fire. A test that needs it to fire calls [`skip`].
pub const LONG_TIMEOUT: Duration = Duration::from_secs(20);

/// The default configuration, with the test's own cluster name and long timeouts.
pub fn tcp_config() -> Config {
    raise_open_file_limit();
    let mut config = Config { cluster: cluster_name(), ..Config::default() };
    config.connections.dial_timeout = LONG_TIMEOUT;
    config.connections.handshake_timeout = LONG_TIMEOUT;
    config.connections.keep_alive.ping_timeout = LONG_TIMEOUT;
    config
}

/// The same settings as environment variables, for a node in a child process.
pub fn tcp_variables() -> [(&'static str, String); 4] {
    raise_open_file_limit();
    let timeout = || format!("{}s", LONG_TIMEOUT.as_secs());
    [
        ("PARTISAN_CLUSTER", cluster_name().to_string()),
        ("PARTISAN_CONNECTIONS_DIAL_TIMEOUT", timeout()),
        ("PARTISAN_CONNECTIONS_HANDSHAKE_TIMEOUT", timeout()),
        ("PARTISAN_CONNECTIONS_KEEP_ALIVE_PING_TIMEOUT", timeout()),
    ]
}

/// The default driver, with long timeouts.
pub fn driver() -> DriverConfig {
    DriverConfig {
        flush_deadline: LONG_TIMEOUT,
        process_grace: LONG_TIMEOUT,
        shutdown_grace: 2 * LONG_TIMEOUT,
        ..DriverConfig::default()
    }
}

/// The cluster name of the calling thread. Each running test has a thread of its own.
///
/// Nodes keep dialing the port of a stopped member, which a node of another test may get next. With
/// equal names, the two clusters would merge.
pub fn cluster_name() -> ClusterName {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    thread_local! {
        static NUMBER: u64 = NEXT.fetch_add(1, Ordering::Relaxed);
    }
    NUMBER.with(|number| format!("test-{}-{number}", std::process::id())).parse().unwrap()
}

/// A loopback address that refuses connections until the test starts a node there.
///
/// The port is left in `TIME_WAIT`. For about a minute, the system then gives it to no other test
/// that asks for a free port, but a listener with `SO_REUSEADDR` can bind it.
pub fn reserved_address() -> SocketAddr {
    let any_port = SocketAddr::from(([127, 0, 0, 1], 0));
    let listener = TcpListener::bind(any_port).unwrap();

    // Use the client's port, because a child process that another test is just starting can keep
    // the listener open.
    let client = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    client.set_reuse_address(true).unwrap();
    client.bind(&any_port.into()).unwrap();
    client.connect(&listener.local_addr().unwrap().into()).unwrap();
    let _server = listener.accept().unwrap();

    // The side that closes first enters `TIME_WAIT`.
    client.shutdown(std::net::Shutdown::Write).unwrap();
    client.local_addr().unwrap().as_socket().unwrap()
}

/// Moves the clock of a single-threaded runtime forward, so that timeouts fire when the test is
/// ready for them.
///
/// The clock does not stay paused, because tokio would then jump to the next timeout whenever all
/// tasks wait for sockets.
pub fn skip(span: Duration) {
    tokio::time::pause();
    // The first poll moves the clock, and the rest only yields.
    tokio::time::advance(span).now_or_never();
    tokio::time::resume();
}
