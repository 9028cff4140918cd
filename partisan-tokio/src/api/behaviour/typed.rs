//! The transports that carry the calls of typed clients to keyed servers, named servers and groups.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use partisan_proto::processes::behaviour::methods::{Interface, Method, OwnedInterface, Transport};
use partisan_proto::processes::behaviour::{Messages, Protocol};
use partisan_proto::processes::keyed::KeyedError;
use partisan_proto::types::Failure;

use super::ServerHandle;
use crate::api::calls::{self, RequestError};
use crate::api::groups::AnyMember;
use crate::api::keyed::Keyed;

/// The client of one keyed server with the protocol `P`, such as `KeyClient<DeviceProtocol>`: see
/// [`Keyed::client_for`].
///
/// It has the methods of the [`interface`](super::interface) and `with_timeout`. They all take
/// `&self`.
pub type KeyClient<P> =
    <<P as Protocol>::Call as OwnedInterface>::OwnedClient<OwnedKeyRef<<P as Protocol>::Call>>;

/// The transport of a [`KeyClient`]: an owned reference to the server for one key.
pub struct OwnedKeyRef<I: Interface>(Arc<OwnedKey<I>>);

struct OwnedKey<I: Interface> {
    servers: Keyed<Messages<I, I::Reply>>,
    key: String,
}

/// The transport of the client from [`Keyed::key`]: a borrowed reference to the server for one key.
pub struct KeyRef<'a, P> {
    servers: &'a Keyed<P>,
    key: &'a str,
}

/// # Typed interfaces
impl<P: Protocol> Keyed<P> {
    /// Returns a client with the methods of the servers' [`interface`](super::interface). Each
    /// method returns the same errors as [`Keyed::call`].
    ///
    /// The client is cheap to clone, and neither it nor its futures borrow anything.
    ///
    /// ```
    /// # use partisan_tokio::behaviour::interface;
    /// # use partisan_tokio::{Keyed, KeyedError};
    /// #[interface]
    /// trait Device {
    ///     async fn heartbeat(&mut self, battery: u8);
    /// }
    ///
    /// # async fn example(devices: Keyed<DeviceProtocol>, number: u32) -> Result<(), KeyedError> {
    /// let device = devices.client_for(format!("acme/{number}"));
    /// device.heartbeat(80).await?;
    /// tokio::spawn(device.heartbeat(79));
    /// # Ok(())
    /// # }
    /// ```
    pub fn client_for(&self, key: impl AsRef<str>) -> KeyClient<P>
    where
        P: Protocol<Reply = <<P as Protocol>::Call as Interface>::Reply>,
        P::Call: OwnedInterface,
    {
        let owned = OwnedKey { servers: self.clone().by_messages(), key: key.as_ref().into() };
        P::Call::owned_client(OwnedKeyRef(Arc::new(owned)))
    }

    /// Like [`Keyed::client_for`], but the client borrows this handle and the key, which saves two
    /// allocations.
    pub fn key<'a>(&'a self, key: &'a str) -> <P::Call as Interface>::Client<KeyRef<'a, P>>
    where
        P::Call: Interface,
    {
        P::Call::client(KeyRef { servers: self, key })
    }
}

impl<I: Interface> Transport for OwnedKeyRef<I> {
    type Call = I;
    type Output<R> = BoxFuture<'static, Result<R, KeyedError>>;

    fn invoke<M: Method<I>>(self, call: I, timeout: Option<Duration>) -> Self::Output<M::Output> {
        Box::pin(async move {
            let OwnedKey { servers, key } = &*self.0;
            let timeout = timeout.unwrap_or(servers.timeout);
            let reply = servers.call_method(key, &call, timeout, Some(method_of(&call))).await?;
            M::output(reply).map_err(KeyedError::Decode)
        })
    }
}

impl<'a, I: Interface, P: Protocol<Call = I, Reply = I::Reply>> Transport for KeyRef<'a, P> {
    type Call = I;
    type Output<R> = BoxFuture<'a, Result<R, KeyedError>>;

    fn invoke<M: Method<I>>(self, call: I, timeout: Option<Duration>) -> Self::Output<M::Output> {
        let timeout = timeout.unwrap_or(self.servers.timeout);
        Box::pin(async move {
            let reply =
                self.servers.call_method(self.key, &call, timeout, Some(method_of(&call))).await?;
            M::output(reply).map_err(KeyedError::Decode)
        })
    }
}

impl<P: Protocol> ServerHandle<P> {
    /// Returns a client with the methods of the server's [`interface`](super::interface), as in
    /// `counter.client().add(2).await`. Each method fails with a [`RequestError`].
    pub fn client(&self) -> <P::Call as Interface>::Client<&Self>
    where
        P::Call: Interface,
    {
        P::Call::client(self)
    }
}

impl<'a, I: Interface, P: Protocol<Call = I, Reply = I::Reply>> Transport for &'a ServerHandle<P> {
    type Call = I;
    type Output<R> = BoxFuture<'a, Result<R, RequestError>>;

    fn invoke<M: Method<I>>(self, call: I, timeout: Option<Duration>) -> Self::Output<M::Output> {
        let mut options = self.options();
        options.timeout = timeout.or(options.timeout);
        Box::pin(async move {
            let reply = self.call_method(&call, options, Some(method_of(&call))).await;
            let reply = reply.map_err(with_reason)?;
            M::output(reply).map_err(RequestError::IncompatibleReply)
        })
    }
}

impl<P: Protocol> AnyMember<P> {
    /// Returns a client with the methods of the members' [`interface`](super::interface), as in
    /// `pool.client().double(21).await`. Each method fails as [`AnyMember::call`] does.
    pub fn client(&self) -> <P::Call as Interface>::Client<&Self>
    where
        P::Call: Interface,
    {
        P::Call::client(self)
    }
}

impl<'a, I: Interface, P: Protocol<Call = I, Reply = I::Reply>> Transport for &'a AnyMember<P> {
    type Call = I;
    type Output<R> = BoxFuture<'a, Result<R, RequestError>>;

    fn invoke<M: Method<I>>(self, call: I, timeout: Option<Duration>) -> Self::Output<M::Output> {
        Box::pin(async move {
            let reply = self.call_method(&call, timeout, Some(method_of(&call))).await;
            M::output(reply.map_err(with_reason)?).map_err(RequestError::IncompatibleReply)
        })
    }
}

// Written by hand, because derives would require the same traits of `P`.

impl<P> Clone for KeyRef<'_, P> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<P> Copy for KeyRef<'_, P> {}

impl<P> fmt::Debug for KeyRef<'_, P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("KeyRef").field(&self.key).finish()
    }
}

impl<I: Interface> Clone for OwnedKeyRef<I> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<I: Interface> fmt::Debug for OwnedKeyRef<I> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("OwnedKeyRef").field(&self.0.key).finish()
    }
}

fn method_of<I: Interface>(call: &I) -> calls::Method<I::Reply> {
    calls::Method { name: call.method(), error: I::error }
}

/// Turns a failure that reports an interface version mismatch into `RequestError::Incompatible`.
fn with_reason(error: RequestError) -> RequestError {
    match error.failure().and_then(Failure::incompatibility) {
        Some(reason) => RequestError::Incompatible(reason.into()),
        None => error,
    }
}
