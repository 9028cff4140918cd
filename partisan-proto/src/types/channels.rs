//! The channels of a node.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::types::{ChannelId, ChannelName, ChannelSpec, ConfigError};

/// The maximum number of channels of a node, including the two built-in ones.
pub const MAX_CHANNELS: usize = 32;
/// The maximum number of lanes of a channel.
pub const MAX_PARALLELISM: usize = 64;

/// The configured channels, by name. A [`ChannelId`] is an index into this list.
///
/// The list always begins with `membership` ([`ChannelId::MEMBERSHIP`], one lane) and `default`
/// ([`ChannelId::DEFAULT`]). The other channels follow, sorted by name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "BTreeMap<ChannelName, ChannelOptions>")]
#[serde(into = "BTreeMap<ChannelName, ChannelOptions>")]
pub struct Channels(Vec<(ChannelName, ChannelOptions)>);

/// The options of one channel.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ChannelOptions {
    /// The number of connections (lanes) per peer, 1 to [`MAX_PARALLELISM`]. Two nodes with
    /// different numbers use the smaller one. Default: 1, like Partisan's `parallelism`.
    pub parallelism: u8,
    /// Whether newer messages supersede older ones with the same destination and ordering key.
    /// While many messages are in flight, older ones are skipped. The last message always arrives,
    /// and an older message never arrives after a newer one. Off by default. See
    /// [`delivery`](crate::messaging::delivery).
    pub monotonic: bool,
    /// Whether this node compresses what it sends on the channel: `"none"` (the default) or
    /// `"lz4"`. Each frame is compressed on its own, if that makes it shorter and the peer can read
    /// it. The frame limit applies to the uncompressed frame, both when sending and when receiving.
    /// (Partisan's `compression`.)
    pub compression: Compression,
}

/// How the frames of a channel are compressed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Compression {
    /// No compression.
    #[default]
    None,
    /// LZ4 blocks.
    Lz4,
}

impl ChannelOptions {
    /// The default options with this number of lanes.
    #[must_use]
    pub const fn lanes(parallelism: u8) -> Self {
        Self { parallelism, monotonic: false, compression: Compression::None }
    }
}

impl Default for ChannelOptions {
    fn default() -> Self {
        Self::lanes(1)
    }
}

impl Channels {
    /// The name of [`ChannelId::MEMBERSHIP`].
    pub const MEMBERSHIP: &'static str = "membership";
    /// The name of [`ChannelId::DEFAULT`].
    pub const DEFAULT: &'static str = "default";

    /// The built-in channels and the given ones.
    ///
    /// # Errors
    /// [`ConfigError`] if a parallelism is out of range, the membership channel has
    /// options, a name occurs twice, or there are too many channels.
    pub fn new(
        channels: impl IntoIterator<Item = (ChannelName, ChannelOptions)>,
    ) -> Result<Self, ConfigError> {
        let mut by_name = BTreeMap::new();
        for (name, options) in channels {
            if by_name.insert(name.clone(), options).is_some() {
                return Err(ConfigError::ChannelTwice { channel: name });
            }
        }
        Self::try_from(by_name)
    }

    /// Finds a channel by its name.
    #[must_use]
    pub fn id(&self, name: &str) -> Option<ChannelId> {
        let index = self.0.iter().position(|(known, _)| known.as_str() == name)?;
        Some(ChannelId(u8::try_from(index).ok()?))
    }

    /// The name of a channel, or `None` if this configuration has no such channel.
    #[must_use]
    pub fn name(&self, id: ChannelId) -> Option<&ChannelName> {
        self.0.get(usize::from(id.0)).map(|(name, _)| name)
    }

    /// The options of a channel, or `None` if this configuration has no such channel.
    #[must_use]
    pub fn options(&self, id: ChannelId) -> Option<ChannelOptions> {
        self.0.get(usize::from(id.0)).map(|(_, options)| *options)
    }

    /// Whether newer messages supersede older ones on a channel. See [`ChannelOptions::monotonic`].
    #[must_use]
    pub fn is_monotonic(&self, id: ChannelId) -> bool {
        self.options(id).is_some_and(|options| options.monotonic)
    }

    /// All channels with their identifiers.
    pub fn iter(&self) -> impl Iterator<Item = (ChannelId, &ChannelName, ChannelOptions)> {
        self.0.iter().zip(0..).map(|((name, options), id)| (ChannelId(id), name, *options))
    }

    /// How many channels, counted from the first, have the same number on a node that announces
    /// `theirs`, sorted by name.
    pub(crate) fn common_with(&self, theirs: &[ChannelSpec]) -> u8 {
        let built_in = [Self::MEMBERSHIP, Self::DEFAULT];
        let mut common = built_in.len();
        for channel in theirs {
            match self.0.get(common) {
                _ if built_in.contains(&channel.name.as_str()) => {}
                Some((name, _)) if *name == channel.name => common += 1,
                _ => break,
            }
        }
        common as u8
    }

    pub(crate) const fn count(&self) -> u8 {
        self.0.len() as u8
    }

    /// The channels in the form in which a [`NodeSpec`](crate::NodeSpec) announces them.
    #[must_use]
    pub fn specs(&self) -> Vec<ChannelSpec> {
        let spec = |(name, options): &(ChannelName, ChannelOptions)| ChannelSpec {
            name: name.clone(),
            parallelism: options.parallelism,
        };
        self.0.iter().map(spec).collect()
    }
}

/// A decoded reference has the channel number of whichever node made it. That number stays marked
/// as *foreign* until its message is routed, because only a session reveals the peer's channels.
impl ChannelId {
    const FIRST_FOREIGN: u8 = 128;

    pub(crate) const fn to_foreign(self) -> Self {
        match self.0 > Self::DEFAULT.0 && (self.0 as usize) < MAX_CHANNELS {
            true => Self(Self::FIRST_FOREIGN + self.0),
            false => Self::DEFAULT,
        }
    }

    /// The number of a foreign channel. `None` for any other.
    #[inline]
    pub(crate) const fn foreign_number(self) -> Option<u8> {
        let number = self.0.wrapping_sub(Self::FIRST_FOREIGN);
        if (number as usize) < MAX_CHANNELS { Some(number) } else { None }
    }

    /// A foreign channel keeps its number if it is among the first `common` channels, and is
    /// `default` otherwise.
    #[inline]
    pub(crate) const fn resolve(self, common: u8) -> Self {
        match self.foreign_number() {
            Some(number) if number < common => Self(number),
            Some(_) => Self::DEFAULT,
            None => self,
        }
    }
}

impl Default for Channels {
    fn default() -> Self {
        Self::new([]).expect("the built-in channels are valid")
    }
}

impl TryFrom<BTreeMap<ChannelName, ChannelOptions>> for Channels {
    type Error = ConfigError;

    fn try_from(mut named: BTreeMap<ChannelName, ChannelOptions>) -> Result<Self, ConfigError> {
        let built_in = [Self::MEMBERSHIP, Self::DEFAULT].map(|name| {
            named.remove_entry(name).unwrap_or_else(|| {
                let name = ChannelName::new(name).expect("the constant name is valid");
                (name, ChannelOptions::default())
            })
        });

        let [(_, membership), _] = &built_in;
        if membership.parallelism != 1 {
            return Err(ConfigError::MembershipLanes { given: membership.parallelism });
        }
        for (option, given) in [
            ("monotonic", membership.monotonic),
            ("compression", membership.compression != Compression::None),
        ] {
            if given {
                return Err(ConfigError::MembershipOption { option });
            }
        }

        let channels: Vec<_> = built_in.into_iter().chain(named).collect();
        for (name, options) in &channels {
            if !(1..=MAX_PARALLELISM).contains(&usize::from(options.parallelism)) {
                let given = options.parallelism;
                return Err(ConfigError::Parallelism {
                    channel: name.clone(),
                    given,
                    most: MAX_PARALLELISM,
                });
            }
        }
        if channels.len() > MAX_CHANNELS {
            return Err(ConfigError::TooManyChannels { most: MAX_CHANNELS });
        }
        Ok(Self(channels))
    }
}

impl From<Channels> for BTreeMap<ChannelName, ChannelOptions> {
    fn from(channels: Channels) -> Self {
        channels.0.into_iter().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec;

    fn channel(name: &str, parallelism: u8) -> (ChannelName, ChannelOptions) {
        (ChannelName::new(name).unwrap(), ChannelOptions::lanes(parallelism))
    }

    #[test]
    fn the_built_in_channels_always_exist_and_come_first() {
        let channels = Channels::new([channel("bulk", 4), channel("a", 1)]).unwrap();
        let names: Vec<_> = channels.iter().map(|(_, name, _)| name.as_str()).collect();
        assert_eq!(names, vec!["membership", "default", "a", "bulk"]);
        assert_eq!(channels.id("membership"), Some(ChannelId::MEMBERSHIP));
        assert_eq!(channels.id("default"), Some(ChannelId::DEFAULT));
        assert_eq!(channels.options(ChannelId(3)).unwrap().parallelism, 4);
        assert_eq!(channels.id("other"), None);
        assert_eq!(channels.name(ChannelId(9)), None);
    }

    #[test]
    fn the_default_channel_accepts_more_lanes_and_the_membership_channel_does_not() {
        let channels = Channels::new([channel("default", 3)]).unwrap();
        assert_eq!(channels.options(ChannelId::DEFAULT).unwrap().parallelism, 3);
        let error = Channels::new([channel("membership", 2)]).unwrap_err();
        assert_eq!(error, ConfigError::MembershipLanes { given: 2 });
    }

    #[test]
    fn the_membership_channel_accepts_no_options() {
        let plain = ChannelOptions::default();
        for (option, options) in [
            ("monotonic", ChannelOptions { monotonic: true, ..plain }),
            ("compression", ChannelOptions { compression: Compression::Lz4, ..plain }),
        ] {
            let name = ChannelName::new(Channels::MEMBERSHIP).unwrap();
            let error = Channels::new([(name, options)]).unwrap_err();
            assert_eq!(error, ConfigError::MembershipOption { option });
        }
    }

    #[test]
    fn each_invalid_channel_has_its_own_error() {
        let zero = Channels::new([channel("bulk", 0)]).unwrap_err();
        assert!(matches!(zero, ConfigError::Parallelism { given: 0, .. }));
        let many = Channels::new([channel("bulk", 65)]).unwrap_err();
        assert!(matches!(many, ConfigError::Parallelism { given: 65, .. }));
        let twice = Channels::new([channel("bulk", 1), channel("bulk", 2)]).unwrap_err();
        assert!(matches!(twice, ConfigError::ChannelTwice { .. }));
        let names = (0..40).map(|i| channel(&alloc::format!("c{i}"), 1));
        assert!(matches!(Channels::new(names), Err(ConfigError::TooManyChannels { .. })));
    }
}
