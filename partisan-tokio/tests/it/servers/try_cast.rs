//! Casts from code that cannot await.

use partisan_tokio::behaviour::{Messages, ServerRef};
use partisan_tokio::membership::CommandError;
use partisan_tokio::process::{Process, SpawnOptions};
use partisan_tokio::{NodeId, SendError};

use crate::support::{me, named, pair, soon, start_simulated};

type Numbers = Messages<(), (), u32>;

async fn expect_cast(server: &mut Process, number: u32) {
    let input = soon(server.receive()).await.unwrap();
    let cast = ServerRef::<Numbers>::write_cast(&number).unwrap();
    assert_eq!(input.payload().unwrap()[..], cast[..]);
}

#[tokio::test]
async fn try_cast_works_outside_a_runtime_and_in_order_with_casts() {
    let (a, b) = pair().await;
    for host in [&a, &b] {
        let mut server = me(host).await;
        let handle = a.server(ServerRef::<Numbers>::new(server.id()));
        for number in (0..100).step_by(2) {
            handle.cast(&number).await;
            std::thread::scope(|scope| {
                scope.spawn(|| handle.try_cast(&(number + 1)).unwrap());
            });
        }
        for number in 0..100 {
            expect_cast(&mut server, number).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn try_cast_fails_as_try_send_does_and_counts_no_loss() {
    let node = start_simulated("a@one").await;
    let mut server = node.attach(SpawnOptions::default().mailbox(2, 1 << 20)).await.unwrap();
    let handle = node.server(ServerRef::<Numbers>::new(server.id()));

    let accepted = (0..10).take_while(|number| handle.try_cast(number).is_ok()).count();
    assert_eq!(accepted, 2);
    assert!(handle.try_cast(&2).unwrap_err().is_full());
    expect_cast(&mut server, 0).await;
    expect_cast(&mut server, 1).await;
    assert!(server.try_receive().is_none());

    let unknown = node.servers::<Numbers>([NodeId::from_u64(1)], named("numbers"));
    let refused = unknown.each().next().unwrap().try_cast(&0);
    assert!(matches!(refused, Err(SendError::Command(CommandError::UnknownNode(_)))));
    assert_eq!(node.counters().casts_lost, 0);

    node.shutdown().await;
    assert!(matches!(handle.try_cast(&0), Err(SendError::Stopped)));
}
