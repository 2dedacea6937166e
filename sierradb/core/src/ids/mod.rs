//! Makes a stream id name one stream in the whole database. [`crate::base::pointer`] has the protocol.
//!
//! [`Ids`] runs it over [`Buckets`], so that one node and a cluster share the code:
//! - `locate` finds the stream of an id.
//! - `claim` answers the requests of waiting appends.
//! - `backfill` gives older streams their pointers.
//! - `ambiguous` lists and resolves the ids that an older release has given to several streams.
//! - `local` implements [`Buckets`] for a single node.

mod ambiguous;
mod backfill;
mod buckets;
mod claim;
mod local;
mod locate;

pub use self::ambiguous::AmbiguousId;
pub use self::backfill::Backfill;
pub use self::buckets::{Buckets, Ids};
pub use self::locate::Location;
