//! Formats control socket replies as human-readable text.

mod application;

use std::fmt::Write;

use partisan_tokio::program::harmless;
use partisan_tokio::program::requests::{
    CallRow, ConnectionRow, EventRow, HealthRow, MemberRow, PeerRow, ProcessRow, Reply, RosterRow,
    TreeRow,
};

/// Formats a table. Each column is as wide as its widest cell; the last one is not padded. Control
/// characters are replaced, so that a cell cannot inject terminal escape sequences.
fn table<const N: usize>(head: [&str; N], rows: impl IntoIterator<Item = [String; N]>) -> String {
    let rows = rows.into_iter().map(|row| row.map(|cell| harmless(&cell)));
    let rows: Vec<[String; N]> = [head.map(str::to_owned)].into_iter().chain(rows).collect();
    let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max();
    let widths: Vec<usize> = (0..N).map(|column| width(column).unwrap_or(0)).collect();
    let mut out = String::new();
    for row in &rows {
        let mut line = String::new();
        for (cell, width) in row.iter().zip(&widths) {
            // Writing to a string cannot fail.
            let _ = write!(line, "{cell:<width$}  ");
        }
        out += line.trim_end();
        out.push('\n');
    }
    out
}

fn connections(rows: &[ConnectionRow]) -> String {
    let row = |row: &ConnectionRow| {
        let opened_by = if row.dialled { "this node" } else { "the peer" };
        let session = if row.on_demand { "on demand" } else { "overlay" };
        let peer = row.peer.clone();
        let channel = row.channel.clone();
        let lane = row.lane.to_string();
        [peer, channel, lane, opened_by.into(), yes_or_no(row.encrypted), session.into()]
    };
    table(["PEER", "CHANNEL", "LANE", "OPENED BY", "ENCRYPTED", "SESSION"], rows.iter().map(row))
}

fn members(members: &[MemberRow]) -> String {
    table(
        ["NAME", "ADDRESSES", "INCARNATION", "STATE", "TAGS"],
        members.iter().map(|member| {
            let addresses = or_dash(Some(member.addresses.join(",")));
            let partition_note = if member.partitions.is_empty() { "" } else { ", partitioned" };
            let state = format!("{}{partition_note}", member.state.as_str());
            let incarnation = member.incarnation.to_string();
            let tags_note = if member.tags_unconfirmed { " (unconfirmed)" } else { "" };
            [member.name.clone(), addresses, incarnation, state, joined(&member.tags) + tags_note]
        }),
    )
}

fn roster(nodes: &[RosterRow]) -> String {
    let row = |node: &RosterRow| {
        [node.name.clone(), or_dash(Some(node.addresses.join(","))), joined(&node.tags)]
    };
    table(["NAME", "ADDRESSES", "TAGS"], nodes.iter().map(row))
}

/// What a reader of this reply should know besides. Call it before the reply is filtered.
pub(crate) fn caveat(reply: &Reply) -> Option<&'static str> {
    let is_partial = matches!(reply, Reply::Members(rows) if rows.iter().any(|it| it.partial_view));
    is_partial.then_some("this node has only a partial view; `roster` lists all live nodes")
}

fn or_dash(text: Option<String>) -> String {
    text.filter(|text| !text.is_empty()).unwrap_or_else(|| "-".into())
}

fn joined(names: &[String]) -> String {
    or_dash(Some(names.join(", ")))
}

fn tree_rows(tree: &TreeRow) -> [[String; 2]; 6] {
    let kind = if tree.own { "of this sender alone" } else { "shared by all senders" };
    [
        ["kind".into(), kind.into()],
        ["shaped by".into(), tree.root.clone().unwrap_or_else(|| "every message".into())],
        ["arrives from".into(), or_dash(tree.parent.clone())],
        ["hops".into(), tree.hops.to_string()],
        ["sent to".into(), joined(&tree.eager)],
        ["announced to".into(), joined(&tree.lazy)],
    ]
}

fn processes(rows: &[ProcessRow]) -> String {
    table(
        ["PROCESS", "NAMES", "WAITING", "LINKS", "MONITORS", "WATCHED BY", "TIMERS"],
        rows.iter().map(|row| {
            [
                row.reference.clone(),
                joined(&row.names),
                row.waiting.to_string(),
                row.links.to_string(),
                row.monitors.to_string(),
                row.watched_by.to_string(),
                row.timers.to_string(),
            ]
        }),
    )
}

fn call_rows(calls: &CallRow) -> impl Iterator<Item = [String; 2]> {
    let row = |name: &str, count: u64| [name.to_owned(), count.to_string()];
    let by_kind = [("expired", &calls.expired), ("refused early", &calls.refused)];
    let by_kind = by_kind.into_iter().flat_map(move |(what, counts)| {
        let counts = counts.iter().filter(|(_, count)| **count > 0);
        counts.map(move |(kind, count)| row(&format!("{what}: {kind}"), *count))
    });
    let totals = [
        row("awaiting a reply", calls.waiting as u64),
        row("being handled here", calls.answering as u64),
        row("asked", calls.asked),
        row("served", calls.served),
        row("rejected (overload)", calls.overloaded),
        row("timed out", calls.timeouts),
        row("late replies", calls.late),
        row("replies not sent", calls.unsent),
    ];
    totals.into_iter().chain(by_kind)
}

fn health_rows(health: &HealthRow) -> impl Iterator<Item = [String; 2]> {
    let row = |name: &str, is: bool| [name.to_owned(), yes_or_no(Some(is))];
    let problem = ["problem".into(), or_dash(health.problem.clone())];
    let expires = health.certificate_expires.iter().map(|time| format!("expires {time}"));
    let certificate = expires.chain(health.certificate_warnings.iter().cloned());
    let rows = [row("healthy", health.healthy), row("ready", health.ready), problem];
    rows.into_iter().chain(certificate.map(|text| ["certificate".into(), text]))
}

fn yes_or_no(is: Option<bool>) -> String {
    is.map_or("-", |is| if is { "yes" } else { "no" }).into()
}

/// Formats an event. Control characters are replaced, because the text may come from other nodes.
fn event(event: &EventRow) -> String {
    format!("{}  {}\n", event.at, harmless(&event.text))
}

fn peers(peers: &[PeerRow]) -> String {
    let millis = |micros: u64| format!("{:.3} ms", micros as f64 / 1e3);
    let rows = peers.iter().map(|peer| {
        [
            peer.name.clone(),
            yes_or_no(Some(peer.connected)),
            or_dash(peer.round_trip_us.map(millis)),
            peer.failures.to_string(),
            or_dash(peer.last_failure.clone()),
            yes_or_no(peer.encrypted),
        ]
    });
    table(["NAME", "CONNECTED", "ROUND TRIP", "FAILED DIALS", "LAST FAILURE", "ENCRYPTED"], rows)
}

/// Formats a reply. The text ends with a newline.
pub(crate) fn render(reply: &Reply) -> String {
    match reply {
        Reply::Members(rows) => members(rows),
        Reply::Roster(rows) => roster(rows),
        Reply::Connections(connections) if connections.is_empty() => "no connections\n".into(),
        Reply::Connections(rows) => connections(rows),
        Reply::Peers(peers) if peers.is_empty() => "no peers\n".into(),
        Reply::Peers(rows) => peers(rows),
        Reply::Counters(counters) => table(
            ["COUNTER", "VALUE"],
            counters.iter().map(|(name, value)| [name.clone(), value.to_string()]),
        ),
        Reply::Joins(rows) if rows.is_empty() => "no joins in progress\n".into(),
        Reply::Joins(rows) => table(
            ["CONTACT", "ATTEMPTS", "LAST FAILURE"],
            rows.iter().map(|row| {
                let failure = or_dash(row.last_failure.clone());
                [row.contact.clone(), row.attempts.to_string(), failure]
            }),
        ),
        Reply::Neighbors(names) if names.is_empty() => "no neighbors\n".into(),
        Reply::Neighbors(names) => format!("{}\n", names.join("\n")),
        Reply::Views(views) => {
            let row = |view: &str, names: &[String]| [view.to_owned(), joined(names)];
            table(["VIEW", "NODES"], [row("active", &views.active), row("passive", &views.passive)])
        }
        Reply::Tree(tree) => table(["TREE", ""], tree_rows(tree)),
        Reply::Partitions(rows) if rows.is_empty() => "no injected partitions\n".into(),
        Reply::Partitions(rows) => table(
            ["PARTITION", "SENDS NOTHING TO", "ENDS IN"],
            rows.iter().map(|row| {
                let seconds = |millis: u64| format!("{} s", millis.div_ceil(1000));
                [row.id.clone(), joined(&row.nothing_to), or_dash(row.ends_in_ms.map(seconds))]
            }),
        ),
        Reply::Processes(rows) if rows.is_empty() => "no processes\n".into(),
        Reply::Processes(rows) => processes(rows),
        Reply::Overview(row) => application::overview(row),
        Reply::Shards(row) => application::shards(row),
        Reply::Calls(calls) => table(["CALLS", ""], call_rows(calls)),
        Reply::Tags(tags) if tags.is_empty() => "no tags\n".into(),
        Reply::Tags(tags) => format!("{}\n", tags.join("\n")),
        Reply::Health(health) => table(["HEALTH", ""], health_rows(health)),
        Reply::Event(row) => event(row),
        Reply::Done(text) => format!("{text}\n"),
        Reply::Error(text) => format!("error: {text}\n"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_aligned() {
        let rows = [["ü".into(), "1".into()], ["longer".into(), "22".into()]];
        assert_eq!(table(["A", "B"], rows), "A       B\nü       1\nlonger  22\n");
    }
}
