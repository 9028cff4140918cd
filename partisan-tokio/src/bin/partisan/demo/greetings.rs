//! Greetings on the channel `default`, passed around in a ring.

use std::time::Instant;

use partisan_tokio::{Mailbox, SendOptions};

use super::cluster::DemoCluster;
use super::report::{DemoReport, NAME, format_duration};
use super::{DemoError, STEP_TIMEOUT};

/// Each node greets the next one, and the last node greets the first.
pub(crate) async fn ring(report: &mut DemoReport, cluster: &DemoCluster) -> Result<(), DemoError> {
    report.step("They greet each other, on channel default").await;
    let participants: Vec<_> = cluster.running().collect();
    let mut inboxes: Vec<Mailbox> = Vec::new();
    for participant in &participants {
        inboxes.push(participant.node.inbox()?);
    }

    for (number, from) in participants.iter().enumerate() {
        let next = (number + 1) % participants.len();
        let to = participants[next];
        let text = format!("hello {}, {} here", to.short_name, from.short_name);
        let start = Instant::now();
        let options = SendOptions::default();
        from.node.send(to.node.id(), &text, &options).await?;

        let message = tokio::time::timeout(STEP_TIMEOUT, inboxes[next].recv()).await;
        let message = message
            .map_err(|_| {
                DemoError(format!("{} received nothing from {}", to.short_name, from.short_name))
            })?
            .ok_or_else(|| DemoError(format!("{} has stopped", to.short_name)))?;
        let received: String = message.decode()?;
        if received != text || message.from != from.node.id() {
            return Err(DemoError(format!(
                "{} received something else: {received}",
                to.short_name
            )));
        }

        report.print_timed(&format!(
            "{NAME}{}{NAME:#} -> {NAME}{}{NAME:#}  \"{received}\"  {}",
            from.short_name,
            to.short_name,
            format_duration(start.elapsed())
        ));
        report.pause(120).await;
    }

    report.passed(&format!(
        "all {} greetings arrived, each from the right sender",
        participants.len()
    ));
    report.pause(400).await;
    Ok(())
}
