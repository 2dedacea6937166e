//! Keeps the pieces that a restore has downloaded on the local disk, so that its second pass does not download them again.
//!
//! The file is unlinked before anything is written to it, so it disappears even after a kill. It only saves work: a
//! restore without room for it, or with a disk error, downloads the pieces again.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use sierradb_io::{File, OpenOptions, site};

use super::ObjectMirror;
use super::pieces::Piece;
use crate::cache::cached_file::read;

pub(super) struct Spool {
    file: Arc<dyn File>,
    /// The offset of each piece in the file, by its epoch and id.
    offsets: BTreeMap<(u64, u64), u64>,
    len: u64,
}

impl ObjectMirror {
    /// Begins to keep the downloaded pieces on the file system of `dir`, which need not exist yet.
    pub(in crate::backup) async fn open_spool(&self, dir: &Path) {
        // The restored logs and their indexes must fit beside the pieces.
        let needed_bytes = {
            let state = self.state();
            let bytes = |it: &Piece| it.stored_len.saturating_add(it.len.saturating_mul(2));
            state.pieces.segments.values().flatten().map(bytes).fold(0, u64::saturating_add)
        };
        let disk = self.io.disk();
        for parent in dir.ancestors() {
            let parent = if parent.as_os_str().is_empty() { Path::new(".") } else { parent };
            let Ok(space) = disk.space(parent).await else { continue };
            let path = parent.join(format!(".sierradb-restore-{:016x}", self.random_u64()));
            if space.free_bytes >= needed_bytes
                && let Ok(file) = disk.open(&path, OpenOptions::CREATE_NEW).await
                && disk.remove(&path).await.is_ok()
            {
                self.state().spool = Some(Spool { file, offsets: BTreeMap::new(), len: 0 });
            }
            return;
        }
    }

    /// Frees the space of the downloaded pieces.
    pub(in crate::backup) fn close_spool(&self) {
        self.state().spool = None;
    }

    pub(super) async fn read_spooled(&self, piece: Piece) -> Option<Bytes> {
        let (file, offset) = {
            let state = self.state();
            let spool = state.spool.as_ref()?;
            (Arc::clone(&spool.file), *spool.offsets.get(&(piece.epoch, piece.id))?)
        };
        let object = read(file.as_ref(), offset, piece.stored_len.try_into().ok()?).await.ok()?;
        self.io.mark(site!("backup.piece_spooled"));
        piece.matches(&object).then_some(object)
    }

    pub(super) async fn spool(&self, piece: Piece, object: Bytes) {
        let Some((file, offset)) = self.state().spool.as_mut().map(|spool| {
            spool.offsets.insert((piece.epoch, piece.id), spool.len);
            spool.len += piece.stored_len;
            (Arc::clone(&spool.file), spool.len - piece.stored_len)
        }) else {
            return;
        };
        if file.write_all_at(vec![object], offset).await.is_err() {
            self.close_spool();
        }
    }
}
