//! Tells the service manager (systemd) how the node is: the protocol of `sd_notify(3)`.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::text::harmless;
use crate::{HealthError, Node};

/// How long the start of the service waits for the node to be ready. The boot of the machine waits for
/// that start, and the other nodes may be down for any length of time.
const MAX_START: Duration = Duration::from_secs(20);
/// The longest time between two looks at a node that is not ready.
const CHECK: Duration = Duration::from_secs(1);

/// The service manager that started the program, if there is one that wants to be told. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct ServiceManager(Option<Arc<Manager>>);

#[derive(Debug)]
struct Manager {
    socket: Socket,
    has_started: AtomicBool,
    /// How often the manager wants to hear that the node works.
    watchdog: Option<Duration>,
}

impl ServiceManager {
    /// The one that the environment names.
    pub(crate) fn find() -> io::Result<Self> {
        let Some(address) = std::env::var_os("NOTIFY_SOCKET").filter(|text| !text.is_empty())
        else {
            return Ok(Self::default());
        };
        let number = |name| std::env::var(name).ok()?.parse::<u64>().ok();
        let is_meant = number("WATCHDOG_PID").is_none_or(|id| id == u64::from(std::process::id()));
        let watchdog = number("WATCHDOG_USEC").filter(|micros| is_meant && *micros > 0);
        Ok(Self(Some(Arc::new(Manager {
            socket: Socket::new(&address)?,
            has_started: AtomicBool::new(false),
            watchdog: watchdog.map(Duration::from_micros),
        }))))
    }

    /// Reports the end of the start, whether the node is ready, and, if the manager asks for it, that the
    /// node works. Ends when the node has stopped.
    pub(crate) async fn report(self, node: Node) {
        if let Some(manager) = self.0 {
            tokio::join!(biased; manager.report_start(&node), manager.feed_watchdog(&node));
        }
    }

    /// Reports that the node reads its settings again, until [`ServiceManager::reloaded`].
    pub(crate) fn reloading(&self) {
        if let Some(manager) = self.started() {
            manager.tell(&format!("RELOADING=1\nMONOTONIC_USEC={}", monotonic_micros()));
        }
    }

    pub(crate) fn reloaded(&self) {
        if let Some(manager) = self.started() {
            manager.tell("READY=1");
        }
    }

    pub(crate) fn stopping(&self) {
        if let Some(manager) = &self.0 {
            manager.tell("STOPPING=1\nSTATUS=stopping");
        }
    }

    fn started(&self) -> Option<&Manager> {
        self.0.as_deref().filter(|manager| manager.has_started.load(Ordering::Relaxed))
    }
}

impl Manager {
    /// Tells the status until the node is ready. The start ends then, or after [`MAX_START`].
    async fn report_start(&self, node: &Node) {
        let end = Instant::now() + MAX_START;
        let mut events = node.events();
        loop {
            let status = match node.ready().await {
                Ok(()) => return self.end_start(&format!("STATUS={} is ready", node.name())),
                Err(HealthError::Stopped) => return,
                Err(error) => format!("STATUS=not ready: {}", harmless(&error.to_string())),
            };
            if Instant::now() < end {
                self.tell(&format!("{status}\nEXTEND_TIMEOUT_USEC={}", MAX_START.as_micros()));
            } else {
                self.end_start(&status);
            }
            tokio::select! {
                biased;
                event = events.next() => if event.is_none() { return },
                () = sleep(CHECK) => {}
            }
        }
    }

    /// Tells a status, and the first time that the start has ended.
    fn end_start(&self, status: &str) {
        match self.has_started.swap(true, Ordering::Relaxed) {
            false => self.tell(&format!("READY=1\n{status}")),
            true => self.tell(status),
        }
    }

    async fn feed_watchdog(&self, node: &Node) {
        let Some(watchdog) = self.watchdog else { return };
        // The answer comes from the event loop of the node. A node that hangs gives none.
        while node.joins().await.is_ok() {
            if self.has_started.load(Ordering::Relaxed) {
                self.tell("WATCHDOG=1");
            }
            sleep(watchdog / 3).await;
        }
    }

    fn tell(&self, state: &str) {
        // The node does its work without the manager, too.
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
            // A manager that does not read must not stop the node.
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

    use crate::{Settings, SimulatedNetwork};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_start_ends_after_a_bounded_wait_while_the_node_is_still_not_ready() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("notify");
        let systemd = UnixDatagram::bind(&path).unwrap();
        systemd.set_nonblocking(true).unwrap();
        let socket = Socket::new(path.as_os_str()).unwrap();
        let manager = Manager { socket, has_started: false.into(), watchdog: Some(3 * CHECK) };
        let mut settings = Settings::new("a@one".parse().unwrap());
        settings.driver.network = Some(SimulatedNetwork::new(1));
        let node = Node::start(settings).await.unwrap();
        let starting = node.delay_ready();
        tokio::spawn(ServiceManager(Some(manager.into())).report(node.clone()));
        let told_within = async |seconds: u64| {
            let mut told = String::new();
            let mut buffer = [0; 512];
            for _ in 0..seconds {
                sleep(Duration::from_secs(1)).await;
                while let Ok(length) = systemd.recv(&mut buffer) {
                    told += &format!("{}\n", String::from_utf8_lossy(&buffer[..length]));
                }
            }
            told
        };
        let told = told_within(MAX_START.as_secs() - 1).await;
        assert!(told.contains("STATUS=not ready") && !told.contains("READY=1"), "{told}");
        let told = told_within(5).await;
        assert_eq!(told.matches("READY=1\nSTATUS=not ready").count(), 1, "{told}");
        assert!(told.contains("WATCHDOG=1"), "{told}");
        assert_eq!(node.ready().await, Err(HealthError::Starting));
        drop(starting);
        let told = told_within(2).await;
        assert!(told.contains("STATUS=a@one is ready") && !told.contains("READY=1"), "{told}");
    }
}
