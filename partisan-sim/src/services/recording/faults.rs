//! Records node starts and stops, and all faults, whether the sweep or the test injected them.

use std::sync::Arc;
use std::time::Duration;

use partisan_proto::NodeId;
use partisan_proto::internals::types::ordered::{OrderedMap, OrderedSet};
use partisan_tokio::testing::{Disturbance, NodeActivity};

use super::{Event, EventKind, Recording};
use crate::picture::sequence::{Category, Condition};

/// Directed links, as (sender, receiver) pairs.
pub(in crate::services) type Links = Vec<(NodeId, NodeId)>;

/// What happens to a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::services) enum LinkChange {
    Cut,
    Healed,
    Slow,
    Fast,
    Reset,
}

/// The faults that are currently in effect.
#[derive(Debug, Default)]
pub(super) struct ActiveFaults {
    down: OrderedSet<NodeId>,
    disturbances: OrderedSet<(NodeId, Disturbance)>,
    /// The condition of each unhealthy node, derived from `down` and `disturbances`.
    conditions: Arc<OrderedMap<NodeId, Condition>>,
}

impl ActiveFaults {
    pub(super) fn is_down(&self, node: NodeId) -> bool {
        self.down.contains(&node)
    }

    pub(super) fn conditions(&self) -> Arc<OrderedMap<NodeId, Condition>> {
        Arc::clone(&self.conditions)
    }

    fn update(&mut self) {
        let mut all: Vec<_> = self.down.iter().map(|node| (*node, Condition::Down)).collect();
        for &(node, disturbance) in &self.disturbances {
            match disturbance {
                Disturbance::Cut(to) | Disturbance::Slow(to) => {
                    all.extend([node, to].map(|node| (node, Condition::BadLink)));
                }
                _ => all.push((node, Condition::Paused)),
            }
        }
        // The map keeps the last entry for each node, so sorting makes the worst condition win.
        all.sort_unstable();
        self.conditions = Arc::new(all.into_iter().collect());
    }
}

impl Recording {
    pub(super) fn on_fault(&mut self, at: Duration, node: NodeId, activity: NodeActivity<'_>) {
        match activity {
            NodeActivity::Started(incarnation, config) => {
                self.processes.on_node_started(node, incarnation, config);
                self.active_faults.down.remove(&node);
                self.active_faults.update();
                self.add_text(at, Some(node), Category::Change, "starts".into());
            }
            NodeActivity::Stopped(incarnation) if self.processes.is_running(node, incarnation) => {
                self.on_down(at, node, Category::Change, "stops");
            }
            NodeActivity::LostPower => self.on_down(at, node, Category::Fault, "loses its power"),
            NodeActivity::Killed => self.on_down(at, node, Category::Fault, "is killed"),
            NodeActivity::Reset(other) => self.add_link(at, LinkChange::Reset, (node, other)),
            NodeActivity::Disturbed(what)
                if self.active_faults.disturbances.insert((node, what)) =>
            {
                let is_active = true;
                self.on_disturbance(at, node, what, is_active);
            }
            NodeActivity::Healed(what) if self.active_faults.disturbances.remove(&(node, what)) => {
                let is_active = false;
                self.on_disturbance(at, node, what, is_active);
            }
            _ => {}
        }
    }

    fn on_down(&mut self, at: Duration, node: NodeId, category: Category, text: &str) {
        if self.active_faults.down.insert(node) {
            self.active_faults.update();
            self.processes.on_node_down(node);
            self.add_text(at, Some(node), category, text.into());
        }
    }

    fn on_disturbance(&mut self, at: Duration, node: NodeId, what: Disturbance, is_active: bool) {
        self.active_faults.update();

        let text = match (what, is_active) {
            (Disturbance::Cut(to), true) => return self.add_link(at, LinkChange::Cut, (node, to)),
            (Disturbance::Cut(to), false) => {
                return self.add_link(at, LinkChange::Healed, (node, to));
            }
            (Disturbance::Slow(to), true) => {
                return self.add_link(at, LinkChange::Slow, (node, to));
            }
            (Disturbance::Slow(to), false) => {
                return self.add_link(at, LinkChange::Fast, (node, to));
            }
            // A node that is down is not reported as pausing or resuming.
            _ if self.active_faults.is_down(node) => return,
            (Disturbance::ReceiverPause, true) => "does not read its mailboxes",
            (Disturbance::ReceiverPause, false) => "reads its mailboxes again",
            (_, true) => "pauses",
            (_, false) => "resumes",
        };

        let category = if is_active { Category::Fault } else { Category::Change };
        self.add_text(at, Some(node), category, text.into());
    }

    /// Records a link change. Simultaneous changes, as in a partition, merge into one event.
    fn add_link(&mut self, now: Duration, change: LinkChange, link: (NodeId, NodeId)) {
        match self.events.back_mut() {
            Some(Event { at, what: EventKind::Links(last, links), conditions })
                if (*at, *last) == (now, change) =>
            {
                links.extend((!links.contains(&link)).then_some(link));
                *conditions = self.active_faults.conditions();
            }
            _ => _ = self.add(now, EventKind::Links(change, vec![link])),
        }
    }
}
