//! The settings of a service under each built-in manager.

/// The first machines are the contacts, and the servers of a star.
pub(crate) const SERVERS: usize = 2;
pub(crate) const MANAGERS: [Manager; 5] =
    [Manager::Mesh, Manager::HyParView, Manager::Scamp, Manager::Star, Manager::Static];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Manager {
    Mesh,
    HyParView,
    Scamp,
    Star,
    Static,
}

impl Manager {
    /// With static lists, the other nodes keep dialing one that has left or was removed.
    pub(crate) fn can_leave(self) -> bool {
        self != Self::Static
    }

    /// The settings file of the machine with this number.
    pub(crate) fn settings(self, number: usize, roster: bool) -> String {
        let (table, contacts) = match self {
            Self::Mesh => ("pluggable", SERVERS),
            Self::HyParView => ("hyparview", SERVERS),
            Self::Scamp => ("pluggable.strategy.scamp-v2", SERVERS),
            Self::Star => ("client-server", SERVERS),
            Self::Static => ("static", number),
        };
        let join = Vec::from_iter((0..contacts).map(|it| format!("10.0.0.{}:9000", it + 1)));
        let role = if number < SERVERS { "server" } else { "client" };
        // The clients of a star are behind NAT.
        let is_hidden = self == Self::Star && number >= SERVERS;
        let advertise = if is_hidden { "advertise = ['192.0.2.15:9000']" } else { "" };
        format!(
            "{advertise}\ntags = ['{role}']\njoin = {join:?}\nconfig.roster = {roster}\n[config.manager.{table}]"
        )
    }
}
