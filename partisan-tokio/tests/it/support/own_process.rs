//! Runs a test again in a child process, where it has signals, threads or a network to itself.
#![cfg(target_os = "linux")]

use std::any::type_name_of_val;
use std::env;
use std::process::Command;

use partisan_test_features::skip_test;

const IS_CHILD: &str = "IN_OWN_PROCESS";

/// Runs `body` as the only test of a process. Call it directly from the test's function.
pub async fn in_own_process(body: impl AsyncFnOnce()) {
    run(Command::new(env::current_exe().unwrap()), body).await;
}

/// Like [`in_own_process`], in namespaces that have only a loopback interface, and a
/// `/etc/resolv.conf` that the test may write.
pub async fn in_own_network(body: impl AsyncFnOnce()) {
    let file = tempfile::NamedTempFile::new().unwrap();
    let isolated = || {
        let setup = r#"ip link set lo up; mount --bind "$0" /etc/resolv.conf; exec "$@""#;
        let mut unshare = Command::new("unshare");
        unshare.args(["--map-root-user", "--net", "--mount", "sh", "-ec", setup]).arg(file.path());
        unshare
    };
    if !is_child() && !isolated().arg("true").output().is_ok_and(|it| it.status.success()) {
        return skip_test("this test needs user namespaces and iproute2");
    }
    let mut command = isolated();
    command.arg(env::current_exe().unwrap());
    run(command, body).await;
}

async fn run(mut command: Command, body: impl AsyncFnOnce()) {
    if is_child() {
        return body().await;
    }
    // The closure's type is named `CRATE::MODULE::TEST::{{closure}}`.
    let (_, test) = type_name_of_val(&body).split_once("::").unwrap();
    let test = test.trim_end_matches("::{{closure}}");
    let output =
        command.args(["--include-ignored", "--exact", test]).env(IS_CHILD, "yes").output().unwrap();
    let report = String::from_utf8_lossy(&output.stdout);
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && report.contains(" 1 passed"), "{report}{errors}");
}

fn is_child() -> bool {
    env::var_os(IS_CHILD).is_some()
}
