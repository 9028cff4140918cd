//! Explicitly configured ("stated") concurrency limits of keyed servers, over TCP.

use std::time::Duration;

use partisan_tokio::behaviour::{AsyncContext, AsyncServer, Never, Protocol};
use partisan_tokio::leases::LeaseOptions;
use partisan_tokio::{Keyed, KeyedOptions};
use tokio::sync::{mpsc, oneshot};

use crate::support::{DEADLINE, driver, joined};

/// A mock database client. It replies to `None` immediately. For any other call it sends the test a
/// handle, and blocks until the test drops it.
#[derive(Debug)]
struct Client(mpsc::UnboundedSender<oneshot::Sender<()>>);

impl Protocol for Client {
    type Call = Option<()>;
    type Reply = ();
    type Cast = Never;
}

impl AsyncServer for Client {
    async fn handle_call(&mut self, query: Option<()>, _: &AsyncContext) {
        if query.is_some() {
            let (end, ended) = oneshot::channel();
            self.0.send(end).unwrap();
            _ = ended.await;
        }
    }
}

#[tokio::test]
async fn server_kinds_share_a_configured_concurrency_limit_that_the_metrics_name() {
    let cluster = joined(2, driver()).await;
    let (host, caller) = (cluster.node(0), cluster.node(1));
    let voters = LeaseOptions::single_node(&host.name());
    let leases = host.leases(voters).await.unwrap();
    let (sender, mut queries) = mpsc::unbounded_channel();
    let start = async |kind| {
        let options = KeyedOptions::new(kind).unwrap().shared_concurrency("database", 2);
        let sender = sender.clone();
        let hosted = Keyed::start(&leases, options.clone(), move |_| Client(sender.clone()));
        let hosted = hosted.await.unwrap();
        let client = Keyed::<Client>::client(caller, options).await.unwrap();
        for key in ["a", "b", "c"] {
            client.call_with(key, &None, DEADLINE).await.unwrap();
        }
        (hosted, client)
    };
    let (_, accounts) = start("accounts").await;
    let (hosted_orders, orders) = start("orders").await;
    let query = |kind: &Keyed<Client>, key: &'static str| {
        let kind = kind.clone();
        tokio::spawn(async move { kind.call_with(key, &Some(()), DEADLINE).await })
    };

    let running = [query(&accounts, "a"), query(&orders, "a")];
    let ends = [queries.recv().await.unwrap(), queries.recv().await.unwrap()];
    let waiting = query(&accounts, "b");
    while hosted_orders.counts().shed_by_limit().stated == 0 {
        orders.call_with("b", &Some(()), Duration::from_millis(100)).await.unwrap_err();
    }
    orders.call_with("c", &None, DEADLINE).await.expect("a read from memory passes");
    assert!(queries.is_empty(), "the limit is exceeded");
    let metrics = host.metrics_text().await;
    let shed = |limit| {
        let labels = format!("kind=\"orders\",limit=\"{limit}\"");
        let line = metrics.lines().find(|line| line.contains(&labels)).unwrap();
        assert!(line.starts_with("partisan_keyed_shed_total"), "{line}");
        !line.ends_with(" 0")
    };
    assert_eq!([shed("stated"), shed("automatic")], [true, false], "{metrics}");

    drop(ends);
    drop(queries.recv().await);
    for call in running.into_iter().chain([waiting]) {
        assert_eq!(call.await.unwrap(), Ok(()));
    }
}
