//! Reads snapshots and log frames for a backup from a server, with `EBACKUP`.

use std::time::Duration;

use sierradb::backup::{BackupError, Frames, LogPlace, Moment, Origin};
use sierradb_io::Io;
use sierradb_protocol::command::EBackup;
use sierradb_protocol::reply::{Fields, ReplyError};
use sierradb_protocol::{Command, ErrorCode, Value};

use crate::cli::tool::ServerArgs;
use crate::data::resp_client::{REPLY_TIMEOUT, RespClient, RespError};

/// The pause before a request is sent again to a server that is down or has no majority.
const RETRY_PAUSE: Duration = Duration::from_secs(2);

/// A connection to the server being backed up, which reconnects after a failure. Reconnecting is safe, because the
/// frame checksums would reveal that the server now has a different log.
pub(super) struct RemoteSource<'a> {
    io: &'a Io,
    server: &'a ServerArgs,
    peer: Option<RespClient>,
    /// A callback that prints why a request is being retried.
    warn: &'a (dyn Fn(&str) + Sync),
}

impl<'a> RemoteSource<'a> {
    pub(super) async fn connect(
        io: &'a Io,
        server: &'a ServerArgs,
        warn: &'a (dyn Fn(&str) + Sync),
    ) -> Result<Self, BackupError> {
        let peer = Some(RespClient::connect(io, server).await.map_err(to_backup_error)?);
        Ok(Self { io, server, peer, warn })
    }

    /// Sends a request and retries transient errors, for at most [`REPLY_TIMEOUT`] in total.
    async fn request(&mut self, question: EBackup) -> Result<Value, RespError> {
        let (io, mut last_error) = (self.io, None);
        let attempts = async {
            loop {
                match self.request_once(question).await {
                    Err(error) if is_retryable(&error) => {
                        if last_error.is_none() {
                            (self.warn)(&format!("{error}; retrying"));
                        }
                        last_error = Some(error);
                        io.sleep(RETRY_PAUSE).await;
                    }
                    reply => return reply,
                }
            }
        };
        let reply = io.timeout(REPLY_TIMEOUT, attempts).await;
        reply.unwrap_or_else(|| {
            let address = self.server.address().to_owned();
            Err(last_error.unwrap_or(RespError::Timeout { address, timeout: REPLY_TIMEOUT }))
        })
    }

    async fn request_once(&mut self, question: EBackup) -> Result<Value, RespError> {
        let mut peer = match self.peer.take() {
            Some(peer) => peer,
            None => RespClient::connect(self.io, self.server).await?,
        };
        let reply = peer.request(&Command::EBackup(question)).await;
        if matches!(reply, Ok(_) | Err(RespError::Refused { code: ErrorCode::ReadErr, .. })) {
            self.peer = Some(peer);
        }
        reply
    }
}

impl Origin for RemoteSource<'_> {
    async fn moment(&mut self) -> Result<Moment, BackupError> {
        decode_snapshot(&self.request(EBackup::Moment).await.map_err(to_backup_error)?)
            .map_err(|_| unexpected_reply())
    }

    async fn frames(&mut self, place: LogPlace) -> Result<Frames, BackupError> {
        let LogPlace { bucket_id: bucket, segment, offset, index } = place;
        let reply = match self.request(EBackup::Read { bucket, segment, offset, index }).await {
            Err(RespError::Refused { code: ErrorCode::ReadErr, text }) => {
                // Strip the log position from the server's message, because `NoFrame` prints it too.
                let named = BackupError::NoFrame { place, cause: String::new() }.to_string();
                let cause = text.split_once(&named).map_or(text.as_str(), |(_, cause)| cause);
                return Err(BackupError::NoFrame { place, cause: cause.to_owned() });
            }
            reply => reply.map_err(to_backup_error)?,
        };
        let Value::Array(parts) = reply else { return Err(unexpected_reply()) };
        let [segment, Value::Bulk(bytes)] = parts.as_slice() else {
            return Err(unexpected_reply());
        };
        Ok(Frames {
            segment: segment.number().map_err(|_| unexpected_reply())?,
            bytes: bytes.clone(),
        })
    }
}

fn decode_snapshot(reply: &Value) -> Result<Moment, ReplyError> {
    let fields = Fields::of(reply)?;
    Ok(Moment {
        database: fields.get("database")?.uuid()?,
        partition_count: fields.get("partition_count")?.number()?,
        segment_size_bytes: fields.get("segment_size_bytes")?.number()?,
        max_transaction_bytes: fields.get("max_transaction_bytes")?.number()?,
        time_ms: fields.get("time")?.number()?,
        events: fields
            .get("events")?
            .items()?
            .iter()
            .map(Value::number)
            .collect::<Result<_, _>>()?,
    })
}

fn unexpected_reply() -> BackupError {
    BackupError::Origin("the server sent an unexpected reply to EBACKUP".into())
}

fn to_backup_error(error: RespError) -> BackupError {
    BackupError::Origin(match &error {
        RespError::Refused { code: ErrorCode::Err, text }
            if text.starts_with("unknown command") =>
        {
            "the server's version does not support backups; upgrade the server first".into()
        }
        _ => error.into(),
    })
}

fn is_retryable(error: &RespError) -> bool {
    match error {
        // Do not retry `TRYAGAIN`. It means that `EBACKUP` could not take a snapshot, and each further attempt would
        // pause appends on all nodes.
        RespError::Refused { code: ErrorCode::TryAgain, .. } => false,
        error => error.is_transient() && !error.is_timeout(),
    }
}
