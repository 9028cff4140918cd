//! Admission control under every interleaving of the threads that share it.

use alloc::vec::Vec;

use super::super::*;
use crate::processes::Effect;
use crate::processes::testing::Bench;
use crate::types::sync::testing::{check, spawn};

/// Two kinds that share a concurrency limit of one job.
fn kinds() -> [Arc<Admission>; 2] {
    let limits = SharedLimits::default();
    ["a", "b"].map(|kind| {
        Admission::new(&KeyedOptions::new(kind).unwrap().shared_concurrency("pool", 1), &limits)
    })
}

fn request(bench: &mut Bench, admission: &Arc<Admission>, stage: Stage) -> Ticket {
    bench.step(|cx| admission.request(cx, stage, Priority::Normal, Instant::ZERO))
}

/// Whether a step on this bench has sent [`ADMITTED`] for the ticket.
fn has_woken(bench: &mut Bench, ticket: &Ticket) -> bool {
    let offers = bench.take(Bench::ME.serial.0);
    offers.iter().any(|offer| offer.payload == ADMITTED.write(&ticket.id()))
}

#[test]
fn two_kinds_never_both_get_the_last_permit() {
    check(|| {
        let threads =
            kinds().map(|kind| spawn(move || request(&mut Bench::new(), &kind, Stage::Start)));
        let tickets: Vec<_> = threads.into_iter().map(|it| it.join().unwrap()).collect();
        assert_eq!(tickets.iter().filter(|ticket| ticket.is_admitted()).count(), 1);
    });
}

#[test]
fn a_job_that_arrives_while_another_completes_is_admitted_or_woken() {
    check(|| {
        let [one, other] = kinds();
        let running = request(&mut Bench::new(), &one, Stage::Start);

        let ending = spawn(move || {
            let mut bench = Bench::new();
            bench.step(|cx| running.finish(cx, Outcome::InTime));
            bench
        });
        let ticket = request(&mut Bench::new(), &other, Stage::Start);
        let was_admitted = ticket.is_admitted();

        let mut bench = ending.join().unwrap();
        assert!(ticket.is_admitted());
        assert!(was_admitted || has_woken(&mut bench, &ticket));
    });
}

#[test]
fn the_router_reassigns_the_permit_of_a_killed_job() {
    check(|| {
        let [one, other] = kinds();
        let running = request(&mut Bench::new(), &one, Stage::Start);

        let killed = spawn(move || drop(running));
        let mut bench = Bench::new();
        let ticket = request(&mut bench, &other, Stage::Start);
        killed.join().unwrap();

        if !ticket.is_admitted() {
            assert!(
                bench.effects.iter().any(|it| matches!(it, Effect::Send(_))),
                "the router was not notified"
            );
            bench.step(|cx| other.poll(cx));
            assert!(has_woken(&mut bench, &ticket));
        }
    });
}

/// Stops take all three locks: those of their kind, of the pool and of the node's final writes.
#[test]
fn stops_of_two_kinds_do_not_deadlock() {
    check(|| {
        let [one, other] = kinds();
        let stops = [&one, &other].map(|kind| request(&mut Bench::new(), kind, Stage::Stop));

        let [killed, finished] = stops;
        let killed = spawn(move || {
            killed.grace_end();
            drop(killed);
        });
        Bench::new().step(|cx| finished.finish(cx, Outcome::InTime));
        killed.join().unwrap();

        assert!(
            request(&mut Bench::new(), &one, Stage::Start).is_admitted(),
            "a permit has leaked"
        );
    });
}
