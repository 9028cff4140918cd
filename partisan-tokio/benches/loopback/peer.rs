//! The second process: the same program, controlled through its standard input.

use std::io::{BufRead, BufReader, Write};
use std::net::SocketAddr;
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use partisan_tokio::membership::Address;
use rustls::pki_types::CertificateDer;
use tokio::net::TcpListener;
use tokio::runtime::Runtime;

use crate::harness::usage::{cpu, memory};
use crate::{bare, node, stream, tls};

/// The argument that starts this program as the second process.
pub(crate) const ROLE: &str = "--peer";

/// The number of received messages or stream bytes. Per-thread counters would be faster, but nodes
/// and the baseline both pay for this one.
static RECEIVED: AtomicU64 = AtomicU64::new(0);

/// Adds to the number of received messages.
pub(crate) fn count(messages: u64) {
    RECEIVED.fetch_add(messages, Ordering::Relaxed);
}

/// Runs the second process. It starts its servers, prints their addresses, and answers commands
/// until its input ends.
pub(crate) fn run(runtime: &Runtime, encrypted: bool) {
    let (addresses, _kept) = runtime.block_on(async {
        let node = Arc::new(node::start("peer", encrypted).await);
        tokio::spawn(node::sink(node.inbox().expect("taken once")));
        tokio::spawn(node::echo(Arc::clone(&node)));
        let stalled = node::STALLED.map(|name| node.register(name).expect("registered once"));
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let bare = listener.local_addr().expect("bound");
        let (acceptor, certificate) = encrypted.then(tls::acceptor).unzip();
        tokio::spawn(bare::serve(listener, acceptor.clone()));
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let raw = listener.local_addr().expect("bound");
        tokio::spawn(stream::serve_bare(listener, acceptor));
        tokio::spawn(stream::serve(node.listen_for_streams(stream::name()).await.expect("free")));
        let certificate = certificate.map(|certificate| hex(&certificate)).unwrap_or_default();
        let address = node.spec().addresses()[0].clone();
        (format!("{address} {bare} {raw} {certificate}"), (node, stalled))
    });
    say(&addresses);
    for line in std::io::stdin().lines() {
        let line = line.expect("the first process writes lines");
        match line.split_once(' ') {
            None if line == "begin" => RECEIVED.store(0, Ordering::Relaxed),
            None => {}
            Some((_, count)) => {
                let count = count.parse().expect("a number");
                while RECEIVED.load(Ordering::Relaxed) < count {
                    std::thread::sleep(Duration::from_micros(300));
                }
            }
        }
        say(&format!("{} {}", cpu().as_nanos(), memory()));
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn bytes(hex: &str) -> Vec<u8> {
    let byte = |start| u8::from_str_radix(&hex[start..start + 2], 16).expect("two digits");
    (0..hex.len()).step_by(2).map(byte).collect()
}

fn say(line: &str) {
    let mut out = std::io::stdout().lock();
    writeln!(out, "{line}").and_then(|()| out.flush()).expect("the first process reads");
}

/// The resources that the second process has used so far.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Used {
    pub(crate) cpu: Duration,
    /// The resident memory in bytes.
    pub(crate) memory: u64,
}

/// The second process, as the first one sees it.
#[derive(Debug)]
pub(crate) struct Peer {
    pub(crate) node: Address,
    pub(crate) bare: SocketAddr,
    /// The address that accepts unframed TCP streams.
    pub(crate) raw: SocketAddr,
    /// The certificate of the bare streams, if they are encrypted.
    pub(crate) certificate: Option<CertificateDer<'static>>,
    child: Child,
    to: Option<ChildStdin>,
    from: BufReader<ChildStdout>,
}

impl Peer {
    pub(crate) fn spawn(threads: usize, encrypted: bool) -> Self {
        let program = std::env::current_exe().expect("this program has a path");
        let mut child = Command::new(program)
            .args([ROLE, "--threads", &threads.to_string()])
            .args(encrypted.then_some("--tls"))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("this program can be started once more");
        let to = child.stdin.take();
        let mut from = BufReader::new(child.stdout.take().expect("piped"));
        let mut line = String::new();
        from.read_line(&mut line).expect("the second process tells its addresses");
        let mut words = line.split_whitespace();
        let mut word = || words.next().expect("three addresses");
        let node = word();
        let bare = word();
        let raw = word();
        Self {
            node: node.parse().expect("an address"),
            bare: bare.parse().expect("an address"),
            raw: raw.parse().expect("an address"),
            certificate: words.next().map(|hex| bytes(hex).into()),
            child,
            to,
            from,
        }
    }

    fn ask(&mut self, what: &str) -> Used {
        let to = self.to.as_mut().expect("open until the end");
        writeln!(to, "{what}").expect("the second process reads");
        let mut line = String::new();
        self.from.read_line(&mut line).expect("the second process answers");
        let (cpu, memory) = line.trim().split_once(' ').expect("two numbers");
        Used {
            cpu: Duration::from_nanos(cpu.parse().expect("a number")),
            memory: memory.parse().expect("a number"),
        }
    }

    /// Resets the number of received messages.
    pub(crate) fn begin(&mut self) -> Used {
        self.ask("begin")
    }

    /// Waits until this many messages have arrived.
    pub(crate) fn received(&mut self, messages: u64) -> Used {
        self.ask(&format!("await {messages}"))
    }

    /// Queries the resource usage without changing the count.
    pub(crate) fn used(&mut self) -> Used {
        self.ask("used")
    }
}

impl Drop for Peer {
    fn drop(&mut self) {
        // The second process ends when its input ends.
        self.to = None;
        let _ = self.child.wait();
    }
}
