//! Keeps the pieces of full segments out of the catalog, which a continuous backup writes every few seconds.
//!
//! A *piece list* is an immutable object with the `pieces` keys of full segments. The catalog names it, and its own keys
//! override those of the list. Like the catalog, it has two copies, and like a piece, it is deleted once neither catalog
//! names it. Only a continuous backup creates one, because release 0.7.0 cannot read such a catalog.

use std::sync::Arc;

use sierradb_io::{Precondition, site};

use super::ObjectMirror;
use super::pieces::{ListName, PieceList, Pieces, Segments, format_segments, parse_segments};
use crate::backup::copy::CopyEnd;
use crate::backup::error::BackupError;
use crate::backup::report::Corruption;
use crate::base::limits::CATALOG_PIECES;
use crate::base::text_file;

impl ObjectMirror {
    /// Adds the segments of the list that `pieces` names. Returns false if both of its copies are missing or corrupt.
    pub(super) async fn resolve_list(&self, pieces: &mut Pieces) -> Result<bool, BackupError> {
        let Some(list) = &mut pieces.list else { return Ok(true) };
        let known = self.state().pieces.list.clone().filter(|it| it.name == list.name);
        let mut segments = known.map(|it| it.segments);
        for key in list.name.keys() {
            if segments.is_none() {
                segments = self.fetch_list(&key, list.name).await?.map(Arc::new);
            }
        }
        let Some(segments) = segments else { return Ok(false) };
        for (segment, listed) in segments.iter() {
            pieces.segments.entry(*segment).or_insert_with(|| listed.clone());
        }
        list.segments = segments;
        Ok(true)
    }

    async fn fetch_list(&self, key: &str, name: ListName) -> Result<Option<Segments>, BackupError> {
        let object = self.objects.get(key, None).await?;
        let bytes = object.map(|it| it.bytes).filter(|it| crc32c::crc32c(it) == name.checksum);
        Ok(bytes.and_then(|it| parse_segments(&text_file::decode(&it).ok()?)))
    }

    /// Returns the corruption in a copy of the list, if any.
    pub(in crate::backup) async fn check_list(&self) -> Result<Option<Corruption>, BackupError> {
        let Some(name) = self.state().pieces.list.as_ref().map(|it| it.name) else {
            return Ok(None);
        };
        for key in name.keys() {
            // A running backup may have replaced the list.
            if self.fetch_list(&key, name).await?.is_none() && self.is_list_named(name).await? {
                let cause = "the object is missing or corrupt".to_owned();
                return Ok(Some(Corruption { path: self.url.join(key), offset: 0, cause }));
            }
        }
        Ok(None)
    }

    /// Like [`Self::check_list`], but after corruption the next catalog has all pieces itself.
    pub(in crate::backup) async fn repair_list(&self) -> Result<Option<Corruption>, BackupError> {
        let fault = self.check_list().await?;
        self.state().pieces.list.take_if(|_| fault.is_some());
        Ok(fault)
    }

    /// Uploads a new list if the catalog would have many pieces of segments before the last ones of `logs`. The next
    /// catalog names it.
    pub(in crate::backup) async fn update_list(
        &self,
        logs: &[CopyEnd],
        segment_size_bytes: u64,
    ) -> Result<(), BackupError> {
        let is_full = |(bucket_id, number): &(u16, u64)| {
            logs.get(usize::from(*bucket_id)).is_some_and(|it| *number < it.last_segment())
        };
        let limit = self.io.knob(site!("backup.catalog_pieces"), CATALOG_PIECES, 1);
        let (epoch, segments) = {
            let pieces = &self.state().pieces;
            let count: usize = pieces.own().filter(|it| is_full(it.0)).map(|it| it.1.len()).sum();
            if (count as u64) < limit {
                return Ok(());
            }
            let full = pieces.segments.iter().filter(|it| is_full(it.0));
            (pieces.epoch, full.map(|(id, pieces)| (*id, pieces.clone())).collect::<Segments>())
        };
        let text = format_segments(segments.iter());
        let bytes =
            text_file::encode(&format!("segment_size_bytes = {segment_size_bytes}\n{text}"));
        let name = ListName { epoch, id: self.random_u64(), checksum: crc32c::crc32c(&bytes) };
        for key in name.keys() {
            self.state().uploaded.insert(key.clone());
            self.objects.put(&key, bytes.clone(), Precondition::Any).await?;
        }
        self.io.mark(site!("backup.piece_list_written"));
        self.state().pieces.list = Some(PieceList { name, segments: Arc::new(segments) });
        Ok(())
    }
}
