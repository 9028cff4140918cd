//! Differential fuzzing of the call table: it must behave like a naive model on the same steps.

mod model;

use std::ops::DerefMut;

use arbitrary::{Arbitrary, Unstructured};
use bytes::Bytes;
use partisan_proto::config::CallConfig;
use partisan_proto::driver::call::{CallDriver, CallRoute, Deadline};
use partisan_proto::interface::{Call, Lane, Request, Servant, Server};
use partisan_proto::internals::call::{CallTable, Calls};
use partisan_proto::types::{
    CallError, ConnectionId, Duration, Failure, Instance, ReplyTo, RequestId, Serial,
};
use partisan_proto::wire::{Frame, ProcessAt, ReplyHeader, RequestHeader, ServerAt};
use partisan_proto::{CommandError, ExitReason, Incarnation, Instant, NodeId, ProcessId};

use self::model::Model;

const ME: NodeId = NodeId::from_u64(0);
const INCARNATION: Incarnation = Incarnation(1);
const LIMITS: CallConfig = CallConfig {
    max_asked: 4,
    max_served: 3,
    max_waiting_bytes: 1 << 30,
    refuse_queued_at_shutdown: false,
};
/// The process whose mailbox is full. Processes 0 to 2 accept requests, and 4 does not exist.
const BUSY: Serial = Serial(3);
/// The longest frame that a peer accepts.
const MAX_FRAME: usize = 64;

/// Runs the steps that the input encodes on a call table and on its model, and compares them.
pub fn calls(data: &[u8]) {
    let mut input = Unstructured::new(data);
    let mut real = Real { table: CallTable::new(LIMITS), outside: Outside::default() };
    let mut model = Model::default();
    while let (false, Ok(step)) = (input.is_empty(), Step::generate(&mut input)) {
        real.outside.prepare(&step);
        model.outside.prepare(&step);
        real.perform(step.clone());
        model.perform(step.clone());
        assert_eq!(real.outside.effects, model.outside.effects, "{step:?}");
        assert_eq!(real.table.counts(), model.counts(), "{step:?}");
        assert_eq!(real.table.counters(), model.counters, "{step:?}");
        assert!(real.table.blocked_routes().eq(model.blocked_routes()), "{step:?}");
    }
}

/// One fuzzer step. Identifiers come from small sets, so that they often collide.
#[derive(Clone, Debug)]
enum Step {
    /// Without a route, the server is a process of this node.
    Call(RequestId, Option<CallRoute>, Serial, Option<Duration>),
    Request(CallRoute, RequestId, Serial),
    Reply(ReplyTo, Result<Bytes, Failure>),
    PeerReply(CallRoute, RequestId),
    Abandon(RequestId),
    PeerAbandon(NodeId, RequestId),
    Pass(Duration),
    End(Serial),
    /// The state of a connection changes without the table being notified.
    Change(CallRoute, Link),
    Closed(CallRoute),
    Flush,
}

impl Step {
    fn generate(input: &mut Unstructured<'_>) -> arbitrary::Result<Self> {
        let [kind, a, b, c] = <[u8; 4]>::arbitrary(input)?.map(u64::from);
        let id = RequestId { owner: Serial(a % 2), number: a / 2 % 3 };
        let route = route(b % 4);
        let server = Serial(b / 4 % 5);
        let span = Duration::from_secs(c / 3 % 4);
        let timeout = Some(span).filter(|_| !c.is_multiple_of(3));
        Ok(match kind % 20 {
            0..=2 => Self::Call(id, Some(route), server, timeout),
            3 | 4 => Self::Call(id, None, server, timeout),
            5..=7 => Self::Request(route, id, server),
            8..=10 => {
                let node = NodeId::from_u64(b % 3);
                let result = match c % 4 {
                    0 => Err(Failure::Overloaded),
                    1 => Ok(vec![0; MAX_FRAME].into()),
                    _ => Ok(Bytes::new()),
                };
                Self::Reply(ReplyTo { node, birth: INCARNATION, request: id }, result)
            }
            11 => Self::PeerReply(route, id),
            12 => Self::Abandon(id),
            13 => Self::PeerAbandon(route.peer, id),
            14 => Self::Pass(span),
            15 => Self::End(server),
            16 | 17 => Self::Change(route, Link::ALL[c as usize % Link::ALL.len()]),
            18 => Self::Closed(route),
            _ => Self::Flush,
        })
    }
}

/// One of four connections, two to each peer.
const fn route(index: u64) -> CallRoute {
    CallRoute { peer: NodeId::from_u64(1 + index / 2), connection: ConnectionId::from_u64(index) }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Link {
    #[default]
    Open,
    Full,
    Broken,
}

impl Link {
    const ALL: [Self; 5] = [Self::Open, Self::Open, Self::Full, Self::Full, Self::Broken];
}

/// An observable effect of a call table.
#[derive(Debug, PartialEq, Eq)]
enum Effect {
    Sent(CallRoute, Frame),
    Served(ReplyTo, Serial),
    Outcome(RequestId, Result<Bytes, CallError>),
}

/// The environment of a call table: connections, processes and the clock.
#[derive(Default)]
struct Outside {
    now: Instant,
    links: [Link; 4],
    /// The effects of the current step.
    effects: Vec<Effect>,
}

impl Outside {
    fn prepare(&mut self, step: &Step) {
        self.effects.clear();
        match step {
            Step::Pass(span) => self.now += *span,
            Step::Change(route, link) => self.links[route.connection.as_u64() as usize] = *link,
            _ => {}
        }
    }

    fn send(&mut self, route: CallRoute, frame: Frame) -> Result<(), CommandError> {
        let bytes = frame.payload_frame_len();
        match self.links[route.connection.as_u64() as usize] {
            Link::Broken => return Err(CommandError::NoSuchConnection(route.connection)),
            Link::Full => return Err(CommandError::QueueFull(route.peer)),
            Link::Open if bytes > MAX_FRAME => {
                return Err(CommandError::PayloadTooLarge { bytes, most: MAX_FRAME });
            }
            Link::Open => self.effects.push(Effect::Sent(route, frame)),
        }
        Ok(())
    }
}

/// The table under test, with its driver. A call's request ID also serves as its caller handle.
struct Real {
    table: CallTable<RequestId>,
    outside: Outside,
}

impl Real {
    fn perform(&mut self, step: Step) {
        let mut calls = Calls(&mut *self);
        let payload = Bytes::new();
        match step {
            Step::Call(id, None, server, timeout) if server <= BUSY => {
                let deadline = timeout.map(Deadline::After);
                calls.call_local(id, Servant::Process(server), payload, deadline, id);
            }
            Step::Call(request, route, serial, timeout) => {
                let node = route.map_or(ME, |route| route.peer);
                let server = Server::from(ProcessId { node, birth: INCARNATION, serial });
                let key = route.map(|route| route.connection.as_u64());
                let lane = Lane { key, ..Lane::default() };
                calls.call(Call { request, server, payload, timeout, lane }, request);
            }
            Step::Request(route, id, server) => {
                calls.on_request(route, header(id, server), payload)
            }
            Step::Reply(reply_to, result) => calls.reply(reply_to, result),
            Step::PeerReply(route, request) => {
                let header = ReplyHeader { birth: INCARNATION, request, failure: None };
                calls.on_reply(route, header, payload);
            }
            Step::Abandon(id) => calls.abandon(id),
            Step::PeerAbandon(peer, id) => calls.on_abandon(peer, INCARNATION, id),
            Step::Pass(_) => {
                calls.on_timer();
                self.table.next_deadline(self.outside.now);
            }
            Step::End(process) => calls.on_process_ended(process, &ExitReason::Killed),
            Step::Change(..) => {}
            Step::Closed(closed) => calls.on_closed(|route| route == closed),
            Step::Flush => calls.flush(),
        }
    }
}

impl CallDriver for &mut Real {
    type Caller = RequestId;

    fn instance(&self) -> Instance {
        Instance { node: ME, incarnation: INCARNATION }
    }

    fn now(&self) -> Instant {
        self.outside.now
    }

    fn table(&mut self) -> impl DerefMut<Target = CallTable<RequestId>> {
        &mut self.table
    }

    fn find(&mut self, address: &ServerAt) -> Option<Serial> {
        let ServerAt::Process(ProcessAt { serial, .. }) = address else { return None };
        Some(*serial).filter(|serial| *serial <= BUSY)
    }

    fn serve(&mut self, request: Request) -> Result<(), Failure> {
        match request.servant {
            Servant::Process(BUSY) => return Err(Failure::Overloaded),
            Servant::Function(_) => return Err(Failure::NoFunction),
            Servant::Process(server) => {
                self.outside.effects.push(Effect::Served(request.reply_to, server));
            }
        }
        Ok(())
    }

    fn complete(&mut self, caller: RequestId, call: ReplyTo, outcome: Result<Bytes, CallError>) {
        assert_eq!(caller, call.request, "the outcome of another call");
        self.outside.effects.push(Effect::Outcome(caller, outcome));
    }

    fn lane(&self, to: NodeId, lane: Lane, _: usize) -> Result<ConnectionId, CommandError> {
        Ok(lane.key.map_or_else(|| default_route(to).connection, ConnectionId::from_u64))
    }

    fn send(&mut self, route: CallRoute, mut frame: Frame) -> Result<(), CommandError> {
        // The model does not predict the remaining time that a request carries.
        if let Frame::Request { header, .. } = &mut frame {
            assert!(header.take_timeout().is_some(), "a request lacks its timeout");
        }
        self.outside.send(route, frame)
    }
}

/// The first connection to a peer.
const fn default_route(peer: NodeId) -> CallRoute {
    route((peer.as_u64() - 1) * 2)
}

const fn header(request: RequestId, serial: Serial) -> RequestHeader {
    RequestHeader {
        birth: INCARNATION,
        request,
        to: ServerAt::Process(ProcessAt { birth: INCARNATION, serial }),
    }
}
