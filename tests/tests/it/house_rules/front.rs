//! The first pages of the documentation stay small.

use super::source::Source;

/// For each file that makes a first page: the most types and the most modules that it may show.
const PAGES: [(&str, usize, usize); 5] = [
    ("partisan-proto/src/lib.rs", 35, 12),
    ("partisan-sim/src/lib.rs", 18, 13),
    ("partisan-tokio/src/lib.rs", 40, 7),
    ("partisan-tokio/src/subjects.rs", 100, 9),
    ("partisan-tokio/src/prelude.rs", 15, 0),
];

/// The names that the `pub use` and `pub mod` items of a file show in the documentation.
fn shown(source: &Source) -> Vec<String> {
    let code = source.code.join("\n");
    let mut names = Vec::new();
    for (at, _) in code.match_indices("pub ") {
        let attributes = code[..at].rsplit([';', '{']).next().unwrap_or_default();
        let item = &code[at + "pub ".len()..];
        let list = match item.split_once(' ') {
            _ if attributes.contains("#[doc(hidden)]") => None,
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
fn first_pages_show_few_names() {
    for (path, types_max, modules_max) in PAGES {
        let names = shown(Source::at(path));
        let count = |is: fn(char) -> bool| names.iter().filter(|name| name.starts_with(is)).count();
        let (types, modules) = (count(char::is_uppercase), count(char::is_lowercase));
        assert!(types <= types_max, "{path} shows {types} types: move some to their subject");
        assert!(modules <= modules_max, "{path} shows {modules} modules: join two subjects");
    }
}

#[test]
fn hidden_names_are_not_counted() {
    let text = "pub mod a;\nmod b;\n#[doc(hidden)]\npub use b::{B, C};\npub use b::{\n    D, e::E as F,\n};";
    assert_eq!(shown(&Source::new("x.rs", text)), ["D", "F", "a"]);
}
