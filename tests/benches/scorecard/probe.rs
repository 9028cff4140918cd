//! The traffic between two given machines, which needs only a plain node, and what each machine counts.

use std::sync::{Arc, Mutex, MutexGuard};

use partisan_proto::Notification;
use partisan_tokio::behaviour::{AsyncServerProcess, ServerRef, StartOptions};
use partisan_tokio::messaging::StreamReader;
use partisan_tokio::prelude::*;
use partisan_tokio::{CallOptions, NodeEvent, NodeId, SendOptions};
use tokio::io::AsyncWriteExt;

use crate::common::{monitor_exit, process_name};
use crate::tally::{Kind, Tally, Ticket};
use crate::{Outcome, SECOND};

const SERVER: &str = "probe";
const LISTENER: &str = "records";
const RECORD: &[u8] = b"a record";
/// More than the default window holds.
const RECORDS: usize = 20;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Direct {
    Message,
    Cast,
    Call,
    /// A stream with a flush after each record.
    Stream,
    /// A monitor of a process that exits soon after.
    Monitor,
}

impl Direct {
    pub(crate) const ALL: [Self; 5] =
        [Self::Message, Self::Cast, Self::Call, Self::Stream, Self::Monitor];
}

/// A machine's access to the tally of its run. It is also the machine's named server.
#[derive(Clone)]
pub(crate) struct Probe {
    pub(crate) machine: usize,
    pub(crate) tally: Arc<Mutex<Tally>>,
}

impl Probe {
    /// Starts the machine's named server, and its receiver of streams.
    pub(crate) async fn start(&self, node: &Node) -> Outcome {
        let options = StartOptions::default().name(process_name(SERVER));
        node.start_server_with(options, AsyncServerProcess::of_async(self.clone())).await?;

        let mut listener = node.listen_for_streams(process_name(LISTENER)).await?;
        let probe = self.clone();
        tokio::spawn(async move {
            while let Some(stream) = listener.accept().await {
                tokio::spawn(probe.clone().read_records(stream));
            }
        });
        Ok(())
    }

    /// The other machines that are serving.
    pub(crate) fn others(&self) -> Vec<usize> {
        let mut others = self.tally().serving();
        others.retain(|other| *other != self.machine);
        others
    }

    /// Sends one item from `node` to the machine `to`, whose node is `peer`.
    pub(crate) async fn send(self, node: Node, traffic: Direct, to: usize, peer: Node) {
        // A call has arrived when its reply is back, and a monitor when its `Down` has.
        let receiver = match traffic {
            Direct::Message | Direct::Cast | Direct::Stream => to,
            Direct::Call | Direct::Monitor => self.machine,
        };
        let ticket = self.tally().on_send(Kind::Direct(traffic), self.machine, &[receiver]);
        let on_reply = |()| self.on_arrival(ticket);

        let server = node.server(ServerRef::<Self>::named(peer.id(), process_name(SERVER)));
        let is_ok = match traffic {
            Direct::Message => node.send(peer.id(), &ticket, &SendOptions::default()).await.is_ok(),
            Direct::Cast => return server.cast(&ticket).await,
            Direct::Call => server.call(&()).await.map(on_reply).is_ok(),
            Direct::Stream => write_records(&node, peer.id(), ticket).await.is_ok(),
            Direct::Monitor => monitor_exit(&node, &peer).await.map(on_reply).is_ok(),
        };
        if !is_ok {
            self.tally().on_failure(ticket);
        }
    }

    /// Counts a node's `NodeDown` events and dials, until it stops.
    pub(crate) async fn watch(&self, node: &Node) {
        let mut events = node.events();
        let mut counted = 0;
        let mut poll = tokio::time::interval(SECOND);
        loop {
            tokio::select! {
                biased;
                event = events.next() => match event {
                    Some(NodeEvent::Notification(Notification::NodeDown { .. })) => {
                        self.tally().counts.node_downs += 1;
                    }
                    Some(_) => {}
                    None => return,
                },
                _ = poll.tick() => {
                    let dials = node.counters().protocol.dialled;
                    self.tally().counts.dials += dials - counted;
                    counted = dials;
                }
            }
        }
    }

    /// A stream has arrived if each of its records was one chunk.
    async fn read_records(self, mut stream: StreamReader) -> Outcome {
        let mut chunks = Vec::new();
        while let Some(chunk) = stream.next().await? {
            chunks.push(chunk);
        }
        if chunks == [RECORD; RECORDS] {
            self.on_arrival(stream.header()?);
        }
        Ok(stream.confirm()?)
    }

    pub(crate) fn on_arrival(&self, ticket: Ticket) {
        self.tally().on_arrival(ticket, self.machine);
    }

    pub(crate) fn tally(&self) -> MutexGuard<'_, Tally> {
        self.tally.lock().unwrap()
    }
}

impl std::fmt::Debug for Probe {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "machine {}", self.machine)
    }
}

impl Protocol for Probe {
    type Call = ();
    type Reply = ();
    type Cast = Ticket;
}

impl AsyncServer for Probe {
    async fn handle_call(&mut self, (): (), _: &AsyncContext) {}

    async fn handle_cast(&mut self, ticket: Ticket, _: &AsyncContext) {
        self.on_arrival(ticket);
    }
}

async fn write_records(node: &Node, to: NodeId, ticket: Ticket) -> Outcome {
    let mut stream =
        node.open_stream((to, process_name(LISTENER)), &ticket, CallOptions::default()).await?;
    for record in [RECORD; RECORDS] {
        stream.write_all(record).await?;
        stream.flush().await?;
    }
    Ok(stream.finish().await?)
}
