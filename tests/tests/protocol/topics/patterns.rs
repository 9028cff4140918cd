//! The sweeps of topics, with subscribers of patterns and publishers that change their topics.

use partisan_proto::config::{
    ClientServerConfig, HyParViewConfig, ManagerConfig, PluggableConfig, ScampConfig, StaticConfig,
    StrategyConfig,
};
use partisan_proto::processes::topics::TopicName;

use super::{Topics, sweep_with};

const NAMES: [&str; 4] = ["a/x", "a/y", "b/x", "a"];
/// Each pattern, with the names that it matches.
const PATTERNS: [(&str, &[&str]); 4] =
    [("#", &NAMES), ("a/#", &["a/x", "a/y", "a"]), ("+/x", &["a/x", "b/x"]), ("a/x", &["a/x"])];

pub(super) fn draw(dice: u64) -> Topics {
    let subscribed = match PATTERNS.get(dice as usize % 5) {
        Some((text, _)) => TopicName::pattern(text),
        None => TopicName::new(NAMES[0]),
    };
    let mut published = NAMES.map(|name| TopicName::new(name).unwrap());
    published.rotate_left(dice as usize / 5 % NAMES.len());
    (subscribed.unwrap(), published.into())
}

/// Whether the subscribers of a topic or a pattern must get the publications to this name.
pub(super) fn covers(subscribed: &TopicName, name: &str) -> bool {
    match PATTERNS.iter().find(|(text, _)| subscribed.is_pattern() && *text == subscribed.as_str())
    {
        Some((_, names)) => names.contains(&name),
        None => subscribed.as_str() == name,
    }
}

fn sweep(manager: impl Into<ManagerConfig>, nodes: usize, seeds: u64) {
    sweep_with::<true>(&manager.into(), nodes, seeds);
}

#[test]
#[ignore = "long tier"]
fn guarantees_hold_in_a_full_mesh_under_all_faults() {
    sweep(ManagerConfig::default(), 4, 20);
}

#[test]
#[ignore = "long tier"]
fn guarantees_hold_under_hyparview_and_all_faults() {
    sweep(HyParViewConfig { active_size: 3, ..HyParViewConfig::default() }, 9, 5);
}

#[test]
#[ignore = "long tier"]
fn guarantees_hold_under_scamp_and_all_faults() {
    let strategy = StrategyConfig::ScampV2(ScampConfig::default());
    sweep(
        ManagerConfig::Pluggable(PluggableConfig { strategy, ..PluggableConfig::default() }),
        7,
        5,
    );
}

#[test]
#[ignore = "long tier"]
fn guarantees_hold_in_a_star_under_all_faults() {
    sweep(ManagerConfig::ClientServer(ClientServerConfig::default()), 7, 5);
}

#[test]
#[ignore = "long tier"]
fn guarantees_hold_among_static_peers_under_all_faults() {
    sweep(ManagerConfig::Static(StaticConfig::default()), 6, 5);
}
