//! A hash map with a given hash key that iterates in insertion order.

use foldhash::quality::FixedState;
use indexmap::IndexMap;

/// A hash map that iterates in insertion order. Use it instead of `HashMap`, whose order is not reproducible.
pub type Map<K, V> = IndexMap<K, V, FixedState>;

/// An empty map whose hashes depend on `key`.
pub fn map<K, V>(key: u64) -> Map<K, V> {
    IndexMap::with_hasher(FixedState::with_seed(key))
}
