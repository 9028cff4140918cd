//! Servers that echo a number, and one that calls them.

use partisan_tokio::behaviour::{ActorContext, CallResult, Caller, GenServer, Next, ServerRef};
use partisan_tokio::prelude::*;

use crate::harness::TIMEOUT;
use crate::operations::{NUMBER, on_arrivals};

#[derive(Debug)]
pub(crate) struct Echo;

#[derive(Debug)]
pub(crate) struct AsyncEcho {
    /// Whether each handler is suspended once, as for a query to a database.
    pub(crate) is_awaiting: bool,
}

/// Calls its server as often as a cast says.
#[derive(Debug)]
pub(crate) struct Repeater(pub(crate) ServerRef<Echo>);

impl Protocol for Echo {
    type Call = u64;
    type Reply = u64;
    type Cast = Never;
}

impl GenServer for Echo {
    type Continue = ();

    fn handle_call(
        &mut self,
        number: u64,
        _: Caller<u64>,
        _: &mut ActorContext<'_>,
    ) -> CallResult<Self> {
        CallResult::reply(number)
    }

    fn handle_cast(&mut self, cast: Never, _: &mut ActorContext<'_>) -> Next<Self> {
        match cast {}
    }
}

impl Protocol for AsyncEcho {
    type Call = u64;
    type Reply = u64;
    type Cast = Never;
}

impl AsyncServer for AsyncEcho {
    async fn handle_call(&mut self, number: u64, _: &AsyncContext) -> u64 {
        if self.is_awaiting {
            tokio::task::yield_now().await;
        }
        number
    }
}

impl Protocol for Repeater {
    type Call = Never;
    type Reply = Never;
    type Cast = usize;
}

impl AsyncServer for Repeater {
    async fn handle_call(&mut self, call: Never, _: &AsyncContext) -> Never {
        call
    }

    async fn handle_cast(&mut self, calls: usize, cx: &AsyncContext) {
        for _ in 0..calls {
            cx.call(&self.0, &NUMBER, Some(TIMEOUT)).await.expect("a reply");
            on_arrivals(1);
        }
    }
}
