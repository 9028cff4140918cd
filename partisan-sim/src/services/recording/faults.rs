//! Records the starts and ends of nodes, and all faults: those of a sweep and those by hand.

use std::sync::Arc;
use std::time::Duration;

use partisan_proto::NodeId;
use partisan_proto::types::ordered::{OrderedMap, OrderedSet};
use partisan_tokio::{Disturbance, NodeActivity};

use super::{Event, Recording, What};
use crate::picture::sequence::{Condition, Tone};

/// Some links, each from one node to another.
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

/// The faults that last.
#[derive(Debug, Default)]
pub(super) struct Troubles {
    down: OrderedSet<NodeId>,
    disturbances: OrderedSet<(NodeId, Disturbance)>,
    /// Follows from the other two.
    conditions: Arc<OrderedMap<NodeId, Condition>>,
}

impl Troubles {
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
        // The map keeps the last condition of a node, which is the worst.
        all.sort_unstable();
        self.conditions = Arc::new(all.into_iter().collect());
    }
}

impl Recording {
    pub(super) fn on_fault(&mut self, at: Duration, node: NodeId, activity: NodeActivity<'_>) {
        match activity {
            NodeActivity::Started(incarnation, config) => {
                self.processes.on_node_started(node, incarnation, config);
                self.troubles.down.remove(&node);
                self.troubles.update();
                self.add_text(at, Some(node), Tone::Change, "starts".into());
            }
            NodeActivity::Stopped(incarnation) if self.processes.is_running(node, incarnation) => {
                self.on_down(at, node, Tone::Change, "stops");
            }
            NodeActivity::LostPower => self.on_down(at, node, Tone::Fault, "loses its power"),
            NodeActivity::Killed => self.on_down(at, node, Tone::Fault, "is killed"),
            NodeActivity::Reset(other) => self.add_link(at, LinkChange::Reset, (node, other)),
            NodeActivity::Disturbed(it) if self.troubles.disturbances.insert((node, it)) => {
                self.on_disturbance(at, node, it, true);
            }
            NodeActivity::Healed(it) if self.troubles.disturbances.remove(&(node, it)) => {
                self.on_disturbance(at, node, it, false);
            }
            _ => {}
        }
    }

    fn on_down(&mut self, at: Duration, node: NodeId, tone: Tone, text: &str) {
        if self.troubles.down.insert(node) {
            self.troubles.update();
            self.processes.on_node_ended(node);
            self.add_text(at, Some(node), tone, text.into());
        }
    }

    fn on_disturbance(&mut self, at: Duration, node: NodeId, what: Disturbance, is_on: bool) {
        self.troubles.update();
        let text = match (what, is_on) {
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
            _ if self.troubles.is_down(node) => return,
            (Disturbance::ReceiverPause, true) => "does not read its mailboxes",
            (Disturbance::ReceiverPause, false) => "reads its mailboxes again",
            (_, true) => "pauses",
            (_, false) => "resumes",
        };
        self.add_text(at, Some(node), if is_on { Tone::Fault } else { Tone::Change }, text.into());
    }

    /// Links that change together, as in a partition, are one event.
    fn add_link(&mut self, now: Duration, change: LinkChange, link: (NodeId, NodeId)) {
        match self.events.back_mut() {
            Some(Event { at, what: What::Links(last, links), conditions })
                if (*at, *last) == (now, change) =>
            {
                links.extend((!links.contains(&link)).then_some(link));
                *conditions = self.troubles.conditions();
            }
            _ => _ = self.add(now, What::Links(change, vec![link])),
        }
    }
}
