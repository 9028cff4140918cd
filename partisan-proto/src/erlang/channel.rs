//! The channels that a node advertises in its [`NodeSpec`](super::NodeSpec).

use alloc::string::String;
use core::fmt;
use core::str::FromStr;

use super::spec::SpecError;
use super::term::{Atom, Map, Term};

/// The name of the channel that every node has.
pub(super) const DEFAULT_CHANNEL: &str = "undefined";
/// How many connections a channel may have.
const MAX_PARALLELISM: u16 = 1024;

/// A channel on which Erlang nodes send to this node: an entry of their setting `channels`.
///
/// The string form is the name followed by any non-default options, separated by `:`. The options
/// are the parallelism, `monotonic`, and `compressed` or `compressed=LEVEL`.
///
/// ```
/// use partisan_proto::erlang::{Channel, Compression};
///
/// let channel: Channel = "data:2:compressed".parse()?;
/// assert_eq!((channel.parallelism, channel.compression), (2, Compression::On));
/// # Ok::<(), partisan_proto::erlang::SpecError>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Channel {
    /// The channel name. The default channel is named `undefined`.
    pub name: String,
    /// How many connections each Erlang node opens for it, from 1 to 1,024. With more than one,
    /// messages may overtake each other.
    pub parallelism: u16,
    /// If true, a busy sender drops older messages.
    pub monotonic: bool,
    /// Whether senders compress. This only applies if `pid_encoding` and `ref_encoding` are off.
    pub compression: Compression,
}

/// The option `compression` of a [`Channel`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Compression {
    /// `false`.
    Off,
    /// `true`.
    On,
    /// A level of zlib, from 0 to 9.
    Level(u8),
}

impl Channel {
    /// A channel with one connection, which neither drops nor compresses.
    pub fn new(name: impl Into<String>) -> Self {
        Self { name: name.into(), parallelism: 1, monotonic: false, compression: Compression::Off }
    }

    /// Decodes an entry of a spec's `channels` map. Erlang nodes may omit `compression`.
    pub(super) fn from_entry(name: &Term, options: &Term) -> Option<Self> {
        let Term::Map(options) = options else {
            return None;
        };
        let flag = |term: &Term| term.as_atom()?.parse::<bool>().ok();
        let Term::Integer(parallelism) = options.get_atom("parallelism")? else {
            return None;
        };
        let compression = match options.get_atom("compression") {
            Some(Term::Integer(level)) => Compression::Level(u8::try_from(*level).ok()?),
            Some(term) if flag(term)? => Compression::On,
            _ => Compression::Off,
        };
        let channel = Self {
            name: name.as_atom()?.into(),
            parallelism: u16::try_from(*parallelism).ok()?,
            monotonic: flag(options.get_atom("monotonic")?)?,
            compression,
        };
        channel.is_valid().then_some(channel)
    }

    /// Encodes the channel as an entry of a spec's `channels` map.
    pub(super) fn to_entry(&self) -> Result<(Term, Term), SpecError> {
        let name = Atom::new(&self.name).ok().filter(|_| self.is_valid());
        let compression = match self.compression {
            Compression::Off => false.into(),
            Compression::On => true.into(),
            Compression::Level(level) => Term::Integer(level.into()),
        };
        let options = [
            (Term::atom("parallelism"), Term::Integer(self.parallelism.into())),
            (Term::atom("monotonic"), self.monotonic.into()),
            (Term::atom("compression"), compression),
        ];
        Ok((name.ok_or(SpecError::Channel)?.into(), Map::from_iter(options).into()))
    }

    fn is_valid(&self) -> bool {
        (1..=MAX_PARALLELISM).contains(&self.parallelism)
            && !matches!(self.compression, Compression::Level(10..))
    }
}

impl FromStr for Channel {
    type Err = SpecError;

    fn from_str(text: &str) -> Result<Self, SpecError> {
        let mut parts = text.split(':');
        let name = parts.next().filter(|name| !name.is_empty());
        let mut channel = Self::new(name.ok_or(SpecError::Channel)?);
        let wrong = |_| SpecError::Channel;
        for part in parts {
            match (part, part.strip_prefix("compressed=")) {
                ("monotonic", _) => channel.monotonic = true,
                ("compressed", _) => channel.compression = Compression::On,
                (_, Some(level)) => {
                    channel.compression = Compression::Level(level.parse().map_err(wrong)?);
                }
                _ => channel.parallelism = part.parse().map_err(wrong)?,
            }
        }

        // Encoding checks the name and the ranges of the options.
        channel.to_entry().map(|_| channel)
    }
}

impl fmt::Display for Channel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)?;
        if self.parallelism != 1 {
            write!(f, ":{}", self.parallelism)?;
        }
        if self.monotonic {
            f.write_str(":monotonic")?;
        }
        match self.compression {
            Compression::Off => Ok(()),
            Compression::On => f.write_str(":compressed"),
            Compression::Level(level) => write!(f, ":compressed={level}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use alloc::string::ToString;

    use super::*;

    #[test]
    fn channel_round_trips_through_text_and_term() {
        for text in ["a", "a:2", "a:monotonic", "a:1024:monotonic:compressed", "a:compressed=0"] {
            let channel: Channel = text.parse().unwrap();
            assert_eq!(channel.to_string(), text);
            let (name, options) = channel.to_entry().unwrap();
            assert_eq!(Channel::from_entry(&name, &options), Some(channel));
        }

        for text in ["", ":2", "a:0", "a:1025", "a:fast", "a:compressed=10", &"a".repeat(256)] {
            assert_eq!(text.parse::<Channel>(), Err(SpecError::Channel), "{text}");
        }
    }
}
