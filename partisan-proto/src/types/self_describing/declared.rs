//! Types that are self-describing by their declaration.
//!
//! Such a type writes itself as [`SelfDescribing`] of its derived form. Within another self-describing
//! message it writes only the derived form, so that the bound on the depth holds for recursive types. It asks
//! for that by a newtype struct with the name [`DECLARED`], which all other formats pass through.

use core::fmt;
use core::marker::PhantomData;

use serde::de::{DeserializeOwned, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{DECLARED, SelfDescribing};

/// Declares structs and enums that travel as [`SelfDescribing`] does, without a
/// wrapper: they can gain and lose fields between the releases of your application.
///
/// ```
/// use partisan_proto::types::{read_whole, write_whole};
///
/// mod old {
///     partisan_proto::self_describing! {
///         #[derive(Debug, PartialEq)]
///         pub struct Order { pub item: String }
///     }
/// }
///
/// partisan_proto::self_describing! {
///     struct Order { item: String, count: Option<u32> }
/// }
///
/// let payload = write_whole(&Order { item: "pen".into(), count: Some(3) })?;
/// assert_eq!(read_whole::<old::Order>(&payload)?, old::Order { item: "pen".into() });
/// # Ok::<(), postcard::Error>(())
/// ```
///
/// The macro derives `Serialize` and `Deserialize`, so your crate must depend on `serde`, and may use its
/// attributes. The bytes are those of `SelfDescribing(value)`, so a program can change from one to the other.
/// A text format such as JSON gets the plain value.
///
/// It takes enums, unit structs and structs with named fields, without generic parameters. Wrap other types.
/// The types of the fields need no declaration. A unit struct cannot gain fields: write `struct Ping {}` for that.
///
/// In a hand-written `impl`, call `<Order as Deserialize>::deserialize`: `Order::deserialize` reads the plain
/// form. With `#[serde(try_from = "Raw")]`, give `Raw` the same name by `#[serde(rename = "Order")]`.
#[macro_export]
macro_rules! self_describing {
    ($($(#[$attribute:meta])* $visibility:vis $kind:ident $name:ident $body:tt)*) => {$(
        // With `remote`, serde derives inherent functions and leaves the traits to the code below.
        #[derive(::serde::Serialize, ::serde::Deserialize)]
        #[serde(remote = "Self")]
        $(#[$attribute])*
        $visibility $kind $name $body

        const _: () = {
            use ::core::result::Result;

            struct __Derived<T>(T);

            impl ::serde::Serialize for __Derived<&$name> {
                fn serialize<__S: ::serde::Serializer>(&self, to: __S) -> Result<__S::Ok, __S::Error> {
                    $name::serialize(self.0, to)
                }
            }

            impl<'de> ::serde::Deserialize<'de> for __Derived<$name> {
                fn deserialize<__D: ::serde::Deserializer<'de>>(from: __D) -> Result<Self, __D::Error> {
                    $name::deserialize(from).map(Self)
                }
            }

            impl ::serde::Serialize for $name {
                fn serialize<__S: ::serde::Serializer>(&self, to: __S) -> Result<__S::Ok, __S::Error> {
                    $crate::types::write_declared(__Derived(self), to)
                }
            }

            impl<'de> ::serde::Deserialize<'de> for $name {
                fn deserialize<__D: ::serde::Deserializer<'de>>(from: __D) -> Result<Self, __D::Error> {
                    $crate::types::read_declared(from).map(|derived: __Derived<Self>| derived.0)
                }
            }
        };
    )*};
    ($($other:tt)*) => {
        ::core::compile_error!(
            "`self_describing!` takes no tuple structs and no generics; name the fields, or send `SelfDescribing(value)`"
        );
    };
}

/// Writes the derived form of a type of [`self_describing!`]; only for that macro.
pub fn write_declared<S: Serializer>(derived: impl Serialize, to: S) -> Result<S::Ok, S::Error> {
    to.serialize_newtype_struct(DECLARED, &SelfDescribing(derived))
}

/// Reads the derived form of a type of [`self_describing!`]; only for that macro.
pub fn read_declared<'de, T: DeserializeOwned, D: Deserializer<'de>>(
    from: D,
) -> Result<T, D::Error> {
    if from.is_human_readable() {
        return T::deserialize(from);
    }
    from.deserialize_newtype_struct(DECLARED, Declared(PhantomData))
}

struct Declared<T>(PhantomData<T>);

impl<'de, T: DeserializeOwned> Visitor<'de> for Declared<T> {
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a self-describing message")
    }

    fn visit_newtype_struct<D: Deserializer<'de>>(self, from: D) -> Result<T, D::Error> {
        SelfDescribing::deserialize(from).map(|SelfDescribing(value)| value)
    }

    /// The reader of self-describing messages answers in this way.
    fn visit_some<D: Deserializer<'de>>(self, from: D) -> Result<T, D::Error> {
        T::deserialize(from)
    }
}
