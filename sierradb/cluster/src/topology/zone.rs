//! Zones, which are groups of nodes that can fail together.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use sierradb_io::NodeId;

use crate::base::limits::MAX_LABEL_BYTES;

/// The name of a zone, such as `eu-west-1a`. Names are case-sensitive.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct Zone(String);

/// The error for a text that is not a valid zone name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{0:?} is not a valid zone name; use 1 to {MAX_LABEL_BYTES} ASCII letters, digits, '-', '_' and '.', and begin with a letter or a digit"
)]
pub struct InvalidZone(String);

/// The zone of each node that has one. It is encoded as a list of node numbers and names.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Vec<(u32, Zone)>", into = "Vec<(u32, Zone)>")]
pub(crate) struct Zones(pub(crate) BTreeMap<NodeId, Zone>);

impl Zone {
    /// Returns the name.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl TryFrom<String> for Zone {
    type Error = InvalidZone;

    fn try_from(name: String) -> Result<Self, InvalidZone> {
        if is_label(&name) { Ok(Self(name)) } else { Err(InvalidZone(name)) }
    }
}

/// Returns whether `text` has the form that the names of zones and nodes must have.
pub(super) fn is_label(text: &str) -> bool {
    text.len() <= MAX_LABEL_BYTES
        && text.starts_with(|it: char| it.is_ascii_alphanumeric())
        && text.bytes().all(|it| it.is_ascii_alphanumeric() || b"-_.".contains(&it))
}

impl Zones {
    pub(crate) fn get(&self, node: NodeId) -> Option<&Zone> {
        self.0.get(&node)
    }

    /// Returns how many of `nodes` are in the zone of `node`. All nodes without a zone count as one zone.
    pub(crate) fn count_in_zone_of(&self, node: NodeId, nodes: &[NodeId]) -> usize {
        nodes.iter().filter(|it| self.get(**it) == self.get(node)).count()
    }
}

impl From<Vec<(u32, Zone)>> for Zones {
    fn from(list: Vec<(u32, Zone)>) -> Self {
        Self(list.into_iter().map(|(node, zone)| (NodeId(node), zone)).collect())
    }
}

impl From<Zones> for Vec<(u32, Zone)> {
    fn from(zones: Zones) -> Self {
        zones.0.into_iter().map(|(node, zone)| (node.0, zone)).collect()
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Gives the nodes 1, 2 and so on the zones that the letters name.
    pub(crate) fn zones(letters: &str) -> Zones {
        Zones((1..).map(NodeId).zip(letters.chars().map(|it| Zone(it.into()))).collect())
    }

    #[test]
    fn invalid_names_are_refused_in_settings_and_in_messages() {
        let valid =
            ["a", "1", "eu-west-1a", "Rack_7.b", &"z".repeat(63)].map(|it| (it.to_owned(), true));
        let invalid =
            ["", "-", "a b", "a\r\n", "zürich", &"z".repeat(64)].map(|it| (it.to_owned(), false));
        for (name, is_valid) in valid.into_iter().chain(invalid) {
            let bytes = postcard::to_vec(&name).unwrap();
            assert_eq!(postcard::from_bytes::<Zone>(&bytes).is_ok(), is_valid, "{name}");
            assert_eq!(Zone::try_from(name).is_ok(), is_valid);
        }
    }
}
