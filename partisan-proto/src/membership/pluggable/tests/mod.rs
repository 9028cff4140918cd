//! Tests of the pluggable manager with the full-mesh strategy, on one node and in small clusters.

mod faulty_peer;
mod forgetting;
mod gossip;
mod joining;
mod leaving;
mod single_node;

use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;

use super::member_set::{Limits, MemberSet};
use super::*;
use crate::interface::Contact;
use crate::membership::testing::{Machine, Mesh, Output, instance, me, spec_at};
use crate::types::Bounded;
use crate::wire::{Delta, Digest, Entry, Gossip, Presence};

const SEED: Seed = [7; 32];

pub(super) fn config() -> PluggableConfig {
    PluggableConfig::default()
}

/// A test node called `name`, not yet started.
fn machine(
    name: &str,
    port: u16,
    incarnation: u64,
    config: PluggableConfig,
    snapshot: Option<Snapshot>,
) -> Machine<Pluggable> {
    let me = me(&spec_at(name, port), incarnation);
    let mut seed = SEED;
    seed[..2].copy_from_slice(&port.to_be_bytes());
    let manager = Pluggable::new(&me, config, &seed, snapshot).unwrap();
    Machine::new(me, manager)
}

/// A node called `m`, started as incarnation 10.
fn started() -> Machine<Pluggable> {
    let mut machine = machine("m", 1, 10, config(), None);
    machine.start();
    // Fire the batching timer, so that the next update is sent immediately.
    machine.fire(Timer::News);
    machine
}

fn entry_of(spec: &Arc<NodeSpec>, incarnation: u64, joined: u64) -> Entry {
    Entry {
        node: spec.id(),
        removed: Incarnation::NONE,
        presence: Some(Presence {
            incarnation: Incarnation(incarnation),
            joined: Incarnation(joined),
            spec: spec.clone(),
        }),
    }
}

fn removal(node: NodeId, upto: u64) -> Entry {
    Entry { node, removed: Incarnation(upto), presence: None }
}

fn delta(entries: &[Entry]) -> ControlMessage {
    let entries = Bounded::from_first(entries.iter().cloned());
    ControlMessage::Gossip(Gossip::Delta(Delta { entries }))
}

/// The digest of a node that knows these entries.
fn digest_of(entries: &[Entry]) -> ControlMessage {
    let lifetime = Duration::from_secs(60);
    let limits = Limits { members: 100, removals: 100, spread: lifetime, memory: lifetime };
    let mut set = MemberSet::new(limits);
    for entry in entries {
        set.merge(entry, Instant::ZERO).unwrap();
    }
    digest(set.digest())
}

fn digest(digest: Digest) -> ControlMessage {
    ControlMessage::Gossip(Gossip::Digest(digest))
}

/// Connects a new member to `machine`. The member's port doubles as the connection ID.
fn member(machine: &mut Machine<Pluggable>, name: &str, port: u16) -> Arc<NodeSpec> {
    let spec = spec_at(name, port);
    machine.up(&spec, 1, ConnectionId::accepted(u64::from(port)), None);
    machine.receive(instance(&spec, 1), delta(&[entry_of(&spec, 1, 1)]));
    machine.pass(Duration::from_millis(200));
    spec
}

/// The entries that were sent over this connection.
fn sent_entries(output: &Output, connection: ConnectionId) -> Vec<Entry> {
    let sent = output.sent().into_iter();
    let entries = sent.filter_map(|(to, message)| match message {
        ControlMessage::Gossip(Gossip::Delta(delta)) if to == connection => {
            Some(delta.entries.to_vec())
        }
        _ => None,
    });
    entries.flatten().collect()
}

fn digests(output: &Output) -> usize {
    let sent = output.sent().into_iter();
    sent.filter(|(_, m)| matches!(m, ControlMessage::Gossip(Gossip::Digest(_)))).count()
}

/// `count` started nodes called `n0001`, `n0002` and so on. None has joined another.
fn nodes(count: usize) -> Mesh<Pluggable> {
    let node = |i: usize| {
        let port = u16::try_from(i + 1).unwrap();
        let name = alloc::format!("n{port:04}");
        machine(&name, port, 10, config(), None)
    };
    Mesh::new((0..count).map(node).collect())
}

/// `count` nodes that have all joined the first one.
fn cluster(count: usize) -> Mesh<Pluggable> {
    let mut mesh = nodes(count);
    for i in 1..count {
        mesh.join(i, 0);
        mesh.settle();
    }
    mesh.pass(Duration::from_secs(1));
    for machine in &mesh.machines {
        assert_eq!(machine.manager.members().len(), count, "{:?}", machine.me);
    }
    mesh
}

fn contact(spec: &NodeSpec) -> Contact {
    Contact::from(spec)
}
