//! The settings file of a service, as a scenario applies it.

use std::str::FromStr;

use partisan_proto::Config;
use partisan_proto::config::ManagerConfig;
use toml::{Table, Value};

/// The keys that a scenario needs for itself, by their tables.
const OF_SCENARIO: [(Option<&str>, &str); 6] = [
    (None, "manager"),
    (None, "channels"),
    (None, "secret"),
    (None, "previous_secret"),
    (Some("broadcast"), "handlers"),
    (Some("delivery"), "labels"),
];

/// The `[config]` table of a settings file, for [`Scenario::settings`](super::Scenario::settings).
///
/// Each key that the file writes replaces the scenario's choice. The exceptions are the secrets, channels,
/// broadcast handlers and causal labels, because the workloads bring their own. As in a `Service`, sessions
/// on demand are on where the overlay needs them, unless the file says otherwise. All other tables concern
/// machines and services, and are ignored.
///
/// ```
/// use partisan_sim::Scenario;
/// use partisan_sim::run::SettingsFile;
///
/// let file: SettingsFile = "[config.manager.hyparview]\nactive_size = 3".parse()?;
/// let manager = file.manager().cloned().unwrap_or_default();
/// let scenario = Scenario { manager, settings: Some(file), ..Scenario::default() };
/// assert!(scenario.config().on_demand.enabled);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug)]
pub struct SettingsFile {
    written: Table,
    manager: Option<ManagerConfig>,
}

/// Why a text is no [`SettingsFile`]. The message names the key or the line.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct SettingsError(String);

impl SettingsFile {
    /// The manager that the file selects, if any.
    #[must_use]
    pub const fn manager(&self) -> Option<&ManagerConfig> {
        self.manager.as_ref()
    }

    pub(super) fn apply(&self, mut config: Config) -> Config {
        config.on_demand.enabled |= config.manager.needs_sessions_on_demand();
        // No file can name a custom manager.
        let manager = std::mem::take(&mut config.manager);
        let mut table = Table::try_from(config).expect("every configuration can be written");
        merge(&mut table, &self.written);
        Config { manager, ..table.try_into().expect("each written key has been read before") }
    }
}

impl FromStr for SettingsFile {
    type Err = SettingsError;

    fn from_str(text: &str) -> Result<Self, SettingsError> {
        #[derive(serde::Deserialize)]
        struct File<T> {
            config: Option<T>,
        }
        // The error would quote the line, which may hold a secret.
        let explain = |error: toml::de::Error| {
            let before = error.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
            SettingsError(format!("line {}: {}", before.matches('\n').count() + 1, error.message()))
        };
        let config =
            toml::from_str::<File<Config>>(text).map_err(explain)?.config.unwrap_or_default();
        // The secrets may come from elsewhere.
        let config = Config { secret: None, previous_secret: None, ..config };
        config.validate().map_err(|error| SettingsError(error.to_string()))?;
        let mut written =
            toml::from_str::<File<Table>>(text).map_err(explain)?.config.unwrap_or_default();
        let manager = written.contains_key("manager").then_some(config.manager);
        for (table, key) in OF_SCENARIO {
            let table = match table {
                Some(name) => written.get_mut(name).and_then(Value::as_table_mut),
                None => Some(&mut written),
            };
            table.map(|table| table.remove(key));
        }
        Ok(Self { written, manager })
    }
}

fn merge(table: &mut Table, written: &Table) {
    for (key, value) in written {
        match (table.get_mut(key), value) {
            (Some(Value::Table(table)), Value::Table(written)) => merge(table, written),
            _ => _ = table.insert(key.clone(), value.clone()),
        }
    }
}

#[cfg(test)]
mod tests {
    use partisan_proto::Duration;
    use partisan_proto::config::HyParViewConfig;

    use super::*;
    use crate::run::Scenario;
    use crate::run::workload::Load;

    fn with(text: &str, scenario: &Scenario) -> Config {
        let settings = Some(text.parse().unwrap());
        Config::clone(&Scenario { settings, ..scenario.clone() }.config())
    }

    #[test]
    fn written_keys_replace_those_of_the_scenario_and_nothing_else_changes() {
        for (seed, load) in (0..12).zip([Load::Processes, Load::Broadcast].into_iter().cycle()) {
            let scenario = Scenario { seed, load, ..Scenario::default() };
            let mut expected = Config::clone(&scenario.config());
            assert_eq!(with("\u{feff}name = 'a'\r\n[app]\r\nx = 1", &scenario), expected);
            expected.broadcast.graft_timeout = Duration::from_millis(70);
            let text = "[config.broadcast]\ngraft_timeout = '70ms'\n[config.channels.mine]";
            assert_eq!(with(text, &scenario), expected);
        }
    }

    #[test]
    fn sessions_on_demand_are_on_under_a_partial_view_unless_the_file_turns_them_off() {
        let scenario =
            Scenario { manager: HyParViewConfig::default().into(), ..Scenario::default() };
        assert!(with("", &scenario).on_demand.enabled);
        assert!(!with("config.on_demand.enabled = false", &scenario).on_demand.enabled);
    }

    #[test]
    fn a_mistake_is_named_without_its_line_of_text() {
        let error = |text: &str| text.parse::<SettingsFile>().unwrap_err().to_string();
        assert!(error("[config]\n\nrelais = 1").starts_with("line 3: unknown field `relais`"));
        assert!(error("config.connections.max_frame = 1").contains("connections.max_frame"));
        assert!(!error("[config]\nsecret = 'hunter2").contains("hunter2"));
    }
}
