//! Carries the calls of typed clients to keyed and named servers.

use std::fmt;
use std::time::Duration;

use futures_util::future::BoxFuture;
use partisan_proto::processes::behaviour::Protocol;
use partisan_proto::processes::behaviour::methods::{Interface, Method, Transport};
use partisan_proto::processes::client;
use partisan_proto::processes::keyed::KeyedError;
use partisan_proto::types::Failure;

use super::ServerHandle;
use crate::api::calls::RequestError;
use crate::api::keyed::Keyed;

/// The server of one key: the transport of the client that [`Keyed::key`] returns.
pub struct KeyRef<'a, P> {
    servers: &'a Keyed<P>,
    key: &'a str,
}

impl<P: Protocol> Keyed<P> {
    /// Returns a client with the methods of the servers' [`interface`](super::interface), as in
    /// `devices.key("acme/7").heartbeat(80).await`. Each method fails as [`Keyed::call`] does.
    pub fn key<'a>(&'a self, key: &'a str) -> <P::Call as Interface>::Client<KeyRef<'a, P>>
    where
        P::Call: Interface,
    {
        P::Call::client(KeyRef { servers: self, key })
    }
}

impl<'a, I: Interface, P: Protocol<Call = I, Reply = I::Reply>> Transport for KeyRef<'a, P> {
    type Call = I;
    type Output<R> = BoxFuture<'a, Result<R, KeyedError>>;

    fn invoke<M: Method<I>>(self, call: I, timeout: Option<Duration>) -> Self::Output<M::Output> {
        let timeout = timeout.unwrap_or(client::Keyed::<P>::TIMEOUT);
        Box::pin(async move {
            let reply = self.servers.call_with(self.key, &call, timeout).await?;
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
            let reply = self.call_with(&call, options).await.map_err(with_reason)?;
            M::output(reply).map_err(RequestError::IncompatibleReply)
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

fn with_reason(error: RequestError) -> RequestError {
    match error.failure().and_then(Failure::incompatibility) {
        Some(reason) => RequestError::Incompatible(reason.into()),
        None => error,
    }
}
