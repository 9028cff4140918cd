//! Turns the pages of the manual into the module `manual`, so that the API documentation can link to them.
//!
//! `manual/` links to the repository's `docs/`, and a published package has copies of the pages. Cargo does not
//! watch them, or each edit of a page would rebuild the library.
//!
//! People also read the pages in the repository, so a link to an item of the API names its source file, and
//! has the item's path as its title: `[topics](../partisan-tokio/src/api/topics.rs "partisan_tokio::Topic")`.
//! Here it becomes a link to the item, which rustdoc checks. `tests/tests/it/manual.rs` tests these rules.

use std::path::Path;
use std::{env, fs};

/// A Markdown link or image.
#[derive(Debug)]
pub(crate) struct Link<'a> {
    /// Empty for a link within the page.
    pub(crate) file: &'a str,
    /// Empty, or a `#` and the name of a heading.
    pub(crate) anchor: &'a str,
    /// The title, which is the path of a public item.
    pub(crate) item: Option<&'a str>,
}

/// What rustdoc shows for a [`Link`].
#[derive(Debug)]
pub(crate) enum Target {
    /// A link to this URL or item.
    Link(String),
    /// The link's text, and this path from the root of the repository.
    Path(String),
}

/// Writes `manual.rs`. Without the pages, as in a build for a container image, the module is empty.
pub(crate) fn generate() {
    let entries = fs::read_dir("manual").into_iter().flatten().flatten();
    let mut files = Vec::from_iter(entries.filter_map(|it| it.file_name().into_string().ok()));
    files.sort();
    let mut modules = String::new();
    for file in &files {
        if let Some(module) = module_of(file)
            && let Ok(page) = fs::read_to_string(Path::new("manual").join(file))
        {
            let page = redirect_links(&page, |link| target(link, env!("CARGO_PKG_REPOSITORY")));
            modules += &format!("#[doc = {page:?}]\npub mod {module} {{}}\n");
        }
    }
    let folder = env::var_os("OUT_DIR").expect("cargo sets OUT_DIR");
    fs::write(Path::new(&folder).join("manual.rs"), modules).expect("OUT_DIR is writable");
}

pub(crate) fn module_of(file: &str) -> Option<String> {
    let is_name = |name: &&str| name.bytes().all(|it| it.is_ascii_lowercase() || it == b'-');
    Some(file.strip_suffix(".md").filter(is_name)?.replace('-', "_"))
}

/// Replaces each link of a page with its `target`.
pub(crate) fn redirect_links(page: &str, mut target: impl FnMut(&Link<'_>) -> Target) -> String {
    let mut parts = page.split("](");
    let mut text = String::from(parts.next().unwrap_or_default());
    for part in parts {
        let Some((destination, rest)) = part.split_once(')') else {
            text += &format!("]({part}");
            continue;
        };
        match target(&parse(destination)) {
            Target::Link(url) => text += &format!("]({url})"),
            Target::Path(path) => show_path(&mut text, &path),
        }
        text += rest;
    }
    text
}

/// The target of a link in the manual. `repository` is empty until the project has a public address.
pub(crate) fn target(&Link { file, anchor, item }: &Link<'_>, repository: &str) -> Target {
    let guide = file.strip_prefix("../partisan-tokio/src/guide/").and_then(module_of);
    let path = file.strip_prefix("../").map_or_else(|| format!("docs/{file}"), String::from);
    let url = if let Some(item) = item {
        // A crate cannot refer to itself by its name.
        item.replace("partisan_tokio::", "crate::")
    } else if file.is_empty() || file.contains("://") {
        file.into()
    } else if let Some(module) = module_of(file) {
        format!("../{module}/index.html")
    } else if let Some(guide) = guide {
        format!("../../guide/{guide}/index.html")
    } else if repository.is_empty() {
        return Target::Path(path);
    } else {
        let view = if file.ends_with(".svg") { "raw" } else { "blob" };
        format!("{repository}/{view}/HEAD/{path}")
    };
    Target::Link(url + anchor)
}

/// Parses what stands between the parentheses of a link.
fn parse(destination: &str) -> Link<'_> {
    let (url, item) = match destination.split_once(' ') {
        Some((url, title)) => (url, Some(title.trim_matches('"'))),
        None => (destination, None),
    };
    let (file, anchor) = url.split_at(url.find('#').unwrap_or(url.len()));
    Link { file, anchor, item }
}

/// Turns the unclosed `[label` or `![label` at the end of `text` into plain text that names `path`.
fn show_path(text: &mut String, path: &str) {
    let Some(start) = text.rfind('[') else { return };
    let label = text.split_off(start).split_off(1);
    if text.ends_with('!') {
        text.pop();
    }
    let is_in_path = label.starts_with('`') && path.ends_with(label.trim_matches('`'));
    *text += &if is_in_path { format!("`{path}`") } else { format!("{label} (`{path}`)") };
}
