//! Recognizes the texts that a shell or a template should have replaced.

/// The secrets in the comments of earlier settings templates.
pub(crate) const EXAMPLES: [&str; 2] =
    ["correct horse battery staple", "staple battery horse correct"];

/// Whether everybody knows this secret.
pub(crate) fn is_known(secret: &str) -> bool {
    is_placeholder(secret)
        || has_reference(secret)
        || EXAMPLES.contains(&unquoted(secret).unwrap_or(secret))
}

/// The text between a pair of quotes that enclose all of `text`.
#[must_use]
pub fn unquoted(text: &str) -> Option<&str> {
    let pairs = [('"', '"'), ('\'', '\''), ('“', '”')];
    pairs.into_iter().find_map(|(open, close)| text.strip_prefix(open)?.strip_suffix(close))
}

/// Whether `text` contains a reference such as `${NAME}`.
#[must_use]
pub fn has_reference(text: &str) -> bool {
    // A random secret may contain these marks too, but hardly around a name.
    text.split("${").skip(1).any(|rest| {
        let after_name = rest.trim_start_matches(|c: char| c.is_ascii_alphanumeric() || c == '_');
        after_name.len() < rest.len()
            && after_name.starts_with(['}', ':', '-'])
            && after_name.contains('}')
    })
}

/// Whether all of `text` is a reference that a shell or a template should have replaced.
#[must_use]
pub fn is_placeholder(text: &str) -> bool {
    let text = unquoted(text).unwrap_or(text);
    let between = |(open, close): (&str, &str)| text.strip_prefix(open)?.strip_suffix(close);
    let is_name = |name: &str| {
        let is_of_name = |c: char| c.is_ascii_alphanumeric() || "_- ".contains(c);
        // A random password may also begin with `$`, but unlike a variable name it mixes cases.
        let is_mixed = name.contains(char::is_lowercase) && name.contains(char::is_uppercase);
        name.starts_with(char::is_alphabetic) && name.chars().all(is_of_name) && !is_mixed
    };
    [("${", "}"), ("$(", ")"), ("{{", "}}")].into_iter().any(|marks| between(marks).is_some())
        || [("$", ""), ("%", "%"), ("<", ">"), ("`", "`")]
            .into_iter()
            .filter_map(between)
            .any(is_name)
}
