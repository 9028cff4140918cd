//! A pub/sub router on three nodes over TCP. One node is killed halfway.
//!
//!     cargo run --release -p partisan-sim --features examples --example router
//!
//! The routers come from `partisan_sim::showcase::applications::router`, which the simulator also
//! tests. The example checks its results and exits with code 1 if one is wrong.

mod common;

use std::collections::BTreeMap;
use std::process::ExitCode;

use common::{DEADLINE, Failure, Say, conclude, demand, eventually};
use partisan_proto::processes::behaviour::ServerProcess;
use partisan_sim::showcase::applications::router::{
    self, Event, Listener, Router, RouterCall, RouterReply, Session,
};
use partisan_tokio::Node;
use partisan_tokio::behaviour::{ServerHandle, StartOptions};

/// How many publishers each node has.
const SESSIONS: usize = 4;
/// How many events each publisher publishes in a round.
const EVENTS: u64 = 250;

#[tokio::main]
async fn main() -> ExitCode {
    conclude(run(&|text| println!("{text}")).await)
}

/// The router of one node, a listener and the publishers.
struct Site {
    router: ServerHandle<Router>,
    listener: ServerHandle<Listener>,
    sessions: Vec<Session>,
}

impl Site {
    async fn start(node: &Node, topic: &str) -> Result<Self, Failure> {
        let options = StartOptions::default().name(router::server_name());
        let channel = router::channel(node.config());
        let router = ServerProcess::new(Router::new(channel));
        let router = node.start_server_with(options, router).await?;
        let listener = node.start_server(Listener::new(vec![topic.to_owned()])).await?;
        let mut sessions = Vec::new();
        for _ in 0..SESSIONS {
            match router.call(&RouterCall::Open).await? {
                RouterReply::Opened(session) => sessions.push(session),
                other => return Err(format!("no session: {other:?}").into()),
            }
        }
        Ok(Self { router, listener, sessions })
    }

    async fn publish(&self, session: usize, topic: &str, what: u64) -> Result<(), Failure> {
        let payload = what.to_be_bytes().to_vec();
        let call = RouterCall::Publish(self.sessions[session], topic.to_owned(), payload);
        match self.router.call(&call).await? {
            RouterReply::Published { .. } => Ok(()),
            other => Err(format!("it was not published: {other:?}").into()),
        }
    }

    /// Publishes one round of events from all sessions.
    async fn publish_all(&self, topic: &str) -> Result<(), Failure> {
        for what in 0..EVENTS {
            for session in 0..SESSIONS {
                self.publish(session, topic, what).await?;
            }
        }
        Ok(())
    }
}

/// The events that a listener received, by session and in arrival order.
#[derive(Default)]
struct Log(BTreeMap<Session, Vec<Event>>);

impl Log {
    /// Adds the events that arrived since the last call. Fails if an event is missing or out of
    /// order.
    async fn listen(&mut self, site: &Site, topic: &str) -> Result<usize, Failure> {
        for event in site.listener.call(&()).await?.events {
            demand(event.topic == topic, "nothing subscribed to this topic")?;
            let of_session = self.0.entry(event.session).or_default();
            let next = of_session.last().map_or(1, |last| last.number + 1);
            let text = format!("event {next} of its session should come, not {}", event.number);
            demand(event.number == next, &text)?;
            of_session.push(event);
        }
        Ok(self.0.values().map(Vec::len).sum())
    }
}

/// Runs the example.
pub(crate) async fn run(say: Say<'_>) -> Result<(), Failure> {
    let mut config = common::quick();
    router::configure(&mut config);
    let cluster = common::three(config).await?;
    let mut sites = Vec::new();
    for node in cluster.nodes() {
        sites.push(Site::start(node, "traffic").await?);
    }
    say("n1, n2 and n3 are one cluster, each with a router, a listener and four publishers");
    await_subscriptions(&sites[0], 2).await?;
    await_subscriptions(&sites[1], 2).await?;
    let mut log = Log::default();

    say("\nn1 and n2 publish, each by four sessions at once, spread over four connections:");
    let before = log.listen(&sites[0], "traffic").await?;
    let (one, other) =
        tokio::join!(sites[0].publish_all("traffic"), sites[1].publish_all("traffic"));
    one?;
    other?;
    let published = SESSIONS * EVENTS as usize;
    await_events(&mut log, &sites[0], before, 2 * published).await?;
    say(&format!("  n1 heard {} events, each session's in its order, none twice", 2 * published));

    say("\nn1 and n2 go on publishing, and n3 is killed meanwhile:");
    let before = log.listen(&sites[0], "traffic").await?;
    let (one, other, ()) = tokio::join!(
        sites[0].publish_all("traffic"),
        sites[1].publish_all("traffic"),
        cluster.kill(2)
    );
    one?;
    other?;
    await_events(&mut log, &sites[0], before, 2 * published).await?;
    say(&format!("  n1 heard all {} of n1 and n2, in order, none twice", 2 * published));
    await_subscriptions(&sites[0], 1).await?;
    say("  n1 sends events to n2 alone from now on");
    cluster.shutdown().await;
    Ok(())
}

/// Waits until a router sends events to this many other nodes.
async fn await_subscriptions(site: &Site, nodes: usize) -> Result<(), Failure> {
    eventually("the routers know the subscriptions", || async {
        let reach = site.router.call(&RouterCall::Reach("traffic".to_owned())).await?;
        Ok(reach == RouterReply::Reach(nodes))
    })
    .await?;
    Ok(())
}

/// Waits until `more` events have arrived in addition to `before`.
async fn await_events(
    log: &mut Log,
    site: &Site,
    before: usize,
    more: usize,
) -> Result<(), Failure> {
    let listening = async {
        let mut interval = tokio::time::interval(std::time::Duration::from_millis(10));
        while log.listen(site, "traffic").await? < before + more {
            interval.tick().await;
        }
        Ok(())
    };
    tokio::time::timeout(DEADLINE, listening).await?
}
