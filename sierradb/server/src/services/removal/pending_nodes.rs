//! Counts the nodes whose files may still hold erased content.

use futures_util::future::{join, join_all};
use sierradb_io::NodeId;

use super::RemovalService;
use super::message::{Outcome, RemovalPosition, Request};
use super::route::run_on_node;
use crate::base::limits::ERASURE_WAIT;

/// Counts the nodes that have not confirmed that the erased content is gone. It asks every cluster member, because
/// learners and former replicas have files too.
pub(super) async fn count(service: &RemovalService, marks: Vec<RemovalPosition>) -> u64 {
    let Some(node) = service.database.node() else {
        return u64::from(!wait_for_redaction(service, &marks).await);
    };
    let nodes = node.members();
    let request = &Request::AwaitErasure(marks);
    let ask = |peer: NodeId| service.io.timeout(ERASURE_WAIT, run_on_node(service, peer, request));
    let replies = join_all(nodes.into_iter().map(ask)).await;
    replies.iter().filter(|it| !matches!(it, Some(Ok(Outcome::Done)))).count() as u64
}

/// Waits until erased content is gone from this node's store and request log. Returns whether both finished in time.
pub(super) async fn wait_for_redaction(
    service: &RemovalService,
    marks: &[RemovalPosition],
) -> bool {
    // Leave a tenth of the timeout for sending the reply.
    let (database, timeout) = (service.database.local(), ERASURE_WAIT * 9 / 10);
    let buckets = join_all(
        marks.iter().map(|it| database.wait_until_redacted(it.bucket_id, it.notes, timeout)),
    );
    let (buckets, log) =
        join(buckets, service.io.timeout(timeout, purge_request_log(service, marks))).await;
    !buckets.contains(&false) && log == Some(true)
}

/// Clears the debug request log, unless it was started after all erasures up to the positions in `marks`. Returns false
/// if clearing fails.
pub(super) async fn purge_request_log(service: &RemovalService, marks: &[RemovalPosition]) -> bool {
    let erased = marks.iter().map(|it| (it.bucket_id, it.erased)).collect();
    service.purge.purge_if_erased(erased).await
}
