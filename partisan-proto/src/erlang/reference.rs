//! References to processes of other nodes, as values inside messages.

use alloc::format;
use alloc::string::{String, ToString};
use core::fmt;

use super::term::{Atom, Term};
use crate::types::NodeName;

/// What a [`RemoteRef`] refers to on its node.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RefKind {
    /// A process, by the text of its pid: `<0.169.0>`.
    Pid(String),
    /// The process that is registered under this name.
    Name(String),
    /// A reference, for example of a monitor: `<0.1.2.3>`.
    Reference(String),
}

/// A process, name or reference of a node.
///
/// Erlang nodes write it in one of three forms (`remote_ref_format`). This type reads all of them
/// and writes the improper list, which every node reads.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RemoteRef {
    /// The node.
    pub node: NodeName,
    /// What it refers to there.
    pub kind: RefKind,
}

impl RemoteRef {
    /// The process that is registered under a name.
    #[must_use]
    pub fn name(node: NodeName, name: &str) -> Self {
        Self { node, kind: RefKind::Name(name.into()) }
    }

    /// Reads a reference in any of its three forms.
    #[must_use]
    pub fn from_term(term: &Term) -> Option<Self> {
        match term {
            Term::ImproperList(parts) => {
                let [node, Term::Binary(text)] = &parts[..] else {
                    return None;
                };
                let text = core::str::from_utf8(text).ok()?;
                let kind = parse_tagged(text).or_else(|| {
                    text.strip_prefix("#Name").map(|name| RefKind::Name(name.into()))
                })?;
                Some(Self { node: node_name(node)?, kind })
            }
            Term::Binary(text) => Self::from_uri(core::str::from_utf8(text).ok()?),
            Term::Tuple(parts) => match &parts[..] {
                [tag, node, target] if tag.as_atom() == Some("partisan_remote_ref") => {
                    Some(Self { node: node_name(node)?, kind: encoded(target)? })
                }
                _ => None,
            },
            _ => None,
        }
    }

    /// Reads a reference or a plain pid in a message from the node `sender`.
    ///
    /// Erlang nodes with `pid_encoding` off send plain pids. A node that does not run distributed
    /// Erlang omits its name from them, so such a pid is attributed to `sender`.
    #[must_use]
    pub fn from_term_of(term: &Term, sender: &NodeName) -> Option<Self> {
        let Term::Opaque(opaque) = term else {
            return Self::from_term(term);
        };
        let (node, text) = opaque.as_pid()?;
        let node = match node.as_str() {
            "nonode@nohost" => sender.clone(),
            node => parse_node_name(node)?,
        };
        Some(Self { node, kind: RefKind::Pid(text) })
    }

    /// Parses `partisan:pid:NODE:0.169.0`. Ignores further parts and trailing padding.
    fn from_uri(text: &str) -> Option<Self> {
        let text = text.trim_end_matches('\u{19}').strip_prefix("partisan:")?;
        let mut parts = text.split(':');
        let kind = parts.next()?;
        let node = parts.next()?;
        let id = parts.next()?;
        let kind = match kind {
            "pid" => RefKind::Pid(format!("<{id}>")),
            "ref" => RefKind::Reference(format!("<{id}>")),
            "name" => RefKind::Name(id.into()),
            _ => return None,
        };
        Some(Self { node: parse_node_name(node)?, kind })
    }

    /// The reference as an improper list.
    #[must_use]
    pub fn to_term(&self) -> Term {
        let text = match &self.kind {
            RefKind::Pid(id) => format!("#Pid{id}"),
            RefKind::Reference(id) => format!("#Ref{id}"),
            RefKind::Name(name) => format!("#Name{name}"),
        };
        Term::improper([name_term(&self.node)], Term::text(&text))
    }
}

impl fmt::Display for RemoteRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (RefKind::Pid(text) | RefKind::Name(text) | RefKind::Reference(text)) = &self.kind;
        write!(f, "{text} on {}", self.node)
    }
}

/// Reads `#Pid<...>` and `#Ref<...>`.
fn parse_tagged(text: &str) -> Option<RefKind> {
    let id = |mark| text.strip_prefix(mark).filter(|id| id.starts_with('<') && id.ends_with('>'));
    let pid = id("#Pid").map(|id| RefKind::Pid(id.into()));
    pid.or_else(|| id("#Ref").map(|id| RefKind::Reference(id.into())))
}

/// Parses `{encoded_pid, "<0.169.0>"}` and similar tuples, which also address messages.
pub(super) fn encoded(term: &Term) -> Option<RefKind> {
    let [tag, text] = term.as_tuple()? else {
        return None;
    };
    let text = text.as_text()?;
    match tag.as_atom()? {
        "encoded_pid" => Some(RefKind::Pid(text)),
        "encoded_name" => Some(RefKind::Name(text)),
        "encoded_ref" => {
            Some(RefKind::Reference(text.strip_prefix("#Ref").unwrap_or(&text).to_string()))
        }
        _ => None,
    }
}

/// Parses the name of an Erlang node, which must contain exactly one `@`.
pub(super) fn parse_node_name(text: &str) -> Option<NodeName> {
    let parts = text.split('@').filter(|part| !part.is_empty()).count();
    let fine = parts == 2 && text.matches('@').count() == 1;
    NodeName::new(text).ok().filter(|_| fine)
}

/// Decodes a node name from an atom.
pub(super) fn node_name(term: &Term) -> Option<NodeName> {
    parse_node_name(term.as_atom()?)
}

/// Encodes a node name as an atom.
pub(super) fn name_term(name: &NodeName) -> Term {
    // The fallback is unreachable, because a node name has at most 255 bytes.
    Atom::new(name.as_str()).map_or_else(|_| Term::atom("undefined"), Term::Atom)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_three_forms_are_read_as_one_reference() {
        let node = || Term::atom("a@h");
        let tuple = |kind, text| {
            let target = Term::tuple([Term::atom(kind), Term::charlist(text)]);
            Term::tuple([Term::atom("partisan_remote_ref"), node(), target])
        };

        let groups = [
            [
                Term::improper([node()], Term::text("#Pid<0.1.0>")),
                Term::text("partisan:pid:a@h:0.1.0:more\u{19}\u{19}"),
                tuple("encoded_pid", "<0.1.0>"),
            ],
            [
                Term::improper([node()], Term::text("#Ref<0.1.2.3>")),
                Term::text("partisan:ref:a@h:0.1.2.3"),
                tuple("encoded_ref", "#Ref<0.1.2.3>"),
            ],
            [
                Term::improper([node()], Term::text("#Namecalc")),
                Term::text("partisan:name:a@h:calc"),
                tuple("encoded_name", "calc"),
            ],
        ];

        for forms in groups {
            let first = RemoteRef::from_term(&forms[0]).unwrap();
            assert_eq!(first.to_term(), forms[0]);
            for form in &forms {
                assert_eq!(RemoteRef::from_term(form).as_ref(), Some(&first), "{form}");
            }
        }

        for name in ["a", "a@", "@h", "a@b@c", "a b@c"] {
            assert_eq!(parse_node_name(name), None, "{name}");
        }
    }
}
