//! What a protocol must implement to be explored.

use std::fmt::Debug;
use std::hash::Hash;

use partisan_proto::{Duration, Instant};

/// A protocol: a state machine that runs on each of a few nodes.
///
/// The same input in the same state must always have the same effect. So a machine has no clock, no
/// randomness and no state outside [`Node`](Self::Node).
///
/// ```
/// use partisan_sim::explore::{Fault, Machine, Nodes, Output, Scope, explore};
///
/// /// Node 0 sends one message to every other node, without retries.
/// struct DirectMail;
///
/// impl Machine for DirectMail {
///     type Node = bool;
///     type Message = &'static str;
///
///     fn nodes(&self) -> usize {
///         3
///     }
///
///     fn start(&self, out: &mut Output<Self::Message>) -> bool {
///         if out.me() == 0 {
///             out.send(1, "hello");
///             out.send(2, "hello");
///         }
///         out.me() == 0
///     }
///
///     fn on_message(&self, has_it: &mut bool, _: usize, _: &'static str, _: &mut Output<&str>) {
///         *has_it = true;
///     }
///
///     fn check_end(&self, nodes: &Nodes<'_, bool>) -> Result<(), String> {
///         let missing = nodes.up().find(|(_, has_it)| !**has_it);
///         missing.map_or(Ok(()), |(node, _)| Err(format!("node {node} has no mail")))
///     }
/// }
///
/// assert!(explore(&DirectMail, &Scope::default()).is_exhausted());
/// let scope = Scope { faults: 1, kinds: vec![Fault::Loss], ..Scope::default() };
/// let found = explore(&DirectMail, &scope).counterexample.expect("one lost message is enough");
/// assert_eq!(found.faults(), 1);
/// ```
pub trait Machine {
    /// The state of one node.
    type Node: Clone + Eq + Hash;
    /// The messages that nodes send each other, and that their timers deliver.
    type Message: Clone + Eq + Hash + Debug;

    /// How many nodes there are: 1 to 7.
    fn nodes(&self) -> usize;

    /// Returns the initial state of a node.
    fn start(&self, out: &mut Output<Self::Message>) -> Self::Node;

    /// Handles a message. `from` is the node itself if one of its timers delivers the message.
    fn on_message(
        &self,
        node: &mut Self::Node,
        from: usize,
        message: Self::Message,
        out: &mut Output<Self::Message>,
    );

    /// Handles the crash of a node, whose timers are already canceled. Send messages with `out` to
    /// model what peers observe, such as broken connections. By default they observe nothing.
    fn on_crash(&self, _node: &mut Self::Node, _out: &mut Output<Self::Message>) {}

    /// Handles the restart of a crashed node. `node` is its state at the time of the crash. By
    /// default nothing is persistent, and the node starts from its initial state.
    fn on_restart(&self, node: &mut Self::Node, out: &mut Output<Self::Message>) {
        *node = self.start(out);
    }

    /// Handles a message that arrives at a crashed node. By default it is dropped.
    fn on_message_while_down(
        &self,
        _node: &mut Self::Node,
        _from: usize,
        _message: Self::Message,
        _out: &mut Output<Self::Message>,
    ) {
    }

    /// Returns the message that the receiver gets in place of a lost one. By default there is none.
    fn instead_of(&self, _lost: &Self::Message) -> Option<Self::Message> {
        None
    }

    /// Checks the invariants, which must hold in every state.
    ///
    /// # Errors
    /// A one-sentence description of the violation.
    fn check(&self, _nodes: &Nodes<'_, Self::Node>) -> Result<(), String> {
        Ok(())
    }

    /// Checks the properties that must hold in a final state, where only faults remain enabled.
    ///
    /// # Errors
    /// A one-sentence description of the violation.
    fn check_end(&self, _nodes: &Nodes<'_, Self::Node>) -> Result<(), String> {
        Ok(())
    }
}

/// Collects the effects of one step of a node.
#[derive(Clone, Debug)]
pub struct Output<M> {
    me: usize,
    now: Instant,
    pub(super) sent: Vec<(usize, u32, M)>,
    pub(super) set: Vec<(Instant, M)>,
    pub(super) canceled: Vec<M>,
    pub(super) failure: Option<String>,
}

impl<M> Output<M> {
    pub(super) const fn new(me: usize, now: Instant) -> Self {
        Self { me, now, sent: vec![], set: vec![], canceled: vec![], failure: None }
    }

    /// The number of the node, counted from 0.
    #[must_use]
    pub const fn me(&self) -> usize {
        self.me
    }

    /// The current virtual time. It advances only when a timer fires.
    #[must_use]
    pub const fn now(&self) -> Instant {
        self.now
    }

    /// Sends a message to another node.
    pub fn send(&mut self, to: usize, message: M) {
        self.send_on(0, to, message);
    }

    /// Sends the same message to several nodes.
    pub fn send_all(&mut self, to: impl IntoIterator<Item = usize>, message: M)
    where
        M: Clone,
    {
        to.into_iter().for_each(|to| self.send(to, message.clone()));
    }

    /// Sends a message on one of several connections to the same node. Messages on different
    /// connections may overtake each other.
    pub fn send_on(&mut self, connection: u32, to: usize, message: M) {
        self.sent.push((to, connection, message));
    }

    /// Sets a timer that delivers `message` to this node after `span`.
    pub fn after(&mut self, span: Duration, message: M) {
        self.set.push((self.now + span, message));
    }

    /// Cancels this node's timers that would deliver `message`.
    pub fn cancel(&mut self, message: M) {
        self.canceled.push(message);
    }

    /// Reports that this step violated a property.
    pub fn fail(&mut self, explanation: impl Into<String>) {
        self.failure.get_or_insert_with(|| explanation.into());
    }
}

/// A snapshot of all nodes.
#[derive(Clone, Debug)]
pub struct Nodes<'a, N> {
    pub(super) states: Vec<(&'a N, bool)>,
}

impl<'a, N> Nodes<'a, N> {
    /// The state of a node. For a crashed node, this is its last state.
    ///
    /// # Panics
    /// If there is no node with this number.
    #[must_use]
    pub fn get(&self, node: usize) -> &'a N {
        self.states[node].0
    }

    /// All nodes, crashed ones included, with their numbers.
    pub fn all(&self) -> impl Iterator<Item = (usize, &'a N)> {
        self.states.iter().map(|(node, _)| *node).enumerate()
    }

    /// The running nodes, with their numbers.
    pub fn up(&self) -> impl Iterator<Item = (usize, &'a N)> {
        let all = self.states.iter().enumerate();
        all.filter_map(|(number, (node, up))| up.then_some((number, *node)))
    }
}
