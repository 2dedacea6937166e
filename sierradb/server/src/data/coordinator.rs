//! Carries requests between the servers of a cluster. The first byte of a request names the service that answers it, and the
//! rest is postcard.

use std::sync::Arc;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize};
use sierradb_cluster::Coordinator;
use sierradb_io::{Fut, NodeId};
use sierradb_protocol::Refusal;

use crate::base::errors;
use crate::serve::shared::Shared;
use crate::services::{groups, removal};

/// The service of consumer groups and shared users.
pub(crate) const GROUPS: u8 = 0;

/// The service of erasure, trims and retention.
pub(crate) const REMOVAL: u8 = 1;

/// The service that returns a node's `trim.grace_ms`. Release 0.6.0 replies with no bytes.
pub(crate) const GRACE: u8 = 2;

/// A value at the end of a message, which an earlier release neither sends nor reads.
#[derive(Serialize)]
pub(crate) struct Added<T>(pub(crate) Option<T>);

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Added<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(Self(Option::deserialize(deserializer).unwrap_or(None)))
    }
}

/// Registers the server as the handler of requests from other nodes.
pub(crate) fn start(shared: &Arc<Shared>) {
    if let Some(node) = shared.database.node() {
        node.set_coordinator(Arc::<Shared>::downgrade(shared));
    }
}

/// Sends a request to a service of another node. Returns `None` if that node does not reply; it may still have acted.
pub(crate) async fn ask<T: DeserializeOwned>(
    shared: &Shared,
    (peer, service): (NodeId, u8),
    request: &impl Serialize,
) -> Result<Option<T>, Refusal> {
    let Some(node) = shared.database.node() else { return Ok(None) };
    let internal = |error: postcard::Error| errors::internal(&error.to_string());
    let request = postcard::to_allocvec(&(service, request)).map_err(internal)?;
    let reply = Box::pin(node.ask_coordinator(peer, request.into())).await;
    reply.map(|reply| postcard::from_bytes(&reply).map_err(internal)).transpose()
}

impl Coordinator for Shared {
    fn answer(self: Arc<Self>, request: Bytes) -> Fut<'static, Bytes> {
        Box::pin(async move {
            let reply = match request.split_first() {
                Some((&GROUPS, it)) => {
                    postcard::to_allocvec(&groups::route::answer(&self, it).await)
                }
                Some((&REMOVAL, it)) => postcard::to_allocvec(&removal::answer(&self, it).await),
                Some((&GRACE, _)) => postcard::to_allocvec(&removal::answer_survey(&self)),
                _ => Ok(Vec::new()),
            };
            // The other node reports an empty reply as an internal error.
            reply.unwrap_or_default().into()
        })
    }

    fn prepare_transfer(self: Arc<Self>, bucket_id: u16) -> Option<Fut<'static, ()>> {
        groups::prepare_transfer(self, bucket_id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_added_field_is_backward_and_forward_compatible() {
        let [old, new] =
            [postcard::to_allocvec(&7_u64), postcard::to_allocvec(&(7_u64, Added(Some(9_u64))))]
                .map(Result::unwrap);
        let read =
            |bytes| postcard::from_bytes::<(u64, Added<u64>)>(bytes).map(|it| (it.0, it.1.0));
        assert_eq!([read(&old), read(&new)], [Ok((7, None)), Ok((7, Some(9)))]);
        assert_eq!(postcard::from_bytes::<u64>(&new), Ok(7));
    }
}
