//! Serves metrics, health and a live page over HTTP. Nothing that a client sends changes the node.

mod access;
mod answer;
mod cache;
mod events;
mod overlay;
mod page;
mod port;
mod shards;
mod state;

use std::convert::Infallible;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Once};
use std::time::Duration;

use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use partisan_proto::Address;
use partisan_proto::driver::queues::Pending;
use partisan_proto::internals::types::ordered::OrderedMap;
use partisan_proto::types::Host;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::api::Node;
use crate::driver::events::NodeEvent;
use crate::io::NodeRuntime;
use crate::io::network::listener::bind;
use crate::io::network::tcp::Tcp;
use crate::types::error::StartError;
use crate::types::panics::caught;
use crate::types::sync::Mutex;
use cache::Cache;
use events::Recent;
use port::{CloseOnDrop, Port, Side};

/// The maximum number of concurrent connections per listener. At the limit, [`Pending`] chooses
/// which one to evict.
const MAX_CONNECTIONS: usize = 128;
/// The listen backlog.
const BACKLOG: usize = 1024;
/// A connection that has sent its request may be evicted only after this long.
const EVICTION_GRACE: Duration = Duration::from_secs(2);
/// How long a connection may last. It serves one request.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum size of a request's headers, in bytes.
const MAX_HEADER_SIZE: usize = 16 << 10;
/// The backoff after a failed accept, for example because too many files are open.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// The listen address and the allowed host names of a node's HTTP server.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct HttpOptions {
    /// The address to listen on. Port 0 means any free port.
    pub listen: Address,
    /// Host names by which browsers and scrapers may reach the node, besides `localhost`, any IP
    /// address, and the hosts in `listen`, in the node's name and in its advertised addresses.
    /// Requests for other names are rejected, to prevent DNS rebinding attacks.
    pub hosts: Vec<String>,
    /// Whether clients beyond loopback get the live page and its JSON, which list server keys and the names of
    /// topics and groups. They always get the probes and the metrics. Default `false`.
    pub public_page: bool,
}

impl HttpOptions {
    /// Listens on this address, with no additional host names.
    #[must_use]
    pub const fn new(listen: Address) -> Self {
        Self { listen, hosts: Vec::new(), public_page: false }
    }

    /// Sets the additional allowed host names.
    #[must_use]
    pub fn hosts(mut self, hosts: impl IntoIterator<Item = String>) -> Self {
        self.hosts = hosts.into_iter().collect();
        self
    }

    /// Sets whether clients beyond loopback get the live page.
    #[must_use]
    pub const fn public_page(mut self, is_public: bool) -> Self {
        self.public_page = is_public;
        self
    }
}

/// A node's HTTP server. It stops when this is dropped or when the node stops. Until then it holds
/// a handle to the node.
#[derive(Debug)]
#[must_use = "the server ends when this is dropped"]
pub struct HttpServer {
    addresses: Vec<SocketAddr>,
    _tasks: JoinSet<()>,
    _ports: Vec<CloseOnDrop>,
}

impl HttpServer {
    /// The addresses at which the server listens.
    #[must_use]
    pub fn addresses(&self) -> &[SocketAddr] {
        &self.addresses
    }

    /// Stops the server. Its addresses are free when this returns.
    pub async fn close(self) {
        drop(self);
        // Let the aborted tasks end, but do not wait for them, because their runtime may hang.
        tokio::task::yield_now().await;
    }
}

/// What all connections of a server share.
#[derive(Debug)]
struct Site {
    node: Node,
    /// The allowed host names, in lowercase.
    hosts: Vec<String>,
    is_page_public: bool,
    first_refusal: Once,
    recent: Recent,
    overlay: Cache,
    shards: Cache,
}

impl Site {
    /// Warns only once, because anyone who reaches the port can cause a refusal.
    fn on_unknown_host(&self, host: &str) {
        self.first_refusal.call_once(|| {
            let host = host.escape_debug().to_string();
            let text = format!(
                "refused an HTTP request for `{host:.260}`; if that is this node, add the name \
                 without its port to `http_hosts`. Further refusals are not logged"
            );
            caught(|| tracing::warn!(target: "partisan::cluster", "{text}"));
            self.node.driver.emit(NodeEvent::HttpHostRefused { text });
        });
    }
}

/// # HTTP
impl Node {
    /// Serves `/metrics`, `/health`, `/ready` and a live page at `/` over HTTP.
    ///
    /// The server runs on the node's runtime. If the caller has another runtime, that one serves
    /// the connections that the node's runtime leaves waiting for 100 ms, so that `/live` answers
    /// even if the node's runtime hangs.
    ///
    /// The endpoints are read-only and have no authentication. Anyone who can reach the address can
    /// read the probes and the metrics, which name peers, channels, servers, functions, and some mailboxes,
    /// topics and groups.
    /// The live page and its JSON also list server keys, so a client beyond loopback gets them only with
    /// [`HttpOptions::public_page`]. A proxy on the same machine counts as loopback.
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
    /// # Limits
    ///
    /// The server keeps up to 128 connections open. Each serves one request, and lasts at most 10 s. At the limit, the
    /// node warns, and closes [an old connection](partisan_proto::driver::queues::Pending) of the address that has the
    /// most, or else the new connection.
    ///
    /// # The live page
    ///
    /// The page shows the overview, the host of each shard, and this node's broadcast tree, peers, channels and recent
    /// events. It reads them from `/state.json`, `/overlay.json` and `/shards.json`, whose format is unstable. For the
    /// last two, the node queries its peers at most every 5 s.
    ///
    /// Cluster-wide totals are marked "at least" or "none seen" if a node has not answered or is
    /// unknown.
    ///
    /// The status line is green if all is well, and red if the node is unhealthy or does not
    /// answer. It is amber if a healthy node needs attention:
    ///
    /// - **Security:** there is a certificate warning, or a
    ///   peer is unencrypted although the node has a secret or a certificate.
    /// - **Cluster:** a member is disconnected, a lane is failing, an advertised address is lost,
    ///   discovery has ended without peers, a voter is missing or starting, a partition was
    ///   injected, or this node is drained or not ready.
    /// - **Application:** keys are failing or slow, keyed servers lack a quorum or a host, a topic
    ///   has lost messages in the last minute, or a receiver is behind.
    ///
    /// With a partial view, the page counts only the nodes in this node's views. It cannot show
    /// which members are down, so the status stays amber for five minutes after the node loses a
    /// peer.
    ///
    /// # Host names
    ///
    /// **The `Host` header must be** an IP address, `localhost`, a name in the `http_hosts`
    /// setting, or the host in `http`, in an advertised address or in the node's name. A node name
    /// without `@` counts as a host. Other names get 403, which prevents DNS rebinding attacks, and
    /// the node logs the first refusal. For `/health`, `/ready` and `/live`, they get the status without a
    /// body, because Envoy sends the name of its cluster. A request without the header gets 400, unless it is
    /// an HTTP/1.0 request for one of these, such as HAProxy's `option httpchk GET /ready`.
    ///
    /// Behind a load balancer, the counters of different nodes alternate. The live page notices
    /// that, and says so.
    ///
    /// # Failing and slow keys
    ///
    /// The live page shows the five most often failing and the five slowest keys of all nodes. The overview flags
    /// failing keys, and keys whose backlog may take a second or more to clear.
    ///
    /// # Errors
    /// [`StartError`] `AddressInUse`, `Unresolved` or `Bind`.
    pub async fn serve_http(&self, options: HttpOptions) -> Result<HttpServer, StartError> {
        let runtime = &self.driver.runtime;
        let HttpOptions { listen, mut hosts, public_page } = options;
        let listeners = runtime.within(bind(std::slice::from_ref(&listen), BACKLOG)).await?;

        if let Host::Name(name) = listen.host {
            hosts.push(name.to_string());
        }
        hosts.extend(access::own_hosts(&self.spec()));
        let hosts = hosts.iter().map(|host| host.to_ascii_lowercase()).collect();
        let site = Site {
            node: self.clone(),
            hosts,
            is_page_public: public_page,
            first_refusal: Once::new(),
            recent: Recent::default(),
            overlay: Cache::default(),
            shards: Cache::default(),
        };
        let site = Arc::new(site);

        let addresses = listeners.iter().filter_map(|listener| listener.local_addr().ok());
        let addresses = addresses.collect();
        let caller = runtime.of_caller().filter(|_| NodeRuntime::has_timers());

        let mut tasks = JoinSet::new();
        let events = self.events();
        let recorded = Arc::clone(&site);
        let record = async move { recorded.recent.record(&recorded.node, events).await };
        tasks.spawn_on(record, runtime.handle());

        let mut ports = Vec::new();
        for listener in listeners {
            let on_caller = caller.as_ref().and_then(|_| port::duplicate(&listener));
            let port = Arc::new(Port::new(listener, on_caller));
            if let Some(caller) = &caller {
                tasks.spawn_on(accept(Arc::clone(&port), Side::Caller, Arc::clone(&site)), caller);
            }
            let accepting = accept(Arc::clone(&port), Side::Node, Arc::clone(&site));
            let closer = CloseOnDrop(Arc::clone(&port));
            let on_node = async move {
                accepting.await;
                drop(closer);
            };
            tasks.spawn_on(on_node, runtime.handle());
            ports.push(CloseOnDrop(port));
        }
        Ok(HttpServer { addresses, _tasks: tasks, _ports: ports })
    }
}

/// Accepts connections until the node has stopped.
async fn accept(port: Arc<Port>, side: Side, site: Arc<Site>) {
    let pending = Arc::new(Mutex::new(Pending::default()));
    let mut tasks = JoinSet::new();
    let mut open = OrderedMap::new();
    let mut id = 0_u64;

    loop {
        let accepted = tokio::select! {
            biased;
            () = site.node.stopped() => return,
            Some(ended) = tasks.join_next(), if !tasks.is_empty() => {
                // A task that was aborted by an eviction has already been removed.
                if let Ok(id) = ended {
                    open.remove(&id);
                    pending.lock().remove(id);
                }
                continue;
            }
            accepted = port.accept(side) => accepted,
        };
        let (stream, from) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                caught(|| tracing::debug!(%error, "an HTTP connection was not accepted"));
                tokio::time::sleep(ACCEPT_BACKOFF).await;
                continue;
            }
        };

        id += 1;
        let now = site.node.driver.clock();
        let source = from.ip();
        let overflow = pending.lock().admit(now, id, Some(source), MAX_CONNECTIONS, EVICTION_GRACE);
        let task_site = Arc::clone(&site);
        let task_pending = Arc::clone(&pending);
        let task = tasks.spawn(async move {
            serve(stream, source, task_site, || task_pending.lock().on_heard(id)).await;
            id
        });
        open.insert(id, task);

        // The listener is at its limit, so evict the connection that `admit` has chosen.
        if let Some(overflow) = overflow {
            if let Some(evicted) = open.remove(&overflow.close) {
                evicted.abort();
            }
            if overflow.is_news {
                warn_of_overflow(&site.node, overflow.source.unwrap_or(source));
            }
        }

        // Yield, so that a request that has already arrived is read before a new connection evicts
        // it.
        tokio::task::yield_now().await;
    }
}

fn warn_of_overflow(node: &Node, source: IpAddr) {
    let text = "the HTTP port has too many connections; idle ones are closed";
    caught(|| tracing::warn!(target: "partisan::cluster", %source, "{text}"));
    node.driver.emit(NodeEvent::TooManyHttpConnections { source });
}

/// Serves one request, and calls `on_request` once it has arrived.
async fn serve(stream: TcpStream, client: IpAddr, site: Arc<Site>, on_request: impl Fn()) {
    let service = service_fn(|request| {
        on_request();
        let site = Arc::clone(&site);
        async move { Ok::<_, Infallible>(answer::answer(&site, client, &request).await) }
    });
    let connection = http1::Builder::new()
        .keep_alive(false)
        // A probe may close its sending side after the request, as `nc -N` does.
        .half_close(true)
        .header_read_timeout(None)
        .max_buf_size(MAX_HEADER_SIZE)
        .serve_connection(TokioIo::new(Tcp(stream)), service);
    // Errors are ignored, because they mean that the client disconnected or did not speak HTTP.
    let _ = timeout(CONNECTION_TIMEOUT, connection).await;
}
