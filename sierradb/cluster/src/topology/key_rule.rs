//! Records a cluster's key rule (how partition keys are derived from stream ids), which is fixed when the cluster is
//! created.
//!
//! The id of a cluster with `braces` or `single` begins with a fixed prefix. Every welcome message, greeting and `cluster`
//! file carries that id. So a node knows the rule as soon as it is a member, even if it has no peer to ask and its
//! manifest was rebuilt.
//!
//! A backup contains only the logs. The founding nodes therefore also record the rule in the log of bucket 0 before
//! they first serve clients.

use sierradb::KeyRule;
use sierradb::internal::Engine;
use uuid::Uuid;

use super::ClusterSpec;

/// The prefixes that mark the key rule in the id of a cluster. Other cluster ids are random or hashes, so they have a
/// given prefix with a probability of 2^-48.
const RULE_PREFIXES: [(KeyRule, &[u8; 6]); 2] =
    [(KeyRule::Braces, b"braces"), (KeyRule::Single, b"single")];

/// Returns the cluster id `id` with its first bytes replaced by the marker of `rule`. The default rule has no marker.
pub fn with_key_rule(id: u128, rule: KeyRule) -> u128 {
    let Some((_, mark)) = RULE_PREFIXES.into_iter().find(|it| it.0 == rule) else { return id };
    let mut bytes = id.to_be_bytes();
    bytes.iter_mut().zip(mark).for_each(|(byte, mark)| *byte = *mark);
    u128::from_be_bytes(bytes)
}

impl ClusterSpec {
    /// Returns the key rule of the cluster.
    pub fn key_rule(&self) -> KeyRule {
        let marked = RULE_PREFIXES.into_iter().find(|it| self.cluster.as_bytes().starts_with(it.1));
        marked.map_or(KeyRule::WholeName, |(rule, _)| rule)
    }

    /// Adopts the key rule of `database`, for a cluster that is being created from that database.
    pub(crate) fn adopt_key_rule(&mut self, database: &Engine) {
        self.cluster = Uuid::from_u128(with_key_rule(self.cluster.as_u128(), database.key_rule()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topology::node_table::tests::table;

    #[test]
    fn the_cluster_id_encodes_the_key_rule() {
        let charter = |id| ClusterSpec { cluster: Uuid::from_u128(id), ..table(3, 3).charter };
        assert_eq!(with_key_rule(7, KeyRule::WholeName), 7);
        for rule in [KeyRule::WholeName, KeyRule::Braces, KeyRule::Single] {
            assert_eq!(charter(with_key_rule(7, rule)).key_rule(), rule);
            assert_ne!(with_key_rule(7, rule), with_key_rule(8, rule));
        }
    }
}
