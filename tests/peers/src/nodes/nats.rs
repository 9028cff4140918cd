//! NATS: one server, and five clients with a connection each. It is core NATS, without the storage of
//! JetStream. The clients batch their writes, skip the check of subjects, and get no echo of
//! their own messages.

use std::io::{self, BufRead, BufReader};
use std::process::{Child, Command, Stdio};

use async_nats::{Client, ConnectOptions, Subject};
use bytes::Bytes;
use futures_util::StreamExt;

use super::flow::round_robin;
use super::load::{Bursts, Counter, Load};
use super::{ECHO, Flow, PAYLOAD, Receivers, Row, Work, keep};

/// Debian installs the program outside the `PATH` of ordinary users.
const PROGRAMS: [&str; 2] = ["nats-server", "/usr/sbin/nats-server"];

/// The server logs its address behind these words.
const LISTENING: &str = "Listening for client connections on ";

/// A server on a free port of the loopback interface. Dropping it ends the server, also in a panic.
pub(crate) struct NatsServer {
    process: Child,
    address: String,
}

impl NatsServer {
    pub(crate) fn start() -> Result<Self, String> {
        let spawn = |program| {
            let mut command = Command::new(program);
            command.args(["--addr", "127.0.0.1", "--port", "-1"]).stderr(Stdio::piped()).spawn()
        };
        let process = spawn(PROGRAMS[0]).or_else(|_| spawn(PROGRAMS[1])).map_err(|error| {
            format!(
                "nats-server does not start: {error}. Install it (on Debian: `apt install \
                 nats-server`), or leave NATS out with `--only` or `--measure`."
            )
        })?;
        let mut server = Self { process, address: String::new() };
        let mut log = BufReader::new(server.process.stderr.take().expect("piped"));
        let mut text = String::new();
        while log.read_line(&mut text).is_ok_and(|bytes| bytes > 0) {
            if let Some((_, address)) = text.split_once(LISTENING) {
                server.address = address.trim().to_owned();
                // A full pipe would stop the server.
                std::thread::spawn(move || io::copy(&mut log, &mut io::sink()));
                return Ok(server);
            }
        }
        Err(format!("nats-server ended before it listened:\n{text}"))
    }

    /// The identifier of its process.
    pub(super) fn id(&self) -> u32 {
        self.process.id()
    }
}

impl Drop for NatsServer {
    fn drop(&mut self) {
        // This fails if the server has ended already.
        _ = self.process.kill();
        _ = self.process.wait();
    }
}

/// Starts the sender and its receivers.
pub(super) async fn start(server: &NatsServer) -> (Receivers, Vec<Row>) {
    let sender = connect(&server.address).await;
    let receivers = Receivers::start("nats", &server.address);
    let mut rows = vec![Row { work: Work::Calls, name: "nats", load: requests(sender) }];
    for flow in Flow::COMMON {
        let load = publications(sender, flow, receivers.counters(flow)).await;
        rows.push(Row { work: flow.into(), name: "nats", load });
    }
    subscribe(sender, Flow::AllSend, receivers.counter_of_sender()).await;
    let load = receivers.all_send(bursts(sender)).await;
    rows.push(Row { work: Work::AllSend, name: "nats", load });
    (receivers, rows)
}

/// Starts a receiver, which connects to the server at `address`.
pub(super) async fn receive(
    address: &str,
    index: usize,
    flows: Vec<(Flow, &'static Counter)>,
) -> Bursts {
    let client = connect(address).await;
    if index == 0 {
        serve_echo(client).await;
    }
    for (flow, counter) in flows {
        subscribe(client, flow, counter).await;
    }
    client.flush().await.expect("connected");
    bursts(client)
}

async fn subscribe(client: &Client, flow: Flow, counter: &'static Counter) {
    for name in flow.subscriptions('*') {
        let mut subscriber = client.subscribe(subject(&name)).await.expect("connected");
        tokio::spawn(async move {
            while let Some(message) = subscriber.next().await {
                counter.on_message(message.payload.len());
            }
        });
    }
}

/// NATS separates levels by dots.
fn subject(name: &str) -> String {
    name.replace('/', ".")
}

fn bursts(client: &'static Client) -> Bursts {
    let subject: &str = Flow::AllSend.names().next().expect("one name").leak();
    Bursts::spawn(move || async move {
        let sent = client.publish(Subject::from_static(subject), Bytes::from_static(PAYLOAD));
        sent.await.expect("connected");
    })
}

async fn connect(address: &str) -> &'static Client {
    let options = ConnectOptions::new().skip_subject_validation(true).no_echo();
    keep(options.connect(address).await.expect("the server listens"))
}

async fn publications(sender: &'static Client, flow: Flow, counters: &'static [Counter]) -> Load {
    let next = round_robin(
        flow.names().map(|name| &*subject(&name).leak()).collect::<Vec<&'static str>>(),
    );
    let publish = move || async move {
        let sent = sender.publish(Subject::from_static(next()), Bytes::from_static(PAYLOAD));
        sent.await.expect("connected");
    };
    Load::messages(counters, flow, publish).await
}

fn requests(sender: &'static Client) -> Load {
    Load::calls(move || async move {
        let reply = sender.request(Subject::from_static(ECHO), Bytes::from_static(PAYLOAD));
        reply.await.expect("a reply").payload.len()
    })
}

async fn serve_echo(client: &'static Client) {
    let mut requests = client.subscribe(ECHO).await.expect("connected");
    tokio::spawn(async move {
        while let Some(request) = requests.next().await {
            let reply = request.reply.expect("a request");
            client.publish(reply, request.payload).await.expect("connected");
        }
    });
}
