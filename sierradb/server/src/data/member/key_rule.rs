//! Applies the setting `partition.key_rule` at startup.
//!
//! A new data directory is created with the configured rule. If the node has never been in a cluster with other nodes,
//! its stored rule must match the setting. Otherwise the node uses its cluster's rule and ignores the setting.

use sierradb::Database;
use sierradb_cluster::Node;
use sierradb_io::Io;
use sierradb_protocol::KeyRule;

use crate::base::config::Config;
use crate::base::start_error::StartError;

/// Creates the data directory with the configured key rule. An existing directory keeps its stored rule.
pub(crate) async fn create(io: &Io, config: &Config) -> Result<(), StartError> {
    if config.key_rule == KeyRule::Braces {
        Database::create_with_brace_keys(io, &config.dir, config.database.clone()).await?;
    }
    Ok(())
}

/// Fails if the database's stored key rule differs from `configured`.
fn check(configured: KeyRule, database: &Database) -> Result<(), StartError> {
    let stored = database.key_rule();
    if configured == stored {
        return Ok(());
    }
    Err(StartError::KeyRule { configured: configured.name(), stored: stored.name() })
}

/// Copies the node's stored key rule into `config`, and makes sure that the log records it. If `has_own_rule`, the rule
/// does not come from a cluster and must match the configured rule.
///
/// # Errors
/// Closes the node and fails with [`StartError::KeyRule`] if `has_own_rule` is true and the two rules differ.
pub(super) async fn settle_node(
    config: &mut Config,
    node: &Node,
    has_own_rule: bool,
) -> Result<(), StartError> {
    if has_own_rule && let Err(error) = check(config.key_rule, node.database()) {
        node.close().await;
        return Err(error);
    }
    config.key_rule = node.database().key_rule();
    config.shown.insert("partition.key_rule", config.key_rule.name().to_owned());
    node.record_key_rule().await;
    Ok(())
}

/// Checks the key rule of a single-node database, and makes sure that its log records the rule.
pub(crate) async fn settle(configured: KeyRule, database: &Database) -> Result<(), StartError> {
    check(configured, database)?;
    let Err(error) = database.record_key_rule().await else { return Ok(()) };
    if database.stats().buckets.iter().all(|bucket| bucket.events == 0) {
        return Err(StartError::KeyRuleUnrecorded { cause: error.to_string() });
    }
    // The database has events, so only warn: corruption or a full disk must not prevent the server from starting and
    // serving them.
    tracing::warn!(target: "sierradb_server::member::key_rule", %error, "failed to record the key rule in the log, so backups may lack it; repair bucket 0, then restart");
    Ok(())
}
