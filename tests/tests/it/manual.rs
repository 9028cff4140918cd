//! The links of the manual, as the API documentation shows them.
//!
//! The driver's build script rewrites these links. `cargo doc` checks that each item in them exists.

#[path = "../../../partisan-tokio/build/manual.rs"]
#[expect(dead_code, reason = "only the build script generates the module")]
mod build;

use std::fs;
use std::path::{Path, PathBuf};

use build::{Link, Target, module_of, redirect_links, target};

/// The source files that the manual links to although they have no page in the API documentation.
const PRIVATE_FILES: [&str; 1] = ["../partisan-proto/src/types/rtt.rs"];

fn docs() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs")
}

fn render(page: &str, repository: &str) -> String {
    redirect_links(page, |link| target(link, repository))
}

/// Fails if `complaint` returns a text for any link of the manual.
fn check_links(complaint: impl Fn(&Link<'_>) -> Option<&'static str>) {
    let files = fs::read_dir(docs()).unwrap().map(|it| it.unwrap().file_name());
    let pages = files.map(|it| it.into_string().unwrap()).filter(|it| module_of(it).is_some());
    let mut count = 0;
    let mut complaints = Vec::new();
    for page in pages {
        redirect_links(&fs::read_to_string(docs().join(&page)).unwrap(), |link| {
            count += 1;
            complaints
                .extend(complaint(link).map(|it| format!("docs/{page}: {}: {it}", link.file)));
            Target::Link(String::new())
        });
    }
    assert!(count > 0, "the manual has no links");
    assert!(complaints.is_empty(), "\n{}\n", complaints.join("\n"));
}

#[test]
fn each_link_to_a_source_file_of_the_api_names_its_item() {
    check_links(|link| {
        let is_source = ["../partisan-proto/src/", "../partisan-tokio/src/"]
            .iter()
            .any(|folder| link.file.starts_with(folder) && link.file.ends_with(".rs"));
        let is_public = is_source && !PRIVATE_FILES.contains(&link.file);
        match link.item {
            None if is_public => {
                Some("add the item's path as the link's title, or list the file in PRIVATE_FILES")
            }
            Some(_) if !is_public => Some("only a link to a public item may have a title"),
            _ => None,
        }
    });
}

#[test]
fn each_link_names_a_file_that_exists() {
    check_links(|link| {
        let exists = link.file.contains("://") || docs().join(link.file).exists();
        (!exists).then_some("there is no such file")
    });
}

#[test]
fn a_link_to_a_public_item_leads_to_its_page() {
    let page =
        r#"[`Topic`](../a.rs "partisan_tokio::Topic"), [wire](../b.rs "partisan_proto::wire")"#;
    for repository in ["", "https://example.org/partisan"] {
        assert_eq!(
            render(page, repository),
            "[`Topic`](crate::Topic), [wire](partisan_proto::wire)"
        );
    }
}

#[test]
fn a_link_to_a_page_or_a_guide_leads_to_its_module() {
    for (link, url) in [
        ("keyed-servers.md#overload", "../keyed_servers/index.html#overload"),
        ("../partisan-tokio/src/guide/erlang.md", "../../guide/erlang/index.html"),
        ("#overload", "#overload"),
        ("https://example.org/a.md#b", "https://example.org/a.md#b"),
    ] {
        assert_eq!(render(&format!("[text]({link})"), ""), format!("[text]({url})"));
    }
}

#[test]
fn any_other_link_shows_its_path_as_plain_text() {
    for (page, text) in [
        ("See [the tests](../tests/a.rs).", "See the tests (`tests/a.rs`)."),
        ("[a](#b) and [`mio.rs`](../examples/mio.rs)", "[a](#b) and `examples/mio.rs`"),
        ("![A chart](peers.svg)", "A chart (`docs/peers.svg`)"),
    ] {
        assert_eq!(render(page, ""), text);
    }
}

#[test]
fn any_other_link_leads_to_the_repository_once_that_has_an_address() {
    assert_eq!(
        render("[a](../CONTRIBUTING.md#b) ![c](peers.svg)", "https://example.org"),
        "[a](https://example.org/blob/HEAD/CONTRIBUTING.md#b) \
         ![c](https://example.org/raw/HEAD/docs/peers.svg)"
    );
}
