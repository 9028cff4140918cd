//! Small protocols with known bugs, as templates for your own.
//!
//! | Protocol | Faults in the smallest counterexample |
//! |---|---|
//! | [`TwoPhaseCommit`] | one lost message, or a late one if late votes count |
//! | [`TerminationProtocol`] | four lost messages |
//! | [`ThreePhaseCommit`] | two lost messages, or one late one |
//! | [`AlsbergDay`], three buggy versions (a fourth is correct) | one lost message |
//! | [`Mail`] of four kinds (Demers et al. 1987) | one or two faults |
//! | [`ReplicatedLog`] with and without votes | a lost message and a crash |

mod alsberg_day;
mod mail;
mod replicated_log;
mod termination_protocol;
mod three_phase_commit;
mod two_phase_commit;

pub use alsberg_day::{AlsbergDay, Version};
pub use mail::{Kind, Mail};
pub use replicated_log::ReplicatedLog;
pub use termination_protocol::TerminationProtocol;
pub use three_phase_commit::ThreePhaseCommit;
pub use two_phase_commit::TwoPhaseCommit;

use partisan_proto::Duration;

use super::{Explored, Fault, Machine, Order, Scope, explore};

/// A protocol to explore, and what is known about it.
#[derive(Clone, Debug)]
pub struct Example {
    /// The name of the protocol.
    pub name: &'static str,
    /// The minimum number of faults in a counterexample, or `None` if three are not enough.
    pub faults: Option<usize>,
    /// How many runs Filibuster, the model checker of Erlang's Partisan, needed to find one.
    pub filibuster_runs: Option<u32>,
    explore: fn(usize) -> Explored,
}

impl Example {
    /// Explores with a fault budget of 0, then 1, and so on up to `max_faults`. Stops at the first
    /// counterexample, which therefore has the fewest faults.
    #[must_use]
    pub fn explore(&self, max_faults: usize) -> Explored {
        let mut total = Explored::default();
        for faults in 0..=max_faults {
            let explored = (self.explore)(faults);
            let states = total.states;
            let seconds = total.seconds;
            total = explored;
            total.states += states;
            total.seconds += seconds;
            if total.counterexample.is_some() {
                break;
            }
        }
        total
    }
}

fn with_losses<M: Machine>(machine: &M, faults: usize) -> Explored {
    with_faults(machine, faults, &[Fault::Loss])
}

fn with_faults<M: Machine>(machine: &M, faults: usize, kinds: &[Fault]) -> Explored {
    let kinds = kinds.to_vec();
    let end = Duration::from_secs(20);
    explore(machine, &Scope { faults, kinds, end, every_moment: false, ..Scope::default() })
}

/// All examples.
#[must_use]
pub fn examples() -> Vec<Example> {
    let example = |name, faults, explore| Example { name, faults, filibuster_runs: None, explore };
    let with_baseline = |name, faults, filibuster_runs, explore| Example {
        filibuster_runs: Some(filibuster_runs),
        ..example(name, Some(faults), explore)
    };
    let three_phase_with_delays: fn(usize) -> Explored = |faults| {
        let kinds = vec![Fault::Delay];
        explore(&ThreePhaseCommit, &Scope { faults, kinds, order: Order::Any, ..Scope::default() })
    };

    vec![
        with_baseline("two-phase commit", 1, 8, |faults| {
            with_losses(&TwoPhaseCommit::default(), faults)
        }),
        example("two-phase commit that repeats its decision", None, |faults| {
            with_losses(&TwoPhaseCommit { repeats: true, ..TwoPhaseCommit::default() }, faults)
        }),
        example("two-phase commit that counts late votes", Some(1), |faults| {
            let two_phase = TwoPhaseCommit { counts_late_votes: true, repeats: false };
            with_faults(&two_phase, faults, &[Fault::Delay])
        }),
        with_baseline("termination protocol", 4, 12, |faults| {
            with_losses(&TerminationProtocol, faults)
        }),
        with_baseline("three-phase commit", 2, 26, |faults| with_losses(&ThreePhaseCommit, faults)),
        example("three-phase commit, late messages", Some(1), three_phase_with_delays),
        example("Alsberg-Day", Some(1), |faults| with_losses(&AlsbergDay(Version::Plain), faults)),
        example("Alsberg-Day with one retry", Some(1), |faults| {
            with_losses(&AlsbergDay(Version::OneRetry), faults)
        }),
        example("Alsberg-Day with retries that go on", Some(1), |faults| {
            with_losses(&AlsbergDay(Version::EndlessRetries), faults)
        }),
        example("Alsberg-Day with numbered writes", None, |faults| {
            with_losses(&AlsbergDay(Version::Numbered), faults)
        }),
        example("direct mail", Some(1), |faults| with_losses(&Mail(Kind::Direct), faults)),
        example("acknowledged direct mail", Some(2), |faults| {
            with_faults(&Mail(Kind::Acknowledged), faults, &[Fault::Loss, Fault::Crash])
        }),
        example("rumor mongering", Some(2), |faults| with_losses(&Mail(Kind::Rumor), faults)),
        example("anti-entropy", None, |faults| with_losses(&Mail(Kind::AntiEntropy), faults)),
        example("replicated log without votes", Some(2), |faults| {
            with_faults(&ReplicatedLog { votes: false }, faults, &[Fault::Loss, Fault::Crash])
        }),
        example("replicated log with votes", None, |faults| {
            with_faults(&ReplicatedLog { votes: true }, faults, &[Fault::Loss, Fault::Crash])
        }),
    ]
}

/// Checks atomicity: all nodes commit or none does, in agreement with the reply to the client.
fn check_atomicity(outcome: Option<bool>, has_value: &[bool]) -> Result<(), String> {
    match outcome {
        Some(true) if has_value.contains(&false) => {
            Err(format!("the client was told that all have the value, but {has_value:?}"))
        }
        Some(false) if has_value.contains(&true) => {
            Err(format!("the client was told that none has the value, but {has_value:?}"))
        }
        _ => Ok(()),
    }
}
