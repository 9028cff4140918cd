//! Plays the steps of a script on a [`Tape`]. The head says whether it traps exits, and whether it
//! gets enter calls.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use partisan_proto::types::{CallError, Failure};
use partisan_tokio::behaviour::{
    ActorContext, AnswerError, CallResult, Caller, GenServer, Info, Messages, Never, Next, Pending,
    Protocol, ServerHandle, ServerProcess, ServerRef, StartOptions, StatemProcess,
};
use partisan_tokio::process::{Input, Process, Signal, SpawnOptions};
use partisan_tokio::{ExitReason, Node, ProcessId};
use tokio::time::{Instant, sleep_until};

use super::tape::{PERIOD, Tape};
use super::{Script, Trace, boom, describe};

/// The outcome of each call, by its value.
type Outcomes = Arc<Mutex<BTreeMap<u32, String>>>;

pub(super) async fn play(node: &Node, script: &Script) -> Vec<String> {
    let mut parent = node.attach(SpawnOptions::default().trap_exit()).await.unwrap();
    let trace = Trace::default();
    let began = Instant::now();
    let server = start(&parent, script, &trace).await;
    let id = server.process().unwrap();
    let outcomes = Outcomes::default();
    let sender = Sender { server: id, calls: Vec::new(), outcomes: Arc::clone(&outcomes) };
    let sender = node.start_server(sender).await.unwrap();

    // A step fails if the server has exited, which the trace shows.
    for (number, step) in (1..).zip(&script.steps) {
        sleep_until(began + PERIOD * number).await;
        match &*step.concat() {
            "s" => _ = server.suspend().await,
            "r" => _ = server.resume().await,
            "g" => _ = server.status().await,
            "x" => _ = server.stop(ExitReason::Normal, None).await,
            "e" => parent.exit(id, ExitReason::Shutdown).await,
            "l" => _ = node.spawn(move |other| crash_linked(other, id)).await,
            "n" => _ = node.spawn(move |other| send_normal_exit(other, id)).await,
            sends => sender.cast(&(number * 10 + 1, sends.into())).await,
        }
    }

    sleep_until(began + PERIOD * 9).await;
    for (value, outcome) in outcomes.lock().unwrap().iter() {
        trace.push(format!("{value}={outcome}"));
    }
    if let Some(Input::Signal(Signal::Exit { reason, .. })) = parent.try_receive() {
        trace.push(format!("exit {}", describe(&reason)));
    }
    trace.take()
}

async fn start(
    parent: &Process,
    script: &Script,
    trace: &Trace,
) -> ServerHandle<Messages<u32, u32, u32>> {
    let options = StartOptions::default();
    let options = if script.head[0] == "1" { options.trap_exit() } else { options };
    let plain = Tape::<false>::new(script, trace);
    if script.kind == "server" {
        parent.start_link(options, ServerProcess::new(plain)).await.unwrap().by_messages()
    } else if script.head[1] == "0" {
        parent.start_link(options, StatemProcess::new(plain)).await.unwrap().by_messages()
    } else {
        let entering = Tape::<true>::new(script, trace);
        parent.start_link(options, StatemProcess::new(entering)).await.unwrap().by_messages()
    }
}

async fn crash_linked(process: Process, server: ProcessId) -> ExitReason {
    process.link(server).await;
    boom()
}

async fn send_normal_exit(process: Process, server: ProcessId) {
    process.exit(server, ExitReason::Normal).await;
}

/// Sends the calls (`C`), casts (`c`) and messages (`m`) of a step as one unit.
#[derive(Debug)]
struct Sender {
    server: ProcessId,
    calls: Vec<(u32, Pending<u32>)>,
    outcomes: Outcomes,
}

impl Protocol for Sender {
    type Call = Never;
    type Reply = ();
    /// The value of the first send, and the letters of the step.
    type Cast = (u32, String);
}

impl GenServer for Sender {
    type Continue = ();

    fn handle_call(
        &mut self,
        call: Never,
        _: Caller<()>,
        _: &mut ActorContext<'_>,
    ) -> CallResult<Self> {
        match call {}
    }

    fn handle_cast(
        &mut self,
        (first, sends): (u32, String),
        cx: &mut ActorContext<'_>,
    ) -> Next<Self> {
        let server = ServerRef::<Tape<false>>::new(self.server);
        for (value, send) in (first..).zip(sends.chars()) {
            match send {
                'c' => server.cast(cx, &value).unwrap(),
                'm' => cx.send(server.target(), vec![value as u8].into()),
                _ => {
                    self.calls.push((value, server.call(cx, &value, None).unwrap()));
                    self.outcomes.lock().unwrap().insert(value, "none".into());
                }
            }
        }
        Next::Wait
    }

    fn handle_info(&mut self, info: Info, _: &mut ActorContext<'_>) -> Next<Self> {
        let Info::Signal(signal) = info else { return Next::Wait };
        for (value, pending) in &self.calls {
            let outcome = match pending.answer(&signal) {
                None => continue,
                Some(Ok(reply)) => reply.to_string(),
                Some(Err(AnswerError::Call(CallError::Failed(failure)))) => match failure {
                    Failure::Exited(reason) => describe(&reason),
                    Failure::NoProcess => "noproc".into(),
                    other => format!("{other:?}"),
                },
                Some(Err(other)) => format!("{other:?}"),
            };
            self.outcomes.lock().unwrap().insert(*value, outcome);
        }
        Next::Wait
    }
}
