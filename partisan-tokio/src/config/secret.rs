//! Detects a secret that leaves the node unprotected because it is empty or a placeholder.

use std::ffi::OsString;

use partisan_proto::config::Secret;

use crate::config::file::settings_error;
use crate::config::literal::is_placeholder;
use crate::config::settings::Settings;
use crate::types::error::StartError;

const SECRET: &str = "PARTISAN_SECRET";
const PREVIOUS_SECRET: &str = "PARTISAN_PREVIOUS_SECRET";
const ADVICE: &str = "give all nodes the output of `partisan secret`";

/// The environment variables that should have held a secret, so that errors can name them.
#[derive(Clone, Debug, Default)]
pub(crate) struct SecretVariables {
    empty: Option<&'static str>,
    placeholder: Option<&'static str>,
}

impl SecretVariables {
    /// Records which secret variable is empty or holds a placeholder.
    pub(super) fn note(&mut self, variables: &[(OsString, OsString)]) {
        let find = |names: &[&'static str], is_wrong: fn(&str) -> bool| {
            names.iter().copied().find(|wanted| {
                let mut values = variables.iter().filter(|(name, _)| name == wanted);
                values.any(|(_, value)| is_wrong(value.to_string_lossy().trim()))
            })
        };

        self.empty = find(&[SECRET, "PARTISAN_SECRET_FILE"], str::is_empty).or(self.empty);
        self.placeholder = find(&[SECRET, PREVIOUS_SECRET], is_placeholder).or(self.placeholder);
    }

    /// Returns an error message if either secret is a placeholder. The previous secret matters too,
    /// because it admits peers just as the current one does.
    pub(crate) fn check(
        &self,
        secret: Option<&Secret>,
        previous: Option<&Secret>,
    ) -> Option<String> {
        let is_wrong = |secret: Option<&Secret>| secret.is_some_and(|it| is_placeholder(&it.0));
        let which = if is_wrong(secret) { "secret" } else { "previous secret" };
        let source = self.placeholder.unwrap_or("the settings or the secret file");
        (is_wrong(secret) || is_wrong(previous)).then(|| {
            format!("the {which} in {source} is a placeholder, which anybody can guess; {ADVICE}")
        })
    }
}

impl Settings {
    /// Whether peers must authenticate with a secret or a certificate.
    pub(super) fn is_authenticating(&self) -> bool {
        let has_secret = self.config.secret.is_some();
        has_secret || self.driver.tls.encrypts(has_secret)
    }

    /// Describes a secret that is empty or a placeholder.
    pub(crate) fn secret_error(&self) -> Option<String> {
        let variables = &self.driver.unapplied.secrets;
        match variables.empty {
            // An empty variable is harmless if a secret or a CA comes from another source.
            Some(name) if !self.is_authenticating() => Some(format!(
                "{name} is empty, so this node has no secret and anybody can join; {ADVICE}"
            )),
            _ => variables.check(self.config.secret.as_ref(), self.config.previous_secret.as_ref()),
        }
    }

    /// Enforces `require_secret`.
    pub(super) fn check_secret(&self) -> Result<(), StartError> {
        let cause = match self.secret_error() {
            _ if !self.driver.require_secret => return Ok(()),
            Some(error) => error,
            None if self.is_authenticating() => return Ok(()),
            None => format!(
                "this node has no secret and checks no certificates; set {SECRET}, `secret_file` \
                 or `tls.authority`"
            ),
        };
        Err(settings_error(format!("`require_secret` is set, but {cause}")))
    }
}
