//! The files of the state directory do not depend on tokio's blocking pool, nor delay a stop.

use std::sync::mpsc;

use partisan_tokio::Node;
use partisan_tokio::leases::LeaseOptions;
use tokio::runtime::Builder;

use crate::support::{DEADLINE, contact, me, settings, soon, start};

#[test]
fn fencing_and_a_retirement_do_not_wait_for_a_full_blocking_pool() {
    let runtime = Builder::new_current_thread().enable_all().max_blocking_threads(1).build();
    let runtime = runtime.unwrap();
    let (_resume, stall) = mpsc::channel::<()>();
    runtime.spawn_blocking(move || stall.recv());

    let directory = tempfile::tempdir().unwrap();
    runtime.block_on(soon(async {
        let a = Node::start(settings("a@127.0.0.1").state_dir(directory.path())).await.unwrap();
        let b = start("b@127.0.0.1").await;
        b.sync_join(contact(&a), DEADLINE).await.unwrap();

        let leases = a.leases(LeaseOptions::single_node(&a.name())).await.unwrap();
        let holder = me(&a).await;
        let lease = leases.hold("writer", holder.id()).await.unwrap();
        // A voter stores 256 tokens ahead.
        for _ in 0..300 {
            lease.fence().await.unwrap();
        }
        drop(holder);
        a.retire().await.unwrap();
    }));
}

#[tokio::test]
#[cfg(target_os = "linux")]
async fn a_stalled_fence_write_delays_no_stop_but_keeps_the_next_incarnation_out() {
    use std::time::Duration;

    use partisan_tokio::StartError;
    use tokio::time::timeout;

    for is_abort in [true, false] {
        let directory = tempfile::tempdir().unwrap();
        let mut settings = settings("a@127.0.0.1").state_dir(directory.path());
        settings.driver.shutdown_grace = DEADLINE * 2;
        let a = Node::start(settings.clone()).await.unwrap();
        let leases = a.leases(LeaseOptions::single_node(&a.name())).await.unwrap();
        let holder = me(&a).await;
        let lease = leases.hold("writer", holder.id()).await.unwrap();
        lease.fence().await.unwrap();

        // Opening a named pipe stalls until its other end is opened.
        let pipe = directory.path().join(format!("fence-{}.new", a.id()));
        assert!(std::process::Command::new("mkfifo").arg(&pipe).status().unwrap().success());
        while let Ok(Ok(_)) = timeout(Duration::from_secs(2), lease.fence()).await {}
        drop(holder);

        let stop = async { if is_abort { a.abort().await } else { a.shutdown().await } };
        let stopped = timeout(DEADLINE, stop).await;
        let restarted = Node::start(settings).await;
        let _reader = std::fs::File::options().read(true).write(true).open(&pipe).unwrap();
        stopped.unwrap();
        assert!(matches!(restarted, Err(StartError::StateInUse { .. })));
    }
}
