//! A Merkle tree over the keys of a replica. With it two replicas find their differences by
//! exchanging little data (PlumDB's hash trees).
//!
//! The hash of a key selects its leaf. A leaf is the XOR of the digests of its objects, so an
//! object can change without reading the others. A branch is the hash of its children.

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

/// The number of children of a branch.
pub const FANOUT: usize = 16;
/// The number of levels of branches above the leaves.
pub const LEVELS: u32 = 3;

const LEAVES: usize = FANOUT.pow(LEVELS);

/// The first 64 bits of the SHA-256 hash of some parts.
#[must_use]
pub fn hash(parts: &[&[u8]]) -> u64 {
    let mut sha = Sha256::new();
    for part in parts {
        sha.update((part.len() as u64).to_be_bytes());
        sha.update(part);
    }
    let bytes: [u8; 32] = sha.finalize().into();
    u64::from_be_bytes(std::array::from_fn(|place| bytes[place]))
}

/// A branch with its children, as it is sent to another replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Branch {
    /// The level of the branch; the root has level 0.
    pub level: u32,
    /// The index of the branch in its level.
    pub index: u32,
    /// The hashes of its children.
    pub children: [u64; FANOUT],
}

/// A part of the tree that differs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Differs {
    /// A branch, which must be compared next.
    Branch {
        /// Its level.
        level: u32,
        /// Its index in the level.
        index: u32,
    },
    /// A leaf with this index.
    Leaf(u32),
}

/// A Merkle tree.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tree {
    /// The hashes of all levels, from the root to the leaves.
    levels: Vec<Vec<u64>>,
}

impl Default for Tree {
    fn default() -> Self {
        let mut tree =
            Self { levels: (0..=LEVELS).map(|level| vec![0; FANOUT.pow(level)]).collect() };
        // The levels are computed from the bottom up, so that an empty tree has the same hashes as
        // one whose objects were all removed.
        for level in (0..LEVELS).rev() {
            for index in 0..FANOUT.pow(level) {
                tree.rehash(level, index);
            }
        }
        tree
    }
}

impl Tree {
    /// The leaf of a key.
    #[must_use]
    pub fn leaf(key: &[u8]) -> u32 {
        (hash(&[key]) % LEAVES as u64) as u32
    }

    /// The hash of the whole tree. It is equal for replicas with equal contents.
    #[must_use]
    pub fn root(&self) -> u64 {
        self.levels[0][0]
    }

    /// Updates the tree after the digest of an object changed; 0 stands for no object.
    pub fn change(&mut self, key: &[u8], before: u64, after: u64) {
        let mut index = Self::leaf(key) as usize;
        self.levels[LEVELS as usize][index] ^= before ^ after;
        for level in (0..LEVELS).rev() {
            index /= FANOUT;
            self.rehash(level, index);
        }
    }

    fn rehash(&mut self, level: u32, index: usize) {
        let children = &self.levels[level as usize + 1][index * FANOUT..(index + 1) * FANOUT];
        let bytes: Vec<u8> = children.iter().flat_map(|child| child.to_be_bytes()).collect();
        self.levels[level as usize][index] = hash(&[&bytes]);
    }

    /// The branch at this position; `None` if there is none.
    #[must_use]
    pub fn branch(&self, level: u32, index: u32) -> Option<Branch> {
        if level >= LEVELS {
            return None;
        }
        let first = (index as usize).checked_mul(FANOUT)?;
        let children = self.levels[level as usize + 1].get(first..)?.get(..FANOUT)?;
        Some(Branch { level, index, children: children.try_into().ok()? })
    }

    /// The children in which a branch of another tree differs from this one.
    #[must_use]
    pub fn compare(&self, theirs: &Branch) -> Vec<Differs> {
        let Some(ours) = self.branch(theirs.level, theirs.index) else {
            return Vec::new();
        };
        let differs = |child: usize| {
            let level = theirs.level + 1;
            let index = theirs.index * FANOUT as u32 + child as u32;
            match level {
                LEVELS => Differs::Leaf(index),
                _ => Differs::Branch { level, index },
            }
        };
        let children = 0..FANOUT;
        children.filter(|c| ours.children[*c] != theirs.children[*c]).map(differs).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tree_depends_only_on_its_contents() {
        let mut here = Tree::default();
        let mut there = Tree::default();
        // The numbers are the object's digest before and after; 0 stands for no object.
        here.change(b"a", 0, 1);
        here.change(b"b", 0, 2);
        there.change(b"b", 0, 5);
        there.change(b"a", 0, 1);
        assert_ne!(here.root(), there.root());

        there.change(b"b", 5, 2);
        assert_eq!(here, there);

        here.change(b"a", 1, 0);
        here.change(b"b", 2, 0);
        assert_eq!(here, Tree::default());
    }

    #[test]
    fn a_difference_is_found_from_the_root_to_the_leaf() {
        let mut here = Tree::default();
        let there = Tree::default();
        here.change(b"a", 0, 1);

        let mut branch = there.branch(0, 0).unwrap();
        for _ in 1..LEVELS {
            let [Differs::Branch { level, index }] = here.compare(&branch)[..] else {
                panic!("{branch:?}");
            };
            branch = there.branch(level, index).unwrap();
        }

        assert_eq!(here.compare(&branch), [Differs::Leaf(Tree::leaf(b"a"))]);
        assert_eq!(there.compare(&branch), []);
    }

    #[test]
    fn invalid_branches_have_no_differences() {
        let tree = Tree::default();
        for (level, index) in [(LEVELS, 0), (0, 1), (u32::MAX, u32::MAX), (1, u32::MAX)] {
            assert_eq!(tree.compare(&Branch { level, index, children: [1; FANOUT] }), []);
        }
    }
}
