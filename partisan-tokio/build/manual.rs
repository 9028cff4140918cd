//! Turns the pages of the manual into the module `manual`, so that the API documentation can link to them.
//!
//! `manual/` links to the repository's `docs/`, and a published package has copies of the pages. Cargo does not
//! watch them, or each edit of a page would rebuild the library.

use std::path::Path;
use std::{env, fs};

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
            modules +=
                &format!("#[doc = {:?}]\npub mod {module} {{}}\n", redirect_links(&page, target));
        }
    }
    let folder = env::var_os("OUT_DIR").expect("cargo sets OUT_DIR");
    fs::write(Path::new(&folder).join("manual.rs"), modules).expect("OUT_DIR is writable");
}

pub(crate) fn module_of(file: &str) -> Option<String> {
    let is_name = |name: &&str| name.bytes().all(|it| it.is_ascii_lowercase() || it == b'-');
    Some(file.strip_suffix(".md").filter(is_name)?.replace('-', "_"))
}

/// Replaces the file of each link of a page with its `target`.
pub(crate) fn redirect_links(page: &str, target: fn(&str) -> String) -> String {
    let mut parts = page.split("](");
    let mut text = String::from(parts.next().unwrap_or_default());
    for part in parts {
        let (file, rest) = part.split_at(part.find(['#', ')']).unwrap_or(0));
        text += &format!("]({}{rest}", target(file));
    }
    text
}

fn target(file: &str) -> String {
    let repository = env!("CARGO_PKG_REPOSITORY");
    let guide = file.strip_prefix("../partisan-tokio/src/guide/").and_then(module_of);
    if file.is_empty() || file.contains("://") {
        file.into()
    } else if let Some(module) = module_of(file) {
        format!("../{module}/index.html")
    } else if let Some(guide) = guide {
        format!("../../guide/{guide}/index.html")
    } else if repository.is_empty() {
        "../index.html".into()
    } else {
        let view = if file.ends_with(".svg") { "raw" } else { "blob" };
        format!("{repository}/{view}/HEAD/docs/{file}")
    }
}
