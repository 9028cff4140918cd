//! Random programs, and how they run on any driver.

use bytes::Bytes;
use partisan_proto::internals::types::Random;
use partisan_proto::processes::Actor;
use partisan_proto::processes::behaviour::supervisor::{Ask, Child, Shutdown, Strategy};
use partisan_proto::processes::behaviour::{
    ChildSpec, ServerProcess, ServerRef, Supervisor, SupervisorProcess, SystemRequest, Term,
};
use partisan_proto::processes::keyed::KeyedOptions;
use partisan_proto::processes::leases::LeaseOptions;
use partisan_proto::{Duration, NodeId, NodeName, ProcessName};

use super::Outcome;
use super::journal::{Journal, Note, Party};
use super::servers::{Order, Relay, Sink};

pub(super) const NODES: usize = 3;
/// The node that is still starting at first, as a `Service` before its `run`.
pub(super) const LATE: usize = 2;
/// The capacity of each mailbox, which a few casts exceed.
pub(super) const MAILBOX: usize = 64;
pub(super) const ORDERING_KEY: u64 = 7;
pub(super) const TOPIC: &str = "notes/all";
pub(super) const PATTERN: &str = "notes/#";
pub(super) const TICK: Duration = Duration::from_millis(10);
const RELAYS: usize = 2;
const STEPS: usize = 30;
/// A relay takes no more calls once it buffers 1,024 casts.
const MAX_BACKLOG: usize = 800;

/// Three connected nodes. Each has functions, and subscribes to the topic, the pattern and the broadcasts. Node 0 hosts
/// the keyed servers. A method that returns `false` has got an error.
pub(super) trait Cluster {
    fn id(&self, node: usize) -> NodeId;
    /// Registers the functions of a node, subscribes it to the broadcasts, and ends its startup.
    async fn finish_startup(&mut self, node: usize) -> Outcome;
    async fn spawn(
        &mut self,
        node: usize,
        name: ProcessName,
        actor: impl Actor + 'static,
    ) -> Outcome;
    /// Returns once the process has exited.
    async fn kill(&mut self, node: usize, name: ProcessName) -> Outcome;
    /// Calls a process from its own node.
    async fn call(&mut self, node: usize, name: ProcessName, request: Bytes) -> bool;
    async fn cast<T: Term + Sync>(
        &mut self,
        from: usize,
        to: usize,
        name: ProcessName,
        cast: T,
    ) -> Outcome;
    /// Sends a note to the function `write`, without waiting for it if the driver can.
    async fn write(&mut self, from: usize, to: usize, note: Note) -> bool;
    /// Asks the function `read` whether `write` has got a note, with the same ordering key.
    async fn read(&mut self, from: usize, to: usize, note: Note) -> Outcome<bool>;
    async fn call_key(&mut self, from: usize, key: usize, call: (Note, bool)) -> bool;
    async fn publish(&mut self, from: usize, note: Note) -> Outcome;
    async fn broadcast(&mut self, from: usize, note: Note) -> Outcome;
    /// Lets a [`TICK`] pass.
    async fn tick(&mut self);
    /// The sum of all ledgers, and their contents.
    fn losses(&self) -> (u64, String);
    /// Whether a kill can coincide with a send of its victim, which then counts as lost although it has arrived.
    fn has_threads(&self) -> bool;
}

/// Sink `n` runs on node `n`. The relays run on node 0.
#[derive(Clone, Copy, Debug)]
enum Step {
    Relay { relay: usize, sink: usize, count: usize },
    CrashRelay(usize),
    StopRelay(usize),
    KillRelay(usize),
    Suspend(usize),
    Resume(usize),
    KillSink(usize),
    Cast { from: usize, sink: usize, count: usize },
    CastAnotherType { from: usize, sink: usize },
    WriteAndRead { from: usize, to: usize, count: usize },
    CallKey { from: usize, key: usize, crashes: bool },
    Publish { from: usize, count: usize },
    Broadcast { from: usize, count: usize },
    FinishStartup,
}

#[derive(Debug)]
pub(super) struct Program {
    strategy: Strategy,
    trap_exits: [bool; RELAYS],
    steps: Vec<Step>,
}

/// A program while it runs.
struct Run<'a, C> {
    cluster: &'a mut C,
    journal: &'a Journal,
    is_suspended: [bool; NODES],
    is_starting: bool,
    /// How many casts the relays have sent to suspended sinks.
    backlog: usize,
    sinks_started: usize,
    relays_killed: usize,
    stale_reads: usize,
}

impl Program {
    pub(super) fn draw(seed: u64) -> Self {
        let mut random = Random::fork(&[0; 32], &format!("program {seed}"));
        let strategy =
            [Strategy::OneForOne, Strategy::OneForAll, Strategy::RestForOne][random.below(3)];
        let trap_exits = [(); RELAYS].map(|()| random.chance(0.5));
        // Half of the programs kill nothing, so that they must lose nothing.
        let kills = random.chance(0.5);
        let mut step = || {
            let from = random.below(LATE);
            let node = random.below(NODES);
            let relay = random.below(RELAYS);
            let count = 1 + random.below(150);
            match random.below(24) {
                0 => Step::CrashRelay(relay),
                1..=2 => Step::StopRelay(relay),
                3 if kills => Step::KillRelay(relay),
                4 if kills => Step::KillSink(node),
                5 if kills => Step::CastAnotherType { from, sink: node },
                6..=8 => Step::Suspend(node),
                9 => Step::Resume(node),
                10 => Step::Cast { from, sink: node, count },
                11..=12 => Step::WriteAndRead { from, to: node, count: count / 4 },
                13..=14 => Step::CallKey { from, key: node, crashes: count.is_multiple_of(4) },
                15 => Step::Publish { from, count },
                16..=17 => Step::Broadcast { from, count: count / 4 },
                18 => Step::FinishStartup,
                _ => Step::Relay { relay, sink: node, count },
            }
        };
        Self { strategy, trap_exits, steps: (0..STEPS).map(|_| step()).collect() }
    }

    pub(super) async fn run(&self, cluster: &mut impl Cluster, journal: &Journal) -> Outcome {
        for node in 0..LATE {
            cluster.finish_startup(node).await?;
        }
        let supervisor = self.supervisor(cluster, journal);
        cluster.spawn(0, name("supervisor", 0), SupervisorProcess::new(supervisor)).await?;

        let mut run = Run {
            cluster,
            journal,
            is_suspended: [false; NODES],
            is_starting: true,
            backlog: 0,
            sinks_started: 0,
            relays_killed: 0,
            stale_reads: 0,
        };
        run.ask_supervisor(Ask::CountChildren).await?;
        for sink in 0..NODES {
            run.start_sink(sink).await?;
        }
        for step in self.steps.iter().chain(&[Step::FinishStartup]) {
            run.take(*step).await?;
        }
        run.resume_all().await?;
        run.check().await
    }

    fn supervisor(&self, cluster: &impl Cluster, journal: &Journal) -> Supervisor {
        let sinks = (0..NODES).map(|it| ServerRef::named(cluster.id(it), name("sink", it)));
        let sinks = Vec::from_iter(sinks);
        let mut supervisor =
            Supervisor::new(self.strategy).intensity(STEPS, Duration::from_secs(1));
        for (number, traps_exits) in self.trap_exits.into_iter().enumerate() {
            let (journal, sinks) = (journal.clone(), sinks.clone());
            let make = move || {
                ServerProcess::new(Relay { journal: journal.clone(), number, sinks: sinks.clone() })
            };
            let name = name("relay", number);
            let child =
                ChildSpec::new(name.as_str(), make).name(name).shutdown(Shutdown::After(10 * TICK));
            supervisor = supervisor.child(if traps_exits { child.trap_exit() } else { child });
        }
        supervisor
    }
}

impl<C: Cluster> Run<'_, C> {
    async fn take(&mut self, step: Step) -> Outcome {
        match step {
            Step::Relay { relay, sink, count } => {
                self.backlog += count;
                if self.backlog > MAX_BACKLOG {
                    self.resume_all().await?;
                }
                self.order(relay, Order::Cast { sink, count }).await?;
            }
            Step::CrashRelay(relay) => {
                self.order(relay, Order::Crash).await?;
                self.ask_supervisor(Ask::CountChildren).await?;
            }
            Step::StopRelay(relay) => {
                let id = name("relay", relay).to_string();
                self.ask_supervisor(Ask::TerminateChild(Child::Id(id.clone()))).await?;
                self.ask_supervisor(Ask::RestartChild(id)).await?;
            }
            Step::KillRelay(relay) => {
                self.cluster.kill(0, name("relay", relay)).await?;
                self.journal.excuse(Party::Relay(relay));
                self.relays_killed += 1;
                self.ask_supervisor(Ask::CountChildren).await?;
            }

            Step::Suspend(sink) => self.set_suspended(sink, true).await?,
            Step::Resume(sink) => self.set_suspended(sink, false).await?,
            Step::KillSink(sink) => {
                self.cluster.kill(sink, name("sink", sink)).await?;
                self.start_sink(sink).await?;
                self.journal.excuse(Party::Sink(sink));
            }
            Step::Cast { from, sink, count } => {
                self.set_suspended(sink, false).await?;
                for _ in 0..count {
                    let note = self.journal.send(Party::Node(from), [Party::Sink(sink)]);
                    self.cluster.cast(from, sink, name("sink", sink), note).await?;
                }
            }
            Step::CastAnotherType { from, sink } => {
                self.set_suspended(sink, false).await?;
                self.journal.send(Party::Stranger(from), [Party::Sink(sink)]);
                self.journal.excuse(Party::Stranger(from));
                self.cluster.cast(from, sink, name("sink", sink), "a text".to_owned()).await?;
            }

            Step::WriteAndRead { from, to, count } => {
                for _ in 0..count {
                    self.write_and_read(from, to).await?;
                }
            }
            Step::CallKey { from, key, crashes } => {
                let note = self.journal.send(Party::Node(from), [Party::Key(key)]);
                if !self.cluster.call_key(from, key, (note, crashes)).await {
                    self.journal.on_failed(note, Party::Key(key));
                }
            }
            Step::Publish { from, count } => self.publish(from, count).await?,
            Step::Broadcast { from, count } => self.broadcast(from, count).await?,
            Step::FinishStartup if self.is_starting => {
                self.is_starting = false;
                self.cluster.finish_startup(LATE).await?;
            }
            Step::FinishStartup => {}
        }
        Ok(())
    }

    async fn publish(&mut self, from: usize, count: usize) -> Outcome {
        for _ in 0..count {
            let subscribers = (0..NODES).flat_map(|it| [Party::Topic(it), Party::Pattern(it)]);
            let note = self.journal.send(Party::Node(from), subscribers);
            self.cluster.publish(from, note).await?;
        }
        // These subscribe with `WhenFull::Miss`.
        (0..NODES).for_each(|node| self.journal.excuse(Party::Pattern(node)));
        Ok(())
    }

    async fn broadcast(&mut self, from: usize, count: usize) -> Outcome {
        for _ in 0..count {
            let note = self.journal.send(Party::Node(from), (0..NODES).map(Party::Broadcasts));
            self.cluster.broadcast(from, note).await?;
        }
        Ok(())
    }

    async fn write_and_read(&mut self, from: usize, to: usize) -> Outcome {
        let note = self.journal.send(Party::Node(from), [Party::Function(to)]);
        if !self.cluster.write(from, to, note).await {
            self.journal.on_failed(note, Party::Function(to));
        } else if to != LATE || !self.is_starting {
            self.stale_reads += usize::from(!self.cluster.read(from, to, note).await?);
        }
        Ok(())
    }

    /// The relay records what it sends, so the outcome of the call does not matter.
    async fn order(&mut self, relay: usize, order: Order) -> Outcome {
        self.cluster.call(0, name("relay", relay), ServerRef::<Relay>::write_call(&order)?).await;
        Ok(())
    }

    /// The reply comes once the supervisor has finished its restarts.
    async fn ask_supervisor(&mut self, ask: Ask) -> Outcome {
        let request = ServerRef::<Supervisor>::write_call(&ask)?;
        let has_replied = self.cluster.call(0, name("supervisor", 0), request).await;
        has_replied.then_some(()).ok_or_else(|| format!("no reply to {ask:?}").into())
    }

    async fn start_sink(&mut self, node: usize) -> Outcome {
        self.sinks_started += 1;
        self.is_suspended[node] = false;
        let journal = self.journal.clone();
        let sink = Sink { journal, me: Party::Sink(node), incarnation: self.sinks_started };
        self.cluster.spawn(node, name("sink", node), ServerProcess::new(sink).max_held(4)).await
    }

    async fn set_suspended(&mut self, sink: usize, is_suspended: bool) -> Outcome {
        let request = if is_suspended { SystemRequest::Suspend } else { SystemRequest::Resume };
        if std::mem::replace(&mut self.is_suspended[sink], is_suspended) != is_suspended
            && !self.cluster.call(sink, name("sink", sink), request.write()?).await
        {
            return Err(format!("no reply to {request:?}").into());
        }
        Ok(())
    }

    async fn resume_all(&mut self) -> Outcome {
        self.backlog = 0;
        for sink in 0..NODES {
            self.set_suspended(sink, false).await?;
        }
        Ok(())
    }

    /// Waits until the rules have held for a while.
    async fn check(&mut self) -> Outcome {
        let mut complaints = Vec::new();
        let mut quiet_ticks = 0;
        for _ in 0..2_000 {
            self.cluster.tick().await;
            complaints = self.complaints();
            quiet_ticks = if complaints.is_empty() { quiet_ticks + 1 } else { 0 };
            if quiet_ticks == 20 {
                return Ok(());
            }
        }
        Err(complaints.join("\n").into())
    }

    fn complaints(&self) -> Vec<String> {
        let (vanished, mut complaints) = self.journal.check();
        let (recorded, ledgers) = self.cluster.losses();
        let in_doubt = if self.cluster.has_threads() { NODES * self.relays_killed } else { 0 };
        if !(vanished..=vanished + in_doubt as u64).contains(&recorded) {
            complaints
                .push(format!("{vanished} messages have vanished, but the ledgers are {ledgers}"));
        }
        if self.stale_reads > 0 {
            complaints.push(format!("{} reads have overtaken their write", self.stale_reads));
        }
        complaints
    }
}

pub(super) fn keyed_options() -> KeyedOptions {
    KeyedOptions::new("keys").unwrap()
}

pub(super) fn lease_options(voter: &NodeName) -> LeaseOptions {
    LeaseOptions::new(std::slice::from_ref(voter)).length(Duration::from_secs(2))
}

/// The server of a key. Its caller awaits each call, so all its incarnations count as one.
pub(super) fn keyed_server(journal: &Journal, key: &str) -> ServerProcess<Sink> {
    let me = Party::Key(key.parse().unwrap());
    ServerProcess::new(Sink { journal: journal.clone(), me, incarnation: 0 })
}

fn name(kind: &str, number: usize) -> ProcessName {
    format!("{kind}-{number}").parse().unwrap()
}
