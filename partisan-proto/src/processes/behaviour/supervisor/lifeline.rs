//! A child starts only after its predecessor has been dropped.
//!
//! Erlang frees the resources of a process when it exits. A driver with threads reports an exit at
//! once, and drops the actor when its thread gets to it. A successor could then find a port or a
//! file still in use. So each child holds a [`Lifeline`], which its supervisor watches. The wait is
//! bounded, because the predecessor may block its thread for good.

use alloc::string::String;
use alloc::sync::{Arc, Weak};

use super::Strategy;
use super::change::{Awaited, Purpose};
use super::children::{Key, Owner};
use super::engine::SupervisorEngine;
use super::restart::Retry;
use crate::processes::ActorContext;
use crate::processes::behaviour::{Report, envelope};
use crate::processes::host::HostStatus;
use crate::types::ordered::OrderedMap;
use crate::types::{Duration, Instant};

/// How long a start waits for the predecessor to be dropped.
const DROP_TIMEOUT: Duration = Duration::from_secs(5);
/// After this long, a restart that concerns no sibling lets the supervisor go on with other work.
const MAX_BLOCKING_WAIT: Duration = Duration::from_millis(100);
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(1);
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A token that a child drops after its state. It also holds the token of the child's supervisor,
/// so a supervisor counts as dropped only when its whole tree is.
#[derive(Clone, Debug)]
#[doc(hidden)]
pub struct Lifeline(Arc<Option<Self>>);

/// What a child has in common with its predecessors.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Lineage {
    /// The name, which outlasts a removal of the child.
    Named(String),
    Hosted(Owner),
    /// A child under `SimpleOneForOne`.
    Nameless(Key),
}

/// The lifelines of a supervisor's children.
#[derive(Debug, Default)]
pub(super) struct Lifelines {
    /// The lifeline of the supervisor itself, if it is a child.
    pub(super) own: Option<Lifeline>,
    latest: OrderedMap<Lineage, Predecessor>,
    /// The size of `latest` after dropped lifelines were last removed.
    pruned_len: usize,
}

/// The latest process of a lineage.
#[derive(Debug)]
struct Predecessor {
    lifeline: Weak<Option<Lifeline>>,
    created_at: Instant,
    /// The start of the wait for its drop.
    awaited_since: Option<Instant>,
}

impl Lifelines {
    /// How long the drop of a predecessor has been due, or `None` if it is dropped. `ended_at` is the
    /// last exit of the child, which does not cover a failed start.
    fn wait_for(
        &mut self,
        lineage: &Lineage,
        ended_at: Option<Instant>,
        now: Instant,
    ) -> Option<Duration> {
        let predecessor =
            self.latest.get_mut(lineage).filter(|it| it.lifeline.strong_count() > 0)?;
        let ended_at = ended_at.filter(|at| *at > predecessor.created_at);
        Some(now.since(*predecessor.awaited_since.get_or_insert_with(|| ended_at.unwrap_or(now))))
    }

    fn add(&mut self, lineage: Lineage, now: Instant) -> Lifeline {
        if self.latest.len() > 2 * self.pruned_len {
            self.latest.retain(|_, it| it.lifeline.strong_count() > 0);
            self.pruned_len = self.latest.len();
        }

        let held = Lifeline(Arc::new(self.own.clone()));
        let lifeline = Arc::downgrade(&held.0);
        self.latest.insert(lineage, Predecessor { lifeline, created_at: now, awaited_since: None });
        held
    }
}

impl SupervisorEngine {
    /// The lifeline for the next process of a child. `None` if the driver never drops late.
    pub(super) fn new_lifeline(&mut self, cx: &ActorContext<'_>, key: Key) -> Option<Lifeline> {
        let drops_late = cx.status.as_ref().is_some_and(HostStatus::drops_late);
        drops_late.then(|| self.lifelines.add(self.lineage(key), cx.now()))
    }

    /// Starts a child once its predecessor is dropped.
    pub(super) fn start_after_drop(&mut self, cx: &mut ActorContext<'_>, key: Key) {
        self.set_awaited(Awaited::Nothing);
        let ended_at = self.children.get(key).and_then(|child| child.ended_at);
        match self.lifelines.wait_for(&self.lineage(key), ended_at, cx.now()) {
            Some(waited) if waited < DROP_TIMEOUT => return self.check_later(cx, key, waited),
            Some(waited) => {
                cx.report(Report::PredecessorLingers { child: self.id_of(key), waited })
            }
            None => {}
        }
        self.start(cx, key);
    }

    fn check_later(&mut self, cx: &mut ActorContext<'_>, key: Key, waited: Duration) {
        let delay = waited.clamp(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL).min(DROP_TIMEOUT - waited);
        let is_restart = self.change.as_ref().is_some_and(|it| it.purpose == Purpose::Restart);
        let is_alone =
            matches!(self.spec.strategy, Strategy::OneForOne | Strategy::SimpleOneForOne);

        if is_restart && is_alone && waited >= MAX_BLOCKING_WAIT {
            self.schedule(cx, Retry::Delayed([key].into()), delay);
        } else {
            let timer = cx.send_after(delay, cx.me(), envelope::timer());
            self.set_awaited(Awaited::Drop { key, timer });
        }
    }

    fn lineage(&self, key: Key) -> Lineage {
        match self.children.get(key).and_then(|child| child.owner) {
            Some(owner) => Lineage::Hosted(owner),
            None if self.is_simple() => Lineage::Nameless(key),
            None => Lineage::Named(self.id_of(key)),
        }
    }
}
