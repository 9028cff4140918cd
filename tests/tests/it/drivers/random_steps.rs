//! A differential test: a step with several random effects must be atomic under every driver, and
//! give the same result as a reference run in `World`.
//!
//! In each round a new actor, the *subject*, takes one step. Its children, and the probers that it
//! messages, immediately send to all its names and aliases. Calls to every process then flush the
//! messages in flight, and each survivor reports its inputs, grouped by sender. If the step is
//! atomic, that report does not depend on scheduling.

use std::sync::{Arc, LazyLock, Mutex};

use bytes::Bytes;
use partisan_proto::interface::{Alias, SpawnOptions};
use partisan_proto::processes::{ActorContext, Input};
use partisan_proto::types::{HandlerId, Serial, Target};
use partisan_proto::{Broadcast, Duration, ExitReason, NodeId, ProcessId, Signal};
use partisan_sim::tier;

use super::overlays::Overlay;
use super::scripted::{Log, Scripted, describe, name};
use super::{Case, run_world};

static REFERENCE: LazyLock<Vec<String>> =
    LazyLock::new(|| run_world(Overlay::Mesh, 1_000, rounds).0);

/// The state that the processes of the current round share.
#[derive(Default)]
struct Round {
    number: u64,
    /// The subject, a prober, a worker that traps exits, one that has a name, and the children.
    processes: Vec<ProcessId>,
    aliases: Vec<Alias>,
    /// The children that crash as soon as they start.
    crashing: Vec<ProcessId>,
    started: Vec<usize>,
}

type Shared = Arc<Mutex<Round>>;

/// SplitMix64.
#[derive(Debug)]
pub(super) struct Rng(u64);

impl Rng {
    pub(super) const fn new(seed: u64) -> Self {
        Self(seed)
    }

    pub(super) fn below(&mut self, limit: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((mixed ^ (mixed >> 31)) % limit as u64) as usize
    }

    pub(super) fn pick<T: Clone>(&mut self, all: &[T]) -> T {
        all[self.below(all.len())].clone()
    }
}

impl Round {
    fn named(&self, which: usize) -> SpawnOptions {
        super::named(&format!("name-{}-{which}", self.number))
    }

    /// The names and aliases that the step may change.
    fn addresses(&self) -> Vec<Target> {
        let node = self.processes[0].node;
        let names = (0..2).filter_map(|which| Some(Target::Name(node, self.named(which).name?)));
        names.chain(self.aliases.iter().map(|alias| Target::from(*alias))).collect()
    }

    fn probe(&self, cx: &mut ActorContext<'_>, sender: &str) {
        for (index, address) in self.addresses().iter().enumerate() {
            cx.send(address, format!("{sender}: probe {index}").into());
        }
    }

    /// Formats an input as `sender: what`.
    fn note(&self, input: &Input) -> String {
        let about = match input {
            Input::Message { payload, .. } => return String::from_utf8_lossy(payload).into_owned(),
            Input::Signal(Signal::Members { .. }) => return "step: members".to_owned(),
            Input::Signal(Signal::Down { target: Target::Process(from), .. })
            | Input::Signal(Signal::Exit { from, .. }) => Some(from),
            _ => None,
        };

        match about.and_then(|about| self.crashing.iter().position(|it| it == about)) {
            Some(child) => format!("crash {child}: {}", describe(input)),
            None => format!("step: {}", describe(input)),
        }
    }
}

pub(super) fn random_steps(nodes: [NodeId; 3], log: &Log) -> Case {
    Case { expected: REFERENCE.iter().map(String::as_str).collect(), ..rounds(nodes, log) }
}

#[test]
fn the_random_steps_show_every_kind_of_outcome() {
    let kinds = [
        "far: probe 0",
        "near: probe 1",
        "probe 2",
        "child 4: probe",
        "not spawned",
        "crash 0: exit",
        "step: exit",
        "step: down",
        "broadcast",
        "ended: down Other",
        "ended: down killed",
    ];

    let missing = kinds.iter().filter(|kind| !REFERENCE.iter().any(|line| line.contains(*kind)));
    assert_eq!(missing.collect::<Vec<_>>(), [&""; 0]);
    assert!(!REFERENCE.iter().any(|line| line.contains("canceled")));
}

fn rounds([_, b, _]: [NodeId; 3], log: &Log) -> Case {
    let shared = Shared::default();
    let count = tier::pick(150, 1_500);
    let far = Target::Name(b, name("far"));
    let processes = vec![
        (1, "far", prober(&shared, "far")),
        (0, "conductor", coordinator(&shared, far, count, log.clone())),
    ];
    Case { processes, expected: vec![""; count as usize], stops: None }
}

/// Runs the rounds. In each, it triggers the subject's step, calls every process twice, and logs
/// the second replies as one line.
fn coordinator(shared: &Shared, far: Target, count: u64, log: Log) -> Scripted {
    let shared = Arc::clone(shared);
    let mut calls = 0;
    let mut line = String::new();
    Scripted::new(move |cx, input| {
        let mut round = shared.lock().unwrap();
        let all: Vec<Target> =
            round.processes.iter().map(|it| Target::from(*it)).chain([far.clone()]).collect();

        match &input {
            // The monitor keeps a session on demand open however long a round takes. While one
            // reopens, the coordinator's calls could overtake the messages of the subject.
            None => _ = cx.monitor(far.clone()),
            Some(down @ Input::Signal(Signal::Down { .. })) => {
                return line.insert_str(0, &format!("ended: {}; ", describe(down)));
            }
            Some(Input::Signal(Signal::Answer { result, .. })) if calls > all.len() => {
                let report =
                    result.as_deref().map_or_else(|_| "gone".into(), String::from_utf8_lossy);
                line.push_str(&format!("[{report}]"));
            }
            _ => {}
        }

        // Call every process twice, one at a time. The second replies are the reports.
        if input.is_some() && calls < 2 * all.len() {
            cx.call(all[calls % all.len()].clone().into(), Bytes::new(), None);
            return calls += 1;
        }

        if input.is_some() {
            round.started.sort_unstable();
            log.push(format!("{}: {line} started {:?}", round.number, round.started));
        }

        if round.number < count {
            (calls, line) = (0, String::new());
            *round = Round { number: round.number + 1, ..Round::default() };
            let trapping = SpawnOptions { trap_exit: true, ..SpawnOptions::default() };
            round.processes = vec![
                cx.spawn_monitor(Box::new(subject(&shared, far.clone()))).0,
                cx.spawn(Box::new(prober(&shared, "near"))),
                cx.spawn_with(Box::new(worker(&shared, |_, _| {})), trapping),
                cx.spawn_with(Box::new(worker(&shared, |_, _| {})), round.named(0)),
            ];
            cx.call(round.processes[0].into(), "step".into(), None);
        }
    })
}

fn prober(shared: &Shared, sender: &'static str) -> Scripted {
    let shared = Arc::clone(shared);
    Scripted::on_input(move |cx, input| match input {
        Input::Request { reply_to, .. } => cx.reply(reply_to, Ok(Bytes::new())),
        _ => shared.lock().unwrap().probe(cx, sender),
    })
}

/// An actor that records its inputs, and replies to a request with them, grouped by sender. It runs
/// `act` at its start and on every input.
fn worker(
    shared: &Shared,
    mut act: impl FnMut(&mut ActorContext<'_>, Option<&Input>) + Send + 'static,
) -> Scripted {
    let shared = Arc::clone(shared);
    let mut notes = Vec::<String>::new();
    Scripted::new(move |cx, input| {
        act(cx, input.as_ref());
        match input {
            Some(Input::Request { reply_to, .. }) => {
                notes.sort_by_key(|note| note.split(':').next().map(str::to_owned));
                cx.reply(reply_to, Ok(notes.join(", ").into()));
            }
            Some(input) => notes.push(shared.lock().unwrap().note(&input)),
            None => {}
        }
    })
}

/// The actor under test. On the request `step` it performs 2 to 10 random effects.
fn subject(shared: &Shared, far: Target) -> Scripted {
    let own = Arc::clone(shared);
    worker(shared, move |cx, input| {
        if matches!(input, Some(Input::Request { payload, .. }) if payload == "step") {
            let mut round = own.lock().unwrap();
            let mut rng = Rng(round.number << 32);
            for index in 0..2 + rng.below(9) {
                effect(cx, &own, &mut round, &mut rng, &far, index);
            }
        }
    })
}

/// Performs one random effect of the subject's step.
fn effect(
    cx: &mut ActorContext<'_>,
    shared: &Shared,
    round: &mut Round,
    rng: &mut Rng,
    far: &Target,
    index: usize,
) {
    let nobody = ProcessId { serial: Serial(u64::MAX), ..cx.me() };
    let other = rng.pick(&round.processes[2..]);
    let address = rng.pick(&round.addresses());
    let text = format!("step: {index}");
    let handler = HandlerId::of(&"default".parse().unwrap());

    match rng.below(26) {
        0 | 1 => cx.send(&round.processes[1].into(), Bytes::new()),
        2 | 3 => cx.send(far, Bytes::new()),
        4 | 5 => cx.send(&address, text.into()),
        6 => cx.send(&other.into(), text.into()),
        7..=11 => spawn(cx, shared, round, rng),
        12 => round.named(rng.below(4).min(1)).name.into_iter().for_each(|it| cx.register(it)),
        13 | 14 => round.aliases.push(cx.alias()),
        15 => round.aliases.last().into_iter().for_each(|alias| cx.unalias(*alias)),
        16 | 17 => cx.trap_exit(true),
        18 => cx.link(rng.pick(&[round.processes[3], round.processes[3], nobody])),
        19 => _ = cx.monitor(rng.pick(&[other, nobody])),
        20 => cx.exit(other, ExitReason::Kill),
        21 => cx.exit(address, ExitReason::Shutdown),
        22 => {
            cx.subscribe(handler);
            let payload = "broadcast: one".into();
            cx.broadcast(Broadcast { handler, key: Bytes::new(), payload });
            cx.unsubscribe(handler);
        }
        23 => {
            let timer = cx.send_after(Duration::ZERO, other, "canceled".into());
            cx.cancel_timer(timer);
        }
        24 => _ = cx.await_members(None),
        _ => cx.exit(rng.pick(&[cx.me(), other]), ExitReason::Kill),
    }
}

/// Spawns a child that probes, or a linked one that crashes.
fn spawn(cx: &mut ActorContext<'_>, shared: &Shared, round: &mut Round, rng: &mut Rng) {
    let own = Arc::clone(shared);
    let index = round.processes.len();
    let child = if rng.below(3) == 0 {
        let crashes = Scripted::new(|cx, _| cx.end(ExitReason::from_text("crashed")));
        round.crashing.push(cx.spawn_link(Box::new(crashes)));
        round.crashing[round.crashing.len() - 1]
    } else {
        let probes = worker(shared, move |cx, input| {
            if input.is_none() {
                let mut round = own.lock().unwrap();
                round.started.push(index);
                round.probe(cx, &format!("child {index}"));
            }
        });
        let options = rng.pick(&[SpawnOptions::default(), round.named(0), round.named(1)]);
        cx.spawn_with(Box::new(probes), options)
    };
    round.processes.push(child);
}
