//! Memoizes the steps of single nodes, so that each is computed once for all global states.

use std::panic::{self, AssertUnwindSafe};

use foldhash::fast::FixedState;
use hashbrown::HashMap;
use partisan_proto::Instant;

use super::Order;
use super::machine::{Machine, Output};
use super::state::{Interner, Lane, State, Timer};

/// The input of a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Input {
    Start,
    /// The sender and the message.
    Message(usize, u32),
    MessageWhileDown(usize, u32),
    Crash,
    Restart,
}

/// What a step changes.
#[derive(Debug)]
pub(super) struct Effect {
    node: u32,
    pub(super) sent: Box<[(Lane, u32)]>,
    set: Box<[Timer]>,
    canceled: Box<[u32]>,
    pub(super) failure: Option<String>,
}

pub(super) struct Steps<'a, M: Machine> {
    pub(super) machine: &'a M,
    order: Order,
    pub(super) nodes: Interner<M::Node>,
    pub(super) messages: Interner<M::Message>,
    /// The index of each computed effect, keyed by time, node, node state and input.
    memoized: HashMap<(u64, usize, u32, Input), u32, FixedState>,
    effects: Vec<Effect>,
}

impl<'a, M: Machine> Steps<'a, M> {
    pub(super) fn new(machine: &'a M, order: Order) -> Self {
        let nodes = Interner::default();
        let messages = Interner::default();
        Self { machine, order, nodes, messages, memoized: HashMap::default(), effects: Vec::new() }
    }

    /// The number of distinct steps so far.
    pub(super) const fn len(&self) -> usize {
        self.effects.len()
    }

    /// Applies one step of a node to `state`. Returns the index of its effect.
    pub(super) fn take(&mut self, state: &mut State, me: usize, input: Input) -> u32 {
        // A node has no state before `Input::Start`, which ignores this value.
        let node = state.nodes.get(me).copied().unwrap_or_default();
        let key = (state.now, me, node, input);
        let number = self.memoized.get(&key).copied().unwrap_or_else(|| {
            let effect = self.compute(state.now, me, node, input);
            self.effects.push(effect);
            let number = self.effects.len() as u32 - 1;
            self.memoized.insert(key, number);
            number
        });

        let effect = &self.effects[number as usize];
        match state.nodes.get_mut(me) {
            Some(node) => *node = effect.node,
            None => state.nodes.push(effect.node),
        }
        if !effect.canceled.is_empty() {
            let canceled =
                |due: &Timer| due.node == me as u32 && effect.canceled.contains(&due.message);
            state.timers.retain(|due| !canceled(due));
        }
        effect.set.iter().for_each(|due| state.set_timer(*due));
        effect.sent.iter().for_each(|(lane, message)| state.send(*lane, *message, self.order));
        number
    }

    pub(super) fn effect(&self, number: u32) -> &Effect {
        &self.effects[number as usize]
    }

    fn compute(&mut self, now: u64, me: usize, node: u32, input: Input) -> Effect {
        let mut out = Output::new(me, Instant::from_nanos(now));
        let machine = self.machine;
        let nodes = &self.nodes;
        let messages = &self.messages;
        let step = AssertUnwindSafe(|| {
            if input == Input::Start {
                return machine.start(&mut out);
            }
            let mut node = nodes.get(node).clone();
            match input {
                Input::Message(from, message) => {
                    machine.on_message(&mut node, from, messages.get(message).clone(), &mut out);
                }
                Input::MessageWhileDown(from, message) => {
                    let message = messages.get(message).clone();
                    machine.on_message_while_down(&mut node, from, message, &mut out);
                }
                Input::Crash => machine.on_crash(&mut node, &mut out),
                Input::Restart => machine.on_restart(&mut node, &mut out),
                Input::Start => {}
            }
            node
        });

        let node = match panic::catch_unwind(step) {
            Ok(after) => self.nodes.intern(after),
            // A panic counts as a violation, and leaves the node's state unchanged.
            Err(cause) => {
                let text = cause.downcast_ref::<String>().map(String::as_str);
                let text = text.or_else(|| cause.downcast_ref::<&str>().copied());
                out.fail(format!("node {me} panicked: {}", text.unwrap_or("no message")));
                node
            }
        };

        let canceled = out.canceled.into_iter().map(|message| self.messages.intern(message));
        let canceled = canceled.collect();
        let set = self.due(me, out.set);
        let sent = self.on_lanes(me, out.sent);
        Effect { node, sent, set, canceled, failure: out.failure }
    }

    fn due(&mut self, me: usize, set: Vec<(Instant, M::Message)>) -> Box<[Timer]> {
        let due = |(at, message): (Instant, _)| {
            let message = self.messages.intern(message);
            Timer { at: at.as_nanos(), node: me as u32, message }
        };
        set.into_iter().map(due).collect()
    }

    fn on_lanes(&mut self, me: usize, sent: Vec<(usize, u32, M::Message)>) -> Box<[(Lane, u32)]> {
        let count = self.machine.nodes();
        let sent = sent.into_iter().map(|(to, connection, message)| {
            assert!(to < count, "node {me} sends to node {to}, but there are {count} nodes");
            (Lane::new(me, to, connection), self.messages.intern(message))
        });
        sent.collect()
    }
}
