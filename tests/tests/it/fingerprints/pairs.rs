//! A table of pairs of types: one writes a value, and the other reads it.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet, LinkedList, VecDeque};
use std::ffi::CString;
use std::fmt::{Debug, Display};
use std::marker::PhantomData;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::num::{NonZeroU32, Wrapping};
use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::str::FromStr;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use chrono::{DateTime, NaiveDate, TimeDelta, Utc, Weekday};
use partisan_proto::internals::types::Encoded;
use partisan_proto::types::{NotRead, read_whole, write_whole};
use partisan_proto::{ExitReason, NodeId, NodeName, ProcessName, SelfDescribing};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use smallvec::SmallVec;
use uuid::Uuid;

macro_rules! types {
    ($($item:item)*) => {$(#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)] $item)*};
}

types! {
    struct Transfer { from: u32, to: u32 }
    struct Swapped { to: u32, from: u32 }
    struct Renamed { source: u32, target: u32 }
    struct HalfRenamed { from: u32, target: u32 }
    struct Aliased { #[serde(alias = "from")] source: u32, #[serde(alias = "to")] target: u32 }
    struct SameNames { #[serde(rename = "from")] a: u32, #[serde(rename = "to")] b: u32 }
    struct Wider { from: u64, to: u128 }
    struct Signed { from: i32, to: u32 }
    struct Skipping { from: u32, #[serde(skip)] cache: u8, to: u32 }
    struct Three { a: u32, b: u32, c: u32 }
    struct Rotated { b: u32, c: u32, a: u32 }
    struct One { count: u32 }
    struct Id(u32);
    struct Pair(u32, u32);
    struct Unit;
    #[serde(transparent)] struct Transparent { count: u32 }

    enum Order { Buy(u32), Sell(u32) }
    enum Appended { Buy(u32), Sell(u32), Cancel(u32) }
    enum Inserted { Buy(u32), Cancel(u32), Sell(u32) }
    enum Reordered { Sell(u32), Buy(u32) }
    enum Removed { Sell(u32), Cancel(u32) }
    enum OtherNames { Purchase(u32), Offer(u32) }
    enum OldNames { #[serde(alias = "Buy")] Purchase(u32), #[serde(alias = "Sell")] Offer(u32) }
    enum WithAliases { #[serde(alias = "Bid", alias = "Get")] Buy(u32), Sell(u32) }
    enum Reused { Purchase(u32), Sell(u32), Buy(u32) }
    enum WiderOrder { Buy(u64), Sell(u64) }
    enum SignedOrder { Buy(i32), Sell(i32) }
    #[serde(rename_all = "snake_case")] enum LowerCase { Buy(u32), Sell(u32) }
    #[allow(dead_code)] enum SkipsFirst { #[serde(skip)] Local, Read(u32), Delete(u32) }
    #[allow(dead_code)] enum SkipsLast { Read(u32), Delete(u32), #[serde(skip)] Local }
    enum Level { Low, High }
    enum Levels { Low, High, Highest }
    enum OpenLevel { Low, High, #[serde(other)] Unknown }
    enum Inverted { High, Low }
    enum Shapes { Point, Circle(f32), Line(u32, u32), Box { width: u32, height: u32 } }
    enum TurnedBox { Point, Circle(f32), Line(u32, u32), Box { height: u32, width: u32 } }
    enum Tree { Leaf(u32), Node(Vec<Self>) }

    struct AsText { #[serde(serialize_with = "to_text", deserialize_with = "from_text")] port: u16 }
    struct Text { port: String }
    struct Seconds { #[serde(with = "chrono::serde::ts_seconds")] at: DateTime<Utc> }
    struct SignedSeconds { at: i64 }
    struct UnsignedSeconds { at: u64 }
    struct Compact { #[serde(with = "uuid::serde::compact")] id: Uuid }
    struct Array { id: [u8; 16] }
    #[serde(from = "u32", into = "u32")] struct Converted(u16);
}

impl From<u32> for Converted {
    fn from(number: u32) -> Self {
        Self(number as u16)
    }
}

impl From<Converted> for u32 {
    fn from(number: Converted) -> Self {
        number.0.into()
    }
}

fn to_text<S: Serializer>(value: &impl Display, to: S) -> Result<S::Ok, S::Error> {
    to.collect_str(value)
}

fn from_text<'de, T: FromStr<Err: Display>, D: Deserializer<'de>>(from: D) -> Result<T, D::Error> {
    String::deserialize(from)?.parse().map_err(serde::de::Error::custom)
}

const TRANSFER: Transfer = Transfer { from: 1, to: 2 };

#[track_caller]
fn reads<R: DeserializeOwned + PartialEq + Debug>(written: impl Serialize, expected: R) {
    let encoded = Encoded::write(&written).unwrap();
    assert_eq!(encoded.bytes, write_whole(&written).unwrap());
    assert_eq!(encoded.read::<R>(), Ok(expected));
}

#[track_caller]
fn reads_itself<T: Serialize + DeserializeOwned + PartialEq + Debug + Clone>(value: T) {
    reads(value.clone(), value);
}

/// Asserts that only the fingerprint keeps the value from decoding.
#[track_caller]
fn refuses<R: DeserializeOwned + Debug>(written: impl Serialize) {
    let encoded = Encoded::write(&written).unwrap();
    read_whole::<R>(&encoded.bytes).expect("the bytes alone decode");
    let error = encoded.read::<R>().unwrap_err();
    assert!(NotRead(&error).is_mismatch(), "{error}");
}

#[test]
fn wider_numbers_are_accepted() {
    reads(7_u16, 7_u32);
    reads(7_u16, 7_u64);
    reads(7_u32, 7_u128);
    reads(7_u64, 7_u16);
    reads(7_usize, 7_u32);
    reads(-7_i16, -7_i32);
    reads(-7_i32, -7_i64);
    reads(-7_i64, -7_i128);
    reads(-7_isize, -7_i16);
    reads(NonZeroU32::MIN, 1_u64);
    reads(Wrapping(3_u32), 3_u32);
    reads(vec![1_u16, 2], vec![1_u64, 2]);
    reads(TRANSFER, Wider { from: 1, to: 2 });
    reads(Order::Sell(5), WiderOrder::Sell(5));
}

#[test]
fn references_and_containers_of_one_layout_are_accepted() {
    reads((&5_u32, &&6_u32), (5_u32, 6_u32));
    reads(Box::new(5_u32), Arc::new(5_u32));
    reads(Rc::new(TRANSFER), Box::new(TRANSFER));
    reads("text", String::from("text"));
    reads(Cow::Borrowed("text"), Box::<str>::from("text"));
    reads(String::from("text"), Arc::<str>::from("text"));
    reads('é', String::from("é"));
    reads(format_args!("{}", 5), String::from("5"));
    reads(Path::new("a/b"), PathBuf::from("a/b"));
    reads(&[1_u32, 2][..], vec![1_u32, 2]);
    reads(vec![1_u32, 2], VecDeque::from([1_u32, 2]));
    reads(LinkedList::from([1_u32, 2]), BTreeSet::from([1_u32, 2]));
    reads(&["a", "b"][..], vec![String::from("a"), "b".into()]);
    reads(vec![1_u8, 2], Bytes::from_static(&[1, 2]));
    reads(Bytes::from_static(&[1, 2]), vec![1_u8, 2]);
    reads(&b"ab"[..], Bytes::from_static(b"ab"));
    reads("ab", b"ab".to_vec());
    reads(vec![(1_u32, true)], BTreeMap::from([(1_u32, true)]));
    reads(BTreeMap::from([("a", 1_u32)]), vec![(String::from("a"), 1_u32)]);
    reads([1_u32, 2], (1_u32, 2_u32));
    reads((1_u32, 2_u32), TRANSFER);
    reads(TRANSFER, Pair(1, 2));
    reads(5_u32, Id(5));
    reads(Transparent { count: 5 }, 5_u32);
    reads((), Unit);
    reads(PhantomData::<u8>, ());
    reads(None::<&str>, None::<u32>);
    reads(Vec::<i32>::new(), Vec::<u32>::new());
}

#[test]
fn renames_aliases_and_appended_variants_are_accepted() {
    reads(TRANSFER, Renamed { source: 1, target: 2 });
    reads(TRANSFER, HalfRenamed { from: 1, target: 2 });
    reads(TRANSFER, Aliased { source: 1, target: 2 });
    reads(Aliased { source: 1, target: 2 }, TRANSFER);
    reads(TRANSFER, SameNames { a: 1, b: 2 });
    reads(TRANSFER, Skipping { from: 1, cache: 0, to: 2 });
    reads(Skipping { from: 1, cache: 9, to: 2 }, TRANSFER);
    reads(Order::Sell(5), Appended::Sell(5));
    reads(Appended::Sell(5), Order::Sell(5));
    reads(Order::Buy(5), Inserted::Buy(5));
    reads(Order::Sell(5), OtherNames::Offer(5));
    reads(Order::Buy(5), OldNames::Purchase(5));
    reads(Order::Sell(5), OldNames::Offer(5));
    reads(OldNames::Offer(5), Order::Sell(5));
    reads(Order::Buy(5), WithAliases::Buy(5));
    reads(Order::Sell(5), WithAliases::Sell(5));
    reads(Order::Sell(5), LowerCase::Sell(5));
    reads(Levels::High, Level::High);
    reads(Levels::Highest, OpenLevel::Unknown);
    reads_itself(Aliased { source: 1, target: 2 });
    reads_itself(vec![Aliased { source: 1, target: 2 }; 66_482]);
    reads(vec![TRANSFER; 83_373], vec![HalfRenamed { from: 1, target: 2 }; 83_373]);
    reads_itself(OldNames::Offer(5));
    reads_itself(SkipsLast::Delete(7));
}

#[test]
fn a_type_reads_its_own_values() {
    reads_itself((true, -1_i8, 1_u8, 1.5_f32, 1.5_f64, 'a'));
    reads_itself(Some(Some(())));
    reads_itself(vec![Shapes::Point, Shapes::Circle(1.0), Shapes::Line(1, 2)]);
    reads_itself(Shapes::Box { width: 1, height: 2 });
    reads_itself(Tree::Node(vec![Tree::Leaf(1), Tree::Node(vec![Tree::Leaf(2)])]));
    reads_itself(vec![Ok::<_, Level>(Order::Buy(1)), Err(Level::High), Ok(Order::Sell(2))]);
    reads_itself((Duration::from_millis(1_500), UNIX_EPOCH));
    reads_itself((1_u32..2, 1_i64..=2, Bound::Excluded(3_u16)));
    reads_itself([IpAddr::from(Ipv4Addr::LOCALHOST), Ipv6Addr::LOCALHOST.into()]);
    reads_itself(SocketAddr::from((Ipv6Addr::LOCALHOST, 80)));
    reads_itself(CString::from(c"text"));
    reads_itself(std::ffi::OsString::from("text"));
    reads_itself(Converted(5));
    reads(Converted(5), 5_u32);

    reads_itself(NodeId::from_u64(u64::MAX));
    reads_itself(NodeName::new("a@b").unwrap());
    reads_itself(ProcessName::new("shop").unwrap());
    reads_itself([ExitReason::Normal, ExitReason::from_text("why"), ExitReason::panicked("bug")]);
    let encoded = Encoded::write(&SelfDescribing(TRANSFER)).unwrap();
    assert_eq!(encoded.read::<SelfDescribing<Transfer>>().unwrap().0, TRANSFER);
}

#[test]
fn with_and_collect_str_and_the_types_of_other_crates_are_accepted() {
    reads_itself(AsText { port: 80 });
    reads(AsText { port: 80 }, Text { port: "80".into() });
    reads(Text { port: "80".into() }, AsText { port: 80 });

    let id = Uuid::from_u128(0x1234_5678_9abc_def0_1234_5678_9abc_def0);
    reads_itself(id);
    reads(id, id.as_bytes().to_vec());
    reads_itself(Compact { id });
    reads(Compact { id }, Array { id: id.into_bytes() });

    let at = DateTime::from_timestamp(1_700_000_000, 0).unwrap();
    reads_itself(at);
    reads(at, at.fixed_offset());
    reads(at, String::from("2023-11-14T22:13:20Z"));
    reads_itself((at.naive_utc(), at.time(), NaiveDate::MIN));
    reads_itself((TimeDelta::milliseconds(-1_500), Weekday::Tue));
    reads_itself(Seconds { at });
    reads(Seconds { at }, SignedSeconds { at: 1_700_000_000 });

    reads_itself(SmallVec::<[Order; 2]>::from_vec(vec![Order::Buy(1); 3]));
    reads(SmallVec::from_buf([1_u32, 2]), vec![1_u32, 2]);
    reads(Bytes::from_static(&[1, 2]), SmallVec::from_buf([1_u8, 2]));
}

#[test]
fn another_signedness_or_kind_of_number_is_refused() {
    refuses::<u32>(21);
    refuses::<i32>(21_u32);
    refuses::<u64>(21_i64);
    refuses::<usize>(21);
    refuses::<u8>(21);
    refuses::<u16>(21_u8);
    refuses::<u8>(21_u16);
    refuses::<i8>(200_u8);
    refuses::<i16>(2_i8);
    refuses::<u8>(true);
    refuses::<bool>(1_u32);
    refuses::<f32>([1_u8, 2, 3, 4]);
    refuses::<f64>((1.0_f32, 2.0_f32));
    refuses::<Vec<u32>>(vec![1, 2]);
    refuses::<Option<u32>>(Some(1));
    refuses::<(u32, u32)>((1_u32, 2));
    refuses::<BTreeMap<u32, u32>>(BTreeMap::from([(1, 2_u32)]));
    refuses::<Id>(21);
    refuses::<Signed>(TRANSFER);
    refuses::<SignedOrder>(Order::Buy(2));
    refuses::<UnsignedSeconds>(Seconds { at: DateTime::UNIX_EPOCH });
    refuses::<SmallVec<[u32; 2]>>(vec![1, 2]);
}

#[test]
fn another_layout_is_refused() {
    refuses::<Vec<u32>>(Some(5_u32));
    refuses::<Option<u32>>(vec![5_u32]);
    refuses::<Vec<u32>>((1_u32, 5_u32));
    refuses::<Vec<u32>>([1_u32, 5]);
    refuses::<Vec<u32>>("ab");
    refuses::<String>(0_u32);
    refuses::<Option<u32>>(false);
    refuses::<Order>((1_u32, 5_u32));
    refuses::<Order>(Some(5_u32));
    refuses::<Level>(true);
    refuses::<u32>(Level::High);
    refuses::<One>(5_u32);
    refuses::<Three>((TRANSFER, 3_u32));
    refuses::<(u32, (u32, u32))>(((1_u32, 2_u32), 3_u32));
}

#[test]
fn moved_fields_and_variants_are_refused() {
    refuses::<Swapped>(TRANSFER);
    refuses::<Rotated>(Three { a: 1, b: 2, c: 3 });
    refuses::<Vec<Swapped>>(vec![TRANSFER; 256]);
    refuses::<Option<(u8, Swapped)>>(Some((1_u8, TRANSFER)));
    refuses::<TurnedBox>(Shapes::Box { width: 1, height: 2 });
    refuses::<Inserted>(Order::Sell(5));
    refuses::<Reordered>(Order::Buy(5));
    refuses::<Removed>(Order::Sell(5));
    refuses::<Reused>(Order::Buy(5));
    refuses::<Inverted>(Level::Low);
    refuses::<SkipsFirst>(SkipsFirst::Read(7));
    refuses::<Result<Inserted, ()>>(Ok::<_, ()>(Order::Sell(5)));
    refuses::<Vec<Inserted>>([vec![Order::Buy(1); 100], vec![Order::Sell(5)]].concat());
}

#[test]
fn the_error_names_the_likely_causes() {
    let error = Encoded::write(&21).unwrap().read::<u32>().unwrap_err();
    let text = NotRead(&error).to_string();
    assert!(text.contains("21_u32") && text.contains("#[serde(skip)]"), "{text}");
}
