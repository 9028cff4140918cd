//! HyParView's messages in the wire format of Erlang's Partisan.

use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::erlang::spec::NodeSpec;
use crate::erlang::term::{Map, Term};
use crate::types::NodeName;

/// The maximum number of specs read from one message. Erlang nodes send 8 by default.
const MAX_EXCHANGE: usize = 64;
/// The maximum length of a random walk (`active_rwl`).
pub(super) const MAX_HOPS: u8 = 6;
/// The lowest epoch of a Rust node. An Erlang node's epoch counts its starts, so it is far lower.
const FIRST_EPOCH: i64 = 1 << 32;

/// The sample of nodes that a message carries for the receiver's passive view.
pub(super) type Exchange = Vec<Arc<NodeSpec>>;

/// A node that is joining the cluster. `forward_join` carries these fields unchanged.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct JoiningNode {
    pub(super) spec: Arc<NodeSpec>,
    tag: Term,
    epoch: i64,
}

/// A decoded HyParView message.
#[derive(Debug, PartialEq)]
pub(super) enum Message {
    /// A node joins the cluster through this one.
    Join(JoiningNode),
    /// A step of the random walk for a joining node. `hops` is the remaining TTL.
    ForwardJoin {
        joiner: JoiningNode,
        hops: u8,
        sender: Arc<NodeSpec>,
    },
    /// The sender has made this node its neighbor.
    Neighbor(Arc<NodeSpec>),
    /// The sender has evicted this node from its active view.
    Disconnect(Arc<NodeSpec>),
    /// The sender asks to become a neighbor. A high-priority request cannot be rejected.
    Request {
        sender: Arc<NodeSpec>,
        is_high_priority: bool,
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
    /// A step of the random walk that carries a sample of nodes for passive views.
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
            ("join", [spec, tag, epoch]) => Self::Join(joiner(spec, tag, epoch)?),
            ("forward_join", [spec, tag, epoch, ttl, sender]) => Self::ForwardJoin {
                joiner: joiner(spec, tag, epoch)?,
                hops: hops(ttl)?,
                sender: node(sender)?,
            },
            ("neighbor", [sender, _, _, _]) => Self::Neighbor(node(sender)?),
            ("disconnect", [sender, _]) => Self::Disconnect(node(sender)?),
            ("neighbor_request", [sender, priority, _, _, nodes]) => Self::Request {
                sender: node(sender)?,
                is_high_priority: priority.as_atom()? == "high",
                exchange: exchange(nodes)?,
            },
            ("neighbor_accepted", [sender, _, _, nodes]) => {
                Self::Accepted { sender: node(sender)?, exchange: exchange(nodes)? }
            }
            // An Erlang node with a full active view sends no node list.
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

    /// The sender that the message claims to have.
    pub(super) fn sender(&self) -> &NodeName {
        let sender = match self {
            Self::Join(joiner) => &joiner.spec,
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

fn joiner(spec: &Term, tag: &Term, epoch: &Term) -> Option<JoiningNode> {
    tag.as_atom()?;
    let Term::Integer(epoch) = epoch else {
        return None;
    };
    Some(JoiningNode { spec: node(spec)?, tag: tag.clone(), epoch: *epoch })
}

fn hops(term: &Term) -> Option<u8> {
    match term {
        Term::Integer(hops) => u8::try_from(*hops).ok().map(|hops| hops.min(MAX_HOPS)),
        _ => None,
    }
}

/// Decodes a node list. Skips invalid specs, so that they are never forwarded.
fn exchange(term: &Term) -> Option<Exchange> {
    Some(term.as_list()?.iter().take(MAX_EXCHANGE).filter_map(node).collect())
}

/// Encodes this node's outgoing messages.
#[derive(Debug)]
pub(super) struct Writer {
    pub(super) me: Arc<NodeSpec>,
    /// After an Erlang node has disconnected a peer, it rejects that peer if its epoch is lower
    /// than the Erlang node's own. Ours is always higher, so it need not survive a restart.
    epoch: i64,
    /// How many neighbors the node has disconnected.
    disconnects: i64,
}

impl Writer {
    /// `incarnation` distinguishes this run's messages from those of earlier runs.
    pub(super) fn new(me: Arc<NodeSpec>, incarnation: u32) -> Self {
        Self { me, epoch: FIRST_EPOCH + i64::from(incarnation), disconnects: 0 }
    }

    fn me(&self) -> Term {
        self.me.term().clone()
    }

    /// The ID of the last `disconnect` that this node claims to have received. Erlang nodes use it
    /// to reject neighbor messages that raced with their `disconnect`. This value always passes,
    /// which is safe because this node closes its connections when it receives a `disconnect`, and
    /// that also ends the messages in flight.
    fn last_disconnect(&self) -> Term {
        Term::tuple([self.epoch.into(), Term::Integer(0)])
    }

    /// The handshake state for inbound connections: this node, its neighbors and its epoch.
    pub(super) fn state(&self, neighbors: &[Arc<NodeSpec>]) -> Term {
        let members = neighbors.iter().chain([&self.me]);
        let members = members.map(|spec| (spec.term().clone(), Term::list([])));
        Term::tuple([Term::atom("state"), Term::Map(members.collect()), self.epoch.into()])
    }

    pub(super) fn join(&self) -> Term {
        Term::tuple([Term::atom("join"), self.me(), undefined(), self.epoch.into()])
    }

    pub(super) fn forward_join(&self, joiner: &JoiningNode, hops: u8) -> Term {
        let JoiningNode { spec, tag, epoch } = joiner;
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

    pub(super) fn request(&self, is_high_priority: bool, exchange: &[Arc<NodeSpec>]) -> Term {
        let kind = Term::atom("neighbor_request");
        let priority = if is_high_priority { "high" } else { "low" };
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

/// Decodes a peer's handshake state. Returns its active view, which includes the peer itself, and
/// whether it is a Rust node.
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
