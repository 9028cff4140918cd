//! The voters and the length of leases, and how two nodes compare them.

use alloc::string::{String, ToString};
use alloc::vec::Vec;
use alloc::{format, vec};
use core::fmt;

use serde::{Deserialize, Serialize};

use crate::types::{Duration, Instant, NodeId, NodeName};

/// Ends the list of voters in the encoding, if more follows. No name has this identifier.
const END: NodeId = NodeId::from_u64(0);
/// The most voters that a description names.
pub(super) const MAX_NAMED: usize = 16;

/// The nodes that vote, and how long a vote counts. All nodes must have the same, except during a change
/// with [`LeaseOptions::previous`].
#[derive(Clone, Serialize, Deserialize)]
#[serde(from = "Encoded", into = "Encoded")]
#[doc(alias("quorum", "voters"))]
pub struct LeaseOptions {
    pub(super) current: VoterSet,
    pub(super) previous: Option<VoterSet>,
    pub(super) is_single_node: bool,
    /// The names of the voters, as far as they are known. They serve only descriptions.
    pub(super) names: Vec<NodeName>,
}

/// One set of voters, with its length. Two holders under the same set need a common voter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct VoterSet {
    pub(super) voters: Vec<NodeId>,
    pub(super) length: Duration,
}

/// The encoding of 0.1.1, which has no room for more fields. So the list of voters may go on behind [`END`]:
/// with nothing for a single node, or with the previous length in nanoseconds and the previous voters. A
/// node before 0.1.3 finds such options different from its own.
#[derive(Serialize, Deserialize)]
#[serde(rename = "LeaseOptions")]
struct Encoded {
    voters: Vec<NodeId>,
    length: Duration,
}

impl LeaseOptions {
    /// Sets the nodes that vote. More than half of them must be live: with three voters one may fail,
    /// with five two. Leases last for ten seconds, and are renewed.
    #[must_use]
    pub fn new(voters: &[NodeName]) -> Self {
        let mut names = voters.to_vec();
        names.sort_unstable_by_key(NodeName::id);
        names.dedup();
        let voters = names.iter().map(NodeName::id).collect();
        Self { names, ..Self::of(VoterSet { voters, length: Duration::from_secs(10) }) }
    }

    /// Makes `node` the only voter, and the only node whose processes may hold leases. No vote is
    /// outstanding when such a node starts, so it votes at once. Use this for development, and for a service
    /// on one machine.
    ///
    /// These options agree with no other node, so they are no step of a [change](Self::previous). To grow, first
    /// restart the node with [`LeaseOptions::new`] and the same voter. To go the other way, first stop all other
    /// nodes: their holders would go on beside those of this one.
    #[must_use]
    pub fn single_node(node: &NodeName) -> Self {
        Self { is_single_node: true, ..Self::new(core::slice::from_ref(node)) }
    }

    /// Sets how long a lease lasts without being renewed, at least a second. After the end of its
    /// node, a name is free after this time. Holders renew their leases from a quarter of it on, and
    /// are killed a quarter before its end.
    #[must_use]
    #[doc(alias = "ttl")]
    pub fn length(mut self, length: Duration) -> Self {
        self.current.length = length.max(Duration::from_secs(1));
        self
    }

    /// Names the voters and the length that the cluster has had so far, in order to change them. Restart all
    /// nodes in turn with the result, and then once more without `previous`. The
    /// [module](super#changing-the-options) has the rules.
    ///
    /// ```
    /// use partisan_proto::NodeName;
    /// use partisan_proto::processes::leases::LeaseOptions;
    ///
    /// let names = ["a@h1", "b@h2", "c@h3", "d@h4", "e@h5"].map(|name| NodeName::new(name).unwrap());
    /// let three = LeaseOptions::new(&names[..3]);
    /// let five = LeaseOptions::new(&names);
    /// let first_rollout = five.clone().previous(three);
    /// let second_rollout = five;
    /// # assert_ne!(first_rollout, second_rollout);
    /// ```
    ///
    /// The options of a [single node](Self::single_node) count here as those of `new` with that voter.
    #[must_use]
    #[doc(alias("reconfiguration", "joint consensus"))]
    pub fn previous(mut self, previous: Self) -> Self {
        self.names.extend(previous.names);
        Self { previous: Some(previous.current), is_single_node: false, ..self }
    }

    /// Returns the nodes that vote, without the previous ones.
    #[must_use]
    pub fn voters(&self) -> &[NodeId] {
        &self.current.voters
    }

    /// Whether a node is one of the voters, or of the previous ones.
    #[must_use]
    pub fn is_voter(&self, node: NodeId) -> bool {
        self.voter_sets().any(|set| set.voters.contains(&node))
    }

    /// Returns how long a holder may work after it asked for the votes that it got. The rest of the length
    /// makes up for clocks of other speeds.
    #[must_use]
    pub fn working_time(&self) -> Duration {
        self.min_length() * 7 / 8
    }

    pub(super) const fn of(current: VoterSet) -> Self {
        Self { current, previous: None, is_single_node: false, names: Vec::new() }
    }

    pub(super) fn voter_sets(&self) -> impl Iterator<Item = &VoterSet> {
        [&self.current].into_iter().chain(&self.previous)
    }

    /// The voter set that a node had before the change began, if it takes part in one.
    pub(super) fn oldest(&self) -> &VoterSet {
        self.previous.as_ref().unwrap_or(&self.current)
    }

    /// Whether two different nodes with these options vote for each other. Two changes at once do not agree:
    /// each could let go of the voters that the other one relies on.
    pub(super) fn agrees_with(&self, other: &Self) -> bool {
        let is_shared = |set| other.voter_sets().any(|theirs| theirs == set);
        match (&self.previous, &other.previous) {
            _ if self.is_single_node || other.is_single_node => false,
            (Some(_), Some(_)) => self == other,
            _ => self.voter_sets().any(is_shared),
        }
    }

    /// The length that holders assume. During a change it is the shorter one, so they stop early enough.
    pub(super) fn min_length(&self) -> Duration {
        self.current.length.min(self.oldest().length)
    }

    /// The length that voters assume. During a change it is the longer one, so no vote expires too early.
    pub(super) fn max_length(&self) -> Duration {
        self.current.length.max(self.oldest().length)
    }

    /// How long a voter waits after its start, until all votes of its earlier incarnation have expired.
    pub(super) fn start_wait(&self) -> Duration {
        if self.is_single_node { Duration::ZERO } else { self.max_length() }
    }

    pub(crate) fn kill_after(&self) -> Duration {
        self.min_length() * 3 / 4
    }

    /// The time at which a holder is killed whose last round began at `renewed`.
    pub(super) fn kill_at(&self, renewed: Instant) -> Instant {
        renewed + self.kill_after()
    }

    /// Rounds a time down, so that renewals that are due at about the same time share a message.
    pub(super) fn slot(&self, at: Instant) -> Instant {
        let width = nanoseconds(self.min_length() / 32).max(1);
        Instant::from_nanos(at.as_nanos() / width * width)
    }

    /// The name of a voter, or else the identifier of the node.
    pub(super) fn name_of(&self, node: NodeId) -> String {
        let name = self.names.iter().find(|name| name.id() == node);
        name.map_or_else(|| format!("node {node}"), NodeName::to_string)
    }

    /// The options in words. It leaves out the voters or the length if `other` has the same.
    pub(super) fn describe(&self, other: Option<&Self>) -> String {
        let is_plain = |options: &Self| options.previous.is_none() && !options.is_single_node;
        let theirs = other.filter(|other| is_plain(self) && is_plain(other)).map(|it| &it.current);
        let describe = |VoterSet { voters, length }: &VoterSet| {
            let mut names: Vec<_> =
                voters.iter().take(MAX_NAMED).map(|voter| self.name_of(*voter)).collect();
            names.sort_unstable();
            names.extend((voters.len() > MAX_NAMED).then(|| "and more".into()));
            let names = names.join(", ");
            match theirs {
                Some(theirs) if theirs.voters == *voters => format!("the length {length:?}"),
                Some(theirs) if theirs.length == *length => format!("the voters [{names}]"),
                _ if self.is_single_node => format!("`single_node({names})`"),
                _ => format!("the voters [{names}] with the length {length:?}"),
            }
        };
        self.voter_sets().map(describe).collect::<Vec<_>>().join(", previously ")
    }
}

impl fmt::Debug for LeaseOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut fields = f.debug_struct("LeaseOptions");
        fields.field("voters", &self.current.voters).field("length", &self.current.length);
        match &self.previous {
            Some(previous) => fields.field("previous", previous).finish(),
            None if self.is_single_node => fields.field("is_single_node", &true).finish(),
            None => fields.finish(),
        }
    }
}

impl PartialEq for LeaseOptions {
    fn eq(&self, other: &Self) -> bool {
        (&self.current, &self.previous, self.is_single_node)
            == (&other.current, &other.previous, other.is_single_node)
    }
}

impl Eq for LeaseOptions {}

impl From<LeaseOptions> for Encoded {
    fn from(options: LeaseOptions) -> Self {
        let VoterSet { mut voters, length } = options.current;
        voters.extend(match options.previous {
            Some(VoterSet { voters, length }) => {
                [vec![END, NodeId::from_u64(nanoseconds(length))], voters].concat()
            }
            None => Vec::from_iter(options.is_single_node.then_some(END)),
        });
        Self { voters, length }
    }
}

impl From<Encoded> for LeaseOptions {
    fn from(Encoded { mut voters, length }: Encoded) -> Self {
        let end = voters.iter().position(|voter| *voter == END).unwrap_or(voters.len());
        let rest = voters.split_off(end);
        let previous = match &rest[..] {
            [_, length, voters @ ..] => Some(VoterSet {
                voters: voters.to_vec(),
                length: Duration::from_nanos(length.as_u64()),
            }),
            _ => None,
        };
        Self { previous, is_single_node: rest == [END], ..Self::of(VoterSet { voters, length }) }
    }
}

fn nanoseconds(span: Duration) -> u64 {
    u64::try_from(span.as_nanos()).unwrap_or(u64::MAX)
}
