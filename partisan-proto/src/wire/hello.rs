//! The hello, the first frame that each side of a connection sends. Its layout never changes, so
//! that nodes of any two versions can read each other's hello.

use alloc::vec::Vec;

use bytes::{Buf, BufMut};

use super::{DecodeError, MIN_FRAME_LIMIT};
use crate::types::{ChannelName, ClusterName, Epoch, Incarnation, NodeId, NodeName};

/// The version of the protocol that this library speaks.
pub const PROTOCOL_VERSION: u16 = 1;

/// The [`Hello::features`] that every node has announced since 0.2.1. A node refuses a peer that
/// lacks one, so no other code needs to check them.
///
/// These are the bits 0, 1, 3 to 5, 7 to 9, 11, 12, 14, 19, 22 to 26 and 32. Nodes of the last release
/// check them, so none of them can be reused. Neither can bit 27, which those nodes read.
///
/// | Bit | What the node supports |
/// |---|---|
/// | 0 | Compressed frames |
/// | 1 | Flow control: it pauses sending when a receiver asks it to |
/// | 3 | Signals on the lanes of all channels, in FIFO order with a process's messages |
/// | 4, 7, 8 | Lease messages, fencing tokens, and the exchange of lease options with previous voters |
/// | 5 | [Custom messages](super::Custom) |
/// | 9, 11 | [Timeouts](super::RequestHeader::with_timeout) and [trace contexts](super::RequestHeader::mark_trace) in requests |
/// | 12 | Direct control broadcasts, which it does not forward to peers that the origin has sent them to |
/// | 14 | Acknowledgments and credit for broadcasts, and address lookups on the membership connection |
/// | 25 | Fetches of broadcasts within a congestion window |
/// | 26 | Proofs of new secrets on an open connection |
/// | 32 | It skips or checks the [trailer](crate::types::write_checked) of a typed value |
pub const BASELINE_FEATURES: u64 = 0x1_07C8_5BBB;

/// The [`Hello::features`] bit for upgrading a connection to TLS. An acceptor sets it only if the
/// connector did. See [`Hello::begins_tls`].
pub const FEATURE_TLS: u64 = 1 << 2;

/// The [`Hello::features`] bit for all that 0.3.0 adds: a request to a function may carry its ordering key.
pub(crate) const FEATURES_OF_0_3: u64 = 1 << 28;

const MAGIC: [u8; 8] = *b"PARTISAN";

/// Random bytes that are used once.
pub type Nonce = [u8; 32];

/// The side of a connection that sends the hello.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub enum Role {
    /// The side that dialed.
    Connector,
    /// The side that listened.
    Acceptor,
}

/// The inclusive range of protocol versions that a node supports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VersionRange {
    /// The oldest version.
    #[doc(alias = "min")]
    pub least: u16,
    /// The newest version.
    #[doc(alias = "max")]
    pub most: u16,
}

impl VersionRange {
    /// The versions that this library speaks.
    pub const OURS: Self = Self { least: PROTOCOL_VERSION, most: PROTOCOL_VERSION };

    /// The newest version that both nodes speak.
    #[must_use]
    pub(crate) fn common(self, other: Self) -> Option<u16> {
        let newest = self.most.min(other.most);
        (newest >= self.least.max(other.least)).then_some(newest)
    }
}

/// The first frame of each side of a connection.
///
/// ```text
/// magic[8] version_least:u16 version_most:u16 features:u64 max_frame:u32 role:u8
/// incarnation:u64 epoch:u64 expected:u64 lane:u8 nonce[32]
/// cluster:(u8 length, UTF-8) name:(u8 length, UTF-8) channel:(u8 length, UTF-8)
/// ```
/// All numbers are big-endian. Bytes after the last field are ignored, so that later versions can
/// add fields.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct Hello {
    /// The versions the sender speaks.
    pub versions: VersionRange,
    /// The features of the sender, one bit each: [`BASELINE_FEATURES`], and optional ones such as
    /// [`FEATURE_TLS`]. Unknown bits are ignored.
    #[cfg_attr(feature = "arbitrary", arbitrary(with = arbitrary_features))]
    pub features: u64,
    /// The longest application frame that the sender accepts, at least [`MIN_FRAME_LIMIT`].
    #[cfg_attr(feature = "arbitrary", arbitrary(with = arbitrary_limit))]
    pub max_frame: u32,
    /// Whether the sender dialed or listened.
    pub role: Role,
    /// The sender's incarnation, at least 1.
    #[cfg_attr(feature = "arbitrary", arbitrary(with = arbitrary_incarnation))]
    pub incarnation: Incarnation,
    /// On the membership channel, the epoch of the sender's last session with the peer, or 0 if
    /// there was none. On a lane, the epoch of the session that the lane belongs to.
    pub epoch: Epoch,
    /// The node that the sender expects at the other end; `None` when it knows only an address.
    pub expected: Option<NodeId>,
    /// The lane within the channel.
    pub lane: u8,
    /// Fresh for each connection. The proofs of the shared secret cover it, which prevents replay
    /// attacks.
    pub nonce: Nonce,
    /// The name of the sender's cluster.
    pub cluster: ClusterName,
    /// The sender's name.
    pub name: NodeName,
    /// The channel that the connection is for.
    pub channel: ChannelName,
}

impl Hello {
    /// Creates the hello of an unknown connector: a node in its first incarnation that knows only
    /// its peer's address. For tests, and for external tools that connect to a cluster.
    #[doc(alias = "unknown peer")]
    #[must_use]
    pub const fn of_stranger(
        cluster: ClusterName,
        name: NodeName,
        channel: ChannelName,
        nonce: Nonce,
    ) -> Self {
        Self {
            versions: VersionRange::OURS,
            features: BASELINE_FEATURES,
            max_frame: 1 << 20,
            role: Role::Connector,
            incarnation: Incarnation(1),
            epoch: Epoch(0),
            expected: None,
            lane: 0,
            nonce,
            cluster,
            name,
            channel,
        }
    }

    /// Whether the connection upgrades to TLS after this hello, which is then the last plaintext
    /// frame. The side that dialed is the TLS client.
    #[must_use]
    pub const fn begins_tls(&self) -> bool {
        matches!(self.role, Role::Acceptor) && self.features & FEATURE_TLS != 0
    }

    /// Appends the body of the frame to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.put_slice(&MAGIC);
        out.put_u16(self.versions.least);
        out.put_u16(self.versions.most);
        out.put_u64(self.features);
        out.put_u32(self.max_frame);
        out.put_u8(match self.role {
            Role::Connector => 0,
            Role::Acceptor => 1,
        });
        out.put_u64(self.incarnation.0);
        out.put_u64(self.epoch.0);
        out.put_u64(self.expected.map_or(0, NodeId::as_u64));
        out.put_u8(self.lane);
        out.put_slice(&self.nonce);
        for name in [self.cluster.as_str(), self.name.as_str(), self.channel.as_str()] {
            // Names have at most 255 bytes by construction.
            out.put_u8(name.len() as u8);
            out.put_slice(name.as_bytes());
        }
    }

    /// Decodes the body of a frame.
    ///
    /// # Errors
    /// [`DecodeError::NotPartisan`] without the magic, [`DecodeError::Truncated`] when it ends
    /// early, [`DecodeError::BadHello`] for a bad name, role, version range or frame limit, or an
    /// incarnation or epoch out of range.
    pub fn decode(mut body: &[u8]) -> Result<Self, DecodeError> {
        let magic = body.get(..MAGIC.len()).ok_or(DecodeError::NotPartisan)?;
        if magic != MAGIC {
            return Err(DecodeError::NotPartisan);
        }
        body.advance(MAGIC.len());

        // The fields of fixed size, in the order in which they are read.
        if body.len() < 2 + 2 + 8 + 4 + 1 + 8 + 8 + 8 + 1 + 32 {
            return Err(DecodeError::Truncated);
        }
        let versions = VersionRange { least: body.get_u16(), most: body.get_u16() };
        let features = body.get_u64();
        let max_frame = body.get_u32();
        let role = match body.get_u8() {
            0 => Role::Connector,
            1 => Role::Acceptor,
            _ => return Err(DecodeError::BadHello),
        };
        let incarnation = Incarnation(body.get_u64());
        let epoch = Epoch(body.get_u64());
        let expected = Some(body.get_u64()).filter(|id| *id != 0).map(NodeId::from_u64);
        let lane = body.get_u8();
        let mut nonce = [0; 32];
        body.copy_to_slice(&mut nonce);

        let cluster = ClusterName::new(read_name(&mut body)?).map_err(|_| DecodeError::BadHello)?;
        let name = NodeName::new(read_name(&mut body)?).map_err(|_| DecodeError::BadHello)?;
        let channel = ChannelName::new(read_name(&mut body)?).map_err(|_| DecodeError::BadHello)?;

        let is_invalid = versions.least > versions.most
            || incarnation == Incarnation::NONE
            || incarnation > Incarnation::MAX
            || epoch > Epoch::MAX
            || max_frame < MIN_FRAME_LIMIT;
        if is_invalid {
            return Err(DecodeError::BadHello);
        }

        Ok(Self {
            versions,
            features,
            max_frame,
            role,
            incarnation,
            epoch,
            expected,
            lane,
            nonce,
            cluster,
            name,
            channel,
        })
    }
}

fn read_name<'a>(body: &mut &'a [u8]) -> Result<&'a str, DecodeError> {
    let (length, rest) = body.split_first().ok_or(DecodeError::Truncated)?;
    let length = usize::from(*length);
    let bytes = rest.get(..length).ok_or(DecodeError::Truncated)?;
    *body = &rest[length..];
    core::str::from_utf8(bytes).map_err(|_| DecodeError::BadHello)
}

// The fuzzer builds only valid hellos here. It tests invalid ones as raw bytes.

#[cfg(feature = "arbitrary")]
impl<'a> arbitrary::Arbitrary<'a> for VersionRange {
    fn arbitrary(u: &mut arbitrary::Unstructured<'a>) -> arbitrary::Result<Self> {
        let least = u.int_in_range(0..=2)?;
        let most = u.int_in_range(least..=3)?;
        Ok(Self { least, most })
    }
}

/// Includes the baseline, because nearly every hello would otherwise be refused at once.
#[cfg(feature = "arbitrary")]
fn arbitrary_features(u: &mut arbitrary::Unstructured<'_>) -> arbitrary::Result<u64> {
    Ok(u.arbitrary::<u64>()? | BASELINE_FEATURES)
}

#[cfg(feature = "arbitrary")]
fn arbitrary_limit(u: &mut arbitrary::Unstructured<'_>) -> arbitrary::Result<u32> {
    u.int_in_range(MIN_FRAME_LIMIT..=u32::MAX)
}

#[cfg(feature = "arbitrary")]
fn arbitrary_incarnation(u: &mut arbitrary::Unstructured<'_>) -> arbitrary::Result<Incarnation> {
    let small = u.int_in_range(1..=4)?;
    Ok(if u.ratio(1, 8)? {
        Incarnation(Incarnation::MAX.0 + 1 - small)
    } else {
        Incarnation(small)
    })
}
