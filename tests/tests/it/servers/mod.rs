//! Servers and state machines, compared with golden traces.
//!
//! The traces were recorded from the real OTP. Each trace has a test, which must produce
//! exactly the same trace.
//!
//! The files `tests/golden/*.txt` contain the traces in Erlang's notation.

mod gen_server;
mod gen_statem;
mod rules;
mod term;

use std::fs;
use std::path::Path;

use term::Term;

/// One recorded trace: its name and its text.
#[derive(Debug)]
struct Trace {
    name: String,
    text: String,
}

/// All traces of a file, in order.
fn traces(file: &str) -> Vec<Trace> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("golden").join(file);
    let text = fs::read_to_string(&path).unwrap_or_else(|e| panic!("{}: {e}", path.display()));
    let mut traces: Vec<Trace> = Vec::new();
    for line in text.lines() {
        match (line.strip_prefix("- "), traces.last_mut()) {
            (Some(name), _) => traces.push(Trace { name: name.into(), text: String::new() }),
            (None, Some(trace)) => trace.text.extend([line, "\n"]),
            (None, None) => panic!("{}: the file does not begin with a name", path.display()),
        }
    }
    traces
}

/// The text of the trace with this name.
fn recorded(file: &str, name: &str) -> String {
    let mut found = traces(file).into_iter().filter(|trace| trace.name == name);
    found.next().unwrap_or_else(|| panic!("{file} has no trace `{name}`")).text
}

/// The term that follows `key=` in a trace.
fn part(text: &str, key: &str) -> Term {
    let (_, rest) = text.split_once(&format!("{key}=")).unwrap_or_else(|| panic!("no {key}="));
    Term::first_of(rest)
}

/// Checks that each trace of a file has a test, in the same order.
fn assert_all_tested(file: &str, tested: &[&str]) {
    let names: Vec<String> = traces(file).into_iter().map(|trace| trace.name).collect();
    assert_eq!(names, tested, "{file}: each trace needs a test, in the same order");
}

/// A test run whose result is compared with a trace.
trait Golden {
    /// Panics if the result differs from the trace.
    fn assert_matches(self, recorded: &str);
}

/// A mistake that Rust's types rule out. In the recorded trace, the server exits with this reason.
struct DoesNotCompile(&'static str);

impl Golden for DoesNotCompile {
    fn assert_matches(self, recorded: &str) {
        let terminate = part(recorded, "terminate");
        assert_eq!(terminate.parts()[0].parts()[0].word(), self.0);
    }
}

/// Declares one test for each trace: `test => "name of the trace", run to compare;`.
macro_rules! golden {
    ($file:literal, $($test:ident => $name:literal, $run:expr;)*) => {
        $(
            #[test]
            fn $test() {
                $crate::servers::Golden::assert_matches($run, &$crate::servers::recorded($file, $name));
            }
        )*

        #[test]
        fn each_trace_has_a_test() {
            $crate::servers::assert_all_tested($file, &[$($name),*]);
        }
    };
}

use golden;
