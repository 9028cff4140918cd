//! An actor's calls and replies that have a [`Fingerprint`].

use serde::de::DeserializeOwned;

use super::ActorContext;
use crate::interface::{Lane, Server};
use crate::processes::call::Fingerprints;
use crate::types::{Duration, Encoded, Fingerprint, ReplyTo};

impl ActorContext<'_> {
    pub(crate) fn fingerprints(&mut self) -> Option<&mut Fingerprints> {
        self.callers.as_mut().map(|callers| &mut callers.fingerprints)
    }

    /// Whether this actor's own values have fingerprints, which those of the library do not.
    pub(crate) fn checks_types(&self) -> bool {
        self.callers.as_ref().is_some_and(|callers| !callers.handlers.is_of_library())
    }

    /// The fingerprint of the request that is being handled.
    pub(crate) fn request_fingerprint(&self) -> Option<Fingerprint> {
        self.callers.as_ref()?.fingerprints.request
    }

    /// The fingerprint of the reply that is being handled, if it is to this call.
    pub(crate) fn answer_fingerprint(&self, number: u64) -> Option<Fingerprint> {
        self.callers.as_ref()?.fingerprints.of_answer(number)
    }

    /// Decodes the call in the request that is being handled.
    #[inline]
    pub(crate) fn read_call<T: DeserializeOwned>(&self, call: &[u8]) -> Result<T, postcard::Error> {
        Fingerprint::read(self.request_fingerprint().filter(|_| self.checks_types()), call)
    }

    /// Like [`ActorContext::call_on`], with the fingerprint of the request.
    pub(crate) fn call_encoded(
        &mut self,
        server: Server,
        request: Encoded,
        timeout: Option<Duration>,
        lane: Lane,
    ) -> u64 {
        let number = self.call_on(server, request.bytes, timeout, lane);
        if let Some((all, fingerprint)) = self.fingerprints().zip(request.fingerprint) {
            all.plan_call(number, fingerprint);
        }
        number
    }

    /// Refuses the reply to this call unless it was written as an `R`.
    pub(crate) fn expect_reply<R: DeserializeOwned>(&mut self, number: u64) {
        self.fingerprints().into_iter().for_each(|it| it.expect_reply::<R>(number));
    }

    /// Like [`ActorContext::reply`], with the fingerprint of the reply.
    #[inline]
    pub(crate) fn reply_encoded(&mut self, reply_to: ReplyTo, reply: Encoded) {
        if let Some((all, fingerprint)) = self.fingerprints().zip(reply.fingerprint) {
            all.plan_reply(reply_to, &reply.bytes, fingerprint);
        }
        self.reply(reply_to, Ok(reply.bytes));
    }
}
