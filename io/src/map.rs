//! A hash map that uses an explicit hash seed and iterates in insertion order.

use foldhash::quality::FixedState;
use indexmap::IndexMap;

/// A hash map that iterates in insertion order. Use it instead of `HashMap`, whose order is not reproducible.
pub type Map<K, V> = IndexMap<K, V, FixedState>;

/// Creates an empty map whose hasher is seeded with `key`.
pub fn map<K, V>(key: u64) -> Map<K, V> {
    IndexMap::with_hasher(FixedState::with_seed(key))
}
