//! Tests of schema evolution, serde attributes, the exact encoding, and malformed payloads.

mod data_model;

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};
use alloc::vec;
use alloc::vec::Vec;
use core::fmt::Debug;
use core::net::{Ipv4Addr, SocketAddr};

use ciborium::{Value, cbor};

use super::*;
use crate::types::{read_whole, write_whole};

mod old {
    use super::*;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    pub(super) struct Order {
        pub item: String,
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    pub(super) enum Event {
        Ordered(Order),
        Paid { cents: u64 },
    }
}

mod new {
    use super::*;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    pub(super) struct Order {
        /// A new field that comes first, because field order does not matter.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub count: Option<u32>,
        pub item: String,
        #[serde(default = "standard")]
        pub post: String,
    }

    pub(super) fn standard() -> String {
        "by bike".into()
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    pub(super) enum Event {
        Canceled,
        Paid { cents: u64, by: Option<String> },
        Ordered(Order),
    }
}

/// Serializes `value`, and deserializes the result as a `T`.
fn transcode<T: DeserializeOwned>(value: impl Serialize) -> Result<T, SelfDescribingError> {
    let payload = write_whole(&SelfDescribing(value)).unwrap();
    let read = SelfDescribing::read(&payload).map(|SelfDescribing(value)| value);
    assert_eq!(read.is_ok(), read_whole::<SelfDescribing<T>>(&payload).is_ok());
    read
}

#[test]
fn old_and_new_types_read_each_other() {
    let old = || old::Order { item: "pen".into() };
    let new = |count| new::Order { count, item: "pen".into(), post: new::standard() };
    assert_eq!(transcode(old()), Ok(new(None)));
    assert_eq!(transcode(new(Some(3))), Ok(old()));
    assert_eq!(transcode(new(None)), Ok(old()));

    assert_eq!(transcode(old::Event::Ordered(old())), Ok(new::Event::Ordered(new(None))));
    assert_eq!(transcode(new::Event::Ordered(new(Some(3)))), Ok(old::Event::Ordered(old())));
    assert_eq!(
        transcode(old::Event::Paid { cents: 5 }),
        Ok(new::Event::Paid { cents: 5, by: None })
    );
    let unknown = transcode::<old::Event>(new::Event::Canceled).unwrap_err();
    assert!(unknown.to_string().contains("unknown variant `Canceled`"), "{unknown}");
}

#[test]
fn a_message_is_never_read_as_another_type() {
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Invoice {
        item: Option<String>,
    }

    let error = transcode::<Invoice>(old::Order { item: "pen".into() }).unwrap_err();
    let expected = "the message does not fit the type: it is of type `Order`, not `Invoice`";
    assert_eq!(error.to_string(), expected);

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    #[serde(rename = "Order")]
    struct Renamed {
        item: String,
    }
    assert_eq!(transcode(old::Order { item: "pen".into() }), Ok(Renamed { item: "pen".into() }));

    let plain = write_whole(&old::Order { item: "pen".into() }).unwrap();
    let error = SelfDescribing::<old::Order>::read(&plain).unwrap_err();
    assert_eq!(error, SelfDescribingError::NotSelfDescribing);
    let own = write_whole(&SelfDescribing(old::Order { item: "pen".into() })).unwrap();
    assert!(read_whole::<old::Order>(&own).is_err(), "the mark is no text");
}

#[test]
fn every_feature_of_serde_works() {
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    #[serde(tag = "type")]
    enum Tagged {
        Struct { x: u8 },
        Inner(Inner),
        Unit,
    }
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Inner {
        #[serde(skip_serializing_if = "Option::is_none")]
        left_out: Option<u8>,
        #[serde(flatten)]
        more: BTreeMap<String, Value>,
    }
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    #[serde(untagged)]
    enum Untagged {
        Number(f64),
        Text(String),
        List(Vec<i64>),
    }
    fn assert_round_trip<T: Serialize + DeserializeOwned + Debug + PartialEq>(value: T) {
        assert_eq!(transcode::<T>(&value).unwrap(), value);
    }

    assert_round_trip(Tagged::Struct { x: 7 });
    assert_round_trip(Tagged::Unit);
    let more = cbor!([1, null, -2.5, "text", true, {"a" => {}}]).unwrap();
    let more = BTreeMap::from([("more".into(), more)]);
    assert_round_trip(Tagged::Inner(Inner { left_out: None, more }));
    assert_round_trip(vec![
        Untagged::Number(0.1),
        Untagged::Text("t".into()),
        Untagged::List(vec![i64::MIN]),
    ]);
    assert_round_trip(cbor!({ "a" => 1.0, "b" => u64::MAX, "c" => "", "n" => null }).unwrap());
    assert_round_trip((f64::INFINITY, i128::MIN, u128::MAX, 'x', Some(7), [0_u8; 3]));
    assert_round_trip(SelfDescribing(7));
}

#[test]
fn the_format_is_self_described_cbor() {
    let payload = write_whole(&SelfDescribing(old::Order { item: "pen".into() })).unwrap();
    assert_eq!(payload, b"\x14\xd9\xd9\xf7\x82\x65Order\xa1\x64item\x63pen"[..]);
    let payload = write_whole(&SelfDescribing(7)).unwrap();
    assert_eq!(payload, b"\x06\xd9\xd9\xf7\x82\xf6\x07"[..]);
}

#[test]
fn bad_payloads_are_errors() {
    let whole = write_whole(&SelfDescribing(old::Order { item: "pen".into() })).unwrap();
    for cut in 0..whole.len() {
        assert!(SelfDescribing::<old::Order>::read(&whole[..cut]).is_err(), "{cut}");
    }

    // Postcard encodes a sequence of `u8` like a byte string.
    let read = |content: &[u8]| SelfDescribing::<Value>::read(&write_whole(content).unwrap());
    assert_eq!(read(b"\xd9\xd9\xf7\x82\xf6\x07"), Ok(SelfDescribing(Value::from(7))));
    let longer = read(b"\xd9\xd9\xf7\x82\xf6\x07\x07").unwrap_err();
    assert!(longer.to_string().ends_with("bytes follow it"), "{longer}");
    // An array that claims 2^60 - 1 items.
    let huge = read(b"\xd9\xd9\xf7\x82\xf6\x9b\x0f\xff\xff\xff\xff\xff\xff\xff").unwrap_err();
    assert!(huge.to_string().ends_with("it is cut or damaged"), "{huge}");

    let nested =
        |depth: usize| [&b"\xd9\xd9\xf7\x82\xf6"[..], &vec![0x81; depth], &[0x80]].concat();
    assert!(read(&nested(MAX_DEPTH - 3)).is_ok());
    assert_eq!(read(&nested(100_000)), Err(SelfDescribingError::TooDeep));
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Plain<T> {
    to: T,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type")]
enum Tagged<T> {
    Struct { to: T },
    Inner(Plain<T>),
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Flat<T> {
    direct: T,
    #[serde(flatten)]
    inner: Plain<T>,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
enum Untagged<T> {
    Bare(T),
}

/// Asserts that `to` round-trips on its own, in a struct, and under each attribute for which serde
/// buffers values.
fn assert_round_trips_everywhere<T: Serialize + DeserializeOwned + Clone + Debug + PartialEq>(
    to: T,
) {
    fn assert_round_trip<T: Serialize + DeserializeOwned + Debug + PartialEq>(value: T) {
        assert_eq!(transcode::<T>(&value), Ok(value));
    }

    let plain = Plain { to: to.clone() };
    assert_round_trip(to.clone());
    assert_round_trip(plain.clone());
    assert_round_trip(Tagged::Struct { to: to.clone() });
    assert_round_trip(Tagged::Inner(plain.clone()));
    assert_round_trip(Flat { direct: to.clone(), inner: plain });
    assert_round_trip(Untagged::Bare(to));
}

#[test]
fn values_with_two_forms_are_read_under_every_attribute() {
    let socket: SocketAddr = "[2001:db8::1]:9".parse().unwrap();
    assert_round_trips_everywhere(socket.ip());
    assert_round_trips_everywhere((
        7,
        vec![Some(socket), None, "10.0.0.1:9".parse().ok()],
        "end".to_string(),
    ));
    assert_round_trips_everywhere(SelfDescribing(Plain { to: socket }));
}

#[test]
fn units_and_non_string_keys_are_read_under_every_attribute() {
    assert_round_trips_everywhere(());
    assert_round_trips_everywhere((None::<u8>, BTreeMap::from([(1_u32, ())])));

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Flat {
        #[serde(flatten)]
        numbers: BTreeMap<u32, u8>,
    }
    let flat = || Flat { numbers: BTreeMap::from([(0, 1), (7, 8)]) };
    assert_eq!(transcode(flat()), Ok(flat()));
}

#[test]
fn long_texts_and_bytes_are_read() {
    /// Borrows its text while it is read, as URLs and versions do.
    #[derive(Clone, Debug, PartialEq, Serialize)]
    struct Text(String);
    impl<'de> Deserialize<'de> for Text {
        fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
            struct Borrow;
            impl Visitor<'_> for Borrow {
                type Value = Text;
                fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                    f.write_str("a text")
                }
                fn visit_str<E>(self, text: &str) -> Result<Text, E> {
                    Ok(Text(text.into()))
                }
            }
            from.deserialize_str(Borrow)
        }
    }

    let long = "é".repeat(5_000);
    assert_round_trips_everywhere(Text(long.clone()));
    assert_round_trips_everywhere(SelfDescribing(long.clone()));
    assert_eq!(transcode(BTreeMap::from([(&*long, 1), ("to", 2)])), Ok(Plain { to: 2 }));
}

/// A tool may write and read messages with ciborium alone.
#[test]
fn ciborium_and_our_codec_read_each_others_compact_forms() {
    let value = Plain { to: "10.0.0.1:9".parse::<SocketAddr>().unwrap() };
    let payload = write_whole(&SelfDescribing(&value)).unwrap();
    let mut rest = read_whole::<&[u8]>(&payload).unwrap().strip_prefix(&MARK).unwrap();
    let read: (Option<String>, Plain<SocketAddr>) = ciborium::from_reader(&mut rest).unwrap();
    assert_eq!((read.0.as_deref(), &read.1, rest), (Some("Plain"), &value, &[][..]));

    let mut older = Vec::from(MARK);
    ciborium::into_writer(&read, &mut older).unwrap();
    assert_eq!(SelfDescribing::read(&write_whole(&older).unwrap()), Ok(SelfDescribing(value)));
}

#[test]
fn the_human_readable_forms_precede_the_value_in_tags() {
    let payload = write_whole(&SelfDescribing(Ipv4Addr::new(10, 0, 0, 1))).unwrap();
    let tags = b"\xdbP\x01\x02\x07\x09\x6810\xdbP.0.0.1\x00";
    assert_eq!(payload, [b"\x1c\xd9\xd9\xf7", &tags[..], b"\x82\xf6\x84\x0a\0\0\x01"].concat());

    for (at, byte) in (4..payload.len()).flat_map(|at| [0, 1, 0x7f, 0xff].map(|byte| (at, byte))) {
        let mut damaged = payload.to_vec();
        damaged[at] = byte;
        // If either the metadata or the compact form is corrupt, the other may still decode.
        if let Ok(SelfDescribing(read)) = SelfDescribing::<Ipv4Addr>::read(&damaged) {
            assert_eq!(read, Ipv4Addr::new(10, 0, 0, 1), "{byte} at {at}");
        }
    }
}

#[test]
fn a_value_that_is_too_deep_to_be_read_is_not_sent() {
    let nested = |levels| (0..levels).fold(Value::Null, |inner, _| Value::Array(vec![inner]));
    assert!(transcode::<Value>(nested(MAX_DEPTH - 1)) == Ok(nested(MAX_DEPTH - 1)));
    assert!(write_whole(&SelfDescribing(nested(MAX_DEPTH))).is_err());
}

#[test]
fn recursion_without_arrays_or_maps_is_bounded() {
    #[derive(Debug, PartialEq, Deserialize)]
    struct Chain(Option<Box<Self>>);
    assert_eq!(transcode::<Chain>(7), Err(SelfDescribingError::TooDeep));

    #[derive(Debug, PartialEq, Deserialize)]
    struct Onion(Box<SelfDescribing<Self>>);
    let mut message = Vec::new();
    for _ in 0..2_000 {
        let len = u16::try_from(message.len()).unwrap().to_be_bytes();
        // The CBOR for `[null, message as bytes]`.
        message = [&MARK[..], b"\x82\xf6\x59", &len, &message].concat();
    }

    let read = SelfDescribing::<Onion>::read(&write_whole(&message).unwrap());
    assert_eq!(read, Err(SelfDescribingError::TooDeep));
}

mod declared {
    use super::*;

    crate::self_describing! {
        #[derive(Debug, PartialEq)]
        pub(super) struct Order {
            pub item: String,
        }

        #[derive(Debug, PartialEq)]
        pub(super) enum Event {
            Ordered(Order),
            Paid { cents: u64 },
        }

        #[derive(Debug, PartialEq)]
        #[serde(tag = "kind")]
        pub(super) enum Tagged {
            Sent { to: Ipv4Addr, event: Event },
        }

        #[derive(Debug, PartialEq)]
        #[serde(untagged)]
        pub(super) enum Untagged {
            Address(Ipv4Addr),
            Order(Order),
        }

        #[derive(Debug, PartialEq)]
        pub(super) struct Chain {
            pub next: Option<Box<Self>>,
        }
    }
}

#[test]
fn a_declared_type_has_the_same_encoding_as_a_wrapped_one() {
    let event = || declared::Event::Ordered(declared::Order { item: "pen".into() });
    let wrapped = SelfDescribing(old::Event::Ordered(old::Order { item: "pen".into() }));
    let payload = write_whole(&event()).unwrap();
    assert_eq!(payload, write_whole(&wrapped).unwrap());
    assert_eq!(payload, write_whole(&SelfDescribing(event())).unwrap());
    assert_eq!(read_whole(&payload), Ok(event()));
    assert_eq!(read_whole(&payload), Ok(SelfDescribing(event())));
    assert!(read_whole::<declared::Order>(&payload).is_err());

    let newer = SelfDescribing(new::Event::Paid { cents: 3, by: Some("ada".into()) });
    let payload = write_whole(&(7_u8, Ok::<_, ()>(newer))).unwrap();
    assert_eq!(read_whole(&payload), Ok((7_u8, Ok::<_, ()>(declared::Event::Paid { cents: 3 }))));
}

#[test]
fn a_declared_type_may_use_the_attributes_of_serde() {
    fn assert_round_trip<T: Serialize + DeserializeOwned + Debug + PartialEq>(value: T) {
        assert_eq!(read_whole::<T>(&write_whole(&value).unwrap()).as_ref(), Ok(&value));
        assert_eq!(transcode::<Vec<T>>([&value]), Ok(vec![value]));
    }
    let order = || declared::Order { item: "pen".into() };
    assert_round_trip(declared::Tagged::Sent {
        to: Ipv4Addr::LOCALHOST,
        event: declared::Event::Ordered(order()),
    });
    assert_round_trip(declared::Untagged::Address(Ipv4Addr::LOCALHOST));
    assert_round_trip(declared::Untagged::Order(order()));
}

#[test]
fn a_recursive_declared_type_is_a_single_message_with_a_depth_limit() {
    let link = |next| declared::Chain { next: Some(Box::new(next)) };
    let chain = |links| (0..links).fold(declared::Chain { next: None }, |next, _| link(next));

    let payload = write_whole(&chain(100)).unwrap();
    assert!(payload.len() < 700 && read_whole(&payload) == Ok(chain(100)));
    assert!(write_whole(&chain(MAX_DEPTH)).is_err());

    let deep = [&MARK[..], b"\x82\xf6", &b"\xa1\x64next".repeat(5_000), b"\xf6"].concat();
    assert!(read_whole::<declared::Chain>(&write_whole(&deep).unwrap()).is_err());
}

#[test]
fn a_prefix_of_the_type_name_does_not_match_at_any_message_length() {
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Note(String);
    #[derive(Debug, Deserialize)]
    #[serde(rename = "Not")]
    struct Prefix(serde::de::IgnoredAny);

    for length in 0..512 {
        let note = SelfDescribing(Note("x".repeat(length)));
        let payload = write_whole(&note).unwrap();
        assert_eq!(SelfDescribing::read(&payload), Ok(note));
        let error = SelfDescribing::<Prefix>::read(&payload).unwrap_err();
        assert!(error.to_string().ends_with("`Note`, not `Not`"), "{error}");
    }
}
