//! Calls to keyed servers, as requests for the local router.

use alloc::string::ToString;
use core::fmt;
use core::marker::PhantomData;

use bytes::Bytes;

use super::Request;
use super::request::{Call, Read, Reply, TIMEOUT};
use crate::processes::behaviour::{Messages, Protocol, ServerRef};
use crate::services::keyed::{KeyedError, KeyedProtocol, ROUTER_MARGIN, nested_request};
use crate::types::{Duration, NotRead, ProcessId};

/// The [keyed servers](crate::processes::keyed) of one kind, which have the protocol `P`: see
/// [`Endpoint::start_keyed`](crate::Endpoint::start_keyed).
///
/// A call fails with [`ServiceError::Keyed`](super::ServiceError::Keyed), which says whether it
/// [may have run](KeyedError::may_have_run).
#[doc(alias("virtual actor", "grain", "sharding"))]
pub struct Keyed<P> {
    router: ProcessId,
    pub(super) timeout: Duration,
    protocol: PhantomData<fn() -> P>,
}

impl<P: Protocol> Keyed<P> {
    /// The default timeout of a call: five seconds.
    pub const TIMEOUT: Duration = TIMEOUT;

    /// Creates a handle that calls through this [`KeyRouter`](crate::processes::keyed::KeyRouter);
    /// for drivers.
    #[must_use]
    pub const fn new(router: ProcessId) -> Self {
        Self { router, timeout: TIMEOUT, protocol: PhantomData }
    }

    /// Returns a handle whose calls have this timeout, unless they state their own.
    #[must_use]
    pub const fn with_timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// Returns the same handle, with a type that names only the messages of the servers.
    #[must_use]
    pub const fn by_messages(self) -> Keyed<Messages<P::Call, P::Reply>> {
        Keyed::new(self.router).with_timeout(self.timeout)
    }

    /// Calls the server of a key.
    pub fn call(&self, key: &str, call: &P::Call) -> Request<P::Reply> {
        self.call_with(key, call, self.timeout)
    }

    /// Like [`Keyed::call`], with another timeout. A timeout longer than the lease lets the call
    /// wait for a failover.
    pub fn call_with(&self, key: &str, call: &P::Call, timeout: Duration) -> Request<P::Reply> {
        self.request(KeyedProtocol::<P>::write_call(key, timeout, call), timeout)
    }

    /// Like [`Keyed::call_with`], from the handler of a keyed server; for drivers. See
    /// [`nested_request`].
    #[doc(hidden)]
    pub fn call_nested(&self, key: &str, call: &P::Call, timeout: Duration) -> Request<P::Reply> {
        let call = KeyedProtocol::<P>::write_call(key, timeout, call);
        self.request(call.map(|call| nested_request(&call)), timeout)
    }

    fn request(&self, call: Result<Bytes, KeyedError>, timeout: Duration) -> Request<P::Reply> {
        self.request_as(call, timeout, |_, reply| Some(Self::read(reply)?.map_err(Into::into)))
    }

    /// Builds the request for an encoded call, whose reply `read` turns into the outcome.
    pub(super) fn request_as<T>(
        &self,
        call: Result<Bytes, KeyedError>,
        timeout: Duration,
        read: Read<T>,
    ) -> Request<T> {
        let call = call.map(|call| Call::Keyed(self.router, call)).map_err(Into::into);
        Request::new(call, timeout.saturating_add(ROUTER_MARGIN), read)
    }

    /// Decodes the router's reply as the server's answer or an error. `None` for the reply of
    /// another service.
    pub(super) fn read(reply: Reply) -> Option<Result<P::Reply, KeyedError>> {
        let Reply::Keyed(reply) = reply else { return None };
        let reply = ServerRef::<KeyedProtocol<P>>::read_reply(&reply);
        Some(reply.unwrap_or_else(|error| Err(KeyedError::Decode(NotRead(&error).to_string()))))
    }
}

// Written by hand, because derives would require the same traits of `P`.

impl<P> Clone for Keyed<P> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<P> Copy for Keyed<P> {}

impl<P> fmt::Debug for Keyed<P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Keyed").field("router", &self.router).finish_non_exhaustive()
    }
}
