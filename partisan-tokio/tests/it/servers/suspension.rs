//! Servers that are suspended and resumed under load.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use partisan_tokio::ProcessId;
use partisan_tokio::behaviour::{
    ActorContext, CallResult, Caller, GenServer, Next, Protocol, ServerRef, StartOptions,
};
use partisan_tokio::process::{Input, SpawnOptions};

use crate::support::{me, pass, soon, start_simulated};

#[derive(Debug)]
struct Forwarder {
    to: ProcessId,
    handled: Arc<AtomicU32>,
}

impl Protocol for Forwarder {
    type Call = ();
    type Reply = ();
    type Cast = u32;
}

impl GenServer for Forwarder {
    type Continue = ();

    fn handle_call(&mut self, (): (), _: Caller<()>, _: &mut ActorContext<'_>) -> CallResult<Self> {
        CallResult::reply(())
    }

    fn handle_cast(&mut self, number: u32, cx: &mut ActorContext<'_>) -> Next<Self> {
        self.handled.fetch_add(1, Ordering::Relaxed);
        ServerRef::<Self>::new(self.to).cast(cx, &number).unwrap();
        Next::Wait
    }
}

#[tokio::test(start_paused = true)]
async fn a_resumed_server_pauses_for_a_slow_receiver() {
    let node = start_simulated("a@127.0.0.1").await;
    let mut receiver = node.attach(SpawnOptions::default().mailbox(16, 1 << 20)).await.unwrap();
    let handled = Arc::default();
    let forwarder = Forwarder { to: receiver.id(), handled: Arc::clone(&handled) };
    let server = node.start_server(forwarder).await.unwrap();

    server.suspend().await.unwrap();
    for number in 0..5_000 {
        server.cast(&number).await;
    }
    server.resume().await.unwrap();
    server.cast(&5_000).await;
    pass(Duration::from_millis(50)).await;
    assert!(handled.load(Ordering::Relaxed) < 2_000, "{handled:?}");

    for number in 0..=5_000 {
        let Some(Input::Message(cast)) = soon(receiver.recv()).await else { panic!("{number}") };
        assert_eq!(cast.payload, ServerRef::<Forwarder>::write_cast(&number).unwrap());
    }
}

#[tokio::test(start_paused = true)]
async fn a_full_mailbox_accepts_a_system_request_but_no_call() {
    let node = start_simulated("a@127.0.0.1").await;
    let receiver = me(&node).await;
    let forwarder = Forwarder { to: receiver.id(), handled: Arc::default() };
    let options = StartOptions::default().mailbox(1, 1 << 20);
    let server = node.start_server_with(options, forwarder).await.unwrap();

    // More rounds than the reserve holds.
    for number in 0..20 {
        server.suspend().await.unwrap();
        server.cast(&number).await;
        let (called, resumed) = tokio::join!(server.call(&()), server.resume());
        assert!(called.is_err() && resumed.is_ok(), "{called:?} {resumed:?}");
    }
}
