//! Servers in unit tests, without a node.

use std::time::Duration;

use partisan_sim::services::TestServer;
use partisan_tokio::behaviour::{
    AnswerError, AsyncContext, AsyncServer, Never, Protocol, ServerRef, ServerStartError,
};
use partisan_tokio::calls::Failure;
use partisan_tokio::{Activation, CallError, ExitReason, KeyedError, ProcessId, StopCause};
use serde::{Deserialize, Serialize};

use super::auction::{Ask, Auction, Database, Wallets, bid};
use crate::support::{MINUTE, SECOND, pass};

/// An auction whose wallets let `ada` pay up to 100, and time out for all other users.
fn auction(activation: Activation, database: &Database) -> Auction {
    let wallets = Wallets::fake(|user, amount| match user {
        "ada" => Ok(*amount <= 100),
        _ => Err(KeyedError::Timeout),
    });
    Auction::new(activation, database, &wallets.by_messages())
}

#[tokio::test(start_paused = true)]
async fn a_test_server_takes_typed_calls_with_fake_dependencies_in_virtual_time() {
    let lot = auction(Activation::new("vase", 7), &Database::default());
    let mut lot = TestServer::start(lot).await.unwrap();
    let closes_at = lot.time_of_day() + 10_000 * MINUTE;

    assert_eq!(lot.call(&Ask::Open { closes_at }).await.unwrap().fence, 7);
    assert_eq!(lot.call(&bid("ada", 30)).await.unwrap().best, 30);
    assert_eq!(lot.call(&bid("ada", 101)).await.unwrap().best, 30);
    assert_eq!(lot.call(&bid("bob", 40)).await, Err(KeyedError::Timeout));
    assert_eq!(lot.call(&bid(&"a".repeat(256), 40)).await, Err(KeyedError::KeyTooLong));

    lot.advance(10_000 * MINUTE - SECOND).await;
    assert_eq!(lot.state().lot.closed_at, None);
    lot.advance(SECOND).await;
    assert_eq!(lot.state().lot.closed_at, Some(closes_at));
}

#[tokio::test(start_paused = true)]
async fn the_next_activation_loads_the_final_write_and_fires_an_overdue_timer() {
    let database = Database::default();
    let first = auction(Activation::new("vase", 1).with_stop_cause(StopCause::Move), &database);
    let mut first = TestServer::start(first).await.unwrap();
    let closes_at = first.time_of_day() + MINUTE;
    first.call(&Ask::Open { closes_at }).await.unwrap();
    first.stop().await;
    first.advance(2 * MINUTE).await;
    assert_eq!(
        (first.exit_reason(), first.state().lot.closed_at),
        (Some(&ExitReason::Shutdown), None)
    );

    let next = auction(Activation::new("vase", 2), &database);
    let next = TestServer::start_at(first.time_of_day(), next).await.unwrap();
    let lot = &next.state().lot;
    assert_eq!((lot.stop.as_deref(), lot.closed_at), (Some("Move"), Some(closes_at + MINUTE)));
}

#[tokio::test(start_paused = true)]
async fn a_failed_start_returns_its_error_and_skips_the_final_write() {
    let database = Database::default();
    let failed = TestServer::start(auction(Activation::new("broken", 1), &database)).await;
    assert_eq!(
        failed.unwrap_err(),
        ServerStartError::Init(ExitReason::from_text("the disk is full"))
    );
    assert!(database.lock().await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_cast_is_handled() {
    let lot = auction(Activation::new("vase", 1), &Database::default());
    let mut lot = TestServer::start(lot).await.unwrap();
    lot.call(&Ask::Open { closes_at: lot.time_of_day() + SECOND }).await.unwrap();

    // The cast withdraws the lot, which cancels its closing timer.
    lot.cast(&()).await;
    lot.advance(MINUTE).await;
    assert_eq!(lot.state().lot.closed_at, None);
}

#[derive(Debug, Serialize, Deserialize)]
enum Step {
    Set(String, u32),
    Cancel(String),
    Wait(u32),
    WaitInTokio(u32),
    CallAnother,
    Hang,
    End,
}

/// Executes the steps in each call, and records the second at which each timer fires.
#[derive(Debug, Default)]
struct Script(Vec<(String, u64)>);

impl Protocol for Script {
    type Call = Vec<Step>;
    type Reply = ();
    type Cast = Never;
}

impl AsyncServer for Script {
    async fn handle_call(&mut self, steps: Vec<Step>, cx: &AsyncContext) {
        for step in steps {
            match step {
                Step::Set(name, seconds) => cx.set_timer(&name, seconds * SECOND),
                Step::Cancel(name) => cx.cancel_timer(&name),
                Step::Wait(seconds) => cx.sleep(seconds * SECOND).await,
                Step::WaitInTokio(seconds) => pass(seconds * SECOND).await,
                Step::CallAnother => {
                    let other = ProcessId { serial: partisan_proto::types::Serial(9), ..cx.me() };
                    let answer = cx.call(&ServerRef::<Self>::new(other), &Vec::new(), None).await;
                    assert_eq!(
                        answer,
                        Err(AnswerError::Call(CallError::Failed(Failure::NoProcess)))
                    );
                }
                Step::Hang => std::future::pending().await,
                Step::End => cx.end(ExitReason::Normal),
            }
        }
    }

    async fn handle_named_timer(&mut self, name: &str, cx: &AsyncContext) {
        self.0.push((name.into(), cx.time_of_day().as_secs()));
    }
}

async fn run(steps: Vec<Step>) -> TestServer<Script> {
    let mut script = TestServer::start_at(Duration::ZERO, Script::default()).await.unwrap();
    script.call(&steps).await;
    script.advance(MINUTE).await;
    script
}

#[tokio::test(start_paused = true)]
async fn a_timer_fires_once_unless_it_is_replaced_or_canceled_even_when_it_is_due() {
    let set = |name: &str, seconds| Step::Set(name.into(), seconds);
    let cancel = || Step::Cancel("a".into());

    // The steps, and the timers that fire, each with its second.
    for (steps, expected) in [
        (vec![set("a", 2), set("b", 1), set("", 0)], vec![("", 0), ("b", 1), ("a", 2)]),
        (vec![set("a", 1), set("a", 3)], vec![("a", 3)]),
        (vec![set("a", 3), set("a", 1)], vec![("a", 1)]),
        (vec![cancel(), set("a", 1), set("b", 1), cancel()], vec![("b", 1)]),
        (vec![set("a", 1), Step::Wait(2), Step::WaitInTokio(3)], vec![("a", 5)]),
        (vec![set("a", 1), Step::Wait(2), cancel()], vec![]),
        (vec![set("a", 1), Step::WaitInTokio(2), set("a", 5)], vec![("a", 7)]),
        (vec![Step::CallAnother, set("a", 1), Step::End], vec![]),
    ] {
        let case = format!("{steps:?}");
        let script = run(steps).await;
        let fired: Vec<_> =
            script.state().0.iter().map(|(name, at)| (name.as_str(), *at)).collect();
        assert_eq!(fired, expected, "{case}");
    }
}

#[tokio::test(start_paused = true)]
#[should_panic = "have not finished in an hour"]
async fn a_handler_that_hangs_fails_the_test() {
    run(vec![Step::Hang]).await;
}

#[tokio::test(start_paused = true)]
#[should_panic = "the server has ended"]
async fn a_call_to_a_server_that_has_exited_fails_the_test() {
    run(vec![Step::End]).await.call(&Vec::new()).await;
}

#[tokio::test]
#[should_panic = "frozen"]
async fn a_real_clock_fails_the_test() {
    run(Vec::new()).await;
}
