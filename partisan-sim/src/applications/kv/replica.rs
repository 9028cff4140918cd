//! One replica of the whole store, and the anti-entropy exchange between two replicas.

use partisan_proto::ProcessId;
use partisan_proto::internals::types::ordered::OrderedMap;
use serde::{Deserialize, Serialize};

use super::object::{Context, Dot, Object};
use super::tree::{Branch, Differs, Tree, hash};

/// A key.
pub type Key = Vec<u8>;

/// Limits on users' writes. They do not apply to data from other replicas, because replicas must
/// always be able to converge.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The maximum length of a key in bytes. Up to 200 fit into the key of a broadcast.
    pub key: usize,
    /// The maximum length of a value in bytes.
    pub value: usize,
    /// The maximum number of keys, deleted ones included.
    pub keys: usize,
    /// The maximum number of values of one key.
    pub siblings: usize,
    /// The maximum number of writers of one key. Each incarnation of a node counts separately.
    pub writers: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self { key: 200, value: 64 << 10, keys: 1 << 20, siblings: 64, writers: 1 << 10 }
    }
}

/// The reason why a write was refused. Except for [`Refusal::TooFewCopies`], nothing was written.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Refusal {
    /// The key is too long.
    #[error("the key is longer than {0} bytes; choose a shorter one")]
    KeyTooLong(usize),
    /// The value is too long.
    #[error("the value is longer than {0} bytes; divide it among several keys")]
    ValueTooLong(usize),
    /// There are too many keys. Even deleted keys count, since they are never removed.
    #[error("there are {0} keys, and no room for one more")]
    TooManyKeys(usize),
    /// The key has too many concurrent values. Read it first, and write with the context of that
    /// read.
    #[error("the key has {0} concurrent values; read them, and replace them by one")]
    TooManySiblings(usize),
    /// The key has too many writers.
    #[error("the key has {0} writers, counting each start of a node; use another one")]
    TooManyWriters(usize),
    /// Too many writes are waiting for acknowledgments from other replicas.
    #[error("{0} writes wait for copies; try again later")]
    Busy(usize),
    /// The write was executed here and on the listed nodes, and is being sent to the others.
    #[error("written, but only {} nodes confirmed it in time", holders.len())]
    TooFewCopies {
        /// The processes that have the write. The first one sends this reply.
        holders: Vec<ProcessId>,
    },
}

/// The digests of the objects in a leaf of the tree.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Leaf {
    /// The index of the leaf.
    pub index: u32,
    /// The keys, each with the digest of its object.
    pub digests: Vec<(Key, u64)>,
}

/// One message of an anti-entropy exchange. The two replicas alternate steps until one is empty.
/// Differences that exceed the size limits of a step are left for the next exchange.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Step {
    /// Branches to compare.
    pub branches: Vec<Branch>,
    /// Leaves that differ.
    pub leaves: Vec<Leaf>,
    /// Objects that differ.
    pub objects: Vec<(Key, Object)>,
    /// Keys whose objects the sender requests.
    pub wanted: Vec<Key>,
}

/// The maximum number of branches and leaves in a step.
const MAX_BRANCHES: usize = 64;
/// No more leaves are added to a step once its leaves hold this many keys. This is also the maximum
/// number of requested keys, and of objects.
const MAX_KEYS: usize = 1_024;
/// No more objects are added to a step once its values have reached this size, in bytes.
const MAX_BYTES: usize = 1 << 20;

impl Step {
    /// Whether the step has no content.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// One replica of the store.
#[derive(Clone, Debug, Default)]
pub struct Replica {
    /// The objects, ordered by leaf and then by key.
    objects: OrderedMap<(u32, Key), Object>,
    tree: Tree,
    limits: Limits,
}

impl Replica {
    /// Creates an empty replica.
    #[must_use]
    pub fn new(limits: Limits) -> Self {
        Self { limits, ..Self::default() }
    }

    /// The object of a key, if the key is known.
    #[must_use]
    pub fn get(&self, key: &[u8]) -> Option<&Object> {
        self.objects.get(&(Tree::leaf(key), key.to_vec()))
    }

    /// All objects with their keys, deleted ones included. The order has no meaning.
    pub fn iter(&self) -> impl Iterator<Item = (&Key, &Object)> {
        self.objects.iter().map(|((_, key), object)| (key, object))
    }

    /// The root of the Merkle tree. It is equal for replicas with equal contents.
    #[must_use]
    pub fn root(&self) -> u64 {
        self.tree.root()
    }

    /// Writes a value, or deletes with `None`. The write replaces the values that `known` includes.
    ///
    /// # Errors
    /// A [`Refusal`] if a limit is exceeded. Nothing is written then.
    pub fn write(
        &mut self,
        writer: ProcessId,
        key: &[u8],
        known: &Context,
        value: Option<Vec<u8>>,
    ) -> Result<Dot, Refusal> {
        let Limits { key: max_key, value: max_value, keys, siblings, writers } = self.limits;
        if key.len() > max_key {
            return Err(Refusal::KeyTooLong(max_key));
        }
        if value.as_ref().is_some_and(|value| value.len() > max_value) {
            return Err(Refusal::ValueTooLong(max_value));
        }
        let old = self.get(key);
        if old.is_none() && self.objects.len() >= keys {
            return Err(Refusal::TooManyKeys(keys));
        }

        // Write to a copy, so that a refusal leaves the replica unchanged.
        let mut object = old.cloned().unwrap_or_default();
        let dot = object.write(writer, known, value).ok_or(Refusal::TooManyWriters(writers))?;
        if object.values().len() > siblings {
            return Err(Refusal::TooManySiblings(siblings));
        }
        if object.context().writers() > writers {
            return Err(Refusal::TooManyWriters(writers));
        }

        self.put(key, object);
        Ok(dot)
    }

    /// Merges the state of a key from another replica. Returns whether anything was new.
    pub fn merge(&mut self, key: &[u8], theirs: Object) -> bool {
        let mut object = self.get(key).cloned().unwrap_or_default();
        let changed = object.merge(theirs);
        if changed {
            self.put(key, object);
        }
        changed
    }

    fn put(&mut self, key: &[u8], object: Object) {
        let place = (Tree::leaf(key), key.to_vec());
        let after = digest(key, &object);
        let old = self.objects.insert(place, object);
        self.tree.change(key, old.map_or(0, |old| digest(key, &old)), after);
    }

    /// Returns the first step of an anti-entropy exchange.
    #[must_use]
    pub fn begin(&self) -> Step {
        Step { branches: self.tree.branch(0, 0).into_iter().collect(), ..Step::default() }
    }

    /// Handles a step of another replica, and returns the next one.
    pub fn step(&mut self, theirs: Step) -> Step {
        for (key, object) in theirs.objects {
            self.merge(&key, object);
        }

        let mut out = Step::default();
        for key in theirs.wanted {
            self.add_object(&mut out, &key);
        }

        // Descend one level wherever the hash trees differ.
        let mut keys = 0;
        let differences = theirs.branches.iter().flat_map(|branch| self.tree.compare(branch));
        for difference in differences.take(MAX_BRANCHES) {
            match difference {
                Differs::Branch { level, index } => {
                    out.branches.extend(self.tree.branch(level, index));
                }
                Differs::Leaf(index) if keys < MAX_KEYS => {
                    let digests: Vec<_> = self.digests(index).collect();
                    keys += digests.len();
                    out.leaves.push(Leaf { index, digests });
                }
                // The step is at its limit, so this leaf is left for the next exchange.
                Differs::Leaf(_) => {}
            }
        }

        for leaf in theirs.leaves {
            self.compare(&mut out, leaf);
        }
        out.wanted.truncate(MAX_KEYS);
        out
    }

    /// Adds the objects of a leaf that differ, and requests those of the other replica.
    fn compare(&self, out: &mut Step, Leaf { index, digests }: Leaf) {
        let theirs: OrderedMap<Key, u64> = digests.into_iter().collect();
        let ours: OrderedMap<Key, u64> = self.digests(index).collect();
        for key in ours.iter().filter(|(key, digest)| theirs.get(*key) != Some(digest)) {
            self.add_object(out, key.0);
        }
        let differs = |(key, digest): &(Key, u64)| ours.get(key) != Some(digest);
        out.wanted.extend(theirs.into_iter().filter(differs).map(|(key, _)| key));
    }

    fn digests(&self, leaf: u32) -> impl Iterator<Item = (Key, u64)> {
        let of_leaf = self.objects.range((leaf, Key::new())..);
        let of_leaf = of_leaf.take_while(move |((index, _), _)| *index == leaf);
        of_leaf.map(|((_, key), object)| (key.clone(), digest(key, object)))
    }

    /// Adds the object of `key` to the step, unless the step is full.
    fn add_object(&self, out: &mut Step, key: &[u8]) {
        let size = |object: &Object| object.values().values().map(Vec::len).sum::<usize>();
        let bytes: usize = out.objects.iter().map(|(_, object)| size(object)).sum();
        if let Some(object) = self.get(key)
            && bytes < MAX_BYTES
            && out.objects.len() < MAX_KEYS
        {
            out.objects.push((key.to_vec(), object.clone()));
        }
    }
}

fn digest(key: &[u8], object: &Object) -> u64 {
    // Encoding maps and numbers cannot fail.
    hash(&[key, &postcard::to_allocvec(object).unwrap_or_default()])
}

#[cfg(test)]
mod tests {
    use super::*;
    use partisan_proto::types::Serial;
    use partisan_proto::{Incarnation, NodeId};
    use proptest::prelude::*;

    fn writer(number: u64) -> ProcessId {
        let node = NodeId::from_u64(number);
        ProcessId { node, birth: Incarnation(1), serial: Serial(1) }
    }

    /// Runs one comparison of two replicas. Returns the number of steps.
    fn exchange(here: &mut Replica, there: &mut Replica) -> usize {
        let mut step = here.begin();
        for count in 0.. {
            if step.is_empty() {
                return count;
            }
            step = if count % 2 == 0 { there.step(step) } else { here.step(step) };
        }
        unreachable!("the loop only ends by returning")
    }

    fn put(replica: &mut Replica, by: u64, key: u16) {
        let key = key.to_be_bytes();
        replica.write(writer(by), &key, &Context::default(), Some(key.to_vec())).unwrap();
    }

    #[test]
    fn comparing_equal_replicas_takes_one_step() {
        let mut here = Replica::default();
        let mut there = Replica::default();
        put(&mut here, 1, 7);

        // The replicas differ at first, so this comparison descends the tree.
        assert_eq!(exchange(&mut here, &mut there), 5);
        assert_eq!(here.root(), there.root());

        assert_eq!(exchange(&mut here, &mut there), 1);
    }

    #[test]
    fn large_differences_need_several_comparisons() {
        let mut here = Replica::default();
        let mut there = Replica::default();
        (0..3_000).for_each(|key| put(&mut here, 1, key));

        let exchanges = (0..).find(|_| {
            exchange(&mut there, &mut here);
            here.root() == there.root()
        });

        assert!((1..400).contains(&exchanges.unwrap()), "{exchanges:?}");
        assert_eq!(there.iter().count(), 3_000);
    }

    #[test]
    fn writes_beyond_a_limit_are_refused() {
        let limits = Limits { key: 2, value: 2, keys: 1, siblings: 2, writers: 1 };
        let mut replica = Replica::new(limits);
        let mut write = |by, key: &[u8], value: &[u8]| {
            replica.write(writer(by), key, &Context::default(), Some(value.to_vec()))
        };

        assert_eq!(write(1, b"abc", b""), Err(Refusal::KeyTooLong(2)));
        assert_eq!(write(1, b"a", b"abc"), Err(Refusal::ValueTooLong(2)));
        write(1, b"a", b"1").unwrap();
        assert_eq!(write(1, b"b", b""), Err(Refusal::TooManyKeys(1)));
        assert_eq!(write(2, b"a", b""), Err(Refusal::TooManyWriters(1)));
        write(1, b"a", b"2").unwrap();
        assert_eq!(write(1, b"a", b"3"), Err(Refusal::TooManySiblings(2)));
    }

    proptest! {
        #[test]
        fn an_exchange_makes_replicas_equal(
            writes in proptest::collection::vec((any::<bool>(), 0..60_u16), 0..60),
        ) {
            let mut here = Replica::default();
            let mut there = Replica::default();
            for (at, key) in writes {
                put(if at { &mut here } else { &mut there }, at.into(), key);
            }
            exchange(&mut here, &mut there);
            prop_assert_eq!(here.root(), there.root());
            prop_assert!(here.iter().eq(there.iter()));
        }
    }
}
