//! The trie of patterns, against the definition of a match.

use std::collections::BTreeSet;

use partisan_proto::internals::services::Patterns;
use partisan_proto::processes::topics::{MAX_PATTERN, MAX_PATTERN_LEVELS, TopicName, TopicRefusal};

/// Runs lines of text. One that begins with `>` adds a pattern, one with `<` removes it, and any other is a name.
pub fn patterns(data: &[u8]) {
    let mut trie = Patterns::default();
    let mut all = BTreeSet::new();
    for line in String::from_utf8_lossy(data).lines() {
        if let Some(pattern) = line.strip_prefix('>').and_then(parse) {
            trie.insert(&pattern);
            all.insert(pattern);
        } else if let Some(pattern) = line.strip_prefix('<').and_then(parse) {
            trie.remove(&pattern);
            all.remove(&pattern);
        } else if let Ok(name) = TopicName::new(line) {
            let mut found = trie.matching(&name);
            found.sort();
            assert_eq!(trie.has_match(&name), !found.is_empty(), "{line}");
            let expected = all.iter().filter(|it| is_match(&levels(it.as_str()), &levels(line)));
            assert_eq!(found, Vec::from_iter(expected.cloned()), "{line}");
        }
    }

    all.iter().for_each(|pattern| trie.remove(pattern));
    assert!(trie.is_empty(), "an empty branch is left");
}

fn parse(text: &str) -> Option<TopicName> {
    let levels = levels(text);
    let is_level = |(index, level): (usize, &&str)| {
        *level == "+" || (*level == "#" && index + 1 == levels.len()) || !level.contains(['+', '#'])
    };
    let is_valid = text.len() <= MAX_PATTERN
        && levels.len() <= MAX_PATTERN_LEVELS
        && levels.iter().enumerate().all(is_level);
    match TopicName::pattern(text) {
        Ok(pattern) if is_valid && pattern.as_str() == text => Some(pattern),
        Err(TopicRefusal::BadPattern { offset, .. }) if !is_valid && offset <= text.len() => None,
        other => panic!("{text:?} gives {other:?}"),
    }
}

fn levels(text: &str) -> Vec<&str> {
    text.split('/').collect()
}

fn is_match(pattern: &[&str], name: &[&str]) -> bool {
    match (pattern, name) {
        (["#"], _) | ([], []) => true,
        ([wanted, pattern @ ..], [level, name @ ..]) => {
            (*wanted == "+" || wanted == level) && is_match(pattern, name)
        }
        _ => false,
    }
}
