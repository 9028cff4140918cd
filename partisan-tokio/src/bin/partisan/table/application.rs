//! Formats the replies to `overview` and `shards` as human-readable text.

use partisan_tokio::operations::overview::{
    Groups, Keyed, KeyedCalls, KeyedDetails, Leases, Mailboxes, Overview, Topics,
};
use partisan_tokio::program::harmless;
use partisan_tokio::program::requests::{OverviewRow, ShardsRow};

use super::{or_dash, table, yes_or_no};

/// Formats the warnings, followed by a section for each feature that the application uses.
pub(super) fn overview(OverviewRow { node, concerns, overview }: &OverviewRow) -> String {
    let Overview { groups: all_groups, topics: all_topics, leases: all_leases, .. } = overview;
    let verdict = if concerns.is_empty() { "nothing needs attention" } else { "needs attention" };
    let mut parts = vec![line(&format!("{node}: {verdict}")) + &warnings(concerns)];
    parts.push(mailboxes(&overview.mailboxes));
    parts.extend(all_groups.iter().map(groups));
    parts.extend(all_topics.iter().map(topics));
    parts.extend(all_leases.iter().map(leases));
    parts.extend(overview.keyed.iter().map(keyed));
    parts.join("\n")
}

pub(super) fn shards(ShardsRow { shard, nodes, missing }: &ShardsRow) -> String {
    let head = match (shard, nodes.is_empty()) {
        (None, false) => String::new(),
        (None, true) => line("no keyed servers"),
        (Some(shard), false) => line(&format!("the key is in shard {shard}, which is on:")),
        (Some(shard), true) => line(&format!("the key is in shard {shard}, which no node has now")),
    };

    let rows = nodes.iter().map(|row| {
        let is_drained = row.details.is_some_and(|details| details.is_drained);
        [
            row.kind.clone(),
            row.node.clone(),
            if is_drained { "drained".into() } else { row.role.to_string() },
            row.proposed.to_string(),
            row.shards.len().to_string(),
            row.servers.to_string(),
            row.waiting.to_string(),
            row.failed.to_string(),
        ]
    });
    let columns = ["KIND", "NODE", "ROLE", "PROPOSED", "SHARDS", "SERVERS", "WAITING", "FAILED"];
    head + &list(columns, rows) + &warnings(missing)
}

fn mailboxes(Mailboxes { inbox, named, processes, fullest, .. }: &Mailboxes) -> String {
    let count = processes.mailboxes;
    let all = [inbox, named, processes];
    let messages = all.iter().fold(0_usize, |sum, total| sum.saturating_add(total.messages));
    let rows = fullest.iter().map(|row| {
        [
            row.messages.to_string(),
            yes_or_no(Some(row.is_full)),
            or_dash(row.process.map(|process| process.serial.0.to_string())),
            or_dash(row.name.clone()),
            row.label.clone(),
        ]
    });
    line(&format!("Mailboxes: processes {count}, messages waiting {messages}"))
        + &list(["WAITING", "FULL", "PROCESS", "NAME", "LABEL"], rows)
}

fn groups(Groups { counts, largest, .. }: &Groups) -> String {
    let all = counts.groups;
    let members = counts.members;
    let here = counts.local_members;
    let rows =
        largest.iter().map(|it| [it.members.to_string(), it.nodes.to_string(), it.name.clone()]);
    line(&format!("Groups: {all}, members {members}, members here {here}"))
        + &list(["MEMBERS", "NODES", "GROUP"], rows)
}

fn topics(topics: &Topics) -> String {
    let Topics { counts, published, missed, gaps, waiting, largest, losses, .. } = topics;
    let all = counts.topics;
    let subscribers = counts.subscribers;
    let largest = largest.iter().map(|it| [it.subscribers.to_string(), it.name.clone()]);
    let losses = losses.iter().map(|loss| {
        let age = format!("{} s ago", loss.age.as_secs());
        [loss.missed.to_string(), loss.gaps.to_string(), age, loss.name.clone()]
    });
    line(&format!(
        "Topics: {all}, subscribers here {subscribers}, published {published}, missed {missed}, \
         gaps {gaps}, requests waiting {waiting}"
    )) + &list(["MISSED", "GAPS", "LAST LOSS", "TOPIC"], losses)
        + &list(["SUBSCRIBERS", "TOPIC"], largest)
}

fn leases(leases: &Leases<String>) -> String {
    let Leases { voters, is_starting, held, waiting, .. } = leases;
    let majority = yes_or_no(Some(leases.has_majority()));
    let starting = if *is_starting { "; this voter is still starting" } else { "" };
    let rows = voters.iter().map(|it| [it.node.clone(), yes_or_no(Some(it.is_connected))]);
    line(&format!(
        "Leases: majority {majority}, held here {held}, requests waiting {waiting}{starting}"
    )) + &list(["VOTER", "CONNECTED"], rows)
}

fn keyed(keyed: &Keyed<String>) -> String {
    let Keyed { kind, shards, servers, waiting, failed, routers, details, .. } = keyed;
    let details = details.map(|KeyedDetails { moving, moves, vote_waits, crashes, .. }| {
        format!(", moving {moving}, moved {moves}, waits for votes {vote_waits}, crashes {crashes}")
    });
    let rows =
        routers.iter().map(|it| [it.node.clone(), it.role.to_string(), it.proposed.to_string()]);
    line(&format!(
        "Keyed servers of {kind}: shards here {}, servers here {servers}, calls waiting {waiting}, \
         failed {failed}{}",
        shards.len(),
        details.unwrap_or_default()
    )) + &list(["NODE", "ROLE", "PROPOSED SHARDS"], rows)
        + &keyed.calls.as_ref().map(|it| calls(it, *failed)).unwrap_or_default()
}

fn calls(calls: &KeyedCalls, failed: u64) -> String {
    let KeyedCalls { succeeded, canceled, failing, slowest, .. } = calls;
    let failing =
        failing.iter().map(|it| [it.failed.to_string(), it.key.clone(), it.error.clone()]);
    let slowest = slowest.iter().map(|it| [format!("{:.1?}", it.duration), it.key.clone()]);
    line(&format!("Calls: succeeded {succeeded}, failed {failed}, canceled {canceled}"))
        + &list(["FAILED", "KEY", "LAST ERROR"], failing)
        + &list(["SLOWEST HANDLER", "KEY"], slowest)
}

/// A table, or nothing if it has no rows.
fn list<const N: usize>(
    head: [&str; N],
    rows: impl ExactSizeIterator<Item = [String; N]>,
) -> String {
    if rows.len() == 0 { String::new() } else { table(head, rows) }
}

fn warnings(texts: &[String]) -> String {
    texts.iter().map(|text| line(&format!("! {text}"))).collect()
}

fn line(text: &str) -> String {
    harmless(text) + "\n"
}
