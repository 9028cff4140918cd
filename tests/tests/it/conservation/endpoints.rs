//! The programs in `Endpoint`s, in virtual time. Each method runs the network until its operation has ended.

use bytes::Bytes;
use partisan_proto::driver::mailbox::{Load, Next, Subscription};
use partisan_proto::endpoint::{Listener, Network};
use partisan_proto::interface::{Lane, Server, SpawnOptions};
use partisan_proto::processes::behaviour::{Messages, ServerRef, Term};
use partisan_proto::processes::client::{Keyed, Pattern, Request, Topic};
use partisan_proto::processes::keyed::Activation;
use partisan_proto::processes::topics::{TopicEvent, TopicMessage, WhenFull};
use partisan_proto::processes::{Actor, ActorContext, Input};
use partisan_proto::types::{HandlerId, read_whole, write_checked};
use partisan_proto::{
    Broadcast, Contact, Duration, ExitReason, NodeId, ProcessId, ProcessName, Signal,
};

use super::Outcome;
use super::journal::{Journal, Note, Party};
use super::program::{
    Cluster, LATE, MAILBOX, NODES, ORDERING_KEY, PATTERN, TICK, TOPIC, keyed_options, keyed_server,
    lease_options,
};
use super::servers::Sink;

const DEADLINE: Duration = Duration::from_secs(30);
const LIMIT: Load = Load { messages: MAILBOX, ..Load::MAILBOX };

type Subscriber<T> = Listener<TopicEvent<T>>;

pub(super) struct Endpoints {
    network: Network,
    /// An attached process on each node, which casts and calls.
    clients: Vec<ProcessId>,
    keyed: Vec<Keyed<Sink>>,
    subscribers: Vec<(Subscriber<Note>, Subscriber<TopicMessage>)>,
    journal: Journal,
}

impl Endpoints {
    pub(super) fn start(journal: &Journal) -> Outcome<Self> {
        let mut network = Network::default();
        let now = network.now();
        let mut clients = Vec::new();
        for node in 0..NODES {
            network.start(|options| {
                options.host.mailbox = LIMIT;
                options.config.processes.hold_messages_until_started = node == LATE;
            })?;
            if node > 0 {
                network[node].join(now, Contact::at(Network::address(0)))?;
            }
            clients.push(network[node].attach(now, SpawnOptions::default())?);
        }

        let options = lease_options(network[0].node().spec().name());
        network[0].leases(now, options)?;
        let shared = journal.clone();
        let create = move |it: Activation| keyed_server(&shared, &it.key);
        let mut keyed = vec![network[0].start_keyed(now, keyed_options(), create)?];
        keyed.push(network[1].keyed_client(now, keyed_options())?);

        let mut subscribers = Vec::new();
        for node in 0..NODES {
            let topic = network[node].listen(now, Topic::new(TOPIC)?.events(WhenFull::Wait))?;
            let pattern =
                network[node].listen(now, Pattern::new(PATTERN)?.events(WhenFull::Miss))?;
            subscribers.push((topic, pattern));
        }
        network.run_for(Duration::from_secs(5));
        Ok(Self { network, clients, keyed, subscribers, journal: journal.clone() })
    }

    /// Runs the network and the subscribers until `poll` has a result.
    fn run_until<T>(&mut self, mut poll: impl FnMut(&mut Network) -> Option<T>) -> Outcome<T> {
        let deadline = self.network.now() + 2 * DEADLINE;
        while self.network.now() < deadline {
            if let Some(result) = poll(&mut self.network) {
                return Ok(result);
            }
            if !self.network.step() {
                self.network.run_for(TICK);
            }
            (0..NODES).for_each(|node| self.read_subscriptions(node));
        }
        Err("an operation does not end".into())
    }

    fn read_subscriptions(&mut self, node: usize) {
        let endpoint = &mut self.network[node];
        let (topic, pattern) = &mut self.subscribers[node];
        while let Some(event) = endpoint.take_event(topic) {
            if let Ok(TopicEvent::Message(note)) = event {
                self.journal.on_handled(note, Party::Topic(node), 0);
            }
        }
        while let Some(event) = endpoint.take_event(pattern) {
            if let Ok(TopicEvent::Message(message)) = event {
                self.journal.on_handled(message.decode().unwrap(), Party::Pattern(node), 0);
            }
        }
        while let Some(next) = endpoint.recv_broadcast(handler()) {
            if let Next::Message(message) = next {
                let note = read_whole(&message.payload).unwrap();
                self.journal.on_handled(note, Party::Broadcasts(node), 0);
            }
        }
    }

    fn act<T>(&mut self, node: usize, code: impl Fn(&mut ActorContext<'_>) -> T) -> Outcome<T> {
        let client = self.clients[node];
        self.run_until(|network| {
            let now = network.now();
            network[node].act(now, client, &code).ok()
        })
    }

    fn ask(&mut self, node: usize, server: &Server, request: &Bytes) -> Outcome<Bytes> {
        let lane = Lane { key: Some(ORDERING_KEY), ..Lane::default() };
        self.act(node, |cx| cx.call_on(server.clone(), request.clone(), Some(DEADLINE), lane))?;
        let client = self.clients[node];
        let input = self.run_until(|network| network[node].receive(client))?;
        let Input::Signal(Signal::Answer { result, .. }) = input else { panic!("{input:?}") };
        Ok(result?)
    }

    fn call_function(&mut self, from: usize, to: usize, name: &str, note: Note) -> Outcome<Bytes> {
        self.ask(from, &Server::Function(self.id(to), name.parse()?), &write_checked(&note)?)
    }

    fn request(&mut self, node: usize, request: Request<()>) -> Outcome {
        let now = self.network.now();
        let handle = self.network[node].request(now, request);
        Ok(self.run_until(|network| network[node].take_outcome(&handle))??)
    }
}

impl Cluster for Endpoints {
    fn id(&self, node: usize) -> NodeId {
        self.network[node].id()
    }

    async fn finish_startup(&mut self, node: usize) -> Outcome {
        let now = self.network.now();
        let endpoint = &mut self.network[node];
        let me = Party::Function(node);
        let journal = self.journal.clone();
        endpoint.register_function("write".parse()?, move |note| {
            journal.on_handled(read_whole(&note).unwrap(), me, 0);
            Ok(Bytes::new())
        })?;
        let journal = self.journal.clone();
        endpoint.register_function("read".parse()?, move |note| {
            Ok(write_checked(&journal.has_handled(read_whole(&note).unwrap(), me)).unwrap())
        })?;
        endpoint.subscribe(handler(), Subscription::lossless(LIMIT))?;
        endpoint.finish_startup(now);
        Ok(())
    }

    async fn spawn(
        &mut self,
        node: usize,
        name: ProcessName,
        actor: impl Actor + 'static,
    ) -> Outcome {
        let now = self.network.now();
        let options = SpawnOptions { name: Some(name), ..SpawnOptions::default() };
        self.network[node].spawn(now, actor, options)?;
        Ok(())
    }

    async fn kill(&mut self, node: usize, name: ProcessName) -> Outcome {
        let id = self.id(node);
        self.act(node, |cx| cx.exit((id, name.clone()), ExitReason::Kill))
    }

    async fn call(&mut self, node: usize, name: ProcessName, request: Bytes) -> bool {
        self.ask(node, &Server::Process((self.id(node), name).into()), &request).is_ok()
    }

    async fn cast<T: Term + Sync>(
        &mut self,
        from: usize,
        to: usize,
        name: ProcessName,
        cast: T,
    ) -> Outcome {
        let server = ServerRef::<Messages<(), (), T>>::named(self.id(to), name);
        Ok(self.act(from, |cx| server.cast(cx, &cast))??)
    }

    async fn write(&mut self, from: usize, to: usize, note: Note) -> bool {
        self.call_function(from, to, "write", note).is_ok()
    }

    async fn read(&mut self, from: usize, to: usize, note: Note) -> Outcome<bool> {
        Ok(read_whole(&self.call_function(from, to, "read", note)?)?)
    }

    async fn call_key(&mut self, from: usize, key: usize, call: (Note, bool)) -> bool {
        self.request(from, self.keyed[from].call(&key.to_string(), &call)).is_ok()
    }

    async fn publish(&mut self, from: usize, note: Note) -> Outcome {
        self.request(from, Topic::new(TOPIC)?.publish(&note))
    }

    async fn broadcast(&mut self, from: usize, note: Note) -> Outcome {
        let broadcast =
            Broadcast { handler: handler(), key: Bytes::new(), payload: write_checked(&note)? };
        self.act(from, |cx| cx.broadcast(broadcast.clone()))
    }

    async fn tick(&mut self) {
        self.network.run_for(TICK);
        (0..NODES).for_each(|node| self.read_subscriptions(node));
    }

    fn losses(&self) -> (u64, String) {
        let ledgers = Vec::from_iter((0..NODES).map(|node| self.network[node].node().losses()));
        (
            ledgers.iter().flat_map(|it| it.iter()).map(|(_, count)| count).sum(),
            format!("{ledgers:?}"),
        )
    }

    fn has_threads(&self) -> bool {
        false
    }
}

fn handler() -> HandlerId {
    HandlerId::of(&"default".parse().unwrap())
}
