//! The bound on how deeply the values of an application are nested.
//!
//! serde reads a recursive type by recursion, so wrong bytes could overflow the stack, which ends
//! the program. Writers count levels as readers do, and refuse values that readers would refuse.

/// The most levels of a value. Each struct, tuple, sequence, map, `Some` and variant with fields is
/// one level.
pub(super) const MAX_LEVELS: u16 = 512;

/// The most bytes of stack for one value: half of the stack of a Rust thread. This bound stops types
/// whose levels are too large for [`MAX_LEVELS`] of them, such as those with long arrays.
const MAX_STACK: usize = 1 << 20;

/// The stack is measured from this level on, so that usual values cost only a counter.
const MEASURED_FROM: u16 = 16;

/// The error message for a value beyond these bounds.
pub(super) const TOO_DEEP: &str = "the value is nested too deeply; make it flatter";

/// The position of a reader or writer within a value.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Depth {
    level: u16,
    /// An address in the stack at level [`MEASURED_FROM`].
    stack_start: usize,
}

impl Depth {
    /// The position one level further down, if that is within the bounds.
    #[inline]
    pub(super) fn descend(self) -> Option<Self> {
        let below = Self { level: self.level + 1, ..self };
        if below.level < MEASURED_FROM { Some(below) } else { below.measured() }
    }

    #[cold]
    #[inline(never)]
    fn measured(mut self) -> Option<Self> {
        let here = core::ptr::from_ref(&self.level).addr();
        if self.level == MEASURED_FROM {
            self.stack_start = here;
        }
        (self.level <= MAX_LEVELS && here.abs_diff(self.stack_start) <= MAX_STACK).then_some(self)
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

    /// A type that is recursive in every way that serde knows.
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

    /// Puts a tree into another.
    type Wrap = fn(Tree) -> Tree;

    /// Each way, with the number of levels that it adds.
    const WAYS: [(Wrap, u16); 9] = [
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
    fn writers_and_readers_have_the_same_bound() {
        for (way, (wrap, levels)) in WAYS.into_iter().enumerate() {
            // Mostly one of the smallest levels, so that unoptimized code stays within the stack.
            let rest = (0..MAX_LEVELS - levels).fold(Tree::Leaf, |tree, _| WAYS[0].0(tree));
            let deepest = wrap(rest);
            let bytes = write_whole(&deepest).unwrap();
            assert!(read_whole::<Tree>(&bytes).unwrap() == deepest, "{way}");

            let deeper = WAYS[0].0(deepest);
            let error = write_whole(&deeper).unwrap_err();
            assert!(alloc::format!("{}", NotWritten(&error)).contains("nested too deeply"));
            assert!(is_too_deep::<Tree>(&postcard::to_allocvec(&deeper).unwrap()), "{way}");
        }
    }

    #[test]
    fn endless_nesting_of_any_kind_is_an_error() {
        for (way, (wrap, _)) in WAYS.into_iter().enumerate() {
            let mut level = postcard::to_allocvec(&wrap(Tree::Leaf)).unwrap();
            level.pop();
            assert!(is_too_deep::<Tree>(&level.repeat(200_000)), "{way}");
        }
    }

    #[test]
    fn large_levels_do_not_overflow_the_stack() {
        #[derive(Deserialize)]
        #[expect(dead_code, reason = "no value is ever read completely")]
        struct Large {
            next: Option<Box<Self>>,
            data: [[u64; 32]; 16],
        }
        assert!(is_too_deep::<Large>(&[1; 10_000]));
    }

    /// `Some` and a newtype take nothing from a term, so the depth of the term does not bound them.
    #[test]
    fn reading_an_erlang_term_is_bounded() {
        #[derive(Debug, Deserialize)]
        #[expect(dead_code, reason = "no value is ever read completely")]
        struct Chain(Option<Box<Self>>);
        let error = from_term::<Chain>(Term::Integer(1)).unwrap_err();
        assert_eq!(alloc::format!("{error}"), TOO_DEEP);
    }
}
