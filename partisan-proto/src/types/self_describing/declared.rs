//! The `self_describing!` macro, which makes a type self-describing without a wrapper.
//!
//! Such a type serializes as [`SelfDescribing`] around its derived serde representation. Inside
//! another self-describing message it writes only the derived representation, so that the depth
//! limit also holds for recursive types. To signal this to the serializer, it wraps itself in a
//! newtype struct named [`DECLARED`], which is transparent in all other formats.

use core::fmt;
use core::marker::PhantomData;

use serde::de::{DeserializeOwned, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{DECLARED, SelfDescribing};

/// Declares structs and enums that are encoded like [`SelfDescribing`], but need no wrapper. You
/// can add and remove their fields between releases of your application.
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
/// The macro derives `Serialize` and `Deserialize`, so your crate must depend on `serde`, and you
/// can use serde's attributes. The encoding equals that of `SelfDescribing(value)`, so a program
/// can switch between the two. A text format such as JSON gets the plain value.
///
/// The macro accepts enums, unit structs and structs with named fields, without generic parameters.
/// Wrap other types in `SelfDescribing`. The types of the fields do not need the macro. A unit
/// struct cannot gain fields later, so write `struct Ping {}` if it might.
///
/// In a manual `impl`, call `<Order as Deserialize>::deserialize`, because `Order::deserialize`
/// reads the plain representation. With `#[serde(try_from = "Raw")]`, give `Raw` the same name with
/// `#[serde(rename = "Order")]`.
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

/// Serializes a type that [`self_describing!`] declares. Only that macro calls this.
pub fn write_declared<S: Serializer>(derived: impl Serialize, to: S) -> Result<S::Ok, S::Error> {
    to.serialize_newtype_struct(DECLARED, &SelfDescribing(derived))
}

/// Deserializes a type that [`self_describing!`] declares. Only that macro calls this.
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

    /// Called by the CBOR reader to signal that the value is inside a self-describing message.
    fn visit_some<D: Deserializer<'de>>(self, from: D) -> Result<T, D::Error> {
        T::deserialize(from)
    }
}
