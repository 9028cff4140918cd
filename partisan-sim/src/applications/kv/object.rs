//! The value of a key: concurrent values that are distinguished by dotted version vectors (Preguiça
//! et al., "Dotted Version Vectors", 2010; PlumDB's `plum_db_object`).

use std::collections::BTreeMap;

use partisan_proto::ProcessId;
use serde::{Deserialize, Serialize};

/// The identity of one write: its writer, and the number of the write, counted from 1 for each key.
///
/// The writer is a process, not a node. A node that restarts without state has a new process, so no
/// dot is used twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Dot {
    /// The process that wrote.
    pub writer: ProcessId,
    /// The number of the write among those of the writer.
    pub number: u64,
}

/// A version vector: for each writer, the highest write number that is known for a key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Context(BTreeMap<ProcessId, u64>);

impl Context {
    /// Whether this context includes a write.
    #[must_use]
    pub fn covers(&self, dot: &Dot) -> bool {
        self.0.get(&dot.writer).is_some_and(|number| *number >= dot.number)
    }

    /// Whether this context includes all writes of another one.
    #[must_use]
    pub fn includes(&self, other: &Self) -> bool {
        let known = |(writer, number): (&ProcessId, &u64)| {
            self.covers(&Dot { writer: *writer, number: *number })
        };
        other.0.iter().all(known)
    }

    /// Adds all writes of another context.
    pub fn join(&mut self, other: &Self) {
        for (writer, number) in &other.0 {
            let known = self.0.entry(*writer).or_default();
            *known = (*known).max(*number);
        }
    }

    /// The number of writers.
    #[must_use]
    pub fn writers(&self) -> usize {
        self.0.len()
    }

    /// The next write of a writer; `None` if the writer has used all numbers.
    #[must_use]
    pub fn next(&self, writer: ProcessId) -> Option<Dot> {
        let number = self.0.get(&writer).copied().unwrap_or_default().checked_add(1)?;
        Some(Dot { writer, number })
    }

    /// Adds a write and all earlier ones of its writer.
    pub fn add(&mut self, dot: Dot) {
        let known = self.0.entry(dot.writer).or_default();
        *known = (*known).max(dot.number);
    }
}

/// The state of a key: its sibling values and its version vector. A deleted object is a tombstone:
/// it has no value but keeps its context, so that old values cannot reappear.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Object {
    context: Context,
    values: BTreeMap<Dot, Vec<u8>>,
}

impl Object {
    /// All known writes.
    #[must_use]
    pub const fn context(&self) -> &Context {
        &self.context
    }

    /// The current values. Concurrent writes result in several, which are called siblings.
    #[must_use]
    pub const fn values(&self) -> &BTreeMap<Dot, Vec<u8>> {
        &self.values
    }

    /// Writes a value, or deletes with `None`. The write replaces the values that `known` includes,
    /// and the others stay as siblings. Returns `None` if the writer has used all numbers.
    pub fn write(
        &mut self,
        writer: ProcessId,
        known: &Context,
        value: Option<Vec<u8>>,
    ) -> Option<Dot> {
        self.context.join(known);
        let dot = self.context.next(writer)?;
        self.values.retain(|old, _| !known.covers(old));
        self.context.add(dot);
        self.values.extend(value.map(|value| (dot, value)));
        Some(dot)
    }

    /// Merges the state of another replica. Returns whether anything was new. A value stays if both
    /// replicas have it, or if one has it and the other does not know its write.
    pub fn merge(&mut self, other: Self) -> bool {
        let before = self.values.len();
        let Self { context, values } = other;
        self.values.retain(|dot, _| values.contains_key(dot) || !context.covers(dot));
        let mut changed = self.values.len() != before || !self.context.includes(&context);
        for (dot, value) in values {
            if !self.context.covers(&dot) {
                self.values.insert(dot, value);
                changed = true;
            }
        }
        self.context.join(&context);
        changed
    }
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

    fn values(object: &Object) -> Vec<&[u8]> {
        object.values().values().map(Vec::as_slice).collect()
    }

    fn value(text: &str) -> Option<Vec<u8>> {
        Some(text.as_bytes().to_vec())
    }

    #[test]
    fn a_write_replaces_only_the_values_that_its_writer_had_read() {
        let mut object = Object::default();
        object.write(writer(1), &Context::default(), value("a"));
        let known = object.context().clone();
        object.write(writer(1), &Context::default(), value("b"));
        assert_eq!(values(&object), [b"a", b"b"], "the second write did not know the first");

        object.write(writer(1), &known, value("c"));
        assert_eq!(values(&object), [b"b", b"c"]);

        let all = object.context().clone();
        object.write(writer(2), &all, None);
        assert!(object.values().is_empty());
    }

    #[test]
    fn concurrent_writes_become_siblings_until_a_later_write_replaces_them() {
        let mut here = Object::default();
        let mut there = Object::default();
        here.write(writer(1), &Context::default(), value("a"));
        there.write(writer(2), &Context::default(), value("b"));

        assert!(here.merge(there.clone()));
        assert!(!here.merge(there.clone()), "nothing new");
        assert_eq!(values(&here), [b"a", b"b"]);

        let known = here.context().clone();
        here.write(writer(1), &known, value("c"));
        assert!(there.merge(here.clone()));
        assert!(!here.merge(there.clone()));
        assert_eq!((values(&there), &here), (vec![&b"c"[..]], &there));
    }

    #[test]
    fn a_deleted_value_does_not_come_back() {
        let mut here = Object::default();
        here.write(writer(1), &Context::default(), value("a"));
        let old = here.clone();

        let known = here.context().clone();
        here.write(writer(1), &known, None);

        assert!(!here.merge(old));
        assert!(here.values().is_empty());
    }

    /// Random writes and merges between three replicas.
    fn run_steps(steps: &[(usize, usize, u8)]) -> Vec<Object> {
        let mut replicas = vec![Object::default(); 3];
        let mut read = vec![Context::default(); 3];
        for (at, other, what) in steps {
            let at = at % 3;
            let other = other % 3;
            match what % 4 {
                0 => read[at] = replicas[at].context().clone(),
                1 => _ = replicas[at].write(writer(at as u64), &read[other], Some(vec![*what])),
                2 => _ = replicas[at].write(writer(at as u64), &read[at], None),
                _ => {
                    let theirs = replicas[other].clone();
                    replicas[at].merge(theirs);
                }
            }
        }
        replicas
    }

    proptest! {
        #[test]
        fn merging_is_commutative_associative_and_idempotent(
            steps in proptest::collection::vec((0..3_usize, 0..3_usize, any::<u8>()), 0..40),
        ) {
            let replicas = run_steps(&steps);
            let join = |a: &Object, b: &Object| {
                let mut a = a.clone();
                a.merge(b.clone());
                a
            };
            let [a, b, c] = &replicas[..] else { unreachable!() };
            prop_assert_eq!(join(a, b), join(b, a));
            prop_assert_eq!(join(&join(a, b), c), join(a, &join(b, c)));
            prop_assert_eq!(&join(a, a), a);
        }
    }
}
