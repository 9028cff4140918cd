//! Each floor of `partisan-tokio` uses only those below it, and only `io` knows what is simulated.

use std::fs;

use super::source::{Source, root};
use super::{Complaints, ban, check, holds};

const DRIVER: &str = "partisan-tokio/src/";
/// The floors, from the bottom.
const FLOORS: [&str; 9] =
    ["types", "io", "config", "driver", "discovery", "api", "erlang", "telemetry", "service"];
/// The floors that run a node, on a real machine or on a simulated one.
const ON_ANY_MACHINE: [&str; 4] = ["driver", "discovery", "api", "erlang"];
/// The API through which a test chooses and inspects a simulated network.
const SIMULATION_API: [&str; 2] = ["api/simulated.rs", "erlang/settings.rs"];

/// The files that export names of the floors.
const EXPORTS: [&str; 2] = ["lib.rs", "subjects.rs"];

/// The floor of a path below `src`.
fn floor_of(path: &str) -> Option<usize> {
    let module = path.split(['/', '.', ':']).next();
    FLOORS.iter().position(|floor| Some(*floor) == module)
}

/// The floor of a name at the root of the crate: a module, or what `lib` re-exports from one.
fn floor_of_name(name: &str, lib: &str) -> Option<usize> {
    let exports = lib.split("pub use ").skip(1).filter_map(|rest| rest.split(';').next());
    floor_of(name).or_else(|| exports.filter(|export| holds(export, name)).find_map(floor_of))
}

/// The names with which the paths in this text go on: one, or those of a list in braces.
fn first_names(text: &str) -> Vec<&str> {
    let is_boundary = |c: char| !c.is_alphanumeric() && c != '_';
    let paths = match text.strip_prefix('{') {
        Some(list) => list.split(';').next().unwrap_or_default().split(',').collect(),
        None => vec![text],
    };
    let names = paths.into_iter().filter_map(|path| path.trim_start().split(is_boundary).next());
    names.filter(|name| !name.is_empty()).collect()
}

fn upward_imports(source: &Source, lib: &str) -> Complaints {
    let path = source.path.strip_prefix(DRIVER).unwrap_or_default();
    let Some(own) = floor_of(path) else { return Vec::new() };
    let depth = path.trim_end_matches("/mod.rs").split('/').count();
    let code = source.code[..source.tests_at].join("\n");
    let mut complaints = Vec::new();
    for crate_root in ["crate::".to_owned(), "super::".repeat(depth)] {
        for (at, _) in code.match_indices(&crate_root) {
            for name in first_names(&code[at + crate_root.len()..]) {
                if floor_of_name(name, lib).is_some_and(|floor| floor > own) {
                    let line = code[..at].matches('\n').count() + 1;
                    let advice = "return a value, take a function, or move the type down";
                    complaints.push(format!("{}:{line}: `{name}` is above: {advice}", source.path));
                }
            }
        }
    }
    complaints
}

#[test]
fn the_floors_of_the_driver_stand_on_those_below() {
    let code = |file: &&str| Source::at(&format!("{DRIVER}{file}")).code.join("\n");
    let lib = EXPORTS.iter().map(code).collect::<String>().replace("use crate::", "use ");
    // The root also has the names of these modules, by `old_paths`.
    let code = ["api/behaviour/mod.rs", "api/process/mod.rs"].iter().map(code).collect::<String>();
    let is_own = |line: &&str| line.starts_with("pub use ") && !line.contains("partisan_proto");
    let lib = lib + &code.lines().filter(is_own).collect::<String>().replace("use ", "use api::");
    check(|source| upward_imports(source, &lib));
    for entry in fs::read_dir(root().join(DRIVER)).unwrap() {
        let name = entry.unwrap().file_name().into_string().unwrap();
        let is_beside = [&EXPORTS[..], &["bin", "guide", "old_paths.rs", "prelude.rs"]]
            .concat()
            .contains(&name.as_str());
        assert!(is_beside || floor_of(&name).is_some(), "give `{name}` a floor");
    }
}

fn knows_the_machine(source: &Source) -> Complaints {
    let path = source.path.strip_prefix(DRIVER).unwrap_or_default();
    let is_bound = floor_of(path).is_some_and(|floor| ON_ANY_MACHINE.contains(&FLOORS[floor]));
    if !is_bound || SIMULATION_API.contains(&path) {
        return Vec::new();
    }
    let simulated = ["SimulatedNetwork", "Simulated", "is_simulated", "limits.network"];
    let real = ["TcpStream", "TcpListener", "SystemTime::now", "getrandom::fill"];
    ban(source, 0..source.tests_at, &[simulated, real].concat(), "ask `io::Machine`")
}

#[test]
fn only_the_lowest_floor_knows_whether_it_is_simulated() {
    check(knows_the_machine);
    let file = |path| Source::new(&format!("{DRIVER}{path}"), "let now = SystemTime::now();");
    assert_eq!(knows_the_machine(&file("driver/x.rs")).len(), 1);
    assert_eq!(knows_the_machine(&file("io/x.rs")), Complaints::new());
}

#[test]
fn an_upward_import_is_found_on_every_path() {
    let lib = "pub use api::{\n    Node,\n};\npub use io::Disk;\npub use partisan_proto::Tag;";
    let complaints =
        |text| upward_imports(&Source::new(&format!("{DRIVER}driver/x.rs"), text), lib);
    for upward in [
        "use crate::api::Node;",
        "fn x(node: &crate::Node) {}",
        "use crate::{\n    Disk,\n    Node,\n};",
        "use super::super::api;",
    ] {
        assert_eq!(complaints(upward).len(), 1, "{upward}");
    }
    let fine = "/// [`Node`](crate::Node)\nuse crate::{Disk, Tag, io::Machine};\nuse super::Node;";
    assert_eq!(complaints(fine), Complaints::new());
}
