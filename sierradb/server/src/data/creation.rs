//! Applies the setting `storage.allow_create`, which keeps a server from taking a lost data directory for a new one.

use sierradb::internal::Engine;
use sierradb_cluster::Node;
use sierradb_io::Io;

use crate::base::config::Config;
use crate::base::start_error::StartError;

/// Fails if the data directory has no database, and the settings forbid creating one. Changes nothing.
///
/// A single server's database counts even without events, so it can still found a cluster. A directory that was created
/// only to enter an existing cluster does not count.
pub(crate) async fn check(io: &Io, config: &Config) -> Result<(), StartError> {
    let dir = &config.dir;
    let is_allowed = config.may_create
        || Engine::sizes_of(io, dir).await?.is_some()
            && !Node::stored_membership(io, dir).await?.is_some_and(|it| it.is_placeholder);
    is_allowed.then_some(()).ok_or_else(|| StartError::NoDatabase { dir: dir.clone() })
}
