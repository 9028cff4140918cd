//! The HTTP server works while either of its two runtimes is not running.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};

use partisan_tokio::operations::{HttpOptions, HttpServer};
use tokio::runtime::{Builder, Runtime};

use crate::support::{DEADLINE, poll_delay, soon, start};

/// The node's runtime, the caller's runtime and the server. Neither runs outside of `block_on`.
fn serve() -> (Runtime, Runtime, HttpServer) {
    let [home, caller] =
        [(); 2].map(|()| Builder::new_current_thread().enable_all().build().unwrap());
    let node = home.block_on(start("a@127.0.0.1"));
    let options = HttpOptions::new("127.0.0.1:0".parse().unwrap());
    let server = caller.block_on(node.serve_http(options)).unwrap();
    (home, caller, server)
}

#[test]
fn a_caller_that_stops_running_strands_no_request() {
    let (home, caller, server) = serve();
    let mut client = TcpStream::connect(server.addresses()[0]).unwrap();
    // Only the caller's runtime runs, so it accepts the connection.
    caller.block_on(poll_delay());

    let request = move || {
        client.set_read_timeout(Some(DEADLINE)).unwrap();
        client.write_all(b"GET /live HTTP/1.1\r\nHost: localhost\r\n\r\n").unwrap();
        let mut response = String::new();
        client.read_to_string(&mut response).unwrap();
        response
    };
    let response = home.block_on(home.spawn_blocking(request)).unwrap();
    assert!(response.starts_with("HTTP/1.1 200"), "{response}");
}

#[test]
fn closing_frees_the_address_while_the_runtime_of_the_node_hangs() {
    let (_home, caller, server) = serve();
    let address = server.addresses()[0];
    caller.block_on(soon(server.close()));
    TcpListener::bind(address).unwrap();
}
