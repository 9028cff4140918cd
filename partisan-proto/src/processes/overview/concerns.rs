//! Derives human-readable alerts for operators from an overview.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt::Display;

use super::{Keyed, Leases, Loss, Mailbox, Overview, Role};
use crate::types::Duration;

/// How many mailboxes or topics a concern names.
const MAX_NAMED: usize = 3;
/// A key is overloaded if its queue may take this long, however few requests it holds.
const MAX_QUEUE_DELAY: Duration = Duration::from_secs(1);
const STARTING: &str = "this voter gives no votes or no fencing tokens yet";

impl<N: Display> Overview<N> {
    /// What needs attention, the most serious first: [warnings](Overview::warnings),
    /// [problems](Overview::problems), voters that are missing or starting, keyed servers that
    /// cannot run, hosts on probation or behind a dead link, keys that fail or are overloaded, topics with a [recent](Loss::is_recent) loss,
    /// and receivers that are [behind](Mailbox::is_behind).
    #[must_use]
    #[doc(alias = "alerts")]
    pub fn concerns(&self) -> Vec<String> {
        let losses = self.topics.iter().flat_map(|topics| &topics.losses);
        let losses = losses.filter(|loss| loss.is_recent()).map(loss);
        let behind = self.mailboxes.fullest.iter().filter(|row| row.is_behind()).map(behind);
        let voters = self.leases.iter().filter_map(voters);
        let starting = self.leases.iter().filter(|leases| leases.is_starting).map(|_| STARTING);
        (self.warnings.iter().chain(&self.problems).cloned())
            .chain(voters)
            .chain(starting.map(String::from))
            .chain(self.keyed.iter().filter_map(keyed))
            .chain(self.keyed.iter().filter_map(on_probation))
            .chain(self.keyed.iter().filter_map(detours))
            .chain(self.keyed.iter().filter_map(failing))
            .chain(self.keyed.iter().filter_map(|keyed| overloaded(keyed, &self.mailboxes.fullest)))
            .chain(list("subscribers missed publications in the last minute", losses))
            .chain(list("behind", behind))
            .collect()
    }
}

fn voters<N: Display>(leases: &Leases<N>) -> Option<String> {
    let missing = leases.voters.iter().filter(|voter| !voter.is_connected);
    let connected = leases.connected();
    let all = leases.voters.len();
    let verdict = if leases.has_majority() { "" } else { "no majority, so no leases: " };
    let head = format!("{verdict}{connected} of {all} voters connected; missing");
    list(&head, missing.map(|voter| voter.node.to_string()))
}

fn keyed<N>(keyed: &Keyed<N>) -> Option<String> {
    let problem = match keyed.role {
        _ if keyed.hosts() == 0 => "no node takes shards, so calls wait and fail",
        Role::CutOff => "this node takes no shards until a majority of the voters answers",
        _ if keyed.details.is_some_and(|it| it.is_drained) => "this node is drained",
        Role::Host | Role::Client | Role::Leaving => return None,
    };
    Some(format!("{}: {problem}", keyed.kind))
}

fn on_probation<N: Display>(keyed: &Keyed<N>) -> Option<String> {
    let head =
        format!("{}: on probation after repeated crashes or losses of the quorum", keyed.kind);
    list(&head, keyed.on_probation.iter().map(N::to_string))
}

fn detours<N: Display>(keyed: &Keyed<N>) -> Option<String> {
    let paths = keyed.detours.iter().map(|it| format!("to {} through {}", it.host, it.relay));
    list(&format!("{}: the link is down, so calls take a detour", keyed.kind), paths)
}

fn failing<N>(keyed: &Keyed<N>) -> Option<String> {
    let keys = keyed.calls.as_ref()?.failing.iter();
    let keys = keys.map(|row| format!("{} ({})", row.key, row.failed));
    list(&format!("{}: keys with failed calls in the last minute", keyed.kind), keys)
}

/// Lists the keys whose queued messages would take `MAX_QUEUE_DELAY` or more, at the duration of
/// the key's slowest handler.
fn overloaded<N>(keyed: &Keyed<N>, mailboxes: &[Mailbox]) -> Option<String> {
    let keys = keyed.calls.as_ref()?.slowest.iter().filter_map(|row| {
        let label = format!("{}/{}", keyed.kind, row.key);
        let waiting = mailboxes.iter().find(|mailbox| mailbox.label == label)?.messages;
        let delay = row.duration.saturating_mul(waiting.try_into().unwrap_or(u32::MAX));
        (delay >= MAX_QUEUE_DELAY)
            .then(|| format!("{} ({waiting} waiting, up to {:.1?} each)", row.key, row.duration))
    });
    list(&format!("{}: slow keys", keyed.kind), keys)
}

fn loss(Loss { name, missed, .. }: &Loss) -> String {
    if *missed == 0 { format!("{name} (a gap)") } else { format!("{name} ({missed})") }
}

fn behind(row: &Mailbox) -> String {
    let full = if row.is_full { ", full" } else { "" };
    format!("{} ({} waiting{full})", row.title(), row.messages)
}

/// Formats `head` with the first [`MAX_NAMED`] items. `None` if there are no items.
fn list(head: &str, mut items: impl Iterator<Item = String>) -> Option<String> {
    let named: Vec<String> = items.by_ref().take(MAX_NAMED).collect();
    let more = if items.next().is_some() { " and more" } else { "" };
    (!named.is_empty()).then(|| format!("{head}: {}{more}", named.join(", ")))
}
