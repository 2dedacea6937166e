//! Signal handling. By default most signals end a process without a log line, so the server handles the signals that
//! operators, service managers and log rotation send.
//!
//! SIGPIPE is not listed, because the Rust runtime ignores it.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;

use sierradb_io::Shutdown;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::Notify;

/// SIGXCPU on Linux and macOS.
const CPU_LIMIT: SignalKind = SignalKind::from_raw(24);

/// SIGXFSZ on Linux and macOS.
const FILE_TOO_LARGE: SignalKind = SignalKind::from_raw(25);

/// The signals that the server handles.
const HANDLED: &[Handled] = &[
    Handled { name: "SIGTERM", kind: SignalKind::terminate(), action: Action::Stop },
    Handled { name: "SIGINT", kind: SignalKind::interrupt(), action: Action::Stop },
    Handled { name: "SIGQUIT", kind: SignalKind::quit(), action: Action::Stop },
    Handled { name: "SIGXCPU", kind: CPU_LIMIT, action: Action::Stop },
    #[cfg(target_os = "linux")]
    Handled { name: "SIGPWR", kind: SignalKind::from_raw(30), action: Action::Stop },
    Handled { name: "SIGHUP", kind: SignalKind::hangup(), action: Action::Reload },
    Handled { name: "SIGUSR1", kind: SignalKind::user_defined1(), action: Action::Ignore },
    Handled { name: "SIGUSR2", kind: SignalKind::user_defined2(), action: Action::Ignore },
    Handled { name: "SIGALRM", kind: SignalKind::alarm(), action: Action::Ignore },
    Handled { name: "SIGIO", kind: SignalKind::io(), action: Action::Ignore },
];

#[derive(Clone, Copy)]
struct Handled {
    name: &'static str,
    kind: SignalKind,
    action: Action,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Action {
    /// Shut down gracefully. A second stop signal exits the process immediately.
    Stop,
    Reload,
    Ignore,
}

/// The installed signal handlers.
pub struct Signals(Vec<(Handled, Signal)>);

impl Signals {
    /// Installs the handlers. From here on, these signals no longer end the process by themselves.
    ///
    /// # Errors
    /// Fails if a signal handler cannot be registered.
    pub fn install() -> std::io::Result<Self> {
        let installed = HANDLED.iter().map(|handled| Ok((*handled, signal(handled.kind)?)));
        installed.collect::<Result<_, _>>().map(Self)
    }

    /// Handles signals forever. The first stop signal cancels `stop`, and a second exits the process with code 128 +
    /// the signal number. Each SIGHUP notifies `reload`.
    pub async fn watch(mut self, stop: Shutdown, reload: Arc<Notify>) {
        loop {
            let Handled { name, kind, action } = self.next().await;
            match action {
                Action::Stop if stop.is_cancelled() => end(128 + kind.as_raw_value()),
                Action::Stop => {
                    tracing::info!(target: "sierradb", "received {name}, shutting down gracefully");
                    stop.cancel();
                }
                Action::Reload => {
                    tracing::info!(target: "sierradb", "received {name}, reloading certificates and users; other settings need a restart");
                    reload.notify_one();
                }
                Action::Ignore => {
                    tracing::info!(target: "sierradb", "received {name}, which has no effect");
                }
            }
        }
    }

    async fn next(&mut self) -> Handled {
        poll_fn(|context| {
            let mut all = self.0.iter_mut();
            let found =
                all.find_map(|(it, signal)| signal.poll_recv(context).is_ready().then_some(*it));
            found.map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }
}

/// Ignores SIGXFSZ for the rest of the process. A write beyond the file size limit (`ulimit -f`) then fails like a
/// write to a full disk, instead of killing the process.
///
/// # Errors
/// Fails if the signal handler cannot be registered.
pub fn outlive_file_size_limit() -> std::io::Result<()> {
    ignore([FILE_TOO_LARGE])
}

/// Ignores SIGHUP and the other non-stop signals during early startup, until [`Signals::install`] is called. An ignored
/// SIGHUP needs no reload, because certificates and users have not been read yet.
pub(crate) fn outlive_early_signals() -> std::io::Result<()> {
    ignore(HANDLED.iter().filter(|it| it.action != Action::Stop).map(|it| it.kind))
}

fn ignore(kinds: impl IntoIterator<Item = SignalKind>) -> std::io::Result<()> {
    // A temporary runtime is enough: signal handlers remain installed after it is dropped.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
    let _entered = runtime.enter();
    kinds.into_iter().try_for_each(|kind| signal(kind).map(drop))
}

#[expect(clippy::disallowed_methods, reason = "a second signal asks for exactly this")]
fn end(code: i32) -> ! {
    std::process::exit(code)
}
