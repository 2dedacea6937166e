//! Applies the setting `partition.key_rule` at startup.
//!
//! A new data directory is created with the configured rule. If the node has never been in a cluster with other nodes,
//! its stored rule must match the setting. Otherwise the node uses its cluster's rule and ignores the setting.
//! The setting is needed only at the first start.

use sierradb::internal::Engine;
use sierradb_cluster::Node;
use sierradb_io::Io;
use sierradb_protocol::KeyRule;

use crate::base::config::Config;
use crate::base::start_error::StartError;

/// Creates the data directory with the configured key rule. An existing directory keeps its stored rule.
pub(crate) async fn create_data_dir(io: &Io, config: &Config) -> Result<(), StartError> {
    Ok(Engine::create_with_key_rule(io, &config.dir, config.database.clone(), config.key_rule)
        .await?)
}

/// Applies the rule of the data directory, and the values that it implies, to the settings that are
/// unset. Explicit counts and an explicit rule are compared with the database when it is opened.
pub(crate) async fn adopt_stored_rule(io: &Io, config: &mut Config) -> Result<(), StartError> {
    // Opening the database reports an unreadable manifest.
    let Ok(Some((stored, partitions))) = Engine::stored_key_rule(io, &config.dir).await else {
        return Ok(());
    };
    if stored != KeyRule::Single {
        // Otherwise, the error would name a partition count that the user has never set.
        if config.key_rule == KeyRule::Single && partitions > 1 && config.cluster.is_none() {
            let configured = config.key_rule.name();
            return Err(StartError::KeyRule { configured, stored: stored.name() });
        }
        if !config.chosen.contains("partition.key_rule") {
            set_rule(config, stored);
        }
        return Ok(());
    }
    let sizes = &mut config.database;
    for (name, count) in
        [("partition.count", &mut sizes.partition_count), ("bucket.count", &mut sizes.bucket_count)]
    {
        if !config.chosen.contains(name) {
            *count = 1;
            config.shown.insert(name, count.to_string());
        }
    }
    if !config.chosen.contains("threads.write") {
        sizes.write_threads = Some(1);
        config.shown.insert("threads.write", "1".to_owned());
    }
    if !config.chosen.contains("partition.key_rule") {
        set_rule(config, stored);
    }
    Ok(())
}

fn set_rule(config: &mut Config, rule: KeyRule) {
    config.key_rule = rule;
    config.shown.insert("partition.key_rule", rule.name().to_owned());
}

/// Fails if the database's stored key rule differs from `configured`.
fn check(configured: KeyRule, database: &Engine) -> Result<(), StartError> {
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
pub(super) async fn apply_to_node(
    config: &mut Config,
    node: &Node,
    has_own_rule: bool,
) -> Result<(), StartError> {
    if has_own_rule && let Err(error) = check(config.key_rule, node.database()) {
        node.close().await;
        return Err(error);
    }
    set_rule(config, node.database().key_rule());
    node.record_key_rule().await;
    Ok(())
}

/// Checks the key rule of a single-node database, and makes sure that its log records the rule.
pub(crate) async fn check_and_record(
    configured: KeyRule,
    database: &Engine,
) -> Result<(), StartError> {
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
