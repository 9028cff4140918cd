//! Tests of leases and keyed servers: expiry between steps, turn limits and fencing tokens.

use core::sync::atomic::{AtomicU64, Ordering::Relaxed};
use core::task::{Poll, Waker};
use std::sync::Mutex;

use super::requests::{outcome, run_request};
use super::*;
use crate::interface::Snapshot;
use crate::processes::behaviour::{AsyncContext, AsyncServer, AsyncServerProcess};
use crate::services::client::{Keyed, Lease, Leases, ServiceError};
use crate::services::keyed::KeyedOptions;
use crate::services::leases::LeaseOptions;

const LENGTH: Duration = Duration::from_secs(2);
/// How long a slow step takes.
const STEP: Duration = Duration::from_millis(20);

/// A machine's mock clocks, which slow steps advance, and the start time of each such step.
#[derive(Debug, Default)]
struct Machine {
    nanos: AtomicU64,
    suspended_millis: AtomicU64,
    steps: Mutex<Vec<Instant>>,
    waiting: Mutex<Vec<Waker>>,
}

impl Machine {
    fn now(&self) -> Instant {
        Instant::from_nanos(self.nanos.load(Relaxed))
    }

    fn set(&self, now: Instant) {
        self.nanos.fetch_max(now.as_nanos(), Relaxed);
    }

    fn slow_step(&self) {
        self.steps.lock().unwrap().push(self.now());
        self.set(self.now() + STEP);
    }

    fn install_clocks(self: &Arc<Self>, options: &mut EndpointOptions) {
        let one = Arc::clone(self);
        let other = Arc::clone(self);
        let suspended = move |it: &Self| Duration::from_millis(it.suspended_millis.load(Relaxed));
        let of_day = move || other.now().since(Instant::ZERO) + suspended(&other);
        options.set_clocks(move || one.now(), of_day);
    }

    /// Runs the network, and keeps these clocks in sync with its time.
    fn run(&self, net: &mut Network, span: Duration) {
        for _ in 0..span.as_millis() / 10 {
            net.run_for(Duration::from_millis(10));
            self.set(net.now());
        }
    }

    /// Runs an endpoint without a network until it is idle. If `reuses_time`, the driver reads its
    /// clock only once per turn instead of before each `poll_io`.
    fn run_alone(&self, endpoint: &mut Endpoint, reuses_time: bool) {
        // Keyed servers that block their thread pause for this long between steps.
        let gap = Duration::from_millis(1);
        while let Some(at) = endpoint.wake_at().filter(|at| *at <= self.now() + gap) {
            self.set(at);
            let began = self.now();
            while endpoint.poll_io(if reuses_time { began } else { self.now() }).is_some() {}
            while endpoint.poll_event().is_some() {}
        }
    }
}

/// Takes one slow step for each input. As a server, it first waits until the time in the call.
#[derive(Debug)]
struct Slow(Arc<Machine>);

impl Actor for Slow {
    fn handle(&mut self, _: &mut ActorContext<'_>, _: Input) {
        self.0.slow_step();
    }
}

impl Protocol for Slow {
    type Call = Instant;
    type Reply = ();
    type Cast = ();
}

impl AsyncServer for Slow {
    async fn handle_call(&mut self, from: Instant, _: &AsyncContext) {
        let machine = &*self.0;
        let wait = |task: &mut core::task::Context<'_>| match machine.now() < from {
            true => {
                machine.waiting.lock().unwrap().push(task.waker().clone());
                Poll::Pending
            }
            false => Poll::Ready(()),
        };
        core::future::poll_fn(wait).await;
        machine.slow_step();
    }
}

/// A server that buffers its inputs while it sleeps at its start. Each of them is slow.
#[derive(Debug)]
struct Backlogged(Arc<Machine>);

impl Protocol for Backlogged {
    type Call = ();
    type Reply = ();
    /// The delay of a timer to set after the work.
    type Cast = Option<Duration>;
}

impl AsyncServer for Backlogged {
    async fn started(&mut self, cx: &AsyncContext) {
        cx.sleep(5 * STEP).await;
    }

    async fn handle_call(&mut self, (): (), _: &AsyncContext) {
        self.0.slow_step();
    }

    async fn handle_cast(&mut self, timer: Option<Duration>, cx: &AsyncContext) {
        self.0.slow_step();
        timer.into_iter().for_each(|after| cx.set_timer("next", after));
    }

    async fn handle_named_timer(&mut self, _: &str, _: &AsyncContext) {
        self.0.slow_step();
    }
}

fn backlogged(net: &mut Network, machine: &Arc<Machine>) -> (ProcessId, ServerRef<Backlogged>) {
    let now = net.now();
    let server = AsyncServerProcess::of_async(Backlogged(Arc::clone(machine)));
    let process = net[1].spawn(now, server, SpawnOptions::default()).unwrap();
    (process, ServerRef::new(process))
}

/// Runs an endpoint without a network, with the clock advancing between its turns.
fn run_until(machine: &Machine, endpoint: &mut Endpoint, end: Instant, reuses_time: bool) {
    while machine.now() < end {
        machine.run_alone(endpoint, reuses_time);
        machine.set(machine.now() + Duration::from_millis(1));
    }
}

/// Starts the lease servers. Endpoint 0 is the only voter.
fn leases(net: &mut Network, index: usize) -> Leases {
    let now = net.now();
    let voter = net[0].node().spec().name().clone();
    net[index].leases(now, LeaseOptions::new(&[voter]).length(LENGTH)).unwrap()
}

/// Two endpoints that are ready for leases. Endpoint 1 runs on the machine, and hosts keyed
/// servers.
fn pair(has_clocks: bool) -> (Network, Arc<Machine>, Leases, Keyed<Slow>) {
    let machine = Arc::<Machine>::default();
    let mut net = cluster(2, |index, options| {
        options.waker = Some(Waker::noop().clone());
        // So that only the lease can end a turn.
        options.limits.turn_time = Duration::MAX;
        if index == 1 && has_clocks {
            machine.install_clocks(options);
        }
    });
    machine.set(net.now());
    let [_, leases] = [0, 1].map(|it| leases(&mut net, it));
    let own = Arc::clone(&machine);
    let now = net.now();
    let create = move |_| AsyncServerProcess::of_async(Slow(Arc::clone(&own)));
    let keyed = net[1].start_keyed(now, KeyedOptions::new("slow").unwrap(), create).unwrap();
    machine.run(&mut net, 2 * LENGTH);
    (net, machine, leases, keyed)
}

fn hold(net: &mut Network, machine: &Machine, leases: &Leases, holder: ProcessId) -> Lease {
    let now = net.now();
    let lease_request = net[1].request(now, leases.hold("writer", holder));
    machine.run(net, STEP);
    net[1].take_outcome(&lease_request).unwrap().unwrap()
}

/// Asserts that the slow steps ran well into the unrenewed lease, and stopped before it expired.
fn assert_steps_end_in_time(machine: &Machine, cut_off: Instant) {
    let last = machine.steps.lock().unwrap().last().unwrap().since(cut_off);
    assert!(LENGTH / 4 < last && last < LENGTH * 7 / 8, "the last step began after {last:?}");
}

/// The driver variants to test, as `(has_clocks, reuses_time)`.
const DRIVERS: [(bool, bool); 3] = [(false, false), (false, true), (true, true)];

#[test]
fn a_holder_starts_no_step_after_its_lease_expires_even_in_a_long_turn() {
    for (has_clocks, reuses_time) in DRIVERS {
        let (mut net, machine, leases, _) = pair(has_clocks);
        let now = net.now();
        let holder =
            net[1].spawn(now, Slow(Arc::clone(&machine)), SpawnOptions::default()).unwrap();
        let lease = hold(&mut net, &machine, &leases, holder);

        // The holder gets 10 s of work, and its endpoint cannot reach the voter to renew the lease.
        let me = attach(&mut net, 1);
        let now = net.now();
        let work = |cx: &mut ActorContext<'_>| cx.send(&holder.into(), Bytes::new());
        (0..500).for_each(|_| net[1].act(now, me, work).unwrap());

        machine.run_alone(&mut net[1], reuses_time);
        assert_steps_end_in_time(&machine, now);
        assert_eq!(net[1].check_lease(machine.now(), &lease), Err(ServiceError::Ended(holder)));
    }
}

#[test]
fn a_holder_starts_no_buffered_input_after_its_lease_expires() {
    for (has_clocks, reuses_time) in DRIVERS {
        let (mut net, machine, leases, _) = pair(has_clocks);
        let (holder, server) = backlogged(&mut net, &machine);
        hold(&mut net, &machine, &leases, holder);

        let me = attach(&mut net, 1);
        let now = net.now();
        (0..500).for_each(|_| net[1].act(now, me, |cx| server.cast(cx, &None).unwrap()).unwrap());
        run_until(&machine, &mut net[1], now + LENGTH, reuses_time);
        assert_steps_end_in_time(&machine, now);
    }
}

#[test]
fn with_clocks_a_buffered_call_does_not_begin_after_its_timeout() {
    let (mut net, machine, ..) = pair(true);
    let (_, server) = backlogged(&mut net, &machine);
    let me = attach(&mut net, 1);
    let now = net.now();
    let call = |cx: &mut ActorContext<'_>| _ = server.call(cx, &(), Some(SECOND / 2)).unwrap();
    (0..100).for_each(|_| net[1].act(now, me, call).unwrap());

    run_until(&machine, &mut net[1], now + SECOND, true);
    let last = machine.steps.lock().unwrap().last().unwrap().since(now);
    assert!(SECOND / 4 < last && last <= SECOND / 2, "the last call began after {last:?}");
}

#[test]
fn with_clocks_a_timer_starts_when_its_slow_handler_returns() {
    let (mut net, machine, ..) = pair(true);
    let (_, server) = backlogged(&mut net, &machine);
    let me = attach(&mut net, 1);
    let now = net.now();
    for timer in [None, None, None, Some(2 * STEP)] {
        net[1].act(now, me, |cx| server.cast(cx, &timer).unwrap()).unwrap();
    }

    run_until(&machine, &mut net[1], now + SECOND, true);
    let steps = machine.steps.lock().unwrap();
    assert_eq!(steps[4].since(steps[3] + STEP), 2 * STEP);
}

#[test]
#[ignore = "long tier"]
fn a_keyed_server_runs_no_handler_after_its_lease_expires_even_in_a_long_turn() {
    for ((has_clocks, reuses_time), keys) in DRIVERS.into_iter().flat_map(|it| [(it, 1), (it, 150)])
    {
        let (mut net, machine, _, keyed) = pair(has_clocks);
        let now = net.now();
        let from = net.now() + SECOND / 10;
        // One handler waits in each of many servers, or many requests wait behind one handler.
        for key in (0..150).map(|number| number % keys) {
            net[1].request(now, keyed.call(&alloc::format!("{key}"), &from));
        }
        machine.run(&mut net, SECOND / 20);
        assert!(machine.steps.lock().unwrap().is_empty() && net[1].wake_at() > Some(net.now()));

        // All waiting handlers become ready at once, and the voter is out of reach from now on.
        machine.set(from);
        mem::take(&mut *machine.waiting.lock().unwrap()).into_iter().for_each(Waker::wake);
        while net[1].poll_io(from).is_some() {}

        machine.run_alone(&mut net[1], reuses_time);
        assert_steps_end_in_time(&machine, now);
    }
}

#[test]
fn an_attached_holder_cannot_act_after_its_lease_expires() {
    let (mut net, machine, leases, _) = pair(false);
    let me = attach(&mut net, 1);
    let lease = hold(&mut net, &machine, &leases, me);
    let now = net.now();
    assert!(net[1].check_lease(now, &lease).unwrap() > LENGTH / 2);
    assert_eq!(net[1].act(now + LENGTH, me, |_| ()), Err(CommandError::NoSuchProcess(me.serial)));
}

#[test]
fn after_a_short_suspend_a_lease_is_valid_only_when_it_was_renewed() {
    let (mut net, machine, leases, _) = pair(true);
    let me = attach(&mut net, 1);
    let lease = hold(&mut net, &machine, &leases, me);

    machine.suspended_millis.store(100, Relaxed);
    assert_eq!(net[1].check_lease(machine.now(), &lease), Err(ServiceError::Suspended));

    machine.run(&mut net, LENGTH);
    assert!(net[1].check_lease(machine.now(), &lease).is_ok());
}

#[test]
fn a_lease_that_has_expired_during_a_suspend_is_never_valid_again() {
    let (mut net, machine, leases, _) = pair(true);
    let me = attach(&mut net, 1);
    let lease = hold(&mut net, &machine, &leases, me);

    machine.suspended_millis.store(60_000, Relaxed);
    for _ in 0..10 {
        assert!(net[1].check_lease(machine.now(), &lease).is_err());
        machine.run(&mut net, LENGTH / 10);
    }
    assert_eq!(net[1].check_lease(machine.now(), &lease), Err(ServiceError::Ended(me)));
}

#[test]
fn the_lease_of_a_single_node_is_valid_right_after_any_jump_of_its_clocks() {
    let machine = Arc::<Machine>::default();
    let mut net = cluster(1, |_, options| machine.install_clocks(options));
    machine.set(net.now());
    let now = net.now();
    let me = attach(&mut net, 0);
    let options = LeaseOptions::single_node(net[0].node().spec().name()).length(LENGTH);
    let leases = net[0].leases(now, options.clone()).unwrap();
    let lease = run_request(&mut net, 0, leases.hold("writer", me)).unwrap();

    // The wall clock jumps forward, then backward, and then both clocks jump forward.
    for (ahead_millis, pause) in [(60_000, Duration::ZERO), (0, Duration::ZERO), (0, 30 * LENGTH)] {
        machine.suspended_millis.store(ahead_millis, Relaxed);
        machine.set(machine.now() + pause);
        for _ in 0..10 {
            assert_eq!(net[0].check_lease(machine.now(), &lease), Ok(options.working_time()));
            machine.run_alone(&mut net[0], false);
            machine.set(machine.now() + LENGTH / 10);
        }
    }
}

#[test]
fn a_turn_ends_at_its_step_limit_or_time_budget() {
    // The step limit ends the first turn, and the time the others. A turn has at least one step.
    for (turn_steps, turn_time, expected) in
        [(3, SECOND, 3), (100, 5 * STEP, 5), (9, Duration::ZERO, 1)]
    {
        let machine = Arc::<Machine>::default();
        let mut net = cluster(1, |_, options| {
            (options.limits.turn_steps, options.limits.turn_time) = (turn_steps, turn_time);
            machine.install_clocks(options);
        });
        let now = net.now();
        let me = attach(&mut net, 0);
        let slow = net[0].spawn(now, Slow(Arc::clone(&machine)), SpawnOptions::default()).unwrap();
        machine.run(&mut net, SECOND);

        let work = |cx: &mut ActorContext<'_>| cx.send(&slow.into(), Bytes::new());
        (0..50).for_each(|_| net[0].act(now, me, work).unwrap());
        while net[0].poll_io(machine.now()).is_some() {}

        assert_eq!(machine.steps.lock().unwrap().len(), expected);
        assert!(net[0].wake_at().is_some_and(|at| at <= machine.now()));
    }
}

#[test]
fn fencing_tokens_increase_across_restarts_without_a_wall_clock() {
    let without_time = |options: &mut EndpointOptions| options.since_1970 = Duration::ZERO;
    let mut net = cluster(1, |_, options| without_time(options));
    let mut last = 0;
    for _ in 0..3 {
        let leases = leases(&mut net, 0);
        let me = attach(&mut net, 0);
        net.run_for(2 * LENGTH);
        let lease = run_request(&mut net, 0, leases.hold("writer", me)).unwrap();
        // Request more tokens than the voter reserves with one store.
        for _ in 0..300 {
            let fence = run_request(&mut net, 0, lease.fence()).unwrap();
            assert!(fence > last, "{fence} after {last}");
            last = fence;
        }

        net.restart(0, without_time).unwrap();
        assert_eq!(net[0].node().members().len(), 1);
    }
}

#[test]
fn a_voter_issues_a_fencing_token_only_in_the_turn_after_it_is_stored() {
    let mut net = cluster(1, |_, _| {});
    let now = net.now();
    let me = attach(&mut net, 0);
    let name = net[0].node().spec().name().clone();
    let endpoint = &mut net[0];
    let mut stored = 0;
    let leases = endpoint.leases(now, LeaseOptions::single_node(&name)).unwrap();
    let lease_request = endpoint.request(now, leases.hold("writer", me));
    let mut lease = None;
    let mut fence = None;
    let mut numbers = 0;

    for now in (0..2_000).map(|millis| now + Duration::from_millis(millis)) {
        // The stores of a turn count only after the check of that turn's token.
        let tasks: Vec<Io> = from_fn(|| endpoint.poll_io(now)).collect();
        lease = lease.or_else(|| endpoint.take_outcome(&lease_request)?.ok());
        if let Some(number) = fence.as_ref().and_then(|it| endpoint.take_outcome(it)) {
            assert!(number.unwrap() <= stored);
            (fence, numbers) = (None, numbers + 1);
        }
        fence = fence.or_else(|| Some(endpoint.request(now, lease.as_ref()?.fence())));

        for task in tasks {
            let Io::Store(bytes) = task else { continue };
            let mut snapshot = Snapshot::decode(&bytes).ok();
            stored = Store::open(&mut snapshot, &Config::default().manager).fence.unwrap();
            assert!(snapshot.unwrap().entries.iter().all(|entry| entry.node == name.id()));
        }
    }

    assert!(numbers > 1_000, "{numbers}");
}

#[test]
fn dropping_the_handle_of_a_lease_request_releases_the_lease() {
    let (mut net, _, leases, _) = pair(false);
    let me = attach(&mut net, 1);
    for is_answered in [false, true] {
        let now = net.now();
        let lease_request = net[1].request(now, leases.hold("writer", me));
        if is_answered {
            net.run_for(SECOND);
        }
        drop(lease_request);
        net.run_for(SECOND);
        assert_eq!(run_request(&mut net, 1, leases.holder("writer")), Ok(None));
    }

    // Dropping other requests, before or after the grant, does not release the lease of `kept`.
    let now = net.now();
    let [kept, dropped] = [(); 2].map(|()| net[1].request(now, leases.hold("writer", me)));
    drop(dropped);
    let lease = outcome(&mut net, 1, &kept).unwrap();
    net[1].request(now, leases.hold("writer", me));
    net.run_for(2 * LENGTH);
    assert!(net[1].check_lease(now, &lease).is_ok(), "another request has got it");

    assert_eq!(run_request(&mut net, 1, lease.release()), Ok(()));
    assert_eq!(run_request(&mut net, 1, leases.holder("writer")), Ok(None));
    assert_eq!(net[1].requests.handles.len(), 0);
}

#[test]
fn a_second_lease_server_with_other_options_is_refused() {
    let mut net = cluster(1, |_, _| {});
    _ = [(); 2].map(|()| leases(&mut net, 0));
    let now = net.now();
    let me = net[0].id();
    let other = net[0].leases(now, LeaseOptions::new(&[]));
    assert_eq!(other.unwrap_err(), ServiceError::OtherOptions(me));
}

/// Replies with the wall-clock time.
#[derive(Debug)]
struct Watch;

impl Protocol for Watch {
    type Call = ();
    type Reply = Duration;
    type Cast = ();
}

impl AsyncServer for Watch {
    async fn handle_call(&mut self, (): (), cx: &AsyncContext) -> Duration {
        cx.time_of_day()
    }
}

#[test]
fn the_wall_clock_is_the_drivers_or_is_extrapolated_from_the_start() {
    // At time zero, the wall clock shows 1,000 s by `since_1970`, and 77 s by the driver.
    for (has_clocks, offset) in [(false, 1_000), (true, 77)] {
        let machine = Arc::new(Machine { suspended_millis: 77_000.into(), ..Machine::default() });
        let mut net = cluster(1, |_, options| {
            options.since_1970 = 1_000 * SECOND;
            if has_clocks {
                machine.install_clocks(options);
            }
        });
        machine.set(net.now());
        leases(&mut net, 0);
        let now = net.now();
        let watches =
            net[0].start_keyed(now, KeyedOptions::new("watches").unwrap(), |_| Watch).unwrap();
        machine.run(&mut net, 2 * LENGTH);

        let now = net.now();
        let call = net[0].request(now, watches.by_messages().call("a", &()));
        machine.run(&mut net, SECOND);
        let time = net[0].take_outcome(&call).unwrap().unwrap();
        assert_eq!(time.as_secs(), offset + now.since(Instant::ZERO).as_secs());
    }
}
