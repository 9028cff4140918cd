//! A native node and an Erlang node on one port.

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::*;
use crate::{Contact, SendOptions};

#[tokio::test]
async fn one_port_serves_native_and_erlang_peers() {
    let (alice, bob) = (native("alice@127.0.0.1").await, native("bob@127.0.0.1").await);
    let settings = || Settings::new("alice@127.0.0.1");
    let member = Node::start_beside(&alice, settings()).await.unwrap();
    assert_eq!(alice.spec().addresses(), [member.address().into()]);
    let taken = Node::start_beside(&alice, settings()).await.unwrap_err();
    assert!(matches!(taken, StartError::PortShared));

    let mut inbox = alice.inbox().unwrap();
    bob.sync_join(Contact::from(&*alice.spec()), DEADLINE).await.unwrap();
    bob.send(&alice.name(), "hello", &SendOptions::default()).await.unwrap();
    assert_eq!(inbox.recv().await.unwrap().decode::<String>().unwrap(), "hello");

    let other = start("other").await;
    assert_eq!(&other.sync_join(member.address(), DEADLINE).await.unwrap(), member.name());
    tokio::spawn(serve(member.register("calc").await.unwrap()));
    let calc = RemoteRef::name(member.name().clone(), "calc");
    assert_eq!(other.call::<i64>(&calc, &Request::Add(2, 3), DEADLINE).await, Ok(5));

    member.shutdown().await;
    let again = Node::start_beside(&alice, settings()).await.unwrap();
    greets_a_peer_that_speaks_first(&again).await;
    alice.shutdown().await;
    let stopped = Node::start_beside(&alice, settings()).await.unwrap_err();
    assert!(matches!(stopped, StartError::NativeStopped));
}

#[tokio::test]
async fn a_member_beyond_loopback_needs_keys_or_an_opt_out_of_its_own() {
    let mut secured = crate::Settings::new("alice@127.0.0.1".parse().unwrap());
    secured.advertise = vec!["192.0.2.1:9000".parse().unwrap()];
    secured.config.secret = Some(crate::settings::Secret("the secret of the native nodes".into()));
    let alice = crate::Node::start(secured).await.unwrap();

    let keys = Authentication::secret([7; 16]).unwrap();
    let start = async |authentication, insecure| {
        let mut settings = Settings { insecure, ..Settings::new("alice@127.0.0.1") };
        settings.config.authentication = authentication;
        Node::start_beside(&alice, settings).await?.shutdown().await;
        Ok(())
    };
    for open in [None, Some(keys.clone().or_anonymous())] {
        assert!(matches!(start(open.clone(), false).await, Err(StartError::Open { .. })));
        start(open, true).await.unwrap();
    }
    assert!(matches!(start(Some(keys.clone()), true).await, Err(StartError::InsecureBesideKeys)));
    start(Some(keys), false).await.unwrap();
}

/// Erlang nodes may send before the acceptor's hello, and their bytes may arrive one at a time.
async fn greets_a_peer_that_speaks_first(member: &Node) {
    let mut stream = TcpStream::connect(member.address()).await.unwrap();
    stream.set_nodelay(true).unwrap();
    let mut hello = vec![0; 4];
    let name = [Term::atom("hello"), Term::atom("early@127.0.0.1"), Term::atom("undefined")];
    Term::tuple(name).encode(&mut hello).unwrap();
    hello[3] = u8::try_from(hello.len() - 4).unwrap();
    for byte in hello {
        stream.write_all(&[byte]).await.unwrap();
    }
    let length = stream.read_u32().await.unwrap();
    let mut greeting = vec![0; length as usize];
    stream.read_exact(&mut greeting).await.unwrap();
    let greeting = Term::decode(&greeting, usize::MAX).unwrap();
    assert_eq!(greeting.to_string(), "{hello,'alice@127.0.0.1'}");
}
