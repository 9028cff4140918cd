//! Shrinks a failing run by dropping faults and operations while it still fails in the same way.

use partisan_proto::internals::types::ordered::OrderedSet;

use crate::check::ViolationKind;
use crate::run::Scenario;

/// Returns the smallest scenario found that still ends in a violation of the same kind, and that
/// kind.
///
/// This is delta debugging (Zeller and Hildebrandt 2002), first of the planned faults, then of the
/// work. `tried` is called for each attempt. Returns `None` if the scenario does not fail.
pub fn shrink(scenario: &Scenario, tried: impl FnMut()) -> Option<(Scenario, ViolationKind)> {
    let kind = scenario.run_twice().violations.first()?.kind;
    Some((shrink_at_most(scenario, kind, u64::MAX, tried), kind))
}

/// Like [`shrink`], for a scenario that is known to end in a violation of this kind. After
/// `max_runs` attempts, it returns the smallest scenario found so far.
pub fn shrink_at_most(
    scenario: &Scenario,
    kind: ViolationKind,
    max_runs: u64,
    mut tried: impl FnMut(),
) -> Scenario {
    let mut runs_left = max_runs;
    let run =
        if kind == ViolationKind::Nondeterminism { Scenario::run_twice } else { Scenario::run };
    let mut best = scenario.clone();
    let plan = scenario.plan();
    let mut fails = |candidate: &Scenario| {
        tried();
        run(candidate).violations.first().is_some_and(|violation| violation.kind == kind)
    };

    let faults = complement(plan.faults.len(), &scenario.without_faults);
    let kept = minimize(faults, &mut runs_left, |kept| {
        let without_faults = complement(plan.faults.len(), kept);
        fails(&Scenario { without_faults, ..best.clone() })
    });
    best.without_faults = complement(plan.faults.len(), &kept);

    let work = complement(plan.work.len(), &scenario.without_work);
    let kept = minimize(work, &mut runs_left, |kept| {
        let without_work = complement(plan.work.len(), kept);
        fails(&Scenario { without_work, ..best.clone() })
    });
    best.without_work = complement(plan.work.len(), &kept);

    best
}

fn complement(count: usize, of: &[usize]) -> Vec<usize> {
    let of: OrderedSet<_> = of.iter().collect();
    (0..count).filter(|number| !of.contains(number)).collect()
}

/// The `partisan-sim replay` flag that omits the items in `without`, out of `count` planned ones.
/// It lists either the dropped or the kept items, whichever is shorter.
pub(super) fn selection(what: &str, count: usize, without: &[usize]) -> String {
    if without.is_empty() {
        return String::new();
    }
    let kept = complement(count, without);
    let flag = |verb, numbers: &[usize]| format!(" --{verb}-{what} {}", list(numbers));
    std::cmp::min_by_key(flag("only", &kept), flag("drop", &complement(count, &kept)), String::len)
}

/// Lists ascending numbers, as in `1,4-9`.
fn list(numbers: &[usize]) -> String {
    let item = |run: &[usize]| match run {
        [first, .., last] => format!("{first}-{last}"),
        _ => run[0].to_string(),
    };
    let items: Vec<_> = numbers.chunk_by(|one, next| one + 1 == *next).map(item).collect();
    if items.is_empty() { "none".into() } else { items.join(",") }
}

/// Returns a subset of `items` for which `fails` returns `true` and from which no single item can
/// be left out. Each call of `fails` takes one of `runs_left`. If they run out, the subset may be
/// larger.
pub(crate) fn minimize(
    mut items: Vec<usize>,
    runs_left: &mut u64,
    mut fails: impl FnMut(&[usize]) -> bool,
) -> Vec<usize> {
    if items.is_empty() || *runs_left == 0 {
        return items;
    }
    *runs_left -= 1;
    if fails(&[]) {
        return Vec::new();
    }

    // Split the items into chunks, and try to drop one chunk at a time. If none can be dropped,
    // halve the chunk size.
    let mut chunks = 2;
    while items.len() > 1 && *runs_left > 0 {
        let size = items.len().div_ceil(chunks);
        let smaller = (0..items.len()).step_by(size).find_map(|start| {
            *runs_left = runs_left.checked_sub(1)?;
            let end = (start + size).min(items.len());
            let rest: Vec<_> = [&items[..start], &items[end..]].concat();
            fails(&rest).then_some(rest)
        });
        match smaller {
            Some(rest) => {
                items = rest;
                chunks = chunks.saturating_sub(1).max(2);
            }
            None if size == 1 => break,
            None => chunks = (chunks * 2).min(items.len()),
        }
    }
    items
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shrinking_keeps_exactly_the_items_that_cause_the_failure() {
        let needed = [3, 17, 18];
        let fails = |kept: &[usize]| needed.iter().all(|item| kept.contains(item));
        assert_eq!(minimize((0..40).collect(), &mut 199, fails), needed);
    }

    #[test]
    fn limited_shrinking_stops_at_its_limit_with_items_that_still_fail() {
        let fails = |kept: &[usize]| kept.contains(&3) && kept.contains(&17);
        for max_runs in 0..12 {
            let mut runs = 0;
            let found = minimize((0..40).collect(), &mut { max_runs }, |kept| {
                runs += 1;
                fails(kept)
            });
            assert_eq!(runs, max_runs);
            assert!(fails(&found));
            assert_eq!(found.len() < 40, max_runs >= 3);
        }
    }

    #[test]
    fn a_command_lists_the_kept_or_the_dropped_items_whichever_is_shorter() {
        let keeping = |kept: &[usize]| selection("work", 5_000, &complement(5_000, kept));
        assert_eq!(keeping(&[7, 8, 9, 4_000]), " --only-work 7-9,4000");
        assert_eq!(keeping(&[]), " --only-work none");
        assert_eq!(selection("faults", 50, &[9, 3]), " --drop-faults 3,9");
        assert_eq!(selection("faults", 50, &[]), "");
    }

    #[test]
    fn shrinking_keeps_nothing_if_the_run_always_fails() {
        assert!(minimize((0..40).collect(), &mut 1, |_| true).is_empty());
    }
}
