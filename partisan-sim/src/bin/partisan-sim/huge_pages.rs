//! Huge pages, which make large simulations faster.

/// Restarts the program once, with the C library configured to use huge pages.
///
/// A large cluster accesses its memory all over the place. With small pages the processor spends at
/// least a fifth of its time on address translation. glibc reads this setting only at the start of
/// a program, from an environment variable. The setting has no effect with another C library, or if
/// the kernel has no huge pages. The function returns if the variable is already set, or if the
/// program cannot be restarted.
#[cfg(target_os = "linux")]
pub(crate) fn enable_huge_pages() {
    use std::os::unix::process::CommandExt;
    use std::{env, process};

    const TUNABLES: &str = "GLIBC_TUNABLES";
    const HUGE_PAGES: &str = "glibc.malloc.hugetlb=1";
    // A value that the user has set is not overridden.
    if env::var_os(TUNABLES).is_some() {
        return;
    }
    if let Ok(program) = env::current_exe() {
        let mut again = process::Command::new(program);
        // `exec` returns only if it fails. The run is then slower, but otherwise the same.
        _ = again.args(env::args_os().skip(1)).env(TUNABLES, HUGE_PAGES).exec();
    }
}

/// Other systems have no such setting.
#[cfg(not(target_os = "linux"))]
pub(crate) fn enable_huge_pages() {}
