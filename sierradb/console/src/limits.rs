//! The limits of the console.

use std::time::Duration;

/// Connections of browsers. The last one displaces a connection without a login. If there is none, further ones wait.
pub const MAX_CONNECTIONS: usize = 128;

/// A connection is closed if the head or the body of a request takes longer to arrive.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// A connection is closed if the browser reads nothing of a response for this long.
pub(crate) const STALL_TIMEOUT: Duration = Duration::from_mins(1);

/// A larger form is refused.
pub(crate) const FORM_MAX_BYTES: usize = 1 << 20;

/// A further login ends the one that has been idle for longest.
pub(crate) const MAX_LOGINS: usize = 256;

/// A longer user name or password is refused.
pub(crate) const LOGIN_MAX_BYTES: usize = 4_096;

/// A login ends after this time without a request.
pub(crate) const LOGIN_IDLE: Duration = Duration::from_hours(12);

/// Pages that read events at the same time. Further ones wait, but pages about the server never do.
pub(crate) const MAX_PAGES: usize = 16;

/// Live views. A further page is shown without updates.
pub(crate) const MAX_LIVE_VIEWS: usize = 32;

/// Downloads in flight. Further ones are refused.
pub(crate) const MAX_DOWNLOADS: usize = 8;

/// A page that takes longer shows its progress.
pub(crate) const PAGE_PATIENCE: Duration = Duration::from_millis(120);

/// The time between two reports of progress.
pub(crate) const PROGRESS_INTERVAL: Duration = Duration::from_millis(400);

/// A page that takes longer fails.
pub(crate) const PAGE_TIMEOUT: Duration = Duration::from_mins(5);

/// The pause between two updates of a live view.
pub(crate) const LIVE_INTERVAL: Duration = Duration::from_secs(1);

/// A live view whose update takes longer says that it is out of date.
pub(crate) const LIVE_PATIENCE: Duration = Duration::from_secs(4);

/// A live view logs in again after this many updates, so that it notices a changed password.
pub(crate) const LIVE_UPDATES_PER_CONNECTION: u32 = 10;

/// The rows of a table. Further ones are on the next page.
pub(crate) const PAGE_ROWS: usize = 50;

/// The most events of one read.
pub(crate) const READ_EVENTS: u64 = 128;

/// The most bytes of one read without payloads. Its first event may be larger.
pub(crate) const READ_BYTES: u64 = 256 << 10;

/// Requests that one page has in flight.
pub(crate) const REQUESTS_IN_FLIGHT: usize = 32;

/// The same for requests that return a payload.
pub(crate) const PAYLOADS_IN_FLIGHT: usize = 4;

/// Once a list has fetched this many bytes of events, its other rows get no preview.
pub(crate) const PREVIEW_BUDGET_BYTES: usize = 4 << 20;

/// The length of a preview.
pub(crate) const PREVIEW_CHARS: usize = 200;

/// The bytes of a payload that its page shows as text or decodes. The download has all of them.
pub(crate) const SHOWN_BYTES: usize = 64 << 10;

/// The same for the hex view.
pub(crate) const SHOWN_HEX_BYTES: usize = 16 << 10;

/// Deeper JSON is not indented further, and deeper binary data is not decoded.
pub(crate) const MAX_DEPTH: usize = 32;

/// A list reads every partition. With more of them, the page Events is refused.
pub(crate) const MAX_PARTITIONS: usize = 4_096;

/// A longer cursor is replaced by a bookmark. A URL can have two cursors, and by default nginx accepts a redirect of 4 KiB.
pub(crate) const URL_CURSOR_MAX_BYTES: usize = 1_000;

/// The cursors of the bookmarks that pages offer, and again of those that visitors have opened. The least recently used
/// ones expire.
pub(crate) const BOOKMARKS_BYTES: usize = 8 << 20;

/// A time that is further ahead of the console's clock is not taken as the time of an append.
pub(crate) const CLOCK_TOLERANCE: Duration = Duration::from_hours(24);

/// The list of streams searches this long for further streams once it has found one.
pub(crate) const LISTING_PATIENCE: Duration = Duration::from_secs(1);

/// The newest events from which the categories are taken.
pub(crate) const CATEGORY_SAMPLE: usize = 500;

/// The samples of a chart. Older ones are dropped.
pub(crate) const CHART_SAMPLES: usize = 120;

/// The page Cluster waits this long to learn whether followers have caught up, and otherwise leaves that out.
pub(crate) const REPLICA_PATIENCE: Duration = Duration::from_millis(500);

/// A live list reads its rows again after this many updates, because their events may have been erased or trimmed.
pub(crate) const UPDATES_PER_REREAD: u32 = 5;
