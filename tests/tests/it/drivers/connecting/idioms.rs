//! The two idioms that detect a loss: "cast, then confirm by a call", and "monitor, send, then wait
//! for the reply or the `Down`". Each must end with all data, an error or a `Down`.

use bytes::Bytes;
use partisan_proto::interface::Lane;
use partisan_proto::processes::Input;
use partisan_proto::processes::behaviour::{Messages, ServerRef};
use partisan_proto::{ProcessId, Signal};
use partisan_tokio::Node;
use partisan_tokio::process::SpawnOptions;

use super::super::scripted::{Log, Scripted};
use super::{TIMEOUT, call};

pub(super) type Rows = Messages<(), (), String>;

/// More rows than the queue for a member holds.
pub(super) const BURST: usize = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Guard {
    Call,
    Monitor,
    Link,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Way {
    ActorCast,
    ActorSend,
    ServerCast,
    NodeCast,
    ProcessSend,
}

/// One attempt to send rows to a store.
#[derive(Clone, Debug)]
pub(super) struct Upload {
    way: Way,
    guard: Guard,
    rows: usize,
    stored: Log,
    failures: Log,
}

impl Way {
    pub(super) const OF_ACTORS: [Self; 2] = [Self::ActorCast, Self::ActorSend];
    pub(super) const ALL: [Self; 5] =
        [Self::ActorCast, Self::ActorSend, Self::ServerCast, Self::NodeCast, Self::ProcessSend];
}

impl Upload {
    pub(super) fn all(ways: &[Way]) -> impl Iterator<Item = Self> {
        let guards = [Guard::Call, Guard::Monitor, Guard::Link];
        let pairs = ways.iter().flat_map(move |way| guards.map(|guard| (*way, guard)));
        // Without a monitor or a link, `Process::send` reports the loss itself.
        let pairs = pairs.filter(|pair| *pair != (Way::ProcessSend, Guard::Call));
        pairs.flat_map(|(way, guard)| {
            [1, BURST].map(|rows| Self {
                way,
                guard,
                rows,
                stored: Log::default(),
                failures: Log::default(),
            })
        })
    }

    pub(super) fn store(&self) -> Scripted {
        let stored = self.stored.clone();
        Scripted::on_input(move |cx, input| match input {
            Input::Request { reply_to, .. } => cx.reply(reply_to, Ok(Bytes::new())),
            _ => stored.push("row"),
        })
    }

    pub(super) fn actor(&self, store: ProcessId) -> Scripted {
        let Self { way, guard, rows, failures, .. } = self.clone();
        let payload = match way {
            Way::ActorCast => ServerRef::<Rows>::write_cast(&row()).unwrap(),
            _ => row().into(),
        };
        Scripted::new(move |cx, input| match input {
            None => {
                cx.trap_exit(true);
                match guard {
                    Guard::Call => {}
                    Guard::Monitor => _ = cx.monitor(store),
                    Guard::Link => cx.link(store),
                }
                (0..rows).for_each(|_| cx.send(&store.into(), payload.clone()));
                if guard == Guard::Call {
                    call(cx, store, Lane::default(), TIMEOUT);
                }
            }
            Some(Input::Signal(Signal::Answer { result: Ok(_), .. })) => {}
            Some(failure) => failures.push(format!("{failure:?}")),
        })
    }

    /// Runs the upload in the background.
    pub(super) fn start(&self, node: &Node, store: ProcessId) {
        tokio::spawn(self.clone().run(node.clone(), store));
    }

    async fn run(self, node: Node, store: ProcessId) {
        if Way::OF_ACTORS.contains(&self.way) {
            node.spawn_actor(self.actor(store)).await.unwrap();
            return;
        }
        let mut me = node.attach(SpawnOptions::default().trap_exit()).await.unwrap();
        match self.guard {
            Guard::Call => {}
            Guard::Monitor => _ = me.monitor(store).await,
            Guard::Link => me.link(store).await,
        }

        let server = me.node().server(ServerRef::<Rows>::new(store));
        for _ in 0..self.rows {
            match self.way {
                Way::ServerCast => server.cast(&row()).await,
                Way::NodeCast => me.node().cast(store, &row()).await,
                _ => _ = me.send(store, &row()).await,
            }
        }

        let failure = match self.guard {
            Guard::Call => server.call(&()).await.err().map(|error| error.to_string()),
            _ => me.receive().await.map(|signal| format!("{signal:?}")),
        };
        failure.into_iter().for_each(|failure| self.failures.push(failure));
    }

    /// Whether all rows have arrived, or their sender knows that they may not have.
    pub(super) fn has_ended(&self) -> bool {
        self.stored.len() == self.rows || self.failures.len() > 0
    }

    /// On a healthy network, all rows arrive.
    pub(super) fn is_right(&self) -> bool {
        self.stored.len() == self.rows && self.failures.len() == 0
    }
}

pub(super) fn row() -> String {
    "x".repeat(64 << 10)
}
