//! Hooks on the path of messages, for fault injection and tracing by applications and their tests
//! (Partisan's interposition functions).
//!
//! The driver passes every application message to the node's [`Interposers`], whichever path it
//! takes: on the sender before it is queued on a connection, and on the receiver before it is
//! delivered. Interposers form a chain in the order in which they were added, and each sees the
//! changes of the previous ones. So on the sender, the first sees what the application sent, and
//! the last sees what goes on the wire. The driver applies their combined verdict ([`Fate`]) to the
//! frame, and sends or delivers the result ([`Passage`]), timing any delay with the node's clock.
//!
//! The driver runs the interposers instead of the [`Node`](crate::Node), because plain messages can
//! bypass the node.
//!
//! **What is intercepted.** Messages, requests, replies, broadcasts and acknowledgements, all of
//! which can be lost without harming the cluster. Cluster control traffic and a node's messages to
//! itself are not intercepted. Ordering keys are not visible, because they only select a lane and
//! are not transmitted.
//!
//! **Effects.** A dropped acknowledged message is retransmitted and intercepted again. A duplicated
//! one is delivered once. A delayed message may be overtaken, and is lost if its connection closes.
//! If a request or its reply is dropped, the caller sees only a timeout.
//!
//! This corresponds to `add_interposition_fun` in Erlang's Partisan, with its `pre` and `post`
//! variants. Unlike there, the receiving side knows the sender, interposers run in insertion order,
//! and a delay is a duration.

use alloc::boxed::Box;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;

use bytes::Bytes;

use super::delivery::is_relayed_probe;
use crate::types::{ChannelId, Duration, Instant, NodeId};
use crate::wire::{ControlMessage, Destination, Frame, ServerAt};

/// The default for the number of messages that the interposers of a node delay at a time.
pub const DELAYED_MESSAGES: usize = 1 << 16;

/// The side of a connection on which a message is intercepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Side {
    /// This node is about to send the message.
    Sending,
    /// The message has arrived at this node.
    Receiving,
}

/// An intercepted message, as an interposer sees it.
#[doc(alias = "intercepted")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Passing<'a> {
    /// The time on the clock of the node.
    pub at: Instant,
    /// Whether it is sent or received.
    pub side: Side,
    /// The node at the other end. For a relayed message, this is the next hop or the previous one.
    pub peer: NodeId,
    /// The channel.
    pub channel: ChannelId,
    /// The kind of message.
    pub kind: Kind<'a>,
    /// The payload; empty for acknowledgements.
    pub payload: &'a [u8],
}

/// The kind of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Kind<'a> {
    /// A plain message.
    Message(&'a Destination),
    /// An acknowledged message.
    Reliable(&'a Destination),
    /// A message of a monotonic channel.
    Newest(&'a Destination),
    /// A message that goes through other nodes, acknowledged or not.
    Relayed(&'a Destination),
    /// A request.
    Request(&'a ServerAt),
    /// A reply to a request.
    Reply,
    /// A broadcast.
    Broadcast,
    /// An acknowledgement of messages.
    Acknowledgement,
}

impl<'a> Kind<'a> {
    /// The kind and payload of a frame, or `None` if interposers do not see such frames.
    #[must_use]
    pub fn of(frame: &'a Frame) -> Option<(Self, &'a [u8])> {
        Some(match frame {
            Frame::App { destination, payload } => (Self::Message(destination), payload),
            Frame::Reliable { header, payload } => (Self::Reliable(&header.destination), payload),
            Frame::Newest { header, payload } => (Self::Newest(&header.destination), payload),
            Frame::Relayed { header, .. } if header.cargo.acknowledges() => {
                (Self::Acknowledgement, &[])
            }
            Frame::Relayed { header, payload }
                if is_relayed_probe(&header.destination, payload) =>
            {
                return None;
            }
            Frame::Relayed { header, payload } => (Self::Relayed(&header.destination), payload),
            Frame::Request { header, payload } => {
                (Self::Request(&header.to), header.split_suffix(payload).0)
            }
            Frame::Reply { .. } if frame.is_go_away() => return None,
            Frame::Reply { payload, .. } => (Self::Reply, payload),
            Frame::Broadcast(message) => (Self::Broadcast, &message.payload),
            Frame::Control(ControlMessage::Acknowledge(_)) => (Self::Acknowledgement, &[]),
            Frame::Hello(_) | Frame::Refuse(_) | Frame::Control(_) | Frame::Signal(_) => {
                return None;
            }
        })
    }
}

/// What to do with an intercepted message or other value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Verdict<T = Bytes> {
    /// Forward it unchanged.
    #[default]
    Pass,
    /// Drop it.
    Drop,
    /// Delay it. Later messages may overtake it. A driver limits the number of delayed messages,
    /// and forwards any beyond that limit immediately.
    Delay(Duration),
    /// Forward it twice.
    Duplicate,
    /// Replace it. For a message, this is a new payload for the same destination. If the new
    /// message is too long for the connection, the original passes unchanged.
    Rewrite(T),
}

/// Decides what happens to messages. Every closure with the right signature implements this trait.
pub trait Interposer: Send {
    /// Decides what happens to one message. Sending or receiving blocks until this returns.
    fn judge(&mut self, passing: &Passing<'_>) -> Verdict;
}

impl<F: FnMut(&Passing<'_>) -> Verdict + Send> Interposer for F {
    fn judge(&mut self, passing: &Passing<'_>) -> Verdict {
        self(passing)
    }
}

/// The combined verdict of all interposers for one message.
#[doc(alias = "outcome")]
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fate {
    /// The message is dropped.
    Dropped,
    /// The message passes.
    Passes {
        /// The new payload, if it was replaced.
        rewritten: Option<Bytes>,
        /// The sum of all delays.
        delay: Duration,
        /// The number of additional copies.
        copies: u8,
    },
}

impl Fate {
    /// The result without any interposer.
    pub const UNTOUCHED: Self = Self::Passes { rewritten: None, delay: Duration::ZERO, copies: 0 };

    /// Applies the verdicts to the intercepted frame. Returns `None` if the frame is dropped.
    ///
    /// A new payload must not make the frame longer than `max_frame`: the peer's limit when
    /// sending, `usize::MAX` when receiving. `may_delay` is `false` if the driver has reached its
    /// limit on delayed messages.
    #[must_use]
    pub fn apply(self, mut frame: Frame, max_frame: usize, may_delay: bool) -> Option<Passage> {
        let Self::Passes { rewritten, mut delay, copies } = self else {
            return None;
        };

        // Counts the verdicts that a limit prevents from being applied.
        let mut refused = 0;
        match rewritten.map(|payload| rewrite(frame.clone(), payload)) {
            Some(rewritten) if rewritten.payload_frame_len() > max_frame => refused += 1,
            Some(rewritten) => frame = rewritten,
            None => {}
        }

        if !delay.is_zero() && !may_delay {
            delay = Duration::ZERO;
            refused += 1;
        }
        Some(Passage { frame, times: copies.saturating_add(1), delay, refused })
    }
}

/// A frame to forward, with the delay and duplication that the interposers requested.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Passage {
    /// The frame, with its new payload if it has one.
    pub frame: Frame,
    /// How many times to forward the frame, at least 1.
    pub times: u8,
    /// How long the frame waits first. It is lost if its connection closes in that time.
    pub delay: Duration,
    /// How many verdicts were ignored, because the payload was too long or the delay queue was
    /// full.
    pub refused: u8,
}

impl Passage {
    /// Yields the frame `times` times.
    pub fn into_frames(self) -> impl Iterator<Item = Frame> {
        core::iter::repeat_n(self.frame, usize::from(self.times))
    }
}

/// The interposers of a node with their names, in the order in which they were added.
#[derive(Default)]
pub struct Interposers(Vec<(String, Box<dyn Interposer>)>);

impl Interposers {
    /// Adds an interposer at the end. If the name exists, the new one takes the place of the old
    /// one.
    pub fn add(&mut self, name: &str, interposer: impl Interposer + 'static) {
        self.replace(name, interposer);
    }

    /// Like [`Interposers::add`], but returns the old interposer instead of dropping it.
    pub fn replace(
        &mut self,
        name: &str,
        interposer: impl Interposer + 'static,
    ) -> Option<Box<dyn Interposer>> {
        let interposer = Box::new(interposer);
        if let Some((_, place)) = self.0.iter_mut().find(|(known, _)| known == name) {
            return Some(core::mem::replace(place, interposer));
        }
        self.0.push((name.to_string(), interposer));
        None
    }

    /// Removes an interposer. Returns whether there was one with this name.
    pub fn remove(&mut self, name: &str) -> bool {
        self.take(name).is_some()
    }

    /// Like [`Interposers::remove`], but returns the interposer instead of dropping it.
    pub fn take(&mut self, name: &str) -> Option<Box<dyn Interposer>> {
        let index = self.0.iter().position(|(known, _)| known == name)?;
        let (_, interposer) = self.0.remove(index);
        Some(interposer)
    }

    /// The names, in the order in which the interposers run.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(|(name, _)| name.as_str())
    }

    /// Whether there are no interposers.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Runs the interposers on a message in order, and stops if one drops it.
    pub fn judge(&mut self, passing: &Passing<'_>) -> Fate {
        let mut rewritten = None::<Bytes>;
        let mut delay = Duration::ZERO;
        let mut copies = 0_u8;
        for (_, interposer) in &mut self.0 {
            let payload = rewritten.as_deref().unwrap_or(passing.payload);
            match interposer.judge(&Passing { payload, ..*passing }) {
                Verdict::Pass => {}
                Verdict::Drop => return Fate::Dropped,
                Verdict::Delay(span) => delay = delay.saturating_add(span),
                Verdict::Duplicate => copies = copies.saturating_add(1),
                // Acknowledgements have no payload to replace.
                Verdict::Rewrite(_) if matches!(passing.kind, Kind::Acknowledgement) => {}
                Verdict::Rewrite(payload) => rewritten = Some(payload),
            }
        }
        Fate::Passes { rewritten, delay, copies }
    }
}

impl fmt::Debug for Interposers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.names()).finish()
    }
}

/// Replaces the payload of a frame. A frame without an application payload stays unchanged.
#[must_use]
pub fn rewrite(frame: Frame, payload: Bytes) -> Frame {
    match frame {
        Frame::App { destination, .. } => Frame::App { destination, payload },
        Frame::Reliable { header, .. } => Frame::Reliable { header, payload },
        Frame::Newest { header, .. } => Frame::Newest { header, payload },
        Frame::Relayed { header, .. } if !header.cargo.acknowledges() => {
            Frame::Relayed { header, payload }
        }
        Frame::Request { header, payload: old_payload } => {
            // Keep the trace context that follows the old payload.
            let payload = match header.split_suffix(&old_payload) {
                (_, []) => payload,
                (_, trace) => [&payload[..], trace].concat().into(),
            };
            Frame::Request { header, payload }
        }
        Frame::Reply { header, .. } => Frame::Reply { header, payload },
        Frame::Broadcast(message) => {
            let mut message = (*message).clone();
            message.payload = payload;
            Frame::Broadcast(message.into())
        }
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::strategies::frame;
    use alloc::vec;
    use proptest::prelude::*;

    fn passing(payload: &[u8]) -> Passing<'_> {
        let at = Instant::ZERO;
        let side = Side::Sending;
        let peer = NodeId::from_u64(1);
        let channel = ChannelId::DEFAULT;
        let kind = Kind::Message(&Destination::Inbox);
        Passing { at, side, peer, channel, kind, payload }
    }

    proptest! {
        #[test]
        fn application_messages_are_intercepted_and_can_be_rewritten(frame in frame()) {
            let shown = Kind::of(&frame).map(|(kind, _)| kind);
            let message = frame.has_payload() && !matches!(frame, Frame::Signal(_));
            let acknowledges = shown == Some(Kind::Acknowledgement);
            prop_assert_eq!(shown.is_some(), message || acknowledges);

            let with = Bytes::from_static(b"instead");
            let rewritten = rewrite(frame.clone(), with.clone());
            match Kind::of(&rewritten) {
                Some((kind, payload)) if kind != Kind::Acknowledgement => {
                    prop_assert_eq!(payload, &with[..]);
                    prop_assert_eq!(Some(kind), shown);
                }
                _ => prop_assert_eq!(rewritten, frame),
            }
        }
    }

    #[test]
    fn without_interposers_messages_pass_unchanged() {
        assert_eq!(Interposers::default().judge(&passing(b"x")), Fate::UNTOUCHED);
    }

    #[test]
    fn each_interposer_sees_the_changes_of_those_before_it() {
        let mut all = Interposers::default();
        all.add("first", |passing: &Passing<'_>| {
            assert_eq!(passing.payload, b"sent");
            Verdict::Rewrite(Bytes::from_static(b"other"))
        });
        all.add("second", |passing: &Passing<'_>| {
            assert_eq!(passing.payload, b"other");
            Verdict::Delay(Duration::from_secs(1))
        });
        all.add("third", |_: &Passing<'_>| Verdict::Duplicate);
        all.add("fourth", |_: &Passing<'_>| Verdict::Delay(Duration::from_secs(2)));

        let rewritten = Some(Bytes::from_static(b"other"));
        let fate = Fate::Passes { rewritten, delay: Duration::from_secs(3), copies: 1 };
        assert_eq!(all.judge(&passing(b"sent")), fate);
    }

    #[test]
    fn verdicts_beyond_the_limits_are_refused_and_the_others_apply() {
        let frame = |text: &'static str| Frame::App {
            destination: Destination::Inbox,
            payload: text.into(),
        };
        let delay = Duration::from_secs(1);
        let fate = Fate::Passes { rewritten: Some("longer".into()), delay, copies: 1 };
        let fits = frame("longer").payload_frame_len();

        let passage = Passage { frame: frame("longer"), times: 2, delay, refused: 0 };
        assert_eq!(fate.clone().apply(frame("x"), fits, true), Some(passage));

        // Both the rewrite and the delay are refused.
        let passage = Passage { frame: frame("x"), times: 2, delay: Duration::ZERO, refused: 2 };
        assert_eq!(fate.apply(frame("x"), fits - 1, false), Some(passage));

        assert_eq!(Fate::Dropped.apply(frame("x"), fits, true), None);
    }

    #[test]
    fn a_dropped_message_skips_later_interposers() {
        let mut all = Interposers::default();
        all.add("drop", |_: &Passing<'_>| Verdict::Drop);
        all.add("never", |_: &Passing<'_>| unreachable!("it was dropped"));
        assert_eq!(all.judge(&passing(b"x")), Fate::Dropped);
    }

    #[test]
    fn interposers_are_added_replaced_listed_and_removed_by_name() {
        let mut all = Interposers::default();
        all.add("b", |_: &Passing<'_>| Verdict::Drop);
        all.add("a", |_: &Passing<'_>| Verdict::Pass);
        assert_eq!(all.judge(&passing(b"x")), Fate::Dropped);

        all.add("b", |_: &Passing<'_>| Verdict::Pass);
        assert_eq!(all.judge(&passing(b"x")), Fate::UNTOUCHED);
        assert_eq!(all.names().collect::<Vec<_>>(), vec!["b", "a"]);

        assert!(all.remove("b") && !all.remove("b") && !all.is_empty());
        assert_eq!(alloc::format!("{all:?}"), r#"["a"]"#);
    }

    #[test]
    fn an_acknowledgement_cannot_be_rewritten() {
        let mut all = Interposers::default();
        all.add("rewrite", |_: &Passing<'_>| Verdict::Rewrite(Bytes::from_static(b"x")));
        let acknowledgement = Passing { kind: Kind::Acknowledgement, ..passing(b"") };
        assert_eq!(all.judge(&acknowledgement), Fate::UNTOUCHED);
    }
}
