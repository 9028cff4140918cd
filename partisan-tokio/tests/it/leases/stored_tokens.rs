//! A voter does not start where its fencing token could fall.

use partisan_tokio::Node;
use partisan_tokio::leases::{LeaseError, LeaseOptions};

use crate::support::{address, settings};

async fn vote(node: &Node) -> Result<(), LeaseError> {
    node.leases(LeaseOptions::new(&[node.name()])).await.map(drop)
}

#[tokio::test]
async fn a_voter_beyond_loopback_needs_a_state_directory_or_trusted_clocks() {
    let directory = tempfile::tempdir().unwrap();
    let exposed = settings("a@h").advertise([address("192.0.2.1:9000")]).insecure();
    let mut trusting = exposed.clone();
    trusting.driver.trust_clocks = true;
    let storing = exposed.clone().state_dir(directory.path());

    for (settings, expected) in
        [(exposed, Err(LeaseError::NoStateDir)), (trusting, Ok(())), (storing, Ok(()))]
    {
        assert_eq!(vote(&Node::start(settings).await.unwrap()).await, expected);
    }
}

#[tokio::test]
async fn a_fence_file_that_cannot_be_read_is_an_error_until_it_can() {
    let directory = tempfile::tempdir().unwrap();
    let node = Node::start(settings("a@h").state_dir(directory.path())).await.unwrap();
    // Unlike permissions, a directory stops the superuser too.
    let file = directory.path().join(format!("fence-{}", node.id()));
    std::fs::create_dir(&file).unwrap();
    let error = vote(&node).await.unwrap_err();
    assert!(matches!(&error, LeaseError::FenceUnreadable { path, .. } if *path == file), "{error}");

    std::fs::remove_dir(&file).unwrap();
    vote(&node).await.unwrap();
}
