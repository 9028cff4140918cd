//! Each layer of `partisan-tokio` uses only lower layers, and only `io` knows about simulation.

use super::source::Source;
use super::{Complaints, ban, check, holds};

const DRIVER: &str = "partisan-tokio/src/";
/// The layers, from the bottom.
const LAYERS: [&str; 9] =
    ["types", "io", "config", "driver", "discovery", "api", "erlang", "telemetry", "service"];
/// The layers that must run unchanged on a real machine and on a simulated one.
const ON_ANY_MACHINE: [&str; 4] = ["driver", "discovery", "api", "erlang"];
/// The API through which a test chooses and inspects a simulated network.
const SIMULATION_API: [&str; 2] = ["api/simulated.rs", "erlang/settings.rs"];

/// The files that re-export the layers' items.
const EXPORTS: [&str; 2] = ["lib.rs", "subjects.rs"];

/// The layer of a path that is relative to `src`.
fn layer_of(path: &str) -> Option<usize> {
    let module = path.split(['/', '.', ':']).next();
    LAYERS.iter().position(|layer| Some(*layer) == module)
}

/// The layer of a name at the crate root, which is a module or an item that `lib` re-exports.
fn layer_of_name(name: &str, lib: &str) -> Option<usize> {
    let exports = lib.split("pub use ").skip(1).filter_map(|rest| rest.split(';').next());
    layer_of(name).or_else(|| exports.filter(|export| holds(export, name)).find_map(layer_of))
}

/// The first segment of the path at the start of `text`, or of each path in a `{..}` list there.
fn first_names(text: &str) -> Vec<&str> {
    let is_boundary = |c: char| !c.is_alphanumeric() && c != '_';
    let paths = match text.strip_prefix('{') {
        Some(list) => list.split(';').next().unwrap_or_default().split(',').collect(),
        None => vec![text],
    };
    let names = paths.into_iter().filter_map(|path| path.trim_start().split(is_boundary).next());
    names.filter(|name| !name.is_empty()).collect()
}

/// Reports paths that lead to a higher layer. `lib` is the code of the crate's re-exports.
fn upward_imports(source: &Source, lib: &str) -> Complaints {
    let path = source.path.strip_prefix(DRIVER).unwrap_or_default();
    let Some(own) = layer_of(path) else { return Vec::new() };
    let depth = path.trim_end_matches("/mod.rs").split('/').count();
    let code = source.code[..source.tests_at].join("\n");

    let mut complaints = Vec::new();
    for crate_root in ["crate::".to_owned(), "super::".repeat(depth)] {
        for (at, _) in code.match_indices(&crate_root) {
            for name in first_names(&code[at + crate_root.len()..]) {
                if layer_of_name(name, lib).is_some_and(|layer| layer > own) {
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
fn driver_layers_import_only_lower_layers() {
    let code = |file: &&str| Source::at(&format!("{DRIVER}{file}")).code.join("\n");
    let lib = EXPORTS.iter().map(code).collect::<String>().replace("use crate::", "use ");
    check(|source| upward_imports(source, &lib));

    for module in Source::at(&format!("{DRIVER}lib.rs")).modules() {
        let is_exempt = ["guide", "prelude", "subjects"].contains(&module);
        assert!(is_exempt || layer_of(module).is_some(), "give `{module}` a layer");
    }
}

/// Reports code in `ON_ANY_MACHINE` layers that names real or simulated I/O directly.
fn direct_io_uses(source: &Source) -> Complaints {
    let path = source.path.strip_prefix(DRIVER).unwrap_or_default();
    let is_bound = layer_of(path).is_some_and(|layer| ON_ANY_MACHINE.contains(&LAYERS[layer]));
    if !is_bound || SIMULATION_API.contains(&path) {
        return Vec::new();
    }

    let simulated = ["SimulatedNetwork", "Simulated", "is_simulated", "limits.network"];
    let real = ["TcpStream", "TcpListener", "SystemTime::now", "getrandom::fill"];
    ban(source, 0..source.tests_at, &[simulated, real].concat(), "ask `io::Machine`")
}

#[test]
fn only_the_io_layer_distinguishes_real_from_simulated_io() {
    check(direct_io_uses);
    let file = |path| Source::new(&format!("{DRIVER}{path}"), "let now = SystemTime::now();");
    assert_eq!(direct_io_uses(&file("driver/x.rs")).len(), 1);
    assert_eq!(direct_io_uses(&file("io/x.rs")), Complaints::new());
}

#[test]
fn an_upward_import_is_detected_in_every_path_form() {
    let lib =
        "pub use api::{\n    Node,\n};\npub use io::Disk;\npub use partisan_proto::types::Tag;";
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
