//! A small test model of an Erlang node in a full mesh, with its [`Processes`]. Membership and
//! connections follow recorded traffic. It panics where a real node would crash or disconnect.

use std::collections::{BTreeMap, BTreeSet};

use alloc::string::ToString;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

use super::process_model::Processes;
use crate::erlang::channel::{Channel, DEFAULT_CHANNEL};
use crate::erlang::interface::{Action, Command, Event, Outbox};
use crate::erlang::members::MemberSet;
use crate::erlang::message::{self, Incoming};
use crate::erlang::reference::name_term;
use crate::erlang::spec::NodeSpec;
use crate::erlang::term::Term;
use crate::types::{ConnectionId, Instant, NodeName};

const SECOND: Duration = Duration::from_secs(1);

/// One end of a connection.
struct Link {
    /// The node at the other end, and the channel if this node dialed.
    peer: Option<NodeName>,
    channel: Option<Term>,
    ready: bool,
    last_received_at: Instant,
    pinged_at: Option<Instant>,
}

pub(super) struct ErlangNode {
    spec: Arc<NodeSpec>,
    members: MemberSet,
    links: BTreeMap<ConnectionId, Link>,
    now: Instant,
    gossip_at: Instant,
    next: u64,
    contact: Option<core::net::SocketAddr>,
    /// Nodes whose last connection closed while they were members. They are redialed until they
    /// answer, even if they have left in the meantime, and their state is then merged.
    pending: Vec<Arc<NodeSpec>>,
    /// The earliest time of the next dial after a failed one.
    dial_at: Instant,
    tick_at: Instant,
    /// If true, the node removes members with other channels, as peer discovery of Partisan 5 does.
    pub(super) discovers: bool,
    pub(super) processes: Processes,
}

impl ErlangNode {
    pub(super) fn start(now: Instant, name: &str, port: u16) -> Self {
        let spec = erlang_spec(name, port);
        let members = MemberSet::singleton(Arc::clone(&spec), name.as_bytes().to_vec());
        Self {
            processes: Processes::new(spec.name().clone(), now.as_nanos()),
            spec,
            members,
            links: BTreeMap::new(),
            now,
            gossip_at: now + SECOND * 10,
            next: 0,
            contact: None,
            pending: Vec::new(),
            dial_at: now,
            tick_at: now,
            discovers: false,
        }
    }

    pub(super) fn members(&self) -> impl Iterator<Item = &Arc<NodeSpec>> {
        self.members.members()
    }

    pub(super) fn handle(&mut self, now: Instant, event: Event, outbox: &mut Outbox) {
        self.now = now;
        match event {
            Event::Accepted { connection } => {
                self.link(connection, None, None);
                let hello = Term::tuple([Term::atom("hello"), name_term(self.spec.name())]);
                send(connection, &hello, outbox);
            }
            Event::Received { connection, frame } => {
                let Some(link) = self.links.get_mut(&connection) else {
                    return;
                };
                link.last_received_at = now;
                let term = Term::decode(&frame, 1 << 20).unwrap();
                let Term::Tuple(parts) = term else {
                    panic!("no tuple");
                };
                let parts = Vec::from_iter(parts);
                match connection.is_dialled() {
                    true => self.on_frame_from_acceptor(connection, &parts, outbox),
                    false => self.on_frame_from_connector(connection, &parts, outbox),
                }
            }
            Event::OpenFailed { connection, .. } => {
                self.links.remove(&connection);
                self.dial_at = now + SECOND;
            }
            Event::Closed { connection, .. } => self.on_closed(connection),
            Event::Command { command: Command::Join(address), .. } => self.contact = Some(address),
            _ => {}
        }
        if self.gossip_at <= now {
            self.gossip_at += SECOND * 10;
            self.gossip(outbox);
        }
        if self.tick_at <= now {
            self.tick_at = now + SECOND;
            self.processes.tick();
            self.discover(outbox);
        }
        if self.dial_at <= now {
            self.dial(outbox);
        }
        self.ping(outbox);
        self.flush_frames(outbox);
        outbox.wake_at = Some(self.tick_at);
    }

    fn on_closed(&mut self, connection: ConnectionId) {
        let Some(Link { peer: Some(peer), channel, ready: true, .. }) =
            self.links.remove(&connection)
        else {
            return;
        };
        let is_last = self.link_to(&peer, None).is_none();
        self.processes
            .on_down(&peer, channel.as_ref().and_then(Term::as_atom).filter(|_| !is_last));
        let member = self.members.members().find(|member| *member.name() == peer);
        self.pending.extend(member.filter(|_| is_last).cloned());
    }

    /// A connection that carries frames to a node, on this channel or on any.
    fn link_to(&self, node: &NodeName, channel: Option<&str>) -> Option<ConnectionId> {
        let mut links = self.links.iter().filter(|(_, link)| {
            let fits =
                channel.is_none() || link.channel.as_ref().and_then(Term::as_atom) == channel;
            link.ready && link.peer.as_ref() == Some(node) && fits
        });
        links.next().map(|(id, _)| *id)
    }

    /// Sends the processes' frames. Falls back to the default channel if theirs is disconnected.
    fn flush_frames(&mut self, outbox: &mut Outbox) {
        let others = self.members.members().filter(|member| **member != self.spec);
        self.processes.peers = others.map(|member| member.name().clone()).collect();
        for (node, channel, frame) in core::mem::take(&mut self.processes.frames) {
            let link = self.link_to(&node, Some(channel));
            if let Some(id) = link.or_else(|| self.link_to(&node, Some(DEFAULT_CHANNEL))) {
                send(id, &frame, outbox);
            }
        }
    }

    fn discover(&mut self, outbox: &mut Outbox) {
        if !self.discovers {
            return;
        }
        let before = Vec::from_iter(self.members().cloned());
        let own = self.spec.channels();
        if self.members.remove(|member| member.channels() != own) {
            self.gossip_to(&before, outbox);
        }
    }

    fn link(&mut self, connection: ConnectionId, peer: Option<NodeName>, channel: Option<Term>) {
        let link =
            Link { peer, channel, ready: false, last_received_at: self.now, pinged_at: None };
        self.links.insert(connection, link);
    }

    fn on_frame_from_acceptor(&mut self, id: ConnectionId, parts: &[Term], outbox: &mut Outbox) {
        let link = self.links.get_mut(&id).unwrap();
        match (parts[0].as_atom().unwrap(), parts.len()) {
            ("hello", 2) => {
                let name = NodeName::new(parts[1].as_atom().unwrap()).unwrap();
                assert_eq!(link.peer.get_or_insert_with(|| name.clone()), &name, "dialed another");
                let channel = link.channel.clone().unwrap();
                let me = name_term(self.spec.name());
                send(id, &Term::tuple([Term::atom("hello"), me, channel]), outbox);
            }
            ("state", 3) => {
                link.ready = true;
                self.pending.retain(|node| Some(node.name()) != link.peer.as_ref());
                let (theirs, _) = MemberSet::from_term(&parts[2]).expect("a valid state");
                let merged = self.members.merge(&theirs).unwrap();
                if self.contact.take().is_some() || merged {
                    self.gossip(outbox);
                }
            }
            ("ping", 4) => panic!("a node of this library pings as an acceptor"),
            ("pong", 4) => link.pinged_at = None,
            other => panic!("closes the connection after {other:?}"),
        }
    }

    fn on_frame_from_connector(&mut self, id: ConnectionId, parts: &[Term], outbox: &mut Outbox) {
        match (parts[0].as_atom().unwrap(), parts.len()) {
            ("hello", 3) => {
                let state = self.state();
                send(
                    id,
                    &Term::tuple([Term::atom("state"), Term::atom("undefined"), state]),
                    outbox,
                );
            }
            ("ping", 4) => {
                let me = name_term(self.spec.name());
                let pong = [Term::atom("pong"), me, parts[2].clone(), parts[3].clone()];
                send(id, &Term::tuple(pong), outbox);
            }
            ("forward_message", 3) => match Incoming::from_term(Term::tuple(parts)) {
                Ok(Incoming::Forward { message, .. }) if is_gossip(&message) => {
                    self.on_gossip(&message, outbox);
                }
                Ok(Incoming::Forward { to, message, .. }) => self.processes.on_message(to, message),
                other => panic!("{other:?}"),
            },
            other => panic!("delivers nothing more after {other:?}"),
        }
    }

    fn on_gossip(&mut self, message: &Term, outbox: &mut Outbox) {
        let state = message.as_tuple().unwrap()[1].as_tuple().unwrap()[1].clone();
        // Erlang nodes compare the lists structurally, so their order matters.
        if state.as_tuple().unwrap()[2] != self.members.to_term().as_tuple().unwrap()[2] {
            let (theirs, _) = MemberSet::from_term(&state).expect("a valid state");
            self.members.merge(&theirs).unwrap();
            self.gossip(outbox);
        }
    }

    /// Returns the membership state without the actor ID that marks a Rust node.
    fn state(&self) -> Term {
        let mut parts = self.members.to_term().as_tuple().unwrap().to_vec();
        parts[1] = Term::text("an actor");
        Term::tuple(parts)
    }

    /// Gossips the whole state to every member, over any connection to it.
    fn gossip(&self, outbox: &mut Outbox) {
        self.gossip_to(&Vec::from_iter(self.members().cloned()), outbox);
    }

    fn gossip_to(&self, members: &[Arc<NodeSpec>], outbox: &mut Outbox) {
        let content = Term::tuple([self.spec.term().clone(), self.state()]);
        let content = Term::tuple([Term::atom("membership_strategy"), content]);
        let frame = message::forward(&message::name(message::MANAGER), content).unwrap();
        for id in members.iter().filter_map(|member| self.link_to(member.name(), None)) {
            send(id, &frame, outbox);
        }
    }

    /// Opens one connection for each channel of each member, and tries again each second.
    fn dial(&mut self, outbox: &mut Outbox) {
        let mut missing = Vec::new();
        let nodes = BTreeSet::from_iter(self.members.members().chain(&self.pending));
        for member in nodes.into_iter().filter(|member| **member != self.spec) {
            let Term::Map(spec) = member.term() else {
                panic!("no map");
            };
            let Some(Term::Map(channels)) = spec.get_atom("channels") else {
                panic!("no channels");
            };
            for (channel, _) in channels.iter() {
                let is_open = |link: &Link| {
                    link.peer.as_ref() == Some(member.name())
                        && link.channel.as_ref() == Some(channel)
                };
                if !self.links.values().any(is_open) {
                    let name = Some(member.name().clone());
                    missing.push((member.addresses()[0], name, channel.clone()));
                }
            }
        }
        let is_joining = |link: &Link| link.channel.is_some() && link.peer.is_none();
        if let Some(address) = self.contact
            && !self.links.values().any(is_joining)
        {
            missing.push((address, None, Term::atom("undefined")));
        }
        for (address, name, channel) in missing {
            self.next += 1;
            let connection = ConnectionId::dialled(self.next);
            self.link(connection, name, Some(channel));
            outbox.actions.push(Action::Open { connection, address, timeout: SECOND });
        }
    }

    fn ping(&mut self, outbox: &mut Outbox) {
        let now = self.now;
        for (id, link) in self.links.iter_mut().filter(|(id, link)| id.is_dialled() && link.ready) {
            if let Some(at) = link.pinged_at {
                assert!(now.since(at) < SECOND * 10, "no answer from {:?}", link.peer);
            } else if now.since(link.last_received_at) >= SECOND * 20 {
                link.pinged_at = Some(now);
                let id_of_ping = Term::text(&now.as_nanos().to_string());
                let me = name_term(self.spec.name());
                let ping = [Term::atom("ping"), me, id_of_ping, Term::Integer(1)];
                send(*id, &Term::tuple(ping), outbox);
            }
        }
    }
}

/// Builds a node spec with the two channels that every Erlang node has.
pub(super) fn erlang_spec(name: &str, port: u16) -> Arc<NodeSpec> {
    let address = core::net::SocketAddr::from(([127, 0, 0, 1], port));
    let spec = NodeSpec::new(name, [address].into()).unwrap();
    Arc::new(spec.with_channels(&[Channel::new("partisan_membership")]).unwrap())
}

fn is_gossip(message: &Term) -> bool {
    message.as_tuple().is_some_and(|parts| parts[0].as_atom() == Some("membership_strategy"))
}

fn send(connection: ConnectionId, term: &Term, outbox: &mut Outbox) {
    let frame = message::frame(term, 1 << 20).unwrap();
    outbox.actions.push(Action::Send { connection, frame });
}
