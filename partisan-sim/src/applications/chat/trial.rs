//! The workload for the chat room: simulated users, and checks of its guarantees.

use std::cell::RefCell;
use std::rc::Rc;

use partisan_proto::internals::types::ordered::OrderedMap;
use partisan_proto::processes::behaviour::{AnswerError, ServerProcess};
use partisan_proto::{Config, Duration};

use super::room::{ChatCall, ChatReply, Line, Room};
use super::{handler_name, server_name};
use crate::showcase::applications::kv::{Context, Dot};
use crate::showcase::applications::{Application, agree, broken, process, server_of};
use crate::world::World;

/// How long a user waits for a reply.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// How long replicas may take to converge after all faults have healed. Neighbors run anti-entropy
/// at least every 15 s, and propagate what they receive.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(180);

/// The chat room under test.
#[derive(Debug, Default)]
pub struct Trial(RefCell<Ledger>);

/// A record of what was written and what was shown.
#[derive(Debug, Default)]
struct Ledger {
    /// For each written line, the lines that its author had read since the node started. The text
    /// of a line is its index here.
    written: Vec<Context>,
    /// The lines of the room that were seen, with their numbers.
    dots: OrderedMap<Dot, usize>,
    /// The lines that each node has shown, in order, keyed by node and start count.
    shown: OrderedMap<(usize, u32), Vec<Dot>>,
}

impl Ledger {
    /// Checks the lines that a replica shows from index `first` on. Returns any violation.
    fn check_lines(
        &mut self,
        incarnation: (usize, u32),
        first: usize,
        lines: &[Line],
    ) -> Option<String> {
        for (index, line) in (first..).zip(lines) {
            let number = line.text.parse().ok().filter(|number| *number < self.written.len());
            let Some(number) = number else {
                return Some("a line was never written".into());
            };
            if *self.dots.entry(line.dot).or_insert(number) != number {
                return Some("a line has changed".into());
            }

            // The replica may only append to the lines that it has shown.
            let shown = self.shown.entry(incarnation).or_default();
            match shown.get(index) {
                Some(before) if *before != line.dot => return Some("the order has changed".into()),
                Some(_) => continue,
                None if shown.contains(&line.dot) => return Some("a line is shown twice".into()),
                None => {}
            }

            // A new line must follow all its causal predecessors.
            let mut shown_before = Context::default();
            shown.iter().for_each(|dot| shown_before.add(*dot));
            if !shown_before.includes(&line.after) || !shown_before.includes(&self.written[number])
            {
                return Some("a line is shown before one that its author had seen".into());
            }
            shown.push(line.dot);
        }
        None
    }
}

impl Application for Trial {
    fn configure(&self, config: &mut Config) {
        super::configure(config);
    }

    fn install(self: Rc<Self>, world: &mut World, _: usize) {
        world.set_program(Rc::new(|_, _| {
            vec![process(server_name(), ServerProcess::new(Room::default()))]
        }));
        world.keep_broadcasts::<Room>(&handler_name(), server_name());
    }

    fn act(self: Rc<Self>, world: &mut World, node: usize, random: u64) {
        match random % 2 {
            0 => self.say(world, node),
            _ => self.read(world, node),
        }
    }

    /// At most one anti-entropy exchange every 5 s, with one request and one reply.
    fn frames_at_rest(&self, nodes: u64, seconds: u64) -> u64 {
        nodes * (seconds / 5 + 1) * 2
    }

    fn settle(self: Rc<Self>, world: &mut World) {
        agree::<Room>(world, &server_name(), &ChatCall::Shown, CONVERGENCE_TIMEOUT);
        for node in world.live().collect::<Vec<_>>() {
            self.clone().say(world, node);
        }
        // Reading all lines takes several requests.
        for _ in 0..PAGES {
            world.run_for(Duration::from_secs(1));
            for node in world.live().collect::<Vec<_>>() {
                self.clone().read(world, node);
            }
        }
        agree::<Room>(world, &server_name(), &ChatCall::Shown, CONVERGENCE_TIMEOUT);
    }
}

/// The number of pages that is enough to read all lines of a run.
const PAGES: usize = 8;

impl Trial {
    fn say(self: Rc<Self>, world: &mut World, node: usize) {
        let incarnation = (node, world.hosts()[node].starts());
        let number = {
            let mut ledger = self.0.borrow_mut();
            let mut read = Context::default();
            ledger.shown.get(&incarnation).into_iter().flatten().for_each(|dot| read.add(*dot));
            ledger.written.push(read);
            ledger.written.len() - 1
        };
        let server = server_of::<Room>(world, node, &server_name());
        let call = ChatCall::Say(format!("user {node}"), number.to_string());
        world.ask(node, &server, &call, Some(CALL_TIMEOUT), move |world, reply| match reply {
            Ok(ChatReply::Said(dot)) => {
                self.0.borrow_mut().dots.insert(dot, number);
            }
            // Under faults a call may fail or time out.
            Err(AnswerError::Call(_)) => {}
            other => broken(world, node, format!("writing a line got the reply {other:?}")),
        });
    }

    /// Reads more lines, continuing from the last read of this incarnation of the node.
    fn read(self: Rc<Self>, world: &mut World, node: usize) {
        let incarnation = (node, world.hosts()[node].starts());
        let first = self.0.borrow().shown.get(&incarnation).map_or(0, |shown| shown.len());
        // The last line is read again. It must not have changed.
        let first = first.saturating_sub(1);
        let server = server_of::<Room>(world, node, &server_name());
        world.ask(
            node,
            &server,
            &ChatCall::Read(first),
            Some(CALL_TIMEOUT),
            move |world, reply| {
                let Ok(ChatReply::Lines(lines)) = reply else {
                    return;
                };
                let problem = self.0.borrow_mut().check_lines(incarnation, first, &lines);
                if let Some(problem) = problem {
                    broken(world, node, format!("{problem}: from {first} on it shows {lines:?}"));
                }
            },
        );
    }
}
