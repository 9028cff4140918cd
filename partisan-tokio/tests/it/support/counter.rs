//! A server for supervisors to start.

use partisan_tokio::ExitReason;
use partisan_tokio::behaviour::{ActorContext, CallResult, Caller, GenServer, Next, Protocol};
use tokio::sync::mpsc;

/// Keeps a count, and reports its exit reason.
#[derive(Debug)]
pub struct Counter {
    pub id: &'static str,
    pub count: u64,
    pub ended: mpsc::UnboundedSender<(&'static str, ExitReason)>,
}

impl Protocol for Counter {
    type Call = ();
    type Reply = u64;
    /// The number to add. The counter panics on 0.
    type Cast = u64;
}

impl GenServer for Counter {
    type Continue = ();

    fn handle_call(
        &mut self,
        (): (),
        _: Caller<u64>,
        _: &mut ActorContext<'_>,
    ) -> CallResult<Self> {
        CallResult::reply(self.count)
    }

    fn handle_cast(&mut self, more: u64, _: &mut ActorContext<'_>) -> Next<Self> {
        assert!(more > 0, "zero");
        self.count += more;
        Next::Wait
    }

    fn terminate(&mut self, reason: &ExitReason, _: &mut ActorContext<'_>) {
        let _ = self.ended.send((self.id, reason.clone()));
    }
}

pub type Ends = mpsc::UnboundedReceiver<(&'static str, ExitReason)>;
