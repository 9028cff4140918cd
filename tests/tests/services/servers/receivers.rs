//! Every receiver type implements `Stream`, and wakes the task that polls it.

use futures_util::{Stream, StreamExt};
use partisan_sim::services::{Simulation, Sweep};
use partisan_tokio::calls::RequestCollection;
use partisan_tokio::messaging::{Broadcast, Overflow, SendReliable};
use partisan_tokio::process::{Input, NodeChange, NodeFilter, SpawnOptions};
use partisan_tokio::{CallOptions, NodeEvent, ProcessName, SendOptions};
use tokio::task::JoinHandle;

use crate::support::{Outcome, SECOND, cluster, pass};

/// Reads a stream to its end in a task that nothing else wakes.
fn collect<T: Send + 'static>(
    stream: impl Stream<Item = T> + Send + 'static,
) -> JoinHandle<Vec<T>> {
    tokio::spawn(stream.collect())
}

#[test]
fn each_receiver_is_a_stream_that_ends_with_its_node() {
    Sweep::new(0..2).run(async |simulation: Simulation| {
        let cluster = cluster(&simulation, 2).await?;
        let (a, b) = (cluster.node(0), cluster.node(1));
        let name = ProcessName::new("files")?;
        let process = a.attach(SpawnOptions::default()).await?;
        let id = process.id();
        let inbox = collect(a.inbox()?);
        let inputs = collect(process);
        let events = collect(a.events());
        let broadcasts = collect(a.broadcasts("default", Overflow::Wait)?);
        let nodes = collect(a.monitor_nodes(NodeFilter::default()).await?);
        let streams = collect(a.listen_for_streams(name.clone()).await?);
        a.register_function("double", async |number: u8| Ok::<_, String>(2 * number))?;
        pass(SECOND).await;

        b.send(a.id(), "plain", &SendOptions::default()).await?;
        pass(SECOND).await;
        b.send_reliable(SendReliable::of(a.id(), "acknowledged")?).await?;
        b.attach(SpawnOptions::default()).await?.send(id, &7_u8).await?;
        for number in 0..300_u16 {
            b.broadcast("default", &number).await?;
        }
        let _writer = b.open_stream((a.id(), name), "header", CallOptions::default()).await?;
        let mut requests = RequestCollection::<u8, u8>::new();
        for number in [1, 2] {
            requests
                .add(number, b.rpc_async(a.id(), "double", &number, CallOptions::default()).await?);
        }
        let mut answers = collect(requests).await?;
        answers.sort_by_key(|(label, _)| *label);
        assert_eq!(answers, [(1, Ok(2)), (2, Ok(4))]);
        pass(SECOND).await;
        b.shutdown().await;
        pass(SECOND).await;
        a.shutdown().await;

        let texts: Result<Vec<String>, _> = inbox.await?.iter().map(|it| it.decode()).collect();
        assert_eq!(texts?, ["plain", "acknowledged"]);
        assert!(matches!(inputs.await?[..], [Input::Message(_)]));
        let broadcasts = broadcasts.await?;
        assert_eq!(broadcasts.iter().filter(|it| matches!(it, Broadcast::Message(_))).count(), 300);
        assert!(matches!(nodes.await?[..], [NodeChange::Down { .. }]));
        assert_eq!(streams.await?[0].header::<String>()?, "header");
        assert!(matches!(events.await?[..], [NodeEvent::Notification(_), ..]));
        Outcome::Ok(())
    });
}
