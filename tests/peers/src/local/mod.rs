//! Compares processes of one node with the actors of ractor and kameo, and with a bare tokio task:
//! calls and casts per second to one server, from 1, 16 and 64 senders. All use their defaults.
//!
//! The calls and casts have no arguments. An argument would cost Partisan one more allocation.

mod bare;
mod idle;
mod kameo;
mod partisan;
mod ractor;

use std::time::{Duration, Instant};

use tokio::task::JoinSet;

use crate::{Plan, median};

/// A handle to the actor under test. Each sender has a clone.
#[derive(Clone)]
enum Subject {
    Partisan(partisan::Server),
    Ractor(ractor::Server),
    Kameo(kameo::Server),
    Bare(bare::Server),
}

const NAMES: [&str; 5] = ["partisan", "partisan-async", "ractor", "kameo", "bare"];

impl Subject {
    async fn start(name: &str) -> Self {
        match name {
            "partisan" => Self::Partisan(partisan::start().await),
            "partisan-async" => Self::Partisan(partisan::start_async().await),
            "ractor" => Self::Ractor(ractor::start().await),
            "kameo" => Self::Kameo(kameo::start()),
            _ => Self::Bare(bare::start()),
        }
    }

    /// Adds 1 and returns the sum.
    async fn call(&self) -> u64 {
        match self {
            Self::Partisan(server) => partisan::call(server).await,
            Self::Ractor(server) => ractor::call(server).await,
            Self::Kameo(server) => kameo::call(server).await,
            Self::Bare(server) => bare::call(server).await,
        }
    }

    /// Adds 1 without a reply.
    async fn cast(&self) {
        match self {
            Self::Partisan(server) => partisan::cast(server).await,
            Self::Ractor(server) => ractor::cast(server),
            Self::Kameo(server) => kameo::cast(server).await,
            Self::Bare(server) => bare::cast(server).await,
        }
    }
}

/// How the senders use the server.
#[derive(Clone, Copy, PartialEq)]
enum Use {
    Calls,
    Casts,
}

/// The number of casts per batch. After each batch a sender makes a call and reads the clock.
const CASTS: usize = 256;

/// Runs `senders` tasks for `time`, and returns the messages that the server handled per second.
async fn measure(subject: &Subject, how: Use, senders: usize, time: Duration) -> f64 {
    let before = subject.call().await;
    let began = Instant::now();
    let mut running = JoinSet::new();
    for _ in 0..senders {
        let subject = subject.clone();
        running.spawn(async move {
            while began.elapsed() < time {
                if how == Use::Casts {
                    for _ in 0..CASTS {
                        subject.cast().await;
                    }
                }
                // The call provides backpressure, without which unbounded mailboxes would grow.
                subject.call().await;
            }
        });
    }
    running.join_all().await;
    (subject.call().await - before) as f64 / began.elapsed().as_secs_f64()
}

pub(crate) async fn compare(plan: &Plan) {
    let uses = [(Use::Calls, "calls"), (Use::Casts, "casts")];
    let uses: Vec<_> = uses.into_iter().filter(|(_, what)| plan.measures(what)).collect();
    let names: Vec<&str> = NAMES.into_iter().filter(|name| plan.includes(name)).collect();
    if !uses.is_empty() && !names.is_empty() {
        table(plan, &uses, &names).await;
    }
    if plan.includes("partisan") && plan.measures("idle") {
        idle::measure(plan.processes).await;
    }
}

async fn table(plan: &Plan, uses: &[(Use, &str)], names: &[&str]) {
    let mut subjects = Vec::new();
    for name in names {
        subjects.push(Subject::start(name).await);
    }
    println!("Thousands a second; in brackets, the multiple of the faster of ractor and kameo");
    print!("{:>14}", "");
    names.iter().for_each(|name| print!(" {name:>16}"));
    println!();
    for &(how, what) in uses {
        for &senders in &plan.senders {
            let mut rates = vec![Vec::new(); subjects.len()];
            for _ in 0..plan.rounds {
                for (subject, rates) in subjects.iter().zip(&mut rates) {
                    rates.push(measure(subject, how, senders, plan.time).await);
                }
            }
            let rates: Vec<f64> = rates.into_iter().map(median).collect();
            let peers =
                names.iter().zip(&rates).filter(|(name, _)| ["ractor", "kameo"].contains(name));
            let fastest = peers.map(|(_, rate)| *rate).fold(0.0, f64::max);
            print!("{what:>8} {senders:>5}");
            rates.iter().for_each(|rate| print!(" {:>9.0} ({:.2})", rate / 1e3, rate / fastest));
            println!();
        }
    }
}
