//! Test harnesses: [`Machine`] steps one manager, and [`Mesh`] connects several [`Overlay`]s.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;
use core::ops::{Deref, DerefMut};

use super::Manager;
use crate::config::Config;
use crate::interface::{
    Action, Answer, Change, Command, Contact, ContactId, Context, Environment, Me, Notification,
    Routes, Timer,
};
use crate::overlay::address::address_of;
use crate::overlay::links::Message;
use crate::overlay::{self, Overlay};
use crate::types::{
    Address, Channels, CloseReason, CommandError, ConnectionId, Duration, Epoch, Incarnation,
    Instance, Instant, NodeName, NodeSpec, Ticket,
};
use crate::wire::{ControlMessage, Frame, encode};

/// The spec of the node called `name`, listening on `port`.
pub(crate) fn spec_at(name: &str, port: u16) -> Arc<NodeSpec> {
    let name = NodeName::new(name).unwrap();
    let address = Address { port, ..address_of(&name).unwrap() };
    let spec = NodeSpec::new(name, vec![address], &Channels::default(), vec![]);
    Arc::new(spec.unwrap())
}

pub(crate) fn me(spec: &Arc<NodeSpec>, incarnation: u64) -> Me {
    Me { instance: instance(spec, incarnation), spec: spec.clone(), stopping: false }
}

pub(crate) fn instance(spec: &NodeSpec, incarnation: u64) -> Instance {
    Instance { node: spec.id(), incarnation: Incarnation(incarnation) }
}

/// An overlay whose manager the test calls directly, bypassing the overlay's other components.
#[derive(Debug)]
pub(crate) struct Machine<M>(Overlay<M>);

impl<M> Deref for Machine<M> {
    type Target = Overlay<M>;

    fn deref(&self) -> &Overlay<M> {
        &self.0
    }
}

impl<M> DerefMut for Machine<M> {
    fn deref_mut(&mut self) -> &mut Overlay<M> {
        &mut self.0
    }
}

impl<M> Deref for Overlay<M> {
    type Target = Environment;

    fn deref(&self) -> &Environment {
        &self.environment
    }
}

impl<M> DerefMut for Overlay<M> {
    fn deref_mut(&mut self) -> &mut Environment {
        &mut self.environment
    }
}

/// The result of one step.
#[derive(Debug, Default)]
pub(crate) struct Output {
    pub(crate) actions: Vec<Action>,
    pub(crate) changes: Vec<Change>,
    /// The neighbor events, which are separate from `changes` because most tests ignore them.
    pub(crate) overlay: Vec<Change>,
}

impl Output {
    pub(crate) fn notifications<'a>(&'a self) -> Vec<&'a Notification> {
        let notification = |action: &'a Action| match action {
            Action::Notify(Notification::NeighborUp { .. } | Notification::NeighborDown { .. }) => {
                None
            }
            Action::Notify(notification) => Some(notification),
            _ => None,
        };
        self.actions.iter().filter_map(notification).collect()
    }

    pub(crate) fn replies(&self) -> Vec<(Ticket, Result<Answer, CommandError>)> {
        let reply = |action: &Action| match action {
            Action::Reply { ticket, result } => Some((*ticket, result.clone())),
            _ => None,
        };
        self.actions.iter().filter_map(reply).collect()
    }

    pub(crate) fn sent(&self) -> Vec<(ConnectionId, &ControlMessage)> {
        let sent = |action| match action {
            &Action::Send { connection, frame: Frame::Control(ref message) } => {
                Some((connection, message))
            }
            _ => None,
        };
        self.actions.iter().filter_map(sent).collect()
    }

    pub(crate) fn persisted<'a>(&'a self) -> Vec<&'a [u8]> {
        let persisted = |action: &'a Action| match action {
            Action::Persist(bytes) => Some(&bytes[..]),
            _ => None,
        };
        self.actions.iter().filter_map(persisted).collect()
    }
}

impl<M: Manager> Machine<M> {
    pub(crate) fn new(me: Me, manager: M) -> Self {
        let mut config = Config::default();
        config.connections.keep_alive.enabled = false;
        let mut seed = [0; 32];
        seed[..8].copy_from_slice(&me.instance.node.as_u64().to_le_bytes());
        seed[8..16].copy_from_slice(&me.instance.incarnation.0.to_le_bytes());
        let environment = Environment::new(Instant::ZERO, me, config, Routes::new(true));
        Self(Overlay::new(environment, &seed, Box::new(manager)))
    }

    /// Runs one step of the manager. Its changes are returned, not applied.
    pub(crate) fn run(&mut self, step: impl FnOnce(&mut M, &mut Context<'_>)) -> Output {
        step(&mut self.0.manager, &mut self.0.environment.context());
        let is_neighbor_event = |change: &Change| {
            use Change::{NeighborDown, NeighborSwapped, NeighborUp};
            matches!(change, NeighborUp { .. } | NeighborDown { .. } | NeighborSwapped { .. })
        };
        let (overlay, changes) = self.changes.drain(..).partition(is_neighbor_event);
        Output { actions: core::mem::take(&mut self.actions), changes, overlay }
    }

    pub(crate) fn start(&mut self) -> Output {
        self.run(|manager, cx| manager.start(cx))
    }

    pub(crate) fn command(&mut self, ticket: u64, command: Command) -> Output {
        self.run(|manager, cx| manager.command(cx, Ticket(ticket), command))
    }

    pub(crate) fn change(&mut self, change: Change) -> Output {
        self.run(|manager, cx| manager.change(cx, &change))
    }

    /// Delivers a message of this manager's protocol.
    pub(crate) fn receive(&mut self, from: Instance, message: ControlMessage) -> Output {
        self.run(|manager, cx| manager.receive(cx, from, message).unwrap())
    }

    /// Advances the clock by `span` and fires each timer at its time.
    pub(crate) fn pass(&mut self, span: Duration) -> Output {
        let end = self.now + span;
        let mut output = Output::default();
        while let Some((at, _)) = self.timers.next().filter(|(at, _)| *at <= end) {
            self.now = self.now.max(at);
            let now = self.now;
            let timer = self.timers.pop_due(now).unwrap();
            let fired = self.run(|manager, cx| manager.fire(cx, timer));
            output.actions.extend(fired.actions);
            output.changes.extend(fired.changes);
            output.overlay.extend(fired.overlay);
        }
        self.now = end;
        output
    }

    pub(crate) fn fire(&mut self, timer: Timer) -> Output {
        self.timers.cancel(timer);
        self.run(|manager, cx| manager.fire(cx, timer))
    }

    /// Marks a peer as connected, with every lane open or one missing.
    pub(crate) fn route(&mut self, peer: Instance, membership: ConnectionId, full: bool) {
        let other = full.then(|| ConnectionId::accepted(membership.as_u64() + 1_000));
        self.environment.route(peer, membership, other);
    }

    /// Reports a new session to the manager, with all lanes open.
    pub(crate) fn up(
        &mut self,
        spec: &Arc<NodeSpec>,
        incarnation: u64,
        membership: ConnectionId,
        contact: Option<ContactId>,
    ) -> Output {
        let instance = instance(spec, incarnation);
        self.route(instance, membership, true);
        self.change(Change::PeerUp { instance, spec: spec.clone(), epoch: Epoch(1), contact })
    }

    /// Reports to the manager that the peer has closed its session.
    pub(crate) fn down(&mut self, instance: Instance) -> Output {
        self.down_for(instance, CloseReason::ClosedByPeer)
    }

    pub(crate) fn down_for(&mut self, instance: Instance, reason: CloseReason) -> Output {
        self.routes.down(instance.node);
        let spec = self.me.spec.clone();
        let epoch = Epoch(1);
        self.change(Change::PeerDown { instance, spec, epoch, reason })
    }

    pub(crate) fn names(&self) -> Vec<alloc::string::String> {
        let members = self.manager.members();
        let names = members.iter().map(|member| member.spec.name().as_str().into());
        names.collect()
    }
}

/// Several overlays on a simulated network without latency. Manager messages are queued until the
/// test delivers them. Other messages arrive immediately, unless they are queued behind one.
#[derive(Debug)]
pub(crate) struct Mesh<M> {
    pub(crate) machines: Vec<Machine<M>>,
    in_flight: VecDeque<InFlight>,
    /// Nodes that are cut off: they reach no other node, and no other node reaches them.
    pub(crate) cut: Vec<usize>,
    /// The round-trip time of a ping between two nodes.
    pub(crate) round_trip: fn(usize, usize) -> Duration,
    /// How many manager messages have been delivered. `bytes` is the total size of their frames.
    pub(crate) messages: usize,
    pub(crate) bytes: usize,
    pub(crate) notifications: Vec<(usize, Notification)>,
    pub(crate) persisted: Vec<usize>,
}

#[derive(Debug)]
struct InFlight {
    from: usize,
    to: usize,
    bytes: Vec<u8>,
    frame: Option<Frame>,
}

impl InFlight {
    fn is_manager_message(&self) -> bool {
        use ControlMessage::{Goodbye, Ping, Pong};
        matches!(&self.frame, Some(Frame::Control(message))
            if !message.is_handshake() && !matches!(message, Ping { .. } | Pong { .. } | Goodbye(_)))
    }
}

impl<M: Manager> Mesh<M> {
    pub(crate) fn new(machines: Vec<Machine<M>>) -> Self {
        let count = machines.len();
        let mut mesh = Self {
            machines,
            in_flight: VecDeque::new(),
            cut: Vec::new(),
            round_trip: |_, _| Duration::from_millis(1),
            messages: 0,
            bytes: 0,
            notifications: Vec::new(),
            persisted: vec![0; count],
        };
        (0..count).for_each(|node| mesh.run(node, |manager, cx| manager.start(cx)));
        mesh
    }

    pub(crate) fn command(&mut self, node: usize, command: Command) {
        self.drive(node, |overlay, now| _ = overlay.command(now, command));
    }

    pub(crate) fn join(&mut self, node: usize, other: usize) {
        let address = self.machines[other].me.spec.addresses()[0].clone();
        self.command(node, Command::Join(Contact::at(address)));
    }

    /// Runs one step of one manager, and applies its results.
    pub(crate) fn run(&mut self, node: usize, step: impl FnOnce(&mut M, &mut Context<'_>)) {
        self.drive(node, |overlay, _| overlay.step(|parts, cx| step(parts.manager, cx)));
    }

    /// Breaks the link between two nodes.
    pub(crate) fn disconnect(&mut self, a: usize, b: usize) {
        self.in_flight.retain(|it| ![(a, b), (b, a)].contains(&(it.from, it.to)));
        for (one, other) in [(a, b), (b, a)] {
            let now = self.machines[one].now;
            let peer = self.name(other);
            self.machines[one].on_link_down(now, &peer);
        }
        [a, b].into_iter().for_each(|node| self.drive(node, |_, _| {}));
    }

    /// Cuts a node off, which ends all its sessions.
    pub(crate) fn lose(&mut self, node: usize) {
        self.cut.push(node);
        (0..self.machines.len()).for_each(|other| self.disconnect(node, other));
    }

    /// Delivers only the oldest message. Returns whether there was one.
    pub(crate) fn step(&mut self) -> bool {
        let Some(message) = self.in_flight.pop_front() else { return false };
        assert!(self.in_flight.len() < 10_000, "a storm of messages");
        let mut frame = Vec::new();
        message.frame.iter().for_each(|it| encode(it, &mut frame));
        assert!(frame.len() <= 4 + crate::wire::MAX_CONTROL_FRAME as usize);
        self.bytes += frame.len();
        self.messages += 1;
        self.arrive(&message);
        self.drive(message.to, |_, _| {});
        true
    }

    /// Delivers the messages now in flight, but not the replies to them: half a round trip.
    pub(crate) fn hop(&mut self) {
        for _ in 0..self.in_flight.iter().filter(|it| it.is_manager_message()).count() {
            self.step();
        }
    }

    fn name(&self, node: usize) -> NodeName {
        self.machines[node].me.spec.name().clone()
    }

    /// Calls one overlay, and then delivers all messages that need not wait for the test.
    fn drive(&mut self, node: usize, call: impl FnOnce(&mut Overlay<M>, Instant)) {
        let now = self.machines[node].now;
        call(&mut self.machines[node], now);
        self.take_outputs(node);
        while let Some(message) = self.next_immediate().and_then(|at| self.in_flight.remove(at)) {
            self.arrive(&message);
            self.take_outputs(message.to);
        }
    }

    fn next_immediate(&self) -> Option<usize> {
        let is_first = |at: usize, it: &InFlight| {
            self.in_flight.iter().take(at).all(|ahead| (ahead.from, ahead.to) != (it.from, it.to))
        };
        self.in_flight
            .iter()
            .enumerate()
            .position(|(at, it)| !it.is_manager_message() && is_first(at, it))
    }

    fn arrive(&mut self, InFlight { from, to, bytes, frame }: &InFlight) {
        let now = self.machines[*to].now;
        let peer = self.name(*from);
        let is_pong = matches!(frame, Some(Frame::Control(ControlMessage::Pong { .. })));
        let delay = if is_pong { (self.round_trip)(*to, *from) } else { Duration::ZERO };
        self.machines[*to].on_message(now + delay, &peer, bytes).unwrap();
        self.machines[*to].now = now;
    }

    fn take_outputs(&mut self, node: usize) {
        let now = self.machines[node].now;
        loop {
            self.machines[node].on_wake(now);
            let Some(output) = self.machines[node].poll_output() else { return };
            let reach = |peer: &NodeName| {
                let to = self.machines.iter().position(|it| it.me.spec.name() == peer);
                to.filter(|to| !self.cut.contains(to) && !self.cut.contains(&node))
            };
            match output {
                overlay::Output::Connect(peer) if reach(&peer).is_some() => {
                    self.machines[node].on_link_up(now, &peer);
                }
                overlay::Output::Connect(peer) => self.machines[node].on_link_down(now, &peer),
                overlay::Output::Send(peer, bytes) => {
                    let frame = Message::decode(&bytes, u32::MAX).unwrap().frame;
                    let message = reach(&peer).map(|to| InFlight { from: node, to, bytes, frame });
                    self.in_flight.extend(message);
                }
                overlay::Output::Notify(it) => self.notifications.push((node, it)),
                overlay::Output::Store(_) => self.persisted[node] += 1,
                _ => {}
            }
        }
    }

    /// Delivers messages until none is in flight. Returns how many hops that took.
    pub(crate) fn settle(&mut self) -> usize {
        let mut hops = 0;
        while !self.in_flight.is_empty() {
            self.hop();
            hops += 1;
            assert!(hops < 1_000, "the exchange does not end");
        }
        hops
    }

    /// Advances the clock in steps of 50 ms. Messages arrive at once.
    pub(crate) fn pass(&mut self, span: Duration) {
        let step = Duration::from_millis(50);
        let mut left = span;
        while !left.is_zero() {
            let span = left.min(step);
            self.machines.iter_mut().for_each(|machine| machine.now += span);
            (0..self.machines.len()).for_each(|node| self.drive(node, |_, _| {}));
            self.settle();
            left -= span;
        }
    }
}
