//! Settings for peer discovery.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use partisan_proto::Address;
use partisan_proto::internals::config::duration_text;
use partisan_proto::types::ConfigError;
use serde::{Deserialize, Serialize};

use crate::config::file::SettingsFile;
use crate::io::network::records::Records;
use crate::types::discovery_error::DiscoveryError;
use crate::types::error::StartError;

/// Where the node discovers peers to join: the `[discovery]` table. If none of `dns`, `srv` and
/// `file` is set, the node joins only the contacts that it is given.
///
/// `dns` and `srv` need the cargo feature `dns`. Without it, a node that sets either one fails to
/// start with [`StartError::MissingFeature`].
///
/// [`discovery`](crate::discovery) says how discovery works, and how to write another provider.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct DiscoveryConfig {
    /// A host name that resolves to all nodes, and the port that they all listen on.
    #[serde(with = "host_text", skip_serializing_if = "Option::is_none")]
    pub dns: Option<Address>,
    /// The name of a service (SRV records) that lists the hosts and ports of all nodes.
    #[serde(with = "service_text", skip_serializing_if = "Option::is_none")]
    pub srv: Option<String>,
    /// A file with one address on each line.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub file: Option<PathBuf>,
    /// The DNS resolvers to query for `dns` and `srv`, instead of the system's.
    #[serde(with = "resolvers_text")]
    pub resolvers: Vec<SocketAddr>,
    /// The maximum interval between lookups. A DNS name is looked up sooner if its records have a
    /// shorter TTL, but at most once a second. It must not be zero. Default 10 s.
    #[serde(with = "duration_text")]
    pub every: Duration,
}

impl Default for DiscoveryConfig {
    fn default() -> Self {
        Self {
            dns: None,
            srv: None,
            file: None,
            resolvers: Vec::new(),
            every: Duration::from_secs(10),
        }
    }
}

impl DiscoveryConfig {
    /// Checks the names and the interval, and that this build has the providers.
    pub(crate) fn validate(&self) -> Result<(), StartError> {
        if self.every.is_zero() {
            return Err(ConfigError::Zero { key: "discovery.every" }.into());
        }
        if !cfg!(feature = "dns") {
            self.refuse_dns()?;
        }
        self.dns.as_ref().map(Records::host).transpose()?;
        self.srv.as_deref().map(Records::service).transpose()?;
        Ok(())
    }

    /// Fails if a setting needs the feature `dns`.
    ///
    /// The system's resolver could serve the setting `dns`, but it reports no TTL and ignores
    /// `resolvers`. So the node would notice changes later, or ask the wrong servers.
    pub(crate) fn refuse_dns(&self) -> Result<(), StartError> {
        let key = match self {
            Self { dns: Some(_), .. } => "discovery.dns",
            Self { srv: Some(_), .. } => "discovery.srv",
            _ => return Ok(()),
        };
        Err(StartError::MissingFeature { key, feature: "dns" })
    }

    pub(crate) const fn has_provider(&self) -> bool {
        self.dns.is_some() || self.srv.is_some() || self.file.is_some()
    }

    /// Replaces a leading `~` in the path with the home directory.
    pub(crate) fn with_full_path(mut self) -> Result<Self, StartError> {
        self.file = self.file.as_deref().map(SettingsFile::full_path).transpose()?;
        Ok(self)
    }
}

fn checked<T>(
    value: T,
    check: Result<Records, DiscoveryError>,
) -> Result<Option<T>, DiscoveryError> {
    check.map(|_| Some(value))
}

mod host_text {
    use partisan_proto::Address;
    use serde::{Deserialize, Deserializer, Serializer, de};

    use super::{Records, checked};

    pub(super) fn serialize<S: Serializer>(at: &Option<Address>, to: S) -> Result<S::Ok, S::Error> {
        match at {
            Some(address) => to.collect_str(address),
            None => to.serialize_none(),
        }
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(
        from: D,
    ) -> Result<Option<Address>, D::Error> {
        let text = String::deserialize(from)?;
        let address: Address = text.parse().map_err(|error| {
            let advice = "write a host name and a port, as in store.example:9000";
            de::Error::custom(format!("`{text}` is not a valid address: {error}; {advice}"))
        })?;
        let check = Records::host(&address);
        checked(address, check).map_err(de::Error::custom)
    }
}

mod service_text {
    use serde::{Deserialize, Deserializer, Serializer, de};

    use super::{Records, checked};

    pub(super) fn serialize<S: Serializer>(
        name: &Option<String>,
        to: S,
    ) -> Result<S::Ok, S::Error> {
        match name {
            Some(name) => to.serialize_str(name),
            None => to.serialize_none(),
        }
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(
        from: D,
    ) -> Result<Option<String>, D::Error> {
        let name = String::deserialize(from)?;
        let check = Records::service(&name);
        checked(name, check).map_err(de::Error::custom)
    }
}

mod resolvers_text {
    use std::net::SocketAddr;

    use serde::{Deserialize, Deserializer, Serializer, de};

    use super::resolver;

    pub(super) fn serialize<S: Serializer>(list: &[SocketAddr], to: S) -> Result<S::Ok, S::Error> {
        to.collect_seq(list.iter().map(ToString::to_string))
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(
        from: D,
    ) -> Result<Vec<SocketAddr>, D::Error> {
        let texts = Vec::<String>::deserialize(from)?;
        let read = |text: String| {
            let advice = "write an IP address, with a port if it is not 53";
            resolver(&text)
                .ok_or_else(|| de::Error::custom(format!("`{text}` is not a resolver; {advice}")))
        };
        texts.into_iter().map(read).collect()
    }
}

/// Reads the address of a resolver, whose port is 53 if none is given.
fn resolver(text: &str) -> Option<SocketAddr> {
    let ip: Option<IpAddr> = text.parse().ok();
    ip.map(|ip| SocketAddr::new(ip, 53)).or_else(|| text.parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::settings::Settings;

    fn read(table: &str) -> Result<DiscoveryConfig, String> {
        let settings = Settings::from_toml(&format!("name = 'a'\n[discovery]\n{table}"));
        settings.map(|settings| settings.driver.discovery).map_err(|error| error.to_string())
    }

    #[test]
    #[cfg(feature = "dns")]
    fn discovery_table_configures_providers_and_round_trips_through_toml() {
        let config = read(
            "dns = 'store.default:9000'\nsrv = '_partisan._tcp.store.default'\nfile = 'nodes'\n\
             resolvers = ['10.0.0.2', '[::1]:5353']\nevery = '3s'\n",
        )
        .unwrap();

        let resolvers = ["10.0.0.2:53", "[::1]:5353"].map(|text| text.parse().unwrap());
        assert_eq!(config.resolvers, resolvers);
        assert_eq!(config.every, Duration::from_secs(3));
        let names: Vec<String> =
            config.providers(&Default::default()).unwrap().iter().map(|p| p.name()).collect();
        assert_eq!(
            names,
            ["dns:store.default:9000", "srv:_partisan._tcp.store.default", "file:nodes"]
        );

        let mut settings = Settings::new("a".parse().unwrap());
        assert!(settings.driver.discovery.providers(&Default::default()).unwrap().is_empty());
        settings.driver.discovery = config;
        let text = toml::to_string(&settings).unwrap();
        assert_eq!(Settings::from_toml(&text).unwrap(), settings);
    }

    /// `tests/without_features.rs` checks that a build without the feature applies this rule.
    #[test]
    fn a_setting_that_needs_the_resolver_is_refused_with_the_name_of_the_feature() {
        for (table, key) in [
            ("dns = 'store:9000'", "discovery.dns"),
            ("srv = '_partisan._tcp.store'\nfile = 'nodes'", "discovery.srv"),
        ] {
            let error = read(table).unwrap().refuse_dns().unwrap_err();
            assert!(matches!(error, StartError::MissingFeature { .. }), "{error}");
            let expected = format!("`{key}` needs the cargo feature `dns`");
            assert!(error.to_string().contains(&expected), "{error}");
        }
        read("file = 'nodes'\nevery = '3s'").unwrap().refuse_dns().unwrap();
    }

    #[test]
    fn errors_name_the_invalid_value_and_suggest_a_fix() {
        for (table, expected) in [
            ("dns = 'store'", "`store` is not a valid address"),
            ("dns = '10.0.0.1:9000'", "`10.0.0.1:9000` is no host name with a port; write"),
            ("srv = 'store.example'", "`store.example` is no service name; write one such as"),
            ("resolvers = ['dns.example']", "`dns.example` is not a resolver; write an IP address"),
            ("names = 'a'", "there is no key `names`"),
        ] {
            let error = read(table).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }

        let mut settings = Settings::new("a".parse().unwrap());
        settings.driver.discovery.every = Duration::ZERO;
        assert!(settings.validate().unwrap_err().to_string().contains("discovery.every"));
    }
}
