//! Implements [`Objects`] with the crate `object_store`, which signs and retries the requests.
//!
//! # Invariant
//! No error contains a credential. S3 repeats parts of a request in its error replies, so `http` keeps only their code.

mod http;
mod settings;

use std::error::Error;
use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt};
use object_store::path::Path;
use object_store::{Error as StoreError, GetOptions, ObjectStore, PutMode, UpdateVersion};
use sierradb_io::{
    Fut, Io, Object, ObjectError, ObjectFut, Objects, Precondition, Revision, TaskName,
};
use tokio::sync::oneshot;

use crate::base::config::ambient;

/// What to do about a failure whose cause contains one of these texts. The first match counts.
const ADVICE: [(&[&str], &str); 7] = [
    (&["NoSuchBucket"], "create the bucket, or correct its name"),
    (
        &["InvalidAccessKeyId", "SignatureDoesNotMatch"],
        "check AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
    ),
    (&["ExpiredToken", "InvalidToken"], "renew AWS_SESSION_TOKEN and its keys"),
    (&["RequestTimeTooSkewed"], "correct the clock of this machine"),
    (
        &["redirect", "Redirect", "AuthorizationHeaderMalformed"],
        "set AWS_REGION to the region of the bucket",
    ),
    (
        &["Forbidden", "Unauthorized"],
        "check the keys, and that they may list, get, put and delete objects there",
    ),
    (&["certificate"], "check AWS_ENDPOINT_URL, or name the file with its CA in AWS_CA_BUNDLE"),
];

/// The objects below a prefix of a bucket.
struct S3 {
    io: Io,
    store: Arc<dyn ObjectStore>,
    bucket: String,
    prefix: Path,
}

/// Creates a client from the `AWS_` environment variables. This sends no request.
pub(super) fn connect(
    io: &Io,
    bucket: &str,
    prefix: &str,
) -> Result<Arc<dyn Objects>, ObjectError> {
    let invalid =
        "the prefix of an S3 URL must not contain //, control characters, or . or .. as a folder";
    let prefix = Path::parse(prefix).map_err(|_| ObjectError(invalid.to_owned()))?;
    let variables = ambient::environment("AWS_").map_err(|it| ObjectError(it.0))?;
    let store = settings::build(io, bucket, variables).map_err(ObjectError)?;
    Ok(Arc::new(S3 { io: io.clone(), store: Arc::new(store), bucket: bucket.to_owned(), prefix }))
}

impl S3 {
    /// Runs a request for `key` on the shared runtime, whose timers `object_store` needs.
    fn request<T: Send + 'static>(
        &self,
        verb: &'static str,
        key: &str,
        work: impl FnOnce(Arc<dyn ObjectStore>, Path) -> Fut<'static, Result<T, StoreError>>,
    ) -> ObjectFut<'_, T> {
        let path: Path = self.prefix.parts().chain(Path::from(key).parts()).collect();
        let ((sender, receiver), work) =
            (oneshot::channel(), work(Arc::clone(&self.store), path.clone()));
        Box::pin(async move {
            let body = Box::pin(async move { drop(sender.send(work.await)) });
            self.io.spawner().spawn(TaskName { role: "s3", key: 0 }, body);
            let cause = match receiver.await {
                Ok(Ok(reply)) => return Ok(reply),
                Ok(Err(error)) => cause_of(&error),
                Err(_) => "the request was interrupted".to_owned(),
            };
            let advice = ADVICE.iter().find(|(texts, _)| texts.iter().any(|it| cause.contains(it)));
            let advice = advice.map_or(
                "check AWS_ENDPOINT_URL and the S3 server, then run the command again",
                |it| it.1,
            );
            Err(ObjectError(format!(
                "failed to {verb} s3://{}/{path}: {cause}; {advice}",
                self.bucket
            )))
        })
    }
}

/// Returns the innermost cause, which has neither a URL nor a header.
fn cause_of(error: &dyn Error) -> String {
    match error.source() {
        Some(source) => cause_of(source),
        None => {
            error.to_string().replace("Server returned non-2xx status code:", "the server replied")
        }
    }
}

fn is_missing(error: &StoreError) -> bool {
    matches!(error, StoreError::NotFound { .. }) && !cause_of(error).contains("NoSuchBucket")
}

impl Objects for S3 {
    fn get<'a>(&'a self, key: &'a str, range: Option<Range<u64>>) -> ObjectFut<'a, Option<Object>> {
        let options = GetOptions { range: range.map(Into::into), ..GetOptions::default() };
        self.request("read", key, |store, path| {
            Box::pin(async move {
                let reply = match store.get_opts(&path, options).await {
                    Err(error) if is_missing(&error) => return Ok(None),
                    Err(error) if cause_of(&error).contains("Range Not Satisfiable") => {
                        return Ok(Some(Object { bytes: Bytes::new(), tag: String::new() }));
                    }
                    reply => reply?,
                };
                let tag = reply.meta.e_tag.clone().unwrap_or_default();
                Ok(Some(Object { bytes: reply.bytes().await?, tag }))
            })
        })
    }

    fn put<'a>(
        &'a self,
        key: &'a str,
        bytes: Bytes,
        precondition: Precondition,
    ) -> ObjectFut<'a, Option<Revision>> {
        let is_conditional = precondition != Precondition::Any;
        let mode = match precondition {
            Precondition::Any => PutMode::Overwrite,
            Precondition::Absent => PutMode::Create,
            Precondition::Matches(tag) => {
                PutMode::Update(UpdateVersion { e_tag: Some(tag), version: None })
            }
        };
        self.request("write", key, |store, path| {
            Box::pin(async move {
                let reply = match store.put_opts(&path, bytes.into(), mode.into()).await {
                    Err(StoreError::AlreadyExists { .. } | StoreError::Precondition { .. })
                        if is_conditional =>
                    {
                        return Ok(None);
                    }
                    reply => reply?,
                };
                let is_versioned = reply.version.is_some_and(|it| it != "null");
                Ok(Some(Revision { tag: reply.e_tag.unwrap_or_default(), is_versioned }))
            })
        })
    }

    fn list<'a>(&'a self, folder: &'a str, limit: usize) -> ObjectFut<'a, Vec<(String, u64)>> {
        let depth = self.prefix.parts().count();
        self.request("list", folder, |store, path| {
            Box::pin(async move {
                let key_of = |path: &Path| path.parts().skip(depth).collect::<Path>().into();
                store
                    .list(Some(&path))
                    .take(limit)
                    .map_ok(|it| (key_of(&it.location), it.size))
                    .try_collect()
                    .await
            })
        })
    }

    fn delete<'a>(&'a self, key: &'a str) -> ObjectFut<'a, ()> {
        self.request("delete", key, |store, path| {
            Box::pin(async move {
                match object_store::ObjectStoreExt::delete(&store, &path).await {
                    Err(error) if is_missing(&error) => Ok(()),
                    deleted => deleted,
                }
            })
        })
    }
}

impl fmt::Debug for S3 {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "s3://{}/{}", self.bucket, self.prefix)
    }
}
