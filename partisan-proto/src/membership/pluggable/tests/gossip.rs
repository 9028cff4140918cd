//! Tests of gossip: how updates spread, and how much traffic they cost.

use super::*;
use crate::types::Duration;
use crate::wire::{Frame, MAX_DELTA, Request, Summary, encode};

const A: ConnectionId = ConnectionId::accepted(2);

fn bytes(message: &ControlMessage) -> usize {
    let mut frame = Vec::new();
    encode(&Frame::Control(message.clone()), &mut frame);
    frame.len()
}

fn summaries(output: &Output) -> Vec<&Summary> {
    let sent = output.sent().into_iter();
    let summary = |(_, message)| match message {
        &ControlMessage::Gossip(Gossip::Summary(ref summary)) => Some(summary),
        _ => None,
    };
    sent.filter_map(summary).collect()
}

fn requests(output: &Output) -> Vec<NodeId> {
    let sent = output.sent().into_iter();
    let nodes = sent.filter_map(|(_, message)| match message {
        ControlMessage::Gossip(Gossip::Request(request)) => Some(request.nodes.to_vec()),
        _ => None,
    });
    nodes.flatten().collect()
}

/// A node that is connected to `a` and has learned `count` more members from it.
fn with_members(count: u16) -> (Machine<Pluggable>, Arc<NodeSpec>) {
    let mut machine = started();
    let a = member(&mut machine, "a", 2);
    let specs = (0..count).map(|i| spec_at(&alloc::format!("x{i}"), 100 + i));
    let entries: Vec<_> = specs.map(|spec| entry_of(&spec, 1, 1)).collect();
    for chunk in entries.chunks(MAX_DELTA) {
        machine.receive(instance(&a, 1), delta(chunk));
    }
    machine.pass(Duration::from_millis(200));
    (machine, a)
}

/// The digest of the node's member set, captured from the message that it sends when it dials.
fn own_digest(machine: &mut Machine<Pluggable>) -> ControlMessage {
    let probe = spec_at("probe", 9_999);
    let output = machine.up(&probe, 1, ConnectionId::dialled(9_999), None);
    machine.down(instance(&probe, 1));
    let mut sent = output.sent().into_iter();
    let digest = |m: &&ControlMessage| matches!(m, ControlMessage::Gossip(Gossip::Digest(_)));
    sent.find_map(|(_, m)| Some(m).filter(digest)).unwrap().clone()
}

#[test]
fn an_equal_digest_is_answered_only_the_first_time() {
    let (mut machine, a) = with_members(5);
    let same = own_digest(&mut machine);

    // The dialer waits for a reply to the first digest of a session.
    let first = machine.receive(instance(&a, 1), same.clone());
    assert_eq!(first.sent(), [(A, &same)]);

    let second = machine.receive(instance(&a, 1), same);
    assert!(second.actions.is_empty());
}

#[test]
fn a_joining_node_without_members_gets_all_entries_without_a_summary() {
    let (mut machine, _) = with_members(5);
    let joiner = spec_at("j", 50);
    let mut alone = Machine::new(me(&joiner, 1), {
        Pluggable::new(&me(&joiner, 1), config(), &SEED, None).unwrap()
    });
    alone.start();
    let first_digest = own_digest(&mut alone);

    let membership = ConnectionId::accepted(50);
    machine.up(&joiner, 1, membership, None);
    machine.receive(instance(&joiner, 1), delta(&[entry_of(&joiner, 1, 1)]));
    let output = machine.receive(instance(&joiner, 1), first_digest);

    // This node, `a` and the five others.
    assert_eq!(sent_entries(&output, membership).len(), 7);
    assert!(summaries(&output).is_empty());
    assert_eq!(digests(&output), 1);
}

#[test]
fn a_different_digest_is_answered_with_a_summary_of_everything() {
    let (mut machine, a) = with_members(2_000);
    let other = digest(Digest { entries: 3, hash: 3 });
    let output = machine.receive(instance(&a, 1), other);

    let chunks = summaries(&output);
    assert_eq!(chunks.len(), 2);
    assert_eq!(chunks[0].first.as_u64(), 0);
    assert_eq!(chunks[0].last.as_u64() + 1, chunks[1].first.as_u64());
    assert_eq!(chunks[1].last.as_u64(), u64::MAX);
    let entry_count: usize = chunks.iter().map(|chunk| chunk.entries.len()).sum();
    // Including this node and `a`.
    assert_eq!(entry_count, 2_002);
}

#[test]
fn a_summary_is_answered_with_newer_entries_and_a_request_for_missing_ones() {
    let (mut machine, a) = with_members(3);
    // The summary comes from a set that has `new` and a later `x0`, but neither `x1` nor `x2`.
    let mut other = started();
    other.me = machine.me.clone();
    let newer = spec_at("x0", 100);
    let new = spec_at("new", 70);
    let known = member(&mut other, "a", 2);
    let entries = [entry_of(&newer, 5, 5), entry_of(&new, 1, 1)];
    other.receive(instance(&known, 1), delta(&entries));
    let output = other.receive(instance(&known, 1), digest(Digest::default()));
    let summary = summaries(&output)[0].clone();

    let answer = machine.receive(instance(&a, 1), ControlMessage::Gossip(Gossip::Summary(summary)));

    let mut wanted = requests(&answer);
    wanted.sort_unstable();
    let mut expected = vec![newer.id(), new.id()];
    expected.sort_unstable();
    assert_eq!(wanted, expected);

    let mut sent: Vec<_> = sent_entries(&answer, A).iter().map(|entry| entry.node).collect();
    sent.sort_unstable();
    let mut expected: Vec<_> = ["x1", "x2"].map(|name| spec_at(name, 1).id()).into();
    expected.sort_unstable();
    assert_eq!(sent, expected);
}

#[test]
fn a_summary_out_of_order_or_range_is_ignored() {
    let (mut machine, a) = with_members(3);
    let output = machine.receive(instance(&a, 1), digest(Digest::default()));
    let good = summaries(&output)[0].clone();
    let reversed = good.entries.iter().rev().copied();
    let first = good.first;
    let last = good.last;
    let bad = [
        Summary { entries: Bounded::from_first(reversed), ..good.clone() },
        Summary { last: first, ..good.clone() },
        Summary { first: last, last: first, entries: Bounded::new() },
    ];

    for summary in bad {
        let message = ControlMessage::Gossip(Gossip::Summary(summary));
        assert!(machine.receive(instance(&a, 1), message).actions.is_empty());
    }
}

#[test]
fn a_request_is_answered_even_for_what_is_unknown() {
    let (mut machine, a) = with_members(1);
    let known = spec_at("x0", 100);
    let unknown = spec_at("unknown", 1);
    let nodes = Bounded::from_first([known.id(), unknown.id()]);
    let request = ControlMessage::Gossip(Gossip::Request(Request { nodes }));

    let output = machine.receive(instance(&a, 1), request);
    assert_eq!(sent_entries(&output, A), [entry_of(&known, 1, 1), removal(unknown.id(), 0)]);
}

#[test]
fn the_first_contact_announces_a_join_to_all_peers_and_other_updates_use_the_fanout() {
    let mut machine = started();
    for port in 2..12 {
        member(&mut machine, &alloc::format!("p{port}"), port);
    }

    let recipients_of = |output: &Output, node: NodeId| {
        let peers = 2..30;
        let has = |port: &u64| {
            let entries = sent_entries(output, ConnectionId::accepted(*port));
            entries.iter().any(|entry| entry.node == node)
        };
        peers.filter(has).count()
    };

    // The node has ten peers, and the fanout is 3.
    let p2 = spec_at("p2", 2);
    let indirect = spec_at("h", 20);
    let output = machine.receive(instance(&p2, 1), delta(&[entry_of(&indirect, 1, 1)]));
    assert_eq!(recipients_of(&output, indirect.id()), 3);
    assert!(sent_entries(&output, ConnectionId::accepted(2)).is_empty());

    machine.pass(Duration::from_secs(1));
    let direct = spec_at("d", 21);
    machine.up(&direct, 1, ConnectionId::accepted(21), None);
    let output = machine.receive(instance(&direct, 1), delta(&[entry_of(&direct, 1, 1)]));
    assert_eq!(recipients_of(&output, direct.id()), 3, "it may have met other nodes before");

    // Its digest shows that the joining node knows only itself.
    machine.receive(instance(&direct, 1), digest_of(&[entry_of(&direct, 1, 1)]));
    let output = machine.pass(Duration::from_millis(200));
    assert_eq!(recipients_of(&output, direct.id()), 10);

    // An entry that is already known is not forwarded.
    machine.pass(Duration::from_secs(1));
    let output = machine.receive(instance(&p2, 1), delta(&[entry_of(&direct, 1, 1)]));
    assert!(output.actions.is_empty());
}

#[test]
fn updates_are_batched_and_deduplicated_by_node() {
    let mut machine = started();
    let a = member(&mut machine, "a", 2);
    member(&mut machine, "b", 3);
    let b = ConnectionId::accepted(3);
    let hear = |machine: &mut Machine<Pluggable>, name: &str, incarnation| {
        let entry = entry_of(&spec_at(name, 20), incarnation, 1);
        machine.receive(instance(&a, 1), delta(&[entry]))
    };

    assert_eq!(sent_entries(&hear(&mut machine, "x", 1), b).len(), 1);

    for incarnation in 2..10 {
        assert!(hear(&mut machine, "x", incarnation).sent().is_empty());
        assert!(hear(&mut machine, "y", incarnation).sent().is_empty());
    }

    let later = machine.pass(Duration::from_millis(100));
    assert_eq!(later.sent().len(), 1);
    // One entry each for `x` and `y`.
    assert_eq!(sent_entries(&later, b).len(), 2);
}

#[test]
fn a_member_that_restarts_replaces_its_spec() {
    let mut machine = started();
    let a = member(&mut machine, "a", 2);
    let moved = spec_at("a", 77);

    let output = machine.receive(instance(&a, 1), delta(&[entry_of(&moved, 2, 1)]));

    let patient = machine.me.instance.node > moved.id();
    let keep = Change::Keep { instance: instance(&moved, 2), spec: moved.clone(), patient };
    assert_eq!(output.changes, [keep, Change::MembersChanged]);
    let spec = moved;
    let incarnation = Incarnation(2);
    assert_eq!(output.notifications(), [&Notification::MemberJoined { spec, incarnation }]);
    assert_eq!(machine.names(), ["a", "m"]);
}

#[test]
fn the_member_with_the_lower_id_dials_first() {
    let (machine, _) = with_members(20);
    let mut again = started();
    let a = member(&mut again, "a", 2);
    let specs = (0..20).map(|i| spec_at(&alloc::format!("x{i}"), 100 + i));
    let entries: Vec<_> = specs.map(|spec| entry_of(&spec, 1, 1)).collect();

    let output = again.receive(instance(&a, 1), delta(&entries));

    let own = machine.me.instance.node;
    let mut patient = 0;
    for change in &output.changes {
        if let Change::Keep { instance, patient: waits, .. } = change {
            assert_eq!(*waits, own > instance.node);
            patient += usize::from(*waits);
        }
    }
    // Both cases have occurred.
    assert!((1..20).contains(&patient));
}

#[test]
fn large_entries_are_split_into_deltas_that_fit_a_frame() {
    let mut machine = started();
    let a = member(&mut machine, "a", 2);
    let long = "x".repeat(200);
    let mut nodes = Vec::new();
    for i in 0..200 {
        let spec = spec_at(&alloc::format!("{long}{i}"), 1);
        nodes.push(spec.id());
        machine.receive(instance(&a, 1), delta(&[entry_of(&spec, 1, 1)]));
    }
    machine.pass(Duration::from_secs(1));

    let nodes = Bounded::from_first(nodes);
    let request = ControlMessage::Gossip(Gossip::Request(Request { nodes }));
    let output = machine.receive(instance(&a, 1), request);

    assert_eq!(sent_entries(&output, A).len(), 200);
    assert!(output.sent().len() > 1);
    for (_, message) in output.sent() {
        // The 48 KiB of entries that a delta may have, and a margin for the framing.
        assert!(bytes(message) <= (48 << 10) + 64);
    }
}

#[test]
fn tombstones_beyond_the_limit_are_evicted() {
    let config = PluggableConfig { max_removals: 3, ..config() };
    let mut machine = machine("m", 1, 10, config, None);
    let mut stored = machine.start();
    let a = member(&mut machine, "a", 2);

    for port in 10..20 {
        let node = spec_at(&alloc::format!("x{port}"), port).id();
        machine.pass(Duration::from_secs(1));
        stored = machine.receive(instance(&a, 1), delta(&[removal(node, 1)]));
    }

    let snapshot = Snapshot::decode(stored.persisted()[0]).unwrap();
    let removals = snapshot.entries.iter().filter(|e| e.presence.is_none());
    assert_eq!(removals.count(), 3);
}

// Several nodes.

#[test]
fn a_join_is_merged_within_one_round_trip() {
    let mut mesh = cluster(8);
    let joiner = nodes(9).machines.pop().unwrap();
    let mut machines = core::mem::take(&mut mesh.machines);
    machines.push(joiner);
    mesh.machines = machines;
    mesh.persisted.push(0);

    mesh.join(8, 0);
    mesh.hop();
    mesh.hop();
    assert_eq!(mesh.machines[8].names().len(), 9);

    mesh.hop();
    for machine in &mesh.machines {
        assert_eq!(machine.names().len(), 9);
    }
}

#[test]
fn a_join_between_two_clusters_merges_them() {
    let mut mesh = nodes(8);
    // The nodes 0 to 3 form one cluster, and the nodes 4 to 7 another.
    for i in [1, 2, 3] {
        mesh.join(i, 0);
        mesh.join(i + 4, 4);
        mesh.settle();
    }
    assert_eq!(mesh.machines[0].names().len(), 4);

    mesh.join(7, 2);
    mesh.pass(Duration::from_secs(1));

    for machine in &mesh.machines {
        assert_eq!(machine.names().len(), 8);
    }
    let ended = |(at, n): &&(usize, Notification)| {
        *at == 7 && matches!(n, Notification::JoinEnded { result: Ok(_) })
    };
    // Node 7 has joined node 4, and then node 2.
    assert_eq!(mesh.notifications.iter().filter(ended).count(), 2);
}

#[test]
fn nodes_that_all_join_at_once_converge() {
    let mut mesh = nodes(20);
    for i in 1..20 {
        mesh.join(i, i - 1);
    }
    mesh.pass(Duration::from_secs(2));
    for machine in &mesh.machines {
        assert_eq!(machine.names().len(), 20);
    }
}

/// The total bytes and messages that a stable cluster sends in one round.
fn round_cost(count: usize) -> (usize, usize) {
    let mut mesh = cluster(count);
    mesh.pass(Duration::from_secs(11));
    (mesh.bytes, mesh.messages) = (0, 0);
    let persisted: usize = mesh.persisted.iter().sum();
    mesh.pass(Duration::from_secs(10));
    assert_eq!(mesh.persisted.iter().sum::<usize>(), persisted);
    (mesh.bytes, mesh.messages)
}

/// The maximum size of a digest frame: the prefix, two tags, and a count and a hash as varints.
const MAX_DIGEST_FRAME: usize = 5 + 2 + 5 + 10;

#[test]
fn a_round_of_one_node_among_a_thousand_costs_three_digests() {
    let mut machine = started();
    for port in 2..1_002 {
        let spec = spec_at(&alloc::format!("p{port}"), port);
        machine.up(&spec, 1, ConnectionId::dialled(u64::from(port)), None);
        machine.receive(instance(&spec, 1), delta(&[entry_of(&spec, 1, 1)]));
    }
    machine.pass(Duration::from_secs(1));

    let output = machine.fire(Timer::Gossip);
    let sent = output.sent();
    assert_eq!(sent.len(), 3);
    assert!(sent.iter().all(|(_, message)| bytes(message) <= MAX_DIGEST_FRAME));
}

#[test]
fn a_change_costs_only_the_changed_entry() {
    let (mut machine, a) = with_members(1_000);
    member(&mut machine, "b", 3);

    let moved = spec_at("x7", 7);
    let output = machine.receive(instance(&a, 1), delta(&[entry_of(&moved, 2, 1)]));

    let sent = output.sent();
    assert_eq!(sent.len(), 1);
    assert!(bytes(sent[0].1) < 80, "{}", bytes(sent[0].1));
}

/// Prints the table in the documentation of [`full`](crate::membership::pluggable::full):
/// `cargo test -p partisan-proto the_cost_of_a_round -- --ignored --nocapture`.
#[test]
#[ignore = "nightly tier"]
fn nightly_the_cost_of_a_round_does_not_grow_with_the_cluster() {
    let mut per_node = Vec::new();
    for count in [10, 30, 100] {
        let (bytes, messages) = round_cost(count);
        assert_eq!(messages, 3 * count, "one digest for each contacted peer");
        assert!(bytes <= messages * MAX_DIGEST_FRAME, "{bytes} for {messages}");
        let entry = entry_of(&spec_at("p100", 9_000), 1_700_000_000_000, 1_700_000_000_000);
        let state = count * postcard::to_allocvec(&entry).unwrap().len();
        let whole = state * (count - 1);
        std::println!("{count:>5} nodes: {:>3} B per node and round; {whole:>9} B", bytes / count);
        per_node.push(bytes / count);
    }

    let min = per_node.iter().min().unwrap();
    let max = per_node.iter().max().unwrap();
    assert!(max - min <= 12, "{per_node:?}");
}
