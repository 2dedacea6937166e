//! The requests that [`Command`](crate::Command) cannot express, typed.

use sierradb_protocol::command::{AclDryRun, AclGenPass};
use sierradb_protocol::{AnyCommand, Value};

use crate::commands::SierraAsyncClientExt;
use crate::error::ClientError;

/// Sends any request, including those that were added after [`Command`](crate::Command) was fixed.
///
/// Later versions add methods, all with default implementations. Each method fails if the server refuses, or the
/// connection fails. A server that is older than a request refuses it.
pub trait SierraAnyCommandExt: SierraAsyncClientExt {
    /// Sends one request and returns its reply.
    fn run_any(
        &self,
        command: AnyCommand,
    ) -> impl Future<Output = Result<Value, ClientError>> + Send;

    /// A random password of 256 bits, in hex digits.
    fn acl_genpass(&self) -> impl Future<Output = Result<String, ClientError>> + Send {
        async move {
            let reply = self.run_any(AnyCommand::AclGenPass(AclGenPass::default())).await?;
            Ok(reply.text()?.to_owned())
        }
    }

    /// Why `user` may not send `request`; `None` if it may. The request is not run.
    fn acl_dryrun(
        &self,
        user: &str,
        request: &AnyCommand,
    ) -> impl Future<Output = Result<Option<String>, ClientError>> + Send {
        let command = AnyCommand::AclDryRun(AclDryRun::new(user.to_owned(), request));
        async move {
            let reply = self.run_any(command).await?;
            Ok(Some(reply.text()?).filter(|text| *text != "OK").map(str::to_owned))
        }
    }
}
