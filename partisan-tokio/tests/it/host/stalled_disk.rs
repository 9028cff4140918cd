//! A write to the state directory that does not end shows in the health, and delays a stop only so long.

use std::fs::{self, File};
use std::path::PathBuf;
use std::time::Duration;

use partisan_tokio::leases::{LeaseOptions, LeaseStatus};
use partisan_tokio::operations::HealthError;
use partisan_tokio::{Node, Settings, StartError};
use tempfile::TempDir;
use tokio::task::{JoinHandle, yield_now};
use tokio::time::{Instant, advance};

use crate::support::log::Log;
use crate::support::own_process::in_own_process;
use crate::support::{eventually, me, name, settings, soon};

const SECOND: Duration = Duration::from_secs(1);
const NODE: &str = "a@127.0.0.1";

/// A state directory in which the writes of one file stall, because it is a named pipe.
struct StalledDisk {
    directory: TempDir,
    pipe: PathBuf,
    reader: Option<File>,
}

impl StalledDisk {
    fn new(file: &str) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let pipe = directory.path().join(format!("{file}-{}.new", name(NODE).id()));
        assert!(std::process::Command::new("mkfifo").arg(&pipe).status().unwrap().success());
        Self { directory, pipe, reader: None }
    }

    fn settings(&self) -> Settings {
        settings(NODE).state_dir(self.directory.path())
    }

    /// Starts a node, and lets it begin the first write of its membership.
    async fn start(&self, shutdown_grace: Duration) -> Node {
        let mut settings = self.settings();
        settings.driver.shutdown_grace = shutdown_grace;
        let node = Node::start(settings).await.unwrap();
        pass(SECOND / 10).await;
        node
    }

    /// Lets the stalled write fail, and later ones succeed.
    fn recover(&mut self) {
        if let Ok(reader) = File::options().read(true).write(true).open(&self.pipe) {
            self.reader = Some(reader);
            fs::remove_file(&self.pipe).unwrap();
        }
    }

    fn has_membership(&self) -> bool {
        self.pipe.with_extension("state").exists()
    }
}

/// The runtime's drop waits for the write.
impl Drop for StalledDisk {
    fn drop(&mut self) {
        self.recover();
    }
}

/// Advances the paused clock, which does not do that by itself during a write.
async fn pass(span: Duration) {
    let end = Instant::now() + span;
    while Instant::now() < end {
        advance(SECOND / 100).await;
        for _ in 0..10 {
            yield_now().await;
        }
    }
}

fn stop(node: Node, is_abort: bool) -> JoinHandle<()> {
    tokio::spawn(async move { if is_abort { node.abort().await } else { node.shutdown().await } })
}

async fn until_healthy(node: &Node) {
    while node.health().await.is_err() {
        tokio::time::sleep_until(Instant::now() + SECOND).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_stalled_write_of_the_membership_is_unhealthy_and_logged_once() {
    in_own_process(async || {
        let log = Log::install();
        let mut disk = StalledDisk::new("membership");
        let node = disk.start(SECOND).await;
        pass(9 * SECOND).await;
        assert_eq!((node.health().await, log.complaints("").len()), (Ok(()), 0));

        for span in [SECOND, 30 * SECOND] {
            pass(span).await;
            let error = node.health().await.unwrap_err();
            assert!(matches!(error, HealthError::NotStored { .. }));
            assert!(error.to_string().ends_with("stalled for 10s; check the disk"), "{error}");
            assert!(log.complaint("").contains("stalled"));
            assert_eq!((node.ready().await, node.live().await), (Ok(()), Ok(())));
        }

        disk.recover();
        eventually(|| disk.has_membership()).await;
        soon(until_healthy(&node)).await;
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_stalled_write_of_the_fencing_token_is_unhealthy_and_confirms_no_token() {
    let mut disk = StalledDisk::new("fence");
    let node = Node::start(disk.settings()).await.unwrap();
    let leases = node.leases(LeaseOptions::single_node(&node.name())).await.unwrap();
    let holder = me(&node).await;
    let lease = leases.hold("writer", holder.id()).await.unwrap();
    let fence = tokio::spawn(async move { lease.fence().await });

    pass(11 * SECOND).await;
    let error = node.health().await.unwrap_err();
    assert!(matches!(error, HealthError::Leases(LeaseStatus::NotStored(_))), "{error}");
    assert!(error.to_string().ends_with("check the disk"), "{error}");
    assert_eq!((node.ready().await, node.live().await), (Ok(()), Ok(())));
    assert!(!fence.is_finished() || fence.await.unwrap().is_err());

    disk.recover();
    soon(until_healthy(&node)).await;
}

#[tokio::test(start_paused = true)]
async fn a_stop_waits_for_its_grace_but_at_least_5_s_and_leaves_the_directory_locked() {
    in_own_process(async || {
        let log = Log::install();
        let cases = [(false, 1, 5), (false, 8, 8), (true, 1, 5), (true, 8, 8)];
        for (earlier, (is_abort, grace, wait)) in cases.into_iter().enumerate() {
            let mut disk = StalledDisk::new("membership");
            let stopping = stop(disk.start(grace * SECOND).await, is_abort);
            pass(wait * SECOND - SECOND / 10).await;
            assert!(!stopping.is_finished());
            pass(SECOND / 2).await;
            assert!(stopping.is_finished());
            assert_eq!(log.complaints("membership is not stored").len(), earlier + 1);

            let (restarted, ()) = tokio::join!(Node::start(disk.settings()), pass(2 * SECOND));
            assert!(matches!(restarted, Err(StartError::StateInUse { .. })));

            // The stalled write fails, and is not repeated.
            disk.recover();
            crate::support::pass(60 * SECOND).await;
            assert!(!disk.has_membership());
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_disk_that_recovers_within_the_wait_of_a_shutdown_loses_nothing() {
    let mut disk = StalledDisk::new("membership");
    let is_abort = false;
    let stopping = stop(disk.start(SECOND).await, is_abort);
    pass(4 * SECOND).await;
    disk.recover();
    stopping.await.unwrap();
    assert!(disk.has_membership());
}
