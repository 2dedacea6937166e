//! The file `cluster` of a data directory: the node's identity, and the members that it trusts.
//!
//! Text, whose last line is the CRC-32C of what is before it. Replaced whole: temporary file, sync, rename, directory
//! sync.

use std::collections::BTreeMap;
use std::path::Path;

use bytes::{Bytes, BytesMut};
use serde::{Deserialize, Serialize};
use sierradb::limits::MAX_TIMESTAMP_NS;
use sierradb_io::{DiskError, DiskErrorKind, Fut, Io, NodeId, OpenOptions, TaskName};
use tokio::sync::oneshot;
use uuid::Uuid;

use crate::base::limits::MAX_BOOT_IDS;
use crate::topology::{Names, NodeTable, Zones};

/// File name inside the data directory.
const NAME: &str = "cluster";

/// The maximum number of bytes that are read from the `cluster` file.
const MAX_BYTES: usize = 32 << 20;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ClusterFile {
    /// The file format. It becomes 2 once the members differ from the configured ones, so that older versions refuse
    /// the file.
    format: u32,
    pub(crate) node: u32,
    /// A random id of this data directory.
    pub(crate) incarnation: Uuid,
    /// The number of startups of this directory.
    pub(crate) boot: u64,
    /// Random ids of the most recent startups, the current one last.
    pub(crate) lives: Vec<u64>,
    /// Whether `sierradb recover` is in progress. The directory is then no longer a member.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_recovering: bool,
    /// Whether an existing cluster lists a different data directory for this node. This directory must then wait to
    /// replace the listed one, and cannot create a new cluster.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_stand_in: bool,
    /// Whether another process has stayed in the cluster with a copy of this directory. This directory is then stale
    /// and can never be started again.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_outrun: bool,
    /// Whether the directory is new and its server has not yet compared its authentication settings with its peers'
    /// settings.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_access_unchecked: bool,
    /// Whether the directory was created by a server that may not create a database, and is not a member yet.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_placeholder: bool,
    /// The cluster name. Older releases record it only when joining, and only if it is not the default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) cluster_name: Option<String>,
    /// Whether the last startup had the cluster name in its settings. Older releases do not record this.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_cluster_name_set: bool,
    /// The seeds of the last startup that had any. Older releases do not record them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) seeds: Vec<String>,
    /// The cluster's order clock (the clock that orders events across buckets) when this directory founded or joined
    /// the cluster. Every startup advances the local order clock to at least this value. It is saved here because the
    /// logs may not contain it: a single server serves `EALL ... ORDERED` without logging its clock.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) first_order_ns: Option<u64>,
    /// All members by node id. Empty until the cluster has formed.
    pub(crate) members: BTreeMap<String, Member>,
    /// The latest node table (list of cluster members) that this node knows. Release 0.4.0 does not write this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) table: Option<NodeTable>,
    /// The zones of `table`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    zones: Option<Zones>,
    /// The names of `table`.
    #[serde(default, skip_serializing_if = "Names::is_empty")]
    names: Names,
}

/// The last known state of a member.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Member {
    /// The id of the member's data directory.
    pub(crate) incarnation: Uuid,
    /// The member's highest known startup count.
    pub(crate) boot: u64,
    /// The random id of the member's latest known startup. A directory whose startup history lacks this id is an older
    /// copy.
    pub(crate) life: u64,
    /// The member's last known address. Recorded only once the node table has changed.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(crate) address: String,
    /// The transport key that the member presented with its first greeting; empty if the transport has no keys.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(crate) key: String,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum ClusterFileError {
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The remedy depends on the caller, because the directory may hold the only copy of some events.
    #[error("the file `{NAME}` in the data directory is corrupt: {cause}")]
    Corrupt { cause: String },
    #[error(
        "the file `{NAME}` in the data directory has format {format}, but this version reads only 1 and 2; use the release that wrote it"
    )]
    Format { format: u32 },
    #[error("the access to the file `{NAME}` was interrupted by a shutdown")]
    Interrupted,
}

impl ClusterFile {
    /// Creates the record of a directory that has not joined a cluster.
    pub(crate) fn new(node: NodeId, incarnation: Uuid) -> Self {
        Self { format: 1, node: node.0, incarnation, ..Self::default() }
    }

    pub(crate) async fn load(io: &Io, dir: &Path) -> Result<Option<Self>, ClusterFileError> {
        let (world, dir) = (io.clone(), dir.to_owned());
        let read = on_own_thread(io, async move { Self::read(&world, &dir).await });
        read.await.unwrap_or(Err(ClusterFileError::Interrupted))
    }

    /// Increments the startup count, and adds a random id for this startup to `lives`.
    pub(crate) fn record_startup(&mut self, io: &Io) {
        self.boot += 1;
        self.lives.push(u32::from_le_bytes(random_bytes(io)).into());
        let forgotten = self.lives.len().saturating_sub(MAX_BOOT_IDS);
        self.lives.drain(..forgotten);
    }

    /// Raises [`Self::first_order_ns`] to `time_ns`.
    pub(crate) fn raise_initial_clock(&mut self, time_ns: u64) {
        let time_ns = Some(time_ns.min(MAX_TIMESTAMP_NS)).filter(|it| *it > 0);
        self.first_order_ns = self.first_order_ns.max(time_ns);
    }

    /// Adopts `table`, and keeps the details of members whose directory is unchanged.
    pub(crate) fn set_table(&mut self, table: NodeTable) {
        let mut before = std::mem::take(&mut self.members);
        for row in &table.rows {
            let (name, incarnation) = (row.node().0.to_string(), row.incarnation);
            let known = before.remove(&name).filter(|it| it.incarnation == incarnation);
            self.members.insert(name, known.unwrap_or(Member { incarnation, ..Member::default() }));
        }
        self.format = if table.version > 0 { 2 } else { self.format };
        self.zones.clone_from(&table.zones);
        self.names.clone_from(&table.names);
        self.table = Some(table);
    }

    pub(crate) fn member_mut(&mut self, node: NodeId) -> Option<&mut Member> {
        self.members.get_mut(&node.0.to_string())
    }

    /// Returns the other members, each with its last known address, which may be empty.
    pub(crate) fn peers(&self) -> Vec<(NodeId, String)> {
        let peer =
            |(name, it): (&String, &Member)| Some((NodeId(name.parse().ok()?), it.address.clone()));
        let mut peers: Vec<_> = self.members.iter().filter_map(peer).collect();
        peers.retain(|(node, _)| node.0 != self.node);
        peers.sort_unstable();
        peers
    }

    pub(crate) fn incarnations(&self) -> BTreeMap<u32, Uuid> {
        let number = |name: &String| name.parse().unwrap_or(0);
        self.members.iter().map(|(name, it)| (number(name), it.incarnation)).collect()
    }

    pub(crate) fn database_id(&self) -> Uuid {
        let stored = self.table.as_ref().map(|table| table.charter.identity);
        stored.unwrap_or_else(|| derive_database_id(&self.incarnations()))
    }

    /// Marks the directory as being recovered, so that neither this release nor an older one starts a cluster node on
    /// it.
    pub(crate) fn begin_recovery(&mut self) {
        (self.format, self.is_recovering) = (2, true);
    }

    /// Deletes the record in `dir`. Durable on return.
    pub(crate) async fn remove(io: &Io, dir: &Path) -> Result<(), DiskError> {
        io.disk().remove(&dir.join(NAME)).await?;
        io.disk().sync_dir(dir).await
    }

    async fn read(io: &Io, dir: &Path) -> Result<Option<Self>, ClusterFileError> {
        let file = match io.disk().open(&dir.join(NAME), OpenOptions::READ).await {
            Err(error) if error.kind == DiskErrorKind::NotFound => return Ok(None),
            file => file?,
        };
        let len = usize::try_from(file.len().await?).unwrap_or(MAX_BYTES).min(MAX_BYTES);
        let (bytes, read) = file.read_at(BytesMut::zeroed(len), 0).await;
        read?;
        Self::decode(&bytes).map(Some)
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, ClusterFileError> {
        let mut record = Self::parse(bytes).map_err(|cause| ClusterFileError::Corrupt { cause })?;
        if !(1..=2).contains(&record.format) {
            return Err(ClusterFileError::Format { format: record.format });
        }
        let (zones, names) = (record.zones.clone(), record.names.clone());
        record.table = record.table.map(|table| table.with_zones(zones).with_names(names));
        Ok(record)
    }

    fn parse(bytes: &[u8]) -> Result<Self, String> {
        let text = std::str::from_utf8(bytes).map_err(|error| error.to_string())?;
        let (content, last) = text.trim_end().rsplit_once('\n').ok_or("the file is truncated")?;
        let actual = format!("# crc32c {:08x}", crc32c::crc32c(content.as_bytes()));
        if last != actual {
            return Err(format!("bad checksum: last line is {last:?}, expected {actual:?}"));
        }
        toml::from_str(content).map_err(|error| error.to_string())
    }

    pub(crate) fn encode(&self) -> Bytes {
        let content = toml::to_string(self).expect("a record is plain data");
        let content = content.trim_end();
        Bytes::from(format!("{content}\n# crc32c {:08x}\n", crc32c::crc32c(content.as_bytes())))
    }

    /// Replaces the record in `dir`. Durable on return.
    pub(crate) async fn store(&self, io: &Io, dir: &Path) -> Result<(), ClusterFileError> {
        self.store_with_lock(io, dir, ()).await
    }

    /// Like [`Self::store`], but keeps `lock` until the write has ended, even if the caller is cancelled. Startup passes
    /// its database, so that the directory stays locked.
    pub(crate) async fn store_with_lock(
        &self,
        io: &Io,
        dir: &Path,
        lock: impl Send + 'static,
    ) -> Result<(), ClusterFileError> {
        let (world, dir, bytes) = (io.clone(), dir.to_owned(), self.encode());
        let stored = on_own_thread(io, async move {
            let _lock = lock;
            world.replace_file(&dir, NAME, bytes).await
        });
        Ok(stored.await.ok_or(ClusterFileError::Interrupted)??)
    }

    pub(crate) fn has_cluster(&self) -> bool {
        !self.members.is_empty()
    }
}

/// Returns a random id for a new directory or cluster.
pub fn random_id(io: &Io) -> Uuid {
    uuid::Builder::from_random_bytes(random_bytes(io)).into_uuid()
}

/// Derives the database id from the data directory ids of a cluster's founding nodes.
pub(crate) fn derive_database_id(directories: &BTreeMap<u32, Uuid>) -> Uuid {
    Uuid::from_u128(directories.values().fold(0, |all, it| all ^ it.as_u128()))
}

fn random_bytes<const LEN: usize>(io: &Io) -> [u8; LEN] {
    let mut bytes = [0; LEN];
    io.entropy().fill_secret(&mut bytes);
    bytes
}

/// Runs `work` on a dedicated thread that may block on the disk. Returns `None` if the node stops meanwhile.
async fn on_own_thread<T: Send + 'static>(
    io: &Io,
    work: impl Future<Output = T> + Send + 'static,
) -> Option<T> {
    let (tell, told) = oneshot::channel();
    let body: Fut<'static, ()> = Box::pin(async move {
        drop(tell.send(work.await)); // the caller may have given up
    });
    io.spawner().dedicated(TaskName { role: "record", key: 0 }, body);
    told.await.ok()
}

#[cfg(test)]
mod tests {
    use sierradb_io::DiskOp;
    use sierradb_io::sim::{Fault, OpFault, Target, run};

    use super::*;

    #[test]
    fn a_record_round_trips_and_corruption_is_detected() {
        let mut record = ClusterFile::new(NodeId(1), Uuid::from_u128(1));
        record.set_table(crate::topology::node_table::tests::table(3, 3));
        let member = record.member_mut(NodeId(2)).unwrap();
        (member.boot, member.address) = (7, "/ip4/10.0.0.2/tcp/9191".to_owned());
        let bytes = record.encode();
        assert_eq!(ClusterFile::decode(&bytes).unwrap(), record);
        let corrupt = String::from_utf8(bytes.to_vec()).unwrap().replace("boot = 7", "boot = 8");
        assert!(ClusterFile::decode(corrupt.as_bytes()).is_err());
    }

    #[test]
    fn a_failed_record_write_can_be_retried() {
        run(1, |host| async move {
            let (io, dir) = (host.boot(), Path::new("/data"));
            io.disk().create_dir(dir).await.unwrap();
            let record = ClusterFile::new(NodeId(1), Uuid::from_u128(1));
            for op in [DiskOp::Write, DiskOp::Sync] {
                let target = Target::Suffix(format!("{NAME}.tmp"));
                host.inject(Fault::On { op, target, after: 0, fault: OpFault::Eio });
                assert!(record.store(&io, dir).await.is_err());
                record.store(&io, dir).await.unwrap();
            }
        });
    }

    #[test]
    fn a_cluster_file_with_a_newer_format_version_is_refused() {
        let mut record = ClusterFile::new(NodeId(1), Uuid::from_u128(1));
        record.set_table(crate::topology::node_table::tests::table(3, 3));
        record.format = 3;
        let error = ClusterFile::decode(&record.encode()).unwrap_err().to_string();
        assert!(error.contains("has format 3") && error.ends_with("the release that wrote it"));
    }
}
