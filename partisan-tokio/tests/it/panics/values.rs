//! The application's values harm only their owner, whether they run or are dropped.

use std::future::pending;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use partisan_proto::config::{HandlerOptions, StoreConfig};
use partisan_proto::interface::{Change, Context, Fetched, Timer};
use partisan_proto::membership::Manager;
use partisan_proto::types::{HandlerName, Instance, MessageId, Ticket};
use partisan_proto::wire::{BroadcastMessage, ControlMessage};
use partisan_proto::{Command, Member, NodeOptions};
use partisan_tokio::calls::Failure;
use partisan_tokio::discovery::{Discover, Discovering, DiscoveryError, Found};
use partisan_tokio::messaging::{BroadcastHandler, HandlerError};
use partisan_tokio::prelude::*;
use partisan_tokio::process::Process;
use partisan_tokio::testing::SimulatedNetwork;
use partisan_tokio::testing::interposition::{Passing, Verdict};
use partisan_tokio::{ExitReason, NodeId, SendOptions};
use tokio::sync::mpsc;

use super::{Bomb, assert_dies, assert_works};
use crate::support::log::Log;
use crate::support::own_process::in_own_process;
use crate::support::{
    DEADLINE, contact, failed, in_network, pair, pass, settings, simulated_pair, simulated_pair_of,
    soon, start_simulated,
};

/// Gives a node a function, a raw function, a spawnable and an interposer that each own a bomb.
fn arm(node: &Node, name: &str) {
    let bomb = Arc::new(Bomb);
    let function = move |(): ()| std::future::ready(Ok::<_, ()>(Arc::strong_count(&bomb)));
    node.register_function(name, function).unwrap();

    let bomb = Arc::new(Bomb);
    let raw = move |_| std::future::ready(Ok(Bytes::from(format!("{bomb:?}"))));
    node.register_function_bytes(&format!("raw-{name}"), raw).unwrap();

    let bomb = Arc::new(Bomb);
    let spawnable = move |_: Process, (): ()| {
        let _bomb = &bomb;
        std::future::ready(())
    };
    node.register_spawnable(name, spawnable).unwrap();
    interpose_owning(node, name, Bomb);
}

fn interpose_owning(node: &Node, name: &str, value: impl Send + 'static) {
    node.interpose(name, move |_: &Passing<'_>| {
        let _owned = &value;
        Verdict::Pass
    });
}

#[tokio::test(start_paused = true)]
async fn functions_and_interposers_that_panic_when_dropped_hang_no_stop() {
    in_own_process(async || {
        let log = Log::install();
        for is_abort in [false, true] {
            let node = start_simulated("a@127.0.0.1").await;
            let mut inbox = node.inbox().unwrap();
            arm(&node, "first");
            arm(&node, "second");

            soon(async { if is_abort { node.abort().await } else { node.shutdown().await } }).await;
            assert!(soon(inbox.recv()).await.is_none());
        }
        assert_eq!(log.complaints("cannot be dropped").len(), 2 * 2 * 4);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn functions_and_interposers_that_panic_when_dropped_can_be_removed() {
    in_own_process(async || {
        let (a, b) = simulated_pair().await;
        arm(&a, "bomb");
        interpose_owning(&a, "bomb", Bomb);
        assert!(a.unregister_function("bomb") && a.unregister_function("raw-bomb"));
        assert!(a.unregister_spawnable("bomb") && a.remove_interposer("bomb"));
        assert_works(&a, &b).await;
    })
    .await;
}

/// Sends a message when it is dropped.
struct Farewell(Node, NodeId);

impl Drop for Farewell {
    fn drop(&mut self) {
        self.0.try_send(self.1, "farewell", &SendOptions::default()).unwrap();
    }
}

#[tokio::test]
async fn an_interposer_can_send_when_it_is_replaced_or_removed() {
    in_own_process(async || {
        let (a, b) = pair().await;
        let mut inbox = b.inbox().unwrap();
        let peer = b.id();
        // On a thread of its own, so that a deadlock fails the test.
        let node = a.clone();
        std::thread::spawn(move || {
            interpose_owning(&node, "other", ());
            interpose_owning(&node, "sender", Farewell(node.clone(), peer));
            interpose_owning(&node, "sender", Farewell(node.clone(), peer));
            node.remove_interposer("sender");
        });
        for _ in 0..2 {
            assert_eq!(soon(inbox.recv()).await.unwrap().decode::<String>().unwrap(), "farewell");
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn processes_that_panic_when_dropped_hang_no_abort() {
    in_own_process(async || {
        let node = start_simulated("a@127.0.0.1").await;
        for bomb in [Bomb, Bomb] {
            let process = async move |_| {
                pending::<()>().await;
                drop(bomb);
            };
            node.spawn(process).await.unwrap();
        }
        soon(node.abort()).await;
    })
    .await;
}

/// Poisons its mutex in its handler, and unwraps it when it is dropped.
#[derive(Debug, Default)]
struct Poisoned(Mutex<()>);

impl Poisoned {
    fn panic(&self) -> ! {
        let _locked = self.0.lock();
        panic!("a bug")
    }
}

impl Drop for Poisoned {
    fn drop(&mut self) {
        drop(self.0.lock().unwrap());
    }
}

impl Protocol for Poisoned {
    type Call = ();
    type Reply = ();
    type Cast = Never;
}

impl AsyncServer for Poisoned {
    async fn handle_call(&mut self, (): (), _: &AsyncContext) {
        self.panic()
    }
}

#[tokio::test(start_paused = true)]
async fn an_async_server_that_panics_and_then_panics_in_its_drop_ends_alone() {
    in_own_process(async || {
        let node = start_simulated("a@127.0.0.1").await;
        let server = node.start_async_server(Poisoned::default()).await.unwrap();
        let error = server.call(&()).await.unwrap_err();
        assert!(error.to_string().contains("panicked"), "{error}");
        assert_works(&node, &node).await;
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_function_that_panics_while_it_is_unregistered_fails_only_its_call() {
    in_own_process(async || {
        let node = start_simulated("a@127.0.0.1").await;
        let poisoned = Poisoned::default();
        let owner = node.clone();
        let function = move |(): ()| -> std::future::Ready<Result<(), ()>> {
            owner.unregister_function("once");
            poisoned.panic()
        };
        node.register_function("once", function).unwrap();

        let error = node.rpc::<_, ()>(node.id(), "once", &(), DEADLINE).await.unwrap_err();
        assert_eq!(error, failed(Failure::Exited(ExitReason::panicked("a bug"))));
        assert_works(&node, &node).await;
    })
    .await;
}

/// A manager that panics at its first command, and again when it is dropped.
#[derive(Debug)]
struct BuggyManager(Member, Poisoned);

impl Manager for BuggyManager {
    fn start(&mut self, _: &mut Context<'_>) {}

    fn command(&mut self, _: &mut Context<'_>, _: Ticket, _: Command) {
        self.1.panic()
    }

    fn change(&mut self, _: &mut Context<'_>, _: &Change) {}

    fn receive(
        &mut self,
        _: &mut Context<'_>,
        _: Instance,
        _: ControlMessage,
    ) -> Result<(), Box<ControlMessage>> {
        Ok(())
    }

    fn fire(&mut self, _: &mut Context<'_>, _: Timer) {}

    fn members(&self) -> Vec<Member> {
        vec![self.0.clone()]
    }

    fn member(&self, _: NodeId) -> Option<Member> {
        None
    }

    fn fingerprint(&self) -> u64 {
        0
    }
}

#[tokio::test(start_paused = true)]
async fn a_manager_that_panics_ends_the_node_but_not_the_program() {
    in_own_process(async || {
        let log = Log::install();
        let manager = |options: &NodeOptions| {
            let me = Member { incarnation: options.incarnation, spec: options.spec.clone().into() };
            Ok(Box::new(BuggyManager(me, Poisoned::default())) as Box<dyn Manager>)
        };
        let settings = in_network(&SimulatedNetwork::new(1), settings("a@127.0.0.1"));
        let node = Node::start_with(settings, manager).await.unwrap();

        soon(node.leave()).await.unwrap_err();
        assert_dies(&node, &log, "event loop", "a bug").await;
    })
    .await;
}

/// An error that panics when it is formatted.
#[derive(Debug)]
struct Unprintable;

impl std::fmt::Display for Unprintable {
    fn fmt(&self, _: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        panic!("a bug")
    }
}

impl std::error::Error for Unprintable {}

/// Goes wrong in the given way.
async fn misbehave(how: &str) -> HandlerError {
    match how {
        "panics" => panic!("a bug"),
        "fails" => "the database is down".into(),
        "cannot say why it fails" => Box::new(Unprintable),
        _ => {
            let _bomb = Bomb;
            pending().await
        }
    }
}

const MISBEHAVIORS: [&str; 3] = ["panics", "cannot say why it fails", "panics when canceled"];

/// A store whose first merge [misbehaves](misbehave). It reports the others.
pub(super) struct TouchyStore {
    first_merge: Option<&'static str>,
    merged: mpsc::UnboundedSender<()>,
    _bomb: Bomb,
}

impl TouchyStore {
    pub(super) fn new(first_merge: &'static str) -> (Self, mpsc::UnboundedReceiver<()>) {
        let (merged, receiver) = mpsc::unbounded_channel();
        (Self { first_merge: Some(first_merge), merged, _bomb: Bomb }, receiver)
    }
}

impl BroadcastHandler for TouchyStore {
    async fn merge(&mut self, _: Arc<BroadcastMessage>) -> Result<bool, HandlerError> {
        match self.first_merge.take() {
            Some(how) => Err(misbehave(how).await),
            None => Ok(self.merged.send(()).is_ok()),
        }
    }

    async fn is_stale(&mut self, _: MessageId, _: Bytes) -> bool {
        false
    }

    async fn fetch(&mut self, _: MessageId, _: Bytes) -> Fetched {
        Fetched::Missing
    }
}

/// Two nodes whose handler `kv` has a store of the application.
pub(super) async fn pair_with_store() -> (Node, Node) {
    let [a, b] = ["a@127.0.0.1", "b@127.0.0.1"].map(|name| {
        let mut settings = settings(name);
        let options = HandlerOptions { store: StoreConfig::Application, ..Default::default() };
        settings.config.broadcast.handlers.insert(HandlerName::new("kv").unwrap(), options);
        settings.driver.answer_deadline = Duration::from_millis(100);
        settings
    });
    simulated_pair_of(a, b).await
}

#[tokio::test(start_paused = true)]
async fn a_store_stays_in_use_whatever_a_merge_does() {
    in_own_process(async || {
        let _log = Log::install();
        for how in MISBEHAVIORS {
            let (a, b) = pair_with_store().await;
            let (store, mut merged) = TouchyStore::new(how);
            let registration = a.keep_broadcasts("kv", store).unwrap();
            b.broadcast("kv", "value").await.unwrap();
            soon(merged.recv()).await.expect(how);
            drop(registration);
            assert_works(&a, &b).await;
        }
    })
    .await;
}

/// A provider whose first lookup [misbehaves](misbehave). The others find the peer.
struct TouchyProvider {
    first_lookup: Option<&'static str>,
    peer: Node,
    _bomb: Bomb,
}

impl Discover for TouchyProvider {
    fn discover(&mut self) -> Discovering<'_> {
        Box::pin(async {
            match self.first_lookup.take() {
                Some(how) => Err(DiscoveryError::Other(misbehave(how).await)),
                None => Ok(Found { contacts: vec![contact(&self.peer)], again: DEADLINE }),
            }
        })
    }
}

#[tokio::test(start_paused = true)]
async fn discovery_goes_on_whatever_a_lookup_does() {
    in_own_process(async || {
        for how in MISBEHAVIORS {
            let network = SimulatedNetwork::new(1);
            let start = async |name| Node::start(in_network(&network, settings(name))).await;
            let a = start("a@127.0.0.1").await.unwrap();
            let b = start("b@127.0.0.1").await.unwrap();
            let provider = TouchyProvider { first_lookup: Some(how), peer: b.clone(), _bomb: Bomb };
            a.discover(provider).detach();

            pass(2 * DEADLINE).await;
            assert!(a.is_connected(b.id()), "{how}");
            // This ends the discovery, which drops its provider.
            a.leave().await.unwrap();
            pass(DEADLINE).await;
            assert_works(&a, &a).await;
        }
    })
    .await;
}
