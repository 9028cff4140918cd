//! The keys of a file that [`Node::start`](crate::Node::start) does not apply.

use crate::config::secret::SecretVariables;

/// What was read together with some settings, and has no place in them. It travels with the settings, so
/// that the start can tell it. All values are equal: settings compare by what they do.
#[derive(Clone, Debug, Default)]
pub struct Unapplied {
    pub(super) keys: Vec<&'static str>,
    pub(super) variables: Vec<String>,
    /// The warnings about literal quotes and references.
    pub(crate) literals: Vec<String>,
    pub(super) secrets: SecretVariables,
}

impl Unapplied {
    /// Forgets what a service applies or reports itself.
    #[cfg(feature = "service")]
    pub(crate) fn mark_applied(&mut self) {
        self.keys.clear();
        self.variables.clear();
    }

    pub(crate) fn warnings(&self) -> impl Iterator<Item = String> {
        let keys = (!self.keys.is_empty()).then(|| {
            format!(
                "this start does not apply `{}` of the settings; unless your program does that \
                 itself, let `Service::start` read them",
                self.keys.join("`, `")
            )
        });
        keys.into_iter()
            .chain(self.variables.iter().map(|name| stray(name)))
            .chain(self.literals.iter().cloned())
    }
}

impl PartialEq for Unapplied {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Unapplied {}

/// The warning of a variable that begins like a setting and is none.
pub(crate) fn stray(variable: &str) -> String {
    format!("the environment variable {variable} is no setting and is ignored; is it misspelled?")
}
