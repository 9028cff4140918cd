//! The expiry of messages whose age a neighbor has told.

use alloc::sync::Arc;
use core::iter;

use super::net::message;
use super::solo::Solo;
use crate::config::CacheConfig;
use crate::messaging::broadcast::ages::Ages;
use crate::messaging::broadcast::log::{Arrival, Log, Pins};
use crate::types::{Bounded, Duration, MessageId};
use crate::wire::AgeMessage;

/// Caches the messages 1 to 3 of node 7, and learns that the `marked` ones are 100 s old. Returns which of
/// the three are left after some seconds.
fn cached_after(
    seconds: u64,
    is_pinned: bool,
    marked: impl IntoIterator<Item = MessageId>,
) -> [bool; 3] {
    let (mut solo, [from, ..]) = Solo::new();
    let cx = &mut solo.cx();
    let config = CacheConfig { messages: 3, ..CacheConfig::default() };
    let mut log = Log::default();
    let mut ages = Ages::default();
    for sequence in 1..=3 {
        let arrival = Arrival { via: Some(from), at: cx.now, is_pinned };
        log.cache_mut().insert(
            &[Arc::new(message(7, sequence))],
            arrival,
            &mut Pins::default(),
            &config,
        );
    }
    for id in marked {
        ages.on_message(
            cx,
            &log,
            iter::empty(),
            from,
            AgeMessage::Ages(Bounded::of_one((id, 100_000))),
        );
    }

    ages.expire(cx.now + Duration::from_secs(seconds), log.cache_mut(), config.age);
    [1, 2, 3].map(|sequence| log.cache().contains(message(7, sequence).id))
}

#[test]
fn a_mark_expires_its_message_and_earlier_ones_unless_they_are_pinned() {
    let marked = [message(7, 2).id];
    assert_eq!(cached_after(79, false, marked), [true; 3]);
    assert_eq!(cached_after(80, false, marked), [false, false, true]);
    assert_eq!(cached_after(80, true, marked), [true; 3]);
}

#[test]
fn marks_beyond_the_limit_are_ignored() {
    let others = (1..=1 << 14).map(|sequence| message(8, sequence).id);
    assert_eq!(cached_after(80, false, others.chain([message(7, 2).id])), [true; 3]);
}
