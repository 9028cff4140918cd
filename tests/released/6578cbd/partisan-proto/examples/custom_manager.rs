//! A custom membership manager: a ring in which each node is connected to its successor.
//!
//! The example shows everything that a manager must do. It answers each command once, and each
//! request for a session. It decides which nodes are members, which connections to keep, and which
//! nodes are neighbors. A simple loop drives three nodes without sockets and without a clock. The
//! program checks the ring after it closes and after it opens again.
//!
//!     cargo run -p partisan-proto --example custom_manager

use std::collections::{BTreeMap, VecDeque};
use std::error::Error;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use partisan_proto::membership::joining::Joining;
use partisan_proto::wire::{ControlMessage, StableHasher};
use partisan_proto::*;

/// The manager. The successor of a node is the contact that the application joined last.
///
/// A join dials the contact. When the session begins, the contact replaces the previous successor.
/// A node that dials this one is its predecessor: it is connected, but not a member.
#[derive(Debug)]
struct Ring {
    me: Option<Member>,
    successor: Option<(Instance, Arc<NodeSpec>)>,
    /// The course of a join is the same for every manager, so the library provides it.
    joining: Joining,
}

impl Ring {
    fn new() -> Self {
        Self { me: None, successor: None, joining: Joining::new(4, true) }
    }

    fn is_successor(&self, node: NodeId) -> bool {
        self.successor.as_ref().is_some_and(|(instance, _)| instance.node == node)
    }

    /// Makes this node the successor. A join has reached it.
    fn follow(&mut self, cx: &mut Context<'_>, instance: Instance, spec: &Arc<NodeSpec>) {
        if !self.is_successor(instance.node) {
            self.forget_successor(cx);
        }
        self.successor = Some((instance, spec.clone()));
        let (incarnation, patient) = (instance.incarnation, false);
        cx.notify(Notification::MemberJoined { spec: spec.clone(), incarnation });
        // From now on, the node keeps all lanes to the successor open and dials them again when
        // needed.
        cx.change(Change::Keep { instance, spec: spec.clone(), patient });
        cx.change(Change::MembersChanged);
        cx.neighbor_up(instance);
        self.joining.through(cx, instance.node);
    }

    fn forget_successor(&mut self, cx: &mut Context<'_>) {
        if let Some((Instance { node, .. }, _)) = self.successor.take() {
            cx.notify(Notification::MemberLeft { node });
            cx.neighbor_down(node);
            cx.change(Change::MembersChanged);
            cx.change(Change::Release { node, reason: CloseReason::NotWanted });
        }
    }
}

impl Manager for Ring {
    fn start(&mut self, cx: &mut Context<'_>) {
        let incarnation = cx.me.instance.incarnation;
        self.me = Some(Member { incarnation, spec: cx.me.spec.clone() });
    }

    fn command(&mut self, cx: &mut Context<'_>, ticket: Ticket, command: Command) {
        let successor = self.successor.as_ref().map(|(instance, _)| instance.node);
        let is_member = |node| successor == Some(node);
        let result = match command {
            Command::Join(contact) => self.joining.join(cx, contact, is_member),
            Command::SyncJoin { contact, deadline } => {
                // `sync_join` answers the ticket itself, now or later.
                return self.joining.sync_join(cx, ticket, (contact, deadline), is_member);
            }
            Command::TryJoin { contact, deadline } => {
                return self.joining.try_join(cx, ticket, (contact, deadline), is_member);
            }
            Command::Leave => {
                self.joining.cancel_all(cx, &CommandError::Join(JoinError::Cancelled));
                self.forget_successor(cx);
                Ok(())
            }
            Command::Remove(node) => {
                if self.is_successor(node) {
                    self.forget_successor(cx);
                }
                Ok(())
            }
            _ => Err(CommandError::NotSupported("lists of members: a ring has one successor")),
        };
        cx.reply(ticket, result.map(|()| Answer::Done));
    }

    fn change(&mut self, cx: &mut Context<'_>, change: &Change) {
        match change {
            // Every node may be a predecessor.
            Change::Knock { connection, .. } => {
                cx.change(Change::Admit { connection: *connection });
            }
            Change::PeerUp { instance, spec, contact, .. } => {
                if let Some(contact) = contact {
                    self.joining.reached(*contact, instance.node);
                }
                if self.joining.is_through(instance.node) || self.is_successor(instance.node) {
                    self.follow(cx, *instance, spec);
                }
            }
            Change::PeerDown { instance, reason, .. } => {
                cx.neighbor_down(instance.node);
                self.joining.lost(cx, instance.node, *reason);
            }
            Change::FullyConnected { node } => self.joining.fully_connected(cx, *node),
            Change::ContactFailed { contact, error } => self.joining.failed(cx, *contact, *error),
            Change::ContactReached { contact, node } => {
                self.joining.reached(*contact, *node);
            }
            Change::Stopping => self.joining.cancel_all(cx, &CommandError::Stopping),
            _ => {}
        }
    }

    fn receive(
        &mut self,
        _cx: &mut Context<'_>,
        _from: Instance,
        message: ControlMessage,
    ) -> Result<(), Box<ControlMessage>> {
        // This manager sends no messages, so every message belongs to another manager.
        Err(Box::new(message))
    }

    fn fire(&mut self, cx: &mut Context<'_>, timer: Timer) {
        if let Timer::EndJoin(ticket) = timer {
            self.joining.expire(cx, ticket);
        }
    }

    fn members(&self) -> Vec<Member> {
        let successor = self.successor.as_ref().map(|(instance, spec)| Member {
            incarnation: instance.incarnation,
            spec: spec.clone(),
        });
        self.me.iter().cloned().chain(successor).collect()
    }

    fn member(&self, node: NodeId) -> Option<Member> {
        self.members().into_iter().find(|member| member.spec.id() == node)
    }

    fn fingerprint(&self) -> u64 {
        let mut hasher = StableHasher::default();
        self.successor.as_ref().map(|(instance, _)| *instance).hash(&mut hasher);
        self.joining.len().hash(&mut hasher);
        hasher.finish()
    }
}

/// One end of a connection: the index of the node, and its identifier for the connection.
type End = (usize, ConnectionId);

/// Three nodes, and a queue that carries frames between them.
struct Loop {
    nodes: Vec<Node>,
    queue: VecDeque<(usize, Event)>,
    ends: BTreeMap<End, End>,
    accepted: u64,
    tickets: u64,
}

impl Loop {
    fn perform(&mut self, node: usize, out: &mut Outbox) -> Result<(), Box<dyn Error>> {
        for action in out.actions.drain(..) {
            match action {
                Action::Open { connection, addresses, .. } => {
                    let other = usize::from(addresses[0].port) - 9000;
                    self.accepted += 1;
                    let far = ConnectionId::accepted(self.accepted);
                    self.ends.insert((node, connection), (other, far));
                    self.ends.insert((other, far), (node, connection));
                    self.queue.push_back((other, Event::Accepted { connection: far }));
                    self.queue.push_back((node, Event::Opened { connection }));
                }
                Action::Send { connection, frame } => {
                    if let Some((other, connection)) = self.ends.get(&(node, connection)).copied() {
                        self.queue.push_back((other, Event::Received { connection, frame }));
                    }
                }
                Action::Close { connection, .. } => {
                    if let Some((other, connection)) = self.ends.remove(&(node, connection)) {
                        let reason = CloseReason::ClosedByPeer;
                        self.queue.push_back((other, Event::Closed { connection, reason }));
                    }
                }
                Action::Reply { result, .. } => _ = result?,
                _ => {}
            }
        }
        Ok(())
    }

    /// Gives a command to a node, and handles events until the queue is empty.
    fn command(&mut self, node: usize, command: Command) -> Result<(), Box<dyn Error>> {
        self.tickets += 1;
        let ticket = Ticket(self.tickets);
        self.queue.push_back((node, Event::Command { ticket, command }));
        let mut out = Outbox::default();
        while let Some((node, event)) = self.queue.pop_front() {
            self.nodes[node].handle(Instant::from_secs(1), event, &mut out);
            self.perform(node, &mut out)?;
        }
        Ok(())
    }

    /// The neighbors of a node.
    fn neighbors(&self, node: usize) -> Vec<NodeId> {
        self.nodes[node].neighbors().iter().map(|instance| instance.node).collect()
    }
}

fn main() -> Result<(), Box<dyn Error>> {
    let config = Arc::new(Config::default());
    let mut out = Outbox::default();
    let (ends, queue) = (BTreeMap::new(), VecDeque::new());
    let mut ring = Loop { nodes: Vec::new(), queue, ends, accepted: 0, tickets: 0 };
    for number in 0..3_u8 {
        let address: Address = format!("127.0.0.1:{}", 9000 + u16::from(number)).parse()?;
        let name = format!("n{number}@ring").parse()?;
        let spec = NodeSpec::new(name, vec![address], &config.channels, vec![])?;
        let options = NodeOptions {
            spec,
            incarnation: Incarnation(1),
            seed: [number; 32],
            snapshot: None,
            // A custom manager needs only this line.
            manager: Some(Box::new(Ring::new())),
        };
        ring.nodes.push(Node::start(Instant::ZERO, options, config.clone(), &mut out)?);
    }
    let ids: Vec<NodeId> = ring.nodes.iter().map(|node| node.instance().node).collect();

    for node in 0..3 {
        let successor = ring.nodes[(node + 1) % 3].spec().addresses()[0].clone();
        ring.command(node, Command::Join(Contact::at(successor)))?;
    }
    for node in 0..3 {
        assert_eq!(ring.neighbors(node), [ids[(node + 1) % 3]], "the ring is closed");
        assert_eq!(ring.nodes[node].members().len(), 2, "the node and its successor");
        assert_eq!(ring.nodes[node].routes().peers().count(), 2, "successor and predecessor");
    }

    ring.command(1, Command::Leave)?;
    assert_eq!(ring.neighbors(1), [], "the ring is open");
    assert_eq!(ring.neighbors(0), [ids[1]], "the other nodes keep their successors");
    println!("a ring of three nodes closed and opened again");
    Ok(())
}
