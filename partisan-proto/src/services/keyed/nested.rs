//! Reports calls between keyed servers that time out, because they may be deadlocked in a cycle.

use alloc::boxed::Box;
use alloc::format;

use bytes::Bytes;

use super::local::as_nested;
use super::messages::Request;
use super::{KEYED_PREFIX, KeyedError};
use crate::interface::{ProcessAct, Server, Signal};
use crate::processes::behaviour::{Never, Report};
use crate::processes::{ActorContext, Effect};
use crate::types::ordered::OrderedMap;
use crate::types::{ProcessName, Target, read_flat};

/// The keyed calls that one keyed server has in flight. Allocated lazily, because most servers make none.
#[derive(Debug)]
pub(super) struct NestedCalls(Option<Box<InFlight>>);

/// The router and the request of each call, by its number.
#[derive(Debug, Default)]
struct InFlight(OrderedMap<u64, (ProcessName, Bytes)>);

impl NestedCalls {
    pub(super) const fn new() -> Self {
        Self(None)
    }

    /// Tracks the calls to routers that the server begins or abandons.
    #[inline]
    pub(super) fn on_effect(&mut self, effect: &Effect) {
        match effect {
            Effect::Act(ProcessAct::Call {
                number,
                server: Server::Process(Target::Name(_, router)),
                payload,
                ..
            }) if router.as_str().starts_with(KEYED_PREFIX) => {
                let InFlight(calls) = &mut **self.0.get_or_insert_default();
                calls.insert(*number, (router.clone(), payload.clone()));
            }
            Effect::Act(ProcessAct::Abandon { number }) => _ = self.remove(*number),
            _ => {}
        }
    }

    /// Reports the timeout of a call. `kind` and `key` are those of the caller.
    pub(super) fn on_signal(
        &mut self,
        cx: &mut ActorContext<'_>,
        signal: &Signal,
        kind: &str,
        key: &str,
    ) {
        let Signal::Answer { number, result } = signal else { return };
        let Some((router, request)) = self.remove(*number) else { return };
        let error = match result {
            // The router replies with a `Result`. With `Never` as its value type, only an error decodes.
            Ok(reply) => read_flat::<Result<Never, KeyedError>>(reply).ok().and_then(Result::err),
            Err(error) => Some(KeyedError::of_router(error.clone())),
        };
        if error.is_some_and(|error| error.may_be_cycle())
            && let Some(Request::Call(call)) =
                Request::read(as_nested(&request).unwrap_or(&request))
        {
            let callee = format!("{}/{}", &router.as_str()[KEYED_PREFIX.len()..], call.key);
            cx.report(Report::NestedCallTimedOut { caller: format!("{kind}/{key}"), callee });
        }
    }

    fn remove(&mut self, number: u64) -> Option<(ProcessName, Bytes)> {
        self.0.as_mut()?.0.remove(&number)
    }
}

impl KeyedError {
    /// Whether the callee was busy until the timeout, as it is if it waits for its caller; for drivers.
    #[doc(hidden)]
    #[must_use]
    pub const fn may_be_cycle(&self) -> bool {
        matches!(self, Self::Timeout | Self::Starting | Self::Stopping)
    }
}
