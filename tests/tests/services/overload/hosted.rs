//! Behaviors under a load spike in a `ProcessHost`, which the protocol simulator and `Endpoint`
//! use.

use std::sync::{Arc, Mutex};

use bytes::Bytes;
use partisan_proto::driver::call::ServerKind;
use partisan_proto::endpoint::Network;
use partisan_proto::interface::SpawnOptions;
use partisan_proto::processes::behaviour::{
    AsyncContext, AsyncServer, AsyncServerProcess, Caller, Event, GenStatem, Initial, Protocol,
    ServerRef, StatemProcess, Timeout, Transition,
};
use partisan_proto::processes::{Actor, ActorContext, Input};
use partisan_proto::{Contact, Signal};
use partisan_tokio::calls::RequestError;

use super::{TIMEOUT, Tally};
use crate::support::MILLISECOND;

/// Needs 10 ms for each call. As a state machine it postpones the other calls meanwhile.
#[derive(Debug, Default)]
struct Slow(Option<Caller<()>>);

impl Protocol for Slow {
    type Call = ();
    type Reply = ();
    type Cast = ();
}

impl AsyncServer for Slow {
    async fn handle_call(&mut self, (): (), cx: &AsyncContext) {
        assert!(cx.time_left().is_some_and(|left| !left.is_zero() && left <= TIMEOUT));
        cx.sleep(10 * MILLISECOND).await;
    }
}

impl GenStatem for Slow {
    /// Whether it is busy.
    type State = bool;
    type Content = ();
    type Timer = ();

    fn init(&mut self, _: &mut ActorContext<'_>) -> Initial<Self> {
        Initial::state(false)
    }

    fn handle_event(
        &mut self,
        is_busy: &bool,
        event: &Event<Self>,
        cx: &mut ActorContext<'_>,
    ) -> Transition<Self> {
        match event {
            Event::Call(..) if *is_busy => Transition::keep().postpone(),
            Event::Call(caller, ()) => {
                assert!(caller.time_left(cx).is_some_and(|left| !left.is_zero()));
                self.0 = Some(*caller);
                Transition::next(true).timeout(Timeout::State, 10 * MILLISECOND, ())
            }
            _ => Transition::next(false).reply(self.0.take().unwrap(), ()),
        }
    }
}

/// Makes `calls` calls every 10 ms.
#[derive(Debug)]
struct Crowd {
    server: ServerRef<Slow>,
    calls: u32,
    rounds: u32,
    tally: Arc<Mutex<Tally>>,
}

impl Actor for Crowd {
    fn start(&mut self, cx: &mut ActorContext<'_>) {
        (0..self.calls).for_each(|_| _ = self.server.call(cx, &(), Some(TIMEOUT)));
        self.rounds -= 1;
        if self.rounds > 0 {
            cx.send_after(10 * MILLISECOND, cx.me(), Bytes::new());
        }
    }

    fn handle(&mut self, cx: &mut ActorContext<'_>, input: Input) {
        match input {
            Input::Signal(Signal::Answer { result, .. }) => {
                self.tally.lock().unwrap().add(result.map_err(RequestError::Call).into());
            }
            _ => self.start(cx),
        }
    }
}

/// Offers three times the capacity for 4 s, first from the server's node and then from another.
fn check_spike<A: Actor + 'static>(kind: ServerKind, server: impl Fn() -> A) {
    for caller in [0, 1] {
        let mut network = Network::default();
        (0..2).for_each(|_| _ = network.start(|_| {}).unwrap());
        let now = network.now();
        network[1].join(now, Contact::at(Network::address(0))).unwrap();
        network.run_for(10 * TIMEOUT);
        let now = network.now();
        let server =
            ServerRef::new(network[0].spawn(now, server(), SpawnOptions::default()).unwrap());

        let mut offer = |calls, seconds: u32| {
            let server = server.clone();
            let tally = Arc::<Mutex<Tally>>::default();
            let now = network.now();
            let crowd = Crowd { server, calls, rounds: 100 * seconds, tally: Arc::clone(&tally) };
            network[caller].spawn(now, crowd, SpawnOptions::default()).unwrap();
            network.run_for((seconds + 1) * TIMEOUT);
            *tally.lock().unwrap()
        };

        let (spike, calm) = (offer(3, 4), offer(1, 1));
        // The server handles 100 calls a second.
        assert!(spike.answered >= 400 && spike.refused > spike.timed_out, "{spike:?}");
        assert_eq!(calm.answered, 100, "{calm:?}");
        let counters = network[0].node().counters().calls;
        assert_eq!(counters.refused(kind), u64::from(spike.refused));
    }
}

#[test]
fn a_hosted_server_keeps_its_goodput_in_a_load_spike_and_recovers_within_a_timeout() {
    check_spike(ServerKind::GenServer, || AsyncServerProcess::of_async(Slow::default()));
}

#[test]
#[ignore = "long tier"]
fn a_state_machine_that_postpones_calls_keeps_its_goodput_in_a_load_spike() {
    check_spike(ServerKind::GenStatem, || StatemProcess::new(Slow::default()));
}
