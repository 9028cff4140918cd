//! A node's counters, with their names and help texts.

use std::collections::BTreeMap;

use partisan_proto::connections::Counters;

use crate::driver::shared::NodeCounters;

/// A counter's name, help text and value. The names are those of `partisan ctl counters`.
type Counter = (&'static str, &'static str, u64);

/// A connection failure counter: its `reason` label, its name and its value.
type Failure = (&'static str, &'static str, u64);

/// The connection failure counters, by reason.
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
    ///
    /// [The manual](crate::manual::operations#counters-to-alert-on) says which ones to alert on. Each of those is the
    /// field of the same name, here or in `protocol`, with four exceptions: `messages_lost` is `losses.faults()`, `broadcasts_missed` is
    /// `protocol.broadcast.missed`, `broadcast_skips` is `protocol.broadcast.skipped`, and `reliable_expired` is
    /// `protocol.delivery.expired`.
    #[must_use]
    pub fn named(&self) -> BTreeMap<&'static str, u64> {
        let failures = failures(self).map(|(_, name, count)| (name, count));
        let others = all(self).into_iter().map(|(name, _, count)| (name, count));
        others.chain(failures).chain([("messages_lost", self.losses.faults())]).collect()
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
            "Messages without a receiver, or whose receiver exited before it took them.",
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
        ("servers_killed", "Keyed servers killed after their grace period.", all.servers_killed),
        ("runtime_lags", "Timers of the node that ran at least 20 ms late.", all.runtime_lags),
        (
            "casts_lost",
            "Casts, and messages of actors, that could not be sent or were refused.",
            all.casts_lost,
        ),
    ]
}

fn connections(all: &Counters) -> [Counter; 7] {
    [
        ("dialled", "Connections that this node dialed.", all.dialled),
        ("accepted", "Connections accepted.", all.accepted),
        ("established", "Completed handshakes.", all.established),
        ("encrypted", "Connections upgraded to TLS.", all.encrypted),
        ("sessions", "Sessions established.", all.sessions),
        ("pings", "Pings sent.", all.pings),
        ("stray_pongs", "Pongs that answered no outstanding ping.", all.stray_pongs),
    ]
}

fn on_demand(all: &Counters) -> [Counter; 8] {
    let counters = &all.on_demand;
    [
        ("on_demand_opened", "Sessions opened on demand.", counters.opened),
        (
            "on_demand_released",
            "Sessions kept open on demand after the overlay dropped them.",
            counters.released,
        ),
        ("on_demand_idle", "Sessions on demand closed because they were idle.", counters.idle),
        ("on_demand_lost", "Sessions on demand closed for any other reason.", counters.lost),
        ("on_demand_failed", "Failed waits for a session on demand.", counters.failed),
        (
            "on_demand_refused",
            "Requests of peers refused at on_demand.max_sessions.",
            counters.refused,
        ),
        (
            "on_demand_broadcasts",
            "Broadcasts that requested or announced an address.",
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
        ("membership_malformed", "Membership updates that were inconsistent.", counters.malformed),
        (
            "name_collisions",
            "Membership updates about a node whose ID collides with another node's.",
            counters.collisions,
        ),
        (
            "removals_crowded_out",
            "Removal records evicted early to make room for newer ones.",
            counters.crowded_out,
        ),
        (
            "partitions_refused",
            "Injected partitions that this node did not join, because there were too many.",
            all.partitions_refused,
        ),
    ]
}

/// The counters of HyParView's active and passive views. Other managers leave them at zero.
fn views(all: &Counters) -> [Counter; 12] {
    let views = &all.membership.views;
    [
        ("neighbors_gained", "Nodes that became a neighbor.", views.gained),
        ("neighbors_lost", "Neighbors whose session broke.", views.lost),
        ("neighbors_parted_with", "Neighbors that this node dropped.", views.parted),
        ("neighbors_that_parted", "Neighbors that dropped this node.", views.parted_by_peer),
        (
            "neighbor_refills",
            "Times that the active view was refilled after losing a neighbor.",
            views.refills,
        ),
        (
            "neighbor_refill_ms",
            "Total time spent refilling the active view.",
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
        ("joins_through_this_node", "Nodes that joined through this node.", views.joins),
        ("walks_ended_here", "Random walks of joining nodes that ended at this node.", views.walks),
        ("walk_hops", "Total hops of the random walks that ended at this node.", views.walk_hops),
        ("shuffles", "Shuffles that this node initiated.", views.shuffles),
    ]
}

fn broadcasts(all: &Counters) -> [Counter; 10] {
    let counters = &all.broadcast;
    [
        ("broadcasts_sent", "Messages that this node broadcast.", counters.sent),
        ("broadcasts_received", "Broadcasts that arrived for the first time.", counters.received),
        ("broadcast_payloads", "Payloads of broadcasts sent to neighbors.", counters.payloads),
        ("broadcast_duplicates", "Duplicate broadcast payloads received.", counters.duplicates),
        ("broadcast_grafts", "Broadcasts requested from neighbors.", counters.grafts),
        (
            "broadcasts_given_up",
            "Announced broadcasts that no neighbor could supply.",
            counters.given_up,
        ),
        ("broadcasts_missed", "Broadcasts that will never arrive.", counters.missed),
        ("broadcasts_refused", "Attempts to broadcast that met backpressure.", counters.refused),
        ("broadcast_skips", "Times that broadcasts stopped waiting for a node.", counters.skipped),
        ("broadcasts_forged", "Broadcasts with a forged origin.", counters.forged),
    ]
}

fn relays(all: &Counters) -> [Counter; 5] {
    let counters = &all.relay;
    [
        ("relays_sent", "Relayed messages that this node sent.", counters.sent),
        ("relays_transmitted", "Copies of relayed messages forwarded.", counters.transmitted),
        ("relays_delivered", "Relayed messages delivered here.", counters.delivered),
        ("relay_duplicates", "Duplicate relayed messages received.", counters.duplicates),
        ("relays_ended", "Relayed messages that could not be forwarded.", counters.ended),
    ]
}

fn reliable(all: &Counters) -> [Counter; 12] {
    let counters = &all.delivery;
    [
        ("reliable_sent", "Acknowledged messages sent, excluding retransmissions.", counters.sent),
        ("reliable_retransmitted", "Retransmissions of messages.", counters.retransmitted),
        (
            "reliable_superseded",
            "Messages of monotonic channels that a newer one replaced.",
            counters.superseded,
        ),
        ("reliable_acknowledged", "Messages that were acknowledged.", counters.acknowledged),
        ("reliable_expired", "Messages that were not acknowledged in time.", counters.expired),
        ("reliable_delivered", "Acknowledged messages delivered here.", counters.delivered),
        ("reliable_duplicates", "Duplicate acknowledged messages received.", counters.duplicates),
        (
            "reliable_refused",
            "Messages refused as too early or over capacity, which the sender retransmits.",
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
            "Causal messages delivered although a predecessor was missing.",
            counters.out_of_patience,
        ),
        (
            "reliable_out_of_order",
            "Ordered messages delivered although a predecessor was missing.",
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
            "Requests refused because a server or a connection was overloaded.",
            counters.overloaded,
        ),
        ("calls_timed_out", "Calls that timed out.", counters.timeouts),
        ("call_answers_late", "Replies that arrived after the call had completed.", counters.late),
        (
            "call_answers_unsent",
            "Replies dropped because the caller had gone or a queue was full.",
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
        let count = failures(&counters).len() + all(&counters).len() + 1;
        assert_eq!(counters.named().len(), count);
    }
}
