//! The invalid payloads that the faulty node sends.

use arbitrary::Arbitrary;
use bytes::Bytes;
use partisan_proto::interface::Server;
use partisan_proto::internals::services::GROUP_HANDLER;
use partisan_proto::internals::wire::LeaseMessage;
use partisan_proto::messaging::interposition::{Kind, Passing, Side, Verdict};
use partisan_proto::processes::behaviour::{Protocol, ServerRef};
use partisan_proto::processes::groups::{GroupCall, GroupServer};
use partisan_proto::processes::leases::{LeaseCall, LeaseServer};
use partisan_proto::processes::topics::{TopicCall, TopicServer, WhenFull};
use partisan_proto::types::{Bounded, HandlerId, Serial, Target, write_whole};
use partisan_proto::wire::{ControlMessage, Destination, Frame, ServerAt};
use partisan_proto::{Broadcast, Duration, ProcessId, ProcessName};

use super::cluster::{Cluster, MEMBER, lease_options, name, topic};

/// The maximum number of payloads that are recorded for replay.
const MAX_RECORDED: usize = 1 << 9;
/// The maximum number of payloads that the faulty node sends per step or second. Further ones are
/// dropped, so that a message loop terminates.
pub(super) const MAX_PAYLOADS: usize = 4_000;
/// The first byte of a request to suspend or stop a server. Any member may do so, so it is dropped.
const SYSTEM_REQUEST: u8 = 1;

#[derive(Debug, Arbitrary)]
pub(super) enum Nonsense {
    /// Any bytes to a server or another process.
    Bytes { to: Receiver, is_call: bool, bytes: Vec<u8> },
    /// Replays an earlier payload with a mutation.
    Repeat { which: u16, change: Change },
    /// Replays an earlier payload many times, with different values in one byte.
    Vary { which: u16, place: u16, count: u8 },
    /// A valid request about any process, which may be a forwarder or a server.
    Request { kind: u8, name: u8, process: u8, change: Option<Change> },
    /// A request or a reply between lease servers.
    Lease { kind: u8, name: u8, round: u8, number: u64, change: Option<Change> },
}

#[derive(Clone, Copy, Debug, Arbitrary)]
pub(super) enum Receiver {
    Server(u8),
    Process(u8),
}

/// A mutation of a payload at one offset, counted from the end.
#[derive(Clone, Copy, Debug, Arbitrary)]
pub(super) enum Change {
    None,
    Add(u8, i8),
    Set(u16, u8),
    /// Replaces one byte with an encoded `u64`.
    Number(u8, u64),
    Greatest(u8),
    Cut(u8),
}

/// An interposer that records and corrupts the payloads that the faulty node sends.
#[derive(Debug, Default)]
pub(super) struct Tap {
    recorded: Vec<(Route, Bytes)>,
    /// Whether the fuzzer is injecting a payload. Injected payloads are not recorded.
    is_injecting: bool,
    /// How many payloads to let pass, and the mutation for the one after them.
    pub(super) damage: Option<(u8, Change)>,
    pub(super) payloads: usize,
    /// The number of mutated payloads for group servers. Each may add a fake node's topic server.
    pub(super) for_groups: usize,
    /// The number of all mutated payloads. Under a partial view, a topic server trusts the sender
    /// named in a relayed message until the group has had time to list that sender.
    pub(super) changed: usize,
}

#[derive(Clone, Debug)]
enum Route {
    Message(Target),
    Call(Target),
    Broadcast,
}

impl Nonsense {
    pub(super) fn say(self, cluster: &mut Cluster, node: usize) {
        match self {
            Self::Bytes { to, is_call, bytes } => {
                let to = match to {
                    Receiver::Server(pick) => cluster.server(node, pick),
                    Receiver::Process(pick) => cluster.process(node, pick).into(),
                };
                let route = if is_call { Route::Call(to) } else { Route::Message(to) };
                send(cluster, route, bytes.into());
            }
            Self::Repeat { which, change } => repeat(cluster, which, change),
            Self::Vary { which, place, count } => {
                (0..count % 32).for_each(|byte| repeat(cluster, which, Change::Set(place, byte)));
            }
            Self::Request { kind, name, process, change } => {
                let (to, call) = request(kind, name, cluster.process(node, process));
                send(cluster, Route::Call(to), change.unwrap_or(Change::None).apply(&call));
            }
            Self::Lease { kind, name: pick, round, number, change } => {
                let holder = cluster.process(MEMBER, pick);
                let lease = name(pick);
                let content = match kind % 7 {
                    4 => write_whole(&(4_u8, 1_u8, number, vec![(lease, holder)])),
                    5 => write_whole(&(4_u8, 0_u8, holder)),
                    6 => write_whole(&vec![(1_u8, holder, number, true)]),
                    kind => {
                        let subjects = vec![(lease, holder.serial, number)];
                        write_whole(&(kind, lease_options(), holder.birth, subjects))
                    }
                };
                let content = change.unwrap_or(Change::None).apply(&content.unwrap());
                let content = Bounded::from_first(content.iter().copied());

                let message =
                    LeaseMessage { round: round.into(), is_answer: kind % 7 == 6, content };
                cluster.forge(node, &Frame::Control(ControlMessage::Lease(Box::new(message))));
            }
        }
    }
}

impl Change {
    fn apply(self, payload: &[u8]) -> Bytes {
        let mut bytes = payload.to_vec();
        let Some(last) = bytes.len().checked_sub(1) else { return Bytes::new() };
        let at = |place: u16| last - usize::from(place) % (last + 1);
        let number = |number: u64| write_whole(&number).unwrap();
        match self {
            Self::None => {}
            Self::Add(place, step) => {
                bytes[at(place.into())] = payload[at(place.into())].wrapping_add_signed(step % 4);
            }
            Self::Set(place, byte) => bytes[at(place)] = byte,
            Self::Number(place, long) => {
                _ = bytes.splice(at(place.into())..=at(place.into()), number(long));
            }
            Self::Greatest(place) => return Self::Number(place, u64::MAX).apply(payload),
            Self::Cut(place) => bytes.truncate(at(place.into())),
        }
        bytes.into()
    }
}

impl Tap {
    pub(super) fn judge(&mut self, passing: &Passing<'_>) -> Verdict {
        if passing.side != Side::Sending {
            return Verdict::Pass;
        }
        self.payloads += 1;
        if self.payloads > MAX_PAYLOADS {
            return Verdict::Drop;
        }
        if let Some(route) = Route::of(passing).filter(|_| !self.is_injecting) {
            self.recorded.truncate(MAX_RECORDED - 1);
            self.recorded.insert(0, (route, Bytes::copy_from_slice(passing.payload)));
        }
        match &mut self.damage {
            Some((0, change)) => {
                let payload = change.apply(passing.payload);
                self.damage = None;
                self.for_groups += 1;
                self.changed += 1;
                match passing.kind {
                    Kind::Request(_) if payload.first() == Some(&SYSTEM_REQUEST) => Verdict::Drop,
                    _ => Verdict::Rewrite(payload),
                }
            }
            Some((after, _)) => {
                *after -= 1;
                Verdict::Pass
            }
            None => Verdict::Pass,
        }
    }
}

impl Route {
    fn of(passing: &Passing<'_>) -> Option<Self> {
        let node = passing.peer;
        let process = |birth, serial: Serial| ProcessId { node, birth, serial }.into();
        Some(match passing.kind {
            Kind::Message(Destination::Process(at)) => Self::Message(process(at.birth, at.serial)),
            Kind::Message(to) => {
                Self::Message((node, ProcessName::new(to.as_name()?).ok()?).into())
            }
            Kind::Request(ServerAt::Process(at)) => Self::Call(process(at.birth, at.serial)),
            Kind::Request(ServerAt::Name(name)) => Self::Call((node, name.clone()).into()),
            Kind::Broadcast => Self::Broadcast,
            _ => return None,
        })
    }
}

fn repeat(cluster: &mut Cluster, which: u16, change: Change) {
    let tap = cluster.tap();
    let Some(place) = usize::from(which).checked_rem(tap.recorded.len()) else { return };
    let (route, payload) = tap.recorded[place].clone();
    drop(tap);
    send(cluster, route, change.apply(&payload));
}

fn send(cluster: &mut Cluster, route: Route, payload: Bytes) {
    let groups = GroupServer::on(cluster.id(0)).target().clone();
    let is_for_groups = match (&route, &groups) {
        (Route::Message(Target::Name(_, name)), Target::Name(_, groups)) => name == groups,
        (route, _) => matches!(route, Route::Broadcast),
    };
    cluster.tap().for_groups += usize::from(is_for_groups);
    cluster.tap().changed += 1;
    cluster.tap().is_injecting = true;
    cluster.act(MEMBER, |cx| match route {
        Route::Message(to) => cx.send(&to, payload),
        Route::Call(_) if payload.first() == Some(&SYSTEM_REQUEST) => {}
        Route::Call(to) => _ = cx.call(Server::Process(to), payload, Some(Duration::from_secs(1))),
        Route::Broadcast => {
            let handler = HandlerId::of(&GROUP_HANDLER.parse().unwrap());
            cx.broadcast(Broadcast { handler, key: Bytes::new(), payload });
        }
    });
    cluster.tap().is_injecting = false;
}

fn request(kind: u8, pick: u8, process: ProcessId) -> (Target, Bytes) {
    fn to<P: Protocol>(server: &ServerRef<P>, call: &P::Call) -> (Target, Bytes) {
        (server.target().clone(), ServerRef::<P>::write_call(call).unwrap())
    }
    let node = process.node;
    let name = name(pick);
    let topic = topic(pick);
    let groups = GroupServer::on(node);
    let topics = TopicServer::on(node);
    let leases = LeaseServer::on(node);
    match kind % 8 {
        0 | 1 => to(&groups, &GroupCall::Join(name, process)),
        2 => to(&groups, &GroupCall::Leave(name, process)),
        3 => to(&groups, &GroupCall::Watch(name, process)),
        4 => to(&topics, &TopicCall::Subscribe(topic, process, WhenFull::Wait)),
        5 => to(&topics, &TopicCall::Unsubscribe(topic, process)),
        6 => to(&leases, &LeaseCall::Release(name, process)),
        _ => to(&leases, &LeaseCall::Compare(lease_options())),
    }
}
