//! The rows for topics and groups. Every node subscribes or is a member.

use std::sync::Arc;

use partisan_tokio::process::{Input, SpawnOptions};
use partisan_tokio::{SendOptions, TopicEvent, WhenFull};

use super::run::Run;
use crate::support::Outcome;

const NAME: &str = "news";

/// Publications arrive in order. They are lost only at a full subscriber with `WhenFull::Miss`, or
/// at a relay. The subscriber learns of each loss.
pub(super) async fn topic(run: Arc<Run>) -> Outcome {
    let when_full = run.plan.variant(&[WhenFull::Wait, WhenFull::Miss]);
    for (number, node) in run.nodes.iter().enumerate() {
        let topic = node.topic::<String>(NAME).await?;
        let mut subscriber = topic.subscribe_with(when_full, SpawnOptions::default()).await?;
        let run = run.clone();
        let mut sink = run.sink(number);
        tokio::spawn(async move {
            while let Some(event) = subscriber.recv().await {
                match event {
                    TopicEvent::Message(payload) => sink.take(payload.as_bytes()).await,
                    TopicEvent::Missed(count) => run.on_missed(number, count),
                    TopicEvent::Gap => run.tally().gaps[number] += 1,
                    _ => {}
                }
            }
        });
    }
    run.play(when_full, publish).await;

    let keeps_up = |receiver| {
        when_full == WhenFull::Wait
            || run.fits_mailbox(run.plan.total())
            || (run.plan.work_at(receiver).is_zero() && run.plan.shrink == 1)
    };
    run.check_deliveries(|sender, receiver| {
        keeps_up(receiver) && run.avoids_lossy_relays(sender, receiver)
    });
    run.check_order(|_, _| true);
    let tally = run.tally();
    for receiver in run.receivers() {
        let lost = tally.backlog(receiver);
        let missed = tally.missed[receiver];
        let gaps = tally.gaps[receiver];
        let report =
            || format!("n{receiver} has lost {lost}, and is told {missed} and {gaps} gaps");
        run.ledger.check("a loss is reported", missed >= lost || gaps > 0, report);
        run.ledger.check("`Missed` reports no more than is lost", missed <= lost, report);
        // A goodbye that is more than a second late causes a gap, and so may a relay that overflows.
        let is_safe = |sender: &usize| run.avoids_lossy_relays(*sender, receiver);
        let may_have_gap = run.plan.has_shutdown() || !run.plan.senders.iter().all(is_safe);
        run.ledger.check("no gap is needless", gaps == 0 || may_have_gap, report);
    }
    Ok(())
}

/// Group messages arrive like plain ones, and between neighbors in order. The sender learns of each
/// node that it skips.
pub(super) async fn group(run: Arc<Run>) -> Outcome {
    // For several members, a node has a forwarder.
    let members = run.plan.variant(&[1, 2]);
    for (number, node) in run.nodes.iter().enumerate() {
        for member in 0..members {
            let mut process = node.attach(SpawnOptions::default()).await?;
            node.group(NAME).await?.join(process.id()).await?;
            let mut sink = run.sink(number);
            tokio::spawn(async move {
                while let Some(input) = process.receive().await {
                    if let (0, Input::Message(message)) = (member, input) {
                        sink.take(message.decode::<String>().unwrap().as_bytes()).await;
                    }
                }
            });
        }
    }

    run.play(format!("{members} members on each node"), send_to_group).await;
    run.check_deliveries(|sender, receiver| run.avoids_lossy_relays(sender, receiver));
    run.check_order(|sender, receiver| run.are_neighbors(sender, receiver));
    Ok(())
}

async fn publish(run: Arc<Run>, sender: usize) -> Outcome {
    let topic = run.nodes[sender].topic::<String>(NAME).await?;
    let mut source = run.source(sender);
    while let Some(message) = source.next().await {
        topic.publish(&message.payload(run.plan.size)).await?;
        run.receivers().for_each(|receiver| run.on_accepted(message, receiver));
    }
    Ok(())
}

async fn send_to_group(run: Arc<Run>, sender: usize) -> Outcome {
    let group = run.nodes[sender].group(NAME).await?;
    let mut source = run.source(sender);
    while let Some(message) = source.next().await {
        let payload = message.payload(run.plan.size);
        let outcome = group.send_with(&payload, &SendOptions::default()).await?;
        for receiver in run.receivers() {
            let is_skipped = outcome.unconfirmed.contains(&run.nodes[receiver].id());
            // A node that replies by relay only after 300 ms is skipped.
            let is_excused = !run.is_direct(sender, receiver);
            if is_skipped && is_excused {
                run.tally().progress += 1;
            } else {
                run.on_accepted(message, receiver);
            }
        }
    }
    Ok(())
}
