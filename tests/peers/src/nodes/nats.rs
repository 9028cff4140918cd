//! NATS: one server, and five clients with a connection each. It is core NATS, without the storage of
//! JetStream. The clients batch their writes, and skip the check of subjects.

use std::io::{self, BufRead, BufReader};
use std::process::{Child, Command, Stdio};

use async_nats::{Client, ConnectOptions, Subject};
use bytes::Bytes;
use futures_util::StreamExt;

use super::apart::{Shape, rotation};
use super::load::{Counter, Load};
use super::{PAYLOAD, RECEIVERS, Row, Work, keep};

/// Debian installs the program outside the `PATH` of ordinary users.
const PROGRAMS: [&str; 2] = ["nats-server", "/usr/sbin/nats-server"];

/// The server logs its address behind these words.
const LISTENING: &str = "Listening for client connections on ";

/// A server on a free port of the loopback interface. Dropping it ends the server, also in a panic.
pub(crate) struct NatsServer {
    process: Child,
    pub(super) address: String,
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

pub(super) async fn connect(address: &str) -> &'static Client {
    let options = ConnectOptions::new().skip_subject_validation(true);
    keep(options.connect(address).await.expect("the server listens"))
}

impl Drop for NatsServer {
    fn drop(&mut self) {
        // This fails if the server has ended already.
        _ = self.process.kill();
        _ = self.process.wait();
    }
}

pub(super) async fn rows(server: &NatsServer) -> Vec<Row> {
    let sender = connect(&server.address).await;
    let mut receivers = Vec::new();
    for _ in 0..RECEIVERS {
        receivers.push(connect(&server.address).await);
    }
    let row = |work, load| Row { work, name: "nats", load };
    vec![
        // This comes first: once later subscriptions of the receiver work, the server has this one.
        row(Work::Calls, requests(sender, receivers[0]).await),
        row(Work::OneWay, publications(sender, &receivers[..1], "one").await),
        row(Work::FanOut, publications(sender, &receivers, "all").await),
    ]
}

async fn publications(sender: &'static Client, receivers: &[&Client], name: &'static str) -> Load {
    let counters = Counter::many(receivers.len());
    for (client, counter) in receivers.iter().zip(counters) {
        count(client, name.to_owned(), counter).await;
    }
    let publish = move || async move {
        let sent = sender.publish(Subject::from_static(name), Bytes::from_static(PAYLOAD));
        sent.await.expect("connected");
    };
    Load::messages(counters, publish).await
}

async fn count(client: &Client, name: String, counter: &'static Counter) {
    let mut subscriber = client.subscribe(name).await.expect("connected");
    tokio::spawn(async move {
        while let Some(message) = subscriber.next().await {
            counter.on_message(message.payload.len());
        }
    });
}

pub(super) async fn subscribe(address: &str, subscriptions: Vec<(String, &'static Counter)>) {
    let client = connect(address).await;
    for (name, counter) in subscriptions {
        count(client, name, counter).await;
    }
    client.flush().await.expect("connected");
}

pub(super) async fn in_turn(
    sender: &'static Client,
    shape: Shape,
    counters: &'static [Counter],
) -> Load {
    let next = rotation(shape.names().map(|name| &*name.leak()).collect::<Vec<&'static str>>());
    let publish = move || async move {
        let sent = sender.publish(Subject::from_static(*next()), Bytes::from_static(PAYLOAD));
        sent.await.expect("connected");
    };
    Load::copies(counters, shape.subscribers, publish).await
}

async fn requests(sender: &'static Client, receiver: &'static Client) -> Load {
    let mut requests = receiver.subscribe("echo").await.expect("connected");
    tokio::spawn(async move {
        while let Some(request) = requests.next().await {
            let reply = request.reply.expect("a request");
            receiver.publish(reply, request.payload).await.expect("connected");
        }
    });
    Load::calls(move || async move {
        let answer = sender.request(Subject::from_static("echo"), Bytes::from_static(PAYLOAD));
        answer.await.expect("an answer").payload.len()
    })
}
