//! A server that stalls once, and then awaits something for each item of its backlog.

use std::time::Duration;

use partisan_proto::types::Serial;
use partisan_tokio::ProcessId;
use partisan_tokio::behaviour::{AsyncContext, AsyncServer, Protocol, ServerRef};

use crate::callgrind::start_counting;
use crate::on_item;

/// Virtual time passes only when all else is done, so the backlog is complete after any stall.
const STALL: Duration = Duration::from_secs(1);

/// What a handler awaits.
#[derive(Clone, Debug)]
pub(crate) enum Await {
    Call(ServerRef<Store>),
    Sleep,
    /// Something outside its context, while this many `Down` signals wait behind the backlog.
    YieldBesideDowns(usize),
}

#[derive(Debug)]
pub(crate) struct Worker {
    awaits: Await,
    has_stalled: bool,
}

#[derive(Debug)]
pub(crate) struct Store;

impl Worker {
    pub(crate) const fn new(awaits: Await) -> Self {
        Self { awaits, has_stalled: false }
    }

    async fn work(&mut self, cx: &AsyncContext) {
        if !std::mem::replace(&mut self.has_stalled, true) {
            self.stall(cx).await;
            start_counting();
        }
        match &self.awaits {
            Await::Call(store) => cx.call(store, &(), None).await.expect("the store runs"),
            Await::Sleep => cx.sleep(Duration::ZERO).await,
            Await::YieldBesideDowns(_) => tokio::task::yield_now().await,
        }
        on_item();
    }

    async fn stall(&self, cx: &AsyncContext) {
        cx.sleep(STALL).await;
        if let Await::YieldBesideDowns(count) = self.awaits {
            let missing = ProcessId { serial: Serial(u64::MAX), ..cx.me() };
            cx.act(move |cx| (0..count).for_each(|_| _ = cx.monitor(missing)));
            cx.sleep(STALL).await;
        }
    }
}

impl Protocol for Worker {
    type Call = ();
    type Reply = ();
    type Cast = ();
}

impl AsyncServer for Worker {
    async fn handle_call(&mut self, (): (), cx: &AsyncContext) {
        self.work(cx).await;
    }

    async fn handle_cast(&mut self, (): (), cx: &AsyncContext) {
        self.work(cx).await;
    }
}

impl Protocol for Store {
    type Call = ();
    type Reply = ();
    type Cast = ();
}

impl AsyncServer for Store {
    async fn handle_call(&mut self, (): (), _: &AsyncContext) {}
}
