//! Limits the nesting depth of application values.
//!
//! serde deserializes a recursive type recursively, so malformed input could overflow the stack and
//! abort the program. Serializers count levels in the same way as deserializers, so that the sender
//! rejects a value that the receiver would reject.

/// The maximum nesting depth. Each struct, tuple, sequence, map, `Some` and variant with fields is
/// one level.
pub(super) const MAX_LEVELS: u16 = 512;

/// The maximum stack use for one value, in bytes: half of a Rust thread's default stack. Types with
/// large stack frames, such as those with long arrays, would overflow before [`MAX_LEVELS`].
const MAX_STACK: u32 = 1 << 20;

/// Stack use is measured only from this level on, so that shallow values cost only a counter.
const MEASURED_FROM: u16 = 16;

/// The error message for a value that exceeds these limits.
pub(super) const TOO_DEEP: &str = "the value is nested too deeply; make it flatter";

/// The current nesting depth of a serializer or deserializer.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Depth {
    level: u16,
    /// The low bits of an address in the stack at level [`MEASURED_FROM`]. Each stack frame has copies of this.
    stack_start: u32,
}

impl Depth {
    /// Returns the depth one level further down, or `None` if that exceeds a limit.
    #[inline]
    pub(super) fn descend(self) -> Option<Self> {
        let below = Self { level: self.level + 1, ..self };
        if below.level < MEASURED_FROM { Some(below) } else { below.check_limits() }
    }

    #[cold]
    #[inline(never)]
    fn check_limits(mut self) -> Option<Self> {
        let here = core::ptr::from_ref(&self.level).addr() as u32;
        if self.level == MEASURED_FROM {
            self.stack_start = here;
        }
        let used = (here.wrapping_sub(self.stack_start) as i32).unsigned_abs();
        (self.level <= MAX_LEVELS && used <= MAX_STACK).then_some(self)
    }
}

#[cfg(test)]
mod tests {
    use alloc::boxed::Box;
    use alloc::collections::BTreeMap;
    use alloc::vec;
    use alloc::vec::Vec;

    use serde::de::DeserializeOwned;
    use serde::{Deserialize, Serialize};

    use super::*;
    use crate::erlang::term::{Term, from_term};
    use crate::types::{NotWritten, read_whole, write_whole};

    /// A type that recurses through every kind of container in serde's data model.
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum Tree {
        Newtype(Box<Self>),
        Tuple(Box<Self>, ()),
        Struct { inner: Box<Self> },
        Option(Option<Box<Self>>),
        List(Vec<Self>),
        Map(BTreeMap<u8, Self>),
        Pair(Box<(Self, ())>),
        Named(Box<Named>),
        Wrapped(Box<Wrapped>),
        Leaf,
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Named {
        inner: Tree,
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Wrapped(Tree);

    /// Wraps a tree in another tree.
    type Wrap = fn(Tree) -> Tree;

    /// Each kind of nesting, with the number of levels that it adds.
    const NESTINGS: [(Wrap, u16); 9] = [
        (|tree| Tree::Newtype(Box::new(tree)), 1),
        (|tree| Tree::Tuple(Box::new(tree), ()), 1),
        (|tree| Tree::Struct { inner: Box::new(tree) }, 1),
        (|tree| Tree::Option(Some(Box::new(tree))), 2),
        (|tree| Tree::List(vec![tree]), 2),
        (|tree| Tree::Map(BTreeMap::from([(0, tree)])), 2),
        (|tree| Tree::Pair(Box::new((tree, ()))), 2),
        (|inner| Tree::Named(Box::new(Named { inner })), 2),
        (|tree| Tree::Wrapped(Box::new(Wrapped(tree))), 2),
    ];

    fn is_too_deep<T: DeserializeOwned>(bytes: &[u8]) -> bool {
        matches!(read_whole::<T>(bytes), Err(postcard::Error::SerdeDeCustom))
    }

    #[test]
    fn serialization_and_deserialization_have_the_same_depth_limit() {
        for (kind, (wrap, levels)) in NESTINGS.into_iter().enumerate() {
            // Pad with newtypes, whose stack frames are small, so that debug builds fit the stack.
            let rest = (0..MAX_LEVELS - levels).fold(Tree::Leaf, |tree, _| NESTINGS[0].0(tree));
            let deepest = wrap(rest);
            let bytes = write_whole(&deepest).unwrap();
            assert!(read_whole::<Tree>(&bytes).unwrap() == deepest, "{kind}");

            let deeper = NESTINGS[0].0(deepest);
            let error = write_whole(&deeper).unwrap_err();
            assert!(alloc::format!("{}", NotWritten(&error)).contains("nested too deeply"));
            assert!(is_too_deep::<Tree>(&postcard::to_allocvec(&deeper).unwrap()), "{kind}");
        }
    }

    #[test]
    fn unbounded_nesting_of_any_kind_is_an_error() {
        for (kind, (wrap, _)) in NESTINGS.into_iter().enumerate() {
            let mut level = postcard::to_allocvec(&wrap(Tree::Leaf)).unwrap();
            // Without the byte of the leaf, the rest opens a nesting that can be repeated.
            level.pop();
            assert!(is_too_deep::<Tree>(&level.repeat(200_000)), "{kind}");
        }
    }

    #[test]
    fn large_stack_frames_do_not_overflow_the_stack() {
        #[derive(Deserialize)]
        #[expect(dead_code, reason = "no value is ever read completely")]
        struct Large {
            next: Option<Box<Self>>,
            data: [[u64; 32]; 16],
        }
        assert!(is_too_deep::<Large>(&[1; 10_000]));
    }

    /// `Some` and newtypes consume no input, so the term's own depth does not limit the recursion.
    #[test]
    fn reading_an_erlang_term_is_bounded() {
        #[derive(Debug, Deserialize)]
        #[expect(dead_code, reason = "no value is ever read completely")]
        struct Chain(Option<Box<Self>>);
        let error = from_term::<Chain>(Term::Integer(1)).unwrap_err();
        assert_eq!(alloc::format!("{error}"), TOO_DEEP);
    }
}
