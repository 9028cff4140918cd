//! The first use of groups, topics, leases and keyed servers, and subscriptions to them.

use partisan_tokio::behaviour::{AsyncContext, AsyncServer, Protocol};
use partisan_tokio::leases::LeaseOptions;
use partisan_tokio::{Keyed, KeyedOptions, Node, TopicEvent};

use super::{SETTLE, at_each_moment, processes_of};
use crate::support::{me, pass, soon, start_simulated};

#[derive(Debug)]
struct Cart;

impl Protocol for Cart {
    type Call = ();
    type Reply = ();
    type Cast = ();
}

impl AsyncServer for Cart {
    async fn handle_call(&mut self, (): (), _: &AsyncContext) {}
}

fn single_voter(node: &Node) -> LeaseOptions {
    LeaseOptions::single_node(&node.name())
}

/// Drops a node's first use of a service, while another task uses it too. `use_service` returns a
/// check that must pass afterward.
async fn drop_first_use<C: AsyncFnOnce()>(
    start: impl AsyncFn(&Node),
    use_service: impl AsyncFn(&Node) -> C,
) {
    for is_concurrent in [false, true] {
        at_each_moment(async |cancel| {
            let node = start_simulated("a@one").await;
            let first = cancel.run(start(&node));
            let check = if is_concurrent {
                tokio::join!(biased; first, soon(use_service(&node))).1
            } else {
                first.await;
                soon(use_service(&node)).await
            };
            pass(SETTLE).await;
            check().await;
        })
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn groups_work_after_a_dropped_first_use() {
    let start = async |node: &Node| drop(node.group("lobby").await.unwrap());
    drop_first_use(start, async |node| {
        let member = me(node).await;
        let group = node.group("kitchen").await.unwrap();
        group.join(member.id()).await.unwrap();
        async move || assert_eq!(group.processes().await.unwrap(), [member.id()])
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn topics_work_after_a_dropped_first_use() {
    let start = async |node: &Node| drop(node.topic::<u32>("prices").await.unwrap());
    drop_first_use(start, async |node| {
        let topic = node.topic::<u32>("prices").await.unwrap();
        let mut subscriber = topic.subscribe().await.unwrap();
        async move || {
            topic.publish(&7).await.unwrap();
            assert_eq!(soon(subscriber.recv()).await, Some(TopicEvent::Message(7)));
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn leases_work_after_a_dropped_first_use() {
    let start = async |node: &Node| drop(node.leases(single_voter(node)).await.unwrap());
    drop_first_use(start, async |node| {
        let holder = me(node).await;
        let leases = node.leases(single_voter(node)).await.unwrap();
        leases.hold("writer", holder.id()).await.unwrap();
        async move || assert_eq!(leases.holder("writer").await, Ok(Some(holder.id())))
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_dropped_hold_leaves_no_lease() {
    at_each_moment(async |cancel| {
        let node = start_simulated("a@one").await;
        let holder = me(&node).await;
        let leases = node.leases(single_voter(&node)).await.unwrap();
        let lease = cancel.run(leases.hold("writer", holder.id())).await;
        assert_eq!(leases.holder("writer").await, Ok(lease.map(|_| holder.id())));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_dropped_keyed_host_or_client_does_not_block_its_kind() {
    let options = KeyedOptions::new("carts").unwrap();
    for is_client in [false, true] {
        at_each_moment(async |cancel| {
            let node = start_simulated("a@one").await;
            let leases = node.leases(single_voter(&node)).await.unwrap();
            let first = async {
                match is_client {
                    true => Keyed::<Cart>::client(&node, options.clone()).await,
                    false => Keyed::start(&leases, options.clone(), |_| Cart).await,
                }
            };
            if cancel.run(first).await.is_none() {
                let carts = Keyed::start(&leases, options.clone(), |_| Cart).await.unwrap();
                carts.call("ada", &()).await.unwrap();
            }
        })
        .await;
    }
}

/// Drops a subscription on a node whose services run.
async fn drop_subscription<T>(subscribe: impl AsyncFn(&Node) -> T) {
    at_each_moment(async |cancel| {
        let node = start_simulated("a@one").await;
        node.topic::<u32>("prices").await.unwrap();
        let before = processes_of(&node).await;
        if cancel.run(subscribe(&node)).await.is_none() {
            assert_eq!(processes_of(&node).await, before);
            soon(subscribe(&node)).await;
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_dropped_subscription_leaves_no_process() {
    let lobby = async |node: &Node| node.group("lobby").await.unwrap();
    drop_subscription(async |node| lobby(node).await.changes().await.unwrap()).await;
    drop_subscription(async |node| lobby(node).await.follow().await.unwrap()).await;
    drop_subscription(async |node| lobby(node).await.follow_shared().await.unwrap()).await;
    drop_subscription(async |node| {
        node.topic::<u32>("prices").await.unwrap().subscribe().await.unwrap()
    })
    .await;
}
