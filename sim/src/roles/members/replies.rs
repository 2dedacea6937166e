//! Reads the replies of `ECLUSTER`.

use std::collections::BTreeMap;

use sierradb_protocol::Value;

use crate::roles::Link;
use crate::roles::reply::{field, items, number, text};

/// A row of `ECLUSTER NODES`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct NodeRow {
    pub(super) address: String,
    /// `up`, `down` or `refused`.
    pub(super) status: String,
    pub(super) state: String,
    /// The recorded zone. The names of simulated zones are numbers.
    pub(super) zone: Option<usize>,
}

pub(super) fn is_set(row: &Value, name: &'static str) -> bool {
    *field(row, name) == Value::Boolean(true)
}

pub(super) fn replica_nodes(row: &Value, name: &'static str) -> Vec<usize> {
    let items = items(field(row, name));
    let mut nodes: Vec<usize> = items.iter().filter_map(|it| number(it, "node_id")).collect();
    nodes.sort_unstable();
    nodes
}

pub(super) async fn fetch_rows(link: &mut Link, subcommand: &str) -> Option<Vec<Value>> {
    match link.request_line(&format!("ECLUSTER {subcommand}")).await? {
        Value::Array(rows) => Some(rows),
        _ => None,
    }
}

/// Returns the connected server's `ECLUSTER NODES` rows, by node number.
pub(super) async fn fetch_nodes(link: &mut Link) -> Option<BTreeMap<usize, NodeRow>> {
    let node = |row: &Value| {
        let (address, status) = (text(field(row, "client_address")), text(field(row, "status")));
        let (state, zone) = (text(field(row, "state")), text(field(row, "zone")).parse().ok());
        Some((number(row, "node_id")?, NodeRow { address, status, state, zone }))
    };
    fetch_rows(link, "NODES").await?.iter().map(node).collect()
}
