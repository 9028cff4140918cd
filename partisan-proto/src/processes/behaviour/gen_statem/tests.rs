//! Tests of replies, termination, limits and inspection. Golden traces and a model-based test cover
//! the rest.

use alloc::string::{String, ToString};
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use super::*;
use crate::processes::Solo;
use crate::processes::behaviour::testing::ask_system;
use crate::processes::behaviour::{Report, ServerRef, StateBytes, Status, SystemRequest, envelope};
use crate::processes::testing::reports;
use crate::types::{Duration, Instant, ReplyTo};

/// Postpones all calls until it is open.
#[derive(Debug, Default)]
struct Shop {
    log: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
enum State {
    Closed,
    Open,
}

#[derive(Debug, Serialize, Deserialize)]
enum Tell {
    Open,
    CloseAt(Instant),
    Leave,
}

impl Protocol for Shop {
    type Call = u8;
    type Reply = u8;
    type Cast = Tell;
}

impl GenStatem for Shop {
    type State = State;
    type Content = ();
    type Timer = ();

    fn init(&mut self, _: &mut ActorContext<'_>) -> Initial<Self> {
        Initial::state(State::Closed)
    }

    fn handle_event(
        &mut self,
        state: &State,
        event: &Event<Self>,
        _: &mut ActorContext<'_>,
    ) -> Transition<Self> {
        match (state, event) {
            (State::Closed, Event::Call(..)) => Transition::keep().postpone(),
            (State::Open, Event::Call(caller, what)) => {
                self.log.push(what.to_string());
                match what {
                    // The reply is sent before the machine ends.
                    0 => Transition::stop(ExitReason::Shutdown).reply(*caller, 0),
                    what => Transition::keep().reply(*caller, *what),
                }
            }
            (_, Event::Cast(Tell::Open)) => Transition::next(State::Open),
            (_, Event::Cast(Tell::CloseAt(at))) => {
                Transition::keep().timeout(Timeout::State, *at, ())
            }
            (_, Event::Cast(Tell::Leave)) => Transition::stop(ExitReason::Normal),
            (_, Event::Timeout(Timeout::State, ())) => Transition::next(State::Closed),
            _ => Transition::keep(),
        }
    }

    fn enter(&mut self, _: &State, _: &State, _: &mut ActorContext<'_>) -> Entered<Self> {
        panic!("STATE_ENTER is not set")
    }

    fn terminate(&mut self, state: &State, reason: &ExitReason, _: &mut ActorContext<'_>) {
        self.log.push(alloc::format!("{reason} in {state:?}"));
    }

    fn state(&self, state: &State) -> Option<Bytes> {
        postcard::to_allocvec(state).ok().map(Bytes::from)
    }

    fn replace_state(&mut self, state: &[u8]) -> Option<State> {
        postcard::from_bytes(state).ok()
    }
}

type SoloShop = Solo<StatemProcess<Shop>>;

fn closed() -> SoloShop {
    Solo::start(StatemProcess::new(Shop::default()))
}

fn call(solo: &mut SoloShop, what: u8) -> ReplyTo {
    solo.request(ServerRef::<Shop>::write_call(&what).unwrap())
}

fn cast(solo: &mut SoloShop, what: &Tell) {
    solo.message(ServerRef::<Shop>::write_cast(what).unwrap());
    solo.run();
}

fn take_reply(solo: &mut SoloShop, request: ReplyTo) -> Option<u8> {
    solo.take_reply(request).map(|reply| envelope::read(&reply.unwrap()).unwrap())
}

#[test]
fn a_postponed_call_is_answered_after_the_change_of_state() {
    let mut solo = closed();
    let first = call(&mut solo, 7);
    let second = call(&mut solo, 8);
    solo.run();
    assert_eq!(take_reply(&mut solo, first), None);

    cast(&mut solo, &Tell::Open);
    assert_eq!((take_reply(&mut solo, first), take_reply(&mut solo, second)), (Some(7), Some(8)));
    assert_eq!(solo.actor().engine().machine().log, ["7", "8"]);
}

#[test]
fn only_explicit_replies_are_sent_when_the_machine_stops() {
    let mut solo = closed();
    cast(&mut solo, &Tell::Open);

    // The request 0 makes the shop reply and stop.
    let last = call(&mut solo, 0);
    let never = call(&mut solo, 1);
    solo.run();
    assert_eq!((take_reply(&mut solo, last), take_reply(&mut solo, never)), (Some(0), None));
    assert_eq!(solo.actor().engine().machine().log, ["0", "shutdown in Open"]);

    let mut solo = closed();
    let postponed = call(&mut solo, 7);
    cast(&mut solo, &Tell::Leave);
    assert_eq!(take_reply(&mut solo, postponed), None, "its node answers with the reason");
    assert_eq!(solo.ended(), Some(&ExitReason::Normal));
}

#[test]
fn postponed_events_are_limited() {
    let mut solo = closed();
    for _ in 0..DEFAULT_POSTPONED {
        call(&mut solo, 7);
    }
    solo.run();
    assert_eq!(solo.ended(), None);

    call(&mut solo, 7);
    solo.run();
    assert_eq!(solo.ended(), Some(&ExitReason::SystemLimit));
}

#[test]
fn a_state_timeout_at_an_instant_fires_exactly_then() {
    let mut solo = closed();
    cast(&mut solo, &Tell::Open);
    assert_eq!(solo.next_timer(), None);

    let at = Instant::from_millis(50);
    cast(&mut solo, &Tell::CloseAt(at));
    assert_eq!(solo.next_timer(), Some(at));

    solo.advance(Duration::from_millis(50));
    assert_eq!(solo.actor().engine().current(), Some(&State::Closed));
    assert_eq!(solo.next_timer(), None);
}

#[test]
fn the_status_shows_the_queue_and_the_state_can_be_replaced() {
    let mut solo = closed();
    call(&mut solo, 7);
    cast(&mut solo, &Tell::CloseAt(Instant::from_secs(9)));

    let status = ask_system::<Status>(&mut solo, &SystemRequest::Status).state;
    for part in ["state: Some(Closed)", "postponed: [Call(", "timeouts: {State: ()}"] {
        assert!(status.contains(part), "{status}");
    }

    let open = StateBytes::new(&postcard::to_allocvec(&State::Open).unwrap()).unwrap();
    assert!(ask_system::<bool>(&mut solo, &SystemRequest::ReplaceState(open.clone())));
    assert_eq!(ask_system::<Option<StateBytes>>(&mut solo, &SystemRequest::GetState), Some(open));

    let bad = StateBytes::new(&[9]).unwrap();
    assert!(!ask_system::<bool>(&mut solo, &SystemRequest::ReplaceState(bad)));
    assert_eq!(solo.actor().engine().current(), Some(&State::Open));
}

#[test]
fn enter_loop_does_not_call_init() {
    let initial = Initial::state(State::Open);
    let mut solo = Solo::start(StatemProcess::enter_loop(Shop::default(), initial));
    let request = call(&mut solo, 7);
    solo.run();
    assert_eq!(take_reply(&mut solo, request), Some(7));
}

#[test]
fn exceeding_max_postponed_ends_the_machine() {
    let mut solo = Solo::start(StatemProcess::new(Shop::default()).max_postponed(2));
    for _ in 0..2 {
        call(&mut solo, 7);
    }
    solo.run();
    assert_eq!((reports(&mut solo), solo.ended()), (Vec::new(), None));

    call(&mut solo, 7);
    solo.run();
    assert_eq!(solo.ended(), Some(&ExitReason::SystemLimit));

    let reports = reports(&mut solo);
    let [Report::Terminating { behaviour, state, .. }] = &reports[..] else {
        panic!("{reports:?}")
    };
    assert_eq!(*behaviour, "gen_statem");
    assert!(state.contains("postponed: [Call("), "{state}");
}

/// A machine that replaces itself with another variant, and later restores the first one.
#[derive(Debug)]
enum Switching {
    Postponing(Vec<String>),
    Logging(Vec<String>, alloc::boxed::Box<Self>),
}

impl Protocol for Switching {
    type Call = ();
    type Reply = ();
    type Cast = u8;
}

impl GenStatem for Switching {
    type State = u8;
    type Content = ();
    type Timer = ();

    const STATE_ENTER: bool = true;

    fn init(&mut self, _: &mut ActorContext<'_>) -> Initial<Self> {
        Initial::state(0)
    }

    fn enter(&mut self, _: &u8, state: &u8, _: &mut ActorContext<'_>) -> Entered<Self> {
        if let Self::Logging(log, _) = self {
            log.push(alloc::format!("enters {state}"));
        }
        Entered::keep()
    }

    fn handle_event(
        &mut self,
        state: &u8,
        event: &Event<Self>,
        _: &mut ActorContext<'_>,
    ) -> Transition<Self> {
        let Event::Cast(what) = event else { return Transition::keep() };
        match core::mem::replace(self, Self::Postponing(Vec::new())) {
            Self::Postponing(log) if *what == 0 => {
                *self = Self::Logging(Vec::new(), Self::Postponing(log).into());
                Transition::next(state + 1)
            }
            Self::Logging(logging, mut before) if *what == 0 => {
                if let Self::Postponing(log) = &mut *before {
                    log.extend(logging);
                }
                *self = *before;
                Transition::keep()
            }
            Self::Logging(mut log, before) => {
                log.push(alloc::format!("takes {what}"));
                *self = Self::Logging(log, before);
                Transition::keep()
            }
            postponing @ Self::Postponing(_) => {
                *self = postponing;
                Transition::keep().postpone()
            }
        }
    }
}

#[test]
fn a_machine_can_replace_itself_and_then_handles_postponed_events() {
    let mut solo = Solo::start(StatemProcess::new(Switching::Postponing(Vec::new())));

    // Each 0 switches the variant. The first variant postpones the 7.
    for what in [7, 0, 8, 0] {
        solo.message(ServerRef::<Switching>::write_cast(&what).unwrap());
    }
    solo.run();

    match solo.actor().engine().machine() {
        Switching::Postponing(log) => assert_eq!(log[..], ["enters 1", "takes 7", "takes 8"]),
        logging @ Switching::Logging(..) => panic!("{logging:?}"),
    }
}
