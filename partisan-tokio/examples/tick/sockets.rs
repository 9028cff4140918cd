//! The sockets, the clocks and the file of an endpoint, on mio.

use std::collections::HashMap;
use std::fs;
use std::io::ErrorKind::{Interrupted, WouldBlock};
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Shutdown};
use std::path::PathBuf;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use mio::net::{TcpListener, TcpStream};
use mio::{Events, Interest, Poll, Token};
use partisan_proto::endpoint::{Endpoint, EndpointOptions, Io};
use partisan_proto::interface::Snapshot;
use partisan_proto::types::{ConnectionId, OpenError};
use partisan_proto::{Config, Instant, NodeName};

pub(crate) type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

const LISTENER: Token = Token(usize::MAX);

pub(crate) struct Sockets {
    pub(crate) endpoint: Endpoint,
    started: std::time::Instant,
    file: PathBuf,
    poll: Poll,
    listener: TcpListener,
    open: HashMap<ConnectionId, TcpStream>,
}

impl Sockets {
    pub(crate) fn start(name: NodeName, config: Config, file: PathBuf) -> Result<Self> {
        let mut listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0).into())?;
        let poll = Poll::new()?;
        let started = std::time::Instant::now();
        poll.registry().register(&mut listener, LISTENER, Interest::READABLE)?;
        let entropy = || {
            let mut seed = [0; 32];
            getrandom::fill(&mut seed).expect("the operating system has random numbers");
            seed
        };
        let since_1970 = || SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let addresses = vec![listener.local_addr()?.into()];
        let mut options = EndpointOptions::new(name, addresses, since_1970(), entropy);
        options.config = config;
        options.set_clocks(move || Instant::ZERO + started.elapsed(), since_1970);
        // A turn delays a tick by this much at most, and by the step that has begun.
        options.limits.turn_time = Duration::from_millis(2);
        options.stored = fs::read(&file).ok().map(|bytes| Snapshot::decode(&bytes)).transpose()?;
        let endpoint = Endpoint::start(Instant::ZERO, options)?;
        Ok(Self { endpoint, started, file, poll, listener, open: HashMap::new() })
    }

    pub(crate) fn now(&self) -> Instant {
        Instant::ZERO + self.started.elapsed()
    }

    /// Runs turns until the `deadline`. It runs one in any case, so a late loop keeps its leases.
    pub(crate) fn run_until(&mut self, deadline: Instant) -> io::Result<()> {
        self.turn(deadline)?;
        while self.now() < deadline {
            self.turn(deadline)?;
        }
        Ok(())
    }

    fn turn(&mut self, deadline: Instant) -> io::Result<()> {
        let mut ready = Events::with_capacity(256);
        let wake_at = self.endpoint.wake_at().map_or(deadline, |at| at.min(deadline));
        match self.poll.poll(&mut ready, Some(wake_at.since(self.now()))) {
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
                Io::Connect(id, address) => {
                    let to = address.to_string().parse().map_err(io::Error::other);
                    if to.and_then(TcpStream::connect).and_then(|it| self.add(id, it)).is_err() {
                        self.endpoint.on_connect_failed(self.now(), id, OpenError::Unreachable);
                    }
                }
                Io::Read(id) => self.read(id),
                Io::Write(id) => self.write(id),
                Io::Shutdown(id) => _ = self.open.get(&id).map(|it| it.shutdown(Shutdown::Write)),
                Io::Close(id) => _ = self.open.remove(&id),
                Io::Store(state) => self.store(&state)?,
            }
        }
        // The game asks its handles in each tick, so it needs no events.
        while self.endpoint.poll_event().is_some() {}
        Ok(())
    }

    /// Returns when a loss of power cannot undo the state: it has the fencing token.
    fn store(&self, state: &[u8]) -> io::Result<()> {
        let new = self.file.with_extension("new");
        let mut file = fs::File::create(&new)?;
        file.write_all(state).and_then(|()| file.sync_all())?;
        fs::rename(new, &self.file)?;
        let directory = self.file.parent().filter(|_| cfg!(unix));
        directory.map_or(Ok(()), |directory| fs::File::open(directory)?.sync_all())
    }

    fn add(&mut self, id: ConnectionId, mut socket: TcpStream) -> io::Result<()> {
        let both = Interest::READABLE | Interest::WRITABLE;
        self.poll.registry().register(&mut socket, Token(id.as_u64() as usize), both)?;
        self.open.entry(id).or_insert(socket).set_nodelay(true)
    }

    fn on_ready(&mut self, id: ConnectionId) {
        let (now, Some(socket)) = (self.now(), self.open.get(&id)) else { return };
        // The endpoint ignores these reports unless it dials this socket.
        match socket.take_error().unwrap_or_else(Some) {
            Some(_) => self.endpoint.on_connect_failed(now, id, OpenError::Unreachable),
            None if socket.peer_addr().is_ok() => self.endpoint.on_connected(now, id),
            None => {}
        }
        self.read(id);
        self.write(id);
    }

    fn read(&mut self, id: ConnectionId) {
        let (now, Some(mut socket)) = (self.now(), self.open.get(&id)) else { return };
        match self.endpoint.read_buffer(id).map(|buffer| socket.read(buffer)) {
            Some(Ok(count)) => self.endpoint.on_read(now, id, count),
            Some(Err(error)) if error.kind() != WouldBlock => self.endpoint.on_broken(now, id),
            Some(Err(_)) | None => {}
        }
    }

    fn write(&mut self, id: ConnectionId) {
        let (now, Some(mut socket)) = (self.now(), self.open.get(&id)) else { return };
        while let Some(bytes) = self.endpoint.write_buffer(id) {
            let Ok(count @ 1..) = socket.write(bytes) else { return };
            self.endpoint.on_written(now, id, count);
        }
    }
}
