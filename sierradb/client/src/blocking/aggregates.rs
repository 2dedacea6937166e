//! The blocking methods for writes with conditions and for snapshots.

use sierradb_protocol::reply::Written;

use super::SierraClient;
use crate::any_command::SierraAnyCommandExt;
use crate::error::ClientError;
use crate::snapshot::{LastEvent, Loaded};
use crate::write::EWriteRequest;

impl SierraClient {
    /// Stores events atomically if all conditions hold. See `SierraAnyCommandExt::ewrite`.
    ///
    /// # Errors
    ///
    /// Fails if an argument is invalid, the server rejects the request, or the connection fails. Check
    /// [`ClientError::is_outcome_unknown`] before you assume that nothing was stored.
    pub fn ewrite(&self, write: EWriteRequest) -> Result<Written, ClientError> {
        self.wait(self.client.ewrite(write))
    }

    /// Saves the state of an aggregate. See `SierraAnyCommandExt::save_snapshot`.
    ///
    /// # Errors
    ///
    /// Fails if an argument is invalid, the server rejects the request, or the connection fails.
    pub fn save_snapshot(
        &self,
        stream_id: &str,
        schema: &str,
        last: LastEvent,
        state: impl Into<Vec<u8>>,
    ) -> Result<bool, ClientError> {
        self.wait(self.client.save_snapshot(stream_id, schema, last, state))
    }

    /// Returns the newest snapshot of a stream and the events after it. See `SierraAnyCommandExt::load`.
    ///
    /// # Errors
    ///
    /// Fails if an argument is invalid, the server rejects the request, or the connection fails.
    pub fn load(
        &self,
        stream_id: &str,
        schema: &str,
        interval: u64,
    ) -> Result<Loaded, ClientError> {
        self.wait(self.client.load(stream_id, schema, interval))
    }
}
