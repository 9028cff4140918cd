//! Roles, and which roles may be connected to each other.

use crate::config::ClientServerConfig;
use crate::types::NodeSpec;

/// The role that a node's tags give it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Role {
    /// Connected to every other server, and to clients.
    Server,
    /// Connected only to servers.
    Client,
    /// The node has neither tag or both, and cannot take part.
    Other,
}

impl Role {
    /// The role of a node.
    #[must_use]
    pub fn of(spec: &NodeSpec, config: &ClientServerConfig) -> Self {
        let has = |tag| spec.tags().contains(tag);
        match (has(&config.server_tag), has(&config.client_tag)) {
            (true, false) => Self::Server,
            (false, true) => Self::Client,
            (true, true) | (false, false) => Self::Other,
        }
    }
}

/// What happens to a connection between two roles.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Acceptance {
    /// It is accepted.
    Accept,
    /// It is closed after one side has sent the list of servers to join instead.
    Refer,
    /// It is refused.
    Refuse,
}

/// Decides what happens to a connection between two roles. The result is symmetric.
///
/// | | server | client | other |
/// |---|---|---|---|
/// | server | accept | accept | refuse |
/// | client | accept | refer | refuse |
/// | other | refuse | refuse | refuse |
#[must_use]
pub(crate) const fn acceptance(ours: Role, theirs: Role) -> Acceptance {
    match (ours, theirs) {
        (Role::Server, Role::Server | Role::Client) | (Role::Client, Role::Server) => {
            Acceptance::Accept
        }
        (Role::Client, Role::Client) => Acceptance::Refer,
        (Role::Other, _) | (_, Role::Other) => Acceptance::Refuse,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALL: [Role; 3] = [Role::Server, Role::Client, Role::Other];

    #[test]
    fn the_matrix_is_total_and_symmetric() {
        let accepted = ALL.into_iter().flat_map(|ours| ALL.map(|theirs| (ours, theirs)));
        for (ours, theirs) in accepted {
            assert_eq!(acceptance(ours, theirs), acceptance(theirs, ours), "{ours:?} {theirs:?}");
            let servers = [ours, theirs].iter().filter(|role| **role == Role::Server).count();
            let has_invalid_role = [ours, theirs].contains(&Role::Other);
            let expected = match (has_invalid_role, servers) {
                (true, _) => Acceptance::Refuse,
                (false, 0) => Acceptance::Refer,
                (false, _) => Acceptance::Accept,
            };
            assert_eq!(acceptance(ours, theirs), expected, "{ours:?} {theirs:?}");
        }
    }
}
