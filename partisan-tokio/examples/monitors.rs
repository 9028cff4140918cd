//! Three nodes over TCP, and a process that monitors three others. The first one ends, the second
//! one dies with its node, and the connection to the third one is cut. The process learns of each
//! end exactly once, with the reason.
//!
//!     cargo run --release -p partisan-tokio --example monitors
//!
//! The example checks its results and exits with code 1 if one is wrong or late.

#[allow(dead_code, reason = "other tests use more of it")]
#[path = "../tests/it/support/proxy.rs"]
mod proxy;

use std::process::ExitCode;
use std::time::{Duration, Instant};

use partisan_tokio::membership::Address;
use partisan_tokio::messaging::Target;
use partisan_tokio::process::{Input, Process, Reference, Signal, SpawnOptions};
use partisan_tokio::settings::Config;
use partisan_tokio::{Contact, ExitReason, Node, NodeName, ProcessId, Settings};
use proxy::{Cut, Proxy};
use tokio::sync::watch;

/// The time limit for each step. Usually a step takes a few milliseconds.
const DEADLINE: Duration = Duration::from_secs(30);

type Failure = Box<dyn std::error::Error + Send + Sync>;

/// Prints one text.
type Say<'a> = &'a dyn Fn(&str);

#[tokio::main]
async fn main() -> ExitCode {
    match run(&|text| println!("{text}")).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("a promise was not kept: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Runs the example.
pub(crate) async fn run(say: Say<'_>) -> Result<(), Failure> {
    let (told, target) = watch::channel(None);
    let proxy = Proxy::start(target).await;
    // No node can dial alice, so all connections between alice and carol go through the proxy.
    let alice = Node::start(settings("alice@127.0.0.1")?.listen([])).await?;
    let bob = Node::start(settings("bob@127.0.0.1")?).await?;
    let behind = free_address()?;
    told.send_replace(Some(behind.clone()));
    let hidden = settings("carol@127.0.0.1")?.listen([behind]).advertise([proxy.address.clone()]);
    let carol = Node::start(hidden).await?;
    for node in [&bob, &carol] {
        alice.sync_join(Contact::from(&*node.spec()), DEADLINE).await?;
    }
    say("alice, bob and carol are one cluster; alice reaches carol by a proxy");

    let mut watcher = alice.attach(SpawnOptions::default()).await?;
    let worker = bob.spawn(work).await?;
    let watched = [
        (bob.name(), worker),
        (bob.name(), bob.spawn(work).await?),
        (carol.name(), carol.spawn(work).await?),
    ];
    for (_, process) in &watched {
        watcher.monitor(*process).await;
    }

    say("\na process on bob ends:");
    watcher.send(worker, "done").await?;
    let done = ExitReason::other(b"done").ok_or("too long")?;
    down(&mut watcher, &watched[0], &done, say).await?;
    say("\nbob is killed:");
    bob.abort().await;
    down(&mut watcher, &watched[1], &ExitReason::NoConnection, say).await?;
    say("\nnothing arrives from carol any more, and the connection stays open:");
    proxy.cut(Cut { there: false, back: true });
    down(&mut watcher, &watched[2], &ExitReason::NoConnection, say).await?;

    // Everything that was on its way before this call has arrived after it.
    watcher.unlink(watcher.id()).await;
    match watcher.try_receive() {
        None => say("\nand no end was reported twice"),
        Some(input) => return Err(format!("reported again: {input:?}").into()),
    }
    carol.abort().await;
    alice.shutdown().await;
    Ok(())
}

/// Waits for a message, and ends with its text as the reason.
async fn work(mut process: Process) -> ExitReason {
    match process.receive().await {
        Some(Input::Message(message)) => {
            let word = message.decode::<String>().unwrap_or_default();
            ExitReason::other(word.as_bytes()).unwrap_or(ExitReason::Normal)
        }
        _ => ExitReason::Normal,
    }
}

/// Settings with which a silent connection is noticed in about three seconds.
fn settings(name: &str) -> Result<Settings, Failure> {
    let cluster = format!("monitors-{}", std::process::id()).parse()?;
    let mut config = Config { cluster, ..Config::default() };
    let keep_alive = &mut config.connections.keep_alive;
    keep_alive.idle_timeout = Duration::from_millis(100);
    keep_alive.ping_timeout = Duration::from_secs(1);
    keep_alive.max_attempts = 3;
    Ok(Settings::new(NodeName::new(name)?).config(config))
}

fn free_address() -> Result<Address, Failure> {
    let listener = std::net::TcpListener::bind("127.0.0.1:0")?;
    Ok(listener.local_addr()?.into())
}

/// Waits for the end of the given process, which must be the next input.
async fn down(
    watcher: &mut Process,
    (node, process): &(NodeName, ProcessId),
    expected: &ExitReason,
    say: Say<'_>,
) -> Result<(), Failure> {
    let began = Instant::now();
    let name = Reference::from(*process).to_text(node);
    let input = tokio::time::timeout(DEADLINE, watcher.receive()).await?;
    match input {
        Some(Input::Signal(Signal::Down { target, reason, .. }))
            if target == Target::from(*process) && reason == *expected =>
        {
            let took = began.elapsed().as_millis();
            say(&format!("  DOWN {name}: {reason} (after {took} ms)"));
            Ok(())
        }
        other => Err(format!("instead of the end of {name} came {other:?}").into()),
    }
}
