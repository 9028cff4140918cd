//! The servers of the programs.

use partisan_proto::ExitReason;
use partisan_proto::processes::ActorContext;
use partisan_proto::processes::behaviour::{
    CallResult, Caller, GenServer, Never, Next, Protocol, ServerRef,
};
use serde::{Deserialize, Serialize};

use super::journal::{Journal, Note, Party};

/// Writes each cast and call into the journal. A call with `true` then makes it crash.
#[derive(Debug)]
pub(super) struct Sink {
    pub(super) journal: Journal,
    pub(super) me: Party,
    pub(super) incarnation: usize,
}

impl Protocol for Sink {
    type Call = (Note, bool);
    type Reply = ();
    type Cast = Note;
}

impl GenServer for Sink {
    type Continue = Never;

    fn handle_call(
        &mut self,
        (note, crashes): (Note, bool),
        _: Caller<()>,
        _: &mut ActorContext<'_>,
    ) -> CallResult<Self> {
        self.journal.on_handled(note, self.me, self.incarnation);
        if crashes { crash() } else { CallResult::reply(()) }
    }

    fn handle_cast(&mut self, note: Note, _: &mut ActorContext<'_>) -> Next<Self> {
        self.journal.on_handled(note, self.me, self.incarnation);
        Next::Wait
    }
}

/// A supervised server that casts to the sinks.
#[derive(Debug)]
pub(super) struct Relay {
    pub(super) journal: Journal,
    pub(super) number: usize,
    pub(super) sinks: Vec<ServerRef<Sink>>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Order {
    Cast { sink: usize, count: usize },
    Crash,
}

impl Protocol for Relay {
    type Call = Order;
    type Reply = ();
    type Cast = Never;
}

impl GenServer for Relay {
    type Continue = Never;

    fn handle_call(
        &mut self,
        order: Order,
        _: Caller<()>,
        cx: &mut ActorContext<'_>,
    ) -> CallResult<Self> {
        let Order::Cast { sink, count } = order else { return crash() };
        for _ in 0..count {
            let note = self.journal.send(Party::Relay(self.number), [Party::Sink(sink)]);
            self.sinks[sink].cast(cx, &note).unwrap();
        }
        CallResult::reply(())
    }

    fn handle_cast(&mut self, never: Never, _: &mut ActorContext<'_>) -> Next<Self> {
        match never {}
    }
}

fn crash<S: GenServer>() -> CallResult<S> {
    CallResult::NoReply(Next::Stop(ExitReason::from_text("as ordered")))
}
