//! The rules that keep a node closed by default. All drivers share them.

pub use crate::types::placeholder::{has_reference, is_placeholder, unquoted};
use crate::types::{Address, ConfigError};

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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Config, Secret};
    use crate::types::placeholder::EXAMPLES;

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
        for known in [
            "${PARTISAN_SECRET}",
            "production-${SECRET}",
            "\"$(partisan secret)\"",
            "{{ .Values.secret }}",
            EXAMPLES[0],
        ] {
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
