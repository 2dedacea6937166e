//! Signal handling. By default most signals end a process without a log line, so the server handles the signals that
//! operators, service managers and log rotation send.
//!
//! SIGPIPE is not listed, because the Rust runtime ignores it.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;

use sierradb_io::{Io, Shutdown, TaskName};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::Notify;

use self::SignalAction::{Ignore, Reload, Stop};

/// SIGXCPU on Linux and macOS.
const CPU_LIMIT: SignalKind = SignalKind::from_raw(24);

/// SIGXFSZ on Linux and macOS.
const FILE_TOO_LARGE: SignalKind = SignalKind::from_raw(25);

const HANDLED_SIGNALS: &[HandledSignal] = &[
    HandledSignal { name: "SIGTERM", kind: SignalKind::terminate(), action: Stop },
    HandledSignal { name: "SIGINT", kind: SignalKind::interrupt(), action: Stop },
    HandledSignal { name: "SIGQUIT", kind: SignalKind::quit(), action: Stop },
    HandledSignal { name: "SIGXCPU", kind: CPU_LIMIT, action: Stop },
    #[cfg(target_os = "linux")]
    HandledSignal { name: "SIGPWR", kind: SignalKind::from_raw(30), action: Stop },
    HandledSignal { name: "SIGHUP", kind: SignalKind::hangup(), action: Reload },
    HandledSignal { name: "SIGUSR1", kind: SignalKind::user_defined1(), action: Ignore },
    HandledSignal { name: "SIGUSR2", kind: SignalKind::user_defined2(), action: Ignore },
    HandledSignal { name: "SIGALRM", kind: SignalKind::alarm(), action: Ignore },
    HandledSignal { name: "SIGIO", kind: SignalKind::io(), action: Ignore },
];

#[derive(Clone, Copy)]
struct HandledSignal {
    name: &'static str,
    kind: SignalKind,
    action: SignalAction,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum SignalAction {
    /// Shut down gracefully. A second stop signal exits the process immediately.
    Stop,
    Reload,
    Ignore,
}

/// The installed signal handlers.
pub struct Signals(Vec<(HandledSignal, Signal)>);

impl Signals {
    /// Installs the handlers. From here on, these signals no longer end the process by themselves.
    ///
    /// # Errors
    /// Fails if a signal handler cannot be registered.
    pub fn install() -> std::io::Result<Self> {
        let installed = HANDLED_SIGNALS.iter().map(|handled| Ok((*handled, signal(handled.kind)?)));
        installed.collect::<Result<_, _>>().map(Self)
    }

    /// Handles signals forever. The first stop signal cancels `stop`, and a second exits the process with code 128 +
    /// the signal number. Each SIGHUP notifies `reload`.
    pub async fn watch(mut self, stop: Shutdown, reload: Arc<Notify>) {
        loop {
            let HandledSignal { name, kind, action } = self.next().await;
            match action {
                SignalAction::Stop if stop.is_cancelled() => {
                    exit_process(128 + kind.as_raw_value())
                }
                SignalAction::Stop => {
                    tracing::info!(target: "sierradb", "received {name}, shutting down gracefully");
                    stop.cancel();
                }
                SignalAction::Reload => {
                    tracing::info!(target: "sierradb", "received {name}, reloading certificates and users; other settings need a restart");
                    reload.notify_one();
                }
                SignalAction::Ignore => {
                    tracing::info!(target: "sierradb", "received {name}, which has no effect");
                }
            }
        }
    }

    async fn next(&mut self) -> HandledSignal {
        poll_fn(|context| {
            let mut all = self.0.iter_mut();
            let found =
                all.find_map(|(it, signal)| signal.poll_recv(context).is_ready().then_some(*it));
            found.map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }
}

/// Returns a token that the first stop signal cancels. A second signal ends the process.
pub(crate) fn stop_on_signal(io: &Io) -> Shutdown {
    let stop = Shutdown::new();
    let on_signal = stop.clone();
    // Without the handlers, a signal ends the process at once, which the tools survive.
    let watch = async move {
        if let Ok(signals) = Signals::install() {
            signals.watch(on_signal, Arc::default()).await;
        }
    };
    io.spawner().spawn(TaskName { role: "signals", key: 0 }, Box::pin(watch));
    stop
}

/// Ignores SIGXFSZ for the rest of the process. A write beyond the file size limit (`ulimit -f`) then fails like a
/// write to a full disk, instead of killing the process.
///
/// # Errors
/// Fails if the signal handler cannot be registered.
pub fn ignore_file_size_signal() -> std::io::Result<()> {
    ignore([FILE_TOO_LARGE])
}

/// Ignores SIGHUP and the other non-stop signals during early startup, until [`Signals::install`] is called. An ignored
/// SIGHUP needs no reload, because certificates and users have not been read yet.
pub(crate) fn ignore_early_signals() -> std::io::Result<()> {
    ignore(HANDLED_SIGNALS.iter().filter(|it| it.action != SignalAction::Stop).map(|it| it.kind))
}

fn ignore(kinds: impl IntoIterator<Item = SignalKind>) -> std::io::Result<()> {
    // A temporary runtime is enough: signal handlers remain installed after it is dropped.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
    let _entered = runtime.enter();
    kinds.into_iter().try_for_each(|kind| signal(kind).map(drop))
}

#[expect(clippy::disallowed_methods, reason = "a second stop signal must exit immediately")]
fn exit_process(code: i32) -> ! {
    std::process::exit(code)
}
