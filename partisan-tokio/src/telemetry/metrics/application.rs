//! The metrics of an [`Overview`]. Features that the application does not use have none.

use std::borrow::Cow;

use partisan_proto::processes::overview::{
    Groups, Keyed, KeyedDetails, Leases, Mailboxes, Overview, Topics, Total,
};

use super::{Kind, Labels, Metric};
use crate::telemetry::sample::by_kind;

/// The metrics whose labels stay the same while the node runs.
pub(crate) fn sums(overview: &Overview) -> Vec<Metric> {
    let mut all = mailboxes(&overview.mailboxes);
    all.extend(overview.groups.iter().flat_map(groups));
    all.extend(overview.topics.iter().flat_map(topics));
    all.extend(overview.leases.iter().flat_map(|it| leases(it, &overview.problems)));
    let keyed = keyed(&overview.keyed).into_iter().chain(details(&overview.keyed));
    let keyed = keyed.chain([shed(&overview.keyed)]);
    all.extend(keyed.filter(|metric| !metric.values.is_empty()));
    all
}

/// The metrics that are labeled with the names of mailboxes, groups and topics. Each name creates a
/// time series, so nearly empty mailboxes and old losses are omitted to limit cardinality.
pub(crate) fn lists(Overview { mailboxes, groups, topics, .. }: &Overview) -> Vec<Metric> {
    let behind = mailboxes.fullest.iter().filter(|row| row.is_behind());
    let groups = groups.iter().flat_map(|groups| &groups.largest);
    let largest = topics.iter().flat_map(|topics| &topics.largest);
    let losses = topics.iter().flat_map(|topics| &topics.losses).filter(|loss| loss.is_recent());

    let all = [
        list(
            "behind_messages",
            "Messages queued for the most backlogged receivers.",
            "receiver",
            behind.map(|row| (row.title(), row.messages as f64)),
        ),
        list(
            "largest_group_members",
            "Members of the largest groups.",
            "group",
            groups.map(|group| (&*group.name, group.members as f64)),
        ),
        list(
            "largest_topic_subscribers",
            "Subscribers on this node of its largest topics.",
            "topic",
            largest.map(|topic| (&*topic.name, topic.subscribers as f64)),
        ),
        list(
            "losing_topic_missed",
            "Publications missed on this node, for topics with a loss or a gap in the last minute.",
            "topic",
            losses.map(|loss| (&*loss.name, loss.missed as f64)),
        ),
    ];
    all.into_iter().filter(|metric| !metric.values.is_empty()).collect()
}

/// Builds a gauge. Only the first row per label is kept, because Prometheus rejects duplicates.
fn list<'a>(
    name: &str,
    help: &'static str,
    label: &'static str,
    rows: impl Iterator<Item = (&'a str, f64)>,
) -> Metric {
    let mut values: Vec<(Labels, f64)> = Vec::new();
    for (text, value) in rows {
        let labels = vec![(label, Cow::Owned(text.to_owned()))];
        if values.iter().all(|(other, _)| *other != labels) {
            values.push((labels, value));
        }
    }
    Metric::new(Kind::Gauge, name, help, values)
}

fn gauge(name: &str, help: &'static str, count: usize) -> Metric {
    Metric::gauge(name, help, count as f64)
}

fn mailboxes(all: &Mailboxes) -> Vec<Metric> {
    let metric = |name, help, value: fn(&Total) -> usize| {
        list(name, help, "mailbox", by_kind(all).map(|(kind, total)| (kind, value(total) as f64)))
    };
    let fullest = all.fullest.iter().map(|row| row.messages).max().unwrap_or(0);
    vec![
        metric("mailboxes", "Mailboxes that exist.", |total| total.mailboxes),
        metric("mailbox_messages", "Messages that wait in mailboxes.", |total| total.messages),
        metric("mailbox_bytes", "Bytes that wait in mailboxes.", |total| total.bytes),
        metric("full_mailboxes", "Mailboxes that apply backpressure.", |total| total.full),
        gauge("fullest_mailbox_messages", "Messages in the fullest mailbox.", fullest),
    ]
}

fn groups(Groups { counts, .. }: &Groups) -> [Metric; 3] {
    [
        gauge("groups", "Groups of the cluster that have a member.", counts.groups),
        gauge("group_members", "Members of all groups of the cluster.", counts.members),
        gauge("group_local_members", "Members of groups on this node.", counts.local_members),
    ]
}

fn topics(topics: &Topics) -> [Metric; 7] {
    let counter = |name, help, count: u64| {
        Metric::new(Kind::Counter, name, help, vec![(Labels::new(), count as f64)])
    };
    let counts = &topics.counts;
    [
        gauge("topics", "Topics of the cluster.", counts.topics),
        gauge("local_topics", "Topics with a subscriber on this node.", counts.local_topics),
        gauge("topic_subscribers", "Subscriptions on this node.", counts.subscribers),
        gauge("topic_requests_waiting", "Requests that wait in the topic server.", topics.waiting),
        counter("topic_published", "Publications of this node.", topics.published),
        counter("topic_missed", "Publications missed, for each subscriber here.", topics.missed),
        counter("topic_gaps", "Possible losses of an unknown number of publications.", topics.gaps),
    ]
}

fn leases(leases: &Leases, problems: &[String]) -> [Metric; 7] {
    let majority = leases.has_majority().into();
    [
        gauge("lease_voters", "Nodes that vote on leases.", leases.voters.len()),
        gauge("lease_voters_connected", "Connected voters, with this node.", leases.connected()),
        gauge("lease_majority", "1 if more than half of the voters are connected.", majority),
        gauge("leases_held", "Leases that processes of this node hold.", leases.held),
        gauge("lease_requests_waiting", "Requests for leases that wait for votes.", leases.waiting),
        gauge("lease_voter_starting", "1 while this voter starts.", leases.is_starting.into()),
        gauge("lease_problems", "Problems that block leases or fencing tokens.", problems.len()),
    ]
}

fn keyed(kinds: &[Keyed]) -> [Metric; 7] {
    let metric = |kind, name, help, value: fn(&Keyed) -> f64| {
        let label = |keyed: &Keyed| vec![("kind", Cow::Owned(keyed.kind.clone()))];
        Metric::new(kind, name, help, kinds.iter().map(|it| (label(it), value(it))).collect())
    };
    [
        metric(Kind::Gauge, "keyed_hosts", "Nodes that take shards.", |it| it.hosts() as f64),
        metric(Kind::Gauge, "keyed_shards", "Shards of this node.", |it| it.shards.len() as f64),
        metric(Kind::Gauge, "keyed_servers", "Servers on this node.", |it| it.servers as f64),
        metric(Kind::Gauge, "keyed_calls_waiting", "Calls in the router.", |it| it.waiting as f64),
        metric(Kind::Counter, "keyed_calls_failed", "Calls that failed.", |it| it.failed as f64),
        metric(Kind::Counter, "keyed_calls_succeeded", "Calls that got a reply.", |it| {
            it.calls.as_ref().map_or(0.0, |calls| calls.succeeded as f64)
        }),
        metric(Kind::Counter, "keyed_calls_canceled", "Calls that their callers dropped.", |it| {
            it.calls.as_ref().map_or(0.0, |calls| calls.canceled as f64)
        }),
    ]
}

fn shed(kinds: &[Keyed]) -> Metric {
    let kinds = kinds.iter().filter_map(|keyed| Some((&keyed.kind, keyed.details?.shed?)));
    let values = kinds.flat_map(|(kind, shed)| {
        let limits =
            [("stated", shed.stated), ("automatic", shed.automatic), ("threads", shed.threads)];
        limits.map(|(limit, count)| {
            (vec![("kind", Cow::Owned(kind.clone())), ("limit", limit.into())], count as f64)
        })
    });
    Metric::new(
        Kind::Counter,
        "keyed_shed",
        "Requests and starts that were shed.",
        values.collect(),
    )
}

fn details(kinds: &[Keyed]) -> [Metric; 5] {
    let metric = |kind, name, help, value: fn(KeyedDetails) -> usize| {
        let values = kinds.iter().filter_map(|keyed| {
            Some((vec![("kind", Cow::Owned(keyed.kind.clone()))], value(keyed.details?) as f64))
        });
        Metric::new(kind, name, help, values.collect())
    };
    let gauge = Kind::Gauge;
    let counter = Kind::Counter;
    [
        metric(gauge, "keyed_drained", "1 if this node is drained.", |it| it.is_drained.into()),
        metric(gauge, "keyed_shards_moving", "Shards that wait to move.", |it| it.moving),
        metric(counter, "keyed_shard_moves", "Shards that were handed over.", |it| it.moves),
        metric(counter, "keyed_vote_waits", "Shards that got no votes.", |it| it.vote_waits),
        metric(counter, "keyed_crashes", "Servers that crashed or were killed.", |it| it.crashes),
    ]
}
