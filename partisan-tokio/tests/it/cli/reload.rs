//! What SIGHUP changes while a node runs.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;

use partisan_test_features::{socket_dir, write_private};

use crate::support::program::{Process, partisan};
use crate::support::reserved_address;

#[test]
fn sighup_reconfigures_the_control_socket_http_and_discovery() {
    let directory = socket_dir();
    let at = |name: &str| directory.path().join(name).to_str().unwrap().to_owned();
    let a = Process::start(directory.path(), "a", &[]);
    let port = reserved_address();
    let write = |more: &str| {
        let text = format!("name = 'b@127.0.0.1'\nhttp = '{port}'\n{more}\n");
        fs::write(at("b.toml"), text).unwrap();
    };
    write(&format!("control = '{}'", at("b.sock")));
    let command = partisan(&["node", "--config", &at("b.toml")]);
    let mut b = Process::run(command, at("b.sock").into());
    let status = |host: &str| {
        let mut stream = TcpStream::connect(port).unwrap();
        write!(stream, "GET /metrics HTTP/1.1\r\nHost: {host}\r\n\r\n").unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).unwrap();
        answer[9..12].to_owned()
    };
    assert_eq!(status("b.example"), "403");

    fs::write(at("nodes"), a.address()).unwrap();
    let (socket, nodes) = (at("new.sock"), at("nodes"));
    write(&format!(
        "control = '{socket}'\nhttp_hosts = ['b.example']\n[discovery]\nfile = '{nodes}'\n\
         [driver]\nread_chunk = 4096"
    ));
    b.signal("HUP");
    let message = b.await_line("SIGHUP: read");
    assert!(message.ends_with("a restart is needed for driver.read_chunk"), "{message}");
    assert!(!b.socket.exists());
    b.socket = socket.into();
    b.await_answer(&["members"], "a@127.0.0.1");
    assert_eq!(status("b.example"), "200");

    // If the new control socket cannot be bound, the old one stays in use.
    let taken = a.socket.display();
    write(&format!("control = '{taken}'\nhttp_hosts = ['b.example']"));
    b.signal("HUP");
    b.await_line("the control socket stays: another node answers");
    b.await_answer(&["members"], "a@127.0.0.1");
}

#[test]
#[ignore = "long tier"]
fn a_cluster_changes_its_secret_without_a_restart() {
    let directory = socket_dir();
    let at = |name: &str| directory.path().join(name).to_str().unwrap().to_owned();
    let write = |name: &str, text: &str| write_private(at(name), text);
    let [old, new] = ["an old shared secret", "a new shared secret"];
    let flags = |secret: &str| {
        ["--secret-file".into(), at(secret), "--previous-secret-file".into(), at("previous")]
    };
    for (name, text) in [("secret", old), ("previous", ""), ("old", old), ("new", new)] {
        write(name, text);
    }
    let start = |name: &str, secret: &str, contact: Option<&str>| {
        let mut arguments = flags(secret).to_vec();
        arguments.extend(contact.into_iter().flat_map(|at| ["--join".to_owned(), at.to_owned()]));
        let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
        Process::start(directory.path(), name, &arguments)
    };

    let mut a = start("a", "secret", None);
    let contact = a.address();
    let mut b = start("b", "secret", Some(&contact));
    b.await_line("joined through a@127.0.0.1");

    // First switch to the new secret, and keep the old one as the previous secret.
    write("secret", new);
    write("previous", old);
    for node in [&mut a, &mut b] {
        node.signal("HUP");
        node.await_line("new secret");
        node.seen.clear();
    }

    // Then retire the old secret.
    write("previous", "");
    for node in [&mut a, &mut b] {
        node.signal("HUP");
        node.await_line("new secret");
    }

    let _c = start("c", "new", Some(&contact));
    b.await_answer(&["members", "--name", "c", "--state", "connected"], "c@127.0.0.1");
    let _d = start("d", "old", Some(&contact));
    a.await_line("the shared secret does not match");
    assert_eq!(a.members().len(), 3);
}

#[test]
fn http_rebinds_to_an_overlapping_address_and_survives_a_failed_bind() {
    let directory = socket_dir();
    let file = directory.path().join("a.toml");
    let address = reserved_address();
    let write = |host| fs::write(&file, format!("http = '{host}:{}'", address.port())).unwrap();
    write("127.0.0.1");
    let mut node = Process::start(directory.path(), "a", &["--config", file.to_str().unwrap()]);

    // No machine has the second address, so it cannot be bound.
    for (host, expected) in [("0.0.0.0", "http://0.0.0.0:"), ("192.0.2.1", "cannot serve HTTP")] {
        write(host);
        node.signal("HUP");
        node.await_line(expected);
        TcpStream::connect(address).unwrap();
    }
}
