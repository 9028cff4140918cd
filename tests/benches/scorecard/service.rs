//! The program that each machine runs: it receives every kind of traffic, and can send it.

use std::sync::{Arc, Mutex, MutexGuard};

use partisan_proto::Notification;
use partisan_tokio::behaviour::{AsyncServerProcess, ServerRef, StartOptions};
use partisan_tokio::prelude::*;
use partisan_tokio::{Broadcast, NodeEvent, Overflow, ProcessName, SendOptions};
use tokio::time::Instant;

use crate::cluster::id;
use crate::tally::{Tally, Ticket};
use crate::{Outcome, SECOND, pass};

/// The first machines host the keyed servers, and are the servers of a star.
pub(crate) const HOSTS: usize = 5;
const KEYS: u64 = 31;

#[derive(Clone, Copy)]
pub(crate) enum Traffic {
    Message,
    Cast,
    Call,
    KeyedCall,
    Publication,
    /// A broadcast with so many bytes.
    Broadcast(usize),
}

/// A machine's access to the tally of its run. It is also the machine's named server.
#[derive(Clone)]
pub(crate) struct Probe {
    pub(crate) machine: usize,
    pub(crate) tally: Arc<Mutex<Tally>>,
}

/// The handles of a running service.
#[derive(Clone)]
pub(crate) struct Application {
    pub(crate) node: Node,
    pub(crate) rooms: Keyed<Room>,
    news: Topic<Ticket>,
    probe: Probe,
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
        let options = StartOptions::default().name(server_name());
        node.start_server_with(options, AsyncServerProcess::of_async(probe.clone())).await?;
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
        let began = Instant::now();
        let mut inbox = node.inbox()?;
        let mut broadcasts = node.broadcasts("default", Overflow::Wait)?;
        let mut news = self.news.subscribe().await?;
        while node.ready().await.is_err() {
            pass(SECOND / 10).await;
            // A voter waits for one lease length, which would hide all other delays.
            if probe.machine >= HOSTS {
                let counts = &mut probe.tally().counts;
                counts.longest_start = counts.longest_start.max(began.elapsed());
            }
        }

        probe.tally().on_serving(probe.machine);
        loop {
            tokio::select! {
                biased;
                Some(message) = inbox.recv() => probe.on_arrival(message.decode()?),
                Some(event) = broadcasts.recv() => if let Broadcast::Message(message) = event {
                    let (ticket, _): (Ticket, String) = message.decode()?;
                    probe.on_arrival(ticket);
                },
                Some(event) = news.recv() => if let TopicEvent::Message(ticket) = event {
                    probe.on_arrival(ticket);
                },
                else => return Ok(()),
            }
        }
    }

    /// Sends one item. `turn` selects its receiver or its server key.
    pub(crate) async fn send(self, traffic: Traffic, turn: usize) {
        let Self { node, rooms, news, probe } = self;
        let mut others = probe.tally().serving();
        others.retain(|other| *other != probe.machine);
        let Some(&to) = others.get(turn % others.len().max(1)) else { return };

        // A call has arrived when its reply is back.
        let receivers = match traffic {
            Traffic::Message | Traffic::Cast => vec![to],
            Traffic::Call | Traffic::KeyedCall => vec![probe.machine],
            Traffic::Publication | Traffic::Broadcast(_) => others,
        };
        let ticket = probe.tally().on_send(&receivers);
        let on_reply = |()| probe.on_arrival(ticket);

        let server = node.server(ServerRef::<Probe>::named(id(to), server_name()));
        let is_ok = match traffic {
            Traffic::Message => node.send(id(to), &ticket, &SendOptions::default()).await.is_ok(),
            Traffic::Cast => return server.cast(&ticket).await,
            Traffic::Call => server.call(&()).await.map(on_reply).is_ok(),
            Traffic::KeyedCall => {
                rooms.call(&format!("room {}", turn as u64 % KEYS), &()).await.map(on_reply).is_ok()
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

impl Probe {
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

    fn on_arrival(&self, ticket: Ticket) {
        self.tally().on_arrival(ticket, self.machine);
    }

    fn tally(&self) -> MutexGuard<'_, Tally> {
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

fn server_name() -> ProcessName {
    ProcessName::new("probe").expect("a legal name")
}
