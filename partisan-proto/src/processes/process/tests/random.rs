//! Random operations with connection losses: every monitor fires once, both ends agree on each
//! link, and no state leaks.

use alloc::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;

use super::*;

#[derive(Clone, Debug)]
enum Step {
    Spawn(usize),
    End(usize, usize),
    Monitor(usize, usize, usize, usize),
    Demonitor(usize, usize),
    Link(usize, usize, usize, usize),
    Unlink(usize, usize, usize, usize),
    Exit(usize, usize, usize, usize, bool),
    Trap(usize, usize, bool),
    /// Closes the connections between two nodes: only the lanes, or the whole session.
    Cut(usize, usize, bool),
    Settle,
    Advance(u64),
}

fn step() -> impl Strategy<Value = Step> {
    let node = || 0..3usize;
    let some = || 0..6usize;
    prop_oneof![
        2 => node().prop_map(Step::Spawn),
        3 => (node(), some()).prop_map(|(a, b)| Step::End(a, b)),
        6 => (node(), some(), node(), some()).prop_map(|(a, b, c, d)| Step::Monitor(a, b, c, d)),
        2 => (node(), some()).prop_map(|(a, b)| Step::Demonitor(a, b)),
        3 => (node(), some(), node(), some()).prop_map(|(a, b, c, d)| Step::Link(a, b, c, d)),
        3 => (node(), some(), node(), some()).prop_map(|(a, b, c, d)| Step::Unlink(a, b, c, d)),
        1 => (node(), some(), node(), some(), any::<bool>())
            .prop_map(|(a, b, c, d, e)| Step::Exit(a, b, c, d, e)),
        2 => (node(), some(), any::<bool>()).prop_map(|(a, b, c)| Step::Trap(a, b, c)),
        1 => (node(), node(), any::<bool>()).prop_map(|(a, b, c)| Step::Cut(a, b, c)),
        4 => Just(Step::Settle),
        1 => (1..20u64).prop_map(Step::Advance),
    ]
}

struct Run {
    net: Net,
    spawned: [u64; 3],
    /// The numbers of the monitors that have not ended yet, by owner.
    open: BTreeMap<(usize, u64), BTreeSet<u64>>,
    number: u64,
}

impl Run {
    fn new() -> Self {
        Self { net: cluster(3), spawned: [2; 3], open: BTreeMap::new(), number: 0 }
    }

    fn serial(&self, index: usize, choice: usize) -> u64 {
        1 + choice as u64 % self.spawned[index]
    }

    fn is_running(&self, index: usize, serial: u64) -> bool {
        self.net.node(index).process(Serial(serial)).is_some()
    }

    fn take(&mut self, step: Step) {
        match step {
            Step::Spawn(index) => {
                self.spawned[index] += 1;
                let options = SpawnOptions { trap_exit: true, ..SpawnOptions::default() };
                spawn(&mut self.net, index, self.spawned[index], options);
            }
            Step::End(index, choice) => {
                let serial = self.serial(index, choice);
                end(&mut self.net, index, serial, why("x"));
            }
            Step::Monitor(index, choice, other, target) => {
                let serial = self.serial(index, choice);
                let target = self.serial(other, target);
                if !self.is_running(index, serial) {
                    return;
                }
                self.number += 1;
                self.open.entry((index, serial)).or_default().insert(self.number);
                let target = pid(other, target).into();
                let channel = if self.number.is_multiple_of(2) { WIDE } else { ChannelId::DEFAULT };
                let lane = Lane { channel, key: Some(self.number) };
                let number = self.number;
                act(
                    &mut self.net,
                    index,
                    serial,
                    ProcessAct::Monitor { number, target, lane, tag: 0, alias: None },
                );
            }
            Step::Demonitor(index, choice) => {
                let serial = self.serial(index, choice);
                self.check();
                let open = self.open.get_mut(&(index, serial));
                if let Some(number) = open.and_then(|open| open.pop_first()) {
                    act(&mut self.net, index, serial, ProcessAct::Demonitor { number });
                }
            }
            Step::Link(index, choice, other, target) => {
                let serial = self.serial(index, choice);
                let target = self.serial(other, target);
                let target = pid(other, target);
                act(&mut self.net, index, serial, ProcessAct::Link(target));
            }
            Step::Unlink(index, choice, other, target) => {
                let serial = self.serial(index, choice);
                let target = self.serial(other, target);
                let target = pid(other, target);
                act(&mut self.net, index, serial, ProcessAct::Unlink(target));
            }
            Step::Exit(index, choice, other, target, kill) => {
                let serial = self.serial(index, choice);
                let target = self.serial(other, target);
                let target = pid(other, target).into();
                let reason = if kill { ExitReason::Kill } else { why("exit") };
                act(&mut self.net, index, serial, ProcessAct::Exit { target, reason });
            }
            Step::Trap(index, choice, on) => {
                let serial = self.serial(index, choice);
                act(&mut self.net, index, serial, ProcessAct::TrapExit(on));
            }
            Step::Cut(one, other, lanes) => self.cut(one, other, lanes),
            Step::Settle => self.net.settle(),
            Step::Advance(seconds) => self.net.run_for(Duration::from_secs(seconds)),
        }
        self.check();
    }

    /// Closes the connections between two nodes, or only their lanes. Frames in flight are lost.
    fn cut(&mut self, one: usize, other: usize, lanes: bool) {
        let between = |a: usize, b: usize| [(a, b), (b, a)].contains(&(one, other));
        let membership_end = |index: usize, peer: usize| {
            self.net
                .node(index)
                .routes()
                .membership_connection(self.net.id(peer))
                .map(|id| (index, id))
        };
        let membership = [membership_end(one, other), membership_end(other, one)];
        let spared = |end| lanes && membership.contains(&Some(end));
        self.net.lose(|a, b| between(a.0, b.0) && !spared(a) && !spared(b));
    }

    /// Checks that every notice is for an open monitor, and closes that monitor.
    fn check(&mut self) {
        for (index, Serial(serial), signal) in self.net.signals.drain(..) {
            if let Signal::Down { number, .. } = signal {
                let open = self.open.get_mut(&(index, serial));
                assert!(
                    open.is_some_and(|open| open.remove(&number)),
                    "a second notice for monitor {number}"
                );
            }
        }
    }

    /// Waits until all nodes are connected and idle, and checks the links. Then ends all processes,
    /// and checks that every monitor ends.
    fn finish(mut self) {
        self.net.run_for(Duration::from_secs(300));
        self.check();
        let all = |run: &Self| -> Vec<(usize, u64)> {
            let of = |index: usize| {
                let processes = run.net.node(index).processes();
                let serials: Vec<u64> = processes.map(|process| process.serial.0).collect();
                serials.into_iter().map(move |serial| (index, serial))
            };
            (0..3).flat_map(of).collect()
        };
        let links = |run: &Self, (index, serial): (usize, u64)| {
            run.net.node(index).process(Serial(serial)).map(|info| info.links)
        };
        for one in all(&self) {
            let local = pid(one.0, one.1);
            for other in links(&self, one).unwrap() {
                let there = (0..3).find(|index| self.net.id(*index) == other.node).unwrap();
                let back = links(&self, (there, other.serial.0));
                assert!(
                    back.is_some_and(|back| back.contains(&local)),
                    "only {local:?} has the link"
                );
            }
        }
        // Processes with open monitors end last, so that all their notices can arrive.
        for (index, serial) in all(&self) {
            let watched = self.open.get(&(index, serial)).is_some_and(|open| !open.is_empty());
            if !watched {
                end(&mut self.net, index, serial, ExitReason::Normal);
            }
        }
        self.net.run_for(Duration::from_secs(10));
        self.check();
        for (index, serial) in all(&self) {
            end(&mut self.net, index, serial, ExitReason::Normal);
            self.net.settle();
            self.check();
        }
        assert_clean(&self.net);
    }
}

proptest! {
    #[test]
    #[ignore = "long tier"]
    fn every_monitor_fires_at_most_once_and_no_state_leaks(steps in prop::collection::vec(step(), 0..80)) {
        let mut run = Run::new();
        for step in steps {
            run.take(step);
        }
        run.finish();
    }

    #[test]
    fn every_monitor_eventually_fires(steps in prop::collection::vec(step(), 0..60)) {
        let mut run = Run::new();
        // Processes that monitor the others and outlive them.
        let watchers: Vec<u64> = (0..3).map(|index| {
            run.spawned[index] += 1;
            spawn(&mut run.net, index, run.spawned[index], SpawnOptions { trap_exit: true, ..SpawnOptions::default() });
            run.spawned[index]
        }).collect();

        let mut expected = 0;
        for step in steps {
            if let Step::Monitor(index, _, other, target) = step {
                let target = pid(other, 1 + target as u64 % 2).into();
                expected += 1;
                let lane = Lane { channel: WIDE, key: Some(expected) };
                let number = 1_000 + expected;
                act(&mut run.net, index, watchers[index], ProcessAct::Monitor { number, target, lane, tag: 0, alias: None });
                run.open.entry((index, watchers[index])).or_default().insert(number);
            } else if let Step::Cut(..) | Step::Settle | Step::Advance(_) = step {
                run.take(step);
            } else if let Step::End(index, choice) = step {
                let serial = 1 + choice as u64 % 2;
                end(&mut run.net, index, serial, why("x"));
            }
        }

        for (index, serial) in [(0, 1), (0, 2), (1, 1), (1, 2), (2, 1), (2, 2)] {
            end(&mut run.net, index, serial, why("x"));
        }
        run.net.run_for(Duration::from_secs(10));
        run.check();

        let left: usize = run.open.values().map(BTreeSet::len).sum();
        prop_assert_eq!(left, 0, "monitors that never ended");
    }
}
