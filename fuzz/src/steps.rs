//! Decodes the steps of a script.

use arbitrary::{Arbitrary, Result, Unstructured};

/// A byte precedes each step, and this one ends the list. A derived `Vec` ends at any even byte, so that
/// of a random input averages one step.
const END: u8 = 0xFE;

/// Skips a step that does not decode, because nearly every long script has one.
pub(crate) fn decode<'a, T: Arbitrary<'a>>(data: &mut Unstructured<'a>) -> Result<Vec<T>> {
    let mut steps = Vec::new();
    while !data.is_empty() && u8::arbitrary(data)? != END {
        steps.extend(T::arbitrary(data));
    }
    Ok(steps)
}
