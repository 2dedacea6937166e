//! Decides what one request does after each failed attempt. The manual's page on Store has the table of failures.
//!
//! A *round* ends when every address has failed to connect. An attempt that gets a connection starts a new one.

use std::io;
use std::ops::RangeInclusive;
use std::time::Duration;

use redis::RedisError;
use sierradb_protocol::ErrorCode;

use super::limits::{CERTIFICATE_REFUSALS_MAX, PROBE_INTERVAL};
use crate::base::error::ClientError;
use crate::base::system::doubled;

/// A failed attempt.
#[derive(Debug, Clone)]
pub(crate) struct Failure {
    pub(crate) cause: Cause,
    pub(crate) error: Box<ClientError>,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Cause {
    /// Connecting has failed, or the node is full.
    Down,
    SilentConnect,
    Certificate,
    Login,
    OtherDatabase,
    /// The node is too old, or is no SierraDB.
    Unsuitable,
    /// The reply is a temporary error.
    Busy,
    Lost,
    Silent,
    /// The node has answered no probe, but the node `answering` has.
    Frozen {
        answering: usize,
    },
    /// A retry would fail in the same way.
    Final,
}

impl Cause {
    pub(crate) fn was_sent(self) -> bool {
        match self {
            Self::Down
            | Self::SilentConnect
            | Self::Certificate
            | Self::Login
            | Self::OtherDatabase
            | Self::Unsuitable => false,
            Self::Busy | Self::Lost | Self::Silent | Self::Frozen { .. } | Self::Final => true,
        }
    }

    pub(crate) fn is_silence(self) -> bool {
        matches!(self, Self::SilentConnect | Self::Silent | Self::Frozen { .. })
    }
}

impl Failure {
    pub(crate) fn new(cause: Cause, error: ClientError) -> Self {
        Self { cause, error: Box::new(error) }
    }

    pub(super) fn of_connect(error: ClientError) -> Self {
        let cause = match &error {
            // The `redis` crate reports a failed TLS handshake as an I/O error.
            ClientError::Connection(error)
                if error.to_string().contains("invalid peer certificate")
                    || is_certificate_alert(error) =>
            {
                Cause::Certificate
            }
            ClientError::Connection(_) => Cause::Down,
            ClientError::Refused {
                code: ErrorCode::NoAuth | ErrorCode::WrongPass | ErrorCode::NoPerm,
                ..
            } => Cause::Login,
            ClientError::OtherDatabase { .. } => Cause::OtherDatabase,
            error if is_unavailable(error) => Cause::Down,
            _ => Cause::Unsuitable,
        };
        Self::new(cause, error)
    }

    pub(super) fn silent_connect(limit: Duration) -> Self {
        Self::timed_out(Cause::SilentConnect, format!("the server was silent for {limit:.1?}"))
    }

    pub(super) fn of_request(error: ClientError, is_temporary: fn(&ClientError) -> bool) -> Self {
        match error {
            ClientError::Connection(_) => Self::new(Cause::Lost, error),
            _ if is_temporary(&error) => Self::new(Cause::Busy, error),
            _ => Self::new(Cause::Final, error),
        }
    }

    pub(super) fn no_reply(cause: Cause, silence: Duration) -> Self {
        Self::timed_out(cause, format!("the server did not reply for {silence:.1?}"))
    }

    fn timed_out(cause: Cause, message: String) -> Self {
        let error = io::Error::new(io::ErrorKind::TimedOut, message);
        Self::new(cause, ClientError::Connection(error.into()))
    }
}

/// Returns true if a reply says that its node is full or cut off, so that another node may serve the request.
pub(crate) fn is_unavailable(error: &ClientError) -> bool {
    use ErrorCode::{ClusterDown, MisConf, ReadErr, Timeout, TryAgain, WriteErr};
    if matches!(error, ClientError::Refused { code: TryAgain, text } if is_park_limit(text)) {
        return false;
    }
    error.is_node_full()
        || matches!(
            error.code(),
            Some(TryAgain | ClusterDown | Timeout | MisConf | ReadErr | WriteErr)
        )
}

/// Returns whether a `TRYAGAIN` says that no further stream can be parked. Room appears only after the delivery has ended.
pub(crate) fn is_park_limit(text: &str) -> bool {
    text.contains("parked streams: use EGROUP RETRY")
}

/// Returns whether an error is a TLS alert about the client's certificate.
pub(crate) fn is_certificate_alert(error: &RedisError) -> bool {
    error.to_string().split_once("received fatal alert: ").is_some_and(|(_, alert)| {
        ["Certificate", "UnknownCA", "DecryptError"].iter().any(|it| alert.contains(it))
    })
}

/// What one request has learned about the addresses.
pub(crate) struct Failover {
    node_count: usize,
    /// The silence that connecting may have at first, and at most.
    connect_limits: RangeInclusive<Duration>,
    /// It stays empty until an attempt fails.
    nodes: Vec<History>,
    has_connected: bool,
    frozen_count: u32,
}

#[derive(Clone, Default)]
struct History {
    /// Its failure in this round. A refused login stays for the whole request.
    failure: Option<Failure>,
    silences: u32,
    refusals: u32,
    refusal: Option<Failure>,
}

#[derive(Debug)]
pub(crate) enum Retry {
    AtOnce,
    AfterPause,
}

impl Failover {
    pub(crate) fn new(node_count: usize, connect_limits: RangeInclusive<Duration>) -> Self {
        Self {
            node_count,
            connect_limits,
            nodes: Vec::new(),
            has_connected: false,
            frozen_count: 0,
        }
    }

    /// Returns the first node from `preferred` on that has not failed in this round.
    pub(crate) fn choose(&self, preferred: usize) -> usize {
        let is_left = |node: &usize| self.nodes.get(*node).is_none_or(|it| it.failure.is_none());
        (preferred..self.node_count).chain(0..preferred).find(is_left).unwrap_or(preferred)
    }

    pub(crate) fn connect_limit(&self, node: usize) -> Duration {
        let silences = self.nodes.get(node).map_or(0, |it| it.silences);
        doubled(*self.connect_limits.start(), silences).min(*self.connect_limits.end())
    }

    /// Returns the time that a node has to answer a probe. It grows, because a slow node can be misjudged.
    pub(crate) fn probe_limit(&self) -> Duration {
        doubled(PROBE_INTERVAL, self.frozen_count)
    }

    /// Records a failed attempt. Returns the failure of the request if no retry can succeed.
    pub(crate) fn record(&mut self, node: usize, failure: &Failure) -> Result<Retry, Failure> {
        self.nodes.resize(self.node_count, History::default());
        if failure.cause.was_sent() {
            self.has_connected = true;
            self.frozen_count += u32::from(matches!(failure.cause, Cause::Frozen { .. }));
            self.start_round();
            return Ok(Retry::AfterPause);
        }
        let history = self.nodes.get_mut(node).expect("a node is below the number of addresses");
        history.failure = Some(failure.clone());
        history.silences += u32::from(failure.cause == Cause::SilentConnect);
        if failure.cause == Cause::Certificate {
            history.refusals += 1;
            history.refusal = Some(failure.clone());
        }
        if self.nodes.iter().any(|it| it.failure.is_none()) {
            return Ok(Retry::AtOnce);
        }
        if let Some(failure) = self.final_failure() {
            return Err(failure.clone());
        }
        let all_refuse =
            self.nodes.iter().all(|it| it.has(Cause::Certificate) || it.has(Cause::Login));
        self.start_round();
        Ok(if all_refuse { Retry::AtOnce } else { Retry::AfterPause })
    }

    /// Returns a refused certificate, if an attempt has met one.
    pub(crate) fn refusal(&self) -> Option<&Failure> {
        self.nodes.iter().find_map(|it| it.refusal.as_ref())
    }

    /// Judges a complete round.
    fn final_failure(&self) -> Option<&Failure> {
        let error_of = |cause| self.nodes.iter().find(|it| it.has(cause))?.failure.as_ref();
        let all_refuse = (self.nodes.iter())
            .all(|it| it.has(Cause::Login) || it.refusals >= CERTIFICATE_REFUSALS_MAX);
        if let Some(error) = error_of(Cause::Login).filter(|_| all_refuse || !self.has_connected) {
            return Some(error);
        }
        if all_refuse {
            return self.refusal();
        }
        if self.nodes.iter().all(|it| it.has(Cause::Unsuitable)) {
            return error_of(Cause::Unsuitable);
        }
        // A node that has had only the shortest time to answer may be a slow one with the right database.
        let may_answer = |it: &History| it.has(Cause::SilentConnect) && it.silences == 1;
        error_of(Cause::OtherDatabase).filter(|_| !self.nodes.iter().any(may_answer))
    }

    fn start_round(&mut self) {
        for node in &mut self.nodes {
            node.failure.take_if(|it| it.cause != Cause::Login);
        }
    }
}

impl History {
    fn has(&self, cause: Cause) -> bool {
        self.failure.as_ref().is_some_and(|it| it.cause == cause)
    }
}

#[cfg(test)]
mod tests {
    use super::Cause::{Busy, Certificate, Down, Login, OtherDatabase, SilentConnect, Unsuitable};
    use super::*;

    /// Returns the number of attempts and pauses and the final cause, if each address always fails in one way.
    fn run(causes: &[Cause]) -> Option<(usize, usize, Cause)> {
        let (mut failover, mut pauses) =
            (Failover::new(causes.len(), Duration::ZERO..=Duration::MAX), 0);
        for attempt in 1..100 {
            let node = failover.choose((attempt - 1) % causes.len());
            let error = ClientError::from_error_reply("ERR", "");
            match failover.record(node, &Failure::new(causes[node], error)) {
                Ok(Retry::AtOnce) => {}
                Ok(Retry::AfterPause) => pauses += 1,
                Err(failure) => return Some((attempt, pauses, failure.cause)),
            }
        }
        None
    }

    #[test]
    fn a_request_ends_early_only_if_no_address_can_serve_it() {
        assert_eq!(run(&[Certificate; 3]), Some((15, 0, Certificate)));
        assert_eq!(run(&[Login, Down, Login]), Some((3, 0, Login)));
        assert_eq!(run(&[Unsuitable; 2]), Some((2, 0, Unsuitable)));
        assert_eq!(run(&[OtherDatabase, Down]), Some((2, 0, OtherDatabase)));
        assert_eq!(run(&[OtherDatabase, SilentConnect]), Some((4, 1, OtherDatabase)));
        for causes in [[Certificate, Down], [Unsuitable, Down], [Login, Busy]] {
            assert_eq!(run(&causes), None, "{causes:?}");
        }
    }

    #[test]
    fn the_limit_for_connecting_doubles_up_to_the_longest_silence() {
        let mut failover = Failover::new(1, Duration::from_secs(1)..=Duration::from_secs(5));
        for seconds in [1, 2, 4, 5, 5] {
            let limit = failover.connect_limit(0);
            assert_eq!(limit, Duration::from_secs(seconds));
            failover.record(0, &Failure::silent_connect(limit)).unwrap();
        }
    }
}
