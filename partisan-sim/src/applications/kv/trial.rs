//! The workload for the store: simulated users, and checks of its guarantees.

use std::cell::RefCell;
use std::rc::Rc;

use partisan_proto::internals::types::ordered::OrderedMap;
use partisan_proto::processes::behaviour::{AnswerError, ServerProcess};
use partisan_proto::{Config, Duration, ProcessId};

use super::object::{Context, Dot, Object};
use super::replica::{Key, Limits, Refusal};
use super::server::{Kv, KvCall, KvReply};
use super::{handler_name, server_name};
use crate::check::broadcast;
use crate::showcase::applications::{Application, agree, ask_all, broken, process, server_of};
use crate::world::World;

/// The number of keys. There are few, so that users often use the same one.
const KEYS: u64 = 6;
/// How long a user waits for a reply.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// How long replicas may take to converge after all faults have healed. Neighbors run anti-entropy
/// at least every 15 s, and propagate what they receive.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(180);

/// The store under test.
#[derive(Debug, Default)]
pub struct Trial(RefCell<Ledger>);

/// An operation of a user.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Operation {
    Read,
    /// Writes or deletes. With `uses_context`, the write replaces what the user last read.
    Write {
        uses_context: bool,
        delete: bool,
        copies: u8,
    },
}

impl Operation {
    /// Derives a key and an operation from a random number.
    fn of(random: u64) -> (Key, Self) {
        let operation = match random / KEYS % 10 {
            0..4 => Self::Read,
            4..6 => Self::Write { uses_context: true, delete: false, copies: 1 },
            6 => Self::Write { uses_context: false, delete: false, copies: 1 },
            7 => Self::Write { uses_context: true, delete: true, copies: 1 },
            _ => Self::Write { uses_context: true, delete: false, copies: 2 },
        };
        (format!("key {}", random % KEYS).into_bytes(), operation)
    }
}

/// A write that a user requested.
#[derive(Debug)]
struct Attempt {
    key: Key,
    known: Context,
    delete: bool,
}

/// A record of the requested writes and their results.
#[derive(Debug, Default)]
struct Ledger {
    /// The requested writes. A written value is its index here.
    attempts: Vec<Attempt>,
    /// The writes that were seen in the store, with their index in `attempts`.
    dots: OrderedMap<(Key, Dot), usize>,
    /// The acknowledged writes, with the holders that each reply listed.
    stored: Vec<(Key, Dot, Vec<ProcessId>)>,
    /// What each node has returned for each key, keyed by node, start count and key.
    returned: OrderedMap<(usize, u32, Key), Context>,
    /// What the users on each node read last.
    read: OrderedMap<(usize, Key), Context>,
}

impl Ledger {
    /// Records a write attempt. Returns its index and its causal context, which is that of the
    /// node's last read if `uses_context`, and otherwise empty.
    fn attempt(
        &mut self,
        node: usize,
        key: &Key,
        uses_context: bool,
        delete: bool,
    ) -> (usize, Context) {
        let read = self.read.get(&(node, key.clone())).filter(|_| uses_context);
        let known = read.cloned().unwrap_or_default();
        self.attempts.push(Attempt { key: key.clone(), known: known.clone(), delete });
        (self.attempts.len() - 1, known)
    }

    /// The index of the requested write that a value belongs to.
    fn of_value(&self, key: &Key, value: &[u8]) -> Option<usize> {
        let number = u64::from_be_bytes(value.try_into().ok()?) as usize;
        let attempt = self.attempts.get(number)?;
        (attempt.key == *key && !attempt.delete).then_some(number)
    }

    /// Whether a write to this key replaced another one.
    fn is_replaced(&self, key: &Key, dot: &Dot) -> bool {
        self.attempts.iter().any(|attempt| attempt.key == *key && attempt.known.covers(dot))
    }

    /// Checks the object that a node returned for a key. Returns any violation.
    fn check_object(
        &mut self,
        incarnation: (usize, u32),
        key: &Key,
        object: &Object,
    ) -> Option<String> {
        let (node, starts) = incarnation;
        let returned = self.returned.entry((node, starts, key.clone())).or_default();
        if !object.context().includes(returned) {
            return Some(format!("it has forgotten a part of {returned:?}"));
        }
        returned.join(object.context());

        // A dot always stands for the same write.
        for (dot, value) in object.values() {
            let Some(number) = self.of_value(key, value) else {
                return Some(format!("{value:?} was never written"));
            };
            let earlier = *self.dots.entry((key.clone(), *dot)).or_insert(number);
            if earlier != number {
                return Some(format!("{dot:?} has changed from write {earlier} to write {number}"));
            }
        }

        // Each write that the object's context covers must be present, deleted or replaced.
        let is_covered = |(of, dot): &(Key, Dot)| of == key && object.context().covers(dot);
        for ((_, dot), number) in self.dots.iter().filter(|(write, _)| is_covered(write)) {
            let is_present = object.values().contains_key(dot);
            let deleted = self.attempts[*number].delete;
            if !is_present && !deleted && !self.is_replaced(key, dot) {
                return Some(format!("write {number} is gone, but nothing replaced it"));
            }

            // A value must not survive as a sibling of the write that replaced it.
            let replaces = |other: &usize| self.attempts[*other].known.covers(dot);
            let siblings = object.values().keys();
            let mut siblings = siblings.filter_map(|dot| self.dots.get(&(key.clone(), *dot)));
            if is_present && siblings.any(replaces) {
                return Some(format!("write {number} is still there next to its replacement"));
            }
        }
        None
    }

    /// Handles the reply to a write.
    fn store(
        &mut self,
        incarnation: (usize, u32),
        number: usize,
        dot: Dot,
        holders: Vec<ProcessId>,
    ) {
        let key = self.attempts[number].key.clone();
        self.dots.insert((key.clone(), dot), number);
        self.returned.entry((incarnation.0, incarnation.1, key.clone())).or_default().add(dot);
        self.stored.push((key, dot, holders));
    }
}

impl Application for Trial {
    fn configure(&self, config: &mut Config) {
        super::configure(config);
    }

    fn install(self: Rc<Self>, world: &mut World, _: usize) {
        world.set_program(Rc::new(|_, _| {
            vec![process(server_name(), ServerProcess::new(Kv::new(Limits::default())))]
        }));
        world.keep_broadcasts::<Kv>(&handler_name(), server_name());
    }

    fn act(self: Rc<Self>, world: &mut World, node: usize, random: u64) {
        let (key, operation) = Operation::of(random);
        let incarnation = (node, world.hosts()[node].starts());
        let server = server_of::<Kv>(world, node, &server_name());
        match operation {
            Operation::Read => {
                let call = KvCall::Get(key.clone());
                world.ask(node, &server, &call, Some(CALL_TIMEOUT), move |world, reply| {
                    if let Ok(KvReply::Found(object)) = reply {
                        self.read(world, incarnation, &key, &object);
                    }
                });
            }
            Operation::Write { uses_context, delete, copies } => {
                let (number, known) = self.0.borrow_mut().attempt(node, &key, uses_context, delete);
                let value = (!delete).then(|| (number as u64).to_be_bytes().to_vec());
                let call = KvCall::Put { key, known, value, copies };
                world.ask(node, &server, &call, Some(CALL_TIMEOUT), move |world, reply| {
                    self.on_write_reply(world, incarnation, (number, copies), reply);
                });
            }
        }
    }

    /// At most one anti-entropy exchange every 5 s, with one request and one reply.
    fn frames_at_rest(&self, nodes: u64, seconds: u64) -> u64 {
        nodes * (seconds / 5 + 1) * 2
    }

    fn settle(self: Rc<Self>, world: &mut World) {
        agree::<Kv>(world, &server_name(), &KvCall::Root, CONVERGENCE_TIMEOUT);
        let nodes: Vec<usize> = world.live().collect();
        for (index, node) in nodes.into_iter().enumerate() {
            // Each node makes a blind write to key 0, and a write that replaces what its user read.
            self.clone().act(world, node, KEYS * 6);
            self.clone().act(world, node, KEYS * 4 + index as u64 % KEYS);
        }
        agree::<Kv>(world, &server_name(), &KvCall::Root, CONVERGENCE_TIMEOUT);
        if world.violations().is_empty() {
            self.check_final_state(world);
        }

        // The cluster is idle only once the trees of its writers have expired, because those send heartbeats.
        let deadline = world.now() + broadcast::forgotten_after(&world.config().broadcast);
        while world.now() < deadline && broadcast::leak(world).is_some() {
            world.run_for(CALL_TIMEOUT);
        }
    }
}

impl Trial {
    /// Checks an object that a node has read, and keeps its context for later writes.
    fn read(&self, world: &mut World, incarnation: (usize, u32), key: &Key, object: &Object) {
        let problem = self.0.borrow_mut().check_object(incarnation, key, object);
        if let Some(problem) = problem {
            let key = String::from_utf8_lossy(key);
            broken(world, incarnation.0, format!("{key}: {problem}: {object:?}"));
        }

        let mut ledger = self.0.borrow_mut();
        let read = ledger.read.entry((incarnation.0, key.clone())).or_default();
        *read = object.context().clone();
    }

    fn on_write_reply(
        &self,
        world: &mut World,
        incarnation: (usize, u32),
        (number, copies): (usize, u8),
        reply: Result<KvReply, AnswerError>,
    ) {
        match reply {
            Ok(KvReply::Stored { dot, holders }) if holders.len() >= usize::from(copies) => {
                self.0.borrow_mut().store(incarnation, number, dot, holders);
            }
            // Under faults the other replicas may not acknowledge in time.
            Ok(KvReply::Refused(Refusal::TooFewCopies { .. })) if copies > 1 => {}
            // The node is paused, or the server has just started.
            Err(AnswerError::Call(_)) => {}
            other => broken(world, incarnation.0, format!("a write got the reply {other:?}")),
        }
    }

    /// Checks the contents of all replicas.
    fn check_final_state(&self, world: &mut World) {
        let contents = ask_all::<Kv>(world, &server_name(), &KvCall::Contents(0), CALL_TIMEOUT);
        let mut known: OrderedMap<usize, OrderedMap<Key, Object>> = OrderedMap::new();
        for (node, reply) in contents {
            let KvReply::Contents(objects) = reply else {
                let text = format!("the request for contents got the reply {reply:?}");
                return broken(world, node, text);
            };
            let incarnation = (node, world.hosts()[node].starts());
            for (key, object) in &objects {
                self.read(world, incarnation, key, object);
            }
            known.insert(node, objects.into_iter().collect());
        }

        for component in broadcast::components(world) {
            let alive: Vec<ProcessId> =
                component.iter().flat_map(|n| world.processes(*n)).collect();
            for node in component {
                let objects = known.remove(&node).unwrap_or_default();
                if let Some((key, dot)) = self.find_lost_write(&objects, &alive) {
                    let key = String::from_utf8_lossy(&key);
                    broken(world, node, format!("write {dot:?} to {key} is lost"));
                }
            }
        }
    }

    /// Returns an acknowledged write that is missing from `objects` although a holder is alive.
    fn find_lost_write(
        &self,
        objects: &OrderedMap<Key, Object>,
        alive: &[ProcessId],
    ) -> Option<(Key, Dot)> {
        let ledger = self.0.borrow();
        let is_lost = |(key, dot, holders): &&(Key, Dot, Vec<ProcessId>)| {
            let knows = objects.get(key).is_some_and(|object| object.context().covers(dot));
            !knows && holders.iter().any(|holder| alive.contains(holder))
        };
        ledger.stored.iter().find(is_lost).map(|(key, dot, _)| (key.clone(), *dot))
    }
}
