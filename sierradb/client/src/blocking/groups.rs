//! The blocking methods for consumer groups.

use std::time::Duration;

use sierradb_protocol::reply::{GroupBatch, GroupInfo, ParkedStream};
use sierradb_protocol::{Delivery, PartitionId};

use super::SierraClient;
use crate::any_command::SierraAnyCommandExt;
use crate::error::ClientError;
use crate::group::{GroupDefinition, GroupQuery};

impl SierraClient {
    /// Creates a consumer group. See `SierraAnyCommandExt::egroup_create`.
    ///
    /// # Errors
    ///
    /// Fails if an argument is invalid, the server rejects the request, or the connection fails.
    pub fn egroup_create(&self, definition: GroupDefinition) -> Result<(), ClientError> {
        self.wait(self.client.egroup_create(definition))
    }

    /// Deletes a group with its positions and parked streams. See `SierraAnyCommandExt::egroup_delete`.
    ///
    /// # Errors
    ///
    /// Fails if an argument is invalid, the server rejects the request, or the connection fails.
    pub fn egroup_delete(&self, group: &str) -> Result<bool, ClientError> {
        self.wait(self.client.egroup_delete(group))
    }

    /// Returns the sorted names of the groups that the user may read. See `SierraAnyCommandExt::egroup_list`.
    ///
    /// # Errors
    ///
    /// Fails if the server rejects the request or the connection fails.
    pub fn egroup_list(&self) -> Result<Vec<String>, ClientError> {
        self.wait(self.client.egroup_list())
    }

    /// Returns the definition of a group and its progress in each partition. See `SierraAnyCommandExt::egroup_info`.
    ///
    /// # Errors
    ///
    /// Fails if an argument is invalid, the server rejects the request, or the connection fails.
    pub fn egroup_info(&self, group: &str) -> Result<GroupInfo, ClientError> {
        self.wait(self.client.egroup_info(group))
    }

    /// Fetches and leases the next batch of events for a consumer group. See `SierraAnyCommandExt::egroup_read`.
    ///
    /// # Errors
    ///
    /// Fails if an argument is invalid, the server rejects the request, or the connection fails.
    pub fn egroup_read(&self, query: GroupQuery) -> Result<Option<GroupBatch>, ClientError> {
        self.wait(self.client.egroup_read(query))
    }

    /// Marks the events of a batch before the sequence `next` as done. See `SierraAnyCommandExt::egroup_ack`.
    ///
    /// # Errors
    ///
    /// Fails if an argument is invalid, the server rejects the request, or the connection fails.
    pub fn egroup_ack(
        &self,
        group: &str,
        delivery: Delivery,
        next: u64,
    ) -> Result<(), ClientError> {
        self.wait(self.client.egroup_ack(group, delivery, next))
    }

    /// Acknowledges the events before `next`, and releases the rest of the batch for redelivery. See
    /// `SierraAnyCommandExt::egroup_release`.
    ///
    /// # Errors
    ///
    /// Fails if an argument is invalid, the server rejects the request, or the connection fails.
    pub fn egroup_release(
        &self,
        group: &str,
        delivery: Delivery,
        next: u64,
    ) -> Result<(), ClientError> {
        self.wait(self.client.egroup_release(group, delivery, next))
    }

    /// Parks the stream that contains the event at `sequence`, and ends the batch. The group delivers no events from a
    /// parked stream until `EGROUP RETRY`. See `SierraAnyCommandExt::egroup_park`.
    ///
    /// # Errors
    ///
    /// Fails if an argument is invalid, the server rejects the request, or the connection fails.
    pub fn egroup_park(
        &self,
        group: &str,
        delivery: Delivery,
        sequence: u64,
        reason: &str,
    ) -> Result<(), ClientError> {
        self.wait(self.client.egroup_park(group, delivery, sequence, reason))
    }

    /// Returns up to 10,000 streams whose delivery the consumer group has suspended after a failure, sorted by
    /// partition and stream id. See `SierraAnyCommandExt::egroup_parked`.
    ///
    /// # Errors
    ///
    /// Fails if an argument is invalid, the server rejects the request, or the connection fails.
    pub fn egroup_parked(&self, group: &str) -> Result<Vec<ParkedStream>, ClientError> {
        self.wait(self.client.egroup_parked(group))
    }

    /// Resumes delivery for all parked streams of a consumer group. See `SierraAnyCommandExt::egroup_retry`.
    ///
    /// # Errors
    ///
    /// Fails if an argument is invalid, the server rejects the request, or the connection fails.
    pub fn egroup_retry(&self, group: &str) -> Result<u64, ClientError> {
        self.wait(self.client.egroup_retry(group))
    }

    /// Resumes delivery for one parked stream of a consumer group. See `SierraAnyCommandExt::egroup_retry_stream`.
    ///
    /// # Errors
    ///
    /// Fails if an argument is invalid, the server rejects the request, or the connection fails.
    pub fn egroup_retry_stream(
        &self,
        group: &str,
        partition: PartitionId,
        stream_id: &str,
        from_version: Option<u64>,
    ) -> Result<bool, ClientError> {
        self.wait(self.client.egroup_retry_stream(group, partition, stream_id, from_version))
    }

    /// Waits until a consumer group has processed an event. See `SierraAnyCommandExt::egroup_wait`.
    ///
    /// # Errors
    ///
    /// Fails if an argument is invalid, the server rejects the request, or the connection fails.
    pub fn egroup_wait(
        &self,
        group: &str,
        partition: PartitionId,
        sequence: u64,
        timeout: Duration,
    ) -> Result<bool, ClientError> {
        self.wait(self.client.egroup_wait(group, partition, sequence, timeout))
    }
}
