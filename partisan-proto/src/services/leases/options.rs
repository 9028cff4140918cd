//! The voters and the length of leases, and how two nodes compare them.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;

use serde::{Deserialize, Serialize};

use crate::types::{Duration, Instant, NodeId, NodeName};

/// Separates the voters from the extension in [`Encoded`]. No node name hashes to this identifier.
const END: NodeId = NodeId::from_u64(0);
/// The maximum number of voters that a diagnostic lists.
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
    /// The known names of the voters, used only in diagnostics.
    pub(super) names: Vec<NodeName>,
}

/// A set of voters and its lease length. Any two majorities of one set overlap.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct VoterSet {
    pub(super) voters: Vec<NodeId>,
    pub(super) length: Duration,
}

/// The wire format, which has no room for more fields. Extensions are therefore appended to `voters`:
///
/// - `[voters.., END]` for a single node.
/// - `[voters.., END, previous length in nanoseconds, previous voters..]` during a reconfiguration.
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
    /// outstanding when such a node starts, so it votes at once. Its leases never expire, so their holders
    /// survive a suspend of the machine and a step of its clock. Use this for development, and for a service on
    /// one machine.
    ///
    /// These options conflict with those of every other node, so they cannot be part of a
    /// [reconfiguration](Self::previous). To grow into a cluster, first restart the node with
    /// [`LeaseOptions::new`] and the same voter. To shrink to a single node, first stop all other nodes, or a
    /// lease could have two holders.
    #[must_use]
    pub fn single_node(node: &NodeName) -> Self {
        Self { is_single_node: true, ..Self::new(core::slice::from_ref(node)) }
    }

    /// Sets how long a lease lasts without renewal, at least a second. This is the failover time after the
    /// holder's node dies. Renewal begins after a quarter of the length, and a holder that cannot renew is
    /// killed after three quarters.
    #[must_use]
    #[doc(alias = "ttl")]
    pub fn length(mut self, length: Duration) -> Self {
        self.current.length = length.max(Duration::from_secs(1));
        self
    }

    /// Sets the cluster's old voters and length, for a reconfiguration. Do one rolling restart with the
    /// result, and then another without `previous`. The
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
    ///
    /// # Special cases
    ///
    /// Here `old` and `new` are the options before and after the change, and `both` is
    /// `new.previous(old)`.
    ///
    /// | Special case | What to do |
    /// |---|---|
    /// | a voter is gone for good | Leave it out of `new`, and follow the same steps. If only one or two old voters are left, the restart of any of them loses the quorum. All holders then end, and leases and keyed servers are unavailable for that restart plus the longer of the two lengths. Voters need their `state_dir` for this. |
    /// | all nodes are down during the change | Start the voters together, without waiting for each to be ready. |
    /// | you roll back during the first rollout | Restart the changed nodes with `old`. |
    /// | you roll back during the second rollout | Restart the changed nodes with `both`, wait for the length of a lease, check that every node has `both` and is healthy, and then restart all with `old`. |
    /// | a node was down during the rollouts | Start it with the options that the others have now. **No node may run with `old` once the second rollout has begun.** Such a node stops when it or the old voters see the new ones, but during a network partition it can elect a second holder. |
    /// | the service has `single_node` | `single_node` cannot serve as `old` or `new`. To grow, restart the node with `LeaseOptions::new` and the same voter first. To shrink, change to one voter, stop all other nodes, and only then restart with `single_node`. |
    /// | more than half of the voters are gone for good | Stop all nodes, and start them with `new`. The fencing tokens then depend on the clocks. |
    /// | the machine of a voter is replaced under the same node name | No change is needed. Make sure that the old machine stays off, since two machines with one name could vote twice. Start the new one with an empty `state_dir` while the other voters are ready. |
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

    /// Returns how long a holder may work, measured from its last successful request for votes. The rest of
    /// the lease length allows for clock drift.
    #[must_use]
    pub fn working_time(&self) -> Duration {
        self.min_length() * 7 / 8
    }

    /// Returns for how long a driver may keep renewing leases while the node's other processes make no progress;
    /// for drivers. After that the node must fall silent, so that its leases fail over.
    #[must_use]
    pub fn max_stall(&self) -> Duration {
        self.min_length()
    }

    pub(super) const fn of(current: VoterSet) -> Self {
        Self { current, previous: None, is_single_node: false, names: Vec::new() }
    }

    pub(super) fn voter_sets(&self) -> impl Iterator<Item = &VoterSet> {
        [&self.current].into_iter().chain(&self.previous)
    }

    /// The previous voter set during a reconfiguration, and otherwise the current one.
    pub(super) fn oldest(&self) -> &VoterSet {
        self.previous.as_ref().unwrap_or(&self.current)
    }

    /// Whether two different nodes with these options vote for each other. Two different reconfigurations
    /// conflict, because each could drop the voters that the other relies on.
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

    /// How long after its last successful request for votes a holder is killed. That leaves a
    /// running handler an eighth of the length to finish within the working time.
    pub(crate) fn kill_after(&self) -> Duration {
        if self.can_expire() { self.min_length() * 3 / 4 } else { Duration::MAX }
    }

    /// Until when a holder may work that asks at the time `now`, and whose last round began at `renewed`.
    pub(super) fn work_until(&self, renewed: Instant, now: Instant) -> Instant {
        let from = if self.can_expire() { renewed } else { now };
        from + self.working_time()
    }

    /// Whether the passing of time can give a lease to another process. On a single node it cannot: the voter
    /// refuses all other nodes, and the lease server refuses local rivals for as long as the holder has its claim.
    ///
    /// It is not enough to be the only voter. That one also votes for other nodes, and a reconfiguration may
    /// replace it while it is suspended.
    const fn can_expire(&self) -> bool {
        !self.is_single_node
    }

    /// The time at which a holder is killed whose last round began at `renewed`. It is
    /// [`Instant::FAR_FUTURE`] if the lease never expires.
    pub(super) fn kill_at(&self, renewed: Instant) -> Instant {
        renewed + self.kill_after()
    }

    /// Rounds a time down, so that renewals that are due at about the same time share a message.
    pub(super) fn batch_time(&self, at: Instant) -> Instant {
        let width = nanoseconds(self.min_length() / 32).max(1);
        Instant::from_nanos(at.as_nanos() / width * width)
    }

    /// The name of a voter, or else the identifier of the node.
    pub(super) fn name_of(&self, node: NodeId) -> String {
        let name = self.names.iter().find(|name| name.id() == node);
        name.map_or_else(|| format!("node {node}"), NodeName::to_string)
    }

    /// Formats the options for a diagnostic. Omits the voters or the length if `other` has the same.
    pub(super) fn describe(&self, other: &Self) -> String {
        let is_plain = |options: &Self| options.previous.is_none() && !options.is_single_node;
        let theirs = (is_plain(self) && is_plain(other)).then_some(&other.current);
        let describe = |VoterSet { voters, length }: &VoterSet| {
            let mut names: Vec<_> =
                voters.iter().take(MAX_NAMED).map(|voter| self.name_of(*voter)).collect();
            names.sort_unstable();
            if voters.len() > MAX_NAMED {
                names.push("and more".into());
            }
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
        if let Some(previous) = options.previous {
            voters.push(END);
            voters.push(NodeId::from_u64(nanoseconds(previous.length)));
            voters.extend(previous.voters);
        } else if options.is_single_node {
            voters.push(END);
        }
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
