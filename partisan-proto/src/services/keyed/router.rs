//! The router: one process per node and kind of keyed servers, which routes calls and manages the
//! local shards.

use alloc::borrow::Cow;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::string::String;
use alloc::sync::Arc;
use core::mem;

use super::admission::{Admission, SharedLimits};
use super::agenda::Alarm;
use super::local::{RESTART, as_nested};
use super::messages::{HostRequest, Question, Request, answer, unpack_error};
use super::placement::Placement;
use super::requests::hedge::HEDGE;
use super::requests::{Requests, Source};
use super::restarts::Restarts;
use super::shared::{Hosted, KeyedCounts, Kind, REPORT_INTERVAL};
use super::standby::Standby;
use super::{CreateServer, KeyedOptions, SharedLocations, check_key};
use crate::config::Config;
use crate::interface::Signal;
use crate::processes::behaviour::{Behaviour, Engine, Report};
use crate::processes::description::Description;
use crate::processes::host::{Handover, Notice};
use crate::processes::overview::{self, KeyedDetails, Overview, ShedCounts};
use crate::processes::{Actor, ActorContext, Input};
use crate::types::{Duration, ExitReason, Failure, Instant, ProcessId, ReplyTo};

/// How long a leaving router waits for its peers to learn that it is leaving.
const PEERS_TIMEOUT: Duration = Duration::from_millis(2_500);
/// How long a leaving router waits for its calls to finish. The node allows it five seconds.
const CALLS_TIMEOUT: Duration = Duration::from_millis(4_500);
/// Replaces [`CALLS_TIMEOUT`] when no host is left.
const LAST_CALLS_TIMEOUT: Duration = Duration::from_millis(800);
/// The maximum number of pending drain requests. A further request fails the oldest, whose caller
/// has probably gone.
pub(super) const MAX_DRAINS: usize = 64;
/// How long a router stays after all others know that it leaves. Their callers may have looked up a server
/// just before. Such a request must find the node, and learn that it was not carried out.
const LINGER: Duration = Duration::from_millis(100);

/// Routes the calls of one node to the servers of their keys, and runs this node's shards. See the
/// [module](super).
///
/// Spawn it under [`KeyedOptions::router_name`].
#[derive(Debug)]
pub struct KeyRouter {
    options: KeyedOptions,
    counts: KeyedCounts,
    /// `None` on a node that only calls.
    kind: Option<Arc<Kind>>,
    requests: Requests,
    /// Moves into `placement` at the start.
    standby: Standby,
    /// `None` before the start.
    placement: Option<Placement>,
    /// When the router was asked to end.
    ending_since: Option<Instant>,
    /// The handover notice that the router has yet to confirm to its node, and when it arrived.
    notice: Option<(Notice, Instant)>,
    /// The requests that wait for the end of a drain.
    drains: VecDeque<ReplyTo>,
    /// How many servers had been killed when the drain began.
    kills_before_drain: Option<usize>,
    restarts: Restarts,
    /// The counts of killed servers and of shed requests at the last check, so that only increases
    /// are reported.
    reported_kills: usize,
    reported_shed: ShedCounts,
    next_overload_report: Instant,
    alarm: Alarm,
}

impl KeyRouter {
    /// Creates the router of a node that runs servers. `create` makes the server of a key.
    pub fn new<E: Engine + 'static>(options: KeyedOptions, create: impl CreateServer<E>) -> Self {
        let router = Self::client(options.clone());
        let create = Box::new(move |activation| {
            Box::<Behaviour<E>>::new(create(activation).into()) as Box<dyn Hosted>
        });
        let describe = Description::of_protocol::<E::Protocol>;
        let admission = Admission::new(&options, &SharedLimits::default());
        let kind = Kind { options, counts: router.counts(), admission, create, describe };
        Self { kind: Some(Arc::new(kind)), ..router }
    }

    /// Creates the router of a node that only calls. Such a node needs no lease server.
    #[must_use]
    pub fn client(options: KeyedOptions) -> Self {
        let counts = KeyedCounts::default();
        let requests = Requests::new(counts.waiting.clone(), options.lanes);
        Self {
            options,
            counts,
            kind: None,
            requests,
            standby: Standby::default(),
            placement: None,
            ending_since: None,
            notice: None,
            drains: VecDeque::new(),
            kills_before_drain: None,
            restarts: Restarts::default(),
            reported_kills: 0,
            reported_shed: ShedCounts::default(),
            next_overload_report: Instant::ZERO,
            alarm: Alarm::default(),
        }
    }

    /// Keeps the locations of servers where the driver can read them.
    #[must_use]
    #[doc(hidden)]
    pub fn sharing(mut self, locations: impl SharedLocations + 'static) -> Self {
        self.requests.locations = Box::new(locations);
        self
    }

    /// Lets a driver on one thread call the servers past this router.
    pub(crate) fn direct_calls(&mut self) -> super::DirectCalls {
        super::DirectCalls::new(&mut self.requests)
    }

    /// Lets this kind share a limit with the other kinds on its node that name the same
    /// [pool](KeyedOptions::shared_concurrency). Give all routers of one node the same `limits`.
    /// Without this, each kind has the whole limit to itself, and its final writes may be killed while
    /// they queue behind those of other kinds.
    #[must_use]
    pub fn sharing_limits(mut self, limits: &SharedLimits) -> Self {
        if let Some(kind) = self.kind.as_mut().and_then(Arc::get_mut) {
            kind.admission = Admission::new(&kind.options, limits);
        }
        self
    }

    /// Excludes the calls of `caller` from the overview. A driver that calls servers directly
    /// counts all its calls in its own [`CallStats`](overview::CallStats), because the router sees
    /// only some of them.
    #[must_use]
    #[doc(hidden)]
    pub const fn not_counting(mut self, caller: ProcessId) -> Self {
        self.requests.uncounted = Some(caller);
        self
    }

    /// Leaves the shards to other hosts until `has_started` returns true, provided that one of them is
    /// ready. The router polls it, so it must return quickly.
    #[must_use]
    #[doc(alias = "readiness")]
    #[doc(hidden)]
    pub fn standby_until(mut self, has_started: impl Fn() -> bool + Send + 'static) -> Self {
        self.standby = Standby::until(Box::new(has_started));
        self
    }

    /// Whether a node with these settings should run a [`GroupServer`](crate::processes::groups::GroupServer)
    /// before it spawns a router. Outside a full mesh, that server reports which hosts have died. Without it
    /// a router finds out only by dialing them, so failover takes longer.
    #[must_use]
    #[doc(hidden)]
    pub fn needs_groups(config: &Config) -> bool {
        config.on_demand.enabled && !config.manager.is_full_mesh()
    }

    /// Returns a handle to this node's live counters.
    #[must_use]
    pub fn counts(&self) -> KeyedCounts {
        self.counts.clone()
    }

    fn on_request(&mut self, cx: &mut ActorContext<'_>, reply_to: ReplyTo, payload: &[u8]) {
        let nested = as_nested(payload);
        let Some(placement) = &mut self.placement else { return };
        let source = Source { is_nested: nested.is_some(), is_relayed: false };

        match Request::read(nested.unwrap_or(payload)) {
            Some(Request::Call(call)) => self.requests.on_call(cx, reply_to, call, source),
            Some(Request::Relayed(call)) => {
                self.requests.on_call(cx, reply_to, call, Source { is_relayed: true, ..source });
            }
            Some(Request::Question(Question::Locate(key))) => {
                self.requests.locate_for(cx, reply_to, key);
            }
            Some(Request::HasCall(server)) => {
                answer(cx, reply_to, &self.requests.has_call_to(server));
            }

            Some(Request::ProbeOf(node)) => placement.peers.probe_for(cx, reply_to, node),
            Some(Request::Probe) => answer(cx, reply_to, &placement.peers.me),
            Some(Request::Question(Question::Tell(presence))) => {
                placement.peers.on_presence(cx, presence);
                answer(cx, reply_to, &placement.peers.me);
            }
            Some(Request::Question(Question::Find(shard))) => {
                let found = placement.on_find(cx, shard);
                answer(cx, reply_to, &found);
            }

            Some(Request::Host(request)) => {
                placement.set_drained(request == HostRequest::Drain);
                self.drains.push_back(reply_to);
                match request {
                    HostRequest::Drain => {
                        _ = self.kills_before_drain.get_or_insert_with(|| self.counts.killed())
                    }
                    HostRequest::Undrain => {
                        self.kills_before_drain = None;
                        for waiter in self.drains.drain(..) {
                            answer(cx, waiter, &false);
                        }
                    }
                }
                if self.drains.len() > MAX_DRAINS
                    && let Some(oldest) = self.drains.pop_front()
                {
                    cx.reply(oldest, Err(Failure::Overloaded));
                }
            }
            Some(Request::Restart(keys)) => {
                let is_taken = !placement.is_leaving() && self.restarts.has_room();
                if is_taken {
                    self.restarts.add(keys.iter().filter(|key| check_key(key).is_ok()).cloned());
                }
                answer(cx, reply_to, &is_taken);
            }
            Some(Request::Probation) => {
                placement.standby.on_crash_loop(cx.now());
                answer(cx, reply_to, &());
            }
            _ => cx.reply(reply_to, Err(Failure::NotUnderstood)),
        }
    }

    fn on_signal(&mut self, cx: &mut ActorContext<'_>, signal: Signal) {
        let Some(placement) = &mut self.placement else { return };
        if matches!(signal, Signal::Exit { .. }) {
            placement.leave(cx);
            self.ending_since.get_or_insert_with(|| cx.now());
        }

        placement.on_signal(cx, &signal);
        self.restarts.on_signal(&signal);
        self.requests.on_signal(cx, placement, signal);
    }

    /// Begins the handover when the node is about to stop or leave. Once the node has left, makes
    /// the router ready to join again, unless it was asked to end.
    fn on_notice(&mut self, cx: &mut ActorContext<'_>, notice: Notice) {
        let Some(placement) = &mut self.placement else { return };
        if notice != Notice::Left {
            if notice == Notice::HandOver && self.options.has_explicit_grace && self.kind.is_some()
            {
                Handover::ExplicitGrace.tell(cx);
            }
            placement.leave(cx);
            self.notice = Some((notice, cx.now()));
        } else if self.ending_since.is_none() {
            placement.on_left(cx.now());
            self.notice = None;
        }
    }

    /// Runs after each input: advances placement and requests, then completes a drain or shutdown
    /// once no shard is left.
    fn run(&mut self, cx: &mut ActorContext<'_>) {
        let Some(placement) = &mut self.placement else { return };
        for node in mem::take(&mut placement.peers.stale) {
            self.requests.forget_node(cx, &placement.peers, node);
        }
        if placement.run(cx) && placement.peers.can_be_dialed() {
            self.requests.on_hosts_changed(cx, placement);
        }
        self.restarts.run(cx, placement, &mut self.requests);
        self.requests.run(cx, placement);
        self.requests.report_wait(cx, &self.options, &self.counts);

        let has_shards = placement.has_shards();
        if !has_shards || (!placement.is_leaving() && self.counts.moving() == 0) {
            self.report_kills(cx);
        }
        self.poll_admission(cx);
        if has_shards {
            return;
        }

        self.complete_drains(cx);
        if let Some((notice, since)) = self.notice
            && (notice == Notice::HandOver || self.poll_departure(cx, since))
        {
            self.notice = None;
            Handover::Confirmed.tell(cx);
        }

        if self.ending_since.is_some_and(|since| self.poll_departure(cx, since)) {
            let keys = self.restarts.count() + self.requests.restarts();
            if keys > 0 {
                cx.report(Report::TimersDropped { kind: self.options.kind().into(), keys });
            }
            self.requests.fail_waiting(cx);
            cx.end(ExitReason::Shutdown);
        }
    }

    /// Replies to the requests for a drain. They fail if it has killed a server, also when they are repeated.
    fn complete_drains(&mut self, cx: &mut ActorContext<'_>) {
        for reply_to in self.drains.drain(..) {
            match self
                .kills_before_drain
                .map_or(0, |before| self.counts.killed().wrapping_sub(before))
            {
                0 => answer(cx, reply_to, &true),
                killed => {
                    let text = alloc::format!(
                        "the drain is over, but has killed {killed} server(s) before they had saved"
                    );
                    cx.reply(reply_to, Err(Failure::Exited(ExitReason::from_text(&text))));
                }
            }
        }
    }

    /// Drives the timers of admission control, and reports load shedding at a limited rate.
    fn poll_admission(&mut self, cx: &mut ActorContext<'_>) {
        let Some(admission) = self.kind.as_ref().map(|kind| &kind.admission) else { return };
        if let Some(next_poll) = admission.poll(cx) {
            self.alarm.set(cx, next_poll);
        }

        let shed = self.counts.shed_by_limit();
        let before = mem::replace(&mut self.reported_shed, shed);
        if before == shed || cx.now() < self.next_overload_report {
            return;
        }

        self.next_overload_report = cx.now() + Duration::from_secs(REPORT_INTERVAL as u64);
        let kind = self.options.kind().into();
        let (waiting, limit) = admission.backlog();
        cx.report(match limit.filter(|_| shed.stated != before.stated) {
            Some(limit) => {
                Report::KeysAtLimit { kind, pool: self.options.pool.clone(), limit, waiting }
            }
            None => {
                let are_threads_busy = shed.threads != before.threads;
                Report::KeysOverloaded { kind, waiting, are_threads_busy }
            }
        });
    }

    /// Reports how many servers were killed since the last report. Deferred during a handover, so
    /// that it causes only one report.
    fn report_kills(&mut self, cx: &mut ActorContext<'_>) {
        let killed = self.counts.killed();
        let servers = killed.wrapping_sub(mem::replace(&mut self.reported_kills, killed));
        if servers > 0 {
            cx.report(Report::KeysKilled { kind: self.options.kind().into(), servers });
        }
    }

    /// Whether a router without shards may leave: its peers know of it and its calls have finished,
    /// or those waits have timed out. Otherwise sets a timer.
    fn poll_departure(&mut self, cx: &mut ActorContext<'_>, since: Instant) -> bool {
        let Some(placement) = &self.placement else { return true };
        let rtt = cx.rtt();
        let latest = since + rtt.dial(PEERS_TIMEOUT).min(CALLS_TIMEOUT);
        let linger =
            if placement.peers.can_be_dialed() { rtt.dial(LINGER) } else { rtt.exchange(LINGER) };
        let known = placement.peers.settled().map_or(latest, |at| latest.min(at + linger));

        let has_restarts = self.restarts.count() + self.requests.restarts() > 0;
        let for_calls = match (self.requests.has_calls(), placement.has_hosts()) {
            (_, true) if has_restarts => CALLS_TIMEOUT,
            (false, _) => Duration::ZERO,
            (true, true) => CALLS_TIMEOUT,
            (true, false) => LAST_CALLS_TIMEOUT,
        };
        self.alarm.poll(cx, known.max(since + for_calls))
    }
}

impl Actor for KeyRouter {
    fn is_of_library(&self) -> bool {
        true
    }

    fn start(&mut self, cx: &mut ActorContext<'_>) {
        cx.trap_exit(true);
        self.counts.begin(cx.now());
        let standby = mem::take(&mut self.standby);
        self.placement = Some(Placement::start(cx, &self.options, self.kind.clone(), standby));
        self.options.kept.iter().for_each(|key| self.requests.keep(cx.now(), key.clone()));
        self.run(cx);
    }

    /// Dispatches one input, and then advances all pending work.
    fn handle(&mut self, cx: &mut ActorContext<'_>, input: Input) {
        match input {
            Input::Request { reply_to, payload } => self.on_request(cx, reply_to, &payload),
            Input::Signal(signal) => self.on_signal(cx, signal),
            Input::Message { from, payload, .. } => {
                if let Some(notice) = Notice::read(cx, from, &payload) {
                    // The node is about to stop or leave, or has left.
                    self.on_notice(cx, notice);
                } else if let Some(key) = RESTART.read(&payload).filter(|_| from == cx.me().node) {
                    // A local shard asks for the restart of one of its keys.
                    self.restarts.add([key]);
                } else if let Some(placement) = &mut self.placement {
                    // What remains is a hedged lookup or its answer, or news about the hosts.
                    match HEDGE.read(&payload) {
                        Some(hedge) => self.requests.on_hedge(cx, placement, hedge),
                        None => placement.peers.on_message(cx, from, &payload),
                    }
                }
            }
        }

        self.run(cx);
    }

    fn label(&self) -> Cow<'static, str> {
        String::from(self.options.kind()).into()
    }

    fn describe(&self) -> Description {
        Description::library().unpacking(unpack_error)
    }

    fn inspect(&self, now: Instant, overview: &mut Overview) {
        let Some(placement) = &self.placement else { return };
        let mut keyed = overview::Keyed {
            kind: self.options.kind().into(),
            role: placement.peers.me.role,
            shards: placement.shards(),
            servers: self.counts.servers(),
            waiting: self.counts.waiting(),
            failed: 0,
            calls: None,
            routers: placement.routers(),
            on_probation: placement.peers.on_probation(),
            detours: placement.peers.detours(),
            details: Some(KeyedDetails {
                is_drained: placement.is_drained(),
                moving: self.counts.moving(),
                moves: self.counts.moves(),
                vote_waits: self.counts.vote_waits(),
                crashes: self.counts.crashes(),
                shed: Some(self.counts.shed_by_limit()),
            }),
        };
        self.requests.stats.lock().add_to(now, &mut keyed);
        overview.keyed.push(keyed);
    }
}
