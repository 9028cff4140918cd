//! The table `[leases]`.

use std::time::Duration;

use partisan_proto::NodeName;
use partisan_proto::internals::config::duration_text;
use partisan_proto::internals::types::ordered::OrderedSet;
use partisan_proto::processes::leases::LeaseOptions;
use serde::{Deserialize, Deserializer};

use crate::config::file::settings_error;
use crate::config::literal::refuse_reference;
use crate::types::error::StartError;

/// Bounds memory use, which grows quadratically with the number of voters.
const MAX_VOTERS: usize = 1_024;

/// The TOML representation of [`LeaseOptions`].
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct LeaseKeys {
    #[serde(default)]
    voters: Vec<NodeName>,
    #[serde(default)]
    single_node: bool,
    #[serde(default, deserialize_with = "optional_duration")]
    length: Option<Duration>,
    #[serde(default)]
    previous_voters: Vec<NodeName>,
    #[serde(default, deserialize_with = "optional_duration")]
    previous_length: Option<Duration>,
}

impl LeaseKeys {
    /// Builds the options for `node`. Rejects values that [`LeaseOptions`] would silently adjust.
    pub(super) fn into_options(self, node: &NodeName) -> Result<LeaseOptions, StartError> {
        let count = self.voters.len().max(self.previous_voters.len());
        if count > MAX_VOTERS {
            return Err(settings_error(format!(
                "`leases` names {count} voters, and the limit is {MAX_VOTERS}; name three or five nodes"
            )));
        }
        let mut names = self.voters.iter().chain(&self.previous_voters);
        names.try_for_each(|name| refuse_reference("leases.voters", name.as_str()))?;
        self.check().map_err(|text| settings_error(text.into()))?;

        let with_length = |options: LeaseOptions, length| match length {
            Some(length) => options.length(length),
            None => options,
        };
        if self.single_node {
            return Ok(with_length(LeaseOptions::single_node(node), self.length));
        }
        let options = with_length(LeaseOptions::new(&self.voters), self.length);
        if !self.is_changing() {
            return Ok(options);
        }

        // During a reconfiguration, an omitted `previous_` key means that its value is unchanged.
        let voters =
            if self.previous_voters.is_empty() { self.voters } else { self.previous_voters };
        let length = self.previous_length.or(self.length);
        Ok(options.previous(with_length(LeaseOptions::new(&voters), length)))
    }

    fn check(&self) -> Result<(), &'static str> {
        let has_duplicates = |names: &Vec<NodeName>| {
            names.iter().map(NodeName::id).collect::<OrderedSet<_>>().len() < names.len()
        };
        let mut lengths = self.length.iter().chain(&self.previous_length);

        if self.single_node && (self.is_changing() || !self.voters.is_empty()) {
            Err(
                "`leases.single_node` goes with no other key than `length`; remove it or the others",
            )
        } else if !self.single_node && self.voters.is_empty() {
            Err("`leases.voters` is missing; name three or five nodes, or set `leases.single_node`")
        } else if has_duplicates(&self.voters) || has_duplicates(&self.previous_voters) {
            Err("`leases` names a voter twice; remove one")
        } else if lengths.any(|length| *length < Duration::from_secs(1)) {
            Err("`leases` has a length of less than a second; write at least \"1s\"")
        } else {
            Ok(())
        }
    }

    const fn is_changing(&self) -> bool {
        !self.previous_voters.is_empty() || self.previous_length.is_some()
    }
}

/// Deserializes an optional duration.
pub(super) fn optional_duration<'de, D: Deserializer<'de>>(
    from: D,
) -> Result<Option<Duration>, D::Error> {
    duration_text::deserialize(from).map(Some)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(table: &str) -> Result<LeaseOptions, String> {
        let keys: LeaseKeys = toml::from_str(table).unwrap();
        keys.into_options(&"a".parse().unwrap()).map_err(|error| error.to_string())
    }

    #[test]
    fn the_table_can_express_every_lease_option() {
        let names = ["a", "b", "c"].map(|name| NodeName::new(name).unwrap());
        let one = LeaseOptions::new(&names[..1]);
        let three = LeaseOptions::new(&names);
        let short = |options: &LeaseOptions| options.clone().length(Duration::from_secs(3));

        for (table, expected) in [
            ("voters = ['c', 'a', 'b']", three.clone()),
            ("single_node = true\nlength = '3s'", short(&LeaseOptions::single_node(&names[0]))),
            (
                "voters = ['a', 'b', 'c']\nlength = '3s'\nprevious_voters = ['a']",
                short(&three).previous(short(&one)),
            ),
            ("voters = ['a']\nprevious_length = '3s'", one.clone().previous(short(&one))),
        ] {
            assert_eq!(read(table), Ok(expected));
        }
    }

    #[test]
    fn values_that_would_be_ignored_or_adjusted_are_errors() {
        for (table, expected) in [
            ("length = '3s'", "`leases.voters` is missing"),
            ("single_node = true\nvoters = ['a']", "no other key"),
            ("single_node = true\nprevious_length = '3s'", "no other key"),
            ("voters = ['a', 'b', 'a']", "twice"),
            ("voters = ['a']\nlength = '500ms'", "less than a second"),
        ] {
            assert!(read(table).unwrap_err().contains(expected), "{table}");
        }
    }
}
