//! Function calls, in the forms of Partisan 5 and 6, and the answers to all requests.

use alloc::string::String;
use alloc::vec::Vec;

use super::interface::ReplyTo;
use super::reference::{RefKind, RemoteRef};
use super::term::{Atom, Term, TermError};
use crate::types::NodeName;

/// The kind of a request, with the term by which its caller knows the answer.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Form {
    /// `partisan_gen_server:call`.
    Call(Term),
    /// `partisan_rpc:call` of Partisan 5. Partisan 6 serves it, too.
    Rpc,
    /// `partisan_erpc:call` and `partisan_rpc:call` of Partisan 6.
    Erpc(Term),
    /// `partisan_rpc:block_call` of Partisan 6.
    Block(Term),
    /// `partisan_erpc:cast` of Partisan 6, which has no answer.
    Cast,
}

impl Form {
    /// The message that carries a value or a failure to the caller, if there is one.
    pub(super) fn answer(self, result: Result<Term, Term>) -> Option<Term> {
        let bad = |reason| Term::tuple([Term::atom("badrpc"), reason]);
        Some(match self {
            Self::Call(tag) => Term::tuple([tag, result.ok()?]),
            Self::Rpc => Term::tuple([Term::atom("rpc_response"), result.unwrap_or_else(bad)]),
            Self::Erpc(id) => {
                let outcome = match result {
                    Ok(value) => Term::tuple([id.clone(), Term::atom("return"), value]),
                    // The list is the stack trace.
                    Err(why) => Term::tuple([id.clone(), Term::atom("error"), why, Term::list([])]),
                };
                Term::tuple([Term::atom("$partisan_erpc_res"), id, outcome])
            }
            Self::Block(id) => {
                let kind = Term::atom("$partisan_rpc_block_reply");
                Term::tuple([kind, id, result.unwrap_or_else(bad)])
            }
            Self::Cast => return None,
        })
    }
}

/// A function and its arguments.
#[derive(Debug)]
pub(super) struct FunctionCall {
    pub(super) module: String,
    pub(super) function: String,
    pub(super) arguments: Vec<Term>,
}

impl FunctionCall {
    /// Reads the caller of a request from this node, and the place of the module in the request.
    pub(super) fn caller(request: &Term, from: &NodeName) -> Option<(ReplyTo, usize)> {
        let (kind, rest) = request.as_tuple()?.split_first()?;
        let read = |caller| RemoteRef::from_term_of(caller, from);
        let (caller, form, place) = match (kind.as_atom()?, rest) {
            ("call", [_, _, _, _, origin]) => (read(origin.as_tuple()?.get(1)?)?, Form::Rpc, 1),
            ("$partisan_erpc_req", [id, to, _, _, _]) => (read(to)?, Form::Erpc(id.clone()), 3),
            ("$partisan_rpc_block_call", [id, to, _, _, _]) => {
                (read(to)?, Form::Block(id.clone()), 3)
            }
            ("$partisan_erpc_cast", [_, _, _]) => (
                RemoteRef { node: from.clone(), kind: RefKind::Name(String::new()) },
                Form::Cast,
                1,
            ),
            _ => return None,
        };
        Some((ReplyTo { caller, form }, place))
    }

    /// Reads a request from this node. The error is the request, unchanged.
    pub(super) fn from_term(request: Term, from: &NodeName) -> Result<(Self, ReplyTo), Term> {
        let read = Self::caller(&request, from).and_then(|(reply_to, place)| {
            let [module, function, Term::List(_), ..] = request.as_tuple()?.get(place..)? else {
                return None;
            };
            Some((module.as_atom()?.into(), function.as_atom()?.into(), reply_to, place + 2))
        });
        match (read, request) {
            (Some((module, function, reply_to, place)), Term::Tuple(parts)) => {
                let arguments = match parts.into_iter().nth(place) {
                    Some(Term::List(arguments)) => arguments.into_iter().collect(),
                    _ => Vec::new(),
                };
                Ok((Self { module, function, arguments }, reply_to))
            }
            (_, request) => Err(request),
        }
    }

    /// The request in the form that both versions serve.
    pub(super) fn into_request(self, caller: &RemoteRef, timeout: i64) -> Result<Term, TermError> {
        Ok(Term::tuple([
            Term::atom("call"),
            Term::Atom(Atom::new(&self.module)?),
            Term::Atom(Atom::new(&self.function)?),
            Term::list(self.arguments),
            Term::Integer(timeout),
            Term::tuple([Term::atom("origin"), caller.to_term()]),
        ]))
    }
}
