//! Reads snapshots and log frames for a backup from a server, with `EBACKUP`.

use std::collections::VecDeque;
use std::time::Duration;

use sierradb::backup::{BackupError, Closed, Cut, Frames, LogPlace, Origin, Snapshot};
use sierradb_io::{Io, Mono};
use sierradb_net::{REPLY_TIMEOUT, RespClient, RespError, split_address};
use sierradb_protocol::command::EBackup;
use sierradb_protocol::reply::{Fields, ReplyError};
use sierradb_protocol::{Command, ErrorCode, Value};

use crate::base::config::reread_secret;
use crate::cli::tool::ServerArgs;

/// The pause once every server has failed a request. A continuous backup loses this time, so it has the second value.
const RETRY_PAUSES: (Duration, Duration) = (Duration::from_secs(2), Duration::from_millis(500));

/// If there are several servers, a silent one is left after this time. It doubles with each timeout of a request.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(3);

/// A failure that lasts is printed this often.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// A connection to one of the servers being backed up, which moves on to the next after a failure. That is safe, because
/// the frame checksums would reveal that a server has a different log.
pub(super) struct RemoteSource<'a> {
    io: &'a Io,
    /// The first one is in use.
    servers: VecDeque<ServerArgs>,
    peer: Option<RespClient>,
    /// Whether this is a continuous backup, which waits for a server however long that takes.
    is_following: bool,
    /// Whether the last `EBACKUP DONE` has failed, so that the warning is not repeated.
    has_failed_to_record: bool,
    /// When the current failure was last printed.
    warned_at: Option<Mono>,
    /// A callback that prints why a request is being retried.
    warn: &'a (dyn Fn(&str) + Sync),
}

/// The kinds of backup that have reported to a server.
pub(super) struct EarlierBackups {
    pub(super) has_plain: bool,
    pub(super) has_followed: bool,
}

impl<'a> RemoteSource<'a> {
    /// Connects to the first of the servers that accepts the connection.
    pub(super) async fn connect(
        io: &'a Io,
        server: &ServerArgs,
        warn: &'a (dyn Fn(&str) + Sync),
    ) -> Result<Self, BackupError> {
        let mut source = Self { is_following: false, ..Self::following(io, server, warn)? };
        let mut left = source.servers.len();
        loop {
            left -= 1;
            match source.take_peer().await {
                Ok(peer) => return Ok(Self { peer: Some(peer), ..source }),
                Err(error) if left > 0 => warn(&format!("{error}; trying the next server")),
                Err(error) => return Err(to_backup_error(error)),
            }
            source.servers.rotate_left(1);
        }
    }

    /// Creates the source of a continuous backup, which connects with its first request.
    pub(super) fn following(
        io: &'a Io,
        server: &ServerArgs,
        warn: &'a (dyn Fn(&str) + Sync),
    ) -> Result<Self, BackupError> {
        let with_address = |address: &str| {
            match split_address(address.trim()) {
            Some(_) => Ok(ServerArgs { server: Some(address.trim().to_owned()), ..server.clone() }),
            None => Err(BackupError::Origin(
                format!("'{address}' is not a server's address: write HOST:PORT, and put commas between several").into(),
            )),
        }
        };
        let servers = server.address().split(',').map(with_address).collect::<Result<_, _>>()?;
        Ok(Self {
            io,
            servers,
            peer: None,
            is_following: true,
            has_failed_to_record: false,
            warned_at: None,
            warn,
        })
    }

    /// Asks which backups the server knows of. It takes a snapshot for that, because the user may be permitted nothing else.
    pub(super) async fn earlier_backups(&mut self) -> Result<EarlierBackups, BackupError> {
        let reply = self.request_cut().await?;
        let fields = Fields::of(&reply).map_err(|_| unexpected_reply())?;
        let has = |name| fields.get(name).is_ok();
        Ok(EarlierBackups {
            has_plain: has("last_backup"),
            has_followed: has("last_followed_backup"),
        })
    }

    async fn request_cut(&mut self) -> Result<Value, BackupError> {
        let cut = |no_pause| Command::EBackup(EBackup::Moment { no_pause });
        let reply = match self.request(&cut(true)).await {
            // A database with a failed or full disk may be unable to close a time, and needs its backup most.
            Err(cause @ RespError::Refused { .. }) if !self.is_following => {
                self.request(&cut(false)).await.map_err(|_| cause)
            }
            reply => reply,
        };
        reply.map_err(to_backup_error)
    }

    /// Sends a request to one server after the other. It retries transient errors for [`REPLY_TIMEOUT`] in total, or in a
    /// continuous backup for ever.
    async fn request(&mut self, question: &Command) -> Result<Value, RespError> {
        let (io, count, began) = (self.io, self.servers.len(), self.io.clock().now());
        let mut timeout = if count > 1 { FAILOVER_TIMEOUT } else { REPLY_TIMEOUT };
        let (mut failures, mut refusals, mut last_refusal) = (0, 0, None);
        loop {
            let left = REPLY_TIMEOUT.saturating_sub(io.clock().now().since(began));
            let limit = if self.is_following { timeout } else { timeout.min(left) };
            let error = match self.request_once(question, limit).await {
                Ok(reply) => {
                    self.warned_at = None;
                    return Ok(reply);
                }
                Err(error) => error,
            };
            // Every node reads from any replica, so another one would fail in the same way.
            if let RespError::Refused { code: ErrorCode::ReadErr, .. } = &error {
                return Err(error);
            }
            (failures, refusals) =
                (failures + 1, if error.is_transient() { 0 } else { refusals + 1 });
            let pause = match failures % count {
                0 if self.is_following => RETRY_PAUSES.1,
                0 => RETRY_PAUSES.0,
                _ => Duration::ZERO,
            };
            let now = io.clock().now();
            if refusals == count
                || (!self.is_following && now.since(began) + pause >= REPLY_TIMEOUT)
            {
                // The last attempt has little time, so its timeout says less than an earlier refusal.
                return Err(last_refusal.filter(|_| error.is_timeout()).unwrap_or(error));
            }
            if let RespError::Refused { .. } = error {
                last_refusal = Some(error.clone());
            }
            if self.warned_at.is_none_or(|it| now.since(it) >= WARNING_INTERVAL) {
                self.warned_at = Some(now);
                (self.warn)(&format!("{error}; retrying"));
            }
            if error.is_timeout() {
                timeout = (2 * timeout).min(REPLY_TIMEOUT);
            }
            self.peer = None;
            self.servers.rotate_left(1);
            io.sleep(pause).await;
        }
    }

    async fn request_once(
        &mut self,
        question: &Command,
        timeout: Duration,
    ) -> Result<Value, RespError> {
        let io = self.io;
        let attempt = async {
            let mut peer = self.take_peer().await?;
            peer.queue(question);
            let reply = peer.next_reply().await;
            if matches!(reply, Ok(_) | Err(RespError::Refused { .. })) {
                self.peer = Some(peer);
            }
            reply
        };
        let reply = io.timeout(timeout, attempt).await;
        reply.unwrap_or_else(|| {
            Err(RespError::Timeout { address: self.server().address().to_owned(), timeout })
        })
    }

    async fn take_peer(&mut self) -> Result<RespClient, RespError> {
        if let Some(peer) = self.peer.take() {
            return Ok(peer);
        }
        // A continuous backup outlives changes of the password. A server keeps the old one until its restart.
        let mut changed = self.server().clone();
        changed.password = changed.password_file.as_deref().and_then(reread_secret);
        if changed.password.is_some() && changed.password != self.server().password {
            match changed.connect(self.io).await {
                Ok(peer) => {
                    self.servers.pop_front();
                    self.servers.push_front(changed);
                    return Ok(peer);
                }
                Err(RespError::PasswordWrong { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        self.server().connect(self.io).await
    }

    fn server(&self) -> &ServerArgs {
        self.servers.front().expect("splitting a text gives at least one part")
    }
}

impl Origin for RemoteSource<'_> {
    async fn cut(&mut self) -> Result<Cut, BackupError> {
        let reply = self.request_cut().await?;
        decode_cut(&reply).map_err(|_| unexpected_reply())
    }

    async fn record_backup(&mut self, snapshot: &Snapshot) {
        let (database, time_ms, is_following) =
            (snapshot.database, snapshot.time_ms, self.is_following);
        // One attempt is enough for a continuous backup, and must not delay its next copy.
        let question = Command::EBackup(EBackup::Done { database, time_ms, is_following });
        let recorded = match self.is_following {
            true => self.request_once(&question, FAILOVER_TIMEOUT).await,
            false => self.request(&question).await,
        };
        let cause = match recorded {
            Ok(_) => {
                self.has_failed_to_record = false;
                return;
            }
            Err(error) if error.is_transient() && self.is_following => return,
            Err(RespError::Refused { code: ErrorCode::NoPerm, .. }) => {
                "the user lacks the permission; grant it with ACL SETUSER <user> +ebackup|done"
                    .to_owned()
            }
            Err(error) => error.to_string(),
        };
        if !std::mem::replace(&mut self.has_failed_to_record, true) {
            (self.warn)(&format!(
                "warning: the backup works, but the server does not learn of it, so its alerts cannot watch it: {cause}"
            ));
        }
    }

    async fn frames(&mut self, place: LogPlace) -> Result<Frames, BackupError> {
        let LogPlace { bucket_id: bucket, segment, offset, index } = place;
        let question = Command::EBackup(EBackup::Read { bucket, segment, offset, index });
        let reply = match self.request(&question).await {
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

fn decode_cut(reply: &Value) -> Result<Cut, ReplyError> {
    let fields = Fields::of(reply)?;
    let closed = match (fields.get("closed_ns"), fields.get("closed_wall")) {
        (Ok(time), Ok(wall)) => Some(Closed { time_ns: time.number()?, wall_ms: wall.number()? }),
        _ => None,
    };
    let snapshot = Snapshot {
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
    };
    Ok(Cut { snapshot, closed })
}

fn unexpected_reply() -> BackupError {
    BackupError::Origin("the server sent an unexpected reply to EBACKUP".into())
}

fn to_backup_error(error: RespError) -> BackupError {
    BackupError::Origin(error.into())
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use sierradb_io::sim::run;
    use sierradb_io::{Stream, TaskName};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;
    use crate::cli::tool::tests::HELLO;

    /// Answers like a cluster with full disks: it refuses `NOPAUSE` after 8 s, and gives `plain` to a plain request.
    async fn answer(io: &Io, mut stream: Box<dyn Stream>, plain: &[u8]) -> std::io::Result<()> {
        let mut request = BytesMut::new();
        while stream.read_buf(&mut request).await? > 0 {
            let reply: &[u8] = match &request[..] {
                [.., b'3', b'\r', b'\n'] => HELLO,
                it if it.ends_with(b"MOMENT\r\n") => plain,
                it if it.ends_with(b"NOPAUSE\r\n") => {
                    io.sleep(Duration::from_secs(8)).await;
                    b"-CLUSTERDOWN no closed time\r\n"
                }
                _ => continue,
            };
            request.clear();
            stream.write_all(reply).await?;
        }
        Ok(())
    }

    async fn cut_of_full_cluster(
        io: &Io,
        nodes: usize,
        plain: &'static [u8],
    ) -> Result<Value, BackupError> {
        let listener = io.net().bind("127.0.0.1:0".parse().unwrap()).await.unwrap();
        let addresses = vec![listener.local_addr().to_string(); nodes].join(",");
        let (name, world) = (TaskName { role: "full", key: 0 }, io.clone());
        let serve = async move {
            while let Ok((stream, _)) = listener.accept().await {
                let io = world.clone();
                let serve = async move { answer(&io, stream, plain).await.unwrap_or_default() };
                world.spawner().spawn(name, Box::pin(serve));
            }
        };
        io.spawner().spawn(name, Box::pin(serve));
        let server = ServerArgs { server: Some(addresses), ..ServerArgs::default() };
        RemoteSource::connect(io, &server, &|_| ()).await?.request_cut().await
    }

    #[test]
    fn a_cluster_that_cannot_close_a_time_is_asked_for_a_plain_cut() {
        for nodes in 1..=3 {
            run(1, |host| async move {
                let io = &host.boot();
                assert_eq!(
                    cut_of_full_cluster(io, nodes, b":7\r\n").await.unwrap(),
                    Value::Integer(7)
                );
                let error =
                    cut_of_full_cluster(io, nodes, b"-TRYAGAIN busy\r\n").await.unwrap_err();
                assert!(error.to_string().contains("no closed time"), "{error}");
            });
        }
    }
}
