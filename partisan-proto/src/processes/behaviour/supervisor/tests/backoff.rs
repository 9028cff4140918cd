//! Restarts with a backoff.

use super::*;

const MIN: Duration = Duration::from_millis(100);
const MAX: Duration = Duration::from_millis(800);
const NOTHING: [&str; 0] = [];

fn with_backoff(strategy: Strategy) -> Supervisor {
    three(strategy).intensity(100, Duration::from_secs(3_600)).backoff(Backoff::new(MIN, MAX))
}

fn started(supervisor: Supervisor) -> Tree {
    let mut tree = Tree::new(supervisor);
    tree.log();
    tree
}

/// The milliseconds until the next thing happens to a child.
fn next_delay(tree: &mut Tree) -> u64 {
    let has_happened = |tree: &mut Tree| {
        tree.advance(1);
        !tree.log().is_empty()
    };
    tree.settle();
    (1..10_000).find(|_| has_happened(tree)).unwrap()
}

#[track_caller]
fn assert_jittered(delay: u64, of: u64) {
    assert!((of * 4 / 5..=of).contains(&delay), "{delay} ms instead of about {of}");
}

#[test]
fn the_delay_doubles_up_to_the_maximum_and_has_jitter() {
    let mut tree = started(with_backoff(Strategy::OneForOne));
    tree.fails_to_start.insert("b");
    tree.exit_child("b", boom());

    let delays = [100, 200, 400, 800, 800, 800].map(|expected| {
        let delay = next_delay(&mut tree);
        assert_jittered(delay, expected);
        delay
    });
    assert!(delays[3] != delays[4] || delays[4] != delays[5], "{delays:?}");
    assert_eq!(tree.running_children(), ["a", "c"]);
}

#[test]
fn a_stable_run_resets_the_delay_and_a_short_one_does_not() {
    let mut tree = started(with_backoff(Strategy::OneForOne));
    for (runs_for, expected) in [(0, 100), (700, 200), (700, 400), (800, 100)] {
        tree.advance(runs_for);
        tree.exit_child("b", boom());
        assert_jittered(next_delay(&mut tree), expected);
    }

    tree.exit_child("a", boom());
    assert_jittered(next_delay(&mut tree), 100);
}

#[test]
fn a_stable_run_resets_the_delay_even_if_a_sibling_ends_it() {
    let mut tree = started(with_backoff(Strategy::OneForAll));
    for (runs_for, child, expected) in
        [(0, "b", 100), (0, "b", 200), (800, "a", 100), (0, "b", 100)]
    {
        tree.advance(runs_for);
        tree.exit_child(child, boom());
        tree.settle();
        tree.log();
        assert_jittered(next_delay(&mut tree), expected);
    }
}

#[test]
fn siblings_stop_before_the_delay_and_start_after_it() {
    let mut tree = started(with_backoff(Strategy::OneForAll));
    tree.exit_child("b", boom());
    tree.settle();
    assert_eq!(tree.log(), ["c ends", "a ends"]);

    let Answer::Children(children) = tree.call(Ask::WhichChildren) else { panic!() };
    assert!(children.iter().all(|child| child.restarting && child.process.is_none()));
    tree.advance(100);
    assert_eq!(tree.log(), ["a starts", "b starts", "c starts"]);
}

#[test]
fn terminating_a_child_cancels_only_its_own_restart() {
    let mut tree = started(with_backoff(Strategy::OneForAll));
    tree.exit_child("b", boom());
    assert_eq!(tree.call(Ask::TerminateChild(Child::Id("b".into()))), Answer::Done(Ok(())));
    tree.advance(1_000);
    assert_eq!(tree.running_children(), ["a", "c"]);
}

#[test]
fn an_earlier_delay_does_not_start_a_child_before_the_one_that_it_depends_on() {
    let mut tree = started(with_backoff(Strategy::RestForOne));
    tree.exit_child("c", boom());
    tree.advance(50);
    tree.exit_child("b", boom());
    tree.settle();
    tree.advance(60);
    assert_eq!(tree.log(), NOTHING);
    tree.advance(40);
    assert_eq!(tree.log(), ["b starts", "c starts"]);
}

#[test]
fn a_supervisor_stops_during_a_delay() {
    let mut tree = started(with_backoff(Strategy::OneForOne));
    tree.exit_child("b", boom());
    tree.solo.request(SystemRequest::Stop(ExitReason::Shutdown).write().unwrap());
    tree.settle();
    assert_eq!(tree.log(), ["c ends", "a ends"]);
    assert_eq!(tree.solo.ended(), Some(&ExitReason::Shutdown));
}

#[test]
fn each_delayed_restart_counts_once_toward_the_intensity() {
    let mut tree = started(with_backoff(Strategy::OneForOne).intensity(3, MAX * 10));
    tree.fails_to_start.insert("b");
    tree.exit_child("b", boom());
    (0..100).for_each(|_| tree.advance(10));
    assert_eq!(tree.log(), ["b fails", "b fails", "b fails", "c ends", "a ends"]);
    assert_eq!(tree.solo.ended(), Some(&ExitReason::Shutdown));
}

#[test]
fn a_failed_first_start_fails_at_once() {
    let mut tree = Tree::not_started(with_backoff(Strategy::OneForOne));
    tree.fails_to_start.insert("b");
    assert!(!tree.start());
    assert!(tree.solo.ended().is_some());
}

#[test]
fn an_outage_counts_once_for_each_child_only_if_the_backoff_says_so() {
    // Returns the tenths of a second until the supervisor gives up.
    let outage = |strategy, backoff, mut failing: Vec<&'static str>| {
        let mut tree = started(three(strategy).intensity(6, MAX * 100).backoff(backoff));
        let mut ticks = 0;
        while tree.solo.ended().is_none() {
            let running =
                failing.iter().position(|id| tree.running_children().iter().any(|it| it == id));
            if let Some(position) = running {
                tree.exit_child(failing[position], boom());
                failing.rotate_left(1);
            }
            tree.settle();
            tree.advance(10);
            ticks += 1;
        }
        ticks / 10
    };

    let backoff = Backoff::new(MIN, MAX);
    assert!(outage(Strategy::OneForOne, backoff, ["a", "b", "c"].into()) <= 3);
    for strategy in [Strategy::OneForOne, Strategy::RestForOne, Strategy::OneForAll] {
        for failing in [&["a"][..], &["c", "b", "a"]] {
            let tenths = outage(strategy, backoff.count_per_child(), failing.into());
            assert!((24..=33).contains(&tenths), "{strategy:?}, {failing:?}: {tenths}");
        }
    }
}

#[test]
fn a_job_that_waits_for_its_restart_is_canceled_by_its_last_process() {
    let job = ChildSpec::new("job", || ServerProcess::new(TestChild { id: "job".into() }));
    let mut tree = started(
        Supervisor::new(Strategy::SimpleOneForOne).backoff(Backoff::new(MIN, MAX)).child(job),
    );
    tree.call(Ask::StartChild { id: String::new(), args: Vec::new() });
    let cancel = Ask::TerminateChild(Child::Process(tree.process("job")));
    tree.exit_child("job", boom());

    assert_eq!(tree.call(cancel.clone()), Answer::Done(Ok(())));
    tree.advance(1_000);
    assert_eq!(tree.running_children(), NOTHING);
    assert_eq!(tree.call(cancel), Answer::Done(Err(ChildError::NotFound)));
}

#[test]
fn terminating_a_child_right_after_a_failed_start_strands_no_sibling() {
    let mut tree = started(three(Strategy::RestForOne).intensity(100, MAX));
    tree.fails_to_start.insert("b");
    tree.exit_child("b", boom());
    assert_eq!(tree.call(Ask::TerminateChild(Child::Id("b".into()))), Answer::Done(Ok(())));
    tree.advance(1);
    assert_eq!(tree.running_children(), ["a", "c"]);
}
