//! Typed methods for monitoring and administration.

use std::collections::BTreeMap;

use sierradb_protocol::command::{ECluster, Hello};
use sierradb_protocol::reply::{
    BucketLeader, BucketState, ClusterNode, ClusterStatus, HelloReply, PartitionPlace, read_each,
};
use sierradb_protocol::{Command, PartitionSelector};

use crate::low_level::commands::SierraAsyncClientExt;
use crate::base::error::ClientError;
use crate::low_level::group::expect_ok;

/// Typed methods to inspect a server and its cluster. Replies show the view of the node that the client is connected
/// to.
///
/// Each method fails if the server rejects the request or the connection fails.
pub trait SierraOperatorExt: SierraAsyncClientExt {
    /// Returns the server's version and the number of partitions (`HELLO`).
    fn hello(&self) -> impl Future<Output = Result<HelloReply, ClientError>> + Send {
        async move { Ok(HelloReply::read(&self.run(Command::Hello(Hello::default())).await?)?) }
    }

    /// Returns the fields of one `INFO` section by name. `None` selects all sections except the per-command statistics.
    fn info(
        &self,
        section: Option<&str>,
    ) -> impl Future<Output = Result<BTreeMap<String, String>, ClientError>> + Send {
        let sections = section.map(|section| section.to_owned().into()).into_iter().collect();
        async move {
            let reply = self.run(Command::Info(sections)).await?;
            let lines = reply.text()?.lines().filter_map(|line| line.split_once(':'));
            Ok(lines.map(|(name, value)| (name.to_owned(), value.to_owned())).collect())
        }
    }

    /// Returns the number of streams in the buckets that this node holds (`DBSIZE`).
    fn dbsize(&self) -> impl Future<Output = Result<u64, ClientError>> + Send {
        async move { Ok(self.run(Command::DbSize).await?.number()?) }
    }

    /// Returns the health of the cluster (`ECLUSTER STATUS`).
    fn ecluster_status(&self) -> impl Future<Output = Result<ClusterStatus, ClientError>> + Send {
        async move { Ok(ClusterStatus::read(&self.run(Command::ECluster(ECluster::Status)).await?)?) }
    }

    /// Returns all nodes of the cluster (`ECLUSTER NODES`).
    fn ecluster_nodes(&self) -> impl Future<Output = Result<Vec<ClusterNode>, ClientError>> + Send {
        async move {
            let reply = self.run(Command::ECluster(ECluster::Nodes)).await?;
            Ok(read_each(&reply, ClusterNode::read)?)
        }
    }

    /// Returns the leader of each bucket (`ECLUSTER LEADERS`).
    fn ecluster_leaders(
        &self,
    ) -> impl Future<Output = Result<Vec<BucketLeader>, ClientError>> + Send {
        async move {
            let reply = self.run(Command::ECluster(ECluster::Leaders)).await?;
            Ok(read_each(&reply, BucketLeader::read)?)
        }
    }

    /// Returns the replicas of every bucket, or only of the bucket that holds `partition` (`ECLUSTER PARTITIONS`).
    fn ecluster_partitions(
        &self,
        partition: Option<PartitionSelector>,
    ) -> impl Future<Output = Result<Vec<BucketState>, ClientError>> + Send {
        async move {
            let reply = self.run(Command::ECluster(ECluster::Partitions(partition))).await?;
            Ok(read_each(&reply, BucketState::read)?)
        }
    }

    /// Returns the bucket, leader and replicas of a partition (`ECLUSTER WHERE`).
    fn ecluster_where(
        &self,
        partition: PartitionSelector,
    ) -> impl Future<Output = Result<PartitionPlace, ClientError>> + Send {
        async move {
            let reply = self.run(Command::ECluster(ECluster::Where(partition))).await?;
            Ok(PartitionPlace::read(&reply)?)
        }
    }

    /// Transfers the leadership of `bucket` to `node`, and waits until that node leads (`ECLUSTER TRANSFER`).
    fn ecluster_transfer(
        &self,
        bucket: u16,
        node: u16,
    ) -> impl Future<Output = Result<(), ClientError>> + Send {
        async move {
            let transfer = Command::ECluster(ECluster::Transfer { bucket, node });
            expect_ok(&self.run(transfer).await?)
        }
    }
}

impl<C: SierraAsyncClientExt> SierraOperatorExt for C {}
