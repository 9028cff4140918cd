//! Forwarders on endpoints, and a member that sends corrupted messages.

use std::time::Duration;

use bytes::Bytes;
use partisan_proto::driver::host::Service;
use partisan_proto::driver::mailbox::Load;
use partisan_proto::endpoint::Network;
use partisan_proto::interface::SpawnOptions;
use partisan_proto::processes::Input;
use partisan_proto::processes::behaviour::{Protocol, ServerRef};
use partisan_proto::processes::groups::{
    GroupCall, GroupNews, GroupReply, GroupServer, RecordPart, RecordState, ServerRun,
};
use partisan_proto::processes::topics::{
    TopicCall, TopicEvent, TopicName, TopicReply, TopicServer, WhenFull,
};
use partisan_proto::types::{Serial, Target, write_behind};
use partisan_proto::{ChannelId, Command, Contact, ProcessId, ProcessName};

use crate::support::SECOND;

/// The first bytes of a message between topic servers.
const TOPIC_MARK: [u8; 8] = [0xFF, b't', b'n', 1, 0x9D, 0xC4, 0xE7, 0xB1];
/// The number that each topic server gives to its first link.
const LINK: u64 = (1 << 32) + 1;

/// Two endpoints with groups and topics, and one process of the application on each.
struct Pair {
    network: Network,
    users: Vec<ProcessId>,
    /// The servers of groups and of topics on each node.
    servers: Vec<[ProcessId; 2]>,
}

impl Pair {
    fn new(mailbox: Load) -> Self {
        let mut network = Network::default();
        let mut users = Vec::new();
        let mut servers = Vec::new();
        for _ in 0..2 {
            let node = network.start(|options| options.host.mailbox = mailbox).unwrap();
            let now = network.now();
            let endpoint = &mut network[node];
            let start = |service| endpoint.start_service(now, service).unwrap();
            servers.push([Service::Groups, Service::Topics].map(start));
            users.push(endpoint.attach(now, SpawnOptions::default()).unwrap());
        }
        let now = network.now();
        network[1].join(now, Contact::at(Network::address(0))).unwrap();
        network.run_for(3 * SECOND);
        Self { network, users, servers }
    }

    fn ask<P: Protocol>(&mut self, node: usize, to: &ServerRef<P>, call: &P::Call) -> P::Reply {
        let now = self.network.now();
        let user = self.users[node];
        let call =
            self.network[node].act(now, user, |cx| to.call(cx, call, None)).unwrap().unwrap();
        self.network.run_for(SECOND);
        let answer = |input| if let Input::Signal(it) = input { call.answer(&it) } else { None };
        self.inputs(node).into_iter().find_map(answer).expect("no answer").unwrap()
    }

    fn send(&mut self, node: usize, to: impl Into<Target>, payload: Bytes) {
        let now = self.network.now();
        let user = self.users[node];
        self.network[node].act(now, user, |cx| cx.send(&to.into(), payload)).unwrap();
        assert!((0..100).any(|_| !self.network.step()), "the work does not end");
    }

    fn inputs(&mut self, node: usize) -> Vec<Input> {
        std::iter::from_fn(|| self.network[node].receive(self.users[node])).collect()
    }

    fn join(&mut self, node: usize, process: ProcessId) {
        let join = GroupCall::Join(group(), process);
        assert_eq!(self.ask(node, &GroupServer::on(process.node), &join), GroupReply::Done);
    }

    /// Finds the process on the first node whose label starts with `label`.
    fn labeled(&self, label: &str) -> ProcessId {
        let mut actors = self.network[0].host().actors();
        actors.find(|(_, actor)| actor.label().starts_with(label)).unwrap().0
    }

    /// Adds two processes of the first node to the group. Returns its forwarder and the second
    /// process.
    fn forwarder_of_group(&mut self) -> (ProcessId, ProcessId) {
        let now = self.network.now();
        let other = self.network[0].attach(now, SpawnOptions::default()).unwrap();
        [self.users[0], other].into_iter().for_each(|member| self.join(0, member));
        (self.labeled("group "), other)
    }

    /// Checks that both nodes can subscribe to a topic, and get what the other one publishes.
    fn check_topic(&mut self, name: &str, case: &str) {
        let topic = TopicName::new(name).unwrap();
        for (node, other) in [(0, 1), (1, 0)] {
            let subscribe = TopicCall::Subscribe(topic.clone(), self.users[node], WhenFull::Miss);
            let reply = self.ask(node, &TopicServer::on(self.users[node].node), &subscribe);
            assert_eq!(reply, TopicReply::Done, "{case}");
            let publish = TopicCall::publish(&topic, ChannelId::DEFAULT, &7_u8).unwrap();
            (0..2).for_each(|_| {
                _ = self.ask(other, &TopicServer::on(self.users[other].node), &publish)
            });
            let is_publication = |input: &Input| {
                matches!(input, Input::Message { payload, .. }
                    if TopicEvent::read(payload) == Some((name, TopicEvent::Message(7_u8))))
            };
            assert!(self.inputs(node).iter().any(is_publication), "{case}: {name} on {node}");
        }
    }
}

fn group() -> ProcessName {
    ProcessName::new("g").unwrap()
}

/// Encodes a link state message between topic servers, without a batch of subscriptions.
fn sync(from: ProcessId, number: u64, known: Option<u64>) -> Bytes {
    write_behind(&TOPIC_MARK, &(0_u8, (from, number, LINK, known, false), None::<u8>)).unwrap()
}

#[test]
fn a_forwarder_on_an_endpoint_resumes_as_soon_as_a_member_has_capacity() {
    let mut pair = Pair::new(Load { messages: 8, bytes: 1 << 20 });
    let (forwarder, other) = pair.forwarder_of_group();

    (0..30).for_each(|_| pair.send(1, forwarder, Bytes::new()));
    pair.network.run_for(SECOND);

    // No time passes in this loop, so the forwarder cannot rely on a timer.
    let mut received = 0;
    for _ in 0..10 {
        received += pair.inputs(0).len();
        while pair.network[0].receive(other).is_some() {}
        pair.network.run_for(Duration::ZERO);
    }
    assert_eq!(received, 30);
}

#[test]
fn a_forwarder_that_joins_its_own_group_forwards_each_message_once() {
    let mut pair = Pair::new(Load::MAILBOX);
    let (forwarder, _) = pair.forwarder_of_group();
    pair.join(1, forwarder);

    pair.send(1, forwarder, Bytes::new());
    assert_eq!(pair.inputs(0).len(), 1);
}

#[test]
fn state_of_topics_for_forged_servers_is_bounded_and_expires() {
    let mut pair = Pair::new(Load::MAILBOX);
    // The topic servers of the two nodes.
    let to = pair.servers[0][1];
    let real = pair.servers[1][1];
    let nodes = |pair: &Pair| {
        pair.network[0].host().overview(pair.network.now()).topics.unwrap().counts.nodes
    };

    for serial in 1_000..1_100 {
        pair.send(1, to, sync(ProcessId { serial: Serial(serial), ..real }, 1, None));
        assert!(nodes(&pair) <= 4);
    }

    pair.network.run_for(SECOND);
    assert_eq!(nodes(&pair), 1);
    pair.check_topic("t", "invented servers");
}

#[test]
fn topics_recover_in_the_next_session_after_a_corrupted_message() {
    for case in ["link", "confirmation", "batch", "goodbye", "stamp"] {
        let mut pair = Pair::new(Load::MAILBOX);
        pair.check_topic("t", case);

        let to = pair.servers[0][1];
        let from = pair.servers[1][1];
        let link = (from, LINK, LINK, Some(1_u64), true);
        let news = |news: Result<Bytes, _>| (to, news.unwrap());
        let (to, payload) = match case {
            "link" => (to, sync(from, u64::MAX, None)),
            "confirmation" => (to, sync(from, LINK, Some(u64::MAX))),
            "batch" => {
                let batch = Some((1_u64, 1_u64, false, vec![("t", None::<u64>)]));
                news(write_behind(&TOPIC_MARK, &(0_u8, link, batch)))
            }
            "goodbye" => news(write_behind(&TOPIC_MARK, &(1_u8, link, 0_u8))),
            _ => {
                let mut hasher = partisan_proto::wire::StableHasher::default();
                let parts = [from.node.as_u64(), from.birth.0, from.serial.0];
                parts.into_iter().for_each(|it| std::hash::Hasher::write_u64(&mut hasher, it));
                let run = std::hash::Hasher::finish(&hasher).to_le_bytes();
                let tally = (0_u8, run, ChannelId::DEFAULT, false, u64::MAX, 5_u64);
                (pair.labeled("topic "), write_behind(&[], &tally).unwrap())
            }
        };

        pair.send(1, to, payload);
        let now = pair.network.now();
        pair.network[1].command(now, Command::Disconnect(to.node));
        pair.network.run_for(10 * SECOND);
        ["t", "new"].into_iter().for_each(|name| pair.check_topic(name, case));
    }
}

#[test]
fn a_group_server_supersedes_a_corrupted_version_of_its_own_record() {
    for (term, beat, version) in [(u64::MAX, 1, 0), (9, 1, 0), (0, u64::MAX, 0), (0, 1, u64::MAX)] {
        for is_lost in [false, true] {
            let mut pair = Pair::new(Load::MAILBOX);
            let ProcessId { node, birth, serial } = pair.servers[1][0];
            let state =
                RecordState { node, server: ServerRun { term, birth, serial }, beat, version };
            let part = RecordPart { state, after: 0, anew: false, changes: Vec::new() };
            let news = if is_lost { GroupNews::Lost(state) } else { GroupNews::Record(part) };

            // Node 0's group server gets a false record of node 1's. A later join must still reach
            // it.
            pair.send(1, pair.servers[0][0], ServerRef::<GroupServer>::write_cast(&news).unwrap());
            pair.join(1, pair.users[1]);
            pair.network.run_for(25 * SECOND);

            let known =
                pair.ask(0, &GroupServer::on(pair.users[0].node), &GroupCall::Processes(group()));
            assert_eq!(known, GroupReply::Processes(vec![pair.users[1]]), "{news:?}");
        }
    }
}
