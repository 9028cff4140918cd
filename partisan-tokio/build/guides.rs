//! Prepares the guides for rustdoc.
//!
//! People also read them in the repository, where a link to an item of the API would be dead. So the
//! path of such a link is a comment after its text, which is one word or one span of code:
//! `` `join`<!--crate::Node::join--> ``.

use std::path::Path;
use std::{env, fs};

use crate::manual::{Link, Target, module_of, redirect_links};

const GUIDES: [&str; 2] = ["erlang.md", "newcomers.md"];

/// Writes a copy of each guide, with rustdoc's links.
pub(crate) fn generate() {
    let folder = env::var_os("OUT_DIR").expect("cargo sets OUT_DIR");
    for guide in GUIDES {
        let source = Path::new("src/guide").join(guide);
        println!("cargo::rerun-if-changed={}", source.display());
        let page = fs::read_to_string(source).expect("the guides are part of the package");
        let page = link_items(&redirect_links(&page, target));
        fs::write(Path::new(&folder).join(guide), page).expect("OUT_DIR is writable");
    }
}

fn link_items(page: &str) -> String {
    let mut parts = page.split("<!--");
    let mut text = String::from(parts.next().unwrap_or_default());
    for part in parts {
        let (path, rest) = part.split_once("-->").expect("each comment of a guide ends");
        let start = match text.strip_suffix('`') {
            Some(code) => code.rfind('`').unwrap_or(0),
            None => text.trim_end_matches(char::is_alphanumeric).len(),
        };
        text.insert(start, '[');
        text += &format!("]({path}){rest}");
    }
    text
}

fn target(&Link { file, anchor, .. }: &Link<'_>) -> Target {
    let (parent, page) = match file.strip_prefix("../../../docs/") {
        Some(page) => ("../../manual", page),
        None => ("..", file),
    };
    let url = module_of(page).map_or_else(|| file.into(), |it| format!("{parent}/{it}/index.html"));
    Target::Link(url + anchor)
}
