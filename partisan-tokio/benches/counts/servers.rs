//! Servers that echo a number.

use partisan_tokio::behaviour::{ActorContext, CallResult, Caller, GenServer, Next};
use partisan_tokio::prelude::*;

#[derive(Debug)]
pub(crate) struct Echo;

#[derive(Debug)]
pub(crate) struct AsyncEcho {
    /// Whether each handler is suspended once, as for a query to a database.
    pub(crate) is_awaiting: bool,
}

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
