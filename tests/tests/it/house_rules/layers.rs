//! Each crate, and each layer of `partisan-sim`, depends only on those below it.

use std::fs;

use super::source::{Source, root};
use super::{Complaints, ban, check};

/// The layers of `partisan-sim`, from the top. Each lists its modules, and its items that the crate
/// root re-exports.
const LAYERS: [&[&str]; 7] = [
    &["applications", "explore", "internals", "paper", "services", "showcase"],
    &["picture"],
    &["run", "CustomOverlay", "Report", "Scenario", "Story"],
    &["check"],
    &["measure"],
    &["network", "world", "World"],
    &["draw", "tier"],
];

/// Reports imports from a higher layer of `partisan-sim`.
fn layer_order(source: &Source) -> Complaints {
    let Some(path) = source.path.strip_prefix("partisan-sim/src/") else {
        return Vec::new();
    };
    let module = path.split(['/', '.']).next().unwrap_or_default();
    let Some(own) = LAYERS.iter().position(|layer| layer.contains(&module)) else {
        return Vec::new();
    };

    let above = LAYERS[..own].concat().into_iter().map(|name| format!("crate::{name}"));
    let above: Vec<String> = above.collect();
    let above: Vec<&str> = above.iter().map(String::as_str).collect();
    let advice = "that is a higher layer: take a trait or a function, or move the type down";
    ban(source, 0..source.tests_at, &above, advice)
}

#[test]
fn simulator_layers_import_only_lower_layers() {
    check(layer_order);

    for module in Source::at("partisan-sim/src/lib.rs").modules() {
        assert!(LAYERS.iter().any(|layer| layer.contains(&module)), "give `{module}` a layer");
    }
}

#[test]
fn no_crate_depends_on_a_higher_one_even_in_its_tests() {
    let crates = ["partisan-proto", "partisan-tokio", "partisan-sim"];
    for (index, name) in crates.iter().enumerate() {
        let manifest = fs::read_to_string(root().join(name).join("Cargo.toml")).unwrap();
        for higher in &crates[index + 1..] {
            let depends = manifest.lines().any(|line| line.starts_with(higher));
            assert!(!depends, "{name} depends on {higher}: move the test or the example there");
        }
    }
}

#[test]
fn an_import_from_a_higher_layer_is_found() {
    let complaints = |text| layer_order(&Source::new("partisan-sim/src/world/x.rs", text)).len();
    assert_eq!(complaints("use crate::applications::kv;"), 1);
    assert_eq!(complaints("fn run(scenario: &crate::Scenario);"), 1);
    assert_eq!(complaints("use crate::network::Cut;"), 0);
}
