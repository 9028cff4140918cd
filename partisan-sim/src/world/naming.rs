//! Replaces node IDs in a text with the readable names that a report uses.

use partisan_proto::NodeId;
use partisan_proto::internals::types::ordered::OrderedMap;

/// The names of nodes, by the `Display` and `Debug` forms of their identifiers.
#[derive(Debug)]
pub(crate) struct NodeNames(OrderedMap<String, String>);

impl NodeNames {
    pub(crate) fn new(nodes: impl Iterator<Item = (NodeId, String)>) -> Self {
        let forms = |(id, name): (NodeId, String)| {
            [format!("{id}"), format!("#{id}"), format!("{id:?}")].map(|form| (form, name.clone()))
        };
        Self(nodes.flat_map(forms).collect())
    }

    /// Returns the text with a name in place of each known identifier.
    pub(crate) fn apply(&self, text: &str) -> String {
        let is_boundary = |letter: char| !letter.is_alphanumeric() && letter != '#';
        let mut named = String::with_capacity(text.len());
        for chunk in text.split_inclusive(is_boundary) {
            let word = chunk.trim_end_matches(is_boundary);
            named += self.0.get(word).map_or(word, String::as_str);
            named += &chunk[word.len()..];
        }
        named
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::world::node_name;

    #[test]
    fn whole_identifiers_of_known_nodes_are_replaced() {
        let [known, other] = [1, 2].map(|number| node_name(number).id());
        let names = NodeNames::new([(known, "node 1".to_owned())].into_iter());
        let text = format!("{known} → [{known:?}, {other}] {known}0 {known:?}");
        assert_eq!(names.apply(&text), format!("node 1 → [node 1, {other}] {known}0 node 1"));
    }
}
