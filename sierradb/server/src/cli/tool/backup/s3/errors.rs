//! Finds out why S3 has refused a request, and what to do about it.
//!
//! # Invariant
//! No error contains a credential. S3 repeats parts of a request in its error replies, so [`summarize_reply`] keeps only
//! their code, a region and fixed phrases.

use std::error::Error;
use std::fmt::Display;

use hyper::{HeaderMap, Uri};
use object_store::client::{HttpError, HttpErrorKind};
use sierradb_io::ObjectError;

pub(super) const NO_CODE: &str = "no S3 error code";
pub(super) const WEB_PAGE: &str = "the server replied with a web page";
pub(super) const OTHER_BUCKET: &str = "the endpoint does not lead to this bucket";
pub(super) const LOCKED: &str = "because of object lock";
const KMS: &str = "because of the KMS key";
const REGION: &str = "because of the region";

/// The causes that hide behind general codes such as `AccessDenied`, and their signs in the code or the message.
const CAUSES: [(&[&str], &str); 3] = [
    (&["object lock", "objectlock", "worm protected", "legal hold", " retention"], LOCKED),
    (&[" kms", "-kms "], KMS),
    (&[" region", "invalidregion", "locationconstraint", "permanentredirect"], REGION),
];

/// What to do about a failure whose cause contains one of these texts. The first match counts.
const ADVICE: &[(&[&str], &str)] = &[
    (&["NoSuchBucket", "InvalidBucketName"], "create the bucket, or correct its name"),
    (
        &["InvalidObjectState", "ObjectNotInActiveTier"],
        "the object is archived. Move the backup's objects back to a storage class with immediate access, and remove \
         the lifecycle rule that archives them",
    ),
    (
        &[LOCKED, "MissingContentMD5"],
        "a backup must replace and delete objects, so use a bucket without object lock or a retention policy",
    ),
    (
        &[KMS],
        "check that the bucket's KMS key exists and is enabled, and that you have kms:Decrypt and kms:GenerateDataKey for it",
    ),
    (&[REGION, "AuthorizationHeaderMalformed"], "set AWS_REGION to the region of the bucket"),
    (
        &["InvalidAccessKeyId", "SignatureDoesNotMatch"],
        "check AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
    ),
    (&["ExpiredToken", "InvalidToken"], "renew AWS_SESSION_TOKEN and its keys"),
    (&["RequestTimeTooSkewed"], "correct the clock of this machine"),
    (
        &["Not Implemented", "NotImplemented"],
        "the provider does not support this request. A backup needs ListObjectsV2, and conditional writes with \
         If-Match and If-None-Match; upgrade the S3 server, or back up to a directory",
    ),
    (
        &["Quota", "StorageFull", "Insufficient Storage"],
        "the storage is full, so free some space or raise the bucket's quota",
    ),
    (
        &["Too Large", "EntityTooLarge"],
        "raise the limit on the size of a request in the S3 server or its proxy",
    ),
    (
        &["SlowDown", "Too Many Requests"],
        "the provider is overloaded or limits requests, so run the command again later",
    ),
    (
        &["AccountProblem", "AllAccessDisabled", "UserSuspended"],
        "the provider has disabled the account or the bucket, so contact the provider",
    ),
    (
        &["with a redirect"],
        "set AWS_ENDPOINT_URL to the final address, or AWS_REGION to the region of the bucket",
    ),
    (&[OTHER_BUCKET], "check AWS_ENDPOINT_URL, or unset AWS_VIRTUAL_HOSTED_STYLE_REQUEST"),
    (
        &["Forbidden: no S3", "Unauthorized: no S3"],
        "check the keys, and any proxy or gateway in front of the S3 server",
    ),
    (
        &[NO_CODE, WEB_PAGE],
        "check AWS_ENDPOINT_URL, and any proxy or gateway in front of the S3 server",
    ),
    (
        &["Forbidden", "Unauthorized"],
        "check the keys, and that they may list, get, put and delete objects there",
    ),
    (&["certificate"], "check AWS_ENDPOINT_URL, or name the file with its CA in AWS_CA_BUNDLE"),
];

pub(super) fn advice_for_cause(cause: &str) -> &'static str {
    let found = ADVICE.iter().find(|(texts, _)| texts.iter().any(|it| cause.contains(it)));
    found.map_or("check AWS_ENDPOINT_URL and the S3 server, then run the command again", |it| it.1)
}

/// Returns an error after which the request is sent again. The contract of `Objects` allows that for all requests.
pub(super) fn transient_error(cause: impl Display) -> HttpError {
    HttpError::new(HttpErrorKind::Request, ObjectError(cause.to_string()))
}

pub(super) fn permanent_error(cause: impl Display) -> HttpError {
    HttpError::new(HttpErrorKind::InvalidRequest, ObjectError(cause.to_string()))
}

pub(super) fn silence_error(uri: &Uri) -> HttpError {
    transient_error(format_args!("no reply from {}", uri.authority().map_or("", |it| it.as_str())))
}

/// Returns the innermost cause, which has neither a URL nor a header.
pub(super) fn root_cause(error: &dyn Error) -> String {
    match error.source() {
        Some(source) => root_cause(source),
        None => {
            error.to_string().replace("Server returned non-2xx status code:", "the server replied")
        }
    }
}

/// Reduces an error reply to what may be printed.
pub(super) fn summarize_reply(headers: &HeaderMap, body: &[u8]) -> String {
    let is_name = |text: &&str| {
        (1..=64).contains(&text.len())
            && text.chars().all(|it| it.is_ascii_alphanumeric() || ".:-".contains(it))
    };
    let code = xml_element(body, "Code").filter(is_name).unwrap_or(NO_CODE);
    let text =
        format!(" {code} {}", xml_element(body, "Message").unwrap_or_default()).to_lowercase();
    let cause = CAUSES.iter().find(|(signs, _)| signs.iter().any(|it| text.contains(it)));
    let header = headers.get("x-amz-bucket-region").and_then(|it| it.to_str().ok());
    match (cause.map(|it| it.1), header.or(xml_element(body, "Region")).filter(is_name)) {
        (Some(REGION), Some(region)) => format!("{code}, {REGION} (the bucket is in {region})"),
        (Some(cause), _) => format!("{code}, {cause}"),
        (None, _) => code.to_owned(),
    }
}

pub(super) fn xml_element<'a>(body: &'a [u8], name: &str) -> Option<&'a str> {
    Some(str::from_utf8(body).ok()?.split_once(&format!("<{name}>"))?.1.split_once('<')?.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_summary_repeats_nothing_of_the_request() {
        for (body, summary) in [
            ("<Error><Code>ExpiredToken</Code><Token-0>secret</Token-0></Error>", "ExpiredToken"),
            ("<Code>token: secret</Code>", NO_CODE),
            (
                "<Code>A</Code><Message>secret lacks kms:Decrypt</Message>",
                "A, because of the KMS key",
            ),
            ("<Code>A</Code><Message>denied on arn:aws:s3:::kms/region</Message>", "A"),
        ] {
            assert_eq!(summarize_reply(&HeaderMap::new(), body.as_bytes()), summary);
        }
    }
}
