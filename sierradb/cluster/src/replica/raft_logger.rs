//! Forwards the log output of the `raft` crate to `tracing`.
//!
//! Only the text of a line is forwarded. Its key-value pairs can hold whole messages, whose entries contain payloads and
//! password hashes.

pub(super) fn raft_logger(group: u64) -> slog::Logger {
    slog::Logger::root(TracingDrain { group }, slog::o!())
}

struct TracingDrain {
    group: u64,
}

impl slog::Drain for TracingDrain {
    type Ok = ();
    type Err = slog::Never;

    fn log(&self, record: &slog::Record<'_>, _: &slog::OwnedKVList) -> Result<(), slog::Never> {
        let (group, message) = (self.group, record.msg());
        if record.level().is_at_least(slog::Level::Error) {
            tracing::error!(group, "{message}");
        } else {
            tracing::trace!(group, "{message}");
        }
        Ok(())
    }
}
