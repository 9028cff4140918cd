//! The files of the state directory do not depend on tokio's blocking pool.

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
