//! The rules on purity, layers, shared state and determinism that clippy cannot check. Each
//! violation is reported with its location and a fix.

mod determinism;
mod driver_layers;
mod layers;
mod parts;
mod shared_state;
mod source;

use std::fs;

use source::{Source, root};

/// The layers of the core, from the top.
const LAYERS: [&str; 14] = [
    "endpoint",
    "services",
    "node",
    "processes",
    "monitors",
    "overlay",
    "connections",
    "messaging",
    "membership",
    "interface",
    "channels",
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

#[test]
fn tests_never_sleep() {
    let words = ["thread::sleep", "time::sleep", "sleep(Duration"];
    let advice = "use virtual time, or await a condition with a deadline";
    check(|source| match source.path.starts_with(UPGRADE) {
        true => Vec::new(),
        false => ban(source, source.tests_at..source.code.len(), &words, advice),
    });
}

/// The rolling upgrade paces the traffic of real processes. None of its checks depends on a delay.
const UPGRADE: &str = "tests/benches/upgrade/";
/// Async servers, which use a lock from `std`. They are behind a cargo feature, and the node does
/// not use them.
const ASYNC_SERVERS: &str = "partisan-proto/src/processes/behaviour/async_server/";
/// The switch for injected bugs is a thread-local. It is behind a feature that only tests enable.
const PLANTED_BUGS: &str = "partisan-proto/src/types/planted.rs";
/// Catching panics needs `std`. Without that feature, this file catches none.
const PANICS: &str = "partisan-proto/src/types/panics.rs";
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

    // `driver` and `internals` re-export items of all layers, so no layer may use them.
    let forbidden = forbidden.iter().chain(&["driver", "internals"]);
    let forbidden: Vec<String> = forbidden.map(|layer| format!("crate::{layer}")).collect();
    let forbidden: Vec<&str> = forbidden.iter().map(String::as_str).collect();
    let advice = "that is a higher layer: leave a `Change` for it, or move the type to a lower one";
    ban(source, 0..source.tests_at, &forbidden, advice)
}

#[test]
fn core_layers_import_only_lower_layers() {
    check(layer_order);
}

mod violations_are_found {
    use super::*;

    fn core(text: &str) -> Source {
        Source::new("partisan-proto/src/x.rs", text)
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
}
