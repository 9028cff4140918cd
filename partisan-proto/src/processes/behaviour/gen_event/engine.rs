//! The engine of event managers.

use alloc::boxed::Box;
use alloc::string::ToString;
use alloc::vec::Vec;
use core::fmt;
use core::ops::ControlFlow;

use bytes::Bytes;

use super::handlers::{Handlers, Installed, Owner, Place};
use super::{
    Answer, Ask, Bus, EventManager, Handled, Handler, HandlerError, HandlerExit, HandlerId, Leaving,
};
use crate::interface::Signal;
use crate::processes::ActorContext;
use crate::processes::Effect;
use crate::processes::behaviour::{
    Beginning, Caller, Engine, Flow, Info, Report, Started, envelope,
};
use crate::processes::report::shown;
use crate::types::{ExitReason, MAX_REASON, ReplyTo, Target};

/// The engine of event managers.
pub struct EventEngine<B: Bus> {
    manager: EventManager<B>,
    handlers: Handlers<B>,
    /// The event or info that is being dispatched to the handlers.
    round: Option<Round<B>>,
    /// The caller to answer and the handler to remove if the current step panics.
    on_panic: PanicPlan<B>,
}

/// The dispatch of one event or info to all handlers. It is stored so that it survives a panic.
struct Round<B: Bus> {
    notification: Notification<B>,
    /// The handlers from this place on have not received it yet.
    next: Place,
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
    handler: Option<Place>,
}

impl<B: Bus> EventEngine<B> {
    pub(super) const fn new(manager: EventManager<B>) -> Self {
        let on_panic = PanicPlan { caller: None, handler: None };
        Self { manager, handlers: Handlers::new(), round: None, on_panic }
    }

    fn find(&self, id: &HandlerId) -> Result<Place, HandlerError> {
        self.handlers.find(id).ok_or(HandlerError::NotFound)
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

    /// Removes a handler, and notifies its owner. Returns the result of its `terminate`.
    fn remove(&mut self, cx: &mut ActorContext<'_>, place: Place, why: Leaving) -> Option<Vec<u8>> {
        // The handler is removed from here on, even if its `terminate` panics.
        let Installed { id, mut handler, owner } = self.handlers.remove(place)?;
        if let Some(Owner { process, monitor }) = owner {
            cx.demonitor(monitor);
            let exit = HandlerExit { handler: id, why: why.clone() };
            if let Ok(payload) = envelope::write(&exit) {
                cx.send(&Target::Process(process), payload);
            }
        }
        Some(handler.terminate(why, cx))
    }

    fn apply_result(&mut self, cx: &mut ActorContext<'_>, place: Place, handled: Handled) {
        match handled {
            Handled::Keep => {}
            Handled::Remove => _ = self.remove(cx, place, Leaving::Removed),
            Handled::Swap { args, by, by_args } => {
                let Some(Installed { mut handler, owner, .. }) = self.handlers.remove(place) else {
                    return;
                };
                let state = handler.terminate(Leaving::Swapped(args), cx);
                // The owner of a handler also owns the one that replaces it.
                match self.make(&by, &by_args, Some(state)) {
                    Ok(handler) => {
                        self.handlers.insert(place, Installed { id: by, handler, owner })
                    }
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
        self.round = Some(Round { notification, next: Place::MIN, caller });
    }

    /// Passes the current event or info to the handlers that have not received it yet.
    fn finish_round(&mut self, cx: &mut ActorContext<'_>) -> Flow {
        while let Some(round) = &mut self.round
            && let Some((place, Installed { handler, .. })) = self.handlers.first_from(round.next)
        {
            round.next = place + 1;
            // Record the running handler, so that a panic removes only this one.
            self.on_panic.handler = Some(place);
            let handled = match &round.notification {
                Notification::Event(event) => handler.handle_event(event, cx),
                Notification::Info(info) => handler.handle_info(info, cx),
            };
            self.on_panic.handler = None;
            self.apply_result(cx, place, handled);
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
        supervised.then(|| Owner { process, monitor: cx.monitor_in_session(process) })
    }

    fn query(
        &mut self,
        cx: &mut ActorContext<'_>,
        id: &HandlerId,
        query: B::Query,
    ) -> Result<(Place, B::Answer, Handled), HandlerError> {
        let place = self.find(id)?;
        let (_, installed) = self.handlers.first_from(place).ok_or(HandlerError::NotFound)?;
        // Record the running handler, so that a panic removes only this one.
        self.on_panic.handler = Some(place);
        let (answer, handled) = installed.handler.handle_call(query, cx);
        self.on_panic.handler = None;
        Ok((place, answer, handled))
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
                Ok((place, answer, handled)) => {
                    caller.reply(cx, &Answer::Answered(Ok(answer)));
                    return self.apply_result(cx, place, handled);
                }
                Err(error) => Answer::Answered(Err(error)),
            },

            Ask::Add { handler: id, args, supervised } => {
                Answer::Done(self.make(&id, &args, None).map(|handler| {
                    let owner = Self::monitor_owner(cx, supervised, caller);
                    self.handlers.add(Installed { id, handler, owner });
                }))
            }
            Ask::Delete { handler, args } => {
                let found = self.find(&handler);
                let delete =
                    |place| self.remove(cx, place, Leaving::Deleted(args)).unwrap_or_default();
                Answer::Deleted(found.map(delete))
            }
            Ask::Swap { handler, args, by, by_args, supervised } => {
                // The new handler is added even if the old one is missing. It then inherits no
                // state.
                let place = self.find(&handler).ok();
                let removed =
                    place.and_then(|place| self.remove(cx, place, Leaving::Swapped(args)));
                let made = self.make(&by, &by_args, removed);
                Answer::Done(made.map(|handler| {
                    let owner = Self::monitor_owner(cx, supervised, caller);
                    self.handlers.add(Installed { id: by, handler, owner });
                }))
            }
        };

        caller.reply(cx, &answer);
    }

    fn report_crash(&self, cx: &mut ActorContext<'_>, place: Place, reason: &ExitReason) {
        let Some(installed) = self.handlers.get(place) else { return };
        let handling = self.round.as_ref().map(|round| match &round.notification {
            Notification::Event(event) => (shown(event), core::any::type_name::<B::Event>()),
            Notification::Info(info) => (shown(info), "Info"),
        });
        let (handling, handling_type) = handling.unzip();
        cx.report(Report::HandlerCrashed {
            handler: installed.id.clone(),
            reason: reason.clone(),
            handling,
            handling_type,
            state: shown(&installed.handler),
        });
    }

    fn remove_all(&mut self, cx: &mut ActorContext<'_>, reason: &ExitReason) {
        while let Some((place, _)) = self.handlers.first_from(Place::MIN) {
            self.remove(cx, place, Leaving::Stopped(reason.clone()));
        }
    }
}

impl<B: Bus> Engine for EventEngine<B> {
    type Protocol = EventManager<B>;

    const KIND: &'static str = "gen_event";

    fn init(&mut self, cx: &mut ActorContext<'_>) -> Beginning {
        for (id, args) in core::mem::take(&mut self.manager.initial_handlers) {
            match self.make(&id, &args, None) {
                Ok(handler) => self.handlers.add(Installed { id, handler, owner: None }),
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
            && let Some(place) = self.handlers.owned_by(*number)
        {
            self.remove(cx, place, Leaving::OwnerEnded(reason.clone()));
            return ControlFlow::Continue(());
        }
        if let Some(event) = B::event_of(&info, cx) {
            self.begin_round(Notification::Event(event), None);
            return self.finish_round(cx);
        }

        // The input is dropped if each handler reports it as unexpected.
        let handlers = self.handlers.iter().count();
        let mark = cx.mark();
        self.begin_round(Notification::Info(info.clone()), None);
        let flow = self.finish_round(cx);
        let is_unexpected = |effect: &&Effect| matches!(effect, Effect::Report(it) if matches!(**it, Report::Unexpected { .. }));
        if handlers > 0 && cx.effects_since(mark).iter().filter(is_unexpected).count() == handlers {
            cx.drop_info(&info);
        }
        flow
    }

    /// Removes the handler that panicked. The other handlers still receive the event.
    fn panicked(&mut self, cx: &mut ActorContext<'_>, reason: ExitReason) -> Flow {
        if let Some(caller) = self.on_panic.caller.take() {
            caller.reply(cx, &Answer::Answered(Err(HandlerError::Crashed(reason.clone()))));
        }
        if let Some(place) = self.on_panic.handler.take() {
            self.report_crash(cx, place, &reason);
            self.remove(cx, place, Leaving::Crashed(reason));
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

    fn next_awaited(&self, _: u64) -> Option<u64> {
        None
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
