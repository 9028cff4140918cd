//! Each component of `services/` and `processes/` imports only the components below it.

use std::collections::BTreeSet;

use super::source::Source;
use super::{Complaints, check};

/// The components of the service layer, from the top. `services` means the items of its `mod.rs`.
const SERVICES: &[&str] = &[
    "services",
    "client",
    "startup",
    "keyed",
    "leases",
    "topics",
    "groups",
    "library_call",
    "receiver_poll",
];

/// The components of the process runtime, from the top.
const RUNTIME: &[&str] = &[
    "streams",
    "solo",
    "behaviour",
    "overview",
    "host",
    "retry",
    "process",
    "call",
    "names",
    "offer",
    "mailbox",
    "description",
    "report",
    "shutdown_report",
    "envelope",
];

/// The upward imports that are allowed: a file, and the items that it may name.
const EXCEPTIONS: &[(&str, &[&str])] = &[
    // A re-export under the path that the manual shows.
    ("processes/host/mod.rs", &["Service"]),
    // The trait `RunMailboxes` takes it.
    ("processes/offer.rs", &["EventRun"]),
    // Any actor can emit the enum `Report`, whose variants are built from these.
    ("processes/report.rs", &["ChildError", "HandlerId", "Info", "KeyedError"]),
    // `Description::of_protocol` decodes the requests of a behavior, and every
    // `Description` decodes the messages of the services.
    ("processes/description.rs", &["Protocol", "SystemRequest", "describe"]),
    // `Actor::inspect` takes it.
    ("processes/process/actor.rs", &["Overview"]),
    // These add `ActorContext` methods that need private state and messages of `call`.
    ("processes/call/ended.rs", &["ActorContext"]),
    ("processes/call/trace.rs", &["ActorContext"]),
];

/// A path from the root of the core.
type Path<'a> = Vec<&'a str>;

/// The module path of a file in a component. `None` for tests and the two layers' `mod.rs`.
fn module_of(source: &Source) -> Option<Path<'_>> {
    let file = source.path.strip_prefix("partisan-proto/src/")?.strip_suffix(".rs")?;
    let module: Path<'_> = file.trim_end_matches("/mod").split('/').collect();
    let is_in_part = matches!(module[..], ["processes" | "services", _, ..]);
    (is_in_part && source.tests_at > 0).then_some(module)
}

/// The position of the component that defines an item, counted from the top.
fn depth(path: &[&str]) -> Option<usize> {
    let part = match path {
        // `processes/mod.rs` re-exports these.
        ["processes", "Offer", ..] => "offer",
        ["processes", "Solo", ..] => "solo",
        ["processes", item, ..] if !item.starts_with(char::is_lowercase) => "process",
        ["services"] | ["services", "describe"] => "services",
        ["services", item, ..] if !item.starts_with(char::is_lowercase) => "services",
        ["processes" | "services", part, ..] => *part,
        _ => return None,
    };
    SERVICES.iter().chain(RUNTIME).position(|known| *known == part)
}

/// Reads the path or the import tree at the start of `code` into `paths`. Returns the rest.
fn read_tree<'a>(code: &'a str, mut path: Path<'a>, paths: &mut Vec<Path<'a>>) -> &'a str {
    let mut code = code.trim_start();
    if code.starts_with('{') {
        while let Some(branch) = code.strip_prefix(['{', ',']) {
            let rest = read_tree(branch, path.clone(), paths);
            // Skips an `as`.
            code = rest.trim_start_matches(|c| c != ',' && c != '}');
        }
        return &code[1..];
    }

    let rest = code.trim_start_matches(|c: char| c.is_alphanumeric() || c == '_' || c == '*');
    match &code[..code.len() - rest.len()] {
        "" if rest.starts_with('}') => return rest,
        "" | "self" => {}
        "crate" => path.clear(),
        "super" => _ = path.pop(),
        segment => path.push(segment),
    }

    if let Some(rest) = rest.strip_prefix("::") {
        return read_tree(rest, path, paths);
    }
    paths.push(path);
    rest
}

/// The items of higher components that a file uses outside its tests.
fn upward_items(source: &Source) -> BTreeSet<String> {
    let Some(module) = module_of(source) else { return BTreeSet::new() };
    let own = depth(&module).unwrap_or_else(|| panic!("add {module:?} to SERVICES or RUNTIME"));

    let code = source.code[..source.tests_at].join("\n");
    let mut paths = Vec::new();
    for (at, _) in code.match_indices("crate::").chain(code.match_indices("super::")) {
        if !code[..at].ends_with("::") && !code[..at].ends_with("pub(in ") {
            read_tree(&code[at..], module.clone(), &mut paths);
        }
    }

    paths.retain(|path| depth(path).is_some_and(|other| other < own));
    paths.iter().map(|path| path[path.len() - 1].to_owned()).collect()
}

fn part_order(source: &Source) -> Complaints {
    let exception = EXCEPTIONS.iter().find(|(file, _)| source.path.ends_with(file));
    let mut items = upward_items(source);
    items.retain(|item| exception.is_none_or(|(_, allowed)| !allowed.contains(&item.as_str())));
    let advice = "that is in a higher part: move it down, or add a field to `Declaration`";
    items.iter().map(|item| format!("{}: `{item}`: {advice}", source.path)).collect()
}

#[test]
fn service_and_runtime_components_import_only_lower_components() {
    check(part_order);
}

#[test]
fn every_exception_is_still_needed() {
    for (file, allowed) in EXCEPTIONS {
        let items = upward_items(Source::at(&format!("partisan-proto/src/{file}")));
        for item in *allowed {
            assert!(items.contains(*item), "{file}: remove `{item}` from EXCEPTIONS");
        }
    }
}

#[test]
fn an_upward_import_is_found_in_every_spelling() {
    // The file, its code, and the number of forbidden items that it names.
    for (file, code, expected) in [
        ("processes/call/x.rs", "use crate::services::keyed::KEYED_PREFIX;", 1),
        ("processes/call/x.rs", "use crate::processes::{\nmailbox::{Load as L,},\nkeyed,\n};", 1),
        ("processes/call/x.rs", "if super::super::groups::is_lost::<u8>() {}", 1),
        ("processes/call/mod.rs", "use super::{Actor, Offer, host::*};", 2),
        ("processes/call/x.rs", "use super::host::Mine; // crate::services::keyed", 0),
        ("processes/offer.rs", "use crate::services::topics::{Draft, record::EventRun};", 1),
        ("services/groups/x.rs", "use crate::services::topics::TopicName;", 1),
        ("services/topics/x.rs", "pub(in crate::services) use crate::services::groups::Place;", 0),
    ] {
        let source = Source::new(&format!("partisan-proto/src/{file}"), code);
        assert_eq!(part_order(&source).len(), expected, "{code}");
    }
}
