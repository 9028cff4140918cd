//! The `partisan` binary reports the state of encryption and certificates, and never prints the
//! shared secret.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::{Duration, SystemTime};

use partisan_test_features::{socket_dir, write_private};

use crate::support::authority::{Authority, host};
use crate::support::program::{Process, errors, partisan};
use crate::support::reserved_address;

const SECRET: &str = "hush hush, not a word";

fn get(port: &str, path: &str) -> String {
    let mut stream = TcpStream::connect(port).unwrap();
    let mut answer = String::new();
    write!(stream, "GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n").unwrap();
    stream.read_to_string(&mut answer).unwrap();
    answer
}

fn free_port() -> String {
    reserved_address().to_string()
}

#[test]
fn no_output_of_a_running_node_contains_the_secret() {
    let directory = socket_dir();
    let file = directory.path().join("a.toml");
    let port = free_port();
    fs::write(&file, format!("[config]\nsecret = '{SECRET}'\n")).unwrap();
    let flags = ["--log-format", "json", "--log-level", "trace", "--http", &port, "--config"];
    let mut a =
        Process::start(directory.path(), "a", &[&flags[..], &[file.to_str().unwrap()]].concat());

    // Reload settings that contain the secret in place of `S`. Only the last ones are valid.
    for (content, expected) in [
        ("[config]\nsecret = S", "`config.secret`"),
        ("[config]\nprevious-secret = 'S'", "there is no key `previous-secret`"),
        ("secret_file = 'S'", "cannot be read"),
        ("[config]\nsecret = 'S again'", "new secret"),
    ] {
        fs::write(&file, content.replace('S', SECRET)).unwrap();
        a.signal("HUP");
        a.await_line(expected);
    }

    let mut all = a.seen.concat();
    for request in ["members", "peers", "connections", "counters", "health", "joins", "tags"] {
        all += &format!("{:?}", a.ctl(&[request, "--json"]));
    }
    all.extend(["/", "/metrics", "/health", "/state"].map(|path| get(&port, path)));
    assert!(!all.contains("hush"), "{all}");
}

#[test]
fn errors_do_not_echo_a_secret_given_in_the_wrong_setting() {
    let directory = socket_dir();
    let secret = "c0ffee".repeat(10);
    let file = directory.path().join("secret");
    write_private(&file, &secret);
    // The flags, and an environment variable that is set to the secret.
    let cases: [(&[&str], &str); 8] = [
        (&["--secret-file", &secret], "UNUSED"),
        (&["--secret", &secret], "UNUSED"),
        (&["--config", file.to_str().unwrap()], "UNUSED"),
        (&[], "PARTISAN_SECRET_FILE"),
        (&[], "PARTISAN_PREVIOUS_SECRET"),
        (&[], "PARTISAN_LISTEN"),
        (&[], "PARTISAN_TLS_ENCRYPTION"),
        (&[], "PARTISAN_MANAGER"),
    ];

    for (flags, variable) in cases {
        let mut command = partisan(&["node", "--name", "a"]);
        let output = command.args(flags).env(variable, &secret).output().unwrap();
        let stderr = errors(&output);
        assert!(!output.status.success() && !stderr.contains("c0ffee"), "{variable}: {stderr}");
    }
}

#[test]
#[ignore = "long tier"]
fn the_configured_secret_file_must_exist_unless_a_flag_overrides_it() {
    let directory = socket_dir();
    let at = |file: &str| directory.path().join(file).to_str().unwrap().to_owned();
    fs::write(at("a.toml"), format!("secret_file = '{}'\n", at("missing"))).unwrap();
    fs::write(at("b.toml"), format!("secret_file = '{}'\n", at("secret"))).unwrap();
    write_private(at("secret"), SECRET);

    let output = partisan(&["node", "--name", "a", "--config", &at("a.toml")]).output().unwrap();
    let expected = format!("the secret file {} cannot be read", at("missing"));
    assert!(errors(&output).contains(&expected), "{}", errors(&output));

    let flags = ["--config", &at("a.toml"), "--secret-file", &at("secret")];
    let a = Process::start(directory.path(), "a", &flags);
    let flags = ["--config", &at("b.toml"), "--join", &a.address()];
    let mut b = Process::start(directory.path(), "b", &flags);
    b.await_answer(&["peers", "--json"], "\"encrypted\":true");
}

#[test]
fn unencrypted_peers_the_expiry_and_a_failed_renewal_are_shown_by_default() {
    let authority = Authority::new();
    let port = free_port();
    authority.issue_until("a", host(), SystemTime::now() + Duration::from_secs(3 * 3600 + 1800));
    let at = |file: &str| authority.path(file).to_str().unwrap().to_owned();
    let (certificate, key) = (at("a.pem"), at("a.key"));
    let settings = |encryption: &str| {
        format!(
            "config.secret = '{SECRET}'\n[tls]\ncertificate = '{certificate}'\nkey = '{key}'\n\
             reload_interval = '20ms'\nencryption = '{encryption}'"
        )
    };
    authority.write("a.toml", settings("preferred"));
    authority.write("b.toml", settings("off"));
    let directory = authority.path("");

    let mut a = Process::start(&directory, "a", &["--config", &at("a.toml"), "--http", &port]);
    let mut b =
        Process::start(&directory, "b", &["--config", &at("b.toml"), "--join", &a.address()]);
    b.await_line("! `tls.certificate` is not used");
    a.await_line("! this node's certificate expires in 3 hours");
    a.await_answer(&["peers", "--json"], "\"encrypted\":false");
    a.await_answer(&["health"], "certificate  expires 2");

    authority.write("a.pem", "broken");
    a.await_line("! the old certificates stay in use");
    let metrics = get(&port, "/metrics");
    let value = |name| metrics.lines().find(|line| line.starts_with(name))?.rsplit(' ').next();
    assert_eq!(value("partisan_unencrypted_peers"), Some("1"));
    assert_eq!(value("partisan_certificate_renewal_failed"), Some("1"));
    let end: f64 = value("partisan_certificate_expiry_timestamp_seconds").unwrap().parse().unwrap();
    let left = end - SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs_f64();
    assert_eq!((left / 3600.0).floor(), 3.0);
}
