//! The command line.

use std::str::FromStr;

/// The arguments of this program. Unknown ones are ignored, because cargo adds its own.
#[derive(Clone, Debug)]
pub(crate) struct Arguments(Vec<String>);

impl Arguments {
    pub(crate) fn from_env() -> Self {
        Self(std::env::args().skip(1).collect())
    }

    /// Whether `cargo bench` started this program. `cargo test --benches` runs it without the
    /// argument, only to check that it builds.
    pub(crate) fn is_bench(&self) -> bool {
        self.has("--bench")
    }

    pub(crate) fn has(&self, flag: &str) -> bool {
        self.0.iter().any(|argument| argument == flag)
    }

    /// All arguments after `flag`.
    pub(crate) fn after(&self, flag: &str) -> Option<&[String]> {
        let position = self.0.iter().position(|argument| argument == flag)?;
        Some(&self.0[position + 1..])
    }

    /// The argument after `flag`.
    pub(crate) fn value(&self, flag: &str) -> Option<&str> {
        self.after(flag)?.first().map(String::as_str)
    }

    /// The number after `flag`. Panics if something else follows the flag.
    pub(crate) fn number<T: FromStr>(&self, flag: &str) -> Option<T> {
        let value = self.value(flag)?;
        Some(value.parse().unwrap_or_else(|_| panic!("`{flag}` needs a number, not `{value}`")))
    }

    /// The values of a parameter to measure: only the number after `flag`, or else all `defaults`.
    pub(crate) fn series(&self, flag: &str, defaults: &[usize]) -> Vec<usize> {
        self.number(flag).map_or_else(|| defaults.to_vec(), |number| vec![number])
    }
}
