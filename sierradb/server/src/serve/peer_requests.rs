//! Passes the requests of other nodes to the services that answer them.

use std::sync::Arc;

use bytes::Bytes;
use postcard::to_vec;
use sierradb_io::Fut;

use super::shared::Shared;
use crate::data::coordinator::{GRACE_SERVICE, GROUPS_SERVICE, REFRESH_USERS, REMOVAL_SERVICE};
use crate::services::{groups, removal, users};

impl sierradb_cluster::Coordinator for Shared {
    fn handle_request(self: Arc<Self>, request: Bytes) -> Fut<'static, Bytes> {
        Box::pin(async move {
            let reply = match &*request {
                [GROUPS_SERVICE, REFRESH_USERS, ..] => {
                    users::sync_task::refresh(&self.user_service).await;
                    Ok(vec![0, 0]) // the encoding of `Ok(Outcome::Done)` in this service
                }
                [GROUPS_SERVICE, it @ ..] => {
                    to_vec(&groups::handle_request(&self.groups, it).await)
                }
                [REMOVAL_SERVICE, it @ ..] => {
                    to_vec(&removal::handle_request(&self.removals, it).await)
                }
                [GRACE_SERVICE, ..] => to_vec(&removal::local_grace_reply(&self.removals)),
                _ => Ok(Vec::new()),
            };
            // If encoding failed, send an empty reply, which the requesting node reports as an internal error.
            reply.unwrap_or_default().into()
        })
    }

    fn prepare_transfer(self: Arc<Self>, bucket_id: u16) -> Option<Fut<'static, ()>> {
        groups::prepare_transfer(Arc::clone(&self.groups), bucket_id)
    }
}
