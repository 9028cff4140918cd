//! The top-level pages of the API documentation stay small, and the manual uses documented paths.

use std::fs;

use super::source::{Source, root};
use super::{Complaints, check, holds};

/// The folders that contain the pages of the manual.
const MANUAL: [&str; 3] = ["", "docs", "partisan-tokio/src/guide"];

/// For each top-level page: its file, its maximum number of types, and that of other names.
const PAGES: [(&str, usize, usize); 5] = [
    ("partisan-proto/src/lib.rs", 35, 12),
    ("partisan-sim/src/lib.rs", 18, 13),
    ("partisan-tokio/src/lib.rs", 40, 9),
    ("partisan-tokio/src/subjects.rs", 100, 9),
    ("partisan-tokio/src/prelude.rs", 16, 2),
];

/// The names that a file's `pub use` and `pub mod` items show in the documentation. The
/// `#[doc(no_inline)]` re-exports in `subjects.rs` do not count, because they are only links.
fn shown(source: &Source) -> Vec<String> {
    let code = source.code.join("\n");
    let mut names = Vec::new();
    for (at, _) in code.match_indices("pub ") {
        let attributes = code[..at].rsplit([';', '{']).next().unwrap_or_default();
        let item = &code[at + "pub ".len()..];
        let list = match item.split_once(' ') {
            _ if attributes.contains("#[doc(hidden)]") => None,
            _ if attributes.contains("#[doc(no_inline)]")
                && source.path.ends_with("subjects.rs") =>
            {
                None
            }
            Some(("use", rest)) => rest.split(';').next(),
            Some(("mod", rest)) => rest.split([';', '{']).next(),
            _ => None,
        };

        let paths = list.into_iter().flat_map(|list| list.split(','));
        let last = |path: &str| {
            path.trim_end_matches(['}', ' ', '\n'])
                .rsplit([':', '{', ' ', '\n'])
                .next()
                .map(str::to_owned)
        };
        names.extend(paths.filter_map(last).filter(|name| !name.is_empty()));
    }

    names.sort();
    names.dedup();
    names
}

#[test]
fn top_level_doc_pages_stay_within_their_item_limits() {
    for (path, max_types, max_modules) in PAGES {
        let names = shown(Source::at(path));
        let count = |is: fn(char) -> bool| names.iter().filter(|name| name.starts_with(is)).count();
        let types = count(char::is_uppercase);
        let modules = count(char::is_lowercase);
        assert!(types <= max_types, "{path} shows {types} types: move some to their subject");
        assert!(
            modules <= max_modules,
            "{path} shows {modules} modules and functions: join two subjects"
        );
    }
}

#[test]
fn hidden_names_are_not_counted() {
    let text = "pub mod a;\nmod b;\n#[doc(hidden)]\npub use b::{B, C};\npub use b::{\n    D, e::E as F,\n};";
    assert_eq!(shown(&Source::new("x.rs", text)), ["D", "F", "a"]);
}

/// Reports `impl Node` blocks with public items whose doc comment lacks a heading.
fn missing_headings(source: &Source) -> Complaints {
    let path = &source.path;
    if !path.starts_with("partisan-tokio/src/") || path.contains("/erlang/") {
        return Vec::new();
    }

    let lacks_heading = |(at, _): &(usize, &str)| {
        let above = source.text[..*at].rsplit("\n\n").next().unwrap_or_default();
        let block = source.text[*at..].split("\n}").next().unwrap_or_default();
        block.contains("\n    pub ") && !above.starts_with("/// # ")
    };
    let blocks = source.text.match_indices("\nimpl Node {").filter(lacks_heading);
    blocks.map(|_| format!("{path}: write `/// # Its subject` above `impl Node`")).collect()
}

#[test]
fn every_public_impl_block_of_node_has_a_doc_heading() {
    check(missing_headings);

    let file = |above| {
        let text = format!("//! x\n\n{above}\nimpl Node {{\n    pub fn x() {{}}\n}}");
        Source::new("partisan-tokio/src/api/x.rs", &text)
    };
    assert_eq!(missing_headings(&file("")).len(), 1);
    assert_eq!(missing_headings(&file("/// # X")), Complaints::new());
}

/// The name and the text of each page of the manual.
fn pages() -> Vec<(String, String)> {
    let entries = MANUAL.iter().flat_map(|folder| fs::read_dir(root().join(folder)).unwrap());
    let paths = entries.map(|entry| entry.unwrap().path());
    let pages = paths.filter(|path| path.extension().is_some_and(|extension| extension == "md"));
    pages.map(|path| (path.display().to_string(), fs::read_to_string(path).unwrap())).collect()
}

#[test]
fn the_manual_names_no_hidden_path_of_the_driver() {
    let hidden = Source::at("partisan-tokio/src/old_paths.rs").code.join("\n");
    for (page, text) in pages() {
        for rest in text.split("partisan_tokio::").skip(1) {
            let names = match rest.strip_prefix('{') {
                Some(list) => list.split('}').next(),
                None => rest.split(|c: char| !c.is_alphanumeric()).next(),
            };
            for name in names.unwrap_or_default().split(',').map(str::trim) {
                let is_hidden = name.starts_with(char::is_uppercase) && holds(&hidden, name);
                assert!(!is_hidden, "{page}: name `{name}` by the module of its subject");
            }
        }
    }
}
