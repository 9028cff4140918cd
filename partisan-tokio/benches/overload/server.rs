//! The second process: a node with one server, behind a link that may be slow.

use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use partisan_tokio::behaviour::{
    AsyncContext, AsyncServer, AsyncServerProcess, Protocol, StartOptions,
};
use partisan_tokio::membership::Address;
use partisan_tokio::{Node, ProcessName, Settings};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::time::{Instant, sleep_until};

use crate::Outcome;
use crate::harness::{node_name, usage};

/// The argument that starts this program as the second process. The speed of the link follows.
pub(crate) const ROLE: &str = "--serve";
pub(crate) const NAME: &str = "server";
/// The size in bytes of the link's receive buffer.
const LINK_BUFFER: usize = 32 << 10;

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Job {
    pub(crate) millis: u64,
    pub(crate) answer_bytes: usize,
}

#[derive(Debug)]
pub(crate) struct Worker;

impl Protocol for Worker {
    type Call = Job;
    type Reply = String;
    type Cast = ();
}

impl AsyncServer for Worker {
    async fn handle_call(&mut self, job: Job, _: &AsyncContext) -> String {
        if job.millis > 0 {
            tokio::time::sleep(Duration::from_millis(job.millis)).await;
        }
        "x".repeat(job.answer_bytes)
    }
}

/// Runs the second process, and prints its address. The first process kills it.
pub(crate) async fn run(speed: Option<u64>) -> Outcome {
    let link = TcpListener::bind("127.0.0.1:0").await?;
    let port = std::net::TcpListener::bind("127.0.0.1:0")?.local_addr()?;
    let [inner, outer] = [port, link.local_addr()?].map(|at| at.to_string().parse::<Address>());
    let inner = inner?;
    let outer = outer?;
    let address = if speed.is_some() { outer } else { inner.clone() };
    let settings = Settings::new(node_name(NAME)).listen([inner]).advertise([address.clone()]);
    let node = Node::start(settings).await?;
    let options = StartOptions::default().name(ProcessName::new("worker")?);
    node.start_server_with(options, AsyncServerProcess::of_async(Worker)).await?;
    println!("{address}");
    loop {
        tokio::spawn(proxy(link.accept().await?.0, port, speed.unwrap_or(u64::MAX)));
    }
}

/// Proxies one connection, and throttles the node's output to `speed` bytes per second.
async fn proxy(mut caller: TcpStream, node: SocketAddr, speed: u64) -> std::io::Result<()> {
    let socket = TcpSocket::new_v4()?;
    socket.set_recv_buffer_size(LINK_BUFFER as u32)?;
    let mut node = socket.connect(node).await?;
    caller.set_nodelay(true)?;
    node.set_nodelay(true)?;
    let (mut requests, mut to_caller) = caller.split();
    let (mut answers, mut to_node) = node.split();
    let throttled = async {
        let mut buffer = vec![0; LINK_BUFFER / 2];
        let mut due = Instant::now();
        while let count @ 1.. = answers.read(&mut buffer).await? {
            // A timer can fire up to 2 ms late, so allow catching up by that much.
            due = due.max(Instant::now() - Duration::from_millis(2));
            due += Duration::from_secs_f64(count as f64 / speed as f64);
            sleep_until(due).await;
            to_caller.write_all(&buffer[..count]).await?;
        }
        to_caller.shutdown().await
    };
    tokio::try_join!(throttled, tokio::io::copy(&mut requests, &mut to_node)).map(drop)
}

/// The second process, as the first one sees it.
pub(crate) struct Server {
    child: Child,
    pub(crate) address: Address,
}

impl Server {
    pub(crate) fn spawn(program: &Path, speed: Option<u64>) -> Outcome<Self> {
        let speed = speed.map_or_else(|| "fast".into(), |speed| speed.to_string());
        let mut child =
            Command::new(program).args([ROLE, &speed]).stdout(Stdio::piped()).spawn()?;
        let mut line = String::new();
        BufReader::new(child.stdout.take().ok_or("no output")?).read_line(&mut line)?;
        Ok(Self { child, address: line.trim().parse()? })
    }

    /// The peak resident memory in bytes; 0 on systems without `/proc`.
    pub(crate) fn peak_memory(&self) -> u64 {
        usage::peak_memory(self.child.id())
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // Both fail only if the process has already exited.
        _ = self.child.kill();
        _ = self.child.wait();
    }
}
