//! The trait for object storage, such as S3.

use std::fmt;
use std::ops::Range;

use bytes::Bytes;

use crate::Fut;

/// Future of a request to an object store.
pub type ObjectFut<'a, T> = Fut<'a, Result<T, ObjectError>>;

/// The objects below one prefix of an object store. Keys are relative to that prefix, and use `/` as a separator.
///
/// # Contract
/// - A write replaces a whole object atomically. Once it has returned, it is durable and visible to all clients.
/// - An implementation retries transient failures for a bounded time. After an error, the effect is unknown.
/// - A retried write can find its own first attempt, so a failed precondition does not prove that nothing was written.
pub trait Objects: fmt::Debug + Send + Sync {
    /// Reads an object, or the part of it that lies in `range`. Returns `None` if it does not exist.
    fn get<'a>(&'a self, key: &'a str, range: Option<Range<u64>>) -> ObjectFut<'a, Option<Object>>;

    /// Writes an object. Returns `None` if `precondition` does not hold.
    fn put<'a>(
        &'a self,
        key: &'a str,
        bytes: Bytes,
        precondition: Precondition,
    ) -> ObjectFut<'a, Option<Revision>>;

    /// Returns the keys and lengths of up to `limit` objects below `folder`, which is empty or ends with `/`.
    fn list<'a>(&'a self, folder: &'a str, limit: usize) -> ObjectFut<'a, Vec<(String, u64)>>;

    /// Deletes an object if it exists.
    fn delete<'a>(&'a self, key: &'a str) -> ObjectFut<'a, ()>;

    /// Returns whether the store may hold old versions of objects, judging by its settings and by the object with
    /// this key. Returns `None` if neither tells. This is an alternative to [`Revision::is_versioned`].
    fn keeps_versions<'a>(&'a self, _key: &'a str) -> ObjectFut<'a, Option<bool>> {
        Box::pin(std::future::ready(Ok(None)))
    }
}

/// The result of a read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Object {
    /// The bytes that were read.
    pub bytes: Bytes,
    /// The entity tag, which changes with the content.
    pub tag: String,
}

/// The result of a write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Revision {
    /// The entity tag of the new content.
    pub tag: String,
    /// Whether the store is known to keep this content after it is replaced or deleted.
    pub is_versioned: bool,
}

/// What must be true of an object for a write to take effect.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Precondition {
    /// Nothing is required.
    Any,
    /// The object does not exist.
    Absent,
    /// The object has this entity tag.
    Matches(String),
}

/// A failed request to an object store. The text says what to do, and contains no credentials.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ObjectError(pub String);
