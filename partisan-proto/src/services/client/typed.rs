//! Turns the methods of a typed client into requests to keyed servers or a group's members.

use super::{AnyMember, Keyed, Request, ServiceError};
use crate::processes::behaviour::Protocol;
use crate::processes::behaviour::methods::{Interface, Method, Transport};
use crate::services::keyed::{KeyedError, KeyedProtocol};
use crate::types::Duration;

impl<P: Protocol> Keyed<P> {
    /// Returns a client with the [methods](crate::processes::behaviour::methods) of the servers. Each makes a
    /// [`Request`], as in `endpoint.request(now, devices.key("acme/7").heartbeat(80))`.
    pub fn key(self, key: &str) -> <P::Call as Interface>::Client<(Self, &str)>
    where
        P::Call: Interface,
    {
        P::Call::client((self, key))
    }
}

impl<I: Interface, P: Protocol<Call = I, Reply = I::Reply>> Transport for (Keyed<P>, &str) {
    type Call = I;
    type Output<R> = Request<R>;

    fn invoke<M: Method<I>>(self, call: I, timeout: Option<Duration>) -> Request<M::Output> {
        let (servers, key) = self;
        let timeout = timeout.unwrap_or(servers.timeout);
        let call = KeyedProtocol::<P>::write_call(key, timeout, &call);
        servers.request_as(call, timeout, |_, reply| {
            let reply = Keyed::<P>::read(reply)?;
            let output = reply.and_then(|reply| M::output(reply).map_err(KeyedError::Decode));
            Some(output.map_err(Into::into))
        })
    }
}

impl<P: Protocol> AnyMember<P> {
    /// Returns a client with the [methods](crate::processes::behaviour::methods) of the members. Each makes a
    /// [`Request`], as in `endpoint.request(now, pool.client().double(21))`.
    pub fn client(&self) -> <P::Call as Interface>::Client<&Self>
    where
        P::Call: Interface,
    {
        P::Call::client(self)
    }
}

impl<I: Interface, P: Protocol<Call = I, Reply = I::Reply>> Transport for &AnyMember<P> {
    type Call = I;
    type Output<R> = Request<R>;

    fn invoke<M: Method<I>>(self, call: I, timeout: Option<Duration>) -> Request<M::Output> {
        self.request_as(&call, timeout, |_, reply| {
            let reply = AnyMember::<P>::read(reply)?;
            Some(reply.and_then(|reply| M::output(reply).map_err(ServiceError::IncompatibleReply)))
        })
    }
}
