//! Captures what a store logs.

use std::io;
use std::sync::{Arc, Mutex, OnceLock};

use tracing::Dispatch;
use tracing::dispatcher::DefaultGuard;
use tracing_subscriber::fmt::format::FmtSpan;

/// Registers two subscribers for the life of the process, and must run before any test uses a store. With fewer,
/// `tracing` lets the first thread that reaches a log statement disable it for all threads.
pub(super) fn keep_statements_enabled() {
    static SUBSCRIBERS: OnceLock<[Dispatch; 2]> = OnceLock::new();
    SUBSCRIBERS.get_or_init(|| [(); 2].map(|()| Dispatch::new(tracing_subscriber::registry())));
}

/// The logs and closed spans of this thread, on which `#[tokio::test]` runs all tasks.
pub(super) struct Logs {
    text: Text,
    _guard: DefaultGuard,
}

#[derive(Clone, Default)]
struct Text(Arc<Mutex<String>>);

impl Logs {
    pub(super) fn capture() -> Self {
        let text = Text::default();
        let writer = text.clone();
        let format = tracing_subscriber::fmt().with_ansi(false).with_span_events(FmtSpan::CLOSE);
        let subscriber = format.with_writer(move || writer.clone()).finish();
        Self { text, _guard: tracing::subscriber::set_default(subscriber) }
    }

    /// Counts the lines that contain this text.
    pub(super) fn count(&self, text: &str) -> usize {
        self.text.0.lock().unwrap().lines().filter(|it| it.contains(text)).count()
    }
}

impl io::Write for Text {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().unwrap().push_str(&String::from_utf8_lossy(bytes));
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
