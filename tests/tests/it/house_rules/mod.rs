//! Lints for this repository's conventions, written as tests. Each violation is reported with its
//! location and a fix.

mod api_docs;
mod determinism;
mod driver_layers;
mod layers;
mod parts;
mod shared_state;
mod source;

use std::fs;

use source::{Source, root};

const MAX_FILE_LINES: usize = 600;
const MAX_FILE_LINES_WITH_TESTS: usize = 900;
const MAX_FUNCTION_LINES: usize = 70;
const TOP_LEVEL: [&str; 7] =
    ["docs", "fuzz", "partisan-proto", "partisan-sim", "partisan-tokio", "target", "tests"];
/// The layers of the core, from the top.
const LAYERS: [&str; 12] = [
    "endpoint",
    "services",
    "node",
    "processes",
    "overlay",
    "connections",
    "messaging",
    "membership",
    "interface",
    "config",
    "wire",
    "types",
];

/// The public paths of the services.
const SERVICES_IN_PROCESSES: [&str; 5] = [
    "processes::client",
    "processes::groups",
    "processes::keyed",
    "processes::leases",
    "processes::topics",
];

type Complaints = Vec<String>;

fn check(rule: impl Fn(&Source) -> Complaints) {
    let complaints: Complaints = Source::all().iter().flat_map(rule).collect();
    assert!(complaints.is_empty(), "\n{}\n", complaints.join("\n"));
}

/// Reports every line of code within `lines` that contains one of `words`.
fn ban(source: &Source, lines: std::ops::Range<usize>, words: &[&str], advice: &str) -> Complaints {
    let mut complaints = Vec::new();
    for number in lines {
        for word in words {
            if holds(&source.code[number], word) {
                complaints.push(format!("{}:{}: `{word}`: {advice}", source.path, number + 1));
            }
        }
    }
    complaints
}

/// Whether the line contains the word, and not only as a part of a longer one.
fn holds(line: &str, word: &str) -> bool {
    let of_word = |c: char| c.is_alphanumeric() || c == '_';
    line.match_indices(word).any(|(at, _)| {
        let before = line[..at].chars().next_back().is_some_and(of_word);
        let after = line[at + word.len()..].chars().next().is_some_and(of_word);
        !(before && word.starts_with(of_word) || after && word.ends_with(of_word))
    })
}

/// Counts the lines that contain code. Comments do not count, so that no limit discourages them.
fn code_lines(lines: &[String]) -> usize {
    lines.iter().filter(|line| !line.trim().is_empty()).count()
}

fn file_length(source: &Source) -> Complaints {
    let code = code_lines(&source.code[..source.tests_at]);
    let all = code_lines(&source.code);

    let mut complaints = Vec::new();
    if code > MAX_FILE_LINES {
        complaints.push(format!(
            "{}:{MAX_FILE_LINES}: {code} lines before the tests; split the file by subject",
            source.path
        ));
    }
    if all > MAX_FILE_LINES_WITH_TESTS {
        complaints.push(format!(
            "{}:{MAX_FILE_LINES_WITH_TESTS}: {all} lines; move the tests to a file of their own",
            source.path
        ));
    }
    complaints
}

#[test]
fn files_stay_within_the_line_limit() {
    check(file_length);
}

fn function_length(source: &Source) -> Complaints {
    let mut complaints = Vec::new();
    for (start, line) in source.code.iter().enumerate() {
        if !holds(line, "fn ") || line.trim_start().starts_with("type ") {
            continue;
        }

        let rest = &source.code[start..];
        let lines = code_lines(&rest[..body_lines(rest)]);
        if lines > MAX_FUNCTION_LINES {
            let path = &source.path;
            let line = start + 1;
            complaints.push(format!("{path}:{line}: a function of {lines} lines; divide it"));
        }
    }
    complaints
}

/// The number of lines up to the brace that closes the first open one.
fn body_lines(code: &[String]) -> usize {
    let mut depth = 0;
    let mut parentheses = 0;
    for (number, line) in code.iter().enumerate() {
        for c in line.chars() {
            match c {
                '(' | '[' => parentheses += 1,
                ')' | ']' => parentheses -= 1,
                '{' => depth += 1,
                '}' if depth == 1 => return number + 1,
                '}' => depth -= 1,
                ';' if depth == 0 && parentheses == 0 => return number + 1,
                _ => {}
            }
        }
    }
    code.len()
}

#[test]
fn functions_stay_within_the_line_limit() {
    check(function_length);
}

/// The files of the core and the driver whose public types or serialized forms have B-trees.
const WITH_B_TREES: [&str; 8] = [
    "partisan-proto/src/config/broadcast.rs",
    "partisan-proto/src/config/hyparview.rs",
    "partisan-proto/src/services/groups/sending.rs",
    "partisan-proto/src/types/channels.rs",
    "partisan-tokio/src/api/tags.rs",
    "partisan-tokio/src/service/control/perform.rs",
    "partisan-tokio/src/service/control/requests.rs",
    "partisan-tokio/src/telemetry/counters.rs",
];

fn b_trees(source: &Source) -> Complaints {
    let folders = ["partisan-proto/src/", "partisan-tokio/src/"];
    let is_checked = folders.iter().any(|folder| source.path.starts_with(folder));
    if !is_checked || WITH_B_TREES.contains(&&*source.path) {
        return Vec::new();
    }

    let advice =
        "use OrderedMap or OrderedSet, which build faster, or list the file in WITH_B_TREES";
    ban(source, 0..source.tests_at, &["BTreeMap", "BTreeSet"], advice)
}

#[test]
fn only_listed_files_use_b_trees() {
    check(b_trees);
}

fn module_docs(source: &Source) -> Complaints {
    if source.text.starts_with("//! ") {
        return Vec::new();
    }
    vec![format!("{}:1: begin with `//!` and a description of the file", source.path)]
}

#[test]
fn every_file_has_a_description() {
    check(module_docs);
}

#[test]
fn no_todo_or_debug_macros_remain() {
    let words = ["todo!", "unimplemented!", "dbg!"];
    check(|source| ban(source, 0..source.code.len(), &words, "finish or remove it"));
}

#[test]
fn tests_never_sleep() {
    let words = ["thread::sleep", "time::sleep", "sleep(Duration"];
    let advice = "use virtual time, or await a condition with a deadline";
    check(|source| ban(source, source.tests_at..source.code.len(), &words, advice));
}

/// Async servers, which use a lock from `std`. They are behind a cargo feature, and the node does
/// not use them.
const ASYNC_SERVERS: &str = "partisan-proto/src/processes/behaviour/async_server/";
/// The switch for injected bugs is a thread-local. It is behind a feature that only tests enable.
const PLANTED_BUGS: &str = "partisan-proto/src/types/planted.rs";
/// Catching panics needs `std`. Without that feature, this file catches none.
const PANICS: &str = "partisan-proto/src/processes/host/panics.rs";
/// rustls has a `std::io` interface. This file is behind the feature `tls`.
const TLS: &str = "partisan-proto/src/endpoint/tls.rs";

/// Checks that the core's non-test code is sans-IO, deterministic, safe and `no_std`.
fn purity(source: &Source) -> Complaints {
    if !source.path.starts_with("partisan-proto/src/") {
        return Vec::new();
    }

    let rules: [(&[&str], &str); 6] = [
        (&["HashSet"], "use OrderedSet, whose order is the same everywhere"),
        (
            &["Instant::now", "SystemTime", "println!", "eprintln!"],
            "the core has no I/O of its own",
        ),
        (&["unsafe"], "the core is safe code"),
        (&["unwrap()", "panic!"], "return a typed error"),
        (&["std::"], "the core is no_std: use core or alloc"),
        (&["async fn", "async move", ".await"], "the core is a state machine: take an event"),
    ];

    let has_std = source.path.starts_with(ASYNC_SERVERS)
        || [PLANTED_BUGS, PANICS, TLS].contains(&&*source.path);
    // Files that use `std` are exempt from the last two rules.
    let rules = &rules[..if has_std { 4 } else { rules.len() }];

    let code = 0..source.tests_at;
    let ban = |(words, advice): &(&[&str], &str)| ban(source, code.clone(), words, advice);
    let mut complaints: Complaints = rules.iter().flat_map(ban).collect();
    complaints.extend(hash_iteration(source));
    complaints
}

/// Reports iteration over the `HashMap` fields of a file, because its order is nondeterministic.
fn hash_iteration(source: &Source) -> Complaints {
    let code = &source.code[..source.tests_at];
    let declared = |line: &String| {
        let (name, _) = line.split_once(": HashMap<")?;
        name.split_whitespace().next_back().map(str::to_owned)
    };
    let tables: Vec<String> = code.iter().filter_map(declared).collect();

    let mut words = Vec::new();
    for table in &tables {
        for call in ["iter", "iter_mut", "keys", "values", "values_mut", "drain", "into_iter"] {
            words.push(format!("{table}.{call}("));
        }
        words.push(format!("in &self.{table} "));
        words.push(format!("in &mut self.{table} "));
    }

    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    let advice = "the order of a hash table differs between runs: keep an ordered container";
    ban(source, 0..source.tests_at, &words, advice)
}

#[test]
fn the_core_is_pure() {
    check(purity);
    let lib = fs::read_to_string(root().join("partisan-proto/src/lib.rs")).unwrap();
    for attribute in ["#![no_std]", "#![forbid(unsafe_code)]"] {
        assert!(lib.contains(attribute), "partisan-proto/src/lib.rs: add {attribute}");
    }
}

/// A layer of the core uses only those below it. `erlang` is separate, and may use only `types`.
fn layer_order(source: &Source) -> Complaints {
    let Some(path) = source.path.strip_prefix("partisan-proto/src/") else {
        return Vec::new();
    };
    let folder = path.split('/').next().unwrap_or_default();
    let mut forbidden = match LAYERS.iter().position(|layer| *layer == folder) {
        Some(own) => [&LAYERS[..own], &["erlang"]].concat(),
        None if folder == "erlang" => LAYERS[..LAYERS.len() - 1].to_vec(),
        None => return Vec::new(),
    };

    // `parts.rs` checks this boundary item by item.
    let sees_services = folder == "processes";
    forbidden.retain(|layer| !sees_services || *layer != "services");
    if folder == "node" {
        forbidden.extend(SERVICES_IN_PROCESSES);
    }

    // `driver` re-exports items of all layers, so no layer may use it.
    let forbidden = forbidden.iter().chain(&["driver"]);
    let forbidden: Vec<String> = forbidden.map(|layer| format!("crate::{layer}")).collect();
    let forbidden: Vec<&str> = forbidden.iter().map(String::as_str).collect();
    let advice = "that is a higher layer: leave a `Change` for it, or move the type to a lower one";
    ban(source, 0..source.tests_at, &forbidden, advice)
}

#[test]
fn core_layers_import_only_lower_layers() {
    check(layer_order);
    for layer in LAYERS {
        assert!(
            root().join("partisan-proto/src").join(layer).is_dir(),
            "there is no layer {layer}"
        );
    }
}

#[test]
fn the_repository_root_has_only_the_listed_folders() {
    for entry in fs::read_dir(root()).unwrap() {
        let entry = entry.unwrap();
        let name = entry.file_name().into_string().unwrap();
        let folder = entry.file_type().unwrap().is_dir() && !name.starts_with('.');
        assert!(
            !folder || TOP_LEVEL.contains(&name.as_str()),
            "{name}/: move it into one of {TOP_LEVEL:?}"
        );
    }
}

/// The numbers that follow `word`.
fn numbers_after(text: &str, word: &str) -> Vec<usize> {
    let digits = |at: usize| {
        let rest = &text[at + word.len()..];
        let end = rest.find(|c: char| !c.is_ascii_digit()).unwrap_or(rest.len());
        rest[..end].parse().ok()
    };
    text.match_indices(word).filter_map(|(at, _)| digits(at)).collect()
}

#[test]
fn invariants_are_numbered_and_those_named_in_code_exist() {
    let Ok(text) = fs::read_to_string(root().join("ARCHITECTURE.md")) else {
        return;
    };
    let stated = numbers_after(&text, "**Invariant ");
    let gapless: Vec<usize> = (1..=stated.len()).collect();
    assert!(!stated.is_empty(), "ARCHITECTURE.md: state each as `**Invariant N.**`");
    assert_eq!(stated, gapless, "ARCHITECTURE.md: number the invariants from 1, without gaps");

    check(|source| {
        let named = ["Invariant ", "invariant "].iter();
        let named = named.flat_map(|word| numbers_after(&source.text, word));
        let unknown = named.filter(|number| !stated.contains(number));
        unknown.map(|number| format!("{}: there is no invariant {number}", source.path)).collect()
    });
}

mod violations_are_found {
    use super::*;

    fn core(text: &str) -> Source {
        Source::new("partisan-proto/src/x.rs", text)
    }

    #[test]
    fn in_long_files_and_functions() {
        let comments = format!("fn a() {{\n{}}}", "// x\n\n".repeat(MAX_FILE_LINES_WITH_TESTS));
        assert_eq!(file_length(&core(&comments)), Complaints::new());
        assert_eq!(function_length(&core(&comments)), Complaints::new());

        let long = "x;\n".repeat(MAX_FILE_LINES + 1);
        assert_eq!(file_length(&core(&long)).len(), 1);

        // Above the limit for code, but within the limit that includes tests.
        let tests = format!("//! x\n#[cfg(test)]\nmod tests {{\n{}}}\n", "x\n".repeat(700));
        assert_eq!(file_length(&core(&tests)), Complaints::new());

        let function =
            |lines| format!("fn a(x: [u8; 4]) {{\n{}}}\nfn b();\n", "x;\n".repeat(lines));
        assert_eq!(function_length(&core(&function(MAX_FUNCTION_LINES))).len(), 1);
        // The signature and the closing brace count too.
        assert_eq!(function_length(&core(&function(MAX_FUNCTION_LINES - 2))).len(), 0);
    }

    #[test]
    fn in_impure_code() {
        let impure = [
            "use std::fmt;",
            "use hashbrown::HashSet;",
            "let now = Instant::now();",
            "async fn x() {}",
            "unsafe { x() }",
            "x.unwrap();",
            "x.await;",
            "    peers: HashMap<u8, u8>,\nfn x() { self.peers.keys() }",
            "    peers: HashMap<u8, u8>,\nfor x in &self.peers {}",
        ];

        for text in impure {
            assert_eq!(purity(&core(text)).len(), 1, "{text}");
            let test = format!("#[cfg(test)]\nmod tests {{\n{text}\n}}");
            assert_eq!(purity(&core(&test)), Complaints::new(), "{text}");
        }

        let pure = "// std::fmt\nuse core::fmt; // unsafe\nlet x = \"std::fmt\"; x.unwrap_or(1);";
        assert_eq!(purity(&core(pure)), Complaints::new());
    }

    #[test]
    fn in_layers_that_use_a_higher_one() {
        let complaints = |text| layer_order(&Source::new("partisan-proto/src/wire/x.rs", text));
        assert_eq!(complaints("use crate::node::Node;").len(), 1);
        assert_eq!(complaints("use crate::types::NodeId;"), Complaints::new());

        let node = |text| layer_order(&Source::new("partisan-proto/src/node/x.rs", text)).len();
        assert_eq!(
            ["use crate::services::keyed;", "use crate::processes::keyed;"].map(node),
            [1, 1]
        );

        let beside = |text| layer_order(&Source::new("partisan-proto/src/erlang/x.rs", text));
        assert_eq!(beside("use crate::wire::Frame;").len(), 1);
        assert_eq!(beside("use crate::erlang::term::Term;"), Complaints::new());
    }

    #[test]
    fn in_files_without_a_description() {
        assert_eq!(module_docs(&core("use core::fmt;")).len(), 1);
    }
}
