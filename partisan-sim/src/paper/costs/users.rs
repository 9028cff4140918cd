//! The processes that use groups and topics during a measurement, one on each node.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use partisan_proto::driver::host::Service;
use partisan_proto::internals::types::ordered::OrderedMap;
use partisan_proto::processes::groups::{GroupServer, MemberReply, MemberRequest, Value};
use partisan_proto::processes::topics::{TopicCall, TopicEvent, TopicName, TopicServer, WhenFull};
use partisan_proto::processes::{Actor, ActorContext, Input};
use partisan_proto::{ChannelId, Duration, ProcessId, ProcessName};

use crate::world::World;

/// The user processes, and what they are expected to receive.
#[derive(Debug)]
pub(super) struct Users {
    has_topics: bool,
    /// The process of each node, and its value.
    all: OrderedMap<usize, (ProcessId, Value)>,
    /// The publications that should have arrived since the last check, and those that have.
    expected: usize,
    arrived: Arc<AtomicUsize>,
}

impl Users {
    pub(super) fn new(has_topics: bool) -> Self {
        Self { has_topics, all: OrderedMap::new(), expected: 0, arrived: Arc::default() }
    }

    /// Starts a node's services and its process, which subscribes to its topics one at a time.
    pub(super) fn start(&mut self, world: &mut World, node: usize, subscribes_to_few: bool) {
        for service in
            [Service::Groups].into_iter().chain(self.has_topics.then_some(Service::Topics))
        {
            let (actor, options) = service.program();
            world.spawn_with(node, actor, options);
        }

        let Some(process) = world.spawn(node, Reader(self.arrived.clone())) else { return };
        self.all.insert(node, (process, value("online")));
        self.set_value(world, node, "online");
        if self.has_topics {
            let few = subscribes_to_few.then(|| topic("few"));
            let topics = few.into_iter().chain([topic(&format!("own{node}")), topic("all")]);
            subscribe(world, (node, process), topics.collect());
        }
    }

    pub(super) fn set_value(&mut self, world: &mut World, node: usize, text: &str) {
        let Some((process, stored_value)) = self.all.get_mut(&node) else { return };
        *stored_value = value(text);
        let join = MemberRequest::Join(group(), *process, stored_value.clone()).into();
        world.ask(node, &GroupServer::members_on(process.node), &join, None, |_, _| {});
    }

    pub(super) fn subscribe(&self, world: &mut World, node: usize, name: &str) {
        subscribe(world, (node, self.all[&node].0), vec![topic(name)]);
    }

    pub(super) fn publish(&mut self, world: &mut World, node: usize, name: &str, readers: usize) {
        self.expected += readers;
        let call = TopicCall::publish(&topic(name), ChannelId::DEFAULT, &1_u8);
        let server = TopicServer::on(self.all[&node].0.node);
        world.ask(node, &server, &call.expect("a number serializes"), None, |_, _| {});
    }

    /// Whether each node has the values of exactly the live nodes, and each publication has arrived.
    pub(super) fn is_complete(&mut self, world: &mut World) -> bool {
        self.all.retain(|node, _| world.hosts()[*node].node().is_some());
        let values: OrderedMap<_, _> = self.all.values().cloned().collect();
        let values = Rc::new(MemberReply::Values(values.into_iter().collect()));
        let call = MemberRequest::Values(group()).into();

        let correct_replies = Rc::new(Cell::new(0));
        for (node, (process, _)) in &self.all {
            let values = values.clone();
            let correct_replies = correct_replies.clone();
            world.ask(
                *node,
                &GroupServer::members_on(process.node),
                &call,
                None,
                move |_, reply| {
                    correct_replies
                        .set(correct_replies.get() + usize::from(reply.as_ref() == Ok(&*values)));
                },
            );
        }

        world.run_for(Duration::from_millis(10));
        let has_publications = self.arrived.swap(0, Relaxed) == std::mem::take(&mut self.expected);
        has_publications && correct_replies.get() == self.all.len()
    }
}

/// A subscriber that counts the publications it receives.
#[derive(Debug)]
struct Reader(Arc<AtomicUsize>);

impl Actor for Reader {
    fn handle(&mut self, _: &mut ActorContext<'_>, input: Input) {
        if let Input::Message { payload, .. } = input
            && let Some((_, TopicEvent::<u8>::Message(_))) = TopicEvent::read(&payload)
        {
            self.0.fetch_add(1, Relaxed);
        }
    }
}

/// Subscribes to the topics from last to first, waiting for each reply before the next request.
fn subscribe(world: &mut World, (node, process): (usize, ProcessId), mut topics: Vec<TopicName>) {
    let Some(topic) = topics.pop() else { return };
    let call = TopicCall::Subscribe(topic, process, WhenFull::Miss);
    world.ask(node, &TopicServer::on(process.node), &call, None, move |world, _| {
        subscribe(world, (node, process), topics);
    });
}

fn group() -> ProcessName {
    ProcessName::new("users").expect("a short plain name is good")
}

fn topic(text: &str) -> TopicName {
    TopicName::new(text).expect("a short name is good")
}

fn value(text: &str) -> Value {
    Value::new(text).expect("a short text is a value")
}
