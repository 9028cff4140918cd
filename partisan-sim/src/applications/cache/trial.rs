//! The workload for the caches: simulated users, and checks of the guarantees.

use std::cell::RefCell;
use std::rc::Rc;

use partisan_proto::driver::host::Service;
use partisan_proto::internals::types::ordered::OrderedMap;
use partisan_proto::processes::behaviour::AsyncServerProcess;
use partisan_proto::{Config, Duration, Instant};

use super::{Cache, CacheCall, CacheReply, Database, MAX_AGE, server_name};
use crate::check::{Violation, ViolationKind, broadcast};
use crate::showcase::applications::{Application, ask_all, broken, groups, process, server_of};
use crate::world::World;

/// The number of keys. There are few, so that users often read what others write.
const KEYS: u64 = 4;
/// How long a user waits for a reply.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// How long an invalidation may take to reach all caches after all faults have healed. Without the
/// broadcast, caches would return stale values for longer than this.
const INVALIDATION_TIMEOUT: Duration = Duration::from_secs(15);

/// The caches under test.
#[derive(Debug, Default)]
pub struct Trial {
    database: Database,
    /// When each write was acknowledged, by key and value. The values are increasing numbers.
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

    fn act(self: Rc<Self>, world: &mut World, node: usize, random: u64) {
        match random % 4 {
            0 => self.put(world, node, &key(random / 4)),
            _ => self.get(world, node, &key(random / 4)),
        }
    }

    /// The only background traffic is that of the group servers.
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
        world.run_for(CALL_TIMEOUT);

        let end = world.now() + INVALIDATION_TIMEOUT;
        while let Some((node, text)) = find_divergence(world) {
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
        world.ask(node, &server, &call, Some(CALL_TIMEOUT), move |world, reply| match reply {
            Ok(CacheReply::Stored) => {
                // By now this write has replaced all earlier values, except concurrent ones.
                let now = world.now();
                let mut replaced = self.replaced.borrow_mut();
                replaced.entry((key, number)).or_insert(now);
            }
            // Under faults a write may time out.
            Err(_) => {}
            other => broken(world, node, format!("writing got the reply {other:?}")),
        });
    }

    /// Reads a value, and checks that it is not staler than the guarantee allows.
    fn get(self: Rc<Self>, world: &mut World, node: usize, key: &str) {
        let server = server_of::<Cache>(world, node, &server_name());
        let begin = world.now();
        let call = CacheCall::Get(key.to_owned());
        let key = key.to_owned();

        world.ask(node, &server, &call, Some(CALL_TIMEOUT), move |world, reply| {
            let value = match reply {
                Ok(CacheReply::Value(value)) => value.and_then(|value| value.parse().ok()),
                Ok(CacheReply::Busy) | Err(_) => return,
                other => return broken(world, node, format!("reading got the reply {other:?}")),
            };
            // Written values start at 1, so 0 stands for a key without a value.
            let value: u64 = value.unwrap_or_default();

            // Two writes may be concurrent, so a value counts as replaced only once two later
            // writes have been acknowledged.
            let replaced = self.replaced.borrow();
            let later = replaced.range((key.clone(), value + 1)..=(key.clone(), u64::MAX));
            let mut later: Vec<Instant> = later.map(|(_, stored)| *stored).collect();
            later.sort_unstable();
            let since = later.get(1).map(|stored| begin.since(*stored));
            drop(replaced);

            if since.is_some_and(|since| since > MAX_AGE + CALL_TIMEOUT) {
                broken(world, node, format!("{key} is {value}, which was replaced {since:?} ago"));
            }
        });
    }
}

/// Finds a cache that disagrees with the first cache of its connected component.
fn find_divergence(world: &mut World) -> Option<(usize, String)> {
    for number in 0..KEYS {
        let known =
            ask_all::<Cache>(world, &server_name(), &CacheCall::Get(key(number)), CALL_TIMEOUT);
        for component in broadcast::components(world) {
            let first = component.first().and_then(|first| known.get(first));
            for node in &component {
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
