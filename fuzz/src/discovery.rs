//! Fuzzes the discovery state machine. The input controls the provider and the node.

use std::collections::BTreeSet;

use arbitrary::{Arbitrary, Unstructured};
use partisan_proto::config::{HyParViewConfig, ManagerConfig};
use partisan_proto::driver::discovery::{Discovery, JoinId, MAX_JOINS, NodeState, Step};
use partisan_proto::{
    Address, Answer, Channels, Command, CommandError, Contact, Duration, Incarnation, Instant,
    Member, NodeSpec, Notification,
};

/// The number of nodes. Discovery runs on node 1. Node 0 cannot be dialed.
const NODES: u8 = 32;

#[derive(Debug, Arbitrary)]
enum Input {
    /// Polls up to 32 times, each time at the requested wake-up time.
    Run(u8),
    /// Time passes, in seconds.
    Wait(u16),
    /// The provider returns the nodes in this bit set, and the seconds until the next lookup.
    Found(u32, Option<u16>),
    Failure(bool),
    /// The nodes in this bit set become the members.
    Members(u32),
    MemberLeft(u8),
    /// A reply to an earlier join, which may already have completed.
    Reply(u8, Reply),
    Removed,
}

#[derive(Debug, Arbitrary)]
enum Reply {
    Joined(u8),
    NotSupported,
    SelfJoin,
    Timeout,
}

fn address(node: u8) -> Address {
    format!("10.0.0.1:{}", node % NODES).parse().unwrap()
}

fn member(node: u8) -> Member {
    let node = (node % NODES).max(1);
    let name = format!("n{node}").parse().unwrap();
    let spec = NodeSpec::new(name, vec![address(node)], &Channels::default(), vec![]);
    Member { incarnation: Incarnation(1), spec: spec.unwrap().into() }
}

fn nodes(bits: u32) -> impl Iterator<Item = u8> {
    (0..NODES).filter(move |node| bits >> node & 1 == 1)
}

struct Driver {
    discovery: Discovery,
    /// The local node comes first.
    members: Vec<Member>,
    now: Instant,
    joins: BTreeSet<JoinId>,
    last_join_at: Option<Instant>,
    is_looking_up: bool,
    has_ended: bool,
}

fn state(members: &[Member]) -> NodeState<'_> {
    let Member { incarnation, spec } = &members[0];
    NodeState { spec, incarnation: *incarnation, members, is_connected: members.len() > 1 }
}

/// Fuzzes discovery with arbitrary lookup results, join replies and membership changes. Discovery
/// must have at most one lookup and `MAX_JOINS` joins in flight, rate-limit its joins, never join
/// an existing member, never busy-loop, and emit no step after `Step::End`.
pub fn discovery(data: &[u8]) {
    let mut data = Unstructured::new(data);
    let manager = match data.arbitrary() {
        Ok(true) => HyParViewConfig::default().into(),
        _ => ManagerConfig::default(),
    };
    let mut members = vec![member(1)];
    members.extend(data.arbitrary().unwrap_or(false).then(|| member(2)));
    let mut driver = Driver {
        discovery: Discovery::new(&manager, &state(&members)),
        members,
        now: Instant::ZERO,
        joins: BTreeSet::new(),
        last_join_at: None,
        is_looking_up: false,
        has_ended: false,
    };
    while !data.is_empty()
        && let Ok(input) = data.arbitrary()
    {
        driver.on_input(input);
    }
}

impl Driver {
    fn on_input(&mut self, input: Input) {
        match input {
            Input::Run(polls) => (0..=polls % 32).for_each(|_| self.poll()),
            Input::Wait(seconds) => self.now += Duration::from_secs(seconds.into()),
            Input::Found(bits, again) => {
                self.is_looking_up = false;
                let again = again.map_or(Duration::MAX, |again| Duration::from_secs(again.into()));
                let contacts = nodes(bits).map(address).map(Contact::at).collect();
                self.discovery.on_found(self.now, contacts, again);
            }
            Input::Failure(reason) => {
                self.is_looking_up = false;
                self.discovery.on_failure(self.now, reason.to_string());
            }
            Input::Members(bits) => drop(self.members.splice(1.., nodes(bits & !3).map(member))),
            Input::MemberLeft(node) => {
                let node = member(node).spec.id();
                self.discovery.on_notification(&Notification::MemberLeft { node });
            }
            Input::Reply(back, reply) => {
                let Some(id) = self.joins.iter().nth_back(usize::from(back % 20)) else { return };
                let reply = match reply {
                    Reply::Joined(node) => Ok(Answer::Joined(member(node).spec.id())),
                    Reply::NotSupported => Err(CommandError::NotSupported("join")),
                    Reply::SelfJoin => Err(CommandError::SelfJoin),
                    Reply::Timeout => Err(CommandError::JoinTimeout { last: None }),
                };
                self.discovery.on_reply(self.now, *id, &reply);
            }
            Input::Removed => {
                let incarnation = self.members[0].incarnation.next();
                self.members[0].incarnation = incarnation;
                self.discovery.on_notification(&Notification::Removed { incarnation });
            }
        }
    }

    fn poll(&mut self) {
        self.now = self.now.max(self.discovery.wake_at().unwrap_or(self.now));
        for step in self.discovery.poll(self.now, &state(&self.members)) {
            assert!(!self.has_ended, "{step:?} after the end");
            match step {
                Step::LookUp { .. } => {
                    assert!(!std::mem::replace(&mut self.is_looking_up, true), "two lookups");
                }
                Step::Join { id, command: Command::TryJoin { contact, .. } } => {
                    self.on_join(id, &contact.addresses[0]);
                }
                Step::Join { id, .. } => assert!(self.joins.contains(&id), "no `TryJoin` before"),
                Step::End => self.has_ended = true,
                _ => {}
            }
        }
        let wake_at = self.discovery.wake_at();
        assert_eq!(wake_at.is_none(), self.has_ended);
        assert!(wake_at.is_none_or(|at| at > self.now), "the discovery spins");
    }

    fn on_join(&mut self, id: JoinId, address: &Address) {
        assert!(self.joins.insert(id), "two joins have the same identifier");
        let is_known = self.members.iter().any(|member| member.spec.addresses().contains(address));
        assert!(address.is_dialable() && !is_known, "{address} is joined");
        let last = self.last_join_at.replace(self.now);
        assert!(last.is_none_or(|at| self.now.since(at) >= Duration::from_millis(250)));
        assert!(
            self.joins.iter().filter(|id| self.discovery.is_joining(**id)).count() <= MAX_JOINS
        );
    }
}
