//! Calls and casts to servers with the same name on several nodes (`multi_call`, `abcast`).

use alloc::vec::Vec;
use core::fmt;

use super::{AnswerError, Pending, Protocol, ServerRef, Term};
use crate::interface::{Lane, Signal};
use crate::processes::ActorContext;
use crate::types::ordered::OrderedMap;
use crate::types::{Duration, NodeId, ProcessName};

/// The servers with the protocol `P` that are registered under one name on several nodes.
///
/// ```
/// use core::time::Duration;
/// use partisan_proto::processes::behaviour::{PendingAll, Protocol, Servers};
/// use partisan_proto::processes::{Actor, ActorContext, Input};
///
/// # struct Counter;
/// # impl Protocol for Counter {
/// #     type Call = ();
/// #     type Reply = u64;
/// #     type Cast = u64;
/// # }
/// /// Adds up the counts of all counters.
/// #[derive(Debug)]
/// struct Sum {
///     counters: Servers<Counter>,
///     asked: Option<PendingAll<u64>>,
/// }
///
/// impl Actor for Sum {
///     fn start(&mut self, cx: &mut ActorContext<'_>) {
///         self.asked = self.counters.call(cx, &(), Some(Duration::from_secs(5))).ok();
///     }
///
///     fn handle(&mut self, _: &mut ActorContext<'_>, input: Input) {
///         let (Some(asked), Input::Signal(signal)) = (&mut self.asked, &input) else { return };
///         asked.take(signal);
///         if let Some(answers) = asked.answers() {
///             let sum: u64 = answers.replies.iter().map(|(_, count)| count).sum();
///             println!("{sum}, and {} nodes did not answer", answers.bad_nodes.len());
///         }
///     }
/// }
/// ```
pub struct Servers<P> {
    nodes: Vec<NodeId>,
    name: ProcessName,
    lane: Lane,
    protocol: core::marker::PhantomData<fn() -> P>,
}

/// The pending calls of a multi-call, and the results so far.
#[derive(Debug)]
pub struct PendingAll<R> {
    left: OrderedMap<u64, (NodeId, Pending<R>)>,
    answers: Option<Answers<R>>,
}

/// The result of calls to several servers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Answers<R> {
    /// The replies, in the order of their arrival.
    pub replies: Vec<(NodeId, R)>,
    /// The nodes without a reply, and the reasons.
    pub bad_nodes: Vec<(NodeId, AnswerError)>,
}

impl<P: Protocol> Servers<P> {
    /// Creates a reference to the servers, without checking that they exist or implement `P`.
    pub fn new(nodes: impl IntoIterator<Item = NodeId>, name: ProcessName) -> Self {
        let nodes = nodes.into_iter().collect();
        let lane = Lane::default();
        Self { nodes, name, lane, protocol: core::marker::PhantomData }
    }

    /// Returns the same servers, with all messages to them on this lane.
    #[must_use]
    pub const fn on(mut self, lane: Lane) -> Self {
        self.lane = lane;
        self
    }

    /// Returns a reference to each server, in the order of the nodes.
    pub fn each(&self) -> impl Iterator<Item = ServerRef<P>> {
        let named = |node: &NodeId| ServerRef::named(*node, self.name.clone()).on(self.lane);
        self.nodes.iter().map(named)
    }

    /// Calls all servers concurrently with the same timeout (`gen_server:multi_call/4`). Pass each
    /// signal to [`PendingAll::take`] to collect the replies. Late replies are dropped.
    ///
    /// # Errors
    /// If the call does not serialize; then it is not sent to any server.
    pub fn call(
        &self,
        cx: &mut ActorContext<'_>,
        call: &P::Call,
        timeout: Option<Duration>,
    ) -> Result<PendingAll<P::Reply>, postcard::Error> {
        let mut left = OrderedMap::new();
        for (node, server) in self.nodes.iter().zip(self.each()) {
            let pending = server.call(cx, call, timeout)?;
            left.insert(pending.number(), (*node, pending));
        }
        let answers = Answers { replies: Vec::new(), bad_nodes: Vec::new() };
        Ok(PendingAll { left, answers: Some(answers) })
    }

    /// Sends a cast to all servers (`gen_server:abcast/3`).
    ///
    /// # Errors
    /// If the cast does not serialize; then it is not sent to any server.
    pub fn cast(&self, cx: &mut ActorContext<'_>, cast: &P::Cast) -> Result<(), postcard::Error> {
        self.each().try_for_each(|server| server.cast(cx, cast))
    }
}

impl<R: Term> PendingAll<R> {
    /// Handles a signal. Returns whether it completed one of these calls.
    pub fn take(&mut self, signal: &Signal) -> bool {
        let Some(number) = signal.number() else { return false };
        let answer = self.left.get(&number).and_then(|(_, pending)| pending.answer(signal));
        let (Some(answer), Some(answers)) = (answer, &mut self.answers) else { return false };
        let Some((node, _)) = self.left.remove(&number) else { return false };
        match answer {
            Ok(reply) => answers.replies.push((node, reply)),
            Err(error) => answers.bad_nodes.push((node, error)),
        }
        true
    }

    /// Takes the result once all calls have completed. If there are no servers, the result is
    /// available immediately.
    pub fn answers(&mut self) -> Option<Answers<R>> {
        self.answers.take_if(|_| self.left.is_empty())
    }

    /// Abandons the pending calls. No replies to them are delivered afterward.
    pub fn abandon(self, cx: &mut ActorContext<'_>) {
        self.left.into_keys().for_each(|number| cx.abandon(number));
    }
}

impl<P> Clone for Servers<P> {
    fn clone(&self) -> Self {
        let Self { nodes, name, lane, protocol } = self;
        Self { nodes: nodes.clone(), name: name.clone(), lane: *lane, protocol: *protocol }
    }
}

impl<P> fmt::Debug for Servers<P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} on {:?}", self.name, self.nodes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::interface::ProcessAct;
    use crate::processes::{Actor, Effect, Input, Solo};
    use crate::types::{CallError, Failure};
    use alloc::vec;

    #[derive(Debug)]
    struct Counter;

    impl Protocol for Counter {
        type Call = ();
        type Reply = u64;
        type Cast = u64;
    }

    /// Calls all counters, and stores the result.
    #[derive(Debug)]
    struct Asker {
        counters: Servers<Counter>,
        asked: Option<PendingAll<u64>>,
        answers: Option<Answers<u64>>,
    }

    impl Actor for Asker {
        fn start(&mut self, cx: &mut ActorContext<'_>) {
            self.counters.cast(cx, &3).unwrap();
            let mut asked = self.counters.call(cx, &(), Some(Duration::from_secs(5))).unwrap();
            self.answers = asked.answers();
            self.asked = Some(asked);
        }

        fn handle(&mut self, cx: &mut ActorContext<'_>, input: Input) {
            match (input, &mut self.asked) {
                (Input::Signal(signal), Some(asked)) => {
                    asked.take(&signal);
                    self.answers = self.answers.take().or_else(|| asked.answers());
                }
                // Any message makes it abandon the calls.
                (_, asked) => asked.take().unwrap().abandon(cx),
            }
        }
    }

    fn node(number: u64) -> NodeId {
        NodeId::from_u64(number)
    }

    /// Starts an `Asker` that has called this many nodes. Returns it with the numbers of its calls.
    fn asked(nodes: u64) -> (Solo<Asker>, Vec<u64>) {
        let counters = Servers::new((1..=nodes).map(node), ProcessName::new("c").unwrap());
        let mut solo = Solo::start(Asker { counters, asked: None, answers: None });
        let mut casts = 0;
        let mut numbers = Vec::new();
        for effect in solo.take_effects() {
            match effect {
                Effect::Send(send) => {
                    casts += 1;
                    assert_eq!(send.to, node(casts));
                }
                Effect::Act(ProcessAct::Call { number, server, timeout, .. }) => {
                    numbers.push(number);
                    assert_eq!(server.node(), node(numbers.len() as u64));
                    assert_eq!(timeout, Some(Duration::from_secs(5)));
                }
                other => panic!("{other:?}"),
            }
        }
        assert_eq!((casts, numbers.len() as u64), (nodes, nodes));
        (solo, numbers)
    }

    fn reply(value: u64) -> Result<bytes::Bytes, CallError> {
        Ok(postcard::to_allocvec(&value).unwrap().into())
    }

    #[test]
    fn the_result_holds_all_replies_and_all_failures() {
        let (mut solo, numbers) = asked(3);
        let gone = CallError::Failed(Failure::NoProcess);
        let results = [reply(7), Err(gone.clone()), reply(9)];

        for (number, result) in numbers.iter().zip(results).rev() {
            assert_eq!(solo.actor().answers, None);
            solo.signal(Signal::Answer { number: *number, result });
            solo.run();
        }

        let expected = Answers {
            replies: vec![(node(3), 9), (node(1), 7)],
            bad_nodes: vec![(node(2), AnswerError::Call(gone))],
        };
        assert_eq!(solo.actor().answers, Some(expected));
    }

    #[test]
    fn without_servers_the_result_is_available_immediately() {
        let (solo, _) = asked(0);
        assert_eq!(solo.actor().answers, Some(Answers { replies: vec![], bad_nodes: vec![] }));
    }

    #[test]
    fn replies_to_other_calls_are_ignored() {
        let (mut solo, numbers) = asked(1);
        let mut pending = PendingAll::<u64> { left: OrderedMap::new(), answers: None };
        assert!(!pending.take(&Signal::Answer { number: numbers[0], result: reply(1) }));

        solo.signal(Signal::Answer { number: numbers[0] + 1, result: reply(1) });
        solo.run();
        assert_eq!(solo.actor().answers, None);
    }

    #[test]
    fn abandon_cancels_the_pending_calls() {
        let (mut solo, numbers) = asked(2);
        solo.signal(Signal::Answer { number: numbers[0], result: reply(1) });
        solo.message("stop");
        solo.run();

        let abandoned = solo.take_effects().into_iter().filter_map(|effect| match effect {
            Effect::Act(ProcessAct::Abandon { number }) => Some(number),
            _ => None,
        });
        assert_eq!(abandoned.collect::<Vec<_>>(), numbers[1..]);
    }
}
