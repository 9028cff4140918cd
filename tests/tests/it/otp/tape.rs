//! A state machine or a server whose n-th callback does what the n-th row of a script says.
//!
//! A row begins with the outcome: go to a state (`n1`), keep (`k`) or repeat (`r`) it, continue
//! (`o`), set a server's timeout (`t1`), stop (`x`) or panic (`!`). `Tape::actions` lists the words
//! that may follow. A line of the trace begins with the number of its slot.

use std::collections::VecDeque;

use partisan_proto::Duration;
use partisan_tokio::ExitReason;
use partisan_tokio::behaviour::gen_statem::{Action, Outcome, When};
use partisan_tokio::behaviour::{
    ActorContext, CallResult, Caller, Entered, Event, GenServer, GenStatem, Info, Init, Initial,
    Next, Protocol, ServerRef, Timeout, Transition,
};
use partisan_tokio::process::Signal;
use tokio::time::Instant;

use super::{Script, Trace, boom, describe};

/// The time between two steps of a script.
pub(super) const PERIOD: Duration = Duration::from_secs(2);
/// The steps and each kind of timeout have their own fifth of a period, so that no two coincide.
const SLOT: Duration = Duration::from_millis(400);

/// `ENTER` says whether a state machine gets enter calls.
#[derive(Debug)]
pub(super) struct Tape<const ENTER: bool> {
    rows: Vec<Vec<String>>,
    rows_used: u32,
    began: Instant,
    /// The callers that wait for a reply.
    callers: VecDeque<Caller<u32>>,
    /// All callers so far, because a postponed call arrives again.
    seen: Vec<Caller<u32>>,
    trace: Trace,
}

struct Row {
    outcome: String,
    /// Each action with a unique value, which shows in the trace.
    actions: Vec<(u32, String)>,
}

impl<const ENTER: bool> Tape<ENTER> {
    pub(super) fn new(script: &Script, trace: &Trace) -> Self {
        Self {
            rows: script.rows.clone(),
            rows_used: 0,
            began: Instant::now(),
            callers: VecDeque::new(),
            seen: Vec::new(),
            trace: trace.clone(),
        }
    }

    /// The number of the current slot. The margin allows for early timers on the real clock.
    fn slot(&self) -> u32 {
        (self.began.elapsed() + SLOT / 4).div_duration_f64(SLOT) as u32
    }

    /// The time until the slot of this kind of timeout, in as many periods as the digit says.
    fn span(&self, kind: u8, digit: u8) -> Duration {
        let phase = " ESAB".find(char::from(kind)).unwrap() as u32;
        let due = PERIOD * (self.slot() / 5 + u32::from(digit - b'0')) + SLOT * phase;
        if digit == b'0' { Duration::ZERO } else { due - self.began.elapsed() }
    }

    /// Logs a callback, and returns what it must do.
    fn next_row(&mut self, line: String) -> Row {
        self.trace.push(format!("{} {line}", self.slot()));
        let words = self.rows.get(self.rows_used as usize).cloned();
        let mut words = words.unwrap_or_else(|| vec!["k".into()]);
        self.rows_used += 1;

        let outcome = words.remove(0);
        assert!(outcome != "!" || self.rows_used == 1, "the script panics");
        Row { outcome, actions: (self.rows_used * 100 + 1..).zip(words).collect() }
    }

    fn remember(&mut self, caller: Caller<u32>) {
        if !self.seen.contains(&caller) {
            self.seen.push(caller);
            self.callers.push_back(caller);
        }
    }

    fn actions(&mut self, row: &Row, cx: &mut ActorContext<'_>) -> Vec<Action<Self>> {
        let timer = |name| match name {
            b'E' => Timeout::Event,
            b'S' => Timeout::State,
            _ => Timeout::Named(char::from(name)),
        };
        let action = |&(value, ref text): &(u32, String)| match *text.as_bytes() {
            [flag @ (b'p' | b'q')] => Some(Action::Postpone(flag == b'p')),
            [b'i'] => Some(Action::NextEvent(Event::Internal(value))),
            [b'c'] => Some(Action::NextEvent(Event::Cast(value))),
            [b'm'] => ServerRef::<Self>::new(cx.me()).cast(cx, &value).ok().and(None),
            [b'y'] => Some(Action::Reply(self.callers.pop_front()?, value)),
            [b't', kind, periods] => {
                Some(Action::Start(timer(kind), When::After(self.span(kind, periods)), value))
            }
            [b'a', kind, periods] => Some(Action::Start(
                timer(kind),
                When::At(cx.now() + self.span(kind, periods)),
                value,
            )),
            [b'u', kind] => Some(Action::Update(timer(kind), value)),
            [b'd', kind] => Some(Action::Cancel(timer(kind))),
            _ => None,
        };
        row.actions.iter().filter_map(action).collect()
    }

    /// Adds those actions that every callback may return.
    fn common<T>(outcome: Outcome<Self, T>, action: Action<Self>) -> Outcome<Self, T> {
        match action {
            Action::Reply(caller, value) => outcome.reply(caller, value),
            Action::Start(timer, when, value) => outcome.timeout(timer, when, value),
            Action::Update(timer, value) => outcome.update(timer, value),
            Action::Cancel(timer) => outcome.cancel(timer),
            _ => outcome,
        }
    }

    fn next(&mut self, row: Row, cx: &mut ActorContext<'_>) -> Next<Self> {
        for action in self.actions(&row, cx) {
            if let Action::Reply(caller, value) = action {
                caller.reply(cx, &value);
            }
        }
        match *row.outcome.as_bytes() {
            [b'o'] => Next::Continue(self.rows_used),
            [b't', digit] => Next::Timeout(self.span(b'E', digit)),
            [b'x'] if self.rows_used > 1 => Next::Stop(boom()),
            _ => Next::Wait,
        }
    }

    fn serve(&mut self, line: String, cx: &mut ActorContext<'_>) -> Next<Self> {
        let row = self.next_row(line);
        self.next(row, cx)
    }
}

impl<const ENTER: bool> Protocol for Tape<ENTER> {
    type Call = u32;
    type Reply = u32;
    type Cast = u32;
}

impl<const ENTER: bool> GenStatem for Tape<ENTER> {
    type State = u8;
    type Content = u32;
    type Timer = char;
    const STATE_ENTER: bool = ENTER;

    fn init(&mut self, cx: &mut ActorContext<'_>) -> Initial<Self> {
        let row = self.next_row("init".into());
        self.actions(&row, cx).into_iter().fold(Initial::state(0), |outcome, action| match action {
            Action::NextEvent(event) => outcome.next_event(event),
            _ => Self::common(outcome, action),
        })
    }

    fn enter(&mut self, old: &u8, state: &u8, cx: &mut ActorContext<'_>) -> Entered<Self> {
        let row = self.next_row(format!("{state} enter {old}"));
        let outcome = match &*row.outcome {
            "r" => Entered::repeat(),
            "x" => Entered::stop(boom()),
            _ => Entered::keep(),
        };
        self.actions(&row, cx).into_iter().fold(outcome, Self::common)
    }

    fn handle_event(
        &mut self,
        state: &u8,
        event: &Event<Self>,
        cx: &mut ActorContext<'_>,
    ) -> Transition<Self> {
        let line = match event {
            Event::Call(caller, value) => {
                self.remember(*caller);
                format!("call {value}")
            }
            Event::Cast(value) => format!("cast {value}"),
            Event::Info(other) => describe_info(other),
            Event::Internal(value) => format!("internal {value}"),
            Event::Timeout(Timeout::Event, value) => format!("E {value}"),
            Event::Timeout(Timeout::State, value) => format!("S {value}"),
            Event::Timeout(Timeout::Named(name), value) => format!("{name} {value}"),
        };
        let row = self.next_row(format!("{state} {line}"));
        let outcome = match *row.outcome.as_bytes() {
            [b'n', digit] => Transition::next(digit - b'0'),
            [b'r'] => Transition::repeat(),
            [b'x'] => Transition::stop(boom()),
            _ => Transition::keep(),
        };
        self.actions(&row, cx).into_iter().fold(outcome, Transition::action)
    }

    fn terminate(&mut self, state: &u8, reason: &ExitReason, _: &mut ActorContext<'_>) {
        self.trace.push(format!("{state} terminate {}", describe(reason)));
    }
}

impl<const ENTER: bool> GenServer for Tape<ENTER> {
    type Continue = u32;

    fn init(&mut self, cx: &mut ActorContext<'_>) -> Init<Self> {
        Init::Run(self.serve("init".into(), cx))
    }

    fn handle_call(
        &mut self,
        value: u32,
        from: Caller<u32>,
        cx: &mut ActorContext<'_>,
    ) -> CallResult<Self> {
        let row = self.next_row(format!("call {value}"));
        if let Some(&(reply, _)) = row.actions.iter().find(|action| action.1 == "Y") {
            return CallResult::Reply(reply, self.next(row, cx));
        }
        self.remember(from);
        CallResult::NoReply(self.next(row, cx))
    }

    fn handle_cast(&mut self, value: u32, cx: &mut ActorContext<'_>) -> Next<Self> {
        self.serve(format!("cast {value}"), cx)
    }

    fn handle_info(&mut self, other: Info, cx: &mut ActorContext<'_>) -> Next<Self> {
        self.serve(describe_info(&other), cx)
    }

    fn handle_continue(&mut self, value: u32, cx: &mut ActorContext<'_>) -> Next<Self> {
        self.serve(format!("continue {value}"), cx)
    }

    fn handle_timeout(&mut self, cx: &mut ActorContext<'_>) -> Next<Self> {
        self.serve("info timeout".into(), cx)
    }

    fn terminate(&mut self, reason: &ExitReason, _: &mut ActorContext<'_>) {
        self.trace.push(format!("terminate {}", describe(reason)));
    }
}

fn describe_info(info: &Info) -> String {
    match info {
        Info::Message { payload, .. } => format!("info {}", payload[0]),
        Info::Signal(Signal::Exit { reason, .. }) => format!("info {}", describe(reason)),
        other => format!("{other:?}"),
    }
}
