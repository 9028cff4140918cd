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
use partisan_proto::types::{NotRead, ReadError, read_whole, write_checked, write_whole};
use partisan_proto::{ExitReason, NodeId, NodeName, ProcessName, SelfDescribing};
use serde::de::{DeserializeOwned, EnumAccess, VariantAccess, Visitor};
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
    struct OneAliased { #[serde(alias = "count")] amount: u32 }
    #[serde(try_from = "String")] struct Email { address: String }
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
    enum AliasAndMore { #[serde(alias = "Bid")] Buy(u32), Sell(u32), Cancel(u32) }
    enum Reused { Purchase(u32), Sell(u32), Buy(u32) }
    enum WiderOrder { Buy(u64), Sell(u64) }
    enum SignedOrder { Buy(i32), Sell(i32) }
    #[serde(rename_all = "snake_case")] enum LowerCase { Buy(u32), Sell(u32) }
    #[allow(dead_code)] enum SkipsFirst { #[serde(skip)] Local, Read(u32), Delete(u32) }
    #[allow(dead_code)] enum SkipsLast { Read(u32), Delete(u32), #[serde(skip)] Local }
    enum SameVariants { #[serde(rename = "Buy")] Purchase(u32), #[serde(rename = "Sell")] Offer(u32) }
    enum AliasedLowerCase { Buy(u32), #[serde(rename(serialize = "sell"), alias = "sell")] Sell(u32) }
    enum Far { A, B, C, D, E }
    enum AliasedOpenLevel { #[serde(alias = "Least", alias = "Lowest")] Low, High, #[serde(other)] Unknown }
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

/// An enum with an alias, whose identifier is no enum, as behind erased-serde.
#[derive(Clone, Debug, PartialEq, Serialize)]
enum Wrapped {
    Buy,
    Sell,
}

impl<'de> Deserialize<'de> for Wrapped {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        #[derive(Deserialize)]
        #[serde(variant_identifier)]
        enum Variant {
            #[serde(alias = "Purchase")]
            Buy,
            Sell,
        }

        #[derive(Deserialize)]
        #[serde(transparent)]
        struct Erased(Variant);

        struct Visit;

        impl<'de> Visitor<'de> for Visit {
            type Value = Wrapped;

            fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str("an order")
            }

            fn visit_enum<A: EnumAccess<'de>>(self, access: A) -> Result<Wrapped, A::Error> {
                let (Erased(variant), content) = access.variant()?;
                content.unit_variant()?;
                Ok(if matches!(variant, Variant::Buy) { Wrapped::Buy } else { Wrapped::Sell })
            }
        }

        from.deserialize_enum("Wrapped", &["Buy", "Purchase", "Sell"], Visit)
    }
}

impl TryFrom<String> for Email {
    type Error = &'static str;

    fn try_from(address: String) -> Result<Self, Self::Error> {
        if address.contains('@') { Ok(Self { address }) } else { Err("no address") }
    }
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

/// Takes the rows of the table.
pub(super) trait Table {
    fn reads<R: DeserializeOwned + PartialEq + Debug>(
        &mut self,
        written: impl Serialize,
        expected: R,
    );

    /// Only the fingerprint keeps this value from decoding.
    fn refuses<R: DeserializeOwned + Debug>(&mut self, written: impl Serialize);

    #[track_caller]
    fn reads_itself<T: Serialize + DeserializeOwned + PartialEq + Debug + Clone>(
        &mut self,
        value: T,
    ) {
        self.reads(value.clone(), value);
    }
}

/// Checks each row without a node.
struct Direct;

impl Table for Direct {
    #[track_caller]
    fn reads<R: DeserializeOwned + PartialEq + Debug>(
        &mut self,
        written: impl Serialize,
        expected: R,
    ) {
        let payload = write_checked(&written).unwrap();
        assert!(payload.starts_with(&write_whole(&written).unwrap()));
        assert_eq!(read_whole::<R>(&payload), Ok(expected));
    }

    #[track_caller]
    fn refuses<R: DeserializeOwned + Debug>(&mut self, written: impl Serialize) {
        read_whole::<R>(&write_whole(&written).unwrap()).expect("the bytes alone decode");
        let error = read_whole::<R>(&write_checked(&written).unwrap()).unwrap_err();
        assert!(NotRead(&error).is_mismatch(), "{error}");
    }
}

/// Passes all rows to `table`.
pub(super) fn rows(table: &mut impl Table) {
    wider_numbers(table);
    references_and_containers_of_one_layout(table);
    renames_aliases_and_appended_variants(table);
    own_values(table);
    with_and_collect_str_and_the_types_of_other_crates(table);
    another_signedness_or_kind_of_number(table);
    another_layout(table);
    moved_fields_and_moved_or_unknown_variants(table);
}

fn wider_numbers(table: &mut impl Table) {
    table.reads(7_u16, 7_u32);
    table.reads(7_u16, 7_u64);
    table.reads(7_u32, 7_u128);
    table.reads(7_u64, 7_u16);
    table.reads(7_usize, 7_u32);
    table.reads(-7_i16, -7_i32);
    table.reads(-7_i32, -7_i64);
    table.reads(-7_i64, -7_i128);
    table.reads(-7_isize, -7_i16);
    table.reads(NonZeroU32::MIN, 1_u64);
    table.reads(Wrapping(3_u32), 3_u32);
    table.reads(vec![1_u16, 2], vec![1_u64, 2]);
    table.reads(TRANSFER, Wider { from: 1, to: 2 });
    table.reads(Order::Sell(5), WiderOrder::Sell(5));
}

fn references_and_containers_of_one_layout(table: &mut impl Table) {
    table.reads((&5_u32, &&6_u32), (5_u32, 6_u32));
    table.reads(Box::new(5_u32), Arc::new(5_u32));
    table.reads(Rc::new(TRANSFER), Box::new(TRANSFER));
    table.reads("text", String::from("text"));
    table.reads(Cow::Borrowed("text"), Box::<str>::from("text"));
    table.reads(String::from("text"), Arc::<str>::from("text"));
    table.reads('é', String::from("é"));
    table.reads(format_args!("{}", 5), String::from("5"));
    table.reads(Path::new("a/b"), PathBuf::from("a/b"));
    table.reads(&[1_u32, 2][..], vec![1_u32, 2]);
    table.reads(vec![1_u32, 2], VecDeque::from([1_u32, 2]));
    table.reads(LinkedList::from([1_u32, 2]), BTreeSet::from([1_u32, 2]));
    table.reads(&["a", "b"][..], vec![String::from("a"), "b".into()]);
    table.reads(vec![1_u8, 2], Bytes::from_static(&[1, 2]));
    table.reads(Bytes::from_static(&[1, 2]), vec![1_u8, 2]);
    table.reads(&b"ab"[..], Bytes::from_static(b"ab"));
    table.reads("ab", b"ab".to_vec());
    table.reads(vec![(1_u32, true)], BTreeMap::from([(1_u32, true)]));
    table.reads(BTreeMap::from([("a", 1_u32)]), vec![(String::from("a"), 1_u32)]);
    table.reads([1_u32, 2], (1_u32, 2_u32));
    table.reads((1_u32, 2_u32), TRANSFER);
    table.reads(TRANSFER, Pair(1, 2));
    table.reads(5_u32, Id(5));
    table.reads(5_u32, One { count: 5 });
    table.reads(One { count: 5 }, (5_u32,));
    table.reads(One { count: 5 }, OneAliased { amount: 5 });
    table.reads(Transparent { count: 5 }, 5_u32);
    table.reads((), Unit);
    table.reads(PhantomData::<u8>, ());
    table.reads(None::<&str>, None::<u32>);
    table.reads(Vec::<i32>::new(), Vec::<u32>::new());
}

fn renames_aliases_and_appended_variants(table: &mut impl Table) {
    table.reads(TRANSFER, Renamed { source: 1, target: 2 });
    table.reads(TRANSFER, HalfRenamed { from: 1, target: 2 });
    table.reads(TRANSFER, Aliased { source: 1, target: 2 });
    table.reads(Aliased { source: 1, target: 2 }, TRANSFER);
    table.reads(TRANSFER, SameNames { a: 1, b: 2 });
    table.reads(TRANSFER, Skipping { from: 1, cache: 0, to: 2 });
    table.reads(Skipping { from: 1, cache: 9, to: 2 }, TRANSFER);
    table.reads(Order::Sell(5), Appended::Sell(5));
    table.reads(Appended::Sell(5), Order::Sell(5));
    table.reads(Order::Buy(5), Inserted::Buy(5));
    table.reads(Order::Buy(5), OldNames::Purchase(5));
    table.reads(Order::Sell(5), OldNames::Offer(5));
    table.reads(Order::Buy(5), WithAliases::Buy(5));
    table.reads(Order::Sell(5), WithAliases::Sell(5));
    table.reads(Order::Sell(5), SameVariants::Offer(5));
    table.reads(SameVariants::Offer(5), Order::Sell(5));
    table.reads_itself(AliasedLowerCase::Sell(5));
    table.reads(Levels::High, Level::High);
    table.reads(Levels::Highest, AliasedOpenLevel::Unknown);
    table.reads(Far::E, OpenLevel::Unknown);
    table.reads(Levels::Highest, OpenLevel::Unknown);
    table.reads_itself(Aliased { source: 1, target: 2 });
    table.reads_itself(OldNames::Offer(5));
    table.reads_itself(SkipsLast::Delete(7));
}

fn own_values(table: &mut impl Table) {
    table.reads_itself((true, -1_i8, 1_u8, 1.5_f32, 1.5_f64, 'a'));
    table.reads_itself(Some(Some(())));
    table.reads_itself(vec![Shapes::Point, Shapes::Circle(1.0), Shapes::Line(1, 2)]);
    table.reads_itself(Shapes::Box { width: 1, height: 2 });
    table.reads_itself(Tree::Node(vec![Tree::Leaf(1), Tree::Node(vec![Tree::Leaf(2)])]));
    table.reads_itself(vec![Ok::<_, Level>(Order::Buy(1)), Err(Level::High), Ok(Order::Sell(2))]);
    table.reads_itself((Duration::from_millis(1_500), UNIX_EPOCH));
    table.reads_itself((1_u32..2, 1_i64..=2, Bound::Excluded(3_u16)));
    table.reads_itself([IpAddr::from(Ipv4Addr::LOCALHOST), Ipv6Addr::LOCALHOST.into()]);
    table.reads_itself(SocketAddr::from((Ipv6Addr::LOCALHOST, 80)));
    table.reads_itself(CString::from(c"text"));
    table.reads_itself(std::ffi::OsString::from("text"));
    table.reads_itself(Converted(5));
    table.reads_itself(Email { address: "a@b".into() });
    table.reads_itself(vec![(Email { address: "a@b".into() }, TRANSFER)]);
    table.reads_itself(vec![Wrapped::Buy, Wrapped::Sell]);
    table.reads(Converted(5), 5_u32);

    table.reads_itself(NodeId::from_u64(u64::MAX));
    table.reads_itself(NodeName::new("a@b").unwrap());
    table.reads_itself(ProcessName::new("shop").unwrap());
    table.reads_itself([
        ExitReason::Normal,
        ExitReason::from_text("why"),
        ExitReason::panicked("bug"),
    ]);
    table.reads_itself(SelfDescribing(TRANSFER));
}

fn with_and_collect_str_and_the_types_of_other_crates(table: &mut impl Table) {
    table.reads_itself(AsText { port: 80 });
    table.reads(AsText { port: 80 }, Text { port: "80".into() });
    table.reads(Text { port: "80".into() }, AsText { port: 80 });

    let id = Uuid::from_u128(0x1234_5678_9abc_def0_1234_5678_9abc_def0);
    table.reads_itself(id);
    table.reads(id, id.as_bytes().to_vec());
    table.reads_itself(Compact { id });
    table.reads(Compact { id }, Array { id: id.into_bytes() });

    let at = DateTime::from_timestamp(1_700_000_000, 0).unwrap();
    table.reads_itself(at);
    table.reads(at, at.fixed_offset());
    table.reads(at, String::from("2023-11-14T22:13:20Z"));
    table.reads_itself((at.naive_utc(), at.time(), NaiveDate::MIN));
    table.reads_itself((TimeDelta::milliseconds(-1_500), Weekday::Tue));
    table.reads_itself(Seconds { at });
    table.reads(Seconds { at }, SignedSeconds { at: 1_700_000_000 });

    table.reads_itself(SmallVec::<[Order; 2]>::from_vec(vec![Order::Buy(1); 3]));
    table.reads(SmallVec::from_buf([1_u32, 2]), vec![1_u32, 2]);
    table.reads(Bytes::from_static(&[1, 2]), SmallVec::from_buf([1_u8, 2]));
}

fn another_signedness_or_kind_of_number(table: &mut impl Table) {
    table.refuses::<u32>(21);
    table.refuses::<i32>(21_u32);
    table.refuses::<u64>(21_i64);
    table.refuses::<usize>(21);
    table.refuses::<u8>(21);
    table.refuses::<u16>(21_u8);
    table.refuses::<u8>(21_u16);
    table.refuses::<i8>(200_u8);
    table.refuses::<i16>(2_i8);
    table.refuses::<u8>(true);
    table.refuses::<bool>(1_u32);
    table.refuses::<f32>([1_u8, 2, 3, 4]);
    table.refuses::<f64>((1.0_f32, 2.0_f32));
    table.refuses::<Vec<u32>>(vec![1, 2]);
    table.refuses::<Option<u32>>(Some(1));
    table.refuses::<(u32, u32)>((1_u32, 2));
    table.refuses::<BTreeMap<u32, u32>>(BTreeMap::from([(1, 2_u32)]));
    table.refuses::<Id>(21);
    table.refuses::<Signed>(TRANSFER);
    table.refuses::<SignedOrder>(Order::Buy(2));
    table.refuses::<UnsignedSeconds>(Seconds { at: DateTime::UNIX_EPOCH });
    table.refuses::<SmallVec<[u32; 2]>>(vec![1, 2]);
}

fn another_layout(table: &mut impl Table) {
    table.refuses::<Vec<u32>>(Some(5_u32));
    table.refuses::<Option<u32>>(vec![5_u32]);
    table.refuses::<Vec<u32>>((1_u32, 5_u32));
    table.refuses::<Vec<u32>>([1_u32, 5]);
    table.refuses::<Vec<u32>>("ab");
    table.refuses::<String>(0_u32);
    table.refuses::<Option<u32>>(false);
    table.refuses::<Order>((1_u32, 5_u32));
    table.refuses::<Order>(Some(5_u32));
    table.refuses::<Level>(true);
    table.refuses::<u32>(Level::High);
    table.refuses::<One>(5);
    table.refuses::<(u8, u32)>((1_u32, 2_u8));
    table.refuses::<Three>((TRANSFER, 3_u32));
    table.refuses::<(u32, (u32, u32))>(((1_u32, 2_u32), 3_u32));
}

fn moved_fields_and_moved_or_unknown_variants(table: &mut impl Table) {
    table.refuses::<Swapped>(TRANSFER);
    table.refuses::<Rotated>(Three { a: 1, b: 2, c: 3 });
    table.refuses::<Vec<Swapped>>(vec![TRANSFER; 256]);
    table.refuses::<Option<(u8, Swapped)>>(Some((1_u8, TRANSFER)));
    table.refuses::<TurnedBox>(Shapes::Box { width: 1, height: 2 });
    table.refuses::<Inserted>(Order::Sell(5));
    table.refuses::<Reordered>(Order::Buy(5));
    table.refuses::<Removed>(Order::Sell(5));
    table.refuses::<Reused>(Order::Buy(5));
    table.refuses::<Inverted>(Level::Low);
    table.refuses::<Order>(Inserted::Cancel(5));
    table.refuses::<AliasAndMore>(Inserted::Sell(5));
    table.refuses::<OtherNames>(Order::Sell(5));
    table.refuses::<Order>(OldNames::Offer(5));
    table.refuses::<LowerCase>(Order::Sell(5));
    table.refuses::<OpenLevel>(Far::B);
    table.refuses::<Result<Result<Result<Order, ()>, ()>, ()>>(Ok::<_, ()>(Ok::<_, ()>(
        Ok::<_, ()>(OtherNames::Purchase(5)),
    )));
    table.refuses::<SkipsFirst>(SkipsFirst::Read(7));
    table.refuses::<Result<Inserted, ()>>(Ok::<_, ()>(Order::Sell(5)));
    table.refuses::<Vec<Inserted>>([vec![Order::Buy(1); 100], vec![Order::Sell(5)]].concat());
}

#[test]
fn compatible_types_are_accepted_and_others_are_refused() {
    rows(&mut Direct);
}

/// With these lengths, a narrower hash of the fields' names would collide.
#[test]
fn long_lists_with_renamed_fields_are_accepted() {
    Direct.reads_itself(vec![Aliased { source: 1, target: 2 }; 66_482]);
    Direct.reads(vec![TRANSFER; 83_373], vec![HalfRenamed { from: 1, target: 2 }; 83_373]);
}

#[test]
fn the_error_names_the_likely_causes() {
    let error = read_whole::<u32>(&write_checked(&21).unwrap()).unwrap_err();
    let error = ReadError::from(error);
    for text in [error.to_string(), format!("{error:?}")] {
        assert!(text.contains("21_u32") && text.contains("#[serde(skip)]"), "{text}");
    }
}
