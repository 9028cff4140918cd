//! Draining: moving the keyed servers off a host that keeps running.

use partisan_proto::processes::keyed::{HostRequest, KeyedOptions};
use partisan_proto::types::{Target, read_whole};

use crate::api::Node;
use crate::api::calls::{CallOptions, RequestError};
use crate::api::sending::Recipient;

/// # Drain
impl Node {
    /// Moves all shards of one kind of [keyed servers](crate::Keyed) off `host`, which is this node
    /// or a connected one. The shards are rebalanced as when a host joins, so no call fails. The
    /// host accepts no shards until [`Node::undrain`] or a restart. It can still make calls, vote
    /// and hold other leases. If no other host is left, calls fail with `NoHost`.
    ///
    /// Returns `true` once the host has no shard left, or `false` if [`Node::undrain`] interrupts
    /// the drain.
    ///
    /// # Errors
    /// [`RequestError`]. The drain continues after a timeout; call this again to wait for it. If it has killed
    /// a server, it fails with [`Failure::Exited`](crate::calls::Failure::Exited) once it is over. A
    /// node without this kind replies [`Failure::NoProcess`](crate::calls::Failure::NoProcess).
    pub async fn drain(
        &self,
        host: impl Into<Recipient>,
        kind: &KeyedOptions,
        options: impl Into<CallOptions>,
    ) -> Result<bool, RequestError> {
        self.call_host((host.into(), kind), HostRequest::Drain, options.into()).await
    }

    /// Lets a [drained](Node::drain) host accept its share of the shards again.
    ///
    /// # Errors
    /// As [`Node::drain`].
    pub async fn undrain(
        &self,
        host: impl Into<Recipient>,
        kind: &KeyedOptions,
        options: impl Into<CallOptions>,
    ) -> Result<(), RequestError> {
        self.call_host((host.into(), kind), HostRequest::Undrain, options.into()).await.map(drop)
    }

    /// Sends `request` to the router for this kind of keyed server on `host`.
    async fn call_host(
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
