//! The roster: all live nodes that have [`Config::roster`](crate::Config::roster) on, with their tags.
//!
//! It has no protocol or failure detector of its own. Each such node's group server joins a hidden
//! group, with the node's name, addresses and tags as its presence value. So all group servers
//! replicate the entries, and the [detector](super::detector) removes those of dead nodes.
//!
//! A node has *left* if its server has left that group, which it does before the node leaves its
//! cluster, or if the notice of its death is a [farewell](super::notice::Notice::Farewell). Otherwise it has
//! *failed*. After a quick restart, the new run's record can overtake that farewell, so the old entry
//! then stays for as long as a suspicion lasts.
//!
//! The list differs from the group in two cases. A node without any peer cannot tell who is alive, so it soon
//! lists only itself. And a node that is new or was isolated leaves out the nodes whose departure its peers
//! know: it may still have their records, or get them from a broadcast cache. It does not offer those
//! records to a peer that lacks them.

mod entry;
mod list;
#[cfg(test)]
mod tests;

pub use self::entry::{RosterEntry, RosterEvent};

use alloc::vec::Vec;
use core::mem;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use self::list::{Departure, List, Listed};
use super::detector::suspicion_timeout;
use super::exchange::{BATCH_DELAY, Task};
use super::records::{Change, DEPARTED_TTL, MAX_RECORDS, Records, is_no_fresher};
use super::replication::catch_up_timeout;
use super::values::Values;
use super::{GroupServer, MAX_WAITING, Place, RecordState};
use crate::interface::Server;
use crate::interface::marked::Mark;
use crate::node::built_in::{TAGS, Tags};
use crate::processes::behaviour::{Caller, Never, Protocol, ServerRef};
use crate::processes::host::Notice;
use crate::processes::retry::Retry;
use crate::processes::{ActorContext, Offer};
use crate::types::ordered::{OrderedMap, OrderedSet};
use crate::types::{
    ChannelId, Duration, Instant, Member, NodeId, ProcessId, ProcessName, ReplyTo, Serial,
    read_whole,
};

/// The hidden group. Its suffix keeps it from colliding with a group of the application.
pub(super) const ROSTER_GROUP: &str = "partisan.roster.9dc4e7b1";
/// How long a node without any peer keeps listing the others.
pub(super) const ISOLATION_TIMEOUT: Duration = Duration::from_secs(15);
/// The first byte of a [`RosterCall`]. No other call to a group server begins with it.
const CALL_MARK: u8 = 0x48;
/// Marks the message that says that the node's tags have changed. It never leaves its node.
const TAGS_MARK: Mark = Mark::new(*b"rt");

/// A request to the group server of the same node. The reply is a list of entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::services) enum RosterCall {
    /// Get the entries.
    Read,
    /// Send each change to a process, until that ends. The reply is empty.
    Follow { process: Serial, with_entries: bool },
}

/// The group server's part of the roster.
#[derive(Debug, Default)]
pub(super) struct Roster {
    list: List,
    /// The nodes whose member or value has changed during this input, and why each would be gone.
    changed: OrderedMap<NodeId, Departure>,
    /// The restarted nodes whose old entries wait for a farewell.
    restarted: OrderedSet<NodeId>,
    standing: Standing,
    /// This node, as its manager lists it.
    member: Option<Member>,
    /// The states at which peers know nodes to have departed, each with the time at which it is forgotten.
    departed: OrderedMap<NodeId, (RecordState, Instant)>,
    tags: Option<Tags>,
    /// The latest call that asks this node for its tags.
    tags_call: Option<u64>,
    /// The reads that wait for the cluster, or `None` once that wait is over.
    first_reads: Option<Vec<Caller<Vec<RosterEntry>>>>,
    /// The timer for followers whose mailboxes were full.
    retry: Retry,
}

/// This node's place in its cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Standing {
    #[default]
    Member,
    Leaving,
    /// It has left, was removed or is isolated, and has had no peer since, so it lists only itself.
    Alone,
}

impl Protocol for RosterCall {
    type Call = (u8, Self);
    type Reply = Vec<RosterEntry>;
    type Cast = Never;

    fn __is_of_library() -> bool {
        true
    }
}

impl RosterCall {
    pub(in crate::services) fn write(self) -> Result<Bytes, postcard::Error> {
        ServerRef::<Self>::write_call(&(CALL_MARK, self))
    }

    fn read(call: &[u8]) -> Option<Self> {
        let (mark, call): (u8, Self) = read_whole(call).ok()?;
        (mark == CALL_MARK).then_some(call)
    }
}

impl Roster {
    /// Notes that a node's member has joined, or has a new value.
    pub(super) fn on_change(&mut self, node: NodeId) {
        self.changed.entry(node).or_insert(Departure::Left);
    }

    /// Handles a farewell, which may be that of a listed run that has been replaced.
    pub(super) fn on_farewell(&mut self, RecordState { node, server, .. }: RecordState) {
        let run = ProcessId { node, birth: server.birth, serial: server.serial };
        if self.is_listed(run) {
            self.end_restart(node, Departure::Left);
        }
    }

    pub(super) fn on_isolated(&mut self) {
        if self.standing == Standing::Member {
            self.standing = Standing::Alone;
            self.changed.extend(self.list.nodes().map(|node| (node, Departure::Failed)));
        }
    }

    /// Keeps these nodes from being added to the list, unless they show a higher heartbeat.
    fn on_departed(&mut self, until: Instant, states: Vec<RecordState>) {
        for state in states.into_iter().take(MAX_RECORDS - self.departed.len()) {
            if !self.has_departed(&state) {
                self.departed.insert(state.node, (state, until));
            }
        }
    }

    /// Notes a node's heartbeat, which may refute its departure.
    pub(super) fn on_state(&mut self, state: &RecordState) {
        if !self.has_departed(state) && self.departed.remove(&state.node).is_some() {
            self.on_change(state.node);
        }
    }

    pub(super) fn expire(&mut self, now: Instant) {
        let expired = self.departed.iter().filter(|(_, (_, until))| *until <= now);
        for node in Vec::from_iter(expired.map(|(node, _)| *node)) {
            self.departed.remove(&node);
            self.on_change(node);
        }
    }

    pub(super) fn on_restart_timeout(&mut self, node: NodeId) {
        self.end_restart(node, Departure::Failed);
    }

    pub(super) fn on_timer(&mut self, number: u64) {
        self.retry.on_timer(number);
    }

    pub(super) fn unfollow(&mut self, process: Serial) {
        self.list.unfollow(process);
    }

    /// Applies the changes of the hidden group. With `awaits_departed`, new nodes stay pending.
    fn update_list(
        &mut self,
        me: NodeId,
        records: &Records,
        values: &Values,
        awaits_departed: bool,
    ) {
        for (node, departure) in mem::take(&mut self.changed) {
            if self.list.get(node).is_none() {
                if awaits_departed {
                    self.on_change(node);
                }
                if awaits_departed || records.state(node).is_some_and(|it| self.has_departed(&it)) {
                    continue;
                }
            }

            let place = Place::Group(group());
            let server = records.on_node(&place, node).next();
            let new = server.filter(|_| self.standing != Standing::Alone).and_then(|server| {
                // A snapshot of a record drops its values, which then arrive again.
                let old = || self.list.get(node).filter(|old| old.server() == server).cloned();
                let value = values.get(&(group(), server));
                value.map_or_else(old, |value| Listed::new(server, value.clone()))
            });
            if node != me && !self.restarted.contains(&node) {
                self.list.set(node, new, departure);
            }
        }
    }

    fn end_restart(&mut self, node: NodeId, departure: Departure) {
        if self.restarted.remove(&node) {
            self.changed.insert(node, departure);
        }
    }

    pub(super) fn has_departed(&self, state: &RecordState) -> bool {
        self.departed.get(&state.node).is_some_and(|(last, _)| is_no_fresher(state, last))
    }

    fn is_listed(&self, server: ProcessId) -> bool {
        self.list.get(server.node).is_some_and(|listed| listed.server() == server)
    }

    fn has_waiting_reads(&self) -> bool {
        self.first_reads.as_ref().is_some_and(|reads| !reads.is_empty())
    }
}

impl GroupServer {
    /// The message to a node's group server with which a driver says that the node's tags have
    /// changed. If it is lost, the roster gets them at the next anti-entropy round.
    #[doc(hidden)]
    #[must_use]
    pub fn tags_changed() -> Bytes {
        TAGS_MARK.write(&())
    }

    /// The number of nodes in the roster, or `None` if that is off.
    #[doc(hidden)]
    #[must_use]
    pub fn roster_len(&self) -> Option<usize> {
        self.roster.as_ref().map(|roster| roster.list.len())
    }

    pub(super) fn begin_roster(&mut self, cx: &mut ActorContext<'_>) {
        if self.roster.is_none() {
            self.roster =
                Some(Roster { first_reads: Some(Vec::new()), ..Roster::default() }.into());
            self.set_standing(Standing::Member);
            self.fetch_tags(cx);
        }
    }

    /// Asks for this node's tags, which its driver keeps.
    pub(super) fn fetch_tags(&mut self, cx: &mut ActorContext<'_>) {
        let Some(roster) = &mut self.roster else { return };
        let function = ProcessName::new(TAGS).expect("the constant name is valid");
        let server = Server::Function(cx.me().node, function);
        roster.tags_call = Some(cx.call(server, Bytes::new(), None));
    }

    pub(super) fn on_tags(&mut self, cx: &mut ActorContext<'_>, call: u64, reply: &[u8]) {
        if let Some(roster) = self.roster.as_mut().filter(|it| it.tags_call == Some(call))
            && let Ok(tags) = read_whole(reply)
        {
            roster.tags = Some(tags);
            self.publish_entry(cx);
        }
    }

    /// Takes this node's name and addresses from a new list of members.
    pub(super) fn on_members_for_roster(&mut self, cx: &mut ActorContext<'_>) {
        let Some(roster) = &mut self.roster else { return };
        let mut members = self.topology.members.iter();
        let Some(member) = members.find(|it| it.spec.id() == cx.me().node) else { return };
        if roster.member.replace(member.clone()).is_none() {
            self.publish_entry(cx);
        }
    }

    /// Handles a message from this node, if it is about its tags or its leave.
    pub(super) fn on_roster_message(&mut self, cx: &mut ActorContext<'_>, payload: &[u8]) {
        let standing = match Notice::read(cx, cx.me().node, payload) {
            Some(Notice::Leaving) => Standing::Leaving,
            Some(Notice::Left) => Standing::Alone,
            _ if TAGS_MARK.is_prefix_of(payload) => return self.fetch_tags(cx),
            _ => return,
        };
        self.set_standing(standing);
        self.publish_entry(cx);
    }

    pub(super) fn on_peer_for_roster(&mut self) {
        if self.roster.as_ref().is_some_and(|roster| roster.standing == Standing::Alone) {
            self.set_standing(Standing::Member);
        }
    }

    /// Takes the departures that a peer knows. A higher heartbeat from before this node's isolation proves
    /// nothing, since it may have been the last. So that node counts as departed until its next heartbeat, and the
    /// next roll call checks it.
    pub(super) fn on_departed(&mut self, cx: &ActorContext<'_>, mut states: Vec<RecordState>) {
        let reconnected_at = self.detector.reconnected_at;
        for departed in &mut states {
            if let Some(own) = self.records.state_from_before(departed.node, reconnected_at)
                && own.server == departed.server
                && own.beat > departed.beat
                && own.node != cx.me().node
                && !self.topology.is_connected(own.node)
            {
                departed.beat = own.beat;
                self.roll_call.on_revival(cx.now());
            }
        }
        if let Some(roster) = &mut self.roster {
            roster.on_departed(cx.now() + DEPARTED_TTL, states);
        }
    }

    /// Notes that a member has joined or left the hidden group.
    pub(super) fn on_roster_member(
        &mut self,
        cx: &mut ActorContext<'_>,
        server: ProcessId,
        joined: bool,
    ) {
        let Some(roster) = &mut self.roster else { return };
        let node = server.node;
        roster.on_change(node);
        if joined || !roster.is_listed(server) || self.records.has_ended_gracefully(server) {
            return;
        }

        if self.records.state(node).is_some() {
            roster.restarted.insert(node);
            self.schedule(cx, suspicion_timeout(cx.rtt()), Task::ListRestart(node));
        } else {
            roster.changed.insert(node, Departure::Failed);
        }
    }

    /// Whether a node is in the hidden group. Any server knows that, also if its own roster is off.
    pub(super) fn is_in_roster(&self, node: NodeId) -> bool {
        self.records.on_node(&Place::Group(group()), node).next().is_some()
    }

    /// Serves a [`RosterCall`] from this node. Returns `false` for any other call.
    pub(super) fn on_roster_call(
        &mut self,
        cx: &mut ActorContext<'_>,
        call: &[u8],
        from: ReplyTo,
    ) -> bool {
        let Some(call) = RosterCall::read(call).filter(|_| from.node == cx.me().node) else {
            return false;
        };
        // The call can overtake the signal that says that the roster is on.
        self.begin_roster(cx);
        let Some(roster) = &mut self.roster else { return false };
        let caller = Caller::new(from);

        match (call, &mut roster.first_reads) {
            (RosterCall::Read, Some(reads)) if reads.len() < MAX_WAITING => reads.push(caller),
            (RosterCall::Read, _) => caller.reply(cx, &roster.list.entries()),
            (RosterCall::Follow { process, with_entries }, _) => {
                roster.list.follow(process, with_entries);
                self.add_roster_follower(cx, ProcessId { serial: process, ..cx.me() });
                caller.reply(cx, &Vec::new());
            }
        }
        self.flush_roster(cx);
        true
    }

    /// Brings the list up to date with the hidden group, and serves its followers and waiting reads.
    pub(super) fn flush_roster(&mut self, cx: &mut ActorContext<'_>) {
        let Some(roster) = &mut self.roster else { return };
        let me = cx.me();
        let awaits_departed = self.replication.awaits_first_comparison();

        roster.update_list(me.node, &self.records, &self.values, awaits_departed);

        let mut has_progress = false;
        let are_events_left = roster.list.flush(|follower, event| {
            let is_taken =
                cx.offer(Offer::new(follower, me.node, ChannelId::DEFAULT, event.write()));
            has_progress |= is_taken;
            is_taken
        });
        if has_progress {
            roster.retry.on_progress();
        }
        if are_events_left {
            roster.retry.set(cx);
        }

        self.resume_roster_reads(cx);
    }

    /// Answers the first reads if there is nothing to wait for, and otherwise starts their timeout.
    fn resume_roster_reads(&mut self, cx: &mut ActorContext<'_>) {
        let Some(roster) = self.roster.as_ref().filter(|it| it.has_waiting_reads()) else { return };
        if self.topology.is_joining {
            return;
        }
        let is_alone = self.topology.is_isolated();
        let lacks_own_entry = roster.list.get(cx.me().node).is_none();
        if lacks_own_entry || self.is_fetching() {
            return self.schedule(cx, catch_up_timeout(cx.rtt()), Task::EndRosterWait);
        }

        self.end_roster_wait(cx);
        // A node that is alone may still be told to join a cluster.
        if let Some(roster) = self.roster.as_mut().filter(|_| is_alone) {
            roster.first_reads = Some(Vec::new());
        }
    }

    /// Answers the waiting reads with what has arrived. No later read waits.
    pub(super) fn end_roster_wait(&mut self, cx: &mut ActorContext<'_>) {
        let Some(roster) = self.roster.as_mut().filter(|it| it.has_waiting_reads()) else { return };
        let awaits_departed = false;
        roster.update_list(cx.me().node, &self.records, &self.values, awaits_departed);
        let entries = roster.list.entries();
        roster.first_reads.take().into_iter().flatten().for_each(|it| it.reply(cx, &entries));
    }

    fn set_standing(&mut self, standing: Standing) {
        let Some(roster) = &mut self.roster else { return };
        roster.standing = standing;
        self.records.at(&Place::Group(group())).for_each(|server| roster.on_change(server.node));
    }

    /// Lists this node, and replicates its entry unless it is leaving.
    fn publish_entry(&mut self, cx: &mut ActorContext<'_>) {
        let me = cx.me();
        let Some(roster) = &mut self.roster else { return };
        let parts = roster.member.as_ref().zip(roster.tags.as_ref());
        let Some(value) = parts.and_then(|(member, tags)| RosterEntry::write(&member.spec, tags))
        else {
            return;
        };
        roster.list.set(me.node, Listed::new(me, value.clone()), Departure::Left);

        let joined = roster.standing != Standing::Leaving;
        self.change(cx, Change { place: Place::Group(group()), process: me, joined });
        if joined && self.values.get(&(group(), me)) != Some(&value) {
            self.values.set(&mut self.records, cx.now(), me, (group(), me), value);
            self.schedule(cx, BATCH_DELAY, Task::BroadcastChanges);
        }
    }
}

fn group() -> ProcessName {
    ProcessName::new(ROSTER_GROUP).expect("the constant name is valid")
}
