//! The marker files `users.*` in the data directory. The server checks only whether they exist,
//! and ignores their content.

use std::path::{Path, PathBuf};

use sierradb::backup::AccessFile;
use sierradb::internal::{Engine, Feature};
use sierradb_io::{DiskError, DiskErrorKind, Io, OpenOptions};
use sierradb_protocol::PartitionId;

use super::node_key;
use crate::base::compute;
use crate::base::users_error::UsersError;

pub(crate) struct MarkerFile {
    name: &'static str,
    text: &'static str,
}

/// The marker file which records that the server requires a login. Without this file, startup could not distinguish a
/// server that has lost its users from one that is intentionally open.
pub(crate) const USERS_REQUIRED: MarkerFile = MarkerFile {
    name: "users.required",
    text: "This server requires a login. While this file exists, the server refuses to start if losing its users would give everyone access.\n",
};

/// Like [`USERS_REQUIRED`], for a server that `auth.password` or client certificates protect. It is a separate file,
/// because these settings do not make up for lost users.
pub(crate) const USERS_LOGIN: MarkerFile = MarkerFile {
    name: "users.login",
    text: "This server has had a password or has required client certificates. While this file exists, it refuses to start without them, unless its users define the default user.\n",
};

/// Marks a directory that was restored from a database that needs a login, until its server has one.
pub(crate) const USERS_CLOSED: MarkerFile = MarkerFile {
    name: "users.closed",
    text: "This database was restored from one that needs a login. Until it has one, it refuses clients on other machines.\n",
};

/// Marks a database whose settings have required a login although a line gave `default` `nopass`, until it is opened on
/// purpose.
pub(crate) const USERS_OVERRIDDEN: MarkerFile = MarkerFile {
    name: "users.overridden",
    text: "This database has needed a login although its default user had nopass. Only ACL SETUSER default nopass opens it to other machines again.\n",
};

/// Marks a recovered directory, whose log can have newer users than its users file.
pub(crate) const USERS_RECOVERED: MarkerFile = MarkerFile {
    name: "users.recovered",
    text: "This database was recovered. Its server will compare users.acl with the users in its log.\n",
};

/// Marks a new or restored database that will automatically store its users in the log, as after `ACL SHARE`, but has
/// not done so yet.
pub(crate) const USERS_NEW: MarkerFile = MarkerFile {
    name: "users.new",
    text: "This database will store its users in its log. Delete this file while the server is stopped to prevent that.\n",
};

impl MarkerFile {
    /// Describes the marker for a restore, which creates or removes it.
    pub(crate) fn as_file(&self, is_set: bool) -> AccessFile {
        AccessFile { name: self.name, text: is_set.then(|| self.text.to_owned()) }
    }

    pub(crate) fn path(&self, dir: &Path) -> PathBuf {
        dir.join(self.name)
    }

    pub(crate) async fn exists(&self, io: &Io, dir: &Path) -> Result<bool, DiskError> {
        match io.disk().open(&self.path(dir), OpenOptions::READ).await {
            Err(error) if error.kind == DiskErrorKind::NotFound => Ok(false),
            opened => opened.map(|_| true),
        }
    }

    /// Creates or removes the marker. Durable on return.
    pub(crate) async fn set(&self, io: &Io, dir: &Path, is_set: bool) -> Result<(), DiskError> {
        let (disk, path) = (io.disk(), self.path(dir));
        match (self.exists(io, dir).await?, is_set) {
            (false, true) => {
                let file = disk.open(&path, OpenOptions::OPEN_OR_CREATE).await?;
                file.write_all_at(vec![self.text.into()], 0).await?;
                file.sync_data().await?;
            }
            (true, false) => disk.remove(&path).await?,
            (true, true) | (false, false) => return Ok(()),
        }
        disk.sync_dir(dir).await
    }
}

/// Call this before the node key is created, because an existing key shows that a server has used the directory.
pub(crate) async fn mark_if_new(io: &Io, dir: &Path, database: &Engine) -> Result<(), UsersError> {
    if has_events(database) || database.features().contains(Feature::Users) {
        return Ok(());
    }
    let (world, dir, database) = (io.clone(), dir.to_owned(), database.clone());
    let mark = async move {
        // Keep the directory locked, even if startup is cancelled.
        let _database = database;
        match node_key::exists(&world, &dir).await? {
            true => Ok(()),
            false => USERS_NEW.set(&world, &dir, true).await,
        }
    };
    Ok(compute::on_own_thread(io, "users", mark).await.unwrap_or(Ok(()))?)
}

/// Whether the marker from [`mark_if_new`] exists, so that the database does not store its users in the log yet.
pub(crate) async fn is_new_database(io: &Io, dir: &Path) -> Result<bool, UsersError> {
    Ok(USERS_NEW.exists(io, dir).await?)
}

/// Whether a client has appended anything to this node.
pub(crate) fn has_events(database: &sierradb::internal::Engine) -> bool {
    let feed = database.watch_all();
    (0..database.partition_count()).any(|it| feed.watermark(PartitionId::new(it)) > 0)
}
