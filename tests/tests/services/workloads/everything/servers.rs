//! Functions, an async server, a supervision tree, and an actor that sends to a slow receiver.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use partisan_tokio::behaviour::supervisor::Strategy;
use partisan_tokio::behaviour::{
    ActorContext, AsyncContext, AsyncServer, AsyncServerProcess, CallResult, Caller, ChildSpec,
    GenServer, Init, Next, Protocol, ServerProcess, ServerRef, StartOptions, Supervisor,
};
use partisan_tokio::calls::RequestError;
use partisan_tokio::messaging::Target;
use partisan_tokio::process::{Input, Process, SpawnOptions};
use partisan_tokio::{ExitReason, ProcessName};
use tokio::time::Instant;

use super::check_waited;
use super::member::Member;
use super::run::{Phase, Run};
use crate::support::{Outcome, SECOND, pass};

const TICK: Duration = Duration::from_millis(500);
const TIMEOUT: Duration = Duration::from_secs(2);
/// The phases in which no node is paused.
const AWAKE: [Phase; 4] = [Phase::Upgrade, Phase::Load, Phase::Rush, Phase::Healed];

#[derive(Debug, Default)]
pub(super) struct Record {
    /// For each cast to a store, whether it must arrive and has not been handled.
    is_due: Vec<bool>,
}

fn name(text: &str) -> ProcessName {
    ProcessName::new(text).unwrap()
}

pub(super) async fn begin(member: &Member) -> Outcome {
    let node = &member.node;
    node.register_function("echo", |(number, millis): (u64, u64)| async move {
        pass(Duration::from_millis(millis)).await;
        Ok::<_, ()>(number)
    })?;
    let store =
        AsyncServerProcess::of_async(Store { run: member.run.clone(), last: BTreeMap::new() });
    node.start_server_with(StartOptions::default().name(name("store")), store).await?;
    member.spawn_with(SpawnOptions::default().name(name("sink")).mailbox(2, 1 << 20), sink).await?;
    node.start_server(Pump { member: member.clone(), count: 0, last: Instant::now() }).await?;

    let owner = member.clone();
    let is_saved = Arc::new(AtomicBool::new(false));
    let flag = is_saved.clone();
    let database =
        move || ServerProcess::new(Database { member: owner.clone(), is_saved: flag.clone() });
    let writer = move || ServerProcess::new(Writer { is_saved: is_saved.clone() });
    let tree = Supervisor::new(Strategy::RestForOne)
        .intensity(100, SECOND)
        .child(ChildSpec::new("database", database).name(name("database")).trap_exit())
        .child(ChildSpec::new("writer", writer).name(name("writer")).trap_exit());
    node.start_supervisor(tree).await?;
    member.spawn(call).await?;
    member.spawn(cast).await?;
    member.spawn(crash_writer).await?;
    Ok(())
}

/// Calls `echo` on random peers until the run is over, and checks each outcome.
async fn call(member: Member) {
    let run = &member.run;
    let mut random = member.random("calls");
    while member.sleep_randomly(&mut random, 1000).await {
        let to = member.peer(&mut random);
        let request = (random.next_u64(), random.below(300) as u64);
        let began = Instant::now();
        let answer: Result<u64, RequestError> =
            member.node.rpc(to, "echo", &request, TIMEOUT).await;

        let text = || {
            format!(
                "{} to {}: {answer:?} after {:?}",
                member.node.name(),
                run.name(to),
                began.elapsed()
            )
        };
        run.check(
            "calls: the reply matches the request",
            answer.iter().all(|it| *it == request.0),
            text,
        );
        check_waited(run, "calls: wait for queue capacity", answer.as_ref().err(), began + TIMEOUT);
        if run.has_lasted(&AWAKE, began) {
            run.check("calls: complete by their timeout", began.elapsed() <= TIMEOUT + TICK, text);
        }
        if run.plan.reaches_all() && run.has_lasted(&[Phase::Rush, Phase::Healed], began) {
            run.check("calls: are answered while nothing fails", answer.is_ok(), text);
        }
    }
}

/// Awaits a timer or a task before it handles each cast.
#[derive(Debug)]
struct Store {
    run: Arc<Run>,
    /// The last cast of each sender.
    last: BTreeMap<u32, usize>,
}

impl Protocol for Store {
    type Call = ();
    type Reply = ();
    type Cast = (u32, usize);
}

impl AsyncServer for Store {
    async fn handle_call(&mut self, (): (), _: &AsyncContext) {}

    async fn handle_cast(&mut self, (sender, number): (u32, usize), cx: &AsyncContext) {
        match number % 3 {
            0 => cx.sleep(TICK / 10).await,
            1 => pass(TICK / 10).await,
            _ => tokio::spawn(pass(TICK / 10)).await.unwrap(),
        }
        let last = self.last.insert(sender, number);
        self.run.check("async servers: casts keep their order", last < Some(number), || {
            format!("{number} after {last:?}")
        });
        self.run.records().servers.is_due[number] = false;
    }
}

async fn cast(member: Member) {
    let run = &member.run;
    let mut random = member.random("casts");
    while member.sleep_randomly(&mut random, 3000).await {
        let to = if random.one_in(4) { member.node.id() } else { member.peer(&mut random) };
        let must_arrive =
            run.phase() == Phase::Healed && (run.plan.reaches_all() || to == member.node.id());
        // Send several casts, so that the later ones arrive while a handler is waiting.
        for _ in 0..=random.below(4) {
            let number = {
                let is_due = &mut run.records().servers.is_due;
                is_due.push(must_arrive);
                is_due.len() - 1
            };
            member.node.server::<Store>((to, name("store"))).cast(&(member.start, number)).await;
        }
    }
}

pub(super) fn check_casts(run: &Run) {
    let due = run.records().servers.is_due.iter().filter(|is_due| **is_due).count();
    run.check("async servers: a handler can await anything", due == 0, || {
        format!("{due} casts are not handled")
    });
}

/// Sends a number to the sink of the next node at each tick.
#[derive(Debug)]
struct Pump {
    member: Member,
    count: u32,
    last: Instant,
}

impl Protocol for Pump {
    type Call = ();
    type Reply = ();
    type Cast = ();
}

impl GenServer for Pump {
    type Continue = ();

    fn init(&mut self, _: &mut ActorContext<'_>) -> Init<Self> {
        Init::Run(Next::Timeout(TICK))
    }

    fn handle_call(&mut self, (): (), _: Caller<()>, _: &mut ActorContext<'_>) -> CallResult<Self> {
        CallResult::reply(())
    }

    fn handle_cast(&mut self, (): (), _: &mut ActorContext<'_>) -> Next<Self> {
        Next::Timeout(TICK)
    }

    fn handle_timeout(&mut self, cx: &mut ActorContext<'_>) -> Next<Self> {
        let Member { run, number, start, node } = &self.member;
        let gap = self.last.elapsed();
        if run.has_lasted(&AWAKE, self.last) {
            run.check("actors: get their timers", gap < 2 * TICK, || {
                format!("none for {gap:?} on {}", node.name())
            });
        }

        let must_follow =
            run.plan.reaches_all() && run.has_lasted(&[Phase::Load, Phase::Healed], self.last);
        (self.count, self.last) = (self.count + 1, Instant::now());
        let to = run.plan.names[(number + 1) % run.plan.names.len()].id();
        let payload = postcard::to_allocvec(&(start, self.count, must_follow)).unwrap();
        cx.send(&Target::from((to, name("sink"))), payload.into());
        if run.phase() == Phase::Over { Next::Wait } else { Next::Timeout(TICK) }
    }
}

/// Checks that the numbers of each `Pump` arrive in order, and without a gap where required.
async fn sink(member: Member, mut process: Process) {
    let run = &member.run;
    let mut counts = BTreeMap::new();
    while let Some(Input::Message(message)) = process.receive().await {
        let (pump, count, must_follow) = message.decode::<(u32, u32, bool)>().unwrap();
        let last = counts.insert(pump, count);
        let text = || format!("{count} after {last:?} on {}", member.node.name());
        run.check("actors: output keeps its order", last < Some(count), text);
        if must_follow {
            run.check("actors: no output is dropped", last == Some(count - 1), text);
        }
    }
}

/// The first child of the supervisor. It stores the state of the second child, [`Writer`].
#[derive(Debug)]
struct Database {
    member: Member,
    is_saved: Arc<AtomicBool>,
}

impl Protocol for Database {
    type Call = ();
    type Reply = ();
    type Cast = ();
}

impl GenServer for Database {
    type Continue = ();

    fn handle_call(&mut self, (): (), _: Caller<()>, _: &mut ActorContext<'_>) -> CallResult<Self> {
        CallResult::reply(())
    }

    fn handle_cast(&mut self, (): (), _: &mut ActorContext<'_>) -> Next<Self> {
        self.is_saved.store(true, Relaxed);
        Next::Wait
    }

    fn terminate(&mut self, _: &ExitReason, _: &mut ActorContext<'_>) {
        let Member { run, node, .. } = &self.member;
        if run.phase() == Phase::Upgrade {
            let is_saved = self.is_saved.load(Relaxed);
            run.check("shutdown: children exit in reverse order", is_saved, || {
                node.name().to_string()
            });
        }
    }
}

/// The second child. It crashes on a cast, and saves its state when it is shut down.
#[derive(Debug)]
struct Writer {
    is_saved: Arc<AtomicBool>,
}

impl Protocol for Writer {
    type Call = ();
    type Reply = ();
    type Cast = ();
}

impl GenServer for Writer {
    type Continue = ();

    fn init(&mut self, _: &mut ActorContext<'_>) -> Init<Self> {
        self.is_saved.store(false, Relaxed);
        Init::Run(Next::Wait)
    }

    fn handle_call(&mut self, (): (), _: Caller<()>, _: &mut ActorContext<'_>) -> CallResult<Self> {
        CallResult::reply(())
    }

    fn handle_cast(&mut self, (): (), _: &mut ActorContext<'_>) -> Next<Self> {
        // A writer that fails has nothing to save.
        self.is_saved.store(true, Relaxed);
        Next::Stop(ExitReason::SystemLimit)
    }

    fn terminate(&mut self, reason: &ExitReason, cx: &mut ActorContext<'_>) {
        if *reason == ExitReason::Shutdown {
            ServerRef::<Database>::named(cx.me().node, name("database")).cast(cx, &()).unwrap();
        }
    }
}

async fn crash_writer(member: Member) {
    let run = &member.run;
    let mut random = member.random("crashes");
    let writer = member.node.server::<Writer>((member.node.id(), name("writer")));
    while member.sleep_randomly(&mut random, 10_000).await {
        let began = Instant::now();
        let before = member.node.whereis("writer");
        writer.cast(&()).await;
        pass(TICK).await;
        let is_new = writer.call(&()).await.is_ok() && member.node.whereis("writer") != before;
        if member.is_running() && run.has_lasted(&[Phase::Upgrade, Phase::Healed], began) {
            run.check("supervisors: restart a child", is_new, || member.node.name().to_string());
        }
    }
}
