//! The engine that runs a [`GenStatem`].

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::fmt;
use core::ops::ControlFlow;

use bytes::Bytes;

use super::postponed::{Postponed, Queued};
use super::timeouts::Timeouts;
use super::{Action, Entry, Event, First, GenStatem, Initial, Outcome, Timeout, To, Transition};
use crate::interface::Signal;
use crate::processes::ActorContext;
use crate::processes::behaviour::{Beginning, Caller, Engine, Flow, Info, Started, envelope};
use crate::types::{ExitReason, ReplyTo};

/// How many events a state machine may postpone, unless
/// [`StatemProcess::max_postponed`](super::StatemProcess::max_postponed) sets another limit.
pub const DEFAULT_POSTPONED: usize = 10_000;

/// The engine that runs a [`GenStatem`]. It owns the event queue, postponed events and timeouts.
pub struct StatemEngine<M: GenStatem> {
    machine: M,
    /// `None` before the start.
    state: Option<M::State>,
    /// The initial state passed to `enter_loop`. If it is set, `init` is skipped.
    preset_initial: Option<Initial<M>>,
    /// The actions that `init` returned. They run after the start is acknowledged.
    initial_actions: Vec<Action<M>>,
    queue: VecDeque<Queued<M>>,
    postponed: Postponed<M>,
    pub(super) max_postponed: usize,
    timeouts: Timeouts<M::Timer, M::Content>,
}

/// The actions collected from one event and from the state enter calls that it triggered.
struct Plan<M: GenStatem> {
    postpone: bool,
    inserted: Vec<Event<M>>,
    /// The last action for each kind of timeout, in the order of the actions.
    timeouts: Vec<Action<M>>,
}

impl<M: GenStatem> StatemEngine<M> {
    pub(super) const fn new(machine: M, preset_initial: Option<Initial<M>>) -> Self {
        Self {
            machine,
            state: None,
            preset_initial,
            initial_actions: Vec::new(),
            queue: VecDeque::new(),
            postponed: Postponed::new(),
            max_postponed: DEFAULT_POSTPONED,
            timeouts: Timeouts::new(),
        }
    }

    /// Returns the machine's data.
    pub const fn machine(&self) -> &M {
        &self.machine
    }

    /// Returns the current state, once the machine has started.
    pub const fn current(&self) -> Option<&M::State> {
        self.state.as_ref()
    }

    /// Handles an event, and then all queued events, which take priority over the mailbox.
    fn run(&mut self, cx: &mut ActorContext<'_>, event: Event<M>, bytes: usize) -> Flow {
        let has_timeout = cx.time_left().is_some();
        self.handle(cx, Queued { event, bytes, has_timeout })?;
        self.drain(cx)
    }

    /// Handles the queued events and the zero timeouts, until none is left or the machine stops.
    fn drain(&mut self, cx: &mut ActorContext<'_>) -> Flow {
        loop {
            let event = match self.queue.pop_front() {
                Some(event) if event.claim(cx) => event,
                // This call has expired or was shed.
                Some(_) => continue,
                // A zero timeout fires only when no event is queued.
                None => match self.timeouts.next_zero() {
                    Some((timeout, content)) => Event::Timeout(timeout, content).into(),
                    None => return ControlFlow::Continue(()),
                },
            };
            if cx.has_exited() {
                return ControlFlow::Continue(());
            }
            self.handle(cx, event)?;
        }
    }

    /// Passes one event to the machine, and performs the resulting transition.
    fn handle(&mut self, cx: &mut ActorContext<'_>, queued: Queued<M>) -> Flow {
        let Some(state) = &self.state else {
            return ControlFlow::Continue(());
        };

        // Any event cancels the event timeout.
        self.timeouts.cancel(cx, &Timeout::Event);
        let Transition { to, actions } = self.machine.handle_event(state, &queued.event, cx);
        let mut plan = Plan::new();
        plan.add(cx, actions);

        let (next, enter) = match to {
            To::Next(next) => {
                let changed = next != *state;
                (Some(next), changed)
            }
            To::Keep => (None, false),
            To::Repeat => (None, true),
            To::Stop(reason) => return ControlFlow::Break(reason),
        };

        // `To::Repeat` runs the enter callback again, but is not a state change.
        let changed = enter && next.is_some();
        self.transition_to(cx, next, enter, &mut plan)?;
        self.apply_plan(cx, Some(queued), changed, plan)
    }

    /// Calls [`GenStatem::enter`] if `enter` and [`GenStatem::STATE_ENTER`] are both set, and then
    /// changes the state.
    fn transition_to(
        &mut self,
        cx: &mut ActorContext<'_>,
        next: Option<M::State>,
        enter: bool,
        plan: &mut Plan<M>,
    ) -> Flow {
        let mut entry = if enter && M::STATE_ENTER { Entry::Repeat } else { Entry::Keep };
        while let (Entry::Repeat, Some(old)) = (&entry, &self.state) {
            let entered = self.machine.enter(old, next.as_ref().unwrap_or(old), cx);
            entry = entered.to;
            plan.add(cx, entered.actions);
        }
        if next.is_some() {
            self.state = next;
        }
        match entry {
            Entry::Stop(reason) => ControlFlow::Break(reason),
            Entry::Keep | Entry::Repeat => ControlFlow::Continue(()),
        }
    }

    /// Performs the planned actions, after the state transition.
    fn apply_plan(
        &mut self,
        cx: &mut ActorContext<'_>,
        event: Option<Queued<M>>,
        has_state_changed: bool,
        plan: Plan<M>,
    ) -> Flow {
        if let Some(event) = event
            && plan.postpone
        {
            self.postponed.push(cx, event, self.max_postponed);
        }

        // A state change cancels the state timeout, and retries the postponed events.
        if has_state_changed {
            self.timeouts.cancel(cx, &Timeout::State);
            self.postponed.move_before(&mut self.queue);
        }

        // Inserted events come before all others, and keep their order.
        for event in plan.inserted.into_iter().rev() {
            self.queue.push_front(event.into());
        }

        for action in plan.timeouts {
            match action {
                Action::Start(timeout, when, content) => {
                    self.timeouts.start(cx, timeout, when, content);
                }
                Action::Update(timeout, content) => self.timeouts.update(cx, timeout, content),
                Action::Cancel(timeout) => self.timeouts.cancel(cx, &timeout),
                Action::Reply(..) | Action::Postpone(_) | Action::NextEvent(_) => {}
            }
        }

        if self.postponed.exceeds(self.max_postponed) {
            return ControlFlow::Break(ExitReason::SystemLimit);
        }
        ControlFlow::Continue(())
    }
}

impl<M: GenStatem> Plan<M> {
    const fn new() -> Self {
        Self { postpone: false, inserted: Vec::new(), timeouts: Vec::new() }
    }

    /// Adds actions in order. Replies are sent at once.
    fn add(&mut self, cx: &mut ActorContext<'_>, actions: Vec<Action<M>>) {
        for action in actions {
            match action {
                Action::Reply(caller, reply) => caller.reply(cx, &reply),
                Action::Postpone(postpone) => self.postpone = postpone,
                Action::NextEvent(event) => self.inserted.push(event),
                action => {
                    // The last action for each timeout wins.
                    self.timeouts.retain(|earlier| earlier.timeout() != action.timeout());
                    self.timeouts.push(action);
                }
            }
        }
    }
}

impl<M: GenStatem> Action<M> {
    const fn timeout(&self) -> Option<&Timeout<M::Timer>> {
        match self {
            Self::Start(timeout, ..) | Self::Update(timeout, _) | Self::Cancel(timeout) => {
                Some(timeout)
            }
            Self::Reply(..) | Self::Postpone(_) | Self::NextEvent(_) => None,
        }
    }
}

impl<M: GenStatem> Engine for StatemEngine<M> {
    type Protocol = M;

    const KIND: &'static str = "gen_statem";

    fn init(&mut self, cx: &mut ActorContext<'_>) -> Beginning {
        let preset_initial = self.preset_initial.take();
        let Outcome { to, actions } = preset_initial.unwrap_or_else(|| self.machine.init(cx));
        match to {
            First::State(state) => {
                self.state = Some(state);
                self.initial_actions = actions;
                ControlFlow::Continue(Some(Started::Running))
            }
            First::Ignore => ControlFlow::Continue(Some(Started::Ignored)),
            First::Stop(reason) => ControlFlow::Break(reason),
        }
    }

    fn begin(&mut self, cx: &mut ActorContext<'_>) -> Flow {
        let mut plan = Plan::new();
        plan.add(cx, core::mem::take(&mut self.initial_actions));
        let should_enter = true;
        self.transition_to(cx, None, should_enter, &mut plan)?;
        let has_state_changed = false;
        self.apply_plan(cx, None, has_state_changed, plan)?;
        self.drain(cx)
    }

    fn call(
        &mut self,
        cx: &mut ActorContext<'_>,
        reply_to: ReplyTo,
        call: &[u8],
    ) -> Result<Flow, postcard::Error> {
        Ok(self.run(cx, Event::Call(Caller::new(reply_to), envelope::read(call)?), call.len()))
    }

    fn cast(&mut self, cx: &mut ActorContext<'_>, cast: &[u8]) -> Result<Flow, postcard::Error> {
        Ok(self.run(cx, Event::Cast(envelope::read(cast)?), cast.len()))
    }

    fn info(&mut self, cx: &mut ActorContext<'_>, info: Info) -> Flow {
        match &info {
            Info::Signal(Signal::Timer { number, payload }) if envelope::is_timer(payload) => {
                match self.timeouts.due(*number) {
                    Some((timeout, content)) => self.run(cx, Event::Timeout(timeout, content), 0),
                    None => ControlFlow::Continue(()),
                }
            }
            Info::Message { payload, .. } => {
                let bytes = payload.len();
                self.run(cx, Event::Info(info), bytes)
            }
            Info::Signal(_) => self.run(cx, Event::Info(info), 0),
        }
    }

    fn terminate(&mut self, cx: &mut ActorContext<'_>, reason: &ExitReason) {
        self.timeouts.cancel_all(cx);
        if let Some(state) = &self.state {
            self.machine.terminate(state, reason, cx);
        }
    }

    fn next_awaited(&self, _: u64) -> Option<u64> {
        None
    }

    fn state(&self) -> Option<Bytes> {
        self.machine.state(self.state.as_ref()?)
    }

    fn replace_state(&mut self, state: &[u8]) -> bool {
        let state = self.machine.replace_state(state);
        let replaced = state.is_some();
        self.state = state.or_else(|| self.state.take());
        replaced
    }
}

impl<M: GenStatem> fmt::Debug for StatemEngine<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut debug = f.debug_struct("StatemEngine");
        debug.field("state", &self.state).field("machine", &self.machine);
        debug.field("queue", &self.queue).field("postponed", &self.postponed);
        debug.field("timeouts", &self.timeouts).finish()
    }
}
