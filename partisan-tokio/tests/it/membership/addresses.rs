//! The addresses at which nodes listen, those that they advertise, and how they are reached.

use crate::support::{
    DEADLINE, LONG_TIMEOUT, address, eventually, fully_connected, notified, reserved_address,
    settings, skip, soon, start,
};
use partisan_test_features::skip_test;
use partisan_tokio::membership::{Address, Notification};
use partisan_tokio::{Contact, Node, SendOptions, StartError};

#[tokio::test]
async fn a_node_that_listens_on_all_interfaces_finds_an_address_to_advertise() {
    // The node's name has no host part.
    let everywhere = settings("a").listen([address("0.0.0.0:0")]).insecure();
    let a = match Node::start(everywhere).await {
        Ok(node) => node,
        Err(StartError::NothingToAdvertise { .. }) => {
            return skip_test("this machine has no network, or several");
        }
        Err(error) => panic!("{error}"),
    };

    let advertised = a.spec().addresses().to_vec();
    assert!(
        !advertised.is_empty()
            && advertised.iter().all(|advertised| !advertised.to_string().starts_with("127."))
    );

    let b = start("b@127.0.0.1").await;
    assert_eq!(b.sync_join(Contact::at(advertised[0].clone()), DEADLINE).await.unwrap(), a.id());
}

#[tokio::test]
async fn a_node_is_reachable_by_host_name_and_at_every_address_it_resolves_to() {
    let a = Node::start(settings("a@127.0.0.1").listen([address("localhost:0")])).await.unwrap();
    let advertised = a.spec().addresses().to_vec();
    let port = advertised[0].port;
    assert!(advertised.iter().all(|advertised| advertised.port == port), "{advertised:?}");

    let by_name = address(&format!("localhost:{port}"));
    for (number, contact) in advertised.into_iter().chain([by_name]).enumerate() {
        let b = start(&format!("b{number}@127.0.0.1")).await;
        assert_eq!(b.sync_join(Contact::at(contact), DEADLINE).await.unwrap(), a.id());
    }
}

/// A link-local address of this machine and its zone, as Linux lists them.
fn link_local() -> Option<(std::net::Ipv6Addr, String)> {
    let table = std::fs::read_to_string("/proc/net/if_inet6").ok()?;
    table.lines().find_map(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let ip = u128::from_str_radix(fields.first()?, 16).ok()?.into();
        let zone = (*fields.last()?).to_owned();
        std::net::Ipv6Addr::is_unicast_link_local(&ip).then_some((ip, zone))
    })
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "it reads the addresses from /proc")]
async fn a_link_local_address_is_reached_with_its_zone_and_without() {
    let Some((ip, zone)) = link_local() else { return skip_test("no link-local address is known") };
    let zoned = settings("a@127.0.0.1").listen([address(&format!("[{ip}%{zone}]:0"))]);
    let a = Node::start(zoned.insecure()).await.unwrap();
    let advertised = a.spec().addresses()[0].clone();
    assert_eq!(
        advertised.to_string(),
        format!("[{ip}]:{}", advertised.port),
        "a zone has no meaning on other machines"
    );

    let zoned = address(&format!("[{ip}%{zone}]:{}", advertised.port));
    for (name, contact) in [("b@127.0.0.1", zoned), ("c@127.0.0.1", advertised)] {
        let node = start(name).await;
        assert_eq!(node.sync_join(Contact::at(contact), DEADLINE).await.unwrap(), a.id());
    }
}

#[tokio::test]
async fn a_peer_that_advertises_a_wrong_address_can_be_sent_to() {
    let vacant = || Address::from(reserved_address());
    let real = vacant();
    let a = Node::start(settings("a").listen([real.clone()]).advertise([vacant()])).await.unwrap();
    let b = start("b@127.0.0.1").await;
    b.sync_join(Contact::at(real), DEADLINE).await.unwrap();
    fully_connected(&a, &b).await;

    let mut inbox = a.inbox().unwrap();
    b.send(a.id(), "hello", &SendOptions::default()).await.unwrap();
    assert_eq!(soon(inbox.recv()).await.unwrap().decode::<String>().unwrap(), "hello");
}

#[tokio::test]
async fn a_missing_lane_is_a_concern_of_a_node_that_stays_ready_and_healthy() {
    let proxy = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let proxied = Address::from(proxy.local_addr().unwrap());
    let real = reserved_address();
    let a = settings("a").listen([real.into()]).advertise([proxied.clone()]);
    let _a = Node::start(a).await.unwrap();
    // The proxy forwards one connection, and refuses all others.
    tokio::spawn(async move {
        let (mut from, _) = proxy.accept().await.unwrap();
        drop(proxy);
        let mut to = tokio::net::TcpStream::connect(real).await.unwrap();
        let _ = tokio::io::copy_bidirectional(&mut from, &mut to).await;
    });

    let (b, mut events) = Node::start_with_events(settings("b@127.0.0.1")).await.unwrap();
    b.join(Contact::at(proxied.clone())).await.unwrap();
    eventually(|| b.counters().protocol.open_failed > 0).await;

    // A lane is reported once it has been missing for two handshake timeouts.
    skip(2 * LONG_TIMEOUT);
    notified(&mut events, |event| matches!(event, Notification::LaneFailing(_))).await;
    let concerns = b.overview().await.concerns();
    assert!(concerns[0].starts_with(&format!("a at {proxied} is connected, but")), "{concerns:?}");
    assert_eq!((b.ready().await, b.health().await), (Ok(()), Ok(())));
}
