//! Prints the scenes that need attention, and decides whether the comparison passes.

use crate::accepted::Cost;
use crate::common::Outcome;
use crate::draw;
use crate::verdict::Verdict;

/// A release may have a rare fault of its own. If more scenes end early, the program is at fault.
const MAX_UNCOMPARED_PERCENT: usize = 1;

#[derive(Default)]
pub(crate) struct Report {
    /// The command that compares the same two sides.
    command: String,
    /// The accepted costs that have not shown yet.
    accepted: Vec<Cost>,
    scenes: usize,
    worse: usize,
    costly: usize,
    better: usize,
    uncompared: usize,
}

impl Report {
    pub(crate) fn new(command: String, accepted: Vec<Cost>) -> Self {
        Self { command, accepted, ..Self::default() }
    }

    pub(crate) fn add(&mut self, number: u64, verdict: Verdict) {
        let has_cost = !verdict.worse.is_empty();
        let worse = verdict.worse.iter().filter(|it| !self.accept(number, &it.figure));
        let mut lines = Vec::from_iter(worse.map(ToString::to_string));
        lines.extend(verdict.abort.map(|abort| format!("a run ends early: {abort}")));

        self.scenes += 1;
        if let Some(abort) = verdict.abort_before {
            self.uncompared += 1;
            self.print(number, "NOT COMPARED", &[format!("the release ends early: {abort}")]);
        } else if !lines.is_empty() {
            self.worse += 1;
            self.print(number, "WORSE", &lines);
        } else if has_cost {
            self.costly += 1;
        } else if verdict.is_better {
            self.better += 1;
        }
    }

    pub(crate) fn finish(self) -> Outcome {
        let Self { scenes, worse, costly, better, uncompared, .. } = self;
        print!("Of {scenes} scenes, {worse} are worse, {better} are better, ");
        println!("{costly} have an accepted cost, and {uncompared} are not compared");

        let list = "tests/benches/comparison/accepted.txt";
        if worse > 0 {
            Err(format!("remove the cause, or accept the cost in {list}").into())
        } else if uncompared * 100 > scenes * MAX_UNCOMPARED_PERCENT {
            Err("too many scenes do not run on the release; use only what it supports".into())
        } else if let Some(Cost { scene, figure }) = self.accepted.first() {
            Err(format!("`{scene} {figure}` is not worse; delete it from {list}").into())
        } else {
            Ok(())
        }
    }

    /// Whether the list has this cost, which then counts as shown.
    fn accept(&mut self, scene: u64, figure: &str) -> bool {
        let place = self.accepted.iter().position(|it| it.scene == scene && it.figure == figure);
        place.map(|place| self.accepted.remove(place)).is_some()
    }

    fn print(&self, number: u64, verdict: &str, lines: &[String]) {
        print!("Scene {number} is {verdict}\n{}", draw::scene(number, 0));
        lines.iter().for_each(|line| println!("    {line}"));
        println!("  again: {} --scene {number}\n", self.command);
    }
}
