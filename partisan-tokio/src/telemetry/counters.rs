//! The counters of a node, each with its name and meaning.

use std::collections::BTreeMap;

use partisan_proto::Counters;

use crate::driver::shared::NodeCounters;

/// A name, its meaning and the count. Names are those of `partisan ctl counters`.
type Counter = (&'static str, &'static str, u64);

/// Why connections failed: the reason, the name of the counter, and the count.
type Failure = (&'static str, &'static str, u64);

/// Why connections failed, and how often.
pub(crate) fn failures(all: &NodeCounters) -> [Failure; 11] {
    let protocol = &all.protocol;
    [
        ("accept", "accept_errors", all.accept_errors),
        ("dial", "open_failed", protocol.open_failed),
        ("handshake_timeout", "handshake_timeouts", protocol.handshake_timeouts),
        ("refused", "refused", protocol.refused),
        ("refused_by_peer", "refused_by_peer", protocol.refused_by_peer),
        ("too_many", "too_many", protocol.too_many),
        ("malformed", "malformed", protocol.malformed),
        ("misbehaved", "misbehaved", protocol.misbehaved),
        ("tls", "tls_failures", protocol.tls_failures),
        ("ping_timeout", "ping_timeouts", protocol.ping_timeouts),
        ("stalled", "stalled", all.stalled),
    ]
}

impl NodeCounters {
    /// All counters by name, as `partisan ctl counters` shows them.
    #[must_use]
    pub fn named(&self) -> BTreeMap<&'static str, u64> {
        let failures = failures(self).map(|(_, name, count)| (name, count));
        let others = all(self).into_iter().map(|(name, _, count)| (name, count));
        others.chain(failures).collect()
    }
}

/// All counters besides [`failures`].
pub(crate) fn all(all: &NodeCounters) -> Vec<Counter> {
    let mut counters = driver(all).to_vec();
    counters.extend(connections(&all.protocol));
    counters.extend(on_demand(&all.protocol));
    counters.extend(membership(&all.protocol));
    counters.extend(views(&all.protocol));
    counters.extend(broadcasts(&all.protocol));
    counters.extend(relays(&all.protocol));
    counters.extend(reliable(&all.protocol));
    counters.extend(calls(&all.protocol));
    let killed = all.protocol.leases_lost;
    counters.push(("leases_lost", "Processes killed because they lost a lease.", killed));
    counters
}

fn driver(all: &NodeCounters) -> [Counter; 10] {
    [
        ("persist_failures", "Failed attempts to store the membership.", all.persist_failures),
        (
            "undeliverable",
            "Messages for a name without a mailbox, or for a process that had ended.",
            all.undeliverable,
        ),
        (
            "unopened",
            "Messages dropped because the application never opened the inbox.",
            all.unopened,
        ),
        (
            "unreceived",
            "Broadcasts without a subscriber, or for a process whose mailbox was full.",
            all.unreceived,
        ),
        (
            "uninterposed",
            "Messages to which the verdict of an interposer could not be applied.",
            all.uninterposed,
        ),
        ("reported_errors", "Errors that behaviors reported.", all.reported_errors),
        ("reported_warnings", "Warnings that behaviors reported.", all.reported_warnings),
        ("servers_killed", "Keyed servers killed at the end of their grace.", all.servers_killed),
        ("runtime_lags", "Timers of the node that ran at least 20 ms late.", all.runtime_lags),
        ("casts_lost", "Casts, and messages of actors, that could not be sent.", all.casts_lost),
    ]
}

fn connections(all: &Counters) -> [Counter; 7] {
    [
        ("dialled", "Connections that this node dialed.", all.dialled),
        ("accepted", "Connections accepted.", all.accepted),
        ("established", "Finished handshakes.", all.established),
        ("encrypted", "Connections that turned to TLS.", all.encrypted),
        ("sessions", "Sessions begun.", all.sessions),
        ("pings", "Pings sent.", all.pings),
        ("stray_pongs", "Pongs that answered no outstanding ping.", all.stray_pongs),
    ]
}

fn on_demand(all: &Counters) -> [Counter; 8] {
    let counters = &all.on_demand;
    [
        ("on_demand_opened", "Sessions that began on demand.", counters.opened),
        (
            "on_demand_released",
            "Sessions that went on after the overlay had dropped them.",
            counters.released,
        ),
        ("on_demand_idle", "Sessions on demand that ended because they were idle.", counters.idle),
        ("on_demand_lost", "Sessions on demand that ended in another way.", counters.lost),
        ("on_demand_failed", "Waits for a session on demand that failed.", counters.failed),
        (
            "on_demand_refused",
            "Requests of peers refused at on_demand.max_sessions.",
            counters.refused,
        ),
        (
            "on_demand_broadcasts",
            "Broadcasts that asked for an address or told one.",
            counters.broadcasts,
        ),
        (
            "on_demand_dropped",
            "Messages not sent because their session did not open.",
            counters.dropped,
        ),
    ]
}

fn membership(all: &Counters) -> [Counter; 5] {
    let counters = &all.membership;
    [
        (
            "members_refused",
            "Members or sessions refused because a limit was reached.",
            counters.refused,
        ),
        ("membership_malformed", "News of members that contradicted itself.", counters.malformed),
        (
            "name_collisions",
            "News of a node that has the identifier of another one.",
            counters.collisions,
        ),
        (
            "removals_crowded_out",
            "Removals forgotten early, to make room for newer ones.",
            counters.crowded_out,
        ),
        (
            "partitions_refused",
            "Injected partitions that this node did not join, because there were too many.",
            all.partitions_refused,
        ),
    ]
}

/// Only HyParView has these.
fn views(all: &Counters) -> [Counter; 12] {
    let views = &all.membership.views;
    [
        ("neighbors_gained", "Nodes that became a neighbor.", views.gained),
        ("neighbors_lost", "Neighbors whose session broke.", views.lost),
        ("neighbors_parted_with", "Neighbors that this node dropped.", views.parted),
        ("neighbors_that_parted", "Neighbors that dropped this node.", views.parted_by_peer),
        (
            "neighbor_refills",
            "Losses after which the node had as many neighbors again.",
            views.refills,
        ),
        (
            "neighbor_refill_ms",
            "Time that these refills took.",
            views.refill_time.as_millis() as u64,
        ),
        (
            "neighbor_requests_declined",
            "Neighbor requests that this node declined.",
            views.declined,
        ),
        (
            "neighbor_requests_declined_by_peers",
            "Neighbor requests of this node that others declined.",
            views.declined_by_peer,
        ),
        ("joins_through_this_node", "Newcomers that joined through this node.", views.joins),
        ("walks_ended_here", "Walks of newcomers that ended at this node.", views.walks),
        ("walk_hops", "Hops of these walks.", views.walk_hops),
        ("shuffles", "Shuffles that this node began.", views.shuffles),
    ]
}

fn broadcasts(all: &Counters) -> [Counter; 8] {
    let counters = &all.broadcast;
    [
        ("broadcasts_sent", "Messages that this node broadcast.", counters.sent),
        ("broadcasts_received", "Broadcasts that arrived for the first time.", counters.received),
        ("broadcast_payloads", "Payloads of broadcasts sent to neighbors.", counters.payloads),
        ("broadcast_duplicates", "Payloads that had arrived before.", counters.duplicates),
        ("broadcast_grafts", "Broadcasts requested from neighbors.", counters.grafts),
        (
            "broadcasts_given_up",
            "Announced broadcasts that no neighbor could supply.",
            counters.given_up,
        ),
        ("broadcasts_missed", "Broadcasts that will never arrive.", counters.missed),
        ("broadcasts_forged", "Broadcasts with a forged origin.", counters.forged),
    ]
}

fn relays(all: &Counters) -> [Counter; 5] {
    let counters = &all.relay;
    [
        ("relays_sent", "Relayed messages that this node sent.", counters.sent),
        ("relays_transmitted", "Relayed messages passed on, each copy.", counters.transmitted),
        ("relays_delivered", "Relayed messages delivered here.", counters.delivered),
        ("relay_duplicates", "Relayed messages that had arrived before.", counters.duplicates),
        ("relays_ended", "Relayed messages that got stuck here.", counters.ended),
    ]
}

fn reliable(all: &Counters) -> [Counter; 12] {
    let counters = &all.delivery;
    [
        ("reliable_sent", "Acknowledged messages sent, each once.", counters.sent),
        ("reliable_retransmitted", "Transmissions after the first.", counters.retransmitted),
        (
            "reliable_superseded",
            "Messages of monotonic channels that a newer one replaced.",
            counters.superseded,
        ),
        ("reliable_acknowledged", "Messages that were acknowledged.", counters.acknowledged),
        ("reliable_expired", "Messages that were not acknowledged in time.", counters.expired),
        ("reliable_delivered", "Acknowledged messages delivered here.", counters.delivered),
        ("reliable_duplicates", "Messages delivered here before.", counters.duplicates),
        (
            "reliable_refused",
            "Messages that came too early or found no room, and come again.",
            counters.refused,
        ),
        (
            "reliable_overtaken",
            "Ordered messages that arrived too late and were dropped.",
            counters.overtaken,
        ),
        (
            "reliable_unknown_label",
            "Causal messages with a label that is not configured here.",
            counters.unknown_label,
        ),
        (
            "reliable_out_of_patience",
            "Causal messages delivered without an earlier one.",
            counters.out_of_patience,
        ),
        (
            "reliable_out_of_order",
            "Ordered messages delivered without an earlier one.",
            counters.out_of_order,
        ),
    ]
}

fn calls(all: &Counters) -> [Counter; 6] {
    let counters = &all.calls;
    [
        ("calls_made", "Calls that processes of this node made.", counters.asked),
        ("calls_served", "Requests that this node passed to a process.", counters.served),
        (
            "calls_refused",
            "Requests refused because a server or a connection had too much to do.",
            counters.overloaded,
        ),
        ("calls_timed_out", "Calls without an answer in time.", counters.timeouts),
        ("call_answers_late", "Answers that arrived after the call had ended.", counters.late),
        (
            "call_answers_unsent",
            "Answers whose caller had gone, or that found no room.",
            counters.unsent,
        ),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_two_counters_share_a_name() {
        let counters = NodeCounters::default();
        let count = failures(&counters).len() + all(&counters).len();
        assert_eq!(counters.named().len(), count);
    }
}
