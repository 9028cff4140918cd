//! The names of topics, and patterns.
//!
//! On the wire, a pattern is a name that begins with two Unicode noncharacters. So the protocol of subscriptions
//! need not tell the two apart.

use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;

use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, de};

use super::{EVENT_MARK, MAX_PUBLICATION, TopicEvent, TopicRefusal};
use crate::types::{append, without_trailer};

/// The maximum length of the name of a topic, in bytes of UTF-8.
pub const MAX_TOPIC_NAME: usize = 255;
/// The maximum length of a pattern, in bytes of UTF-8.
pub const MAX_PATTERN: usize = MAX_TOPIC_NAME - PATTERN_MARK.len();
/// The maximum number of levels in a pattern. A name may have more.
pub const MAX_PATTERN_LEVELS: usize = 32;

const PATTERN_MARK: &str = "\u{FDD0}\u{FFFF}";

/// The name of a topic, or a [pattern](TopicName::pattern) of such names. Cloning it is cheap.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
#[doc(alias = "subject")]
pub struct TopicName(Arc<str>);

/// What is wrong with a pattern.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum PatternError {
    /// A level has other text beside `+` or `#`.
    #[error("`+` and `#` must fill a whole level; put a `/` on each side")]
    PartialWildcard,
    /// Another level follows `#`.
    #[error("`#` must be the last level; use `+` for one level in the middle")]
    RestNotLast,
    /// The pattern has more than [`MAX_PATTERN`] bytes.
    #[error("a pattern has at most {MAX_PATTERN} bytes")]
    TooLong,
    /// The pattern has more than [`MAX_PATTERN_LEVELS`] levels.
    #[error("a pattern has at most {MAX_PATTERN_LEVELS} levels; let `#` match the rest")]
    TooManyLevels,
}

impl TopicName {
    /// Creates a name, which is any text of at most [`MAX_TOPIC_NAME`] bytes. `+` and `#` are ordinary in it.
    ///
    /// # Errors
    /// [`TopicRefusal::NameTooLong`]; [`TopicRefusal::ReservedName`].
    pub fn new(text: &str) -> Result<Self, TopicRefusal> {
        if text.starts_with(PATTERN_MARK) {
            return Err(TopicRefusal::ReservedName);
        }
        Self::from_wire(text)
    }

    /// Creates a [pattern](super#patterns), to which a process can subscribe as to a topic.
    ///
    /// ```
    /// use partisan_proto::processes::topics::TopicName;
    ///
    /// assert!(TopicName::pattern("homes/+/kitchen/#").is_ok());
    /// let error = TopicName::pattern("homes/#/kitchen").unwrap_err();
    /// assert!(error.to_string().starts_with("the pattern is malformed at byte 6"));
    /// ```
    ///
    /// # Errors
    /// [`TopicRefusal::BadPattern`].
    #[doc(alias("wildcard", "topic filter"))]
    pub fn pattern(text: &str) -> Result<Self, TopicRefusal> {
        check_pattern(text)?;
        Ok(Self([PATTERN_MARK, text].concat().into()))
    }

    /// The text of the name or the pattern.
    #[must_use]
    pub fn as_str(&self) -> &str {
        self.0.strip_prefix(PATTERN_MARK).unwrap_or(&self.0)
    }

    /// Whether this is a pattern.
    #[inline]
    #[must_use]
    pub fn is_pattern(&self) -> bool {
        self.0.starts_with(PATTERN_MARK)
    }

    /// Accepts a malformed pattern too, so that one of them cannot keep a whole sync from decoding.
    pub(super) fn from_wire(text: &str) -> Result<Self, TopicRefusal> {
        match text.len() {
            0..=MAX_TOPIC_NAME => Ok(Self(text.into())),
            bytes => Err(TopicRefusal::NameTooLong(bytes)),
        }
    }

    pub(super) fn as_wire(&self) -> &str {
        &self.0
    }

    /// Refuses a malformed pattern, which only decoding can create.
    pub(super) fn check(&self) -> Result<(), TopicRefusal> {
        self.0.strip_prefix(PATTERN_MARK).map_or(Ok(()), check_pattern)
    }

    #[inline]
    pub(super) fn refuse_pattern(&self) -> Result<(), TopicRefusal> {
        if self.is_pattern() { Err(TopicRefusal::IsPattern) } else { Ok(()) }
    }

    /// Encodes a message in the form that subscribers get, at the end of a buffer.
    pub(super) fn append(
        &self,
        buffer: Vec<u8>,
        message: &(impl Serialize + ?Sized),
    ) -> Result<Vec<u8>, TopicRefusal> {
        self.refuse_pattern()?;
        let buffer = EVENT_MARK.append(buffer, &(self, TopicEvent::Message(())));
        let head = buffer.len();
        let mut buffer = append(buffer, message).map_err(TopicRefusal::Encode)?;
        if buffer.len() - head > MAX_PUBLICATION {
            buffer.truncate(head + without_trailer(&buffer[head..]).len());
        }
        match buffer.len() - head {
            0..=MAX_PUBLICATION => Ok(buffer),
            bytes => Err(TopicRefusal::MessageTooLong(bytes)),
        }
    }

    /// Encodes an event without a message, such as a loss, for the subscribers of this topic.
    pub(super) fn notice(&self, event: &TopicEvent<()>) -> Bytes {
        EVENT_MARK.write(&(self.as_str(), event))
    }
}

fn check_pattern(text: &str) -> Result<(), TopicRefusal> {
    let refuse = |offset, error| Err(TopicRefusal::BadPattern { offset, error });
    if text.len() > MAX_PATTERN {
        return refuse(MAX_PATTERN, PatternError::TooLong);
    }

    let mut start = 0;
    for (index, level) in text.split('/').enumerate() {
        let end = start + level.len();
        match level.find(['+', '#']) {
            _ if index == MAX_PATTERN_LEVELS => return refuse(start, PatternError::TooManyLevels),
            Some(at) if level.len() > 1 => {
                return refuse(start + at, PatternError::PartialWildcard);
            }
            _ if level == "#" && end < text.len() => {
                return refuse(start, PatternError::RestNotLast);
            }
            _ => start = end + 1,
        }
    }
    Ok(())
}

impl<'de> Deserialize<'de> for TopicName {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        Self::from_wire(&String::deserialize(from)?).map_err(de::Error::custom)
    }
}

impl TryFrom<String> for TopicName {
    type Error = TopicRefusal;

    fn try_from(text: String) -> Result<Self, TopicRefusal> {
        Self::new(&text)
    }
}

impl fmt::Debug for TopicName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.is_pattern() {
            true => write!(f, "Pattern({:?})", self.as_str()),
            false => fmt::Debug::fmt(self.as_str(), f),
        }
    }
}

impl fmt::Display for TopicName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}
