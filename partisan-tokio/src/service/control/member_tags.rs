//! The tags that `ctl members` shows, also for a member that does not answer.

use std::sync::Arc;

use partisan_proto::Incarnation;
use partisan_proto::internals::types::ordered::{OrderedMap, OrderedSet};
use partisan_proto::processes::groups::RosterEvent;

use crate::io::TaskKind;
use crate::membership::{Member, Tag};
use crate::types::sync::Mutex;
use crate::{Node, NodeId};

/// The tags that each member, and each node of the roster, was last known to have.
#[derive(Clone, Debug, Default)]
pub(in crate::service) struct LastTags(Arc<Mutex<OrderedMap<NodeId, Known>>>);

#[derive(Debug)]
struct Known {
    tags: Vec<Tag>,
    /// The member's incarnation when the tags arrived.
    seen_as: Option<Incarnation>,
    /// The incarnation in which its run started, while that is in the roster.
    listed_as: Option<Incarnation>,
}

impl LastTags {
    /// Takes the tags of the roster, if that is on, until the node stops.
    pub(in crate::service) async fn follow_roster(&self, node: &Node) {
        // The task must not keep its node running.
        let handle = node.for_service();
        let Ok(mut events) = handle.roster_events().await else { return };
        let last = self.clone();

        tokio::spawn(node.driver.machine.task(TaskKind::Node, async move {
            while let Some(event) = events.recv().await {
                last.on_event(&event, &handle.members());
            }
        }));
    }

    /// Stores the answers of these members, and returns the tags of each. One that has not answered
    /// has the last known tags of its incarnation, or else those that it started with.
    pub(super) fn of(
        &self,
        members: &[Member],
        answers: &OrderedMap<NodeId, Vec<Tag>>,
    ) -> Vec<Vec<Tag>> {
        let mut last = self.0.lock();
        forget_strangers(&mut last, members);

        let tags_of = |member: &Member| {
            let id = member.spec.id();
            let incarnation = Some(member.incarnation);
            if let Some(tags) = answers.get(&id).cloned() {
                let listed_as = last.get(&id).and_then(|known| known.listed_as);
                last.insert(id, Known { tags, seen_as: incarnation, listed_as });
            }
            let known =
                last.get(&id).filter(|it| [it.seen_as, it.listed_as].contains(&incarnation));
            known.map_or_else(|| member.spec.tags().to_vec(), |known| known.tags.clone())
        };
        members.iter().map(tags_of).collect()
    }

    fn on_event(&self, event: &RosterEvent, members: &[Member]) {
        let entry = event.entry();
        let member = members.iter().find(|member| member.spec.id() == entry.id());
        let incarnation = member.map(|member| member.incarnation);
        let mut last = self.0.lock();

        if let RosterEvent::Joined(_) | RosterEvent::Updated(_) = event {
            let listed_as = Some(entry.incarnation());
            last.insert(
                entry.id(),
                Known { tags: entry.tags().to_vec(), seen_as: incarnation, listed_as },
            );
        } else if let Some(known) = last.get_mut(&entry.id()) {
            // The tags stay with the run that had them, because the member may have restarted by now.
            let listed_as = known.listed_as.take();
            known.seen_as = known.seen_as.max(listed_as);
            forget_strangers(&mut last, members);
        }
    }
}

/// Forgets the nodes that are neither members nor in the roster.
fn forget_strangers(last: &mut OrderedMap<NodeId, Known>, members: &[Member]) {
    let members: OrderedSet<NodeId> = members.iter().map(|member| member.spec.id()).collect();
    last.retain(|id, known| known.listed_as.is_some() || members.contains(id));
}
