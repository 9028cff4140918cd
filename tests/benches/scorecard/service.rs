//! The program that each machine runs: it receives every kind of traffic, and can send it.

use partisan_tokio::messaging::{Broadcast, Overflow};
use partisan_tokio::prelude::*;
use tokio::time::Instant;

use crate::probe::Probe;
use crate::tally::{Kind, Ticket};
use crate::{Outcome, SECOND, pass};

/// The first machines host the keyed servers, and are the servers of a star.
pub(crate) const HOSTS: usize = 5;
const KEYS: u64 = 31;

/// Traffic whose receivers the cluster chooses. See also [`Direct`](crate::probe::Direct).
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Traffic {
    KeyedCall,
    Publication,
    /// A broadcast with so many bytes.
    Broadcast(usize),
}

/// The handles of a running service.
#[derive(Clone)]
pub(crate) struct Application {
    pub(crate) node: Node,
    pub(crate) rooms: Keyed<Room>,
    news: Topic<Ticket>,
    pub(crate) probe: Probe,
}

/// A keyed server, which sets a timer if the tally has one for its key.
#[derive(Debug)]
pub(crate) struct Room {
    key: String,
    probe: Probe,
}

impl Application {
    pub(crate) async fn start(service: &Service, probe: Probe) -> Outcome<Self> {
        let node = service.node().clone();
        probe.start(&node).await?;
        let rooms = if probe.machine < HOSTS {
            let probe = probe.clone();
            let create = move |it: Activation| Room { key: it.key, probe: probe.clone() };
            Keyed::start(service.leases()?, room_options(), create).await?
        } else {
            Keyed::client(&node, room_options()).await?
        };
        let news = node.topic("news").await?;
        Ok(Self { node, rooms, news, probe })
    }

    /// Waits until the node is ready, and then receives until it stops.
    pub(crate) async fn serve(&self) -> Outcome {
        let Self { node, probe, .. } = self;
        let mut inbox = node.inbox()?;
        let mut broadcasts = node.broadcasts("default", Overflow::Wait)?;
        let (news, ()) = tokio::join!(biased; self.news.subscribe(), self.await_ready());
        let mut news = news?;

        probe.tally().on_serving(probe.machine);
        loop {
            tokio::select! {
                biased;
                Some(message) = inbox.recv() => probe.on_arrival(message.decode()?),
                Some(event) = broadcasts.recv() => if let Broadcast::Message(message) = event {
                    let (ticket, _): (Ticket, String) = message.decode()?;
                    probe.on_arrival(ticket);
                },
                Some(event) = news.recv() => match event {
                    TopicEvent::Message(ticket) => probe.on_arrival(ticket),
                    TopicEvent::Gap | TopicEvent::Missed(_) => probe.tally().on_gap(probe.machine),
                    _ => {}
                },
                else => return Ok(()),
            }
        }
    }

    async fn await_ready(&self) {
        let began = Instant::now();
        while self.node.ready().await.is_err() {
            pass(SECOND / 10).await;
            // A voter waits for one lease length, which would hide all other delays.
            if self.probe.machine >= HOSTS {
                let counts = &mut self.probe.tally().counts;
                counts.longest_start = counts.longest_start.max(began.elapsed());
            }
        }
    }

    /// Sends one item. `turn` selects its server key.
    pub(crate) async fn send(self, traffic: Traffic, turn: usize) {
        let Self { node, rooms, news, probe } = self;
        // A call has arrived when its reply is back.
        let receivers = match traffic {
            Traffic::KeyedCall => vec![probe.machine],
            Traffic::Publication | Traffic::Broadcast(_) => probe.others(),
        };
        let ticket = probe.tally().on_send(Kind::Routed(traffic), probe.machine, &receivers);

        let is_ok = match traffic {
            Traffic::KeyedCall => {
                let reply = rooms.call(&format!("room {}", turn as u64 % KEYS), &()).await;
                reply.map(|()| probe.on_arrival(ticket)).is_ok()
            }
            Traffic::Publication => news.publish(&ticket).await.is_ok(),
            Traffic::Broadcast(size) => {
                node.broadcast("default", &(ticket, "x".repeat(size))).await.is_ok()
            }
        };
        if !is_ok {
            probe.tally().on_failure(ticket);
        }
    }
}

impl Protocol for Room {
    type Call = ();
    type Reply = ();
    type Cast = Never;
}

impl AsyncServer for Room {
    async fn started(&mut self, cx: &AsyncContext) {
        if let Some(due) = self.probe.tally().timers.get(&self.key) {
            cx.set_timer("close", due.duration_since(Instant::now()));
        }
    }

    async fn handle_call(&mut self, (): (), _: &AsyncContext) {}

    async fn handle_named_timer(&mut self, _: &str, _: &AsyncContext) {
        self.probe.tally().timers.remove(&self.key);
    }
}

pub(crate) fn room_options() -> KeyedOptions {
    KeyedOptions::new("rooms").expect("a legal name").restart_for_timers()
}
