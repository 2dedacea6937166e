//! Implements [`Objects`] with the crate `object_store`, which signs and retries the requests.

mod connector;
mod errors;
mod http;
mod settings;

use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt};
use hyper::{Method, Request};
use object_store::aws::AmazonS3;
use object_store::client::HttpRequestBody;
use object_store::path::Path;
use object_store::signer::{SignedUrlOptions, Signer};
use object_store::{Error as StoreError, GetOptions, ObjectStore, PutMode, UpdateVersion};
use sierradb_io::{
    Fut, Io, Object, ObjectError, ObjectFut, Objects, Precondition, Revision, TaskName,
};
use tokio::sync::oneshot;

use self::errors::{LOCKED, advice_for_cause, root_cause, xml_element};
use self::http::PooledClient;
use crate::base::config::environment;

/// How long a signed URL is valid. S3 allows the same difference between clocks for other requests.
const SIGNATURE_LIFETIME: Duration = Duration::from_secs(15 * 60);

/// The objects below a prefix of a bucket.
struct S3 {
    io: Io,
    store: AmazonS3,
    http: PooledClient,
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
    let variables = environment::prefixed_variables("AWS_").map_err(|it| ObjectError(it.0))?;
    let (store, http) = settings::build_client(io, bucket, variables).map_err(ObjectError)?;
    Ok(Arc::new(S3 { io: io.clone(), store, http, bucket: bucket.to_owned(), prefix }))
}

impl S3 {
    /// Runs a request for `key` on the shared runtime, whose timers `object_store` needs.
    fn request<T: Send + 'static>(
        &self,
        verb: &'static str,
        key: &str,
        work: impl FnOnce(AmazonS3, Path) -> Fut<'static, Result<T, StoreError>>,
    ) -> ObjectFut<'_, T> {
        let path: Path = self.prefix.parts().chain(Path::from(key).parts()).collect();
        let ((sender, receiver), work) =
            (oneshot::channel(), work(self.store.clone(), path.clone()));
        Box::pin(async move {
            let body = Box::pin(async move { drop(sender.send(work.await)) });
            self.io.spawner().spawn(TaskName { role: "s3", key: 0 }, body);
            let cause = match receiver.await {
                Ok(Ok(reply)) => return Ok(reply),
                Ok(Err(error)) => root_cause(&error),
                Err(_) => "the request was interrupted".to_owned(),
            };
            let advice = advice_for_cause(&cause);
            Err(ObjectError(format!(
                "failed to {verb} s3://{}/{path}: {cause}; {advice}",
                self.bucket
            )))
        })
    }
}

/// Returns whether S3 itself says that an object does not exist. Any gateway can reply 404.
fn is_missing(error: &StoreError) -> bool {
    root_cause(error).contains("404 Not Found: NoSuchKey")
}

/// Returns whether a conditional write has failed because of its condition. `object_store` also reports every 404 and
/// 409 in that way.
fn is_condition_unmet(error: &StoreError) -> bool {
    let cause = root_cause(error);
    matches!(error, StoreError::AlreadyExists { .. } | StoreError::Precondition { .. })
        && (is_missing(error) || !cause.contains("404 Not Found"))
        && !cause.contains(LOCKED)
}

/// Asks whether the bucket has ever had versioning. Returns `None` after any failure, because the permission for this
/// request is optional, and not every provider implements it.
async fn has_versioning(store: &AmazonS3, http: &PooledClient) -> Option<bool> {
    let root = Path::default();
    let options = SignedUrlOptions::default().with_query([("versioning", "")]);
    let url = store.signed_url_opts(Method::GET, &root, SIGNATURE_LIFETIME, &options).await.ok()?;
    let request = Request::get(url.as_str()).body(HttpRequestBody::empty()).ok()?;
    let body = http.send(request).await.ok()?.into_body().bytes().await.ok()?;
    let is_answer = str::from_utf8(&body).ok()?.contains("<VersioningConfiguration");
    is_answer.then(|| matches!(xml_element(&body, "Status"), Some("Enabled" | "Suspended")))
}

impl Objects for S3 {
    fn get<'a>(&'a self, key: &'a str, range: Option<Range<u64>>) -> ObjectFut<'a, Option<Object>> {
        let options = GetOptions { range: range.map(Into::into), ..GetOptions::default() };
        self.request("read", key, |store, path| {
            Box::pin(async move {
                let reply = match store.get_opts(&path, options).await {
                    Err(error) if is_missing(&error) => return Ok(None),
                    Err(error) if root_cause(&error).contains("Range Not Satisfiable") => {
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
                    Err(error) if is_conditional && is_condition_unmet(&error) => return Ok(None),
                    reply => reply?,
                };
                // Some providers give each write a version id without keeping versions, so `keeps_versions` decides.
                Ok(Some(Revision { tag: reply.e_tag.unwrap_or_default(), is_versioned: false }))
            })
        })
    }

    fn list<'a>(&'a self, folder: &'a str, limit: usize) -> ObjectFut<'a, Vec<(String, u64)>> {
        let depth = self.prefix.parts().count();
        self.request("list", folder, |store, path| {
            Box::pin(async move {
                let key_of = |path: &Path| path.parts().skip(depth).collect::<Path>().into();
                let objects = store.list(Some(&path)).take(limit);
                objects.map_ok(|it| (key_of(&it.location), it.size)).try_collect().await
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

    fn keeps_versions<'a>(&'a self, key: &'a str) -> ObjectFut<'a, Option<bool>> {
        let http = self.http.clone();
        self.request("read", key, |store, path| {
            Box::pin(async move {
                let version = match store.get_opts(&path, GetOptions::default()).await {
                    Err(error) if is_missing(&error) => None,
                    reply => reply?.meta.version,
                };
                match version.as_deref() {
                    None | Some("" | "null") => Ok(has_versioning(&store, &http).await),
                    Some(_) => Ok(Some(true)),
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
