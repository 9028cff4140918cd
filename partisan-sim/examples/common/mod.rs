//! Helpers for the application examples: a three-node TCP cluster, output, and checks.
#![allow(dead_code, unreachable_pub, missing_docs)]

use std::process::ExitCode;
use std::time::{Duration, Instant};

use partisan_tokio::settings::Config;
use partisan_tokio::testing::LocalCluster;

/// The timeout for each step. A step usually takes a few milliseconds.
pub const DEADLINE: Duration = Duration::from_secs(30);

pub type Failure = Box<dyn std::error::Error + Send + Sync>;

/// A function that prints a message.
pub type Say<'a> = &'a (dyn Fn(&str) + Sync);

/// Prints the outcome and returns the matching exit code.
pub fn conclude(outcome: Result<(), Failure>) -> ExitCode {
    match outcome {
        Ok(()) => {
            println!("\nall checks passed");
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("\na check failed: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Starts three nodes that are connected to each other.
pub async fn three(config: Config) -> Result<LocalCluster, Failure> {
    // Another example may get the port of a killed node. A unique name keeps the clusters apart.
    let name = format!("{}-{}", module_path!(), std::process::id());
    let config = Config { cluster: name.parse()?, ..config };
    let cluster = LocalCluster::builder(3).config(config).start().await?;
    cluster.join_all(DEADLINE).await?;
    Ok(cluster)
}

/// A configuration with short intervals, so that the example need not wait for them.
pub fn quick() -> Config {
    let mut config = Config::default();
    config.broadcast.exchange.interval = Duration::from_millis(300);
    config.connections.retry_least = Duration::from_millis(50);
    config.connections.retry_most = Duration::from_millis(200);
    config
}

/// Returns `text` as an error unless the condition is true.
pub fn demand(condition: bool, text: &str) -> Result<(), Failure> {
    if condition { Ok(()) } else { Err(text.into()) }
}

/// Repeats a check until it succeeds. Returns how long that took.
pub async fn eventually<F: Future<Output = Result<bool, Failure>>>(
    what: &str,
    mut check: impl FnMut() -> F,
) -> Result<Duration, Failure> {
    let began = Instant::now();
    let mut interval = tokio::time::interval(Duration::from_millis(10));
    while began.elapsed() < DEADLINE {
        interval.tick().await;
        if check().await? {
            return Ok(began.elapsed());
        }
    }
    Err(format!("not within {DEADLINE:?}: {what}").into())
}
