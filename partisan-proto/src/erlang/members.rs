//! The replicated member set: an observed-remove set (OR-Set CRDT), as in
//! `partisan_full_membership_strategy`.
//!
//! A node adds itself with a unique token. A removal marks all observed tokens as inactive, and
//! they remain as tombstones. A merge takes the union of the tokens, and inactive wins over active.

use alloc::sync::Arc;
use alloc::vec::Vec;

use super::spec::{NodeSpec, SpecError};
use super::term::Term;

use crate::types::ordered::OrderedMap;

/// The maximum number of node specs in the set, including those of former members.
const MAX_SPECS: usize = 4096;
/// How many tokens the set may hold. A node adds one at each start.
const MAX_TOKENS: usize = 65_536;
/// The maximum length of a token, in bytes. Erlang nodes use 20.
const MAX_TOKEN_LEN: usize = 64;

/// The CRDT actor ID that marks the sender as a Rust node. Erlang nodes ignore this field.
const ACTOR: &[u8] = b"partisan-rust";

/// The unique tag that a node generates when it adds itself to the set.
pub(super) type Token = Vec<u8>;

/// Why a peer's membership state was rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum MembershipError {
    /// The term is the membership of neither a full mesh nor a HyParView cluster.
    #[error(
        "it is not that of a full mesh; set `peer_service_manager` to \
         `partisan_pluggable_peer_service_manager` and `membership_strategy` to \
         `partisan_full_membership_strategy` on all nodes"
    )]
    OtherStrategy,
    /// The peer uses HyParView, but this node uses a full mesh.
    #[error(
        "it is that of a HyParView cluster; set the manager of this node to HyParView \
         (`partisan erlang --manager hyparview`), or `peer_service_manager` to \
         `partisan_pluggable_peer_service_manager` on all Erlang nodes"
    )]
    HyParView,
    /// The peer uses a full mesh, but this node uses HyParView.
    #[error(
        "it is that of a full mesh; set the manager of this node to Pluggable \
         (`partisan erlang --manager pluggable`), or `peer_service_manager` to \
         `partisan_hyparview_peer_service_manager` on all Erlang nodes"
    )]
    FullMesh,
    /// The state contains a node spec that would crash Erlang nodes.
    #[error("a node has a wrong description: {0}")]
    Spec(#[from] SpecError),
    /// The membership has too many entries.
    #[error(
        "it has more than {MAX_SPECS} nodes or {MAX_TOKENS} starts of nodes, former members \
         included; restart the whole cluster to forget them"
    )]
    TooMany,
}

impl MembershipError {
    /// Classifies a rejected state by the manager that produced it.
    pub(super) fn of(state: &Term) -> Self {
        let parts = state.as_tuple().unwrap_or_default();
        match (parts.first().and_then(Term::as_atom), parts.len()) {
            (Some("full_v1"), 3) => Self::FullMesh,
            (Some("state"), 3) => Self::HyParView,
            _ => Self::OtherStrategy,
        }
    }
}

/// The set of members. A node is a member while one of its tokens is active.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct MemberSet(OrderedMap<Arc<NodeSpec>, OrderedMap<Token, bool>>);

impl MemberSet {
    /// Creates a set that contains only the given node.
    pub(super) fn singleton(spec: Arc<NodeSpec>, token: Token) -> Self {
        Self(OrderedMap::from_iter([(spec, OrderedMap::from_iter([(token, true)]))]))
    }

    /// The members, in Erlang term order.
    pub(super) fn members(&self) -> impl Iterator<Item = &Arc<NodeSpec>> {
        let active = |tokens: &OrderedMap<Token, bool>| tokens.values().any(|active| *active);
        self.0.iter().filter(move |(_, tokens)| active(tokens)).map(|(spec, _)| spec)
    }

    pub(super) fn is_member(&self, spec: &NodeSpec) -> bool {
        self.0.get(spec).is_some_and(|tokens| tokens.values().any(|active| *active))
    }

    /// Merges another replica into this one. Returns whether this one changed.
    pub(super) fn merge(&mut self, other: &Self) -> Result<bool, MembershipError> {
        if self == other {
            return Ok(false);
        }

        // Check the limits first, so that an error leaves this replica unchanged.
        let mut new_specs = 0;
        let mut new_tokens = 0;
        for (spec, tokens) in &other.0 {
            let known = self.0.get(spec);
            let is_new = |token: &&Token| known.is_none_or(|known| !known.contains_key(*token));
            new_specs += usize::from(known.is_none());
            new_tokens += tokens.keys().filter(is_new).count();
        }
        if self.0.len() + new_specs > MAX_SPECS || self.tokens() + new_tokens > MAX_TOKENS {
            return Err(MembershipError::TooMany);
        }

        // A token stays active only if neither replica has removed it.
        let mut changed = (new_specs, new_tokens) != (0, 0);
        for (spec, tokens) in &other.0 {
            let known = self.0.entry(Arc::clone(spec)).or_default();
            for (token, active) in tokens {
                let state = known.entry(token.clone()).or_insert(*active);
                changed |= *state && !active;
                *state &= active;
            }
        }
        Ok(changed)
    }

    /// Removes the members that match the predicate. Returns whether there were any.
    pub(super) fn remove(&mut self, removed: impl Fn(&NodeSpec) -> bool) -> bool {
        let mut changed = false;
        for (_, tokens) in self.0.iter_mut().filter(|(spec, _)| removed(spec)) {
            for active in tokens.values_mut() {
                changed |= *active;
                *active = false;
            }
        }
        changed
    }

    fn tokens(&self) -> usize {
        self.0.values().map(OrderedMap::len).sum()
    }

    /// Encodes the set for gossip. The lists must be in Erlang term order, because Erlang nodes
    /// compare states structurally and would otherwise never consider them converged.
    pub(super) fn to_term(&self) -> Term {
        let token = |(token, active): (&Token, &bool)| {
            Term::tuple([Term::Binary(token.clone()), (*active).into()])
        };
        let entry = |(spec, tokens): (&Arc<NodeSpec>, &OrderedMap<Token, bool>)| {
            let tokens = Term::List(tokens.iter().map(token).collect());
            Term::tuple([spec.term().clone(), tokens])
        };
        let entries = Term::List(self.0.iter().map(entry).collect());
        let set = Term::tuple([Term::atom("state_orset"), entries]);
        Term::tuple([Term::atom("full_v1"), Term::Binary(ACTOR.to_vec()), set])
    }

    /// Decodes a set. Also returns whether the sender is a Rust node.
    pub(super) fn from_term(term: &Term) -> Result<(Self, bool), MembershipError> {
        let other_strategy = MembershipError::OtherStrategy;
        let Some([strategy, Term::Binary(actor), set]) = term.as_tuple() else {
            return Err(MembershipError::of(term));
        };
        let entries = match set.as_tuple() {
            Some([kind, entries]) if kind.as_atom() == Some("state_orset") => entries.as_list(),
            _ => None,
        };
        let Some(entries) = entries.filter(|_| strategy.as_atom() == Some("full_v1")) else {
            return Err(other_strategy);
        };

        let mut set = Self::default();
        for entry in entries {
            let Some([spec, tokens]) = entry.as_tuple() else {
                return Err(other_strategy);
            };
            let tokens: Option<OrderedMap<_, _>> =
                tokens.as_list().and_then(|tokens| tokens.iter().map(token).collect());
            let spec = Arc::new(NodeSpec::from_term(spec.clone())?);
            set.0.insert(spec, tokens.ok_or_else(|| other_strategy.clone())?);
        }

        if set.0.len() > MAX_SPECS || set.tokens() > MAX_TOKENS {
            return Err(MembershipError::TooMany);
        }
        Ok((set, actor == ACTOR))
    }
}

/// Decodes `{Token, IsActive}`.
fn token(term: &Term) -> Option<(Token, bool)> {
    let [Term::Binary(token), active] = term.as_tuple()? else {
        return None;
    };
    let active = match active.as_atom()? {
        "true" => true,
        "false" => false,
        _ => return None,
    };
    (token.len() <= MAX_TOKEN_LEN).then(|| (token.clone(), active))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::erlang::testing;

    fn recorded_set(name: &str) -> (MemberSet, Term) {
        let frame = Term::decode(&testing::frame(name).bytes[4..], 1 << 20).unwrap();
        let content = frame.as_tuple().unwrap()[2].clone();
        let state = match name.starts_with("state") {
            true => content,
            false => content.as_tuple().unwrap()[1].as_tuple().unwrap()[1].clone(),
        };
        (MemberSet::from_term(&state).unwrap().0, state)
    }

    #[test]
    fn recorded_sets_are_written_as_they_were_read() {
        for name in ["state_one", "gossip_two", "gossip_compressed", "leave"] {
            let (set, state) = recorded_set(name);
            let written = set.to_term();
            assert_eq!(written.as_tuple().unwrap()[2], state.as_tuple().unwrap()[2], "{name}");
        }
    }

    #[test]
    fn merge_is_a_union_in_which_removals_win() {
        let (one, _) = recorded_set("state_one");
        let (two, _) = recorded_set("gossip_two");

        let mut merged = one.clone();
        assert_eq!(merged.merge(&two), Ok(true));
        assert_eq!(merged, two);
        assert_eq!(merged.merge(&one), Ok(false));

        // The only member of `one` leaves.
        let mut left = one.clone();
        assert!(left.remove(|_| true));
        assert_eq!(merged.merge(&left), Ok(true));
        assert_eq!(merged.merge(&two), Ok(false), "a removal holds");
        assert_eq!(merged.members().count(), 1);

        // The node comes back with a new token.
        let spec = one.members().next().unwrap();
        assert_eq!(merged.merge(&MemberSet::singleton(Arc::clone(spec), Vec::new())), Ok(true));
        assert!(merged.is_member(spec));
    }

    #[test]
    fn set_size_is_bounded() {
        let (mut set, _) = recorded_set("state_one");
        let spec = Arc::clone(set.members().next().unwrap());
        let tokens = (0..MAX_TOKENS as u32).map(|number| (number.to_be_bytes().to_vec(), true));
        let many = MemberSet(OrderedMap::from_iter([(spec, tokens.collect())]));

        assert_eq!(set.merge(&many), Err(MembershipError::TooMany));
        assert_eq!(set.tokens(), 1);
    }
}
