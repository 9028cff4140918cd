//! Three nodes over the loopback interface.

mod encryption;
mod hyparview;
mod outcomes;
mod serving;
mod sharing;
mod simulated;
mod sweep;

use std::time::Duration;

use partisan_proto::types::NodeName;
use serde::{Deserialize, Serialize};

use super::*;

const DEADLINE: Duration = Duration::from_secs(20);

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Request {
    Add(i64, i64),
    Text(String),
}

async fn start(name: &str) -> Node {
    Node::start(Settings::new(format!("{name}@127.0.0.1"))).await.unwrap()
}

async fn native(name: &str) -> crate::Node {
    crate::Node::start(crate::Settings::new(NodeName::new(name).unwrap())).await.unwrap()
}

/// Waits until each node is connected to exactly the others.
async fn wait_for_full_mesh(nodes: &[&Node]) {
    for node in nodes {
        let agrees = |view: &View| {
            view.members.len() == nodes.len() && view.connected.len() == nodes.len() - 1
        };
        node.wait_until(DEADLINE, agrees).await.unwrap();
    }
}

/// Adds numbers, until the node stops.
async fn serve(mut mailbox: Mailbox) -> Result<(), NodeError> {
    while let Some(message) = mailbox.recv().await {
        if let Content::Call(call) = message.content {
            match call.request()? {
                Request::Add(a, b) => call.reply(&(a + b)).await?,
                Request::Text(text) => call.reply(&text).await?,
            }
        }
    }
    Ok(())
}

#[tokio::test]
async fn three_nodes_call_each_other_and_one_leaves() {
    let (a, b, c) = (start("a").await, start("b").await, start("c").await);
    let contact = b.sync_join(a.address(), DEADLINE).await.unwrap();
    assert_eq!(contact, *a.name());
    c.join(b.address()).await.unwrap();
    wait_for_full_mesh(&[&a, &b, &c]).await;

    for node in [&a, &b, &c] {
        tokio::spawn(serve(node.register("calc").await.unwrap()));
    }
    for from in [&a, &b, &c] {
        for to in [&a, &b, &c] {
            let calc = RemoteRef::name(to.name().clone(), "calc");
            let sum: i64 = from.call(&calc, &Request::Add(2, 3), DEADLINE).await.unwrap();
            assert_eq!(sum, 5);
        }
    }

    let long = Request::Text("x".repeat(3 << 20));
    let calc = RemoteRef::name(c.name().clone(), "calc");
    let text: String = a.call(&calc, &long, DEADLINE).await.unwrap();
    assert_eq!(text.len(), 3 << 20);

    let monitor = a.monitor(&calc, DEADLINE).await.unwrap();
    c.leave().await.unwrap();
    assert_eq!(monitor.ended().await.unwrap(), Term::atom("noconnection"));
    wait_for_full_mesh(&[&a, &b]).await;
    wait_for_full_mesh(&[&c]).await;
    let error = a.send(&calc, &1).await.unwrap_err();
    assert_eq!(error, CommandError::NotConnected(c.name().clone()).into());

    for node in [a, b, c] {
        node.shutdown().await;
        assert_eq!(node.leave().await, Err(NodeError::Stopped));
    }
}

#[tokio::test]
async fn a_registered_mailbox_receives_in_order_and_can_be_monitored() {
    let (a, b) = (start("a").await, start("b").await);
    a.sync_join(b.address(), DEADLINE).await.unwrap();
    let mut mailbox = b.register("sink").await.unwrap();
    let taken = b.register("sink").await.unwrap_err();
    assert_eq!(taken, CommandError::NameTaken("sink".into()).into());

    let sink = RemoteRef::name(b.name().clone(), "sink");
    let sender = a.clone();
    let sending = tokio::spawn(async move {
        for number in 0..5_000_i64 {
            sender.send(&sink, &number).await.unwrap();
        }
    });

    for expected in 0..5_000 {
        let received = mailbox.recv().await.unwrap();
        assert_eq!(received.from.as_ref(), Some(a.name()));
        assert!(matches!(received.content, Content::Info(Term::Integer(n)) if n == expected));
    }
    sending.await.unwrap();

    let sink = RemoteRef::name(b.name().clone(), "sink");
    a.send_acknowledged(&sink, &"once", DEADLINE).await.unwrap();
    assert!(matches!(mailbox.recv().await.unwrap().content, Content::Info(Term::Binary(_))));

    let monitor = a.monitor(&sink, DEADLINE).await.unwrap();
    mailbox.end(Term::atom("done")).await.unwrap();
    assert_eq!(monitor.ended().await.unwrap(), Term::atom("done"));
    let monitor = a.monitor(&sink, DEADLINE).await.unwrap();
    assert_eq!(monitor.ended().await.unwrap(), Term::atom("noproc"));
}

#[tokio::test]
async fn broadcasts_are_deduplicated_and_calls_to_missing_servers_fail_fast() {
    let (a, b) = (start("a").await, start("b").await);
    a.sync_join(b.address(), DEADLINE).await.unwrap();
    let mut broadcasts = b.register(BROADCAST_NAME).await.unwrap();

    for id in [1, 1, 2] {
        a.broadcast("notes", &id, "hello").await.unwrap();
    }
    for expected in [1, 2] {
        let Content::Broadcast { handler, id, payload } = broadcasts.recv().await.unwrap().content
        else {
            panic!("no broadcast");
        };
        assert_eq!(
            (handler.as_str(), id, payload),
            ("notes", Term::Integer(expected), Term::text("hello"))
        );
    }

    let server = RemoteRef::name(b.name().clone(), "nobody");
    let error = a.call::<Term>(&server, &1, DEADLINE).await.unwrap_err();
    assert_eq!(error, CommandError::Ended { server, reason: Term::atom("noproc") }.into());
}

#[tokio::test]
async fn functions_are_called_by_name() {
    let (a, b) = (start("a").await, start("b").await);
    a.sync_join(b.address(), DEADLINE).await.unwrap();
    let undefined = Term::tuple([Term::atom("badrpc"), Term::atom("undef")]);
    let call = || a.rpc::<Term>(b.name(), ("erlang", "abs"), &[Term::Integer(-7)], DEADLINE);
    assert_eq!(call().await.unwrap(), undefined);

    let mut functions = b.register(RPC_NAME).await.unwrap();
    let serving = async {
        let Some(Received { content: Content::Rpc { module, function, call }, .. }) =
            functions.recv().await
        else {
            panic!("no function call");
        };
        assert_eq!((&*module, &*function), ("erlang", "abs"));
        assert_eq!(call.request::<Vec<i64>>().unwrap(), [-7]);
        call.reply(&7).await.unwrap();
    };

    let (answer, ()) = tokio::join!(call(), serving);
    assert_eq!(answer.unwrap(), Term::Integer(7));
}

#[tokio::test]
async fn wrong_settings_are_explained() {
    let error = Node::start(Settings::new("rust")).await.unwrap_err();
    assert!(error.to_string().contains('@'), "{error}");

    let everywhere = Settings::new("rust@h").listen(([0, 0, 0, 0], 0).into()).insecure();
    let error = Node::start(everywhere).await.unwrap_err();
    assert!(error.to_string().contains("dial"), "{error}");

    let node = start("a").await;
    let nobody = RemoteRef::name(NodeName::new("b@h").unwrap(), "x");
    assert!(matches!(
        node.call::<Term>(&nobody, &1, DEADLINE).await,
        Err(NodeError::Command(CommandError::NotConnected(_)))
    ));
}

#[tokio::test]
async fn oversized_frame_is_skipped_and_reported() {
    let mut settings = Settings::new("a@127.0.0.1");
    settings.config.max_frame = 100_000;
    settings.channels = vec!["data:2".parse().unwrap()];
    let a = Node::start(settings).await.unwrap();

    // The longest frame does not count against the queue.
    let mut settings = Settings::new("b@127.0.0.1");
    settings.send_queue = 1 << 20;
    let b = Node::start(settings).await.unwrap();

    b.sync_join(a.address(), DEADLINE).await.unwrap();
    wait_for_full_mesh(&[&a, &b]).await;
    assert!(b.members().iter().any(|member| member.channels().len() == 2));
    tokio::spawn(serve(a.register("calc").await.unwrap()));
    let calc = RemoteRef::name(a.name().clone(), "calc");
    let mut events = a.events();

    let long = b.call::<String>(&calc, &Request::Text("x".repeat(3 << 20)), DEADLINE).await;
    let error = long.unwrap_err().to_string();
    assert!(error.contains("badarg") && error.contains("more than 100000 bytes"), "{error}");
    let event = events.next().await.unwrap();
    assert!(matches!(event, NodeEvent::Notification(Notification::FrameRefused { .. })));

    // A cast waits until the long frame has left the queue.
    b.cast(&calc, &()).await.unwrap();
    let sum = b.call::<i64>(&calc, &Request::Add(2, 3), DEADLINE).await;
    assert_eq!((sum, a.view().counters.refused), (Ok(5), 1));
}
