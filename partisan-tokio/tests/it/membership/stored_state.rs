//! A stored membership belongs to one running node at a time, and to the manager that wrote it.

use std::fs;
use std::path::{Path, PathBuf};

use crate::support::{DEADLINE, config, contact, name, settings, soon, start};
use partisan_proto::config::{HyParViewConfig, ManagerConfig};
use partisan_tokio::settings::Config;
use partisan_tokio::testing::LocalCluster;
use partisan_tokio::{Node, Settings, StartError};

fn file(directory: &Path, node: &str, extension: &str) -> PathBuf {
    directory.join(format!("membership-{}.{extension}", name(node).id()))
}

#[tokio::test]
async fn a_second_node_with_the_same_name_is_refused_and_the_first_one_continues() {
    let directory = tempfile::tempdir().unwrap();
    let mine = settings("a@127.0.0.1").state_dir(directory.path());
    let a = Node::start(mine.clone()).await.unwrap();

    let error = Node::start(mine.clone()).await.unwrap_err();
    let StartError::StateInUse { path, process } = &error else { panic!("{error}") };
    assert_eq!(path, &file(directory.path(), "a@127.0.0.1", "lock"));
    assert_eq!(*process, Some(std::process::id()));

    let b = start("b@127.0.0.1").await;
    b.sync_join(contact(&a), DEADLINE).await.unwrap();

    // A node with another name has its own state.
    Node::start(settings("c@127.0.0.1").state_dir(directory.path())).await.unwrap();

    // A shutdown and a crash both release the lock.
    soon(a.shutdown()).await;
    let again = Node::start(mine.clone()).await.unwrap();
    again.abort().await;
    // A node stops in the background when its last handle is dropped.
    drop(Node::start(mine.clone()).await.unwrap());
    Node::start(mine).await.unwrap();
}

/// Runs two connected nodes and stops them. Returns the settings of the second one.
async fn stored(directory: &Path, config: Config) -> Settings {
    let cluster = LocalCluster::builder(2).config(config.clone()).state_dir(directory);
    let cluster = cluster.start().await.unwrap();
    cluster.join_all(DEADLINE).await.unwrap();
    cluster.shutdown().await;
    Settings::new(name("n2@127.0.0.1")).config(config).state_dir(directory)
}

#[tokio::test]
async fn a_membership_that_another_manager_wrote_is_renamed_and_kept() {
    let directory = tempfile::tempdir().unwrap();
    let hyparview = ManagerConfig::from(HyParViewConfig::default());
    let before = stored(directory.path(), config()).await;
    let state = file(directory.path(), "n2@127.0.0.1", "state");
    let bytes = fs::read(&state).unwrap();
    let before_restart = partisan_proto::interface::Snapshot::decode(&bytes).unwrap().incarnation;

    let node = Node::start(before.clone().config(Config { manager: hyparview, ..config() }));
    let node = node.await.unwrap();
    let recovered = node.recovered().unwrap();
    assert!(recovered.error.to_string().contains("pluggable"), "{}", recovered.error);
    assert_eq!(fs::read(&recovered.kept_as).unwrap(), bytes);
    assert!(node.instance().incarnation > before_restart);
    let views = node.views().await.unwrap();
    assert!(views.active.is_empty() && views.passive.is_empty(), "{views:?}");
    node.shutdown().await;
}

#[tokio::test]
async fn membership_state_stays_compatible_with_the_released_version() {
    let directory = tempfile::tempdir().unwrap();
    let before = stored(directory.path(), config()).await;
    let note = file(directory.path(), "n2@127.0.0.1", "manager");

    // The released version neither creates nor updates the `.manager` file, so it may be missing or
    // stale.
    for change in [|note: &Path| fs::remove_file(note), |note: &Path| fs::write(note, "static 00")]
    {
        change(&note).unwrap();
        let node = Node::start(before.clone()).await.unwrap();
        assert!(node.recovered().is_none());
        assert_eq!(node.members().len(), 2);
        node.shutdown().await;
    }

    let bytes = fs::read(file(directory.path(), "n2@127.0.0.1", "state")).unwrap();
    assert_eq!(bytes[..10], *b"partisan\0\x01", "format 1");
}
