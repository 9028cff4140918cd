//! A deserializer adapter that limits the nesting [`Depth`] of application values, in any format.
//!
//! Malformed input for a recursive type could otherwise overflow the stack. The protocol's own
//! types are not recursive, so they bypass the adapter.
//!
//! The same adapter shows each serde call to a [`Check`], because a second one would double the generic code.

use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use serde::de::{
    DeserializeSeed, Deserializer, EnumAccess, Error, MapAccess, SeqAccess, VariantAccess, Visitor,
};

use super::depth::{Depth, TOO_DEEP};
use super::fingerprint::Kind;

/// Wraps a deserializer, and in turn each visitor, access and seed that can reach a nested value.
pub(crate) struct Limited<T, C = ()> {
    inner: T,
    depth: Depth,
    check: C,
}

/// What the elements of a container are.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Shape {
    Sequence,
    Tuple,
    Fields(&'static [&'static str]),
    Variants(&'static [&'static str]),
}

impl Shape {
    /// A tuple of one element equals that element.
    #[inline]
    const fn of_tuple(len: usize) -> Self {
        if len == 1 { Self::Sequence } else { Self::Tuple }
    }
}

/// Observes the serde calls that decode a value. `()` ignores them. It is copied into each stack frame of a nested
/// value, so what only a container needs is a type of its own.
pub(crate) trait Check: Copy {
    type Container: ContainerCheck<Element = Self>;

    #[inline]
    fn on_kind(self, _: Kind) {}

    fn within(self, shape: Shape) -> Self::Container;
}

/// Observes the elements of one container.
pub(crate) trait ContainerCheck {
    type Element: Check;

    fn element(&self) -> Self::Element;

    /// The next element is about to be decoded, if there is one.
    #[inline]
    fn before_element(&self) {}

    /// The next element is decoded.
    #[inline]
    fn on_element(&self) {}

    /// Decodes the identifier of a variant.
    #[inline]
    fn variant<'de, S: DeserializeSeed<'de>, D: Deserializer<'de>>(
        &self,
        seed: S,
        from: D,
    ) -> Result<S::Value, D::Error> {
        seed.deserialize(from)
    }
}

impl Check for () {
    type Container = ();

    #[inline]
    fn within(self, _: Shape) {}
}

impl ContainerCheck for () {
    type Element = ();

    #[inline]
    fn element(&self) {}
}

#[cfg(feature = "erlang")]
impl<T> Limited<T> {
    #[inline]
    pub(crate) fn new(inner: T) -> Self {
        Self::checking(inner, ())
    }
}

impl<T, C> Limited<T, C> {
    #[inline]
    pub(super) fn checking(inner: T, check: C) -> Self {
        Self { inner, depth: Depth::default(), check }
    }

    /// Wraps `inner` at the current depth.
    #[inline]
    fn wrap<U, K>(&self, inner: U, check: K) -> Limited<U, K> {
        Limited { inner, depth: self.depth, check }
    }
}

#[cold]
fn too_deep<T, E: Error>() -> Result<T, E> {
    Err(E::custom(TOO_DEEP))
}

/// Forwards the methods for scalars. For ignored values, the format itself limits the depth.
macro_rules! leaves {
    ($($method:ident $(=> $kind:ident)?,)*) => {
        $(#[inline]
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
            $(self.check.on_kind(Kind::$kind);)?
            self.inner.$method(visitor)
        })*
    };
}

macro_rules! containers {
    ($($method:ident($($name:ident: $type:ty),*) $(=> $kind:ident)?, within $shape:expr;)*) => {
        $(#[inline]
        fn $method<V: Visitor<'de>>(
            self,
            $($name: $type,)*
            visitor: V,
        ) -> Result<V::Value, Self::Error> {
            $(self.check.on_kind(Kind::$kind);)?
            let container = self.check.within($shape);
            self.inner.$method($($name,)* Limited { inner: Visit(visitor), depth: self.depth, check: &container })
        })*
    };
}

impl<'de, D: Deserializer<'de>, C: Check> Deserializer<'de> for Limited<D, C> {
    type Error = D::Error;

    leaves! {
        deserialize_bool => Bool, deserialize_f32 => F32, deserialize_f64 => F64,
        deserialize_i8 => I8, deserialize_i16 => Signed, deserialize_i32 => Signed,
        deserialize_i64 => Signed, deserialize_i128 => Signed,
        deserialize_u8, deserialize_u16 => Unsigned, deserialize_u32 => Unsigned,
        deserialize_u64 => Unsigned, deserialize_u128 => Unsigned,
        deserialize_char => Sequence, deserialize_str => Sequence, deserialize_string => Sequence,
        deserialize_bytes => Sequence, deserialize_byte_buf => Sequence,
        deserialize_unit, deserialize_identifier, deserialize_ignored_any,
    }

    containers! {
        deserialize_any(), within Shape::Sequence;
        deserialize_option() => Option, within Shape::Sequence;
        deserialize_seq() => Sequence, within Shape::Sequence;
        deserialize_map() => Sequence, within Shape::Tuple;
        deserialize_tuple(len: usize), within Shape::of_tuple(len);
        deserialize_unit_struct(name: &'static str), within Shape::Sequence;
        deserialize_newtype_struct(name: &'static str), within Shape::Sequence;
        deserialize_tuple_struct(name: &'static str, len: usize), within Shape::of_tuple(len);
        deserialize_struct(name: &'static str, fields: &'static [&'static str]), within Shape::Fields(fields);
        deserialize_enum(name: &'static str, variants: &'static [&'static str]), within Shape::Variants(variants);
    }

    #[inline]
    fn is_human_readable(&self) -> bool {
        self.inner.is_human_readable()
    }
}

/// Distinguishes a visitor from the other types that [`Limited`] wraps.
struct Visit<V>(V);

macro_rules! visits {
    ($($method:ident: $type:ty),* $(,)?) => {
        $(#[inline]
        fn $method<E: Error>(self, value: $type) -> Result<V::Value, E> {
            self.inner.0.$method(value)
        })*
    };
}

impl<'de, V: Visitor<'de>, C: ContainerCheck> Visitor<'de> for Limited<Visit<V>, &C> {
    type Value = V::Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.0.expecting(f)
    }

    visits! {
        visit_bool: bool, visit_char: char, visit_f32: f32, visit_f64: f64,
        visit_i8: i8, visit_i16: i16, visit_i32: i32, visit_i64: i64, visit_i128: i128,
        visit_u8: u8, visit_u16: u16, visit_u32: u32, visit_u64: u64, visit_u128: u128,
        visit_str: &str, visit_borrowed_str: &'de str, visit_string: String,
        visit_bytes: &[u8], visit_borrowed_bytes: &'de [u8], visit_byte_buf: Vec<u8>,
    }

    #[inline]
    fn visit_unit<E: Error>(self) -> Result<V::Value, E> {
        self.inner.0.visit_unit()
    }

    #[inline]
    fn visit_none<E: Error>(self) -> Result<V::Value, E> {
        self.inner.0.visit_none()
    }

    #[inline]
    fn visit_some<D: Deserializer<'de>>(self, from: D) -> Result<V::Value, D::Error> {
        let Some(depth) = self.depth.descend() else { return too_deep() };
        self.inner.0.visit_some(Limited { inner: from, depth, check: self.check.element() })
    }

    #[inline]
    fn visit_newtype_struct<D: Deserializer<'de>>(self, from: D) -> Result<V::Value, D::Error> {
        let Some(depth) = self.depth.descend() else { return too_deep() };
        self.inner.0.visit_newtype_struct(Limited {
            inner: from,
            depth,
            check: self.check.element(),
        })
    }

    #[inline]
    fn visit_seq<A: SeqAccess<'de>>(self, access: A) -> Result<V::Value, A::Error> {
        let Some(depth) = self.depth.descend() else { return too_deep() };
        self.inner.0.visit_seq(Limited { inner: access, depth, check: self.check })
    }

    #[inline]
    fn visit_map<A: MapAccess<'de>>(self, access: A) -> Result<V::Value, A::Error> {
        let Some(depth) = self.depth.descend() else { return too_deep() };
        self.inner.0.visit_map(Limited { inner: access, depth, check: self.check })
    }

    #[inline]
    fn visit_enum<A: EnumAccess<'de>>(self, access: A) -> Result<V::Value, A::Error> {
        self.inner.0.visit_enum(Limited { inner: access, depth: self.depth, check: self.check })
    }
}

impl<'de, S: DeserializeSeed<'de>, C: Check> DeserializeSeed<'de> for Limited<S, C> {
    type Value = S::Value;

    #[inline]
    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<S::Value, D::Error> {
        self.inner.deserialize(Limited { inner: from, depth: self.depth, check: self.check })
    }
}

impl<'de, A: SeqAccess<'de>, C: ContainerCheck> SeqAccess<'de> for Limited<A, &C> {
    type Error = A::Error;

    #[inline]
    fn next_element_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, A::Error> {
        let seed = self.wrap(seed, self.check.element());
        self.check.before_element();
        let element = self.inner.next_element_seed(seed);
        if let Ok(Some(_)) = element {
            self.check.on_element();
        }
        element
    }

    #[inline]
    fn size_hint(&self) -> Option<usize> {
        self.inner.size_hint()
    }
}

impl<'de, A: MapAccess<'de>, C: ContainerCheck> MapAccess<'de> for Limited<A, &C> {
    type Error = A::Error;

    #[inline]
    fn next_key_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, A::Error> {
        let seed = self.wrap(seed, self.check.element());
        let key = self.inner.next_key_seed(seed);
        if let Ok(Some(_)) = key {
            self.check.on_element();
        }
        key
    }

    #[inline]
    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, A::Error> {
        let seed = self.wrap(seed, self.check.element());
        let value = self.inner.next_value_seed(seed);
        self.check.on_element();
        value
    }

    #[inline]
    fn size_hint(&self) -> Option<usize> {
        self.inner.size_hint()
    }
}

impl<'de, A: EnumAccess<'de>, C: ContainerCheck> EnumAccess<'de> for Limited<A, &C> {
    type Error = A::Error;
    type Variant = Limited<A::Variant, C::Element>;

    #[inline]
    fn variant_seed<S: DeserializeSeed<'de>>(
        self,
        seed: S,
    ) -> Result<(S::Value, Self::Variant), A::Error> {
        let Self { inner, depth, check } = self;
        let (name, inner) = inner.variant_seed(Identifier(seed, check))?;
        Ok((name, Limited { inner, depth, check: check.element() }))
    }
}

/// The seed of a variant's identifier.
struct Identifier<'a, S, C>(S, &'a C);

impl<'de, S: DeserializeSeed<'de>, C: ContainerCheck> DeserializeSeed<'de>
    for Identifier<'_, S, C>
{
    type Value = S::Value;

    #[inline]
    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<S::Value, D::Error> {
        self.1.variant(self.0, from)
    }
}

impl<'de, A: VariantAccess<'de>, C: Check> VariantAccess<'de> for Limited<A, C> {
    type Error = A::Error;

    containers! {
        tuple_variant(len: usize), within Shape::of_tuple(len);
        struct_variant(fields: &'static [&'static str]), within Shape::Fields(fields);
    }

    #[inline]
    fn unit_variant(self) -> Result<(), A::Error> {
        self.inner.unit_variant()
    }

    #[inline]
    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, A::Error> {
        let Some(depth) = self.depth.descend() else { return too_deep() };
        self.inner.newtype_variant_seed(Limited { inner: seed, depth, check: self.check })
    }
}
