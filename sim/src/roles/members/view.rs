//! Reads the replies of `ECLUSTER`.

use std::collections::BTreeMap;

use sierradb_protocol::Value;
use sierradb_protocol::reply::Fields;

use crate::roles::Link;

/// A row of `ECLUSTER NODES`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct NodeRow {
    pub(super) address: String,
    /// `up`, `down` or `refused`.
    pub(super) status: String,
    pub(super) state: String,
}

/// A text field, or an empty text.
pub(super) fn text(row: &Value, name: &'static str) -> String {
    let field = || Some(Fields::of(row).ok()?.get(name).ok()?.text().ok()?.to_owned());
    field().unwrap_or_default()
}

/// A numeric field that is not null.
pub(super) fn number(row: &Value, name: &'static str) -> Option<usize> {
    Fields::of(row).ok()?.get(name).ok()?.number().ok()
}

/// Whether a field is true.
pub(super) fn is_set(row: &Value, name: &'static str) -> bool {
    Fields::of(row).is_ok_and(|fields| fields.get(name) == Ok(&Value::Boolean(true)))
}

/// The node numbers in a field that lists replicas, sorted.
pub(super) fn replicas(row: &Value, name: &'static str) -> Vec<usize> {
    let items = Fields::of(row).and_then(|fields| fields.get(name)?.items()).unwrap_or_default();
    let mut nodes: Vec<usize> = items.iter().filter_map(|it| number(it, "node_id")).collect();
    nodes.sort_unstable();
    nodes
}

/// The rows of a reply to `ECLUSTER <subcommand>`.
pub(super) async fn rows(link: &mut Link, subcommand: &str) -> Option<Vec<Value>> {
    match link.ask_line(&format!("ECLUSTER {subcommand}")).await? {
        Value::Array(rows) => Some(rows),
        _ => None,
    }
}

/// The nodes by number, as the node of `link` sees them.
pub(super) async fn nodes(link: &mut Link) -> Option<BTreeMap<usize, NodeRow>> {
    let node = |row: &Value| {
        let (address, status) = (text(row, "client_address"), text(row, "status"));
        Some((number(row, "node_id")?, NodeRow { address, status, state: text(row, "state") }))
    };
    rows(link, "NODES").await?.iter().map(node).collect()
}
