//! The macros that turn scenarios into tests. A scenario is written once and runs in the simulator
//! with many seeds, and with real nodes over TCP.
//!
//! Scenarios ported from Erlang Partisan's suites keep their original names, but are stricter: each
//! message is sent once and must arrive exactly once, and no check passes merely because there are
//! no peers.

/// Creates two tests for each scenario: one in the simulator, with the given number of seeds, and
/// one over TCP. Both get the attributes of the scenario.
macro_rules! on_both {
    ($($(#[$attribute:meta])* $scenario:ident: $seeds:expr;)*) => {
        $(
            mod $scenario {
                #[test]
                $(#[$attribute])*
                fn simulated() {
                    partisan_tests::simulated(0..$seeds, |cluster| super::$scenario(cluster));
                }

                #[test]
                $(#[$attribute])*
                fn over_tcp() {
                    partisan_tests::over_tcp(|cluster| super::$scenario(cluster));
                }
            }
        )*
    };
}

/// As [`on_both`], for scenarios that must succeed despite network faults. They also run in the
/// simulator with faults, with the same number of seeds.
macro_rules! on_both_and_with_faults {
    ($($scenario:ident: $seeds:expr, nodes $nodes:expr;)*) => {
        $(
            mod $scenario {
                #[test]
                fn simulated() {
                    partisan_tests::simulated(0..$seeds, |cluster| super::$scenario(cluster));
                }

                #[test]
                fn with_faults() {
                    let run = |cluster: &mut _| super::$scenario(cluster);
                    partisan_tests::simulated_with_faults(0..$seeds, $nodes, run);
                }

                #[test]
                fn over_tcp() {
                    partisan_tests::over_tcp(|cluster| super::$scenario(cluster));
                }
            }
        )*
    };
}

/// Creates only the test in the simulator, for scenarios whose outcome depends on how long their
/// steps take.
macro_rules! in_virtual_time {
    ($($scenario:ident: $seeds:expr;)*) => {
        $(
            mod $scenario {
                #[test]
                fn simulated() {
                    partisan_tests::simulated(0..$seeds, |cluster| super::$scenario(cluster));
                }
            }
        )*
    };
}

// The values of the `trap_exit` argument of `Probe::spawn`.
pub(crate) const TRAP_EXIT: bool = true;
pub(crate) const NO_TRAP_EXIT: bool = false;
