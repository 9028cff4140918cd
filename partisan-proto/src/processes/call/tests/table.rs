//! Tests of the call table as a multi-threaded driver uses it, including races that a `Node` cannot
//! produce.

use alloc::vec;
use alloc::vec::Vec;

use super::super::*;
use super::{SECOND, bytes};
use crate::config::CallConfig;
use crate::interface::{Call, Servant, Server};
use crate::types::{ExitReason, Incarnation, ProcessId, RequestId};
use crate::wire::{ProcessAt, ProcessMessage, ReplyHeader, RequestHeader};

const ME: NodeId = NodeId::from_u64(1);
const INCARNATION: Incarnation = Incarnation(1);
const CALLER: Serial = Serial(1);
const SERVER: Serial = Serial(2);

/// A driver that records what `Calls` does. Callers are numbers; odd ones outlive their process.
struct Recorder {
    table: CallTable<u64>,
    now: Instant,
    is_full: bool,
    /// Another thread abandons this call while its request is being sent.
    racing: Option<u64>,
    sent: Vec<(&'static str, u64)>,
    outcomes: Vec<(u64, Result<Bytes, CallError>)>,
    late_refusals: Vec<NodeId>,
}

impl CallDriver for &mut Recorder {
    type Caller = u64;

    fn instance(&self) -> Instance {
        Instance { node: ME, incarnation: INCARNATION }
    }

    fn now(&self) -> Instant {
        self.now
    }

    fn table(&mut self) -> impl DerefMut<Target = CallTable<u64>> {
        &mut self.table
    }

    fn find(&mut self, _: &ServerAt) -> Option<Serial> {
        Some(SERVER)
    }

    fn serve(&mut self, _: Request) -> Result<(), Failure> {
        Ok(())
    }

    fn complete(&mut self, caller: u64, _: ReplyTo, outcome: Result<Bytes, CallError>) {
        self.outcomes.push((caller, outcome));
    }

    fn on_late_cast_failure(&mut self, peer: NodeId, _: Failure) {
        self.late_refusals.push(peer);
    }

    fn ends_with_process(caller: &u64) -> bool {
        caller.is_multiple_of(2)
    }

    fn lane(&self, to: NodeId, _: Lane, _: usize) -> Result<ConnectionId, CommandError> {
        Ok(route(to.as_u64()).connection)
    }

    fn trace(&self) -> Option<TraceParent> {
        TraceParent::new([1; 16], [2; 8], 1)
    }

    fn send(&mut self, route: CallRoute, frame: Frame) -> Result<(), CommandError> {
        if self.is_full {
            return Err(CommandError::QueueFull(route.peer));
        }
        if let Some(number) = self.racing.take() {
            Calls(&mut **self).abandon(id(number));
        }
        self.sent.push(match frame {
            Frame::Request { mut header, payload } => {
                assert_eq!(payload.len(), TraceParent::LENGTH, "only the trace context");
                header.take_timeout();
                ("request", header.request.number)
            }
            Frame::Reply { header, .. } => ("reply", header.request.number),
            Frame::Signal(signal) => match *signal {
                ProcessMessage::Abandon { request, .. } => ("abandon", request.number),
                other => panic!("{other:?}"),
            },
            other => panic!("{other:?}"),
        });
        Ok(())
    }
}

impl Recorder {
    fn new(limits: CallConfig) -> Self {
        let table = CallTable::new(limits);
        let now = Instant::ZERO;
        Self {
            table,
            now,
            is_full: false,
            racing: None,
            sent: Vec::new(),
            outcomes: Vec::new(),
            late_refusals: Vec::new(),
        }
    }

    fn call_peer(&mut self, number: u64) {
        let server =
            Server::from(ProcessId { node: route(2).peer, birth: INCARNATION, serial: SERVER });
        let payload = Bytes::new();
        let lane = Lane::default();
        Calls(self)
            .call(Call { request: id(number), server, payload, timeout: None, lane }, number);
    }

    fn call_local(&mut self, number: u64, deadline: Option<Deadline>) {
        let servant = Servant::Process(SERVER);
        Calls(self).call_local(id(number), servant, Bytes::new(), deadline, number);
    }

    fn receive(&mut self, peer: u64, number: u64) -> ReplyTo {
        let request = id(number);
        let to = ProcessAt { birth: INCARNATION, serial: SERVER };
        let header = RequestHeader { birth: INCARNATION, request, to: ServerAt::Process(to) };
        Calls(self).on_request(route(peer), header, Bytes::new());
        ReplyTo { node: route(peer).peer, birth: INCARNATION, request }
    }

    fn advance_to(&mut self, seconds: u64) {
        self.now = Instant::from_secs(seconds);
        Calls(&mut *self).on_timer();
        self.table.next_deadline(self.now);
    }
}

fn id(number: u64) -> RequestId {
    RequestId { owner: CALLER, number }
}

fn route(peer: u64) -> CallRoute {
    CallRoute { peer: NodeId::from_u64(peer), connection: ConnectionId::accepted(peer) }
}

#[test]
fn a_request_is_withdrawn_if_its_call_is_canceled_during_the_send() {
    for has_waited in [false, true] {
        let mut driver = Recorder::new(CallConfig::default());

        // With `has_waited`, the request is sent from the backlog.
        (driver.is_full, driver.racing) = (has_waited, Some(1));
        driver.call_peer(1);
        driver.is_full = false;
        Calls(&mut driver).flush();

        assert!(driver.sent.ends_with(&[("request", 1), ("abandon", 1)]), "{:?}", driver.sent);
        assert_eq!((driver.table.counts(), driver.table.blocked_routes().count()), ((0, 0), 0));
    }
}

#[test]
fn no_frame_overtakes_the_backlog_after_congestion_ends() {
    let mut driver = Recorder::new(CallConfig::default());
    let reply_to = driver.receive(2, 7);
    driver.call_peer(1);

    driver.is_full = true;
    driver.call_peer(2);

    driver.is_full = false;
    Calls(&mut driver).reply(reply_to, Ok(Bytes::new()));
    Calls(&mut driver).abandon(id(1));
    driver.call_peer(3);
    assert_eq!(driver.sent, [("request", 1)]);

    Calls(&mut driver).flush();
    assert_eq!(driver.sent[1..], [("request", 2), ("reply", 7), ("abandon", 1), ("request", 3)]);
}

#[test]
fn only_the_connection_whose_backlog_has_changed_needs_a_flush() {
    let mut driver = Recorder::new(CallConfig::default());
    driver.is_full = true;
    driver.call_peer(1);
    for peer in [3, 4] {
        let reply_to = driver.receive(peer, peer);
        Calls(&mut driver).reply(reply_to, Ok(Bytes::new()));
    }
    assert_eq!(driver.table.take_flush_requests(), None);

    Calls(&mut driver).abandon(id(1));
    assert_eq!(driver.table.take_flush_requests(), Some(vec![route(2)]));
    Calls(&mut driver).on_closed_to(route(3).peer, |_| true);
    assert_eq!(driver.table.take_flush_requests(), Some(vec![route(3)]));

    driver.is_full = false;
    Calls(&mut driver).flush_route(route(4));
    assert_eq!(driver.sent, [("reply", 4)]);
    assert!(driver.table.blocked_routes().eq([route(3)]));
}

#[test]
fn the_loss_of_a_peer_ends_the_calls_to_and_from_it_and_no_others() {
    let mut driver = Recorder::new(CallConfig::default());
    driver.call_peer(1);
    let requests = [2, 3].map(|peer| driver.receive(peer, 7));

    Calls(&mut driver).on_closed_to(route(2).peer, |_| false);
    assert_eq!(driver.table.counts(), (1, 2));

    Calls(&mut driver).on_closed_to(route(2).peer, |_| true);
    assert_eq!(driver.outcomes, [(1, Err(CallError::NoConnection))]);
    assert_eq!(requests.map(|request| driver.table.contains(&request)), [false, true]);
}

#[test]
fn max_served_applies_per_peer_and_ignores_duplicate_requests() {
    let mut driver = Recorder::new(CallConfig { max_served: 2, ..CallConfig::default() });

    // Peer 2 sends two requests twice each. Only its third request is refused.
    for (peer, number) in [(2, 1), (2, 1), (2, 2), (2, 2), (3, 1), (2, 3)] {
        driver.receive(peer, number);
    }

    assert_eq!(driver.sent, [("reply", 3)]);
    let counters = driver.table.counters();
    assert_eq!((driver.table.counts(), counters.served, counters.overloaded), ((0, 3), 3, 1));
}

#[test]
fn queued_replies_are_limited_per_connection() {
    let mut driver = Recorder::new(CallConfig { max_served: 2, ..CallConfig::default() });
    driver.is_full = true;
    for number in 1..=3 {
        let reply_to = driver.receive(2, number);
        Calls(&mut driver).reply(reply_to, Ok(Bytes::new()));
    }

    driver.is_full = false;
    Calls(&mut driver).flush();
    assert_eq!(driver.sent, [("reply", 1), ("reply", 2)]);
    assert_eq!(driver.table.counters().unsent, 1);
}

#[test]
fn a_relative_deadline_starts_once_at_the_next_timer() {
    let mut driver = Recorder::new(CallConfig::default());
    driver.call_local(1, Some(Deadline::After(5 * SECOND)));
    driver.call_local(2, Some(Deadline::At(Instant::from_secs(3))));

    // The first timer fires at 1 s, so call 1 expires at 6 s.
    [1, 2, 5].into_iter().for_each(|seconds| driver.advance_to(seconds));
    assert_eq!(driver.outcomes, [(2, Err(CallError::Timeout))]);

    driver.advance_to(6);
    assert_eq!(driver.outcomes[1..], [(1, Err(CallError::Timeout))]);
    assert_eq!(driver.table.next_deadline(driver.now), None);
}

#[test]
fn a_call_stays_open_if_its_caller_outlives_its_process() {
    let mut driver = Recorder::new(CallConfig::default());

    // `Recorder` lets caller 1 outlive its process, but not caller 2.
    [1, 2].into_iter().for_each(|number| driver.call_peer(number));
    Calls(&mut driver).on_process_ended(CALLER, &ExitReason::Normal);
    assert_eq!((&driver.sent[2..], driver.table.counts()), (&[("abandon", 2)][..], (1, 0)));
}

#[test]
fn open_calls_are_still_found_after_many_later_calls() {
    // If few calls stay open, they remain in the slots. If most do, collisions move them to the
    // ordered indexes.
    for stays in
        [|number: u64| number.is_multiple_of(100), |number: u64| !number.is_multiple_of(100)]
    {
        let mut driver = Recorder::new(CallConfig::default());
        for number in 0..3_000 {
            driver.call_local(number, None);
            if !stays(number) {
                let reply_to = ReplyTo { node: ME, birth: INCARNATION, request: id(number) };
                Calls(&mut driver).reply(reply_to, Ok(bytes("done")));
            }
        }

        let open: Vec<u64> = (0..3_000).filter(|number| stays(*number)).collect();
        open.iter().for_each(|number| driver.call_local(*number, None));
        assert_eq!(driver.table.counts(), (open.len(), open.len()), "none was added twice");

        driver.outcomes = vec![];
        Calls(&mut driver).on_process_ended(SERVER, &ExitReason::Killed);
        assert!(driver.outcomes.iter().map(|(caller, _)| caller).eq(&open));
        assert_eq!(driver.table.counts(), (0, 0));
    }
}

#[test]
fn a_trace_context_is_stored_only_for_open_calls_with_a_local_server() {
    let mut driver = Recorder::new(CallConfig::default());
    driver.call_peer(1);
    driver.call_local(2, None);
    assert_eq!(driver.sent, [("request", 1)]);

    let [remote, local] =
        [1, 2].map(|it| ReplyTo { node: ME, birth: INCARNATION, request: id(it) });
    assert_eq!([remote, local].map(|it| driver.table.trace_of(&it).is_some()), [false, true]);

    Calls(&mut driver).abandon(id(2));
    assert_eq!(driver.table.trace_of(&local), None);
}

#[test]
fn the_refusal_of_a_cast_outlasts_its_timeout_on_both_nodes() {
    let cast = RequestId::of_cast(CALLER, 1);
    let mut driver = Recorder::new(CallConfig::default());
    driver.table = CallTable::with_expiry(CallConfig::default());
    driver.is_full = true;
    for request in [cast, id(2)] {
        let address = driver.receive(2, request.number);
        Calls(&mut driver).reply(address, Err(Failure::Overloaded));
        Calls(&mut driver).on_abandon(address.node, INCARNATION, request);
    }
    driver.is_full = false;
    Calls(&mut driver).flush();
    assert_eq!(driver.sent, [("reply", cast.number)]);

    let refusal = Some(Failure::Overloaded);
    for (request, failure) in [(cast, None), (cast, refusal.clone()), (id(2), refusal)] {
        let header = ReplyHeader { birth: INCARNATION, request, failure };
        Calls(&mut driver).on_reply(route(2), header, Bytes::new());
    }
    assert_eq!(driver.late_refusals, [route(2).peer]);
}
