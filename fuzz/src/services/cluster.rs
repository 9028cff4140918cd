//! A three-node cluster that runs all services, with its workload and its invariant checks.

use std::sync::{Arc, Mutex, MutexGuard};

use arbitrary::Arbitrary;
use bytes::Bytes;
use partisan_proto::config::{ClientServerConfig, ManagerConfig, OnDemandConfig};
use partisan_proto::driver::host::Service;
use partisan_proto::endpoint::{EndpointEvent, Network};
use partisan_proto::interface::{Server, SpawnOptions};
use partisan_proto::messaging::interposition::Passing;
use partisan_proto::processes::behaviour::{
    CallResult, Caller, GenServer, Never, Next, Protocol, ServerProcess, ServerRef,
};
use partisan_proto::processes::groups::{
    GroupCall, GroupReply, GroupServer, MemberReply, MemberRequest, Value,
};
use partisan_proto::processes::keyed::{HostRequest, KeyRouter, KeyedCall, KeyedOptions};
use partisan_proto::processes::leases::{
    FenceRequest, LeaseCall, LeaseOptions, LeaseReply, LeaseServer,
};
use partisan_proto::processes::topics::{
    TopicCall, TopicEvent, TopicName, TopicReply, TopicServer, WhenFull,
};
use partisan_proto::processes::{ActorContext, Input};
use partisan_proto::types::Target;
use partisan_proto::wire::{Frame, encode};
use partisan_proto::{
    ChannelId, Command, Contact, Duration, ExitReason, NodeId, NodeName, ProcessId, ProcessName,
};

use super::nonsense::{MAX_PAYLOADS, Tap};

pub(super) const NODES: usize = 3;
/// The faulty node, which sends invalid payloads.
pub(super) const MEMBER: usize = NODES - 1;

const SECOND: Duration = Duration::from_secs(1);
const LEASE: Duration = Duration::from_secs(4);
/// The time to recover. Group servers run anti-entropy with one neighbor every ten seconds.
const RECOVERY: Duration = Duration::from_secs(35);
/// The maximum number of network steps without the clock advancing.
const MAX_TURNS: usize = 200;
/// The maximum number of topic servers that a topic server tracks for each other node.
const MAX_SERVERS_PER_NODE: usize = 4;
/// The number of names for topics, groups, leases and keys.
const NAMES: u8 = 2;

/// An operation of an application. The field selects a name.
#[derive(Clone, Copy, Debug, Arbitrary)]
pub(super) enum Use {
    Subscribe(u8),
    Publish(u8),
    Join(u8),
    Send(u8),
    Acquire(u8),
    Call(u8),
    /// The application's process exits, and a new one replaces it.
    End,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Overlay {
    FullMesh,
    /// Node 0 is the server of the others.
    Star,
}

#[derive(Debug)]
pub(super) struct Cluster {
    network: Network,
    overlay: Overlay,
    /// The process that acts as the application on each node.
    users: Vec<ProcessId>,
    servers: Vec<ProcessId>,
    keyed: Option<KeyedOptions>,
    tap: Arc<Mutex<Tap>>,
}

/// A keyed server that replies to every call.
#[derive(Debug)]
struct Echo;

impl Cluster {
    pub(super) fn start(overlay: Overlay, has_keys: bool) -> Self {
        let network = Network::default();
        let keyed = KeyedOptions::new("echo").ok();
        let users = Vec::new();
        let servers = Vec::new();
        let keyed = keyed.filter(|_| has_keys);
        let mut cluster = Self { network, overlay, users, servers, keyed, tap: Arc::default() };
        (0..NODES).for_each(|_| cluster.start_node());
        let tap = Arc::clone(&cluster.tap);
        let judge = move |passing: &Passing<'_>| tap.lock().unwrap().judge(passing);
        cluster.network[MEMBER].interposers().add("tap", judge);
        cluster.run_for(LEASE + 2 * SECOND);
        // Warm up, so that the tap records each kind of payload and each node has forwarders.
        for what in [Use::Subscribe(0), Use::Join(0), Use::Publish(0), Use::Send(0), Use::Call(0)] {
            (0..NODES).for_each(|node| cluster.perform(node, what));
            cluster.run_for(SECOND / 10);
        }
        cluster
    }

    fn start_node(&mut self) {
        let star = ClientServerConfig::default();
        let role = if self.users.is_empty() { &star.server_tag } else { &star.client_tag };
        let node = self.network.start(|options| {
            if self.overlay == Overlay::Star {
                options.tags = vec![role.clone()];
                options.config.manager = ManagerConfig::ClientServer(star.clone());
                options.config.on_demand = OnDemandConfig::enabled();
            }
        });
        let node = node.unwrap();
        let now = self.network.now();
        let endpoint = &mut self.network[node];
        for service in [Service::Groups, Service::Topics, Service::Leases(lease_options())] {
            self.servers.push(endpoint.start_service(now, service).unwrap());
        }
        if let Some(keyed) = &self.keyed {
            let router = KeyRouter::new(keyed.clone(), |_| ServerProcess::new(Echo));
            let name = Some(keyed.router_name().clone());
            let options = SpawnOptions { name, trap_exit: true, ..SpawnOptions::default() };
            self.servers.push(endpoint.spawn(now, router, options).unwrap());
        }
        if node > 0 {
            endpoint.join(now, Contact::at(Network::address(0))).unwrap();
        }
        let [user, second] =
            [(); 2].map(|()| endpoint.attach(now, SpawnOptions::default()).unwrap());
        self.users.push(user);
        let join = GroupCall::Join(name(0), second);
        self.act(node, |cx| _ = GroupServer::on(second.node).call(cx, &join, None));
    }

    pub(super) fn tap(&self) -> MutexGuard<'_, Tap> {
        self.tap.lock().unwrap()
    }

    pub(super) fn id(&self, node: usize) -> NodeId {
        self.network[node].id()
    }

    /// One of the servers of a node.
    pub(super) fn server(&self, node: usize, pick: u8) -> Target {
        let count = self.servers.len() / NODES;
        self.servers[node * count + usize::from(pick) % count].into()
    }

    /// One of the processes of a node, apart from most shards.
    pub(super) fn process(&self, node: usize, pick: u8) -> ProcessId {
        let actors = self.network[node].host().actors();
        let is_forwarder =
            |label: &str| ["group ", "topic ", "pattern "].iter().any(|it| label.starts_with(it));
        let picked =
            actors.enumerate().filter(|(at, (_, it))| *at < 6 || is_forwarder(&it.label()));
        let all: Vec<_> = picked.map(|(_, (id, _))| id).chain([self.users[node]]).collect();
        all[usize::from(pick) % all.len()]
    }

    pub(super) fn act<R>(
        &mut self,
        node: usize,
        code: impl FnOnce(&mut ActorContext<'_>) -> R,
    ) -> R {
        let now = self.network.now();
        let result = self.network[node].act(now, self.users[node], code).unwrap();
        self.settle();
        result
    }

    /// Injects a frame into a node's membership connection from the faulty node.
    pub(super) fn forge(&mut self, node: usize, frame: &Frame) {
        let now = self.network.now();
        let member = self.id(MEMBER);
        let mut bytes = Vec::new();
        encode(frame, &mut bytes);
        let endpoint = &mut self.network[node];
        if let Some(connection) = endpoint.node().routes().membership_connection(member)
            && let Some(buffer) = endpoint.read_buffer(connection)
        {
            buffer[..bytes.len()].copy_from_slice(&bytes);
            endpoint.on_read(now, connection, bytes.len());
        }
    }

    pub(super) fn end_sessions(&mut self) {
        for node in 0..MEMBER {
            let now = self.network.now();
            let peer = self.id(node);
            self.network[MEMBER].command(now, Command::Disconnect(peer));
        }
    }

    pub(super) fn perform(&mut self, node: usize, what: Use) {
        let id = self.id(node);
        let user = self.users[node];
        let now = self.network.now();
        match what {
            Use::Subscribe(224..) => _ = self.subscribe(node, TopicName::pattern("+").unwrap()),
            Use::Subscribe(pick) => _ = self.subscribe(node, topic(pick)),
            Use::Publish(pick) => self.publish(node, &topic(pick)),
            Use::Join(pick) => {
                let join = MemberRequest::Join(name(pick), user, Value::new(&pick).unwrap());
                self.ask(node, &GroupServer::members_on(id), &join.into(), Duration::ZERO);
            }
            Use::Send(pick) => self.send(node, name(pick)),
            Use::Acquire(pick) => {
                let acquire = LeaseCall::Acquire(name(pick), self.new_process(node));
                self.ask(node, &LeaseServer::on(id), &acquire, Duration::ZERO);
            }
            Use::Call(pick) => _ = self.call(node, name(pick).as_str(), Duration::ZERO),
            Use::End => {
                self.network[node].end(now, user, ExitReason::Normal);
                self.users[node] = self.new_process(node);
            }
        }
    }

    /// Registers a cluster name for a new process, which exits if it loses a conflict. If the top
    /// bit of `pick` is set, unregisters the name again.
    pub(super) fn register_name(&mut self, node: usize, pick: u8) {
        let server = GroupServer::on(self.id(node));
        let holder = self.new_process(node);
        self.ask(node, &server, &GroupCall::Register(name(pick), holder), Duration::ZERO);
        if pick >= 128 {
            self.ask(node, &server, &GroupCall::Unregister(name(pick), holder), Duration::ZERO);
        }
    }

    fn new_process(&mut self, node: usize) -> ProcessId {
        let now = self.network.now();
        self.network[node].attach(now, SpawnOptions::default()).unwrap()
    }

    fn subscribe(&mut self, node: usize, topic: TopicName) -> Option<TopicReply> {
        let call = TopicCall::Subscribe(topic, self.users[node], WhenFull::Miss);
        self.ask(node, &TopicServer::on(self.id(node)), &call, SECOND)
    }

    fn publish(&mut self, node: usize, topic: &TopicName) {
        let call = TopicCall::publish(topic, ChannelId::DEFAULT, &node).unwrap();
        self.ask(node, &TopicServer::on(self.id(node)), &call, SECOND);
    }

    fn send(&mut self, node: usize, group: ProcessName) {
        let server = GroupServer::members_on(self.id(node));
        let request = MemberRequest::Recipients(group);
        if let Some(MemberReply::Recipients(all)) = self.ask(node, &server, &request.into(), SECOND)
        {
            let hello = Bytes::from_static(b"hello");
            self.act(node, |cx| {
                all.iter().for_each(|to| cx.send(&to.process.into(), hello.clone()))
            });
        }
    }

    /// Calls a key, and returns whether its server replies. Returns `true` without keyed servers.
    fn call(&mut self, node: usize, key: &str, timeout: Duration) -> bool {
        let Some(keyed) = &self.keyed else { return true };
        let call = KeyedCall { key: key.to_owned(), timeout: 5 * SECOND, call: () };
        self.ask(node, &keyed.router::<Echo>(self.id(node)), &call, timeout) == Some(Ok(()))
    }

    /// Makes a call, and discards the application's other inputs until the reply arrives.
    fn ask<P: Protocol>(
        &mut self,
        node: usize,
        server: &ServerRef<P>,
        call: &P::Call,
        timeout: Duration,
    ) -> Option<P::Reply> {
        let call = self.act(node, |cx| server.call(cx, call, None).unwrap());
        self.await_input(node, timeout, |input| match input {
            Input::Signal(signal) => call.answer(&signal)?.ok(),
            _ => None,
        })
    }

    fn await_input<T>(
        &mut self,
        node: usize,
        timeout: Duration,
        mut read: impl FnMut(Input) -> Option<T>,
    ) -> Option<T> {
        let until = self.network.now() + timeout;
        loop {
            let user = self.users[node];
            let found = std::iter::from_fn(|| self.network[node].receive(user)).find_map(&mut read);
            if found.is_some() || self.network.now() >= until {
                return found;
            }
            self.run_for(SECOND / 20);
        }
    }

    /// Runs all nodes, and checks their bounds after each second.
    pub(super) fn run_for(&mut self, mut span: Duration) {
        loop {
            self.settle();
            self.network.run_for(span.min(SECOND));
            self.check_bounds();
            span = span.saturating_sub(SECOND);
            if span.is_zero() {
                return;
            }
        }
    }

    fn settle(&mut self) {
        assert!((0..MAX_TURNS).any(|_| !self.network.step()), "the work does not end");
    }

    fn check_bounds(&mut self) {
        let payloads = std::mem::take(&mut self.tap().payloads);
        assert!(payloads <= MAX_PAYLOADS, "the messages do not end");
        for node in 0..NODES {
            for event in self.network.events(node) {
                if let EndpointEvent::Ended { process, reason } = event {
                    let has_panicked = matches!(reason, ExitReason::Panicked { .. });
                    assert!(
                        !has_panicked && !self.servers.contains(&process),
                        "{process:?}: {reason}"
                    );
                }
            }
            let host = self.network[node].host();
            assert!(host.actors().all(|(_, actor)| !actor.is_full()), "a process is blocked");
            let topics = host.overview(self.network.now()).topics.unwrap();
            let invented = match self.overlay {
                Overlay::FullMesh => self.tap().for_groups,
                Overlay::Star => self.tap().changed,
            };
            let max = (NODES - 1) * MAX_SERVERS_PER_NODE + invented;
            assert!(topics.counts.nodes <= max, "{:?}", topics.counts);
        }
    }

    pub(super) fn check_recovery(&mut self) {
        if let Some(name) = self.keyed.as_ref().map(|keyed| keyed.router_name().clone()) {
            // The faulty node may have drained a host, which any member is allowed to do.
            for node in 0..NODES {
                let router = Server::Process((self.id(node), name.clone()).into());
                self.act(node, |cx| cx.call(router, HostRequest::Undrain.write(), None));
            }
        }
        self.run_for(RECOVERY);
        // By now, the topic servers have evicted the senders that are in no group.
        let mut tap = self.tap();
        tap.changed = tap.for_groups;
        drop(tap);
        self.users = (0..NODES).map(|node| self.new_process(node)).collect();
        for name in [topic(0), TopicName::new("new").unwrap()] {
            self.check_topic(&name, &name);
        }
        self.check_topic(&TopicName::pattern("new/#").unwrap(), &TopicName::new("new/1").unwrap());
        self.check_group();
        self.check_name();
        for node in 0..NODES {
            self.check_lease(node);
            for key in [name(0).as_str(), "a", "b", "c", "d"] {
                assert!(self.call(node, key, 6 * SECOND), "{node} gets no answer of the key {key}");
            }
        }
    }

    fn check_topic(&mut self, subscribed: &TopicName, topic: &TopicName) {
        for node in 0..NODES {
            assert_eq!(self.subscribe(node, subscribed.clone()), Some(TopicReply::Done), "{node}");
        }
        for from in 0..NODES {
            // Publish twice, because a forwarder with a corrupted counter may lose the first.
            let call = TopicCall::publish(topic, ChannelId::DEFAULT, &from).unwrap();
            for _ in 0..2 {
                self.act(from, |cx| _ = TopicServer::on(cx.me().node).call(cx, &call, None));
            }
            for node in 0..NODES {
                let arrived = self.await_input(node, SECOND, |input| {
                    let Input::Message { payload, .. } = input else { return None };
                    let expected = (topic.as_str(), TopicEvent::Message(from));
                    (TopicEvent::read(&payload)? == expected).then_some(())
                });
                assert!(arrived.is_some(), "{node} gets nothing of {from} in {topic}");
            }
        }
    }

    fn check_group(&mut self) {
        (0..NODES).for_each(|node| self.perform(node, Use::Join(0)));
        self.run_for(SECOND);
        for node in 0..NODES {
            let server = GroupServer::members_on(self.id(node));
            let values = MemberRequest::Values(name(0));
            let known = self.ask(node, &server, &values.into(), SECOND);
            let Some(MemberReply::Values(known)) = known else { panic!("{known:?}") };
            let is_known = |user: &ProcessId| known.iter().any(|(member, _)| member == user);
            assert!(self.users.iter().all(is_known), "{node} knows only {known:?}");
        }
        self.send(0, name(0));
        for node in 0..NODES {
            let is_message = |input| matches!(input, Input::Message { .. }).then_some(());
            assert!(self.await_input(node, SECOND, is_message).is_some(), "{node} gets no message");
        }
    }

    /// All nodes register one cluster name at once, and then agree on its holder.
    fn check_name(&mut self) {
        let name = ProcessName::new("contested").unwrap();
        for node in 0..NODES {
            let register = GroupCall::Register(name.clone(), self.new_process(node));
            self.ask(node, &GroupServer::on(self.id(node)), &register, SECOND);
        }
        self.run_for(SECOND);
        let whereis = GroupCall::Whereis(name);
        let holders =
            [0, 1, 2].map(|it| self.ask(it, &GroupServer::on(self.id(it)), &whereis, SECOND));
        assert!(matches!(holders[0], Some(GroupReply::Taken(_))), "{holders:?}");
        assert!(holders.iter().all(|holder| *holder == holders[0]), "{holders:?}");
    }

    /// Checks that a used lease is free or has a live holder, and a new one gets a fencing token.
    fn check_lease(&mut self, node: usize) {
        let server = LeaseServer::on(self.id(node));
        let holder = self.users[node];
        let used = self.ask(node, &server, &LeaseCall::Acquire(name(0), holder), LEASE);
        assert!(matches!(used, Some(LeaseReply::Held(_) | LeaseReply::Taken(_))), "{used:?}");
        let name = ProcessName::new(&format!("new{node}")).unwrap();
        let new = self.ask(node, &server, &LeaseCall::Acquire(name.clone(), holder), LEASE);
        assert!(matches!(new, Some(LeaseReply::Held(_))), "{node}: {new:?}");
        let request = FenceRequest { name, holder, reply_to: holder }.write();
        self.act(node, |cx| cx.send(server.target(), request));
        let fence = self.await_input(node, LEASE, |input| match input {
            Input::Message { payload, .. } => FenceRequest::read_reply(&payload),
            _ => None,
        });
        assert!(matches!(fence, Some(Some(_))), "{node} gets no fencing token: {fence:?}");
    }
}

impl Protocol for Echo {
    type Call = ();
    type Reply = ();
    type Cast = Never;
}

impl GenServer for Echo {
    type Continue = ();

    fn handle_call(&mut self, (): (), _: Caller<()>, _: &mut ActorContext<'_>) -> CallResult<Self> {
        CallResult::reply(())
    }

    fn handle_cast(&mut self, cast: Never, _: &mut ActorContext<'_>) -> Next<Self> {
        match cast {}
    }
}

pub(super) fn lease_options() -> LeaseOptions {
    let voter = |node| NodeName::new(&format!("node{node}@memory")).unwrap();
    LeaseOptions::new(&(0..NODES).map(voter).collect::<Vec<_>>()).length(LEASE)
}

pub(super) fn name(pick: u8) -> ProcessName {
    ProcessName::new(&format!("n{}", pick % NAMES)).unwrap()
}

pub(super) fn topic(pick: u8) -> TopicName {
    TopicName::new(name(pick).as_str()).unwrap()
}
