//! Node specs: the descriptions of nodes that membership messages carry.

use alloc::vec::Vec;
use core::cmp::Ordering;
use core::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use thiserror::Error;

use super::channel::{Channel, DEFAULT_CHANNEL};
use super::reference::{name_term, node_name, parse_node_name};
use super::term::{Map, Term};
use crate::types::NodeName;

/// How many addresses a node may have.
const MAX_ADDRESSES: usize = 32;
/// How many channels a node may have.
const MAX_CHANNELS: usize = 256;

/// Why a node spec is invalid.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum SpecError {
    /// The name is not that of an Erlang node.
    #[error("Erlang nodes have names with exactly one `@`, as rust@10.0.0.1")]
    Name,
    /// There is no address that others can dial.
    #[error("name 1 to 32 addresses that others can dial, with an IP address and a port")]
    Address,
    /// The spec has a missing or invalid field.
    #[error("the description of a node lacks its {0}, or has a wrong one")]
    Field(&'static str),
    /// A channel has a wrong name or option, or there are too many.
    #[error(
        "name at most {MAX_CHANNELS} channels, each once, as NAME[:PARALLELISM][:monotonic]\
         [:compressed[=LEVEL]] with a parallelism from 1 to 1024 and a level from 0 to 9"
    )]
    Channel,
}

/// The description of a node: its name, addresses and channels.
///
/// The spec keeps the exact term that was received, because nodes compare specs as whole terms.
/// Specs are sorted in Erlang term order.
#[derive(Clone, Debug)]
pub struct NodeSpec {
    term: Term,
    name: NodeName,
    addresses: Vec<SocketAddr>,
}

impl NodeSpec {
    /// The description of this node. It has only the default channel, so each peer opens one
    /// connection to it.
    ///
    /// # Errors
    /// [`SpecError`].
    pub fn new(name: &str, mut addresses: Vec<SocketAddr>) -> Result<Self, SpecError> {
        let name = parse_node_name(name).ok_or(SpecError::Name)?;
        let dialable = |address: &SocketAddr| address.port() != 0 && !address.ip().is_unspecified();
        if !(1..=MAX_ADDRESSES).contains(&addresses.len()) || !addresses.iter().all(dialable) {
            return Err(SpecError::Address);
        }
        addresses.dedup();
        let mut listed: Vec<Term> = addresses.iter().map(address_term).collect();
        listed.sort_unstable();
        let term = Map::from_iter([
            (Term::atom("name"), name_term(&name)),
            (Term::atom("listen_addrs"), Term::list(listed)),
        ]);
        Self { term: term.into(), name, addresses }.with_channels(&[])
    }

    /// Sets the channels, and adds the default channel if it is missing. Each Erlang node opens
    /// connections for all of them.
    ///
    /// # Errors
    /// [`SpecError::Channel`].
    pub fn with_channels(mut self, channels: &[Channel]) -> Result<Self, SpecError> {
        let has_default = channels.iter().any(|channel| channel.name == DEFAULT_CHANNEL);
        let default = (!has_default).then(|| Channel::new(DEFAULT_CHANNEL));
        let count = channels.len() + usize::from(!has_default);
        let entries = channels.iter().chain(&default).map(Channel::to_entry);
        let entries = entries.collect::<Result<Map, _>>()?;

        // The map has fewer entries if two channels share a name.
        if entries.len() != count || count > MAX_CHANNELS {
            return Err(SpecError::Channel);
        }
        if let Term::Map(map) = &mut self.term {
            map.insert(Term::atom("channels"), entries.into());
        }
        Ok(self)
    }

    /// Reads a description that another node sent.
    ///
    /// # Errors
    /// [`SpecError::Field`] if the description could crash an Erlang node that learns of it.
    pub fn from_term(term: Term) -> Result<Self, SpecError> {
        let Term::Map(map) = &term else {
            return Err(SpecError::Field("fields"));
        };
        let name = map.get_atom("name").and_then(node_name).ok_or(SpecError::Field("name"))?;
        let listed = map.get_atom("listen_addrs").and_then(Term::as_list);
        let listed = listed.filter(|listed| (1..=MAX_ADDRESSES).contains(&listed.len()));
        let addresses = listed.and_then(|listed| listed.iter().map(address).collect());
        let addresses = addresses.ok_or(SpecError::Field("listen_addrs"))?;
        if channels_of(&term).is_none() {
            return Err(SpecError::Field("channels"));
        }
        Ok(Self { name, addresses, term })
    }

    /// The name of the node.
    #[must_use]
    pub const fn name(&self) -> &NodeName {
        &self.name
    }

    /// The addresses at which the node listens.
    #[must_use]
    pub fn addresses(&self) -> &[SocketAddr] {
        &self.addresses
    }

    /// The channels of the node, in the order of their names.
    #[must_use]
    pub fn channels(&self) -> Vec<Channel> {
        channels_of(&self.term).unwrap_or_default()
    }

    /// The description as a term.
    #[must_use]
    pub const fn term(&self) -> &Term {
        &self.term
    }
}

impl PartialEq for NodeSpec {
    fn eq(&self, other: &Self) -> bool {
        self.term == other.term
    }
}

impl Eq for NodeSpec {}

impl PartialOrd for NodeSpec {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for NodeSpec {
    fn cmp(&self, other: &Self) -> Ordering {
        self.term.cmp(&other.term)
    }
}

fn address_term(address: &SocketAddr) -> Term {
    let number = |number: u16| Term::Integer(i64::from(number));
    let ip = match address.ip() {
        IpAddr::V4(ip) => Vec::from(ip.octets().map(|byte| number(byte.into()))),
        IpAddr::V6(ip) => Vec::from(ip.segments().map(number)),
    };
    let entries = [
        (Term::atom("ip"), Term::tuple(ip)),
        (Term::atom("port"), Term::Integer(i64::from(address.port()))),
    ];
    Term::Map(entries.into_iter().collect())
}

/// Decodes `#{ip => Tuple, port => Port}`. The tuple has 4 elements for IPv4, and 8 for IPv6.
fn address(term: &Term) -> Option<SocketAddr> {
    let Term::Map(map) = term else {
        return None;
    };
    let number = |term: &Term| match term {
        Term::Integer(number) => u16::try_from(*number).ok(),
        _ => None,
    };
    let port = map.get_atom("port").and_then(number).filter(|port| *port != 0)?;
    let parts: Vec<u16> =
        map.get_atom("ip")?.as_tuple()?.iter().map(number).collect::<Option<_>>()?;
    let ip = if let Ok(segments) = <[u16; 8]>::try_from(&parts[..]) {
        Ipv6Addr::from(segments).into()
    } else {
        let [a, b, c, d] = <[u16; 4]>::try_from(&parts[..]).ok()?;
        let byte = |part: u16| u8::try_from(part).ok();
        Ipv4Addr::new(byte(a)?, byte(b)?, byte(c)?, byte(d)?).into()
    };
    Some(SocketAddr::new(ip, port))
}

/// Decodes a spec's channels. Rejects a missing default channel or option, which crashes Erlang.
fn channels_of(spec: &Term) -> Option<Vec<Channel>> {
    let Term::Map(spec) = spec else {
        return None;
    };
    match spec.get_atom("channels")? {
        Term::Map(all) if all.len() <= MAX_CHANNELS && all.get_atom(DEFAULT_CHANNEL).is_some() => {
            all.iter().map(|(name, options)| Channel::from_entry(name, options)).collect()
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec() -> NodeSpec {
        NodeSpec::new("a@h", alloc::vec!["127.0.0.1:1".parse().unwrap()]).unwrap()
    }

    #[test]
    fn spec_round_trips_through_its_term() {
        let read = NodeSpec::from_term(spec().term().clone()).unwrap();
        assert_eq!((read.name(), read.addresses()), (spec().name(), spec().addresses()));
    }

    #[test]
    fn spec_that_would_crash_erlang_nodes_is_rejected() {
        let with = |key: &'static str, value: Term| {
            let Term::Map(mut map) = spec().term().clone() else {
                panic!("no map");
            };
            map.insert(Term::atom(key), value);
            NodeSpec::from_term(Term::Map(map)).err()
        };

        assert_eq!(with("tag", Term::Integer(1)), None, "more keys are allowed");
        assert_eq!(with("name", Term::atom("a")), Some(SpecError::Field("name")));
        assert_eq!(with("listen_addrs", Term::list([])), Some(SpecError::Field("listen_addrs")));
        let channels = Some(SpecError::Field("channels"));
        assert_eq!(with("channels", Term::Map(Map::new())), channels);
        let no_options = [(Term::atom("undefined"), Term::Map(Map::new()))];
        assert_eq!(with("channels", Term::Map(no_options.into_iter().collect())), channels);
    }

    #[test]
    fn spec_requires_a_valid_name_and_a_dialable_address() {
        let address = |text: &str| alloc::vec![text.parse().unwrap()];
        assert_eq!(NodeSpec::new("a", address("127.0.0.1:1")), Err(SpecError::Name));
        assert_eq!(NodeSpec::new("a@h", address("0.0.0.0:1")), Err(SpecError::Address));
        assert_eq!(NodeSpec::new("a@h", address("127.0.0.1:0")), Err(SpecError::Address));
        assert_eq!(NodeSpec::new("a@h", Vec::new()), Err(SpecError::Address));
    }
}
