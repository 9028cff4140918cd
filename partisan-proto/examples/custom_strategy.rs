//! A custom strategy for the pluggable manager: every node that was ever connected is a member.
//! Nodes do not gossip.
//!
//! The pluggable manager handles commands, joins, restarts and snapshots. The strategy decides
//! which nodes are members and which connections to keep, and reports its decisions as outcomes. In
//! this example, one node joins another and then removes it.
//!
//!     cargo run -p partisan-proto --example custom_strategy

use std::collections::{BTreeMap, VecDeque};
use std::error::Error;
use std::hash::Hash;
use std::sync::Arc;

use partisan_proto::config::PluggableConfig;
use partisan_proto::interface::{Context, Me};
use partisan_proto::membership::Manager;
use partisan_proto::membership::pluggable::Pluggable;
use partisan_proto::membership::pluggable::strategy::{Outcome, Outcomes, Saved, Strategy};
use partisan_proto::types::{CloseReason, ConnectionId, Instance, Refusal, Ticket};
use partisan_proto::wire::{ControlMessage, StableHasher};
use partisan_proto::{
    Action, Address, Command, Config, Contact, Event, Incarnation, Instant, Member, Node, NodeId,
    NodeOptions, NodeSpec, Outbox,
};

/// Remembers every peer that was connected.
#[derive(Debug)]
struct KnownPeers {
    me: Member,
    peers: BTreeMap<NodeId, Member>,
}

impl Strategy for KnownPeers {
    fn start(&mut self, cx: &mut Context<'_>, _out: &mut Outcomes) {
        self.me.incarnation = cx.me.instance.incarnation;
    }

    /// Rejects earlier incarnations, because two nodes with the same name would otherwise keep
    /// replacing each other.
    fn admit(
        &self,
        instance: Instance,
        _spec: &NodeSpec,
        _known: Option<Incarnation>,
    ) -> Result<(), Refusal> {
        match self.peers.get(&instance.node) {
            Some(member) if instance.incarnation < member.incarnation => {
                Err(Refusal::StaleIncarnation(member.incarnation))
            }
            _ => Ok(()),
        }
    }

    fn not_member(
        &mut self,
        cx: &mut Context<'_>,
        out: &mut Outcomes,
        node: NodeId,
        _upto: Incarnation,
    ) {
        self.remove(cx, out, &[node]);
    }

    /// Makes every connected peer a member, and keeps the connection.
    fn peer_up(
        &mut self,
        _cx: &mut Context<'_>,
        out: &mut Outcomes,
        (instance, spec): (Instance, &Arc<NodeSpec>),
        _joining: bool,
    ) {
        let Instance { node, incarnation } = instance;
        self.peers.insert(node, Member { incarnation, spec: spec.clone() });
        out.push(Outcome::Joined { instance, spec: spec.clone() });
        out.push(Outcome::Keep { instance, spec: spec.clone() });
        // A join through this peer has succeeded, because there is nothing more to learn from it.
        out.push(Outcome::Synced { node });
    }

    /// Keeps the peer as a member, so the node redials it.
    fn peer_down(&mut self, _cx: &mut Context<'_>, _out: &mut Outcomes, _instance: Instance) {}

    fn receive(
        &mut self,
        _cx: &mut Context<'_>,
        _out: &mut Outcomes,
        _from: Instance,
        message: ControlMessage,
    ) -> Result<(), Box<ControlMessage>> {
        Err(Box::new(message))
    }

    fn round(&mut self, _cx: &mut Context<'_>, _out: &mut Outcomes) {}

    fn remove(&mut self, _cx: &mut Context<'_>, out: &mut Outcomes, nodes: &[NodeId]) {
        for node in nodes.iter().copied().filter(|node| self.peers.remove(node).is_some()) {
            out.push(Outcome::Left { node });
            out.push(Outcome::Release { node, reason: CloseReason::NotWanted });
        }
    }

    fn leave(&mut self, _cx: &mut Context<'_>) {}

    fn begin_anew(&mut self, cx: &mut Context<'_>, out: &mut Outcomes, _removed: Incarnation) {
        self.me.incarnation = cx.me.instance.incarnation;
        let peers = std::mem::take(&mut self.peers);
        out.extend(peers.into_keys().map(|node| Outcome::Left { node }));
    }

    fn announce(&mut self, cx: &mut Context<'_>, _out: &mut Outcomes) {
        self.me.incarnation = cx.me.instance.incarnation;
    }

    fn has_news(&self) -> bool {
        false
    }

    fn send_news(&mut self, _cx: &mut Context<'_>) {}

    fn is_synced(&self, node: NodeId) -> bool {
        self.peers.contains_key(&node)
    }

    fn members(&self) -> Vec<Member> {
        std::iter::once(&self.me).chain(self.peers.values()).cloned().collect()
    }

    fn member(&self, node: NodeId) -> Option<Member> {
        self.members().into_iter().find(|member| member.spec.id() == node)
    }

    fn saved(&self) -> Saved {
        // The peers are not persisted. The snapshot only records that the node is still a member.
        Saved { joined: self.me.incarnation, entries: Vec::new() }
    }

    fn fingerprint(&self, hasher: &mut StableHasher) {
        for (node, member) in &self.peers {
            (node, member.incarnation).hash(hasher);
        }
    }
}

/// Starts a node with this strategy.
fn start(number: u8, config: &Arc<Config>) -> Result<Node, Box<dyn Error>> {
    let address: Address = format!("127.0.0.1:{}", 9000 + u16::from(number)).parse()?;
    let name = format!("n{number}@example").parse()?;
    let spec = NodeSpec::new(name, vec![address], &config.channels, vec![])?;
    let incarnation = Incarnation(1);
    let seed = [number; 32];
    let instance = Instance { node: spec.id(), incarnation };
    let me = Me { instance, spec: Arc::new(spec.clone()), stopping: false };
    let manager =
        Pluggable::with_strategy(&me, PluggableConfig::default(), &seed, None, |_saved| {
            let me = Member { incarnation, spec: me.spec.clone() };
            Box::new(KnownPeers { me, peers: BTreeMap::new() })
        })?;
    let manager: Option<Box<dyn Manager>> = Some(Box::new(manager));
    let options = NodeOptions { spec, incarnation, seed, snapshot: None, manager };
    Ok(Node::start(Instant::ZERO, options, config.clone(), &mut Outbox::default())?)
}

fn main() -> Result<(), Box<dyn Error>> {
    let config = Arc::new(Config::default());
    let mut nodes = [start(0, &config)?, start(1, &config)?];
    let contact = Contact::from(&**nodes[1].spec());
    run(&mut nodes, 0, Command::Join(contact))?;
    for node in &nodes {
        assert_eq!(node.members().len(), 2, "both nodes are members");
        assert_eq!(node.neighbors().len(), 1);
    }
    let other = nodes[1].instance().node;
    run(&mut nodes, 0, Command::Remove(other))?;
    assert_eq!(nodes[0].members().len(), 1, "the other node is removed");
    assert_eq!(nodes[0].routes().peers().count(), 0);
    println!("one node joined another and removed it");
    Ok(())
}

/// Gives a command to a node, and forwards frames between the two nodes until no events are left.
/// Both ends of a connection have the same number, one as dialed and the other as accepted.
fn run(nodes: &mut [Node; 2], first: usize, command: Command) -> Result<(), Box<dyn Error>> {
    let mut queue = VecDeque::from([(first, Event::Command { ticket: Ticket(1), command })]);
    let other_end = |id: ConnectionId| ConnectionId::from_u64(id.as_u64() ^ 1);
    let mut out = Outbox::default();

    while let Some((index, event)) = queue.pop_front() {
        nodes[index].handle(Instant::from_secs(1), event, &mut out);
        for action in out.actions.drain(..) {
            match action {
                Action::Open { connection, .. } => {
                    let accepted = Event::Accepted { connection: other_end(connection) };
                    queue.push_back((1 - index, accepted));
                    queue.push_back((index, Event::Opened { connection }));
                }
                Action::Send { connection, frame } => {
                    let connection = other_end(connection);
                    queue.push_back((1 - index, Event::Received { connection, frame }));
                }
                Action::Close { connection, reason, .. } => {
                    let connection = other_end(connection);
                    queue.push_back((1 - index, Event::Closed { connection, reason }));
                }
                Action::Reply { result, .. } => _ = result?,
                _ => {}
            }
        }
    }
    Ok(())
}
