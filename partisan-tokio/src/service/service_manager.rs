//! Reports the node's state to the service manager (systemd) with the `sd_notify(3)` protocol.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::text::harmless;
use crate::Node;
use crate::operations::HealthError;

/// How long to wait for readiness before sending `READY=1` anyway. The machine's boot waits for
/// that message, and the other nodes may be down indefinitely.
const MAX_START: Duration = Duration::from_secs(20);
/// The maximum interval between readiness checks while the node is not ready.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The service manager that started the program, if it wants notifications. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct ServiceManager(Option<Arc<Manager>>);

#[derive(Debug)]
struct Manager {
    socket: Socket,
    has_started: AtomicBool,
    /// The manager's watchdog timeout, if it expects keep-alive pings.
    watchdog: Option<Duration>,
}

impl ServiceManager {
    /// Finds the service manager through `NOTIFY_SOCKET`.
    pub(crate) fn find() -> io::Result<Self> {
        let Some(address) = std::env::var_os("NOTIFY_SOCKET").filter(|text| !text.is_empty())
        else {
            return Ok(Self::default());
        };
        let number = |name| std::env::var(name).ok()?.parse::<u64>().ok();
        let is_for_this_process =
            number("WATCHDOG_PID").is_none_or(|id| id == u64::from(std::process::id()));
        let watchdog = number("WATCHDOG_USEC").filter(|micros| is_for_this_process && *micros > 0);
        Ok(Self(Some(Arc::new(Manager {
            socket: Socket::new(&address)?,
            has_started: AtomicBool::new(false),
            watchdog: watchdog.map(Duration::from_micros),
        }))))
    }

    /// Reports startup and readiness, and sends watchdog pings if the manager expects them. Returns
    /// at the latest once the node has stopped.
    pub(crate) async fn report(self, node: Node) {
        if let Some(manager) = self.0 {
            tokio::join!(biased; manager.report_start(&node), manager.feed_watchdog(&node));
        }
    }

    /// Reports that a reload is in progress, until [`ServiceManager::reloaded`] is called.
    pub(crate) fn reloading(&self) {
        if let Some(manager) = self.started() {
            manager.notify(&format!("RELOADING=1\nMONOTONIC_USEC={}", monotonic_micros()));
        }
    }

    pub(crate) fn reloaded(&self) {
        if let Some(manager) = self.started() {
            manager.notify("READY=1");
        }
    }

    pub(crate) fn stopping(&self) {
        if let Some(manager) = &self.0 {
            manager.notify("STOPPING=1\nSTATUS=stopping");
        }
    }

    fn started(&self) -> Option<&Manager> {
        self.0.as_deref().filter(|manager| manager.has_started.load(Ordering::Relaxed))
    }
}

impl Manager {
    /// Reports the status until the node is ready. Sends `READY=1` then, or after [`MAX_START`].
    async fn report_start(&self, node: &Node) {
        let end = Instant::now() + MAX_START;
        let mut events = node.events();
        loop {
            let status = match node.ready().await {
                Ok(()) => return self.finish_startup(&format!("STATUS={} is ready", node.name())),
                Err(HealthError::Stopped) => return,
                Err(error) => format!("STATUS=not ready: {}", harmless(&error.to_string())),
            };
            if Instant::now() < end {
                // Extend systemd's start timeout, so that it does not kill the waiting node.
                self.notify(&format!("{status}\nEXTEND_TIMEOUT_USEC={}", MAX_START.as_micros()));
            } else {
                self.finish_startup(&status);
            }
            tokio::select! {
                biased;
                event = events.next() => if event.is_none() { return },
                () = sleep(POLL_INTERVAL) => {}
            }
        }
    }

    /// Sends a status, preceded by `READY=1` the first time.
    fn finish_startup(&self, status: &str) {
        match self.has_started.swap(true, Ordering::Relaxed) {
            false => self.notify(&format!("READY=1\n{status}")),
            true => self.notify(status),
        }
    }

    async fn feed_watchdog(&self, node: &Node) {
        let Some(watchdog) = self.watchdog else { return };
        // `joins` is a round trip through the event loop, so the pings stop if the node hangs.
        while node.joins().await.is_ok() {
            if self.has_started.load(Ordering::Relaxed) {
                self.notify("WATCHDOG=1");
            }
            sleep(watchdog / 3).await;
        }
    }

    fn notify(&self, state: &str) {
        // Errors are ignored, because the node works without the service manager.
        let _ = self.socket.send(state);
    }
}

#[cfg(unix)]
use unix::{Socket, monotonic_micros};

#[cfg(unix)]
mod unix {
    use std::ffi::OsStr;
    use std::io;
    use std::os::unix::ffi::OsStrExt;
    use std::os::unix::net::{SocketAddr, UnixDatagram};

    #[derive(Debug)]
    pub(super) struct Socket {
        socket: UnixDatagram,
        manager: SocketAddr,
    }

    impl Socket {
        /// A socket to an address that is a path, or an abstract name after an `@`.
        pub(super) fn new(address: &OsStr) -> io::Result<Self> {
            let manager = match address.as_bytes().split_first() {
                Some((b'@', name)) => abstract_address(name)?,
                _ => SocketAddr::from_pathname(address)?,
            };
            let socket = UnixDatagram::unbound()?;
            // Nonblocking, so that a manager that does not read cannot stall the node.
            socket.set_nonblocking(true)?;
            Ok(Self { socket, manager })
        }

        pub(super) fn send(&self, state: &str) -> io::Result<usize> {
            self.socket.send_to_addr(state.as_bytes(), &self.manager)
        }
    }

    #[cfg(target_os = "linux")]
    fn abstract_address(name: &[u8]) -> io::Result<SocketAddr> {
        use std::os::linux::net::SocketAddrExt;
        SocketAddr::from_abstract_name(name)
    }

    #[cfg(not(target_os = "linux"))]
    fn abstract_address(_: &[u8]) -> io::Result<SocketAddr> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// The time on the clock by which the manager orders reloads.
    pub(super) fn monotonic_micros() -> i64 {
        let now = rustix::time::clock_gettime(rustix::time::ClockId::Monotonic);
        now.tv_sec * 1_000_000 + now.tv_nsec / 1000
    }
}

#[cfg(not(unix))]
use elsewhere::{Socket, monotonic_micros};

#[cfg(not(unix))]
mod elsewhere {
    use std::ffi::OsStr;
    use std::io;

    #[derive(Debug)]
    pub(super) struct Socket;

    impl Socket {
        pub(super) fn new(_: &OsStr) -> io::Result<Self> {
            Err(io::ErrorKind::Unsupported.into())
        }

        pub(super) fn send(&self, _: &str) -> io::Result<usize> {
            Err(io::ErrorKind::Unsupported.into())
        }
    }

    pub(super) fn monotonic_micros() -> i64 {
        0
    }
}

#[cfg(all(test, unix))]
mod tests {
    use std::os::unix::net::UnixDatagram;

    use crate::Settings;
    use crate::testing::SimulatedNetwork;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn startup_is_reported_after_a_timeout_even_if_the_node_is_not_ready() {
        let directory = partisan_test_features::socket_dir();
        let path = directory.path().join("notify");
        let systemd = UnixDatagram::bind(&path).unwrap();
        systemd.set_nonblocking(true).unwrap();
        let socket = Socket::new(path.as_os_str()).unwrap();
        let manager =
            Manager { socket, has_started: false.into(), watchdog: Some(3 * POLL_INTERVAL) };

        let mut settings = Settings::new("a@one".parse().unwrap());
        settings.driver.network = Some(SimulatedNetwork::new(1));
        let node = Node::start(settings).await.unwrap();
        let starting = node.delay_ready();
        tokio::spawn(ServiceManager(Some(manager.into())).report(node.clone()));

        let received_within = async |seconds: u64| {
            let mut received = String::new();
            let mut buffer = [0; 512];
            for _ in 0..seconds {
                sleep(Duration::from_secs(1)).await;
                while let Ok(length) = systemd.recv(&mut buffer) {
                    received += &format!("{}\n", String::from_utf8_lossy(&buffer[..length]));
                }
            }
            received
        };

        let received = received_within(MAX_START.as_secs() - 1).await;
        assert!(
            received.contains("STATUS=not ready") && !received.contains("READY=1"),
            "{received}"
        );

        let received = received_within(5).await;
        assert_eq!(received.matches("READY=1\nSTATUS=not ready").count(), 1, "{received}");
        assert!(received.contains("WATCHDOG=1"), "{received}");
        assert_eq!(node.ready().await, Err(HealthError::Starting));

        drop(starting);
        let received = received_within(2).await;
        assert!(
            received.contains("STATUS=a@one is ready") && !received.contains("READY=1"),
            "{received}"
        );
    }
}
