//! Chooses the members that `partisan ctl members` lists.

use partisan_tokio::program::requests::{MemberRow, Reply};

use crate::arguments::{Ask, MemberFilter};

impl Ask {
    /// Removes from an answer the members that were not asked for. Returns whether it removed any.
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
        let is_called = |name: &String| fits(name, &member.name) || fits(name, short);
        self.name.as_ref().is_none_or(is_called)
            && self.state.is_none_or(|state| state == member.state)
            && self.tags.iter().all(|wanted| member.tags.iter().any(|tag| fits(wanted, tag)))
    }
}

/// Whether a text fits a pattern, in which `*` stands for any text.
fn fits(pattern: &str, text: &str) -> bool {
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
    fn a_star_stands_for_any_text() {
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
            assert_eq!(fits(pattern, text), fit, "{pattern} {text}");
        }
    }
}
