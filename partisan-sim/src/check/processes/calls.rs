//! Checks that every call completes exactly once, with its own result.

use bytes::Bytes;
use partisan_proto::interface::{Lane, ProcessAct, Request, Servant, Server};
use partisan_proto::internals::types::ordered::{OrderedMap, OrderedSet};
use partisan_proto::processes::Input;
use partisan_proto::types::{CallError, Failure, ReplyTo, RequestId, Serial, Target};
use partisan_proto::{
    Action, CommandError, Duration, Event, ExitReason, Incarnation, Instant, NodeId, ProcessId,
    Signal,
};

use super::said::answer_to;
use super::{Truth, id, local};
use crate::check::{Checker, Violation, ViolationKind};
use crate::world::{Step, World};

/// How long after its timeout a call may still be pending. This is checked only in a quiescent
/// cluster, because a paused node's timers do not fire.
const GRACE: Duration = Duration::from_secs(1);

/// Each call completes at most once (safety) and eventually does (liveness), with the reply to its
/// own request or with a justified error. An abandoned call never completes.
#[derive(Debug)]
pub struct Outcomes {
    truth: Truth,
    open: OrderedMap<(usize, RequestId), Asked>,
    /// The calls that have failed as unsent after a go-away. None of them may begin later.
    unsent: OrderedSet<ReplyTo>,
    /// The request that each process has just taken from its mailbox, until it acts or takes another input.
    just_taken: OrderedMap<(usize, Serial), ReplyTo>,
}

#[derive(Debug)]
struct Asked {
    server: Server,
    /// The earliest incarnation of the server's node that the request can reach.
    min_incarnation: Incarnation,
    payload: Bytes,
    at: Instant,
    timeout: Option<Duration>,
    step: u64,
    /// Whether it may wait for a session or a lane before it is sent.
    may_wait: bool,
    lane: Lane,
    progress: Progress,
    /// Whether its server has acted right after taking it, other than by refusing a request.
    is_acted_on: bool,
}

/// How far a request has come on the node of its server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Progress {
    /// It is on its way, is in a mailbox, or was refused.
    NotBegun,
    /// It is in a mailbox, on a node with `refuse_queued_at_shutdown`.
    Refusable,
    Begun,
}

impl Outcomes {
    /// Creates a checker that compares against this ground truth.
    #[must_use]
    pub const fn new(truth: Truth) -> Self {
        Self {
            truth,
            open: OrderedMap::new(),
            unsent: OrderedSet::new(),
            just_taken: OrderedMap::new(),
        }
    }

    fn on_process_action(
        &mut self,
        step: &Step<'_>,
        world: &World,
        owner: Serial,
        act: &ProcessAct,
    ) {
        if let ProcessAct::Reply { reply_to, result: Err(failure) } = act
            && !CallError::Failed(failure.clone()).may_have_run()
        {
            // A server may queue a request and refuse it later, unless it has acted on it.
            if let Some(call) = self.open_call(world, reply_to).filter(|it| !it.is_acted_on) {
                call.progress = Progress::NotBegun;
            }
            return;
        }
        if let Some(request) = self.just_taken.remove(&(step.node, owner))
            && let Some(call) = self.open_call(world, &request)
        {
            call.is_acted_on = true;
        }

        match act {
            ProcessAct::Ended(_) => self.remove_owner(step.node, owner),
            ProcessAct::Abandon { number } => {
                self.open.remove(&(step.node, RequestId { owner, number: *number }));
            }
            ProcessAct::Call { number, server, payload, timeout, lane } => {
                let known = self.truth.known();
                if !known.is_running(local(world, step.node, owner)) {
                    return;
                }

                let may_wait = world.hosts()[step.node].node().is_some_and(|node| {
                    let is_full = node.routes().peer(server.node()).is_some_and(|it| it.is_full());
                    (node.config().on_demand.enabled && !is_full)
                        || node.routes().awaits_lane(server.node(), *lane)
                });
                let call = Asked {
                    may_wait,
                    lane: *lane,
                    progress: Progress::NotBegun,
                    is_acted_on: false,
                    server: server.clone(),
                    min_incarnation: incarnation_seen(world, step.node, server.node()),
                    payload: payload.clone(),
                    at: step.now,
                    timeout: *timeout,
                    step: known.step(),
                };
                self.open.insert((step.node, RequestId { owner, number: *number }), call);
            }
            _ => {}
        }
    }

    fn on_serve(
        &mut self,
        world: &World,
        node: usize,
        request: &Request,
        found: &mut Vec<Violation>,
    ) {
        let core = world.hosts()[node].node();
        let is_refusable = core.is_some_and(|it| it.config().calls.refuse_queued_at_shutdown);
        let progress = match request.servant {
            Servant::Function(_) => return self.on_begun(world, node, &request.reply_to, found),
            Servant::Process(_) if is_refusable => Progress::Refusable,
            Servant::Process(_) => Progress::NotBegun,
        };
        self.set_progress(world, &request.reply_to, progress);
    }

    fn on_begun(
        &mut self,
        world: &World,
        node: usize,
        address: &ReplyTo,
        found: &mut Vec<Violation>,
    ) {
        self.set_progress(world, address, Progress::Begun);
        if self.unsent.remove(address) {
            let text = format!("{address:?} begins, although it has failed as unsent");
            found.push(Violation::new(ViolationKind::Call, world.now(), Some(node), text));
        }
    }

    fn set_progress(&mut self, world: &World, address: &ReplyTo, progress: Progress) {
        if let Some(call) = self.open_call(world, address) {
            call.progress = progress;
        }
    }

    fn open_call(&mut self, world: &World, address: &ReplyTo) -> Option<&mut Asked> {
        let caller = world.number(address.node)?;
        let is_current = world.hosts()[caller].env.birth == address.birth;
        self.open.get_mut(&(caller, address.request)).filter(|_| is_current)
    }

    /// A call that waits for a lane must be sent or fail in the step that ends the wait.
    fn end_waits(&mut self, world: &World, node: usize) {
        let Some(core) = world.hosts()[node].node().filter(|it| !it.config().on_demand.enabled)
        else {
            return;
        };
        for ((of, _), call) in &mut self.open {
            if *of == node && call.may_wait {
                call.may_wait = core.routes().awaits_lane(call.server.node(), call.lane);
            }
        }
    }

    fn remove_owner(&mut self, node: usize, owner: Serial) {
        self.open.retain(|(of, request), _| *of != node || request.owner != owner);
    }

    /// Checks the result of a call against the ground truth, and describes any mismatch.
    fn on_result(
        &mut self,
        step: &Step<'_>,
        world: &World,
        request: RequestId,
        result: &Result<Bytes, CallError>,
    ) -> Option<String> {
        let Some(call) = self.open.remove(&(step.node, request)) else {
            return Some(format!("{request:?} gets {result:?}, but is not pending"));
        };

        let is_remote = call.server.node() != id(world, step.node);
        let known = self.truth.known();
        // The shutdown of an earlier incarnation excuses nothing.
        let has_shut_down = world
            .number(call.server.node())
            .is_some_and(|it| world.hosts()[it].env.last_shutdown >= Some(call.min_incarnation));
        let has_exited_with = |reason: &ExitReason| match &call.server {
            Server::Process(target) => known.has_exited_with(target, reason),
            Server::Function(..) => false,
        };

        let is_justified = match (result, &call.server) {
            (Ok(answer), _) => *answer == answer_to(&call.payload),
            (Err(CallError::Timeout), _) => {
                call.timeout.is_some_and(|timeout| step.now >= call.at + timeout)
            }
            (Err(CallError::NoConnection), server) => {
                is_remote && known.broke_since(step.node, server.node(), call.step)
            }
            // A call that has not begun fails as unsent in the step that made it, after it waited for a
            // session or a lane, or when its connection closes after a go-away.
            (Err(CallError::NotSent(cause)), server) => {
                let has_gone_away = has_shut_down
                    && matches!(cause, CommandError::Disconnected(_))
                    && known.broke_since(step.node, server.node(), call.step);
                if has_gone_away {
                    let ProcessId { node, birth, .. } = local(world, step.node, request.owner);
                    self.unsent.insert(ReplyTo { node, birth, request });
                }
                let is_in_time = call.may_wait || call.step == known.step() || has_gone_away;
                is_remote && is_in_time && call.progress != Progress::Begun
            }
            (Err(CallError::CallingItself), Server::Process(target)) => match target {
                Target::Process(process) => *process == local(world, step.node, request.owner),
                Target::Name(..) => !is_remote,
            },
            (Err(CallError::Failed(Failure::NoProcess)), Server::Process(target)) => {
                known.was_absent_since(target, call.step)
            }
            // A lane shed the call, the server's node was at its request limit, or a shutdown left the
            // call in a mailbox. Callers retry after this error, so the request must not have begun.
            (Err(CallError::Failed(Failure::Overloaded)), server) => {
                let caller = id(world, step.node);
                let is_shed = call.timeout.is_some()
                    && known.lanes.was_overloaded_since(caller, server.node(), call.step);
                let is_left = has_shut_down
                    && call.progress == Progress::Refusable
                    && matches!(server, Server::Process(it) if known.was_absent_since(it, call.step));
                let is_full = known.was_full_since(server.node(), call.step);
                (is_shed || is_left || is_full) && call.progress != Progress::Begun
            }
            (Err(CallError::Failed(Failure::Exited(reason))), _) => has_exited_with(reason),
            _ => false,
        };

        (!is_justified)
            .then(|| format!("{request:?} gets {result:?}, which is not justified for {call:?}"))
    }
}

impl Checker for Outcomes {
    fn on_step(&mut self, step: &Step<'_>, world: &World, found: &mut Vec<Violation>) {
        if let Some(Event::Process { process, act }) = step.told {
            self.on_process_action(step, world, *process, act);
        }
        for action in step.actions {
            match action {
                Action::Signal { process, signal: Signal::Answer { number, result } } => {
                    let request = RequestId { owner: *process, number: *number };
                    // A process that exited in the same step never receives the signal.
                    if !self.truth.known().is_running(local(world, step.node, *process)) {
                        continue;
                    }
                    if let Some(text) = self.on_result(step, world, request, result) {
                        let kind = ViolationKind::Call;
                        found.push(Violation::new(kind, step.now, Some(step.node), text));
                    }
                }
                Action::Serve(request) => self.on_serve(world, step.node, request, found),
                Action::End { process, .. } => self.remove_owner(step.node, *process),
                _ => {}
            }
        }
        self.end_waits(world, step.node);
    }

    fn on_input(
        &mut self,
        world: &World,
        node: usize,
        (process, input): (ProcessId, &Input),
        found: &mut Vec<Violation>,
    ) {
        self.just_taken.remove(&(node, process.serial));
        if let Input::Request { reply_to, .. } = input {
            self.just_taken.insert((node, process.serial), *reply_to);
            self.on_begun(world, node, reply_to, found);
        }
    }

    fn on_crash(&mut self, _: &World, node: usize) {
        self.open.retain(|(of, _), _| *of != node);
        self.just_taken.retain(|(of, _), _| *of != node);
    }

    fn at_rest(&mut self, world: &World, found: &mut Vec<Violation>) {
        let known = self.truth.known();
        for ((node, request), call) in &self.open {
            let late = call.timeout.is_some_and(|span| world.now() > call.at + span + GRACE);
            let lost = !known.is_up(world, *node, call.server.node());
            let dead = matches!(&call.server, Server::Process(target) if known.is_absent(target));
            if late || lost || dead {
                let text =
                    format!("{request:?} never completed with a reply or an error: {call:?}");
                let kind = ViolationKind::Untold;
                found.push(Violation::new(kind, world.now(), Some(*node), text));
            }
        }
    }
}

/// The incarnation of `peer` with which a node has a session, or else the latest one of `peer`.
fn incarnation_seen(world: &World, node: usize, peer: NodeId) -> Incarnation {
    let session = world.hosts()[node].node().and_then(|node| node.routes().session(peer));
    let latest = world.number(peer).map(|peer| world.hosts()[peer].env.birth);
    session.map(|it| it.instance.incarnation).or(latest).unwrap_or(Incarnation::NONE)
}
