//! Remote references: a reference that parses from bytes or text must round-trip.

use arbitrary::{Arbitrary, Unstructured};
use partisan_proto::NodeName;
use partisan_proto::types::Reference;

/// Reads the input as a generated reference, as the bytes of a reference, and as its text.
pub fn references(data: &[u8]) {
    if let Ok(reference) = Reference::arbitrary(&mut Unstructured::new(data)) {
        assert_round_trips(&reference);
    }
    if let Ok(reference) = Reference::from_bytes(data) {
        assert_round_trips(&reference);
    }
    let Ok(text) = std::str::from_utf8(data) else {
        return;
    };
    if let Ok(reference) = text.parse::<Reference>() {
        assert_round_trips(&reference);
    }
    // Writing a node by its name must give the same reference as writing it by its identifier.
    if let Ok(name) = NodeName::new(text) {
        let reference = Reference::Name {
            node: name.id(),
            name: partisan_proto::ProcessName::new("p:%#").expect("a good name"),
        };
        assert_eq!(reference.to_text(&name).parse(), Ok(reference), "of {name}");
    }
}

fn assert_round_trips(reference: &Reference) {
    assert_eq!(Reference::from_bytes(&reference.to_bytes()).as_ref(), Ok(reference));
    let text = reference.to_string();
    assert_eq!(text.parse().as_ref(), Ok(reference), "{text}");
    let padded = format!("{text}:for:later");
    assert_eq!(
        padded.parse().as_ref(),
        Ok(reference),
        "further parts must be ignored, for later versions"
    );
}
