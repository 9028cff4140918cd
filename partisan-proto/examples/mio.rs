//! A complete node on mio: single-threaded, with TLS, persistent state and a supervised server.
//!
//! ```text
//! export PARTISAN_SECRET=$(partisan secret)
//! cargo run -p partisan-proto --features tls --example mio -- b@localhost 127.0.0.1:9002 127.0.0.1:9001
//! ```
//!
//! The arguments are the node's name, its listen address, and the addresses of its contacts. The
//! node runs a server named `counter`, and prints the start of each message in its inbox. To
//! demonstrate backpressure, the message `pause` makes it stop reading the inbox for four seconds.

use std::collections::HashMap;
use std::io::ErrorKind::{ConnectionRefused, Interrupted, WouldBlock};
use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, ToSocketAddrs};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use std::{env, fs};

use mio::net::{TcpListener, TcpStream};
use mio::{Events, Interest, Poll, Token};
use partisan_proto::config::Secret;
use partisan_proto::endpoint::{EncryptionMode, Endpoint, EndpointEvent, EndpointOptions, Io};
use partisan_proto::interface::{Delivery, Snapshot};
use partisan_proto::processes::ActorContext;
use partisan_proto::processes::behaviour::supervisor::Strategy;
use partisan_proto::processes::behaviour::{
    CallResult, Caller, ChildSpec, GenServer, Never, Next, Protocol, ServerProcess, Supervisor,
    SupervisorProcess,
};
use partisan_proto::types::{ConnectionId, OpenError};
use partisan_proto::wire::Destination;
use partisan_proto::{Address, Contact, Instant};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

const LISTENER: Token = Token(usize::MAX);

fn main() -> Result<()> {
    let arguments: Vec<String> = env::args().skip(1).collect();
    let [name, listen, contacts @ ..] = &arguments[..] else {
        return Err("usage: mio NAME LISTEN_ADDRESS [CONTACT_ADDRESS...]".into());
    };
    let secret = env::var("PARTISAN_SECRET").or(Err("set PARTISAN_SECRET"))?;

    let mut driver =
        Driver::start(name, listen.parse()?, secret, format!("{name}.state").as_ref())?;
    for contact in contacts {
        driver.endpoint.join(driver.now(), Contact::at(contact.parse()?))?;
    }

    let mut paused_until = None;
    loop {
        driver.turn(paused_until)?;

        while let Some(event) = driver.endpoint.poll_event() {
            match event {
                EndpointEvent::Notification(notification) => eprintln!("{notification}"),
                EndpointEvent::Report { report, .. } => eprintln!("{report}"),
                _ => {}
            }
        }

        // A message that ends in "pause" stops reading the inbox for a while, to show backpressure.
        paused_until.take_if(|until| *until <= driver.now());
        while paused_until.is_none()
            && let Some(Delivery { from, payload, .. }) = driver.endpoint.recv(&Destination::Inbox)
        {
            println!("{from}: {}", payload[..payload.len().min(60)].escape_ascii());
            let pauses = payload.ends_with(b"pause");
            paused_until = pauses.then(|| driver.now() + Duration::from_secs(4));
        }
    }
}

/// Adds the number in each call to its count, and replies with the sum.
#[derive(Debug, Default)]
pub(crate) struct Counter(u64);

impl Protocol for Counter {
    type Call = u64;
    type Reply = u64;
    type Cast = Never;
}

impl GenServer for Counter {
    type Continue = ();

    fn handle_call(
        &mut self,
        more: u64,
        _: Caller<u64>,
        _: &mut ActorContext<'_>,
    ) -> CallResult<Self> {
        self.0 = self.0.checked_add(more).expect("the supervisor starts a new counter");
        CallResult::reply(self.0)
    }

    fn handle_cast(&mut self, cast: Never, _: &mut ActorContext<'_>) -> Next<Self> {
        match cast {}
    }
}

/// Runs an endpoint: owns its sockets, its clock and its state file.
pub(crate) struct Driver {
    pub(crate) endpoint: Endpoint,
    started: std::time::Instant,
    file: PathBuf,
    poll: Poll,
    listener: TcpListener,
    sockets: HashMap<ConnectionId, TcpStream>,
}

impl Driver {
    pub(crate) fn start(name: &str, at: SocketAddr, secret: String, file: &Path) -> Result<Self> {
        let poll = Poll::new()?;
        let mut listener = TcpListener::bind(at)?;
        poll.registry().register(&mut listener, LISTENER, Interest::READABLE)?;
        let entropy = || {
            let mut seed = [0; 32];
            getrandom::fill(&mut seed).expect("the operating system has random numbers");
            seed
        };
        let since_1970 = SystemTime::now().duration_since(UNIX_EPOCH)?;
        let addresses = vec![listener.local_addr()?.into()];
        let mut options = EndpointOptions::new(name.parse()?, addresses, since_1970, entropy);
        options.config.secret = Some(Secret(secret));
        options.encryption = EncryptionMode::Required;
        options.stored = fs::read(file).ok().map(|bytes| Snapshot::decode(&bytes)).transpose()?;
        let mut endpoint = Endpoint::start(Instant::ZERO, options)?;

        let counter = ChildSpec::new("counter", || ServerProcess::new(Counter::default()));
        let supervisor =
            Supervisor::new(Strategy::OneForOne).child(counter.name("counter".parse()?));
        endpoint.spawn(Instant::ZERO, SupervisorProcess::new(supervisor), Default::default())?;
        let started = std::time::Instant::now();
        let sockets = HashMap::new();
        Ok(Self { endpoint, started, file: file.into(), poll, listener, sockets })
    }

    pub(crate) fn now(&self) -> Instant {
        Instant::ZERO + self.started.elapsed()
    }

    /// Runs one iteration of the event loop. Blocks until I/O, the next timer or `deadline`.
    pub(crate) fn turn(&mut self, deadline: Option<Instant>) -> io::Result<()> {
        let mut ready = Events::with_capacity(256);
        let wake_at = self.endpoint.wake_at().into_iter().chain(deadline).min();
        match self.poll.poll(&mut ready, wake_at.map(|at| at.since(self.now()))) {
            Err(error) if error.kind() != Interrupted => return Err(error),
            _ => {}
        }

        while let Ok((socket, from)) = self.listener.accept() {
            let id = self.endpoint.accept(self.now(), Some(from.ip()));
            self.add(id, socket).unwrap_or_else(|_| self.endpoint.on_broken(self.now(), id));
        }

        for event in ready.iter().filter(|event| event.token() != LISTENER) {
            self.on_ready(ConnectionId::from_u64(event.token().0 as u64));
        }

        while let Some(task) = self.endpoint.poll_io(self.now()) {
            match task {
                Io::Connect(id, address) => self.connect(id, &address),
                Io::Read(id) => self.read(id),
                Io::Write(id) => self.write(id),
                Io::Shutdown(id) => _ = self.sockets.get(&id).map(|s| s.shutdown(Shutdown::Write)),
                Io::Close(id) => _ = self.sockets.remove(&id),
                Io::Store(state) => {
                    let mut new = fs::File::create(self.file.with_extension("new"))?;
                    new.write_all(&state).and_then(|()| new.sync_all())?;
                    fs::rename(self.file.with_extension("new"), &self.file)?;
                }
            }
        }
        Ok(())
    }

    /// DNS resolution blocks the event loop. If that matters, move it to another thread.
    fn connect(&mut self, id: ConnectionId, address: &Address) {
        let Some(to) = address.to_string().to_socket_addrs().ok().and_then(|mut all| all.next())
        else {
            return self.endpoint.on_connect_failed(self.now(), id, OpenError::Unresolved);
        };
        if TcpStream::connect(to).and_then(|socket| self.add(id, socket)).is_err() {
            self.endpoint.on_connect_failed(self.now(), id, OpenError::Unreachable);
        }
    }

    fn add(&mut self, id: ConnectionId, mut socket: TcpStream) -> io::Result<()> {
        let both = Interest::READABLE | Interest::WRITABLE;
        self.poll.registry().register(&mut socket, Token(id.as_u64() as usize), both)?;
        self.sockets.entry(id).or_insert(socket).set_nodelay(true)
    }

    fn on_ready(&mut self, id: ConnectionId) {
        let (now, Some(socket)) = (self.now(), self.sockets.get(&id)) else { return };
        // The endpoint ignores these calls unless it is still dialing on this socket.
        match socket.take_error().unwrap_or_else(Some).map(|error| error.kind()) {
            Some(ConnectionRefused) => self.endpoint.on_connect_failed(now, id, OpenError::Refused),
            Some(_) => self.endpoint.on_connect_failed(now, id, OpenError::Unreachable),
            None if socket.peer_addr().is_ok() => self.endpoint.on_connected(now, id),
            None => {}
        }
        self.read(id);
        self.write(id);
    }

    fn read(&mut self, id: ConnectionId) {
        let (now, Some(mut socket)) = (self.now(), self.sockets.get(&id)) else { return };
        match self.endpoint.read_buffer(id).map(|buffer| socket.read(buffer)) {
            Some(Ok(count)) => self.endpoint.on_read(now, id, count),
            Some(Err(error)) if error.kind() != WouldBlock => self.endpoint.on_broken(now, id),
            Some(Err(_)) | None => {}
        }
    }

    fn write(&mut self, id: ConnectionId) {
        let (now, Some(mut socket)) = (self.now(), self.sockets.get(&id)) else { return };
        while let Some(bytes) = self.endpoint.write_buffer(id) {
            let Ok(count @ 1..) = socket.write(bytes) else { return };
            self.endpoint.on_written(now, id, count);
        }
    }
}
