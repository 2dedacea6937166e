//! Reads snapshots and log frames for a backup from a server, with `EBACKUP`.

use std::time::Duration;

use sierradb::backup::{BackupError, Frames, LogPlace, Moment, Origin};
use sierradb_io::Io;
use sierradb_protocol::command::EBackup;
use sierradb_protocol::reply::{Fields, ReplyError};
use sierradb_protocol::{Command, ErrorCode, Value};

use crate::cli::tool::ServerArgs;
use crate::data::peer::{Peer, PeerError, REPLY_TIMEOUT};

/// The pause before a request is sent again to a server that is down or has no majority.
const RETRY_PAUSE: Duration = Duration::from_secs(2);

/// A connection to the server being backed up, which reconnects after a failure. Reconnecting is safe, because the
/// frame checksums would reveal that the server now has a different log.
pub(super) struct Remote<'a> {
    io: &'a Io,
    server: &'a ServerArgs,
    peer: Option<Peer>,
    /// A callback that prints why a request is being retried.
    warn: &'a (dyn Fn(&str) + Sync),
}

impl<'a> Remote<'a> {
    pub(super) async fn connect(
        io: &'a Io,
        server: &'a ServerArgs,
        warn: &'a (dyn Fn(&str) + Sync),
    ) -> Result<Self, BackupError> {
        let peer = Some(Peer::connect(io, server).await.map_err(failed)?);
        Ok(Self { io, server, peer, warn })
    }

    /// Sends a request and retries transient errors, for at most [`REPLY_TIMEOUT`] in total.
    async fn ask(&mut self, question: EBackup) -> Result<Value, PeerError> {
        let (io, mut last_error) = (self.io, None);
        let attempts = async {
            loop {
                match self.ask_once(question).await {
                    Err(error) if is_worth_retrying(&error) => {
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
            Err(last_error.unwrap_or(PeerError::Silent { address, timeout: REPLY_TIMEOUT }))
        })
    }

    async fn ask_once(&mut self, question: EBackup) -> Result<Value, PeerError> {
        let mut peer = match self.peer.take() {
            Some(peer) => peer,
            None => Peer::connect(self.io, self.server).await?,
        };
        let reply = peer.ask(&Command::EBackup(question)).await;
        if matches!(reply, Ok(_) | Err(PeerError::Refused { code: ErrorCode::ReadErr, .. })) {
            self.peer = Some(peer);
        }
        reply
    }
}

impl Origin for Remote<'_> {
    async fn moment(&mut self) -> Result<Moment, BackupError> {
        moment_of(&self.ask(EBackup::Moment).await.map_err(failed)?).map_err(|_| senseless())
    }

    async fn frames(&mut self, place: LogPlace) -> Result<Frames, BackupError> {
        let LogPlace { bucket_id: bucket, segment, offset, index } = place;
        let reply = match self.ask(EBackup::Read { bucket, segment, offset, index }).await {
            Err(PeerError::Refused { code: ErrorCode::ReadErr, text }) => {
                // Strip the log position from the server's message, because `NoFrame` prints it too.
                let named = BackupError::NoFrame { place, cause: String::new() }.to_string();
                let cause = text.split_once(&named).map_or(text.as_str(), |(_, cause)| cause);
                return Err(BackupError::NoFrame { place, cause: cause.to_owned() });
            }
            reply => reply.map_err(failed)?,
        };
        let Value::Array(parts) = reply else { return Err(senseless()) };
        let [segment, Value::Bulk(bytes)] = parts.as_slice() else { return Err(senseless()) };
        Ok(Frames { segment: segment.number().map_err(|_| senseless())?, bytes: bytes.clone() })
    }
}

fn moment_of(reply: &Value) -> Result<Moment, ReplyError> {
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

fn senseless() -> BackupError {
    BackupError::Origin("the server sent an unexpected reply to EBACKUP".into())
}

fn failed(error: PeerError) -> BackupError {
    BackupError::Origin(match &error {
        PeerError::Refused { code: ErrorCode::Err, text }
            if text.starts_with("unknown command") =>
        {
            "the server's version does not support backups; upgrade the server first".into()
        }
        _ => error.into(),
    })
}

fn is_worth_retrying(error: &PeerError) -> bool {
    match error {
        // Do not retry `TRYAGAIN`. It means that `EBACKUP` could not take a snapshot, and each further attempt would
        // pause appends on all nodes.
        PeerError::Refused { code: ErrorCode::TryAgain, .. } => false,
        error => error.passes_by_itself() && !error.is_silence(),
    }
}
