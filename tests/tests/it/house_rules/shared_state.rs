//! Only a few named types of the core share state between threads.

use super::source::Source;
use super::{Complaints, ban, check};

/// The files and folders that may use a lock or an atomic. ARCHITECTURE.md lists their types.
const WITH_SHARED_STATE: [&str; 18] = [
    "endpoint/handles.rs",
    "endpoint/turn.rs",
    "services/client/leases.rs",
    "services/client/open_calls.rs",
    "services/keyed/activity.rs",
    "services/keyed/admission/",
    "services/keyed/direct.rs",
    "services/keyed/locations.rs",
    "services/keyed/requests.rs",
    "services/keyed/shared.rs",
    "services/topics/forwarder/shared.rs",
    "processes/behaviour/async_server/context.rs",
    "processes/call/counters.rs",
    "processes/process/host_status.rs",
    "types/log/names.rs",
    "types/losses.rs",
    "types/rtt.rs",
    "types/sync/",
];

fn locks_and_atomics(source: &Source) -> Complaints {
    let words = ["atomic::", "types::sync", "spin::", "std::sync"];
    ban(source, 0..source.tests_at, &words, "send a message, or move the state to a listed type")
}

fn is_listed(source: &Source, listed: &str) -> bool {
    source.path.starts_with(&format!("partisan-proto/src/{listed}"))
}

#[test]
fn only_the_listed_files_have_locks_and_atomics() {
    check(|source| {
        let is_checked =
            is_listed(source, "") && !WITH_SHARED_STATE.iter().any(|it| is_listed(source, it));
        if is_checked { locks_and_atomics(source) } else { Complaints::new() }
    });

    // Each entry of the list must still be needed.
    for listed in WITH_SHARED_STATE {
        let mut files = Source::all().iter().filter(|source| is_listed(source, listed));
        assert!(files.any(|it| !locks_and_atomics(it).is_empty()), "remove {listed} from the list");
    }
}
