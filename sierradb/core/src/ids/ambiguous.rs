//! Lists and resolves the ids that name several streams. Only an older release, or an import of its data, creates those.

use sierradb_protocol::{Selector, StreamId};
use uuid::Uuid;

use super::Ids;
use crate::base::error::{AppendError, ReadError};
use crate::base::knobs::BACKFILL_PAGE_STREAMS;
use crate::base::pointer::{self, NewPointer, Pointer};
use crate::base::search_query::Search;

/// An id that names several streams.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AmbiguousId {
    /// The id.
    pub stream_id: StreamId,
    /// The keys of its streams, by partition.
    pub keys: Vec<Uuid>,
}

impl Ids<'_> {
    /// Returns up to `count` ids for which no stream has been chosen, as far as the backfill has found them.
    ///
    /// # Errors
    /// [`ReadError`].
    pub async fn ambiguous(&self, count: usize) -> Result<Vec<AmbiguousId>, ReadError> {
        let (mut found, search) =
            (Vec::new(), Search::new(Selector::new().name(Pointer::AMBIGUOUS_NAME)));
        let buckets =
            (0..self.local().bucket_count()).filter(|_| self.local().may_have_ambiguous_ids());
        for hidden in buckets.filter_map(|it| self.local().hidden_partition(it)) {
            let mut next = Some(0);
            while let Some(start) = next {
                let page =
                    self.0.search(hidden, &search, start, BACKFILL_PAGE_STREAMS.get()).await?;
                for note in &page.events {
                    if found.len() == count {
                        return Ok(found);
                    }
                    let name = str::from_utf8(&note.stream_id).map(pointer::id_of);
                    if let Ok(Ok(id)) = name.map(StreamId::new) {
                        found.extend(self.describe(id, note.stream_version).await?);
                    }
                }
                next = page.has_more.then_some(page.next);
            }
        }
        Ok(found)
    }

    /// Describes `stream_id`, if its pointer still has `version` and the id is still ambiguous.
    async fn describe(
        &self,
        stream_id: StreamId,
        version: u64,
    ) -> Result<Option<AmbiguousId>, ReadError> {
        let mut survey = self.read_pointer(&stream_id, self.local().home_of(&stream_id)).await?;
        if survey.version != Some(version) {
            return Ok(None);
        }
        self.find_holders(&stream_id, &mut survey, true).await?;
        let mut keys = Vec::new();
        for holder in survey.holders.iter().filter(|_| survey.named(&stream_id).is_none()) {
            keys.push(self.key_in(*holder, &stream_id).await?);
        }
        Ok((!keys.is_empty()).then_some(AmbiguousId { stream_id, keys }))
    }

    /// Makes `id` name its stream with `key`. Returns false if there is no such stream.
    ///
    /// # Errors
    /// [`AppendError`]. The call can be repeated.
    pub async fn choose(&self, id: &StreamId, key: Uuid) -> Result<bool, AppendError> {
        let partition = self.local().partition_of_key(key);
        loop {
            let survey = self.survey(id, self.local().home_of(id), true).await?;
            if !survey.holders.contains(&partition)
                || self.key_in(partition, id).await.map_err(AppendError::Read)? != key
            {
                return Ok(false);
            }
            if survey.holders.len() == 1 {
                return Ok(true);
            }
            let (pointer, replaces) = (Pointer::Chosen(partition), survey.version);
            match self.write_pointers(&[NewPointer { id: id.clone(), pointer, replaces }]).await {
                Err(AppendError::WrongVersion { .. }) => {}
                written => return written.map(|()| true),
            }
        }
    }
}
