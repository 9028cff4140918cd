//! A node with many members limits the rate at which it persists its state.

use std::sync::Arc;

use partisan_proto::config::{ClientServerConfig, ManagerConfig};
use partisan_proto::interface::Snapshot;
use partisan_proto::types::Ticket;
use partisan_proto::wire::{Entry, Presence};
use partisan_proto::{
    Action, Channels, Command, Config, Duration, Event, Incarnation, Instant, Node, NodeOptions,
    NodeSpec, Outbox,
};

const FIRST: Incarnation = Incarnation(1);

fn spec(name: &str, role: &str) -> NodeSpec {
    let tags = vec![role.parse().unwrap()];
    NodeSpec::new(name.parse().unwrap(), vec![], &Channels::default(), tags).unwrap()
}

/// The stored state of a server that knows this many clients.
fn snapshot(server: &NodeSpec, clients: usize) -> Snapshot {
    let entry = |number| {
        let spec = Arc::new(spec(&format!("client{number}@test"), "client"));
        let node = spec.id();
        let presence = Some(Presence { incarnation: FIRST, joined: FIRST, spec });
        Entry { node, removed: Incarnation::NONE, presence }
    };
    let entries = (0..clients).map(entry).collect();
    Snapshot { name: server.name().clone(), incarnation: FIRST, joined: FIRST, entries }
}

/// Removes a client every 50 ms for four seconds, and then stops the server or leaves it idle.
/// Returns the bytes that it wrote during the removals, and the client count of its last write.
fn churn(clients: usize, stops: bool) -> (usize, usize) {
    let spec = spec("server@test", "server");
    let snapshot = snapshot(&spec, clients);
    let removed: Vec<_> = snapshot.entries[..80].iter().map(|entry| entry.node).collect();
    let snapshot = Some(snapshot);
    let options =
        NodeOptions { spec, incarnation: FIRST.next(), seed: [1; 32], snapshot, manager: None };
    let manager = ManagerConfig::ClientServer(ClientServerConfig::default());
    let config = Arc::new(Config { manager, ..Config::default() });
    let mut now = Instant::ZERO;
    let mut out = Outbox::default();
    let mut node = Node::start(now, options, config, &mut out).unwrap();
    out.actions.clear();

    for (ticket, client) in (0..).map(Ticket).zip(removed) {
        now += Duration::from_millis(50);
        node.handle(now, Event::Wake, &mut out);
        node.handle(now, Event::Command { ticket, command: Command::Remove(client) }, &mut out);
    }
    let written = writes(&out).map(<[u8]>::len).sum();

    if stops {
        node.handle(now, Event::Command { ticket: Ticket(100), command: Command::Stop }, &mut out);
    } else {
        for tenths in 1..=20 {
            node.handle(now + tenths * Duration::from_millis(100), Event::Wake, &mut out);
        }
    }

    let last = Snapshot::decode(writes(&out).last().unwrap()).unwrap();
    let specs = last.entries.iter().filter_map(|entry| Some(&entry.presence.as_ref()?.spec));
    (written, specs.filter(|spec| spec.name().as_str().starts_with("client")).count())
}

fn writes(out: &Outbox) -> impl Iterator<Item = &[u8]> {
    out.actions.iter().filter_map(|action| match action {
        Action::Persist(bytes) => Some(&bytes[..]),
        _ => None,
    })
}

#[test]
fn a_large_state_is_written_at_the_byte_rate_of_a_small_one_and_no_change_is_lost() {
    let (small, _) = churn(500, false);
    for stops in [false, true] {
        let (large, stored) = churn(5_000, stops);
        assert!(large < 2 * small, "{large} bytes with 5,000 members, and {small} with 500");
        // `churn` has removed 80 clients.
        assert_eq!(stored, 5_000 - 80);
    }
}
