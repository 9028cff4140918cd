//! The settings of a service under each built-in manager.

use std::ops::Range;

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
        let join =
            Vec::from_iter(self.contacts(number).map(|it| format!("10.0.0.{}:9000", it + 1)));
        format!("join = {join:?}\n{}", self.node_settings(number, roster))
    }

    /// The machines that the one with this number joins.
    pub(crate) fn contacts(self, number: usize) -> Range<usize> {
        0..if self == Self::Static { number } else { SERVERS }
    }

    /// Like [`Manager::settings`], for a plain node, which joins nobody by itself.
    pub(crate) fn node_settings(self, number: usize, roster: bool) -> String {
        let table = match self {
            Self::Mesh => "pluggable",
            Self::HyParView => "hyparview",
            Self::Scamp => "pluggable.strategy.scamp-v2",
            Self::Star => "client-server",
            Self::Static => "static",
        };
        let role = if number < SERVERS { "server" } else { "client" };
        // The clients of a star are behind NAT.
        let is_hidden = self == Self::Star && number >= SERVERS;
        let advertise = if is_hidden { "advertise = ['192.0.2.15:9000']" } else { "" };
        format!(
            "{advertise}\ntags = ['{role}']\nconfig.roster = {roster}\n[config.manager.{table}]"
        )
    }
}
