//! `partisan demo`: shows what a cluster does, and checks every statement that it prints.

mod burst;
mod changes;
mod cluster;
mod greetings;
mod matrix;
mod report;

use std::time::Duration;

use crate::arguments::DemoArguments;
use crate::failure::Failure;
use crate::output::is_still_read;
use cluster::DemoCluster;
use report::{DemoReport, NAME};

/// The time limit for steps that should take milliseconds.
pub(crate) const STEP_TIMEOUT: Duration = Duration::from_secs(10);

/// A check that failed, or an error.
#[derive(Debug)]
pub(crate) struct DemoError(pub(crate) String);

impl<E: std::error::Error> From<E> for DemoError {
    fn from(error: E) -> Self {
        Self(error.to_string())
    }
}

/// Runs all steps and prints the summary.
pub(crate) async fn run(arguments: DemoArguments) -> Result<(), Failure> {
    let (sender, mut write_errors) = tokio::sync::mpsc::channel(1);
    let mut report = DemoReport::new(arguments.fast, sender);
    let result = tokio::select! {
        biased;
        Some(error) = write_errors.recv() => return is_still_read(Err(error)).map(drop),
        result = run_steps(&mut report, usize::from(arguments.nodes)) => result,
        _ = tokio::signal::ctrl_c() => Err(DemoError("interrupted".into())),
    };
    report.summary(result.as_ref().err().map(|failure| failure.0.as_str()));
    is_still_read(write_errors.try_recv().map_or(Ok(()), Err))?;
    // The message is empty, because the summary has already printed the failure.
    result.map_err(|_| Failure::failed(""))
}

async fn run_steps(report: &mut DemoReport, count: usize) -> Result<(), DemoError> {
    let mut cluster = DemoCluster::assemble(report, count).await?;
    form_cluster(report, &cluster).await?;
    greetings::ring(report, &cluster).await?;
    burst::keyed(report, &cluster).await?;
    let last = count - 1;
    let old = changes::kill(report, &mut cluster, last).await?;
    changes::restart(report, &mut cluster, last, &old).await?;
    changes::leave(report, &mut cluster, last - 1).await?;
    changes::stop(report, &cluster).await
}

/// All nodes join through the first one.
async fn form_cluster(report: &mut DemoReport, cluster: &DemoCluster) -> Result<(), DemoError> {
    report.step("They form a cluster").await;
    let first = cluster.participant(0);
    let began = std::time::Instant::now();
    for participant in &cluster.participants()[1..] {
        let start = std::time::Instant::now();
        let contact = partisan_tokio::Contact::from(&*first.node.spec());
        participant.node.sync_join(contact, STEP_TIMEOUT).await?;
        report.print_timed(&format!(
            "{NAME}{}{NAME:#} joins through {} within {}, and knows {} members",
            participant.short_name,
            first.short_name,
            report::format_duration(start.elapsed()),
            participant.node.members().len()
        ));
        report.pause(150).await;
    }

    cluster.await_mesh().await?;
    let connections: usize =
        cluster.running().map(|participant| participant.node.connections().len()).sum();
    report.print_timed(&format!(
        "full mesh after {}: {} connections, each seen from both ends",
        report::format_duration(began.elapsed()),
        connections / 2
    ));

    matrix::draw(report, cluster);
    report.passed("every node knows all the others and has every lane to them");
    report.pause(700).await;
    Ok(())
}
