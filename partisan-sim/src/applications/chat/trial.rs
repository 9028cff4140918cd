//! The test of the chat room: its simulated users, and the checker of its promises.

use std::cell::RefCell;
use std::rc::Rc;

use partisan_proto::processes::behaviour::{AnswerError, ServerProcess};
use partisan_proto::types::ordered::OrderedMap;
use partisan_proto::{Config, Duration};

use super::room::{ChatCall, ChatReply, Line, Room};
use super::{handler_name, server_name};
use crate::applications::kv::{Context, Dot};
use crate::applications::{Application, agree, broken, process, server_of};
use crate::world::World;

/// How long a user waits for an answer.
const PATIENCE: Duration = Duration::from_secs(5);
/// How long copies may take to show the same lines after all faults are healed. Neighbors compare
/// their copies at least every 15 s, and pass on what they get.
const EQUAL: Duration = Duration::from_secs(180);

/// The chat room under test.
#[derive(Debug, Default)]
pub struct Trial(RefCell<Ledger>);

/// A record of what was written and what was shown.
#[derive(Debug, Default)]
struct Ledger {
    /// For each written line (its text is its number): the lines that the author had read since the
    /// start of the node.
    said: Vec<Context>,
    /// The lines of the room that were seen, with their numbers.
    dots: OrderedMap<Dot, usize>,
    /// The lines that each node showed since its start, in their order, by node and number of the
    /// start.
    shown: OrderedMap<(usize, u32), Vec<Dot>>,
}

impl Ledger {
    /// Checks lines that a copy shows, starting at index `first`. Returns what is wrong with them,
    /// if anything is.
    fn look(&mut self, life: (usize, u32), first: usize, lines: &[Line]) -> Option<String> {
        for (place, line) in (first..).zip(lines) {
            let number = line.text.parse().ok().filter(|number| *number < self.said.len());
            let Some(number) = number else {
                return Some("a line was never written".into());
            };
            if *self.dots.entry(line.dot).or_insert(number) != number {
                return Some("a line has changed".into());
            }
            let shown = self.shown.entry(life).or_default();
            match shown.get(place) {
                Some(before) if *before != line.dot => return Some("the order has changed".into()),
                Some(_) => continue,
                None if shown.contains(&line.dot) => return Some("a line is shown twice".into()),
                None => {}
            }
            let mut above = Context::default();
            shown.iter().for_each(|dot| above.add(*dot));
            if !above.includes(&line.after) || !above.includes(&self.said[number]) {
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

    fn act(self: Rc<Self>, world: &mut World, node: usize, dice: u64) {
        match dice % 2 {
            0 => self.say(world, node),
            _ => self.read(world, node),
        }
    }

    /// At most one comparison every 5 s, with a question and an answer.
    fn frames_at_rest(&self, nodes: u64, seconds: u64) -> u64 {
        nodes * (seconds / 5 + 1) * 2
    }

    fn settle(self: Rc<Self>, world: &mut World) {
        agree::<Room>(world, &server_name(), &ChatCall::Shown, EQUAL);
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
        agree::<Room>(world, &server_name(), &ChatCall::Shown, EQUAL);
    }
}

/// The number of replies that is enough for all lines of a run.
const PAGES: usize = 8;

impl Trial {
    fn say(self: Rc<Self>, world: &mut World, node: usize) {
        let life = (node, world.hosts()[node].starts());
        let number = {
            let mut ledger = self.0.borrow_mut();
            let mut read = Context::default();
            ledger.shown.get(&life).into_iter().flatten().for_each(|dot| read.add(*dot));
            ledger.said.push(read);
            ledger.said.len() - 1
        };
        let server = server_of::<Room>(world, node, &server_name());
        let call = ChatCall::Say(format!("user {node}"), number.to_string());
        world.ask(node, &server, &call, Some(PATIENCE), move |world, reply| match reply {
            Ok(ChatReply::Said(dot)) => {
                self.0.borrow_mut().dots.insert(dot, number);
            }
            Err(AnswerError::Call(_)) => {}
            other => broken(world, node, format!("writing a line got the reply {other:?}")),
        });
    }

    /// Reads more lines, starting where the last read since the start of the node ended.
    fn read(self: Rc<Self>, world: &mut World, node: usize) {
        let life = (node, world.hosts()[node].starts());
        let first = self.0.borrow().shown.get(&life).map_or(0, |shown| shown.len());
        // The last line is read again. It must not have changed.
        let first = first.saturating_sub(1);
        let server = server_of::<Room>(world, node, &server_name());
        world.ask(node, &server, &ChatCall::Read(first), Some(PATIENCE), move |world, reply| {
            let Ok(ChatReply::Lines(lines)) = reply else {
                return;
            };
            let problem = self.0.borrow_mut().look(life, first, &lines);
            if let Some(problem) = problem {
                broken(world, node, format!("{problem}: from {first} on it shows {lines:?}"));
            }
        });
    }
}
