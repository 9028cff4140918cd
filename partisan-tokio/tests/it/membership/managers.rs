//! Membership managers from settings and from the application, neighbors, and cost oracles.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use crate::support::{
    DEADLINE, contact, next_broadcast, notified, pair, settings, soon, tcp_config,
};
use partisan_proto::config::{ManagerConfig, PluggableConfig};
use partisan_proto::interface::{Change, Context, Question, QuestionId, Response, Timer};
use partisan_proto::membership::pluggable::Pluggable;
use partisan_proto::membership::{Manager, Views};
use partisan_proto::types::{Instance, Ticket};
use partisan_proto::wire::ControlMessage;
use partisan_proto::{Command, Member, NodeSpec};
use partisan_tokio::membership::{CostOracle, Notification, Tag};
use partisan_tokio::messaging::Overflow;
use partisan_tokio::settings::Config;
use partisan_tokio::{Node, NodeId, SendOptions, Settings};

#[tokio::test]
async fn neighbors_are_reported_and_listed() {
    let (a, b) = pair().await;
    let mut events = a.events();
    a.wait_until(DEADLINE, |view| view.neighbors.len() == 1).await.unwrap();
    assert_eq!(*a.neighbors(), [b.instance()]);

    b.abort().await;
    let gone = Notification::NeighborDown { node: b.id() };
    notified(&mut events, |note| *note == gone).await;
    a.wait_until(DEADLINE, |view| view.neighbors.is_empty()).await.unwrap();

    let c = Node::start(settings("c@127.0.0.1")).await.unwrap();
    c.sync_join(contact(&a), DEADLINE).await.unwrap();
    let here = Notification::NeighborUp { instance: c.instance() };
    notified(&mut events, |note| *note == here).await;
}

/// Connects two nodes with this manager, and checks a relayed message and a broadcast.
async fn check_manager(manager: &str, tags: [&str; 2], is_it: fn(&ManagerConfig) -> bool) {
    let mut nodes = Vec::new();
    for (name, tag) in ["a@127.0.0.1", "b@127.0.0.1"].into_iter().zip(tags) {
        // `manager` continues the TOML table header, so it includes the closing bracket.
        let settings = Settings::from_toml(&format!("name = '{name}'\n[config.manager.{manager}"));
        let mut settings = settings.unwrap();
        assert!(is_it(&settings.config.manager), "{manager}");
        settings.config = Config { manager: settings.config.manager.clone(), ..tcp_config() };
        settings.tags = (!tag.is_empty()).then(|| Tag::new(tag).unwrap()).into_iter().collect();
        nodes.push(Node::start(settings).await.unwrap());
    }

    let [a, b] = nodes.try_into().unwrap();
    b.sync_join(contact(&a), DEADLINE).await.unwrap();
    b.wait_until(DEADLINE, |view| !view.neighbors.is_empty()).await.unwrap();

    let mut inbox = a.inbox().unwrap();
    let mut told = a.broadcasts("default", Overflow::Wait).unwrap();
    b.send(a.id(), "to you", &SendOptions::default().relay()).await.unwrap();
    assert_eq!(soon(inbox.recv()).await.unwrap().decode::<String>().unwrap(), "to you");
    b.broadcast("default", "to all").await.unwrap();
    assert_eq!(next_broadcast(&mut told).await.decode::<String>().unwrap(), "to all");

    let views = b.views().await.unwrap();
    // These two managers have no views.
    let plain = manager.starts_with("pluggable]") || manager == "static]";
    assert_eq!(views.active.contains(&a.id()), !plain, "{manager}: {views:?}");

    b.shutdown().await;
    a.shutdown().await;
}

#[tokio::test]
async fn every_manager_can_be_chosen_in_the_settings() {
    let pluggable = |config: &ManagerConfig| matches!(config, ManagerConfig::Pluggable(_));
    check_manager("pluggable]\nfanout = 2", ["", ""], pluggable).await;
    check_manager("pluggable.strategy.scamp-v1]\ncopies = 2", ["", ""], pluggable).await;
    check_manager("pluggable.strategy.scamp-v2]", ["", ""], pluggable).await;

    let hyparview = |config: &ManagerConfig| matches!(config, ManagerConfig::HyParView(_));
    check_manager(
        "hyparview]\nactive_size = 3\n[config.manager.hyparview.xbot]",
        ["", ""],
        hyparview,
    )
    .await;

    let star = |config: &ManagerConfig| matches!(config, ManagerConfig::ClientServer(_));
    check_manager("client-server]\nservers = 1", ["server", "client"], star).await;

    let fixed = |config: &ManagerConfig| matches!(config, ManagerConfig::Static(_));
    check_manager("static]", ["", ""], fixed).await;
}

/// The full mesh manager, which also asks for the cost of each link.
#[derive(Debug)]
struct CostAsking {
    inner: Pluggable,
    /// The sum of all costs that the oracle returned. An unknown cost counts as 1,000.
    cost: Arc<AtomicU32>,
}

impl Manager for CostAsking {
    fn start(&mut self, cx: &mut Context<'_>) {
        self.inner.start(cx);
    }

    fn command(&mut self, cx: &mut Context<'_>, ticket: Ticket, command: Command) {
        self.inner.command(cx, ticket, command);
    }

    fn change(&mut self, cx: &mut Context<'_>, change: &Change) {
        self.inner.change(cx, change);
        if let Change::NeighborUp { instance } = change
            && let Some(member) = self.inner.member(instance.node)
        {
            cx.ask(Question::Cost { node: instance.node, spec: member.spec });
        }
    }

    fn receive(
        &mut self,
        cx: &mut Context<'_>,
        from: Instance,
        message: ControlMessage,
    ) -> Result<(), Box<ControlMessage>> {
        self.inner.receive(cx, from, message)
    }

    fn answered(&mut self, _: &mut Context<'_>, _: QuestionId, response: &Response) {
        if let Response::Cost(cost) = response {
            self.cost.fetch_add(cost.unwrap_or(1_000), Ordering::SeqCst);
        }
    }

    fn fire(&mut self, cx: &mut Context<'_>, timer: Timer) {
        self.inner.fire(cx, timer);
    }

    fn members(&self) -> Vec<Member> {
        self.inner.members()
    }

    fn member(&self, node: NodeId) -> Option<Member> {
        self.inner.member(node)
    }

    fn views(&self) -> Views {
        self.inner.views()
    }

    fn fingerprint(&self) -> u64 {
        self.inner.fingerprint()
    }
}

/// Every link costs 7, except that the cost to nodes named c is unknown, and that the oracle panics
/// for nodes named d.
struct Seven;

impl CostOracle for Seven {
    async fn cost(&mut self, spec: Arc<NodeSpec>) -> Option<u32> {
        match &spec.name().as_str()[..1] {
            "c" => None,
            "d" => panic!("on purpose"),
            _ => Some(7),
        }
    }
}

#[tokio::test]
async fn a_custom_manager_runs_and_the_cost_oracle_answers_its_queries() {
    let cost = Arc::new(AtomicU32::new(0));
    let told = Arc::clone(&cost);
    let a = Node::start_with(settings("a@127.0.0.1"), |options| {
        let me = options.me();
        let config = PluggableConfig::default();
        let inner = Pluggable::new(&me, config, &options.seed, options.snapshot.clone())?;
        Ok(Box::new(CostAsking { inner, cost: told }))
    });
    let a = a.await.unwrap();
    let oracle = a.tell_costs(Seven).unwrap();
    assert!(a.tell_costs(Seven).is_err(), "one at a time");

    let mut expected = 0;
    let mut nodes = Vec::new();
    // The costs to `c` and `d` are unknown, which the manager counts as 1,000.
    for (name, answer) in [("b", 7), ("c", 1_000), ("d", 1_000), ("e", 7)] {
        let node = Node::start(settings(&format!("{name}@127.0.0.1"))).await.unwrap();
        node.sync_join(contact(&a), DEADLINE).await.unwrap();
        expected += answer;
        crate::support::eventually(|| cost.load(Ordering::SeqCst) == expected).await;
        nodes.push(node);
    }

    // Without an oracle, every cost is unknown.
    drop(oracle);
    let f = Node::start(settings("f@127.0.0.1")).await.unwrap();
    f.sync_join(contact(&a), DEADLINE).await.unwrap();
    crate::support::eventually(|| cost.load(Ordering::SeqCst) == expected + 1_000).await;
    assert_eq!(a.members().len(), 6);
}
