//! The process of a node for one kind of keyed servers.

use alloc::borrow::Cow;
use alloc::boxed::Box;
use alloc::string::String;
use alloc::sync::Arc;
use core::mem;

use super::agenda::Alarm;
use super::messages::{Question, Request, answer, unpack_error};
use super::placement::Placement;
use super::requests::Requests;
use super::shared::{Hosted, KeyedCounts, Kind};
use super::{Activation, KeyedOptions, SharedLocations};
use crate::interface::Signal;
use crate::processes::behaviour::{Behaviour, Engine};
use crate::processes::description::Description;
use crate::processes::overview::{self, Overview, Role};
use crate::processes::{Actor, ActorContext, Input};
use crate::types::{Duration, ExitReason, Failure, Instant, ReplyTo};

/// A router that is asked to end does so within this time. A node gives it a second.
const LAST_TIME: Duration = Duration::from_millis(800);
/// How long a router stays after all others know that it leaves. Their callers may have looked up a server
/// just before. Such a request must find the node, and learn that it was not carried out.
const LINGER: Duration = Duration::from_millis(100);

/// Routes the calls of one node to the servers of their keys, and runs the share of this node. See the
/// [module](super).
///
/// Spawn it under [`KeyedOptions::router_name`].
#[derive(Debug)]
pub struct KeyRouter {
    options: KeyedOptions,
    counts: KeyedCounts,
    kind: Option<Arc<Kind>>,
    requests: Requests,
    /// `None` before the start.
    placement: Option<Placement>,
    /// When the router ends at the latest, once it was asked to.
    end_at: Option<Instant>,
    alarm: Alarm,
}

impl KeyRouter {
    /// Creates the router of a node that runs servers. `create` makes the server of a key, for example with
    /// [`ServerProcess::new`](crate::processes::behaviour::ServerProcess).
    pub fn new<E: Engine + 'static>(
        options: KeyedOptions,
        create: impl Fn(Activation) -> Behaviour<E> + Send + Sync + 'static,
    ) -> Self {
        let router = Self::client(options.clone());
        let create = Box::new(move |activation| Box::new(create(activation)) as Box<dyn Hosted>);
        let describe = Description::of_protocol::<E::Protocol>;
        let kind = Kind { options, counts: router.counts(), create, describe };
        Self { kind: Some(Arc::new(kind)), ..router }
    }

    /// Creates the router of a node that only calls. Such a node needs no lease server.
    #[must_use]
    pub fn client(options: KeyedOptions) -> Self {
        let counts = KeyedCounts::default();
        let requests = Requests::new(counts.waiting.clone());
        let alarm = Alarm::default();
        Self { options, counts, kind: None, requests, placement: None, end_at: None, alarm }
    }

    /// Keeps the locations of servers where the driver can read them.
    #[must_use]
    pub fn sharing(mut self, locations: impl SharedLocations + 'static) -> Self {
        self.requests.locations = Box::new(locations);
        self
    }

    /// Returns the counts of this node, which stay up to date.
    #[must_use]
    pub fn counts(&self) -> KeyedCounts {
        self.counts.clone()
    }

    fn on_request(&mut self, cx: &mut ActorContext<'_>, reply_to: ReplyTo, payload: &[u8]) {
        let Some(placement) = &mut self.placement else { return };
        match Request::read(payload) {
            Some(Request::Call(call)) => self.requests.on_call(cx, reply_to, call),
            Some(Request::Probe) => answer(cx, reply_to, &placement.peers.me),
            Some(Request::Question(Question::Tell(presence))) => {
                placement.peers.on_presence(cx, presence);
                answer(cx, reply_to, &placement.peers.me);
            }
            Some(Request::Question(Question::Find(shard))) => {
                let found = placement.open(cx, shard);
                answer(cx, reply_to, &found);
            }
            _ => cx.reply(reply_to, Err(Failure::NotUnderstood)),
        }
    }

    fn on_signal(&mut self, cx: &mut ActorContext<'_>, signal: Signal) {
        let Some(placement) = &mut self.placement else { return };
        if matches!(signal, Signal::Exit { .. }) {
            placement.peers.set_role(cx, Role::Leaving);
            self.end_at.get_or_insert_with(|| cx.now() + LAST_TIME);
        }
        placement.on_signal(cx, &signal);
        self.requests.on_signal(cx, placement, signal);
    }

    /// Does what follows from the last input.
    fn run(&mut self, cx: &mut ActorContext<'_>) {
        let Some(placement) = &mut self.placement else { return };
        for node in mem::take(&mut placement.peers.gone) {
            self.requests.forget_node(node);
        }
        placement.run(cx);
        self.requests.run(cx, placement);
        let Some(latest) = self.end_at else { return };
        let is_done = !placement.has_shards() && !self.requests.has_calls();
        let settled = placement.peers.settled().filter(|_| is_done);
        if self.alarm.is_due(cx, settled.map_or(latest, |at| latest.min(at + LINGER))) {
            self.requests.fail_waiting(cx);
            cx.end(ExitReason::Shutdown);
        }
    }
}

impl Actor for KeyRouter {
    fn start(&mut self, cx: &mut ActorContext<'_>) {
        cx.trap_exit(true);
        self.placement = Some(Placement::start(cx, &self.options, self.kind.clone()));
        self.options.kept.iter().for_each(|key| self.requests.keep(cx.now(), key.clone()));
        self.run(cx);
    }

    fn handle(&mut self, cx: &mut ActorContext<'_>, input: Input) {
        match input {
            Input::Request { reply_to, payload } => self.on_request(cx, reply_to, &payload),
            Input::Signal(signal) => self.on_signal(cx, signal),
            Input::Message { .. } => {}
        }
        self.run(cx);
    }

    fn label(&self) -> Cow<'static, str> {
        String::from(self.options.kind()).into()
    }

    fn describe(&self) -> Description {
        Description::library().unpacking(unpack_error)
    }

    fn inspect(&self, _: Instant, overview: &mut Overview) {
        overview.keyed.extend(self.placement.as_ref().map(|placement| overview::Keyed {
            kind: self.options.kind().into(),
            role: placement.peers.me.role,
            shards: placement.shards(),
            servers: self.counts.servers(),
            waiting: self.counts.waiting(),
            failed: self.requests.failed,
            routers: placement.routers(),
        }));
    }
}
