//! Tells the service manager (systemd) how the node is: the protocol of `sd_notify(3)`.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use partisan_tokio::Node;

/// How often a node that is not ready yet asks for more time to start.
const PATIENCE: Duration = Duration::from_secs(10);

/// The service manager that started the program, if there is one that wants to be told. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct ServiceManager(Option<Arc<Manager>>);

#[derive(Debug)]
struct Manager {
    socket: Socket,
    is_ready: AtomicBool,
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
            is_ready: AtomicBool::new(false),
            watchdog: watchdog.map(Duration::from_micros),
        }))))
    }

    /// Reports when the node is ready, and then, if the manager asks for it, that it works. Ends when
    /// the node has stopped.
    pub(crate) async fn report(self, node: Node) {
        let Some(manager) = self.0 else { return };
        let mut events = node.events();
        while let Err(error) = node.ready().await {
            let wait = 3 * PATIENCE.as_micros();
            manager.tell(&format!("STATUS=not ready: {error}\nEXTEND_TIMEOUT_USEC={wait}"));
            tokio::select! {
                biased;
                event = events.next() => if event.is_none() { return },
                () = tokio::time::sleep(PATIENCE) => {}
            }
        }
        drop(events);
        manager.is_ready.store(true, Ordering::Relaxed);
        manager.tell(&format!("READY=1\nSTATUS={} is ready", node.name()));
        let Some(watchdog) = manager.watchdog else { return };
        // The answer comes from the event loop of the node. A node that hangs gives none.
        while node.joins().await.is_ok() {
            manager.tell("WATCHDOG=1");
            tokio::time::sleep(watchdog / 3).await;
        }
    }

    /// Reports that the node reads its settings again, until [`ServiceManager::reloaded`].
    pub(crate) fn reloading(&self) {
        if let Some(manager) = self.ready() {
            manager.tell(&format!("RELOADING=1\nMONOTONIC_USEC={}", monotonic_micros()));
        }
    }

    pub(crate) fn reloaded(&self) {
        if let Some(manager) = self.ready() {
            manager.tell("READY=1");
        }
    }

    pub(crate) fn stopping(&self) {
        if let Some(manager) = &self.0 {
            manager.tell("STOPPING=1\nSTATUS=stopping");
        }
    }

    fn ready(&self) -> Option<&Manager> {
        self.0.as_deref().filter(|manager| manager.is_ready.load(Ordering::Relaxed))
    }
}

impl Manager {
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
