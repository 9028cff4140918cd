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
    let mut pieces = pattern.split('*');
    let Some(mut rest) = text.strip_prefix(pieces.next().unwrap_or("")) else {
        return false;
    };
    let Some(last) = pieces.next_back() else {
        return rest.is_empty();
    };
    for piece in pieces {
        let Some(at) = rest.find(piece) else { return false };
        rest = &rest[at + piece.len()..];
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
