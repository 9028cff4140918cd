//! Actors that are made of closures, and the log of a case.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;

use partisan_proto::internals::types::without_trailer;
use partisan_proto::processes::{Actor, ActorContext, Input};
use partisan_proto::types::{CallError, Failure};
use partisan_proto::{Duration, ExitReason, ProcessName, Signal};
use tokio::sync::watch;

/// The lines that the processes of a case have logged.
#[derive(Clone, Debug, Default)]
pub(super) struct Log(watch::Sender<Vec<String>>);

impl Log {
    pub(super) fn push(&self, line: impl Into<String>) {
        self.0.send_modify(|lines| lines.push(line.into()));
    }

    pub(super) fn len(&self) -> usize {
        self.0.borrow().len()
    }

    pub(super) fn lines(&self) -> Vec<String> {
        self.0.borrow().clone()
    }

    /// Waits for `count` lines, at most `deadline` for each. The caller reports any missing lines.
    pub(super) async fn await_lines(&self, count: usize, deadline: Duration) {
        let mut changes = self.0.subscribe();
        while self.len() < count {
            if tokio::time::timeout(deadline, changes.changed()).await.is_err() {
                return;
            }
        }
    }
}

type Handler = Box<dyn FnMut(&mut ActorContext<'_>, Option<Input>) + Send>;
type Step = Box<dyn FnOnce(&mut ActorContext<'_>, Option<Input>) + Send>;

/// An actor that calls a closure: with `None` at its start, and then with each input.
pub(super) struct Scripted {
    handler: Handler,
    is_full: Arc<dyn Fn() -> bool + Send + Sync>,
    is_of_library: bool,
}

impl Scripted {
    pub(super) fn new(
        handler: impl FnMut(&mut ActorContext<'_>, Option<Input>) + Send + 'static,
    ) -> Self {
        Self { handler: Box::new(handler), is_full: Arc::new(|| false), is_of_library: false }
    }

    pub(super) fn on_input(
        mut handler: impl FnMut(&mut ActorContext<'_>, Input) + Send + 'static,
    ) -> Self {
        Self::new(move |cx, input| input.into_iter().for_each(|input| handler(cx, input)))
    }

    /// Makes the actor accept no messages or requests while a condition holds.
    pub(super) fn full_while(self, is_full: impl Fn() -> bool + Send + Sync + 'static) -> Self {
        Self { is_full: Arc::new(is_full), ..self }
    }

    /// Lets the actor take the name of one of the library's servers.
    pub(super) fn of_library(self) -> Self {
        Self { is_of_library: true, ..self }
    }
}

impl Actor for Scripted {
    fn start(&mut self, cx: &mut ActorContext<'_>) {
        (self.handler)(cx, None);
    }

    fn handle(&mut self, cx: &mut ActorContext<'_>, input: Input) {
        (self.handler)(cx, Some(input));
    }

    fn is_full(&self) -> bool {
        (self.is_full)()
    }

    fn is_of_library(&self) -> bool {
        self.is_of_library
    }
}

impl fmt::Debug for Scripted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Scripted")
    }
}

/// The steps of a client. The first runs at its start, and each other one at its next input.
#[derive(Default)]
pub(super) struct Steps(VecDeque<Step>);

impl Steps {
    pub(super) fn then<T>(
        mut self,
        step: impl FnOnce(&mut ActorContext<'_>, Option<Input>) -> T + Send + 'static,
    ) -> Self {
        self.0.push_back(Box::new(|cx, input| _ = step(cx, input)));
        self
    }

    /// The client, which logs each input.
    pub(super) fn client(mut self, log: &Log) -> Scripted {
        let log = log.clone();
        Scripted::new(move |cx, input| {
            input.iter().for_each(|input| log.push(describe(input)));
            self.0.pop_front().into_iter().for_each(|step| step(cx, input.clone()));
        })
    }
}

/// Describes an input in a form that does not depend on the driver.
pub(super) fn describe(input: &Input) -> String {
    let text = |bytes: &[u8]| match without_trailer(bytes) {
        [] => "nothing".to_owned(),
        [byte] if *byte < b' ' => byte.to_string(),
        bytes if bytes.iter().all(|byte| matches!(byte, b' ' | b'a'..=b'z')) => {
            String::from_utf8_lossy(bytes).into_owned()
        }
        _ => "a value".to_owned(),
    };
    let why = |reason: &ExitReason| match reason {
        ExitReason::Other(_) => "Other".to_owned(),
        ExitReason::Panicked(_) => reason.to_string(),
        reason => format!("{reason:?}"),
    };

    match input {
        Input::Message { payload, .. } => format!("message {}", text(payload)),
        Input::Request { payload, .. } => format!("request {}", text(payload)),
        Input::Signal(Signal::Answer { result, .. }) => match result {
            Ok(payload) => format!("answer {}", text(payload)),
            Err(CallError::Failed(Failure::Exited(reason))) => format!("exited {}", why(reason)),
            Err(CallError::Failed(failure)) => format!("{failure:?}"),
            Err(error) => format!("{error:?}"),
        },
        Input::Signal(Signal::Down { reason, .. }) => format!("down {}", why(reason)),
        Input::Signal(Signal::Exit { reason, .. }) => format!("exit {}", why(reason)),
        Input::Signal(Signal::NotSpawned { .. }) => "not spawned".to_owned(),
        Input::Signal(Signal::NodeLost { .. }) => "node lost".to_owned(),
        Input::Signal(signal) => format!("{signal:?}"),
    }
}

pub(super) fn name(text: &str) -> ProcessName {
    ProcessName::new(text).unwrap()
}
