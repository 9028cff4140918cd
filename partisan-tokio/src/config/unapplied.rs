//! The keys of a file that [`Node::start`](crate::Node::start) does not apply.

/// What was read together with some settings, and has no place in them. It travels with the settings, so
/// that the start can tell it. All values are equal: settings compare by what they do.
#[derive(Clone, Debug, Default)]
pub struct Unapplied {
    pub(super) keys: Vec<&'static str>,
    pub(super) variables: Vec<String>,
}

impl Unapplied {
    pub(crate) fn warnings(&self) -> impl Iterator<Item = String> {
        let keys = (!self.keys.is_empty()).then(|| {
            format!(
                "this start does not apply `{}` of the settings; unless your program does that \
                 itself, let `Service::start` read them",
                self.keys.join("`, `")
            )
        });
        keys.into_iter().chain(self.variables.iter().map(|name| stray(name)))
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
