//! The processes of the rounds, which send, call, monitor, link, undo that, and exit at random.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use partisan_proto::interface::{Lane, SpawnOptions};
use partisan_proto::processes::{Actor, ActorContext, Input};
use partisan_proto::types::{CallError, Failure, Target};
use partisan_proto::{Duration, ExitReason, NodeId, ProcessId, Signal};

use super::ROUNDS;
use super::history::{History, Kind};
use crate::drivers::Case;
use crate::drivers::random_steps::Rng;
use crate::drivers::scripted::{Log, Scripted, name};

/// The verdict of a round without a finding.
pub(super) const PASSED: &str = "in order";
/// Rounds overlap, so that they congest each other's lanes.
const MAX_CONCURRENT_ROUNDS: usize = 3;
const CLIENT: usize = 0;
const WORKER: usize = 1;

/// What the client and the worker of a round share.
#[derive(Debug, Default)]
struct Round {
    processes: [Option<ProcessId>; 2],
    histories: [History; 2],
    finding: Option<String>,
}

/// The client or the worker.
#[derive(Debug)]
struct Party {
    role: usize,
    round: Arc<Mutex<Round>>,
    lanes: &'static [Lane],
    rng: Rng,
    steps_left: usize,
    /// The open monitors and calls by their numbers, each with its index in the history.
    monitors: BTreeMap<u64, u8>,
    calls: BTreeMap<u64, u8>,
    is_linked: bool,
}

/// The processes that run the rounds, and log a verdict for each.
pub(super) fn rounds(seed: u64, lanes: &'static [Lane], far: NodeId, log: &Log) -> Case {
    let all: [Arc<Mutex<Round>>; ROUNDS] = Default::default();
    let rounds = all.clone();
    let spawn = move |cx: &mut ActorContext<'_>, number: usize, role: usize| {
        let rng = Rng::new((seed << 16) + (2 * number + role) as u64);
        let party = Party::new(role, rounds[number].clone(), lanes, rng);
        let options = SpawnOptions { trap_exit: true, ..SpawnOptions::default() };
        cx.spawn_monitor_with(Box::new(party), options)
    };

    let spawn_worker = spawn.clone();
    let workers = Scripted::on_input(move |cx, input| {
        if let Input::Message { payload, .. } = input {
            spawn_worker(cx, payload[0].into(), WORKER);
        }
    });

    let log = log.clone();
    let mut numbers = 0..ROUNDS;
    let mut running = BTreeMap::<u64, usize>::new();
    let clients = Scripted::new(move |cx, input| {
        if let Some(Input::Signal(Signal::Down { number, reason, .. })) = input {
            assert_eq!(reason, ExitReason::Normal);
            let round = all[running.remove(&number).unwrap()].lock().unwrap();
            log.push(round.finding.as_deref().unwrap_or(PASSED));
        }
        let concurrency = MAX_CONCURRENT_ROUNDS - seed as usize % MAX_CONCURRENT_ROUNDS;
        for number in numbers.by_ref().take(concurrency - running.len()) {
            let (_, monitor) = spawn(cx, number, CLIENT);
            running.insert(monitor, number);
            cx.send(&Target::Name(far, name("workers")), vec![number as u8].into());
        }
    });

    let processes = vec![(1, "workers", workers), (0, "clients", clients)];
    Case { processes, stops: None, expected: vec![PASSED; ROUNDS] }
}

impl Party {
    fn new(role: usize, round: Arc<Mutex<Round>>, lanes: &'static [Lane], mut rng: Rng) -> Self {
        let steps_left = 1 + rng.below(10);
        let monitors = BTreeMap::new();
        let calls = BTreeMap::new();
        Self { role, round, lanes, rng, steps_left, monitors, calls, is_linked: false }
    }

    /// Runs the program up to its next delay, or to its end.
    fn run(&mut self, cx: &mut ActorContext<'_>, own: &mut History, other: ProcessId) {
        while self.steps_left > 0 {
            if self.rng.below(3) == 0 {
                return self.delay(cx);
            }
            self.steps_left -= 1;
            self.step(cx, own, other);
        }

        match self.role {
            WORKER => cx.end(ExitReason::Shutdown),
            // The round lasts until this monitor fires.
            _ => {
                _ = self.monitors.insert(cx.monitor(other), own.add(Kind::Monitor, Lane::default()))
            }
        }
    }

    /// The longest delay lets an idle session on demand close.
    fn delay(&mut self, cx: &mut ActorContext<'_>) {
        let delay = Duration::from_millis(self.rng.pick(&[1, 1, 1, 2, 3, 5, 10, 60]));
        cx.send_after(delay, cx.me(), Bytes::new());
    }

    /// Performs one random operation on the other party.
    fn step(&mut self, cx: &mut ActorContext<'_>, own: &mut History, other: ProcessId) {
        let lane = self.rng.pick(self.lanes);
        match self.rng.below(13) {
            0..=3 => cx.send_on(&other.into(), lane, self.payload(own.add(Kind::Message, lane))),
            4 | 5 => {
                let index = own.add(Kind::OfCall, lane);
                let number = cx.call_on(other.into(), self.payload(index), None, lane);
                self.calls.insert(number, index);
            }
            6 => self.calls.pop_last().into_iter().for_each(|(call, _)| cx.abandon(call)),
            7 | 8 => {
                _ = self.monitors.insert(cx.monitor_on(other, lane), own.add(Kind::Monitor, lane))
            }
            9 => self.monitors.pop_last().into_iter().for_each(|(number, _)| cx.demonitor(number)),
            10 => {
                own.add(Kind::Link, Lane::default());
                self.is_linked = true;
                cx.link(other);
            }
            11 => {
                own.add(Kind::Unlink, Lane::default());
                self.is_linked = false;
                cx.unlink(other);
            }
            _ => {
                let index = own.add(Kind::ExitSignal, Lane::default());
                cx.exit(other, ExitReason::other(&[index]).unwrap());
            }
        }
    }

    /// With an ordering key, all but the shortest calls look like the chunks of a stream.
    fn payload(&mut self, index: u8) -> Bytes {
        let mut payload = vec![0; self.rng.pick(&[1, 100, 60_000, 300_000])];
        payload[0] = index;
        payload.into()
    }

    /// Checks a signal against both histories. An error describes the violated rule.
    fn on_signal(
        &mut self,
        signal: Signal,
        own: &History,
        theirs: &mut History,
    ) -> Result<(), String> {
        match signal {
            Signal::Exit { reason: ExitReason::Other(index), .. } => {
                theirs.on_arrived(index.as_bytes()[0])
            }
            Signal::Exit { reason, .. } => {
                self.is_linked = false;
                theirs.on_exit_reported(Lane::default(), &format!("Exit({reason:?})"));
                let link = own.last(Kind::Link);
                let unlink = own.last(Kind::Unlink).filter(|index| own.has_taken_effect(*index));
                if link <= unlink && theirs.last(Kind::Link).is_none() {
                    return Err("an exit signal came without a link".to_owned());
                }
                check_reason(&reason, own, link)
            }
            Signal::Down { number, reason, .. } => {
                let index = self.monitors.remove(&number).ok_or("an ended monitor fired")?;
                theirs.on_exit_reported(own.lane(index), &format!("Down({reason:?})"));
                check_reason(&reason, own, Some(index))
            }
            Signal::Answer { number, result } => {
                let index = self.calls.remove(&number).ok_or("an ended call got a reply")?;
                match result {
                    Ok(payload) => theirs.on_arrived(payload[0])?,
                    Err(CallError::Failed(Failure::NoProcess | Failure::Exited(_))) => {
                        theirs.on_exit_reported(own.lane(index), "a failed call");
                    }
                    // The mailbox was full.
                    Err(CallError::Failed(Failure::Overloaded)) => {}
                    Err(error) => return Err(error.to_string()),
                }
                Ok(())
            }
            other => Err(format!("unexpected {other:?}")),
        }
    }

    fn is_done(&self, theirs: &History) -> bool {
        let awaits_exit = self.is_linked && theirs.last(Kind::Unlink).is_none();
        let open = self.steps_left + self.monitors.len() + self.calls.len();
        open == 0 && !awaits_exit && theirs.is_delivered()
    }
}

impl Actor for Party {
    fn start(&mut self, cx: &mut ActorContext<'_>) {
        self.round.lock().unwrap().processes[self.role] = Some(cx.me());
        self.delay(cx);
    }

    fn handle(&mut self, cx: &mut ActorContext<'_>, input: Input) {
        let round = self.round.clone();
        let Round { processes, histories, finding } = &mut *round.lock().unwrap();
        let Some(other) = processes[1 - self.role] else { return self.delay(cx) };
        let [own, theirs] = histories.get_disjoint_mut([self.role, 1 - self.role]).unwrap();

        let verdict = match input {
            Input::Signal(Signal::Timer { .. }) => return self.run(cx, own, other),
            Input::Signal(signal) => self.on_signal(signal, own, theirs),
            Input::Message { payload, .. } => theirs.on_arrived(payload[0]),
            Input::Request { reply_to, payload } => {
                let index = own.add(Kind::OfCall, theirs.lane(payload[0]));
                cx.reply(reply_to, Ok(self.payload(index)));
                theirs.on_arrived(payload[0])
            }
        };
        if let Err(text) = verdict {
            finding.get_or_insert(text);
        }

        if self.role == CLIENT && self.is_done(theirs) {
            cx.end(ExitReason::Normal);
        }
    }
}

/// A monitor or a link that has reached the living worker must report its real exit reason.
fn check_reason(reason: &ExitReason, own: &History, index: Option<u8>) -> Result<(), String> {
    match reason {
        ExitReason::Shutdown => Ok(()),
        ExitReason::NoProcess if index.is_some_and(|index| !own.has_taken_effect(index)) => Ok(()),
        _ => Err(format!("the exit was reported as {reason:?}")),
    }
}
