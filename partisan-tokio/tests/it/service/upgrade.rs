//! A rolling upgrade and rollback between two versions of a typed interface, in separate OS
//! processes.

use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

use partisan_test_features::socket_dir;
use partisan_tokio::KeyedError;
use partisan_tokio::behaviour::interface;
use partisan_tokio::prelude::*;
use tokio::runtime::Runtime;

use super::processes::child;
use crate::support::program::DEADLINE;
use crate::support::{eventually, tcp_config};

const VERSION: &str = "VERSION_OF_THE_INTERFACE";
const LEASES: &str = "leases = { voters = ['old@127.0.0.1'], length = '3s' }";
const KEYS: u32 = 12;

#[interface(name = "Device")]
trait Old {
    async fn heartbeat(&mut self, battery: u8) -> u8;
}

#[interface(name = "Device")]
trait New {
    async fn reboot(&mut self);
    async fn heartbeat(&mut self, signal: Option<u8>, battery: u8) -> u8;
}

#[derive(Debug)]
struct OldSensor;

#[interface]
impl Old for OldSensor {
    async fn heartbeat(&mut self, battery: u8) -> u8 {
        battery
    }
}

#[derive(Debug)]
struct NewSensor;

#[interface]
impl New for NewSensor {
    async fn reboot(&mut self) {}

    async fn heartbeat(&mut self, _: Option<u8>, battery: u8) -> u8 {
        battery
    }
}

#[derive(Debug, Default)]
struct Tally {
    rounds: AtomicU32,
    /// The `reboot` calls that old hosts have rejected: in total, and in the last round.
    refused: AtomicU32,
    refused_last: AtomicU32,
    failures: Mutex<Vec<KeyedError>>,
}

fn kind() -> KeyedOptions {
    KeyedOptions::new("devices").unwrap()
}

async fn host<S: AsyncServer>(create: fn(Activation) -> S) {
    let service = Service::start(ServiceOptions::from_env().toml(LEASES)).await.unwrap();
    let devices = Keyed::start(service.leases().unwrap(), kind(), create).await.unwrap();
    // A host gets shards only once its service runs.
    tokio::join!(service.run(), async {
        eventually(|| devices.counts().shards() > 0).await;
        println!("listens, and has keys");
    });
}

async fn client<P: Protocol>(name: &str) -> (Service, Keyed<P>) {
    let settings =
        Settings::new(NodeName::new(&format!("{name}@127.0.0.1")).unwrap()).config(tcp_config());
    let service = Service::start(ServiceOptions::from(settings).toml(LEASES)).await.unwrap();
    let devices = Keyed::client(service.node(), kind()).await.unwrap();
    (service, devices)
}

/// Calls every key through both versions of the interface, and records the outcomes in `tally`.
async fn call_forever(old: Keyed<OldProtocol>, new: Keyed<NewProtocol>, tally: Arc<Tally>) {
    loop {
        let mut refused = 0;
        for key in (0..KEYS).map(|key| key.to_string()) {
            let old = old.key(&key).with_timeout(DEADLINE);
            let new = new.key(&key).with_timeout(DEADLINE);
            for outcome in [old.heartbeat(80).await, new.heartbeat(Some(3), 80).await] {
                let outcome = outcome.map(|battery| assert_eq!(battery, 80));
                tally.failures.lock().unwrap().extend(outcome.err());
            }

            match new.reboot().await {
                Err(KeyedError::Incompatible(why)) if why.contains("`reboot`") => refused += 1,
                outcome => tally.failures.lock().unwrap().extend(outcome.err()),
            }
        }

        tally.refused.fetch_add(refused, Relaxed);
        tally.refused_last.store(refused, Relaxed);
        tally.rounds.fetch_add(1, Relaxed);
    }
}

/// Runs in the long tier, because the voter first waits for the length of a lease.
#[test]
#[ignore = "long tier"]
fn only_the_new_method_fails_and_only_on_old_hosts() {
    const TEST: &str = "upgrade::only_the_new_method_fails_and_only_on_old_hosts";
    let runtime = Runtime::new().unwrap();
    match std::env::var(VERSION).as_deref() {
        Ok("old") => return runtime.block_on(host(|_| OldSensor)),
        Ok(_) => return runtime.block_on(host(|_| NewSensor)),
        Err(_) => {}
    }
    let (voter, old) = runtime.block_on(client("old"));
    let (other, new) = runtime.block_on(client("new"));
    runtime.block_on(other.node().join(&*voter.node().spec())).unwrap();
    let tally = Arc::new(Tally::default());
    runtime.spawn(call_forever(old, new, Arc::clone(&tally)));

    let directory = socket_dir();
    let contact = voter.node().spec().addresses()[0].to_string();
    let start = |number: usize, version| {
        let variables = [("PARTISAN_JOIN", &*contact), (VERSION, version)];
        child(TEST, directory.path(), &format!("host{number}"), &variables)
    };
    let mut hosts = [0, 1, 2].map(|number| start(number, "old"));
    for (version, refused) in [("new", 0), ("old", KEYS)] {
        for (number, host) in hosts.iter_mut().enumerate() {
            host.signal("TERM");
            assert_eq!(host.await_exit(), Some(0));
            *host = start(number, version);
        }
        runtime.block_on(eventually(|| tally.refused_last.load(Relaxed) == refused));
        println!("all hosts are {version}, after rounds of {} calls: {tally:?}", 3 * KEYS);
    }
    assert_eq!(*tally.failures.lock().unwrap(), []);
}
