//! Runs the examples with custom mio event loops over real TCP, in a cluster with tokio nodes.

#[expect(dead_code, reason = "its `main` does not run here")]
#[path = "../../../partisan-proto/examples/mio.rs"]
mod example;
#[expect(dead_code, reason = "its `main` does not run here")]
#[path = "../../../partisan-tokio/examples/tick/main.rs"]
mod tick;

use std::time::Duration;

use bytes::Bytes;
use partisan_proto::config::Secret;
use partisan_proto::interface::Snapshot;
use partisan_proto::processes::behaviour::ServerRef;
use partisan_proto::wire::Destination;
use partisan_proto::{Contact, SendReliable};
use partisan_tokio::settings::EncryptionMode;
use partisan_tokio::{Node, SendOptions, Settings};

use example::{Counter, Driver};

const SECRET: &str = "a secret of the cluster";
const MESSAGES: u32 = 2000;

/// Counts the messages in the inbox, which must arrive in order. On an empty message, it sends the
/// count back and stops the node.
fn run(mut driver: Driver) {
    let mut count = 0_u32;
    while !driver.endpoint.is_stopped() {
        driver.turn(None).unwrap();
        let now = driver.now();
        let endpoint = &mut driver.endpoint;
        while endpoint.poll_event().is_some() {}
        while let Some(message) = endpoint.recv(&Destination::Inbox) {
            if message.payload.is_empty() {
                let answer = SendReliable::new(message.from, count.to_le_bytes().to_vec());
                endpoint.send_reliable(now, answer).unwrap();
                endpoint.stop(now);
            } else {
                assert_eq!(message.payload[..4], count.to_le_bytes());
                count += 1;
            }
        }
    }
}

#[tokio::test]
async fn the_loop_on_mio_is_an_encrypted_member_and_supervises_its_server() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("state");
    let any_port = "127.0.0.1:0".parse().unwrap();
    let mut settings = Settings::new("tokio@127.0.0.1".parse().unwrap());
    // The example has the default cluster name, so the secret keeps other tests out.
    settings.config.secret = Some(Secret(SECRET.into()));
    settings.driver.tls.encryption = EncryptionMode::Required;
    let (node, mut events) = Node::start_with_events(settings).await.unwrap();

    let mut driver = Driver::start("mio@127.0.0.1", any_port, SECRET.into(), &file).unwrap();
    driver.endpoint.join(driver.now(), Contact::from(&*node.spec())).unwrap();
    let mio = driver.endpoint.id();
    let mut inbox = node.inbox().unwrap();
    let running = std::thread::spawn(move || run(driver));

    let test = async {
        while node.connections().len() < 2 {
            events.next().await;
        }

        let counter = node.server(ServerRef::<Counter>::named(mio, "counter".parse().unwrap()));
        assert_eq!(counter.call(&2).await.unwrap(), 2);
        // The overflow crashes the counter, and its supervisor restarts it.
        counter.call(&u64::MAX).await.unwrap_err();
        assert_eq!(counter.call(&3).await.unwrap(), 3, "a new counter");

        let numbers = (0..MESSAGES).map(|number| number.to_le_bytes().repeat(250).into());
        for payload in numbers.chain([Bytes::new()]) {
            node.send_bytes(mio, payload, &SendOptions::default()).await.unwrap();
        }
        assert_eq!(inbox.recv().await.unwrap().payload[..], MESSAGES.to_le_bytes());
    };
    tokio::time::timeout(Duration::from_secs(30), test).await.unwrap();
    tokio::task::spawn_blocking(|| running.join().unwrap()).await.unwrap();

    let stored = Snapshot::decode(&std::fs::read(file).unwrap()).unwrap();
    assert!(stored.entries.iter().any(|entry| entry.node == node.id()));
    node.shutdown().await;
}

#[tokio::test]
#[ignore = "long tier"]
async fn the_fixed_tick_loop_referees_a_game_between_tokio_nodes() {
    let (scores, ticks) =
        tokio::time::timeout(Duration::from_secs(60), tick::run()).await.unwrap().unwrap();
    assert_eq!(scores, [20, 20]);
    assert!(ticks > 3 * 60, "the tick goes on while the voters wait: {ticks}");
}
