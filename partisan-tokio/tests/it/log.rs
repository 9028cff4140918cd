//! The log names the cause of a failure, at a limited rate, and without the application's bytes.
#![cfg(target_os = "linux")]

use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

use partisan_proto::types::Refusal;
use partisan_proto::wire::{Frame, Hello};
use partisan_tokio::Contact;
use partisan_tokio::calls::Failure;
use partisan_tokio::leases::LeaseOptions;
use partisan_tokio::prelude::*;
use serde::{Deserialize, Serialize};

use crate::support::log::Log;
use crate::support::own_process::{in_own_network, in_own_process};
use crate::support::{
    DEADLINE, address, contact, eventually, failed, me, pass, poll_delay, settings, simulated_pair,
    soon, start, start_simulated,
};

const SECRET: &str = "a password";

/// A reply that only a self-describing message can carry.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Sparse {
    #[serde(skip_serializing_if = "Option::is_none")]
    note: Option<String>,
}

#[derive(Debug)]
struct Notes;

impl Protocol for Notes {
    type Call = ();
    type Reply = Sparse;
    type Cast = bool;
}

impl AsyncServer for Notes {
    async fn handle_call(&mut self, (): (), _: &AsyncContext) -> Sparse {
        Sparse::default()
    }
}

#[tokio::test(start_paused = true)]
async fn undecodable_casts_are_logged_by_their_length_and_at_a_limited_rate() {
    in_own_process(async || {
        let log = Log::install();
        let node = start_simulated("a@127.0.0.1").await;
        let server = node.start_async_server(Notes).await.unwrap();
        let mistyped = node.server::<Messages<(), (), String>>(server.process().unwrap());
        for _ in 0..100 {
            mistyped.cast(&SECRET.into()).await;
        }

        eventually(|| node.counters().reported_warnings == 100).await;
        assert_eq!(log.complaints("a cast of another type").len(), 10);
        assert_eq!(log.complaints(" bytes").len(), 10);
        assert_eq!(log.complaints(SECRET).len(), 0);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_reply_that_does_not_serialize_is_logged_by_its_server() {
    in_own_process(async || {
        let log = Log::install();
        let node = start_simulated("a@127.0.0.1").await;
        let server = node.start_async_server(Notes).await.unwrap();
        for _ in 0..20 {
            assert_eq!(server.call(&()).await.unwrap_err(), failed(Failure::NotUnderstood));
        }

        let lines = log.complaints("log::Sparse` cannot be sent");
        assert!(lines.len() == 10 && lines[0].contains("skip_serializing_if"), "{lines:?}");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn each_cause_of_a_failed_rpc_cast_is_logged_once() {
    in_own_process(async || {
        let log = Log::install();
        let (a, b) = simulated_pair().await;
        a.register_function("works", async |_: String| Ok::<_, ()>(())).unwrap();
        a.register_function("takes-a-flag", async |_: bool| Ok::<_, ()>(())).unwrap();
        a.register_function("refuses", async |text: String| Err::<(), _>(text)).unwrap();

        for caller in [&a, &b] {
            for function in ["works", "missing", "takes-a-flag", "refuses"].repeat(20) {
                caller.rpc_cast(a.id(), function, SECRET, DEADLINE).await.unwrap();
            }
        }
        pass(Duration::from_secs(1)).await;

        for line in [
            "`missing` failed: there is no such function",
            "`takes-a-flag` failed: its argument has another type",
            "`refuses` failed: the function returned an error",
        ] {
            assert_eq!(log.complaints(line).len(), 2, "{line}");
        }
        assert_eq!((log.complaints("rpc_cast").len(), log.complaints(SECRET).len()), (6, 0));
    })
    .await;
}

#[tokio::test]
async fn a_dial_that_the_system_refuses_is_logged_once_with_its_error() {
    in_own_network(async || {
        let log = Log::install();
        let rule = ["route", "add", "prohibit", "192.0.2.1"];
        assert!(std::process::Command::new("ip").args(rule).status().unwrap().success());
        let node = start("a@127.0.0.1").await;
        node.join(Contact::at(address("192.0.2.1:9000"))).await.unwrap();

        eventually(|| node.counters().protocol.open_failed >= 3).await;
        let line = log.complaint("the operating system refused a dial");
        assert!(line.contains("(os error 13)") && line.contains("192.0.2.1:9000"), "{line}");
    })
    .await;
}

#[tokio::test]
async fn a_deleted_state_directory_is_named_and_stays_deleted() {
    in_own_process(async || {
        let log = Log::install();
        let parent = tempfile::tempdir().unwrap();
        let directory = parent.path().join("state");
        let node = Node::start(settings("a@127.0.0.1").state_dir(&directory)).await.unwrap();
        let assert_is_named = async |subject: &str| {
            let error = soon(async {
                loop {
                    match node.health().await.map_err(|error| error.to_string()) {
                        Err(error) if error.contains(subject) => return error,
                        _ => poll_delay().await,
                    }
                }
            });
            let error = error.await;
            assert!(error.contains("state is missing") && !error.contains("free space"), "{error}");
            log.complaint(&format!("the {subject} cannot be stored"));
        };
        // The sidecar file ends the first write of the membership.
        eventually(|| directory.join(format!("membership-{}.manager", node.id())).exists()).await;
        std::fs::rename(&directory, parent.path().join("trash")).unwrap();

        let leases = node.leases(LeaseOptions::single_node(&node.name())).await.unwrap();
        let holder = me(&node).await;
        let lease = leases.hold("writer", holder.id()).await.unwrap();
        tokio::select! {
            token = lease.fence() => panic!("{token:?} is not stored"),
            () = assert_is_named("fencing token") => {}
        }

        let peer = start("b@127.0.0.1").await;
        peer.sync_join(contact(&node), DEADLINE).await.unwrap();
        eventually(|| node.counters().persist_failures >= 2).await;
        assert_is_named("membership").await;
        assert!(!directory.exists());
    })
    .await;
}

/// Blocks its thread in each call, until the sender of its channel is gone.
#[derive(Debug)]
struct Blocker(Arc<Mutex<mpsc::Receiver<()>>>);

impl Protocol for Blocker {
    type Call = ();
    type Reply = ();
    type Cast = Never;
}

impl AsyncServer for Blocker {
    async fn handle_call(&mut self, (): (), _: &AsyncContext) {
        _ = self.0.lock().unwrap().recv();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 3)]
#[ignore = "waits for 5 s of real time"]
async fn a_keyed_handler_that_blocks_its_thread_is_logged_and_may_still_reply() {
    in_own_process(async || {
        let log = Log::install();
        let node = start("a@127.0.0.1").await;
        let leases = node.leases(LeaseOptions::single_node(&node.name())).await.unwrap();
        let (unblock, blocked) = mpsc::channel();
        let blocked = Arc::new(Mutex::new(blocked));
        let create = move |_| Blocker(Arc::clone(&blocked));
        let keyed = Keyed::start(&leases, KeyedOptions::new("blockers").unwrap(), create).await;
        let keyed = keyed.unwrap();

        let watch = async {
            eventually(|| !log.complaints("has blocked its thread").is_empty()).await;
            drop(unblock);
        };
        let (reply, ()) = tokio::join!(keyed.call_with("stuck", &(), 2 * DEADLINE), watch);
        reply.unwrap();
        assert!(log.complaint("has blocked its thread").contains("\"stuck\" in `blockers`"));
    })
    .await;
}

#[tokio::test]
async fn a_node_before_0_2_1_is_refused_with_one_warning() {
    in_own_process(async || {
        let log = Log::install();
        let node = start("a@127.0.0.1").await;
        let cluster = node.config().cluster.clone();
        let channel = "membership".parse().unwrap();
        let mut hello = Hello::of_stranger(cluster, "old@h".parse().unwrap(), channel, [7; 32]);
        hello.features &= !(1 << 32);

        for _ in 0..3 {
            let mut raw = crate::support::RawPeer::connect(&node).await;
            raw.send(&Frame::Hello(Box::new(hello.clone()))).await;
            assert_eq!(raw.frames_until_closed().await, [Frame::Refuse(Refusal::Version.into())]);
        }
        assert_eq!(log.complaints("upgrade the whole cluster to 0.2.1 first").len(), 1);
    })
    .await;
}
