//! A `GenServer` keeps its call guarantees under crashes and partitions.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use partisan_proto::interface::SpawnOptions;
use partisan_proto::processes::ActorContext;
use partisan_proto::processes::behaviour::{
    CallResult, Caller, GenServer, Info, Init, Next, Pending, Protocol, ServerProcess, ServerRef,
};
use partisan_proto::{Config, Duration, NodeId, ProcessName};
use partisan_sim::draw::Label;
use partisan_sim::internals::draw::draw;
use partisan_sim::{Restart, World, tier};
use serde::{Deserialize, Serialize};

use crate::setup::{form_mesh, watched};

const NODES: usize = 4;

/// A server that adds up deposits. Each sum that it replies is greater than the previous one.
#[derive(Debug, Default)]
struct Bank {
    /// Which start of its node this bank belongs to.
    start_count: u32,
    sum: u64,
}

#[derive(Debug, Serialize, Deserialize)]
struct Add(u64);

impl Protocol for Bank {
    type Call = Add;
    type Reply = (u32, u64);
    type Cast = Add;
}

impl GenServer for Bank {
    type Continue = ();

    fn handle_call(
        &mut self,
        Add(more): Add,
        _: Caller<(u32, u64)>,
        _: &mut ActorContext<'_>,
    ) -> CallResult<Self> {
        self.sum += more;
        CallResult::reply((self.start_count, self.sum))
    }

    fn handle_cast(&mut self, Add(more): Add, _: &mut ActorContext<'_>) -> Next<Self> {
        self.sum += more;
        Next::Wait
    }
}

/// A record of the customers' calls and replies.
#[derive(Debug, Default)]
struct Ledger {
    /// The sums in the replies, by the start of the bank that sent them.
    replies: BTreeMap<u32, Vec<u64>>,
    sent: u64,
    /// How many calls have got a reply or have failed.
    completed: u64,
}

/// A client that keeps depositing one unit.
#[derive(Debug)]
struct Customer {
    bank: ServerRef<Bank>,
    waiting: Option<Pending<(u32, u64)>>,
    ledger: Arc<Mutex<Ledger>>,
}

impl Customer {
    fn pay(&mut self, cx: &mut ActorContext<'_>) -> Next<Self> {
        // The bank handles the cast before the call, so its reply includes both.
        self.bank.cast(cx, &Add(1)).unwrap();
        let timeout = Some(Duration::from_millis(700));
        self.waiting = Some(self.bank.call(cx, &Add(1), timeout).unwrap());
        self.ledger.lock().unwrap().sent += 1;
        Next::Wait
    }
}

impl Protocol for Customer {
    type Call = ();
    type Reply = ();
    type Cast = ();
}

impl GenServer for Customer {
    type Continue = ();

    fn init(&mut self, _: &mut ActorContext<'_>) -> Init<Self> {
        Init::Run(Next::Timeout(Duration::from_secs(1)))
    }

    fn handle_call(&mut self, (): (), _: Caller<()>, _: &mut ActorContext<'_>) -> CallResult<Self> {
        CallResult::reply(())
    }

    fn handle_cast(&mut self, (): (), _: &mut ActorContext<'_>) -> Next<Self> {
        Next::Wait
    }

    fn handle_timeout(&mut self, cx: &mut ActorContext<'_>) -> Next<Self> {
        self.pay(cx)
    }

    fn handle_info(&mut self, info: Info, cx: &mut ActorContext<'_>) -> Next<Self> {
        let Info::Signal(signal) = info else { return Next::Wait };
        let Some(answer) = self.waiting.and_then(|pending| pending.answer(&signal)) else {
            return Next::Wait;
        };
        let mut ledger = self.ledger.lock().unwrap();
        ledger.completed += 1;
        match answer {
            Ok((start_count, sum)) => {
                ledger.replies.entry(start_count).or_default().push(sum);
                drop(ledger);
                self.pay(cx)
            }
            Err(_) => Next::Timeout(Duration::from_millis(100)),
        }
    }
}

fn name() -> ProcessName {
    ProcessName::new("bank").unwrap()
}

/// Starts a bank on node 0 and a customer on each other node, again after each restart.
fn cluster(seed: u64, ledger: &Arc<Mutex<Ledger>>) -> World {
    let mut world = watched(seed, Config::default());
    let ids: Arc<Mutex<Vec<NodeId>>> = Arc::default();
    let ledger = Arc::clone(ledger);
    let known = Arc::clone(&ids);
    world.set_program(std::rc::Rc::new(move |node, start_count| {
        if node == 0 {
            let bank = ServerProcess::new(Bank { start_count, sum: 0 });
            let options = SpawnOptions { name: Some(name()), ..SpawnOptions::default() };
            return vec![(Box::new(bank), options)];
        }
        let bank = ServerRef::named(known.lock().unwrap()[0], name());
        let customer = Customer { bank, waiting: None, ledger: Arc::clone(&ledger) };
        vec![(Box::new(ServerProcess::new(customer)), SpawnOptions::default())]
    }));
    world.add_nodes(1);
    ids.lock().unwrap().push(world.hosts()[0].name().id());
    world.add_nodes(NODES - 1);
    assert!(form_mesh(&mut world), "seed {seed}");
    world
}

/// Checks that no bank replied the same sum twice, and that few calls are still pending.
fn check_ledger(seed: u64, ledger: &Ledger, dead_customers: u64) {
    for (start_count, sums) in &ledger.replies {
        let mut once = sums.clone();
        once.sort_unstable();
        once.dedup();
        assert_eq!(once.len(), sums.len(), "seed {seed}: bank {start_count} replied a sum twice");
    }
    // Each live customer may have one call pending, and each dead one may have left one.
    let waiting = ledger.sent - ledger.completed;
    assert!(waiting <= (NODES as u64 - 1) + dead_customers, "seed {seed}: too many calls are open");
}

#[test]
#[ignore = "long tier"]
fn a_server_never_replies_a_sum_twice_while_nodes_and_links_fail() {
    let mut bank_starts = 0;
    let seeds = 0..tier::pick_with_nightly(6, 20, 60);
    for seed in seeds.clone() {
        let ledger = Arc::default();
        let mut world = cluster(seed, &ledger);
        let mut killed = 0;

        for round in 0..6 {
            world.run_for(Duration::from_secs(3));
            let dice = draw(seed, Label::Application, 99, round);
            let victim = (dice % NODES as u64) as usize;
            match dice >> 32 & 3 {
                0 => world.partition(&[&[0, victim], &others(victim)]),
                1 => world.heal(),
                _ => {
                    killed += u64::from(victim != 0);
                    world.crash(victim);
                    world.run_for(Duration::from_millis(dice >> 40 & 1023));
                    world.restart(victim, Restart { keep_state: true, new_address: false });
                }
            }
        }

        world.heal();
        let before = ledger.lock().unwrap().completed;
        world.run_for(Duration::from_secs(120));
        assert_eq!(world.violations(), [], "seed {seed}");
        let ledger = ledger.lock().unwrap();
        assert!(ledger.completed > before + 100, "seed {seed}: too few calls after the faults");
        check_ledger(seed, &ledger, killed);
        bank_starts += ledger.replies.len();
    }
    assert!(bank_starts > seeds.count(), "some banks must have restarted: {bank_starts}");
}

fn others(victim: usize) -> Vec<usize> {
    (1..NODES).filter(|node| *node != victim).collect()
}
