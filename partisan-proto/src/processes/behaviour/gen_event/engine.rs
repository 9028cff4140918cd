//! The engine of event managers.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::string::ToString;
use alloc::vec::Vec;
use core::fmt;
use core::ops::ControlFlow;

use bytes::Bytes;

use super::{
    Answer, Ask, Bus, EventManager, Handled, Handler, HandlerError, HandlerExit, HandlerId, Leaving,
};
use crate::interface::Signal;
use crate::processes::ActorContext;
use crate::processes::behaviour::{
    Beginning, Caller, Engine, Flow, Info, Report, Started, envelope,
};
use crate::processes::report::shown;
use crate::types::{ExitReason, MAX_REASON, ProcessId, ReplyTo, Target};

/// Identifies a handler. A manager never uses a key twice.
type Key = u64;

/// The engine of event managers.
pub struct EventEngine<B: Bus> {
    manager: EventManager<B>,
    /// The newest first.
    handlers: Vec<Installed<B>>,
    last: Key,
    /// The event or info that is being dispatched to the handlers.
    round: Option<Round<B>>,
    /// The caller to answer and the handler to remove if the current step panics.
    on_panic: PanicPlan<B>,
}

/// A handler with its owner.
struct Installed<B> {
    key: Key,
    id: HandlerId,
    handler: Box<dyn Handler<B>>,
    owner: Option<Owner>,
}

/// The owner of a handler, and the monitor on it.
#[derive(Clone, Copy, Debug)]
struct Owner {
    process: ProcessId,
    monitor: u64,
}

/// The dispatch of one event or info to all handlers. It is stored so that it survives a panic.
struct Round<B: Bus> {
    notification: Notification<B>,
    remaining: VecDeque<Key>,
    /// The caller that waits until all handlers have received it.
    caller: Option<CallerOf<B>>,
}

enum Notification<B: Bus> {
    Event(B::Event),
    Info(Info),
}

type CallerOf<B> = Caller<Answer<<B as Bus>::Answer>>;

/// The caller to answer and the handler to remove after a panic.
struct PanicPlan<B: Bus> {
    caller: Option<CallerOf<B>>,
    handler: Option<Key>,
}

impl<B: Bus> EventEngine<B> {
    pub(super) const fn new(manager: EventManager<B>) -> Self {
        let on_panic = PanicPlan { caller: None, handler: None };
        Self { manager, handlers: Vec::new(), last: 0, round: None, on_panic }
    }

    fn position(&self, key: Key) -> Option<usize> {
        self.handlers.iter().position(|installed| installed.key == key)
    }

    fn find(&self, id: &HandlerId) -> Result<Key, HandlerError> {
        let found = self.handlers.iter().find(|installed| installed.id == *id);
        found.map(|installed| installed.key).ok_or(HandlerError::NotFound)
    }

    fn make(
        &mut self,
        id: &HandlerId,
        args: &[u8],
        before: Option<Vec<u8>>,
    ) -> Result<Box<dyn Handler<B>>, HandlerError> {
        let make = self.manager.kinds.get_mut(&id.kind).ok_or(HandlerError::UnknownKind)?;
        make(args, before).map_err(HandlerError::Refused)
    }

    /// Adds a handler at a position.
    fn add(
        &mut self,
        position: usize,
        id: HandlerId,
        handler: Box<dyn Handler<B>>,
        owner: Option<Owner>,
    ) {
        self.last += 1;
        let position = position.min(self.handlers.len());
        self.handlers.insert(position, Installed { key: self.last, id, handler, owner });
    }

    /// Removes a handler, and notifies its owner. Returns its position and the result of its
    /// `terminate`.
    fn remove(
        &mut self,
        cx: &mut ActorContext<'_>,
        key: Key,
        why: Leaving,
    ) -> Option<(usize, Vec<u8>)> {
        let position = self.position(key)?;
        // The handler is removed from here on, even if its `terminate` panics.
        let Installed { id, mut handler, owner, .. } = self.handlers.remove(position);
        if let Some(Owner { process, monitor }) = owner {
            cx.demonitor(monitor);
            let exit = HandlerExit { handler: id, why: why.clone() };
            if let Ok(payload) = envelope::write(&exit) {
                cx.send(&Target::Process(process), payload);
            }
        }
        Some((position, handler.terminate(why, cx)))
    }

    fn apply_result(&mut self, cx: &mut ActorContext<'_>, key: Key, handled: Handled) {
        match handled {
            Handled::Keep => {}
            Handled::Remove => _ = self.remove(cx, key, Leaving::Removed),
            Handled::Swap { args, by, by_args } => {
                // The owner of a handler also owns the one that replaces it.
                let position = self.position(key);
                let installed = position.and_then(|position| self.handlers.get_mut(position));
                let owner = installed.and_then(|installed| installed.owner.take());
                let Some((position, state)) = self.remove(cx, key, Leaving::Swapped(args)) else {
                    return;
                };
                match self.make(&by, &by_args, Some(state)) {
                    Ok(handler) => self.add(position, by, handler, owner),
                    Err(_) => self.notify_not_replaced(cx, by, owner),
                }
            }
        }
    }

    /// Tells the owner that no handler replaced the removed one.
    fn notify_not_replaced(
        &mut self,
        cx: &mut ActorContext<'_>,
        handler: HandlerId,
        owner: Option<Owner>,
    ) {
        if let Some(Owner { process, monitor }) = owner {
            cx.demonitor(monitor);
            let exit = HandlerExit { handler, why: Leaving::Removed };
            if let Ok(payload) = envelope::write(&exit) {
                cx.send(&Target::Process(process), payload);
            }
        }
    }

    fn begin_round(&mut self, notification: Notification<B>, caller: Option<CallerOf<B>>) {
        let remaining = self.handlers.iter().map(|installed| installed.key).collect();
        self.round = Some(Round { notification, remaining, caller });
    }

    /// Passes the current event or info to the handlers that have not received it yet.
    fn finish_round(&mut self, cx: &mut ActorContext<'_>) -> Flow {
        while let Some(round) = &mut self.round
            && let Some(key) = round.remaining.pop_front()
        {
            let known = self.handlers.iter_mut().find(|installed| installed.key == key);
            let Some(Installed { handler, .. }) = known else {
                continue;
            };
            // Record the running handler, so that a panic removes only this one.
            self.on_panic.handler = Some(key);
            let handled = match &round.notification {
                Notification::Event(event) => handler.handle_event(event, cx),
                Notification::Info(info) => handler.handle_info(info, cx),
            };
            self.on_panic.handler = None;
            self.apply_result(cx, key, handled);
        }
        if let Some(Round { caller: Some(caller), .. }) = self.round.take() {
            caller.reply(cx, &Answer::Done(Ok(())));
        }
        ControlFlow::Continue(())
    }

    fn monitor_owner(
        cx: &mut ActorContext<'_>,
        supervised: bool,
        caller: CallerOf<B>,
    ) -> Option<Owner> {
        let process = caller.process();
        supervised.then(|| Owner { process, monitor: cx.monitor(process) })
    }

    fn query(
        &mut self,
        cx: &mut ActorContext<'_>,
        id: &HandlerId,
        query: B::Query,
    ) -> Result<(Key, B::Answer, Handled), HandlerError> {
        let key = self.find(id)?;
        let position = self.position(key).ok_or(HandlerError::NotFound)?;
        // Record the running handler, so that a panic removes only this one.
        self.on_panic.handler = Some(key);
        let (answer, handled) = self.handlers[position].handler.handle_call(query, cx);
        self.on_panic.handler = None;
        Ok((key, answer, handled))
    }

    fn on_request(
        &mut self,
        cx: &mut ActorContext<'_>,
        caller: CallerOf<B>,
        ask: Ask<B::Event, B::Query>,
    ) {
        let answer = match ask {
            Ask::Notify(event) => {
                return self.begin_round(Notification::Event(event), Some(caller));
            }
            Ask::Which => Answer::Handlers(
                self.handlers.iter().map(|installed| installed.id.clone()).collect(),
            ),
            Ask::Query(id, query) => match self.query(cx, &id, query) {
                Ok((key, answer, handled)) => {
                    caller.reply(cx, &Answer::Answered(Ok(answer)));
                    return self.apply_result(cx, key, handled);
                }
                Err(error) => Answer::Answered(Err(error)),
            },

            Ask::Add { handler: id, args, supervised } => {
                Answer::Done(self.make(&id, &args, None).map(|handler| {
                    let owner = Self::monitor_owner(cx, supervised, caller);
                    self.add(0, id, handler, owner);
                }))
            }
            Ask::Delete { handler, args } => {
                let state = self.find(&handler).map(|key| {
                    let (_, state) =
                        self.remove(cx, key, Leaving::Deleted(args)).unwrap_or_default();
                    state
                });
                Answer::Deleted(state)
            }
            Ask::Swap { handler, args, by, by_args, supervised } => {
                // The new handler is added even if the old one is missing. It then inherits no
                // state.
                let key = self.find(&handler).ok();
                let removed = key.and_then(|key| self.remove(cx, key, Leaving::Swapped(args)));
                let made = self.make(&by, &by_args, removed.map(|(_, state)| state));
                Answer::Done(made.map(|handler| {
                    let owner = Self::monitor_owner(cx, supervised, caller);
                    self.add(0, by, handler, owner);
                }))
            }
        };

        caller.reply(cx, &answer);
    }

    /// Returns the handler whose owner is watched by this monitor.
    fn owned_by(&self, monitor: u64) -> Option<Key> {
        let owned = |installed: &&Installed<B>| {
            installed.owner.is_some_and(|owner| owner.monitor == monitor)
        };
        self.handlers.iter().find(owned).map(|installed| installed.key)
    }

    fn report_crash(&self, cx: &mut ActorContext<'_>, key: Key, reason: &ExitReason) {
        let Some(installed) = self.handlers.iter().find(|installed| installed.key == key) else {
            return;
        };
        let handling = self.round.as_ref().map(|round| match &round.notification {
            Notification::Event(event) => shown(event),
            Notification::Info(info) => shown(info),
        });
        cx.report(Report::HandlerCrashed {
            handler: installed.id.clone(),
            reason: reason.clone(),
            handling,
            state: shown(&installed.handler),
        });
    }

    fn remove_all(&mut self, cx: &mut ActorContext<'_>, reason: &ExitReason) {
        while let Some(key) = self.handlers.first().map(|installed| installed.key) {
            self.remove(cx, key, Leaving::Stopped(reason.clone()));
        }
    }
}

impl<B: Bus> Engine for EventEngine<B> {
    type Protocol = EventManager<B>;

    const KIND: &'static str = "gen_event";

    fn init(&mut self, cx: &mut ActorContext<'_>) -> Beginning {
        for (id, args) in core::mem::take(&mut self.manager.initial_handlers) {
            match self.make(&id, &args, None) {
                Ok(handler) => self.add(0, id, handler, None),
                Err(error) => {
                    let text = error.to_string();
                    let cut = &text.as_bytes()[..text.len().min(MAX_REASON)];
                    let reason = ExitReason::other(cut).unwrap_or(ExitReason::SystemLimit);
                    return ControlFlow::Break(reason);
                }
            }
        }
        B::begin(cx);
        ControlFlow::Continue(Some(Started::Running))
    }

    fn call(
        &mut self,
        cx: &mut ActorContext<'_>,
        reply_to: ReplyTo,
        call: &[u8],
    ) -> Result<Flow, postcard::Error> {
        let ask = envelope::read(call)?;
        let caller = Caller::new(reply_to);
        self.on_panic.caller = Some(caller);
        self.on_request(cx, caller, ask);
        self.on_panic.caller = None;
        Ok(self.finish_round(cx))
    }

    fn cast(&mut self, cx: &mut ActorContext<'_>, cast: &[u8]) -> Result<Flow, postcard::Error> {
        self.begin_round(Notification::Event(envelope::read(cast)?), None);
        Ok(self.finish_round(cx))
    }

    fn info(&mut self, cx: &mut ActorContext<'_>, info: Info) -> Flow {
        if let Info::Signal(Signal::Down { number, reason, .. }) = &info
            && let Some(key) = self.owned_by(*number)
        {
            self.remove(cx, key, Leaving::OwnerEnded(reason.clone()));
            return ControlFlow::Continue(());
        }
        let notification =
            B::event_of(&info, cx).map_or(Notification::Info(info), Notification::Event);
        self.begin_round(notification, None);
        self.finish_round(cx)
    }

    /// Removes the handler that panicked. The other handlers still receive the event.
    fn panicked(&mut self, cx: &mut ActorContext<'_>, reason: ExitReason) -> Flow {
        if let Some(caller) = self.on_panic.caller.take() {
            caller.reply(cx, &Answer::Answered(Err(HandlerError::Crashed(reason.clone()))));
        }
        if let Some(key) = self.on_panic.handler.take() {
            self.report_crash(cx, key, &reason);
            self.remove(cx, key, Leaving::Crashed(reason));
        }
        self.finish_round(cx)
    }

    fn terminate(&mut self, cx: &mut ActorContext<'_>, reason: &ExitReason) {
        self.remove_all(cx, reason);
    }

    /// Removes any handlers that remain because another handler's `terminate` panicked.
    fn last_words(&mut self, cx: &mut ActorContext<'_>) {
        self.remove_all(cx, &ExitReason::Shutdown);
    }

    fn state(&self) -> Option<Bytes> {
        None
    }

    fn replace_state(&mut self, _: &[u8]) -> bool {
        false
    }
}

impl<B: Bus> fmt::Debug for EventEngine<B> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let handlers = self.handlers.iter().map(|installed| (&installed.id, &installed.handler));
        f.debug_map().entries(handlers).finish()
    }
}
