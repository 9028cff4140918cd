//! Measures the spawn rate and the memory of idle processes.

use std::time::Instant;

use tokio::task::JoinSet;

use super::partisan::{Sum, node};

/// How many tasks start processes at the same time.
const STARTERS: usize = 16;

/// The memory of this program in bytes.
fn memory() -> Option<usize> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    Some(line.split_whitespace().next()?.parse::<usize>().ok()? * 1_024)
}

pub(crate) async fn measure(processes: usize) {
    let node = node("bob@127.0.0.1").await;
    let before = memory();
    let began = Instant::now();
    let mut starters = JoinSet::new();
    for _ in 0..STARTERS {
        let node = node.clone();
        starters.spawn(async move {
            for _ in 0..processes / STARTERS {
                node.start_server(Sum::default()).await.expect("room for it");
            }
        });
    }
    starters.join_all().await;
    let started = node.processes().len();
    let rate = started as f64 / began.elapsed().as_secs_f64();
    println!("\nIdle servers: {started}, {:.0} thousand started in a second", rate / 1e3);
    if let (Some(before), Some(after)) = (before, memory()) {
        println!("Memory for each: {} bytes", after.saturating_sub(before) / started);
    }
    // Abort now, because so many processes exiting would disturb the next measurement.
    node.abort().await;
}
