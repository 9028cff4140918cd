//! Calls past the router, for a driver on one thread.
//!
//! [`Locations`](super::Locations) has the rule, as for a driver with threads. This adds what only an
//! application on one thread can observe: its calls to one key keep their order. So a call follows earlier
//! ones through the router, and waits while earlier ones may still return from a server that has stopped.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::sync::Arc;

use bytes::Bytes;

use super::lanes::CallLanes;
use super::locations::{DirectCall, OwnLocations};
use super::messages::{KeyedCall, Request, write_outcome};
use super::requests::Requests;
use super::{KeyedError, MAX_WAITING, MAX_WAITING_BYTES};
use crate::interface::{Lane, Routes};
use crate::processes::overview::CallStats;
use crate::types::ordered::OrderedMap;
use crate::types::sync::Mutex;
use crate::types::{CallError, Duration, Instant, ProcessId};

/// The calls of a driver to the servers of one kind.
#[derive(Debug)]
pub(crate) struct DirectCalls {
    locations: OwnLocations,
    lanes: CallLanes,
    /// The router's, which counts only the calls that it answers.
    stats: Arc<Mutex<CallStats<KeyedError>>>,
    keys: OrderedMap<String, OpenCalls>,
    last_number: u64,
    /// The calls that are not with the router, and their bytes. They have the same bounds as those that are.
    count: usize,
    bytes: usize,
}

/// The open calls to one key that a new call could overtake.
#[derive(Debug, Default)]
struct OpenCalls {
    /// How many are with the router.
    routed: usize,
    /// The number of the newest direct call, until it is answered.
    last_direct: Option<u64>,
    /// Whether the server has returned an earlier direct call, so that it will return that one too.
    is_returning: bool,
}

/// One attempt to make a call.
#[derive(Debug)]
pub(crate) struct Attempt {
    call: KeyedCall<Bytes>,
    path: Path,
}

#[derive(Clone, Copy, Debug)]
enum Path {
    Direct {
        call: DirectCall,
        lane: Lane,
        number: u64,
    },
    Router,
    /// It waits for [`DirectCalls::can_resume`].
    Held {
        since: Instant,
    },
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
        let stats = Arc::clone(&requests.stats);
        Self {
            locations,
            lanes: requests.lanes,
            stats,
            keys: OrderedMap::new(),
            last_number: 0,
            count: 0,
            bytes: 0,
        }
    }

    /// Chooses the path of a request for the router. Returns `None` if that is no plain call.
    pub(crate) fn begin(
        &mut self,
        now: Instant,
        routes: &Routes,
        request: &[u8],
    ) -> Option<Attempt> {
        let Request::Call(call) = Request::read(request)? else { return None };
        let KeyedCall { key, timeout, call: payload } = &call;
        let has_room = self.count < MAX_WAITING && self.bytes + payload.len() <= MAX_WAITING_BYTES;
        let direct = self.locations.visit(key, |it| it.begin_call(now, key, *timeout, false, drop));
        // The router has other paths to a server whose lane is not open.
        let direct = direct.filter(|(call, _)| !routes.delays_calls(call.server.node));
        let open = self.keys.entry(key.clone()).or_default();

        let path = match direct {
            _ if has_room && open.is_returning => Path::Held { since: now },
            Some((call, _)) if has_room && open.routed == 0 => {
                self.last_number += 1;
                open.last_direct = Some(self.last_number);
                Path::Direct { call, lane: self.lanes.of(key), number: self.last_number }
            }
            _ => return Some(self.route(call)),
        };

        self.count += 1;
        self.bytes += payload.len();
        Some(Attempt { call, path })
    }

    pub(crate) fn on_answer(
        &mut self,
        now: Instant,
        attempt: Attempt,
        answer: Result<Bytes, CallError>,
    ) -> Verdict {
        self.end(&attempt);
        let Attempt { call, path: Path::Direct { call: direct, .. } } = attempt else {
            return Verdict::Answer(answer);
        };

        let key = &call.key;
        let outcome = match answer {
            Ok(reply) => Ok(reply),
            Err(error) => {
                let retry = self
                    .locations
                    .visit(key, |cache| cache.on_call_failed(now, key, direct, error));
                match retry {
                    Ok(timeout) => {
                        if let Some(open) = self.keys.get_mut(key) {
                            open.is_returning = open.last_direct.is_some();
                        }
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

    /// Whether the calls that a held one must not overtake have all returned, or it has no time left to run.
    pub(crate) fn can_resume(&self, now: Instant, held: &Attempt) -> bool {
        held.held_until().is_some_and(|deadline| deadline <= now)
            || !self.keys.get(&held.call.key).is_some_and(|open| open.is_returning)
    }

    /// Passes a held call to the router, with the time that it has left.
    pub(crate) fn resume(&mut self, now: Instant, mut held: Attempt) -> Attempt {
        self.end(&held);
        if let Path::Held { since } = held.path {
            held.call.timeout = held.call.timeout.saturating_sub(now.since(since));
        }
        self.route(held.call)
    }

    /// Forgets an attempt that has ended, or could not be sent.
    pub(crate) fn end(&mut self, Attempt { call, path }: &Attempt) {
        if !matches!(path, Path::Router) {
            self.count -= 1;
            self.bytes -= call.call.len();
        }

        let Some(open) = self.keys.get_mut(&call.key) else { return };
        match *path {
            Path::Router => open.routed -= 1,
            Path::Direct { number, .. } if open.last_direct == Some(number) => {
                open.last_direct = None;
                open.is_returning = false;
            }
            Path::Direct { .. } | Path::Held { .. } => {}
        }

        if open.routed == 0 && open.last_direct.is_none() {
            self.keys.remove(&call.key);
        }
    }

    fn route(&mut self, call: KeyedCall<Bytes>) -> Attempt {
        self.keys.entry(call.key.clone()).or_default().routed += 1;
        Attempt { call, path: Path::Router }
    }
}

impl Attempt {
    /// The deadline of a held call.
    pub(crate) fn held_until(&self) -> Option<Instant> {
        let Path::Held { since } = self.path else { return None };
        Some(since + self.call.timeout)
    }

    /// Returns the process to call, the request, the timeout and the lane. `None` if the call is held.
    pub(crate) fn write(&self, router: ProcessId) -> Option<(ProcessId, Bytes, Duration, Lane)> {
        let KeyedCall { timeout, call: payload, .. } = &self.call;
        match self.path {
            Path::Direct { call, lane, .. } => Some((call.server, payload.clone(), *timeout, lane)),
            Path::Router => {
                let timeout = timeout.saturating_add(super::ROUTER_MARGIN);
                Some((router, self.call.write(), timeout, Lane::default()))
            }
            Path::Held { .. } => None,
        }
    }
}
