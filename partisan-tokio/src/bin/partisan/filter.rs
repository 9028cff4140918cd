//! Chooses the nodes that `partisan ctl members` and `roster` list.

use partisan_tokio::program::requests::{MemberRow, Reply};

use crate::arguments::{CtlCommand, MemberFilter};

impl CtlCommand {
    /// Removes the nodes that do not match the filter. Returns whether the reply changed.
    pub(crate) fn filter(&self, reply: &mut Reply) -> bool {
        match (self, reply) {
            (Self::Members(filter), Reply::Members(members)) => {
                members.extract_if(.., |member| !filter.accepts(member)).count() > 0
            }
            (Self::Roster { tags }, Reply::Roster(nodes)) => {
                nodes.extract_if(.., |node| !has_tags(&node.tags, tags)).count() > 0
            }
            _ => false,
        }
    }
}

impl MemberFilter {
    /// Whether a member satisfies all conditions.
    fn accepts(&self, member: &MemberRow) -> bool {
        let short = member.name.split('@').next().unwrap_or("");
        let has_name =
            |name: &String| matches_glob(name, &member.name) || matches_glob(name, short);
        self.name.as_ref().is_none_or(has_name)
            && self.state.is_none_or(|state| state == member.state)
            && has_tags(&member.tags, &self.tags)
    }
}

fn has_tags(tags: &[String], patterns: &[String]) -> bool {
    patterns.iter().all(|pattern| tags.iter().any(|tag| matches_glob(pattern, tag)))
}

/// Whether `text` matches a glob pattern, in which `*` matches any substring.
fn matches_glob(pattern: &str, text: &str) -> bool {
    // The text must start with the first literal, end with the last, and contain the rest in order.
    let mut literals = pattern.split('*');
    let Some(mut rest) = text.strip_prefix(literals.next().unwrap_or("")) else {
        return false;
    };
    let Some(last) = literals.next_back() else {
        // The pattern has no `*`, so it must match exactly.
        return rest.is_empty();
    };
    for literal in literals {
        let Some(at) = rest.find(literal) else { return false };
        rest = &rest[at + literal.len()..];
    }
    rest.ends_with(last)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_star_matches_any_substring() {
        for (pattern, text, fit) in [
            ("a", "a", true),
            ("a", "ab", false),
            ("*", "", true),
            ("a*", "ab", true),
            ("*b", "ab", true),
            ("a*b*c", "axbxbc", true),
            ("a*a", "a", false),
            ("a*b*", "acc", false),
            ("", "a", false),
        ] {
            assert_eq!(matches_glob(pattern, text), fit, "{pattern} {text}");
        }
    }
}
