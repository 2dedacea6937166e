//! Lists of events, which can be paged in both directions and followed live.
//!
//! A `source` has one or more *tracks*: a stream, or partitions. A *cursor* has one position for each track, so a page that
//! is addressed by a cursor stays the same while clients append. `scan` merges the tracks in the `order` of their appends,
//! `window` holds the rows of one page, and `table` renders it. `bookmarks` keeps long cursors out of URLs.
//!
//! Invariant: paging in one direction shows every matching event once, in the order of its track.

pub(crate) mod bookmarks;
mod order;
pub(crate) mod scan;
pub(crate) mod source;
pub(crate) mod table;
pub(crate) mod window;
