//! DNS discovery with the name servers of the system.

use std::fs;
use std::net::{IpAddr, UdpSocket};
use std::time::Duration;

use partisan_tokio::Contact;
use partisan_tokio::discovery::{Discover, Dns};

use crate::support::dns::DnsServer;
use crate::support::own_process::in_own_network;
use crate::support::{address, soon};

/// Starts the server that knows the cluster, at 127.0.0.1.
async fn internal_server() -> DnsServer {
    let server = DnsServer::start_at("127.0.0.1:53").await;
    server.service("_partisan._tcp.store.example.", &[("n1.store.example.", 9000)]);
    server.host("n1.store.example.", [IpAddr::from([127, 0, 0, 7])]);
    server
}

/// Looks up the service by a name that needs the second domain of the search list.
async fn finds_the_node(servers: &[u8], options: &str) {
    let servers = String::from_iter(servers.iter().map(|it| format!("nameserver 127.0.0.{it}\n")));
    fs::write("/etc/resolv.conf", format!("{servers}search other example\n{options}\n")).unwrap();

    let found = soon(Dns::service("_partisan._tcp.store").unwrap().discover()).await.unwrap();
    assert_eq!(found.contacts, [Contact::at(address("127.0.0.7:9000"))]);
    assert_eq!(found.again, Duration::from_secs(1));
}

#[tokio::test]
async fn srv_discovery_works_beside_servers_that_deny_the_name_or_are_silent() {
    in_own_network(async || {
        let _internal = internal_server().await;
        let _public = DnsServer::start_at("127.0.0.2:53").await;
        let _silent = UdpSocket::bind("127.0.0.3:53").unwrap();
        // This one knows the name, but none of its records.
        let empty = DnsServer::start_at("127.0.0.4:53").await;
        empty.service("_partisan._tcp.store.example.", &[]);

        for servers in [[1, 2, 3], [2, 3, 1], [3, 1, 2], [4, 2, 1], [4, 3, 1]] {
            finds_the_node(&servers, "").await;
        }
    })
    .await;
}

#[tokio::test]
async fn srv_discovery_asks_localhost_if_no_server_is_listed() {
    in_own_network(async || {
        let _internal = internal_server().await;
        finds_the_node(&[], "").await;
    })
    .await;
}

#[tokio::test]
async fn srv_discovery_uses_only_tcp_with_the_option_use_vc() {
    in_own_network(async || {
        let internal = internal_server().await;
        finds_the_node(&[1], "# options use-vc").await;

        internal.listen_on_tcp("127.0.0.2:53").await;
        let silent = UdpSocket::bind("127.0.0.2:53").unwrap();
        silent.set_nonblocking(true).unwrap();
        finds_the_node(&[2], "options edns0 use-vc").await;
        assert!(silent.recv(&mut [0; 512]).is_err());
    })
    .await;
}

#[tokio::test]
async fn srv_discovery_works_with_a_timeout_of_zero() {
    in_own_network(async || {
        let _internal = internal_server().await;
        finds_the_node(&[1], "options timeout:0").await;
    })
    .await;
}

#[tokio::test]
async fn no_ttl_is_queried_if_no_server_is_listed() {
    in_own_network(async || {
        let server = UdpSocket::bind("127.0.0.1:53").unwrap();
        server.set_nonblocking(true).unwrap();
        // The C library resolves this short form of 127.0.0.7 without a query.
        soon(Dns::host(&address("0x7f000007:9000")).unwrap().discover()).await.unwrap();
        assert!(server.recv(&mut [0; 512]).is_err());
    })
    .await;
}
