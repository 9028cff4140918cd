//! The handle of a running node.

use std::sync::Arc;

use partisan_proto::types::{Instance, LabelId};
use partisan_proto::{Answer, ChannelId, Command, Config, NodeId, NodeName, NodeSpec};
use tokio::sync::{mpsc, oneshot};

use crate::driver::Driver;
use crate::driver::event_loop::LoopRequest;
use crate::driver::processes::Order;
use crate::driver::services::Requests;
use crate::driver::shared::NodeCounters;
use crate::io::files::disk::Disk;
use crate::io::files::store::Recovered;
use crate::types::error::NodeError;
use crate::types::scheduling::Budget;

/// A handle to a running node. It is cheap to clone, and usable from any task and thread.
///
/// Most services need only these methods:
///
/// | To | Call |
/// |---|---|
/// | start and stop, unless a `Service` does that | [`start`](Self::start), [`shutdown`](Self::shutdown) |
/// | run a server for each key | [`leases`](Self::leases), then [`Keyed::start`](crate::Keyed::start) |
/// | publish and subscribe | [`topic`](Self::topic) |
/// | track presence | [`group`](Self::group) |
/// | inspect the cluster | [`name`](Self::name), [`members`](Self::members), [`ready`](Self::ready) |
///
/// The other methods are grouped by task, with the most common one first in each group:
/// [servers](#servers-and-supervisors), [messages](#send), [broadcasts](#broadcasts),
/// [functions](#functions), [processes](#processes), [membership](#members-and-connections),
/// [operations](#health) and [tests](#faults-for-tests).
///
/// # Choose a way to call
///
/// | To call | Use | Variants |
/// |---|---|---|
/// | the server of a key, wherever it runs | [`Keyed::client_for`](crate::Keyed::client_for) | without an [`interface`](crate::behaviour::interface): [`Keyed::call`](crate::Keyed::call) |
/// | a server that has a [name](Self::start_server_with) | [`server`](Self::server), then [`client`](crate::behaviour::ServerHandle::client) | without an interface: [`ServerHandle::call`](crate::behaviour::ServerHandle::call); on many nodes: [`servers`](Self::servers) |
/// | a function | [`rpc`](Self::rpc) | await the reply later: [`rpc_async`](Self::rpc_async); no reply: [`rpc_cast`](Self::rpc_cast); on many nodes: [`rpc_multicall`](Self::rpc_multicall) |
/// | a process that is not a server | [`call`](Self::call) | await the reply later: [`send_request`](Self::send_request) |
///
/// # Choose a way to send
///
/// | To send to | Use | Variants |
/// |---|---|---|
/// | the subscribers of a topic | [`Topic::publish`](crate::Topic::publish) | |
/// | the processes of a group | [`Group::send`](crate::Group::send) | skipping full receivers: [`offer`](crate::Group::offer) |
/// | a server | [`ServerHandle::cast`](crate::behaviour::ServerHandle::cast) | without waiting: [`try_cast`](crate::behaviour::ServerHandle::try_cast); on many nodes: [`servers`](Self::servers). Keyed servers take no casts |
/// | a node, or a mailbox on it | [`send`](Self::send) | to a process: [`send_to`](Self::send_to); without waiting: [`try_send`](Self::try_send) |
/// | a node, with an acknowledgment | [`send_reliable`](Self::send_reliable) | many at once: [`begin_reliable`](Self::begin_reliable) |
/// | all nodes | [`broadcast`](Self::broadcast) | |
/// | a process, with data too large for one message | [`open_stream`](Self::open_stream) | |
///
/// A method with `bytes` in its name takes a payload that you have serialized. Inside a
/// [`Process`](crate::process::Process), use its methods of the same names.
///
/// # The handle
///
/// Methods that are not `async` return immediately. They read the latest snapshot of the node's
/// state that its event loop has published.
///
/// When the last handle is dropped, the node shuts down gracefully in the background, as with
/// [`Node::shutdown`]. If the tokio runtime stops first, the connections close abruptly. Each
/// running process holds a handle, except the built-in servers for groups and topics.
///
/// The node runs on the runtime that started it, and so do the tasks that its methods spawn. Only
/// your callbacks, broadcast stores and discovery providers run on the runtime that registered them.
/// They move to the node's runtime if that one ends.
#[derive(Clone, Debug)]
pub struct Node {
    pub(crate) id: NodeId,
    pub(crate) requests: Arc<Requests>,
    pub(crate) driver: Arc<Driver>,
    pub(crate) order: Order,
    pub(crate) budget: Budget,
}

/// # This node
impl Node {
    /// Creates a handle to a running node.
    pub(super) fn new(driver: Arc<Driver>, requests: mpsc::Sender<LoopRequest>) -> Self {
        let requests = driver.services.requests(requests);
        Self { id: driver.me, requests, driver, order: Order::default(), budget: Budget::default() }
    }

    /// A handle that does not keep the node running.
    pub(crate) fn for_service(&self) -> Self {
        Self { requests: Requests::of_service((**self.requests).clone()), ..self.clone() }
    }

    /// The node's name.
    #[must_use]
    pub fn name(&self) -> NodeName {
        self.spec().name().clone()
    }

    /// The node's identifier.
    #[must_use]
    pub const fn id(&self) -> NodeId {
        self.id
    }

    /// The node's description of itself: its name, tags and channels, and the addresses that it
    /// advertises.
    #[must_use]
    pub fn spec(&self) -> Arc<NodeSpec> {
        Arc::clone(&self.driver.published.load().spec)
    }

    /// The node and its current incarnation. A new incarnation begins when the node has left its
    /// cluster or was removed from it.
    #[must_use]
    pub fn instance(&self) -> Instance {
        self.driver.published.load().instance
    }

    /// The configuration of the protocol.
    #[must_use]
    pub fn config(&self) -> &Arc<Config> {
        &self.driver.config
    }

    /// The file system of the node's machine: the real one in production, and a simulated disk in
    /// a [`SimulatedNetwork`](crate::testing::SimulatedNetwork).
    ///
    /// This is always the handle from the node's start. After a simulated crash or kill, its
    /// operations never complete, so a task that has outlived the node cannot touch the files of its
    /// successor.
    #[must_use]
    #[doc(alias("files", "file system", "storage"))]
    pub fn disk(&self) -> Disk {
        self.driver.disk.clone()
    }

    /// The identifier of the channel with this name, if it is configured.
    #[must_use]
    pub fn channel(&self, name: &str) -> Option<ChannelId> {
        self.config().channels.id(name)
    }

    /// The identifier of the causal delivery label with this name.
    ///
    /// # Errors
    /// [`NodeError::UnknownLabel`] when it is not configured on this node.
    pub fn label(&self, name: &str) -> Result<LabelId, NodeError> {
        let mut labels = self.config().delivery.labels.iter();
        let found = labels.find(|label| label.as_str() == name).map(LabelId::of);
        found.ok_or_else(|| NodeError::UnknownLabel(name.to_owned()))
    }

    /// The node's event counters, cumulative since it started.
    #[must_use]
    pub fn counters(&self) -> NodeCounters {
        self.driver.counters()
    }

    /// The stored membership that was unusable when the node started, if there was one.
    #[must_use]
    pub fn recovered(&self) -> Option<&Recovered> {
        self.driver.recovered.as_ref()
    }

    pub(crate) async fn send_to_loop(&self, request: LoopRequest) -> Result<(), NodeError> {
        self.driver
            .send_gate
            .send(&self.requests, request)
            .await
            .then_some(())
            .ok_or(NodeError::Stopped)
    }

    /// Sends a request to the event loop, and waits for its reply.
    pub(crate) async fn query_loop<T>(
        &self,
        request: impl FnOnce(oneshot::Sender<T>) -> LoopRequest,
    ) -> Result<T, NodeError> {
        let (reply, answer) = oneshot::channel();
        self.send_to_loop(request(reply)).await?;
        answer.await.map_err(|_| NodeError::Stopped)
    }

    pub(crate) async fn command(&self, command: Command) -> Result<Answer, NodeError> {
        Ok(self.query_loop(|reply| LoopRequest::Command(command, reply)).await??)
    }

    pub(super) async fn run_command(&self, command: Command) -> Result<(), NodeError> {
        self.command(command).await.map(|_| ())
    }
}
