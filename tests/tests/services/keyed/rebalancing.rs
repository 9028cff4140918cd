//! Moving a shard to another host loses no request or write, and errors identify their cause.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use partisan_proto::types::Failure;
use partisan_sim::services::Simulation;
use partisan_tokio::behaviour::{Protocol, ServerProcess};
use partisan_tokio::leases::LeaseOptions;
use partisan_tokio::{ExitReason, Keyed, KeyedError, KeyedOptions, StopCause};
use tokio::join;
use tokio::time::Instant;

use super::lab::{Clerk, Job, Lab, NEVER_STARTS, Plan, keys_in_same_shard};
use super::sweep;
use crate::support::{MINUTE, SECOND, ms, name, pass};

const QUICK: Job = Job::Work(Duration::ZERO);
const HANG: Job = Job::Work(Duration::from_secs(86_400));
const KILLED: KeyedError = KeyedError::Failed(Failure::Exited(ExitReason::Killed));

/// Runs `test` on a cluster with this many hosts.
fn with_lab(hosts: usize, plan: Plan, test: impl AsyncFn(&Lab) + Sync) {
    sweep(3).run(async |simulation: Simulation| {
        let lab = Lab::start(&simulation, hosts, plan).await;
        test(&lab).await;
        lab.close();
        Ok::<_, String>(())
    });
}

fn keys(count: usize) -> Vec<String> {
    (0..count).map(|number| format!("key {number}")).collect()
}

/// Lets host 2 join, and later stops host 1.
async fn replace_host(lab: &Lab) {
    pass(SECOND / 2).await;
    lab.add(2);
    pass(2 * SECOND).await;
    lab.simulation.stop(name(1).id()).await;
}

/// Repeats `step` for the duration `span`.
async fn repeat(span: Duration, mut step: impl AsyncFnMut()) {
    let began = Instant::now();
    while began.elapsed() < span {
        step().await;
    }
}

#[test]
fn deferred_and_delegated_replies_survive_a_join_and_a_shutdown() {
    with_lab(1, Plan::DEFAULT, async |lab| {
        let clerks = lab.on(0).clerks;
        let load = keys(8).into_iter().zip(0..).map(async |(key, number)| {
            let mut host = None;
            let call = (ms(150), number % 2 == 0);
            repeat(4 * SECOND, async || host = Some(clerks.call(&key, &call).await.unwrap())).await;
            assert_eq!(host, Some(name(2).id()));
        });
        join!(join_all(load), replace_host(lab));
        assert_eq!(lab.on(1).clerks.counts().crashes(), 0);
    });
}

#[test]
#[ignore = "long tier"]
fn two_hosts_that_shut_down_together_serve_each_others_nested_calls() {
    with_lab(3, Plan::DEFAULT, async |lab| {
        // The keys on host 1, and those on host 2.
        let mut on = [Vec::new(), Vec::new()];
        for key in keys(24) {
            let (_, host) = lab.call(&key, QUICK, SECOND).await.unwrap();
            (1..3).filter(|it| name(*it).id() == host).for_each(|it| on[it - 1].push(key.clone()));
        }

        // Each handler calls a key in the other handler's shard.
        let pairs = [(&on[0][0], &on[1][0]), (&on[1][0], &on[0][0])].map(async |(key, other)| {
            let job = Job::Call(ms(300), keys_in_same_shard(other).next().unwrap());
            lab.call(key, job, 2 * SECOND).await.unwrap();
            // The key's third job, on the only host that is left.
            assert_eq!(lab.call(key, QUICK, SECOND).await, Ok((3, name(3).id())));
        });
        let stops = [1, 2].map(async |number| {
            pass(ms(100)).await;
            lab.simulation.stop(name(number).id()).await;
        });

        join!(join_all(pairs), join_all(stops));
    });
}

#[test]
fn a_nested_call_on_the_last_host_fails_fast_with_no_host_during_shutdown() {
    with_lab(1, Plan::DEFAULT, async |lab| {
        let stop = async {
            pass(ms(100)).await;
            lab.simulation.stop(name(1).id()).await;
        };
        let (outcome, ()) = join!(lab.call("a", Job::Call(ms(300), "b".into()), SECOND), stop);
        assert_eq!(outcome, Err(KeyedError::NoHost));
        assert_eq!(lab.record().causes, [StopCause::Shutdown], "its final write has run");
    });
}

#[test]
fn the_final_write_of_a_server_that_stops_itself_is_bounded() {
    with_lab(1, Plan { final_write: 100 * MINUTE, ..Plan::DEFAULT }, async |lab| {
        lab.call("a", Job::End, SECOND).await.unwrap();
        let began = Instant::now();
        // The count starts again at 1, because the final write was cut off.
        assert_eq!(lab.call("a", QUICK, MINUTE).await, Ok((1, name(1).id())));
        assert!((30 * SECOND..32 * SECOND).contains(&began.elapsed()), "{:?}", began.elapsed());
    });
}

#[test]
fn a_server_is_idle_only_when_its_requests_are_answered_or_timed_out() {
    with_lab(1, Plan { options: |it| it.idle(ms(50)), ..Plan::DEFAULT }, async |lab| {
        let clerks = lab.on(0).clerks;
        let host = lab.on(1).clerks;

        for by_helper in [false, true] {
            assert!(clerks.call_with("a", &(6 * SECOND, by_helper), MINUTE).await.is_ok());
            pass(ms(1_200)).await;
            assert_eq!(host.counts().servers(), 0);
        }

        assert_eq!(clerks.call_with("a", &(MINUTE, false), SECOND).await, Err(KeyedError::Timeout));
        pass(ms(1_200)).await;
        assert_eq!((host.counts().servers(), host.counts().crashes()), (0, 0));
    });
}

#[test]
#[ignore = "long tier"]
fn the_next_activation_starts_after_the_final_write_which_sees_its_stop_cause() {
    let plan = Plan { final_write: ms(200), options: |it| it.idle(SECOND), ..Plan::DEFAULT };
    with_lab(1, plan, async |lab| {
        let load = keys(8).into_iter().map(async |key| {
            let mut expected = 0;
            let mut step = async || {
                expected += 1;
                assert_eq!(lab.call(&key, Job::Work(ms(50)), MINUTE).await.unwrap().0, expected);
            };
            repeat(4 * SECOND, &mut step).await;
            // After this delay the idle server is in the middle of its final write.
            pass(ms(1_100)).await;
            step().await;
        });
        join!(join_all(load), replace_host(lab));

        let causes = lab.record().causes.clone();
        let all = [StopCause::Idle, StopCause::Move, StopCause::Shutdown];
        assert!(all.iter().all(|cause| causes.contains(cause)), "{causes:?}");
    });
}

#[test]
#[ignore = "long tier"]
fn rebalancing_waits_for_long_handlers_without_blocking_other_keys_of_the_shard() {
    with_lab(1, Plan::DEFAULT, async |lab| {
        let pairs = keys(6).into_iter().map(async |key| {
            let long = async {
                lab.call(&key, Job::Work(8 * SECOND), MINUTE).await.unwrap();
                lab.call(&key, QUICK, SECOND).await.unwrap();
            };
            let other = keys_in_same_shard(&key).next().unwrap();
            let short = repeat(9 * SECOND, async || {
                lab.call(&other, Job::Work(ms(100)), ms(400)).await.unwrap();
            });
            join!(long, short);
            lab.call(&key, QUICK, SECOND).await.unwrap().1
        });

        let add_host = async {
            pass(SECOND).await;
            lab.add(2);
            pass(5 * SECOND).await;
            lab.on(1).workers.counts().moving()
        };

        let (hosts, moving) = join!(join_all(pairs), add_host);
        let moved = hosts.into_iter().filter(|host| *host == name(2).id()).count();
        let counts = lab.on(1).workers.counts().clone();
        assert!(moved > 0);
        assert_eq!((moving, counts.moves(), counts.moving()), (moved, moved, 0));
        // Six pairs of keys start once, and each pair that moved starts again.
        assert_eq!(lab.record().starts, 12 + 2 * moved, "no server starts needlessly");
    });
}

#[test]
#[ignore = "long tier"]
fn a_shard_that_is_always_busy_moves_eventually() {
    // The cases: one key with long handlers, several keys whose handlers overlap, and a hung
    // handler.
    for (servers, job, timeout, within) in [
        (1, Job::Work(3 * SECOND), MINUTE, 7),
        (3, Job::Work(ms(700)), MINUTE, 30),
        (1, HANG, SECOND, 7),
    ] {
        with_lab(1, Plan::DEFAULT, async |lab| {
            let all = keys(4)
                .into_iter()
                .flat_map(|key| Vec::from_iter(keys_in_same_shard(&key).take(servers)));
            let load = all.zip(0..).map(async |(key, number)| {
                pass(ms(233) * (number % 3)).await;
                // Use two callers, so that another request is always queued.
                let caller = async || {
                    let step = async || {
                        let outcome = lab.call(&key, job.clone(), timeout).await;
                        assert!(outcome.is_ok() || timeout == SECOND, "{outcome:?}");
                    };
                    repeat(within * SECOND, step).await;
                };
                join!(caller(), caller());
            });

            let add_host = async {
                pass(SECOND).await;
                lab.add(2);
                pass((within - 1) * SECOND).await;
                let counts = lab.on(1).workers.counts().clone();
                assert!(counts.moves() > 0 && counts.moving() == 0, "{job:?}: {counts:?}");
            };
            join!(join_all(load), add_host);
        });
    }
}

#[test]
fn a_handler_that_calls_a_key_of_its_own_shard_survives_a_join_and_a_shutdown() {
    with_lab(1, Plan { final_write: ms(20), ..Plan::DEFAULT }, async |lab| {
        let load = keys(8).into_iter().zip(0..).map(async |(key, number)| {
            let other = keys_in_same_shard(&key).next().unwrap();
            let job = [Job::Call, Job::Route][number % 2](ms(200), other.clone());
            let mut count = 0;
            let step = async || count = lab.call(&key, job.clone(), 2 * SECOND).await.unwrap().0;
            repeat(4 * SECOND, step).await;
            assert_eq!(lab.call(&other, QUICK, SECOND).await, Ok((count + 1, name(2).id())));
        });
        join!(join_all(load), replace_host(lab));
    });
}

#[test]
#[ignore = "long tier"]
fn the_shutdown_grace_period_is_configurable_and_bounds_handlers_and_final_writes() {
    let plan =
        Plan { final_write: 2 * SECOND, options: |it| it.grace(8 * SECOND), ..Plan::DEFAULT };
    with_lab(1, plan, async |lab| {
        // Seconds of work. With the final write, only the first job fits into the grace period.
        let jobs = [("done", 5), ("cut in its last write", 7), ("cut", 50)];
        let calls = jobs.map(|(key, seconds)| lab.call(key, Job::Work(seconds * SECOND), MINUTE));

        let stop = async {
            pass(ms(200)).await;
            lab.add(2);
            pass(ms(500)).await;
            let began = Instant::now();
            join!(lab.simulation.stop(name(1).id()), lab.call("cut", QUICK, MINUTE)).1.unwrap();
            began.elapsed()
        };

        let (outcomes, span) = join!(join_all(calls), stop);
        let done = Ok((1, name(1).id()));
        assert_eq!(outcomes, [done.clone(), done, Err(KILLED)]);
        assert!((8 * SECOND..9 * SECOND).contains(&span), "{span:?}");
        assert_eq!(lab.on(1).workers.counts().crashes(), 2);
        assert_eq!(lab.record().causes.len(), 1);
    });
}

#[test]
fn losing_the_lease_aborts_a_final_write() {
    let plan = Plan {
        final_write: 10 * SECOND,
        options: |it| it.idle(ms(50)).grace(MINUTE),
        ..Plan::DEFAULT
    };
    with_lab(1, plan, async |lab| {
        lab.call("a", QUICK, SECOND).await.unwrap();
        pass(SECOND).await;
        assert_eq!(lab.on(1).workers.counts().servers(), 1);

        lab.simulation.network().cut(name(0).id(), name(1).id());
        pass(plan.lease).await;
        assert_eq!((lab.on(1).workers.counts().servers(), lab.record().causes.len()), (0, 0));
    });
}

#[test]
#[ignore = "long tier"]
fn shutdown_and_short_idle_timeouts_fail_no_call_at_450_ms_of_latency() {
    let plan = Plan { lease: 10 * SECOND, options: |it| it.idle(ms(10)), ..Plan::DEFAULT };
    with_lab(2, plan, async |lab| {
        _ = lab.simulation.network().clone().latency(ms(450), ms(450));
        let all = keys(8);
        let first = join_all(all.iter().map(|key| lab.call(key, QUICK, MINUTE))).await;
        let hosts: BTreeSet<_> = first.into_iter().map(|outcome| outcome.unwrap().1).collect();
        assert_eq!((hosts.len(), lab.record().starts), (2, 8));
    });

    for delay in [0, 300, 600] {
        with_lab(2, Plan { options: |it| it.grace(15 * SECOND), ..plan }, async |lab| {
            _ = lab.simulation.network().clone().latency(ms(450), ms(450));
            let load = keys(12).into_iter().zip(0..).map(async |(key, number)| {
                // Every third key makes a nested call, which must find its target on the next host.
                let job =
                    if number % 3 == 0 { Job::Call(ms(100), format!("of {key}")) } else { QUICK };
                pass(ms(75) * number).await;
                let step = async || _ = lab.call(&key, job.clone(), MINUTE).await.unwrap();
                repeat(30 * SECOND, step).await;
            });

            let stop = async {
                pass(20 * SECOND + ms(delay)).await;
                lab.simulation.stop(name(1).id()).await;
            };
            join!(join_all(load), stop);
        });
    }
}

#[test]
fn a_hung_handler_is_reported_and_its_key_recovers_after_the_hang_limit() {
    with_lab(1, Plan { options: |it| it.hang_limit(7 * SECOND), ..Plan::DEFAULT }, async |lab| {
        let host = lab.on(1);
        let warnings = host.node.counters().reported_warnings;
        assert_eq!(lab.call("a", HANG, 10 * SECOND).await, Err(KeyedError::Timeout));
        assert_eq!(host.node.counters().reported_warnings, warnings, "its caller has waited");

        let gone = Instant::now();
        lab.call("a", QUICK, MINUTE).await.unwrap();
        assert!((7 * SECOND..9 * SECOND).contains(&gone.elapsed()), "{:?}", gone.elapsed());
        assert_eq!(host.node.counters().reported_warnings, warnings + 1);
        assert_eq!(host.workers.counts().crashes(), 1);
    });
}

/// A newer version of the `Clerk` protocol, with calls that `Clerk` cannot decode.
struct Later;

impl Protocol for Later {
    type Call = u8;
    type Reply = ();
    type Cast = ();
}

#[test]
fn an_error_says_whether_the_request_may_have_run() {
    with_lab(1, Plan::DEFAULT, async |lab| {
        let garbled = lab.call("a", Job::Garble, SECOND).await.unwrap_err();
        assert!(garbled.may_have_run(), "{garbled}");

        // A crashing request and a quick one queue behind a running one.
        let later = async |job| {
            pass(ms(50)).await;
            lab.call("a", job, SECOND).await
        };
        let (_, crash, behind) =
            join!(lab.call("a", Job::Work(ms(200)), SECOND), later(Job::Crash), async {
                pass(ms(50)).await;
                later(QUICK).await
            });
        assert!(crash.is_err_and(|error| error.may_have_run()) && behind.is_ok(), "{behind:?}");
        assert_eq!(lab.on(1).workers.counts().crashes(), 1);

        // A request that the server cannot decode has not run, nor has one from a stopped node.
        let node = lab.on(1).node;
        let leases =
            node.leases(LeaseOptions::new(&[name(0)]).length(Plan::DEFAULT.lease)).await.unwrap();
        let options = KeyedOptions::new("others").unwrap();
        Keyed::start(&leases, options.clone(), |_| ServerProcess::new(Clerk(None))).await.unwrap();
        let node = lab.on(0).node;
        let client = Keyed::<Later>::client(&node, options).await.unwrap();
        let unknown = client.call("a", &99).await.unwrap_err();
        assert_eq!(
            (&unknown, unknown.may_have_run()),
            (&KeyedError::Failed(Failure::NotUnderstood), false)
        );
        lab.simulation.stop(node.id()).await;
        assert!(!client.call("a", &99).await.unwrap_err().may_have_run());
    });
}

#[test]
fn a_timed_out_call_reports_what_it_was_waiting_for() {
    let plan = Plan { lease: 10 * SECOND, final_write: 2 * SECOND, options: |it| it.idle(ms(500)) };
    with_lab(2, plan, async |lab| {
        assert_eq!(lab.call(NEVER_STARTS, QUICK, SECOND).await, Err(KeyedError::Starting));
        let (_, host) = lab.call("a", QUICK, SECOND).await.unwrap();
        // After this delay the idle server is in its final write.
        pass(ms(600)).await;
        assert_eq!(lab.call("a", QUICK, SECOND).await, Err(KeyedError::Stopping));

        let other = keys_in_same_shard("a").next().unwrap();
        lab.simulation.network().pause(host);
        assert_eq!(lab.call(&other, QUICK, ms(2_500)).await, Err(KeyedError::Unreachable(host)));
        lab.simulation.kill(host);
        pass(ms(100)).await;
        assert_eq!(lab.call(&other, QUICK, ms(500)).await, Err(KeyedError::Unreachable(host)));
    });
}
