//! The tags that `ctl members` shows, also for a member that does not answer.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use partisan_proto::Incarnation;
use partisan_proto::processes::groups::{RosterEntry, RosterEvent};

use crate::io::TaskKind;
use crate::types::sync::Mutex;
use crate::{Member, Node, NodeId, Tag};

/// How long to wait for the members to report their tags.
const TAGS_TIMEOUT: Duration = Duration::from_secs(1);

/// The tags that each member was last known to have, in which of its incarnations.
#[derive(Clone, Debug, Default)]
pub(in crate::service) struct LastTags(Arc<Mutex<BTreeMap<NodeId, (Incarnation, Vec<Tag>)>>>);

pub(super) struct Answers {
    answers: BTreeMap<NodeId, Vec<Tag>>,
    roster: Vec<RosterEntry>,
}

pub(super) struct MemberTags {
    pub(super) tags: Vec<Tag>,
    /// Whether the member has just reported them.
    pub(super) is_confirmed: bool,
}

impl LastTags {
    /// Keeps the tags of each member that drops out of the roster, until the node stops.
    pub(in crate::service) async fn follow_roster(&self, node: &Node) {
        // The task must not keep its node running.
        let handle = node.for_service();
        let with_entries = false;
        let Ok(mut events) = handle.follow_roster(with_entries).await else { return };
        let last = self.clone();

        tokio::spawn(node.driver.machine.task(TaskKind::Node, async move {
            while let Some(event) = events.recv().await {
                if let RosterEvent::Left(entry) | RosterEvent::Failed(entry) = event {
                    let members = handle.members();
                    last.update(&members, [(entry.id(), entry.tags().to_vec())]);
                }
            }
        }));
    }

    /// Asks the connected members, and reads the roster if any member does not answer.
    pub(super) async fn ask(node: &Node) -> Answers {
        let answers = node.ask_for_tags(TAGS_TIMEOUT).await;
        let is_complete = node.members().iter().all(|it| answers.contains_key(&it.spec.id()));
        let roster = if is_complete { Vec::new() } else { node.roster().await.unwrap_or_default() };
        Answers { answers, roster }
    }

    /// A member that has not answered has the tags of its entry in the roster, or else its last known
    /// ones, or else those that it started with.
    pub(super) fn of(
        &self,
        members: &[Member],
        Answers { answers, roster }: Answers,
    ) -> Vec<MemberTags> {
        let listed = roster.iter().map(|entry| (entry.id(), entry.tags().to_vec()));
        self.update(members, listed.chain(answers.clone()));

        let last = self.0.lock();
        let tags_of = |member: &Member| {
            let id = member.spec.id();
            let tags = last.get(&id).map_or(member.spec.tags(), |(_, tags)| tags).to_vec();
            MemberTags { tags, is_confirmed: answers.contains_key(&id) }
        };
        members.iter().map(tags_of).collect()
    }

    /// Stores new tags, and forgets those of nodes that are no members or have a new incarnation.
    fn update(&self, members: &[Member], new: impl IntoIterator<Item = (NodeId, Vec<Tag>)>) {
        let incarnations: BTreeMap<_, _> =
            members.iter().map(|member| (member.spec.id(), member.incarnation)).collect();
        let new =
            new.into_iter().filter_map(|(id, tags)| Some((id, (*incarnations.get(&id)?, tags))));

        let mut last = self.0.lock();
        last.retain(|id, (incarnation, _)| incarnations.get(id) == Some(incarnation));
        last.extend(new);
    }
}
