//! The reports of supervisors and their severity.

use super::*;
use crate::processes::behaviour::Severity;

/// Takes the reports since the last call of this function: severity, name and child of each.
fn take_summaries(tree: &mut Tree) -> Vec<(Severity, &'static str, String)> {
    let summarize = |report: Report| {
        (report.severity(), report.name(), report.about().unwrap_or_default().to_string())
    };
    core::mem::take(&mut tree.reports).into_iter().map(summarize).collect()
}

fn line(severity: Severity, name: &'static str, child: &str) -> (Severity, &'static str, String) {
    (severity, name, child.to_string())
}

#[test]
fn each_start_is_reported_as_progress() {
    let mut tree = Tree::new(Supervisor::new(Strategy::OneForOne).child(test_child("a")));
    let process = tree.process("a");
    let started = Report::ChildStarted { child: "a".into(), process: Some(process) };
    assert_eq!(tree.reports, [started]);
    assert_eq!(take_summaries(&mut tree), [line(Severity::Progress, "child_started", "a")]);
}

#[test]
fn only_an_abnormal_exit_is_reported_as_an_error() {
    let ended = |restart, reason| {
        let supervisor =
            Supervisor::new(Strategy::OneForOne).child(test_child("a").restart(restart));
        let mut tree = Tree::new(supervisor);
        tree.reports.clear();
        tree.exit_child("a", reason);
        tree.settle();
        let summaries = take_summaries(&mut tree).into_iter();
        summaries
            .filter(|(_, name, _)| *name == "child_ended")
            .map(|summary| summary.0)
            .collect::<Vec<_>>()
    };

    let with = ExitReason::shutdown_with(b"x").unwrap();
    for restart in [Restart::Permanent, Restart::Transient, Restart::Temporary] {
        for bad in [boom(), ExitReason::Killed, ExitReason::panicked("oh")] {
            assert_eq!(ended(restart, bad), [Severity::Error], "{restart:?}");
        }
        for good in [ExitReason::Normal, ExitReason::Shutdown, with.clone()] {
            // A permanent child is not expected to exit at all.
            let expected: &[_] =
                if restart == Restart::Permanent { &[Severity::Warning] } else { &[] };
            assert_eq!(ended(restart, good), expected, "{restart:?}");
        }
    }
}

#[test]
fn too_many_restarts_are_an_error_but_the_shutdown_after_them_is_not() {
    let mut tree = Tree::new(three(Strategy::OneForOne).intensity(0, Duration::from_secs(5)));
    tree.reports.clear();
    tree.exit_child("b", boom());
    tree.settle();
    let error = |name| line(Severity::Error, name, "b");
    assert_eq!(take_summaries(&mut tree), [error("child_ended"), error("too_many_restarts")]);
    assert_eq!(tree.solo.ended(), Some(&ExitReason::Shutdown));
}

#[test]
fn a_failed_start_is_reported_unless_a_caller_gets_the_error() {
    let mut tree = Tree::new(three(Strategy::OneForOne).intensity(1, Duration::from_secs(5)));
    tree.reports.clear();
    tree.fails_to_start.insert("b");
    tree.call(Ask::TerminateChild(Child::Id("b".into())));
    tree.call(Ask::RestartChild("b".into()));
    assert_eq!(take_summaries(&mut tree), [], "the caller gets the error instead");

    let mut tree = Tree::not_started(three(Strategy::OneForOne));
    tree.fails_to_start.insert("b");
    tree.start();
    let expected = [
        line(Severity::Progress, "child_started", "a"),
        line(Severity::Error, "child_not_started", "b"),
    ];
    assert_eq!(take_summaries(&mut tree), expected);
}

#[test]
fn killing_a_child_is_an_error_unless_its_shutdown_is_kill() {
    let stopped = |child: ChildSpec| {
        let mut tree = Tree::new(Supervisor::new(Strategy::OneForOne).child(child));
        tree.ignores_shutdown.insert("a");
        tree.reports.clear();
        tree.solo.request(SystemRequest::Stop(ExitReason::Shutdown).write().unwrap());
        tree.advance(10_000);
        assert_eq!(tree.solo.ended(), Some(&ExitReason::Shutdown));
        take_summaries(&mut tree)
    };

    assert_eq!(stopped(test_child("a").shutdown(Shutdown::Kill)), []);
    let error = line(Severity::Error, "child_not_shut_down", "a");
    assert_eq!(stopped(test_child("a")), [error]);
}

#[test]
fn an_abnormal_exit_during_a_restart_is_also_reported() {
    let mut tree = Tree::new(three(Strategy::OneForAll));

    // The restart after the crash of `b` has to wait for `c`.
    tree.ignores_shutdown.insert("c");
    tree.exit_child("b", boom());
    tree.settle();
    tree.reports.clear();

    tree.exit_child("a", boom());
    tree.advance(5_000);
    let summaries = take_summaries(&mut tree);
    assert!(summaries.contains(&line(Severity::Error, "child_ended", "a")), "{summaries:?}");
}
