//! Exports the slow log to an OpenTelemetry collector, as OTLP spans in JSON over HTTP.
//!
//! A background task polls the slow log, so requests incur no extra cost. Entries that the slow log evicts between
//! polls, or that the collector does not accept, are lost.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::Full;
use hyper::Request;
use hyper::client::conn::http1;
use hyper::header::{CONTENT_TYPE, HOST};
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use sierradb_io::{Io, Prng, TaskName};
use sierradb_net::split_address;
use sierradb_protocol::ErrorCode;

use crate::base::slow_log::SlowRequest;
use crate::serve::shared::Shared;

const INTERVAL: Duration = Duration::from_secs(1);

/// Maximum spans per export. The newest are kept.
const MAX_SPANS: usize = 1_024;

const EXPORT_TIMEOUT: Duration = Duration::from_secs(5);

const SPAN_KIND_SERVER: u8 = 2;

/// The OTLP span status codes: `STATUS_CODE_UNSET` for a successful request, and `STATUS_CODE_ERROR` for a failed
/// request.
const STATUS_UNSET: u8 = 0;
const STATUS_ERROR: u8 = 2;

/// Starts the export task if a collector is configured.
pub(crate) fn send_traces(shared: &Arc<Shared>) {
    let Some(address) = shared.config.traces_address.clone() else { return };
    let (server, stopping) = (Arc::clone(shared), shared.stopping.clone());
    let body = async move {
        stopping.run_until_cancelled(export_loop(&server, &address)).await.unwrap_or_default()
    };
    shared.io.spawner().spawn(TaskName { role: "traces", key: 0 }, Box::pin(body));
}

async fn export_loop(shared: &Shared, address: &str) {
    let (io, mut next_id, mut is_told) = (&shared.io, 0, false);
    let mut ids = io.entropy().stream("traces", 0);
    loop {
        io.sleep(INTERVAL).await;
        let mut requests = shared.slow_log.requests(MAX_SPANS);
        requests.retain(|request| request.id >= next_id);
        let Some(newest) = requests.first() else { continue };
        next_id = newest.id + 1;
        let spans: Vec<Value> = requests.iter().rev().map(|it| encode_span(it, &mut ids)).collect();
        let resource = encode_attributes([
            ("service.name", "sierradb"),
            ("service.version", env!("CARGO_PKG_VERSION")),
            ("service.instance.id", &shared.peer_id),
        ]);
        let scope = json!({"scope": {"name": "sierradb.slowlog"}, "spans": spans});
        let body = json!({"resourceSpans": [{"resource": {"attributes": resource}, "scopeSpans": [scope]}]});
        let sent = io.timeout(EXPORT_TIMEOUT, post(io, address, body.to_string())).await;
        let cause = sent.unwrap_or_else(|| Err("timed out".into())).err();
        if let Some(cause) = cause.as_ref().filter(|_| !is_told) {
            tracing::warn!(target: "sierradb", "failed to send traces to {address}: {cause}; dropping spans until the collector accepts them");
        }
        is_told = cause.is_some();
    }
}

/// Converts a slow request to a span. Each span has its own trace, because requests carry no trace context.
fn encode_span(request: &SlowRequest, ids: &mut Prng) -> Value {
    let began_ns = request.at_ns.saturating_sub(request.micros.saturating_mul(1_000));
    // Export only the error code, because the error message can quote data from the request.
    let error = request.error.map_or("", ErrorCode::as_str);
    json!({
        "traceId": format!("{:016x}{:016x}", ids.next_u64(), ids.next_u64() | 1),
        "spanId": format!("{:016x}", ids.next_u64() | 1),
        "name": request.command,
        "kind": SPAN_KIND_SERVER,
        "startTimeUnixNano": began_ns.to_string(),
        "endTimeUnixNano": request.at_ns.to_string(),
        "status": {"code": if error.is_empty() { STATUS_UNSET } else { STATUS_ERROR }},
        "attributes": encode_attributes([
            ("db.system.name", "sierradb"),
            ("db.operation.name", request.command),
            ("db.response.status_code", error),
            ("error.type", error),
            ("client.address", &request.addr.ip().to_string()),
            ("sierradb.client.name", &request.name),
            ("sierradb.stream.id", &String::from_utf8_lossy(&request.stream_id)),
        ]),
    })
}

/// Encodes OTLP attributes, omitting those with empty values.
fn encode_attributes<const N: usize>(all: [(&str, &str); N]) -> Value {
    let all = all.into_iter().filter(|(_, value)| !value.is_empty());
    all.map(|(key, value)| json!({"key": key, "value": {"stringValue": value}})).collect()
}

async fn post(
    io: &Io,
    address: &str,
    body: String,
) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    let (host, port) = split_address(address).ok_or("invalid address")?;
    let stream = io.net().connect(host, port).await?;
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    let request =
        Request::post("/v1/traces").header(HOST, address).header(CONTENT_TYPE, "application/json");
    let response = sender.send_request(request.body(Full::new(Bytes::from(body)))?);
    let driven = async {
        drop(connection.await); // connection errors surface through `response`
        std::future::pending().await
    };
    let status = tokio::select! {
        biased; // `driven` never completes
        response = response => response?.status(),
        never = driven => never,
    };
    if status.is_success() { Ok(()) } else { Err(format!("HTTP status {status}").into()) }
}
