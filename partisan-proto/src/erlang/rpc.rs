//! The RPC formats of Partisan 5 and 6, and the reply formats for all kinds of request.

use alloc::string::String;
use alloc::vec::Vec;

use super::interface::ReplyTo;
use super::reference::{RefKind, RemoteRef};
use super::term::{Atom, Term, TermError};
use crate::types::NodeName;

/// The kind of a request, with the tag that correlates its reply.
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
    /// `partisan_erpc:cast` of Partisan 6, which gets no reply.
    Cast,
}

impl Form {
    /// Encodes the reply for a result. Returns `None` if this kind of request has no such reply.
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
    /// Returns the caller of an RPC sent by `from`, and the tuple index of the module name.
    pub(super) fn caller(request: &Term, from: &NodeName) -> Option<(ReplyTo, usize)> {
        let (kind, rest) = request.as_tuple()?.split_first()?;
        let read = |caller| RemoteRef::from_term_of(caller, from);
        let (caller, form, index) = match (kind.as_atom()?, rest) {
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
        Some((ReplyTo { caller, form }, index))
    }

    /// Decodes an RPC sent by `from`. Returns the unchanged request as the error if it is invalid.
    pub(super) fn from_term(request: Term, from: &NodeName) -> Result<(Self, ReplyTo), Term> {
        let read = Self::caller(&request, from).and_then(|(reply_to, index)| {
            let [module, function, Term::List(_), ..] = request.as_tuple()?.get(index..)? else {
                return None;
            };
            Some((module.as_atom()?.into(), function.as_atom()?.into(), reply_to, index + 2))
        });
        match (read, request) {
            (Some((module, function, reply_to, index)), Term::Tuple(parts)) => {
                let arguments = match parts.into_iter().nth(index) {
                    Some(Term::List(arguments)) => arguments.into_iter().collect(),
                    _ => Vec::new(),
                };
                Ok((Self { module, function, arguments }, reply_to))
            }
            (_, request) => Err(request),
        }
    }

    /// Encodes the call in the format that both Partisan 5 and 6 accept.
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
