//! A small test model of an Erlang node that runs HyParView. It follows recorded traffic and
//! Partisan's source, including the flaws. It panics where a real node would crash.

use std::collections::{BTreeMap, BTreeSet};

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

use super::model::erlang_spec;
use crate::erlang::interface::{Action, Command, Event, Outbox};
use crate::erlang::message;
use crate::erlang::reference::name_term;
use crate::erlang::spec::NodeSpec;
use crate::erlang::term::Term;
use crate::types::{ConnectionId, Instant, NodeName, Random};

const SECOND: Duration = Duration::from_secs(1);
/// The capacity of the active view, not counting the node itself.
pub(super) const MAX_ACTIVE: usize = 5;
const MIN_ACTIVE: usize = 2;
const MAX_PASSIVE: usize = 30;

type Spec = Arc<NodeSpec>;
/// The epoch of a node, and how often it has disconnected another.
type DisconnectId = (i64, i64);

pub(super) struct HyParViewNode {
    me: Spec,
    pub(super) active: Vec<Spec>,
    pub(super) passive: Vec<Spec>,
    sent: BTreeMap<NodeName, DisconnectId>,
    received: BTreeMap<NodeName, DisconnectId>,
    /// The connections that this node opened.
    links: BTreeMap<ConnectionId, Spec>,
    /// Connections dialed for a join, whose peer name the model does not know yet.
    contacts: BTreeSet<ConnectionId>,
    random: Random,
    next: u64,
    promote_at: Instant,
    shuffle_at: Instant,
}

impl HyParViewNode {
    pub(super) fn start(now: Instant, name: &str, port: u16) -> Self {
        Self {
            me: erlang_spec(name, port),
            active: Vec::new(),
            passive: Vec::new(),
            sent: BTreeMap::new(),
            received: BTreeMap::new(),
            links: BTreeMap::new(),
            contacts: BTreeSet::new(),
            random: Random::fork(&[port as u8; 32], "model"),
            next: 0,
            promote_at: now + SECOND * 5,
            shuffle_at: now + SECOND * 10,
        }
    }

    pub(super) fn handle(&mut self, now: Instant, event: Event, outbox: &mut Outbox) {
        match event {
            Event::Accepted { connection } => {
                let hello = Term::tuple([Term::atom("hello"), name_term(self.me.name())]);
                send_on(connection, &hello, outbox);
            }
            Event::Received { connection, frame } => {
                let term = Term::decode(&frame, 1 << 20).unwrap();
                let parts = term.as_tuple().expect("a tuple");
                if connection.is_dialled() {
                    self.on_reply(connection, parts, outbox);
                } else {
                    self.on_frame(connection, parts, outbox);
                }
            }
            Event::OpenFailed { connection, .. } | Event::Closed { connection, .. } => {
                self.contacts.remove(&connection);
                if let Some(peer) = self.links.remove(&connection) {
                    self.on_exit(&peer, outbox);
                }
            }
            Event::Command { command: Command::Join(address), .. } => {
                let connection = self.open(address, outbox);
                self.contacts.insert(connection);
            }
            _ => {}
        }
        if self.promote_at <= now {
            self.promote_at += SECOND * 5;
            if self.active.len() < MIN_ACTIVE {
                self.promote(None, outbox);
            }
        }
        if self.shuffle_at <= now {
            self.shuffle_at += SECOND * 10;
            if let Some(peer) = self.pick(&self.active.clone(), &[]) {
                let exchange = self.exchange();
                self.send(
                    &peer,
                    "shuffle",
                    [exchange, Term::Integer(6), self.me.term().clone()],
                    outbox,
                );
            }
        }
        outbox.wake_at = Some(self.promote_at.min(self.shuffle_at));
    }

    fn on_reply(&mut self, connection: ConnectionId, parts: &[Term], outbox: &mut Outbox) {
        match (parts[0].as_atom().unwrap(), parts.len()) {
            ("hello", 2) => {
                let me = name_term(self.me.name());
                let hello = [Term::atom("hello"), me, Term::atom("undefined")];
                send_on(connection, &Term::tuple(hello), outbox);
            }
            ("state", 3) => {
                let [_, Term::Map(active), Term::Integer(_)] = parts[2].as_tuple().unwrap() else {
                    panic!("not the state of a HyParView node: {parts:?}");
                };
                // A real node is given its contact's spec. The model takes it from the state.
                if self.contacts.remove(&connection) {
                    let members = active.iter().map(|(spec, _)| spec.clone());
                    let mut members = members.map(|spec| NodeSpec::from_term(spec).unwrap());
                    let peer = members.find(|spec| *spec != *self.me).unwrap();
                    self.links.insert(connection, Arc::new(peer));
                    let join = [self.me.term().clone(), Term::atom("undefined"), Term::Integer(1)];
                    let peer = Arc::clone(&self.links[&connection]);
                    self.send(&peer, "join", join, outbox);
                }
            }
            other => panic!("closes the connection after {other:?}"),
        }
    }

    fn on_frame(&mut self, connection: ConnectionId, parts: &[Term], outbox: &mut Outbox) {
        let spec = |index: usize| Arc::new(NodeSpec::from_term(parts[index].clone()).unwrap());
        match (parts[0].as_atom().unwrap(), parts.len()) {
            ("hello", 3) => {
                let members = self.active.iter().chain([&self.me]);
                let members = members.map(|spec| (spec.term().clone(), Term::list([]))).collect();
                let state = [Term::atom("state"), Term::Map(members), Term::Integer(1)];
                let answer = [Term::atom("state"), Term::atom("undefined"), Term::tuple(state)];
                send_on(connection, &Term::tuple(answer), outbox);
            }
            ("ping", 4) => {
                let me = name_term(self.me.name());
                let pong = [Term::atom("pong"), me, parts[2].clone(), parts[3].clone()];
                send_on(connection, &Term::tuple(pong), outbox);
            }
            ("join", 4) => self.on_join(&spec(1), &parts[3], outbox),
            ("forward_join", 6) => {
                self.on_forward_join(&spec(1), &parts[3], &parts[4], &spec(5), outbox);
            }
            ("neighbor", 5) => {
                assert_eq!(spec(4), self.me, "another node is meant");
                if self.is_addable(&spec(1), &parts[3]) {
                    self.add(&spec(1), outbox);
                }
            }
            ("disconnect", 3) => self.on_disconnect(&spec(1), &parts[2], outbox),
            ("neighbor_request", 6) => {
                self.on_request(&spec(1), parts[2].as_atom() == Some("high"), &parts[4], outbox);
                self.merge(&parts[5]);
            }
            ("neighbor_accepted", 5) => {
                if self.is_addable(&spec(1), &parts[3]) {
                    self.add(&spec(1), outbox);
                }
                self.merge(&parts[4]);
            }
            ("neighbor_rejected", 3) => {
                self.disconnect(&spec(1), outbox);
                self.merge(&parts[2]);
            }
            ("shuffle", 4) => self.on_shuffle(&parts[1], &parts[2], &spec(3), outbox),
            ("shuffle_reply", 3) => self.merge(&parts[1]),
            ("forward_message", 3) => {}
            other => panic!("the manager crashes after {other:?}"),
        }
    }

    fn on_join(&mut self, peer: &Spec, epoch: &Term, outbox: &mut Outbox) {
        if self.is_addable(peer, epoch) && !self.active.contains(peer) {
            self.add(peer, outbox);
            self.greet(peer, outbox);
            for other in self.active.clone().iter().filter(|other| *other != peer) {
                let spec = peer.term().clone();
                let me = self.me.term().clone();
                let walk = [spec, Term::atom("undefined"), epoch.clone(), Term::Integer(6), me];
                self.send(other, "forward_join", walk, outbox);
            }
        }
    }

    fn on_forward_join(
        &mut self,
        peer: &Spec,
        epoch: &Term,
        ttl: &Term,
        sender: &Spec,
        outbox: &mut Outbox,
    ) {
        let ttl = integer(ttl);
        let next = self.pick(&self.active.clone(), &[sender, peer]);
        if let Some(next) = next.filter(|_| ttl > 0 && !self.active.is_empty()) {
            if ttl == 6 {
                self.add_passive(peer);
            }
            let spec = peer.term().clone();
            let me = self.me.term().clone();
            let walk = [spec, Term::atom("undefined"), epoch.clone(), (ttl - 1).into(), me];
            self.send(&next, "forward_join", walk, outbox);
        } else if self.is_addable(peer, epoch) && !self.active.contains(peer) {
            self.add(peer, outbox);
            self.greet(peer, outbox);
        }
    }

    fn greet(&mut self, peer: &Spec, outbox: &mut Outbox) {
        let last = self.last_disconnect(peer);
        let greeting = [self.me.term().clone(), Term::atom("undefined"), last, peer.term().clone()];
        self.send(peer, "neighbor", greeting, outbox);
    }

    fn on_disconnect(&mut self, peer: &Spec, id: &Term, outbox: &mut Outbox) {
        let (epoch, count) = disconnect_id(id);
        let known = self.received.get(peer.name());
        if known.is_some_and(|known| epoch <= known.0 && count <= known.1) {
            return;
        }
        self.received.insert(peer.name().clone(), (epoch, count));
        self.active.retain(|known| known != peer);
        self.add_passive(peer);
        self.disconnect(peer, outbox);
        if self.active.is_empty() {
            self.promote(Some(peer), outbox);
        }
    }

    fn on_request(
        &mut self,
        peer: &Spec,
        is_high_priority: bool,
        last: &Term,
        outbox: &mut Outbox,
    ) {
        self.connect(peer, outbox);
        let me = self.me.term().clone();
        let exchange = self.exchange();
        if !is_high_priority && self.active.len() >= MAX_ACTIVE {
            self.send(peer, "neighbor_rejected", [me], outbox);
        } else if self.is_addable(peer, last) {
            let accepted = [me, Term::atom("undefined"), self.last_disconnect(peer), exchange];
            self.send(peer, "neighbor_accepted", accepted, outbox);
            self.add(peer, outbox);
        } else {
            self.send(peer, "neighbor_rejected", [me, exchange], outbox);
        }
    }

    fn on_shuffle(&mut self, exchange: &Term, ttl: &Term, sender: &Spec, outbox: &mut Outbox) {
        let me = self.me.term().clone();
        if integer(ttl) > 0 && !self.active.is_empty() {
            if let Some(next) = self.pick(&self.active.clone(), &[sender]) {
                let shuffle = [exchange.clone(), (integer(ttl) - 1).into(), me];
                self.send(&next, "shuffle", shuffle, outbox);
            }
        } else {
            let count = exchange.as_list().unwrap().len();
            let answer = Term::list(specs(self.passive.iter().take(count)));
            self.send(sender, "shuffle_reply", [answer, me], outbox);
            self.merge(exchange);
        }
    }

    /// Handles the exit of the Erlang process that owned a connection.
    fn on_exit(&mut self, peer: &Spec, outbox: &mut Outbox) {
        self.passive.retain(|known| known != peer);
        if self.active.contains(peer) {
            self.active.retain(|known| known != peer);
            self.promote(None, outbox);
        }
    }

    fn promote(&mut self, excluded: Option<&Spec>, outbox: &mut Outbox) {
        if let Some(peer) = self.pick(&self.passive.clone(), &Vec::from_iter(excluded)) {
            let high = Term::atom("high");
            let undefined = Term::atom("undefined");
            let me = self.me.term().clone();
            let last = self.last_disconnect(&peer);
            let request = [me, high, undefined, last, self.exchange()];
            self.send(&peer, "neighbor_request", request, outbox);
        }
    }

    /// Whether the peer's epoch or disconnect ID is at least that of our last `disconnect` to it.
    fn is_addable(&self, peer: &Spec, known: &Term) -> bool {
        let sent = self.sent.get(peer.name());
        match known {
            Term::Integer(epoch) => sent.is_none_or(|sent| *epoch >= sent.0),
            known => sent.is_none_or(|sent| disconnect_id(known) >= *sent),
        }
    }

    fn last_disconnect(&self, peer: &Spec) -> Term {
        let (epoch, count) = self.received.get(peer.name()).copied().unwrap_or((1, 0));
        Term::tuple([epoch.into(), Term::Integer(count)])
    }

    fn add(&mut self, peer: &Spec, outbox: &mut Outbox) {
        if *peer == self.me || self.active.contains(peer) {
            return;
        }
        self.connect(peer, outbox);
        if self.active.len() >= MAX_ACTIVE
            && let Some(other) = self.pick(&self.active.clone(), &[])
        {
            self.active.retain(|known| *known != other);
            let id = self.sent.entry(other.name().clone()).or_insert((1, 0));
            id.1 += 1;
            let id = Term::tuple([id.0.into(), Term::Integer(id.1)]);
            let me = self.me.term().clone();
            self.send(&other, "disconnect", [me, id], outbox);
            self.disconnect(&other, outbox);
            // Like a real node, do not move the evicted neighbor to the passive view.
        }
        self.passive.retain(|known| known != peer);
        self.active.push(Arc::clone(peer));
    }

    fn add_passive(&mut self, peer: &Spec) {
        if *peer == self.me || self.active.contains(peer) || self.passive.contains(peer) {
            return;
        }
        if self.passive.len() >= MAX_PASSIVE {
            self.passive.swap_remove(self.random.below(MAX_PASSIVE));
        }
        self.passive.push(Arc::clone(peer));
    }

    fn merge(&mut self, exchange: &Term) {
        for spec in exchange.as_list().unwrap() {
            self.add_passive(&Arc::new(NodeSpec::from_term(spec.clone()).unwrap()));
        }
    }

    fn exchange(&self) -> Term {
        let nodes = self.active.iter().take(3).chain(self.passive.iter().take(4));
        Term::list(specs(nodes.chain([&self.me])))
    }

    fn pick(&mut self, view: &[Spec], excluded: &[&Spec]) -> Option<Spec> {
        let candidates: Vec<_> = view.iter().filter(|spec| !excluded.contains(spec)).collect();
        (!candidates.is_empty())
            .then(|| Arc::clone(candidates[self.random.below(candidates.len())]))
    }

    fn open(&mut self, address: core::net::SocketAddr, outbox: &mut Outbox) -> ConnectionId {
        self.next += 1;
        let connection = ConnectionId::dialled(self.next);
        outbox.actions.push(Action::Open { connection, address, timeout: SECOND });
        connection
    }

    fn connect(&mut self, peer: &Spec, outbox: &mut Outbox) {
        if !self.links.values().any(|known| known == peer) {
            let connection = self.open(peer.addresses()[0], outbox);
            self.links.insert(connection, Arc::clone(peer));
        }
    }

    /// Closes the connections to a node, without triggering `on_exit` for them.
    fn disconnect(&mut self, peer: &Spec, outbox: &mut Outbox) {
        let reason = crate::types::CloseReason::NotWanted;
        self.links.retain(|connection, known| {
            if known == peer {
                let connection = *connection;
                outbox.actions.push(Action::Close { connection, reason, flush: true });
            }
            known != peer
        });
    }

    /// Sends a message without waiting for the handshake, as real nodes do.
    fn send<const N: usize>(
        &mut self,
        peer: &Spec,
        tag: &'static str,
        parts: [Term; N],
        outbox: &mut Outbox,
    ) {
        self.connect(peer, outbox);
        let link = self.links.iter().find(|(_, known)| *known == peer);
        let term = Term::tuple(Vec::from_iter([Term::atom(tag)].into_iter().chain(parts)));
        send_on(*link.unwrap().0, &term, outbox);
    }
}

fn specs<'a>(nodes: impl Iterator<Item = &'a Spec>) -> Vec<Term> {
    nodes.map(|spec| spec.term().clone()).collect()
}

fn integer(term: &Term) -> i64 {
    match term {
        Term::Integer(value) => *value,
        other => panic!("no integer: {other}"),
    }
}

fn disconnect_id(term: &Term) -> DisconnectId {
    let [epoch, count] = term.as_tuple().unwrap() else {
        panic!("no identifier: {term}");
    };
    (integer(epoch), integer(count))
}

fn send_on(connection: ConnectionId, term: &Term, outbox: &mut Outbox) {
    let frame = message::frame(term, 1 << 20).unwrap();
    outbox.actions.push(Action::Send { connection, frame });
}
