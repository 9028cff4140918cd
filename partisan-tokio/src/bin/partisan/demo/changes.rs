//! Membership changes: one node is killed and restarts, one leaves, and the others shut down.

use std::net::TcpListener;
use std::time::{Duration, Instant};

use partisan_proto::Incarnation;
use partisan_proto::types::CloseReason;
use partisan_tokio::membership::{EventStream, Notification, View};
use partisan_tokio::{Node, NodeEvent, NodeId};
use tokio::task::JoinSet;

use super::cluster::{DemoCluster, address};
use super::report::{DemoReport, NAME, format_duration};
use super::{DemoError, STEP_TIMEOUT, burst, matrix};

/// How many messages of each key the leaving node sends last.
const LAST_MESSAGES: u64 = 25;

/// A node's address and incarnation before it was killed.
#[derive(Debug)]
pub(crate) struct PreviousIncarnation {
    address: String,
    incarnation: Incarnation,
}

/// Which peer saw a node go down, how soon, and for what reason.
#[derive(Debug)]
struct Detection {
    by: &'static str,
    after: Duration,
    reason: CloseReason,
}

/// Waits until the session with `gone` closes. If `leaves` is set, also waits until `gone` is no
/// longer a member.
async fn wait_for_node_down(
    by: &'static str,
    mut events: EventStream,
    gone: NodeId,
    leaves: bool,
    start: Instant,
) -> Result<Detection, DemoError> {
    let watch = async {
        let mut down = None;
        // A node that is not leaving stays a member, so there is no `MemberLeft` to wait for.
        let mut has_left = !leaves;
        while down.is_none() || !has_left {
            let NodeEvent::Notification(notification) = events.next().await? else { continue };
            match notification {
                Notification::NodeDown { instance, reason, .. } if instance.node == gone => {
                    down = Some((start.elapsed(), reason));
                }
                Notification::MemberLeft { node } if node == gone => has_left = true,
                _ => {}
            }
        }
        down
    };

    let detected = tokio::time::timeout(STEP_TIMEOUT, watch).await.ok().flatten();
    let (after, reason) = detected.ok_or_else(|| DemoError(format!("{by} did not notice")))?;
    Ok(Detection { by, after, reason })
}

/// Spawns a task for each other node, which waits until it sees node `gone` go down.
fn spawn_watchers(
    cluster: &DemoCluster,
    gone: usize,
    leaves: bool,
    start: Instant,
) -> JoinSet<Result<Detection, DemoError>> {
    let id = cluster.participant(gone).node.id();
    let mut watchers = JoinSet::new();
    for participant in cluster.others(gone) {
        watchers.spawn(wait_for_node_down(
            participant.short_name,
            participant.node.events(),
            id,
            leaves,
            start,
        ));
    }
    watchers
}

/// Kills a node: all its sockets are closed at once.
pub(crate) async fn kill(
    report: &mut DemoReport,
    cluster: &mut DemoCluster,
    victim: usize,
) -> Result<PreviousIncarnation, DemoError> {
    let participant = cluster.participant(victim);
    let short_name = participant.short_name;
    cluster.await_stored(victim).await?;
    report.step(&format!("{short_name} is killed")).await;
    let before = PreviousIncarnation {
        address: address(&participant.node),
        incarnation: participant.node.instance().incarnation,
    };

    let start = Instant::now();
    let leaves = false;
    let mut watching = spawn_watchers(cluster, victim, leaves, start);
    report.print_timed(&format!(
        "{NAME}{short_name}{NAME:#} is gone: all its sockets are closed, without a goodbye"
    ));
    cluster.participant(victim).node.abort().await;
    cluster.participant_mut(victim).is_running = false;

    let mut count = 0;
    while let Some(detection) = watching.join_next().await {
        let Detection { by, after, reason } = detection??;
        report.print_timed(&format!(
            "{NAME}{by}{NAME:#} noticed after {}: {reason}",
            format_duration(after)
        ));
        count += 1;
    }

    let id = cluster.participant(victim).node.id();
    // A crashed node must be disconnected, but still a member.
    for participant in cluster.running() {
        let view = participant.node.view();
        if view.is_connected(id) || !view.is_member(id) {
            return Err(DemoError(format!(
                "{} has a wrong view of {short_name}",
                participant.short_name
            )));
        }
    }

    matrix::draw(report, cluster);
    report.passed(&format!("all {count} others noticed, and keep {short_name} as a member"));
    report.pause(700).await;
    Ok(before)
}

/// The incarnation and the addresses with which `node` is listed as a member.
fn entries(view: &View, node: NodeId) -> impl Iterator<Item = (Incarnation, String)> {
    let members = view.members.iter().filter(move |member| member.spec.id() == node);
    members.map(|member| {
        let addresses = member.spec.addresses().iter().map(ToString::to_string);
        (member.incarnation, addresses.collect::<Vec<_>>().join(", "))
    })
}

/// Starts the killed node again on another port. It knows only its stored membership.
pub(crate) async fn restart(
    report: &mut DemoReport,
    cluster: &mut DemoCluster,
    victim: usize,
    before: &PreviousIncarnation,
) -> Result<(), DemoError> {
    let short_name = cluster.participant(victim).short_name;
    report.step(&format!("{short_name} comes back at another address")).await;

    let start = Instant::now();
    let node = {
        // Keeps the old port in use, so that the node gets another one.
        let _old = TcpListener::bind(&before.address);
        Node::start(cluster.participant(victim).settings.clone()).await?
    };
    let new_address = address(&node);
    report.print_timed(&format!(
        "{NAME}{short_name}{NAME:#} listens at {new_address} now, no longer at {}",
        before.address
    ));

    let participant = cluster.participant_mut(victim);
    participant.node = node;
    participant.is_running = true;
    cluster.await_mesh().await?;
    let incarnation = cluster.participant(victim).node.instance().incarnation;
    report.print_timed(&format!(
        "it found its cluster in its stored membership and is back after {}",
        format_duration(start.elapsed())
    ));

    let id = cluster.participant(victim).node.id();
    let entry = (incarnation, new_address.clone());
    for other in cluster.others(victim) {
        // The session may begin a moment before the member's entry is updated.
        let waited =
            other.node.wait_until(STEP_TIMEOUT, |view| entries(view, id).eq([entry.clone()]));
        let waited = waited.await;
        waited.map_err(|_| {
            DemoError(format!("{} has another entry for {short_name}", other.short_name))
        })?;
    }
    if new_address == before.address || incarnation <= before.incarnation {
        return Err(DemoError(format!(
            "{short_name} has no new address or incarnation: {new_address}, \
             incarnation {incarnation}"
        )));
    }

    report.print_plain(&format!("incarnation {} -> {incarnation}", before.incarnation));
    matrix::draw(report, cluster);
    report.passed(&format!(
        "all have one entry for {short_name}, with the new address and incarnation"
    ));
    report.pause(700).await;
    Ok(())
}

/// One node leaves right after sending its last messages.
pub(crate) async fn leave(
    report: &mut DemoReport,
    cluster: &mut DemoCluster,
    leaver: usize,
) -> Result<(), DemoError> {
    let short_name = cluster.participant(leaver).short_name;
    report.step(&format!("{short_name} sends its last messages and leaves")).await;
    let channel = cluster.bulk()?;

    let mut receiving = JoinSet::new();
    for participant in cluster.others(leaver) {
        let inbox = participant.node.inbox()?;
        let senders = 1;
        receiving.spawn(burst::receive_numbered(
            participant.short_name,
            inbox,
            channel,
            senders,
            LAST_MESSAGES,
        ));
    }

    let others: Vec<NodeId> =
        cluster.others(leaver).map(|participant| participant.node.id()).collect();
    let node = cluster.participant(leaver).node.clone();
    burst::send_numbered(node.clone(), others, channel, LAST_MESSAGES).await?;

    let start = Instant::now();
    let leaves = true;
    let mut watching = spawn_watchers(cluster, leaver, leaves, start);
    node.leave().await?;

    let mut count = 0;
    while let Some(detection) = watching.join_next().await {
        let Detection { by, after, reason } = detection??;
        report.print_timed(&format!(
            "{NAME}{by}{NAME:#} noticed after {}: {reason}",
            format_duration(after)
        ));
        if reason != CloseReason::Left {
            return Err(DemoError(format!(
                "{by} did not see that {short_name} left, but: {reason}"
            )));
        }
        count += 1;
    }

    let mut total = 0;
    while let Some(received) = receiving.join_next().await {
        total += received??;
    }

    let participant = cluster.participant_mut(leaver);
    participant.is_running = false;
    participant.member = false;
    cluster.await_mesh().await?;

    matrix::draw(report, cluster);
    report.passed(&format!(
        "all {count} others know that {short_name} left; none saw a broken connection"
    ));
    report.passed(&format!("its last {total} messages all arrived"));
    report.pause(500).await;
    Ok(())
}

/// Shuts the remaining nodes down gracefully.
pub(crate) async fn stop(report: &mut DemoReport, cluster: &DemoCluster) -> Result<(), DemoError> {
    report.step("The others stop").await;
    let start = Instant::now();
    let mut stopping = JoinSet::new();
    for participant in cluster.participants() {
        let node = participant.node.clone();
        stopping.spawn(async move { node.shutdown().await });
    }
    let all = tokio::time::timeout(STEP_TIMEOUT, stopping.join_all()).await;
    all.map_err(|_| DemoError("a node does not stop".into()))?;
    report
        .passed(&format!("all shut down gracefully, within {}", format_duration(start.elapsed())));
    Ok(())
}
