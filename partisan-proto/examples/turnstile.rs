//! Runs a state machine, its supervisor and monitors on the core alone, without tokio or sockets.
//! A guard on another node sees a turnstile break, come back locked, and stop with its node.

use std::error::Error;

use partisan_proto::endpoint::Network;
use partisan_proto::interface::SpawnOptions;
use partisan_proto::processes::behaviour::supervisor::Strategy;
use partisan_proto::processes::behaviour::{
    ChildSpec, Event, GenStatem, Initial, Protocol, ServerRef, StatemProcess, Supervisor,
    SupervisorProcess, Transition,
};
use partisan_proto::processes::{ActorContext, Input};
use partisan_proto::{Contact, Duration, ExitReason, ProcessId, ProcessName, Signal};

const GATE: usize = 0;
const OFFICE: usize = 1;
const SECOND: Duration = Duration::from_secs(1);

#[derive(Debug)]
struct Turnstile;

#[derive(Debug, PartialEq)]
enum State {
    Locked,
    Unlocked,
}

impl Protocol for Turnstile {
    /// A push.
    type Call = ();
    /// Whether the visitor has passed.
    type Reply = bool;
    /// A coin.
    type Cast = ();
}

impl GenStatem for Turnstile {
    type State = State;
    type Content = ();
    type Timer = ();

    fn init(&mut self, _: &mut ActorContext<'_>) -> Initial<Self> {
        Initial::state(State::Locked)
    }

    fn handle_event(
        &mut self,
        state: &State,
        event: &Event<Self>,
        _: &mut ActorContext<'_>,
    ) -> Transition<Self> {
        match (state, event) {
            (State::Locked, Event::Cast(())) => Transition::next(State::Unlocked),
            (State::Unlocked, Event::Cast(())) => Transition::stop(ExitReason::from_text("jammed")),
            (_, Event::Call(caller, ())) => {
                Transition::next(State::Locked).reply(*caller, *state == State::Unlocked)
            }
            _ => Transition::keep(),
        }
    }
}

pub(crate) fn main() -> Result<(), Box<dyn Error>> {
    let mut network = Network::default();
    network.start(|_| {})?;
    network.start(|_| {})?;
    let now = network.now();
    network[OFFICE].join(now, Contact::at(Network::address(GATE)))?;

    let name = ProcessName::new("turnstile")?;
    let turnstile = ServerRef::<Turnstile>::named(network[GATE].id(), name.clone());
    let child = ChildSpec::new("turnstile", || StatemProcess::new(Turnstile)).name(name);
    let supervisor = SupervisorProcess::new(Supervisor::new(Strategy::OneForOne).child(child));
    network[GATE].spawn(now, supervisor, SpawnOptions::default())?;
    let guard = network[OFFICE].attach(now, SpawnOptions::default())?;
    network.run_for(SECOND);

    // A second coin jams the turnstile.
    let now = network.now();
    network[OFFICE].act(now, guard, |cx| {
        cx.monitor(turnstile.target().clone());
        turnstile.cast(cx, &())?;
        turnstile.cast(cx, &())
    })??;
    let signal = next_signal(&mut network, guard)?;
    assert!(matches!(signal, Signal::Down { reason: ExitReason::Other(_), .. }));

    // The supervisor has started another one, which needs a monitor of its own.
    let now = network.now();
    let push = network[OFFICE].act(now, guard, |cx| {
        cx.monitor(turnstile.target().clone());
        turnstile.call(cx, &(), Some(SECOND))
    })??;
    assert_eq!(push.answer(&next_signal(&mut network, guard)?), Some(Ok(false)));

    let now = network.now();
    network[GATE].stop(now);
    let signal = next_signal(&mut network, guard)?;
    assert!(matches!(signal, Signal::Down { reason: ExitReason::Shutdown, .. }));
    Ok(())
}

/// Runs both nodes for a second of virtual time, and returns what the guard has received.
fn next_signal(network: &mut Network, guard: ProcessId) -> Result<Signal, &'static str> {
    network.run_for(SECOND);
    let Some(Input::Signal(signal)) = network[OFFICE].receive(guard) else {
        return Err("no signal has arrived");
    };
    println!("the guard receives {signal:?}");
    Ok(signal)
}
