//! The values of members, and how a server fetches those of other nodes.
//!
//! A record cannot carry values, since nodes of 0.1.1 pass it on. So it only shows that
//! a node has new ones: its server takes the name [`values_name`] anew, and the number of that
//! change is the number of the value. A server that sees a greater number than it has asks the
//! owner, until it gets an answer or the record is lost. A value is removed together with its
//! member and only so, so a removed value cannot return.
//!
//! The price: a value arrives one round trip after its member, and its node answers each other
//! node.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::news::{MemberNews, MemberValue, ValuesAsked, values_name};
use super::records::{Change, Records};
use super::{MAX_VALUE_BYTES, Place, Value};
use crate::types::{Duration, Instant, NodeId, ProcessId, ProcessName};

/// The first and the longest pause before a question is repeated.
pub(super) const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(8);
/// An answer ends with the value that takes it beyond this length, in bytes.
const ANSWER_BYTES: usize = 32 << 10;

/// A process in a group.
pub(super) type Member = (ProcessName, ProcessId);

/// The values of the members of all nodes.
#[derive(Debug, Default)]
pub(super) struct Values {
    /// Each value with its number, which is zero for members of other nodes.
    by_member: BTreeMap<Member, (Value, u64)>,
    /// The members of this node, by the number of their value.
    own: BTreeMap<u64, Member>,
    own_bytes: usize,
    /// The number up to which the values of each other node are known.
    known: BTreeMap<NodeId, u64>,
    /// The open questions: when each is repeated, and the pause before that.
    open: BTreeMap<NodeId, (Instant, Duration)>,
}

impl Values {
    pub(super) fn get(&self, member: &Member) -> Option<&Value> {
        self.by_member.get(member).map(|(value, _)| value)
    }

    pub(super) fn of_group(&self, group: &ProcessName) -> Vec<(ProcessId, Value)> {
        let from = self.by_member.range((group.clone(), Records::FIRST)..);
        let of_group = from.take_while(|((other, _), _)| other == group);
        of_group.map(|((_, process), (value, _))| (*process, value.clone())).collect()
    }

    /// Whether a member of this node may have this value.
    pub(super) fn has_room(&self, member: &Member, value: &Value) -> bool {
        self.own_bytes - self.get(member).map_or(0, Value::len) + value.len() <= MAX_VALUE_BYTES
    }

    /// Sets the value of a member of this node, and shows in its record that there is a new one.
    pub(super) fn set(
        &mut self,
        records: &mut Records,
        (now, server): (Instant, ProcessId),
        member: Member,
        value: Value,
    ) {
        let number = records.renew(now, values_name(server.node), server);
        self.remove(&member);
        self.own_bytes += value.len();
        self.own.insert(number, member.clone());
        self.by_member.insert(member, (value, number));
    }

    fn remove(&mut self, member: &Member) {
        if let Some((value, number)) = self.by_member.remove(member)
            && self.own.remove(&number).is_some()
        {
            self.own_bytes -= value.len();
        }
    }

    /// Forgets the value of a member that left, and how much is known of a record that was cleared.
    pub(super) fn on_change(&mut self, Change { place, process, joined }: &Change) {
        match place {
            _ if *joined => {}
            Place::Group(group) => self.remove(&(group.clone(), *process)),
            Place::Name(_) => {
                if self.known.contains_key(&process.node) && *place == values_name(process.node) {
                    self.known.remove(&process.node);
                }
            }
        }
    }

    /// The question for a node that has newer values, unless an earlier one is still open.
    pub(super) fn question(
        &mut self,
        records: &Records,
        now: Instant,
        node: NodeId,
    ) -> Option<MemberNews> {
        let after = self.known.get(&node).copied().unwrap_or(0);
        let is_behind = records.announced(node, &values_name(node)).is_some_and(|it| it.1 > after);
        let Some(state) = records.state(node).filter(|_| is_behind) else {
            self.open.remove(&node);
            return None;
        };
        let pause = match self.open.get(&node) {
            Some((due, _)) if now < *due => return None,
            Some((_, pause)) => (*pause * 2).min(PAUSE_MAX),
            None => PAUSE_MIN,
        };
        self.open.insert(node, (now + pause, pause));
        let asked = ValuesAsked { server: state.server, known: state.version, after };
        Some(MemberNews::AskValues(asked))
    }

    /// The nodes that have not answered.
    pub(super) fn awaited(&self) -> Vec<NodeId> {
        self.open.keys().copied().collect()
    }

    /// The answer to a question. It ends before the first member that the other server does not
    /// know yet; that server asks again when it does.
    pub(super) fn answer(
        &self,
        records: &Records,
        me: NodeId,
        asked: ValuesAsked,
    ) -> Option<MemberNews> {
        let state = records.state(me).filter(|state| state.server == asked.server)?;
        let (mut last, mut values, mut bytes) = (state.version, Vec::new(), 0);
        for (number, member) in self.own.range(asked.after.saturating_add(1)..) {
            let (group, process) = member.clone();
            let joined = records.joined_by(Place::Group(group.clone()), process)?;
            if joined > asked.known || bytes >= ANSWER_BYTES {
                last = number - 1;
                break;
            }
            let value = self.get(member)?.clone();
            bytes += size_of::<MemberValue>() + group.as_str().len() + value.len();
            values.push(MemberValue { group, process: process.serial, joined, value });
        }
        Some(MemberNews::Values { asked, last, values })
    }

    /// Takes an answer. Returns the members whose values have changed.
    pub(super) fn take(
        &mut self,
        records: &Records,
        node: NodeId,
        (asked, last): (ValuesAsked, u64),
        values: Vec<MemberValue>,
    ) -> Vec<Member> {
        let is_current = records.state(node).is_some_and(|state| {
            state.server == asked.server
                && state.version >= asked.known
                && asked.after == self.known.get(&node).copied().unwrap_or(0)
        });
        let mut changed = Vec::new();
        if !is_current || last <= asked.after || !self.open.contains_key(&node) {
            return changed;
        }
        self.open.remove(&node);
        // A damaged number must not hide later values.
        let version = records.state(node).map_or(0, |state| state.version);
        self.known.insert(node, last.min(version));
        for MemberValue { group, process: serial, joined, value } in values {
            let process = ProcessId { node, birth: asked.server.birth, serial };
            // The member may have left since, and joined again.
            if records.joined_by(Place::Group(group.clone()), process) == Some(joined)
                && self.get(&(group.clone(), process)) != Some(&value)
            {
                self.by_member.insert((group.clone(), process), (value, 0));
                changed.push((group, process));
            }
        }
        changed
    }
}
