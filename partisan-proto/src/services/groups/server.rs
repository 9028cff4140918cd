//! The group server: its state, the requests of local processes, and the dispatch of its inputs.
//!
//! A *place* is a group or a cluster name. A node's *record* is the replicated log of its joins and
//! leaves. A *watcher* is sent every join and leave of a group, and a *follower* gets coalesced
//! updates with the members' values. A *forwarder* fans a group's messages out to the members on
//! its node.

use alloc::boxed::Box;
use alloc::string::ToString;
use alloc::vec;
use alloc::vec::Vec;

use super::choosing::WaitingChoices;
use super::detector::{Detector, Input};
use super::digests::Digests;
use super::directory::{Enlisted, read_enlistment};
use super::discovery::Discovery;
use super::exchange::{BATCH_DELAY, COMPARE_INTERVAL, Task};
use super::first_reads::{FirstReads, Read};
use super::followers::Followers;
use super::holders::Holders;
use super::lost_peers::LostPeers;
use super::messages::{GroupDigest, MemberMessage, forwarder_name, gossip_name, offers_name};
use super::notice::Notice;
use super::probes::Probes;
use super::reading::Sizes;
use super::records::{Change, Records};
use super::replication::{self, Replication, Request};
use super::roll_call::{self, RollCall};
use super::roster::{ROSTER_GROUP, Roster};
use super::sending::{Forwarders, offer_to_all};
use super::topology::Topology;
use super::unreachable::Unreachable;
use super::values::{Member, Values};
use super::watchers::Watchers;
use super::{
    GROUP_HANDLER, GROUP_NAMES, GROUP_SERVER, GroupCall, GroupNews, GroupReply, MAX_JOINED,
    MAX_WAITING, MemberCall, MemberProtocol, MemberReply, MemberRequest, NEWS_HANDLER, Place,
    RecordState, ServerRun, Value,
};
use crate::interface::{Dissemination, NodeFilter, Signal};
use crate::processes::behaviour::{
    CallResult, Caller, GenServer, Info, Init, Next, Protocol, ServerRef,
};
use crate::processes::overview::{Groups, Overview};
use crate::processes::{ActorContext, Offer};
use crate::services::receiver_poll::ReceiverPoll;
use crate::types::ordered::{OrderedMap, OrderedSet};
use crate::types::{
    ChannelId, Duration, ExitReason, HandlerId, Instant, NodeId, ProcessId, ProcessName, ReplyTo,
    Serial,
};

/// Keeps the groups of the cluster for the processes of one node. See the [module](super).
#[derive(Debug, Default)]
#[doc(alias("pg", "global", "registry"))]
pub struct GroupServer {
    /// This node, once the server has started.
    pub(super) node: Option<NodeId>,
    pub(super) records: Records,
    pub(super) sizes: Sizes,
    pub(super) values: Values,
    pub(super) followers: Followers,
    forwarders: Forwarders,
    /// Whether the server has announced that it accepts offers. It does so at the first join.
    has_announced: bool,
    /// The processes of this node that are in a group or watch one.
    local: OrderedMap<Serial, Local>,
    /// The local process that each monitor watches, by the monitor's number.
    monitors: OrderedMap<u64, Serial>,
    /// The number of entries that processes of this node have in groups.
    entries: usize,
    pub(super) watchers: Watchers,
    pub(super) topology: Topology,
    /// The version of the last local change that was broadcast.
    pub(super) broadcast_version: u64,
    /// The version of the last local value that was broadcast.
    pub(super) broadcast_value_version: u64,
    pub(super) timers: OrderedMap<u64, Task>,
    /// The node of the last comparison.
    pub(super) compared: Option<NodeId>,
    pub(super) replication: Replication,
    /// The requests about cluster names that wait for the catch-up.
    pub(super) waiting_names: Vec<(GroupCall, Caller<GroupReply>)>,
    pub(super) holders: Holders,
    pub(super) probes: Probes,
    pub(super) unreachable: Unreachable,
    pub(super) discovery: Discovery,
    pub(super) digests: Digests,
    pub(super) detector: Detector,
    pub(super) roll_call: RollCall,
    pub(super) lost_peers: LostPeers,
    pub(super) first_reads: FirstReads,
    pub(super) waiting_choices: WaitingChoices,
    enlisted: Enlisted,
    /// `None` unless the roster is on.
    pub(super) roster: Option<Box<Roster>>,
}

/// A process of this node that uses groups.
#[derive(Debug, Default)]
struct Local {
    monitor: u64,
    joined: OrderedSet<Place>,
    watches: OrderedSet<ProcessName>,
    follows: OrderedSet<ProcessName>,
    follows_roster: bool,
}

impl GroupServer {
    /// Returns the group server of a node.
    #[must_use]
    pub fn on(node: NodeId) -> ServerRef<Self> {
        ServerRef::named(node, ProcessName::new(GROUP_SERVER).expect("the constant name is valid"))
    }

    /// Returns the group server of a node, for a [`MemberRequest`].
    #[must_use]
    pub fn members_on(node: NodeId) -> ServerRef<MemberProtocol> {
        ServerRef::new(Self::on(node).target().clone())
    }

    /// Serves a call whose name is already escaped.
    pub(super) fn serve(&mut self, cx: &mut ActorContext<'_>, call: GroupCall) -> GroupReply {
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

            GroupCall::Whereis(name) => self.look_up(&name),
            GroupCall::Processes(group) => {
                GroupReply::Processes(self.records.processes(me.node, group))
            }
            GroupCall::Groups => GroupReply::Groups(self.groups()),

            GroupCall::Watch(group, process)
                if self.watchers.log.reader_count() >= MAX_JOINED
                    && !self.watchers.log.has_reader(&(group.clone(), process.serial)) =>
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

    /// Serves a request whose group is already escaped.
    pub(super) fn on_member_request(
        &mut self,
        cx: &mut ActorContext<'_>,
        request: MemberRequest,
        caller: Caller<MemberReply>,
    ) {
        match (self.answer(&request), request) {
            (Some(_), request) | (None, request @ MemberRequest::FirstPick(_))
                if self.is_fetching() =>
            {
                self.defer_read(cx, Read::Member(request, caller));
            }
            (Some(reply), _) => caller.reply(cx, &reply),
            (None, MemberRequest::Reachable { group, is_offer }) => {
                self.await_probes(cx, group, is_offer, caller);
            }
            (None, MemberRequest::Choose(choice)) => self.on_choice(cx, choice, caller),
            (None, MemberRequest::FirstPick(group)) => {
                let last = self.begin_picks(&group);
                self.on_member_request(cx, MemberRequest::Pick(group, last).into_wire(), caller);
            }
            (None, request) => {
                let reply = self.serve_members(cx, request);
                self.flush_changes(cx);
                caller.reply(cx, &reply);
            }
        }
    }

    /// Carries out a request that changes a member or a follower. Its process must belong to this
    /// incarnation of this node.
    pub(super) fn serve_members(
        &mut self,
        cx: &mut ActorContext<'_>,
        request: MemberRequest,
    ) -> MemberReply {
        let me = cx.me();
        match request {
            MemberRequest::Join(_, process, _)
            | MemberRequest::Follow(_, process)
            | MemberRequest::Unfollow(_, process)
                if (process.node, process.birth) != (me.node, me.birth) =>
            {
                MemberReply::NotHere
            }
            MemberRequest::Join(group, process, value) => {
                self.join_with(cx, (group, process), value)
            }
            MemberRequest::Follow(group, process) => {
                let follower = (group.clone(), process.serial);
                if self.followers.len() >= MAX_JOINED && !self.followers.contains(&follower) {
                    return MemberReply::Full;
                }
                self.local(cx, process).follows.insert(group);
                self.followers.add(&self.records, follower.clone());
                self.followers.deliver(cx, &self.records, &self.values, follower);
                MemberReply::Done
            }
            MemberRequest::Unfollow(group, process) => {
                if let Some(local) = self.local.get_mut(&process.serial) {
                    local.follows.remove(&group);
                    self.followers.remove(&(group, process.serial));
                    self.release(cx, process.serial);
                }
                MemberReply::Done
            }
            request => self.answer(&request).unwrap_or(MemberReply::Done),
        }
    }

    fn on_member_message(
        &mut self,
        cx: &mut ActorContext<'_>,
        from: NodeId,
        channel: ChannelId,
        news: MemberMessage,
    ) {
        let me = cx.me();
        match news {
            MemberMessage::AskValuesOf(owners) => {
                self.replicate(cx, replication::Input::Request(from, Request::Values(owners)));
            }
            MemberMessage::AskDeparted => {
                self.replicate(cx, replication::Input::Request(from, Request::Departed));
            }
            MemberMessage::ValuesOf(values) => {
                self.replicate(cx, replication::Input::Values(from, values))
            }
            MemberMessage::NewValues(values) => {
                self.replicate(cx, replication::Input::NewValues(values))
            }

            MemberMessage::Heartbeats { roster, numbers, is_answer } => {
                self.on_heartbeats(cx, from, is_answer, roster, numbers);
            }
            MemberMessage::AskDigest(client) => self.on_ask_digest(cx, client),
            MemberMessage::Digest { state, digest } => self.on_digest(cx, state, digest),
            MemberMessage::Challenge(state) => self.detect(cx, Input::Challenge(state)),
            MemberMessage::Search { state, responders } => self.on_search(cx, &state, responders),
            MemberMessage::Present { ticks_left, names } => {
                if self.roll_call.can_join(ticks_left) {
                    self.roll_call.join(ticks_left, self.nodes_to_call(cx));
                }
                self.roll_call.on_names(from, names);
            }
            MemberMessage::Departed(states) => self.on_departed(cx, states),

            MemberMessage::Offer { group, reply_to, payload } => {
                let message = Offer::new(me.serial, from, channel, payload.into());
                let group = Place::Group(group);
                let receipt = offer_to_all(cx, self.records.on_node(&group, me.node), &message);
                cx.relay(&reply_to.into(), receipt);
            }
            MemberMessage::ForwarderStarted(group, serial) => {
                let forwarder = ProcessId { serial, ..me };
                // The last member may have left, and the forwarder been stopped, while this was in
                // flight.
                if from == me.node && self.forwarders.is_running(&group, forwarder) {
                    // A join may have named this identifier before the forwarder was spawned under
                    // it.
                    let joined = self.local.get(&serial).map(|local| local.joined.clone());
                    for place in joined.into_iter().flatten() {
                        self.leave(cx, place, forwarder);
                    }
                    self.announce_forwarder(cx, &group, forwarder);
                }
            }
        }
    }

    /// Registers the reserved cluster name by which senders find a group's forwarder on this node.
    fn announce_forwarder(
        &mut self,
        cx: &mut ActorContext<'_>,
        group: &ProcessName,
        process: ProcessId,
    ) {
        let place = forwarder_name(process.node, GroupDigest::of(group));
        self.change(cx, Change { place, process, joined: true });
    }

    /// Frees the reserved cluster name of a forwarder that has stopped.
    fn withdraw_forwarder(
        &mut self,
        cx: &mut ActorContext<'_>,
        group: &ProcessName,
        process: ProcessId,
    ) {
        let place = forwarder_name(process.node, GroupDigest::of(group));
        self.change(cx, Change { place, process, joined: false });
    }

    /// Propagates changes of the records to values, counts, followers, watchers and forwarders.
    pub(super) fn propagate(&mut self, cx: &mut ActorContext<'_>, changes: Vec<Change>) {
        for change in changes {
            self.values.on_change(&change);
            self.enlisted.on_change(&change);
            self.roll_call.on_change(cx.now(), &change);
            let Change { place, process, joined } = change;
            match &place {
                Place::Group(group) if group.as_str() == ROSTER_GROUP => {
                    self.on_roster_member(cx, process, joined);
                }
                Place::Group(group) => self.on_member(cx, group, process, joined),
                Place::Name(name) => {
                    self.sizes.on_name(name, process, joined);
                    self.on_name_change(cx, name, process, joined);
                }
            }
        }
    }

    /// Passes a join or leave on to the group's counts, followers and watchers, and to its
    /// forwarder if the process is local.
    fn on_member(
        &mut self,
        cx: &mut ActorContext<'_>,
        group: &ProcessName,
        process: ProcessId,
        joined: bool,
    ) {
        let me = cx.me().node;
        let place = Place::Group(group.clone());
        self.sizes.on_change(me, group, process, joined);
        self.followers.on_membership(&(group.clone(), process), joined);
        self.watchers.on_change(cx, group, process, joined);
        if joined {
            self.waiting_choices.on_join(group);
        }
        if process.node == me {
            let members = self.records.on_node(&place, me);
            if let Some(ended) = self.forwarders.on_change(cx, group, process, joined, members) {
                self.withdraw_forwarder(cx, group, ended);
            }
        }
    }

    /// Tells waiting calls, watchers and followers about changes. If the watchers and followers are many, it
    /// continues behind the next inputs.
    pub(super) fn flush_changes(&mut self, cx: &mut ActorContext<'_>) {
        self.resume_choices(cx);
        self.watchers.flush(cx);
        self.followers.flush(cx, &self.records, &self.values);
        if self.watchers.log.has_backlog() || self.followers.has_backlog() {
            self.schedule(cx, Duration::ZERO, Task::FlushChanges);
        }
    }

    /// Returns the entry of a local process. The first use creates it and monitors the process.
    fn local(&mut self, cx: &mut ActorContext<'_>, process: ProcessId) -> &mut Local {
        let monitors = &mut self.monitors;
        self.local.entry(process.serial).or_insert_with(|| {
            let monitor = cx.monitor(process);
            monitors.insert(monitor, process.serial);
            Local { monitor, ..Local::default() }
        })
    }

    pub(super) fn add_roster_follower(&mut self, cx: &mut ActorContext<'_>, process: ProcessId) {
        self.local(cx, process).follows_roster = true;
    }

    /// Forgets a process that no longer uses groups.
    fn release(&mut self, cx: &mut ActorContext<'_>, serial: Serial) {
        let idle = |local: &&Local| {
            local.joined.is_empty()
                && local.watches.is_empty()
                && local.follows.is_empty()
                && !local.follows_roster
        };
        if let Some(monitor) = self.local.get(&serial).filter(idle).map(|local| local.monitor) {
            cx.demonitor(monitor);
            self.monitors.remove(&monitor);
            self.local.remove(&serial);
        }
    }

    /// Records a local join or leave, and schedules its broadcast.
    pub(super) fn change(&mut self, cx: &mut ActorContext<'_>, change: Change) {
        if self.records.change(cx.now(), &change) {
            self.propagate(cx, vec![change]);
            self.schedule(cx, BATCH_DELAY, Task::BroadcastChanges);
        }
    }

    fn join(&mut self, cx: &mut ActorContext<'_>, place: Place, process: ProcessId) -> GroupReply {
        // A forwarder that joined its own group would forward each message to itself forever.
        if self.forwarders.contains(process.serial) {
            return GroupReply::Done;
        }
        let has_joined = |local: &Local| local.joined.contains(&place);
        if self.entries >= MAX_JOINED && !self.local.get(&process.serial).is_some_and(has_joined) {
            return GroupReply::Full;
        }
        self.add_member(cx, place, process);
        GroupReply::Done
    }

    /// Adds a local process without checking [`MAX_JOINED`]. The first join of any group also
    /// announces that this server accepts offers: messages that skip full mailboxes.
    fn add_member(&mut self, cx: &mut ActorContext<'_>, place: Place, process: ProcessId) {
        if matches!(place, Place::Group(_)) && !core::mem::replace(&mut self.has_announced, true) {
            let process = cx.me();
            self.change(cx, Change { place: offers_name(process.node), process, joined: true });
        }
        if self.local(cx, process).joined.insert(place.clone()) {
            self.entries += 1;
            self.change(cx, Change { place, process, joined: true });
        }
    }

    /// Joins a group with a presence value, or updates the value of a member. An unchanged value
    /// causes no update.
    fn join_with(
        &mut self,
        cx: &mut ActorContext<'_>,
        member: Member,
        value: Value,
    ) -> MemberReply {
        if !self.values.has_room(&member, &value) {
            return MemberReply::ValuesFull;
        }

        let (ref group, process) = member;
        if self.join(cx, Place::Group(group.clone()), process) == GroupReply::Full {
            return MemberReply::Full;
        }

        if value.is_change_from(self.values.get(&member))
            && !self.forwarders.contains(process.serial)
        {
            self.followers.on_new_value(&member);
            self.values.set(&mut self.records, cx.now(), cx.me(), member, value);
            self.schedule(cx, BATCH_DELAY, Task::BroadcastChanges);
        }
        MemberReply::Done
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

    pub(super) fn leave(&mut self, cx: &mut ActorContext<'_>, place: Place, process: ProcessId) {
        let local = self.local.get_mut(&process.serial);
        if local.is_some_and(|local| local.joined.remove(&place)) {
            self.entries -= 1;
            self.change(cx, Change { place, process, joined: false });
            self.release(cx, process.serial);
        }
    }

    fn watch(&mut self, cx: &mut ActorContext<'_>, group: &ProcessName, process: ProcessId) {
        self.local(cx, process).watches.insert(group.clone());
        self.watchers.catch_up(cx, &(group.clone(), process.serial));
        self.watchers.log.add_reader((group.clone(), process.serial));
    }

    fn unwatch(&mut self, cx: &mut ActorContext<'_>, group: ProcessName, process: ProcessId) {
        if let Some(local) = self.local.get_mut(&process.serial) {
            local.watches.remove(&group);
            self.watchers.catch_up(cx, &(group.clone(), process.serial));
            self.watchers.log.remove_reader(&(group, process.serial));
            self.release(cx, process.serial);
        }
    }

    fn on_process_end(&mut self, cx: &mut ActorContext<'_>, monitor: u64) {
        let Some(serial) = self.monitors.remove(&monitor) else { return };
        let Some(local) = self.local.remove(&serial) else { return };
        for group in local.watches {
            self.watchers.log.remove_reader(&(group, serial));
        }
        for group in local.follows {
            self.followers.remove(&(group, serial));
        }
        if let Some(roster) = &mut self.roster {
            roster.unfollow(serial);
        }

        self.entries -= local.joined.len();
        let process = ProcessId { serial, ..cx.me() };
        for place in local.joined {
            self.change(cx, Change { place, process, joined: false });
        }
    }

    /// Runs after each input, and resumes whatever that input may have unblocked.
    fn after_input(&mut self, cx: &mut ActorContext<'_>) {
        self.replicate(cx, replication::Input::Idle);
        self.resume_reads(cx);
        self.resume_senders(cx);
        self.enlisted.flush(cx);
        self.flush_changes(cx);
        self.flush_roster(cx);
        self.roll_call.take_expired().into_iter().for_each(|request| cx.abandon(request));
        if self.roll_call.is_open() {
            self.schedule(cx, roll_call::TICK, Task::ContinueRollCall);
        } else if self.roll_call.is_due() && !self.topology.is_isolated() {
            self.schedule(cx, roll_call::START_DELAY, Task::BeginRollCall);
        }
    }
}

impl Protocol for GroupServer {
    type Call = GroupCall;
    type Reply = GroupReply;
    type Cast = GroupNews;

    fn __is_of_library() -> bool {
        true
    }
}

impl GenServer for GroupServer {
    type Continue = ();

    fn init(&mut self, cx: &mut ActorContext<'_>) -> Init<Self> {
        let ProcessId { node, birth, serial } = cx.me();
        let server = ServerRun { term: 0, birth, serial };
        let own = RecordState { node, server, beat: 1, version: 0 };
        self.node = Some(node);
        self.records.begin(cx.now(), own);
        let first = Change { place: gossip_name(node), process: cx.me(), joined: true };
        self.records.change(cx.now(), &first);

        for name in [GROUP_HANDLER, NEWS_HANDLER] {
            cx.subscribe(HandlerId::of_library(name));
        }
        cx.monitor_nodes(NodeFilter { tag: None, present: true });
        cx.await_members(None);

        self.replicate(cx, replication::Input::CatchUp);
        self.schedule(cx, COMPARE_INTERVAL, Task::Compare);
        Init::Run(Next::Wait)
    }

    fn handle_call(
        &mut self,
        call: GroupCall,
        caller: Caller<GroupReply>,
        cx: &mut ActorContext<'_>,
    ) -> CallResult<Self> {
        let call = call.into_wire();
        if matches!(call, GroupCall::Processes(_) | GroupCall::Groups) && self.is_fetching() {
            self.defer_read(cx, Read::Group(call, caller));
            return CallResult::later();
        }

        if let GroupCall::Unregister(name, process) = &call {
            self.cancel_registration(cx, name, *process);
        }
        if self.must_await_names(&call) {
            if self.waiting_names.len() >= MAX_WAITING {
                return CallResult::reply(GroupReply::Full);
            }
            self.waiting_names.push((call, caller));
            return CallResult::later();
        }

        if self.await_suspected_holder(cx, &call, caller) {
            return CallResult::later();
        }

        let reply = self.serve(cx, call);
        self.flush_changes(cx);
        CallResult::reply(reply)
    }

    fn handle_other_call(&mut self, call: &[u8], from: ReplyTo, cx: &mut ActorContext<'_>) -> bool {
        if let Some(request) = MemberCall::read(call) {
            self.on_member_request(cx, request.into_wire(), Caller::new(from));
            return true;
        }
        if self.on_roster_call(cx, call, from) || self.on_holder_check(cx, call, from) {
            return true;
        }

        ReceiverPoll::answer(cx, call, from, |group, process| {
            let joined = self.local.get(&process).map(|local| &local.joined);
            let group = ProcessName::new(group).ok().map(Place::Group);
            joined.zip(group).is_some_and(|(joined, group)| joined.contains(&group))
        })
    }

    fn handle_cast(&mut self, news: GroupNews, cx: &mut ActorContext<'_>) -> Next<Self> {
        self.on_news(cx, news);
        self.after_input(cx);
        Next::Wait
    }

    fn inspect(&self, _: Instant, overview: &mut Overview) {
        let mut groups = Groups::new(self.counts(), self.sizes.all());
        // Escaped names are shown as the application wrote them.
        for group in &mut groups.largest {
            let name = ProcessName::new(&group.name).ok();
            if let Some(text) = name.and_then(|it| GROUP_NAMES.to_application(&it).unescape()) {
                group.name = text;
            }
        }
        overview.groups = Some(groups);
        let lag = self.replication.lag_report(&self.topology);
        overview.warnings.extend(lag.map(|report| report.to_string()));
    }

    /// Declares this node dead, so that the others remove its members without waiting for a
    /// timeout.
    fn terminate(&mut self, _: &ExitReason, cx: &mut ActorContext<'_>) {
        self.forwarders.end_all(cx);
        if let Some(state) = self.records.state(cx.me().node) {
            let kind = if self.roster.is_some() { Notice::Farewell } else { Notice::Witnessed };
            self.broadcast(cx, &kind(state).to_news(), Dissemination::Usual);
        }
    }

    fn handle_info(&mut self, info: Info, cx: &mut ActorContext<'_>) -> Next<Self> {
        match info {
            Info::Signal(Signal::Timer { number, .. }) => {
                self.followers.on_timer(number);
                if let Some(roster) = &mut self.roster {
                    roster.on_timer(number);
                }
                if let Some(task) = self.timers.remove(&number) {
                    self.on_timer(cx, task);
                }
            }
            Info::Signal(Signal::Down { number, target, .. }) => {
                self.replicate(cx, replication::Input::Down(target.node(), number));
                self.lost_peers.on_down(target.node(), number);
                self.on_process_end(cx, number);
                if let Some((group, forwarder)) = self.forwarders.on_down(number) {
                    self.withdraw_forwarder(cx, &group, forwarder);
                }
            }
            Info::Signal(Signal::Members { version, members, .. }) => {
                self.replicate(cx, replication::Input::Members(members.len()));
                self.topology.members = members;
                self.on_members_for_roster(cx);
                cx.await_members(Some(version));
            }

            Info::Signal(Signal::Answer { number, result: Ok(reply) }) => {
                self.roll_call.on_reply(number, &reply);
                self.on_tags(cx, number, &reply);
            }
            Info::Signal(Signal::Reach(news)) => self.on_reach(cx, news),
            Info::Signal(Signal::NodeUp { instance, .. }) => self.on_node_up(cx, instance.node),
            Info::Signal(Signal::NodeDown { instance, reason }) => {
                self.on_node_down(cx, instance.node, reason);
            }

            Info::Message { from, channel, payload } => {
                if let Some(news) = MemberMessage::read(&payload) {
                    self.on_member_message(cx, from, channel, news);
                } else if from == cx.me().node {
                    match read_enlistment(cx.me(), &payload) {
                        Some((server, place)) => self.add_member(cx, place, server),
                        None => self.on_roster_message(cx, &payload),
                    }
                }
            }
            Info::Signal(_) => {}
        }

        self.after_input(cx);
        Next::Wait
    }
}
