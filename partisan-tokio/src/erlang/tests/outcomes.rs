//! A caller learns what has happened to its call, and a full mailbox holds up only its own senders.

use super::*;

async fn pair(configure: impl FnOnce(&mut Settings)) -> (Node, Node, RemoteRef, Mailbox) {
    let mut settings = Settings::new("server@127.0.0.1");
    configure(&mut settings);
    let server = Node::start(settings).await.unwrap();
    let client = start("client").await;
    client.sync_join(server.address(), DEADLINE).await.unwrap();
    wait_for_full_mesh(&[&client, &server]).await;
    let name = RemoteRef::name(server.name().clone(), "calc");
    let mailbox = server.register("calc").await.unwrap();
    (client, server, name, mailbox)
}

async fn next_call(mailbox: &mut Mailbox) -> Call {
    match mailbox.recv().await.unwrap().content {
        Content::Call(call) => call,
        other => panic!("{other:?}"),
    }
}

/// Calls a server that does not reply, and returns the reason that the caller gets.
async fn reason_of_call(client: &Node, name: &RemoteRef) -> String {
    match client.call::<Term>(name, &(), DEADLINE).await {
        Err(NodeError::Command(CommandError::Ended { reason, .. })) => reason.to_string(),
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn a_call_that_is_dropped_or_whose_reply_cannot_be_encoded_fails_at_once() {
    let (client, _server, name, mut mailbox) = pair(|it| it.config.max_frame = 3 << 20).await;

    // The server drops one call, and fails to encode the replies to the next three.
    let serve = async {
        drop(next_call(&mut mailbox).await);
        assert!(next_call(&mut mailbox).await.reply(&f64::NAN).await.is_err());
        assert!(next_call(&mut mailbox).await.reply(&Term::Float(f64::NAN)).await.is_err());
        assert!(next_call(&mut mailbox).await.reply(&"x".repeat(4 << 20)).await.is_err());
        next_call(&mut mailbox).await.reply(&vec![0_u8; 1_100_000]).await.unwrap();
    };

    let ask = async {
        assert_eq!(reason_of_call(&client, &name).await, "no_reply");
        for _ in 0..3 {
            let reason = reason_of_call(&client, &name).await;
            assert!(reason.starts_with("{badarg,"), "{reason}");
        }
        // An Erlang node reads a list of this length, but a Rust node refuses it.
        let refused = client.call::<Term>(&name, &(), DEADLINE).await;
        assert!(matches!(refused, Err(NodeError::Command(CommandError::Unreadable(_)))));
    };
    tokio::join!(serve, ask);
}

#[tokio::test]
async fn a_panic_of_the_owner_reaches_its_caller_and_its_monitors() {
    let (client, _server, name, mut mailbox) = pair(|_| ()).await;
    let monitor = client.monitor(&name, DEADLINE).await.unwrap();

    tokio::spawn(async move {
        let _call = next_call(&mut mailbox).await;
        std::panic::resume_unwind(Box::new("a bug"))
    });

    assert!(reason_of_call(&client, &name).await.starts_with("{panic,"));
    assert!(monitor.ended().await.unwrap().to_string().starts_with("{panic,"));
}

#[tokio::test]
async fn a_mailbox_keeps_to_its_bounds_and_fails_the_calls_that_it_drops() {
    // Either bound admits three of the messages below.
    let bounds: [fn(&mut Settings); 2] = [|it| it.mailbox = 3, |it| it.mailbox_bytes = 25_000];
    for bound in bounds {
        let (client, server, name, mut mailbox) = pair(|settings| {
            settings.mailbox_patience = Duration::from_millis(10);
            bound(settings);
        })
        .await;

        for _ in 0..10 {
            client.send(&name, &Term::Binary(vec![0; 10_000])).await.unwrap();
        }
        assert_eq!(reason_of_call(&client, &name).await, "{system_limit,mailbox_full}");
        // The other seven messages, and the call.
        assert_eq!(server.view().counters.overflowed, 8);

        server.shutdown().await;
        let mut received = 0;
        while mailbox.recv().await.is_some() {
            received += 1;
        }
        assert_eq!(received, 3);
    }
}

#[tokio::test]
async fn a_node_waits_for_its_own_full_mailbox() {
    let (_client, server, name, mut mailbox) = pair(|it| it.mailbox = 1).await;
    let send = async {
        for number in 0..3 {
            server.send(&name, &number).await.unwrap();
        }
    };
    let receive = async {
        for expected in 0..3 {
            let content = mailbox.recv().await.unwrap().content;
            assert!(matches!(content, Content::Info(Term::Integer(it)) if it == expected));
        }
    };
    tokio::join!(send, receive);

    tokio::spawn(serve(mailbox));
    let add = async |_| server.call::<i64>(&name, &Request::Add(2, 3), DEADLINE).await;
    assert_eq!(futures_util::future::join_all((0..20).map(add)).await, vec![Ok(5); 20]);
}

#[tokio::test]
async fn a_node_writes_none_as_nil_for_elixir() {
    let (client, _server, name, mut mailbox) = pair(|it| it.dialect = Dialect::Elixir).await;
    let serve = async { next_call(&mut mailbox).await.reply(&[None::<u8>]).await.unwrap() };
    let (reply, ()) = tokio::join!(client.call::<Term>(&name, &(), DEADLINE), serve);
    assert_eq!(reply, Ok(Term::tuple([Term::atom("nil")])));
}
