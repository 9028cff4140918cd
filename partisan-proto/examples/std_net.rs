//! Runs a node without a runtime, in a simple event loop that polls non-blocking `std::net`
//! sockets.
//!
//! Start one node in a terminal, and further nodes in other terminals:
//!
//! ```text
//! cargo run -p partisan-proto --example std_net -- a@localhost 127.0.0.1:9001
//! cargo run -p partisan-proto --example std_net -- b@localhost 127.0.0.1:9002 127.0.0.1:9001
//! ```
//!
//! Each node greets every node that connects, and prints the messages that it receives. It stores
//! its members in the file `NAME.state`. With `--for SECONDS` before the name, it shuts down
//! gracefully after that time. The `mio` example adds TLS and readiness-based I/O.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::thread::{self, JoinHandle};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use std::{env, fs};

use partisan_proto::endpoint::{Endpoint, EndpointEvent, EndpointOptions, Io};
use partisan_proto::interface::Snapshot;
use partisan_proto::types::{ConnectionId, OpenError};
use partisan_proto::wire::Destination;
use partisan_proto::{Contact, Instant, Notification, SendReliable};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

fn main() -> Result<()> {
    let mut arguments: Vec<String> = env::args().skip(1).collect();
    let mut stop_at = None;
    if arguments.len() > 1 && arguments[0] == "--for" {
        stop_at = Some(Instant::from_secs(arguments[1].parse()?));
        arguments.drain(..2);
    }
    let [name, listen, contacts @ ..] = &arguments[..] else {
        return Err(
            "usage: std_net [--for SECONDS] NAME LISTEN_ADDRESS [CONTACT_ADDRESS...]".into()
        );
    };

    let mut driver = Driver::start(name, listen)?;
    for contact in contacts {
        driver.endpoint.join(driver.now(), Contact::at(contact.parse()?))?;
    }

    while !driver.endpoint.is_stopped() {
        driver.turn()?;
        let now = driver.now();
        let endpoint = &mut driver.endpoint;

        while let Some(event) = endpoint.poll_event() {
            match event {
                EndpointEvent::Notification(Notification::NodeUp { spec, .. }) => {
                    println!("connected to {}", spec.name());
                    let greeting = SendReliable::new(spec.id(), format!("hello from {name}"));
                    if let Err(error) = endpoint.send_reliable(now, greeting) {
                        println!("failed: {error}");
                    }
                }
                EndpointEvent::Notification(down @ Notification::NodeDown { .. }) => {
                    println!("{down}")
                }
                EndpointEvent::Reply { result: Err(error), .. } => println!("failed: {error}"),
                _ => {}
            }
        }

        while let Some(message) = endpoint.recv(&Destination::Inbox) {
            println!("{} says: {}", message.from, message.payload.escape_ascii());
        }

        if stop_at.take_if(|at| *at <= now).is_some() {
            endpoint.stop(now);
        }
    }
    Ok(())
}

/// Runs an endpoint: owns its sockets, its clock and its state file.
struct Driver {
    endpoint: Endpoint,
    started: std::time::Instant,
    file: String,
    listener: TcpListener,
    sockets: BTreeMap<ConnectionId, TcpStream>,
    /// Each dial runs on its own thread, because `std::net` has only a blocking `connect`.
    dials: BTreeMap<ConnectionId, JoinHandle<io::Result<TcpStream>>>,
}

impl Driver {
    fn start(name: &str, listen: &str) -> Result<Self> {
        let listener = TcpListener::bind(listen)?;
        listener.set_nonblocking(true)?;
        let entropy = || {
            let mut seed = [0; 32];
            getrandom::fill(&mut seed).expect("the operating system has random numbers");
            seed
        };
        let since_1970 = SystemTime::now().duration_since(UNIX_EPOCH)?;
        let addresses = vec![listener.local_addr()?.into()];
        let file = format!("{name}.state");
        let mut options = EndpointOptions::new(name.parse()?, addresses, since_1970, entropy);
        options.stored = fs::read(&file).ok().map(|bytes| Snapshot::decode(&bytes)).transpose()?;
        let started = std::time::Instant::now();
        let endpoint = Endpoint::start(Instant::ZERO, options)?;
        let (sockets, dials) = Default::default();
        Ok(Self { endpoint, started, file, listener, sockets, dials })
    }

    fn now(&self) -> Instant {
        Instant::ZERO + self.started.elapsed()
    }

    /// Polls all sockets, and performs the tasks of the endpoint.
    fn turn(&mut self) -> io::Result<()> {
        if self.endpoint.wake_at().is_none_or(|at| at > self.now()) {
            thread::sleep(Duration::from_millis(1));
        }
        let now = self.now();

        if let Ok((socket, from)) = self.listener.accept() {
            let id = self.endpoint.accept(now, Some(from.ip()));
            self.add(id, socket).unwrap_or_else(|_| self.endpoint.on_broken(now, id));
        }

        // Each dial blocks a thread of its own. Collect those that have finished.
        for (id, dial) in std::mem::take(&mut self.dials) {
            if !dial.is_finished() {
                self.dials.insert(id, dial);
                continue;
            }
            let dialed = dial.join().expect("a dial does not panic");
            match dialed.and_then(|socket| self.add(id, socket)) {
                Ok(()) => self.endpoint.on_connected(now, id),
                Err(error) if error.kind() == ErrorKind::ConnectionRefused => {
                    self.endpoint.on_connect_failed(now, id, OpenError::Refused);
                }
                Err(_) => self.endpoint.on_connect_failed(now, id, OpenError::Unreachable),
            }
        }

        for (&id, socket) in &mut self.sockets {
            serve(&mut self.endpoint, now, id, socket);
        }

        while let Some(task) = self.endpoint.poll_io(now) {
            match task {
                Io::Connect(id, address) => {
                    self.dials
                        .insert(id, thread::spawn(move || TcpStream::connect(address.to_string())));
                }
                // Nothing to do, because the next iteration polls every socket.
                Io::Read(_) | Io::Write(_) => {}
                Io::Shutdown(id) => {
                    if let Some(socket) = self.sockets.get(&id) {
                        _ = socket.shutdown(Shutdown::Write);
                    }
                }
                Io::Close(id) => {
                    self.sockets.remove(&id);
                    self.dials.remove(&id);
                }
                Io::Store(state) => {
                    // Replace the file by a rename, so that a crash cannot leave half of it.
                    let path = format!("{}.new", self.file);
                    let mut new = fs::File::create(&path)?;
                    new.write_all(&state)?;
                    new.sync_all()?;
                    fs::rename(path, &self.file)?;
                }
            }
        }
        Ok(())
    }

    fn add(&mut self, id: ConnectionId, socket: TcpStream) -> io::Result<()> {
        socket.set_nonblocking(true)?;
        self.sockets.entry(id).or_insert(socket).set_nodelay(true)
    }
}

/// Reads from a socket if the endpoint has buffer space, and writes until the socket would block.
fn serve(endpoint: &mut Endpoint, now: Instant, id: ConnectionId, socket: &mut TcpStream) {
    match endpoint.read_buffer(id).map(|buffer| socket.read(buffer)) {
        Some(Ok(count)) => endpoint.on_read(now, id, count),
        Some(Err(error)) if error.kind() != ErrorKind::WouldBlock => endpoint.on_broken(now, id),
        Some(Err(_)) | None => {}
    }
    while let Some(Ok(count @ 1..)) = endpoint.write_buffer(id).map(|bytes| socket.write(bytes)) {
        endpoint.on_written(now, id, count);
    }
}
