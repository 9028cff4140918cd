//! Runs a scene on both sides, and repeats it until a difference is confirmed or refuted.

use std::path::PathBuf;
use std::process::Command;

use crate::common::Outcome;
use crate::draw;
use crate::figures::{Difference, Figures, Run, worse};

/// A difference of the first run counts if [`CONFIRMATIONS`] of this many reruns show it too.
pub(crate) const RERUNS: u64 = 7;
const CONFIRMATIONS: usize = 5;

/// This program, built against the earlier and the later code.
pub(crate) struct Sides {
    pub(crate) before: PathBuf,
    pub(crate) after: PathBuf,
    /// Whether the later side gets other seeds of the simulator.
    pub(crate) has_other_seeds: bool,
}

#[derive(Default)]
pub(crate) struct Verdict {
    /// The median of the reruns that confirm each figure.
    pub(crate) worse: Vec<Difference>,
    pub(crate) is_better: bool,
    /// How a run of the later side ended early. That needs no confirmation.
    pub(crate) abort: Option<String>,
    /// The same for the earlier side. The scene is then not compared.
    pub(crate) abort_before: Option<String>,
}

impl Sides {
    pub(crate) fn judge(&self, number: u64) -> Outcome<Verdict> {
        let mut verdict = Verdict::default();
        // For each figure that the first run has flagged, the reruns that confirm it.
        let mut worse_in: Vec<(String, Vec<Difference>)> = Vec::new();
        let mut better_in = worse_in.clone();

        for run in 0..=RERUNS {
            let (before, after) = match self.play(number, run)? {
                (_, Err(abort)) => return Ok(Verdict { abort: Some(abort), ..verdict }),
                (Err(abort), _) => return Ok(Verdict { abort_before: Some(abort), ..verdict }),
                (Ok(before), Ok(after)) => (before, after),
            };
            confirm(&mut worse_in, differences(number, run, &before, &after), run);
            confirm(&mut better_in, differences(number, run, &after, &before), run);

            let is_open = |(_, it): &(String, Vec<_>)| it.len() < CONFIRMATIONS;
            if !worse_in.iter().chain(&better_in).any(is_open) {
                break;
            }
        }

        verdict.is_better = !better_in.is_empty();
        for (_, mut confirmations) in worse_in {
            confirmations.sort_by_key(|it| it.after);
            verdict.worse.push(confirmations.swap_remove(confirmations.len() / 2));
        }
        Ok(verdict)
    }

    /// Each run has a process of its own, so that a panic or a busy loop is one more result.
    pub(crate) fn play(&self, number: u64, run: u64) -> Outcome<(Run, Run)> {
        let play = |program: &PathBuf, seed: u64| -> Outcome<Run> {
            let mut command = Command::new(program);
            command.arg("--play").args([number, run, seed].map(|it| it.to_string()));
            // These would replace the seed.
            command.env_remove("PARTISAN_SIM_SEED").env_remove("PARTISAN_SIM_SEEDS");
            let output = command.output().map_err(|it| format!("{}: {it}", program.display()))?;
            Ok(match output.status.success() {
                true => Ok(serde_json::from_slice(&output.stdout)?),
                false => {
                    Err(format!("{}\n{}", output.status, String::from_utf8_lossy(&output.stderr)))
                }
            })
        };
        let seed = number.wrapping_mul(RERUNS + 1).wrapping_add(run) % (1 << 40);
        let other_seed = seed + (u64::from(self.has_other_seeds) << 40);
        Ok((play(&self.before, seed)?, play(&self.after, other_seed)?))
    }
}

fn differences(number: u64, run: u64, before: &Figures, after: &Figures) -> Vec<Difference> {
    worse(before, after, draw::scene(number, run).latency)
}

/// Adds the differences of a run, and drops the figures that can no longer be confirmed.
fn confirm(flagged: &mut Vec<(String, Vec<Difference>)>, found: Vec<Difference>, run: u64) {
    for difference in found {
        if run == 0 {
            flagged.push((difference.figure, Vec::new()));
        } else if let Some((_, all)) = flagged.iter_mut().find(|it| it.0 == difference.figure) {
            all.push(difference);
        }
    }
    flagged.retain(|(_, all)| all.len() + (RERUNS - run) as usize >= CONFIRMATIONS);
}
