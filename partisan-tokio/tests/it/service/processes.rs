//! Services in separate OS processes, controlled by environment variables, signals and `partisan
//! ctl`.

use std::fs;
use std::future::pending;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use partisan_test_features::{socket_dir, write_private};
use partisan_tokio::{Service, ServiceOptions};
use serde::Deserialize;

use crate::support::program::{Process, errors};
use crate::support::tcp_variables;

/// If this environment variable is set, the test binary runs as a service.
pub(super) const IS_CHILD: &str = "IS_A_SERVICE";

#[derive(Deserialize)]
struct App {
    word: String,
    times: usize,
    #[serde(default)]
    hangs_in: String,
}

/// Reruns the test `service::{test}` in a child process, where it acts as the service `name`.
pub(super) fn child(
    test: &str,
    directory: &Path,
    name: &str,
    variables: &[(&str, &str)],
) -> Process {
    let socket = directory.join(format!("{name}.sock"));
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["--exact", &format!("service::{test}"), "--nocapture", "--include-ignored"]);
    command.env(IS_CHILD, "1").env("PARTISAN_NAME", name).env("PARTISAN_CONTROL", &socket);
    let errors = fs::File::create(directory.join(format!("{name}.errors"))).unwrap();
    command.envs(tcp_variables()).envs(variables.iter().copied()).stderr(Stdio::from(errors));
    Process::run(command, socket)
}

/// In a child process, runs the service and returns `true`. In the parent, returns `false`.
fn has_served() -> bool {
    let serve = async {
        let mut options = ServiceOptions::from_env().toml("app.times = 1");
        if let Ok(millis) = std::env::var("EXIT_WITHIN") {
            options = options.exit_within(Duration::from_millis(millis.parse().unwrap()));
        }
        let (service, app) = Service::start_with_app::<App>(options).await.unwrap();
        println!("listens and says {}", app.word.repeat(app.times));

        if app.hangs_in == "start" {
            pending::<()>().await;
        }
        let hang = || _ = std::io::stdin().read_line(&mut String::new());
        match &*app.hangs_in {
            "runtime" => hang(),
            "blocking" => drop(tokio::task::spawn_blocking(hang)),
            _ => {}
        }

        let stopping = service.stopping();
        let work = async {
            stopping.await;
            println!("the work is told");
            if app.hangs_in == "work" { pending().await } else { Ok::<_, ()>(()) }
        };
        service.run_with(work).await.unwrap();
        println!("has stopped");
    };

    let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    std::env::var_os(IS_CHILD).map(|_| runtime().block_on(serve)).is_some()
}

#[test]
fn a_service_applies_its_file_and_its_variables_and_obeys_ctl_and_signals() {
    const TEST: &str =
        "processes::a_service_applies_its_file_and_its_variables_and_obeys_ctl_and_signals";
    if has_served() {
        return;
    }
    let directory = socket_dir();
    let at = |name: &str| directory.path().join(name).to_str().unwrap().to_owned();
    write_private(at("secret"), "0123456789abcdef");
    let write = |tag: &str, length: &str, word: &str| {
        let text = format!(
            "secret_file = '{}'\ntags = ['{tag}']\n[leases]\nvoters = ['a', 'b']\n\
             length = '{length}'\n[app]\nword = '{word}'",
            at("secret")
        );
        fs::write(at("shop.toml"), text).unwrap();
    };
    write("old", "1s", "ho");
    let mut a = child(TEST, directory.path(), "a", &[("PARTISAN_CONFIG", &at("shop.toml"))]);
    a.await_line("says ho");
    let variables = [
        ("PARTISAN_JOIN", &*a.address()),
        ("PARTISAN_SECRET", "0123456789abcdef"),
        ("PARTISAN_LEASES_VOTERS", "a, b"),
        ("PARTISAN_LEASES_LENGTH", "1s"),
        ("PARTISAN_APP_WORD", "12"),
        ("PARTISAN_APP_TIMES", "2"),
        ("PARTISAN_APP_WROD", "x"),
    ];
    let mut b = child(TEST, directory.path(), "b", &variables);
    b.await_line("says 1212");
    let message = fs::read_to_string(at("b.errors")).unwrap();
    assert!(
        message.contains("PARTISAN_APP_WROD is no setting") && !message.contains("_WORD"),
        "{message}"
    );
    b.await_answer(&["health", "--ready", "--json"], r#""healthy":true,"ready":true"#);
    a.await_answer(&["peers", "--json"], r#""encrypted":true"#);
    assert!(errors(&a.ctl(&["log", "debug"])).contains("a log of its own"));

    write("new", "2s", "hi");
    a.signal("HUP");
    b.await_answer(&["members", "--name", "a"], "new");
    assert!(b.ctl(&["retire"]).status.success());
    assert_eq!(b.await_exit(), Some(0));
    a.await_members(&[("a", "self")]);
    a.signal("INT");
    a.await_line("has stopped");
    assert_eq!(a.await_exit(), Some(0));
    assert!(!a.socket.exists());
    let message = fs::read_to_string(at("a.errors")).unwrap();
    assert!(message.contains("a restart is needed for leases, app.word"), "{message}");
}

#[test]
fn signals_end_a_service_whose_application_hangs() {
    const TEST: &str = "processes::signals_end_a_service_whose_application_hangs";
    if has_served() {
        return;
    }

    let directory = socket_dir();
    let start = |step, grace| {
        let word = ("PARTISAN_APP_WORD", "x");
        let variables = [word, ("PARTISAN_APP_HANGS_IN", step), ("PARTISAN_STOP_GRACE", grace)];
        child(TEST, directory.path(), step, &variables)
    };

    let mut service = start("work", "1h");
    let began = std::time::Instant::now();
    service.signal("TERM");
    service.await_line("the work is told");
    service.await_answer(&["health", "--json"], r#""healthy":true,"ready":false"#);
    assert_eq!(service.signal_until_exit("TERM"), Some(0));
    assert!(began.elapsed() >= Duration::from_secs(1), "an early repetition is the same request");
    service.await_line("has stopped");

    let mut service = start("start", "10ms");
    service.signal("TERM");
    assert_eq!(service.await_exit(), Some(1));
    assert!(!service.socket.exists());
}

#[test]
fn the_deadline_or_a_further_signal_ends_a_blocked_process() {
    const TEST: &str = "processes::the_deadline_or_a_further_signal_ends_a_blocked_process";
    if has_served() {
        return;
    }

    let directory = socket_dir();
    let start = |place, deadline| {
        let variables = [
            ("PARTISAN_APP_WORD", "x"),
            ("PARTISAN_APP_HANGS_IN", place),
            ("EXIT_WITHIN", deadline),
        ];
        child(TEST, directory.path(), place, &variables)
    };

    let mut signaled = start("blocking", "3600000");
    assert!(signaled.ctl(&["health"]).status.success());
    signaled.signal("TERM");
    signaled.await_line("has stopped");

    let mut overdue = start("runtime", "50");
    overdue.signal("TERM");

    assert_eq!([signaled.signal_until_exit("INT"), overdue.await_exit()], [Some(1); 2]);
}
