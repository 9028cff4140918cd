//! The async API of `Node` under every overlay. Before each feature is tested, any session on
//! demand between the two nodes has closed.

use std::error::Error;

use partisan_sim::services::Sweep;
use partisan_sim::tier;
use partisan_tokio::leases::{LeaseError, LeaseOptions};
use partisan_tokio::messaging::SendReliable;
use partisan_tokio::process::{Input, SpawnOptions};
use partisan_tokio::settings::{Config, DriverConfig};
use partisan_tokio::{CallOptions, Contact, Node, SendOptions, Settings};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use super::DEADLINE;
use super::keys::LEASE;
use super::overlays::{IDLE, Overlay};
use super::scripted::name;

type Outcome = Result<(), Box<dyn Error>>;

/// Waits long enough for an idle session to close.
async fn wait_for_idle_close(node: &Node) -> Outcome {
    let mut listener = node.attach(SpawnOptions::default()).await?;
    assert!(timeout(4 * IDLE, listener.receive()).await.is_err());
    Ok(())
}

async fn messages(a: &Node, b: &Node) -> Outcome {
    // The mailbox is so small that the sender is under constant backpressure.
    let mut receiver = b.attach(SpawnOptions::default().mailbox(4, 1 << 20)).await?;
    let to = receiver.id();

    let send = async {
        a.cast(to, &0_u32).await;
        for number in 1..200_u32 {
            a.send_to(to, &number, &SendOptions::default()).await?;
            if number % 70 == 0 {
                wait_for_idle_close(a).await?;
            }
        }
        Outcome::Ok(())
    };

    let receive = async {
        for number in 0..200_u32 {
            let Some(Input::Message(message)) = receiver.receive().await else { panic!() };
            assert_eq!(message.decode::<u32>()?, number);
        }
        Ok(())
    };

    tokio::try_join!(biased; send, receive).map(drop)
}

async fn acknowledged(a: &Node, b: &Node) -> Outcome {
    let mut inbox = b.inbox()?;
    a.send_reliable(SendReliable::new(b.id(), vec![7])).await?;
    assert_eq!(inbox.recv().await.ok_or("stopped")?.decode::<u8>()?, 7);
    Ok(())
}

async fn function(a: &Node, b: &Node) -> Outcome {
    b.register_function("double", async |number: u32| Ok::<_, ()>(2 * number))?;
    assert_eq!(a.rpc::<_, u32>(b.id(), "double", &21_u32, DEADLINE).await?, 42);
    Ok(())
}

async fn stream(a: &Node, b: &Node) -> Outcome {
    let mut listener = b.listen_for_streams(name("files")).await?;
    let write = async {
        let mut writer =
            a.open_stream((b.id(), name("files")), &(), CallOptions::default()).await?;
        writer.write_all(&[1; 100_000]).await?;
        wait_for_idle_close(a).await?;
        writer.write_all(&[2; 100_000]).await?;
        Outcome::Ok(writer.finish().await?)
    };

    let read = async {
        let mut reader = listener.accept().await.ok_or("stopped")?;
        let mut bytes = Vec::new();
        reader.read_to_end(&mut bytes).await?;
        assert!(bytes == [[1; 100_000], [2; 100_000]].concat());
        Ok(reader.confirm()?)
    };

    tokio::try_join!(biased; write, read).map(drop)
}

async fn presence(a: &Node, b: &Node) -> Outcome {
    let here = a.group("users").await?;
    let member = b.attach(SpawnOptions::default()).await?;
    b.group("users").await?.join_with(member.id(), "typing").await?;

    let mut changes = here.changes().await?;
    while here.value::<String>(member.id()).await?.is_none() {
        changes.recv().await;
    }
    assert_eq!(here.pick().await?, Some(member.id()));
    Ok(())
}

async fn lease(a: &Node, b: &Node) -> Outcome {
    let options = LeaseOptions::new(&[b.name()]).length(LEASE);
    let here = a.leases(options.clone()).await?;
    let there = b.leases(options).await?;
    let holder = a.attach(SpawnOptions::default()).await?;

    let lease = loop {
        match here.hold("writer", holder.id()).await {
            Ok(lease) => break lease,
            // The voter has just started.
            Err(LeaseError::Unavailable) => wait_for_idle_close(a).await?,
            Err(error) => return Err(error.into()),
        }
    };

    wait_for_idle_close(a).await?;
    lease.fence().await?;
    assert_eq!(there.holder("writer").await?, Some(holder.id()));
    Ok(())
}

/// The quick tier takes one overlay in which the two nodes need a session on demand.
fn overlays() -> Vec<Overlay> {
    tier::pick(vec![Overlay::Static], Overlay::ALL.to_vec())
}

async fn all_features(overlay: Overlay, driver: DriverConfig) -> Outcome {
    let (_all, [a, b, _]) = overlay.nodes(&driver).await?;

    macro_rules! each {
        ($($feature:ident),*) => {$(
            wait_for_idle_close(&a).await?;
            let outcome = timeout(DEADLINE, $feature(&a, &b)).await;
            let is_done = matches!(outcome, Ok(Ok(())));
            assert!(is_done, "{overlay:?}, {}: {outcome:?}", stringify!($feature));
        )*};
    }
    each!(messages, acknowledged, function, stream, presence, lease);
    Ok(())
}

#[test]
fn in_the_service_simulator() {
    for overlay in overlays() {
        Sweep::new(0..1).once().run(|simulation| all_features(overlay, simulation.driver()));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn over_tcp() {
    let runs = overlays().into_iter().map(|overlay| all_features(overlay, DriverConfig::default()));
    futures_util::future::try_join_all(runs).await.unwrap();
}

/// `b` restarts on a new port, while a listener that never responds takes the old one.
#[tokio::test]
async fn a_node_that_has_moved_is_found_while_its_old_address_stays_silent() -> Outcome {
    let (all, [a, b, _]) = Overlay::Static.nodes(&DriverConfig::default()).await?;
    a.send(b.id(), &(), &SendOptions::default()).await?;

    let name = b.name();
    let old = b.spec().addresses()[0].to_string();
    b.shutdown().await;
    let _silent = std::net::TcpListener::bind(old)?;
    let hub = &all[0];
    let b = Node::start(Settings::new(name).config(Config::clone(hub.config()))).await?;
    hub.join(Contact::from(&*b.spec())).await?;
    b.join(Contact::from(&*hub.spec())).await?;
    b.wait_until(DEADLINE, |view| !view.neighbors.is_empty()).await?;

    Ok(a.send(b.id(), &(), &SendOptions::default()).await?)
}
