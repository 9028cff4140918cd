//! Serves metrics, health and a live page over HTTP. Nothing that a client sends changes the node.

mod access;
mod answer;
mod events;
mod overlay;
mod page;
mod state;

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use partisan_proto::{Address, Host};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::connections::network::listener::bind;
use crate::node::Node;
use crate::types::error::StartError;
use events::Recent;
use overlay::Overlay;

/// How many connections are served at a time by each listener. Further ones wait to be accepted.
const MAX_CONNECTIONS: usize = 32;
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
    overlay: Overlay,
}

impl Node {
    /// Answers HTTP requests for `/metrics`, `/health`, `/ready` and a live page at `/`.
    ///
    /// Anybody who reaches the address can read names, addresses and figures of the cluster, and
    /// nobody can change anything.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// use partisan_tokio::{HttpOptions, Node, NodeName, Settings};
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
        let listeners = bind(std::slice::from_ref(&listen), MAX_CONNECTIONS).await?;
        if let Host::Name(name) = listen.host {
            hosts.push(name.to_string());
        }
        let hosts = hosts.iter().map(|host| host.to_ascii_lowercase()).collect();
        let site = Site {
            node: self.clone(),
            hosts,
            recent: Recent::default(),
            overlay: Overlay::default(),
        };
        let site = Arc::new(site);
        let addresses = listeners.iter().filter_map(|listener| listener.local_addr().ok());
        let addresses = addresses.collect();
        let mut tasks = JoinSet::new();
        let (events, recorded) = (self.events(), Arc::clone(&site));
        tasks.spawn(async move { recorded.recent.record(&recorded.node, events).await });
        for listener in listeners {
            tasks.spawn(accept(listener, Arc::clone(&site)));
        }
        Ok(HttpServer { addresses, tasks })
    }
}

/// Accepts connections until the node has stopped.
async fn accept(listener: TcpListener, site: Arc<Site>) {
    let mut connections = JoinSet::new();
    loop {
        let is_full = connections.len() >= MAX_CONNECTIONS;
        tokio::select! {
            biased;
            () = site.node.stopped() => return,
            Some(_) = connections.join_next(), if !connections.is_empty() => {}
            accepted = listener.accept(), if !is_full => match accepted {
                Ok((stream, _)) => drop(connections.spawn(serve(stream, Arc::clone(&site)))),
                Err(error) => {
                    tracing::debug!(%error, "an HTTP connection was not accepted");
                    tokio::time::sleep(PAUSE).await;
                }
            },
        }
    }
}

/// Answers one request.
async fn serve(stream: TcpStream, site: Arc<Site>) {
    let service = service_fn(|request| {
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
