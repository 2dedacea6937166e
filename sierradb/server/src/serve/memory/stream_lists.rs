//! Limits the memory of the long lists of streams in `ESUB` and `EREAD`, which can last as long as their connections.

use std::sync::Arc;

use sierradb_protocol::ErrorCode;
use tokio::sync::Semaphore;

use super::requests::MEMORY_MIN_BYTES;
use crate::serve::session::{Reply, Work};

/// A list of up to this many streams is not counted, so it is never refused.
const SHORT_LIST_STREAMS: usize = 256;

/// All longer lists together may have one stream for this many bytes of `memory.limit_bytes`.
const MEMORY_PER_STREAM_BYTES: usize = 2 << 10;

/// The node's budget for long lists, with one permit per stream.
#[derive(Debug)]
pub(crate) struct StreamListBudget {
    free: Arc<Semaphore>,
    limit: usize,
}

impl StreamListBudget {
    pub(crate) fn new(memory_bytes: Option<u64>) -> Self {
        let memory_bytes =
            memory_bytes.and_then(|it| usize::try_from(it).ok()).unwrap_or(usize::MAX);
        let limit = memory_bytes.max(MEMORY_MIN_BYTES) / MEMORY_PER_STREAM_BYTES;
        Self { free: Arc::new(Semaphore::new(limit)), limit }
    }

    /// Counts `streams` until the read or subscription of `work` ends, or replaces the work with a refusal.
    pub(crate) fn reserve(&self, streams: usize, mut work: Work) -> Work {
        if streams <= SHORT_LIST_STREAMS {
            return work;
        }
        let (Work::Read { future, .. } | Work::Exclusive { future }) = &mut work else {
            return work;
        };
        let Ok(permit) = Arc::clone(&self.free)
            .try_acquire_many_owned(u32::try_from(streams).unwrap_or(u32::MAX))
        else {
            let text = format!(
                "the subscriptions and reads on this node would exceed their limit of {} streams: use a filter instead of a list, retry when others have ended, or raise memory.limit_bytes",
                self.limit
            );
            return Work::Done(Reply::Failed(ErrorCode::TryAgain, text));
        };
        let inner = std::mem::replace(future, Box::pin(std::future::pending()));
        *future = Box::pin(async move {
            match inner.await {
                Reply::Subscribed(mut prepared) => {
                    prepared.memory = Some(permit);
                    Reply::Subscribed(prepared)
                }
                Reply::Postponed(mut retry) => {
                    let again = retry.0;
                    retry.0 = Box::pin(async move {
                        let _permit = permit;
                        again.await
                    });
                    Reply::Postponed(retry)
                }
                reply => reply,
            }
        });
        work
    }
}
