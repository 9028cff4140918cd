//! The writers of the state directory survive a panic, and the lack of a thread.

use std::fs;
use std::path::Path;
use std::time::Instant;

use partisan_proto::config::Secret;
use partisan_tokio::Node;
use partisan_tokio::leases::LeaseOptions;
use partisan_tokio::operations::HealthError;
use tokio::runtime::{Builder, Runtime};

use crate::support::log::Log;
use crate::support::own_process::in_own_process;
use crate::support::{DEADLINE, contact, eventually, me, name, poll_delay, settings, soon, start};

async fn start_in(directory: &Path) -> Node {
    Node::start(settings("a@127.0.0.1").state_dir(directory)).await.unwrap()
}

async fn until_healthy(node: &Node) {
    soon(async {
        while node.health().await.is_err() {
            poll_delay().await;
        }
    })
    .await;
}

/// A runtime whose blocking pool can start no thread, because no stack of this size can be mapped.
fn runtime_without_pool() -> Runtime {
    Builder::new_current_thread().enable_all().thread_stack_size(usize::MAX / 2).build().unwrap()
}

#[tokio::test]
async fn the_membership_is_stored_again_after_the_report_of_a_failed_write_has_panicked() {
    in_own_process(async || {
        let log = Log::panicking_at("the membership cannot be stored");
        let directory = tempfile::tempdir().unwrap();
        let id = name("a@127.0.0.1").id();
        let obstacle = directory.path().join(format!("membership-{id}.new"));
        fs::create_dir(&obstacle).unwrap();
        let a = start_in(directory.path()).await;
        let b = start("b@127.0.0.1").await;
        b.sync_join(contact(&a), DEADLINE).await.unwrap();

        log.panicked().await;
        assert!(matches!(a.health().await, Err(HealthError::NotStored { .. })));
        fs::remove_dir(&obstacle).unwrap();
        until_healthy(&a).await;
        a.abort().await;
        assert_eq!(start_in(directory.path()).await.members().len(), 2);
    })
    .await;
}

#[tokio::test]
async fn the_fencing_token_is_stored_again_after_the_report_of_a_failed_write_has_panicked() {
    in_own_process(async || {
        let log = Log::panicking_at("the fencing token cannot be stored");
        let directory = tempfile::tempdir().unwrap();
        let node = start_in(directory.path()).await;
        let file = directory.path().join(format!("fence-{}", node.id()));
        fs::create_dir(file.with_extension("new")).unwrap();
        let leases = node.leases(LeaseOptions::single_node(&node.name())).await.unwrap();
        let holder = me(&node).await;
        let lease = leases.hold("writer", holder.id()).await.unwrap();

        let repair = async {
            log.panicked().await;
            fs::remove_dir(file.with_extension("new")).unwrap();
        };
        let (_, ()) = tokio::join!(lease.fence(), repair);
        eventually(|| file.exists()).await;
        until_healthy(&node).await;
        lease.fence().await.unwrap();
    })
    .await;
}

#[test]
fn a_write_without_a_thread_has_failed_and_is_repeated() {
    let directory = tempfile::tempdir().unwrap();
    runtime_without_pool().block_on(async {
        let b = start("b@127.0.0.1").await;
        // While the clock is paused, writes use the pool.
        tokio::time::pause();
        let a = start_in(directory.path()).await;
        // The job that tokio has queued in vain keeps the paused clock from advancing.
        let deadline = Instant::now() + DEADLINE;
        while a.counters().persist_failures == 0 {
            assert!(Instant::now() < deadline);
            tokio::task::yield_now().await;
        }
        let error = a.health().await.unwrap_err();
        assert!(matches!(error, HealthError::NotStored { .. }));
        assert!(error.to_string().ends_with("raise the limit on threads"), "{error}");

        tokio::time::resume();
        until_healthy(&a).await;
        b.sync_join(contact(&a), DEADLINE).await.unwrap();
        a.wait_until(DEADLINE, |view| view.is_connected(b.id())).await.unwrap();
        a.shutdown().await;
        assert_eq!(start_in(directory.path()).await.members().len(), 2);
    });
}

#[test]
fn a_start_without_a_thread_returns_an_error() {
    let directory = tempfile::tempdir().unwrap();
    runtime_without_pool().block_on(async {
        let mut with_secret = settings("a@127.0.0.1");
        with_secret.config.secret = Some(Secret("a long and secret text".into()));
        let error = Node::start(with_secret).await.unwrap_err();
        assert!(error.to_string().contains("no thread can start"), "{error}");

        // A voter that cannot read its fencing token must not take it for lost.
        tokio::time::pause();
        let node = start_in(directory.path()).await;
        let error = node.leases(LeaseOptions::single_node(&node.name())).await.unwrap_err();
        assert!(error.to_string().contains("no thread can start"), "{error}");
    });
}
