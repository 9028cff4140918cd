//! Three machines without servers, on slow links that lose messages and sessions.

use alloc::format;
use alloc::vec;
use core::ops::Range;

use super::fetches::{REQUEST_TTL, Subject};
use super::*;
use crate::Config;
use crate::connections::tests::net::spec;
use crate::processes::envelope::as_cast;
use crate::processes::testing::{name, process};
use crate::services::groups::comparison::Kind;
use crate::services::groups::exchange::COMPARE_INTERVAL;
use crate::services::groups::messages::gossip_name;
use crate::services::groups::records::{Change, MAX_CHANGES, TOMBSTONE_TTL};
use crate::services::groups::{GroupNews, Place, RecordState, ServerRun, Value};
use crate::types::{self, Incarnation, Random, Serial};

const SECOND: Duration = Duration::from_secs(1);
/// By then the tombstones of the first leaves have expired, so some records need a snapshot.
const START: Instant = Instant::from_secs(TOMBSTONE_TTL.as_secs() + 1);
/// For how long records change, and messages and sessions are lost.
const FAULT_TIME: Duration = Duration::from_secs(12);
const MAX_RECOVERY_TIME: Duration = Duration::from_secs(40);

#[test]
fn replicas_converge_and_no_page_is_requested_while_it_may_arrive() {
    run_seeds(0..3);
}

#[test]
#[ignore = "long tier"]
fn replicas_converge_and_no_page_is_requested_while_it_may_arrive_with_many_seeds() {
    run_seeds(3..200);
}

fn run_seeds(seeds: Range<u8>) {
    let mut coverage = Coverage::default();
    for seed in seeds {
        let mut cluster = Cluster::new(seed, &mut coverage);
        cluster.run_until(START + FAULT_TIME);
        while !cluster.has_converged() {
            assert!(cluster.now < START + FAULT_TIME + MAX_RECOVERY_TIME, "seed {seed} diverges");
            cluster.run_until(cluster.now + SECOND);
        }
    }

    let Coverage { barriers, repeats, lost_with_session } = coverage;
    assert!(barriers > 0 && repeats > 0 && lost_with_session > 0, "{coverage:?}");
}

/// How often the runs have reached the cases that the property is about.
#[derive(Clone, Copy, Debug, Default)]
struct Coverage {
    barriers: usize,
    /// The pages that were requested again, after an answer had shown them missing.
    repeats: usize,
    /// The requests for pages that were open when their session ended.
    lost_with_session: usize,
}

/// The changes or the values of one owner, after a version.
type Page = (Subject, u64);

/// A machine, and the state that it borrows.
#[derive(Default)]
struct Host {
    replication: Replication,
    records: Records,
    values: Values,
    topology: Topology,
    last_serial: u64,
}

/// One direction of a session.
#[derive(Default)]
struct Link {
    /// The number of the event that opened it.
    session: u64,
    bytes_per_second: u64,
    latency: Duration,
    /// When its last message has been transmitted.
    idle_at: Instant,
    /// The pages that may still arrive, each with the number and the time of its request. An answer to that request or
    /// to a later one ends this, because answers are FIFO.
    open: OrderedMap<Page, (u64, Instant)>,
    /// The pages that have been requested in this session.
    requested: OrderedSet<Page>,
}

/// A request and its answer have the same number.
enum Message {
    Request(u64, Request),
    Answer(u64, Bytes),
    Broadcast(RecordPart),
}

enum Event {
    Arrival { from: usize, to: usize, session: u64, message: Message },
    Timer(usize, Timer),
    Compare(usize),
    Join(usize),
    Connect(usize, usize),
    Disconnect(usize, usize),
}

struct Cluster<'a> {
    seed: u8,
    random: Random,
    now: Instant,
    members: [types::Member; 3],
    hosts: [Host; 3],
    links: OrderedMap<(usize, usize), Link>,
    events: OrderedMap<(Instant, u64), Event>,
    last_number: u64,
    coverage: &'a mut Coverage,
}

impl<'a> Cluster<'a> {
    /// A triangle or a chain. The first host has more than a page of changes, and all have values.
    fn new(seed: u8, coverage: &'a mut Coverage) -> Self {
        let member = |number| types::Member {
            incarnation: Incarnation(1),
            spec: spec(number, &Config::default()).into(),
        };
        let mut cluster = Self {
            seed,
            random: Random::fork(&[seed; 32], "replication"),
            now: Instant::ZERO,
            members: [0, 1, 2].map(member),
            hosts: Default::default(),
            links: OrderedMap::new(),
            events: OrderedMap::new(),
            last_number: 0,
            coverage,
        };
        (0..3).for_each(|host| cluster.fill(host));

        cluster.now = START;
        for host in 0..3 {
            cluster.input(host, Input::CatchUp);
            cluster.schedule_within(COMPARE_INTERVAL, Event::Compare(host));
            (0..3).for_each(|_| cluster.schedule_within(FAULT_TIME, Event::Join(host)));
        }
        let pairs = 2 + cluster.random.below(2);
        for (one, other) in [(0, 1), (1, 2), (0, 2)].into_iter().take(pairs) {
            cluster.schedule_within(SECOND, Event::Connect(one, other));
            for span in [FAULT_TIME / 4, FAULT_TIME] {
                cluster.schedule_within(span, Event::Disconnect(one, other));
            }
        }
        cluster
    }

    fn fill(&mut self, host: usize) {
        let node = self.id(host);
        let server = ServerRun { term: 0, birth: Incarnation(1), serial: Serial(0) };
        self.hosts[host].topology.members = self.members.to_vec().into();
        self.hosts[host].records.begin(self.now, RecordState { node, server, beat: 1, version: 0 });
        self.change(host, gossip_name(node), 0, true);

        let without_values =
            if host == 0 { MAX_CHANGES + self.random.below(MAX_CHANGES / 2) } else { 0 };
        (0..without_values).for_each(|_| self.join(host, None));
        (0..self.random.below(90)).for_each(|_| self.join(host, Some(1_000)));
        if self.random.chance(0.3) {
            self.change(host, Place::Name(name("gone")), 0, true);
            self.change(host, Place::Name(name("gone")), 0, false);
        }
        self.hosts[host].records.expire(START, node, &OrderedMap::new());
    }

    /// Adds a member, with a value of this many bytes.
    fn join(&mut self, host: usize, value_bytes: Option<usize>) {
        self.hosts[host].last_serial += 1;
        let serial = self.hosts[host].last_serial;
        self.change(host, Place::Group(name("room")), serial, true);

        if let Some(bytes) = value_bytes {
            let node = self.id(host).as_u64();
            let member = (name("room"), process(node, serial));
            let value = Value::new(&format!("{serial:bytes$}")).unwrap();
            let Host { records, values, .. } = &mut self.hosts[host];
            values.set(records, self.now, process(node, 0), member, value);
        }
    }

    fn change(&mut self, host: usize, place: Place, serial: u64, joined: bool) {
        let process = process(self.id(host).as_u64(), serial);
        self.hosts[host].records.change(self.now, &Change { place, process, joined });
    }

    fn id(&self, host: usize) -> NodeId {
        self.members[host].spec.id()
    }

    fn has_converged(&self) -> bool {
        let view = |host: &Host| {
            let members = Vec::from_iter(host.records.at(&Place::Group(name("room"))));
            (members, host.values.of_group(&name("room")))
        };
        let digest = self.hosts[0].records.digest();
        self.hosts
            .iter()
            .all(|host| host.records.digest() == digest && !host.replication.is_catching_up())
            && self.hosts[1..].iter().all(|host| view(host) == view(&self.hosts[0]))
    }

    fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    fn schedule(&mut self, at: Instant, event: Event) {
        let number = self.next_number();
        self.events.insert((at, number), event);
    }

    fn schedule_within(&mut self, span: Duration, event: Event) {
        let at = self.now + self.random.up_to(span);
        self.schedule(at, event);
    }

    fn run_until(&mut self, end: Instant) {
        while self.events.keys().next().is_some_and(|(at, _)| *at <= end) {
            let ((at, _), event) = self.events.pop_first().unwrap();
            self.now = at;
            self.on_event(event);
            (0..3).for_each(|host| self.input(host, Input::Idle));
        }
        self.now = end;
    }

    fn on_event(&mut self, event: Event) {
        match event {
            Event::Arrival { from, to, session, message } => {
                if self.links.get(&(from, to)).is_some_and(|link| link.session == session) {
                    self.on_message(from, to, message);
                }
            }
            Event::Timer(host, timer) => self.input(host, Input::Timer(timer)),
            Event::Compare(host) => {
                self.schedule(self.now + COMPARE_INTERVAL, Event::Compare(host));
                self.input(host, Input::Expire);
                for peer in Vec::from_iter(self.hosts[host].topology.peers.keys().copied()) {
                    self.input(host, Input::Exchange(peer));
                }
            }
            // The broadcast has only the last change, so it leaves a gap.
            Event::Join(host) => {
                (0..=self.random.below(80)).for_each(|_| self.join(host, Some(200)));
                let records = &self.hosts[host].records;
                let version = records.state(self.id(host)).unwrap().version;
                let part = records.since(self.id(host), version - 1).unwrap();
                (0..3).for_each(|to| self.send(host, to, Message::Broadcast(part.clone())));
            }
            Event::Connect(one, other) => self.connect(one, other),
            Event::Disconnect(one, other) => self.disconnect(one, other),
        }
    }

    fn connect(&mut self, one: usize, other: usize) {
        let session = self.next_number();
        let bytes_per_second = [16_000, 125_000][self.random.below(2)];
        let latency = self.random.up_to(SECOND / 20);
        for (from, to) in [(one, other), (other, one)] {
            self.links
                .insert((from, to), Link { session, bytes_per_second, latency, ..Link::default() });
            let peer = self.id(to);
            if self.hosts[from].topology.is_isolated() {
                self.input(from, Input::CatchUp);
            }
            self.input(from, Input::SessionBegan(peer));
            self.hosts[from].topology.peers.insert(peer, self.now);
        }
    }

    fn disconnect(&mut self, one: usize, other: usize) {
        for (from, to) in [(one, other), (other, one)] {
            let Some(link) = self.links.remove(&(from, to)) else { return };
            self.coverage.lost_with_session += link.open.len();
            let peer = self.id(to);
            self.hosts[from].topology.peers.remove(&peer);
            self.input(from, Input::SessionEnded(peer));
        }
        self.schedule_within(SECOND, Event::Connect(one, other));
    }

    /// Queues a message behind the earlier ones. While faults last, every tenth is lost.
    fn send(&mut self, from: usize, to: usize, message: Message) {
        let bytes = if let Message::Answer(_, payload) = &message { payload.len() } else { 100 };
        let Some(link) = self.links.get_mut(&(from, to)) else { return };
        let time = Duration::from_micros(bytes as u64 * 1_000_000 / link.bytes_per_second);
        link.idle_at = link.idle_at.max(self.now) + time;

        let at = link.idle_at + link.latency;
        let arrival = Event::Arrival { from, to, session: link.session, message };
        if self.now >= START + FAULT_TIME || !self.random.chance(0.1) {
            self.schedule(at, arrival);
        }
    }

    fn on_message(&mut self, from: usize, to: usize, message: Message) {
        let sender = self.id(from);
        match message {
            Message::Request(number, request) => {
                for output in self.handle(to, Input::Request(sender, request)) {
                    match output {
                        Output::Answer(_, payload) => {
                            self.send(to, from, Message::Answer(number, payload))
                        }
                        output => self.perform(to, output),
                    }
                }
            }
            Message::Answer(number, payload) => {
                self.links.get_mut(&(to, from)).unwrap().open.retain(|_, (it, _)| *it > number);
                if let Some(MemberMessage::ValuesOf(values)) = MemberMessage::read(&payload) {
                    return self.input(to, Input::Values(sender, values));
                }
                let news = postcard::from_bytes(as_cast(&payload).unwrap()).unwrap();
                let GroupNews::Answer { from, parts, more } = news else { panic!("{news:?}") };
                self.input(to, Input::Answer { from, parts, more });
                self.input(to, Input::AnswerApplied);
            }
            Message::Broadcast(part) => {
                self.perform(to, Output::Apply(part));
                self.input(to, Input::Broadcast { owner: sender, has_changes: true });
            }
        }
    }

    fn input(&mut self, host: usize, input: Input) {
        self.handle(host, input).into_iter().for_each(|output| self.perform(host, output));
    }

    fn handle(&mut self, host: usize, input: Input) -> Vec<Output> {
        let me = self.id(host);
        let Host { replication, records, values, topology, .. } = &mut self.hosts[host];
        let mut cx = Context {
            me,
            now: self.now,
            rtt: Rtt::default(),
            topology,
            records,
            values,
            roster: None,
            is_greeting_pending: false,
            outputs: Vec::new(),
        };
        replication.handle(&mut cx, input);
        cx.outputs
    }

    fn perform(&mut self, host: usize, output: Output) {
        match output {
            Output::Request(server, request, route) => {
                let to = (0..3).find(|it| self.id(*it) == server).unwrap();
                let number = self.next_number();
                self.check_request(host, to, number, &request, route);
                self.send(host, to, Message::Request(number, request));
            }
            Output::SetTimer(delay, timer) => {
                self.schedule(self.now + delay, Event::Timer(host, timer))
            }
            Output::Monitor(node) => self.input(host, Input::Monitored(node, 0)),
            Output::Apply(part) if part.state.node != self.id(host) => {
                let Host { records, values, .. } = &mut self.hosts[host];
                let (update, changes) = Update::apply(records, self.now, part);
                changes.iter().for_each(|change| values.on_change(change));
                self.input(host, Input::Applied(update));
            }
            Output::Apply(_)
            | Output::Demonitor(_)
            | Output::ValuesChanged(_)
            | Output::UpToDate(..)
            | Output::NamesOverdue
            | Output::CaughtUp => {}
            Output::Answer(..) | Output::Notice(..) | Output::Warn(_) => panic!("{output:?}"),
        }
    }

    /// Fails if a request asks for a page that may still arrive. The first request of a catch-up is exempt, because
    /// it is sent even if the peer's own comparison has just prompted one.
    fn check_request(
        &mut self,
        from: usize,
        to: usize,
        number: u64,
        request: &Request,
        route: Route,
    ) {
        let pages = self.pages_of(to, request);
        let is_first_poll = route == Route::Direct;
        let Some(link) = self.links.get_mut(&(from, to)) else { return };
        self.coverage.barriers +=
            usize::from(matches!(request, Request::Compare(it) if it.kind == Kind::Barrier));
        for page in pages {
            let open = link.open.insert(page, (number, self.now));
            let age = open.map(|(_, at)| self.now.since(at));
            assert!(
                is_first_poll || age.is_none_or(|age| age >= REQUEST_TTL),
                "seed {}, {:?}: {from} asks {to} again for {page:?} after {age:?}, by {request:?}",
                self.seed,
                self.now.since(START),
            );
            self.coverage.repeats += usize::from(!link.requested.insert(page));
        }
    }

    /// The pages that a request asks for. Of changes, only those count that the server has.
    fn pages_of(&self, server: usize, request: &Request) -> Vec<Page> {
        match request {
            Request::Compare(Comparison { kind, known }) => {
                let pages = self.hosts[server].records.states().filter_map(|state| {
                    let listed = known.iter().find(|it| it.node == state.node);
                    let version =
                        listed.map(|it| it.version).or_else(|| kind.is_for_all().then_some(0))?;
                    (version < state.version).then_some((Subject::Changes(state.node), version))
                });
                pages.collect()
            }
            Request::Values(owners) => {
                owners.iter().map(|(owner, asked)| (Subject::Values(*owner), asked.after)).collect()
            }
            Request::Departed => vec![],
        }
    }
}
