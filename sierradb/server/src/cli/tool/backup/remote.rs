//! A server as the origin of a backup.

use std::time::Duration;

use sierradb::backup::{BackupError, Frames, LogPlace, Moment, Origin};
use sierradb_io::Io;
use sierradb_protocol::command::EBackup;
use sierradb_protocol::{Command, ErrorCode, Refusal, Value};

use crate::cli::tool::ServerArgs;
use crate::cli::tool::peer::{Peer, PeerError, REPLY_TIMEOUT};

/// The pause before a request is sent again to a server that is down or has no majority.
const RETRY_PAUSE: Duration = Duration::from_secs(2);

/// A connection that is made again if it breaks. The checksums of the frames prove that it reaches the same log.
pub(super) struct Remote<'a> {
    io: &'a Io,
    server: &'a ServerArgs,
    peer: Option<Peer>,
    /// Shows why a request is retried.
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

    /// All attempts together get [`REPLY_TIMEOUT`].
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
            Err(last_error.unwrap_or_else(|| PeerError::silence_of(self.server.address())))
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
        moment_of(&self.ask(EBackup::Moment).await.map_err(failed)?).ok_or_else(senseless)
    }

    async fn frames(&mut self, place: LogPlace) -> Result<Frames, BackupError> {
        let LogPlace { bucket_id: bucket, segment, offset, index } = place;
        let reply = match self.ask(EBackup::Read { bucket, segment, offset, index }).await {
            Err(PeerError::Refused { code: ErrorCode::ReadErr, text }) => {
                // The server names the place as well.
                let named = BackupError::NoFrame { place, cause: String::new() }.to_string();
                let cause = text.split_once(&named).map_or(text.as_str(), |(_, cause)| cause);
                return Err(BackupError::NoFrame { place, cause: cause.to_owned() });
            }
            reply => reply.map_err(failed)?,
        };
        let Value::Array(parts) = reply else { return Err(senseless()) };
        let [segment, Value::Bulk(bytes)] = parts.as_slice() else { return Err(senseless()) };
        Ok(Frames { segment: number(segment).ok_or_else(senseless)?, bytes: bytes.clone() })
    }
}

fn moment_of(reply: &Value) -> Option<Moment> {
    let Value::Map(entries) = reply else { return None };
    let get = |name: &str| {
        entries
            .iter()
            .find(|(key, _)| matches!(key, Value::Bulk(key) if key == name))
            .map(|(_, value)| value)
    };
    let (Value::Bulk(database), Value::Array(events)) = (get("database")?, get("events")?) else {
        return None;
    };
    Some(Moment {
        database: uuid::Uuid::try_parse_ascii(database).ok()?,
        partition_count: number(get("partition_count")?)?.try_into().ok()?,
        segment_size_bytes: number(get("segment_size_bytes")?)?,
        max_transaction_bytes: number(get("max_transaction_bytes")?)?,
        time_ms: number(get("time")?)?,
        events: events.iter().map(number).collect::<Option<_>>()?,
    })
}

fn number(value: &Value) -> Option<u64> {
    if let Value::Integer(number) = value { u64::try_from(*number).ok() } else { None }
}

fn senseless() -> BackupError {
    BackupError::Origin("the server's reply to EBACKUP is not understood".into())
}

fn failed(error: PeerError) -> BackupError {
    BackupError::Origin(match &error {
        PeerError::Refused { code: ErrorCode::Err, text }
            if text.starts_with("unknown command") =>
        {
            "the server is of a version without backups: upgrade it first".into()
        }
        _ => error.into(),
    })
}

fn is_worth_retrying(error: &PeerError) -> bool {
    match error {
        // Each attempt has held up the appends of all nodes.
        PeerError::Refused { text, .. } if *text == Refusal::NoMoment.to_string() => false,
        error => error.passes_by_itself() && !error.is_silence(),
    }
}
