//! `sierradb ping`: a readiness or liveness check, for scripts and container health checks.

use std::io::Write;
use std::time::Duration;

use bytes::Bytes;
use sierradb_io::Io;
use sierradb_net::{RespError, split_address};
use sierradb_protocol::{Command, ErrorCode, Value};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::cli::tool::PingArgs;
use crate::cli::tool::stdio::{Stdio, ToolOutput, fail};

const HTTP_REPLY_BYTES: u64 = 16 << 10;

#[derive(Debug, PartialEq, Eq)]
enum Health {
    Good,
    /// The check passes, with this warning.
    Limited(String),
    /// The check fails, for this reason.
    Bad(String),
}

/// Checks the server once. Returns the exit code: 0 if it responds and accepts appends, otherwise 3.
///
/// # Errors
/// Fails if stdout or stderr cannot be written.
pub async fn run_ping(io: &Io, args: &PingArgs) -> std::io::Result<u8> {
    run_ping_on(io, args, &Stdio).await
}

/// Like [`run_ping`], but prints to `console`.
///
/// # Errors
/// If writing to the console fails.
pub async fn run_ping_on(
    io: &Io,
    args: &PingArgs,
    console: &dyn ToolOutput,
) -> std::io::Result<u8> {
    let health = io.timeout(Duration::from_secs(args.timeout), check_health(io, args)).await;
    let late = || format!("no reply from {} within {} s", args.server.address(), args.timeout);
    match health.unwrap_or_else(|| Health::Bad(late())) {
        Health::Good => {}
        Health::Limited(warning) => writeln!(console.stderr(), "warning: {warning}")?,
        Health::Bad(cause) => return fail(console, cause),
    }
    writeln!(console.stdout(), "PONG").map(|()| 0)
}

async fn check_health(io: &Io, args: &PingArgs) -> Health {
    let error = match query_health(io, args).await {
        Ok(health) => return health,
        Err(error) => error,
    };
    // The client port is closed during startup, and a restart would only repeat that.
    if let Some(address) = &args.server.http_address
        && args.alive
        && matches!(error, RespError::Unreachable { .. })
        && matches!(query_http(io, address, "/livez").await, Ok(Health::Good))
    {
        return Health::Limited("the server is alive, but does not serve clients yet".to_owned());
    }
    // Denied access does not fail a liveness check: the server is running, and restarting it would not fix a wrong
    // password.
    let is_denied = matches!(
        error,
        RespError::PasswordMissing { .. }
            | RespError::PasswordWrong { .. }
            | RespError::Refused { code: ErrorCode::NoPerm, .. }
    );
    if !is_denied || !(args.alive || args.login_optional) {
        return Health::Bad(error.to_string());
    }
    match &args.server.http_address {
        _ if args.alive => Health::Good,
        Some(address) => query_http(io, address, "/readyz").await.unwrap_or_else(|cause| {
            Health::Bad(format!("failed to get http://{address}/readyz: {cause}"))
        }),
        None => Health::Limited(
            "the server responds, but was not checked for accepting appends: that needs a login, or http.address in its settings"
                .to_owned(),
        ),
    }
}

async fn query_health(io: &Io, args: &PingArgs) -> Result<Health, RespError> {
    let mut peer = args.server.connect(io).await?;
    peer.request(&Command::Ping(None)).await?;
    if args.alive {
        return Ok(Health::Good);
    }
    let sections = ["persistence", "partitions"].map(|name| Bytes::from_static(name.as_bytes()));
    let info = peer.request(&Command::Info(sections.to_vec())).await?;
    let info = if let Value::Bulk(info) = &info { info.as_ref() } else { b"" };
    Ok(health_from_info(&String::from_utf8_lossy(info)))
}

/// Determines from `INFO` whether the server accepts appends. If only some buckets refuse appends, the check succeeds
/// with a warning, because taking the server out of service would also make its healthy buckets unavailable.
fn health_from_info(info: &str) -> Health {
    let value =
        |name: &str| info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    let number = |name: &str| value(name).and_then(|text| text.trim().parse::<u64>().ok());
    let cause = value("append_refusing_cause").unwrap_or("the server gives no reason");
    let is_stuck = number("stuck_replicas").is_some_and(|count| count > 0);
    match (number("append_refusing_buckets"), number("buckets")) {
        (Some(refusing), all) if is_stuck && Some(refusing) != all => {
            Health::Bad(crate::base::messages::STUCK_REPLICA.to_owned())
        }
        (Some(0), _) => Health::Good,
        (Some(refusing), Some(all)) if refusing < all => {
            Health::Limited(format!("some appends are refused: {cause}"))
        }
        _ => Health::Bad(format!("appends are refused: {cause}")),
    }
}

/// Queries a health check on the HTTP port, which needs no login.
async fn query_http(io: &Io, address: &str, path: &str) -> Result<Health, String> {
    let (host, port) = split_address(address).ok_or("expected host:port")?;
    let mut stream = io.net().connect(host, port).await.map_err(|error| error.kind.to_string())?;
    let request = format!("GET {path} HTTP/1.0\r\nHost: {address}\r\n\r\n");
    stream.write_all(request.as_bytes()).await.map_err(|error| error.to_string())?;
    let mut reply = String::new();
    let read = stream.take(HTTP_REPLY_BYTES).read_to_string(&mut reply).await;
    read.map_err(|error| error.to_string())?;
    let (head, body) = reply.split_once("\r\n\r\n").ok_or("the reply is not HTTP")?;
    match (head.split(' ').nth(1), body.trim()) {
        (Some("200"), "ready" | "alive") => Ok(Health::Good),
        (Some("200"), warning) => Ok(Health::Limited(warning.to_owned())),
        (Some("503"), cause) => Ok(Health::Bad(cause.to_owned())),
        _ => Err(head.lines().next().unwrap_or_default().to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn ping_fails_if_info_lacks_the_append_status() {
        assert_matches!(health_from_info("buckets:4\r\n"), Health::Bad(_));
        assert_eq!(health_from_info("append_refusing_buckets:0\r\nbuckets:4\r\n"), Health::Good);
    }
}
