//! The settings file of a service, as a scenario applies it.

use std::str::FromStr;

use partisan_proto::Config;
use partisan_proto::config::ManagerConfig;
use toml::{Table, Value};

/// The settings that a file cannot override, as (table, key) pairs.
const RESERVED_SETTINGS: [(Option<&str>, &str); 7] = [
    (None, "manager"),
    (None, "channels"),
    (None, "secret"),
    (None, "previous_secret"),
    (Some("broadcast"), "handlers"),
    (Some("broadcast"), "cache"),
    (Some("delivery"), "labels"),
];
/// The tables that a settings file can have.
const TABLES: [&str; 6] = ["app", "config", "discovery", "driver", "leases", "tls"];

/// The `[config]` table of a settings file, for [`Scenario::settings`](super::Scenario::settings).
///
/// Each setting in the file overrides the scenario's choice. The exceptions are the secrets,
/// channels, broadcast handlers and cache, causal labels and the static manager's peer list,
/// because the workloads bring their own. As in a `Service`, sessions on demand are enabled if the
/// overlay needs them, unless the file disables them. All other tables concern machines and
/// services, and are ignored.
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
    /// The tables that appear in the file, with defaults filled in for their other settings.
    complete: Table,
    manager: Option<ManagerConfig>,
}

/// The error from parsing a [`SettingsFile`]. The message names the setting or the line.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct SettingsError(String);

impl SettingsFile {
    /// The manager that the file selects, if any.
    #[must_use]
    pub const fn manager(&self) -> Option<&ManagerConfig> {
        self.manager.as_ref()
    }

    /// Overrides a scenario's configuration with the settings of the file.
    pub(super) fn apply(&self, mut config: Config) -> Config {
        config.on_demand.enabled |= config.manager.needs_sessions_on_demand();
        // Keep the manager out of the TOML round trip, because a custom one cannot be serialized.
        let manager = std::mem::take(&mut config.manager);
        let mut table = Table::try_from(config).expect("every configuration can be written");
        let mut merge_in = |keys| -> Config {
            merge(&mut table, keys);
            table.clone().try_into().expect("each key has been read before")
        };

        // A setting from the file may conflict with one that the scenario has changed. In that case
        // the rest of its table is reset to the defaults.
        let mut config = merge_in(&self.written);
        if config.validate().is_err() {
            config = merge_in(&self.complete);
        }
        Config { manager, ..config }
    }
}

impl FromStr for SettingsFile {
    type Err = SettingsError;

    fn from_str(text: &str) -> Result<Self, SettingsError> {
        #[derive(serde::Deserialize)]
        struct File {
            #[serde(default)]
            config: Config,
        }

        let explain = |error| explain(text, &error);
        let mut tables = toml::from_str::<Table>(text).map_err(explain)?;
        let is_unknown =
            |(key, value): &(&String, &Value)| value.is_table() && !TABLES.contains(&key.as_str());
        if let Some((name, _)) = tables.iter().find(is_unknown) {
            let known = TABLES.join(", ");
            return Err(SettingsError(format!(
                "unknown table {name:?}; a settings file has {known}"
            )));
        }

        let config = toml::from_str::<File>(text).map_err(explain)?.config;
        // The secrets may come from elsewhere.
        let mut config = Config { secret: None, previous_secret: None, ..config };
        config.validate().map_err(|error| SettingsError(error.to_string()))?;

        // Keep the file's keys twice: as written, and with their defaults filled in.
        let mut written = match tables.remove("config") {
            Some(Value::Table(written)) => written,
            _ => Table::new(),
        };
        let mut complete = Table::try_from(&config).expect("every configuration can be written");
        complete.retain(|key, _| written.contains_key(key));

        if let ManagerConfig::Static(fixed) = &mut config.manager {
            // The peer lists of simulated nodes are not symmetric.
            fixed.refuse_unlisted = false;
        }
        let manager = written.contains_key("manager").then_some(config.manager);
        [&mut written, &mut complete].into_iter().for_each(remove_reserved_settings);
        Ok(Self { written, complete, manager })
    }
}

/// Reports an error by line number without quoting the line, because it may hold a secret.
fn explain(text: &str, error: &toml::de::Error) -> SettingsError {
    let before = error.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
    let is_secret = before.rsplit('\n').next().is_some_and(|line| line.contains("secret"))
        && !error.message().starts_with("unknown field");
    let cause = if is_secret { "write a secret as text in quotes" } else { error.message() };
    SettingsError(format!("line {}: {cause}", before.matches('\n').count() + 1))
}

fn remove_reserved_settings(config: &mut Table) {
    for (table, key) in RESERVED_SETTINGS {
        let table = match table {
            Some(name) => config.get_mut(name).and_then(Value::as_table_mut),
            None => Some(&mut *config),
        };
        table.map(|table| table.remove(key));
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
    fn a_file_overrides_only_the_settings_that_it_contains() {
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
    fn an_error_names_its_line_without_quoting_it() {
        let error = |text: &str| text.parse::<SettingsFile>().unwrap_err().to_string();
        assert!(error("[config]\n\nrelais = 1").starts_with("line 3: unknown field `relais`"));
        assert!(error("config.connections.max_frame = 1").contains("connections.max_frame"));
        assert!(!error("[config]\nsecret = 'hunter2").contains("hunter2"));
        assert!(!error("[config]\nsecret = 1234567890123456").contains("1234"));
        assert!(error("[confg.manager.hyparview]").starts_with("unknown table \"confg\""));
    }

    #[test]
    fn a_conflicting_setting_resets_its_table_to_the_defaults() {
        let scenario = Scenario { load: Load::Processes, ..Scenario::default() };
        let config = with("config.delivery.expire_after = '50s'", &scenario);
        assert_eq!((config.validate(), config.delivery.expire_after.as_secs()), (Ok(()), 50));
        assert_eq!(config.delivery.labels, scenario.config().delivery.labels);
    }
}
