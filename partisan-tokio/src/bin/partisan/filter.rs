//! Chooses the members that `partisan ctl members` lists.

use partisan_tokio::program::requests::{MemberRow, Reply};

use crate::arguments::{CtlCommand, MemberFilter};

impl CtlCommand {
    /// Removes the members that do not match the filter. Returns whether the reply changed.
    pub(crate) fn filter(&self, reply: &mut Reply) -> bool {
        let (Self::Members(filter), Reply::Members(members)) = (self, reply) else { return false };
        let all = members.len();
        members.retain(|member| filter.accepts(member));
        members.len() < all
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
            && self
                .tags
                .iter()
                .all(|wanted| member.tags.iter().any(|tag| matches_glob(wanted, tag)))
    }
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
