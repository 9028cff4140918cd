//! Lints that keep the driver deterministic, so that a seed always replays the same run.

use super::source::Source;
use super::{Complaints, check, holds};

/// The code that runs in the service simulator.
const SIMULATED: [&str; 2] = ["partisan-tokio/src/", "partisan-sim/src/"];
/// Exempt: `Group::follow` and `follow_shared` return a `watch` receiver, with one channel per call.
const RETURNS_WATCH: [&str; 3] = [
    "partisan-tokio/src/api/groups.rs",
    "partisan-tokio/src/api/groups/shared_list.rs",
    "partisan-tokio/src/driver/services.rs",
];
/// The test that calls the whole API, and compares two runs of each seed.
const SWEEP: &str = "tests/tests/services/simulator/determinism.rs";
/// The methods of `Node` that need real sockets, encryption or a global recorder.
const NOT_SIMULATED: [&str; 5] =
    ["serve_http", "change_secret", "is_encrypted", "certificate", "record_metrics"];

/// Reports uses of tokio's `select!` and `watch` whose order is random.
fn random_orders(source: &Source) -> Complaints {
    if !SIMULATED.iter().any(|folder| source.path.starts_with(folder)) {
        return Vec::new();
    }

    let code = &source.code[..source.tests_at];
    let mut complaints = Vec::new();
    for (number, line) in code.iter().enumerate() {
        let mut complain =
            |advice| complaints.push(format!("{}:{}: {advice}", source.path, number + 1));
        let rest = || code[number..].iter().map(|line| line.trim()).filter(|line| !line.is_empty());
        if holds(line, "select!") && !rest().take(2).any(|line| holds(line, "biased;")) {
            complain("`select!` begins with a random branch: write `biased;` first");
        }

        if line.contains("tokio::sync::") && !RETURNS_WATCH.contains(&&*source.path) {
            // An import may continue on the following lines.
            let more = if line.trim_end().ends_with('{') { usize::MAX } else { 0 };
            let more = rest().skip(1).take(more).take_while(|next| !next.contains('}'));
            if holds(line, "watch")
                || (holds(line, "use") && more.into_iter().any(|next| holds(next, "watch")))
            {
                complain("tokio's `watch` wakes tasks in a random order: use `types::watch`");
            }
        }
    }
    complaints
}

#[test]
fn the_driver_uses_no_randomly_ordered_tokio_primitives() {
    check(random_orders);
}

/// Reports public methods of `Node` that the [`SWEEP`] test does not call.
fn uncalled_methods(source: &Source, sweep: &Source) -> Complaints {
    // The node for Erlang clusters is another type, with tests of its own.
    if !source.path.starts_with(SIMULATED[0]) || source.path.contains("/erlang/") {
        return Vec::new();
    }

    let mut is_of_node = false;
    let mut complaints = Vec::new();
    for (number, line) in source.code[..source.tests_at].iter().enumerate() {
        is_of_node = line == "impl Node {" || (is_of_node && line != "}");
        let method = line.strip_prefix("    pub ").and_then(|line| line.split_once("fn "));
        let Some((_, rest)) = method.filter(|_| is_of_node) else { continue };
        let name = rest.split(['(', '<']).next().unwrap_or_default();

        let calls = [format!("{name}("), format!("{name}::<")];
        let is_called = sweep.code.iter().any(|line| calls.iter().any(|call| holds(line, call)));
        if !is_called && !NOT_SIMULATED.contains(&name) {
            complaints.push(format!("{}:{}: call `{name}` in {SWEEP}", source.path, number + 1));
        }
    }
    complaints
}

#[test]
fn the_determinism_test_calls_every_public_node_method() {
    let sweep = Source::all().iter().find(|source| source.path == SWEEP).expect(SWEEP);
    check(|source| uncalled_methods(source, sweep));
}

#[test]
fn violations_are_found() {
    let driver = |text| Source::new("partisan-tokio/src/x.rs", text);
    for text in [
        "tokio::select! {\n    a = b => {}\n}",
        "use tokio::sync::{mpsc, watch};",
        "use tokio::sync::{\n    mpsc,\n    watch,\n};",
        "let a = tokio::sync::watch::channel(1);",
    ] {
        assert_eq!(random_orders(&driver(text)).len(), 1, "{text}");
    }

    let right =
        "use tokio::sync::mpsc;\nuse crate::types::watch;\nselect! {\n    // Why.\n    biased;\n}";
    assert_eq!(random_orders(&driver(right)), Complaints::new());

    let node = driver(
        "impl Node {\n    pub fn a() {}\n    pub async fn b<T>() {}\n}\nimpl C {\n    pub fn c() {}\n}",
    );
    // Only `b` is reported: `ab` does not count as its call, and `c` belongs to another type.
    assert_eq!(uncalled_methods(&node, &driver("node.a(); node.ab();")).len(), 1);
}
