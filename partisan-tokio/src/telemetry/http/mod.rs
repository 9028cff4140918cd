//! Serves metrics, health and a live page over HTTP. Nothing that a client sends changes the node.

mod access;
mod answer;
mod cache;
mod events;
mod overlay;
mod page;
mod shards;
mod state;

use std::convert::Infallible;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use partisan_proto::connections::Pending;
use partisan_proto::types::ordered::OrderedMap;
use partisan_proto::{Address, Host};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::api::Node;
use crate::api::events::NodeEvent;
use crate::io::network::listener::bind;
use crate::types::error::StartError;
use crate::types::sync::Mutex;
use cache::Cache;
use events::Recent;

/// How many connections are served at a time by each listener. [`Pending`] says which one is closed
/// to make room for another.
const MAX_CONNECTIONS: usize = 128;
/// How many connections the operating system keeps until they are accepted.
const BACKLOG: usize = 1024;
/// After this time a connection that has sent its request may be closed to make room.
const PATIENCE: Duration = Duration::from_secs(2);
/// How long a connection may last. It serves one request.
const MAX_TIME: Duration = Duration::from_secs(10);
/// How long the headers of a request may be, in bytes.
const MAX_REQUEST: usize = 16 << 10;
/// How long to wait after a connection could not be accepted, for example because too many files are
/// open.
const PAUSE: Duration = Duration::from_millis(100);

/// Where and under which names a node answers HTTP requests.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct HttpOptions {
    /// The address to listen at. Port 0 means any free port.
    pub listen: Address,
    /// Host names by which browsers and scrapers may reach the node, besides `localhost`, the name in
    /// `listen` and all IP addresses. Requests for other names are refused, because a foreign web page
    /// could make a browser send them (DNS rebinding).
    pub hosts: Vec<String>,
}

impl HttpOptions {
    /// Answers at this address, without additional names.
    #[must_use]
    pub const fn new(listen: Address) -> Self {
        Self { listen, hosts: Vec::new() }
    }

    /// Answers under these names, too.
    #[must_use]
    pub fn hosts(mut self, hosts: impl IntoIterator<Item = String>) -> Self {
        self.hosts = hosts.into_iter().collect();
        self
    }
}

/// The HTTP server of a node. It ends when this is dropped, or when the node has stopped. Until then it
/// holds a handle of the node.
#[derive(Debug)]
#[must_use = "the server ends when this is dropped"]
pub struct HttpServer {
    addresses: Vec<SocketAddr>,
    tasks: JoinSet<()>,
}

impl HttpServer {
    /// The addresses at which the server listens.
    #[must_use]
    pub fn addresses(&self) -> &[SocketAddr] {
        &self.addresses
    }

    /// Ends the server. Its addresses are free when this returns.
    pub async fn close(mut self) {
        self.tasks.shutdown().await;
    }
}

/// What all connections of a server share.
#[derive(Debug)]
struct Site {
    node: Node,
    /// The host names under which the node answers, in lower case.
    hosts: Vec<String>,
    recent: Recent,
    overlay: Cache,
    shards: Cache,
}

/// # HTTP
impl Node {
    /// Answers HTTP requests for `/metrics`, `/health`, `/ready` and a live page at `/`.
    ///
    /// Anybody who reaches the address can read names, addresses and figures of the cluster,
    /// including some names of topics, groups and keys. Nobody can change anything.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// use partisan_tokio::operations::HttpOptions;
    /// use partisan_tokio::{Node, NodeName, Settings};
    ///
    /// let node = Node::start(Settings::new(NodeName::new("alice@127.0.0.1")?)).await?;
    /// let server = node.serve_http(HttpOptions::new("127.0.0.1:0".parse()?)).await?;
    /// println!("http://{}/", server.addresses()[0]);
    /// node.shutdown().await;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`StartError`] `AddressInUse`, `Unresolved` or `Bind`.
    pub async fn serve_http(&self, options: HttpOptions) -> Result<HttpServer, StartError> {
        let HttpOptions { listen, mut hosts } = options;
        let listeners = bind(std::slice::from_ref(&listen), BACKLOG).await?;
        if let Host::Name(name) = listen.host {
            hosts.push(name.to_string());
        }
        let hosts = hosts.iter().map(|host| host.to_ascii_lowercase()).collect();
        let site = Site {
            node: self.clone(),
            hosts,
            recent: Recent::default(),
            overlay: Cache::default(),
            shards: Cache::default(),
        };
        let site = Arc::new(site);
        let addresses = listeners.iter().filter_map(|listener| listener.local_addr().ok());
        let addresses = addresses.collect();
        let mut tasks = JoinSet::new();
        let events = self.events();
        let recorded = Arc::clone(&site);
        tasks.spawn(async move { recorded.recent.record(&recorded.node, events).await });
        for listener in listeners {
            tasks.spawn(accept(listener, Arc::clone(&site)));
        }
        Ok(HttpServer { addresses, tasks })
    }
}

/// Accepts connections until the node has stopped.
async fn accept(listener: TcpListener, site: Arc<Site>) {
    let pending = Arc::new(Mutex::new(Pending::default()));
    let mut tasks = JoinSet::new();
    let mut open = OrderedMap::new();
    let mut number = 0_u64;
    loop {
        let accepted = tokio::select! {
            biased;
            () = site.node.stopped() => return,
            Some(ended) = tasks.join_next(), if !tasks.is_empty() => {
                if let Ok(number) = ended {
                    open.remove(&number);
                    pending.lock().remove(number);
                }
                continue;
            }
            accepted = listener.accept() => accepted,
        };
        let Ok((stream, from)) = accepted.inspect_err(|error| {
            tracing::debug!(%error, "an HTTP connection was not accepted");
        }) else {
            tokio::time::sleep(PAUSE).await;
            continue;
        };
        number += 1;
        let now = site.node.driver.clock();
        let source = from.ip();
        let overflow = pending.lock().admit(now, number, Some(source), MAX_CONNECTIONS, PATIENCE);
        let here = Arc::clone(&site);
        let heard = Arc::clone(&pending);
        let task = tasks.spawn(async move {
            serve(stream, here, || heard.lock().on_heard(number)).await;
            number
        });
        open.insert(number, task);
        if let Some(overflow) = overflow {
            open.remove(&overflow.close).inspect(|task| task.abort());
            if overflow.is_news {
                warn_of_overflow(&site.node, overflow.source.unwrap_or(source));
            }
        }
        // A request that is here already must be read before more connections can displace it.
        tokio::task::yield_now().await;
    }
}

fn warn_of_overflow(node: &Node, source: IpAddr) {
    let text = "the HTTP port has too many connections; idle ones are closed";
    tracing::warn!(target: "partisan::cluster", %source, "{text}");
    node.driver.emit(NodeEvent::TooManyHttpConnections { source });
}

/// Answers one request. Calls `on_request` when it has arrived.
async fn serve(stream: TcpStream, site: Arc<Site>, on_request: impl Fn()) {
    let service = service_fn(|request| {
        on_request();
        let site = Arc::clone(&site);
        async move { Ok::<_, Infallible>(answer::answer(&site, &request).await) }
    });
    let connection = http1::Builder::new()
        .keep_alive(false)
        .header_read_timeout(None)
        .max_buf_size(MAX_REQUEST)
        .serve_connection(TokioIo::new(stream), service);
    // Errors are those of clients that send something else than HTTP or go away.
    let _ = timeout(MAX_TIME, connection).await;
}
