//! Parallel lanes where one connection is the limit, after the benchmark of the Partisan paper
//! (USENIX ATC 2019).
//!
//! Two nodes without encryption exchange payloads of 512 kB through a [relay](crate::relay), and so
//! do as many bare connections as there are lanes. Each lane has two senders, or 16 of acknowledged
//! messages, which make a backlog of 2 s. Each monotonic key offers the rate of one lane. A row
//! warms up for ten times `--millis`, and is then measured once, for as long.
//!
//! The relay's limit keeps the CPU from being the bottleneck. Plain messages, acknowledged messages and function calls
//! in either direction all carry as much as the bare connections. With four lanes, the eight senders of monotonic
//! values have one key each. These keys hash to only three lanes, so the fourth stays idle.

use std::error::Error;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use partisan_tokio::messaging::SendReliable;
use partisan_tokio::{CallOptions, Contact, Node, NodeId, SendOptions, Settings};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, interval, sleep_until};

use crate::harness::{Latency, Plan, TIMEOUT, Table, figure, runtime, text};
use crate::relay;

const PAYLOAD_BYTES: usize = 512_000;
const ROWS: [(&str, Traffic); 6] = [
    ("uploads", Traffic::Upload),
    ("downloads", Traffic::Download),
    ("plain", Traffic::Plain),
    ("acknowledged", Traffic::Acknowledged),
    ("monotonic, window 16", Traffic::Monotonic(16)),
    ("monotonic, window 1", Traffic::Monotonic(1)),
];

type Outcome<T = ()> = Result<T, Box<dyn Error + Send + Sync>>;

#[derive(Clone, Copy, PartialEq)]
enum Traffic {
    Upload,
    Download,
    Plain,
    Acknowledged,
    /// With this `monotonic_window`.
    Monotonic(usize),
}

/// What has arrived during one measurement.
#[derive(Clone)]
struct Arrivals {
    began: Instant,
    /// The age of each payload at its arrival.
    ages: Arc<Mutex<Vec<Duration>>>,
    relayed_bytes: Arc<AtomicUsize>,
}

impl Arrivals {
    fn add(&self, sent: Duration) {
        self.ages.lock().unwrap().push(self.began.elapsed() - sent);
    }

    fn take(&self) -> (Vec<Duration>, usize) {
        (
            std::mem::take(&mut self.ages.lock().unwrap()),
            self.relayed_bytes.swap(0, Ordering::Relaxed),
        )
    }
}

pub(crate) fn table(plan: &Plan, threads: usize) {
    let mut table = Table::start("Limited: payloads of 512 kB, at 4 MB/s for each connection");
    let time = 10 * plan.time;
    for lanes in [1, 4, 16] {
        // Dropping the runtime ends the traffic.
        let run = |traffic| {
            runtime(threads).block_on(measure(traffic, lanes, time)).expect("loopback works")
        };
        let (bare, _) = run(None);
        for (name, traffic) in ROWS {
            let (ages, relayed_bytes) = run(Some(traffic));
            let bytes = (ages.len() * PAYLOAD_BYTES) as f64;
            table.row(&[
                text("", 20, name),
                figure("lanes", 0, lanes),
                figure("MB/s", 1, bytes / 1e6 / time.as_secs_f64()),
                figure("nodes/bare", 2, ages.len() as f64 / bare.len() as f64),
                figure("wire/payload", 2, relayed_bytes as f64 / bytes),
                figure("p50 age, s", 2, Latency::of(ages).p50 / 1e6),
            ]);
        }
    }
}

/// Measures bare connections if there is no `traffic`.
async fn measure(
    traffic: Option<Traffic>,
    lanes: usize,
    time: Duration,
) -> Outcome<(Vec<Duration>, usize)> {
    let arrivals =
        Arrivals { began: Instant::now(), ages: Arc::default(), relayed_bytes: Arc::default() };
    let relay = TcpListener::bind("127.0.0.1:0").await?;
    match traffic {
        Some(traffic) => start_nodes(relay, traffic, lanes, arrivals.clone()).await?,
        None => start_bare(relay, lanes, &arrivals).await?,
    }

    sleep_until(Instant::now() + time).await;
    arrivals.take();
    sleep_until(Instant::now() + time).await;
    Ok(arrivals.take())
}

async fn start_bare(relay: TcpListener, lanes: usize, arrivals: &Arrivals) -> Outcome {
    let address = relay.local_addr()?;
    let server = TcpListener::bind("127.0.0.1:0").await?;
    tokio::spawn(relay::run(relay, server.local_addr()?, arrivals.relayed_bytes.clone()));

    for _ in 0..lanes {
        let mut writer = TcpStream::connect(address).await?;
        let (mut reader, _) = server.accept().await?;
        let payload = vec![0; PAYLOAD_BYTES];
        let mut buffer = payload.clone();
        let arrivals = arrivals.clone();
        tokio::spawn(async move { while writer.write_all(&payload).await.is_ok() {} });
        tokio::spawn(async move {
            while reader.read_exact(&mut buffer).await.is_ok() {
                arrivals.add(Duration::ZERO);
            }
        });
    }
    Ok(())
}

async fn start_nodes(
    relay: TcpListener,
    traffic: Traffic,
    lanes: usize,
    arrivals: Arrivals,
) -> Outcome {
    let address = relay.local_addr()?;
    let mut config = format!(
        "[config]\nchannels.bulk.parallelism = {lanes}\ndelivery.max_outstanding_bytes = 200000000"
    );
    if let Traffic::Monotonic(window) = traffic {
        config +=
            &format!("\nchannels.bulk.monotonic = true\ndelivery.monotonic_window = {window}");
    }
    let client =
        Node::start(Settings::from_toml(&format!("name = 'client@127.0.0.1'\n{config}"))?).await?;
    let listen = TcpListener::bind("127.0.0.1:0").await?.local_addr()?;
    let settings = format!(
        "name = 'server@127.0.0.1'\nlisten = ['{listen}']\nadvertise = ['{address}']\n{config}"
    );
    let server = Node::start(Settings::from_toml(&settings)?).await?;
    tokio::spawn(relay::run(relay, listen, arrivals.relayed_bytes.clone()));

    server.register_function("put", |_: String| async { Ok::<_, ()>(()) })?;
    server.register_function("get", |(): ()| async { Ok::<_, ()>("x".repeat(PAYLOAD_BYTES)) })?;
    let mut inbox = server.inbox()?;
    client.sync_join(Contact::at(address.into()), TIMEOUT).await?;

    let senders = lanes * if traffic == Traffic::Acknowledged { 16 } else { 2 };
    for key in 0..senders as u64 {
        tokio::spawn(send(client.clone(), server.id(), traffic, key, arrivals.clone()));
    }
    tokio::spawn(async move {
        let _running = server;
        while let Some(message) = inbox.recv().await {
            arrivals.add(message.decode::<(Duration, String)>().expect("a payload").0);
        }
    });
    Ok(())
}

async fn send(node: Node, to: NodeId, traffic: Traffic, key: u64, arrivals: Arrivals) -> Outcome {
    let channel = node.channel("bulk").expect("it is configured");
    let call = CallOptions::from(TIMEOUT).channel(channel);
    let options = SendOptions::default().channel(channel);
    let payload = "x".repeat(PAYLOAD_BYTES);
    let mut ticks =
        interval(Duration::from_secs_f64(PAYLOAD_BYTES as f64 / relay::BYTES_PER_SECOND));

    loop {
        let sent = arrivals.began.elapsed();
        let message = (sent, &payload);
        match traffic {
            Traffic::Upload => {
                node.rpc(to, "put", &payload, call).await.map(|()| arrivals.add(sent))?
            }
            Traffic::Download => {
                node.rpc(to, "get", &(), call).await.map(|_: String| arrivals.add(sent))?
            }
            Traffic::Plain => node.send(to, &message, &options).await?,
            Traffic::Acknowledged => {
                node.send_reliable(SendReliable { channel, ..SendReliable::of(to, &message)? })
                    .await?
            }
            Traffic::Monotonic(_) => {
                node.send(to, &message, &options.clone().key(key)).await?;
                ticks.tick().await;
            }
        }
    }
}
