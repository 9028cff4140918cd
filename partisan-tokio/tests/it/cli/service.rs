//! Integration of the `partisan` binary with systemd, shell completions and man pages.

use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

use partisan_test_features::socket_dir;

use crate::support::program::{DEADLINE, Process, errors, output, partisan};
use crate::support::reserved_address;

/// A mock service manager that receives a node's `sd_notify` messages.
struct Manager(UnixDatagram);

impl Manager {
    fn next(&self) -> String {
        let mut buffer = [0; 4096];
        let length = self.0.recv(&mut buffer).expect("a state in time");
        String::from_utf8(buffer[..length].to_vec()).unwrap()
    }

    fn until(&self, expected: &str) -> String {
        loop {
            let state = self.next();
            if state.lines().any(|line| line.starts_with(expected)) {
                return state;
            }
        }
    }
}

#[test]
fn the_service_manager_is_notified_when_a_node_is_ready_reloads_and_stops() {
    let directory = socket_dir();
    let contact = reserved_address().to_string();
    let name = format!("partisan-test-{}", std::process::id());
    let address = SocketAddr::from_abstract_name(&name).unwrap();
    let manager = Manager(UnixDatagram::bind_addr(&address).unwrap());
    manager.0.set_read_timeout(Some(DEADLINE)).unwrap();
    let settings = directory.path().join("b.toml");
    std::fs::write(&settings, "").unwrap();

    // b cannot join until a starts.
    let mut command = partisan(&["node", "--name", "b@127.0.0.1", "--join", &contact, "--config"]);
    command
        .arg(&settings)
        .env("NOTIFY_SOCKET", format!("@{name}"))
        .env("WATCHDOG_USEC", Duration::from_millis(300).as_micros().to_string());
    let mut b = Process::run(command, directory.path().join("b.sock"));
    let waiting = manager.next();
    assert!(waiting.contains("STATUS=not ready: the node is alone"), "{waiting}");
    assert!(waiting.contains("EXTEND_TIMEOUT_USEC="), "{waiting}");
    let _a = Process::start(directory.path(), "a", &["--listen", &contact]);
    manager.until("READY=1");
    manager.until("WATCHDOG=1");
    manager.until("WATCHDOG=1");
    b.signal("HUP");
    assert!(manager.until("RELOADING=1").contains("MONOTONIC_USEC="));
    manager.until("READY=1");
    b.signal("TERM");
    manager.until("STOPPING=1");
    assert_eq!(b.await_exit(), Some(0));
}

#[test]
fn completions_manual_pages_and_the_version_are_printed() {
    for (shell, expected) in
        [("bash", "complete -F"), ("zsh", "#compdef partisan"), ("fish", "complete -c partisan")]
    {
        let printed = output(&["completions", shell]);
        let text = String::from_utf8_lossy(&printed.stdout);
        assert!(text.contains(expected), "{text}{}", errors(&printed));
    }

    let page = output(&["man"]);
    assert!(String::from_utf8_lossy(&page.stdout).contains(".TH partisan 1"), "{}", errors(&page));

    let directory = socket_dir();
    let pages = directory.path().to_str().unwrap();
    assert!(output(&["man", pages]).status.success());
    let page = std::fs::read_to_string(directory.path().join("partisan-node.1")).unwrap();
    assert!(page.contains("PARTISAN"), "{page}");

    let nowhere = output(&["man", "/nowhere"]);
    assert!(errors(&nowhere).contains("/nowhere"), "{}", errors(&nowhere));

    let version = output(&["--version"]);
    let expected = concat!("partisan ", env!("CARGO_PKG_VERSION"));
    assert!(String::from_utf8_lossy(&version.stdout).starts_with(expected));
}
