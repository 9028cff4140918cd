//! Plays a script on a supervisor. Its head is `STRATEGY INTENSITY PERIOD AUTO_SHUTDOWN CHILDREN`.
//!
//! A row gives a child's name, its restart type, its significance, how it behaves when it is stopped,
//! and the results of its starts. The child `e` supervises `f` and `g`. A step ends children
//! (capital letters) or makes a request. The trace has each start (`+`) and `terminate` (`-`) with
//! the children that are alive then, and the supervisor's lists before each step.

use std::collections::BTreeMap;
use std::error::Error;
use std::sync::{Arc, Mutex};

use partisan_proto::Duration;
use partisan_tokio::behaviour::supervisor::{
    Answer, Ask, AutoShutdown, Child, ChildCount, Restart, Shutdown, Strategy,
};
use partisan_tokio::behaviour::{
    ActorContext, AsyncContext, AsyncServer, AsyncServerProcess, CallResult, Caller, ChildSpec,
    GenServer, Init, Never, Next, Protocol, ServerHandle, ServerProcess, StartOptions, Supervisor,
    SupervisorProcess,
};
use partisan_tokio::process::{Input, Signal, SpawnOptions};
use partisan_tokio::{ExitReason, Node, ProcessId};
use tokio::time::{Instant, sleep_until};

use super::{Script, Trace, boom, describe, pass};

/// The time between two steps. No multiple of it is near a period of the intensity.
const STEP: Duration = Duration::from_millis(2_500);

pub(super) async fn play(node: &Node, script: &Script) -> Vec<String> {
    let tree = Tree::new(node, script);
    let began = Instant::now();
    let mut parent = node.attach(SpawnOptions::default().trap_exit()).await.unwrap();
    let top = SupervisorProcess::new(tree.supervisor(&script.head));
    let Ok(top) = parent.start_link(StartOptions::default(), top).await else {
        tree.trace.push("no start");
        return tree.trace.take();
    };

    let mut lines = Vec::new();
    let stop = vec!["stop".to_owned()];
    for (number, step) in (1..).zip(script.steps.iter().chain([&stop, &stop])) {
        sleep_until(began + STEP * number).await;
        let mut logged = tree.trace.take();
        // These children stop concurrently.
        if tree.is_simple {
            logged.sort();
        }
        lines.append(&mut logged);
        if let Some(Input::Signal(Signal::Exit { reason, .. })) = parent.try_receive() {
            lines.push(format!("exit {} {}", describe(&reason), tree.living_names()));
            break;
        }

        lines.push(format!("[{}] {}", tree.list(&top).await, step.join(" ")));
        match &step[..] {
            _ if *step == stop => parent.exit(top.process().unwrap(), ExitReason::Shutdown).await,
            [word] => tree.perform(&top, word).await,
            // The supervisor finds several exits in its mailbox at once.
            words => {
                top.suspend().await.unwrap();
                for word in words {
                    tree.perform(&top, word).await;
                    pass(Duration::from_millis(100)).await;
                }
                _ = top.resume().await;
            }
        }
    }
    lines
}

/// The state that the script and the children share.
#[derive(Clone, Debug)]
struct Tree {
    node: Node,
    /// The row of each child, by its name. A start consumes its result.
    rows: Arc<Mutex<BTreeMap<String, Vec<String>>>>,
    /// The last process of each child.
    processes: Arc<Mutex<BTreeMap<String, ProcessId>>>,
    is_simple: bool,
    trace: Trace,
}

impl Tree {
    fn new(node: &Node, script: &Script) -> Self {
        let rows = script.rows.iter().map(|row| (row[0].clone(), row.clone()));
        Self {
            node: node.clone(),
            rows: Arc::new(Mutex::new(rows.collect())),
            processes: Arc::default(),
            is_simple: script.head[0] == "simple",
            trace: Trace::default(),
        }
    }

    fn supervisor(&self, head: &[String]) -> Supervisor {
        let [strategy, intensity, period, auto_shutdown, children @ ..] = head else { panic!() };
        let supervisor = match &**strategy {
            "one" => Supervisor::new(Strategy::OneForOne),
            "all" => Supervisor::new(Strategy::OneForAll),
            "rest" => Supervisor::new(Strategy::RestForOne),
            _ => Supervisor::new(Strategy::SimpleOneForOne).child(self.child("a")),
        };
        let auto_shutdown = match &**auto_shutdown {
            "any" => AutoShutdown::AnySignificant,
            "all" => AutoShutdown::AllSignificant,
            _ => AutoShutdown::Never,
        };

        let tree = self.clone();
        let supervisor = supervisor
            .auto_shutdown(auto_shutdown)
            .intensity(intensity.parse().unwrap(), Duration::from_secs(period.parse().unwrap()))
            .dynamic(move |id| Some(tree.child(id)));
        children.iter().fold(supervisor, |supervisor, id| supervisor.child(self.child(id)))
    }

    fn child(&self, id: &str) -> ChildSpec {
        let row = self.rows.lock().unwrap()[id].clone();
        let [_, restart, significant, habit, _] = &row[..] else { panic!("{row:?}") };
        let child = if id == "e" { self.inner_supervisor() } else { self.worker(id, habit) };
        let child = child.restart(match &**restart {
            "P" => Restart::Permanent,
            "R" => Restart::Transient,
            _ => Restart::Temporary,
        });
        if significant == "1" { child.significant() } else { child }
    }

    fn inner_supervisor(&self) -> ChildSpec {
        let inner = Supervisor::new(Strategy::RestForOne).intensity(1, Duration::from_secs(3_600));
        let inner = inner.child(self.child("f")).child(self.child("g"));
        ChildSpec::new("e", move || SupervisorProcess::new(inner.clone())).supervisor()
    }

    fn worker(&self, id: &str, habit: &str) -> ChildSpec {
        let template = Member { tree: self.clone(), id: id.into(), habit: habit.into() };
        // Under `SimpleOneForOne`, the arguments name the child.
        let member = move |args: &[u8]| match template.tree.is_simple {
            true => Member { id: String::from_utf8_lossy(args).into(), ..template.clone() },
            false => template.clone(),
        };
        let child = match habit {
            "hang" | "slow" => {
                ChildSpec::with_args(id, move |args| AsyncServerProcess::of_async(member(args)))
            }
            _ => ChildSpec::with_args(id, move |args| ServerProcess::new(member(args))),
        };
        match habit {
            "plain" => child,
            "kill" => child.trap_exit().shutdown(Shutdown::Kill),
            "hang" => child.trap_exit().shutdown(Shutdown::After(Duration::from_millis(30))),
            "slow" => child.trap_exit().shutdown(Shutdown::Infinity),
            _ => child.trap_exit(),
        }
    }

    fn living(&self) -> BTreeMap<String, ProcessId> {
        let running = self.node.processes();
        let mut living = self.processes.lock().unwrap().clone();
        living.retain(|_, process| running.contains(process));
        living
    }

    fn living_names(&self) -> String {
        self.living().into_keys().collect()
    }

    fn log(&self, line: String) {
        self.trace.push(match self.is_simple {
            true => line,
            false => format!("{line} {}", self.living_names()),
        });
    }

    /// The supervisor's children, with `?` after those that do not run, and its counts.
    async fn list(&self, top: &ServerHandle<Supervisor>) -> String {
        let Ok(Answer::Children(children)) = top.call(&Ask::WhichChildren).await else { panic!() };
        let Ok(Answer::Count(count)) = top.call(&Ask::CountChildren).await else { panic!() };
        let named = children.into_iter().filter(|_| !self.is_simple);
        let names: String =
            named.map(|child| child.id + child.process.map_or("?", |_| "")).collect();
        let ChildCount { specs, active, supervisors, workers } = count;
        format!("{names} {specs} {active} {supervisors} {workers}")
    }

    /// Performs a word of a step: a letter for the action, and the name of a child.
    async fn perform(&self, top: &ServerHandle<Supervisor>, word: &str) {
        let action = word.chars().next().unwrap();
        let id = word[1..].to_owned();
        let request = match (action, self.is_simple, self.living().remove(&id)) {
            ('s', false, _) | ('s', true, None) => Ask::StartChild { args: id.clone().into(), id },
            ('t', false, _) => Ask::TerminateChild(Child::Id(id)),
            ('r', false, _) => Ask::RestartChild(id),
            ('d', false, _) => Ask::DeleteChild(id),
            (_, _, None) | ('s', ..) => return,
            ('t', _, Some(child)) => Ask::TerminateChild(Child::Process(child)),
            ('K', _, Some(child)) => return self.node.exit(child, ExitReason::Kill).await.unwrap(),
            (_, _, Some(child)) => return self.node.server::<Member>(child).cast(&action).await,
        };
        self.trace.push(match top.call(&request).await.unwrap() {
            Answer::Started(Ok(None)) => "ignored".into(),
            Answer::Started(Err(error)) | Answer::Done(Err(error)) => {
                format!("{error:?}").split('(').next().unwrap().to_lowercase()
            }
            _ => "ok".into(),
        });
    }
}

/// A child. It runs as an async server if its `terminate` takes time.
#[derive(Clone, Debug)]
struct Member {
    tree: Tree,
    id: String,
    /// How it behaves when its supervisor stops it.
    habit: String,
}

impl Member {
    /// Returns the result of this start: ok (`o`), ignore (`i`) or failure (`f`). It panics on `!`.
    fn begin(&self, me: ProcessId) -> char {
        let mut rows = self.tree.rows.lock().unwrap();
        let results = &mut rows.get_mut(&self.id).unwrap()[4];
        let result = if results.is_empty() { 'o' } else { results.remove(0) };
        drop(rows);

        self.tree.log(format!("+{} {result}", self.id));
        assert!(result != '!', "the script panics");
        if result == 'o' {
            self.tree.processes.lock().unwrap().insert(self.id.clone(), me);
        }
        result
    }

    /// The reason with which a step ends this child. Such an exit takes no time.
    fn reason(&mut self, letter: char) -> ExitReason {
        self.habit = "quick".into();
        match letter {
            'N' => ExitReason::Normal,
            'S' => ExitReason::Shutdown,
            'W' => ExitReason::shutdown_with(b"x").unwrap(),
            _ => boom(),
        }
    }

    fn end(&self, reason: &ExitReason) {
        self.tree.log(format!("-{} {}", self.id, describe(reason)));
        assert!(self.habit != "panic", "the script panics");
    }
}

impl Protocol for Member {
    type Call = Never;
    type Reply = ();
    type Cast = char;
}

impl GenServer for Member {
    type Continue = ();

    fn init(&mut self, cx: &mut ActorContext<'_>) -> Init<Self> {
        match self.begin(cx.me()) {
            'o' => Init::Run(Next::Wait),
            'i' => Init::Ignore,
            _ => Init::stop(self.reason('X')),
        }
    }

    fn handle_call(
        &mut self,
        call: Never,
        _: Caller<()>,
        _: &mut ActorContext<'_>,
    ) -> CallResult<Self> {
        match call {}
    }

    fn handle_cast(&mut self, letter: char, _: &mut ActorContext<'_>) -> Next<Self> {
        Next::Stop(self.reason(letter))
    }

    fn terminate(&mut self, reason: &ExitReason, _: &mut ActorContext<'_>) {
        self.end(reason);
    }
}

impl AsyncServer for Member {
    async fn before_start(
        &mut self,
        cx: &AsyncContext,
    ) -> Result<(), Box<dyn Error + Send + Sync>> {
        if self.begin(cx.me()) == 'o' { Ok(()) } else { Err("boom".into()) }
    }

    async fn handle_call(&mut self, _: Never, _: &AsyncContext) {}

    async fn handle_cast(&mut self, letter: char, cx: &AsyncContext) {
        cx.end(self.reason(letter));
    }

    async fn terminate(&mut self, reason: &ExitReason, _: &AsyncContext) {
        self.end(reason);
        if self.habit != "quick" {
            pass(if self.habit == "slow" {
                Duration::from_millis(5)
            } else {
                Duration::from_secs(3600)
            })
            .await;
            self.tree.trace.push(format!("={}", self.id));
        }
    }
}
