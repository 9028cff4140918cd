//! Nodes of a HyParView cluster over the loopback interface.

use super::*;

async fn start(name: &str) -> Node {
    let settings = Settings::new(format!("{name}@127.0.0.1"));
    Node::start(settings.manager(Manager::HyParView)).await.unwrap()
}

#[tokio::test]
async fn eight_nodes_keep_few_neighbors_and_reach_each_other() {
    let mut nodes = Vec::new();
    for number in 0..8 {
        nodes.push(start(&format!("n{number}")).await);
    }
    for node in &nodes[1..] {
        node.sync_join(nodes[0].address(), DEADLINE).await.unwrap();
    }

    let mut broadcasts = Vec::new();
    for node in &nodes {
        let in_bounds = |view: &View| (2..=6).contains(&view.members.len());
        node.wait_until(DEADLINE, in_bounds).await.unwrap();
        broadcasts.push(node.register(BROADCAST_NAME).await.unwrap());
    }

    nodes[3].broadcast("notes", &1, "hello").await.unwrap();
    for (number, mailbox) in broadcasts.iter_mut().enumerate().filter(|(number, _)| *number != 3) {
        let received = tokio::time::timeout(DEADLINE, mailbox.recv()).await;
        let received = received.unwrap_or_else(|_| panic!("{number} got no broadcast")).unwrap();
        assert!(matches!(received.content, Content::Broadcast { .. }), "{received:?}");
    }

    // Calls work between neighbors. Plain messages from other nodes are relayed.
    let calc = nodes[0].register("calc").await.unwrap();
    tokio::spawn(serve(calc));
    let neighbor = nodes[0].view().connected[0].clone();
    let caller = nodes.iter().find(|node| *node.name() == neighbor).unwrap();
    let calc = RemoteRef::name(nodes[0].name().clone(), "calc");
    let sum: i64 = caller.call(&calc, &Request::Add(2, 3), DEADLINE).await.unwrap();
    assert_eq!(sum, 5);

    let mut sink = nodes[0].register("sink").await.unwrap();
    let sink_name = RemoteRef::name(nodes[0].name().clone(), "sink");
    for node in &nodes[1..] {
        node.send(&sink_name, node.name().as_str()).await.unwrap();
        while let Some(received) = sink.recv().await {
            if matches!(received.content, Content::Info(term) if term == Term::text(node.name().as_str()))
            {
                break;
            }
        }
    }

    let unsupported = caller.send_acknowledged(&sink_name, &1, DEADLINE).await;
    assert!(matches!(unsupported, Err(NodeError::Command(CommandError::NotInHyParView(_)))));

    nodes[0].leave().await.unwrap();
    let is_gone = |view: &View| view.members.iter().all(|spec| spec.name() != nodes[0].name());
    for node in &nodes[1..] {
        node.wait_until(DEADLINE, is_gone).await.unwrap();
    }
}

#[tokio::test]
async fn manager_mismatch_error_names_the_setting() {
    let mesh = super::start("a").await;
    let partial = start("b").await;
    for (node, contact, advice) in [(&mesh, &partial, "hyparview"), (&partial, &mesh, "pluggable")]
    {
        let mut events = node.events();
        node.join(contact.address()).await.unwrap();

        let refused = async {
            while let Some(event) = events.next().await {
                if let NodeEvent::Notification(Notification::MembershipRefused { error, .. }) =
                    event
                {
                    return error.to_string();
                }
            }
            panic!("no event");
        };
        let text = tokio::time::timeout(DEADLINE, refused).await.unwrap();
        assert!(text.contains(&format!("--manager {advice}")), "{text}");
    }
}
