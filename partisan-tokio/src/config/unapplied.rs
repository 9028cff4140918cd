//! The keys of a file that [`Node::start`](crate::Node::start) does not apply.

use crate::config::secret::SecretSources;

/// Keys and warnings that were read along with the settings but are not part of them. They are
/// carried with the settings so that the node can log them at startup. All values compare equal, so
/// that they do not affect the equality of settings.
#[derive(Clone, Debug, Default)]
pub struct Unapplied {
    pub(super) keys: Vec<&'static str>,
    pub(super) variables: Vec<String>,
    /// Warnings about literal quotes and unexpanded variable references.
    pub(crate) literals: Vec<String>,
    pub(super) secrets: SecretSources,
}

impl Unapplied {
    /// Clears the keys and variables that a `Service` applies or reports itself.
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
            .chain(self.variables.iter().map(|name| unknown_variable_warning(name)))
            .chain(self.literals.iter().cloned())
    }
}

impl PartialEq for Unapplied {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Unapplied {}

/// The warning for a variable that has the `PARTISAN_` prefix but matches no setting.
pub(crate) fn unknown_variable_warning(variable: &str) -> String {
    format!("the environment variable {variable} is no setting and is ignored; is it misspelled?")
}
