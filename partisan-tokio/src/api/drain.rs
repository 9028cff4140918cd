//! Moves the keyed servers off a host that goes on running.

use partisan_proto::Target;
use partisan_proto::processes::keyed::{HostRequest, KeyedOptions};
use partisan_proto::types::read_whole;

use crate::api::Node;
use crate::api::calls::{CallOptions, RequestError};
use crate::api::sending::Recipient;

/// # Drain
impl Node {
    /// Moves all shards of one kind of [keyed servers](crate::Keyed) off `host`, which is this node or a
    /// connected one. They move as for a join, so no call fails. The host takes no more until
    /// [`Node::undrain`] or its restart. It goes on calling, voting and holding other leases. If no other host
    /// is left, calls fail with `NoHost`.
    ///
    /// Returns `true` when the host has no shard left, and `false` if [`Node::undrain`] comes first.
    ///
    /// # Errors
    /// [`RequestError`]. After a timeout the drain goes on; call again to wait for it. A node without this
    /// kind answers [`Failure::NoProcess`](crate::Failure::NoProcess), and a node of 0.1.2
    /// [`Failure::NotUnderstood`](crate::Failure::NotUnderstood).
    pub async fn drain(
        &self,
        host: impl Into<Recipient>,
        kind: &KeyedOptions,
        options: impl Into<CallOptions>,
    ) -> Result<bool, RequestError> {
        self.ask_host((host.into(), kind), HostRequest::Drain, options.into()).await
    }

    /// Lets a [drained](Node::drain) host take its share again.
    ///
    /// # Errors
    /// As [`Node::drain`].
    pub async fn undrain(
        &self,
        host: impl Into<Recipient>,
        kind: &KeyedOptions,
        options: impl Into<CallOptions>,
    ) -> Result<(), RequestError> {
        self.ask_host((host.into(), kind), HostRequest::Undrain, options.into()).await.map(drop)
    }

    async fn ask_host(
        &self,
        (host, kind): (Recipient, &KeyedOptions),
        request: HostRequest,
        options: CallOptions,
    ) -> Result<bool, RequestError> {
        let router = Target::from((host.id(), kind.router_name().clone()));
        read_whole(&self.call_untraced(router.into(), request.write(), options).await?)
            .map_err(RequestError::Decode)
    }
}
