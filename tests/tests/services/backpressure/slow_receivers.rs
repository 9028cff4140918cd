//! Backpressure: senders wait for a paused receiver, and resume afterwards without loss.

use std::time::Duration;

use partisan_proto::internals::types::planted::Bug;
use partisan_sim::services::{FailureKind, Simulation, Sweep};
use partisan_sim::tier;
use partisan_tokio::SendOptions;
use partisan_tokio::settings::DriverConfig;
use partisan_tokio::testing::LocalCluster;
use tokio::time::timeout;

use crate::support::{MINUTE, Outcome, pass};

const MESSAGES: u64 = 100;

/// Two nodes send to a small inbox whose receiver pauses. The seed chooses the pause, which may be
/// shorter or longer than a connection's timeout.
async fn a_receiver_pauses(simulation: Simulation) -> Outcome {
    let driver = DriverConfig { mailbox_messages: 4, ..simulation.driver() };
    let cluster = LocalCluster::builder(3).driver(driver).start().await?;
    cluster.join_all(MINUTE).await?;
    let to = cluster.node(0).id();
    let mut inbox = cluster.node(0).inbox()?;

    for sender in 0..2_usize {
        let node = cluster.node(1 + sender).clone();
        tokio::spawn(async move {
            for number in 0..MESSAGES {
                node.send(to, &(sender, number), &SendOptions::default()).await.unwrap();
                pass(Duration::from_millis(10)).await;
            }
        });
    }

    let mut expected = [0; 2];
    for count in 0..2 * MESSAGES {
        if count == 20 {
            pass(Duration::from_millis(50 * simulation.seed())).await;
        }
        let message = timeout(MINUTE, inbox.recv()).await.map_err(|_| "a sender still waits")?;
        let (sender, number): (usize, u64) = message.ok_or("stopped")?.decode()?;
        assert_eq!(number, expected[sender]);
        expected[sender] += 1;
    }
    Ok(())
}

#[test]
fn senders_resume_in_order_after_their_receiver_pauses() {
    Sweep::new(0..tier::pick(6, 20)).once().run(a_receiver_pauses);
}

#[test]
fn the_sweep_finds_a_planted_bug_where_a_mailbox_never_resumes_its_senders() {
    let with_bug = async |simulation| {
        let _planted = Bug::NeverResumes.plant_until_dropped();
        a_receiver_pauses(simulation).await
    };

    let found = Sweep::new(0..6).once().first_failure(with_bug).expect("a seed shows the bug");
    println!("NeverResumes: {} seeds", found.seed + 1);
    assert_eq!(found.kind, FailureKind::Error, "{found}");
    assert!(found.explanation.contains("a sender still waits"), "{found}");
}
