//! The names of nodes. A name identifies a member even after it has lost its data directory and its address.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};
use sierradb_io::NodeId;

use super::zone::is_label;
use crate::base::limits::MAX_LABEL_BYTES;

/// The name of a node, such as `db-0`. Names are case-sensitive, and cannot be mistaken for node numbers.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct NodeName(String);

/// The error for a text that is not a valid node name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{0:?} is not a valid node name; use 1 to {MAX_LABEL_BYTES} ASCII letters, digits, '-', '_' and '.', begin with a letter or a digit, and use not only digits"
)]
pub struct InvalidNodeName(String);

/// The name of each node that has one. It is encoded as a list of node numbers and names.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Vec<(u32, NodeName)>", into = "Vec<(u32, NodeName)>")]
pub(crate) struct Names(BTreeMap<NodeId, NodeName>);

impl NodeName {
    /// Returns the default name of the node with this index.
    pub fn of_index(index: u16) -> Self {
        Self(format!("node-{index}"))
    }

    /// Returns the name as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for NodeName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl TryFrom<String> for NodeName {
    type Error = InvalidNodeName;

    fn try_from(name: String) -> Result<Self, InvalidNodeName> {
        let is_valid = is_label(&name) && !name.bytes().all(|it| it.is_ascii_digit());
        if is_valid { Ok(Self(name)) } else { Err(InvalidNodeName(name)) }
    }
}

impl Names {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn get(&self, node: NodeId) -> Option<&NodeName> {
        self.0.get(&node)
    }

    pub(crate) fn owner(&self, name: &NodeName) -> Option<NodeId> {
        self.0.iter().find(|(_, it)| *it == name).map(|(node, _)| *node)
    }

    /// Gives `node` the name, unless another node has it.
    pub(crate) fn assign(&mut self, node: NodeId, name: NodeName) {
        if self.owner(&name).is_none() {
            self.0.insert(node, name);
        }
    }

    pub(crate) fn retain(&mut self, is_member: impl Fn(NodeId) -> bool) {
        self.0.retain(|node, _| is_member(*node));
    }
}

impl From<Vec<(u32, NodeName)>> for Names {
    fn from(list: Vec<(u32, NodeName)>) -> Self {
        Self(list.into_iter().map(|(node, name)| (NodeId(node), name)).collect())
    }
}

impl From<Names> for Vec<(u32, NodeName)> {
    fn from(names: Names) -> Self {
        names.0.into_iter().map(|(node, name)| (node.0, name)).collect()
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Gives the nodes 1, 2 and so on these one-letter names.
    pub(crate) fn names(letters: &str) -> Names {
        Names((1..).map(NodeId).zip(letters.chars().map(|it| NodeName(it.into()))).collect())
    }

    #[test]
    fn a_name_cannot_look_like_a_node_number() {
        for (name, is_valid) in [("db-0", true), ("0a", true), ("12", false), ("a b", false)] {
            assert_eq!(NodeName::try_from(name.to_owned()).is_ok(), is_valid, "{name}");
        }
    }

    #[test]
    fn a_node_can_change_its_name_but_cannot_take_that_of_another() {
        let mut all = names("ab");
        all.assign(NodeId(2), NodeName("a".into()));
        all.assign(NodeId(3), NodeName("b".into()));
        assert_eq!(all, names("ab"));
        all.assign(NodeId(2), NodeName("c".into()));
        all.assign(NodeId(3), NodeName("b".into()));
        assert_eq!(all, names("acb"));
    }
}
