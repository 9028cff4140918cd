//! Tracks a server's outgoing calls until their replies arrive.

use core::fmt;

use super::protocol::{AnswerError, Pending, Term};
use crate::interface::Signal;
use crate::processes::ActorContext;
use crate::types::ordered::OrderedMap;

/// A server's outgoing calls that are awaiting replies of type `R`. Each call has an associated
/// context value of type `T`.
///
/// A `GenServer` handler cannot block. If it must call another server before it can reply, it
/// stores its own caller here, and replies when the other reply arrives:
///
/// ```
/// use partisan_proto::Duration;
/// use partisan_proto::processes::ActorContext;
/// use partisan_proto::processes::behaviour::{
///     CallResult, Caller, GenServer, Info, Never, Next, PendingCalls, Protocol, ServerRef,
/// };
///
/// /// Quotes the price of an article in another currency.
/// #[derive(Debug)]
/// struct Shop {
///     bank: ServerRef<Bank>,
///     asked: PendingCalls<f64, (Caller<Option<f64>>, f64)>,
/// }
///
/// #[derive(Debug)]
/// struct Bank;
/// impl Protocol for Bank {
///     type Call = String;
///     type Reply = f64;
///     type Cast = Never;
/// }
///
/// impl Protocol for Shop {
///     type Call = String;
///     type Reply = Option<f64>;
///     type Cast = Never;
/// }
///
/// impl GenServer for Shop {
///     type Continue = ();
///
///     fn handle_call(
///         &mut self,
///         currency: String,
///         caller: Caller<Option<f64>>,
///         cx: &mut ActorContext<'_>,
///     ) -> CallResult<Self> {
///         match self.bank.call(cx, &currency, Some(Duration::from_secs(5))) {
///             Ok(rate) => self.asked.push(rate, (caller, 9.99)),
///             Err(_) => return CallResult::reply(None),
///         }
///         CallResult::NoReply(Next::Wait)
///     }
///
///     fn handle_cast(&mut self, cast: Never, _: &mut ActorContext<'_>) -> Next<Self> {
///         match cast {}
///     }
///
///     fn handle_info(&mut self, info: Info, cx: &mut ActorContext<'_>) -> Next<Self> {
///         if let Info::Signal(signal) = &info
///             && let Some(((caller, price), rate)) = self.asked.take(signal)
///         {
///             caller.reply(cx, &rate.ok().map(|rate| rate * price));
///         }
///         Next::Wait
///     }
/// }
/// ```
pub struct PendingCalls<R, T>(OrderedMap<u64, (Pending<R>, T)>);

impl<R, T> PendingCalls<R, T> {
    /// Creates an empty collection.
    #[must_use]
    pub const fn new() -> Self {
        Self(OrderedMap::new())
    }

    /// Returns the number of pending calls.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether no call is pending.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.0.len() == 0
    }
}

impl<R: Term, T> PendingCalls<R, T> {
    /// Adds a call.
    pub fn push(&mut self, pending: Pending<R>, context: T) {
        self.0.insert(pending.number(), (pending, context));
    }

    /// Removes the call that this signal completes, and returns its context value and its result.
    /// Returns `None` if the signal belongs to none of these calls.
    pub fn take(&mut self, signal: &Signal) -> Option<(T, Result<R, AnswerError>)> {
        let number = signal.number()?;
        let answer = self.0.get(&number)?.0.answer(signal)?;
        let (_, context) = self.0.remove(&number)?;
        Some((context, answer))
    }

    /// Abandons every call for whose context value `keep` returns `false`.
    pub fn retain(&mut self, cx: &mut ActorContext<'_>, keep: impl Fn(&T) -> bool) {
        self.0.retain(|number, (_, context)| {
            let keep = keep(context);
            if !keep {
                cx.abandon(*number);
            }
            keep
        });
    }
}

impl<R, T> Default for PendingCalls<R, T> {
    fn default() -> Self {
        Self::new()
    }
}

impl<R, T: fmt::Debug> fmt::Debug for PendingCalls<R, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map()
            .entries(self.0.iter().map(|(number, (_, context))| (number, context)))
            .finish()
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::*;
    use crate::Incarnation;
    use crate::interface::ProcessAct;
    use crate::processes::Effect;
    use crate::types::{CallError, Instant, NodeId, ProcessId, Serial, write_whole};

    fn answer(number: u64, reply: u64) -> Signal {
        Signal::Answer { number, result: Ok(write_whole(&reply).unwrap()) }
    }

    #[test]
    fn a_reply_completes_its_call_exactly_once() {
        let mut calls = PendingCalls::new();
        for (number, context) in [(3, "c"), (1, "a"), (2, "b")] {
            calls.push(Pending::<u64>::new(number), context);
        }

        assert_eq!(calls.take(&answer(2, 20)), Some(("b", Ok(20))));
        assert_eq!(calls.take(&answer(2, 20)), None);
        assert_eq!(calls.take(&answer(9, 90)), None);

        let timeout = Signal::Answer { number: 1, result: Err(CallError::Timeout) };
        assert_eq!(calls.take(&timeout), Some(("a", Err(CallError::Timeout.into()))));
        assert_eq!(calls.len(), 1);
    }

    #[test]
    fn retain_abandons_the_calls_that_it_removes() {
        let mut calls = PendingCalls::new();
        (1..=4).for_each(|number| calls.push(Pending::<u64>::new(number), number));
        let mut numbers = 4;
        let mut effects = Vec::new();
        let mut serials = || Serial(9);
        let me = ProcessId { node: NodeId::from_u64(1), birth: Incarnation(1), serial: Serial(1) };
        let mut cx = ActorContext::new(Instant::ZERO, me, &mut numbers, &mut serials, &mut effects);

        calls.retain(&mut cx, |number| number % 2 == 0);

        let abandoned = effects.iter().map(|effect| match effect {
            Effect::Act(ProcessAct::Abandon { number }) => *number,
            other => panic!("{other:?}"),
        });
        assert_eq!(abandoned.collect::<Vec<_>>(), [1, 3]);
        assert_eq!(calls.len(), 2);
    }
}
