//! Fuzzing entry points for the decoders of the cluster record, the node table and the welcome message.

use sierradb_io::NodeId;
use uuid::Uuid;

use crate::message::JoinInfo;
use crate::peers::ClusterFile;
use crate::topology::{NodeState, NodeTable, TableChange};

/// Replica placement is checked only for node tables with at most this many founding nodes and this many buckets,
/// because computing it takes time proportional to nodes times buckets.
const MAX_PLACED: u16 = 16;

/// Decodes the bytes as a `cluster` file twice: unchanged, and with a valid checksum line appended. Returns whether the
/// second decode succeeds.
///
/// # Panics
/// Panics if an accepted record encodes to far more bytes than the input, does not round-trip, or is still accepted
/// with a corrupt byte, or if its table fails the checks of [`decode_table`].
pub fn decode_record(bytes: &[u8]) -> bool {
    drop(ClusterFile::decode(bytes));
    let line = format!("\n# crc32c {:08x}\n", crc32c::crc32c(bytes));
    let Ok(record) = ClusterFile::decode(&[bytes, line.as_bytes()].concat()) else { return false };
    let mut file = record.encode().to_vec();
    assert!(file.len() <= 16 * bytes.len(), "{} bytes became {}", bytes.len(), file.len());
    assert_eq!(ClusterFile::decode(&file).ok().as_ref(), Some(&record));

    let at = bytes.iter().map(|byte| usize::from(*byte)).sum::<usize>() % (file.len() - 1);
    file.get_mut(at).into_iter().for_each(|byte| *byte ^= 1);
    assert!(ClusterFile::decode(&file).is_err(), "byte {at} is corrupt");

    assert!(record.peers().iter().all(|(node, _)| node.0 != record.node), "{record:?}");
    record.table.iter().for_each(check_table);
    true
}

/// Decodes the bytes as a node table from the log. Returns whether they are valid.
///
/// # Panics
/// Panics if a valid table encodes to more bytes than the input, does not round-trip through the log or the `cluster`
/// file, places a bucket on a node that is not active, or changes again when a change is repeated.
pub fn decode_table(bytes: &[u8]) -> bool {
    let Some(table) = NodeTable::decode(1, bytes) else { return false };
    assert!(table.encode().len() <= bytes.len(), "{table:?}");
    check_table(&table);
    true
}

/// Decodes the bytes as the welcome message for a joining node. Returns whether they are valid.
///
/// # Panics
/// Panics if a valid message grows when encoded, does not round-trip, or has a table that fails the checks of
/// [`decode_table`].
pub fn decode_welcome(bytes: &[u8]) -> bool {
    let Some(welcome) = JoinInfo::decode(bytes) else { return false };
    let encoded = welcome.encode();
    // The input may omit the last field, in which case the encoding is one byte longer.
    assert!(encoded.len() <= bytes.len() + 1, "{welcome:?}");
    assert_eq!(JoinInfo::decode(&encoded).as_ref(), Some(&welcome));
    let mut named = welcome.member_at(&welcome.address).into_iter().chain([welcome.node()]);
    assert!(named.all(|node| welcome.table.row(node).is_some()), "{welcome:?}");
    check_table(&welcome.table);
    true
}

fn check_table(table: &NodeTable) {
    assert_eq!(NodeTable::decode(table.version, &table.encode()).as_ref(), Some(table));
    let mut record = ClusterFile::new(NodeId(1), Uuid::nil());
    record.set_table(table.clone());
    assert_eq!(ClusterFile::decode(&record.encode()).ok(), Some(record));
    if table.charter.founders.max(table.charter.bucket_count) > MAX_PLACED {
        return;
    }
    let (wish, active) = (table.target_placement(), table.active_nodes());
    assert_eq!(wish.len(), usize::from(table.charter.bucket_count));
    assert!(wish.iter().flatten().all(|node| active.contains(node)), "{wish:?} of {table:?}");
    for amendment in sample_changes(table) {
        if let Ok(Some(next)) = table.with_change(amendment) {
            assert_eq!(next.with_change(amendment), Ok(None), "{amendment:?} of {table:?}");
        }
    }
}

/// Returns one table change of each kind, aimed at the last node in `table`.
fn sample_changes(table: &NodeTable) -> [TableChange; 6] {
    let last = table.rows.last().map(|row| (row.node().0, row.state));
    let ((node, from), incarnation) = (last.unwrap_or((1, NodeState::Active)), Uuid::max());
    [
        TableChange::Admit { incarnation },
        TableChange::Replace { node, incarnation },
        TableChange::Set { node, state: NodeState::Draining },
        TableChange::Advance { node, from, to: Some(NodeState::Active) },
        TableChange::Advance { node, from, to: None },
        TableChange::Pause(true),
    ]
}
