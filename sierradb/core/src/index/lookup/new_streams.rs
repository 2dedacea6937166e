//! Counts the streams that begin in a sealed segment.
//!
//! A stream has an entry in the index of every segment that it touches, and exactly one of those entries starts at
//! version 0. The sum of such entries over all segments is therefore the number of streams.
//!
//! The index file does not store this count. It is read from the file's stream entries when it is first needed, and
//! kept while the file is open. A rebuilt index is another file and is counted again.

use crate::index::file::entries::decode_stream;
use crate::index::file::page::Section;
use crate::index::file::page_reader::{IndexError, SectionReader};
use crate::index::file::sealed::SealedIndex;

/// The progress of counting the streams that begin in one segment. The lock is held while the index file is read, so
/// concurrent callers wait for one count instead of repeating it.
#[derive(Default)]
pub(crate) struct NewStreamCount(tokio::sync::Mutex<CountProgress>);

#[derive(Default)]
enum CountProgress {
    #[default]
    NotStarted,
    Counting {
        reader: SectionReader,
        count: u64,
    },
    Counted(u64),
}

impl SealedIndex {
    /// Returns the number of streams whose first event is in this segment. If the future is dropped, the next call
    /// resumes the count.
    ///
    /// # Errors
    /// Fails on a corrupt page or a disk error. The next call then starts from the beginning.
    pub(crate) async fn count_new_streams(&self) -> Result<u64, IndexError> {
        let (mut progress, mut entries) = (self.new_streams.0.lock().await, Vec::new());
        loop {
            match &mut *progress {
                CountProgress::Counted(count) => return Ok(*count),
                CountProgress::NotStarted => {
                    let extent = self.footer.extent(Section::Streams);
                    let reader = self.pages.section_reader(Section::Streams, extent);
                    *progress = CountProgress::Counting { reader, count: 0 };
                }
                CountProgress::Counting { reader, count } => {
                    entries.clear();
                    match reader.read(self.pages.file(), &mut entries).await {
                        Ok(true) => {
                            let is_new = |it: &&[u8]| {
                                decode_stream(it, self.footer.format).1.first_version == 0
                            };
                            *count +=
                                entries.chunks_exact(reader.entry_len()).filter(is_new).count()
                                    as u64;
                            tokio::task::yield_now().await; // cached pages would never yield to clients
                        }
                        Ok(false) => *progress = CountProgress::Counted(*count),
                        Err(error) => {
                            *progress = CountProgress::NotStarted;
                            return Err(error);
                        }
                    }
                }
            }
        }
    }

    /// Returns the number of new streams if it has been counted, or else the segment's total streams as an upper bound.
    pub(crate) fn new_streams_at_most(&self) -> u64 {
        match self.new_streams.0.try_lock().as_deref() {
            Ok(CountProgress::Counted(count)) => *count,
            Ok(CountProgress::NotStarted | CountProgress::Counting { .. }) | Err(_) => {
                self.footer.extent(Section::Streams).entries
            }
        }
    }
}

impl std::fmt::Debug for NewStreamCount {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("NewStreamCount").finish_non_exhaustive()
    }
}
