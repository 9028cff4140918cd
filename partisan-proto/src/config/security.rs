//! The rules that keep a node closed by default. All drivers share them.

use crate::types::{Address, ConfigError};

/// The secrets in the comments of earlier settings templates.
const EXAMPLES: [&str; 2] = ["correct horse battery staple", "staple battery horse correct"];

/// Checks that only this machine reaches a node whose peers need not authenticate, unless the node is meant to
/// be open. `addresses` are those at which it listens, and those that it advertises.
///
/// # Errors
/// [`ConfigError`] `Open` or `InsecureBesideSecret`.
pub fn check_closed<'a>(
    addresses: impl IntoIterator<Item = &'a Address>,
    is_authenticating: bool,
    is_insecure: bool,
) -> Result<(), ConfigError> {
    let exposed = addresses.into_iter().find(|address| !address.is_loopback());
    match (is_authenticating, is_insecure, exposed) {
        (true, true, _) => Err(ConfigError::InsecureBesideSecret),
        (false, false, Some(address)) => Err(ConfigError::Open { address: address.clone() }),
        _ => Ok(()),
    }
}

/// Whether everybody knows this secret.
pub(super) fn is_known(secret: &str) -> bool {
    is_placeholder(secret) || EXAMPLES.contains(&unquoted(secret).unwrap_or(secret))
}

/// The text between a pair of quotes that enclose all of `text`.
#[must_use]
pub fn unquoted(text: &str) -> Option<&str> {
    let pairs = [('"', '"'), ('\'', '\''), ('“', '”')];
    pairs.into_iter().find_map(|(open, close)| text.strip_prefix(open)?.strip_suffix(close))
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Config, Secret};

    #[test]
    fn a_node_beyond_loopback_needs_either_authentication_or_the_opt_out() {
        let [local, exposed] =
            ["localhost:1", "0.0.0.0:1"].map(|it| it.parse::<Address>().unwrap());
        let open = ConfigError::Open { address: exposed.clone() };
        assert_eq!(check_closed([&local], false, false), Ok(()));
        assert_eq!(check_closed([&local, &exposed], false, false), Err(open));
        assert_eq!(check_closed([&exposed], true, false), Ok(()));
        assert_eq!(check_closed([&exposed], false, true), Ok(()));
        assert_eq!(check_closed([&local], true, true), Err(ConfigError::InsecureBesideSecret));
    }

    #[test]
    fn a_secret_that_everybody_knows_is_refused_in_either_place() {
        let secret = |text: &str| Some(Secret(text.into()));
        let good = "$aB3xK9mQ2vL7pR4w";
        for known in
            ["${PARTISAN_SECRET}", "\"$(partisan secret)\"", "{{ .Values.secret }}", EXAMPLES[0]]
        {
            for (current, previous, key) in
                [(known, good, "secret"), (good, known, "previous_secret")]
            {
                let config = Config {
                    secret: secret(current),
                    previous_secret: secret(previous),
                    ..Config::default()
                };
                assert_eq!(config.validate(), Err(ConfigError::KnownSecret { key }));
            }
        }
        assert_eq!(Config { secret: secret(good), ..Config::default() }.validate(), Ok(()));
    }
}
