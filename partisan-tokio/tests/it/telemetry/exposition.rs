//! A strict parser for the Prometheus text format, which accepts only what its specification
//! allows.

use std::collections::{BTreeMap, BTreeSet};

type Labels = BTreeMap<String, String>;

/// All values, by name and labels.
#[derive(Debug, Default)]
pub(super) struct Exposition(BTreeMap<(String, Labels), f64>);

impl Exposition {
    /// Reads a text. Fails with the line that breaks a rule.
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        if !text.ends_with('\n') {
            return Err("the last line has no end".into());
        }

        let mut all = Self::default();
        let mut seen = BTreeSet::new();
        let mut lines = text.lines().peekable();
        while let Some(help) = lines.next() {
            let name = described(help, "# HELP ").ok_or(help)?.0;
            let kind = lines.next().and_then(|line| described(line, "# TYPE "));
            let kind = kind.filter(|(of, _)| *of == name).ok_or(help)?.1;
            let ends: &[&str] = match (kind, name.ends_with("_total")) {
                ("counter", true) | ("gauge", false) => &[""],
                ("histogram", false) => &["_bucket", "_sum", "_count"],
                _ => return Err(help.into()),
            };
            if !seen.insert(name) {
                return Err(help.into());
            }

            while let Some(line) = lines.next_if(|line| !line.starts_with('#')) {
                let mut names = ends.iter().map(|end| format!("{name}{end}"));
                let read = |name: String| Some((sample(line, &name)?, name));
                let ((labels, value), name) = names.find_map(read).ok_or(line)?;
                if all.0.insert((name, labels), value).is_some() {
                    return Err(format!("twice: {line}"));
                }
            }
        }
        Ok(all)
    }

    /// The only value of this name that has these labels.
    pub(super) fn value(&self, name: &str, labels: &[(&str, &str)]) -> f64 {
        let fits = |found: &Labels| {
            labels
                .iter()
                .all(|(label, value)| found.get(*label).is_some_and(|found| found == value))
        };
        let mut found = self.0.iter().filter(|((of, all), _)| of == name && fits(all));
        match (found.next(), found.next()) {
            (Some((_, value)), None) => *value,
            (first, _) => panic!("{name} {labels:?}: {first:?}, and more or none"),
        }
    }
}

fn described<'a>(line: &'a str, what: &str) -> Option<(&'a str, &'a str)> {
    let (name, text) = line.strip_prefix(what)?.split_once(' ')?;
    (is_name(name) && !text.is_empty()).then_some((name, text))
}

fn is_name(name: &str) -> bool {
    let good = |c: char| c.is_ascii_alphanumeric() || c == '_';
    name.chars().all(good) && name.starts_with(|c: char| !c.is_ascii_digit())
}

/// `name{label="value",...} number`
fn sample(line: &str, name: &str) -> Option<(Labels, f64)> {
    let mut rest = line.strip_prefix(name)?.strip_prefix('{')?;
    let mut labels = Labels::new();
    loop {
        let (label, value) = rest.split_once("=\"")?;
        let (value, after) = quoted(value)?;
        if !is_name(label) || labels.insert(label.to_owned(), value).is_some() {
            return None;
        }
        match after.strip_prefix(',') {
            Some(next) => rest = next,
            None => return Some((labels, after.strip_prefix("} ")?.parse().ok()?)),
        }
    }
}

/// The text up to the closing quote, and what follows it.
fn quoted(text: &str) -> Option<(String, &str)> {
    let mut value = String::new();
    let mut chars = text.chars();
    loop {
        value.push(match chars.next()? {
            '"' => return Some((value, chars.as_str())),
            '\\' => match chars.next()? {
                'n' => '\n',
                c @ ('\\' | '"') => c,
                _ => return None,
            },
            c => c,
        });
    }
}

#[test]
fn the_parser_rejects_malformed_samples() {
    let text = |sample: &str| format!("# HELP a A.\n# TYPE a gauge\n{sample}\n");
    assert_eq!(Exposition::parse(&text("a{b=\"1\"} 2")).unwrap().value("a", &[("b", "1")]), 2.0);

    for bad in [
        "a{b=\"1\"} x",
        "a{b=\"\"\"} 1",
        "a{b=\"\\x\"} 1",
        "b{b=\"1\"} 1",
        "a{b=\"1\",b=\"2\"} 1",
        "a{b=\"1\"} 1\na{b=\"1\"} 2",
    ] {
        assert!(Exposition::parse(&text(bad)).is_err(), "{bad}");
    }
}
