//! Handles SIGHUP: reads the settings again, applies what can change while the node runs, and lists
//! what needs a restart.

use partisan_proto::CommandError;
use partisan_proto::config::ManagerConfig;

use super::components::Components;
use super::control::Host;
use super::plan::Plan;
use crate::settings::Config;
use crate::{Node, NodeError, Settings};

/// Reloads the settings. Returns a description of what differs from `plan` and what was applied.
pub(crate) async fn reload(host: &Host, plan: &mut Plan, components: &mut Components) -> String {
    if plan.files.is_empty() {
        return "SIGHUP: there is no settings file to read again; nothing has changed".into();
    }
    let files: Vec<String> = plan.files.iter().map(|file| file.display().to_string()).collect();
    let files = files.join(" and ");
    let new = match plan.read_again() {
        Ok(new) => new,
        Err(why) => {
            return format!(
                "! SIGHUP: nothing has changed, because the settings are invalid: {why}"
            );
        }
    };

    let mut notes = Vec::new();
    if new.join != plan.join {
        components.set_list(&host.node, &new.join);
    }
    for address in new.join.iter().filter(|address| !plan.join.contains(address)) {
        notes.push(match components.join(&host.node, address).await {
            Ok(()) => format!("joining {address}"),
            // All nodes may share one list of contacts, which then includes this node.
            Err(NodeError::Command(CommandError::SelfJoin)) => continue,
            Err(error) => format!("cannot join {address}: {error}"),
        });
    }
    plan.join.clone_from(&new.join);

    plan.has_explicit_stop_grace = new.has_explicit_stop_grace;
    if plan.stop_grace != new.stop_grace {
        plan.stop_grace = new.stop_grace;
        notes.push("new stop_grace".into());
    }
    notes.extend(components.change(host, plan, &new).await);
    notes.extend(change_secret(&host.node, &mut plan.settings, &new.settings).await);
    if plan.settings.tags != new.settings.tags && !has_roles(&new.settings) {
        notes.push(match host.node.set_tags(new.settings.tags.clone()) {
            Ok(()) => "new tags".into(),
            Err(error) => format!("the tags are unchanged: {error}"),
        });
        plan.settings.tags.clone_from(&new.settings.tags);
    }

    // The remaining settings are not copied into `plan`, so that the next reload lists them again.
    let mut changed = changes(&plan.settings, &new.settings);
    changed.extend((plan.leases != new.leases).then(|| "leases".into()));
    differences(&plan.app, &new.app, "app.", &mut changed);
    if !changed.is_empty() {
        notes.push(format!("a restart is needed for {}", changed.join(", ")));
    }

    let new_warnings = new.warnings.iter().filter(|warning| !plan.warnings.contains(warning));
    notes.extend(new_warnings.cloned());
    plan.warnings = new.warnings;
    if notes.is_empty() {
        notes.push("nothing has changed".into());
    }
    format!("SIGHUP: read {files} again; {}", notes.join("; "))
}

/// Rotates the secret. Adding the first secret or removing the last one is skipped, because it
/// turns encryption on or off, which requires a restart.
async fn change_secret(node: &Node, old: &mut Settings, new: &Settings) -> Option<String> {
    let secrets = |settings: &Settings| {
        let Config { secret, previous_secret, .. } = &settings.config;
        (secret.clone(), previous_secret.clone())
    };
    let (Some(secret), previous) = secrets(new) else { return None };
    if old.config.secret.is_none() || secrets(old) == secrets(new) {
        return None;
    }
    if let Err(error) = node.change_secret(secret, previous).await {
        return Some(format!("the secret is unchanged: {error}"));
    }
    (old.config.secret, old.config.previous_secret) = secrets(new);
    Some("new secret".into())
}

/// Whether tags determine the node's role, in which case they cannot change at run time.
const fn has_roles(settings: &Settings) -> bool {
    matches!(settings.config.manager, ManagerConfig::ClientServer(_))
}

/// The keys whose values differ.
fn changes(old: &Settings, new: &Settings) -> Vec<String> {
    let table = |settings| toml::Table::try_from(settings).unwrap_or_default();
    let mut changed = Vec::new();
    differences(&table(old), &table(new), "", &mut changed);
    changed
}

/// Appends the dotted name of each key that was added, removed or changed.
fn differences(old: &toml::Table, new: &toml::Table, prefix: &str, changed: &mut Vec<String>) {
    let added = new.keys().filter(|key| !old.contains_key(*key));
    for key in old.keys().chain(added) {
        let name = format!("{prefix}{key}");
        match (old.get(key), new.get(key)) {
            (Some(toml::Value::Table(old)), Some(toml::Value::Table(new))) => {
                differences(old, new, &format!("{name}."), changed);
            }
            (old, new) if old != new => changed.push(name),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use partisan_proto::config::Secret;

    #[test]
    fn changed_settings_are_listed_without_their_values() {
        let old = Settings::new("a".parse().unwrap());
        let mut new = old.clone().state_dir("/x");
        new.driver.read_chunk = 4096;
        new.config.secret = Some(Secret("0123456789abcdef".into()));

        let mut changed = changes(&old, &new);
        changed.sort_unstable();
        assert_eq!(changed, ["config.secret", "driver.read_chunk", "state_dir"]);
        assert!(changes(&old, &old).is_empty());
    }
}
