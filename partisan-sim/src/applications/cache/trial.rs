//! The test of the caches: their simulated users, and the checker of their promises.

use std::cell::RefCell;
use std::rc::Rc;

use partisan_proto::processes::behaviour::AsyncServerProcess;
use partisan_proto::processes::host::Service;
use partisan_proto::types::ordered::OrderedMap;
use partisan_proto::{Config, Duration, Instant};

use super::{Cache, CacheCall, CacheReply, Database, MAX_AGE, server_name};
use crate::applications::{Application, ask_all, broken, groups, process, server_of};
use crate::check::{Violation, ViolationKind, broadcast};
use crate::world::World;

/// The number of keys. There are few, so that users often read what others write.
const KEYS: u64 = 4;
/// How long a user waits for an answer.
const PATIENCE: Duration = Duration::from_secs(5);
/// How long a broadcast may take to reach all caches after all faults are healed. Without it they
/// would return old values for longer.
const NEW: Duration = Duration::from_secs(15);

/// The caches under test.
#[derive(Debug, Default)]
pub struct Trial {
    database: Database,
    /// When each value was replaced at the latest, by key and value. Values are numbers that grow.
    replaced: RefCell<OrderedMap<(String, u64), Instant>>,
    written: RefCell<u64>,
}

fn key(number: u64) -> String {
    format!("key {}", number % KEYS)
}

impl Application for Trial {
    fn configure(&self, config: &mut Config) {
        super::configure(config);
    }

    fn install(self: Rc<Self>, world: &mut World, _: usize) {
        let database = self.database.clone();
        world.set_program(Rc::new(move |_, _| {
            vec![
                Service::Groups.program(),
                process(server_name(), AsyncServerProcess::of_async(Cache::new(database.clone()))),
            ]
        }));
    }

    fn act(self: Rc<Self>, world: &mut World, node: usize, dice: u64) {
        match dice % 4 {
            0 => self.put(world, node, &key(dice / 4)),
            _ => self.get(world, node, &key(dice / 4)),
        }
    }

    /// As many as the group servers send.
    fn frames_at_rest(&self, nodes: u64, seconds: u64) -> u64 {
        groups::Trial::default().frames_at_rest(nodes, seconds)
    }

    fn settle(self: Rc<Self>, world: &mut World) {
        let writer = world.live().next();
        for number in 0..KEYS {
            if let Some(writer) = writer {
                self.clone().put(world, writer, &key(number));
            }
        }
        world.run_for(PATIENCE);
        let end = world.now() + NEW;
        while let Some((node, text)) = difference(world) {
            if world.now() >= end {
                let kind = ViolationKind::Undelivered;
                return world.report(Violation::new(kind, world.now(), Some(node), text));
            }
            world.run_for(Duration::from_secs(1));
        }
    }
}

impl Trial {
    fn put(self: Rc<Self>, world: &mut World, node: usize, key: &str) {
        *self.written.borrow_mut() += 1;
        let number = *self.written.borrow();
        let server = server_of::<Cache>(world, node, &server_name());
        let call = CacheCall::Put(key.to_owned(), number.to_string());
        let key = key.to_owned();
        world.ask(node, &server, &call, Some(PATIENCE), move |world, reply| match reply {
            Ok(CacheReply::Stored) => {
                // Earlier values are replaced by now, unless they were written at the same time.
                let now = world.now();
                let mut replaced = self.replaced.borrow_mut();
                replaced.entry((key, number)).or_insert(now);
            }
            Err(_) => {}
            other => broken(world, node, format!("writing got the reply {other:?}")),
        });
    }

    /// Reads a value. It must not be one that was replaced long ago.
    fn get(self: Rc<Self>, world: &mut World, node: usize, key: &str) {
        let server = server_of::<Cache>(world, node, &server_name());
        let begin = world.now();
        let call = CacheCall::Get(key.to_owned());
        let key = key.to_owned();
        world.ask(node, &server, &call, Some(PATIENCE), move |world, reply| {
            let value = match reply {
                Ok(CacheReply::Value(value)) => value.and_then(|value| value.parse().ok()),
                Ok(CacheReply::Busy) | Err(_) => return,
                other => return broken(world, node, format!("reading got the reply {other:?}")),
            };
            let value: u64 = value.unwrap_or_default();
            // Two users may write at the same time. So a value counts as replaced when the second
            // one after it was stored.
            let replaced = self.replaced.borrow();
            let later = replaced.range((key.clone(), value + 1)..=(key.clone(), u64::MAX));
            let mut later: Vec<Instant> = later.map(|(_, stored)| *stored).collect();
            later.sort_unstable();
            let since = later.get(1).map(|stored| begin.since(*stored));
            drop(replaced);
            if since.is_some_and(|since| since > MAX_AGE + PATIENCE) {
                broken(world, node, format!("{key} is {value}, which was replaced {since:?} ago"));
            }
        });
    }
}

/// Finds a cache that returns another value than the first one that it can reach.
fn difference(world: &mut World) -> Option<(usize, String)> {
    for number in 0..KEYS {
        let known = ask_all::<Cache>(world, &server_name(), &CacheCall::Get(key(number)), PATIENCE);
        for part in broadcast::components(world) {
            let first = part.first().and_then(|first| known.get(first));
            for node in &part {
                let found = known.get(node);
                if found != first || !matches!(found, Some(CacheReply::Value(_))) {
                    let text = format!("{} is {found:?}, and elsewhere {first:?}", key(number));
                    return Some((*node, text));
                }
            }
        }
    }
    None
}
