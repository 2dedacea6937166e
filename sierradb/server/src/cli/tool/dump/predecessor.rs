//! Links a dump with `--after` to the one that it continues, so that `import` notices a missing file.

use std::fmt;

use sierradb::internal::removal::NOTICE_NAME;
use sierradb_net::RespError;
use sierradb_protocol::Position;
use sierradb_protocol::command::AllStart;
use sierradb_protocol::reply::{Event, EventPage};
use sierradb_protocol::tenant::is_notice_stream;
use uuid::Uuid;

use super::{DumpError, Dumper};

/// The field of the first line of a continued dump that has its [`Predecessor`].
pub(in crate::cli::tool) const AFTER_FIELD: &str = "dump_after";

/// The last event before a dump that passes its filters, and that an import stores.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::cli::tool) struct Predecessor {
    pub(in crate::cli::tool) event_id: Uuid,
    pub(in crate::cli::tool) partition_key: Uuid,
    /// The event's partition and sequence in the dumped database.
    pub(in crate::cli::tool) position: (u16, u64),
}

impl Predecessor {
    pub(in crate::cli::tool) fn parse(text: &str) -> Option<Self> {
        let mut parts = text.split('/');
        Some(Self {
            event_id: parts.next()?.parse().ok()?,
            partition_key: parts.next()?.parse().ok()?,
            position: (parts.next()?.parse().ok()?, parts.next()?.parse().ok()?),
        })
    }
}

impl fmt::Display for Predecessor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { event_id, partition_key, position: (partition, sequence) } = self;
        write!(f, "{event_id}/{partition_key}/{partition}/{sequence}")
    }
}

impl Dumper<'_, '_> {
    /// Searches backwards from the `first` event of the dump. Corruption among the earlier events must not fail the dump.
    pub(super) async fn find_predecessor(
        &mut self,
        first: Position,
    ) -> Result<Option<Predecessor>, DumpError> {
        let mut read = self.ordered_command(self.selector.clone());
        (read.start, read.is_reversed) = (Some(AllStart::Position(first)), true);
        let (notices, mut count) = (format!("{NOTICE_NAME}."), 1);
        loop {
            read.count = Some(count);
            let page = match self.request_page(&read).await {
                Err(error @ RespError::Refused { .. }) if !error.is_transient() => return Ok(None),
                reply => EventPage::read(&reply?)?,
            };
            let is_imported = |it: &&Event| {
                self.filter.is_in_time_range(it)
                    && !it.stream_id.starts_with(notices.as_bytes())
                    && !is_notice_stream(&it.stream_id)
            };
            let found = page.events.iter().find(is_imported).map(|event| Predecessor {
                event_id: event.event_id,
                partition_key: event.partition_key,
                position: (event.partition_id.get(), event.partition_sequence),
            });
            if found.is_some() || !page.has_more {
                return Ok(found);
            }
            (read.start, read.cursor, count) = (None, page.cursor, self.page_events);
        }
    }
}
