//! Calls past the router, for a driver on one thread.
//!
//! [`Locations`](super::Locations) has the rule, as for a driver with threads. This adds what only an
//! application on one thread can observe: its calls to one key keep their order.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::sync::Arc;

use bytes::Bytes;

use super::KeyedError;
use super::locations::{DirectCall, OwnLocations};
use super::messages::{KeyedCall, Request, write_outcome};
use super::requests::Requests;
use crate::processes::overview::CallStats;
use crate::types::ordered::OrderedMap;
use crate::types::sync::Mutex;
use crate::types::{CallError, Duration, Instant, ProcessId};

/// The calls of a driver to the servers of one kind.
#[derive(Debug)]
pub(crate) struct DirectCalls {
    locations: OwnLocations,
    /// The router's, which counts only the calls that it answers.
    stats: Arc<Mutex<CallStats<KeyedError>>>,
    /// How many calls to each key are with the router. A direct call could overtake them.
    routed: OrderedMap<String, usize>,
}

/// One attempt to make a call.
#[derive(Debug)]
pub(crate) struct Attempt {
    call: KeyedCall<Bytes>,
    /// `None` if the call is with the router.
    direct: Option<DirectCall>,
}

/// What follows from the answer to an [`Attempt`].
#[derive(Debug)]
pub(crate) enum Verdict {
    /// The answer, as the router would have given it.
    Answer(Result<Bytes, CallError>),
    Retry(Attempt),
}

impl DirectCalls {
    pub(super) fn new(requests: &mut Requests) -> Self {
        let locations = OwnLocations::default();
        requests.locations = Box::new(locations.clone());
        Self { locations, stats: Arc::clone(&requests.stats), routed: OrderedMap::new() }
    }

    /// Chooses the path of a request for the router. Returns `None` if that is no plain call.
    pub(crate) fn begin(&mut self, now: Instant, request: &[u8]) -> Option<Attempt> {
        let Request::Call(call) = Request::read(request)? else { return None };
        let KeyedCall { key, timeout, .. } = &call;
        let direct = self.locations.visit(key, |it| it.begin_call(now, key, *timeout, false, drop));
        Some(match direct.filter(|_| !self.routed.contains_key(key)) {
            Some((direct, _)) => Attempt { call, direct: Some(direct) },
            None => self.route(call),
        })
    }

    pub(crate) fn on_answer(
        &mut self,
        now: Instant,
        attempt: Attempt,
        answer: Result<Bytes, CallError>,
    ) -> Verdict {
        self.end(&attempt);
        let Attempt { call, direct: Some(direct) } = attempt else {
            return Verdict::Answer(answer);
        };
        let key = &call.key;
        let outcome = match answer {
            Ok(reply) => Ok(reply),
            Err(error) => {
                match self.locations.visit(key, |it| it.on_call_failed(now, key, direct, error)) {
                    Ok(timeout) => {
                        return Verdict::Retry(self.route(KeyedCall { timeout, ..call }));
                    }
                    Err(error) => Err(error),
                }
            }
        };
        match &outcome {
            Ok(_) => self.stats.lock().on_successes(1),
            Err(error) => self.stats.lock().on_failure(now, key, error.clone()),
        }
        Verdict::Answer(Ok(write_outcome(outcome)))
    }

    /// Forgets an attempt that has ended, or could not be sent.
    pub(crate) fn end(&mut self, Attempt { call, direct }: &Attempt) {
        match self.routed.get_mut(&call.key).filter(|_| direct.is_none()) {
            Some(1) => _ = self.routed.remove(&call.key),
            Some(count) => *count -= 1,
            None => {}
        }
    }

    fn route(&mut self, call: KeyedCall<Bytes>) -> Attempt {
        *self.routed.entry(call.key.clone()).or_default() += 1;
        Attempt { call, direct: None }
    }
}

impl Attempt {
    /// Returns the process to call, the request and the timeout.
    pub(crate) fn write(&self, router: ProcessId) -> (ProcessId, Bytes, Duration) {
        let KeyedCall { timeout, call, .. } = &self.call;
        match self.direct {
            Some(direct) => (direct.server, call.clone(), *timeout),
            None => (router, self.call.write(), timeout.saturating_add(super::ROUTER_MARGIN)),
        }
    }
}
