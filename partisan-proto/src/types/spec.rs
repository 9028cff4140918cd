//! What a node announces about itself: its name, addresses, channels and tags.

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;
use core::net::{IpAddr, Ipv6Addr, SocketAddr};
use core::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::types::{
    AddressError, Bounded, ChannelName, Channels, Incarnation, MAX_CHANNELS, MAX_PARALLELISM,
    NodeId, NodeName, SpecError, Tag,
};

/// The maximum number of addresses that a node may announce.
pub const MAX_ADDRESSES: usize = 8;
/// The maximum number of tags of a node.
pub const MAX_TAGS: usize = 8;

/// The host of an [`Address`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "UncheckedHost")]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub enum Host {
    /// An IP address.
    Ip(IpAddr),
    /// A host name, which the driver resolves each time it dials.
    ///
    /// It has 1 to 253 characters: letters, digits, `-`, `_` and `.`, and at least one that is
    /// neither a digit nor a dot. Decoding and [`NodeSpec::new`] refuse other names.
    ///
    /// This variant also holds an IPv6 address with a zone, such as `fe80::1%eth0`. A zone is local
    /// to this machine, so the node can listen on such an address and dial it, but does not
    /// announce it to peers.
    Name(Box<str>),
}

#[derive(Deserialize)]
#[serde(rename = "Host")]
enum UncheckedHost {
    Ip(IpAddr),
    Name(Box<str>),
}

impl TryFrom<UncheckedHost> for Host {
    type Error = AddressError;

    fn try_from(host: UncheckedHost) -> Result<Self, AddressError> {
        match host {
            UncheckedHost::Ip(ip) => Ok(Self::Ip(ip)),
            UncheckedHost::Name(name) => {
                check_host_name(&name)?;
                Ok(Self::Name(name))
            }
        }
    }
}

/// The address of a node: a host and a port.
///
/// Its text form is `10.0.0.1:9000`, `[::1]:9000`, `[fe80::1%eth0]:9000` or `db.example:9000`. An
/// address that a node announces to its peers must have a port other than 0 and a specified host.
/// [`NodeSpec::new`] checks that.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct Address {
    /// The host.
    pub host: Host,
    /// The TCP port.
    pub port: u16,
}

impl Address {
    /// Whether other nodes can dial the address. The port must not be 0, and the host must be a
    /// valid host name or an IP address other than `0.0.0.0` and `::`.
    #[must_use]
    pub fn is_dialable(&self) -> bool {
        let specified = match &self.host {
            Host::Ip(ip) => !ip.is_unspecified(),
            Host::Name(name) => check_host_name(name).is_ok(),
        };
        specified && self.port != 0
    }

    /// Whether only nodes on the same machine can dial the address: a loopback address or
    /// `localhost`.
    #[must_use]
    pub fn is_loopback(&self) -> bool {
        match &self.host {
            Host::Ip(ip) => ip.is_loopback(),
            Host::Name(name) => name.eq_ignore_ascii_case("localhost"),
        }
    }
}

impl From<SocketAddr> for Address {
    fn from(address: SocketAddr) -> Self {
        Self { host: Host::Ip(address.ip()), port: address.port() }
    }
}

impl FromStr for Address {
    type Err = AddressError;

    fn from_str(text: &str) -> Result<Self, AddressError> {
        if text.parse::<u16>().is_ok() {
            return Err(AddressError::NoHost);
        }
        let (host, port) = text.rsplit_once(':').ok_or(AddressError::NoPort)?;
        let port = port.parse().map_err(|_| AddressError::BadPort)?;
        let bracketed = host.strip_prefix('[').and_then(|inner| inner.strip_suffix(']'));
        let host = match bracketed {
            Some(inner) if is_zoned(inner) => Host::Name(inner.into()),
            Some(inner) => Host::Ip(inner.parse().map_err(|_| AddressError::BadHost)?),
            None if host.contains(':') => return Err(AddressError::UnbracketedV6),
            None => match host.parse::<IpAddr>() {
                Ok(ip) => Host::Ip(ip),
                Err(_) => Host::Name(check_host_name(host)?.into()),
            },
        };
        Ok(Self { host, port })
    }
}

/// Whether the text is an IPv6 address with a zone. The zone is the name or number of an interface.
fn is_zoned(host: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '.' | '_');
    host.split_once('%').is_some_and(|(ip, zone)| {
        ip.parse::<Ipv6Addr>().is_ok()
            && (1..=32).contains(&zone.len())
            && zone.chars().all(is_allowed)
    })
}

fn check_host_name(host: &str) -> Result<&str, AddressError> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '.' | '_');
    // Refuse digits and dots that are not an IPv4 address: no such host name can resolve.
    let numeric = host.chars().all(|c| c.is_ascii_digit() || c == '.');
    if host.is_empty() || host.len() > 253 || numeric || !host.chars().all(is_allowed) {
        return Err(AddressError::BadHost);
    }
    Ok(host)
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.host {
            Host::Ip(ip) => fmt::Display::fmt(&SocketAddr::new(*ip, self.port), f),
            Host::Name(name) if name.contains(':') => write!(f, "[{name}]:{}", self.port),
            Host::Name(name) => write!(f, "{name}:{}", self.port),
        }
    }
}

/// A channel as a [`NodeSpec`] announces it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct ChannelSpec {
    /// The channel's name.
    pub name: ChannelName,
    /// The number of connections (lanes) that the node wants for the channel, 1 to
    /// [`MAX_PARALLELISM`].
    pub parallelism: u8,
}

/// The description of a node for its peers: its name, its addresses, its channels and its tags.
///
/// The lists are sorted and have no duplicates, so two specs with the same content are equal. Nodes
/// send their specs only when they are introduced to each other. Otherwise they use the short
/// [`NodeId`].
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "UncheckedSpec")]
pub struct NodeSpec {
    name: NodeName,
    addresses: Box<[Address]>,
    channels: Box<[ChannelSpec]>,
    tags: Box<[Tag]>,
    /// An upper bound on the encoded size of the spec, in bytes. It is cached because a shuffle
    /// needs it for about a dozen nodes, and computing it would follow a pointer for each list.
    #[serde(skip_serializing)]
    max_encoded_len: u32,
}

// A node of a partial view stores dozens of specs, so their size matters.
const _: () = assert!(size_of::<NodeSpec>() <= 80);

#[derive(Deserialize)]
struct UncheckedSpec {
    name: NodeName,
    addresses: Bounded<Address, MAX_ADDRESSES>,
    channels: Bounded<ChannelSpec, MAX_CHANNELS>,
    tags: Bounded<Tag, MAX_TAGS>,
}

impl TryFrom<UncheckedSpec> for NodeSpec {
    type Error = SpecError;

    fn try_from(spec: UncheckedSpec) -> Result<Self, SpecError> {
        Self::checked(spec.name, spec.addresses.into(), spec.channels.into(), spec.tags.into())
    }
}

impl NodeSpec {
    /// The spec of a node with these channels.
    ///
    /// # Errors
    /// [`SpecError`] if there are too many addresses or tags, or if peers cannot dial an
    /// address.
    pub fn new(
        name: NodeName,
        addresses: Vec<Address>,
        channels: &Channels,
        tags: Vec<Tag>,
    ) -> Result<Self, SpecError> {
        Self::checked(name, addresses, channels.specs(), tags)
    }

    /// The spec of a node that has only the membership channel.
    pub(crate) fn with_one_lane(
        name: NodeName,
        address: Address,
        tags: Vec<Tag>,
    ) -> Result<Self, SpecError> {
        let mut channels = Channels::default().specs();
        channels.retain(|channel| channel.name.as_str() == Channels::MEMBERSHIP);
        Self::checked(name, alloc::vec![address], channels, tags)
    }

    fn checked(
        name: NodeName,
        mut addresses: Vec<Address>,
        mut channels: Vec<ChannelSpec>,
        mut tags: Vec<Tag>,
    ) -> Result<Self, SpecError> {
        addresses.sort_unstable();
        addresses.dedup();
        channels.sort_unstable();
        tags.sort_unstable();
        tags.dedup();

        if addresses.len() > MAX_ADDRESSES {
            return Err(SpecError::TooManyAddresses { limit: MAX_ADDRESSES });
        }
        if let Some(bad) = addresses.iter().find(|address| !address.is_dialable()) {
            return Err(SpecError::NotDialable { address: bad.clone() });
        }
        if tags.len() > MAX_TAGS {
            return Err(SpecError::TooManyTags { limit: MAX_TAGS });
        }

        let has_duplicate = channels.windows(2).any(|pair| pair[0].name == pair[1].name);
        let lanes = |channel: &ChannelSpec| usize::from(channel.parallelism);
        let is_parallelism_valid =
            channels.iter().all(|channel| (1..=MAX_PARALLELISM).contains(&lanes(channel)));
        if has_duplicate || !is_parallelism_valid || channels.len() > MAX_CHANNELS {
            return Err(SpecError::BadChannels);
        }

        let max_encoded_len = max_encoded_len(&name, &addresses, &channels, &tags);
        let addresses = addresses.into();
        let channels = channels.into();
        let tags = tags.into();
        Ok(Self { name, addresses, channels, tags, max_encoded_len })
    }

    /// An upper bound on the encoded size of the spec, in bytes.
    pub(crate) const fn max_encoded_len(&self) -> usize {
        self.max_encoded_len as usize
    }

    /// The node's identifier.
    #[must_use]
    pub const fn id(&self) -> NodeId {
        self.name.id()
    }

    /// The node's name.
    #[must_use]
    pub const fn name(&self) -> &NodeName {
        &self.name
    }

    /// The addresses at which the node listens, sorted. The list is empty for a node that only
    /// dials.
    #[must_use]
    pub fn addresses(&self) -> &[Address] {
        &self.addresses
    }

    /// The channels of the node, sorted by name.
    #[must_use]
    pub fn channels(&self) -> &[ChannelSpec] {
        &self.channels
    }

    /// The tags of the node, sorted.
    #[must_use]
    pub fn tags(&self) -> &[Tag] {
        &self.tags
    }
}

/// Adds up the greatest encoded size of each field. Every list has a bounded length.
fn max_encoded_len(
    name: &NodeName,
    addresses: &[Address],
    channels: &[ChannelSpec],
    tags: &[Tag],
) -> u32 {
    let host = |address: &Address| match &address.host {
        Host::Name(name) => name.len(),
        Host::Ip(_) => 17,
    };
    let addresses: usize = addresses.iter().map(|address| host(address) + 8).sum();
    let channels: usize = channels.iter().map(|channel| channel.name.as_str().len() + 4).sum();
    let tags: usize = tags.iter().map(|tag| tag.as_str().len() + 3).sum();
    (name.as_str().len() + addresses + channels + tags + 20) as u32
}

impl fmt::Debug for NodeSpec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeSpec")
            .field("name", &self.name)
            .field("addresses", &self.addresses)
            .field("channels", &self.channels)
            .field("tags", &self.tags)
            .finish()
    }
}

impl fmt::Display for NodeSpec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name.as_str())?;
        for (i, address) in self.addresses.iter().enumerate() {
            write!(f, "{}{address}", if i == 0 { " at " } else { ", " })?;
        }
        Ok(())
    }
}

#[cfg(feature = "arbitrary")]
impl<'a> arbitrary::Arbitrary<'a> for NodeSpec {
    fn arbitrary(u: &mut arbitrary::Unstructured<'a>) -> arbitrary::Result<Self> {
        let port = u.int_in_range(1..=3)?;
        let address = Address { host: Host::Ip([127, 0, 0, 1].into()), port };
        let channels = Channels::default();
        Self::new(u.arbitrary()?, alloc::vec![address], &channels, Vec::new())
            .map_err(|_| arbitrary::Error::IncorrectFormat)
    }
}

/// A member of the cluster, as the membership manager knows it.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct Member {
    /// The known incarnation of the member.
    pub incarnation: Incarnation,
    /// The description of the member.
    pub spec: Arc<NodeSpec>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::string::ToString;
    use alloc::vec;

    #[test]
    fn every_documented_form_of_an_address_parses() {
        for text in [
            "10.0.0.1:9000",
            "[::1]:9000",
            "[fe80::1%eth0.5]:9000",
            "db-1.example:9000",
            "localhost:0",
        ] {
            assert_eq!(text.parse::<Address>().unwrap().to_string(), text);
        }
    }

    #[test]
    fn an_address_with_a_zone_is_not_announced() {
        let zoned: Address = "[fe80::1%eth0]:9000".parse().unwrap();
        assert!(!zoned.is_dialable());
        assert!(matches!(spec(&["[fe80::1%eth0]:9000"]), Err(SpecError::NotDialable { .. })));
        let bytes = postcard::to_allocvec(&zoned).unwrap();
        assert!(postcard::from_bytes::<Address>(&bytes).is_err());
    }

    #[test]
    fn each_invalid_address_has_its_own_error() {
        let error = |text: &str| text.parse::<Address>().unwrap_err();
        assert_eq!(error("10.0.0.1"), AddressError::NoPort);
        assert_eq!(error("10.0.0.1:"), AddressError::BadPort);
        assert_eq!(error("10.0.0.1:70000"), AddressError::BadPort);
        assert_eq!(error("::1:9000"), AddressError::UnbracketedV6);
        assert_eq!(error(":9000"), AddressError::BadHost);
        assert_eq!(error("a b:9000"), AddressError::BadHost);
        assert_eq!(error("300.0.0.1:9000"), AddressError::BadHost);
        assert_eq!(error("[1.2.3:1"), AddressError::BadHost);
        assert_eq!(error("[fe80::1%]:1"), AddressError::BadHost);
        assert_eq!(error("[10.0.0.1%eth0]:1"), AddressError::BadHost);
    }

    fn spec(addresses: &[&str]) -> Result<NodeSpec, SpecError> {
        let addresses = addresses.iter().map(|text| text.parse().unwrap()).collect();
        NodeSpec::new(NodeName::new("a@h").unwrap(), addresses, &Channels::default(), vec![])
    }

    #[test]
    fn specs_with_the_same_content_are_equal() {
        let one = spec(&["10.0.0.2:1", "10.0.0.1:1", "10.0.0.2:1"]).unwrap();
        assert_eq!(one, spec(&["10.0.0.1:1", "10.0.0.2:1"]).unwrap());
        assert_eq!(one.addresses().len(), 2);
    }

    #[test]
    fn an_address_that_peers_cannot_dial_is_refused() {
        assert!(matches!(spec(&["0.0.0.0:9000"]), Err(SpecError::NotDialable { .. })));
        assert!(matches!(spec(&["[::]:9000"]), Err(SpecError::NotDialable { .. })));
        assert!(matches!(spec(&["10.0.0.1:0"]), Err(SpecError::NotDialable { .. })));
    }
}
