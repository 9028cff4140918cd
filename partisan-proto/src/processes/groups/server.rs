//! The server of a node for process groups.

use alloc::vec;
use alloc::vec::Vec;

use bytes::Bytes;

use super::catch_up::CatchUp;
use super::records::{Change, Outcome, Records};
use super::{
    GROUP_HANDLER, GROUP_SERVER, GroupCall, GroupChange, GroupNews, GroupReply, MAX_JOINED,
    NAME_LOST, Place, RecordPart, RecordState, ServerRun,
};
use crate::interface::{Broadcast, NodeFilter, Send, Signal};
use crate::processes::ActorContext;
use crate::processes::behaviour::{
    CallResult, Caller, GenServer, Info, Init, Next, Protocol, ServerRef,
};
use crate::types::ordered::{OrderedMap, OrderedSet};
use crate::types::{
    ChannelId, Duration, ExitReason, HandlerId, HandlerName, Incarnation, NodeId, ProcessId,
    ProcessName, Serial,
};
use crate::wire::Destination;

/// The time between two comparisons with a neighbor.
const COMPARE_INTERVAL: Duration = Duration::from_secs(10);
/// How long changes are collected before they are broadcast together.
const COLLECT: Duration = Duration::from_millis(10);
/// How long a server waits before it greets, so that one greeting serves for several new sessions.
const GREET_DELAY: Duration = Duration::from_millis(500);
/// How long a node whose session has ended may take to show that it lives.
const GRACE: Duration = Duration::from_secs(2);
/// After the grace, the servers that noticed the end act one after the other: usually only the first
/// has to broadcast it. This is the time between two of them, and the number of turns.
const TURN: Duration = Duration::from_millis(50);
const TURNS: u64 = 32;
/// How many nodes answer the greeting of a server that they do not know.
const GREETERS: usize = 3;

/// Keeps the groups of the cluster for the processes of one node. See the [module](super).
#[derive(Debug, Default)]
pub struct GroupServer {
    records: Records,
    /// The processes of this node that are in a group or watch one.
    local: OrderedMap<Serial, Local>,
    monitors: OrderedMap<u64, Serial>,
    /// The number of entries that processes of this node have in groups.
    entries: usize,
    watchers: OrderedSet<(ProcessName, Serial)>,
    connected: OrderedSet<NodeId>,
    /// The last change of this node that was broadcast.
    told: u64,
    timers: OrderedMap<u64, Task>,
    /// The node of the last comparison.
    compared: Option<NodeId>,
    catch_up: Option<CatchUp>,
}

/// A process of this node that uses groups.
#[derive(Debug, Default)]
struct Local {
    monitor: u64,
    joined: OrderedSet<Place>,
    watches: OrderedSet<ProcessName>,
}

/// What a timer is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Task {
    Compare,
    Tell,
    Greet,
    CatchUp,
    /// Give up the node if its server has shown no more life than this.
    Doubt(RecordState),
}

impl GroupServer {
    /// Returns the group server of a node.
    #[must_use]
    pub fn on(node: NodeId) -> ServerRef<Self> {
        ServerRef::named(node, ProcessName::new(GROUP_SERVER).expect("the constant name is valid"))
    }

    fn serve(&mut self, cx: &mut ActorContext<'_>, call: GroupCall) -> GroupReply {
        let me = cx.me();
        match call {
            GroupCall::Join(_, process)
            | GroupCall::Leave(_, process)
            | GroupCall::Watch(_, process)
            | GroupCall::Unwatch(_, process)
            | GroupCall::Register(_, process)
            | GroupCall::Unregister(_, process)
                if (process.node, process.birth) != (me.node, me.birth) =>
            {
                GroupReply::NotHere
            }
            GroupCall::Join(group, process) => self.join(cx, Place::Group(group), process),
            GroupCall::Leave(group, process) => {
                self.leave(cx, Place::Group(group), process);
                GroupReply::Done
            }
            GroupCall::Register(name, process) => self.register(cx, Place::Name(name), process),
            GroupCall::Unregister(name, process) => {
                self.leave(cx, Place::Name(name), process);
                GroupReply::Done
            }
            GroupCall::Whereis(name) => {
                let holder = self.records.at(&Place::Name(name)).next();
                holder.map_or(GroupReply::Free, GroupReply::Taken)
            }
            GroupCall::Processes(group) => {
                GroupReply::Processes(self.records.processes(me.node, group))
            }
            GroupCall::Groups => GroupReply::Groups(self.records.groups()),
            GroupCall::Watch(group, process)
                if self.watchers.len() >= MAX_JOINED
                    && !self.watchers.contains(&(group.clone(), process.serial)) =>
            {
                GroupReply::Full
            }
            GroupCall::Watch(group, process) => {
                self.watch(cx, &group, process);
                GroupReply::Processes(self.records.processes(me.node, group))
            }
            GroupCall::Unwatch(group, process) => {
                self.unwatch(cx, group, process);
                GroupReply::Done
            }
        }
    }

    fn set(&mut self, cx: &mut ActorContext<'_>, after: Duration, task: Task) {
        if matches!(task, Task::Doubt(_)) || self.timers.values().all(|other| *other != task) {
            let number = cx.send_after(after, cx.me(), Bytes::new());
            self.timers.insert(number, task);
        }
    }

    fn broadcast(cx: &mut ActorContext<'_>, news: &GroupNews) {
        let name = HandlerName::new(GROUP_HANDLER);
        if let (Ok(name), Ok(payload)) = (name, ServerRef::<Self>::write_cast(news)) {
            let (handler, key) = (HandlerId::of(&name), Bytes::new());
            cx.broadcast(Broadcast { handler, key, payload });
        }
    }

    fn send(cx: &mut ActorContext<'_>, to: NodeId, news: &GroupNews) {
        if let Ok(payload) = ServerRef::<Self>::write_cast(news) {
            let destination = Destination::of(Self::on(to).target());
            let (channel, key, relay) = (ChannelId::DEFAULT, None, true);
            cx.send_with(Send { to, channel, key, destination, relay, payload });
        }
    }

    /// Tells the watchers of this node about changes, and settles who keeps a name.
    fn follow(&mut self, cx: &mut ActorContext<'_>, changes: Vec<Change>) {
        for Change { place, process, joined } in changes {
            match place {
                Place::Group(group) => self.notify(cx, &GroupChange { group, process, joined }),
                Place::Name(_) if joined => self.settle(cx, &place),
                Place::Name(_) => {}
            }
        }
    }

    fn notify(&self, cx: &mut ActorContext<'_>, change: &GroupChange) {
        let first = (change.group.clone(), Serial(0));
        let watchers = self.watchers.range(first..);
        let watchers = watchers.take_while(|(group, _)| *group == change.group);
        let Ok(payload) = postcard::to_allocvec(change).map(Bytes::from) else { return };
        for (_, serial) in watchers {
            let watcher = ProcessId { serial: *serial, ..cx.me() };
            cx.send(&watcher.into(), payload.clone());
        }
    }

    /// Lets only the process with the smallest identifier keep a name. Each server decides for the
    /// processes of its own node.
    fn settle(&mut self, cx: &mut ActorContext<'_>, name: &Place) {
        let me = cx.me();
        let losers = self.records.at(name).skip(1).filter(|process| process.node == me.node);
        for process in losers.collect::<Vec<_>>() {
            self.leave(cx, name.clone(), process);
            if let Some(reason) = ExitReason::shutdown_with(NAME_LOST.as_bytes()) {
                cx.exit(process, reason);
            }
        }
    }

    /// Returns what is kept of a process of this node, and monitors it from the first time on.
    fn local(&mut self, cx: &mut ActorContext<'_>, process: ProcessId) -> &mut Local {
        let monitors = &mut self.monitors;
        self.local.entry(process.serial).or_insert_with(|| {
            let monitor = cx.monitor(process);
            monitors.insert(monitor, process.serial);
            Local { monitor, ..Local::default() }
        })
    }

    /// Forgets a process that no longer uses groups.
    fn release(&mut self, cx: &mut ActorContext<'_>, serial: Serial) {
        let idle = |local: &&Local| local.joined.is_empty() && local.watches.is_empty();
        if let Some(monitor) = self.local.get(&serial).filter(idle).map(|local| local.monitor) {
            cx.demonitor(monitor);
            self.monitors.remove(&monitor);
            self.local.remove(&serial);
        }
    }

    fn change(&mut self, cx: &mut ActorContext<'_>, change: Change) {
        if self.records.change(cx.now(), &change) {
            self.follow(cx, vec![change]);
            self.set(cx, COLLECT, Task::Tell);
        }
    }

    fn join(&mut self, cx: &mut ActorContext<'_>, place: Place, process: ProcessId) -> GroupReply {
        let has_joined = |local: &Local| local.joined.contains(&place);
        if self.entries >= MAX_JOINED && !self.local.get(&process.serial).is_some_and(has_joined) {
            return GroupReply::Full;
        }
        if self.local(cx, process).joined.insert(place.clone()) {
            self.entries += 1;
            self.change(cx, Change { place, process, joined: true });
        }
        GroupReply::Done
    }

    fn register(
        &mut self,
        cx: &mut ActorContext<'_>,
        name: Place,
        process: ProcessId,
    ) -> GroupReply {
        let holder = self.records.at(&name).next();
        match holder.filter(|holder| *holder != process) {
            Some(holder) => GroupReply::Taken(holder),
            None => self.join(cx, name, process),
        }
    }

    fn leave(&mut self, cx: &mut ActorContext<'_>, place: Place, process: ProcessId) {
        let local = self.local.get_mut(&process.serial);
        if local.is_some_and(|local| local.joined.remove(&place)) {
            self.entries -= 1;
            self.change(cx, Change { place, process, joined: false });
            self.release(cx, process.serial);
        }
    }

    fn watch(&mut self, cx: &mut ActorContext<'_>, group: &ProcessName, process: ProcessId) {
        self.local(cx, process).watches.insert(group.clone());
        self.watchers.insert((group.clone(), process.serial));
    }

    fn unwatch(&mut self, cx: &mut ActorContext<'_>, group: ProcessName, process: ProcessId) {
        if let Some(local) = self.local.get_mut(&process.serial) {
            local.watches.remove(&group);
            self.watchers.remove(&(group, process.serial));
            self.release(cx, process.serial);
        }
    }

    fn on_process_end(&mut self, cx: &mut ActorContext<'_>, monitor: u64) {
        let Some(serial) = self.monitors.remove(&monitor) else { return };
        let Some(local) = self.local.remove(&serial) else { return };
        for group in local.watches {
            self.watchers.remove(&(group, serial));
        }
        self.entries -= local.joined.len();
        let process = ProcessId { serial, ..cx.me() };
        for place in local.joined {
            self.change(cx, Change { place, process, joined: false });
        }
    }

    fn on_node_up(&mut self, cx: &mut ActorContext<'_>, node: NodeId) {
        if self.connected.is_empty() && self.catch_up.is_none() {
            self.begin_catch_up(cx);
        }
        if let Some(catch_up) = &mut self.catch_up {
            catch_up.on_node_up(cx, node);
        }
        self.connected.insert(node);
        self.set(cx, GREET_DELAY, Task::Greet);
    }

    fn begin_catch_up(&mut self, cx: &mut ActorContext<'_>) {
        self.catch_up = Some(CatchUp::new(cx.now()));
        self.set(cx, Duration::ZERO, Task::CatchUp);
    }

    /// Asks the peers that have not answered: a few about all nodes, the others about themselves.
    fn ask_awaited(&mut self, cx: &mut ActorContext<'_>) {
        let Some(catch_up) = &mut self.catch_up else { return };
        let (pause, awaited) = (catch_up.next_pause(), catch_up.awaited().collect::<Vec<_>>());
        self.set(cx, pause, Task::CatchUp);
        for (place, node) in awaited.into_iter().enumerate() {
            if place < GREETERS {
                self.ask(cx, node, true);
                continue;
            }
            let server = ServerRun { term: 0, birth: Incarnation(0), serial: Serial(0) };
            let unknown = RecordState { node, server, beat: 0, version: 0 };
            let (from, known) = (cx.me().node, vec![self.records.state(node).unwrap_or(unknown)]);
            Self::send(cx, node, &GroupNews::Compare { from, known, all: false, mutual: false });
        }
    }

    /// Serves the requests that waited, as soon as the server knows the names of its cluster.
    fn end_catch_up(&mut self, cx: &mut ActorContext<'_>) {
        let Some(catch_up) = self.catch_up.take_if(|it| it.is_over(cx.now())) else { return };
        for (call, caller) in catch_up.end(cx) {
            let reply = self.serve(cx, call);
            caller.reply(cx, &reply);
        }
    }

    /// The session with a node has ended. Both greet, to show the others that they live.
    fn on_node_down(&mut self, cx: &mut ActorContext<'_>, node: NodeId) {
        self.connected.remove(&node);
        if let Some(catch_up) = &mut self.catch_up {
            catch_up.forget(cx, node);
        }
        self.set(cx, GREET_DELAY, Task::Greet);
        if let Some(state) = self.records.state(node) {
            let turn = (cx.me().node.as_u64() ^ node.as_u64()) % TURNS;
            self.set(cx, GRACE + TURN * turn as u32, Task::Doubt(state));
        }
    }

    fn on_timer(&mut self, cx: &mut ActorContext<'_>, task: Task) {
        let me = cx.me().node;
        match task {
            Task::Compare => {
                self.set(cx, COMPARE_INTERVAL, Task::Compare);
                self.records.beat(cx.now(), me);
                let left = self.records.tidy(cx.now(), me);
                self.follow(cx, left);
                self.compare(cx);
            }
            Task::Tell => self.tell(cx),
            Task::CatchUp => self.ask_awaited(cx),
            Task::Greet => {
                self.records.beat(cx.now(), me);
                self.tell(cx);
            }
            Task::Doubt(doubted) => {
                let is_silent = |state: &RecordState| {
                    (state.server, state.beat) == (doubted.server, doubted.beat)
                };
                if self.records.state(doubted.node).as_ref().is_some_and(is_silent) {
                    self.lose(cx, &doubted);
                    Self::broadcast(cx, &GroupNews::Lost(doubted));
                }
            }
        }
    }

    fn lose(&mut self, cx: &mut ActorContext<'_>, lost: &RecordState) {
        let left = self.records.lose(cx.now(), lost);
        self.follow(cx, left);
    }

    /// Broadcasts the changes of this node that were not broadcast yet, or only that it lives.
    fn tell(&mut self, cx: &mut ActorContext<'_>) {
        if let Some(part) = self.records.since(cx.me().node, self.told) {
            let more = self.records.state(part.state.node).map(|state| state.version);
            self.told = part.state.version;
            if more > Some(self.told) {
                self.set(cx, COLLECT, Task::Tell);
            }
            Self::broadcast(cx, &GroupNews::Record(part));
        }
    }

    /// Compares with the next connected server, or with one that is not connected if there is none.
    fn compare(&mut self, cx: &mut ActorContext<'_>) {
        let me = cx.me().node;
        let others = self.records.states().map(|state| state.node).filter(|node| *node != me);
        let connected = others.clone().filter(|node| self.connected.contains(node));
        let after = |node: &NodeId| Some(*node) > self.compared;
        let next = connected.clone().find(after).or_else(|| connected.clone().next());
        let next = next.or_else(|| others.clone().find(after)).or_else(|| others.clone().next());
        if let Some(next) = next {
            self.compared = Some(next);
            self.ask(cx, next, true);
        }
    }

    fn ask(&self, cx: &mut ActorContext<'_>, node: NodeId, mutual: bool) {
        let (from, known) = (cx.me().node, self.records.states().collect());
        Self::send(cx, node, &GroupNews::Compare { from, known, all: true, mutual });
    }

    /// Takes news of a record. Returns whether news before them are missing.
    fn take(&mut self, cx: &mut ActorContext<'_>, part: RecordPart) -> bool {
        if part.state.node == cx.me().node {
            self.on_own_state(cx, &part.state);
            return false;
        }
        let Outcome { changes, behind } = self.records.take(cx.now(), part);
        self.follow(cx, changes);
        behind
    }

    fn on_record(&mut self, cx: &mut ActorContext<'_>, part: RecordPart) {
        let (node, me) = (part.state.node, cx.me().node);
        let is_new = self.records.state(node).is_none_or(|known| known.server < part.state.server);
        let is_behind = self.take(cx, part);
        if is_behind && self.catch_up.is_some() {
            // An answer about one node would count as a whole comparison.
            self.ask(cx, node, false);
        } else if is_behind {
            let known = self.records.state(node).into_iter().collect();
            let ask = GroupNews::Compare { from: me, known, all: false, mutual: false };
            Self::send(cx, node, &ask);
        }
        // A server that has just started or come back knows nothing. The next ones in the order of
        // all nodes answer it.
        let nodes = self.records.states().map(|state| state.node);
        let between = nodes.filter(|other| match node < me {
            true => (node..me).contains(other),
            false => *other >= node || *other < me,
        });
        if is_new && node != me && between.take(GREETERS + 1).count() <= GREETERS {
            self.ask(cx, node, true);
        }
    }

    /// Tells another server which of the nodes that it knows were lost.
    fn tell_lost(&self, cx: &mut ActorContext<'_>, to: NodeId, known: &[RecordState]) {
        for lost in self.records.lost_among(known) {
            Self::send(cx, to, &GroupNews::Lost(lost));
        }
    }

    /// Another node tells what it knows of this one. It may be from before a restart.
    fn on_own_state(&mut self, cx: &mut ActorContext<'_>, state: &RecordState) {
        if self.records.outdo(state) {
            self.set(cx, COLLECT, Task::Greet);
        }
    }

    fn on_news(&mut self, cx: &mut ActorContext<'_>, news: GroupNews) {
        let me = cx.me().node;
        match news {
            GroupNews::Record(part) => self.on_record(cx, part),
            GroupNews::Lost(state) if state.node == me => {
                self.on_own_state(cx, &state);
                self.set(cx, COLLECT, Task::Greet);
            }
            GroupNews::Lost(state) => self.lose(cx, &state),
            GroupNews::Compare { from, known, all, mutual } => {
                if let Some(own) = known.iter().find(|state| state.node == me) {
                    self.on_own_state(cx, own);
                }
                let (parts, more) = self.records.newer(&known, all);
                // Even an empty answer: the sender may wait for it.
                Self::send(cx, from, &GroupNews::Answer { from: me, parts, more });
                if let Some(catch_up) = &mut self.catch_up
                    && all
                    && !self.records.lacks_changes(&known)
                {
                    catch_up.on_compared(cx, from);
                }
                self.tell_lost(cx, from, &known);
                if mutual && self.records.is_behind(&known) {
                    self.ask(cx, from, false);
                }
            }
            GroupNews::Answer { from, parts, more } => self.on_answer(cx, from, parts, more),
        }
    }

    fn on_answer(
        &mut self,
        cx: &mut ActorContext<'_>,
        from: NodeId,
        parts: Vec<RecordPart>,
        more: bool,
    ) {
        // Otherwise the next answer would bring the same nodes again.
        let known: Vec<_> = parts.iter().map(|part| part.state).collect();
        self.tell_lost(cx, from, &known);
        let is_news = self.records.lacks_changes(&known);
        for part in parts {
            self.take(cx, part);
        }
        match &mut self.catch_up {
            Some(catch_up) if !more => catch_up.on_compared(cx, from),
            Some(catch_up) if is_news && !self.records.lacks_changes(&known) => {
                catch_up.on_progress(cx.now());
            }
            // The answer to a repeated question. The first one has asked for more.
            Some(_) if !is_news => return,
            _ => {}
        }
        if more {
            self.ask(cx, from, false);
        }
    }
}

impl Protocol for GroupServer {
    type Call = GroupCall;
    type Reply = GroupReply;
    type Cast = GroupNews;
}

impl GenServer for GroupServer {
    type Continue = ();

    fn init(&mut self, cx: &mut ActorContext<'_>) -> Init<Self> {
        let ProcessId { node, birth, serial } = cx.me();
        let server = ServerRun { term: 0, birth, serial };
        let own = RecordState { node, server, beat: 1, version: 0 };
        self.records.begin(cx.now(), own);
        if let Ok(name) = HandlerName::new(GROUP_HANDLER) {
            cx.subscribe(HandlerId::of(&name));
        }
        cx.monitor_nodes(NodeFilter { tag: None, present: true });
        cx.await_members(None);
        self.begin_catch_up(cx);
        self.set(cx, GREET_DELAY, Task::Greet);
        self.set(cx, COMPARE_INTERVAL, Task::Compare);
        Init::Run(Next::Wait)
    }

    fn handle_call(
        &mut self,
        call: GroupCall,
        caller: Caller<GroupReply>,
        cx: &mut ActorContext<'_>,
    ) -> CallResult<Self> {
        let waits = match &call {
            GroupCall::Register(name, _) | GroupCall::Whereis(name) => {
                self.catch_up.is_some()
                    && self.records.at(&Place::Name(name.clone())).next().is_none()
            }
            // It must not overtake a registration that waits.
            GroupCall::Unregister(..) => true,
            _ => false,
        };
        match self.catch_up.as_mut().filter(|_| waits) {
            Some(catch_up) => match catch_up.keep(call, caller) {
                true => CallResult::later(),
                false => CallResult::reply(GroupReply::Full),
            },
            None => CallResult::reply(self.serve(cx, call)),
        }
    }

    fn handle_cast(&mut self, news: GroupNews, cx: &mut ActorContext<'_>) -> Next<Self> {
        self.on_news(cx, news);
        self.end_catch_up(cx);
        Next::Wait
    }

    /// Says that the processes of this node are in no group any more.
    fn terminate(&mut self, _: &ExitReason, cx: &mut ActorContext<'_>) {
        if let Some(state) = self.records.state(cx.me().node) {
            Self::broadcast(cx, &GroupNews::Lost(state));
        }
    }

    fn handle_info(&mut self, info: Info, cx: &mut ActorContext<'_>) -> Next<Self> {
        match info {
            Info::Signal(Signal::Timer { number, .. }) => {
                if let Some(task) = self.timers.remove(&number) {
                    self.on_timer(cx, task);
                }
            }
            Info::Signal(Signal::Down { number, target, .. }) => {
                self.catch_up.iter_mut().for_each(|it| it.on_down(target.node(), number));
                self.on_process_end(cx, number);
            }
            Info::Signal(Signal::Members { members, .. }) => {
                self.catch_up.iter_mut().for_each(|it| it.on_members(members.len()));
            }
            Info::Signal(Signal::NodeUp { instance, .. }) => self.on_node_up(cx, instance.node),
            Info::Signal(Signal::NodeDown { instance, .. }) => self.on_node_down(cx, instance.node),
            Info::Signal(_) | Info::Message { .. } => {}
        }
        self.end_catch_up(cx);
        Next::Wait
    }
}
