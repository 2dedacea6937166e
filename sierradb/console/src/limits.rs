//! The limits of the console.

use std::time::Duration;

/// The maximum number of browser connections. A connection that takes the last slot evicts a connection that is not
/// logged in. If all are logged in, new connections wait.
pub const MAX_CONNECTIONS: usize = 128;

/// A connection is closed if the head or the body of a request takes longer to arrive.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// A connection is closed if the browser reads nothing of a response for this long.
pub(crate) const STALL_TIMEOUT: Duration = Duration::from_mins(1);

/// The maximum size of the payload and metadata in the form that appends an event.
pub(crate) const EVENT_MAX_BYTES: usize = 1 << 20;

/// The maximum size of an encoded form. A larger one is refused.
pub(crate) const FORM_MAX_BYTES: usize = 64 << 10;

/// The same for the form that appends an event. A browser encodes one byte as up to six: a line break is `%0D%0A`.
pub(crate) const APPEND_FORM_MAX_BYTES: usize = 6 * EVENT_MAX_BYTES + FORM_MAX_BYTES;

/// The maximum number of login sessions. At the limit, a new session evicts the least recently used one.
pub(crate) const MAX_LOGINS: usize = 256;

/// The maximum length of a user name or password.
pub(crate) const LOGIN_MAX_BYTES: usize = 4_096;

/// A login ends after this time without a request.
pub(crate) const LOGIN_IDLE_TIMEOUT: Duration = Duration::from_hours(12);

/// The maximum number of pages that read events concurrently. Further pages wait. Server status pages are exempt.
pub(crate) const MAX_PAGES: usize = 16;

/// The maximum number of live views. Beyond it, pages are shown without updates.
pub(crate) const MAX_LIVE_VIEWS: usize = 32;

/// The maximum number of downloads in flight. Further ones are refused.
pub(crate) const MAX_DOWNLOADS: usize = 8;

/// The render time after which a page starts to show progress reports.
pub(crate) const PROGRESS_DELAY: Duration = Duration::from_millis(120);

pub(crate) const PROGRESS_INTERVAL: Duration = Duration::from_millis(400);

/// The time limit for rendering a page.
pub(crate) const PAGE_TIMEOUT: Duration = Duration::from_mins(5);

pub(crate) const LIVE_INTERVAL: Duration = Duration::from_secs(1);

/// How long an update may take before the live view warns that it is out of date.
pub(crate) const LIVE_STALE_AFTER: Duration = Duration::from_secs(4);

/// A live view logs in again after this many updates, so that it notices a changed password.
pub(crate) const LIVE_UPDATES_PER_CONNECTION: u32 = 10;

pub(crate) const PAGE_ROWS: usize = 50;

pub(crate) const READ_EVENTS: u64 = 128;

/// The byte limit of one read without payloads. The first event may exceed it.
pub(crate) const READ_BYTES: u64 = 256 << 10;

/// The maximum number of requests that one page has in flight.
pub(crate) const REQUESTS_IN_FLIGHT: usize = 32;

/// The maximum number of requests for payloads that one page has in flight.
pub(crate) const PAYLOADS_IN_FLIGHT: usize = 4;

/// The maximum bytes of event data that a list page fetches for payload previews. The remaining rows get no preview.
pub(crate) const PREVIEW_BUDGET_BYTES: usize = 4 << 20;

pub(crate) const PREVIEW_CHARS: usize = 200;

/// The maximum number of payload bytes that the event page shows as text or decodes. The download contains the whole
/// payload.
pub(crate) const SHOWN_BYTES: usize = 64 << 10;

pub(crate) const SHOWN_HEX_BYTES: usize = 16 << 10;

/// The nesting limit. Deeper JSON is not indented further, and deeper binary data is not decoded.
pub(crate) const MAX_DEPTH: usize = 32;

/// The maximum number of partitions that the Events page supports, since it reads all of them.
pub(crate) const MAX_PARTITIONS: usize = 4_096;

/// The maximum length of a cursor in a URL. A longer cursor is replaced by a bookmark (a short name that the console
/// remembers). The value leaves room for two cursors within nginx's default limit of 4 KiB for a redirect.
pub(crate) const URL_CURSOR_MAX_BYTES: usize = 1_000;

/// The capacity of each of the two LRU caches that map bookmarks (short names in URLs) to long cursors. One cache holds
/// the cursors that pages link to, and the other the cursors that visitors have opened.
pub(crate) const BOOKMARKS_BYTES: usize = 8 << 20;

/// How far an event's time may be ahead of the console's clock and still be trusted as its append time.
pub(crate) const CLOCK_TOLERANCE: Duration = Duration::from_hours(24);

/// How long the Streams page keeps searching for more streams once it has found at least one.
pub(crate) const LISTING_TIMEOUT: Duration = Duration::from_secs(1);

/// The number of recent events that the Streams page samples to find stream categories (id prefixes such as `order-`).
pub(crate) const CATEGORY_SAMPLE: usize = 500;

pub(crate) const CHART_SAMPLES: usize = 120;

/// How long the Cluster page waits to learn whether followers have caught up, before it omits that information.
pub(crate) const REPLICA_TIMEOUT: Duration = Duration::from_millis(500);

/// A live list reads its rows again after this many updates, because their events may have been erased or trimmed.
pub(crate) const UPDATES_PER_REREAD: u32 = 5;

/// The most requests that a page sends to the server at once.
pub(crate) const PIPELINE_DEPTH: usize = 32;
