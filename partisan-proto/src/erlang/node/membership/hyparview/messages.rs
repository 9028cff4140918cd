//! The messages of HyParView, as Erlang nodes write them.

use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::erlang::spec::NodeSpec;
use crate::erlang::term::{Map, Term};
use crate::types::NodeName;

/// How many nodes are read from one message. Erlang nodes send 8 with their default settings.
const MAX_EXCHANGE: usize = 64;
/// The greatest length of a random walk (`active_rwl`).
pub(super) const MAX_HOPS: u8 = 6;
/// The epochs of nodes of this library begin here. Those of Erlang nodes are the numbers of their
/// starts.
const FIRST_EPOCH: i64 = 1 << 32;

/// Other nodes, as a message lists them.
pub(super) type Exchange = Vec<Arc<NodeSpec>>;

/// A node that joins the cluster. Other nodes pass on this description as it is.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Newcomer {
    pub(super) spec: Arc<NodeSpec>,
    tag: Term,
    epoch: i64,
}

/// A message that arrived.
#[derive(Debug, PartialEq)]
pub(super) enum Message {
    /// A node joins the cluster through this one.
    Join(Newcomer),
    /// The random walk of a newcomer, and how many hops it has left.
    ForwardJoin {
        newcomer: Newcomer,
        hops: u8,
        sender: Arc<NodeSpec>,
    },
    /// The sender has made this node its neighbor.
    Neighbor(Arc<NodeSpec>),
    /// The sender gives up this neighbor for another one.
    Disconnect(Arc<NodeSpec>),
    /// The sender wants to be a neighbor, and cannot be refused if the request is urgent.
    Request {
        sender: Arc<NodeSpec>,
        is_urgent: bool,
        exchange: Exchange,
    },
    Accepted {
        sender: Arc<NodeSpec>,
        exchange: Exchange,
    },
    Rejected {
        sender: Arc<NodeSpec>,
        exchange: Exchange,
    },
    /// The random walk of nodes that others may put into their passive views.
    Shuffle {
        exchange: Exchange,
        hops: u8,
        sender: Arc<NodeSpec>,
    },
    ShuffleReply {
        exchange: Exchange,
        sender: Arc<NodeSpec>,
    },
}

impl Message {
    pub(super) fn from_term(term: &Term) -> Option<Self> {
        let [tag, parts @ ..] = term.as_tuple()? else {
            return None;
        };
        Some(match (tag.as_atom()?, parts) {
            ("join", [spec, tag, epoch]) => Self::Join(newcomer(spec, tag, epoch)?),
            ("forward_join", [spec, tag, epoch, ttl, sender]) => Self::ForwardJoin {
                newcomer: newcomer(spec, tag, epoch)?,
                hops: hops(ttl)?,
                sender: node(sender)?,
            },
            ("neighbor", [sender, _, _, _]) => Self::Neighbor(node(sender)?),
            ("disconnect", [sender, _]) => Self::Disconnect(node(sender)?),
            ("neighbor_request", [sender, priority, _, _, nodes]) => Self::Request {
                sender: node(sender)?,
                is_urgent: priority.as_atom()? == "high",
                exchange: exchange(nodes)?,
            },
            ("neighbor_accepted", [sender, _, _, nodes]) => {
                Self::Accepted { sender: node(sender)?, exchange: exchange(nodes)? }
            }
            // A node without room for another neighbor lists none.
            ("neighbor_rejected", [sender]) => {
                Self::Rejected { sender: node(sender)?, exchange: Vec::new() }
            }
            ("neighbor_rejected", [sender, nodes]) => {
                Self::Rejected { sender: node(sender)?, exchange: exchange(nodes)? }
            }
            ("shuffle", [nodes, ttl, sender]) => Self::Shuffle {
                exchange: exchange(nodes)?,
                hops: hops(ttl)?,
                sender: node(sender)?,
            },
            ("shuffle_reply", [nodes, sender]) => {
                Self::ShuffleReply { exchange: exchange(nodes)?, sender: node(sender)? }
            }
            _ => return None,
        })
    }

    /// The node that sent the message, as it says.
    pub(super) fn sender(&self) -> &NodeName {
        let sender = match self {
            Self::Join(newcomer) => &newcomer.spec,
            Self::Neighbor(sender) | Self::Disconnect(sender) => sender,
            Self::ForwardJoin { sender, .. }
            | Self::Request { sender, .. }
            | Self::Accepted { sender, .. }
            | Self::Rejected { sender, .. }
            | Self::Shuffle { sender, .. }
            | Self::ShuffleReply { sender, .. } => sender,
        };
        sender.name()
    }
}

fn node(term: &Term) -> Option<Arc<NodeSpec>> {
    NodeSpec::from_term(term.clone()).ok().map(Arc::new)
}

fn newcomer(spec: &Term, tag: &Term, epoch: &Term) -> Option<Newcomer> {
    tag.as_atom()?;
    let Term::Integer(epoch) = epoch else {
        return None;
    };
    Some(Newcomer { spec: node(spec)?, tag: tag.clone(), epoch: *epoch })
}

fn hops(term: &Term) -> Option<u8> {
    match term {
        Term::Integer(hops) => u8::try_from(*hops).ok().map(|hops| hops.min(MAX_HOPS)),
        _ => None,
    }
}

/// Nodes with a wrong description are left out, so that they are never passed on.
fn exchange(term: &Term) -> Option<Exchange> {
    Some(term.as_list()?.iter().take(MAX_EXCHANGE).filter_map(node).collect())
}

/// Writes the messages of this node.
#[derive(Debug)]
pub(super) struct Writer {
    pub(super) me: Arc<NodeSpec>,
    /// Erlang nodes compare it with the number of their own starts, and refuse lower ones after
    /// they have disconnected a node. It is always higher, so a restarted node needs no memory.
    epoch: i64,
    /// How many neighbors the node has disconnected.
    disconnects: i64,
}

impl Writer {
    /// The incarnation tells the messages of this start of the node from those of earlier ones.
    pub(super) fn new(me: Arc<NodeSpec>, incarnation: u32) -> Self {
        Self { me, epoch: FIRST_EPOCH + i64::from(incarnation), disconnects: 0 }
    }

    fn me(&self) -> Term {
        self.me.term().clone()
    }

    /// The last disconnect that this node claims to have received from any other. Erlang nodes
    /// refuse a neighbor that does not know theirs. They need not: this node closes its connections
    /// to a neighbor that disconnects it, which ends what is in transit, too.
    fn last_disconnect(&self) -> Term {
        Term::tuple([self.epoch.into(), Term::Integer(0)])
    }

    /// What this node tells those that dial it: itself, its neighbors and its epoch.
    pub(super) fn state(&self, neighbors: &[Arc<NodeSpec>]) -> Term {
        let members = neighbors.iter().chain([&self.me]);
        let members = members.map(|spec| (spec.term().clone(), Term::list([])));
        Term::tuple([Term::atom("state"), Term::Map(members.collect()), self.epoch.into()])
    }

    pub(super) fn join(&self) -> Term {
        Term::tuple([Term::atom("join"), self.me(), undefined(), self.epoch.into()])
    }

    pub(super) fn forward_join(&self, newcomer: &Newcomer, hops: u8) -> Term {
        let Newcomer { spec, tag, epoch } = newcomer;
        let spec = spec.term().clone();
        let hops = Term::Integer(hops.into());
        let kind = Term::atom("forward_join");
        Term::tuple([kind, spec, tag.clone(), (*epoch).into(), hops, self.me()])
    }

    pub(super) fn neighbor(&self, to: &NodeSpec) -> Term {
        let kind = Term::atom("neighbor");
        let to = to.term().clone();
        Term::tuple([kind, self.me(), undefined(), self.last_disconnect(), to])
    }

    pub(super) fn disconnect(&mut self) -> Term {
        self.disconnects += 1;
        let id = Term::tuple([self.epoch.into(), self.disconnects.into()]);
        Term::tuple([Term::atom("disconnect"), self.me(), id])
    }

    pub(super) fn request(&self, is_urgent: bool, exchange: &[Arc<NodeSpec>]) -> Term {
        let kind = Term::atom("neighbor_request");
        let priority = if is_urgent { "high" } else { "low" };
        let last = self.last_disconnect();
        let nodes = list(exchange);
        Term::tuple([kind, self.me(), Term::atom(priority), undefined(), last, nodes])
    }

    pub(super) fn accepted(&self, exchange: &[Arc<NodeSpec>]) -> Term {
        let kind = Term::atom("neighbor_accepted");
        Term::tuple([kind, self.me(), undefined(), self.last_disconnect(), list(exchange)])
    }

    pub(super) fn rejected(&self, exchange: &[Arc<NodeSpec>]) -> Term {
        Term::tuple([Term::atom("neighbor_rejected"), self.me(), list(exchange)])
    }

    pub(super) fn shuffle(&self, exchange: &[Arc<NodeSpec>], hops: u8) -> Term {
        let hops = Term::Integer(hops.into());
        Term::tuple([Term::atom("shuffle"), list(exchange), hops, self.me()])
    }

    pub(super) fn shuffle_reply(&self, exchange: &[Arc<NodeSpec>]) -> Term {
        Term::tuple([Term::atom("shuffle_reply"), list(exchange), self.me()])
    }
}

fn undefined() -> Term {
    Term::atom("undefined")
}

fn list(nodes: &[Arc<NodeSpec>]) -> Term {
    Term::List(nodes.iter().map(|spec| spec.term().clone()).collect())
}

/// The neighbors of a node, itself included, as it tells them to those that dial it, and whether it
/// is a node of this library.
pub(super) fn read_state(state: &Term) -> Option<(Exchange, bool)> {
    match state.as_tuple()? {
        [tag, Term::Map(members), Term::Integer(epoch)] if tag.as_atom() == Some("state") => {
            Some((members_in(members), *epoch >= FIRST_EPOCH))
        }
        _ => None,
    }
}

fn members_in(members: &Map) -> Exchange {
    members.iter().take(MAX_EXCHANGE).filter_map(|(spec, _)| node(spec)).collect()
}
