//! Property tests that cover every type in serde's data model.

use alloc::format;
use core::net::IpAddr;

use arbitrary::{Arbitrary, Unstructured};
use proptest::prelude::*;

use super::*;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Arbitrary, Serialize, Deserialize)]
struct UnitStruct;

/// Any number of `Some`s around a null.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Arbitrary, Serialize, Deserialize)]
struct Chain(Option<Box<Self>>);

#[derive(Clone, Debug, Arbitrary, Serialize, Deserialize)]
struct TupleStruct(Option<()>, Box<Data>);

/// A message within a message. It has two forms, and one of them may be a null.
#[derive(Clone, Debug, Arbitrary, Serialize, Deserialize)]
#[serde(from = "SelfDescribing<Option<()>>", into = "SelfDescribing<Option<()>>")]
struct Inner(Option<()>);

impl From<SelfDescribing<Option<()>>> for Inner {
    fn from(SelfDescribing(value): SelfDescribing<Option<()>>) -> Self {
        Self(value)
    }
}

impl From<Inner> for SelfDescribing<Option<()>> {
    fn from(Inner(value): Inner) -> Self {
        Self(value)
    }
}

#[derive(Clone, Debug, Arbitrary, Serialize, Deserialize)]
enum Data {
    Unit,
    Signed(i8, i16, i32, i64),
    Unsigned(u8, u16, u32, u64),
    Scalars(bool, f32, f64, char),
    Text(String),
    Units((), UnitStruct, Option<UnitStruct>),
    Patch { nickname: Option<Option<String>>, chain: Chain },
    Address(Option<IpAddr>),
    Inner(Option<Option<Inner>>),
    Option(Option<Option<Box<Self>>>),
    Tuple(Box<(Self, Chain, Self)>),
    TupleStruct(TupleStruct),
    List(Vec<Self>),
    Map(BTreeMap<Chain, Self>),
}

fn some<'de, T: Deserialize<'de>, D: Deserializer<'de>>(from: D) -> Result<Option<T>, D::Error> {
    T::deserialize(from).map(Some)
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Patch<T> {
    #[serde(default = "Option::default", skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "some", bound(deserialize = "T: Deserialize<'de>"))]
    field: Option<Option<T>>,
}

fn data() -> impl Strategy<Value = [Data; 3]> {
    any::<[u8; 96]>()
        .prop_filter_map("too deep", |bytes| Unstructured::new(&bytes).arbitrary().ok())
}

/// Compares as text, because `NaN` is not equal to itself.
#[derive(Clone, Serialize, Deserialize, Debug)]
struct ByText<T>(T);

impl<T: Debug> PartialEq for ByText<T> {
    fn eq(&self, other: &Self) -> bool {
        format!("{self:?}") == format!("{other:?}")
    }
}

/// Decodes the compact form with ciborium.
fn read_by_ciborium<T: DeserializeOwned>(payload: &[u8]) -> Option<T> {
    let mut rest = read_whole::<&[u8]>(payload).unwrap();
    let (_, value): (Option<String>, T) = ciborium::from_reader(&mut rest).ok()?;
    rest.is_empty().then_some(value)
}

fn small_value() -> impl Strategy<Value = Value> {
    let leaf = prop_oneof![
        Just(Value::Null),
        any::<bool>().prop_map(Value::Bool),
        prop_oneof![-2..3_i128, any::<i128>()].prop_map(Value::from),
        prop_oneof![Just(1.0), any::<f64>()].prop_map(Value::Float),
        "[ab]{0,2}".prop_map(Value::Text),
        prop::collection::vec(any::<u8>(), 0..3).prop_map(Value::Bytes),
    ];
    leaf.prop_recursive(2, 6, 2, |item| {
        let entry = ("[ab]".prop_map(Value::Text), item.clone());
        prop_oneof![
            prop::collection::vec(item.clone(), 0..3).prop_map(Value::Array),
            prop::collection::vec(entry, 0..3).prop_map(Value::Map),
            item.prop_map(|item| Value::Tag(9, item.into())),
        ]
    })
}

fn has_large_number(value: &Value) -> bool {
    value.as_tag().is_some_and(|(tag, value)| tag < 4 || has_large_number(value))
}

proptest! {
    #[test]
    fn every_value_round_trips(data in data(), wide: (Option<u128>, i128)) {
        prop_assert_eq!(transcode(ByText(&data)), Ok(ByText(data)));
        prop_assert_eq!(transcode(wide), Ok(wide));
    }

    #[test]
    fn under_serde_attributes_values_arrive_as_ciborium_reads_them(depth in 0..4, plain: Option<Option<u8>>, field: Option<Option<u8>>) {
        fn compare<T: Serialize + DeserializeOwned + Debug + PartialEq>(value: &T) {
            let payload = write_whole(&SelfDescribing(value)).unwrap();
            assert_eq!(transcode::<T>(value).ok(), read_by_ciborium(&payload));
        }
        let chain = (0..depth).fold(Chain(None), |inner, _| Chain(Some(inner.into())));
        let values = (chain, plain, Patch { field });
        let direct = (Chain(None), None, Patch { field });
        compare(&Tagged::Struct { to: values.clone() });
        compare(&Tagged::Inner(Plain { to: values.clone() }));
        compare(&Flat { direct, inner: Plain { to: values.clone() } });
        compare(&Untagged::Bare(values));
    }

    #[test]
    fn ciborium_decodes_a_message_like_plain_cbor(data in data()) {
        let payload = write_whole(&SelfDescribing(&data)).unwrap();
        let mut plain = Vec::from(MARK);
        ciborium::into_writer(&((), &data), &mut plain).unwrap();
        let plain = write_whole(&plain).unwrap();
        let read = |payload| ByText(read_by_ciborium::<[Data; 3]>(payload).unwrap());
        prop_assert_eq!(read(&payload), read(&plain));
        prop_assert_eq!(ByText(SelfDescribing::read(&plain).unwrap().0), read(&plain));
    }

    #[test]
    fn old_and_new_nodes_accept_the_same_values_for_a_type(value in small_value()) {
        #[derive(Debug, Deserialize)]
        #[serde(rename_all = "lowercase")]
        #[expect(dead_code, reason = "the values are compared as text")]
        enum Choice { A, B { a: Option<u8> } }
        #[derive(Debug, Deserialize)]
        #[expect(dead_code, reason = "the values are compared as text")]
        struct Record { a: Option<i8> }

        let mut message = Vec::from(MARK);
        ciborium::into_writer(&((), &value), &mut message).unwrap();
        let payload = write_whole(&message).unwrap();
        macro_rules! compare {
            ($($type:ty),*) => {$(
                let new = SelfDescribing::<$type>::read(&payload).ok().map(|it| it.0);
                prop_assert_eq!(ByText(new), ByText(read_by_ciborium(&payload)), "{}", stringify!($type));
            )*};
        }
        compare!((), bool, u8, i64, u128, i128, f32, char, String, Option<u8>);
        compare!(BTreeMap<String, bool>, Choice, Record, Value);
        compare!(ciborium::tag::Captured<bool>);
        // ciborium misreads the digits of a bignum as a byte string.
        if !has_large_number(&value) {
            compare!(bytes::Bytes, Vec<u8>, Vec<Value>);
        }
    }
}

#[test]
fn some_marks_follow_the_replacements_in_the_tags() {
    let payload = write_whole(&SelfDescribing(Some(Some(())))).unwrap();
    assert_eq!(payload, b"\x0f\xd9\xd9\xf7\xdbP\0\x02\x04\x01\0\0\0\x82\xf6\xf6"[..]);
    assert_eq!(read_by_ciborium(&payload), Some(None::<Option<()>>));
}

#[test]
fn a_deserialize_with_that_supplies_the_outer_some_gets_the_inner_ones() {
    for field in [None, Some(None), Some(Some(7))] {
        assert_round_trips_everywhere(Patch { field });
    }
    for field in [None, Some(None), Some(Some(Value::Null))] {
        let beside_a_plain_one = (Patch { field }, Some(None::<u8>));
        assert_eq!(transcode(&beside_a_plain_one), Ok(beside_a_plain_one));
    }
}

#[test]
fn a_cleared_field_changes_neither_a_flattened_option_nor_the_untagged_variant() {
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Update {
        #[serde(flatten)]
        patch: Option<Patch<u8>>,
    }
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    #[serde(untagged)]
    enum Request {
        Change(Patch<u8>),
        Other(Value),
    }

    let patch = || Patch { field: Some(None) };
    assert_eq!(transcode(Update { patch: Some(patch()) }), Ok(Update { patch: Some(patch()) }));
    assert_eq!(transcode(Request::Change(patch())), Ok(Request::Change(patch())));
}

#[test]
fn a_type_that_cannot_represent_some_of_null_gets_none() {
    assert_eq!(transcode(Some(None::<u8>)), Ok(None::<u8>));
    assert_eq!(transcode(Some(())), Ok(None::<u8>));
    let blob = bytes::Bytes::from_static(&MARK);
    assert_eq!(transcode((blob.clone(), Some(()))), Ok((blob, None::<u8>)));
}

#[test]
fn a_type_that_rejects_a_some_of_a_null_does_not_get_none() {
    #[derive(Debug, Deserialize)]
    #[serde(try_from = "Option<Option<u8>>")]
    struct NotCleared;

    impl TryFrom<Option<Option<u8>>> for NotCleared {
        type Error = &'static str;

        fn try_from(patch: Option<Option<u8>>) -> Result<Self, Self::Error> {
            if patch == Some(None) { Err("it cannot be cleared") } else { Ok(Self) }
        }
    }

    assert!(
        transcode::<NotCleared>(None::<u8>).is_ok()
            && transcode::<NotCleared>(Some(None::<u8>)).is_err()
    );
}

/// A retry at each nesting level would take exponential time.
#[test]
fn a_message_with_a_nested_message_is_not_retried_without_its_some_marks() {
    #[derive(Debug, Deserialize)]
    #[expect(dead_code, reason = "no value is ever read completely")]
    struct Onion(Option<Box<SelfDescribing<Self>>>, Option<u8>);

    let mut message = [&MARK[..], b"\x82\xf6\x82\xf6\xf6"].concat();
    for _ in 0..12 {
        let length = u16::try_from(message.len()).unwrap().to_be_bytes();
        // The CBOR for `[null, [message as bytes, null]]`.
        let cbor = [&b"\x82\xf6\x82\x59"[..], &length, &message, b"\xf6"].concat();
        let some = forms::SomeMark { offset: cbor.len() - 1, holds_option: false };
        message = [&MARK[..], &forms::tags(&[], &[some]).unwrap(), &cbor].concat();
    }

    let read = SelfDescribing::<Onion>::read(&write_whole(&message).unwrap());
    assert!(matches!(read, Err(SelfDescribingError::Content(_))), "{read:?}");
}

#[test]
fn some_marks_cannot_exceed_the_depth_limit() {
    let somes = [forms::SomeMark { offset: 2, holds_option: false }; 50_000];
    let message = [&MARK[..], &forms::tags(&[], &somes).unwrap(), b"\x82\xf6\xf6"].concat();
    let read = SelfDescribing::read(&write_whole(&message).unwrap());
    assert_eq!(read, Ok(SelfDescribing(Chain(None))));
}
