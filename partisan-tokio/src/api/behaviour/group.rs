//! Servers that have the same name on several nodes.

use std::fmt;
use std::marker::PhantomData;

use futures_util::future::join_all;
use partisan_proto::processes::behaviour::{Protocol, ServerRef};
use partisan_proto::{NodeId, ProcessName};

use super::ServerHandle;
use crate::api::Node;
use crate::api::calls::{CallOptions, MultiReply, RequestError};
use crate::types::error::SendError;

/// The servers that are registered under one name on several nodes, with the protocol `P`.
pub struct ServerGroup<P> {
    node: Node,
    nodes: Vec<NodeId>,
    name: ProcessName,
    protocol: PhantomData<fn() -> P>,
}

/// # Servers on many nodes
impl Node {
    /// Returns a handle to the servers with this name on these nodes. It does not check that they
    /// exist or use the protocol `P`.
    pub fn servers<P: Protocol>(
        &self,
        nodes: impl IntoIterator<Item = NodeId>,
        name: ProcessName,
    ) -> ServerGroup<P> {
        let nodes = nodes.into_iter().collect();
        ServerGroup { node: self.clone(), nodes, name, protocol: PhantomData }
    }
}

impl<P: Protocol> ServerGroup<P> {
    /// A handle for each server, in the order of the nodes.
    pub fn each(&self) -> impl Iterator<Item = ServerHandle<P>> {
        let named = |node: &NodeId| ServerRef::named(*node, self.name.clone());
        self.nodes.iter().map(move |node| self.node.server(named(node)))
    }

    /// Calls all servers concurrently, with one timeout for all (`gen_server:multi_call/4`).
    pub async fn call(
        &self,
        call: &P::Call,
        options: impl Into<CallOptions>,
    ) -> MultiReply<P::Reply> {
        let options = options.into();
        let mut pending = Vec::with_capacity(self.nodes.len());
        for server in self.each() {
            pending.push(server.send_request(call, options).await);
        }
        let mut outcome = MultiReply { replies: Vec::new(), bad_nodes: Vec::new() };
        for (node, request) in self.nodes.iter().zip(pending) {
            let answer: Result<_, RequestError> = match request {
                Ok(request) => request.answer().await,
                Err(error) => Err(error),
            };
            match answer {
                Ok(reply) => outcome.replies.push((*node, reply)),
                Err(error) => outcome.bad_nodes.push((*node, error)),
            }
        }
        outcome
    }

    /// Sends a message to all servers (`gen_server:abcast/3`), as [`ServerHandle::cast`] does.
    /// Backpressure from one server delays the return, but not this message to the others.
    pub async fn cast(&self, cast: &P::Cast) {
        let payload = &ServerRef::<P>::write_cast(cast);
        let is_for_group = true;
        let sends = self.each().map(|server| async move {
            let sent = match payload.clone() {
                Ok(payload) => server.send(payload, is_for_group).await,
                Err(error) => Err(SendError::Encode(error)),
            };
            if let Err(error) = sent {
                self.node.on_cast_lost(server.reference().target(), error).await;
            }
        });
        join_all(sends).await;
    }
}

impl<P> fmt::Debug for ServerGroup<P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} on {:?}", self.name, self.nodes)
    }
}
