//! Reports calls between keyed servers that time out or are canceled, because they may be deadlocked in a cycle.

use alloc::boxed::Box;
use alloc::format;
use alloc::vec::Vec;

use bytes::Bytes;

use super::local::as_nested;
use super::messages::Request;
use super::{KEYED_PREFIX, KeyedError, KeyedOptions};
use crate::interface::{ProcessAct, Server, Signal};
use crate::processes::behaviour::{Never, Report};
use crate::processes::{ActorContext, Effect};
use crate::types::ordered::OrderedMap;
use crate::types::{Duration, Instant, ProcessName, Target, read_flat};

/// The keyed calls that one keyed server has in flight. Allocated lazily, because most servers make none.
#[derive(Debug)]
pub(super) struct NestedCalls(Option<Box<InFlight>>);

#[derive(Debug, Default)]
struct InFlight {
    /// By their numbers.
    calls: OrderedMap<u64, Call>,
    /// The calls that have ended in a way that must be reported.
    suspects: Vec<Call>,
}

#[derive(Debug)]
struct Call {
    router: ProcessName,
    request: Bytes,
    began: Instant,
}

impl NestedCalls {
    pub(super) const fn new() -> Self {
        Self(None)
    }

    /// Tracks the calls to routers that the server begins or abandons.
    #[inline]
    pub(super) fn on_effect(&mut self, now: Instant, effect: &Effect) {
        match effect {
            Effect::Act(ProcessAct::Call {
                number,
                server: Server::Process(Target::Name(_, router)),
                payload,
                ..
            }) if router.as_str().starts_with(KEYED_PREFIX) => {
                let call = Call { router: router.clone(), request: payload.clone(), began: now };
                self.0.get_or_insert_default().calls.insert(*number, call);
            }
            Effect::Act(ProcessAct::Abandon { number }) => {
                self.end(*number, |call| KeyedError::may_be_canceled_cycle(now.since(call.began)));
            }
            _ => {}
        }
    }

    /// Tracks the answers to those calls.
    pub(super) fn on_signal(&mut self, signal: &Signal) {
        let Signal::Answer { number, result } = signal else { return };
        self.end(*number, |_| match result {
            // The router replies with a `Result`. With `Never` as its value type, only an error decodes.
            Ok(reply) => read_flat::<Result<Never, KeyedError>>(reply)
                .is_ok_and(|reply| reply.is_err_and(|error| error.may_be_cycle())),
            Err(error) => KeyedError::of_router(error.clone()).may_be_cycle(),
        });
    }

    /// Reports the calls that may have been in a cycle. `kind` and `key` are those of the caller.
    #[inline]
    pub(super) fn report(&mut self, cx: &mut ActorContext<'_>, kind: &KeyedOptions, key: &str) {
        let Some(in_flight) = &mut self.0 else { return };
        let kind = kind.kind();
        for Call { router, request, .. } in in_flight.suspects.drain(..) {
            if let Some(Request::Call(call)) =
                Request::read(as_nested(&request).unwrap_or(&request))
            {
                let callee = format!("{}/{}", &router.as_str()[KEYED_PREFIX.len()..], call.key);
                cx.report(Report::NestedCallTimedOut { caller: format!("{kind}/{key}"), callee });
            }
        }
    }

    fn end(&mut self, number: u64, is_suspect: impl FnOnce(&Call) -> bool) {
        if let Some(in_flight) = &mut self.0 {
            in_flight.suspects.extend(in_flight.calls.remove(&number).filter(is_suspect));
        }
    }
}

impl KeyedError {
    /// Whether the callee was busy until the timeout, as it is if it waits for its caller; for drivers.
    #[doc(hidden)]
    #[must_use]
    pub const fn may_be_cycle(&self) -> bool {
        matches!(self, Self::Timeout | Self::Starting | Self::Stopping)
    }

    /// Whether a call that was canceled after this time may have met a timeout of the application; for drivers.
    /// Quicker cancellations are usual with hedged calls.
    #[doc(hidden)]
    #[must_use]
    pub fn may_be_canceled_cycle(waited: Duration) -> bool {
        waited >= Duration::from_millis(100)
    }
}
