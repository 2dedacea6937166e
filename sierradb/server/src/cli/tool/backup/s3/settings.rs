//! Configures the S3 client from the `AWS_` environment variables. Errors name a variable, but never its value.

use std::collections::BTreeMap;
use std::time::Duration;

use hyper::Uri;
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey};
use object_store::{BackoffConfig, RetryConfig};
use sierradb_io::Io;

use super::errors::root_cause;
use super::http::PooledClient;

/// The pauses between the attempts of a request add up to about 30 seconds.
const RETRIES: usize = 20;
const BACKOFF: BackoffConfig = BackoffConfig {
    init_backoff: Duration::from_secs(1),
    max_backoff: Duration::from_secs(2),
    base: 2.0,
};

/// No attempt begins later than this after the first one. An upload that has stalled still gets another attempt.
const RETRY_TIME: Duration = Duration::from_secs(150);

const KEYS: [&str; 2] = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"];

/// The variables with the endpoint. The first one that is set counts.
const ENDPOINTS: [&str; 3] = ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"];

/// The sets of variables that provide credentials. Without any, `object_store` would ask the EC2 metadata service.
const CREDENTIALS: [&[&str]; 4] = [
    &KEYS,
    &["AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_ROLE_ARN"],
    &["AWS_CONTAINER_CREDENTIALS_RELATIVE_URI"],
    &["AWS_CONTAINER_CREDENTIALS_FULL_URI", "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"],
];

pub(super) fn build_client(
    io: &Io,
    bucket: &str,
    variables: Vec<(String, String)>,
) -> Result<(AmazonS3, PooledClient), String> {
    // A value from a file often ends with a line break, and an empty variable counts as unset.
    let trimmed = variables.iter().map(|(name, value)| (name.as_str(), value.trim()));
    let variables: BTreeMap<_, _> = trimmed.filter(|(_, value)| !value.is_empty()).collect();
    check_variables(&variables)?;
    let mut builder = AmazonS3Builder::new();
    for (name, value) in &variables {
        if let Ok(key) = name.to_ascii_lowercase().parse() {
            builder = builder.with_config(key, *value);
        }
    }
    let hosted = virtual_host_endpoint(&variables, bucket)?;
    if let Some(endpoint) = hosted {
        builder = builder.with_config(AmazonS3ConfigKey::S3Endpoint, endpoint);
    }
    let ca_bundle = variables.get("AWS_CA_BUNDLE").map(Into::into);
    let http = PooledClient::new(io, ca_bundle, hosted.map(|_| bucket.to_owned()));
    let retry = RetryConfig { backoff: BACKOFF, max_retries: RETRIES, retry_timeout: RETRY_TIME };
    builder
        .with_bucket_name(bucket)
        .with_disable_bulk_delete(true)
        .with_retry(retry)
        .with_http_connector(http.clone())
        .build()
        .map(|store| (store, http))
        .map_err(|error| format!("the AWS_ variables are invalid: {}", root_cause(&error)))
}

/// Returns the endpoint if it is in virtual-hosted style. `object_store` then leaves the bucket out of all requests, so
/// the endpoint must name it. Otherwise the first folder of the prefix would be taken for the bucket.
fn virtual_host_endpoint<'a>(
    variables: &BTreeMap<&str, &'a str>,
    bucket: &str,
) -> Result<Option<&'a str>, String> {
    let is_hosted = variables
        .get("AWS_VIRTUAL_HOSTED_STYLE_REQUEST")
        .is_some_and(|it| ["1", "true", "on", "yes", "y"].contains(&&*it.to_ascii_lowercase()));
    let endpoint = ENDPOINTS.iter().find_map(|it| variables.get_key_value(it));
    let Some((name, endpoint)) = endpoint.filter(|_| is_hosted) else { return Ok(None) };
    let endpoint = endpoint.trim_end_matches('/');
    let uri = endpoint.parse::<Uri>().unwrap_or_default();
    let names_bucket = match uri.path() {
        "/" => format!("{}.", uri.host().unwrap_or_default().to_ascii_lowercase())
            .starts_with(&format!("{bucket}.")),
        path => path.ends_with(&format!("/{bucket}")),
    };
    match names_bucket {
        true => Ok(Some(endpoint)),
        false => Err(format!(
            "{name} does not name the bucket, which AWS_VIRTUAL_HOSTED_STYLE_REQUEST requires; write it as \
             https://{bucket}.HOST, or unset AWS_VIRTUAL_HOSTED_STYLE_REQUEST"
        )),
    }
}

fn check_variables(variables: &BTreeMap<&str, &str>) -> Result<(), String> {
    let uses_instance_role = variables
        .get("AWS_EC2_METADATA_DISABLED")
        .is_some_and(|it| it.eq_ignore_ascii_case("false"));
    if !uses_instance_role
        && !CREDENTIALS.iter().any(|set| set.iter().all(|it| variables.contains_key(it)))
    {
        return Err("no credentials for S3; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or set \
                    AWS_EC2_METADATA_DISABLED=false to use the role of an EC2 instance. Profiles in ~/.aws are not read"
            .to_owned());
    }
    for (name, value) in variables {
        let is_in_header = ["_KEY_ID", "_TOKEN", "_REGION"].iter().any(|it| name.ends_with(it));
        if is_in_header
            && name.to_ascii_lowercase().parse::<AmazonS3ConfigKey>().is_ok()
            && !value.bytes().all(|it| it.is_ascii_graphic())
        {
            return Err(format!(
                "{name} contains a space, or a character that is not ASCII; copy its value again"
            ));
        }
        if ENDPOINTS.contains(name) && !is_endpoint(value) {
            return Err(format!(
                "{name} must have the form https://HOST or http://HOST:PORT, without credentials"
            ));
        }
    }
    Ok(())
}

fn is_endpoint(text: &str) -> bool {
    let Ok(uri) = text.parse::<Uri>() else { return false };
    let has_valid_port =
        uri.port().is_some() || uri.authority().map(|it| it.as_str()) == uri.host();
    matches!(uri.scheme_str(), Some("http" | "https"))
        && has_valid_port
        && !text.contains(['@', '?', '#'])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_metadata_service_needs_an_explicit_choice() {
        let is_valid = |name, value| check_variables(&[(name, value)].into()).is_ok();
        assert!(is_valid("AWS_EC2_METADATA_DISABLED", "false"));
        assert!(!is_valid("AWS_EC2_METADATA_DISABLED", "true"));
        for incomplete in [
            "AWS_PROFILE",
            "AWS_ACCESS_KEY_ID",
            "AWS_ROLE_ARN",
            "AWS_CONTAINER_CREDENTIALS_FULL_URI",
        ] {
            assert!(!is_valid(incomplete, "x"), "{incomplete}");
        }
    }

    #[test]
    fn a_virtual_hosted_endpoint_must_name_the_bucket() {
        for (endpoint, is_valid) in [
            ("https://vault.s3.example/", true),
            ("https://s3.example/vault", true),
            ("https://s3.example", false),
            ("https://vault2.s3.example", false),
            ("https://vault.s3.example/public", false),
        ] {
            let variables =
                [("AWS_VIRTUAL_HOSTED_STYLE_REQUEST", "On"), ("AWS_ENDPOINT", endpoint)];
            assert_eq!(
                virtual_host_endpoint(&variables.into(), "vault").is_ok(),
                is_valid,
                "{endpoint}"
            );
        }
    }

    #[test]
    fn an_invalid_variable_is_named_without_its_value() {
        for (name, value) in [
            ("AWS_ENDPOINT_URL", "secret:9000"),
            ("AWS_ENDPOINT_URL", "http://secret:99999"),
            ("AWS_ENDPOINT_URL", "https://key:secret@host:1"),
            ("AWS_SESSION_TOKEN", "secret\nmore"),
        ] {
            let error = check_variables(&[(KEYS[0], "a"), (KEYS[1], "b"), (name, value)].into())
                .unwrap_err();
            assert!(error.starts_with(name) && !error.contains("secret"), "{error}");
        }
    }
}
